"""A node's status report on its host and its cluster, in a format that other versions can read."""

from __future__ import annotations

import msgspec
import pytest

from sadik.api.disk import Disk
from sadik.api.overview.recent import CounterSampler
from sadik.api.overview.report import NodeReport, report
from sadik.config import RespConfig
from sadik.settings import Address
from tests.node.cluster import Cluster, run


def report_of(nodes: Cluster, disk: Disk | None = None) -> NodeReport:
    node = nodes.node("n1")
    recorder = CounterSampler(nodes.running["n1"].clock, node.instruments, list)
    return report(node, recorder, started_ms=7, disk=disk, events=[])


def test_report_round_trips_and_decodes_without_newer_fields() -> None:
    async def scenario() -> None:
        async with Cluster(1) as nodes:
            assert (await nodes.set("n1", b"k", b"v")).ok
            original = report_of(nodes, Disk(5, 9))
            sent = msgspec.msgpack.encode(original)
            assert msgspec.msgpack.decode(sent, type=NodeReport) == original
            assert (original.started_ms, original.disk_free_bytes, original.disk_size_bytes) == (7, 5, 9)
            assert original.keys == [(3, 1)]
            optional = {field.name for field in msgspec.structs.fields(NodeReport) if not field.required}
            older = {
                name: value for name, value in msgspec.to_builtins(original).items() if name not in optional
            }
            assert msgspec.convert(older, NodeReport).keys is None

    run(scenario())


@pytest.mark.parametrize(("host", "is_open"), [("127.0.0.1", False), ("0.0.0.0", True), ("10.0.0.1", True)])
def test_node_exposed_without_a_secret_reports_that_it_is_open(host: str, is_open: bool) -> None:
    async def scenario() -> None:
        async with Cluster(1) as nodes:
            config = nodes.node("n1").config
            object.__setattr__(config, "resp", RespConfig(listen=Address(host, 7379)))
            assert report_of(nodes).is_open is is_open
            object.__setattr__(config, "secret", b"the secret of the nodes")
            assert not report_of(nodes).is_open

    run(scenario())


def test_round_trip_times_are_reported_only_with_several_sites() -> None:
    async def scenario(zones: tuple[str, str]) -> dict[str, float]:
        async with Cluster(2, zones=zones) as nodes:
            nodes.delay = lambda: 0.005
            await nodes.pass_s(2)
            return report_of(nodes).round_trips_ms

    assert run(scenario(("a", "a"))) == {}
    assert list(run(scenario(("a", "b")))) == ["b"]
