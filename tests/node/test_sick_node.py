"""A node that cannot coordinate must not cost clients a write: another replica does it, once."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.files import UNLIMITED
from tests.api.resp_node import bulk, command
from tests.node.cluster import Cluster, run
from tests.node.faults import SICK, fail_syncs, fail_writes, fill_disk

ROUNDS = 6
"""Of all commands, at each node."""


def put_ahead(cluster: Cluster) -> None:
    cluster.lives[SICK].clock.offset_ms = 2_000


def put_back(cluster: Cluster) -> None:
    cluster.lives[SICK].clock.offset_ms = -3_600_000


def commands_of(number: int) -> list[list[bytes]]:
    """Plain ones, some that look before they write, and some on several keys."""
    at = b"%d" % number
    return [
        [b"SET", b"plain-" + at, b"v"],
        [b"INCR", b"count-" + at],
        [b"APPEND", b"text-" + at, b"x"],
        [b"MSET", *[word for part in range(6) for word in (b"many-%s-%d" % (at, part), b"v")]],
        [b"HSET", b"hash-" + at, b"f", b"v"],
        [b"SADD", b"set-" + at, b"m"],
        [b"SPOP", b"set-" + at],
        [b"DEL", b"plain-" + at],
        [b"EVAL", b"return redis.call('incr', KEYS[1])", b"1", b"count-" + at],
        [b"SET", b"once-" + at, b"v", b"NX"],
    ]


async def mend(cluster: Cluster) -> None:
    cluster.disks[SICK].capacity_bytes = UNLIMITED
    cluster.disks[SICK].script.clear_faults()
    cluster.lives[SICK].clock.offset_ms = 0
    if cluster.node(SICK).engine.statistics().writable:
        return
    # After a failed sync an engine must be opened again.
    cluster.crash(SICK)
    await cluster.restart(SICK)


@pytest.mark.sampled
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("harm", [fill_disk, fail_writes, fail_syncs, put_ahead, put_back])
def test_clients_of_all_nodes_do_not_notice_it(harm: Callable[[Cluster], None], nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes, engine="log") as cluster:
            clients = {name: cluster.connect(name) for name in cluster.names}
            for number in range(0, ROUNDS, 2):
                for words in commands_of(number):
                    await clients["n1"].call(*words)
            harm(cluster)
            # By then its clock has been looked at, and a sync was tried.
            await cluster.pass_s(1.1 if harm in (put_ahead, put_back, fail_syncs) else 0)
            for number in range(ROUNDS):
                for name, client in clients.items():
                    for words in commands_of(number):
                        reply = await client.call(*words)
                        assert not reply.startswith(b"-"), (name, words, reply)
                # A pipeline is one batch.
                sets = [command(b"SET", b"pipe-%d-%d" % (number, part), b"v") for part in range(30)]
                for client in clients.values():
                    before = len(client.replies())
                    client.send(*sets)
                    assert (await client.wait(before + 30))[before:] == [b"+OK\r\n"] * 30
            # Each increment was done once: by INCR and by EVAL, at each node, and before.
            for number in range(ROUNDS):
                count = b"%d" % (2 * nodes + 2 * (number % 2 == 0))
                assert await clients["n1"].call(b"GET", b"count-%d" % number) == bulk(count)
            ready = {name: cluster.node(name).readiness.ready() for name in cluster.names}
            assert ready == {name: name != SICK for name in cluster.names}
            assert cluster.node(SICK).about.status()["trouble"]
            await mend(cluster)
            await cluster.wait_until(cluster.node(SICK).readiness.ready, "it is well again")
            await cluster.wait_until(lambda: not cluster.node("n1").health.demoted_nodes, "all know that")

    run(scenario())


def cut_off(cluster: Cluster) -> None:
    """Only one node still reaches it, and that one holds none of the keys."""
    cluster.cut(SICK, *[name for name in cluster.names if name not in (SICK, "n1")])


def overload(cluster: Cluster) -> None:
    cluster.node(SICK).batches.quorums.bytes_held = 1 << 40


@pytest.mark.parametrize("harm", [cut_off, overload])
def test_what_it_refuses_for_other_reasons_another_replica_does(harm: Callable[[Cluster], None]) -> None:
    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            client = cluster.connect("n1")
            keys = [key for key in cluster.keys_of([], 100) if "n1" not in cluster.preference(key)[:3]]
            # Whoever reaches one node only cannot get two replies from primaries.
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(pw=2, pr=2))
            await cluster.pass_s(0.5)
            harm(cluster)
            await cluster.pass_s(0.5)
            for key in keys:
                for words in ([b"SET", key, b"1"], [b"GET", key], [b"INCR", key], [b"APPEND", key, b"0"]):
                    reply = await client.call(*words)
                    assert not reply.startswith(b"-"), (words, reply)
            assert cluster.node("n1").health.demoted_nodes == {SICK}

    run(scenario())


def test_where_all_disks_are_full_nobody_is_worse_than_another() -> None:
    """All nodes stay ready: clients can still read."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"SET", b"key", b"v") == b"+OK\r\n"
            for disk in cluster.disks.values():
                disk.capacity_bytes = 1
            for number in range(50):
                assert (await client.call(b"SET", b"key-%d" % number, b"v")).startswith(b"-OOM")
            await cluster.pass_s(0.5)
            assert all(len(cluster.node(name).health.demoted_nodes) == 5 for name in cluster.names)
            assert all(cluster.node(name).readiness.ready() for name in cluster.names)
            assert await client.call(b"GET", b"key") == bulk(b"v")

    run(scenario())


@pytest.mark.parametrize(
    "words", ["SET k v", "MSET k v l v", "INCR k", "APPEND k v", "SADD k m", "HSET k f v"]
)
def test_the_first_write_of_a_bucket_goes_to_another_node_than_the_one_with_the_full_disk(words: str) -> None:
    """That one finds out as it is to record the bucket."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            fill_disk(cluster)
            assert not (await cluster.connect(SICK).call(*words.encode().split())).startswith(b"-")
            await mend(cluster)

    run(scenario())
