"""Edge cases of the RESP server: advertised addresses, long commands, idle clients."""

from __future__ import annotations

import asyncio
import time

from sadik.sim.runtime.outside import EPOCH_MS
from tests.api.held_answers import HeldWorld
from tests.api.resp_harness import Harness
from tests.api.resp_node import OK, HandWorker, bulk, command, configuration, running
from tests.clocks import HandClock
from tests.commands.messages import full_disk

MIB = 1 << 20


def test_a_large_exec_is_stored_in_batches() -> None:
    """A redis-py pipeline is a MULTI by default. Unbatched, each SET of a bulk load after the first batch
    would wait for its own fsync or replication."""

    async def scenario() -> None:
        config = configuration(storage={"sync": "always"}, resp={"batch_bytes_max": 128 << 10})
        async with running(config) as plain:
            world = HeldWorld(plain)
            client = world.connect()
            sets = b"".join(command(b"SET", b"k%d" % number, bytes(1024)) for number in range(1000))
            client.send(command(b"MULTI") + sets + command(b"EXEC"))
            assert (await client.wait(1002))[-1] == b"*1000\r\n" + OK * 1000
            assert world.commits < 20

    asyncio.run(scenario())


def test_a_long_exec_lets_others_have_their_turn() -> None:
    """DBSIZE keeps the EXEC from running as one step. On a single node none of its commands ever waits."""

    async def scenario() -> None:
        async with running() as world:
            client, other = world.connect(), world.connect()
            sets = b"".join(command(b"SET", b"k%d" % number, b"v") for number in range(5000))
            client.send(command(b"MULTI") + sets + command(b"DBSIZE"))
            await client.wait(5002)
            client.send(command(b"EXEC"))
            await asyncio.sleep(0)
            other.send(command(b"PING"))
            assert await other.wait(1) == [b"+PONG\r\n"]
            assert len(client.replies()) == 5002
            assert (await client.wait(5003))[-1] == b"*5001\r\n" + OK * 5000 + b":5000\r\n"

    asyncio.run(scenario())


def test_reader_does_not_wait_for_the_fsync_of_another_client() -> None:
    """One client's SETRANGE fills the commit of a turn; a reader in the same turn has nothing to wait for."""

    async def scenario() -> None:
        worker = HandWorker(by_hand=True)
        async with running(configuration(storage={"sync": "always"}), worker=worker) as world:
            writer, reader = world.connect(), world.connect()
            writer.send(command(b"SETRANGE", b"long", b"%d" % (9 * MIB), b"x"))
            reader.send(command(b"STRLEN", b"other"))
            await world.settle()
            assert (writer.replies(), reader.replies()) == ([], [b":0\r\n"])

    asyncio.run(scenario())


def test_client_that_is_still_reading_a_reply_is_not_idle() -> None:
    """Closing a slow link as idle would lose the commands that the client pipelined after the read."""

    async def scenario() -> None:
        clock = HandClock(EPOCH_MS)
        async with running(configuration(resp={"idle_timeout_ms": 3000}), clock=clock) as world:
            client, value = world.connect(), bytes(4 * MIB)
            assert await client.call(b"SET", b"long", value) == OK
            transport = client.transport
            transport.taking = False
            client.send(command(b"GETRANGE", b"long", b"0", b"-1") + command(b"APPEND", b"log", b"x"))
            await world.settle()
            for _ in range(7):
                transport.received += transport.unsent[: MIB // 2]
                del transport.unsent[: MIB // 2]
                clock.now_ms += 1000
                world.server._tick()
            transport.taking = True
            transport.take()
            assert (await client.wait(3))[1:] == [bulk(value), b":1\r\n"]

    asyncio.run(scenario())


def test_long_option_name_does_not_block_the_event_loop(sadik: Harness) -> None:
    """Bytes 0x80 to 0x9F take longest: 60 MiB of them stopped the node for four seconds."""
    started_s = time.process_time()
    sadik("SADIK.GET", "k", b"\x80" * (16 * MIB), 1)
    assert time.process_time() - started_s < 0.3


def test_reset_consumes_client_reply_skip() -> None:
    """RESET then gets no reply, as in Redis: a client would mistake it for the reply to the next command."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            client.send(command(b"CLIENT", b"REPLY", b"SKIP") + command(b"RESET") + command(b"ECHO", b"x"))
            assert await client.wait(1) == [bulk(b"x")]

    asyncio.run(scenario())


def test_replies_of_rerun_commands_count_once_against_the_output_limit() -> None:
    """A refused write is rerun along with the commands that saw it; their earlier replies are dropped."""

    async def scenario() -> None:
        limits = {"output_bytes_max": 64 << 10, "output_soft_bytes_max": 64 << 10}
        async with running(configuration(resp=limits)) as world:
            client, value = world.connect(), bytes(20_000)
            assert await client.call(b"SET", b"k", value) == OK
            world.node.store.commit_batch = full_disk
            client.send(command(b"SETRANGE", b"k", b"0", b"x") + command(b"GETEX", b"k") * 3)
            assert (await client.wait(5))[1:] == [b"-OOM the disk is full\r\n", *[bulk(value)] * 3]
            queued = command(b"APPEND", b"k", b"x") + command(b"GET", b"k") * 3
            client.send(command(b"MULTI") + queued + command(b"EXEC"))
            assert (await client.wait(11))[-1] == b"-OOM the disk is full\r\n"

    asyncio.run(scenario())


def test_keys_reply_is_streamed_however_large_it_is() -> None:
    """A client that reads gets a reply beyond all output limits; one that does not read is cut off as usual.
    Inside EXEC the reply is not streamed."""

    async def scenario() -> None:
        limits = {"output_bytes_max": 1 << 20, "output_soft_bytes_max": 256 << 10, "output_soft_ms": 200}
        async with running(configuration(resp=limits)) as world:
            client, other = world.connect(), world.connect()
            keys = [b"%04d" % number + bytes(1000) for number in range(4000)]
            for first in range(0, len(keys), 500):
                pairs = [part for key in keys[first : first + 500] for part in (key, b"")]
                assert await client.call(b"MSET", *pairs) == OK
            reply = await client.call(b"KEYS", b"*")
            assert reply.startswith(b"*4000\r\n")
            assert sorted(reply[len(b"*4000\r\n") :].split(b"\r\n")[1::2]) == keys
            assert await client.call(b"KEYS", b"000[12]*") == await other.call(b"KEYS", b"000[12]*")
            client.send(command(b"MULTI") + command(b"KEYS", b"000*") + command(b"EXEC"))
            assert (await client.wait(13))[-1].startswith(b"*1\r\n*10\r\n$1004\r\n")
            other.transport.taking = False
            other.send(command(b"KEYS", b"*"))
            for _ in range(1000):
                if other.transport.aborted:
                    break
                await asyncio.sleep(0.01)
            assert other.transport.aborted
            assert other.transport.unsent_max < 2 << 20

    asyncio.run(scenario())
