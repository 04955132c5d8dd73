"""A node stops responding, returns or loses a link, with little effect on the clients of other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from tests.commands.nodes import Error, Nodes, serving
from tests.node.cluster import run
from tests.node.drawing import STEPS, check_each_once

pytestmark = pytest.mark.usefixtures("spread_owners")

UPDATES = [kind for kind in STEPS if not kind.endswith("pop")]


async def replies_during(
    nodes: Nodes, kind: str, key: bytes, names: list[str], event: Callable[[], Awaitable[Any]]
):
    """The replies of one client on each given node, which keeps updating a key during ``event``."""
    replies: list[Any] = []
    is_over = False

    async def work(name: str) -> None:
        client = nodes.caller(name)
        while not is_over:
            replies.extend(await STEPS[kind](client, key))
            await asyncio.sleep(0.005)

    workers = [asyncio.ensure_future(work(name)) for name in names]
    await nodes.wait_until(lambda: len(replies) > 5)
    await event()
    before = len(replies)
    await nodes.wait_until(lambda: len(replies) > before + 10)
    is_over = True
    await asyncio.gather(*workers)
    return replies


def check_no_duplicates(replies: list[Any], unknown_max: int) -> None:
    errors = [reply.text for reply in replies if isinstance(reply, Error)]
    assert len(errors) <= unknown_max
    assert all("may have been applied" in text for text in errors), errors
    numbers = [reply for reply in replies if not isinstance(reply, Error)]
    assert len(set(numbers)) == len(numbers)


@pytest.mark.parametrize("bucket", ["plain", "exact"])
@pytest.mark.parametrize("size", [3, 5])
def test_a_request_for_a_silent_coordinator_waits_a_tenth_of_a_second(bucket, size):
    async def scenario():
        async with serving(size, bucket) as nodes:
            first, second = nodes.keys_of(["n1"], 2)
            unlucky, client = nodes.caller("n2"), nodes.caller("n2")
            assert await client("INCR", second) == 1
            nodes.cut("n1")
            await unlucky.send(["INCR", first])
            await nodes.pass_s(0.025)
            begun = nodes.loop.time()
            assert await client("INCR", second) == 2
            assert nodes.loop.time() - begun < (0.12 if bucket == "plain" else 0.15)
            assert nodes.node("n2").about.status()["passed_over"] == {"n1": "it is not responding"}
            members = nodes.node("n2").administration.members()["members"]
            assert [member.get("passed_over") for member in members[:2]] == ["it is not responding", None]
            assert "may have been applied" in (await unlucky.take())[0].text

    run(scenario())


def test_a_request_that_was_held_back_goes_to_its_coordinator_if_that_answers_in_time():
    async def scenario():
        async with serving(3, "plain") as nodes:
            (key,) = nodes.keys_of(["n1"])
            clients = nodes.caller("n2"), nodes.caller("n2")
            nodes.cut("n1")
            for client in clients:
                await client.send(["INCR", key])
                await nodes.pass_s(0.03)
            nodes.network.heal()
            assert [(await client.take())[0] for client in clients] == [1, 2]
            assert not nodes.is_demoted("n1")

    run(scenario())


@pytest.mark.parametrize("kind", UPDATES)
def test_no_duplicates_or_errors_when_the_coordinator_returns(kind):
    async def scenario():
        async with serving(3, "plain") as nodes:
            (key,) = nodes.keys_of(["n1"])
            await nodes.terminate("n1")
            nodes.delay = lambda: 0.01

            async def restart():
                await nodes.restart("n1")
                nodes.server("n1")
                await nodes.wait_until(nodes.are_all_in)

            check_each_once(await replies_during(nodes, kind, key, ["n2", "n3"] * 2, restart))
            assert nodes.node("n2").routing.route(b"0", key) == "n1"

    run(scenario())


@pytest.mark.parametrize("updates", ["one", "spread"])
def test_no_duplicates_or_errors_when_a_bucket_changes_its_coordinators(updates):
    async def scenario():
        async with serving(3, "plain") as nodes:
            operator, route = nodes.caller("n3"), nodes.node("n3").routing.route

            async def set_updates(value):
                await operator("SADIK.BUCKET", "SET", f'{{"updates": "{value}"}}')

            await set_updates("one")
            (key,) = nodes.keys_of(["n2" if route(b"0", b"any") == "n1" else "n1"])
            await set_updates("spread" if updates == "one" else "one")
            await nodes.pass_s(2)
            before = route(b"0", key)
            nodes.delay = lambda: 0.01

            change = partial(set_updates, updates)
            check_each_once(await replies_during(nodes, "script", key, nodes.names * 2, change))
            assert route(b"0", key) != before

    run(scenario())


@pytest.mark.parametrize("kind", ["incr", "script"])
def test_no_duplicates_or_errors_while_the_layout_changes(kind):
    async def scenario():
        async with serving(4, "plain") as nodes:
            (key,) = nodes.keys_of(["n4"])
            nodes.delay = lambda: 0.01

            async def leave():
                administration = nodes.node("n1").administration
                plan = await administration.stage({"action": "leave", "node": "n4"})
                await administration.commit(plan["version"], force=False)
                await nodes.wait_until(lambda: "n4" not in nodes.node("n1").members.view.nodes)

            check_each_once(await replies_during(nodes, kind, key, nodes.names, leave))

    run(scenario())


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", ["incr", "script"])
@pytest.mark.parametrize(("size", "cut"), [(3, ["n2"]), (3, ["n2", "n3"]), (5, ["n2", "n3", "n4", "n5"])])
def test_no_duplicates_while_links_of_the_coordinator_stall(size, cut, kind, seed):
    async def scenario():
        async with serving(size, "plain", seed) as nodes:
            (key,) = nodes.keys_of(["n1"])
            nodes.jitter(seed)

            async def stall():
                nodes.cut("n1", *cut)
                await nodes.pass_s(0.3)
                nodes.network.heal()
                await nodes.wait_until(nodes.are_all_in)

            check_no_duplicates(await replies_during(nodes, kind, key, nodes.names, stall), unknown_max=size)

    run(scenario())


def test_all_nodes_serve_while_one_link_is_broken_and_its_ends_stay_demoted():
    async def scenario():
        async with serving(3, "plain") as nodes:
            keys = [nodes.keys_of([name])[0] for name in nodes.names]
            await nodes.isolate("n1", "n2")
            for number in range(3):
                await nodes.pass_s(3)
                for key in keys:
                    replies = [await nodes.caller(name)("INCR", key) for name in nodes.names]
                    assert replies == [3 * number + 1, 3 * number + 2, 3 * number + 3]
                assert nodes.node("n3").batches.routes.epochs == {"n1": 1, "n2": 1}
            await nodes.heal()
            await nodes.wait_until(nodes.are_all_in)

    run(scenario())


def test_isolated_node_demotes_no_peer():
    async def scenario():
        async with serving(3, "plain") as nodes:
            nodes.cut("n1")
            assert isinstance(await nodes.caller("n1")("SET", "k", "v"), Error)
            await nodes.heal()
            await nodes.wait_until(nodes.are_all_in)
            assert nodes.node("n2").batches.routes.epochs == {"n1": 2}

    run(scenario())


@pytest.mark.parametrize("is_used", [False, True])
def test_update_in_flight_at_a_takeover_is_unknown_only_if_its_key_was_used(is_used):
    async def scenario():
        async with serving(3, "plain") as nodes:
            key, other = nodes.keys_of(["n1"], 2)
            former, client = nodes.caller("n1"), nodes.caller("n2")
            nodes.cut("n1")
            await former.send(["INCR", key])
            assert await client("SET", "k", "v")
            await nodes.wait_until(lambda: nodes.is_demoted("n1"))
            assert await client("INCR", key if is_used else other) == 1
            nodes.network.heal()
            (reply,) = await former.take()
            assert "may have been applied" in reply.text if is_used else reply == 1
            assert await client("GET", key) == str(1 + is_used)

    run(scenario())


def test_demotion_period_doubles_with_each_relapse():
    async def scenario():
        async with serving(3, "plain") as nodes:
            periods_s = []
            for _ in range(3):
                nodes.cut("n1")
                await nodes.wait_until(lambda: nodes.is_demoted("n1"))
                nodes.network.heal()
                begun = nodes.loop.time()
                await nodes.wait_until(lambda: not nodes.is_demoted("n1"))
                periods_s.append(round(nodes.loop.time() - begun))
            assert periods_s == [1, 2, 4]

    run(scenario())


def test_restarted_node_remembers_which_nodes_were_demoted():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.kill("n1")
            for name in ("n2", "n3"):
                nodes.crash(name)
            node = await nodes.restart("n2", agreed=False)
            assert node.batches.routes.epochs == {"n1": 1, "n2": 1}

    run(scenario())


@pytest.mark.parametrize("round_trip_s", [0.2, 1.5])
def test_slow_link_causes_no_suspicion_once_it_is_measured(round_trip_s):
    async def scenario():
        async with serving(3, "plain") as nodes:
            (key,) = nodes.keys_of(["n1"])
            nodes.delay = lambda: round_trip_s / 2
            await nodes.pass_s(30)
            await nodes.wait_until(nodes.are_all_in)
            epochs = nodes.node("n2").batches.routes.epochs
            for number in range(1, 6):
                assert await nodes.caller("n2")("INCR", key) == number
                await nodes.pass_s(0.7)
            assert nodes.node("n2").batches.routes.epochs == epochs

    run(scenario())


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_a_node_whose_first_link_is_to_a_fallback_waits_for_its_other_links(is_partitioned):
    async def scenario():
        async with serving(5, "plain") as nodes:
            first, second, third, fallback, last = nodes.preference(b"k")
            await nodes.kill(first)
            assert await nodes.caller(second)("INCR", "k") == 1
            nodes.cut(first, second, third, last)
            await nodes.restart(first, agreed=False)
            await nodes.wait_until(lambda: nodes.sees(first, fallback))
            client = nodes.caller(first)
            await client.send(["INCR", "k"])
            assert await client.drain(0.2) == []
            assert await nodes.caller(second)("INCR", "k") == 2
            if not is_partitioned:
                nodes.network.heal()
            (reply,) = await client.take()
            # Each side of a network partition keeps serving on its own.
            assert isinstance(reply, int) if is_partitioned else reply == 3

    run(scenario())


@pytest.mark.parametrize(
    ("update", "expected"), [(("SET", "mine", "NX"), None), (("GETSET", "mine"), "theirs")]
)
@pytest.mark.parametrize("position", [3, 6])
def test_no_fallback_updates_a_key_whose_primaries_other_nodes_still_reach(position, update, expected):
    """The fallback relays the update through a peer that has a link to the coordinator."""

    async def scenario():
        async with serving(7, "plain") as nodes:
            order, words = nodes.preference(b"lock"), (update[0], "lock", *update[1:])
            primaries, client = order[:3], nodes.caller(order[position])
            assert await nodes.caller(primaries[0])("SET", "lock", "theirs", "NX") is not None
            await nodes.isolate(order[position], *primaries)
            await nodes.pass_s(1)
            assert await client(*words) == expected
            assert await nodes.caller(order[4])("SET", "lock", "third", "NX") is None
            # Fallbacks take over once no node reaches a primary.
            for name in primaries:
                nodes.crash(name)
            await nodes.pass_s(1)
            assert not isinstance(await client(*words), Error)

    run(scenario())
