"""Scripts in a cluster run at their keys' coordinator, and every node knows the loaded scripts."""

from __future__ import annotations

import pytest

from sadik.api.resp.server import RespServer
from sadik.sim.runtime.files import UNLIMITED
from tests.api.resp_node import OK, bulk, command
from tests.features.consistent.harness import replicas_of, strong_cluster
from tests.node.cluster import Cluster, run

pytestmark = pytest.mark.usefixtures("spread_owners")

pytest.importorskip("lupa.lua51")

KEY = b"k"
COUNT = b"redis.call('append', KEYS[1], 'x') return redis.call('strlen', KEYS[1])"


def test_scripts_from_all_nodes_run_at_one_coordinator() -> None:
    """So each of them sees the writes of all earlier ones."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, _, _, *others = cluster.preference(KEY)
            clients = [cluster.connect(name) for name in (first, *others)]
            for _ in range(10):
                for client in clients:
                    client.send(command(b"EVAL", COUNT, b"1", KEY))
            await cluster.wait_until(lambda: all(len(client.replies()) == 10 for client in clients))
            lengths = sorted(int(reply[1:]) for client in clients for reply in client.replies())
            assert lengths == list(range(1, 31))

    run(scenario())


def test_script_that_names_no_keys_finds_its_coordinator() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            for name in cluster.names:
                script = b"redis.call('append', 'k', ARGV[1]) return redis.call('get', 'k')"
                reply = await cluster.connect(name).call(b"EVAL", script, b"0", b"x")
                assert reply == bulk(b"x" * (cluster.names.index(name) + 1))

    run(scenario())


@pytest.mark.parametrize("way", ["alone", "with others", "in a transaction"])
def test_script_with_several_keys_runs_elsewhere_once_its_node_can_store_nothing(way: str) -> None:
    """The node notices its full disk only at the commit."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            script = b"redis.call('set', KEYS[1], 'v') return redis.call('append', KEYS[2], 'x')"
            words = command(b"EVAL", script, b"2", KEY, b"other")
            client = cluster.connect("n1")
            cluster.running["n1"].disk.capacity_bytes = 0
            if way == "alone":
                client.send(words)
                assert await client.wait(1) == [b":1\r\n"]
            elif way == "with others":
                client.send(2 * words)
                assert await client.wait(2) == [b":1\r\n", b":2\r\n"]
            else:
                client.send(command(b"MULTI") + 2 * words + command(b"EXEC"))
                assert (await client.wait(4))[3] == b"*2\r\n:1\r\n:2\r\n"
            assert await cluster.connect("n2").call(b"GET", KEY) == bulk(b"v")
            cluster.running["n1"].disk.capacity_bytes = UNLIMITED

    run(scenario())


def test_script_loaded_on_one_node_is_known_to_all() -> None:
    """Clients with connections to several nodes load a script once, and then call it by its digest."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first, second, third = (cluster.connect(name) for name in cluster.names)
            name = (await first.call(b"SCRIPT", b"LOAD", COUNT)).split(b"\r\n")[1]
            assert await second.call(b"SCRIPT", b"EXISTS", name) == b"*1\r\n:1\r\n"
            assert await third.call(b"EVALSHA", name, b"1", KEY) == b":1\r\n"
            assert await second.call(b"SCRIPT", b"FLUSH") == OK
            for client in (first, second, third):
                assert await client.call(b"SCRIPT", b"EXISTS", name) == b"*1\r\n:0\r\n"

    run(scenario())


@pytest.mark.parametrize("keys", [[KEY], [b"{k}1", b"{k}2"]])
@pytest.mark.parametrize("count", [1, 3])
def test_a_loaded_script_runs_although_its_coordinator_cannot_fetch_it(keys, count, monkeypatch) -> None:
    """Clients send EVALSHA right after SCRIPT LOAD, and give up at a second NOSCRIPT."""

    async def no_answer(self, *command):
        return []

    async def scenario() -> None:
        async with strong_cluster(3) as cluster:
            client = cluster.connect(replicas_of(cluster, KEY)[1])
            name = (await client.call(b"SCRIPT", b"LOAD", COUNT)).split(b"\r\n")[1]
            client.send(count * command(b"EVALSHA", name, b"%d" % len(keys), *keys))
            assert (await client.wait(count + 1))[1:] == [
                b":%d\r\n" % (number + 1) for number in range(count)
            ]
            assert (await client.call(b"EVALSHA", 40 * b"0", b"1", KEY)).startswith(b"-NOSCRIPT")

    monkeypatch.setattr(RespServer, "_ask_others", no_answer)
    run(scenario())


def test_script_clears_keys_of_all_nodes() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            client = cluster.connect("n1")
            for number in range(20):
                await client.call(b"SET", b"ns:%d" % number, b"v")
            script = b"return redis.call('del', unpack(redis.call('keys', KEYS[1])))"
            assert await cluster.connect("n2").call(b"EVAL", script, b"1", b"ns:*") == b":20\r\n"
            assert await client.call(b"KEYS", b"*") == b"*0\r\n"

    run(scenario())


def test_keys_of_several_partitions_need_nodes_that_hold_all() -> None:
    """If another node coordinates some of the keys, they cannot be committed together."""

    async def scenario(count: int) -> bytes:
        async with Cluster(count) as cluster:
            script = b"for _, key in ipairs(KEYS) do redis.call('set', key, 'v') end return #KEYS"
            keys = [b"%d" % number for number in range(9)]
            reply = await cluster.connect("n1").call(b"EVAL", script, b"9", *keys)
            found = await cluster.connect("n2").call(b"EXISTS", *keys)
            assert found == (b":9\r\n" if count == 3 else b":0\r\n")
            return reply

    assert run(scenario(3)) == b":9\r\n"
    assert run(scenario(5)).startswith(b"-CROSSSLOT the keys of a script must be in one partition")
