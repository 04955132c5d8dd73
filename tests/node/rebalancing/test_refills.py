"""A replica that lacks many keys is refilled in pages, and reads do not rely on it meanwhile."""

from __future__ import annotations

import pytest

from sadik.sim.runtime.files import SimFiles
from tests.api.node_reports import overview_of
from tests.commands.nodes import done, serving, slow_link
from tests.node.cluster import BUCKET, run

COUNT = 4000


async def write(nodes, numbers, value="v"):
    await done(
        nodes.caller("n1"), [["MSET", *(word for number in numbers for word in (f"k{number}", value))]]
    )


async def miss_writes(nodes, numbers):
    await write(nodes, range(COUNT), "old")
    await nodes.wait_until(nodes.equal)
    await nodes.cut_off("n3")
    await write(nodes, numbers)
    await nodes.heal_behind("n3")


async def wipe(nodes, name):
    await nodes.kill(name)
    node = await nodes.restart(name, files=SimFiles())
    # A node that joins through a seed detects this by itself.
    node.anti_entropy.is_empty = True
    return node


@pytest.mark.parametrize("initiator", ["n1", "n3"])
@pytest.mark.parametrize("missed", [range(0, COUNT, 2), range(COUNT, 2 * COUNT)], ids=["changed", "new"])
def test_replica_that_missed_many_writes_is_refilled_whichever_side_initiates(initiator, missed):
    async def scenario():
        async with serving(3, "plain") as nodes:
            await miss_writes(nodes, missed)
            await nodes.repair(initiator)
            total = nodes.node(initiator).anti_entropy.statistics().total
            assert nodes.equal()
            assert total.keys_repaired == len(missed)
            assert total.keys_compared <= 512

    run(scenario())


def test_replica_that_missed_few_writes_is_repaired_without_a_refill():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await miss_writes(nodes, range(0, COUNT, 20))
            await nodes.repair("n3")
            assert nodes.equal()
            assert nodes.node("n3").rebalancing.statistics().keys_received_total == 0

    run(scenario())


def test_refill_reports_its_progress_and_resumes_after_a_restart():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await write(nodes, range(2 * COUNT))
            node = await wipe(nodes, "n3")
            node.rebalancing.limit(20_000)
            node.anti_entropy.repair(None)
            await nodes.pass_s(2)
            assert 0 < node.keyspace.keys_here(BUCKET) < 2 * COUNT
            texts = [problem["text"] for problem in (await overview_of(nodes, "n3").document())["troubles"]]
            assert any(
                text.startswith("Node n3 lost data and is rebuilding from its peers: 0 of 16")
                for text in texts
            )
            await nodes.kill("n3")
            node = await nodes.restart("n3", agreed=False)
            assert not node.anti_entropy.is_complete
            await nodes.wait_until(lambda: node.anti_entropy.is_complete)
            assert nodes.equal()
            await nodes.kill("n3")
            assert (await nodes.restart("n3", agreed=False)).anti_entropy.is_complete

    run(scenario())


@pytest.mark.parametrize("reader", ["n2", "n3"])
@pytest.mark.parametrize(
    ("written", "read", "expected"),
    [
        ("SET # v", "GET #", "v"),
        ("SADD # v", "SCARD #", 1),
        ("INCRBY # 5", "INCR #", 6),
        ("RPUSH # v", "LPOP #", "v"),
        ("SET # v", "SETNX # w", 0),
    ],
)
def test_a_write_that_only_one_replica_still_has_is_read(reader, written, read, expected):
    async def scenario():
        async with serving(3, "plain") as nodes:
            key = nodes.keys_of(["n2"])[0].decode()
            await nodes.cut_off("n2")
            await nodes.caller("n1")(*written.replace("#", key).split())
            await nodes.heal_behind("n2")
            await nodes.node("n1").anti_entropy.stop()
            await wipe(nodes, "n3")
            await nodes.pass_s(0.01)
            assert not nodes.holds("n2", key.encode())
            nodes.server("n3")
            slow_link(nodes, "n1", "n2", 0.005)
            slow_link(nodes, "n1", "n3", 0.005)
            assert await nodes.caller(reader)(*read.replace("#", key).split()) == expected

    run(scenario())


def test_reads_succeed_if_another_node_dies_during_a_refill():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await write(nodes, [1])
            await wipe(nodes, "n3")
            await nodes.kill("n2")
            assert [await nodes.caller(name)("GET", "k1") for name in ("n1", "n3")] == ["v", "v"]

    run(scenario())
