"""Requests in flight: each connection waits for its own, without a task or future per operation."""

from __future__ import annotations

import asyncio
import random
import sys
from collections.abc import Callable
from typing import Any

import pytest
import uvloop
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import QuorumMissed, SadikError
from sadik.kernels import batch as columns
from tests.api.held_answers import Done, HeldWorld, running_held
from tests.api.resp.conversations import CONVERSATIONS, ReplyModel, converse, on_own_keys
from tests.api.resp_node import (
    NIL,
    OK,
    Client,
    array,
    bulk,
    command,
    configuration,
    cut,
)
from tests.frames import module_of

MIB = 1 << 20
LOADING = b"-LOADING the node cannot serve data yet\r\n"


# Waiting and resuming.


@settings(max_examples=120)
@given(CONVERSATIONS, st.integers(0, 2**32))
def test_replies_stay_in_order_whatever_the_order_of_completion(
    conversations: list[list[tuple[bytes, ...]]], seed: int
) -> None:
    """However the input is split, and in whatever order operations complete, each client gets the replies to
    its own commands in order."""
    rng = random.Random(seed)
    config = configuration(
        resp={
            "batch_operations_max": rng.choice((1, 3, 64)),
            "pipeline_operations_max": rng.choice((1, 2, 64)),
        }
    )

    async def scenario() -> None:
        async with running_held(config, seed=seed) as world:
            world.holds = world.by_run = True
            clients: list[tuple[Client, list[bytes], list[bytes]]] = []
            for number, conversation in enumerate(conversations):
                model = ReplyModel()
                sent = [on_own_keys(words, number) for words in conversation]
                expected = [model.expect(words) for words in sent]
                pieces = cut(rng, b"".join(command(*words) for words in sent))
                clients.append((world.connect(), expected, pieces))
            while any(pieces for _, _, pieces in clients) or any(
                len(client.replies()) < len(expected) for client, expected, _ in clients
            ):
                client, _, pieces = rng.choice(clients)
                # A socket that is not read from delivers nothing.
                if pieces and client.transport.reading:
                    client.send(pieces.pop(0))
                if rng.random() < 0.5:
                    await asyncio.sleep(0)
                if world.held and rng.random() < 0.5:
                    world.release(rng.randrange(len(world.held)))
            await world.settle()
            for client, expected, _ in clients:
                assert client.replies() == expected

    asyncio.run(scenario())


def test_nothing_of_a_client_runs_while_its_last_run_is_in_flight() -> None:
    """Its next command may reach another coordinator, which would not see the unfinished write."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = True
            client, other = world.connect(), world.connect()
            client.send(command(b"SET", b"k", b"1"))
            await world.settle()
            client.send(command(b"GET", b"k") + command(b"APPEND", b"k", b"2") + command(b"GET", b"k"))
            await world.settle()
            assert world.submitted == [1]
            assert await other.call(b"ECHO", b"x") == bulk(b"x")
            other.send(command(b"GET", b"k"))
            await world.settle()
            while world.held:
                world.release()
                await world.settle()
            assert client.replies() == [OK, bulk(b"1"), b":2\r\n", bulk(b"12")]
            assert other.replies() == [bulk(b"x"), bulk(b"1")]

    asyncio.run(scenario())


def test_batches_and_runs_may_complete_in_any_order() -> None:
    """A slow replica of one client's keys does not delay other clients."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = world.by_run = True
            clients = [world.connect() for _ in range(6)]
            for turn in range(2):
                for client in clients[3 * turn : 3 * turn + 3]:
                    client.send(command(b"SET", b"k", b"v") + command(b"ECHO", b"x"))
                await world.settle()
            assert world.submitted == [3, 3]
            assert len(world.held) == 6
            # Release the last one first: its ECHO runs at once, while the others still wait.
            for number in (5, 2, 3, 0, 4, 1):
                expected = {number} | {n for n, client in enumerate(clients) if client.replies()}
                held = [0, 1, 2, 3, 4, 5]
                for released in expected - {number}:
                    held.remove(released)
                world.release(held.index(number))
                await world.settle()
                done = {n for n, client in enumerate(clients) if client.replies() == [OK, bulk(b"x")]}
                assert done == expected

    asyncio.run(scenario())


def test_input_beyond_what_is_in_flight_is_bounded_and_stays_unread() -> None:
    """A client may keep sending while a peer does not respond: that fills its socket, not the node's
    memory."""

    async def scenario() -> None:
        async with running_held(configuration(resp={"pipeline_operations_max": 8})) as world:
            world.holds = True
            client = world.connect()
            sent = 0
            while client.transport.reading:
                client.send(b"".join(command(b"SET", b"k%d" % (sent + n), b"v" * 100) for n in range(50)))
                sent += 50
                await asyncio.sleep(0)
                assert sent < 2000
            await world.settle()
            assert world.submitted == [8]
            assert client.connection.buffer.buffered() < 128 * 1024
            assert not client.connection.pending
            while world.held:
                world.release()
                await world.settle()
            assert client.replies() == [OK] * sent
            assert client.transport.reading
            assert max(world.submitted) == 8

    asyncio.run(scenario())


@pytest.mark.parametrize("end", ["eof", "error", "quit", "kill", "lost"])
def test_close_waits_for_requests_in_flight(end: str) -> None:
    """The pending reply is sent before the close, unless the connection is already lost."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = True
            client, other = world.connect(), world.connect()
            client.send(command(b"SET", b"k", b"v"))
            await world.settle()
            expected = [OK]
            if end == "eof":
                client.shut_writing()
            elif end == "error":
                client.send(b"*1\r\n!bad\r\n")
                expected.append(b"-ERR Protocol error: expected '$', got '!'\r\n")
            elif end == "quit":
                client.send(command(b"QUIT") + command(b"SET", b"k", b"never"))
                expected.append(OK)
            elif end == "kill":
                number = b"%d" % client.connection.session.id
                assert await other.call(b"CLIENT", b"KILL", b"ID", number) == b":1\r\n"
            else:
                client.transport.abort()
                expected.clear()
            await world.settle()
            assert client.replies() == []
            assert client.closed == (end == "lost")
            world.release_all()
            await world.settle()
            assert client.replies() == expected
            assert client.closed
            world.holds = False
            assert await other.call(b"GET", b"k") == bulk(b"v")

    asyncio.run(scenario())


def test_protocol_error_in_the_same_read_as_a_run_is_answered_last() -> None:
    """All input arrives in the turn in which the run is submitted."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = True
            client, other = world.connect(), world.connect()
            client.send(
                command(b"SET", b"k", b"1")
                + command(b"STRLEN", b"k")
                + command(b"GET", b"k")
                + b"*1\r\n!bad\r\n"
            )
            other.send(command(b"SET", b"o", b"1") + b"*1\r\n!bad\r\n")
            await world.settle()
            assert client.replies() == other.replies() == []
            while world.held:
                world.release(-1)
                await world.settle()
            assert client.replies()[:3] == [OK, b":1\r\n", bulk(b"1")]
            assert other.replies()[:1] == [OK]
            for connection in (client, other):
                assert connection.replies()[-1].startswith(b"-ERR Protocol error")
                assert connection.closed

    asyncio.run(scenario())


def test_stop_answers_requests_in_flight_within_its_grace_period() -> None:
    """A drain must not cause unknown outcomes; a client that is not answered in time is cut off."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = True
            clients = [world.connect() for _ in range(3)]
            clients[0].send(command(b"SET", b"k", b"v") + command(b"SET", b"k", b"w") * 3000)
            clients[1].send(command(b"APPEND", b"k", b"v"))
            await world.settle()
            stopping = asyncio.ensure_future(world.server.stop(60))
            await world.settle()
            assert clients[2].closed
            assert not stopping.done()
            while world.held:
                world.release()
                await world.settle()
            await stopping
            # Commands in flight are answered; those queued behind them are not run.
            assert clients[0].replies() == [OK] * 1024
            assert len(clients[1].replies()) == 1
            assert all(client.closed and not client.transport.aborted for client in clients)

    async def late() -> None:
        async with running_held() as world:
            world.holds = True
            client = world.connect()
            client.send(command(b"SET", b"k", b"v"))
            await world.settle()
            await world.server.stop(0)
            assert client.transport.aborted
            world.release_all()
            await world.settle()
            assert client.replies() == []

    asyncio.run(scenario())
    asyncio.run(late())


def test_client_blocked_on_output_and_on_a_batch_resumes_only_after_both() -> None:
    """The connection is paused for two reasons; the one that ends first must not resume it."""

    async def scenario() -> None:
        async with running_held() as world:
            client, other = world.connect(), world.connect()
            big = bytes(MIB)
            assert await other.call(b"SET", b"big", big) == OK
            client.transport.taking = False
            client.send(command(b"GET", b"big"))
            await world.settle()
            assert client.connection.blocked
            world.holds = True
            client.transport.take()
            client.send(command(b"GET", b"big") + command(b"GET", b"big"))
            await world.settle()
            client.send(command(b"ECHO", b"x"))
            world.release_all()
            await world.settle()
            assert client.connection.blocked
            client.transport.taking = True
            client.transport.take()
            assert await client.wait(4) == [bulk(big)] * 3 + [bulk(b"x")]

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"]
)
def test_answers_of_later_turns_reach_real_sockets(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    """Delayed replies use the same direct write to the socket as replies within a turn."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = True
            loop = asyncio.get_running_loop()

            def release_forever() -> None:
                world.release_all()
                ticking[0] = loop.call_soon(release_forever)

            ticking = [loop.call_soon(release_forever)]
            words = [(b"SET", b"k%d" % n, b"v" * n) for n in range(300)] + [
                (b"GET", b"k%d" % n) for n in range(300)
            ]
            expected = OK * 300 + b"".join(bulk(b"v" * n) for n in range(300))
            sent = b"".join(command(*item) for item in words)
            assert await converse(world, sent, len(expected), 1) == expected
            ticking[0].cancel()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())


@pytest.mark.parametrize("later", [False, True], ids=["at once", "in a later turn"])
def test_truncated_batch_leaves_nothing_in_flight(later: bool) -> None:
    """Runs that were not started are returned whole. If they still counted as in flight, every later turn
    would wait for them."""

    async def scenario() -> None:
        async with running_held() as world:
            clients, value = [world.connect() for _ in range(3)], bytes(MIB)
            assert await clients[0].call(b"SET", b"big", value) == OK
            world.holds = later
            for client in clients:
                client.send(command(b"GET", b"big") * 10)
            await world.settle()
            while world.held:
                world.release()
                await world.settle()
            assert clients[0].replies() == [OK, *[bulk(value)] * 10]
            for client in clients[1:]:
                assert client.replies() == [bulk(value)] * 10
            assert world.commits, "some are run by themselves"
            assert not world.server.batcher.window.awaited

    asyncio.run(scenario())


# Errors.


class Scripted:
    """Replaces ``submit``, so that the test decides the outcome of each operation."""

    def __init__(self, world: HeldWorld) -> None:
        self.batches: list[tuple[columns.Batch, list[int], Done]] = []
        world.server.batcher._submit = self.submit  # type: ignore[method-assign]

    def submit(self, batch: columns.Batch, stops: list[int], done: Done, options: object = None) -> None:
        batch.link()
        self.batches.append((batch, stops, done))

    def answer(self, status: list[int], errors: dict[int, SadikError]) -> None:
        batch, stops, done = self.batches.pop()
        batch.status[:] = bytes(status)
        batch.errors = errors
        done(batch, range(len(stops)))


def test_missed_quorums_are_reported_per_operation() -> None:
    """A refusal and an unknown outcome are different replies, and each operation gets its own."""

    async def scenario() -> None:
        async with running_held() as world:
            scripted, client = Scripted(world), world.connect()
            client.send(
                command(b"SET", b"a", b"1")
                + command(b"SET", b"b", b"1")
                + command(b"GET", b"c")
                + command(b"GET", b"d")
            )
            await world.settle()
            errors: dict[int, SadikError] = {
                1: QuorumMissed("1 of 2 replicas answered", maybe_applied=True),
                3: QuorumMissed("0 of 2 replicas can be reached; nothing was done"),
            }
            scripted.answer([columns.OK, columns.FAILED, columns.NOTHING, columns.FAILED], errors)
            await world.settle()
            assert client.replies() == [
                OK,
                b"-UNAVAILABLE 1 of 2 replicas answered; it may have been applied\r\n",
                NIL,
                b"-UNAVAILABLE 0 of 2 replicas can be reached; nothing was done\r\n",
            ]

    asyncio.run(scenario())


def test_operation_left_by_a_batch_is_retried_with_its_original_arguments() -> None:
    """By then the batch's buffers hold what other clients sent in later turns."""

    async def scenario() -> None:
        async with running_held() as world:
            real_submit = world.server.batcher._submit
            scripted, client, other = Scripted(world), world.connect(), world.connect()
            client.send(
                command(b"SET", b"key", b"value")
                + command(b"SET", b"other", b"x")
                + command(b"GET", b"key")
                + command(b"SET", b"timed", b"t", b"EX", b"100")
                + command(b"ECHO", b"x")
            )
            await world.settle()
            world.server.batcher._submit = real_submit  # type: ignore[method-assign]
            for number in range(20):
                assert await other.call(b"SET", b"noise%d" % number, bytes(100)) == OK
            again = columns.AGAIN
            scripted.answer([again, columns.OK, again, again], {})
            assert await client.wait(5) == [OK, OK, bulk(b"value"), OK, bulk(b"x")]
            assert await client.call(b"TTL", b"timed") == b":100\r\n"

    asyncio.run(scenario())


# Cost.


class CountingLoop(asyncio.SelectorEventLoop):
    """Counts tasks, futures and timers. Time is frozen, because the server's tick would create a timer."""

    def __init__(self) -> None:
        super().__init__()
        self.made = 0
        self.calls = 0

    def time(self) -> float:
        return 0.0

    def create_task(self, *arguments: Any, **options: Any) -> Any:
        self.made += 1
        return super().create_task(*arguments, **options)

    def create_future(self) -> Any:
        self.made += 1
        return super().create_future()

    def call_at(self, *arguments: Any, **options: Any) -> Any:
        self.made += 1
        return super().call_at(*arguments, **options)

    def call_soon(self, *arguments: Any, **options: Any) -> Any:
        self.calls += 1
        return super().call_soon(*arguments, **options)


@pytest.mark.parametrize("later", [False, True], ids=["at once", "in a later turn"])
def test_no_task_future_timer_or_exception_is_created_per_operation(later: bool) -> None:
    """Per-operation work happens in the kernels: 6400 operations create no more of these than one does."""
    raised: list[str] = []

    def trace(frame: Any, event: str, argument: Any) -> Any:
        if event == "exception" and module_of(frame):
            raised.append(f"{frame.f_code.co_filename}:{frame.f_lineno} {argument[0]}")
        return trace

    def release_held(world: HeldWorld, clients: list[Client]) -> None:
        while world.held:
            world.release()

    with asyncio.Runner(loop_factory=CountingLoop) as runner:

        async def scenario() -> None:
            loop = asyncio.get_running_loop()
            assert isinstance(loop, CountingLoop)
            async with running_held() as world:
                clients = [world.connect() for _ in range(100)]
                # The first write opens a segment.
                assert await world.connect().call(b"SET", b"k", b"v") == OK
                await world.settle()
                world.holds = later
                pipeline = (command(b"SET", b"k", b"v") + command(b"GET", b"k")) * 32
                made, calls = loop.made, loop.calls
                sys.settrace(trace)
                for client in clients:
                    client.send(pipeline)
                for _ in range(5):
                    await asyncio.sleep(0)
                    release_held(world, clients)
                sys.settrace(None)
                assert loop.made == made
                # The calls that schedule turns, and those of this test's own sleeps.
                assert loop.calls - calls < 20
                assert raised == []
                for client in clients:
                    assert client.replies() == [OK, bulk(b"v")] * 32

        runner.run(scenario())


def test_small_batches_in_flight_keep_little_memory() -> None:
    """A batch is sized like the recent ones, and a large batch raises that size only for a while."""

    async def scenario() -> None:
        async with running_held() as world:
            rng = random.Random(3)
            clients = [world.connect() for _ in range(50)]
            assert await clients[0].call(b"SET", b"k", bytes(MIB)) == OK
            for _ in range(100):
                assert await clients[0].call(b"GET", b"other") == NIL
            world.holds = True
            for client in clients:
                client.send(command(b"SET", b"k", rng.randbytes(100)))
                await world.settle()
            retained_bytes = 0
            for completion in world.held:
                batch = completion.args[1]  # type: ignore[attr-defined]
                attributes = [getattr(batch, name) for name in dir(batch) if name[0] != "_"]
                retained_bytes += sum(
                    sys.getsizeof(column) for column in attributes if isinstance(column, bytes | bytearray)
                )
            assert retained_bytes < 50 * 5000
            world.release_all()
            assert all(client.replies()[-1] == OK for client in clients)

    asyncio.run(scenario())


# Before the first quorum.


def test_loading_node_refuses_ping_and_data_until_it_was_ready_once() -> None:
    """Clients wait and retry on LOADING; later, a missed quorum is the outcome of the individual request."""

    async def scenario() -> None:
        async with running_held() as world:
            world.node.readiness.was_ready = lambda: False
            client = world.connect()
            client.send(
                command(b"GET", b"k")
                + command(b"SET", b"k", b"v")
                + command(b"PING")
                + command(b"DEL", b"k")
                + command(b"ECHO", b"x")
                + command(b"SELECT", b"1")
            )
            assert await client.wait(6) == [*[LOADING] * 4, bulk(b"x"), OK]
            assert b"loading:1\r\n" in await client.call(b"INFO", b"persistence")
            assert (await client.call(b"MULTI")) == OK
            assert await client.call(b"GET", b"k") == LOADING
            assert (await client.call(b"EXEC")).startswith(b"-EXECABORT")
            world.node.readiness.was_ready = lambda: True
            assert await client.call(b"SET", b"k", b"v") == OK
            world.node.readiness.was_ready = lambda: False
            client.send(command(b"GET", b"k") + command(b"PING"))
            assert (await client.wait(13))[11:] == [bulk(b"v"), b"+PONG\r\n"]
            assert b"loading:0\r\n" in await client.call(b"INFO", b"persistence")

    asyncio.run(scenario())


# Commands that wait.


def test_command_in_flight_blocks_only_its_own_connection() -> None:
    """The commands of an EXEC run in order, one after the other."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = True
            first, second = world.connect(), world.connect()
            first.send(
                command(b"MULTI")
                + command(b"SET", b"k", b"1")
                + command(b"APPEND", b"k", b"2")
                + command(b"DBSIZE")
                + command(b"GET", b"k")
                + command(b"EXEC")
                + command(b"GET", b"k")
            )
            second.send(command(b"SETNX", b"k", b"other") + command(b"ECHO", b"x"))
            await world.settle()
            assert len(first.replies()) <= 5
            assert second.replies() == []
            # SETNX has read and written before EXEC reads.
            while world.held:
                world.release()
                await world.settle()
            assert second.replies() == [b":1\r\n", bulk(b"x")]
            inner = array([OK, b":2\r\n", b":1\r\n", bulk(b"12")])
            assert first.replies()[5:] == [inner, bulk(b"12")]

    asyncio.run(scenario())


def test_two_appends_on_one_coordinator_are_serial() -> None:
    """No other write comes between the read and the write of a read-modify-write."""

    async def scenario() -> None:
        async with running_held() as world:
            world.holds = True
            clients = [world.connect() for _ in range(10)]
            for number, client in enumerate(clients):
                client.send(command(b"APPEND", b"k", b"%d" % number))
                if number % 3 == 0:
                    await world.settle()
            rng = random.Random(9)
            while world.held:
                world.release(rng.randrange(len(world.held)))
                await world.settle()
            assert sorted(client.replies()[0] for client in clients) == sorted(
                b":%d\r\n" % length for length in range(1, 11)
            )
            world.holds = False
            assert len(await clients[0].call(b"GET", b"k")) == len(bulk(bytes(10)))

    asyncio.run(scenario())
