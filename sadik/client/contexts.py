"""A session's causal context for each key, and the check that its reads are monotonic.

A context is a vector clock. Each *entry* is an actor with a timestamp, up to which all writes of that actor
are known. A read is at least as new as an earlier one exactly if its timestamp is at least as high for every
actor. Applications treat contexts as opaque. This module decodes one format, and accepts a context in any
other format without a check. ``key_requests.py`` calls it after every read and write.

A read may lack entries without being stale, in these cases:

- **Flushes and purges.** Flushing a bucket removes all writes up to its flush timestamp, which contexts carry
  as ``cleared_at``. A read may lack those writes, but a read that does not know of the flush is stale.
  ``cleared_at`` also rises when the cluster purges tombstones (``node/data/purges.py``), and a read need not
  know of that.
- **Expiry.** Nodes remove an expired record within seconds, long before ``cleared_at`` reaches it. So for a
  key with a TTL, the session also compares values. A read may lack entries once all values that they cover
  have expired, unless it returns a value that the session has seen replaced, deleted or expired. Replies
  carry no dots, so a value is identified by its write time in milliseconds, and matched to the entries by
  that time.
- **A single node** forgets the entries from before its restarts at once, so a session does not compare reads
  in a single-node cluster.
- **A full context** keeps only its newest entries, so a missing entry does not count if it is older than all
  of these.

This module is compiled (``contexts.pxd``).
"""

from __future__ import annotations

from collections import OrderedDict
from math import inf
from operator import itemgetter
from typing import Final

from sadik.causality import context as format_
from sadik.client.answers import Reply
from sadik.ids import stamp_ms
from sadik.kernels import contexts, versions

DEFAULT_TTL: Final = 0
"""Stands for the expiry time of a value that was written with the bucket's default TTL."""


class SeenValue:
    """A live value of a key. Both times are Unix milliseconds.

    Attributes:
        written_ms: The write time, which identifies the value.
        expires_ms: The expiry time; infinite without a TTL, or DEFAULT_TTL.
        entries: The vector clock of the reply that returned the value. One of its entries covers the value.
    """

    def __init__(self, written_ms: int, expires_ms: float, entries: dict[int, int]) -> None:
        self.written_ms, self.expires_ms, self.entries = written_ms, expires_ms, entries


class Seen:
    """The writes of a key that a session has seen. It is never changed.

    Attributes:
        entries: The vector clock: the latest timestamp of each actor.
        cleared_at: The context's flush timestamp or purge cutoff (``causality/context.py``), or 0.
        values: The live values that the entries cover.
        has_ttl: Whether the key has had a TTL.
    """

    def __init__(
        self,
        entries: dict[int, int],
        cleared_at: int = 0,
        values: tuple[SeenValue, ...] = (),
        has_ttl: bool = False,
    ) -> None:
        self.entries, self.cleared_at, self.values, self.has_ttl = entries, cleared_at, values, has_ttl


NOTHING: Final = Seen({})


class Contexts:
    """The contexts of one session, for the ``keys_max`` most recently used keys."""

    def __init__(self, keys_max: int) -> None:
        self._keys_max = keys_max
        self._known: OrderedDict[bytes, tuple[bytes, Seen]] = OrderedDict()
        """The latest context of each key, and all that the session has seen of it."""

    def __len__(self) -> int:
        return len(self._known)

    def context(self, key: bytes) -> bytes:
        """The context of the latest answer for ``key``, which the next write sends; ``b""`` before any."""
        known = self._known.get(key)
        if known is None:
            return b""
        self._known.move_to_end(key)
        return known[0]

    def seen(self, key: bytes) -> Seen:
        """The writes that a read of ``key`` must show if it starts now."""
        known = self._known.get(key)
        return NOTHING if known is None else known[1]

    def on_read(self, key: bytes, reply: Reply, before: Seen) -> None:
        """Keep the result of a read that is not stale, unless the session has seen more by now.

        Args:
            before: The result of ``seen`` when the read began.
        """
        known, new = self.seen(key), seen_in(reply)
        missing = _missing(new, known)
        if known is before or not (missing or _lacks_flush(new, known)):
            # Keep the entries of expired values, because a stale replica may still have what those values
            # replaced.
            if missing or known.has_ttl:
                new = _merged(Seen(missing, has_ttl=known.has_ttl), new)
            self._keep(key, reply.context, new)

    def on_write(self, key: bytes, written: Seen, context: bytes) -> None:
        """Keep the context of a write, and add ``written`` to what the session has seen."""
        known = self.seen(key)
        # The write has replaced all values, except those covered by entries that its context lacks.
        values = [
            value
            for value in known.values
            if value.written_ms <= _last_missing_ms(written, Seen(value.entries))
        ]
        kept = Seen(known.entries, known.cleared_at, tuple(values), known.has_ttl)
        self._keep(key, context, _merged(kept, written))

    def replace(self, key: bytes, seen: Seen, context: bytes) -> None:
        """Replace all that the session has seen of ``key``."""
        self._keep(key, context, seen)

    def forget(self, key: bytes | None = None) -> None:
        """Forget the context of ``key``, or of all keys for None."""
        if key is None:
            self._known.clear()
        else:
            self._known.pop(key, None)

    def _keep(self, key: bytes, context: bytes, seen: Seen) -> None:
        self._known[key] = context, seen
        self._known.move_to_end(key)
        if len(self._known) > self._keys_max:
            self._known.popitem(last=False)


def covers(context: bytes, seen: Seen) -> bool:
    """Whether ``context`` includes all writes of ``seen``."""
    known = _parse(context)
    return known is None or not (_missing(known, seen) or _lacks_flush(known, seen))


def stale_until_ms(reply: Reply, seen: Seen, default_ttl_ms: int) -> float:
    """Return the cluster time until which a read counts as stale, given what the session has ``seen``.

    The result is 0 if the read is not stale, and infinite if expiry cannot explain what it lacks. Otherwise
    it is the latest expiry time of the values that the session has seen and the read lacks.
    """
    if covers(reply.context, seen):
        return 0
    observed = seen_in(reply)
    if not seen.has_ttl or _lacks_flush(observed, seen) or _shows_removed_value(observed, seen):
        return inf
    expiry_times = [
        value.written_ms + default_ttl_ms if value.expires_ms == DEFAULT_TTL else value.expires_ms
        for value in _missing_values(observed, seen)
    ]
    return max(expiry_times, default=0)


def _missing_values(observed: Seen, seen: Seen) -> list[SeenValue]:
    """Return the values of ``seen`` that the read lacks, and that a missing entry may cover."""
    last_missing_ms = _last_missing_ms(observed, seen)
    # A returned value from the millisecond of the last missing entry may be another actor's, so ignore it.
    shown_times = _write_times(observed) - {last_missing_ms}
    return [
        value
        for value in seen.values
        if value.written_ms <= last_missing_ms and value.written_ms not in shown_times
    ]


def _last_missing_ms(observed: Seen, seen: Seen) -> int:
    """Return the time of the newest missing entry, or 0. No missing entry covers a later value."""
    missing = _missing(observed, seen)
    return stamp_ms(max(missing.values())) if missing else 0


def _write_times(seen: Seen) -> set[int]:
    return {value.written_ms for value in seen.values}


def _missing(observed: Seen, seen: Seen) -> dict[int, int]:
    """Return the entries of ``seen`` that an answer lacks, unless a flush or a purge explains that."""
    entries = observed.entries
    if entries == seen.entries:
        return {}
    # A full context may have left out its oldest entries.
    oldest = min(entries.values()) if len(entries) >= format_.ENTRIES_MAX else 0
    return {
        actor: timestamp
        for actor, timestamp in seen.entries.items()
        if timestamp > max(entries.get(actor, 0), observed.cleared_at)
        and (actor in entries or timestamp >= oldest)
    }


def _lacks_flush(observed: Seen, seen: Seen) -> bool:
    return observed.cleared_at < seen.cleared_at and format_.is_flush(seen.cleared_at)


def _shows_removed_value(observed: Seen, seen: Seen) -> bool:
    """Return True if a read shows a value that the session has seen replaced, deleted or expired.

    Such a value is not among the session's live values, and is not from a write that is new to the session.
    """
    unknown_times = _write_times(observed) - _write_times(seen)
    return any(not _may_be_new(written_ms, observed, seen) for written_ms in unknown_times)


def _may_be_new(written_ms: int, observed: Seen, seen: Seen) -> bool:
    """Return True if a write time falls in a range of some actor that only ``observed`` covers."""
    for actor, timestamp in observed.entries.items():
        known = seen.entries.get(actor, 0)
        known_ms, last_ms = stamp_ms(known), stamp_ms(timestamp)
        # The actor's last event is new even if it shares its millisecond with the last known one.
        if timestamp > known and (known_ms < written_ms < last_ms or written_ms == last_ms):
            return True
    return False


def _merged(before: Seen, new: Seen) -> Seen:
    entries = dict(before.entries)
    for actor, timestamp in new.entries.items():
        entries[actor] = max(entries.get(actor, 0), timestamp)
    if len(entries) > format_.ENTRIES_MAX:
        entries = dict(sorted(entries.items(), key=itemgetter(1))[-format_.ENTRIES_MAX :])
    values = (*before.values, *new.values)[-versions.SIBLINGS_MAX :]
    return Seen(entries, max(before.cleared_at, new.cleared_at), values, before.has_ttl or new.has_ttl)


def seen_in(reply: Reply) -> Seen:
    """The writes that a read shows."""
    seen = seen_by(reply.context)
    values = [
        SeenValue(sibling.stamp_ms, sibling.expires_at_ms or inf, seen.entries) for sibling in reply.siblings
    ]
    return _with_values(seen, values)


def seen_after(context: bytes, *, is_delete: bool, ttl_ms: int | None) -> Seen:
    """The writes that a key has after a write that returned ``context``."""
    seen = seen_by(context)
    if is_delete or not seen.entries:
        return _with_values(seen, [])
    # The reply has only a context, whose newest entry is taken for the write.
    timestamp, actor = max([(timestamp, actor) for actor, timestamp in seen.entries.items()])
    written_ms = stamp_ms(timestamp)
    expires_ms = DEFAULT_TTL if _is_ephemeral(actor) else inf
    if ttl_ms is not None:
        expires_ms = written_ms + ttl_ms
    return _with_values(seen, [SeenValue(written_ms, expires_ms, seen.entries)])


def _with_values(seen: Seen, values: list[SeenValue]) -> Seen:
    has_ttl = False
    for value in values:
        has_ttl |= value.expires_ms < inf
    for actor in seen.entries:
        has_ttl |= _is_ephemeral(actor)
    return Seen(seen.entries, seen.cleared_at, tuple(values), has_ttl)


def _is_ephemeral(actor: int) -> bool:
    """Return True for an actor whose writes leave no tombstone when they expire."""
    return actor == versions.ephemeral(actor)


def seen_by(context: bytes) -> Seen:
    """The writes that a context covers; none for an unknown format."""
    seen = _parse(context)
    return NOTHING if seen is None else seen


def _parse(context: bytes) -> Seen | None:
    """Decode a context; None for an unknown format.

    Only nodes check the MAC, because that needs the cluster's id.
    """
    if not context:
        return NOTHING
    fields = contexts.peek(context)
    return None if fields is None else Seen(fields[0], fields[1])
