"""The SADIK.* commands: contexts, siblings, named buckets, and the replicas of a key."""

from __future__ import annotations

import pytest

from tests.api.resp_harness import Harness, decode
from tests.api.resp_node import NIL, OK


def test_put_with_the_context_of_a_read_replaces_what_it_saw(sadik: Harness) -> None:
    """It replaces nothing else, so a concurrent write stays as a sibling."""
    sadik("SADIK.PUT", "k", "", "one")
    context, _ = decode(sadik("SADIK.GET", "k"))
    assert decode(sadik("SADIK.PUT", "k", context, "two")) not in (None, b"")
    assert sadik("SADIK.PUT", "k", context, "three") == NIL
    newer, found = decode(sadik("SADIK.GET", "k"))
    assert [value for value, _, _ in found] == [b"three", b"two"]
    assert decode(sadik("SADIK.PUT", "k", newer, "four")) is not None
    assert [value for value, _, _ in decode(sadik("SADIK.GET", "k"))[1]] == [b"four"]


def test_delete_with_a_stale_context_leaves_what_it_had_not_seen(sadik: Harness) -> None:
    """A delete is a write like any other."""
    stale = decode(sadik("SADIK.PUT", "k", "", "one"))
    sadik("SADIK.PUT", "k", stale, "two")
    assert sadik("SADIK.DEL", "k", stale) == NIL
    context, found = decode(sadik("SADIK.GET", "k"))
    assert [value for value, _, _ in found] == [b"two"]
    # The tombstone is newer than the value that it had not seen, and RESP shows the newest.
    assert sadik("GET", "k") == NIL
    assert decode(sadik("SADIK.DEL", "k", context)) is not None
    assert decode(sadik("SADIK.GET", "k"))[1] == []


def test_a_deleted_key_has_a_context_and_an_unknown_one_has_none(sadik: Harness) -> None:
    """The next write after a delete can say that it has seen it."""
    assert decode(sadik("SADIK.GET", "k")) == [b"", []]
    sadik("SET", "k", "v")
    sadik("DEL", "k")
    context, found = decode(sadik("SADIK.GET", "k"))
    assert (bool(context), found) == (True, [])


def test_sadik_get_returns_timestamp_and_expiry(sadik: Harness) -> None:
    """Both are in milliseconds, and an expiry of -1 means never."""
    now_ms = sadik.clock.now_ms
    sadik("SADIK.PUT", "k", "", "v", "ttl_ms", 250)
    assert decode(sadik("SADIK.GET", "k", "R", 1, "pr", 1, "TIMEOUT_MS", 50))[1] == [
        [b"v", now_ms, now_ms + 250]
    ]
    sadik("SET", "k", "v")
    assert decode(sadik("SADIK.GET", "k"))[1] == [[b"v", now_ms, -1]]


def test_contexts_are_bound_to_their_key(sadik: Harness) -> None:
    """A foreign or damaged context is refused; it may cover what its client never saw."""
    context = decode(sadik("SADIK.PUT", "k", "", "v"))
    before = sadik.stored()
    for command in (
        ("SADIK.PUT", "j", context, "v"),
        ("SADIK.DEL", "j", context),
        ("SADIK.PUT", "k", "x", "v"),
    ):
        assert sadik(*command).startswith(b"-BADCONTEXT "), command
    assert sadik.stored() == before


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (("SADIK.GET", "k", "R"), "option 'R' has no value"),
        (
            ("SADIK.GET", "k", "W", 1),
            "option w is not valid for this command; valid options are pr, r, timeout_ms",
        ),
        (("SADIK.GET", "k", "R", 2), "r=2 exceeds the bucket's replica count (1)"),
        (("SADIK.GET", "k", "R", 0), "option r must be 1 to"),
        (("SADIK.GET", "k", "R", "x"), "option r must be a positive whole number"),
        (("SADIK.GET", "k", "R", 1, "r", 1), "option r is given twice"),
        (("SADIK.PUT", "k", "", "v", "R", 1), "option r is not valid for this command"),
        (("SADIK.PUT", "k", "", "v", "Q\r\n", 1), "unknown option 'Q\\r\\n'"),
        (("SADIK.DEL", "k", "", "TTL_MS", 1), "option ttl_ms is not valid for this command"),
    ],
)
def test_native_options_are_checked_before_any_effect(
    sadik: Harness, command: tuple[str | int, ...], reason: str
) -> None:
    """An option that would be ignored is a mistake of the caller."""
    reply = sadik(*command)
    assert reply.startswith(f"-ERR {reason}".encode()), reply
    assert sadik.stored() == {}


def test_use_and_select_choose_the_bucket(sadik: Harness) -> None:
    """One key in two buckets is two keys."""
    assert sadik("SADIK.USE", "users \xff") == OK
    sadik("SET", "k", "there")
    assert sadik("SELECT", 0) == OK
    assert sadik("GET", "k") == NIL
    assert sadik("SADIK.USE", "users \xff") == OK
    assert decode(sadik("GET", "k")) == b"there"
    for bucket in ("", "b" * 256):
        assert sadik("SADIK.USE", bucket).startswith(b"-ERR invalid bucket name: expected 1 to 255 bytes")
    assert sadik("GET", "k").startswith(b"-ERR an earlier SADIK.USE failed")
    assert sadik("SADIK.USE", "users \xff") == OK
    assert decode(sadik("GET", "k")) == b"there"


@pytest.mark.parametrize("protocol", [2, 3])
def test_explain_is_a_map_of_what_each_replica_has(sadik: Harness, protocol: int) -> None:
    """Actors and tokens are uint64 and go as text, because RESP integers are signed."""
    sadik("HELLO", protocol)
    sadik("SADIK.PUT", "k", "", "one")
    sadik("SADIK.PUT", "k", "", "two")
    reply = decode(sadik("SADIK.EXPLAIN", "k"))
    fields = reply if protocol == 3 else dict(zip(reply[::2], reply[1::2], strict=True))
    assert fields[b"token"] == b"%d" % int.from_bytes(sadik.record(b"k").digest[:8], "big")
    assert (fields[b"bucket"], fields[b"key"], fields[b"n"]) == (b"0", b"k", 1)
    replica = fields[b"replicas"][0]
    replica = replica if protocol == 3 else dict(zip(replica[::2], replica[1::2], strict=True))
    assert (replica[b"siblings"], replica[b"state"], replica[b"up"]) == (2, b"stored", 1)
    ((actor, timestamp),) = sadik.record(b"k").context()
    assert replica[b"entries"] == [[b"%016x" % actor, timestamp]]


def test_keys_of_native_commands_are_known(sadik: Harness) -> None:
    """COMMAND GETKEYS names the keys that the server reads and hashes."""
    assert decode(sadik("COMMAND", "GETKEYS", "SADIK.PUT", "k", "", "v")) == [b"k"]
    assert decode(sadik("COMMAND", "GETKEYS", "EVAL", "return 1", 2, "a", "b", "c")) == [b"a", b"b"]
    assert decode(sadik("COMMAND", "GETKEYSANDFLAGS", "DEL", "a", "b")) == [
        [b"a", [b"RM", b"delete"]],
        [b"b", [b"RM", b"delete"]],
    ]
    assert sadik("COMMAND", "GETKEYS", "SADIK.USE", "b").startswith(b"-ERR The command has no key")
