"""The RESP server on a real engine: order of replies and errors, per-turn limits, and fsync."""

from __future__ import annotations

import asyncio
import errno
import random
from collections.abc import Callable, Sequence
from typing import Any

import pytest
import uvloop
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.kernels import digest, versions
from sadik.node.data.items import digest_of_name
from sadik.node.data.records import Record
from sadik.node.node import READ_BYTES_MAX
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.sim.runtime.outside import EPOCH_MS
from tests.api.resp.conversations import (
    CONVERSATIONS,
    ReplyModel,
    converse,
    on_own_keys,
)
from tests.api.resp_node import (
    NIL,
    OK,
    Client,
    HandWorker,
    World,
    array,
    bulk,
    command,
    configuration,
    cut,
    running,
)
from tests.clocks import HandClock

MIB = 1 << 20


def is_error(reply: bytes, word: bytes) -> bool:
    return reply.startswith(b"-" + word + b" ")


# Order.


@settings(max_examples=120)
@given(CONVERSATIONS, st.integers(0, 2**32), st.sampled_from(["always", "interval"]))
def test_every_client_is_answered_as_if_it_were_alone(
    conversations: list[list[tuple[bytes, ...]]], seed: int, sync: str
) -> None:
    """However the input is interleaved and split, and whatever the batch and pipeline limits are, each client
    gets the replies to its own commands in order."""
    rng = random.Random(seed)
    # The smallest allowed byte limits exceed what these tests send, so the count limits split the batches.
    config = configuration(
        resp={
            "batch_operations_max": rng.choice((1, 3, 64)),
            "pipeline_operations_max": rng.choice((1, 2, 64)),
        },
        storage={"sync": sync},
    )

    async def scenario() -> None:
        async with running(config, seed=seed) as world:
            clients: list[tuple[Client, list[bytes], list[bytes]]] = []
            for number, conversation in enumerate(conversations):
                model = ReplyModel()
                sent = [on_own_keys(words, number) for words in conversation]
                expected = [model.expect(words) for words in sent]
                pieces = cut(rng, b"".join(command(*words) for words in sent))
                clients.append((world.connect(), expected, pieces))
            while any(pieces for _, _, pieces in clients):
                client, _, pieces = rng.choice([row for row in clients if row[2]])
                # A socket that is not read from delivers nothing.
                if client.transport.reading:
                    client.send(pieces.pop(0))
                if rng.random() < 0.5:
                    await asyncio.sleep(0)
            for client, expected, _ in clients:
                assert await client.wait(len(expected)) == expected

    asyncio.run(scenario())


def test_writes_and_reads_of_one_key_in_one_pipeline_run_in_order() -> None:
    """A later operation sees an earlier one's result although both are one batch."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            client.send(
                b"".join(
                    command(b"SET", b"k", b"%d" % number) + command(b"GET", b"k") for number in range(500)
                )
            )
            expected = [reply for number in range(500) for reply in (OK, bulk(b"%d" % number))]
            assert await client.wait(1000) == expected

    asyncio.run(scenario())


def test_thousand_connections_of_one_turn_get_their_own_replies() -> None:
    """The batch is shared by all; the replies must not be."""

    async def scenario() -> None:
        async with running() as world:
            clients = [world.connect() for _ in range(1000)]
            for number, client in enumerate(clients):
                word = b"%d" % number
                client.send(
                    command(b"SET", word, word)
                    + command(b"ECHO", word) * (number % 3)
                    + command(b"GET", word)
                )
            for number, client in enumerate(clients):
                word = b"%d" % number
                expected = [OK, *[bulk(word)] * (number % 3), bulk(word)]
                assert await client.wait(len(expected)) == expected

    asyncio.run(scenario())


def test_select_inside_exec_applies_to_later_commands() -> None:
    """Inside EXEC and after it, keys are those of the bucket that was selected."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            words = [
                (b"SET", b"k", b"zero"),
                (b"MULTI",),
                (b"GET", b"k"),
                (b"SELECT", b"1"),
                (b"GET", b"k"),
                (b"SET", b"k", b"one"),
                (b"GET", b"k"),
                (b"EXEC",),
                (b"GET", b"k"),
                (b"SELECT", b"0"),
                (b"GET", b"k"),
            ]
            client.send(b"".join(command(*item) for item in words))
            replies = await client.wait(11)
            inner = array([bulk(b"zero"), OK, NIL, OK, bulk(b"one")])
            assert replies == [OK, OK, *[b"+QUEUED\r\n"] * 5, inner, bulk(b"one"), OK, bulk(b"zero")]

    asyncio.run(scenario())


def test_flush_in_a_pipeline_hides_what_came_before_and_nothing_after() -> None:
    """FLUSHDB is ordered with the plain writes around it, which run in batches."""

    async def scenario() -> None:
        async with running() as world:
            client, other = world.connect(), world.connect()
            words = [
                (b"SET", b"a", b"1"),
                (b"SET", b"b", b"1"),
                (b"FLUSHDB",),
                (b"SET", b"a", b"2"),
                (b"GET", b"a"),
                (b"GET", b"b"),
                (b"DBSIZE",),
                (b"FLUSHDB",),
                (b"GET", b"a"),
                (b"SET", b"a", b"3"),
            ]
            client.send(b"".join(command(*item) for item in words))
            replies = await client.wait(10)
            assert replies == [OK, OK, OK, OK, bulk(b"2"), NIL, b":1\r\n", OK, NIL, OK]
            assert await other.call(b"GET", b"a") == bulk(b"3")

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"]
)
def test_slow_reader_on_a_real_socket_gets_every_byte_in_order(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    """Small replies are written straight to the socket; large ones, and those that do not fit in its buffer,
    go through the transport. None may overtake another."""

    async def scenario() -> None:
        rng, model = random.Random(7), ReplyModel()
        async with running() as world:
            conversations: list[tuple[bytes, bytes]] = []
            for number in range(4):
                words = [
                    on_own_keys(
                        rng.choice(
                            (
                                (b"GET", b"a"),
                                (b"GET", b"b"),
                                (b"ECHO", rng.randbytes(rng.randrange(50))),
                                (b"SET", b"a", rng.randbytes(rng.choice((10, 1000, 60_000)))),
                                (b"SET", b"b", rng.randbytes(10)),
                                (b"MGET", b"a", b"b"),
                            )
                        ),
                        number,
                    )
                    for _ in range(150)
                ]
                expected = b"".join(map(model.expect, words))
                conversations.append((b"".join(command(*item) for item in words), expected))
            received = await asyncio.gather(
                *(
                    converse(world, data, len(expected), seed)
                    for seed, (data, expected) in enumerate(conversations)
                )
            )
            for (_, expected), data in zip(conversations, received, strict=True):
                assert data == expected

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())


# Suppressed replies, and closing connections.


@pytest.mark.parametrize("switch", [b"OFF", b"SKIP"])
def test_subscribers_get_messages_while_replies_are_off(switch: bytes) -> None:
    """Confirmations are sent too, because they are messages. Errors and all other replies are not."""

    async def scenario() -> None:
        async with running() as world:
            client, publisher = world.connect(), world.connect()
            client.send(command(b"CLIENT", b"REPLY", switch) + command(b"SUBSCRIBE", b"a"))
            subscribed = array([bulk(b"subscribe"), bulk(b"a"), b":1\r\n"])
            assert await client.wait(1) == [subscribed]
            assert await publisher.call(b"PUBLISH", b"a", b"x") == b":1\r\n"
            if switch == b"OFF":
                client.send(command(b"PING") + command(b"SUBSCRIBE") + command(b"UNSUBSCRIBE", b"a"))
                ended = array([bulk(b"unsubscribe"), bulk(b"a"), b":0\r\n"])
                message = array([bulk(b"message"), bulk(b"a"), bulk(b"x")])
                assert await client.wait(3) == [subscribed, message, ended]

    asyncio.run(scenario())


def test_client_reply_off_and_skip_silence_errors_too() -> None:
    """A client that expects silence would mistake a stray reply for that of its next command."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            words = [
                (b"CLIENT", b"REPLY", b"SKIP"),
                (b"NONSENSE",),
                (b"ECHO", b"1"),
                (b"CLIENT", b"REPLY", b"SKIP"),
                (b"CLIENT", b"REPLY", b"SKIP"),
                (b"SET", b"k", b"skipped"),
                (b"GET", b"k"),
                (b"CLIENT", b"REPLY", b"OFF"),
                (b"GET", b"k"),
                (b"GET",),
                (b"SET", b"k", b"off"),
                (b"MULTI",),
                (b"SET", b"k", b"both"),
                (b"EXEC",),
                (b"CLIENT", b"REPLY", b"ON"),
                (b"GET", b"k"),
            ]
            client.send(b"".join(command(*item) for item in words))
            await world.settle()
            assert client.replies() == [bulk(b"1"), bulk(b"skipped"), OK, bulk(b"both")]

    asyncio.run(scenario())


def test_skip_before_exec_silences_exec_as_a_whole() -> None:
    """A skip applies to one whole reply; half an array would corrupt the stream."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            for words in ((b"MULTI",), (b"ECHO", b"a"), (b"ECHO", b"b")):
                await client.call(*words)
            client.connection.session.reply_mode = "skip"
            client.send(command(b"EXEC") + command(b"ECHO", b"after"))
            assert (await client.wait(4))[3:] == [bulk(b"after")]

    asyncio.run(scenario())


def test_quit_drops_what_comes_after_it() -> None:
    """QUIT replies and closes; no later command runs."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            client.send(
                command(b"SET", b"a", b"1")
                + command(b"QUIT")
                + command(b"SET", b"a", b"2")
                + command(b"ECHO", b"x")
            )
            await world.settle()
            assert client.replies() == [OK, OK]
            assert client.closed
            assert await world.connect().call(b"GET", b"a") == bulk(b"1")

    asyncio.run(scenario())


@pytest.mark.parametrize("sync", ["always", "interval"])
def test_half_closed_client_gets_every_reply(sync: str) -> None:
    """`printf ... | nc` ends its input at once and keeps reading; so does a client that closes gracefully."""

    async def scenario() -> None:
        async with running(configuration(storage={"sync": sync})) as world:
            client = world.connect()
            client.send(
                b"".join(
                    command(b"SET", b"k%d" % number, b"v")
                    + command(b"STRLEN", b"k%d" % number)
                    + command(b"GET", b"k%d" % number)
                    for number in range(200)
                )
            )
            client.shut_writing()
            replies = await client.wait(600)
            assert replies == [OK, b":1\r\n", bulk(b"v")] * 200
            await world.settle()
            assert client.closed

    asyncio.run(scenario())


@pytest.mark.parametrize("sync", ["always", "interval"])
def test_commands_before_a_protocol_error_are_answered(sync: str) -> None:
    """The error is the last reply, and then the connection closes."""

    async def scenario() -> None:
        async with running(configuration(storage={"sync": sync})) as world:
            client = world.connect()
            client.send(
                command(b"SET", b"a", b"1")
                + command(b"ECHO", b"x")
                + command(b"GET", b"a")
                + b"*1\r\n!bad\r\n"
                + command(b"SET", b"a", b"2")
            )
            await world.settle()
            replies = client.replies()
            assert replies[:3] == [OK, bulk(b"x"), bulk(b"1")]
            assert replies[3:] == [b"-ERR Protocol error: expected '$', got '!'\r\n"]
            assert client.closed
            assert await world.connect().call(b"GET", b"a") == bulk(b"1")

    asyncio.run(scenario())


# Big values and clients that do not read.


def test_reads_of_one_big_value_do_not_multiply_it_in_memory() -> None:
    """One SET of a megabyte and 2000 GETs of it arrive in one turn: 2 GB of replies. For a client that does
    not read, the node buffers only a few batches, and the client gets everything once it reads."""

    async def scenario() -> None:
        async with running() as world:
            client, other = world.connect(), world.connect()
            value = random.Random(5).randbytes(MIB)
            client.transport.taking = False
            client.send(
                command(b"SET", b"big", value) + command(b"GET", b"big") * 2000 + command(b"ECHO", b"x")
            )
            await world.settle()
            assert client.transport.unsent_max < 40 * MIB
            assert await other.call(b"ECHO", b"fine") == bulk(b"fine")
            taken = bytearray()
            for _ in range(10_000):
                client.transport.take()
                taken += client.transport.received[:64]
                received_now = len(client.transport.received)
                client.transport.received.clear()
                if received_now and client.transport.unsent_max >= 40 * MIB:
                    raise AssertionError("more is held than a batch")
                await asyncio.sleep(0)
                received_bytes[0] += received_now
            assert received_bytes[0] == len(OK) + 2000 * len(bulk(value)) + len(bulk(b"x"))

    received_bytes = [0]
    asyncio.run(scenario())


def test_client_that_stops_reading_keeps_its_order() -> None:
    """Operations left over from a truncated batch run later as commands: before the client's later input, and
    seeing the values at their position in the pipeline."""

    async def scenario() -> None:
        config = configuration(resp={"output_bytes_max": 256 * MIB, "output_soft_bytes_max": 256 * MIB})
        async with running(config) as world:
            client, writer = world.connect(), world.connect()
            big = bytes(4 * MIB)
            for number in range(8):
                assert await writer.call(b"SET", b"big%d" % number, big) == OK
            client.transport.taking = False
            client.send(
                b"".join(command(b"GET", b"big%d" % number) for number in range(8))
                + command(b"SET", b"k", b"1")
                + command(b"GET", b"k")
                + command(b"SET", b"k", b"2")
                + command(b"APPEND", b"k", b"3")
                + command(b"GET", b"k")
                + b"*1\r\n!bad\r\n"
            )
            await world.settle()
            assert await writer.call(b"GET", b"k") == NIL
            assert client.connection.pending
            assert client.connection.blocked
            client.transport.taking = True
            client.transport.take()
            replies = await client.wait(14)
            assert [len(reply) for reply in replies[:8]] == [len(bulk(big))] * 8
            assert replies[8:13] == [OK, bulk(b"1"), OK, b":2\r\n", bulk(b"23")]
            assert replies[13].startswith(b"-ERR Protocol error")
            await world.settle()
            assert client.closed

    asyncio.run(scenario())


def test_mget_that_repeats_a_large_key_is_refused_before_its_reply_is_built() -> None:
    """Each key costs 40 bytes in the request, but can cost a megabyte in the reply."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            assert await client.call(b"SET", b"big", bytes(MIB)) == OK
            assert len(await client.call(b"MGET", *[b"big"] * 17)) > 17 * MIB
            assert is_error(await client.call(b"MGET", *[b"big"] * 99), b"LIMIT")

    asyncio.run(scenario())


@pytest.mark.parametrize("is_one_step", [True, False])
def test_exec_stops_running_when_its_replies_are_too_long(is_one_step: bool) -> None:
    """EXEC replies with one array, which is in memory as a whole. An atomic EXEC is refused entirely; in any
    other EXEC each remaining command is refused."""

    async def scenario() -> None:
        config = configuration(resp={"output_bytes_max": 20 * MIB, "output_soft_bytes_max": 20 * MIB})
        async with running(config) as world:
            client = world.connect()
            await client.call(b"SET", b"big", bytes(MIB))
            client.send(
                command(b"MULTI")
                + command(b"GET", b"big") * 100
                + command(b"SET", b"k", b"1")
                + command(b"PING" if is_one_step else b"DBSIZE")
                + command(b"EXEC")
            )
            reply = (await client.wait(105))[-1]
            if is_one_step:
                assert reply.startswith(b"-LIMIT the replies of this transaction exceed the output limit")
                assert reply.endswith(b"; nothing was done\r\n")
            else:
                assert 20 * MIB < len(reply) < 22 * MIB
                assert reply.count(b"-LIMIT not run") == 82
            assert await client.call(b"GET", b"k") == NIL

    asyncio.run(scenario())


@pytest.mark.parametrize("batched", [True, False])
def test_short_commands_that_create_large_values_are_not_committed_together(batched: bool) -> None:
    """A few bytes of SETRANGE create a value of 16 MiB, and thousands of them fit into one EXEC or one turn,
    so all these values would be in memory at once. An MGET that repeats such a new key is refused, just as if
    the value had been stored before."""

    async def scenario() -> None:
        async with running() as world:
            sizes: list[int] = []
            store = world.node.store.commit_batch

            def measured(batch: Any, records: Sequence[Record]) -> int:
                sizes.append(sum(len(record.encoded) for record in records))
                return store(batch, records)

            world.node.store.commit_batch = measured  # type: ignore[method-assign]
            grow = [
                command(b"SETRANGE", b"k%d" % (number % 20), b"%d" % (3 * MIB), b"x") for number in range(40)
            ]
            grown = b":%d\r\n" % (3 * MIB + 1)
            if batched:
                client = world.connect()
                repeated_mget = command(b"MGET", *[b"k0"] * 100)
                edits = command(b"APPEND", b"k1", b"y") + command(b"STRLEN", b"k1")
                client.send(
                    command(b"MULTI")
                    + repeated_mget
                    + b"".join(grow)
                    + repeated_mget
                    + edits
                    + command(b"EXEC")
                )
                reply = (await client.wait(46))[-1]
                length = b":%d\r\n" % (3 * MIB + 2)
                head, _, tail = reply.partition(b"-LIMIT the keys of this request hold more than ")
                assert head == b"*44\r\n" + b"".join([array([NIL] * 100), *[grown] * 40])
                assert tail.partition(b"\r\n")[2] == length * 2
            else:
                clients = [world.connect() for _ in grow]
                for client, words in zip(clients, grow, strict=True):
                    client.send(words)
                assert [await client.wait(1) for client in clients] == [[grown]] * 40
            assert max(sizes) < 13 * MIB

    asyncio.run(scenario())


def test_queue_of_multi_is_limited() -> None:
    """The queue of MULTI is held until EXEC, so it needs a limit."""

    async def scenario() -> None:
        config = configuration(
            resp={"request_bytes_max": 2 * MIB, "bulk_bytes_max": MIB, "batch_bytes_max": MIB},
            limits={"value_bytes_max": MIB},
        )
        async with running(config) as world:
            client = world.connect()
            assert await client.call(b"MULTI") == OK
            for _ in range(3):
                assert await client.call(b"SET", b"k", bytes(600_000)) == b"+QUEUED\r\n"
            assert is_error(await client.call(b"SET", b"k", bytes(600_000)), b"LIMIT")
            assert is_error(await client.call(b"EXEC"), b"EXECABORT")
            assert await client.call(b"MULTI") == OK
            assert await client.call(b"SET", b"k", bytes(600_000)) == b"+QUEUED\r\n"
            assert await client.call(b"EXEC") == array([OK])

    asyncio.run(scenario())


def test_value_above_the_limit_is_refused_in_a_batch_as_in_a_command() -> None:
    """The batch path must not accept what every other path refuses."""

    async def scenario() -> None:
        async with running(configuration(limits={"value_bytes_max": 1000})) as world:
            client = world.connect()
            client.send(
                command(b"SET", b"a", bytes(1000))
                + command(b"SET", b"b", bytes(1001))
                + command(b"GET", b"b")
                + command(b"SET", b"c", b"x")
                + command(b"STRLEN", b"a")
                + command(b"GET", b"c")
            )
            replies = await client.wait(6)
            assert is_error(replies[1], b"LIMIT")
            assert [replies[0], *replies[2:]] == [OK, NIL, OK, b":1000\r\n", bulk(b"x")]

    asyncio.run(scenario())


def test_client_is_not_read_from_faster_than_it_is_served() -> None:
    """A client that sends more per turn than a turn executes would fill the parser's buffer."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            sent = taken = 0
            for _ in range(20):
                if client.transport.reading:
                    client.send(command(b"ECHO", b"x") * 5000)
                    sent += 5000
                await asyncio.sleep(0)
                assert client.connection.buffer.buffered() < 256 * 1024
                taken = len(client.replies())
            assert sent > taken > 5000
            assert await client.wait(sent) == [bulk(b"x")] * sent

    asyncio.run(scenario())


# A full disk.


def test_full_disk_refuses_each_write_and_still_serves_reads() -> None:
    """In one pipeline each SET is refused, and each GET returns the stored value, not the refused one."""

    async def scenario() -> None:
        files = SimFiles(capacity_bytes=8 * MIB)
        async with running(files=files) as world:
            client = world.connect()
            await client.call(b"SET", b"k", b"old")
            capacity = files.capacity_bytes
            files.capacity_bytes = capacity - files.unused_bytes()
            client.send(
                command(b"GET", b"k")
                + command(b"SET", b"k", bytes(MIB))
                + command(b"GET", b"k")
                + command(b"SET", b"n", bytes(MIB))
                + command(b"GET", b"n")
                + command(b"STRLEN", b"k")
                + command(b"GETSET", b"k", bytes(MIB))
                + command(b"GET", b"k")
                + command(b"FLUSHDB")
                + command(b"GET", b"k")
            )
            replies = (await client.wait(11))[1:]
            for index in (1, 3, 6, 8):
                assert is_error(replies[index], b"OOM"), replies[index]
            old = bulk(b"old")
            assert [replies[index] for index in (0, 2, 4, 5, 7, 9)] == [old, old, NIL, b":3\r\n", old, old]
            # Repeat the check in a bucket that does not exist yet.
            other = world.connect()
            other.send(
                command(b"SELECT", b"7")
                + command(b"SET", b"k", b"x")
                + command(b"GET", b"k")
                + command(b"ECHO", b"x")
            )
            replies = await other.wait(4)
            assert is_error(replies[1], b"OOM"), replies
            assert replies[2:] == [NIL, bulk(b"x")]
            files.capacity_bytes = capacity
            client.send(command(b"SET", b"k", b"new") + command(b"GET", b"k"))
            assert (await client.wait(13))[11:] == [OK, bulk(b"new")]
            assert await other.call(b"SET", b"k", b"x") == OK

    asyncio.run(scenario())


def test_keys_can_be_deleted_on_a_full_disk() -> None:
    """DEL and similar commands lack the flag "denyoom": otherwise only FLUSHDB could free space."""

    async def scenario() -> None:
        async with running(files=SimFiles(capacity_bytes=8 * MIB)) as world:
            client = world.connect()
            count = 0
            for size in (10_000, 100, 0):
                while await client.call(b"SET", b"k%d" % count, bytes(size)) == OK:
                    count += 1
            assert count > 100
            assert await client.call(b"DEL", b"k0") == b":1\r\n"
            assert await client.call(b"GETDEL", b"k1") == bulk(bytes(10_000))
            assert await client.call(b"UNLINK", b"k2", b"k3") == b":2\r\n"
            assert is_error(await client.call(b"SET", b"k4", b"x"), b"OOM")
            # A DEL is not refused along with a write in the same turn, either.
            other = world.connect()
            for number, words in enumerate(([b"APPEND", b"k5"], [b"SET", b"k5"], [b"SETRANGE", b"k5", b"0"])):
                other.send(command(*words, bytes(MIB // 2)))
                client.send(command(b"DEL", b"k%d" % (6 + number)))
                assert is_error((await other.wait(number + 1))[-1], b"OOM")
                await world.settle()
                assert client.replies()[-1] == b":1\r\n"

    asyncio.run(scenario())


def test_commands_of_one_turn_do_not_see_a_refused_write() -> None:
    """Commands of a turn share records. If those cannot be stored, reads are rerun, and a client with replies
    off still gets none."""

    async def scenario() -> None:
        files = SimFiles(capacity_bytes=8 * MIB)
        async with running(files=files) as world:
            clients = [world.connect() for _ in range(4)]
            await clients[0].call(b"SET", b"k", b"old")
            clients[3].send(command(b"CLIENT", b"REPLY", b"OFF"))
            await world.settle()
            files.capacity_bytes -= files.unused_bytes()
            clients[0].send(command(b"SETRANGE", b"k", b"0", bytes(MIB)))
            clients[1].send(command(b"GETRANGE", b"k", b"0", b"-1"))
            clients[2].send(command(b"SET", b"k", b"x", b"NX"))
            clients[3].send(command(b"APPEND", b"k", b"more"))
            await world.settle()
            assert is_error(clients[0].replies()[-1], b"OOM")
            assert clients[1].replies() == [bulk(b"old")]
            assert clients[2].replies() == [NIL]
            assert clients[3].replies() == []

    asyncio.run(scenario())


def test_client_waiting_for_a_reply_is_not_idle() -> None:
    """A slow disk or quorum is not client inactivity: closing would lose the commands pipelined after it."""

    async def scenario() -> None:
        worker, clock = HandWorker(by_hand=True), HandClock(EPOCH_MS)
        config = configuration(storage={"sync": "always"}, resp={"idle_timeout_ms": 1000})
        async with running(config, worker=worker, clock=clock) as world:
            waiting, idle = world.connect(), world.connect()
            await idle.call(b"PING")
            waiting.send(command(b"SET", b"a", b"1"))
            await world.settle()
            for _ in range(3):
                clock.now_ms += 900
                world.server._tick()
            worker.run()
            await world.settle()
            waiting.send(command(b"ECHO", b"x"))
            assert await waiting.wait(2) == [OK, bulk(b"x")]
            assert len(world.server.sessions()) == 1

    asyncio.run(scenario())


# Durability.


def test_nothing_is_acknowledged_before_its_sync() -> None:
    """With ``always``, a reply is sent after an fsync that began after the write. The client's later commands
    run after that, so it cannot see more than was acknowledged."""

    async def scenario() -> None:
        worker = HandWorker(by_hand=True)
        async with running(configuration(storage={"sync": "always"}), worker=worker) as world:
            first, second = world.connect(), world.connect()
            first.send(command(b"GET", b"a") + command(b"SET", b"a", b"1"))
            await world.settle()
            first.send(
                command(b"GET", b"a") + command(b"SETRANGE", b"a", b"1", b"2") + command(b"ECHO", b"x")
            )
            await world.settle()
            assert first.replies() == []
            # The first write's fsync has finished, but is not yet reported, when another client writes.
            done = worker.work()
            second.send(command(b"SET", b"b", b"1"))
            await world.settle()
            # Only writes are delayed.
            assert await world.connect().call(b"GET", b"a") == bulk(b"1")
            assert second.replies() == []
            done()
            await world.settle()
            # GET and SET were one run; the SETRANGE waits for the next sync, and the ECHO for it.
            assert first.replies() == [NIL, OK, bulk(b"1")]
            assert second.replies() == []
            while worker.waiting:
                worker.run()
                await world.settle()
            assert first.replies() == [NIL, OK, bulk(b"1"), b":2\r\n", bulk(b"x")]
            assert second.replies() == [OK]

    asyncio.run(scenario())


def test_failed_sync_gives_writers_an_unknown_outcome_and_does_not_affect_reads() -> None:
    """Waiting writers get "may have been applied", later writes are refused, and reads continue."""

    async def scenario() -> None:
        worker, files = HandWorker(by_hand=True), SimFiles()
        async with running(configuration(storage={"sync": "always"}), worker=worker, files=files) as world:
            client, other = world.connect(), world.connect()
            client.send(command(b"SET", b"a", b"1"))
            await world.settle()
            worker.run()
            await world.settle()
            files.inject(Fault("sync", errno.EIO, times=1))
            client.send(command(b"SET", b"a", b"2") + command(b"GET", b"a") + command(b"SET", b"b", b"2"))
            await world.settle()
            client.send(command(b"GET", b"a") + command(b"ECHO", b"x"))
            client.send(command(b"APPEND", b"a", b"3"))
            await world.settle()
            assert client.replies() == [OK]
            worker.run()
            await world.settle()
            replies = client.replies()
            for index in (1, 3):
                assert is_error(replies[index], b"STORAGE")
                assert b"may have been applied" in replies[index]
            assert [replies[2], *replies[4:6]] == [bulk(b"2"), bulk(b"2"), bulk(b"x")]
            assert is_error(replies[6], b"STORAGE")
            other.send(
                command(b"SET", b"c", b"1")
                + command(b"GET", b"c")
                + command(b"GET", b"b")
                + command(b"DEL", b"b")
                + command(b"EXISTS", b"b")
                + command(b"FLUSHDB")
            )
            replies = await other.wait(6)
            assert [is_error(replies[index], b"STORAGE") for index in (0, 3, 5)] == [True] * 3
            assert [replies[1], replies[2], replies[4]] == [NIL, bulk(b"2"), b":1\r\n"]

    asyncio.run(scenario())


def test_operations_in_flight_are_limited_per_connection() -> None:
    """Operations that wait for the disk count against the connection. At the limit none of its further
    commands run, while other clients continue."""

    async def scenario() -> None:
        worker = HandWorker(by_hand=True)
        config = configuration(storage={"sync": "always"}, resp={"pipeline_operations_max": 10})
        async with running(config, worker=worker) as world:
            client, other = world.connect(), world.connect()
            client.send(b"".join(command(b"SET", b"k%d" % number, b"v") for number in range(100)))
            await world.settle()
            assert await other.call(b"GET", b"k9") == bulk(b"v")
            assert await other.call(b"GET", b"k10") == NIL
            while len(client.replies()) < 100:
                worker.run()
                await world.settle()
            assert client.replies() == [OK] * 100

    asyncio.run(scenario())


def test_replies_in_flight_are_limited_in_bytes() -> None:
    """One SET waits for the disk; the 200 MB of reads behind it stay queued."""

    async def scenario() -> None:
        worker = HandWorker(by_hand=True)
        async with running(configuration(storage={"sync": "always"}), worker=worker) as world:
            client, value = world.connect(), random.Random(6).randbytes(MIB)
            client.send(command(b"SET", b"big", value))
            await world.settle()
            worker.run()
            await world.settle()
            client.send(command(b"SET", b"k", b"v") + command(b"GET", b"big") * 200 + command(b"ECHO", b"x"))
            await world.settle()
            assert len(client.replies()) == 1
            while worker.waiting:
                worker.run()
                await world.settle()
            replies = await client.wait(203)
            assert replies[1] == OK
            assert replies[2:202] == [bulk(value)] * 200
            assert replies[202] == bulk(b"x")
            assert client.transport.unsent_max <= READ_BYTES_MAX + MIB, "the replies of one batch"

    asyncio.run(scenario())


def test_unsent_replies_beyond_the_hard_limit_cut_the_client_off() -> None:
    """A client that reads nothing costs the node at most the replies of one more command."""

    async def scenario() -> None:
        config = configuration(
            resp={"output_bytes_max": 300_000, "output_soft_bytes_max": 300_000},
            limits={"value_bytes_max": 70_000},
        )
        async with running(config) as world:
            client, other = world.connect(), world.connect()
            await other.call(b"SET", b"big", bytes(70_000))
            client.transport.taking = False
            # DBSIZE makes the EXEC non-atomic; an atomic one would be refused for the size of its replies.
            client.send(
                command(b"MULTI") + command(b"DBSIZE") + command(b"GET", b"big") * 5 + command(b"EXEC")
            )
            await world.settle()
            assert client.transport.aborted
            assert client.closed
            # A client that reads can get as much in one pipeline.
            other.send(command(b"GET", b"big") * 100)
            assert await other.wait(101) == [OK, *[bulk(bytes(70_000))] * 100]

    asyncio.run(scenario())


# Records that cannot be read, and actors.


def corrupt_record(world: World, files: SimFiles, key: bytes) -> None:
    """Flip a bit of a key's record on the simulated disk."""
    name = digest.address_name(b"0", key)
    stored = world.node.engine.get(digest_of_name(world.node.buckets.get(b"0"), name))
    assert stored is not None
    for path in files.paths():
        if (at := files.content(path).find(stored)) >= 0:
            files.flip(path, at + len(stored) - 1)
            return
    raise AssertionError("the record is nowhere")


def test_unreadable_record_is_an_error_until_it_is_written_blindly() -> None:
    """-CORRUPT is not nil. A blind SET replaces the record under a new actor id, because timestamps that the
    old actor issued for this key may be lost."""

    async def scenario() -> None:
        files = SimFiles()
        async with running(files=files) as world:
            client, store = world.connect(), world.node.store
            await client.call(b"SET", b"k", b"first")
            await client.call(b"SET", b"other", b"x")
            actor = store.actor
            corrupt_record(world, files, b"k")
            client.send(
                command(b"GET", b"k")
                + command(b"GET", b"other")
                + command(b"APPEND", b"k", b"x")
                + command(b"MGET", b"other", b"k")
                + command(b"GET", b"k")
            )
            replies = await client.wait(7)
            assert replies[3] == bulk(b"x")
            assert [is_error(replies[index], b"CORRUPT") for index in (2, 4, 5, 6)] == [True] * 4
            assert store.actor != actor
            client.send(
                command(b"SET", b"k", b"second") + command(b"GET", b"k") + command(b"SET", b"k", b"3")
            )
            assert (await client.wait(10))[7:] == [OK, bulk(b"second"), OK]
            entries = world.record(b"k").context()
            assert [entry[0] for entry in entries] == [store.actor]

    asyncio.run(scenario())


def test_key_stays_writable_over_70_restarts() -> None:
    """Each start has a new actor id, and a version set accepts at most 64 actors from clients."""
    files, clock = SimFiles(), HandClock(EPOCH_MS)

    async def run_node_once(number: int) -> None:
        async with running(files=files, clock=clock, seed=number) as world:
            client = world.connect()
            word = b"%d" % number
            client.send(
                command(b"GET", b"plain")
                + command(b"SET", b"plain", word)
                + command(b"GET", b"plain")
                + command(b"SET", b"plain", word + b"+")
                + command(b"GETSET", b"read", word)
            )
            replies = await client.wait(5)
            before = bulk(b"%d+" % (number - 1)) if number else NIL
            assert replies[:4] == [before, OK, bulk(word), OK], number
            assert replies[4] == (bulk(b"%d" % (number - 1)) if number else NIL), number
            assert len(world.record(b"plain").context()) <= versions.ENTRIES_MAX
            assert len(world.record(b"read").context()) == 1
        clock.now_ms += 10

    for number in range(70):
        asyncio.run(run_node_once(number))


def test_siblings_of_64_runs_can_be_replaced_with_their_context() -> None:
    """The error's advice must work: read all siblings, and write with that context."""
    files, clock = SimFiles(), HandClock(EPOCH_MS)
    contexts: list[bytes] = []

    async def run_node_once(number: int) -> None:
        async with running(files=files, clock=clock, seed=number) as world:
            client = world.connect()
            reply = await client.call(b"SADIK.PUT", b"k", b"", b"%d" % number)
            assert reply.startswith(b"-LIMIT") == (number == 64)
            if number == 64:
                record = world.record(b"k")
                contexts.append(world.node.contexts.encode(record))
                assert len(record.siblings()) == 64
                reply = await client.call(b"SADIK.PUT", b"k", contexts[0], b"one")
                assert reply.startswith(b"$")
                assert await client.call(b"GET", b"k") == bulk(b"one")
                assert len(world.record(b"k").context()) == 1
        clock.now_ms += 10

    for number in range(65):
        asyncio.run(run_node_once(number))


def test_writes_after_a_flush_are_visible_although_the_clock_went_back() -> None:
    """FLUSHDB hides values below a timestamp: a restart with an earlier wall clock must not write below
    it."""
    files, clock = SimFiles(), HandClock(EPOCH_MS)

    async def flush() -> None:
        async with running(files=files, clock=clock) as world:
            client = world.connect()
            await client.call(b"SET", b"k", b"1")
            assert await client.call(b"FLUSHDB") == OK

    async def write() -> None:
        async with running(files=files, clock=clock, seed=2) as world:
            client = world.connect()
            for key, words in ((b"a", (b"SET", b"a", b"2")), (b"b", (b"APPEND", b"b", b"2"))):
                assert not is_error(await client.call(*words), b"CLOCK")
                assert await client.call(b"GET", key) == bulk(b"2")
            assert await client.call(b"GET", b"k") == NIL

    asyncio.run(flush())
    clock.now_ms -= 300
    asyncio.run(write())


def test_pipelined_commands_share_a_group_and_keep_their_order() -> None:
    """Each command sees the effects of earlier ones, whatever their replies and whatever comes between
    them."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            words = [
                (b"INCR n", b":1"),
                (b"INCR n", b":2"),
                (b"INCRBY n x", b"-ERR value is not an integer or out of range"),
                (b"INCR n", b":3"),
                (b"GET n", b"$1\r\n3"),
                (b"APPEND n 5", b":2"),
                (b"STRLEN n", b":2"),
                (b"INCR n", b":36"),
                (b"ECHO x", b"$1\r\nx"),
                (b"INCR", b"-ERR wrong number of arguments for 'incr' command"),
                (b"INCR n", b":37"),
                (b"SELECT 1", b"+OK"),
                (b"INCR n", b":1"),
                (b"INCR n", b":2"),
                (b"MULTI", b"+OK"),
                (b"INCR n", b"+QUEUED"),
                (b"EXEC", b"*1\r\n:3"),
                (b"INCR n", b":4"),
            ]
            client.send(b"".join(command(*line.split()) for line, _ in words))
            assert await client.wait(len(words)) == [reply + b"\r\n" for _, reply in words]

    asyncio.run(scenario())


def test_broken_input_behind_a_run_is_reported_after_its_replies() -> None:
    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            client.send(command(b"INCR", b"n") * 3 + b"*1\r\n!broken\r\n")
            replies = await client.wait(4)
            assert replies[:3] == [b":1\r\n", b":2\r\n", b":3\r\n"]
            assert replies[3].startswith(b"-ERR Protocol error")

    asyncio.run(scenario())


def test_large_replies_end_a_run() -> None:
    """Later commands run once the client has read the pending output; none is lost or repeated."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            value = random.Random(6).randbytes(MIB)
            parts = [(b"%d" % number, value[number:]) for number in range(60)]
            client.send(
                command(b"SET", b"big", value),
                *(command(b"GETRANGE", b"big", first, b"-1") for first, _ in parts),
                command(b"ECHO", b"x"),
            )
            replies = await client.wait(len(parts) + 2)
            assert replies == [OK, *(bulk(part) for _, part in parts), bulk(b"x")]
            assert client.transport.unsent_max < 20 * MIB

    asyncio.run(scenario())
