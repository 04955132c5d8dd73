"""One table of scenarios runs through every get and put interface, on nodes with default settings."""

from __future__ import annotations

import asyncio
from itertools import cycle
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from sadik.client import Client, Limits, SyncClient
from sadik.client.connection import Connection, Handshake
from sadik.client.replies import encode
from sadik.settings import Address
from sadik.sim.clients.http_client import over_http
from sadik.sim.nodes.node import HTTP_PORT
from sadik.sim.runtime.outside import SeededEntropy
from tests.slow_links.sites import at_distance

KEYS = 16
CROSS_SITE_MS = 200
CARTS = {"n": {"z0": 2, "z1": 2}, "r": "local", "w": "local"}


class Scenario(NamedTuple):
    """Faults strike nodes that no client has as a seed. No request may fail, or exceed ``within_s``."""

    shape: dict[str, int]
    properties: dict[str, Any] | None = None
    killed: int = 0
    frozen: int = 0
    within_s: float = 0.05


SCENARIOS = {
    "more nodes than replicas": Scenario({"nodes": 5}),
    "one down": Scenario({"nodes": 5}, killed=1),
    "two down": Scenario({"nodes": 5}, killed=2),
    "one frozen": Scenario({"nodes": 5}, frozen=1, within_s=1.2),
    "two frozen": Scenario({"nodes": 5}, frozen=2, within_s=2.2),
    "local quorums": Scenario({"nodes": 6, "zones": 2}, CARTS),
    "local quorums, other site down": Scenario({"nodes": 4, "zones": 2}, CARTS, killed=2),
    "home at the other site": Scenario({"nodes": 4, "zones": 2}, {**CARTS, "home": "z1"}, within_s=0.45),
    "three sites, one node down": Scenario({"nodes": 6, "zones": 3}, killed=1, within_s=0.65),
    "rebalancing": Scenario({"nodes": 4, "spares": 1}, within_s=0.2),
}


# Each interface gives get(key) -> (values, context) and put(key, value, context), and alternates nodes.


async def connect(sites, names):
    addresses = [sites.cluster.nodes[name].address for name in names]
    connections = cycle([await Connection.open(at, Handshake(b"0", None), Limits(), id) for at in addresses])
    return lambda *words: next(connections).ask(encode(words))


async def plain(sites, names):
    send = await connect(sites, names)

    async def get(key):
        value = await send(b"GET", key)
        return [value] * (value is not None), b""

    async def put(key, value, context):
        assert await send(b"SET", key, value) == b"OK"

    return get, put


def by_commands(send):
    async def get(key):
        context, siblings = await send(b"SADIK.GET", key)
        return [value for value, *_ in siblings], context

    async def put(key, value, context):
        assert type(reply := await send(b"SADIK.PUT", key, context, value)) is bytes or reply is None, reply

    return get, put


async def commands(sites, names, *options):
    send = await connect(sites, names)
    return by_commands(lambda *words: send(*words, *options))


async def commands_with_options(sites, names):
    return await commands(sites, names, b"TIMEOUT_MS", b"4000")


async def http(sites, names):
    addresses = cycle([Address(sites.cluster.nodes[name].host, HTTP_PORT) for name in names])
    return by_commands(lambda *words: over_http(next(addresses), b"0", words, 30))


def by_sessions(client):
    """A new session for each request cannot notice a stale read, and so cannot retry it."""

    async def get(key):
        reply = await client.session().get(key)
        return reply.values, reply.context

    return get, lambda key, value, context: client.session().put(key, value, context=context)


async def python(sites, names):
    seeds = [sites.cluster.nodes[name].address for name in names]
    return by_sessions(await Client(seeds, entropy=SeededEntropy(1)).open())


async def blocking_python(sites, names):
    client = SyncClient([sites.cluster.nodes[name].address for name in names])
    # No thread can block in virtual time, so the calls return the work that they would wait for.
    client._thread, client._client._cluster._entropy = (
        SimpleNamespace(run=lambda work: work),
        SeededEntropy(2),
    )
    await client._client.open()
    return by_sessions(client)


async def embedded(sites, names):
    nodes, act = cycle([sites.cluster.nodes[name] for name in names]), sites.cluster.act
    return (
        lambda key: act(next(nodes), lambda node: node.get(key)),
        lambda *arguments: act(next(nodes), lambda node: node.put(*arguments)),
    )


INTERFACES = [plain, commands, commands_with_options, http, python, blocking_python, embedded]


@pytest.mark.parametrize("name", SCENARIOS)
def test_every_interface_reads_its_writes(name):
    scenario = SCENARIOS[name]

    async def main(sites):
        cluster, nodes = sites.cluster, sites.cluster.nodes
        seeds = (sites.at("z0") or sites.names)[:3]
        if scenario.properties:
            await sites.set_bucket(**scenario.properties)
        opened = {interface: await interface(sites, seeds) for interface in INTERFACES}

        async def edit(interface, number, within_s):
            async def timed(request):
                began_s, result = sites.loop.time(), await request
                assert sites.loop.time() - began_s < within_s, interface
                return result

            (get, put), value = opened[interface], b"%d" % number
            for key in [f"{interface.__name__}{at}".encode() for at in range(KEYS)]:
                # The first request after a fault is a write, which cannot be retried.
                await timed(put(key + b"/" + value, value, b""))
                values, context = await timed(get(key))
                copies = 1 if interface is plain else 2
                assert values == [b"%d" % (number - 1)] * copies * (number > 0), key
                for count in range(1, copies + 1):
                    await timed(put(key, value, context))
                    assert (await timed(get(key)))[0] == [value] * count, key

        async def edit_all(number, within_s=scenario.within_s):
            await asyncio.gather(*(edit(interface, number, within_s) for interface in INTERFACES))

        await edit_all(0, within_s=2)
        await asyncio.sleep(1)
        others = [node for node in nodes.values() if node.name not in seeds]
        for node in others[: scenario.killed]:
            node.kill()
        for node in others[: scenario.frozen]:
            node.pause()
        await asyncio.sleep(3)
        await edit_all(number := 1)
        # The requests continue from the moment at which a fault ends, or a rebalancing begins.
        for node in others[: scenario.frozen]:
            node.resume()
        if scenario.frozen > 1:
            # Sloppy quorums do not intersect, so the returning primaries first need their hints.
            await sites.until(lambda: not cluster.hints(), "hinted handoff")
        if "spares" in scenario.shape:
            await join(sites, others[-1])
        await edit_all(number := number + 1)
        while cluster.is_moving():
            await edit_all(number := number + 1)

    at_distance(CROSS_SITE_MS if "zones" in scenario.shape else 2, main, slots=False, **scenario.shape)


async def join(sites, node):
    order = b'{"action": "join", "node": "%b"}' % node.name.encode()
    version = (await sites.request("n1", "POST", "/v1/layout/stage", order)).document["version"]
    await sites.request("n1", "POST", "/v1/layout/commit", b'{"version": %d}' % version)
    assert sites.cluster.is_moving()


def test_python_client_uses_the_home_or_its_own_site_and_fails_over_when_that_is_down():
    async def scenario(sites):
        nodes = sites.cluster.nodes
        await sites.set_bucket("carts", **CARTS)
        await sites.set_bucket("queue", **CARTS, home="z1")

        async def sites_used(client):
            counts = {node: node.node.instruments.done.value for node in sites.cluster.up()}
            for number in range(KEYS):
                await client.put(b"%d" % number, b"v")
            assert not any(node.node.instruments.forwarded_out.value for node in counts)
            return {
                node.config.zone for node, count in counts.items() if node.node.instruments.done.value > count
            }

        seeds = [nodes[name].address for name in sites.at("z0")]
        async with Client(seeds, bucket="carts") as carts, Client(seeds, bucket="queue") as queue:
            assert (await sites_used(carts), await sites_used(queue)) == ({"z0"}, {"z1"})
            for name in sites.at("z0"):
                nodes[name].kill()
            await asyncio.sleep(3)
            assert await sites_used(carts) == {"z1"}
            for name in sites.at("z0"):
                nodes[name].start()
            await asyncio.sleep(40)
            assert await sites_used(carts) == {"z0"}

    at_distance(CROSS_SITE_MS, scenario, nodes=4, zones=2, slots=False)


@pytest.mark.parametrize("count", [3, 6])
def test_python_clients_of_a_lost_site_agree_on_another_and_so_keep_their_order(count):
    async def scenario(sites):
        nodes, own = sites.cluster.nodes, sites.at("z1")
        await sites.set_bucket("ids", n={"z0": 2, "z1": 2, "z2": 2}, r="local", w="local")
        seeds, other_seed = [nodes[name].address for name in own], nodes[sites.at("z2")[0]].address
        async with Client(seeds, bucket="ids") as first, Client([*seeds, other_seed], bucket="ids") as second:
            for name in own:
                nodes[name].kill()
            await asyncio.sleep(3)
            numbers = await asyncio.gather(*(client.counter("id").add(1) for client in [first, second] * 8))
            assert sorted(numbers) == list(range(1, 17))

    at_distance(CROSS_SITE_MS, scenario, nodes=count, zones=3, slots=False)


@pytest.mark.parametrize("count", [2, 4])
def test_session_reads_its_own_write_from_the_site_that_it_failed_over_to(count):
    async def scenario(sites):
        nodes, own = sites.cluster.nodes, sites.at("z0")
        await sites.set_bucket("carts", **CARTS)
        async with Client([nodes[name].address for name in own], bucket="carts") as client:
            for name in own:
                nodes[name].kill()
            await asyncio.sleep(3)
            await client.put(b"cart", b"apples")
            sites.cut(own, sites.at("z1"))
            for name in own:
                nodes[name].start()
            await asyncio.sleep(40)
            assert (await client.session().get(b"cart")).values == []
            assert (await client.get(b"cart")).values == [b"apples"]

    at_distance(CROSS_SITE_MS, scenario, nodes=count, zones=2, slots=False)


def test_an_idle_python_client_fetches_the_layout_only_when_it_has_changed():
    async def scenario(sites):
        nodes = sites.cluster.nodes
        limits = Limits(refresh_interval_ms=3_600_000)
        async with Client([nodes["n1"].address], limits=limits, entropy=SeededEntropy(1)) as client:
            await asyncio.sleep(30)
            assert client.statistics().refreshes == 1
            nodes["n5"].pause()
            await asyncio.sleep(30)
            assert 2 <= client.statistics().refreshes <= 4

    at_distance(2, scenario, nodes=5, slots=False)
