"""Generated files round-trip through Sadik's reader, and through each version of Redis and Valkey."""

from __future__ import annotations

import io
import random
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.rdb import (
    RdbHash,
    RdbKey,
    RdbList,
    RdbReader,
    RdbSet,
    RdbSortedSet,
    RdbStream,
    RdbValue,
    RdbWriter,
    decode_payload,
    encode_payload,
)
from tests.rdb.generated_keys import HUGE_LENGTHS, LENGTHS, KeySource, keys_with
from tests.rdb.samples import TARGETS, VERSIONS, file_of, server

SEEDS = st.integers(0, 1 << 32)
DISPUTED = keys_with(b"x" * 16_378)


def texts_of(lengths: Iterable[int]) -> list[bytes]:
    return [random.Random(length).randbytes(length) for length in lengths]


@settings(max_examples=150)
@given(SEEDS, st.sampled_from(VERSIONS), st.integers(1, 12))
def test_any_keys_in_any_order_round_trip(seed: int, version: str, count: int) -> None:
    target = TARGETS[version]
    keys = KeySource(random.Random(seed), target[1]).keys(count)
    assert list(RdbReader(io.BytesIO(file_of(keys, *target)))) == keys
    assert [decode_payload(encode_payload(key.value, *target)) for key in keys] == [key.value for key in keys]


@pytest.mark.parametrize("version", ["redis-7.2", "redis-8"])
def test_each_length_round_trips_in_each_position(version: str) -> None:
    keys = [key for text in texts_of([*LENGTHS, *HUGE_LENGTHS]) for key in keys_with(text)]
    assert list(RdbReader(io.BytesIO(file_of(keys, *TARGETS[version])))) == keys


@pytest.mark.parametrize(
    ("valkey", "version", "size", "loaded_by"),
    [
        (False, None, b"\x00\xff\xff", "Redis 5 to 8.6, and Valkey up to 9.0"),
        (False, (8, 6), b"\x00\xff\xff", "Redis 5 to 8.6, and Valkey up to 9.0"),
        (False, (8, 8), b"\x7f\xff", "Redis 8.8 or later"),
        (True, (9, 0), b"\x00\xff\xff", "Redis 5 to 8.6, and Valkey up to 9.0"),
        (True, None, b"\x7f\xff", "Valkey 9.1 or later"),
    ],
)
def test_value_of_16378_bytes_is_encoded_for_its_target_server(valkey, version, size, loaded_by) -> None:
    file = io.BytesIO()
    writer = RdbWriter(file, valkey, version)
    writer.write(RdbKey(0, b"other", RdbStream([((1, 0), [b"f", b"y" * 16_377])], (1, 0), 1)))
    assert (writer.disputed_key, writer.loaded_by) == (None, "Redis 5 or later, and Valkey")
    writer.write(RdbKey(0, b"stream", RdbStream([((1, 0), [b"f", b"x" * 16_378])], (1, 0), 1)))
    writer.finish()
    assert b"x" * 16_378 + size in file.getvalue()
    assert (writer.disputed_key, writer.loaded_by) == (b"stream", loaded_by)


# Real servers.


def check_stream(call: Any, key: bytes, stream: RdbStream) -> None:
    entries = [[b"%d-%d" % entry_id, words] for entry_id, words in stream.entries]
    assert call("XRANGE", key, "-", "+") == entries
    assert call("XREVRANGE", key, "+", "-") == entries[::-1]
    for group in stream.groups:
        pending = call("XPENDING", key, group.name, "-", "+", 1 << 20)
        assert [(row[0], row[1], row[3]) for row in pending] == [
            (b"%d-%d" % entry.id, entry.consumer, entry.deliveries) for entry in group.pending
        ]


def check_value(call: Any, key: bytes, value: RdbValue) -> None:
    """Read a value by commands. A server checks the packed parts of a stream only then."""
    match value:
        case bytes():
            assert call("GET", key) == value
        case RdbList():
            assert call("LRANGE", key, 0, -1) == value.items
        case RdbSet():
            assert sorted(call("SMEMBERS", key)) == sorted(value.members)
        case RdbSortedSet():
            found = call("ZRANGE", key, 0, -1, "WITHSCORES")
            assert dict(zip(found[::2], map(float, found[1::2]), strict=True)) == value.scores
        case RdbHash():
            found = call("HGETALL", key)
            assert dict(zip(found[::2], found[1::2], strict=True)) == value.fields
            if value.expiries:
                times = call("HPEXPIRETIME", key, "FIELDS", len(value.fields), *value.fields)
                assert times == [value.expiries.get(name, -1) for name in value.fields]
        case RdbStream():
            check_stream(call, key, value)


def by_address(keys: Iterable[RdbKey]) -> dict[tuple[int, bytes], Any]:
    """Keys in a form that does not depend on the order in which a server keeps them."""
    return {
        (key.db, key.key): (
            set(key.value.members) if isinstance(key.value, RdbSet) else key.value,
            key.expires_at_ms,
        )
        for key in keys
    }


def check_server(version: str, directory: Path, keys: list[RdbKey], *target: Any) -> None:
    """The server loads the file and the payloads, and Sadik reads the file that the server writes."""
    (directory / "dump.rdb").write_bytes(file_of(keys, *target))
    with server(version, directory) as call:
        for key in keys:
            call("SELECT", key.db)
            check_value(call, key.key, key.value)
            call("RESTORE", "the copy", 0, encode_payload(key.value, *target))
            check_value(call, b"the copy", key.value)
            call("DEL", "the copy")
        call("SAVE")
    with open(directory / "dump.rdb", "rb") as file:
        assert by_address(RdbReader(file)) == by_address(keys)


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("version", VERSIONS)
@settings(max_examples=4)
@given(seed=SEEDS)
def test_a_server_loads_any_keys_in_any_order(version: str, tmp_path_factory, seed: int) -> None:
    keys = KeySource(random.Random(seed), TARGETS[version][1]).keys(60)
    check_server(version, tmp_path_factory.mktemp("server"), keys, *TARGETS[version])


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("version", VERSIONS)
def test_server_loads_each_length_in_each_position(version: str, tmp_path: Path) -> None:
    keys = [key for text in texts_of([*LENGTHS, (1 << 21) - 6]) for key in keys_with(text)]
    check_server(version, tmp_path, keys, *TARGETS[version])


@pytest.mark.deep
@pytest.mark.parametrize("version", VERSIONS[:4])
def test_redis_7_loads_a_value_of_16378_bytes_by_default(version: str, tmp_path: Path) -> None:
    check_server(version, tmp_path, DISPUTED)
