"""Metrics of one node: storage, syncs and background jobs, as they are at the scrape."""

from __future__ import annotations

import errno

from sadik.api.node_metrics import export_node
from sadik.metrics import Registry
from sadik.sim.runtime.files import Fault
from tests.api.node_reports import scraped
from tests.node.cluster import Cluster, run


def test_storage_metrics_follow_a_write() -> None:
    async def scenario() -> None:
        async with Cluster(1, engine="log") as nodes:
            before = scraped(nodes)
            assert (await nodes.set("n1", b"k", bytes(1000))).ok
            after = scraped(nodes)
            assert after["sadik_storage_keys",] == before["sadik_storage_keys",] + 1
            assert after["sadik_storage_live_bytes",] > before["sadik_storage_live_bytes",] + 1000
            assert after["sadik_storage_writable",] == after["sadik_ready",] == 1
            assert after["sadik_buckets",] == 1
            assert any(name[0] == "sadik_job_steps_total" for name in after)

    run(scenario())


def test_failed_sync_is_counted_and_makes_the_node_read_only() -> None:
    """The alert for it queries these two metrics."""

    async def scenario() -> None:
        async with Cluster(1, engine="log", storage={"sync": "always"}) as nodes:
            registry, node = Registry(process=False), nodes.node("n1")
            export_node(registry, node)
            assert (await nodes.set("n1", b"k", b"v")).ok
            nodes.disks["n1"].inject(Fault("sync", errno.EIO, path="*/log/*"))
            assert not (await nodes.set("n1", b"k", b"w")).ok

            def sample(name: str, **labels: str) -> float | None:
                return registry.prometheus.get_sample_value(name, labels)

            assert sample("sadik_storage_sync_failures_total", store="data") == 1
            assert sample("sadik_storage_sync_failures_total", store="hints") == 0
            assert sample("sadik_storage_sync_seconds_count", store="data") > 1  # type: ignore[operator]
            assert sample("sadik_storage_writable") == 0
            nodes.crash("n1")

    run(scenario())
