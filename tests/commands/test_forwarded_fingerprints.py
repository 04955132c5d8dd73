"""Forwarded commands carry their sender's fingerprints, which save a quorum read and hide no write."""

from __future__ import annotations

from functools import partial

import pytest

from sadik.env.awaiting import result_of
from tests.commands.messages import ROUND_TRIP_S, SETUP, answer_by, cases_in, round_trips, slow_links
from tests.commands.nodes import OK, Nodes, serving
from tests.node.cluster import run

CASES = [
    pytest.param(["SET", "k", "old"], ["SET", "k", "new"], ["GETDEL", "k"], "new", id="string"),
    pytest.param(["DEL", "k"], ["SET", "k", "new"], ["GETDEL", "k"], "new", id="new key"),
    pytest.param(["SET", "k", "old"], ["DEL", "k"], ["EXPIRE", "k", 100], 0, id="deleted key"),
    pytest.param(["SADD", "k", "a", "b"], ["SREM", "k", "a"], ["SPOP", "k", 5], ["b"], id="set"),
    pytest.param(["GET", "k"], ["HSET", "k", "f", "new"], ["HSETNX", "k", "f", "v"], 0, id="new hash"),
    pytest.param(["RPUSH", "k", "a"], ["RPUSH", "k", "b"], ["RPOP", "k"], "b", id="list"),
    pytest.param(["RPUSH", "k", "a"], ["RPUSH", "k", "b"], ["LLEN", "k"], 2, id="read of a list"),
]
"""A write that all replicas have, a write that some miss, and a command with its reply."""


async def write_everywhere(nodes: Nodes, words: list[str]) -> None:
    """Write the key ``k``, and have each replica read its collection into memory."""
    caller = nodes.caller("n1")
    await caller(*words)
    await nodes.pass_s(0.1)
    await caller.pipeline([["LLEN", "k"], ["SCARD", "k"]] * 2)
    await nodes.pass_s(0.1)


@pytest.mark.parametrize(
    ("case", "count"),
    [
        ("LRANGE $q 0 -1", 1),
        ("RPOP $new", 1),
        ("EXPIRE $k 100", 2),
        ("LPUSH $q z", 2),
        ("RPUSH $new a", 2),
        ("XADD $x * f v", 2),
        ("LMOVE $q $new LEFT LEFT", 2),
        ("ZPOPMIN $z", 2),
        ("HSETNX $new f v", 2),
        ("ZADD $new NX 1 a", 2),
    ],
)
def test_forwarding_replaces_the_quorum_read(monkeypatch: pytest.MonkeyPatch, case: str, count: int) -> None:
    """A command takes as many round trips at any replica as at its coordinator."""

    async def scenario() -> list[int | str]:
        counts = []
        async with serving(3, "plain") as nodes:
            slow_links(monkeypatch)
            for name in nodes.names:
                caller, prefix = nodes.caller(name), f"{{t}}{name}:"
                for line in cases_in(SETUP):
                    await caller(*line.replace("$", prefix).split())
                await nodes.pass_s(2 * ROUND_TRIP_S)
                counts.append(await round_trips(nodes, caller, "alone", case, prefix))
            monkeypatch.undo()
            await nodes.pass_s(ROUND_TRIP_S)
        return counts

    assert run(scenario()) == [count] * 3


@pytest.mark.sampled
@pytest.mark.parametrize(("old", "new", "words", "reply"), CASES)
@pytest.mark.parametrize(
    ("count", "behind", "sender"),
    [
        pytest.param(3, 0, 1, id="the coordinator is behind"),
        pytest.param(3, 1, 1, id="the sender is behind"),
        pytest.param(4, 0, 3, id="the sender is no replica"),
    ],
)
def test_a_forwarded_command_sees_a_write_that_one_replica_has_missed(
    count: int, behind: int, sender: int, old: list[str], new: list[str], words: list[str], reply: object
) -> None:
    async def scenario() -> None:
        async with serving(count, "plain") as nodes:
            order = nodes.preference(b"k")
            await write_everywhere(nodes, old)
            await nodes.cut_off(order[behind])
            await nodes.caller(order[2])(*new)
            await nodes.heal_behind(order[behind])
            assert await nodes.caller(order[sender])(*words) == reply

    run(scenario())


@pytest.mark.parametrize(("old", "new", "words", "reply"), CASES)
def test_two_equal_copies_are_no_quorum_of_three(
    old: list[str], new: list[str], words: list[str], reply: object
) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            first, second, third = nodes.preference(b"k")
            await write_everywhere(nodes, old)
            await nodes.cut_off(third)
            writer, reader = nodes.caller(third), nodes.caller(second)
            assert await writer("SADIK.QUORUM", "R", 1, "W", 1) == OK
            await writer(*new)
            undeafen = nodes.deafen(second)
            await nodes.heal_behind(first)
            undeafen()
            assert await reader("SADIK.QUORUM", "R", 3) == OK
            assert await reader(*words) == reply

    run(scenario())


def test_fingerprints_do_not_count_for_a_command_that_began_later() -> None:
    """A delayed forwarded command shares a batch with a command that began after an acknowledged write."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            first, second, third = nodes.preference(b"k")
            await write_everywhere(nodes, ["SET", "k", "old"])
            early, later = nodes.caller(second), nodes.caller(first)
            assert await later("PING")
            run_calls, arrive = nodes.call_service(first).run_calls, nodes.loop.create_future()

            async def late(clients: object, sent: object) -> bytes:
                await arrive
                # This command's turn comes first, and the forwarded command joins its batch.
                await later.send(["GETEX", "k", "PERSIST"])
                return await result_of(partial(run_calls, clients, sent))

            nodes.call_service(first).run_calls = lambda clients, sent, answer: answer_by(
                late(clients, sent), answer
            )
            await early.send(["PERSIST", "k"])
            await nodes.pass_s(0.1)
            undeafen = nodes.deafen(first)
            assert await nodes.caller(third)("SET", "k", "new") == OK
            await nodes.pass_s(0.1)
            undeafen()
            arrive.set_result(None)
            assert await later.take() == ["new"]
            assert await early.take() == [0]

    run(scenario())
