"""A node that resumes after a pause serves the clients that still wait, and none that have left."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from sadik.commands.handlers import transactions
from sadik.sim import testbed
from tests.node.takeover.requests import WRITES, ask, coordinator_and_peer, send


@pytest.fixture(autouse=True)
def _with_http(monkeypatch):
    monkeypatch.setattr(testbed, "SimCluster", partial(testbed.SimCluster, with_http=True))


def run_scenario(scenario, size: int = 3) -> None:
    testbed.measure(scenario, testbed.steady(nodes=size, partitions=8))


@pytest.mark.parametrize("is_consistent", [False, True])
@pytest.mark.parametrize(
    ("fault", "seconds", "size"),
    [("pause", 0.6, 3), ("pause", 3, 3), ("paused peer", 0.6, 3), ("paused peer", 3, 4), ("stall", 0.6, 4)],
)
def test_only_the_writes_of_clients_that_still_wait_are_run(fault, seconds, size, is_consistent):
    async def scenario(bed):
        paused, peer = await coordinator_and_peer(bed, is_consistent=is_consistent)
        entry = paused if fault == "pause" else peer
        # Blind writes need no particular node.
        writes = WRITES if fault == "pause" or is_consistent else WRITES[1:-1]
        await ask(peer, "INCR {k}")
        if fault == "stall":
            bed.slow(paused, link_ms=1000 * seconds)
        else:
            paused.pause()
        sending = [send(entry, write, f"{{k}}{at}") for at, write in enumerate(writes)]
        (reader, waiting_writer), *leaving = await asyncio.gather(send(entry, "INCR {k}"), *sending)
        await bed.sleep(0.02)
        bed.slow(paused)
        await bed.sleep(0.3)
        for _, writer in leaving:
            writer.close()
        await bed.sleep(seconds - 0.32)
        paused.resume()
        reply = await reader.readline()
        waiting_writer.close()
        assert (
            b"may have been applied" in reply
            if (fault, seconds) == ("paused peer", 3)
            else reply == b":2\r\n"
        )
        await bed.sleep(1)
        for at, write in enumerate(writes):
            assert await ask(paused, f"EXISTS {{k}}{at}") == b":0\r\n", write

    run_scenario(scenario, size)


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_an_update_that_a_pause_interrupts_is_not_retried_for_a_client_that_has_left(is_forwarded):
    async def scenario(bed):
        paused, peer = await coordinator_and_peer(bed)
        await bed.set_properties(r=3)
        for node in bed.nodes:
            bed.slow(node, link_ms=10 * (node not in (paused, peer)))
        _, writer = await send(peer if is_forwarded else paused, "GETSET {k} old")
        await bed.sleep(0.008)
        assert len(paused.node.batches), "the update waits for its read quorum"
        paused.pause()
        await bed.sleep(1)
        writer.close()
        assert await ask(peer, "SET {k} new") == b"+OK\r\n"
        paused.resume()
        await bed.sleep(0.5)
        assert await ask(peer, "GET {k}") == b"$3\r\nnew\r\n"

    run_scenario(scenario)


def test_half_closed_client_is_served_although_its_coordinator_pauses():
    async def scenario(bed):
        paused, peer = await coordinator_and_peer(bed)
        paused.pause()
        asyncio.get_running_loop().call_later(0.6, paused.resume)
        assert await ask(peer, "INCR {k}\r\nGETSET {k} 5\r\nINCR {k}") == b":1\r\n$1\r\n1\r\n:6\r\n"

    run_scenario(scenario)


def test_a_forwarded_transaction_that_stalls_its_coordinator_each_time_runs_once(monkeypatch):
    async def scenario(bed):
        coordinator, peer = await coordinator_and_peer(bed)
        loop, prepare, stalls = asyncio.get_running_loop(), transactions.prepare, []

        def prepare_slowly(server, pipeline, job):
            if pipeline.session.from_node and len(stalls) < 5:
                stalls.append(server.node.batches.node)
                loop.now_s += 0.3
            prepare(server, pipeline, job)

        monkeypatch.setattr(transactions, "prepare", prepare_slowly)
        reader, writer = await send(peer, "MULTI\r\nINCR {k}\r\nEXEC")
        await reader.readuntil(b"*1\r\n:1\r\n")
        writer.close()
        assert stalls == [coordinator.name] * 2
        assert await ask(peer, "GET {k}") == b"$1\r\n1\r\n"

    run_scenario(scenario)


def test_a_single_node_runs_all_input_after_a_pause():
    async def scenario(bed):
        (node,) = bed.nodes
        node.pause()
        asyncio.get_running_loop().call_later(1, node.resume)
        assert await ask(node, "INCR k") == b":1\r\n"

    run_scenario(scenario, 1)


async def slow_cluster(bed):
    """Return a node of a healthy cluster in which each write takes longer than a pause."""
    coordinator, _ = await coordinator_and_peer(bed)
    for node in bed.nodes:
        bed.slow(node, link_ms=200)
    await bed.sleep(10)
    assert not coordinator.node.health.demoted_nodes
    return coordinator


@pytest.mark.parametrize("first", ["SET {k} 1", "GETSET {k} 1"])
@pytest.mark.parametrize(("silence_s", "is_served"), [(0, True), (0.02, True), (0.28, False)])
def test_a_timeout_on_slow_links_counts_from_the_last_input(first, silence_s, is_served):
    async def scenario(bed):
        node = await slow_cluster(bed)
        reader, writer = await send(node, first)
        await bed.sleep(0.3 - silence_s)
        writer.write(b"RPUSH {k}list last\r\n")
        await bed.sleep(silence_s)
        writer.write_eof()
        await reader.read()
        writer.close()
        assert await ask(node, "LLEN {k}list") == b":%d\r\n" % is_served

    run_scenario(scenario)


def test_a_pipeline_longer_than_the_input_buffer_is_served_on_slow_links():
    async def scenario(bed):
        reader, writer = await send(await slow_cluster(bed), "GETSET {k} 1")
        for _ in range(30):
            writer.write(b"SET {k} %s\r\n" % (b"v" * 50_000))
            await bed.sleep(0.01)
        writer.write_eof()
        assert await reader.read() == b"$-1\r\n" + b"+OK\r\n" * 30
        writer.close()

    run_scenario(scenario)


@pytest.mark.parametrize("is_consistent", [False, True])
def test_a_client_that_sends_until_it_times_out_on_a_paused_coordinator_is_dropped(is_consistent):
    async def scenario(bed):
        paused, peer = await coordinator_and_peer(bed, is_consistent=is_consistent)
        await ask(peer, "INCR {k}other")
        paused.pause()
        _, writer = await send(peer, "GETSET {k} old")
        await bed.sleep(0.3)
        writer.write(b"GETSET {k} old\r\n")
        writer.close()
        await bed.sleep(0.3)
        paused.resume()
        await bed.sleep(1)
        assert await ask(peer, "EXISTS {k}") == b":0\r\n"

    run_scenario(scenario)
