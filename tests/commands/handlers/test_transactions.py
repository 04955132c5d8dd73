"""MULTI and EXEC: commands run in order and fail individually, or none runs if queueing failed."""

from __future__ import annotations

import pytest

from sadik.features.consistent import entries
from tests.api.resp_harness import Harness, decode
from tests.api.resp_node import NIL, array, bulk, command
from tests.commands.messages import served
from tests.commands.nodes import OK, serving
from tests.node.cluster import Cluster, replace_steps, run

pytestmark = pytest.mark.usefixtures("spread_owners")


def test_errors_inside_a_batch_do_not_stop_it(sadik: Harness) -> None:
    """EXEC answers each command on its own, as in Redis."""
    sadik("MULTI")
    for words in (("SET", "k", "v"), ("EXPIRE", "k", "x"), ("SET", "j", "w", "PX", 0), ("MGET", "k", "j")):
        assert sadik(*words) == b"+QUEUED\r\n"
    first, second, third, fourth = decode(sadik("EXEC"))
    assert (first, fourth) == (b"OK", [b"v", None])
    assert str(second) == "ERR value is not an integer or out of range"
    assert str(third) == "ERR invalid expire time in 'set' command"


@pytest.mark.parametrize(
    "command", [("NOSUCH",), ("GET",), ("MSETNX", "k"), ("XGROUP", "k"), ("CLIENT", "NOSUCH")]
)
def test_command_refused_while_queueing_aborts_the_transaction(
    sadik: Harness, command: tuple[str, ...]
) -> None:
    """The client never meant a partial transaction to run. The connection stays usable."""
    sadik("MULTI")
    sadik("SET", "k", "v")
    assert sadik(*command).startswith(b"-ERR ")
    assert sadik("EXEC") == b"-EXECABORT Transaction discarded because of previous errors.\r\n"
    assert sadik("GET", "k") == NIL


@pytest.mark.parametrize("entry_node", ["n1", "n2"])
@pytest.mark.parametrize("watches", [False, True])
def test_a_transaction_that_is_too_large_for_one_commit_runs_in_order(entry_node: str, watches: bool) -> None:
    """Its values would overflow the queues to the replicas. The next command still sees all of its writes."""

    async def scenario() -> None:
        async with Cluster(3, peers={"peer_queue_bytes_max": 16 << 20}) as cluster:
            client, keys = (await served(cluster))[entry_node], cluster.keys_of(["n1"], 20)
            cluster.node("n1").store.read_bytes_max = 2 << 20
            await (client.call(b"WATCH", keys[0]) if watches else client.call(b"PING"))
            writes = b"".join(command(b"SETRANGE", key, b"999999", b"x") for key in keys)
            client.send(
                command(b"MULTI") + writes + command(b"EXEC") + command(b"GETRANGE", keys[-1], b"-1", b"-1")
            )
            assert (await client.wait(24))[-2:] == [array([b":1000000\r\n"] * 20), bulk(b"x")]

    run(scenario())


def test_a_command_in_a_transaction_keeps_its_own_quorum() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, (key,) = (await served(cluster))["n1"], cluster.keys_of(["n1"])
            await cluster.isolate("n3")
            writes = command(b"SET", key, b"v") + command(b"SADIK.PUT", key, b"", b"v", b"W", b"3")
            client.send(command(b"MULTI") + writes + command(b"EXEC"))
            assert (await client.wait(4))[-1].startswith(b"*2\r\n+OK\r\n-UNAVAILABLE")

    run(scenario())


def engine_reads(monkeypatch, nodes):
    """The sizes of the values that transactions load on any node."""
    sizes = []
    for name in nodes.names:
        engine = nodes.node(name).store.engine

        def get(digest, get=engine.get):
            sizes.append(len(found := get(digest) or b""))
            return found or None

        monkeypatch.setattr(engine, "get", get)
    return sizes


@pytest.mark.parametrize("way", ["multi", "eval"])
def test_strongly_consistent_transaction_is_refused_as_soon_as_it_writes_too_much(monkeypatch, way):
    """Otherwise its values would fill the leader's memory, and cut it off from its replicas for seconds."""
    monkeypatch.setattr(entries, "ENTRY_BYTES_MAX", 100_000)

    async def scenario():
        async with serving(1, "exact") as nodes:
            nodes.node("n1").store.read_bytes_max = 50_000
            caller, keys = nodes.caller("n1"), [f"{{t}}{number}" for number in range(100)]
            writes = [["SETRANGE", key, "9999", "x"] for key in keys]
            loaded = engine_reads(monkeypatch, nodes)
            assert "strongly consistent bucket is 100000 bytes" in str(await caller.run(way, writes, keys))
            assert len(loaded) < 30
            assert await caller("EXISTS", *keys) == 0
            assert await caller.run(way, writes[:1] * 100, keys[:1]) == [10_000] * 100

    run(scenario())


@pytest.mark.parametrize(("bucket", "way"), [("exact", "multi"), ("exact", "eval"), ("plain", "eval")])
def test_transaction_is_refused_as_soon_as_it_replaces_too_much(monkeypatch, bucket, way):
    """A write loads the old value. MULTI and scripts keep it in memory, because they may undo the write."""

    async def scenario():
        async with serving(1, bucket) as nodes:
            caller, keys = nodes.caller("n1"), [f"{{t}}{number}" for number in range(100)]
            await caller.pipeline([["SET", key, "x" * 10_000] for key in keys])
            nodes.node("n1").store.read_bytes_max = 50_000
            loaded = engine_reads(monkeypatch, nodes)
            mset = ["MSET", *(word for key in keys for word in (key, "v"))]
            assert "hold more than" in str(await caller.run(way, [mset], keys))
            assert sum(loaded) < 400_000
            assert await caller("STRLEN", keys[0]) == 10_000

    run(scenario())


@pytest.mark.parametrize(("bucket", "way"), [("exact", "alone"), ("plain", "alone"), ("plain", "multi")])
def test_mset_replaces_large_values_in_several_commits(bucket, way):
    async def scenario():
        async with serving(1, bucket) as nodes:
            caller, keys = nodes.caller("n1"), [f"{{t}}{number}" for number in range(100)]
            await caller.pipeline([["SET", key, "x" * 10_000] for key in keys])
            nodes.node("n1").store.read_bytes_max = 50_000
            # A connection with quorums of its own uses no batch.
            assert await caller("SADIK.QUORUM", "W", "1") == OK
            held = []
            mset = ["MSET", *(word for key in keys for word in (key, "v"))]
            coordinator = nodes.node("n1")
            replication = coordinator.replication_of(b"0")

            def recording_commit(transaction, *rest):
                held.append(transaction.size)
                return replication.commit(transaction, *rest)

            replace_steps(coordinator, commit=recording_commit)
            assert await caller.run(way, [mset], keys) == [OK]
            assert 0 < max(held) < 150_000
            assert await caller("MGET", *keys) == ["v"] * 100

    run(scenario())
