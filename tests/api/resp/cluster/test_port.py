"""Slot maps follow the layout and the set of live nodes."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from tests.api.cluster_port import slot_cluster
from tests.api.resp_node import OK
from tests.node.cluster import run


def test_slots_of_a_node_that_dies_go_to_others_and_come_back() -> None:
    async def scenario() -> None:
        async with slot_cluster(5, engine="log") as cluster:
            before = await cluster.client("n1").owners()
            assert [await cluster.client(name).owners() for name in cluster.names] == [before] * 5
            assert set(before) == set(cluster.names)
            await cluster.kill("n3")
            after = await cluster.client("n1").owners()
            assert {old for old, new in zip(before, after, strict=True) if old != new} == {"n3"}
            assert "n3" not in after
            assert await cluster.client("n5").owners() == after
            await cluster.restart("n3")
            await cluster.wait_for_settled_maps()
            assert [await cluster.client(name).owners() for name in cluster.names] == [before] * 5

    run(scenario())


def test_node_that_joins_gets_its_share() -> None:
    async def scenario() -> None:
        async with slot_cluster(4, spares=1) as cluster:
            assert set(await cluster.client("n4").owners()) == {"n1", "n2", "n3"}
            operator = cluster.node("n1").administration
            document = await operator.stage({"action": "join", "node": "n4"})
            await operator.commit(document["version"], force=False)
            await cluster.wait_until(
                lambda: cluster.is_settled() and len(cluster.node("n2").members.view.nodes) == 4
            )
            assert Counter(await cluster.client("n2").owners()) == dict.fromkeys(cluster.names, 4096)

    run(scenario())


def test_node_without_the_port_is_in_no_map() -> None:
    """A node of an earlier version has no such port, either."""

    async def scenario() -> None:
        async with slot_cluster(4, portless=["n2"]) as cluster:
            owners = await cluster.client("n1").owners()
            assert set(owners) == {"n1", "n3", "n4"}
            assert await cluster.client("n4").owners() == owners

    run(scenario())


def test_map_is_built_once_per_change() -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            server = cluster.running["n1"].server
            assert server is not None
            first = server.cluster.map_of(b"0", "127.0.0.1")
            assert server.cluster.map_of(b"1", "127.0.0.1") is first
            await cluster.isolate("n3")
            assert server.cluster.map_of(b"0", "127.0.0.1") is not first
            assert not server.cluster.is_map_settled()

    run(scenario())


def test_wildcard_address_is_replaced_by_the_host_that_the_client_connected_to() -> None:
    async def scenario() -> None:
        async with slot_cluster(1) as cluster:
            server = cluster.running["n1"].server
            assert server is not None
            assert server.cluster.address is not None
            server.cluster.address = server.cluster.address._replace(host="0.0.0.0")
            assert server.cluster.map_of(b"0", "::1").master_of(0).endpoint == "::1:6001"
            assert (await cluster.client("n1").ask(b"CLUSTER", b"SLOTS"))[0][2][0] == b"127.0.0.1"

    run(scenario())


def test_node_that_stops_leaves_the_maps_while_it_waits_for_a_subscriber() -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            subscriber = cluster.client("n1")
            await subscriber.call(b"SUBSCRIBE", b"news")
            subscriber.transport.taking = False
            assert await cluster.client("n1").ask(b"PUBLISH", b"news", bytes(100_000)) == 1
            stopping = asyncio.ensure_future(cluster.terminate("n1", 10))
            await cluster.wait_until(lambda: subscriber.connection.closing)
            for name in ("n2", "n3"):
                client = cluster.client(name)
                assert set(await client.owners()) == {"n2", "n3"}
                assert len(await client.ask(b"CLUSTER", b"SHARDS")) == 2
            assert not stopping.done()
            await stopping

    run(scenario())


LOCAL = "127.0.0.1"


@pytest.mark.parametrize(
    ("node_addresses", "host", "addresses"),
    [
        pytest.param(
            [(f"{LOCAL}:7382", "a:1"), (f"{LOCAL}:7382", "b:1")], LOCAL, [f"{LOCAL}:7382"], id="defaults"
        ),
        pytest.param(
            [(f"{LOCAL}:7382", "a:1"), ("localhost:7392", "b:1"), ("[::1]:7402", "a:2")],
            LOCAL,
            [f"{LOCAL}:7382", "::1:7402"],
            id="loopback of this machine and of another",
        ),
        pytest.param(
            [("0.0.0.0:7382", "a:1"), (f"{LOCAL}:7392", "a:2"), ("0.0.0.0:7382", "b:1")],
            "10.0.0.1",
            ["a:7382", "b:7382"],
            id="client on another machine",
        ),
        pytest.param(
            [("0.0.0.0:7382", "a:1", f"{LOCAL}:7001"), ("0.0.0.0:7382", "b:1", f"{LOCAL}:7002")],
            "172.17.0.2",
            [f"{LOCAL}:7001", f"{LOCAL}:7002"],
            id="containers with mapped ports",
        ),
        pytest.param(
            [("a:7382", "a:1", "proxy:1"), ("b:7382", "b:1", "proxy:1"), ("c:7382", "c:1")],
            "10.0.0.1",
            ["proxy:1", "c:7382"],
            id="the own address twice",
        ),
        pytest.param(
            [("a:7382", "a:1"), ("b:7382", "b:1", "proxy:1"), ("c:7382", "c:1", "proxy:1")],
            "10.0.0.1",
            ["a:7382"],
            id="another address twice",
        ),
    ],
)
def test_map_lists_only_addresses_that_the_client_can_use(
    node_addresses: list[tuple[str, ...]], host: str, addresses: list[str]
) -> None:
    async def scenario() -> None:
        named = {f"n{number}": texts for number, texts in enumerate(node_addresses, 1)}
        async with slot_cluster(len(node_addresses), places=named) as cluster:
            assert [
                master.endpoint for master in cluster.server("n1").cluster.map_of(b"0", host).masters
            ] == addresses

    run(scenario())


def test_machines_with_default_addresses_serve_all_keys() -> None:
    async def scenario() -> None:
        node_addresses = {name: (f"{LOCAL}:7382", f"{name}.example:7381") for name in ("n1", "n2")}
        async with slot_cluster(2, places=node_addresses) as cluster:
            for name in cluster.names:
                client = cluster.client(name)
                assert [await client.call(b"SET", b"%d" % number, b"v") for number in range(20)] == [OK] * 20
                assert len(await client.ask(b"KEYS", b"*")) == 20

    run(scenario())
