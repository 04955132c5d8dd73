"""Nodes serve Redis Sentinel clients, and agree on a master that can serve requests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest

from sadik.api.full_node import FullNode
from sadik.api.resp.sentinel import election as sentinel_election
from sadik.config import RespConfig
from sadik.node.buckets.registry import BucketProperties
from sadik.settings import Address
from tests.commands.nodes import OK, Caller, Error, Status
from tests.node.cluster import Cluster, run
from tests.slow_links.sites import at_distance

NAME = "mymaster"
HOUR_MS = 3_600_000
SETTLE_S = 1.0
HOLD_S = 1.5


@pytest.fixture(autouse=True)
def short_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulating the heartbeats of ten virtual seconds would be slow."""
    monkeypatch.setattr(sentinel_election, "HOLD_NS", int(HOLD_S * 1e9))


def port_of(name: str) -> int:
    return 6000 + int(name[1:])


def switch(old: str, new: str, name: str = NAME) -> list[str]:
    return ["message", "+switch-master", f"{name} 127.0.0.1 {port_of(old)} 127.0.0.1 {port_of(new)}"]


def fields_of(reply: list[str]) -> dict[str, str]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


class Sentinels(Cluster):
    """A cluster whose nodes are Sentinels, except those in ``earlier``, which act like an earlier version."""

    earlier: Collection[str] = ()

    async def open(self, name: str, **options: Any) -> FullNode:
        node = await super().open(name, **options)
        server = self.running[name].server = self._serve(self.running[name])
        server.pubsub.connect(node.peers)
        if name not in self.earlier:
            server.sentinel.connect(node.identity.cluster_id, node.peers)
            server.sentinel.open(port_of(name))
        return node

    def crash(self, name: str) -> Any:
        self.server(name).sentinel.stop()
        return super().crash(name)

    def caller(self, name: str) -> Caller:
        return Caller(self, name)  # type: ignore[arg-type]

    async def address_at(self, node: str, name: str = NAME) -> list[str] | None:
        return await self.caller(node)("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)

    async def masters(self, *nodes: str, name: str = NAME) -> list[str | None]:
        """The master that each node names; by default all running nodes are asked."""
        addresses = [await self.address_at(node, name) for node in nodes or sorted(self.running)]
        return [address and f"n{int(address[1]) - 6000}" for address in addresses]

    async def subscriber(self, node: str) -> Caller:
        client = self.caller(node)
        assert await client("SUBSCRIBE", "+switch-master") == ["subscribe", "+switch-master", 1]
        return client


@asynccontextmanager
async def sentinels(
    count: int,
    *,
    earlier: Collection[str] = (),
    resp: Mapping[str, RespConfig] | None = None,
    advertised: Mapping[str, Address] | None = None,
    **options: Any,
) -> AsyncIterator[Sentinels]:
    cluster = Sentinels(count, engine="log", **options)
    cluster.earlier = earlier
    for name, config in cluster.configs.items():
        own = {"resp": (resp or {}).get(name, config.resp), "advertise": (advertised or {}).get(name)}
        cluster.configs[name] = replace(config, insecure=True, **own)
    async with cluster:
        await cluster.wait_until(
            lambda: not any(instance.node.health.demoted_nodes for instance in cluster.running.values())
        )
        yield cluster


@pytest.mark.parametrize("protocol", [2, 3])
def test_discovery_replies_have_all_fields_that_clients_read(protocol: int) -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            client = cluster.caller("n2")
            await client("HELLO", protocol)
            others = list(map(fields_of, await client("SENTINEL", "SENTINELS", NAME)))
            ids = [await cluster.caller(name)("SENTINEL", "MYID") for name in cluster.names]
            assert [(peer["ip"], peer["port"], peer["flags"], peer["runid"]) for peer in others] == [
                ("127.0.0.1", "6001", "sentinel", ids[0]),
                ("127.0.0.1", "6003", "sentinel", ids[2]),
            ]
            assert [len(text) for text in set(ids)] == [40] * 3
            master = await client("sentinel", "master", NAME)
            assert await client("SENTINEL", "MASTERS") == [master]
            assert fields_of(master) == {
                "name": NAME,
                "ip": "127.0.0.1",
                "port": "6001",
                "runid": ids[0],
                "flags": "master",
                "role-reported": "master",
                "config-epoch": "1",
                "num-slaves": "0",
                "num-other-sentinels": "2",
                "quorum": "2",
                "sadik-node": "n1",
            }
            assert await client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME) == ["127.0.0.1", "6001"]
            assert await client("SENTINEL", "REPLICAS", NAME) == []
            assert await client("SENTINEL", "SLAVES", NAME) == []
            assert await client("ROLE") == ["master", 0, []]
            assert (await client("SENTINEL", "CKQUORUM", NAME)).text.startswith("OK 3 usable Sentinels")

    run(scenario())


def test_reply_types_in_resp2_and_resp3() -> None:
    async def scenario() -> None:
        async with sentinels(1) as cluster:
            client = cluster.connect("n1")
            assert (await client.call(b"SENTINEL", b"MASTERS")).startswith(b"*1\r\n*22\r\n$4\r\nname\r\n")
            assert await client.call(b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"other") == b"*-1\r\n"
            await client.call(b"HELLO", b"3")
            assert (await client.call(b"SENTINEL", b"MASTERS")).startswith(b"*1\r\n%11\r\n$4\r\nname\r\n")
            assert await client.call(b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"other") == b"_\r\n"

    run(scenario())


def test_errors_name_their_causes() -> None:
    async def scenario() -> None:
        async with sentinels(1) as cluster:
            client = cluster.caller("n1")
            for word in ("MASTER", "REPLICAS", "SLAVES", "SENTINELS", "CKQUORUM"):
                assert await client("SENTINEL", word, b"\xffother") == Error(
                    "ERR No such master with that name; available (--resp-sentinel-names): mymaster"
                )
            assert "nodes choose the master" in (await client("SENTINEL", "FAILOVER", NAME)).text
            assert "wrong number of arguments" in (await client("SENTINEL", "MASTER")).text
            assert (await client("SENTINEL", "CKQUORUM", NAME)).text.startswith("NOQUORUM 1 usable")
            assert Status("MASTERS") in await client("SENTINEL", "HELP")

    run(scenario())


def test_unauthenticated_clients_learn_no_address() -> None:
    async def scenario() -> None:
        async with sentinels(1, secret=b"sixteen bytes or more") as cluster:
            client = cluster.caller("n1")
            for words in (["SENTINEL", "MASTERS"], ["SUBSCRIBE", "+switch-master"]):
                assert (await client(*words)).text.startswith("NOAUTH")
            assert await client("AUTH", "sixteen bytes or more") == OK
            assert len(await client("SENTINEL", "MASTERS")) == 1

    run(scenario())


@pytest.mark.parametrize("way", ["alone", "multi", "eval"])
def test_no_client_can_announce_a_master(way: str) -> None:
    """The subscribers would send their passwords to the address in the message."""

    async def scenario() -> None:
        async with sentinels(2) as cluster:
            assert await cluster.caller("n1")("PUBLISH", "+switch-master", "before any client has asked") == 0
            await cluster.masters("n2")
            listeners = [await cluster.subscriber(name) for name in cluster.names]
            commands = [["SET", "k", "v"], ["publish", "+switch-master", f"{NAME} a 1 b 2"]]
            _, reply = await cluster.caller("n1").run(way, commands, ["k"])
            assert "clients cannot publish on +switch-master" in reply.text
            assert [await client.drain(SETTLE_S) for client in listeners] == [[], []]

    run(scenario())


@pytest.mark.parametrize("fault", ["killed", "silent", "stopped", "degraded"])
def test_master_fails_over_once_and_does_not_fail_back(fault: str) -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            assert await cluster.masters() == ["n1"] * 3
            listeners = [await cluster.subscriber(name) for name in ("n2", "n3")]
            match fault:
                case "killed":
                    cluster.crash("n1")
                case "silent":
                    cluster.cut("n1")
                case "stopped":
                    await cluster.terminate("n1")
                case "degraded":
                    cluster.running["n1"].clock.offset_ms = HOUR_MS
            assert [await client.take(within_s=1) for client in listeners] == [[switch("n1", "n2")]] * 2
            assert await cluster.masters("n2", "n3") == ["n2"] * 2
            if "n1" in cluster.running:
                cluster.running["n1"].clock.offset_ms = 0
                await cluster.heal()
            else:
                await cluster.restart("n1")
            assert await cluster.masters() == ["n2"] * 3
            await cluster.pass_s(HOLD_S)
            assert [await client.drain(SETTLE_S) for client in listeners] == [[], []]

    run(scenario())


def test_stopping_master_notifies_its_own_subscribers() -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            await cluster.masters()
            client = cluster.caller("n1")
            await client("HELLO", 3)
            await client("PSUBSCRIBE", "*")
            await cluster.terminate("n1")
            assert await client.drain() == [
                ["pmessage", "*", "+sdown", f"master {NAME} 127.0.0.1 6001"],
                ["pmessage", "*", *switch("n1", "n2")[1:]],
            ]

    run(scenario())


def test_cluster_without_sentinel_clients_announces_nothing() -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            client = cluster.caller("n2")
            await client("PSUBSCRIBE", "*")
            cluster.crash("n1")
            assert await client.drain(SETTLE_S) == []
            assert await cluster.masters() == ["n2"] * 2

    run(scenario())


def test_faults_of_other_nodes_do_not_change_the_master() -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            await cluster.masters()
            client = await cluster.subscriber("n1")
            for name in ("n2", "n3"):
                cluster.crash(name)
                await cluster.restart(name)
                await cluster.isolate(name)
                await cluster.heal()
            assert await client.drain(SETTLE_S) == []
            assert await cluster.masters() == ["n1"] * 3

    run(scenario())


def test_nodes_agree_although_one_link_is_broken() -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            await cluster.masters()
            client = await cluster.subscriber("n3")
            await cluster.isolate("n1", "n2")
            await client.drain(SETTLE_S)
            assert len({*await cluster.masters()}) == 1
            # Both ends of the link are demoted, so the third node stays the master.
            await client.drain(HOLD_S)
            assert await cluster.masters() == ["n3"] * 3
            assert await client.drain(HOLD_S + SETTLE_S) == []

    run(scenario())


def test_hold_time_keeps_a_degraded_new_master_but_not_a_dead_one() -> None:
    async def scenario() -> None:
        async with sentinels(5) as cluster:
            await cluster.masters()
            client = await cluster.subscriber("n5")
            cluster.crash("n1")
            assert await client.take() == [switch("n1", "n2")]
            cluster.running["n2"].clock.offset_ms = HOUR_MS
            assert await client.drain(HOLD_S - 0.5) == []
            assert await client.take(within_s=2) == [switch("n2", "n3")]
            cluster.crash("n3")
            assert await client.take(within_s=1) == [switch("n3", "n4")]

    run(scenario())


def test_isolated_master_disconnects_its_clients() -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            await cluster.masters()
            client = cluster.connect("n1")
            await cluster.isolate("n1")
            assert not client.transport.is_closing()
            await cluster.wait_until(client.transport.is_closing, "the connection is closed")
            assert await cluster.masters() == [None, "n2", "n2"]
            operator = cluster.caller("n1")
            assert await operator("SENTINEL", "MASTERS") == []
            await cluster.pass_s(SETTLE_S)
            assert (await operator("SENTINEL", "MASTER", NAME)).text.startswith("NOQUORUM")
            assert (await cluster.caller("n2")("SENTINEL", "CKQUORUM", NAME)).text.startswith(
                "NOQUORUM 2 usable"
            )

    run(scenario())


def test_last_node_is_the_master_if_its_quorums_are_one() -> None:
    async def scenario() -> None:
        async with sentinels(2) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(r=1, w=1))
            assert await cluster.masters() == ["n1"] * 2
            await cluster.pass_s(SETTLE_S)
            cluster.crash("n1")
            await cluster.pass_s(SETTLE_S)
            assert await cluster.masters() == ["n2"]

    run(scenario())


def test_both_sides_of_a_network_partition_have_a_master_and_agree_after_healing() -> None:
    async def scenario() -> None:
        async with sentinels(5) as cluster:
            await cluster.masters()
            for name in ("n1", "n2"):
                cluster.cut(name, "n3", "n4", "n5")
            await cluster.pass_s(SETTLE_S)
            assert await cluster.masters() == ["n1", "n1", "n3", "n3", "n3"]
            await cluster.heal()
            await cluster.pass_s(SETTLE_S)
            assert await cluster.masters() == ["n3"] * 5

    run(scenario())


def test_each_name_has_a_master_among_its_nodes() -> None:
    async def scenario() -> None:
        east, west = RespConfig(sentinel_names="all,east"), RespConfig(sentinel_names="west,all")
        async with sentinels(4, resp={"n1": east, "n2": east, "n3": west, "n4": west}) as cluster:
            assert await cluster.masters(name="all") == ["n1"] * 4
            assert await cluster.masters(name="west") == [None, None, "n3", "n3"]
            assert await cluster.masters() == [None] * 4
            client = await cluster.subscriber("n4")
            cluster.crash("n3")
            assert await client.drain(SETTLE_S) == [switch("n3", "n4", "west")]

    run(scenario())


def test_nodes_of_an_earlier_version_and_spare_nodes_are_never_named() -> None:
    async def scenario() -> None:
        async with sentinels(4, earlier=["n1"], spares=1) as cluster:
            assert await cluster.masters("n4", "n3", "n2") == ["n2"] * 3
            others = await cluster.caller("n2")("SENTINEL", "SENTINELS", NAME)
            assert [fields_of(other)["sadik-node"] for other in others] == ["n3"]

    run(scenario())


def test_first_reply_waits_for_slow_links() -> None:
    async def scenario() -> None:
        async with sentinels(
            3, peers={"peer_timeout_ms": 5000}, limits={"request_timeout_ms": 5000}
        ) as cluster:
            cluster.delay = lambda: 0.75
            assert (
                await asyncio.gather(*map(cluster.address_at, cluster.names)) == [["127.0.0.1", "6001"]] * 3
            )

    run(scenario())


@pytest.mark.parametrize(
    ("resp", "peer", "expected"),
    [
        (RespConfig(listen=Address("db1", 0)), None, ["db1", "6001"]),
        (RespConfig(listen=Address("fd00::1", 0)), None, ["fd00::1", "6001"]),
        (RespConfig(listen=Address("0.0.0.0", 0)), Address("db1", 7000), ["db1", "6001"]),
        (RespConfig(listen=Address("0.0.0.0", 0)), None, ["127.0.0.1", "6001"]),
        (RespConfig(sentinel_advertise=Address("proxy", 16379)), None, ["proxy", "16379"]),
    ],
)
def test_master_address_follows_the_listen_and_advertise_settings(
    resp: RespConfig, peer: Address | None, expected: list[str]
) -> None:
    async def scenario() -> None:
        async with sentinels(1, resp={"n1": resp}, advertised={"n1": peer} if peer else {}) as cluster:
            assert await cluster.address_at("n1") == expected

    run(scenario())


def test_loopback_address_is_not_given_to_clients_on_other_machines() -> None:
    async def scenario() -> None:
        public = {name: RespConfig(listen=Address(name, 0)) for name in ("n2", "n3")}
        async with sentinels(3, resp=public) as cluster:
            assert await cluster.masters() == ["n1", "n2", "n2"]

    run(scenario())


def test_short_stall_demotes_the_master_without_a_switch() -> None:
    async def scenario(sites) -> None:
        client, listener = await sites.connect("n2"), await sites.connect("n3")
        before = await client("SENTINEL", "MASTER", NAME)
        master = sites.cluster.nodes[fields_of(before)["sadik-node"]]
        for _ in range(4):
            master.pause()
            await listener("SET", "k", "v")
            await asyncio.sleep(0.7)
            master.resume()
            await asyncio.sleep(4)
        assert master.node.load.demotions.value >= 2
        assert await client("SENTINEL", "MASTER", NAME) == before

    at_distance(1, scenario)


def test_former_master_closes_its_data_connections() -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            await cluster.masters()
            client, listener = cluster.connect("n1"), await cluster.subscriber("n1")
            cluster.running["n1"].clock.offset_ms = HOUR_MS
            assert await listener.take(within_s=1) == [switch("n1", "n2")]
            assert client.transport.is_closing()
            assert await listener("PING") == ["pong", ""]

    run(scenario())


def test_node_without_a_quorum_keeps_turning_away_hosts_that_ask_for_the_master() -> None:
    async def scenario() -> None:
        async with sentinels(3) as cluster:
            await cluster.masters()
            first = cluster.connect("n1")
            await cluster.isolate("n1")
            await cluster.wait_until(first.transport.is_closing)
            assert not isinstance(await cluster.caller("n1")("HELLO", 3), Error)
            assert await cluster.address_at("n1") is None
            await cluster.wait_until(cluster.connect("n1").transport.is_closing)
            assert (await cluster.caller("n1")("HELLO", 3)).text.startswith("NOQUORUM")
            await cluster.heal()
            await cluster.pass_s(SETTLE_S)
            assert not isinstance(await cluster.caller("n1")("HELLO", 3), Error)

    run(scenario())
