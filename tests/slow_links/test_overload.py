"""Complete nodes with the default settings, under bursts, slow collection loads and a lack of CPU time."""

import asyncio

import pytest

from sadik.api.resp.batching import batcher
from sadik.features.collections import preloading
from sadik.features.collections.quorum_reads import CollectionReader
from sadik.node.load import LoadMonitor
from tests.commands.nodes import OK
from tests.slow_links.sites import at_distance

pytestmark = pytest.mark.deep

SUBMIT = "local id = redis.call('incr', KEYS[1]) redis.call('hset', '{q}:' .. id, 'a', 'b') return id"


async def findings(sites, name="n1"):
    await asyncio.sleep(2)
    return " ".join(
        problem["text"] for problem in (await sites.request(name, "GET", "/v1/overview")).document["troubles"]
    )


def coordinator_and_other(sites, key):
    name = sites.cluster.nodes["n1"].node.routing.route(b"0", key) or "n1"
    return sites.cluster.nodes[name], next(other for other in sites.names if other != name)


def slow_loads(monkeypatch, node, seconds):
    """Delay the loading of a node's large collections by ``seconds``."""
    indexed, loop = CollectionReader.indexed, asyncio.get_running_loop()
    ready_s = loop.time() + seconds

    async def slowly(self, *arguments):
        if self._batches.node == node.name:
            await asyncio.sleep(ready_s - loop.time())
        return await indexed(self, *arguments)

    monkeypatch.setattr(CollectionReader, "indexed", slowly)


def test_a_burst_of_scripts_on_one_key_gets_distinct_ids():
    async def scenario(sites):
        clients = [await sites.connect(name) for name in sites.names * 400]
        replies = await asyncio.gather(*(client("EVAL", SUBMIT, "1", "{q}:id") for client in clients))
        assert sorted(replies) == list(range(1, 1201))
        assert "hot key {q}:id in bucket 0" in await findings(sites)

    at_distance(24, scenario)


@pytest.mark.parametrize(("load_s", "leaves"), [(3, False), (3, True), (8, False)])
def test_pop_that_waits_for_its_list_to_load_blocks_no_other_and_loses_no_job(monkeypatch, load_s, leaves):
    async def scenario(sites):
        node, other = coordinator_and_other(sites, b"{q}")
        worker, neighbour = await sites.connect(other), await sites.connect(other)
        await worker("RPUSH", "{q}", *map(str, range(3000)))
        node.node.collections.cache.clear()
        slow_loads(monkeypatch, node, load_s)
        worker.send(["LPOP", "{q}"])
        async with asyncio.timeout(0.5):
            assert await neighbour("LPOP", "{q}:short") is None
        await asyncio.sleep(1)
        reply = worker.close() if leaves else await worker.take()
        assert (reply == "0") == (load_s < 5 and not leaves)
        await asyncio.sleep(load_s)
        assert await neighbour("LLEN", "{q}") == 3000 - (reply == "0")

    at_distance(2, scenario)


def test_a_restarted_node_takes_a_list_back_after_loading_it(monkeypatch):
    monkeypatch.setattr(preloading, "_RECORDS_MIN", 10_000)

    async def scenario(sites):
        node, other = coordinator_and_other(sites, b"jobs")
        worker = await sites.connect(other)
        await worker("RPUSH", "jobs", *map(str, range(20_000)))
        node.kill()
        slow_loads(monkeypatch, node, 9)
        node.start()
        for number in range(12):
            await asyncio.sleep(1)
            async with asyncio.timeout(0.2):
                assert await worker("BLPOP", "jobs", "1") == ["jobs", str(number)]
        assert not node.node.takeover.is_demoted_everywhere

    at_distance(2, scenario)


@pytest.mark.parametrize("slow", [["n2"], ["n1", "n2", "n3"]], ids=["one", "all"])
def test_only_a_node_that_is_slower_than_its_peers_is_demoted(slow):
    async def scenario(sites):
        nodes = sites.cluster.nodes
        for _ in range(50):
            for act, seconds in (("pause", 0.08), ("resume", 0.02)):
                for name in slow:
                    getattr(nodes[name], act)()
                await asyncio.sleep(seconds)
        expected = {"n2": "it is much slower than its peers"} if len(slow) == 1 else {}
        assert nodes["n1"].node.takeover.reasons() == expected
        assert ("n2 was demoted because it ran much slower" in await findings(sites)) == bool(expected)
        await asyncio.sleep(3)
        assert not nodes["n1"].node.takeover.reasons()

    at_distance(1, scenario)


def test_an_entry_costs_as_many_frames_with_32_streams_as_with_one():
    async def frames_with(sites, count):
        producer, consumer = await sites.connect("n1"), await sites.connect("n2")
        streams = [f"topic{count}:{number}" for number in range(count)]
        read = ["XREADGROUP", "GROUP", "g", "me", "BLOCK", "9000", "STREAMS", *streams, *[">"] * count]
        for key in streams:
            await producer("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
        transports = [node.node.transport for node in sites.cluster.nodes.values()]
        before = sum(link.frames_out for transport in transports for link in transport.statistics())
        for number in range(64):
            consumer.send(read)
            # Entries come while the consumer waits, and before it does.
            await asyncio.sleep(number % 2 / 100)
            entry = await producer("XADD", streams[number % count], "*", "a", "b")
            assert await consumer.take() == [[streams[number % count], [[entry, ["a", "b"]]]]]
        frames = sum(link.frames_out for transport in transports for link in transport.statistics()) - before
        entry = await producer("XADD", streams[0], "*", "a", "b")
        assert await consumer(*read) == [[streams[0], [[entry, ["a", "b"]]]]]
        return frames

    async def scenario(sites):
        assert await frames_with(sites, 32) < 2 * await frames_with(sites, 1)
        await asyncio.sleep(2)
        assert not any(len(node.node.watches) for node in sites.cluster.nodes.values())

    at_distance(0.2, scenario)


def test_open_transactions_count_in_the_budget_of_clients():
    async def scenario(sites):
        small, large = await sites.connect("n1"), await sites.connect("n1")
        await small("CONFIG", "SET", "maxmemory-clients", "1mb")
        for client, count in ((large, 16), (small, 8)):
            await client("MULTI")
            for _ in range(count):
                await client("SET", "k", bytes(50_000))
        assert await small("EXEC") == [OK] * 8
        assert "evicted_clients:1" in await small("INFO", "stats")

    at_distance(2, scenario)


@pytest.mark.parametrize("is_hot", [True, False])
def test_the_doctor_names_a_hot_key_on_the_fast_path(is_hot, monkeypatch):
    # With the real window, a backlog would take far more commands.
    for name, size in {"_WINDOW_CONGESTED": 64, "_WINDOW_UNCONGESTED": 64, "_ADMITTED_BYTES": 1}.items():
        monkeypatch.setattr(batcher, name, size)

    async def scenario(sites):
        clients = [await sites.connect("n1") for _ in range(100)]
        for client in clients:
            for number in range(64):
                client.send(("INCR", "visits" if is_hot else f"visits{number}"))
        for client in clients:
            assert all([await client.take() > 0 for _ in range(64)])
        assert ("hot key visits" in await findings(sites)) == is_hot

    at_distance(24, scenario)


def test_the_doctor_names_a_large_command_on_the_fast_path(monkeypatch):
    async def scenario(sites):
        client = await sites.connect("n1")
        # A batch takes no virtual time.
        monkeypatch.setattr(batcher, "_STALL_US", -1)
        monkeypatch.setattr(LoadMonitor, "was_frozen", lambda self: False)
        assert await client("SADD", "tags", *map(str, range(100))) == 100
        assert "ms by SADD on key tags in bucket 0" in await findings(sites)

    at_distance(1, scenario)


@pytest.mark.parametrize("count", [3, 5])
def test_refused_operator_commands_are_no_client_errors(count):
    async def scenario(sites):
        client = await sites.connect("n1")
        assert await client("SET", "key", "value") == OK
        await sites.request(
            "n1", "POST", "/v1/layout/stage", b'{"action":"weight","node":"n1","capacity":50}'
        )
        sites.cut(sites.names[:1], sites.names[1:])
        await asyncio.sleep(10)
        version = (await sites.request("n1", "GET", "/v1/layout")).document["version"]
        for method, path, body in (
            ("GET", "/v1/can-stop", b""),
            ("POST", "/v1/layout/commit", b'{"version":%d}' % (version + 1)),
            ("PATCH", "/v1/buckets/0", b'{"consistent":true}'),
            ("DELETE", "/v1/buckets/0", b""),
        ):
            assert (await sites.request("n1", method, path, body)).status == 503, path
        assert "UNAVAILABLE" in str(await client("SADIK.BUCKET", "SET", '{"consistent":true}'))
        await asyncio.sleep(10)
        assert "failed" not in await findings(sites)
        assert (await sites.request("n1", "GET", "/v1/overview")).document["total"]["errors"] == []
        assert "UNAVAILABLE" in str(await client("GET", "key"))
        await asyncio.sleep(10)
        assert "1 request failed" in await findings(sites)

    at_distance(1, scenario, nodes=count)
