"""``Record``: one key or element as a command handler sees it, with the methods that read and change it.

A record wraps an encoded version set. A change is visible to the next command at once, and its transaction
stores it later (``features/transactions/transaction.py``). The terms come from
``kernels/reference/typed.py``:

- A *kind* is the type of a collection, such as a hash or a set. It is 0 for strings and counters.
- A *view* is the visible state of a version set at a given time.
- A *head* is a special value that holds a key's kind, creation time, expiry and clear timestamp.
- ``cleared_at`` is the timestamp at or below which a key's totals and elements are hidden, after a flush,
  delete, overwrite or expiry.
- A counter is an optional base value plus *totals*, each the running sum of one actor's *series* of
  increments.
- Each actor has a second, *ephemeral* ID, for writes that expire no earlier than all that they replace. If a
  set has only such IDs, every older copy on any replica has expired once its last value has. So it is then
  removed without a tombstone.

This module is compiled (``records.pxd``). Over 600 lines, because a compiled class cannot be split.

**Timestamps.** The greater timestamp decides which of two concurrent writes clients see. Each write first
draws a ``fresh`` one from the clock, above ``known``, the greatest timestamp that it must supersede. A write
that depends on what it has read is then *backdated*, to just above ``known``. Otherwise an APPEND could beat
a concurrent SET that it has missed, and the key would end as if that SET had never happened. The result is
never above ``fresh``, and the ``RecordOwner`` supplies the limits:

    write                             timestamp                             chosen by
    blind, such as SET or HSET        shared by its command or transaction  ``timestamp_of_write``
    update of a string or field       backdated, to ``update_earliest``     ``timestamp_of_write``
    EXPIRE of a string                backdated, by up to an hour           ``_write``
    start of a series of increments   backdated, to ``series_earliest``     ``add``
    dot of an increment               backdated, to ``update_earliest``     ``add``
    TTL of a counter or field         backdated, to ``series_earliest``     ``_ttl_timestamp``
    head or delete of a collection    ``fresh``, to be above its elements   ``_write_head``, ``_write``

On a single node and in a strongly consistent bucket no writes are concurrent, so all but the EXPIRE of a
string keep ``fresh``. ``timestamps.py`` and ``fence.py`` give the reasons for the limits.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from sadik.env.entropy import Entropy, random_uint64
from sadik.errors import ClockError, CorruptRecord, LimitReached, WrongType
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed, versions
from sadik.node.data import amounts, field_heads, pruning

_HIDDEN: Final = (1 << 64) - 1
"""A clear timestamp that hides all values."""
_HOUR: Final = 3_600_000 << 16
"""An hour in timestamps: the most by which EXPIRE backdates a string. It must equal ``pruning._BACKDATED``.

It is far less than the shortest horizon, after which tombstones are purged.
"""
SERIES_MAX: Final = 1024
"""The maximum number of totals in a counter. Each restart of a node that coordinates increments adds one."""
_FEW_TOTALS_BYTES: Final = 1024
"""A version set of this size cannot have too many totals or entries."""
STRONG_ACTOR: Final = 1
"""The actor ID in all strongly consistent buckets.

Their leaders succeed each other, so no two writes are concurrent.
"""
# Module-level copies, which the compiled module reads without an attribute lookup.
_TOMBSTONE: Final = versions.TOMBSTONE
_KIND_HEAD: Final = typed.HEAD
_HASH: Final = typed.HASH
_UNIT: Final = amounts.UNIT


class DotSource:
    """The base class of everything that issues dots: an actor ID, and strictly increasing timestamps.

    Attributes:
        horizon: Vector clock entries without values may be pruned below this timestamp, because no replica
            still holds a value that they cover.
    """

    def __init__(self, actor: int, horizon: int) -> None:
        self.actor = actor
        self.horizon = horizon

    def timestamp_above(self, timestamp: int) -> int:
        """Return a timestamp greater than ``timestamp``, and than every timestamp issued before.

        Raises:
            ClockError: It would lie further ahead of the wall clock than allowed.
        """
        raise NotImplementedError

    def expire_fields(self, digest: bytes, collection: kernel.CollectionIndex, now_ms: int) -> None:
        """Remove the expired fields from the index of the hash ``digest``, before a command reads it."""
        collection.expire(now_ms)

    def is_unchanged(self, record: Record) -> bool:
        """Return True if a *foreign* record, of which this node is no replica, would load the same set now.

        Such a record is read from the hints, so a transaction cannot validate it against the engine. Only
        ``FallbackCoordinator``, which issues its dots, can tell.
        """
        return False


def draw_actor(entropy: Entropy) -> int:
    """Return a random actor ID that is not one of the ephemeral IDs, which mark expiring values."""
    actor = random_uint64(entropy)
    while actor == versions.ephemeral(actor):
        actor = random_uint64(entropy)
    return actor


class RecordOwner(DotSource):
    """The store or transaction that some records belong to: their ``journal``, and not their ``owner``.

    It knows the elements of their collections, chooses the timestamps of their writes, and is notified of
    each change. The store keeps the defaults for timestamps, and ``Transaction`` overrides them.
    """

    def has_elements(self, record: Record) -> bool:
        """Return True if the collection of the key ``record`` has a live element."""
        raise NotImplementedError

    def has_hidden(self, record: Record, kind: int) -> bool:
        """Return True if the key ``record`` has elements of this kind, which its current kind hides."""
        return False

    def timestamp_of_write(
        self, record: Record, known: int, fresh: int, deletes: bool, may_repeat: bool
    ) -> int:
        """Return the timestamp that ranks a new value or tombstone among concurrent writes.

        Args:
            known: The greatest timestamp that the write must supersede.
            fresh: A new timestamp from the clock, which is the greatest possible result.
            deletes: The write is a tombstone.
            may_repeat: The result may equal ``known``, because that belongs to a change that is not stored
                yet. So a script that writes a key twice can still give all its writes one timestamp.
        """
        return fresh

    def fenced(self, record: Record, known: int, timestamp: int, fresh: int) -> int:
        """Raise a backdated timestamp above earlier coordinators' failed updates, at most to ``fresh``.

        An update of the same version that the previous coordinator has stored, but not replicated, could
        otherwise tie with this one, and replace it later (``fence.py``).
        """
        return timestamp

    def series_earliest(self, record: Record, fresh: int) -> int:
        """The timestamp to which a new series of increments or a TTL may be backdated; 0 if it may not be.

        This limit is tighter than ``update_earliest``. A delete or expiry that this replica does not know
        would hide a series that starts below it, with all its later increments.
        """
        return 0

    def update_earliest(self) -> int:
        """The timestamp to which an update may be backdated; 0 if it may not be.

        An older write may be purged here and still exist on another replica, where it would hide the update.
        """
        return 0

    def before_change(self, record: Record, ends_key: bool) -> None:
        """Called before a record changes. ``ends_key`` is True if the change hides the key's elements."""

    def resolved(self, record: Record) -> bytes | None:
        """Return the result of the bucket's resolver for a key's siblings, or None to use the newest."""
        return None


class Record:
    """The version set of one key, or of one element of a collection.

    Attributes:
        bucket, key, name, digest: The bucket's name, the key, the record's encoded name, and its digest
            (``kernels.digest``).
        element_kind: The kind of an element (``typed``); 0 for a key.
        owner: For an element, the record of its key, which determines whether it is hidden. None for a key.
        stored: The encoded version set, including uncommitted changes; ``b""`` if there is none.
        first: The version set before the transaction's first change.
        base: The version set that the engine holds, as far as that could be read. ``first`` may differ, as
            it includes what other replicas have returned.
        flushed_at: The bucket's flush timestamp.
        now_ms: The wall clock time against which expiries are checked.
        journal: The transaction or store that the record belongs to. Without one, its collection counts as
            empty.
        collection: The journal's state for the elements of a key.
        seen_kind, cleared_at: The collection kind and clear timestamp, as of the latest ``_look``.
        changed: ``stored`` has changes that must be written.
        is_current: The transaction need not validate the record against other replicas.
        is_foreign: This node is not a replica of the record, and coordinates it as a fallback.
        dot_source: Issues the dots of its writes: the journal, or the fallback for a foreign record.
        readable: False if the stored bytes could not be read. Every access to the value then raises
            ``CorruptRecord``.
    """

    def __init__(
        self,
        bucket: bytes,
        key: bytes,
        name: bytes,
        digest: bytes,
        stored: bytes,
        base: bytes,
        readable: bool,
        flushed_at: int,
        now_ms: int,
        dot_source: DotSource,
    ) -> None:
        self.bucket = bucket
        self.key = key
        self.name = name
        self.digest = digest
        self.stored = self.first = stored
        self.base = base
        self.readable = self._was_readable = readable
        self.flushed_at = flushed_at
        self.now_ms = now_ms
        self.dot_source = dot_source
        self.element_kind = 0
        self.owner: Record | None = None
        self.journal: RecordOwner | None = None
        self.collection: Any = None
        self.changed = self.is_current = self.is_foreign = False
        # The rest caches the result of ``_look``. It is valid while ``_is_seen`` is set, and the timestamp
        # that hides older values still equals ``_seen_above``. A ``_value_stop`` of 0 means that no string is
        # visible.
        self._view: typed.View | None = None
        self._payload: bytes | None = None
        self._is_seen = self._has_total = False
        self._seen_above = self.seen_kind = self.cleared_at = 0
        self._expires_at_ms = -1
        # The offsets of the visible value in ``stored`` (``typed.glance``).
        self._metadata_at = self._payload_at = self._value_stop = 0

    @property
    def element(self) -> bytes:
        """The kind of an element as a byte, and its name; empty for a key."""
        return b"" if self.owner is None else self.name[len(self.owner.name) :]

    @property
    def view(self) -> typed.View:
        """The version set as a reader sees it.

        Raises:
            CorruptRecord: The stored bytes cannot be read.
        """
        return self._whole_view()

    def _whole_view(self) -> typed.View:
        self._look()
        if self._view is None:
            self._view = typed.look(self.stored, self._seen_above, self.now_ms, self.owner is not None)
        return self._view

    def _look(self) -> None:
        """Cache the kind, expiry and value offsets of ``stored``. This is cheaper than building a view."""
        if self.owner is None:
            cleared_at = self.flushed_at
        else:
            self.owner._look()
            # Elements of another kind than the key's are hidden.
            is_visible = self.owner.seen_kind == self.element_kind
            cleared_at = max(self.flushed_at, self.owner.cleared_at) if is_visible else _HIDDEN
        if not self._is_seen or self._seen_above != cleared_at:
            self._require_readable()
            (
                self.seen_kind,
                self._expires_at_ms,
                self.cleared_at,
                self._metadata_at,
                self._payload_at,
                self._value_stop,
                self._has_total,
            ) = typed.glance(self.stored, cleared_at, self.now_ms, self.owner is not None)
            self._seen_above, self._is_seen = cleared_at, True
            self._view = self._payload = None

    def _string_payload(self) -> bytes | None:
        """The payload of the string that ``_look`` has found, or the resolver's result for siblings."""
        if self._payload is None and self._value_stop:
            encoded = self.stored
            # Bytes 4 and 5 of a version set count its values.
            if (encoded[4] != 1 or encoded[5]) and self.owner is None and self.journal is not None:
                self._payload = self.journal.resolved(self)
            if self._payload is None:
                self._payload = encoded[self._payload_at : self._value_stop]
        return self._payload

    @property
    def kind(self) -> int:
        """Kind of a collection's elements, 0 where the key holds none."""
        self._look()
        return self.seen_kind

    @property
    def value(self) -> versions.Value | None:
        """The newest live value, which Redis commands return, or None.

        For a counter, its payload is the sum. For siblings, it is the result of the bucket's resolver.

        Raises:
            CorruptRecord: The stored bytes cannot be read.
            WrongType: It is a collection.
            InvalidRequest: The resolver is missing, or has failed.
        """
        payload = self._shown()
        if payload is None:
            return None
        value = self._whole_view().value
        if value is not None and not self._has_total:
            return value if value.payload == payload else value._replace(payload=payload)
        shown = value or versions.Value(0, versions.timestamp_max(self.stored), 0, 0, -1, b"", b"")
        return shown._replace(expires_at_ms=self._expires_at_ms, payload=payload)

    @property
    def shown(self) -> bytes | None:
        """The payload of ``value``, or None. Raises as ``value``."""
        return self._shown()

    def _shown(self) -> bytes | None:
        self._look()
        if self.seen_kind:
            if self._exists():
                raise WrongType
            return None
        if self._has_total:
            return amounts.visible_value(self._whole_view(), self.element_kind)
        return self._string_payload()

    @property
    def whole_sum(self) -> int | None:
        """The sum of a counter if it is whole and has no base value, 0 for a missing key, or else None."""
        self._look()
        if self.seen_kind or self._value_stop:
            return None
        if not self._has_total:
            return 0
        whole, rest = divmod(self._whole_view().total or 0, _UNIT)
        return None if rest else whole

    @property
    def exists(self) -> bool:
        """Whether there is a value, or a collection with an element."""
        return self._exists()

    def _exists(self) -> bool:
        self._look()
        if not self.seen_kind:
            return self._value_stop > 0 or self._has_total
        return self.journal is not None and self.journal.has_elements(self)

    @property
    def payload(self) -> bytes:
        """The payload of ``value``, ``b""`` where there is none. Raises as ``value``."""
        return self._shown() or b""

    @property
    def expires_at_ms(self) -> int:
        """Unix milliseconds at which the key expires, or -1."""
        self._look()
        return self._expires_at_ms

    def siblings(self) -> list[versions.Value]:
        """All live values, newest first. Raises as ``value``."""
        self._look()
        if self.seen_kind or self._has_total:
            value = self.value
            return [] if value is None else [value]
        return versions.siblings(self.stored, self.flushed_at, self.now_ms)

    def context(self) -> list[tuple[int, int]]:
        """The causal context that goes to a reader of this record."""
        self._require_readable()
        return versions.context(self.stored)

    def put(
        self,
        payload: bytes,
        expires_at_ms: int = -1,
        metadata: bytes = b"",
        covers: versions.Entries | None = None,
    ) -> None:
        """Write a value that supersedes those in the causal context ``covers``, or by default all values.

        An unreadable record may be overwritten blindly, because that loses nothing that could still be read.

        Raises:
            ClockError, LimitReached: The write was rejected, and the record is unchanged.
        """
        self._write(covers, 0, payload, expires_at_ms, metadata)

    def rewrite(self, payload: bytes, expires_if_new_ms: int) -> None:
        """Replace the value, and keep its expiry and metadata. Raises as ``value`` and ``put``."""
        self._look()
        if (self.seen_kind or not self._value_stop) and self._shown() is None:
            self._write(None, 0, payload, expires_if_new_ms, b"")
        else:
            self._write(None, 0, payload, self._expires_at_ms, self._metadata())

    def _metadata(self) -> bytes:
        """The metadata of the string that ``_look`` has found."""
        encoded = self.stored
        return encoded[self._metadata_at : self._payload_at]

    def add(self, units: int) -> None:
        """Add to a counter (``amounts.py``). Concurrent increments all count. Raises as ``open``."""
        self._look()
        if self.seen_kind:
            if self._exists():
                raise WrongType
            # The head of an emptied collection would hide the counter.
            self._write(None, _TOMBSTONE, b"", -1, b"")
        elif self._value_stop and not self._has_total:
            # Totals are added to the newest sibling. If the resolver chose another value, write that first.
            resolved = self._string_payload()
            if resolved != self.stored[self._payload_at : self._value_stop]:
                self._write(None, 0, resolved or b"", self._expires_at_ms, self._metadata())
        self._look()
        timestamp = self._timestamp_above(max(versions.timestamp_max(self.stored), self.cleared_at))
        # Two timestamps are backdated; 0 means not at all. The start of a new series is, so that a concurrent
        # SET resets it. The increment's dot is, because the next update must rank above that dot.
        earliest = dot_earliest = 0
        if self.journal is not None and (earliest := self.journal.series_earliest(self, timestamp)):
            dot_earliest = self.journal.update_earliest()
        actor = self.dot_source.actor
        written = typed.increment(
            self.stored, self.cleared_at, actor, timestamp, units, earliest, dot_earliest
        )
        if len(written) > _FEW_TOTALS_BYTES:
            entries, values = versions.decode(written)
            if len(values) > SERIES_MAX:
                raise LimitReached(
                    f"this counter has reached its limit of {SERIES_MAX} per-node totals; rewrite it with SET"
                )
            if len(entries) > versions.ENTRIES_MAX:
                written = versions.encode(_newest_entries(entries, values), values)
        self._set_stored(written, False)
        key = self if self.owner is None else self.owner
        if key._expires_at_ms != -1:
            key.extend_expiry_over(timestamp)

    def extend_expiry_over(self, timestamp: int) -> None:
        """Make sure that the key's expiry also applies to a write with this timestamp. Raises as ``put``.

        A fast clock may give a write a timestamp after the expiry time. The head is then rewritten, because
        an expiry also hides everything with a lower timestamp than its head.
        """
        expires_at_ms, current = self.expires_at_ms, self.stored
        if 0 <= expires_at_ms <= timestamp >> TIMESTAMP_LOGIC_BITS:
            kind = self.seen_kind
            self._write_head(
                kind, typed.created(current, kind), expires_at_ms, 0, typed.may_expire_fields(current)
            )

    def open(self, kind: int, expires_at_ms: int = -1) -> None:
        """Make the key a collection of this kind, unless it is one already.

        Raises:
            WrongType: It holds something else. Others as ``put``.
        """
        self._look()
        if self.seen_kind == kind:
            # If all fields of a hash have expired, the new field starts a new hash without the old expiry.
            if self._expires_at_ms != -1 and typed.may_expire_fields(self.stored) and not self._exists():
                self.expire(expires_at_ms)
            return
        if self._exists():
            raise WrongType
        # The key may have been created as two kinds concurrently. The losing elements must not reappear.
        ends_all = self.seen_kind and self.journal is not None and self.journal.has_hidden(self, kind)
        self._write_head(kind, 0, expires_at_ms, self._timestamp_above(self.cleared_at) if ends_all else 0)

    def end_elements(self, cleared_through: int) -> None:
        """Hide all elements of a collection with timestamps up to ``cleared_through``. Raises as ``put``."""
        self._look()
        if cleared_through > self.cleared_at:
            self._write_head(self.seen_kind, 0, self._expires_at_ms, cleared_through)

    def forget_expiry(self) -> None:
        """Remove the expiry of a collection that has become empty, so that new elements do not inherit it."""
        self._look()
        if self._expires_at_ms == -1:
            return
        if not self._exists():
            self.expire(-1)
        elif self._may_expire_fields():
            self.expect_field_expiry()

    def _may_expire_fields(self) -> bool:
        """Return True if the key is a hash whose fields may all expire, so that it *lapses* by itself."""
        if self.seen_kind != _HASH or not self._exists() or self.collection is None:
            return False
        return bool(self.collection.may_expire_fields())

    def expect_field_expiry(self) -> None:
        """Flag in a hash's head that all its fields may expire before the key does. Raises as ``put``.

        The next field would then start a new hash, which must not inherit the old expiry. ``open`` checks for
        a live field only if the head has this flag.
        """
        self._look()
        if self._expires_at_ms != -1 and not typed.may_expire_fields(self.stored):
            self._write_head(_HASH, typed.created(self.stored, _HASH), self._expires_at_ms, 0, True)

    def expire_field(self, expires_at_ms: int, proven: int) -> None:
        """Set the expiry of a live hash field, or remove it with -1. Raises as ``put``.

        Args:
            proven: The timestamp below which the record's tombstones may be purged (``Store.proven_for``).
        """
        view, dot_source = self._whole_view(), self.dot_source
        timestamp = self._ttl_timestamp(max(versions.timestamp_max(self.stored), self.cleared_at))
        purged_before = max(proven, dot_source.horizon)
        written = field_heads.with_expiry(
            self.stored, view, dot_source.actor, timestamp, expires_at_ms, purged_before
        )
        self._set_stored(versions.forget(written, dot_source.horizon), False)
        if self.owner is not None:
            self.owner.extend_expiry_over(timestamp)

    def expire(self, expires_at_ms: int) -> None:
        """Set the expiry of an existing key, or remove it with -1. Raises as ``put``.

        A string is rewritten with a timestamp just above its old one, but at most an hour in the past. So a
        concurrent write at another node wins, and no client's new value is lost.
        """
        self._look()
        if self.seen_kind or self._has_total:
            kind, may_expire_fields = self.seen_kind, expires_at_ms != -1 and self._may_expire_fields()
            self._write_head(kind, typed.created(self.stored, kind), expires_at_ms, 0, may_expire_fields)
        elif (payload := self._string_payload()) is not None:
            self._write(None, 0, payload, expires_at_ms, self._metadata(), True)

    def _write_head(
        self,
        kind: int,
        created: int,
        expires_at_ms: int,
        clear_timestamp: int = 0,
        may_expire_fields: bool = False,
    ) -> None:
        """Write a new head with the key's kind, clear timestamp and expiry. It replaces all dead values.

        Args:
            created: The creation timestamp of the collection; 0 if this head creates it.
            clear_timestamp: Elements at or below this timestamp are hidden.
            may_expire_fields: See ``expect_field_expiry``.
        """
        self._look()
        current = self.stored
        clear_timestamp = max(clear_timestamp, self.cleared_at)
        # If elements survive a concurrent delete, replicas revive the collection with a head dated at the
        # delete plus one (``features/collections/pruning.reopen``). The + 1 makes this head win over that.
        known = max(versions.timestamp_max(current), clear_timestamp) + 1
        timestamp = self._timestamp_above(known) if kind else self._ttl_timestamp(known)
        actor = self.dot_source.actor
        metadata = b"\1" if may_expire_fields else b""
        if not (self._value_stop or self._has_total):
            payload = typed.head_payload(clear_timestamp, created or timestamp, kind)
            head = versions.replace(
                current, actor, timestamp, 0, _KIND_HEAD, expires_at_ms, metadata, payload
            )
            self._set_stored(head, False)
            return
        # The key is a counter. Its live totals and its base value stay beside the new head.
        view = self._whole_view()
        entries, values = versions.decode(current)
        kept = [
            value
            for value in values
            if value.kind == typed.TOTAL and amounts.series_start(value) > view.cleared_at
        ]
        starts = [amounts.series_start(total) for total in kept]
        clock = dict(entries) | {actor: timestamp}
        if view.value is not None:
            base_value = pruning.base_without_expiry(view.value)
            clock.setdefault(base_value.actor, base_value.stamp)
            kept.append(base_value)
            starts.append(base_value.stamp)
        # The creation time of a counter is the start of its oldest total or base value.
        payload = typed.head_payload(clear_timestamp, (created or timestamp) if kind else min(starts), kind)
        kept.append(versions.Value(actor, timestamp, 0, typed.HEAD, expires_at_ms, metadata, payload))
        self._set_stored(versions.encode(_newest_entries(sorted(clock.items()), kept), sorted(kept)), False)

    def _ttl_timestamp(self, known: int) -> int:
        """Return the backdated timestamp for the head of a counter or field.

        Suppose that EXPIRE and then APPEND both miss a SET that is in flight. APPEND must rank above the head
        that it has read, so a head with the current time would make it beat the SET. The head is backdated
        only as far as a series of increments, because its timestamp also decides between concurrent TTLs.
        """
        fresh = self._timestamp_above(known)
        earliest = 0 if self.journal is None else self.journal.series_earliest(self, fresh)
        return max(known, earliest) + 1 if 0 < earliest < fresh else fresh

    def delete(self, covers: versions.Entries | None = None) -> None:
        """Write a tombstone, which has a dot of its own like any value. Raises as ``put``."""
        self._write(covers, _TOMBSTONE, b"", -1, b"")

    def begin_with(self, stored: bytes) -> None:
        """Replace the version set that the record starts from. ``restore(None)`` then returns to this set."""
        self.first, self._was_readable = stored, True
        self.restore(None)

    def restore(self, earlier: bytes | None) -> None:
        """Roll back to an earlier changed version set, or with None to the state before all changes."""
        self.changed = earlier is not None
        self.stored = self.first if earlier is None else earlier
        self.readable = self.changed or self._was_readable
        self._is_seen = False

    def _write(
        self,
        covers: versions.Entries | None,
        flags: int,
        payload: bytes,
        expires_at_ms: int,
        metadata: bytes,
        is_backdated: bool = False,
    ) -> None:
        """Write a value or tombstone with a new dot.

        Args:
            covers: The causal context, whose values the write supersedes. None supersedes all values.
            is_backdated: The write only changes the expiry, and is backdated by up to an hour (``expire``).
        """
        current = self.stored if self.readable else b""
        if covers is not None and self.dot_source.actor == STRONG_ACTOR:
            # A strongly consistent bucket has no siblings, so a write replaces everything. But a delete with
            # a context spares a value that its client has not seen.
            is_unseen = covers and versions.discard(current, covers) != versions.discard(b"", covers)
            if flags & _TOMBSTONE and is_unseen:
                return
            covers = None
        # The timestamp must also exceed the flush timestamp. After a restart, the wall clock may be behind
        # the last FLUSHDB, and a write below it would be hidden at once.
        hidden_through = self.flushed_at
        if self.owner is not None:
            self.owner._look()
            hidden_through = max(hidden_through, self.owner.cleared_at)
        newest = max(versions.timestamp_max(current), hidden_through) if current else hidden_through
        covered = max([seen for _, seen in covers]) if covers else 0
        timestamp = self._timestamp_above(newest, covered)
        actor = self.dot_source.actor
        gone_at_ms = self._all_gone_at(current, covers)
        if is_backdated:
            early = max(newest + 1, timestamp - min(timestamp, _HOUR))
            timestamp = early if self.journal is None else self.journal.fenced(self, newest, early, timestamp)
        elif self.journal is not None:
            # Only the timestamp of an uncommitted change may be reused, by a write that replaces that change.
            # If ``newest`` is a flush or clear timestamp instead, a write with it would be hidden.
            may_repeat = self.changed and covers is None and newest > hidden_through
            timestamp = self.journal.timestamp_of_write(
                self, max(newest, covered), timestamp, flags == _TOMBSTONE, may_repeat
            )
            if timestamp == newest:
                current = _reopen_timestamp(current, timestamp)
        if flags & _TOMBSTONE and gone_at_ms > 0:
            # The tombstone may expire with the values that it replaces, since it then has nothing to hide.
            expires_at_ms = gone_at_ms
        if 0 <= gone_at_ms <= expires_at_ms:
            # All replaced values expire no later than this one. A replica that misses this write cannot bring
            # one back after this expiry, so the set then needs no tombstone.
            actor = versions.ephemeral(actor)
        if covers is None:
            written = versions.replace(current, actor, timestamp, flags, 0, expires_at_ms, metadata, payload)
        else:
            written = versions.event(
                current, covers, actor, timestamp, flags, 0, expires_at_ms, metadata, payload
            )
        # Each start of a node adds an actor. A single node may prune the entries of old actors at once. In a
        # cluster they stay until the horizon, because other replicas may still have the replaced values.
        self._set_stored(
            versions.forget(written, self.dot_source.horizon) if current or covers else written,
            self.owner is None,
        )
        if self.owner is not None and not flags and self.owner._expires_at_ms != -1:
            self.owner.extend_expiry_over(timestamp)

    def _timestamp_above(self, stored: int, known: int = 0) -> int:
        """Return a new timestamp above those of the key and of the write's context.

        Args:
            stored: A timestamp, and not a version set: the greatest one that the key has.
            known: The greatest timestamp in the write's context.
        """
        try:
            return self.dot_source.timestamp_above(max(stored, known))
        except ClockError:
            # Reject a context from the future, and a key whose timestamp has no successor in 64 bits.
            if stored < known or stored == _HIDDEN:
                raise
            # The key was written by a clock that was ahead. Continue from its timestamp, unless this node's
            # own clock is wrong, in which case the next call raises.
            self.dot_source.timestamp_above(0)
            return stored + 1

    def _set_stored(self, written: bytes, ends_key: bool) -> None:
        if self.journal is not None:
            self.journal.before_change(self, ends_key)
        self.stored = written
        self.readable = True
        self.changed = True
        self._is_seen = False

    def _all_gone_at(self, current: bytes, covers: versions.Entries | None) -> int:
        """Return the time by which all values that a write replaces have expired; -1 if never or unknown."""
        if not self.readable:
            return -1
        if covers:
            clock = dict(versions.context(current))
            for actor, seen in covers:
                # The client has seen a value that this replica lacks, so its expiry is unknown.
                if seen > clock.get(actor, 0):
                    return -1
        return versions.all_gone_at(current) if current else 0

    def _require_readable(self) -> None:
        if not self.readable:
            raise CorruptRecord("the stored record of this key cannot be read")


def require_values(record: Record) -> None:
    """Raise ``WrongType`` for a collection. Unlike SET, a write with a context must not replace one."""
    if record.readable and record.kind and record.exists:
        raise WrongType


def _reopen_timestamp(stored: bytes, timestamp: int) -> bytes:
    """Drop all values, and lower the clock below ``timestamp``, so that a write can reuse that timestamp.

    ``versions.replace`` needs a timestamp above the whole set. Reusing a dot is safe only under
    ``may_repeat``: its first value was never stored or sent, so no replica can have it.
    """
    return versions.encode(
        [(actor, min(seen, timestamp - 1)) for actor, seen in versions.context(stored)], []
    )


def _newest_entries(entries: versions.Entries, values: Sequence[versions.Value]) -> list[tuple[int, int]]:
    """Prune a clock to its limit: keep the entries of values, and the newest other entries."""
    needed = {value.actor for value in values}
    others = sorted((entry for entry in entries if entry[0] not in needed), key=lambda entry: -entry[1])
    kept = needed | {actor for actor, _ in others[: max(0, versions.ENTRIES_MAX - len(needed))]}
    return [entry for entry in entries if entry[0] in kept]
