"""A coordinator's graceful shutdown causes no errors for clients of other nodes, and no duplicate updates."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Any

import pytest

from sadik.comms.messages import Kind
from tests.commands.nodes import OK, Caller, Error, Nodes, serving
from tests.node.cluster import run
from tests.node.drawing import STEPS, Step, alone, check_each_once

_ELEMENTS = 3000


async def replies_during_shutdown(nodes: Nodes, step: Step, key: bytes, names: list[str]) -> list[Any]:
    """The replies of two clients on each given node, which keep updating a key while n1 shuts down."""
    replies: list[Any] = []
    is_over = False

    async def work(client: Caller) -> None:
        while not is_over:
            replies.extend(await step(client, key))

    workers = [asyncio.ensure_future(work(nodes.caller(name))) for name in names * 2]
    await nodes.wait_until(lambda: len(replies) > 10)
    await nodes.terminate("n1")
    before = len(replies)
    await nodes.wait_until(lambda: len(replies) > before + 20)
    is_over = True
    await asyncio.gather(*workers)
    return replies


@pytest.mark.sampled
@pytest.mark.parametrize(("size", "seed"), [(3, 1), (5, 2)])
@pytest.mark.parametrize("kind", STEPS)
def test_clients_of_other_nodes_get_each_number_exactly_once(kind: str, size: int, seed: int) -> None:
    async def scenario() -> None:
        async with serving(size, "plain", seed) as nodes:
            (key,) = nodes.keys_of(["n1"])
            if kind.endswith("pop"):
                assert await nodes.caller("n2")("RPUSH", key, *range(1, _ELEMENTS + 1)) == _ELEMENTS
            nodes.jitter(seed)
            check_each_once(await replies_during_shutdown(nodes, STEPS[kind], key, nodes.names[1:]))

    run(scenario())


def test_next_coordinator_begins_when_the_replicas_have_the_last_write() -> None:
    async def scenario() -> None:
        async with serving(5, "plain") as nodes:
            (key,) = nodes.keys_of(["n1"])
            _, *replicas, first, second = nodes.preference(key)
            for name in replicas:
                nodes.network.cut_one_way("n1", name)
            writer = nodes.caller(first)
            await writer.send(["INCR", key])
            await nodes.wait_until(lambda: nodes.holds("n1", key))
            stopping = asyncio.ensure_future(nodes.node("n1").graceful_shutdown.begin())
            # After --takeover-ms the links would count as broken, and the write's outcome would be unknown.
            nodes.loop.call_later(0.08, nodes.network.heal)
            await nodes.pass_s(0.03)
            assert await nodes.caller(second)("INCR", key) == 2
            assert await writer.take() == [1]
            await stopping

    run(scenario())


def test_write_that_needs_all_replicas_is_applied_or_refused() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            assert not isinstance(await nodes.caller("n2")("SADIK.BUCKET", "SET", '{"w": 3}'), Error)
            (key,) = nodes.keys_of(["n2"])
            nodes.jitter(1)
            replies = await replies_during_shutdown(nodes, alone("SET", "v"), key, ["n2", "n3"])
            errors = {reply.text for reply in replies if reply != OK}
            assert errors
            assert all("nothing was done" in text for text in errors), errors

    run(scenario())


def test_node_is_not_ready_while_it_stops_and_coordinates_again_after_its_restart() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            (key,) = nodes.keys_of(["n1"])
            await nodes.node("n1").graceful_shutdown.begin()
            assert not nodes.node("n1").readiness.ready()
            assert await nodes.caller("n1")("INCR", key) == 1
            await nodes.terminate("n1")
            await nodes.restart("n1")
            await nodes.wait_until(lambda: nodes.node("n2").routing.route(b"0", key) == "n1")

    run(scenario())


def test_only_replica_of_a_key_still_serves_blocking_pops_while_it_stops() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            client = nodes.caller("n2")
            assert not isinstance(await client("SADIK.BUCKET", "SET", '{"n": 1}'), Error)
            await nodes.wait_until(
                lambda: nodes.is_settled() and nodes.node("n1").routing.effective_n(b"0") == 1
            )
            route = nodes.node("n2").routing.route
            key = next(key for number in count() if route(b"0", key := b"%d" % number) == "n1")
            assert await client("RPUSH", key, "x") == 1
            await nodes.node("n1").graceful_shutdown.begin()
            assert await client("BLPOP", key, 1) == [key.decode(), "x"]

    run(scenario())


@pytest.mark.parametrize("is_hanging", [False, True])
def test_all_nodes_stop_concurrently_within_the_timeout(is_hanging: bool) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            if is_hanging:
                nodes.node("n3").peers._served_kinds[Kind.STOPPING] = lambda *arguments: None
            begun = nodes.loop.time()
            await asyncio.gather(*map(nodes.terminate, nodes.names[: 3 - is_hanging]))
            assert nodes.loop.time() - begun < (5.5 if is_hanging else 0.1)

    run(scenario())
