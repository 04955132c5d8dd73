"""What a session has seen, and what a later read must include."""

from __future__ import annotations

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.client import Reply, Sibling
from sadik.client.contexts import (
    NOTHING,
    Contexts,
    Seen,
    covers,
    seen_after,
    seen_by,
    seen_in,
    stale_until_ms,
)
from sadik.ids import timestamp_at
from sadik.kernels.reference import versions
from tests.client.fake_nodes import context_of

KEY = b"key"
entries = st.dictionaries(st.integers(1, 6), st.integers(1, 9), max_size=5)


def context_for(seen: dict[int, int]) -> bytes:
    return context_of(KEY, *sorted(seen.items()))


def clock(seen: Seen) -> tuple[dict[int, int], int]:
    return seen.entries, seen.cleared_at


def read(contexts: Contexts, key: bytes, context: bytes) -> None:
    contexts.on_read(key, Reply((), context), NOTHING)


def write(contexts: Contexts, key: bytes, context: bytes) -> None:
    contexts.on_write(key, seen_by(context), context)


@given(entries, entries)
def test_covers_agrees_with_merge(later, earlier):
    """A read includes an earlier one exactly when merging the earlier one into it changes nothing."""
    left, right = (versions.encode(sorted(clock.items()), ()) if clock else b"" for clock in (later, earlier))
    includes = versions.merge(left, right) == left
    assert covers(context_for(later), seen_by(context_for(earlier))) is includes


def test_entries_are_found_with_and_without_a_hint():
    """The hint is not part of what was seen."""
    assert clock(seen_by(context_of(KEY, (1, 2), (3, 4)))) == clock(Seen({1: 2, 3: 4}))
    assert clock(seen_by(context_of(KEY, (1, 2), (3, 4), hint=7))) == clock(Seen({1: 2, 3: 4}))
    assert clock(seen_by(b"")) == clock(NOTHING)


def test_context_in_an_unknown_format_is_not_checked():
    """Nodes may be newer than their clients, so reads continue without the staleness check."""
    for unknown in (b"!", b"AgAA", b"AQ", context_of(KEY, (1, 2))[:-3], b"AQ" + b"_" * 30):
        assert covers(unknown, Seen({1: 2})) is True
        assert clock(seen_by(unknown)) == clock(NOTHING)


def test_empty_context_covers_nothing_that_was_seen():
    """A replica that has no version of the key is behind every read that saw one."""
    assert covers(b"", Seen({1: 1})) is False
    assert covers(b"", NOTHING) is True


def test_context_need_not_cover_flushed_events():
    """Events up to ``cleared_at`` are gone permanently, but later ones must still be covered."""
    for known in ((), ((1, 9),)):
        context = context_of(KEY, *known, cleared_at=7)
        assert clock(seen_by(context)) == clock(Seen(dict(known), 7))
        assert covers(context, Seen({1: 5, 2: 7})) is True
        assert covers(context, Seen({2: 8})) is False


def test_replica_that_has_missed_a_flush_is_stale():
    """It still returns values that the session knows to be flushed."""
    contexts = Contexts(10)
    read(contexts, KEY, context_of(KEY, cleared_at=7))
    assert covers(context_of(KEY, (1, 5)), contexts.seen(KEY)) is False
    write(contexts, KEY, context_of(KEY, (1, 9)))
    assert clock(contexts.seen(KEY)) == clock(Seen({1: 9}, 7))


def test_full_context_may_lack_only_the_oldest_entries():
    """Beyond 64 entries, nodes omit the oldest, which is not a stale read. A missing newer entry is."""
    full = context_for({actor: 1000 + actor for actor in range(1, 65)})
    assert covers(full, Seen({99: 1000})) is True
    assert covers(full, Seen({99: 1002})) is False
    assert covers(full, Seen({5: 1006})) is False
    assert covers(context_for({1: 1001}), Seen({99: 1000})) is False


def test_write_adds_its_own_event_to_what_was_seen():
    """Read your writes: the next read must reach the new context, and what was read before."""
    contexts = Contexts(10)
    read(contexts, KEY, context_for({1: 5, 2: 3}))
    write(contexts, KEY, context_for({1: 9}))
    assert contexts.context(KEY) == context_for({1: 9})
    assert contexts.seen(KEY).entries == {1: 9, 2: 3}


def test_older_reply_does_not_roll_back_the_context():
    """Two reads of one session may overtake each other."""
    contexts = Contexts(10)
    read(contexts, KEY, context_for({1: 5}))
    read(contexts, KEY, context_for({1: 4}))
    assert contexts.context(KEY) == context_for({1: 5})


def test_overtaken_read_does_not_undo_a_flush():
    contexts = Contexts(10)
    read(contexts, KEY, flushed := context_of(KEY, cleared_at=7))
    read(contexts, KEY, context_for({1: 5}))
    assert contexts.context(KEY) == flushed


def test_replace_and_forget_reset_what_was_seen():
    """A session uses them if it does not check for staleness, or is asked to forget a key."""
    contexts = Contexts(10)
    read(contexts, KEY, context_for({1: 5}))
    read(contexts, b"other", context_for({1: 5}))
    contexts.replace(KEY, Seen({2: 1}), context_for({2: 1}))
    assert contexts.seen(KEY).entries == {2: 1}
    contexts.forget(KEY)
    contexts.forget(b"never seen")
    assert (contexts.context(KEY), len(contexts)) == (b"", 1)
    contexts.forget()
    assert len(contexts) == 0


def test_least_recently_used_key_is_evicted_at_the_limit():
    contexts = Contexts(3)
    for number in range(3):
        read(contexts, b"%d" % number, context_for({1: 1}))
    assert contexts.context(b"0")
    read(contexts, b"3", context_for({1: 1}))
    assert [bool(contexts.context(b"%d" % number)) for number in range(4)] == [True, False, True, True]


def test_entries_per_key_are_bounded():
    """Restarted nodes keep adding actors, so only the newest 64 are compared."""
    contexts = Contexts(3)
    for actor in range(1, 200):
        write(contexts, KEY, context_for({actor: actor}))
    assert contexts.seen(KEY).entries == {actor: actor for actor in range(136, 200)}


A, B, REGULAR = versions.ephemeral(1), versions.ephemeral(2), 3


def reply(seen_ms: dict[int, int], *values: tuple[int, int | None], cleared_at: int = 0) -> Reply:
    """A read with entries in milliseconds, and the times at which its values were written and expire."""
    context = context_of(
        KEY, *sorted((actor, timestamp_at(ms)) for actor, ms in seen_ms.items()), cleared_at=cleared_at
    )
    return Reply(tuple(Sibling(b"v", *times) for times in values), context)


@pytest.mark.parametrize(
    ("earlier", "later", "until_ms"),
    [
        pytest.param(reply({A: 10}, (10, 90)), reply({}), 90, id="missing until it expires"),
        pytest.param(reply({A: 10}, (10, 90)), reply({B: 95}, (95, None)), 90, id="written anew"),
        pytest.param(reply({A: 10}, (10, 90)), reply({B: 5}, (5, None)), 90, id="older concurrent value"),
        pytest.param(reply({A: 10}, (10, 90)), reply({B: 7}, (7, 99), (5, 99)), 90, id="unseen siblings"),
        pytest.param(reply({A: 10}, (10, 90)), reply({A: 5}, (5, 80)), inf, id="replaced value"),
        pytest.param(
            reply({A: 9, B: 10}, (10, 90), (9, 70)), reply({B: 10}, (10, 90)), 70, id="lost sibling"
        ),
        pytest.param(reply({A: 10}), reply({}), 0, id="tombstone"),
        pytest.param(reply({A: 5, B: 10}), reply({A: 5}, (5, 90)), inf, id="deleted value"),
        pytest.param(reply({A: 5, B: 9}), reply({A: 12}, (12, 99), (5, 90)), inf, id="deleted sibling"),
        pytest.param(reply({A: 5, B: 10}, (10, 90)), reply({B: 10}, (10, 90)), 0, id="entry without value"),
        pytest.param(reply({A: 5, B: 9}, (5, 90)), reply({A: 5}, (5, 90)), 0, id="later sibling has gone"),
        pytest.param(reply({A: 5, B: 5}, (5, 90)), reply({A: 5}, (5, 80)), 90, id="same millisecond"),
        pytest.param(reply({A: 5, REGULAR: 10}, (10, None)), reply({}), inf, id="permanent value"),
        pytest.param(reply({REGULAR: 10}), reply({}), inf, id="tombstone of a permanent value"),
        pytest.param(reply({REGULAR: 10}, (10, 90)), reply({}), 90, id="counter"),
        pytest.param(reply({A: 10}, cleared_at=7), reply({}), inf, id="flush"),
    ],
)
def test_expiry_explains_only_the_absence_of_expired_values(earlier, later, until_ms):
    assert stale_until_ms(later, seen_in(earlier), 0) == until_ms


@pytest.mark.parametrize(
    ("actor", "is_delete", "ttl_ms", "until_ms"),
    [(A, False, 30, 40), (A, False, None, 510), (REGULAR, False, None, inf), (A, True, None, 0)],
)
def test_a_written_value_expires_by_its_own_ttl_or_the_buckets(actor, is_delete, ttl_ms, until_ms):
    written = seen_after(reply({B: 5, actor: 10}).context, is_delete=is_delete, ttl_ms=ttl_ms)
    assert stale_until_ms(reply({}), written, 500) == until_ms


def test_a_session_recognises_stale_reads_after_it_has_accepted_an_expiry():
    contexts = Contexts(10)
    for read_reply in (reply({A: 10}, (10, 90)), reply({})):
        contexts.on_read(KEY, read_reply, contexts.seen(KEY))
    assert (contexts.context(KEY), stale_until_ms(reply({}), contexts.seen(KEY), 0)) == (b"", 0)
    assert stale_until_ms(reply({A: 5}, (5, None)), contexts.seen(KEY), 0) == inf
    for ms, is_delete in ((100, False), (110, True)):
        context = reply({REGULAR: ms}).context
        contexts.on_write(KEY, seen_after(context, is_delete=is_delete, ttl_ms=None), context)
    assert stale_until_ms(reply({REGULAR: 110}), contexts.seen(KEY), 0) == 0
    assert stale_until_ms(reply({REGULAR: 100}, (100, None)), contexts.seen(KEY), 0) == inf


def test_a_write_keeps_the_values_that_its_context_does_not_cover():
    contexts, context = Contexts(10), reply({B: 20}).context
    contexts.on_read(KEY, reply({A: 10}, (10, 90)), NOTHING)
    contexts.on_write(KEY, seen_after(context, is_delete=False, ttl_ms=500), context)
    assert stale_until_ms(reply({B: 20}, (20, 520)), contexts.seen(KEY), 0) == 90


def test_a_delete_removes_a_value_although_its_context_lacks_an_expired_sibling():
    contexts, deleted = Contexts(10), reply({A: 10, B: 30}).context
    stale = reply({A: 20}, (10, None), (20, 25))
    contexts.on_read(KEY, stale, NOTHING)
    contexts.on_read(KEY, reply({A: 10}, (10, None)), contexts.seen(KEY))
    contexts.on_write(KEY, seen_after(deleted, is_delete=True, ttl_ms=None), deleted)
    assert stale_until_ms(reply({A: 20}, (10, None)), contexts.seen(KEY), 0) == inf
