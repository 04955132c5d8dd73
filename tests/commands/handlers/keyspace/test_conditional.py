"""Locks without scripts: SET NX acquires one, and DELEX IFEQ releases it if the caller still holds it."""

from __future__ import annotations

import pytest

from tests.api.resp_harness import Harness


def test_only_the_holder_can_release_a_lock(sadik: Harness) -> None:
    assert sadik("SET", "job", "mine", "NX", "PX", 10_000) == b"+OK\r\n"
    assert sadik("SET", "job", "theirs", "NX") == b"$-1\r\n"
    assert sadik("DELEX", "job", "IFEQ", "theirs") == b":0\r\n"
    assert sadik("DELEX", "job", "ifeq", "mine") == b":1\r\n"
    assert sadik("DELEX", "job", "IFEQ", "mine") == b":0\r\n"
    assert sadik("SET", "job", "theirs", "NX") == b"+OK\r\n"


def test_expired_lock_matches_no_condition(sadik: Harness) -> None:
    """Its former holder cannot release it either, since another client may have acquired it."""
    sadik("SET", "job", "mine", "NX", "PX", 10)
    sadik.clock.now_ms += 20
    assert sadik("DELEX", "job", "IFEQ", "mine") == b":0\r\n"
    assert sadik("DELEX", "job", "IFNE", "mine") == b":0\r\n"
    assert sadik("SET", "job", "theirs", "NX", client=sadik.connect()) == b"+OK\r\n"
    assert sadik("DELEX", "job", "IFEQ", "mine") == b":0\r\n"
    assert sadik("GET", "job") == b"$6\r\ntheirs\r\n"


def test_delex_with_ifne_no_condition_or_invalid_conditions(sadik: Harness) -> None:
    """The conditions are those of Redis 8.4, except for digests."""
    for condition, deleted in ((("IFNE", "v"), 0), (("IFNE", "w"), 1), ((), 1)):
        sadik("SET", "k", "v")
        assert sadik("DELEX", "k", *condition) == b":%d\r\n" % deleted
    for condition in (("IFEQ",), ("IFXX", "v"), ("IFEQ", "v", "w")):
        assert sadik("DELEX", "k", *condition) == b"-ERR syntax error\r\n"
    assert b"does not support digest conditions" in sadik("DELEX", "k", "IFDEQ", "0" * 16)


def test_set_compares_the_old_value(sadik: Harness) -> None:
    assert sadik("SET", "k", "1", "IFEQ", "") == b"$-1\r\n"
    assert sadik("SET", "k", "1", "IFNE", "") == b"+OK\r\n"
    assert sadik("SET", "k", "2", "IFNE", "1") == b"$-1\r\n"
    assert sadik("SET", "k", "2", "IFEQ", "0", "GET") == b"$1\r\n1\r\n"
    assert sadik("SET", "k", "2", "EX", 100, "ifeq", "1") == b"+OK\r\n"
    assert sadik("SET", "k", "3", "KEEPTTL", "GET", "IFEQ", "2") == b"$1\r\n2\r\n"
    assert (sadik("GET", "k"), sadik("TTL", "k")) == (b"$1\r\n3\r\n", b":100\r\n")


def test_set_takes_one_condition(sadik: Harness) -> None:
    for options in ("IFEQ", "IFEQ v NX", "XX IFNE v", "IFEQ v IFNE w", "IFEQ v KEEPTTL EX 1"):
        assert sadik("SET", "k", "v", *options.split()) == b"-ERR syntax error\r\n"
    assert b"does not support digest conditions" in sadik("SET", "k", "v", "IFDEQ", "0" * 16)
    assert sadik("EXISTS", "k") == b":0\r\n"


@pytest.mark.parametrize("creation", ["HSET k f v", "SADD k m", "ZADD k 1 m", "RPUSH k m", "XADD k 1 f v"])
def test_delex_needs_a_string_only_with_a_condition(sadik: Harness, creation: str) -> None:
    created = sadik(*creation.split())
    assert sadik("DELEX", "k", "IFNE", "v").startswith(b"-WRONGTYPE")
    assert [sadik(name, "k") for name in ("DELEX", "EXISTS", "DELEX")] == [b":1\r\n", b":0\r\n", b":0\r\n"]
    assert sadik(*creation.split()) == created
