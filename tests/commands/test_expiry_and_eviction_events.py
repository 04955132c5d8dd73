"""Each expired or evicted key causes exactly one keyspace event, whatever happens to its coordinator."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable

import pytest

from tests.commands.nodes import OK, Nodes, serving
from tests.commands.subscribers import received_events, subscriber
from tests.node.cluster import run

Fault = Callable[[Nodes], Awaitable[None]]
KEYS = 150
WRITES = {
    "expired": ["SET {key} v PX {ms}"],
    "hexpired": ["HSET {key} a 1 b 2", "HPEXPIRE {key} {ms} FIELDS 1 a"],
}


async def start_again(nodes: Nodes) -> None:
    await nodes.restart("n2", agreed=False)
    nodes.server("n2").pubsub.connect(nodes.node("n2").peers)


async def restart(nodes: Nodes) -> None:
    await nodes.terminate("n2")
    await nodes.pass_s(0.7)
    await start_again(nodes)


async def crash(nodes: Nodes) -> None:
    nodes.crash("n2")
    await nodes.pass_s(0.2)
    await start_again(nodes)


async def isolate(nodes: Nodes) -> None:
    nodes.cut("n2")
    await nodes.pass_s(3)
    nodes.network.heal()


def disagreement(demoted: dict[str, str]) -> Fault:
    """For a while the nodes disagree on who is demoted, so that a key has two coordinators, or none."""

    async def fault(nodes: Nodes) -> None:
        healths = {name: nodes.node(name).health for name in demoted}
        for name, health in healths.items():
            health.demoted_nodes, health.check = frozenset({demoted[name]}), lambda: None
        await nodes.pass_s(1.5)
        for health in healths.values():
            del health.check

    return fault


@pytest.mark.parametrize(
    ("bucket", "event", "fault"),
    [
        ("plain", "expired", restart),
        pytest.param("plain", "hexpired", restart, marks=pytest.mark.deep),
        pytest.param("exact", "expired", restart, marks=pytest.mark.deep),
        pytest.param("plain", "expired", crash, marks=pytest.mark.deep),
        pytest.param("plain", "expired", isolate, marks=pytest.mark.deep),
        pytest.param("plain", "expired", disagreement({"n1": "n2", "n3": "n2"}), id="two coordinators"),
        pytest.param("plain", "expired", disagreement({"n2": "n2"}), id="none", marks=pytest.mark.deep),
    ],
)
def test_each_key_expires_once_while_its_coordinator_changes(bucket: str, event: str, fault: Fault) -> None:
    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            listener = await subscriber(nodes, "Exh")
            forms = [(form, key) for key in range(KEYS) for form in WRITES[event]]
            await nodes.caller("n1").pipeline(
                [form.format(key=key, ms=300 + 25 * key).split() for form, key in forms]
            )
            await received_events(listener)
            nodes.delay = lambda: 0.002
            await nodes.pass_s(2)
            await fault(nodes)
            assert Counter(await received_events(listener, 7)) == {f"{event} {key}": 1 for key in range(KEYS)}

    run(scenario())


@pytest.mark.deep
def test_each_evicted_key_is_announced_although_its_coordinator_is_demoted() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, caller = await subscriber(nodes, "Ee"), nodes.caller("n1")
            await caller.pipeline([["SET", key, "v" * 900] for key in range(100)])
            assert await caller("CONFIG", "SET", "maxmemory", 50_000, "maxmemory-policy", "allkeys-lru") == OK
            await disagreement({"n2": "n2"})(nodes)
            events = await received_events(listener, 4)
            evicted = [key for key in range(100) if not await caller("EXISTS", key)]
            assert len(evicted) > 30
            assert Counter(events) == {f"evicted {key}": 1 for key in evicted}

    run(scenario())


@pytest.mark.deep
def test_a_replica_that_has_missed_a_delete_announces_no_expiry() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, caller = await subscriber(nodes, "Ex"), nodes.caller("n1")
            route = nodes.node("n2").routing.route
            keys = [key for key in range(30) if route(b"0", b"%d" % key) is not None]
            await caller.pipeline([["SET", key, 1, "EX", 1] for key in keys])
            await nodes.pass_s(0.01)
            listen = nodes.deafen("n2")
            assert await caller.pipeline([["DEL", key] for key in keys]) == [1] * len(keys)
            await nodes.pass_s(0.01)
            listen()
            await disagreement({"n2": "n9"})(nodes)
            assert await received_events(listener, 5) == []

    run(scenario())


def test_a_coordinator_that_has_missed_a_renewal_causes_no_second_event() -> None:
    """When the coordinator asks the other replicas, they either still have the renewed key or have already
    removed it."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, caller = await subscriber(nodes, "Ex"), nodes.caller("n1")
            route = nodes.node("n2").routing.route
            keys = [key for key in range(120) if route(b"0", b"%d" % key) is None]
            await caller.pipeline([["SET", key, 1, "PX", 500] for key in keys])
            await nodes.pass_s(0.01)
            listen = nodes.deafen("n2")
            await caller.pipeline([["SET", key, 1, "PX", 510 + 8 * key] for key in keys])
            await nodes.pass_s(0.01)
            collector, scans = nodes.node("n2").collector, nodes.node("n2").scans
            collector.expire = scans.step = lambda: False
            await nodes.pass_s(2.2)
            del collector.expire, scans.step
            assert Counter(await received_events(listener, 35)) == {f"expired {key}": 1 for key in keys}
            listen()

    run(scenario())
