"""The doctor and ``can-stop`` consider the links between all nodes, whichever node is asked."""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager

import pytest

from sadik.errors import Unavailable
from tests.api.node_reports import overview_of
from tests.node.cluster import Cluster, run

OLD = "node n2 is running on an outdated copy of its data directory"


@asynccontextmanager
async def operated(count, **options):
    """Yield a cluster, and functions that return the doctor's findings and the refusal of a stop."""
    peers = {"gossip_interval_ms": 300, "heartbeat_interval_ms": 200, "peer_timeout_ms": 800}
    async with Cluster(count, peers=peers, **options) as nodes:
        overviews = {name: overview_of(nodes, name) for name in nodes.names}

        async def doctor(at):
            return [problem["text"] for problem in (await overviews[at].document())["troubles"]]

        async def refusal(name, at):
            try:
                await nodes.node(at).administration.can_stop(name, await overviews[at].document())
            except Unavailable as error:
                return str(error)
            return ""

        yield nodes, doctor, refusal
        for overview in overviews.values():
            overview.stop()


async def refuse_n2(nodes, *names):
    """Make some nodes treat n2 as an outdated copy of its data directory, while n2 keeps running."""
    await nodes.isolate("n2", *names)
    refused = nodes.node("n2").members.node_info.directory
    for name in names:
        nodes.node(name).members.proofs.is_old_copy = lambda directory, reported: directory == refused
    nodes.network.heal()
    await nodes.pass_s(6)


@pytest.mark.parametrize(("count", "zones"), [(3, ()), (5, ()), (6, ("a", "b", "c") * 2)])
def test_a_broken_link_keeps_the_third_replica_from_stopping(count, zones):
    async def scenario():
        async with operated(count, zones=zones) as (nodes, doctor, refusal):
            first, second, third = sorted(nodes.preference(b"k")[:3])
            await nodes.isolate(first, second)
            await nodes.pass_s(4)
            for at in nodes.names:
                assert f"{first} and {second} have no working link" in await refusal(third, at)
            assert not await refusal(first, third)
            assert await doctor(first) == [f"Network partition: node {first} cannot reach {second}"]
            assert f"Network partition: node {second} cannot reach {first}" in await doctor(third)
            await nodes.heal()
            await nodes.pass_s(4)
            assert (await refusal(third, third), await doctor(third)) == ("", [])

    run(scenario())


def test_a_refused_link_is_reported_until_it_works(caplog):
    async def scenario():
        async with operated(3) as (nodes, doctor, refusal):
            await refuse_n2(nodes, "n1")
            assert nodes.node("n1").about.status()["live_members"] == 2
            for at in nodes.names:
                assert await doctor(at) == [f"The link between n1 and n2 is refused: {OLD}"]
                assert "n1 and n2 have no working link" in await refusal("n3", at)
                assert not await refusal("n2", at)
            del nodes.node("n1").members.proofs.is_old_copy
            await nodes.pass_s(2)
            assert (await refusal("n3", "n3"), await doctor("n1")) == ("", [])

    run(scenario())
    warnings = [record.message for record in caplog.records if record.levelno == logging.WARNING]
    assert sorted(line for line in warnings if OLD in line) == [
        f"link to node {name} was refused: {OLD}" for name in ("n1", "n2")
    ]


def test_node_that_all_others_refuse_does_not_count_as_a_replica():
    async def scenario():
        async with operated(3) as (nodes, _, refusal):
            await refuse_n2(nodes, "n1", "n3")
            assert OLD in await refusal("n3", "n3")
            assert not await refusal("n2", "n3")

    run(scenario())
