"""Messages and keyspace events keep the order of the commits on a key, and the order of a connection."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import pytest

from sadik.node.quorums.options import DEFAULT
from tests.commands.nodes import BUCKETS, OK, Caller, Error, Nodes, serving
from tests.node.cluster import run

pytestmark = pytest.mark.deep

COUNT_UP = "local n = redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'c', n) return n"
INCR_AND_PUBLISH = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'c', ARGV[1])"


def run_scenario(scenario: Callable[[Nodes], Awaitable[None]], bucket: str = "plain", size: int = 3) -> None:
    async def main() -> None:
        async with serving(size, bucket) as nodes:
            await nodes.pass_messages()
            await nodes.wait_until(nodes.are_all_in)
            await scenario(nodes)

    run(main())


async def subscriber(nodes: Nodes, name: str, pattern: str = "c") -> Caller:
    listener = nodes.caller(name)
    await listener("PSUBSCRIBE", pattern)
    return listener


async def received(listener: Caller, after_s: float = 0.02) -> list[str]:
    return [message[3] for message in await listener.drain(after_s)]


def key_at(nodes: Nodes, name: str) -> str:
    """A key that a node coordinates."""
    route = nodes.node(name).routing.route
    return next(str(number) for number in count() if route(b"0", b"%d" % number) is None)


async def incr_and_publish(caller: Caller, key: str, text: str) -> Any:
    """Increment and publish in one transaction. Returns the counter."""
    return (await caller.run("multi", [["INCR", key], ["PUBLISH", "c", text]]))[0]


@pytest.mark.parametrize("bucket", BUCKETS)
def test_messages_of_transactions_arrive_in_commit_order(bucket: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        listeners = [await subscriber(nodes, name) for name in nodes.names]
        texts: dict[int, str] = {}

        async def work(name: str) -> None:
            caller = nodes.caller(name)
            for number in range(25):
                texts[await incr_and_publish(caller, "k", f"{name} {number}")] = f"{name} {number}"

        nodes.jitter(1)
        await asyncio.gather(*map(work, nodes.names))
        for listener in listeners:
            assert await received(listener) == [texts[number + 1] for number in range(75)]

    run_scenario(scenario, bucket)


@pytest.mark.parametrize("bucket", BUCKETS)
def test_messages_of_a_pipeline_arrive_in_pipeline_order(bucket: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        listeners = [await subscriber(nodes, name) for name in ("n2", "n3")]
        caller, requests = nodes.caller("n1"), list[list[Any]]()
        sha = await caller("SCRIPT", "LOAD", INCR_AND_PUBLISH)
        for number in range(60):
            requests += [
                [["EVAL", INCR_AND_PUBLISH, 1, number, number]],
                [["EVALSHA", sha, 1, number, number]],
                [["EVAL", "redis.call(ARGV[1], 'c', ARGV[2])", 1, number, "Publish", number]],
                [["MULTI"], ["INCR", number], ["PUBLISH", "c", number], ["EXEC"]],
                [["PUBLISH", "c", number]],
            ][number // 12 if number % 7 else number % 5]
        nodes.jitter(2)
        assert not [reply for reply in await caller.pipeline(requests) if isinstance(reply, Error)]
        for listener in listeners:
            assert await received(listener) == [str(number) for number in range(60)]

    run_scenario(scenario, bucket)


@pytest.mark.parametrize(("first", "second"), [("n2", "n1"), ("n1", "n2"), ("n2", "n3"), ("n2", "n4")])
def test_messages_of_one_connection_keep_their_order_over_a_slow_link(first: str, second: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        listener, caller = await subscriber(nodes, "n4"), nodes.caller("n1")
        keys = {name: key_at(nodes, name) for name in (first, second)}
        nodes.network.cut_one_way(first, "n4")
        for name, key in keys.items():
            assert isinstance(await caller("EVAL", INCR_AND_PUBLISH, 1, key, name), int)
        nodes.network.heal()
        assert await received(listener) == [first, second]

    run_scenario(scenario, size=4)


@pytest.mark.parametrize("end", ["link", "passed over"])
def test_a_message_does_not_wait_for_a_lost_node(end: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        listener, caller = await subscriber(nodes, "n3"), nodes.caller("n1")
        nodes.network.cut_one_way("n2", "n3")
        await caller("EVAL", INCR_AND_PUBLISH, 1, key_at(nodes, "n2"), "lost")
        await caller("PUBLISH", "c", "next")
        if end == "link":
            nodes.crash("n2")
        else:
            health = nodes.node("n3").health
            health.demoted_nodes, health.check = frozenset({"n2"}), lambda: None
        assert await received(listener, 0.1 if end != "link" else 2.5) == ["next"]

    run_scenario(scenario)


def test_a_commit_that_waits_for_more_replicas_is_not_overtaken() -> None:
    async def scenario(nodes: Nodes) -> None:
        listener, key, other = await subscriber(nodes, "n1"), key_at(nodes, "n1"), nodes.caller("n1")
        slow, quick = nodes.caller("n1"), nodes.caller("n1")
        assert await slow("SADIK.QUORUM", "W", 3) == OK
        nodes.network.cut_one_way("n3", "n1")
        for caller in (slow, quick):
            await caller.send(["EVAL", COUNT_UP, 1, key])
            await nodes.pass_s(0.005)
        # The messages of other keys do not wait.
        await other("EVAL", INCR_AND_PUBLISH, 1, f"{{{key}}}other", "other")
        nodes.network.heal()
        assert await received(listener) == ["other", "1", "2"]

    run_scenario(scenario)


def test_publish_in_a_transaction_answers_as_it_does_alone() -> None:

    async def scenario(nodes: Nodes) -> None:
        listener, key, long = await subscriber(nodes, "n1"), key_at(nodes, "n2"), "c" * 70_000
        for name, receivers in (("n1", 1), ("n2", 0), ("n3", 0)):
            commands = [["PUBLISH", "c", name], ["SET", key, 1], ["PUBLISH", long, 1], ["ECHO", "x"]]
            refusal = Error("ERR channel must be at most 65535 bytes")
            assert await nodes.caller(name).run("multi", commands) == [receivers, OK, refusal, "x"]
            assert await received(listener) == [name]
        caller = nodes.caller("n1")
        await caller.run("alone", [["WATCH", key], ["SET", key, 2]])
        assert (await caller.pipeline([["MULTI"], ["INCR", key], ["PUBLISH", "c", 1], ["EXEC"]]))[-1] is None
        assert await received(listener) == []

    run_scenario(scenario)


@pytest.mark.parametrize("way", ["SET", "MSET", "HTTP"])
def test_the_last_event_of_a_key_matches_its_final_state(way: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        assert await nodes.caller("n1")("CONFIG", "SET", "notify-keyspace-events", "KA") == OK
        listener, writer, remover = await subscriber(nodes, "n3", "__key*"), *map(nodes.caller, ("n1", "n2"))
        key, http = key_at(nodes, "n2"), nodes.plain("n1")
        await writer("SET", key, 0)
        context = (await http.read(b"0", key.encode(), DEFAULT)).context
        await received(listener)
        nodes.network.cut_one_way("n1", "n3")
        if way == "HTTP":
            await http.write(b"0", key.encode(), b"1", context=context, metadata=b"", options=DEFAULT)
        else:
            assert await writer(way, key, 1) == OK
        assert await remover("DEL", key) == 1
        await nodes.pass_s(0.005)
        nodes.network.heal()
        assert await received(listener) == ["set", "del"]

    run_scenario(scenario)


@pytest.mark.parametrize("seed", [1, 2])
def test_the_last_event_of_concurrent_writes_matches_the_final_state(seed: int) -> None:
    async def scenario(nodes: Nodes) -> None:
        assert await nodes.caller("n1")("CONFIG", "SET", "notify-keyspace-events", "KA") == OK
        listener, callers = await subscriber(nodes, "n3", "__key*"), [*map(nodes.caller, nodes.names)]
        nodes.jitter(seed)
        for key in range(40):
            await callers[0]("SET", key, 0)
            setter, remover = callers[key % 3], callers[(key + 1 + key // 20) % 3]
            await asyncio.gather(remover("DEL", key), _after(nodes, key % 8 / 4000, setter, "SET", key, 1))
            last = (await received(listener, 0.005))[-1]
            assert last == ("set" if await setter("EXISTS", key) else "del"), key

    run_scenario(scenario)


async def _after(nodes: Nodes, wait_s: float, caller: Caller, *words: Any) -> Any:
    await nodes.pass_s(wait_s)
    return await caller(*words)
