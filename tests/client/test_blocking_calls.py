"""Blocking calls that use a socket in the caller's thread keep all guarantees of the event loop's."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from sadik.client import Limits, SyncClient
from sadik.errors import InvalidRequest, Unavailable
from tests.client.fake_nodes import (
    CUT,
    QUICK,
    SILENCE,
    FakeNode,
    answer_by_key,
    lay_out,
    running_in_thread,
    values,
)


class Interrupt(Exception):
    """Like the error with which a job queue ends a job that takes too long."""


@contextmanager
def signal_after_cpu_time(handler):
    """Yields a function that starts a timer, whose signal calls ``handler`` wherever the caller then is."""
    before = signal.signal(signal.SIGPROF, lambda *_: handler())
    try:
        yield lambda seconds: signal.setitimer(signal.ITIMER_PROF, seconds)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)


def test_calls_on_one_key_need_no_task():
    node = FakeNode(lambda command: b":1\r\n" if command[0] == b"INCRBY" else answer_by_key(command))
    with running_in_thread(node), SyncClient([node.address]) as client:
        tasks = []
        client._thread._loop.set_task_factory(
            lambda loop, work, **options: tasks.append(work) or asyncio.Task(work, loop=loop, **options)
        )
        for _ in range(100):
            assert all([client.get("key").value, client.put("key", b"x"), client.counter("n").add()])
        # On a busy machine the loop takes over a few slow calls.
        assert len(tasks) < 100


def test_read_leaves_a_frozen_node():
    nodes = [FakeNode(answer_by_key), FakeNode(answer_by_key)]
    with running_in_thread(nodes[0]), running_in_thread(nodes[1]):
        lay_out(nodes)
        with SyncClient([nodes[0].address], limits=QUICK) as client:
            client.put("key", b"x")
            nodes[0].script = lambda _: SILENCE
            for pool in client._client._cluster._pools.values():
                pool.latency_s = 0.001 if pool.address.port == nodes[0].port else 100.0
            assert client.get("key").value == b"value of key"
            assert client.statistics().retries == 1


@pytest.mark.parametrize("timeout_ms", [2, 200])
def test_unanswered_write_ends_at_its_deadline(timeout_ms):
    node = FakeNode(lambda _: SILENCE)
    with running_in_thread(node) as wait_for, SyncClient([node.address]) as client:
        began = time.monotonic()
        with pytest.raises(Unavailable, match="may have been applied"):
            client.put("key", b"x", timeout_ms=timeout_ms)
        assert timeout_ms / 1000 <= time.monotonic() - began < 5
        wait_for(lambda: len(node.commands) == 1)


def test_write_is_not_sent_on_a_connection_that_the_node_has_closed():
    """Nobody reads the socket between two calls, so the caller must check it."""
    node = FakeNode(answer_by_key)
    with running_in_thread(node) as wait_for, SyncClient([node.address]) as client:
        for _ in range(5):
            for _ in range(3):
                client.put("key", b"x")
            wait_for(lambda: [writer.close() for writer in node._writers] == [])
        assert (len(node.commands), client.statistics().unknown) == (15, 0)


def test_write_whose_connection_ends_is_not_sent_again():
    node = FakeNode(lambda _: CUT)
    with running_in_thread(node), SyncClient([node.address]) as client:
        with pytest.raises(Unavailable, match="closed the connection; the write may have been applied"):
            client.put("key", b"x")
        assert len(node.commands) == 1


def test_request_and_reply_may_exceed_the_socket_buffers():
    value = bytes(range(256)) * 65536
    node = FakeNode(lambda command: values(b"", value) if len(command) == 2 else answer_by_key(command))
    with running_in_thread(node), SyncClient([node.address], monotonic=False) as client:
        client.put("key", value)
        assert client.get("key").value == node.commands[0][3] == value


@pytest.mark.parametrize("limits", [Limits(), Limits(connections_max=2, in_flight_max=3)])
def test_each_thread_gets_its_own_replies(limits):
    """Callers and the loop's thread take turns at the same connections."""

    def work(thread):
        session = client.session()
        for number in range(100):
            keys = [b"%d:%d:%d" % (thread, number, part) for part in range(3)]
            replies = session.get_many(keys) if number % 5 == 0 else {keys[0]: session.get(keys[0])}
            assert all(reply.value == b"value of " + key for key, reply in replies.items())

    node = FakeNode(answer_by_key)
    with running_in_thread(node), SyncClient([node.address], limits=limits) as client:
        with ThreadPoolExecutor(12) as threads:
            list(threads.map(work, range(12)))
        statistics = client.statistics()
        assert (statistics.in_flight, statistics.retries) == (0, 0)
        assert node.connected <= limits.connections_max


# An interrupt may come before a coroutine starts, or inside a finalizer.
@pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning"
)
@pytest.mark.parametrize("kind", [Interrupt, KeyboardInterrupt, TimeoutError])
def test_interrupts_leave_the_client_usable(kind):
    """No call gets the reply of an interrupted one, no write is sent twice, and no slot is lost."""

    def interrupt():
        raise kind

    node, limits = FakeNode(answer_by_key), Limits(in_flight_max=1)
    with (
        running_in_thread(node),
        SyncClient([node.address], limits=limits) as client,
        signal_after_cpu_time(interrupt) as start_timer,
    ):
        for round_ in range(100):
            with suppress(kind):
                start_timer(0.002)
                for number in range(2000):
                    key = b"%d:%d" % (round_, number)
                    assert client.get(key).value == b"value of " + key
                    client.put(key, b"x")
        assert client.get("last").value == b"value of last"
        written = [command[1] for command in node.commands if command[0] == b"SADIK.PUT"]
        assert len(written) == len(set(written))
        # An interrupt that the client took for a timeout would cause a retry.
        assert client.statistics().retries == 0


def test_signal_handler_may_close_the_client():
    node = FakeNode(answer_by_key)
    with running_in_thread(node):
        for _ in range(20):
            client = SyncClient([node.address]).open()
            with (
                signal_after_cpu_time(client.close) as start_timer,
                suppress(InvalidRequest, Unavailable),
            ):
                start_timer(0.002)
                while client.get("key").value:
                    pass
        assert "sadik-client" not in [thread.name for thread in threading.enumerate()]


def test_caller_may_have_an_event_loop_of_its_own():
    """That is so in a notebook."""

    async def scenario():
        loop = asyncio.get_running_loop()
        with SyncClient([node.address]) as client:
            assert client.get("key").value == client.get_many(["key"])["key"].value
        assert asyncio.get_running_loop() is loop

    node = FakeNode(answer_by_key)
    with running_in_thread(node):
        asyncio.run(scenario())


def test_signal_handler_may_use_the_borrowed_connection():
    def answer(command):
        if command[1] == b"outer":
            signal.pthread_kill(threading.main_thread().ident, signal.SIGPROF)
        return answer_by_key(command) if command[1] != b"outer" else b""

    def handler():
        node.script = lambda command: answer_by_key([b"SADIK.GET", b"outer"]) + answer_by_key(command)
        replies.append(client.get("inner", timeout_ms=5000).value)

    node, replies = FakeNode(answer), []
    with (
        running_in_thread(node),
        SyncClient([node.address], limits=Limits(connections_max=1, attempt_timeout_ms=5000)) as client,
        signal_after_cpu_time(handler),
    ):
        replies.append(client.get("outer").value)
    assert replies == [b"value of inner", b"value of outer"]


def test_call_that_outlives_its_connection_is_unavailable_although_the_client_is_open_again():
    node = FakeNode(lambda _: SILENCE)
    with running_in_thread(node) as wait_for, ThreadPoolExecutor(1) as threads:
        client = SyncClient([node.address]).open()
        for _ in range(10):
            node.commands.clear()
            reading = threads.submit(client.get, "key")
            wait_for(lambda: bool(node.commands))
            client.close()
            client.open()
            assert isinstance(reading.exception(20), Unavailable)
        client.close()


def test_closing_ends_the_iteration_of_a_queue():
    node = FakeNode(lambda _: b"*2\r\n$1\r\nq\r\n$3\r\njob\r\n")
    with running_in_thread(node) as wait_for:
        with SyncClient([node.address]) as client:
            jobs = iter(client.queue("q"))
            assert next(jobs) == b"job"
        wait_for(lambda: node.connections == 0)
        with pytest.raises(InvalidRequest, match="not open"):
            next(jobs)
