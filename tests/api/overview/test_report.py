"""A node's report: what is wrong with its place and its cluster, in a form that other versions read."""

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
    recorder = CounterSampler(nodes.lives["n1"].clock, node.instruments, list)
    return report(node, recorder, started_ms=7, disk=disk, events=[])


def test_report_travels_whole_and_without_what_later_versions_added() -> None:
    async def scenario() -> None:
        async with Cluster(1) as nodes:
            assert (await nodes.set("n1", b"k", b"v")).ok
            made = report_of(nodes, Disk(5, 9))
            sent = msgspec.msgpack.encode(made)
            assert msgspec.msgpack.decode(sent, type=NodeReport) == made
            assert (made.started_ms, made.disk_free_bytes, made.disk_size_bytes) == (7, 5, 9)
            assert made.keys == [(3, 1)]
            optional = {field.name for field in msgspec.structs.fields(NodeReport) if not field.required}
            older = {name: one for name, one in msgspec.to_builtins(made).items() if name not in optional}
            assert msgspec.convert(older, NodeReport).keys is None

    run(scenario())


@pytest.mark.parametrize(("host", "is_open"), [("127.0.0.1", False), ("0.0.0.0", True), ("10.0.0.1", True)])
def test_node_that_anybody_may_change_says_so(host: str, is_open: bool) -> None:
    async def scenario() -> None:
        async with Cluster(1) as nodes:
            config = nodes.node("n1").config
            object.__setattr__(config, "resp", RespConfig(listen=Address(host, 7379)))
            assert report_of(nodes).is_open is is_open
            object.__setattr__(config, "secret", b"the secret of the nodes")
            assert not report_of(nodes).is_open

    run(scenario())


def test_distances_are_told_where_there_are_several_sites() -> None:
    async def scenario(zones: tuple[str, str]) -> dict[str, float]:
        async with Cluster(2, zones=zones) as nodes:
            nodes.delay = lambda: 0.005
            await nodes.pass_s(2)
            return report_of(nodes).round_trips_ms

    assert run(scenario(("a", "a"))) == {}
    assert list(run(scenario(("a", "b")))) == ["b"]
