"""MOVED is a hint, and never lets a command overtake another one on its key."""

from __future__ import annotations

import asyncio
from itertools import islice

import pytest

from sadik.api.resp.cluster.connection import first_key
from sadik.kernels import digest
from tests.api.cluster_port import address_of, keys_at, slot_cluster
from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import run


def moved(key: bytes, name: str) -> bytes:
    return b"-MOVED %d %b\r\n" % (digest.key_slot(key), str(address_of(name)).encode())


@pytest.mark.parametrize(
    ("data", "key"),
    [
        (command(b"GET", b"key"), b"key"),
        (command(b"set", b"key", bytes(10_000))[:600], b"key"),
        (command(b"EVALSHA", b"0" * 40, b"1", b"key"), b"key"),
        (command(b"BITOP", b"AND", b"key", b"other"), b"key"),
        (command(b"EVALSHA", b"0" * 40, b"0", b"argument"), None),
        (command(b"PUBLISH", b"channel", b"text"), None),
        (command(b"GET", b"two\r\nlines"), None),
        (command(b"GET", b"k" * 600), None),
        (command(b"GET", b"key")[:-2], None),
        (command(b"GET"), None),
        (b"GET key\r\n", None),
        (b"", None),
    ],
    ids=range(12),
)
def test_first_key(data: bytes, key: bytes | None) -> None:
    assert first_key(data) == key


def test_client_with_the_right_map_is_never_redirected_and_nothing_is_forwarded() -> None:
    async def scenario() -> None:
        async with slot_cluster(6) as cluster:
            owners = await cluster.client("n1").owners()
            for name in cluster.names:
                client = cluster.client(name)
                for key in islice(keys_at(owners, name), 10):
                    assert cluster.node(name).routing.route(b"0", key) is None
                    assert await client.call(b"SET", key, b"1") == OK
                    assert await client.call(b"INCR", key) == b":2\r\n"
                    assert client.connection.uses_batch

    run(scenario())


def test_client_with_a_stale_map_gets_moved_twice_per_second_and_is_otherwise_served() -> None:
    async def scenario() -> None:
        async with slot_cluster(5) as cluster:
            client = cluster.client("n1")
            keys = keys_at(await client.owners(), "n4")
            for _ in range(3):
                assert await client.call(b"SET", key := next(keys), b"v") == moved(key, "n4")
                assert await cluster.client("n4").call(b"EXISTS", key) == b":0\r\n"
                assert [await client.call(b"SET", next(keys), b"v") for _ in range(5)] == [OK] * 5
                assert client.connection.uses_batch
                await asyncio.sleep(0.5)
            assert await cluster.connect("n1").call(b"SET", key, b"v") == OK

    run(scenario())


@pytest.mark.parametrize("piece_bytes", [1, 7, 50, 10_000])
@pytest.mark.parametrize("tagged", [False, True])
def test_no_command_overtakes_one_that_was_redirected(piece_bytes: int, tagged: bool) -> None:
    """The client sends the first SET again. Had the second one been served, the first one would win."""

    async def scenario() -> None:
        async with slot_cluster(5) as cluster:
            client = cluster.client("n1")
            key, other = islice(keys_at(await client.owners(), "n4"), 2)
            first, second = (b"{%b}:a" % key, b"b:{%b}" % key) if tagged else (key, key)
            client.send(command(b"SET", first, b"1"))
            rest = [
                (b"SET", other, b"2"),
                (b"SET", second, b"3"),
                (b"GET", other),
                (b"HSET", second, b"f", b"4"),
            ]
            data = b"".join(command(*words) for words in [*rest, (b"GET", first), (b"GET", other)])
            for at in range(0, len(data), piece_bytes):
                client.send(data[at : at + piece_bytes])
                await asyncio.sleep(0.0002)
            hint = moved(key, "n4")
            assert await client.wait(8) == [
                client.replies()[0],
                hint,
                OK,
                hint,
                bulk(b"2"),
                hint,
                hint,
                bulk(b"2"),
            ]
            assert client.connection.uses_batch

    run(scenario())


def test_transaction_is_redirected_only_if_its_key_was_redirected_before() -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            client = cluster.client("n1")
            key = next(keys_at(await client.owners(), "n2"))
            transaction = [(b"MULTI",), (b"SET", key, b"v"), (b"EXEC",)]
            assert [await client.call(*words) for words in transaction] == [
                OK,
                b"+QUEUED\r\n",
                b"*1\r\n" + OK,
            ]
            assert await client.call(b"GET", key) == moved(key, "n2")
            replies = [await client.call(*words) for words in transaction]
            assert (replies[1], replies[2][:10]) == (moved(key, "n2"), b"-EXECABORT")

    run(scenario())


def test_moved_never_points_to_a_node_that_is_down() -> None:
    """MOVED is also withheld while other nodes may have a different slot map."""

    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            client = cluster.client("n1")
            owners = await client.owners()
            key, other = next(keys_at(owners, "n2")), next(keys_at(owners, "n3"))
            assert await client.call(b"SET", key, b"v") == moved(key, "n2")
            await cluster.isolate("n2")
            for _ in range(5):
                assert await client.call(b"SET", other, b"v") == OK
                await asyncio.sleep(0.15)
            assert await client.call(b"SET", key, b"v") == OK
            await cluster.wait_for_settled_maps()
            assert await client.call(b"SET", other, b"v") == moved(other, "n3")

    run(scenario())


def test_redirected_keys_are_limited_in_number_and_expire() -> None:
    """Even on a connection that always has a request in flight."""

    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            client = cluster.client("n1")
            keys = list(islice(keys_at(await client.owners(), "n2"), 12))
            replies = []
            for key in keys:
                replies.append(await client.call(b"EXISTS", key))
                await asyncio.sleep(0.5)
            assert replies == [moved(key, "n2") for key in keys[:8]] + [b":0\r\n"] * 4
            client.send(command(b"EXISTS", keys[-1]))
            await asyncio.sleep(0)
            assert client.connection.buffer.waiting
            client.connection.on_tick(cluster.running["n1"].clock.monotonic_ns() + 30 * 10**9)
            await client.wait(14)
            assert await client.call(b"EXISTS", keys[-1]) == moved(keys[-1], "n2")
            assert await client.call(b"EXISTS", keys[0]) == b":0\r\n"

    run(scenario())


@pytest.mark.parametrize(
    ("library", "takes_moved"),
    [
        (b"", False),
        (b"ioredis", False),
        (b"redis-py", True),
        (b"go-redis(,go1.24)", True),
        (b"Lettuce", True),
    ],
)
@pytest.mark.parametrize("size", [1, 10_000])
def test_pipeline_is_redirected_only_if_its_library_retries_single_commands(
    library: bytes, takes_moved: bool, size: int
) -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            client = cluster.client("n1")
            key, other = islice(keys_at(await client.owners(), "n2"), 2)
            assert await client.call(b"CLIENT", b"SETINFO", b"LIB-NAME", library) == OK
            client.send(command(b"SET", key, bytes(size)) + command(b"SET", other, b"v"))
            assert (await client.wait(4))[2:] == [moved(key, "n2") if takes_moved else OK, OK]

    run(scenario())


@pytest.mark.parametrize("change", ["time passes", "requests overlap"])
def test_command_between_pipelines_is_not_redirected(change: str) -> None:
    """The client may have built its next pipeline with the old map, and would fail it under the new one."""

    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            client = cluster.client("n1")
            owners = await client.owners()
            key, own = next(keys_at(owners, "n2")), command(b"SET", next(keys_at(owners, "n1")), b"v")
            client.send(own * 2)
            await client.wait(3)
            assert await client.call(b"SET", key, b"v") == OK
            if change == "time passes":
                for _ in range(30):
                    client.connection.on_tick(cluster.running["n1"].clock.monotonic_ns())
            else:
                for overlaps in range(1, 5):
                    assert await client.call(b"SET", key, b"v") == OK
                    client.send(own)
                    await asyncio.sleep(0)
                    client.send(own)
                    await client.wait(4 + 3 * overlaps)
            assert await client.call(b"SET", key, b"v") == moved(key, "n2")

    run(scenario())


@pytest.mark.parametrize("others", [1, 40])
def test_no_command_overtakes_a_redirected_one_on_any_of_its_keys(others: int) -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            client = cluster.client("n1")
            key = next(keys_at(await client.owners(), "n2"))
            keys = [b"{%b}" % key, *(b"other %d" % number for number in range(others - 1))]
            hint = moved(key, "n2")
            assert (
                await client.call(
                    b"MSET", key, b"1", *(word for extra_key in keys for word in (extra_key, b"1"))
                )
                == hint
            )
            assert await client.call(b"SET", keys[0], b"2") == hint

    run(scenario())
