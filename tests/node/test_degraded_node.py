"""A node that cannot coordinate must not fail a client's write: another replica applies it exactly once."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.files import UNLIMITED
from tests.api.resp_node import bulk, command
from tests.node.cluster import Cluster, run
from tests.node.faults import SICK, fail_syncs, fail_writes, fill_disk

ROUNDS = 6
"""Each round runs all commands at each node."""


def set_clock_ahead(cluster: Cluster) -> None:
    cluster.running[SICK].clock.offset_ms = 2_000


def set_clock_back(cluster: Cluster) -> None:
    cluster.running[SICK].clock.offset_ms = -3_600_000


def commands_of(number: int) -> list[list[bytes]]:
    """Blind writes, read-modify-write commands and multi-key commands."""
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


async def repair_node(cluster: Cluster) -> None:
    cluster.disks[SICK].capacity_bytes = UNLIMITED
    cluster.disks[SICK].script.clear_faults()
    cluster.running[SICK].clock.offset_ms = 0
    if cluster.node(SICK).engine.statistics().writable:
        return
    # After a failed sync an engine must be opened again.
    cluster.crash(SICK)
    await cluster.restart(SICK)


@pytest.mark.sampled
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(
    "inject_fault", [fill_disk, fail_writes, fail_syncs, set_clock_ahead, set_clock_back]
)
def test_clients_of_all_nodes_do_not_notice_a_degraded_node(
    inject_fault: Callable[[Cluster], None], nodes: int
) -> None:
    async def scenario() -> None:
        async with Cluster(nodes, engine="log") as cluster:
            clients = {name: cluster.connect(name) for name in cluster.names}
            for number in range(0, ROUNDS, 2):
                for words in commands_of(number):
                    await clients["n1"].call(*words)
            inject_fault(cluster)
            # By then its clock has been checked, and an fsync has been attempted.
            await cluster.pass_s(1.1 if inject_fault in (set_clock_ahead, set_clock_back, fail_syncs) else 0)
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
            # Each increment was applied once: by INCR and by EVAL at each node, and before the fault.
            for number in range(ROUNDS):
                count = b"%d" % (2 * nodes + 2 * (number % 2 == 0))
                assert await clients["n1"].call(b"GET", b"count-%d" % number) == bulk(count)
            ready = {name: cluster.node(name).readiness.ready() for name in cluster.names}
            assert ready == {name: name != SICK for name in cluster.names}
            assert cluster.node(SICK).about.status()["trouble"]
            await repair_node(cluster)
            await cluster.wait_until(cluster.node(SICK).readiness.ready, "it is well again")
            await cluster.wait_until(lambda: not cluster.node("n1").health.demoted_nodes, "all know that")

    run(scenario())


def cut_off(cluster: Cluster) -> None:
    """Only one node still reaches the degraded one, and it holds none of the keys."""
    cluster.cut(SICK, *[name for name in cluster.names if name not in (SICK, "n1")])


def overload(cluster: Cluster) -> None:
    cluster.node(SICK).batches.quorums.bytes_held = 1 << 40


@pytest.mark.parametrize("inject_fault", [cut_off, overload])
def test_another_replica_serves_what_an_isolated_or_overloaded_node_refuses(
    inject_fault: Callable[[Cluster], None],
) -> None:
    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            client = cluster.connect("n1")
            keys = [key for key in cluster.keys_of([], 100) if "n1" not in cluster.preference(key)[:3]]
            # A node that reaches only one other cannot get two replies from primaries.
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(pw=2, pr=2))
            await cluster.pass_s(0.5)
            inject_fault(cluster)
            await cluster.pass_s(0.5)
            for key in keys:
                for words in ([b"SET", key, b"1"], [b"GET", key], [b"INCR", key], [b"APPEND", key, b"0"]):
                    reply = await client.call(*words)
                    assert not reply.startswith(b"-"), (words, reply)
            assert cluster.node("n1").health.demoted_nodes == {SICK}

    run(scenario())


def test_all_nodes_stay_ready_if_all_disks_are_full() -> None:
    """Clients can still read."""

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
def test_first_write_of_a_bucket_avoids_the_node_with_the_full_disk(words: str) -> None:
    """That node notices its full disk when it tries to store the bucket."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            fill_disk(cluster)
            assert not (await cluster.connect(SICK).call(*words.encode().split())).startswith(b"-")
            await repair_node(cluster)

    run(scenario())
