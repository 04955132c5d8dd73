"""Bit commands: fixed cases, and generated ones that are compared with a real Redis."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.api.resp_harness import REDIS_SERVER, SERVERS, Harness, Redis, running_redis

NUMBERS = [b"01", b"+1", b"-0", b"1.5", b"", b"x", b"9223372036854775807", b"9223372036854775808"]
KEYS = st.sampled_from([b"a", b"b", b"c"])
VALUES = st.one_of(
    st.sampled_from([b"", b"\0\0\0", b"\xff" * 9, b"\0" * 8 + b"\x01", b"\xff" * 8 + b"\xfe\xff"]),
    st.binary(max_size=12),
)
DECIMAL = b"%d".__mod__
INDEXES = st.one_of(st.integers(-100, 100).map(DECIMAL), st.sampled_from(NUMBERS))
OFFSETS = st.one_of(st.integers(0, 100).map(DECIMAL), st.sampled_from([b"-1", b"x", b"", b"4294967296"]))
BITS = st.sampled_from([b"0", b"1", b"0", b"1", b"2", b"-1", b"x"])
UNITS = st.sampled_from([b"BYTE", b"bit", b"BIT", b"x"])
ENCODINGS = st.one_of(
    st.tuples(st.sampled_from([b"i", b"u"]), st.integers(1, 63)).map(b"%b%d".__mod__),
    st.sampled_from([b"i64", b"u64", b"i65", b"i0", b"u", b"I8", b"x8", b"", b"i08"]),
)
FIELD_OFFSETS = st.one_of(
    OFFSETS, st.integers(0, 9).map(b"#%d".__mod__), st.sampled_from([b"#", b"#-1", b"##1"])
)
AMOUNTS = st.one_of(
    st.integers(-300, 300).map(DECIMAL),
    st.integers(-(2**63), 2**63 - 1).map(DECIMAL),
    st.sampled_from([b"x", b"9223372036854775807", b"-9223372036854775808"]),
)
CHANGES = st.tuples(st.sampled_from([b"SET", b"incrby"]), ENCODINGS, FIELD_OFFSETS, AMOUNTS)
PARTS = st.one_of(
    st.tuples(st.sampled_from([b"GET", b"get"]), ENCODINGS, FIELD_OFFSETS),
    CHANGES,
    CHANGES,
    st.tuples(st.just(b"OVERFLOW"), st.sampled_from([b"WRAP", b"sat", b"FAIL", b"FAIL", b"no"])),
    st.tuples(st.sampled_from([b"GET", b"SET", b"NO", b"OVERFLOW"])),
)


def ranged(*first):
    """Generate a command with a complete, partial or absent range."""
    limits = [st.tuples(*[INDEXES] * count) for count in (0, 1, 2)]
    units = [st.tuples(INDEXES, INDEXES, UNITS), st.tuples(INDEXES, INDEXES, UNITS, UNITS)]
    return st.tuples(st.tuples(*first), st.one_of(*limits, *units)).map(lambda parts: parts[0] + parts[1])


COMMANDS = st.one_of(
    st.tuples(st.just(b"SET"), KEYS, VALUES),
    st.tuples(st.just(b"DEL"), KEYS),
    st.tuples(st.just(b"GETBIT"), KEYS, OFFSETS),
    st.tuples(st.just(b"SETBIT"), KEYS, OFFSETS, BITS),
    ranged(st.just(b"BITCOUNT"), KEYS),
    ranged(st.just(b"BITPOS"), KEYS, BITS),
    st.builds(
        lambda word, keys: (b"BITOP", word, *keys),
        st.sampled_from([b"AND", b"or", b"XOR", b"NOT", b"NOT", b"NAND"]),
        st.lists(KEYS, min_size=1, max_size=4),
    ),
    st.builds(
        lambda name, key, parts: (name, key, *(word for part in parts for word in part)),
        st.sampled_from([b"BITFIELD", b"BITFIELD", b"BITFIELD_RO"]),
        KEYS,
        st.lists(PARTS, max_size=4),
    ),
)


@pytest.mark.deep
@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
@settings(max_examples=1000, suppress_health_check=list(HealthCheck))
@given(resp3=st.booleans(), sequence=st.lists(COMMANDS, min_size=1, max_size=20))
def test_bits_are_those_of_redis(redis_port, resp3, sequence):
    """All kinds of ranges, units, widths and overflow modes. The resulting values are compared too."""
    redis = Redis(redis_port)
    sequence = [*sequence, (b"MGET", b"a", b"b", b"c")]
    try:
        redis("FLUSHALL")
        if resp3:
            redis("HELLO", 3)
        expected = redis.pipeline(sequence)
    finally:
        redis.close()
    with Harness() as sadik:
        sadik("HELLO", 2 + resp3)
        for index, command in enumerate(sequence):
            reply = sadik(*command)
            if may_report_another_error(sadik, command) and reply.startswith(b"-ERR "):
                assert expected[index].startswith((b"-ERR ", b":0\r\n", b":-1\r\n")), sequence[: index + 1]
            else:
                assert reply == expected[index], sequence[: index + 1]


@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
@pytest.mark.parametrize("value", [b"", b"\x01", b"\xf0\x0f", b"\xff\0\0"])
def test_every_short_range_is_that_of_redis(redis, sadik, value):
    """This includes ranges that end before their start, or before the start of the string."""
    indexes = [b"%d" % index for index in range(-4, 4)]
    ranges = [(start, end) for start in indexes for end in indexes] + [(start,) for start in indexes]
    commands = [(b"SET", b"k", value), *((b"GETRANGE", b"k", *ends) for ends in ranges if len(ends) == 2)]
    for ends in ranges:
        for unit in [(), (b"BIT",)][: len(ends)]:
            commands += [(b"BITCOUNT", b"k", *ends, *unit), (b"BITPOS", b"k", b"0", *ends, *unit)]
            commands += [(b"BITPOS", b"k", b"1", *ends, *unit)]
    for command, expected in zip(commands, redis.pipeline(commands), strict=True):
        assert sadik(*command) == expected, command


def may_report_another_error(sadik, command):
    """Redis before 7.2 may answer before it has looked at all arguments."""
    if command[0] not in (b"BITCOUNT", b"BITPOS"):
        return False
    units = command[4 if command[0] == b"BITCOUNT" else 5 :]
    return sadik("EXISTS", command[1]) == b":0\r\n" or any(u.upper() not in (b"BIT", b"BYTE") for u in units)


BIG = b"\xff\x00\x0f" * 2


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("GETBIT k 7", b":1"),
        ("GETBIT k 4000000000", b":0"),
        ("SETBIT k 7 0", b":1"),
        ("SETBIT new 7 1", b":0"),
        ("SETBIT k 4294967296 1", b"-ERR bit offset is not an integer or out of range"),
        ("SETBIT k 200000000 1", b"-LIMIT a value of 25000001 bytes is longer than value_bytes_max 16777216"),
        ("SETBIT k 7 2", b"-ERR bit is not an integer or out of range"),
        ("BITCOUNT k", b":24"),
        ("BITCOUNT k 1 -2", b":12"),
        ("BITCOUNT k 4 -5 BIT", b":16"),
        ("BITPOS k 0", b":8"),
        ("BITPOS k 1 8 -1 BIT", b":20"),
        ("BITPOS k 0 -1 -1 BIT", b":-1"),
        ("BITOP NOT k k", b":6"),
        ("BITOP NOT k k other", b"-ERR BITOP NOT must be called with a single source key."),
        ("BITOP AND k none", b":0"),
        ("BITFIELD k GET u8 0 SET i8 #1 -3 INCRBY u4 0 1", b"*3\r\n:255\r\n:0\r\n:0"),
        ("BITFIELD k OVERFLOW SAT INCRBY u8 0 9 OVERFLOW FAIL INCRBY u8 0 9", b"*2\r\n:255\r\n$-1"),
        ("BITFIELD k SET u8 200000000 1", b"-LIMIT a value of 25000001 bytes is longer than"),
        ("BITFIELD_RO k GET i16 0", b"*1\r\n:-256"),
        ("BITFIELD_RO k SET i16 0 1", b"-ERR BITFIELD_RO only supports the GET subcommand"),
        ("BITFIELD k GET u64 0", b"-ERR Invalid bitfield type. Use something like i16 u8."),
    ],
)
def test_replies(sadik, command, reply):
    sadik("SET", "k", BIG)
    assert sadik(*command.split()).startswith(reply)


@pytest.mark.parametrize("command", ["SETBIT k 0 1", "BITFIELD k SET u1 0 1"])
def test_changing_a_bit_keeps_expiry_and_metadata(sadik, command):
    record = sadik.record(b"k")
    record.put(b"\0a", 1_900_000_000_000, metadata=b"type")
    sadik.store(record)
    sadik(*command.split())
    value = sadik.record(b"k").value
    assert value[-3:] == (1_900_000_000_000, b"type", b"\x80a")


def test_bitop_has_the_operations_of_redis_8(sadik: Harness, tmp_path: Path) -> None:
    if SERVERS.get("redis-8") is None:
        pytest.skip("Redis 8 is not installed")
    lines = ["MSET a Uzi b 3 c fO!?"]
    for operation in "DIFF", "diff1", "ANDOR", "ONE":
        for sources in "a", "a b", "b a c", "a a a", "none c", "none none":
            lines += [f"BITOP {operation} result {sources}", "GET result"]
    with running_redis(str(tmp_path), SERVERS["redis-8"]) as port, closing(Redis(port)) as redis:
        for line in lines:
            assert sadik(*line.split()) == redis(*line.split()), line
