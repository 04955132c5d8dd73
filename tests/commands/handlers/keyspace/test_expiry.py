"""TTLs: a value's own, the default of its bucket, and the commands that change them."""

from __future__ import annotations

import pytest

from tests.api.resp_harness import Harness, values_of
from tests.api.resp_node import NIL
from tests.commands.nodes import serving
from tests.node.cluster import run


def test_expired_values_are_gone_without_a_write(sadik: Harness) -> None:
    """Expiry is part of the version: the same on every replica, with no message."""
    sadik("SET", "k", "v", "PX", 100)
    stored = sadik.stored()
    sadik.clock.now_ms += 100
    assert sadik("GET", "k") == NIL
    assert sadik("TTL", "k") == b":-2\r\n"
    assert sadik.stored() == stored


def test_changing_the_expiry_keeps_metadata_and_set_drops_it(sadik: Harness) -> None:
    """The content type set over HTTP belongs to the value, so a new TTL keeps it."""
    record = sadik.record(b"k")
    record.put(b"v", metadata=b"type")
    sadik.store(record)
    for command in (("EXPIRE", "k", 100), ("PERSIST", "k"), ("APPEND", "k", "w"), ("GETEX", "k", "EX", 9)):
        sadik(*command)
        assert values_of(sadik, b"k")[0].metadata == b"type"
    sadik("SET", "k", "v")
    assert values_of(sadik, b"k")[0].metadata == b""


@pytest.mark.parametrize(
    "command",
    [
        ("SET", "k", "v"),
        ("SET", "k", "v", "KEEPTTL"),
        ("SETNX", "k", "v"),
        ("GETSET", "k", "v"),
        ("MSET", "k", "v"),
        ("APPEND", "k", "v"),
        ("SETRANGE", "k", 0, "v"),
        ("SADIK.PUT", "k", "", "v"),
    ],
)
def test_values_without_a_ttl_get_the_default_of_the_bucket(
    sadik: Harness, command: tuple[str | int, ...]
) -> None:
    """Whichever command first writes the value."""
    sadik.set_properties(ttl_ms=5000)
    sadik(*command)
    assert sadik("PTTL", "k") == b":5000\r\n"


def test_explicit_ttl_or_persist_overrides_the_default_of_the_bucket(sadik: Harness) -> None:
    """The bucket's TTL is a default, not a limit."""
    sadik.set_properties(ttl_ms=5000)
    sadik("SET", "k", "v", "PX", 9000)
    sadik.clock.now_ms += 1
    sadik("SET", "k", "w", "KEEPTTL")
    assert sadik("PTTL", "k") == b":8999\r\n"
    sadik("PERSIST", "k")
    assert sadik("PTTL", "k") == b":-1\r\n"
    sadik("APPEND", "k", "x")
    assert sadik("PTTL", "k") == b":-1\r\n"


@pytest.mark.parametrize("change", ["PERSIST k", "EXPIRE k 1000"])
@pytest.mark.parametrize(
    ("lines", "read"),
    [
        ("SET k 15 EX 5", "GET k"),
        ("INCRBY k 15|EXPIRE k 5", "GET k"),
        ("SET k 10|INCRBY k 5|EXPIRE k 5", "GET k"),
        ("SET k 10 EX 5|INCRBY k 5", "GET k"),
        ("SET k 10 EX 2|INCRBY k 5|EXPIRE k 3|EXPIRE k 5", "GET k"),
        ("HSET k f 10|HINCRBY k f 5|EXPIRE k 5", "HGET k f"),
        ("RPUSH k 15|EXPIRE k 5", "LINDEX k 0"),
    ],
)
def test_a_replica_that_misses_a_later_expiry_does_not_remove_the_key(lines, read, change) -> None:
    """The replica removes the value at the old expiry. That must not count as a delete at the others."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            call = nodes.caller("n1")
            for line in lines.split("|"):
                await call(*line.split())
            await nodes.pass_s(0.01)
            await nodes.cut_off("n3")
            assert await call(*change.split()) == 1
            await nodes.pass_s(8)
            assert await call(*read.split()) == "15"
            await nodes.rest()
            await nodes.repair()
            assert [await nodes.caller(name)(*read.split()) for name in ("n1", "n3")] == ["15", "15"]

    run(scenario())
