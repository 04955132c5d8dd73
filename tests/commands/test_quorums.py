"""Each command reads and commits with its own quorums, and gets its own outcome."""

from __future__ import annotations

from sadik.comms.messages import Kind
from tests.api.resp_node import OK, bulk, command
from tests.api.typed_replies import words
from tests.commands.messages import counted, full_disk, served
from tests.node.cluster import Cluster, run

BLIND = ["SET K v EXAT 99999999999", "SADIK.PUT K '' v", "SADIK.DEL K ''"]
READING = [
    *("SET K v NX EXAT 99999999999", "SET K v xx", "SET K v GET", "SET K v KEEPTTL", "GETSET K v"),
    *("GETDEL K", "GETEX K PERSIST", "SETRANGE K 1 v", "EXPIRE K 100", "PERSIST K", "SADIK.GET K"),
]


def test_commands_that_need_the_old_value_read_a_quorum_and_others_do_not() -> None:
    """A blind write must not fail or wait because of records that it does not read."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, (key,) = (await served(cluster))["n1"], cluster.keys_of(["n1"])
            messages = counted(cluster)
            for line in BLIND + READING:
                messages.clear()
                reply = await client.call(*(key if word == b"K" else word for word in words(line)))
                assert not reply.startswith(b"-"), line
                assert bool(messages[Kind.READS]) == (line in READING), line

    run(scenario())


def test_quorum_options_apply_only_to_their_own_command() -> None:
    """They are validated before anything is read, and do not affect other commands of the batch."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first, second, (key,) = (
                (await served(cluster))["n1"],
                cluster.connect("n1"),
                cluster.keys_of(["n1"]),
            )
            await cluster.isolate("n3")
            first.send(command(b"SADIK.GET", key, b"R", b"3", b"TIMEOUT_MS", b"70"))
            second.send(command(b"GETEX", key))
            assert (await first.wait(1))[0].startswith(b"-UNAVAILABLE")
            assert await second.wait(1) == [bulk(None)]
            messages = counted(cluster)
            assert (await first.call(b"SADIK.GET", key, b"R", b"4")).startswith(b"-ERR r=4 exceeds the")
            assert (await first.call(b"SADIK.PUT", key, b"", b"v", b"R", b"1")).startswith(b"-ERR option r")
            assert (await first.call(b"SADIK.DEL", key, b"", b"W")).startswith(b"-ERR option 'W'")
            assert messages[Kind.READS] + messages[Kind.SETS] == 0

    run(scenario())


def test_read_that_misses_its_quorum_is_not_an_empty_key() -> None:
    """A nil reply would be wrong, and a write based on it would overwrite the real value."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = (await served(cluster))["n1"]
            assert await client.call(b"SET", b"k", b"v") == OK
            await cluster.isolate("n1")
            for line in (b"STRLEN k", b"SETRANGE k 1 x", b"EXISTS k", b"GETRANGE none 0 1"):
                reply = await client.call(*line.split())
                assert reply.startswith(b"-UNAVAILABLE"), line
                assert b"may have been applied" not in reply, line
            await cluster.heal()
            assert await client.call(b"GET", b"k") == bulk(b"v")

    run(scenario())


def test_missed_write_quorum_fails_only_the_writer() -> None:
    """A concurrent reader gets a value, with or without the write."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            writer, reader, (key,) = (
                (await served(cluster))["n1"],
                cluster.connect("n1"),
                cluster.keys_of(["n1"]),
            )
            assert await writer.call(b"SET", key, b"old") == OK
            cluster.engines["n2"].write_batch = cluster.engines["n3"].write_batch = full_disk
            writer.send(command(b"SETRANGE", key, b"3", b"er"))
            reader.send(command(b"GETEX", key))
            reply = (await writer.wait(2))[1]
            assert reply.startswith(b"-UNAVAILABLE")
            assert reply.endswith(b"may have been applied\r\n")
            assert (await reader.wait(1))[0] in (bulk(b"old"), bulk(b"older"))
            del cluster.engines["n2"].write_batch, cluster.engines["n3"].write_batch

    run(scenario())


def test_write_that_the_disk_refuses_is_never_visible() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            writer, reader = cluster.connect("n1"), cluster.connect("n1")
            assert await writer.call(b"SET", b"k", b"old") == OK
            cluster.engines["n1"].write_batch = full_disk
            writer.send(command(b"GETSET", b"k", b"new"))
            reader.send(command(b"GETEX", b"k"))
            assert (await writer.wait(2))[1] == b"-OOM the disk is full\r\n"
            assert await reader.wait(1) == [bulk(b"old")]
            del cluster.engines["n1"].write_batch

    run(scenario())


def test_a_silent_replica_does_not_delay_a_collection_read_when_the_others_differ() -> None:
    """The first read waits until the silence is noticed. The second one does not wait at all."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, keys = (await served(cluster))["n1"], cluster.keys_of(["n1"], 2)
            for key in keys:
                assert await client.call(b"SADD", key, b"a") == b":1\r\n"
            await cluster.wait_until(cluster.equal)
            cluster.cut("n3")
            for key, within_s in zip(keys, (0.15, 0.03), strict=True):
                cluster.lose("n2", key)
                began_s = cluster.loop.time()
                assert await client.call(b"SCARD", key) == b":1\r\n"
                assert cluster.loop.time() - began_s < within_s

    run(scenario())
