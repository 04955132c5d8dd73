"""Bugs in the deletion and expiry of counters and collections.

Each context manager plants its bug in the nodes that start within it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sadik.features.caches.purge_history import PurgeHistory
from sadik.features.collections.collector import CollectionCollector
from sadik.features.collections.revival import Reviver
from sadik.kernels import replica, typed, versions
from sadik.node.data.fence import FencedBackdating
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from tests.mutants.mutant import replaced, wrapped_handlers


@contextmanager
def an_outdated_expiry_removes_elements() -> Iterator[None]:
    """A replica removes a key's elements according to its local expiry, without asking other replicas. When
    it learns of a later expiry, it does not fetch the elements again."""
    with (
        replaced(CollectionCollector, "_has_replicas", lambda self, bucket: False),
        replaced(AntiEntropy, "note_gap", lambda self, bucket: None),
    ):
        yield


@contextmanager
def an_expiry_ends_only_older_timestamps() -> Iterator[None]:
    """The expiry of a key hides only the writes with earlier timestamps. A counter or collection that a node
    with a fast clock has created after that time stays for ever."""

    def backdating(handler: Any, call: Any) -> Any:
        reply, record = handler(call), call.record
        if record.changed:
            record.encoded = _with_heads_before_their_expiry(record.encoded)
            record.restore(record.encoded)
        return reply

    with wrapped_handlers("expire pexpire expireat pexpireat", backdating):
        yield


def _with_heads_before_their_expiry(stored: bytes) -> bytes:
    """Give the head the timestamp of its expiry, because the kernels hide all that is older than the head."""
    entries, values = versions.decode(stored)
    seen, left = dict(entries), []
    for value in values:
        if value.kind == typed.HEAD and 0 <= value.expires_at_ms << 16 < value.stamp:
            value = value._replace(actor=value.actor ^ value.stamp, stamp=value.expires_at_ms << 16)
            seen[value.actor] = value.stamp
        left.append(value)
    return versions.encode(sorted(seen.items()), sorted(left))


@contextmanager
def a_hidden_element_waits_for_its_key() -> Iterator[None]:
    """An element that is newer than the delete of its key stays hidden until the key has a head again."""
    with replaced(Reviver, "revive", lambda self, *arguments: None):
        yield


@contextmanager
def a_series_is_not_backdated() -> Iterator[None]:
    """A counter's first increment is added to a concurrent SET, although its reply does not include it."""
    with replaced(FencedBackdating, "series_earliest", lambda self, *arguments: 0):
        yield


@contextmanager
def the_dot_of_an_increment_is_not_backdated() -> Iterator[None]:
    """A reset that follows an increment hides a concurrent SET that both have missed."""
    increment, apply = typed.increment, replica.apply
    with (
        replaced(typed, "increment", lambda *arguments: increment(*arguments[:6])),
        replaced(replica, "apply", lambda *given, **named: apply(*given[:8], 0, *given[9:], **named)),
    ):
        yield


@contextmanager
def a_settle_limits_backdating_at_once() -> Iterator[None]:
    """In a cache, an update ranks above an eviction's timestamp, and so above a blind write in flight."""
    with replaced(PurgeHistory, "_advance_clock", PurgeHistory._limit_backdating):
        yield
