"""DUMP and RESTORE. ``tests/system/test_migrate.py`` carries all types between real servers."""

from __future__ import annotations

import pytest

from sadik import rdb
from sadik.kernels import hyperloglog
from sadik.rdb import decode_payload, encode_payload
from tests.api.resp_harness import Harness, decode
from tests.api.typed_replies import needs_redis
from tests.commands.nodes import BUCKETS, OK, WAYS, serving
from tests.node.cluster import run
from tests.rdb.samples import LATER_MS, signed

pytestmark = pytest.mark.usefixtures("spread_owners")

TEXT = encode_payload(b"text")
GROUP = rdb.RdbGroup(b"g", (3, 0), 2, [rdb.RdbConsumer(b"c", 5, 4)], [rdb.RdbPending((2, 0), b"c", 4, 2)])
VALUES = [
    b"",
    rdb.RdbList([b"%d" % (number % 7) for number in range(40)]),
    rdb.RdbSet([b"a"]),
    rdb.RdbSortedSet({b"a": 0.1, b"b": float("-inf")}),
    rdb.RdbHash({b"a": b"1", b"b": b""}, {b"a": LATER_MS}),
    rdb.RdbStream([((3, 0), [b"f", b"v"])], (9, 9), 5, (2, 0), [GROUP]),
]


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("count", [1, pytest.param(4, marks=pytest.mark.deep)])
def test_each_type_replaces_another_and_keeps_all_of_its_state_in_copies(count, bucket):
    async def scenario():
        async with serving(count, bucket) as nodes:
            keys = a, b, c = "{k}a", "{k}b", "{k}c"
            for number, way in enumerate(WAYS):
                client = nodes.caller(nodes.names[number % count])
                for value in VALUES:
                    restore = ["RESTORE", a, LATER_MS, encode_payload(value), "REPLACE", "ABSTTL"]
                    commands = [restore, ["COPY", a, b], ["RENAME", b, c], ["PEXPIRETIME", c], ["DUMP", c]]
                    *replies, payload = await client.run(way, commands, keys)
                    assert replies == [OK, 1, OK, LATER_MS], (way, value)
                    assert decode_payload(payload.encode("latin-1")) == value, way

    run(scenario())


@needs_redis
@pytest.mark.parametrize("protocol", [2, 3])
def test_options_and_errors_are_those_of_redis(sadik, redis, protocol):
    lines = """DUMP k|RESTORE k -1 P|RESTORE k x P|RESTORE k 0 short|RESTORE k 0 a-wrong-checksum|RESTORE k 0
    |RESTORE k 0 P WRONG|RESTORE k 0 P FREQ|RESTORE k 0 P FREQ 256|RESTORE k 0 P IDLETIME -1
    |RESTORE k 0 P FREQ x|RESTORE k 0 P FREQ 1 IDLETIME 1|RESTORE k 5 P ABSTTL|EXISTS k
    |RESTORE k 9000000 P idletime 7|PERSIST k|RESTORE k -1 short|RESTORE-ASKING k 0 P REPLACE FREQ 255|TTL k
    |GET k|RESTORE k 5 P ABSTTL REPLACE|EXISTS k|MOVE k 0|MOVE k x|MOVE k 16|MOVE k 1|COPY k k DB 1"""
    for call in (sadik, redis):
        call("HELLO", protocol)
        call("FLUSHALL")
    for line in lines.split("|"):
        words = [TEXT if word == "P" else word for word in line.split()]
        assert sadik(*words) == redis(*words), line
    redis("HELLO", 2)


def test_a_refused_payload_leaves_the_old_value():
    many = {b"%d" % number: b"" for number in range(1100)}
    refusals = {
        signed(b"\x02\x02\x01a\x01a"): b"Bad data format: at offset 6: a collection has a duplicate element",
        signed(b"\x01\x00"): b"the collection is empty",
        signed(b"\x00\x01ab"): b"invalid value length: expected 4 bytes",
        signed(b"\x07\x00\x00"): b"module type AAAAAAAAA is not supported",
        encode_payload(rdb.RdbStream([((0, 0), [b"f", b"v"])], (0, 0), 1)): b"not in ascending order",
        encode_payload(b"x" * 1001): b"--value-bytes-max",
        encode_payload(rdb.RdbHash(many | {b"last": b"x" * 1001})): b"value_bytes_max",
        encode_payload(rdb.RdbSet([*many, b"x" * 70_000])): b"element too long: the limit",
        encode_payload(rdb.RdbList([b""] * 30_000)): b"(--collections-bytes-max)",
    }
    with Harness(value_bytes_max=1000, collections_bytes_max=1 << 20) as sadik:
        sadik("SET", "k", "old")
        for payload, text in refusals.items():
            assert text in sadik("RESTORE", "k", 0, payload, "REPLACE")
        assert b"invalid expire time" in sadik("RESTORE", "k", (1 << 63) - 1, TEXT, "REPLACE")
        assert decode(sadik("GET", "k")) == b"old"


def test_fields_that_have_expired_are_left_out(sadik):
    sadik("RESTORE", "k", 90_000, encode_payload(rdb.RdbHash({b"a": b"1"}, {b"a": 5})))
    assert sadik("EXISTS", "k") == b":0\r\n"
    sadik("HSET", "k", "b", 2)
    assert sadik("TTL", "k") == b":-1\r\n"


def test_a_dump_has_the_sum_of_a_counter_and_the_union_of_hyperloglogs(sadik):
    sadik("SET", "counter", 5)
    sadik("INCRBY", "counter", 2)
    assert decode_payload(decode(sadik("DUMP", "counter"))) == b"7"
    for element in (b"a", b"b"):
        sadik("SADIK.PUT", "sketch", "", hyperloglog.union([], [element])[0])
    assert hyperloglog.count([decode_payload(decode(sadik("DUMP", "sketch")))]) == 2


@pytest.mark.deep
def test_other_clients_are_served_during_long_payloads():
    async def scenario():
        async with serving(1, "plain") as nodes:
            client, other = nodes.caller("n1"), nodes.caller("n1")
            value = rdb.RdbList([b"x"] * 29_999 + [b"last"])
            await client.send(["RESTORE", "k", 0, encode_payload(value)])
            assert await other("RPUSH", "k", "first") == 1
            assert (await client.take())[0].text.startswith("BUSYKEY")
            assert await client("RESTORE", "k", 0, encode_payload(value), "REPLACE") == OK
            assert await client("LLEN", "k") == 30_000
            await client.send(["DUMP", "k"])
            assert await other("RPOP", "k") == "last"
            assert decode_payload((await client.take())[0].encode("latin-1")) == value

    run(scenario())


@pytest.mark.deep
def test_forwarded_restore_outlasts_the_timeout_but_fails_with_its_link(monkeypatch):
    monkeypatch.setattr("sadik.commands.handlers.datatypes.whole_collections.WHOLE_ELEMENTS", 1024)

    async def scenario():
        async with serving(3, "plain") as nodes:
            coordinator, _, last = nodes.preference(b"k")
            client, begun = nodes.caller(last), nodes.loop.time()
            restore = ["RESTORE", "k", 0, encode_payload(rdb.RdbList([b"x"] * 16_000)), "REPLACE"]
            nodes.delay = lambda: 0.1
            assert await client(*restore) == OK
            assert nodes.loop.time() - begun > 5
            await client.send(restore)
            await nodes.pass_s(1)
            await nodes.cut_off(coordinator)
            assert "may have been applied" in (await client.take())[0].text

    run(scenario())
