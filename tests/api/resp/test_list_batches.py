"""The commands of a queue run as plain operations. The handlers do whatever a batch has not done."""

from __future__ import annotations

from sadik.api.resp.replies import bulk, encode
from sadik.comms.messages import Kind
from sadik.errors import StorageFull
from sadik.kernels import typed
from sadik.node.items import Named
from tests.api.resp.test_forwarded import counted
from tests.api.resp.test_list_ends import pipeline
from tests.api.resp.test_waiting import served
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.node.cluster import BUCKET, cluster, run


async def filled(client, key, *values):
    """A list that its replicas have compared, so the next commands on it run in batches."""
    await client.call(b"RPUSH", key, *values)
    await client.call(b"LLEN", key)


def refuse(*arguments):
    raise StorageFull("the disk is full")


async def elements(client, key):
    return decode(await client.call(b"LRANGE", key, b"0", b"-1"))


def test_pushes_to_several_lists_are_one_batch_without_a_record():
    async def story():
        async with cluster(3) as one:
            client, keys = (await served(one))["n1"], one.keys_of(["n1"], 2)
            for key in keys:
                await filled(client, key, b"a")
            one.node("n1").coordinator.read_records, found = None, counted(one)
            client.send(
                b"".join(command(b"LPUSH", key, value, b"x") for value in (b"b", b"c") for key in keys)
            )
            assert (await client.wait(8))[4:] == [encode(3, 2), encode(3, 2), encode(5, 2), encode(5, 2)]
            assert found[Kind.SETS] == 2
            for key in keys:
                assert await elements(one.connect("n2"), key) == [b"x", b"c", b"x", b"b", b"a"]

    run(story())


def test_the_handlers_do_the_rest_of_a_group_without_the_list_of_the_batch():
    async def story():
        async with cluster(1) as one:
            client, other = one.connect("n1"), one.connect("n1")
            await filled(client, b"l", b"a")
            client.send(pipeline("rpush l b c"))
            other.send(pipeline("setrange s 0 xy"))
            assert (await client.wait(3))[2] == encode(3, 2)
            assert await other.wait(1) == [encode(2, 2)]

    run(story())


def test_each_command_sees_the_loans_and_removals_before_it():
    async def story():
        async with cluster(1) as one:
            client = one.connect("n1")
            await filled(client, b"l", b"a", b"b", b"c", b"d")
            position, _ = decode(await client.call(b"SADIK.LEND", b"l", b"LEFT", b"1"))
            client.send(
                pipeline("sadik.pop l left 1", "sadik.lend l left 1")
                + command(b"SADIK.TAKE", b"l", position) * 2
                + pipeline("rpush l e", "sadik.pop l left 5")
            )
            popped, (_, lent), *rest = map(decode, (await client.wait(9))[3:])
            assert (popped, lent, rest) == ([b"b"], b"c", [1, 0, 3, [b"d", b"e", None]])

    run(story())


def test_a_pop_goes_on_behind_an_element_that_cannot_be_read():
    async def story():
        async with cluster(3) as one:
            client, (key,) = (await served(one))["n1"], one.keys_of(["n1"])
            await filled(client, key, b"a", b"b", b"c")
            vnodes = one.node("n1").vnodes
            ((position, _),) = vnodes.member_index.get(one.digest(key)).members.entries(1, 2)
            named = Named.of(vnodes.buckets.get(BUCKET), key, bytes((typed.LIST,)) + position)
            one.engines["n1"].spoil(named.digest)
            client.send(command(b"LPOP", key) * 4)
            assert (await client.wait(6))[2:] == [bulk(b"a"), bulk(b"b"), bulk(b"c"), b"$-1\r\n"]

    run(story())


def test_another_node_pushes_if_the_disk_of_the_coordinator_is_full():
    async def story():
        async with cluster(3) as one:
            clients, (key,) = await served(one), one.keys_of(["n1"])
            await filled(clients["n1"], key, b"a")
            one.engines["n1"].write_batch = refuse
            clients["n1"].send(command(b"RPUSH", key, b"b") + command(b"RPUSH", key, b"c"))
            assert (await clients["n1"].wait(4))[2:] == [encode(2, 2), encode(3, 2)]
            assert await elements(clients["n2"], key) == [b"a", b"b", b"c"]

    run(story())


def test_a_push_that_misses_its_quorum_says_so_and_is_not_repeated():
    async def story():
        async with cluster(3) as one:
            client, (key,) = (await served(one))["n1"], one.keys_of(["n1"])
            await filled(client, key, b"a")
            one.engines["n2"].write_batch = one.engines["n3"].write_batch = refuse
            reply = await client.call(b"RPUSH", key, b"b")
            assert (reply[:12], reply[-23:]) == (b"-UNAVAILABLE", b"may have been applied\r\n")
            del one.engines["n2"].write_batch, one.engines["n3"].write_batch
            assert await elements(client, key) == [b"a", b"b"]

    run(story())


def test_the_expiry_goes_with_the_last_element():
    async def story():
        async with cluster(1) as one:
            client = one.connect("n1")
            await filled(client, b"l", b"a")
            lines = ("expire l 100", "rpush l b", "ttl l", "lpop l", "lpop l", "rpush l c", "ttl l")
            replies = [decode(await client.call(*line.encode().split())) for line in lines]
            assert replies == [1, 2, 100, b"a", b"b", 1, -1]

    run(story())
