"""Whole nodes in virtual time serve patient clients, clients that time out, and those that send and close."""

import asyncio
from collections import Counter
from contextlib import closing
from functools import partial
from itertools import count

import pytest

from sadik.sim import testbed
from sadik.sim.nodes.node import HTTP_PORT, RESP_PORT
from sadik.sim.work import MEASURED
from tests.api.http import socketless
from tests.api.resp_node import command
from tests.commands.nodes import BUCKETS, serving, slow_link
from tests.node.cluster import run
from tests.node.takeover.requests import WRITES, ask, coordinator_and_peer, send


@pytest.fixture(autouse=True)
def _with_http(monkeypatch):
    monkeypatch.setattr(testbed, "SimCluster", partial(testbed.SimCluster, with_http=True))


def play(scenario, slowness=1):
    async def slowed(bed):
        node, _ = await coordinator_and_peer(bed)
        for processor in bed.processors.values():
            processor.slowness = slowness
        for member in bed.nodes:
            member.node.load._usage = partial(usage_of, bed.processors[member.name])
        await scenario(bed, node)

    testbed.measure(slowed, testbed.steady(nodes=3, partitions=8), costs=MEASURED)


def usage_of(processor):
    return int(processor.busy_s * 1e9), 0


def mset(number):
    return command(b"MSET", *(word for at in range(100) for word in (b"%d:%d" % (number, at), bytes(20))))


def put(number, size):
    head = b"PUT /v1/kv/0/%d HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
    return head % (number, size) + bytes(size)


async def outcome_of(node, request, timeout_s=None):
    """Send a request on a new connection. The result is ``ok``, ``timeout`` or the error."""
    port = HTTP_PORT if request.startswith(b"PUT") else RESP_PORT
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(node.host, port)
            with closing(writer):
                writer.write(request)
                line = await reader.readline()
    except TimeoutError:
        return "timeout"
    return "ok" if line.startswith((b"+", b":", b"$", b"*", b"HTTP/1.1 2")) else line


@pytest.mark.deep
def test_patient_loaders_outlast_the_request_timeout_while_other_clients_give_up():
    async def scenario(bed, node):
        loaders = asyncio.gather(*(outcome_of(node, mset(number)) for number in range(800)))
        departures = 0
        while not loaders.done():
            await bed.sleep(0.1)
            requests = (outcome_of(node, b"GET page\r\n", 0.4) for _ in range(10))
            departures += (await asyncio.gather(*requests)).count("timeout")
        assert Counter(await loaders) == {"ok": 800}
        assert departures > 100, "the queue has lasted for over five seconds"

    play(scenario, slowness=15)


@pytest.mark.deep
def test_a_burst_of_large_http_writes_waits_for_the_links():
    async def scenario(bed, node):
        requests = (outcome_of(node, put(number, 1 << 20)) for number in range(100))
        assert Counter(await asyncio.gather(*requests)) == {"ok": 100}

    play(scenario, slowness=0)


@pytest.mark.parametrize(("method", "body", "status"), [("GET", None, 404), ("PUT", b"v", 204)])
def test_http_request_queues_behind_a_full_window(method, body, status):
    async def scenario():
        async with serving(3, "plain") as nodes:
            for peer in ("n2", "n3"):
                slow_link(nodes, "n1", peer, 0.02)
            window = bytes(nodes.node("n1").config.peers.peer_queue_bytes_max // 8)
            large = asyncio.create_task(socketless.ask(nodes, "n1", "PUT", "/v1/kv/0/k", {}, window))
            await nodes.pass_s(0.01)
            assert (await socketless.ask(nodes, "n1", method, "/v1/kv/0/other", {}, body)).status == status
            assert (await large).status == 204
            assert nodes.node("n1").load._queue_seconds.sum > 0.02

    run(scenario())


@pytest.mark.deep
@pytest.mark.parametrize("factor", [2, 5])
def test_clients_that_time_out_get_most_of_the_capacity_and_the_cluster_recovers(factor):
    async def scenario(bed, node):
        loop, requests = asyncio.get_running_loop(), map(mset, count())
        begun_s = loop.time()
        await asyncio.gather(*(outcome_of(node, next(requests)) for _ in range(200)))
        capacity = 200 / (loop.time() - begun_s)

        async def offer(rate, seconds):
            attempts = []
            for _ in range(int(rate * seconds)):
                attempts.append(loop.create_task(outcome_of(node, next(requests), 1)))
                await asyncio.sleep(1 / rate)
            return asyncio.gather(*attempts)

        phases = [(factor, 4), (factor, 5), (1 / 3, 1), (1 / 3, 1)]
        _, burst, _, after_burst = [await offer(share * capacity, seconds) for share, seconds in phases]
        assert (await burst).count("ok") > 0.6 * 5 * capacity
        assert set(await after_burst) == {"ok"}

    play(scenario, slowness=15)


@pytest.mark.parametrize("is_read_before", [False, True])
def test_clients_that_send_and_close_are_served_despite_a_slow_command(is_read_before):
    async def scenario(bed, node):
        for peer in bed.nodes:
            bed.slow(peer, link_ms=10 * (peer is not node))
        if not is_read_before:
            node.pause()
        sent = await asyncio.gather(*(send(node, write, f"{{k}}{at}") for at, write in enumerate(WRITES)))
        await bed.sleep(0.005)
        node.pause()
        for _, writer in sent:
            writer.write_eof()
        # A script keeps the CPU busy, and sends heartbeats.
        for _ in range(40):
            await bed.sleep(0.02)
            bed.processors[node.name].busy_s += 0.02
            node.node.peers.keep_alive()
        node.resume()
        await bed.sleep(1)
        for at, write in enumerate(WRITES):
            sent[at][1].close()
            assert await ask(node, f"EXISTS {{k}}{at}") == b":1\r\n", write

    play(scenario, slowness=0)


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("size", [1, 3])
def test_all_complete_commands_run_although_the_connection_is_reset(size, bucket):
    pair = command(b"RPUSH", b"events", bytes(10_000)) + command(b"SELECT", b"0")
    large_replies = command(b"LRANGE", b"events", b"0", b"-1") * 12

    async def scenario():
        async with serving(size, bucket) as nodes:
            await nodes.pass_s(1)
            other = nodes.caller("n1")
            for turns, tail in enumerate([b"", pair[:50], b"*1\r\n!\r\n", b"QUIT\r\n" + pair] * 2):
                client = nodes.connect("n1")
                client.transport.taking = False
                client.send(pair * 10 + large_replies + pair + tail)
                await nodes.turns(turns**3)
                client.transport.abort()
                await nodes.pass_s(1)
                assert await other.pipeline([["LLEN", "events"], ["DEL", "events"]]) == [11, 1]
                assert client.connection.session not in nodes.server("n1").sessions()

    run(scenario())
