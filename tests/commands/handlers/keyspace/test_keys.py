"""Commands on keys of any type and on whole buckets: tombstones, pages, flushes."""

from __future__ import annotations

import pytest

from sadik.commands.handlers.keyspace.keys import SCAN_COUNT_MAX
from sadik.kernels import versions
from tests.api.resp_harness import Harness, decode, values_of
from tests.api.resp_node import OK


@pytest.mark.parametrize(
    "command",
    [
        ("DEL", "k"),
        ("UNLINK", "k"),
        ("GETDEL", "k"),
        ("EXPIRE", "k", -1),
        ("PEXPIREAT", "k", 1),
        ("PEXPIREAT", "k", -(2**63)),
        ("GETEX", "k", "PXAT", 1),
        ("SET", "k", "v", "PXAT", 1),
    ],
)
def test_every_way_to_remove_a_key_writes_a_tombstone(sadik: Harness, command: tuple[str | int, ...]) -> None:
    """A key that merely vanished here would come back from another replica."""
    sadik("SET", "k", "v")
    assert not sadik(*command).startswith(b"-")
    assert sadik("EXISTS", "k") == b":0\r\n"
    assert [value.flags for value in values_of(sadik, b"k")] == [versions.TOMBSTONE]


@pytest.mark.parametrize("command", [("DEL", "k"), ("GETDEL", "k"), ("EXPIRE", "k", -1), ("PERSIST", "k")])
def test_commands_on_a_missing_key_write_nothing(sadik: Harness, command: tuple[str | int, ...]) -> None:
    """Tombstones for keys that never existed would fill the store."""
    sadik(*command)
    assert sadik.stored() == {}


@pytest.mark.parametrize("command", ["GET", "SET", "DEL", "MGET", "SADIK.GET", "SADIK.PUT", "MEMORY"])
def test_keys_that_cannot_be_stored_are_refused(sadik: Harness, command: str) -> None:
    """Every command that takes a key gives the same error."""
    key = b"k" * 65536
    arguments = {"SET": (key, "v"), "SADIK.PUT": (key, "", "v"), "MEMORY": ("USAGE", key)}.get(
        command, (key,)
    )
    assert sadik(command, *arguments) == b"-ERR key must be at most 65535 bytes\r\n"


def test_scan_walks_every_key_once_from_any_cursor(sadik: Harness) -> None:
    """The cursor is the whole state, so a node that has not seen the earlier pages can continue a scan."""
    names = [b"key%d" % number for number in range(60)]
    for name in names:
        sadik("SET", name, "v")
    sadik("SET", "gone", "v")
    sadik("DEL", "gone")
    found: list[bytes] = []
    cursor, replies = b"0", {}
    while True:
        replies[cursor] = sadik("SCAN", cursor, "COUNT", 7)
        cursor, page = decode(replies[cursor])
        found += page
        if cursor == b"0":
            break
    assert sorted(found) == sorted(names)
    assert len(replies) > 2
    with Harness() as fresh:
        for name in [*names, b"gone"]:
            fresh("SET", name, "v")
        fresh("DEL", "gone")
        assert {cursor: fresh("SCAN", cursor, "COUNT", 7) for cursor in reversed(replies)} == replies
    assert sorted(decode(sadik("KEYS", "key1*"))) == sorted(
        name for name in names if name.startswith(b"key1")
    )


def test_scan_for_another_type_advances_with_empty_pages(sadik: Harness) -> None:
    """The cursor must still reach the end."""
    for number in range(12):
        sadik("SET", number, "v")
    cursor, page = decode(sadik("SCAN", 0, "TYPE", "hash"))
    assert (cursor != b"0", page) == (True, [])
    assert decode(sadik("SCAN", cursor, "TYPE", "hash")) == [b"0", []]


@pytest.mark.parametrize("cursor", ["9223372036854775808", str(1 << 52), "-1", "", "1 ", "+1", "x", "1" * 30])
def test_invalid_cursors_are_refused(sadik: Harness, cursor: str) -> None:
    """The error text is that of Redis, because clients match it."""
    assert sadik("SCAN", cursor) == b"-ERR invalid cursor\r\n"


def test_scan_counts_are_bounded(sadik: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """COUNT is a hint, so a client cannot block the event loop with a large one."""
    seen: list[int] = []
    inner = sadik.server.node.listing.page
    monkeypatch.setattr(
        sadik.server.node.listing,
        "page",
        lambda bucket, cursor, count, only: seen.append(count) or inner(bucket, cursor, count),
    )
    assert not sadik("SCAN", 0, "COUNT", 2**62).startswith(b"-")
    assert seen == [SCAN_COUNT_MAX]


def test_flushdb_and_flushall_hide_only_earlier_keys_of_their_buckets(sadik: Harness) -> None:
    """FLUSHDB flushes the current bucket. FLUSHALL flushes those that SELECT reaches, but no named ones."""
    for bucket in ("0", "7", "named"):
        sadik("SADIK.USE", bucket)
        sadik("SET", "k", "v")
    sadik("SELECT", 0)
    assert sadik("FLUSHDB") == OK
    assert sadik("DBSIZE") == b":0\r\n"
    sadik("SET", "k", "w")
    assert decode(sadik("GET", "k")) == b"w"
    assert sadik("FLUSHALL", "ASYNC") == OK
    counts = []
    for bucket in ("0", "7", "named"):
        sadik("SADIK.USE", bucket)
        counts.append(decode(sadik("DBSIZE")))
    assert counts == [0, 0, 1]


def test_idle_time_counts_from_the_last_write(sadik: Harness) -> None:
    """Reads are not tracked, so they do not reset it."""
    sadik("SET", "k", "v")
    sadik.clock.now_ms += 7900
    sadik("GET", "k")
    assert sadik("OBJECT", "IDLETIME", "k") == b":7\r\n"
