"""A group reads and commits with the quorums of its commands, and tells each command its outcome."""

from __future__ import annotations

from sadik.api.resp.commands.call import DEFAULT
from sadik.errors import QuorumMissed, StorageFull
from sadik.node.options import Options
from tests.api.alone import running_told
from tests.api.resp.test_execution import run
from tests.api.resp_node import OK, bulk, command


def test_commands_that_need_the_old_value_read_a_quorum_and_others_do_not() -> None:
    """A blind write must not fail, nor wait, for records that it does not look at."""
    blind = [
        (b"SET", b"k", b"v", b"EXAT", b"99999999999"),
        (b"SADIK.PUT", b"k", b"", b"v"),
        (b"SADIK.DEL", b"k", b""),
    ]
    looking = [
        (b"SET", b"k", b"v", b"NX", b"EXAT", b"99999999999"),
        (b"SET", b"k", b"v", b"xx"),
        (b"SET", b"k", b"v", b"GET"),
        (b"SET", b"k", b"v", b"KEEPTTL"),
        (b"GETSET", b"k", b"v"),
        (b"GETDEL", b"k"),
        (b"GETEX", b"k", b"PERSIST"),
        (b"SETRANGE", b"k", b"1", b"v"),
        (b"EXPIRE", b"k", b"100"),
        (b"PERSIST", b"k"),
        (b"SADIK.GET", b"k"),
    ]

    async def story() -> None:
        async with running_told() as world:
            client = world.connect()
            for quorum, commands in ((False, blind), (True, looking)):
                for words in commands:
                    world.coordinator.asked.clear()
                    assert not (await client.call(*words)).startswith(b"-"), words
                    assert world.coordinator.asked == [(DEFAULT, quorum)], words

    run(story())


def test_options_of_a_command_are_its_own() -> None:
    """They are checked before anything is read, and do not touch the commands beside it."""

    async def story() -> None:
        async with running_told() as world:
            first, second = world.connect(), world.connect()
            first.send(command(b"SADIK.GET", b"k", b"R", b"1", b"TIMEOUT_MS", b"70"))
            second.send(command(b"GETEX", b"k"))
            await world.settle()
            assert world.coordinator.asked == [(Options(r=1, timeout_ms=70), True), (DEFAULT, True)]
            world.coordinator.asked.clear()
            assert (await first.call(b"SADIK.GET", b"k", b"R", b"2")).startswith(b"-ERR r is more than")
            assert (await first.call(b"SADIK.PUT", b"k", b"", b"v", b"R", b"1")).startswith(b"-ERR option r")
            assert (await first.call(b"SADIK.DEL", b"k", b"", b"W")).startswith(b"-ERR option 'W'")
            assert world.coordinator.asked == []

    run(story())


def test_read_that_misses_its_quorum_is_not_an_empty_key() -> None:
    """Nil would be a lie, and a write made from it would bury what was there."""

    async def story() -> None:
        async with running_told() as world:
            client, other = world.connect(), world.connect()
            assert await client.call(b"SET", b"k", b"v") == OK
            world.coordinator.fault = QuorumMissed("1 of 2 replicas answered; nothing was read")
            client.send(command(b"STRLEN", b"k") + command(b"SETRANGE", b"k", b"1", b"x"))
            other.send(command(b"EXISTS", b"k"))
            told = b"-UNAVAILABLE 1 of 2 replicas answered; nothing was read\r\n"
            assert (await client.wait(3))[1:] == [told, told]
            assert await other.wait(1) == [told]
            world.coordinator.fault = None
            assert await client.call(b"GET", b"k") == bulk(b"v")

    run(story())


def test_missed_write_quorum_is_the_writers_answer_and_readers_see_what_is_here() -> None:
    """Commands of a turn share a record: what may have been applied may be seen, what was not stored not."""

    async def story() -> None:
        async with running_told() as world:
            writer, reader = world.connect(), world.connect()
            assert await writer.call(b"SET", b"k", b"old") == OK
            told = b"-UNAVAILABLE 1 of 2 replicas answered; it may have been applied\r\n"
            world.coordinator.commit_fault = QuorumMissed("1 of 2 replicas answered", maybe_applied=True)
            writer.send(command(b"SETRANGE", b"k", b"3", b"er"))
            reader.send(command(b"GETEX", b"k"))
            assert (await writer.wait(2))[1] == told
            assert await reader.wait(1) == [bulk(b"older")]
            world.coordinator.commit_fault = StorageFull("no room")
            assert await writer.call(b"GETSET", b"new", b"x") == b"-OOM no room\r\n"

    run(story())
