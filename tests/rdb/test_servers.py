"""Files, payloads and commands, tested against each version of Redis and Valkey."""

from __future__ import annotations

import io
import random

import pytest

from sadik.rdb import RdbError, RdbKey, RdbReader, RdbSkipped, commands_of, decode_payload, encode_payload
from tests.rdb.samples import TARGETS, VERSIONS, contents, file_of, fill, mutated, server, signed

pytestmark = pytest.mark.deep
EACH_VERSION = pytest.mark.parametrize("version", VERSIONS)


def saved(call, directory) -> list:
    call("SAVE")
    with open(directory / "dump.rdb", "rb") as file:
        return list(RdbReader(file))


@EACH_VERSION
def test_all_keys_round_trip_by_file_by_payload_and_by_commands(version, tmp_path):
    policy = "allkeys-lru" if VERSIONS.index(version) % 2 else "allkeys-lfu"
    with server(version, tmp_path, "--maxmemory-policy", policy, "--list-compress-depth", "1") as call:
        call("SET", "first", "database")
        call("SELECT", 9)
        fill(call, version, 2500)
        before, without_times = contents(call, version), contents(call, version, with_times=False)
        first, *keys = saved(call, tmp_path)
        assert first == RdbKey(0, b"first", b"database")
        for key in keys:
            payload = encode_payload(decode_payload(call("DUMP", key.key)), *TARGETS[version])
            call("RESTORE", key.key, key.expires_at_ms or 0, payload, "ABSTTL", "REPLACE")
        assert contents(call, version) == before
        for key in keys:
            if version == "redis-6" and key.key in (b"stream", b"emptied", b"unused"):
                continue
            for words in commands_of(key.key, key.value, key.expires_at_ms):
                assert len(words) < 1100
                call(*words)
        assert contents(call, version, with_times=False) == without_times
    (tmp_path / "dump.rdb").write_bytes(file_of([*keys, first], *TARGETS[version]))
    with server(version, tmp_path) as call:
        assert call("KEYS", "*") == [b"first"]
        call("SELECT", 9)
        assert contents(call, version) == before


def test_the_oldest_server_loads_the_keys_of_the_newest(tmp_path):
    with server("redis-8", tmp_path, "--rdbchecksum", "no") as call:
        fill(call, "redis-6", 600)
        call("DEL", "stream", "emptied", "unused", "whole", "large-stream")
        before, keys = contents(call, "redis-6"), saved(call, tmp_path)
    (tmp_path / "dump.rdb").write_bytes(file_of(keys))
    with server("redis-6", tmp_path) as call:
        assert contents(call, "redis-6") == before


def test_skipped_parts_are_reported(tmp_path):
    with server("redis-8", tmp_path) as call:
        call("FUNCTION", "LOAD", "#!lua name=shop\nredis.register_function('f', function() return 1 end)")
        call("VADD", "vectors", "VALUES", 2, 0.5, 1, "element")
        call("ARINSERT", "array", "short", 7, 2.5, "a text of more than seven bytes")
        added = call("XADD", "stream", "IDMP", "producer", "once", "*", "a", "b")
        call("XGROUP", "CREATE", "stream", "g", 0)
        call("XREADGROUP", "GROUP", "g", "ann", "STREAMS", "stream", ">")
        call("XNACK", "stream", "g", "FAIL", "IDS", 1, added)
        found = saved(call, tmp_path)
        assert {(entry.key, entry.what) for entry in found if isinstance(entry, RdbSkipped)} == {
            (None, "the function library shop"),
            (b"vectors", "a value of the module type vectorset"),
            (b"array", "a value of the type array"),
            (b"stream", "the ids by which XADD IDMP finds duplicates"),
        }
        with pytest.raises(RdbError, match="module type vectorset is not supported"):
            decode_payload(call("DUMP", "vectors"))
        (stream,) = [entry.value for entry in found if isinstance(entry, RdbKey)]
        call("RESTORE", "copy", 0, encode_payload(stream))
        assert call("XAUTOCLAIM", "copy", "g", "bob", 1_000_000, 0, "JUSTID")[1] == [added]


@pytest.mark.parametrize("version", ["redis-6", "redis-8", "valkey-9"])
def test_fuzzed_input_is_refused_or_gives_a_value_that_can_be_written(version, tmp_path):
    with server(version, tmp_path) as call:
        fill(call, version)
        call("SAVE")
        call("CONFIG", "SET", "rdbcompression", "no")
        payloads = [call("DUMP", key) for key in sorted(call("KEYS", "*"))]
    rng, accepted = random.Random(1), 0
    for payload in rng.choices(payloads, [len(payload) for payload in payloads], k=6000):
        damaged = signed(mutated(payload[:-10], rng), payload[-10])
        try:
            value = decode_payload(damaged)
        except RdbError:
            continue
        accepted += 1
        assert decode_payload(encode_payload(value, valkey=True)) == value, damaged
    assert 500 < accepted < 5500
    file = (tmp_path / "dump.rdb").read_bytes()
    for _ in range(600):
        damaged = file[:9] + mutated(file[9:-9], rng) + file[-9:]
        try:
            found = list(RdbReader(io.BytesIO(damaged)))
        except RdbError:
            continue
        # An early end with zeros behind it looks like a file without a checksum.
        assert damaged == file or "the bytes from offset" in found[-1].what, damaged
