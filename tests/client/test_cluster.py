"""Which node a client sends each request to, and how it handles failures."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Sequence

import pytest

from sadik.client import Client, Limits, Session
from sadik.client.routes import node_hint
from sadik.env.backoff import jittered_ns
from sadik.errors import InvalidRequest, Overloaded, Unavailable
from sadik.kernels import digest
from tests.client.fake_nodes import (
    CUT,
    KEY,
    NULL,
    SILENCE,
    FakeNode,
    bulk,
    client,
    context_of,
    fakes,
    lay_out,
    nothing,
    until,
    values,
)

BUSY = b"-BUSY too many requests\r\n"
REFUSED = b"-UNAVAILABLE 1 of 2 replicas can be reached; nothing was done\r\n"
LOADING = b"-LOADING the node cannot serve data yet\r\n"


def partition(key: bytes, partitions: int) -> int:
    return digest.address_digest(b"0", key)[0] * partitions // 256


# Routing.


def test_requests_go_straight_to_a_primary():
    """After discovery through one seed, every request goes to a primary, without an extra hop."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(4)]
        async with fakes(*nodes):
            rows = [[p % 4, (p + 1) % 4] for p in range(8)]
            lay_out(nodes, rows)
            keys = [b"%d" % number for number in range(200)]
            async with client(nodes[0]) as session:
                await session.put_many(dict.fromkeys(keys, b"value"))
                for key in keys[:40]:
                    await session.get(key)
                await session.get_many(keys[40:])
            for number, node in enumerate(nodes):
                writes = [command[1] for command in node.commands if command[0] == b"SADIK.PUT"]
                reads = [command[1] for command in node.commands if command[0] == b"SADIK.GET"]
                assert writes
                assert all(rows[partition(key, 8)][0] == number for key in writes)
                assert all(number in rows[partition(key, 8)] for key in reads)
            assert sum(len(node.commands) for node in nodes) == 400

    asyncio.run(scenario())


def test_write_goes_to_the_node_that_answered_the_read():
    """The context carries a hint that names this node, whichever client obtained it (Dynamo 5)."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                for number in (2, 1, 0, 1):
                    context = context_of(KEY, (1, 1), hint=node_hint(f"n{number}"))
                    await session.put(KEY, b"x", context=context)
                await session.put(KEY, b"x", context=context_of(KEY, (1, 1), hint=12345))
            assert [len(node.commands) for node in nodes] == [2, 2, 1]

    asyncio.run(scenario())


def test_reads_prefer_the_node_that_has_been_fastest():
    """Each primary is measured once, and then the slow ones are avoided."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[0]) as session:
                found = {str(address): pool for address, pool in session._cluster._pools.items()}
                pools = [found[node.address] for node in nodes]
                pools[0].latency_s, pools[1].latency_s, pools[2].latency_s = 0.5, 0.3, 0.4
                for number in range(10):
                    await session.get(b"%d" % number)
                assert [len(node.commands) for node in nodes] == [0, 10, 0]
                assert pools[1].latency_s < 0.3

    asyncio.run(scenario())


@pytest.mark.parametrize("latencies_s", [(0.3, 0.4, 0.5), (0.001, 0.05, 0.05)])
def test_reads_of_one_turn_go_to_one_replica(latencies_s):
    """It runs them as one batch. Their number is no reason to ask a distant node in the next turn."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[0]) as session:
                pools = {str(address): pool for address, pool in session._cluster._pools.items()}
                for node, latency_s in zip(nodes, latencies_s, strict=True):
                    await pools[node.address]._open(2)
                    pools[node.address].latency_s = latency_s
                first = asyncio.gather(*(session.get(b"%d" % number) for number in range(100)))
                await asyncio.sleep(0)
                await asyncio.gather(first, *(session.get(b"%d" % number) for number in range(100)))
                is_near = latencies_s[1] < 2 * latencies_s[0]
                assert [len(node.commands) for node in nodes] == ([100, 100, 0] if is_near else [200, 0, 0])

    asyncio.run(scenario())


def test_slow_node_is_tried_again_after_a_while():
    """The measured latency is halved at each refresh of the layout."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node, client(node, limits=Limits(refresh_interval_ms=1)) as session:
            (pool,) = session._cluster._pools.values()
            pool.latency_s = 1000.0
            await until(lambda: pool.latency_s < 500)

    asyncio.run(scenario())


def test_node_that_the_layout_marks_as_down_is_tried_last():
    """The client trusts the node that sent the layout, and need not wait for a timeout of its own."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes, [[0, 1]], down=[0])
            async with client(*nodes) as session:
                await session.put(KEY, b"x")
                await session.get(KEY)
                assert [len(node.commands) for node in nodes] == [0, 2, 0]
                lay_out(nodes, [[0, 1]], version=2, down=[0, 1])
                await until(
                    lambda: (
                        session.statistics().layout_version == 2 or session._cluster._refresh_requested.set()
                    )
                )
                await session.put(KEY, b"x")
                assert [len(node.commands) for node in nodes] == [0, 2, 1]

    asyncio.run(scenario())


def test_node_without_the_layout_command_serves_all_keys():
    """It is a single node of a version that predates clusters."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node, client(node) as session:
            await session.put(KEY, b"x")
            assert session.statistics().layout_version == 0
            assert session.statistics().refreshes == 1
            assert node.commands

    asyncio.run(scenario())


# The layout.


def test_layout_is_refreshed_periodically():
    """It is fetched from a random node, and is at most one refresh interval old (Dynamo 6.4)."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[0], limits=Limits(refresh_interval_ms=1)) as session:
                await until(lambda: all(node.asked for node in nodes))
                assert session.statistics().refreshes_failed == 0

    asyncio.run(scenario())


def test_node_failure_triggers_an_immediate_layout_refresh():

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes[:2], [[0]])
            async with client(nodes[1], limits=Limits(refresh_interval_ms=3_600_000)) as session:
                await session.put(KEY, b"x")
                await nodes[0].stop()
                # A write sent before the client notices the closed connection would have an unknown outcome.
                await until(lambda: session.statistics().connections == 1)
                lay_out([nodes[1], nodes[2]], [[1]], version=2, tell=nodes[1:])
                await session.put(KEY, b"x")
                await until(lambda: session.statistics().layout_version == 2)
                await session.put(KEY, b"x")
                assert nodes[2].commands

    asyncio.run(scenario())


def test_older_layout_is_ignored():
    """A node may lag behind the one that was asked before."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes, version=5)
            async with client(*nodes, limits=Limits(refresh_interval_ms=1)) as session:
                lay_out(nodes, version=4)
                before = sum(node.asked for node in nodes)
                await until(lambda: sum(node.asked for node in nodes) > before + 1)
                assert session.statistics().layout_version == 5

    asyncio.run(scenario())


@pytest.mark.parametrize("is_strong", [False, True])
@pytest.mark.parametrize("version", [4, 5])
def test_only_a_current_layout_changes_the_consistency_mode(version, is_strong):
    """A conversion keeps the layout's version, and a node with an older version may not know of it."""

    async def scenario() -> None:
        node = FakeNode(nothing)
        async with fakes(node):
            lay_out([node], version=5, is_strong=is_strong)
            async with client(node, limits=Limits(refresh_interval_ms=1)) as session:
                lay_out([node], version=version, is_strong=not is_strong)
                before = node.asked
                await until(lambda: node.asked > before + 1)
                assert session._cluster.is_strong == (is_strong if version == 4 else not is_strong)

    asyncio.run(scenario())


def test_connections_to_a_node_that_left_are_closed():
    """They are closed once they have no request in flight."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes, [[1]])
            async with client(nodes[0], limits=Limits(refresh_interval_ms=1)) as session:
                await session.put(KEY, b"x")
                # One for the write, and perhaps one that asks for the layout.
                assert nodes[1].connections >= 1
                lay_out(nodes[:1], version=2, tell=nodes)
                await until(lambda: session.statistics().layout_version == 2 and nodes[1].connections == 0)
                assert session.statistics().nodes == 1

    asyncio.run(scenario())


def test_invalid_layout_is_ignored():
    """The client asks the other nodes, and keeps its current layout."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes)
            nodes[0].layout = bulk(b"{}")
            async with client(*nodes, limits=Limits(refresh_interval_ms=1)) as session:
                assert session.statistics().layout_version == 1
                nodes[1].layout = b"-INTERNAL broken\r\n"
                await until(lambda: session.statistics().refreshes_failed > 0)
                assert session.statistics().layout_version == 1
                await session.put(KEY, b"x")

    asyncio.run(scenario())


# Failures.


def test_open_fails_if_no_node_is_reachable():
    """It fails within its timeout, and gives the reason."""

    async def scenario() -> None:
        gone = FakeNode()
        async with gone:
            pass
        with pytest.raises(Unavailable, match="no node is reachable: 127"):
            async with client(gone, limits=Limits(timeout_ms=100)):
                pass
        silent = FakeNode()
        silent.hello = SILENCE
        async with silent:
            with pytest.raises(Unavailable, match="did not respond"):
                async with client(silent, limits=Limits(timeout_ms=200, connect_timeout_ms=50)):
                    pass
            await until(lambda: silent.connections == 0)

    asyncio.run(scenario())


def test_client_starts_while_its_cluster_starts():
    """A seed that is not up yet is asked again."""

    async def scenario() -> None:
        late = FakeNode(nothing)
        async with late:
            pass
        session = client(late)
        opening = asyncio.create_task(session.open())
        await until(lambda: session._cluster._refreshes_failed > 0)
        async with late:
            await opening
            await session.put(KEY, b"x")
            await session.close()

    asyncio.run(scenario())


def test_read_survives_the_death_of_its_node():
    """The connection closes without a reply, so the read is retried on another node."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: CUT), FakeNode(lambda _: CUT), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                for number in range(6):
                    assert (await session.get(b"%d" % number)).value is None
                assert session.statistics().retries > 0

    asyncio.run(scenario())


def test_silent_node_costs_reads_only_one_timeout():
    """As after SIGSTOP, the connection stays open but silent. Later reads go elsewhere at once."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: SILENCE), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            # Only the other node is a seed, so the silent one has no measured latency and gets the first
            # read.
            async with client(nodes[1]) as session:
                for number in range(20):
                    await session.get(b"%d" % number)
                assert len(nodes[0].commands) == 1

    asyncio.run(scenario())


def test_slow_reply_that_keeps_arriving_does_not_time_out():
    """A large value may take longer in total than the timeout for a silent node."""

    async def scenario() -> None:
        reply = values(context_of(KEY, (1, 1)), b"x" * 100)
        node = FakeNode(lambda _: b"")
        async with node, client(node, limits=Limits(attempt_timeout_ms=500)) as session:
            reading = asyncio.create_task(session.get(KEY))
            await until(lambda: node.keys == [KEY])
            for byte in range(0, len(reply), 20):
                node._writers[0].write(reply[byte : byte + 20])
                await asyncio.sleep(0.1)
            assert (await reading).value == b"x" * 100
            assert node.keys == [KEY]

    asyncio.run(scenario())


def test_write_that_was_sent_is_never_sent_again():
    """The node died after receiving it, so the error says that it may have been applied."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: CUT), FakeNode(lambda _: CUT)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                with pytest.raises(Unavailable, match="may have been applied") as caught:
                    await session.put(KEY, b"x")
                assert caught.value.maybe_applied is True
                with pytest.raises(Unavailable) as caught:
                    await session.delete(KEY)
                assert caught.value.maybe_applied is True
                assert sum(len(node.commands) for node in nodes) == 2
                assert session.statistics().unknown == 2

    asyncio.run(scenario())


def test_write_without_an_answer_is_unknown_at_the_deadline():
    """A silent node may still apply it much later."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: SILENCE), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes, [[0]])
            async with client(*nodes) as session:
                with pytest.raises(Unavailable, match="did not respond; the write may") as caught:
                    await session.put(KEY, b"x", timeout_ms=500)
                assert caught.value.maybe_applied is True
                assert nodes[1].commands == []
                # Once a node is known to be silent, writes also go elsewhere until it responds again.
                await session.put(b"next", b"x")
                (pool,) = [
                    pool for pool in session._cluster._pools.values() if pool.address.port == nodes[0].port
                ]
                await until(lambda: asyncio.get_running_loop().time() > pool._backoff_until)
                await session.put(b"later", b"x")
                assert nodes[1].keys == [b"next", b"later"]

    asyncio.run(scenario())


def test_write_to_an_unreachable_node_goes_to_the_next():
    """Nothing was sent, so nothing can have happened."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[1]) as session:
                await nodes[0].stop()
                for number in range(20):
                    await session.put(b"%d" % number, b"x")
                assert len(nodes[1].commands) == 20
                assert session.statistics().unknown == 0

    asyncio.run(scenario())


@pytest.mark.parametrize("refusal", [BUSY, REFUSED, LOADING])
def test_write_that_was_refused_is_tried_again(refusal):
    """The node has certainly not applied it, so a retry on the next or the same node is safe."""

    async def scenario() -> None:
        answers = [refusal, refusal, refusal, NULL]
        nodes = [FakeNode(lambda _: answers.pop(0)) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                await session.put(KEY, b"x")
                assert [len(node.commands) for node in nodes] == [2, 2]
                assert session.statistics().retries == 3

    asyncio.run(scenario())


@pytest.mark.parametrize(("refusal", "kind"), [(BUSY, Overloaded), (REFUSED, Unavailable)])
def test_persistent_refusal_is_reported_as_not_applied(refusal, kind, monkeypatch):
    """The error is raised at the deadline, with the node's own reason."""

    async def scenario() -> None:
        async with FakeNode(lambda _: refusal) as node, client(node) as session:
            # No attempt begins near the deadline, because a late reply would make its outcome unknown.
            now = asyncio.get_running_loop().time
            last_s = now() + 0.5
            monkeypatch.setattr(
                "sadik.client.cluster.jittered_ns",
                lambda *given: jittered_ns(*given) if now() < last_s else 5e9,
            )
            with pytest.raises(kind) as caught:
                await session.put(KEY, b"x", timeout_ms=5000)
            assert caught.value.maybe_applied is False
            assert str(caught.value) in refusal.decode()
            # With backoff there are about ten attempts in this time, not thousands.
            assert 2 <= len(node.commands) <= 20

    asyncio.run(scenario())


def test_read_of_a_corrupt_record_is_retried_on_the_other_nodes():
    """Corruption is local to one node. Only if all nodes report it does the read fail."""

    async def scenario() -> None:
        corrupt = b"-CORRUPT the stored record of this key cannot be read\r\n"
        nodes = [FakeNode(lambda _: corrupt), FakeNode(lambda _: corrupt), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                assert (await session.get(KEY)).value is None
                nodes[2].script = lambda _: corrupt
                before = sum(len(node.commands) for node in nodes)
                with pytest.raises(Exception, match="cannot be read"):
                    await session.get(KEY)
                assert sum(len(node.commands) for node in nodes) == before + 3

    asyncio.run(scenario())


def test_one_dead_node_fails_none_of_many_reads():
    """Only its part of the batch is retried."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes, [[p % 3, (p + 1) % 3] for p in range(8)])
            async with client(*nodes) as session:
                await nodes[0].stop()
                keys = [b"%d" % number for number in range(300)]
                assert len(await session.get_many(keys)) == 300
                assert len(await session.put_many(dict.fromkeys(keys, b"x"))) == 300

    asyncio.run(scenario())


def test_node_death_during_put_many_leaves_some_outcomes_unknown():
    """The writes in flight are unknown, the others succeed, and none is sent twice."""

    async def scenario() -> None:
        nodes = [FakeNode(), FakeNode(nothing)]
        nodes[0].script = lambda _: NULL if len(nodes[0].commands) <= 10 else CUT
        async with fakes(*nodes):
            lay_out(nodes, [[0, 1], [1, 0]])
            async with client(*nodes, limits=Limits(connections_max=1)) as session:
                keys = [b"%d" % number for number in range(100)]
                with pytest.raises(Exception, match="keys failed") as caught:
                    await session.put_many(dict.fromkeys(keys, b"x"))
                failed, done = caught.value.failed, caught.value.done
                assert {getattr(error, "maybe_applied", None) for error in failed.values()} == {True}
                assert len(failed) + len(done) == 100
                assert len([key for key in keys if partition(key, 2) == 0 and key in done]) == 10
                received = [key for node in nodes for key in node.keys]
                assert len(received) == len(set(received))

    asyncio.run(scenario())


def test_loading_node_is_retried():
    """While it loads, it knows only bucket 0, and has applied nothing."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node:
            node.use = LOADING
            opening = asyncio.create_task(Client([node.address], bucket="carts").open())
            await until(lambda: node.connected >= 2)
            node.use = b"+OK\r\n"
            await (await opening).close()
            node.use = b"-ERR a bucket has no such name\r\n"
            with pytest.raises(InvalidRequest, match="no such name"):
                await Client([node.address], bucket="carts").open()

    asyncio.run(scenario())


def test_outage_is_logged_once(caplog):
    """Not ten times a second."""

    async def scenario() -> None:
        node = FakeNode(nothing)
        async with node:
            session = await client(node, limits=Limits(refresh_interval_ms=1, timeout_ms=5000)).open()
        await until(lambda: session.statistics().refreshes_failed >= 3)
        async with node:
            before = session.statistics().refreshes
            await until(lambda: session.statistics().refreshes > before)
        failed = session.statistics().refreshes_failed
        await until(lambda: session.statistics().refreshes_failed > failed + 1)
        await session.close()

    asyncio.run(scenario())
    assert [record.getMessage().split(":")[0] for record in caplog.records] == [
        "cannot refresh the layout"
    ] * 2


def test_node_at_its_client_limit_is_retried():
    """The error arrives instead of the reply to HELLO, and is transient."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node:
            node.hello = b"-ERR max number of clients reached\r\n"
            opening = asyncio.create_task(client(node).open())
            await until(lambda: node.connected >= 2)
            node.hello = b"+OK\r\n"
            session = await opening
            await session.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("seed", range(4))
def test_reported_outcomes_are_correct_under_random_faults(seed):
    """An acknowledged write is applied once, a refused one never, an unknown one at most once. Reads
    succeed."""

    async def scenario() -> None:
        rng = random.Random(seed)
        applied: list[bytes] = []

        def script(command: list[bytes]) -> bytes:
            roll = rng.random()
            if command[0] == b"SADIK.GET":
                context = context_of(command[1], (1, 1))
                return CUT if roll < 0.05 else BUSY if roll < 0.2 else values(context, command[1])
            if roll < 0.1:
                return BUSY if roll < 0.05 else REFUSED
            if roll < 0.15:
                return CUT
            applied.append(command[1])
            return CUT if roll < 0.2 else SILENCE if roll < 0.22 else bulk(context_of(command[1], (1, 1)))

        nodes = [FakeNode(script) for _ in range(3)]
        done, refused, unknown = [], [], []

        async def write(session: Session, keys: Sequence[bytes]) -> None:
            for key in keys:
                try:
                    await session.put(key, b"x", timeout_ms=200)
                    done.append(key)
                except Unavailable as error:
                    (unknown if error.maybe_applied else refused).append(key)
                assert (await session.get(key)).value == key

        async with fakes(*nodes):
            lay_out(nodes, [[p % 3, (p + 1) % 3] for p in range(8)])
            keys = [b"%d" % number for number in range(200)]
            async with client(*nodes) as session:
                await asyncio.gather(*(write(session, keys[first::20]) for first in range(20)))
        count = Counter(applied)
        assert {count[key] for key in done} == {1}
        assert {count[key] for key in refused} <= {0}
        assert {count[key] for key in unknown} == {0, 1}
        assert len(done) + len(refused) + len(unknown) == 200

    asyncio.run(scenario())


# Closing.


def test_close_fails_pending_calls_and_closes_connections():
    """Calls in flight raise ``Unavailable``. A write that was already sent has an unknown outcome."""

    async def scenario() -> None:
        node = FakeNode(lambda _: SILENCE)
        async with node:
            session = await client(node).open()
            calls = [asyncio.create_task(call) for call in (session.get(b"a"), session.put(b"b", b"x"))]
            await until(lambda: len(node.commands) == 2)
            await session.close()
            read, write = await asyncio.gather(*calls, return_exceptions=True)
            assert (read.maybe_applied, write.maybe_applied) == (False, True)
            await until(lambda: node.connections == 0)
            with pytest.raises(InvalidRequest, match="not open"):
                await session.get(b"a")
            await session.close()
            node.script = nothing
            async with session:
                await session.get(b"a")
                with pytest.raises(InvalidRequest, match="already open"):
                    await session.open()

    asyncio.run(scenario())
