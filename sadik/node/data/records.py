"""``Record``: one key or element as a command handler sees it, with the methods that read and change it.

A record wraps an encoded version set. A change is visible to the next command at once, and its transaction
stores it later (``features/transactions/transaction.py``). The terms come from
``kernels/reference/typed.py``:

- A key's *kind* is the type of its collection, such as a hash or a set. It is 0 for strings and counters.
- A *view* is the visible state of a version set at a given time. ``_glance`` caches its numbers
  without building it. Call that before reading a cached field, because each change invalidates them.
- A *head* is a special value that holds a key's kind, creation time, expiry and clear timestamp.
- ``cleared_at`` is the timestamp at or below which a key's totals and elements are hidden, after a flush,
  delete, overwrite or expiry.
- A counter is an optional *base value* plus *totals*, each the running sum of one actor's *series* of
  increments (``counters.py``).
- Each actor has a second, *ephemeral* ID, for writes that expire no earlier than all that they replace. If a
  set has only such IDs, every older copy on any replica has expired once its last value has. So it is then
  removed without a tombstone.

Each write draws a ``fresh`` timestamp above ``known``, the greatest one that it must supersede. If it depends
on what it has read, it is then *backdated* towards ``known``, so that a concurrent SET wins.
``timestamps.py`` has these rules, and the record's ``RecordContainer`` supplies their limits.

This module is compiled (``records.pxd``). Over 600 lines, because a compiled class cannot be split.
"""

from __future__ import annotations

from typing import Any, Final

from sadik.errors import CorruptRecord, WrongType
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.kernels import typed, versions
from sadik.node.data import amounts, counters, field_heads
from sadik.node.data.dot_source import STRONG_ACTOR, DotSource
from sadik.node.data.timestamps import expiry_change_timestamp, fresh_timestamp, ttl_timestamp

_ALL_HIDDEN: Final = (1 << 64) - 1
"""A clear timestamp that hides all values."""
_FEW_TOTALS_BYTES: Final = 1024
"""A version set of this size cannot have too many totals or entries."""
_CREATED_NOW: Final = 0
"""In place of a creation timestamp: the head that is being written creates the collection."""
_FIELD_EXPIRY_FLAG: Final = b"\1"
"""The metadata of a head with the flag of ``expect_field_expiry``."""
_NO_FLAGS: Final = 0
_STRING_VALUE: Final = 0
"""The ``Value.kind`` of a string or a tombstone, as opposed to a head or a total."""
_NO_VALUE: Final = versions.Value(
    actor=0, stamp=0, flags=0, kind=0, expires_at_ms=-1, metadata=b"", payload=b""
)
"""A placeholder for the base value of a counter that has none."""
# Module-level copies, which the compiled module reads without an attribute lookup.
_TOMBSTONE: Final = versions.TOMBSTONE
_HEAD_VALUE: Final = typed.HEAD
_HASH: Final = typed.HASH
_UNIT: Final = amounts.UNIT


class RecordContainer(DotSource):
    """The store or transaction that some records belong to.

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
        """The timestamp to which a new series of increments or a TTL may be backdated.

        0, or a timestamp at or above ``fresh``, means no backdating. This limit is tighter than
        ``update_earliest``. A delete or expiry that this replica does not know would hide a series that
        starts below it, with all its later increments.
        """
        return 0

    def update_earliest(self) -> int:
        """The timestamp to which an update may be backdated; 0 if it may not be.

        An older write may be purged here and still exist on another replica, where it would hide the update.
        """
        return 0

    def before_change(self, record: Record, overwrites_key: bool) -> None:
        """Called before a record changes.

        Args:
            overwrites_key: The change writes a string or tombstone to a key, as SET and DEL do, which ends
                any collection there. It is False for an element, an increment and a head, even if that head
                raises the clear timestamp.
        """

    def resolved(self, record: Record) -> bytes | None:
        """Return the result of the bucket's resolver for a key's siblings, or None to use the newest."""
        return None


class Record:
    """The version set of one key, or of one element of a collection.

    Three properties return what GET would. For a missing key, ``value`` (a ``versions.Value``) and ``shown``
    (its payload) are None, and ``payload`` is ``b""``.

    Attributes:
        bucket, key, name, digest: The bucket's name, the key, the record's encoded name, and its digest
            (``kernels.digest``).
        element_kind: The kind of an element (``typed``); 0 for a key.
        parent: For an element, the record of its key, which determines whether it is hidden. None for a key.
        encoded: The current version set, including uncommitted changes; ``b""`` if there is none.
        initial: The version set before the transaction's first change.
        in_engine: The version set that the engine holds, as far as that could be read. ``initial`` may
            differ, as it includes what other replicas have returned.
        flushed_at: The bucket's flush timestamp.
        now_ms: The wall clock time against which expiries are checked.
        container: The transaction or store that the record belongs to. Without one, its collection counts as
            empty.
        collection: The transaction's state for the elements of a key, or None. It is opaque here, except for
            ``may_expire_fields()`` (``features/collections/used_elements.py``).
        seen_kind, cleared_at: The collection kind and clear timestamp, as of the latest ``_glance``.
        changed: ``encoded`` has changes that must be written.
        is_current: The transaction need not validate the record against other replicas.
        is_foreign: This node is not a replica of the record, and coordinates it as a fallback.
        dot_source: Issues the dots of its writes: the container, or the fallback for a foreign record.
        readable: False if the stored bytes could not be read. Every access to the value then raises
            ``CorruptRecord``.
    """

    def __init__(
        self,
        bucket: bytes,
        key: bytes,
        name: bytes,
        digest: bytes,
        encoded: bytes,
        in_engine: bytes,
        readable: bool,
        flushed_at: int,
        now_ms: int,
        dot_source: DotSource,
    ) -> None:
        self.bucket = bucket
        self.key = key
        self.name = name
        self.digest = digest
        self.encoded = self.initial = encoded
        self.in_engine = in_engine
        self.readable = self._was_readable = readable
        self.flushed_at = flushed_at
        self.now_ms = now_ms
        self.dot_source = dot_source
        self.element_kind = 0
        self.parent: Record | None = None
        self.container: RecordContainer | None = None
        self.collection: Any = None
        self.changed = self.is_current = self.is_foreign = False
        # The rest caches the result of ``_glance``. It is valid while ``_has_glance`` is set, and the
        # timestamp that hides older values still equals ``_visible_after``. A ``_value_stop`` of 0 means that
        # no string is visible.
        self._view: typed.View | None = None
        self._payload: bytes | None = None
        self._has_glance = self._has_total = False
        self._visible_after = self.seen_kind = self.cleared_at = 0
        self._expires_at_ms = -1
        # The offsets of the visible value in ``encoded`` (``typed.glance``).
        self._metadata_at = self._payload_at = self._value_stop = 0

    @property
    def element(self) -> bytes:
        """The kind of an element as a byte, and its name; empty for a key."""
        return b"" if self.parent is None else self.name[len(self.parent.name) :]

    @property
    def view(self) -> typed.View:
        """The version set as a reader sees it.

        Raises:
            CorruptRecord: The stored bytes cannot be read.
        """
        return self._cached_view()

    def _cached_view(self) -> typed.View:
        self._glance()
        if self._view is None:
            self._view = typed.look(self.encoded, self._visible_after, self.now_ms, self.parent is not None)
        return self._view

    def _glance(self) -> None:
        """Cache the kind, expiry and value offsets of ``encoded``. This is cheaper than building a view."""
        if self.parent is None:
            visible_after = self.flushed_at
        else:
            self.parent._glance()
            # Elements of another kind than the key's are hidden.
            is_visible = self.parent.seen_kind == self.element_kind
            visible_after = max(self.flushed_at, self.parent.cleared_at) if is_visible else _ALL_HIDDEN
        if not self._has_glance or self._visible_after != visible_after:
            self._require_readable()
            (
                self.seen_kind,
                self._expires_at_ms,
                self.cleared_at,
                self._metadata_at,
                self._payload_at,
                self._value_stop,
                self._has_total,
            ) = typed.glance(self.encoded, visible_after, self.now_ms, self.parent is not None)
            self._visible_after = visible_after
            self._has_glance = True
            self._view = self._payload = None

    def _string_payload(self) -> bytes | None:
        """The payload of the string that ``_glance`` has found, or the resolver's result for siblings."""
        if self._payload is None and self._value_stop:
            encoded = self.encoded
            # Bytes 4 and 5 count the values, in the fixed format of ``kernels/reference/versions.py``.
            has_siblings = encoded[4] != 1 or encoded[5] != 0
            if has_siblings and self.parent is None and self.container is not None:
                self._payload = self.container.resolved(self)
            if self._payload is None:
                self._payload = encoded[self._payload_at : self._value_stop]
        return self._payload

    @property
    def kind(self) -> int:
        """Kind of a collection's elements, 0 where the key holds none."""
        self._glance()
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
        value = self._cached_view().value
        if value is not None and not self._has_total:
            return value if value.payload == payload else value._replace(payload=payload)
        shown = value or _NO_VALUE._replace(stamp=versions.timestamp_max(self.encoded))
        return shown._replace(expires_at_ms=self._expires_at_ms, payload=payload)

    @property
    def shown(self) -> bytes | None:
        """The payload of ``value``, or None. Raises as ``value``."""
        return self._shown()

    def _shown(self) -> bytes | None:
        self._glance()
        if self.seen_kind:
            if self._exists():
                raise WrongType
            return None
        if self._has_total:
            return amounts.visible_value(self._cached_view(), self.element_kind)
        return self._string_payload()

    @property
    def integer_sum(self) -> int | None:
        """The sum of a counter without a fraction or a base value, 0 for a missing key, or else None."""
        self._glance()
        if self.seen_kind or self._value_stop:
            return None
        if not self._has_total:
            return 0
        whole, rest = divmod(self._cached_view().total or 0, _UNIT)
        return None if rest else whole

    @property
    def exists(self) -> bool:
        """True if there is a value, or a collection with an element."""
        return self._exists()

    def _exists(self) -> bool:
        self._glance()
        if not self.seen_kind:
            return self._value_stop > 0 or self._has_total
        return self.container is not None and self.container.has_elements(self)

    @property
    def payload(self) -> bytes:
        """The payload of ``value``, ``b""`` where there is none. Raises as ``value``."""
        return self._shown() or b""

    @property
    def expires_at_ms(self) -> int:
        """Unix milliseconds at which the key expires, or -1."""
        self._glance()
        return self._expires_at_ms

    def siblings(self) -> list[versions.Value]:
        """All live values of a key, newest first. Raises as ``value``.

        Do not call this for an element, because it ignores what the element's key hides.
        """
        self._glance()
        if self.seen_kind or self._has_total:
            value = self.value
            return [] if value is None else [value]
        return versions.siblings(self.encoded, self.flushed_at, self.now_ms)

    def context(self) -> list[tuple[int, int]]:
        """The causal context that goes to a reader of this record."""
        self._require_readable()
        return versions.context(self.encoded)

    def put(
        self,
        payload: bytes,
        expires_at_ms: int = -1,
        metadata: bytes = b"",
        covers: versions.Entries | None = None,
    ) -> None:
        """Write a value that supersedes those in the causal context ``covers``, or by default all values.

            covers      eventually consistent bucket        strongly consistent bucket
            None        supersedes all values               supersedes all values
            empty       supersedes none: adds a sibling     supersedes all values
            not empty   supersedes those that it has seen   the same as None, but a ``delete`` does nothing
                                                            if the context has not seen the value

        An unreadable record may be overwritten blindly, because that loses nothing that could still be read.

        Raises:
            ClockError, LimitReached: The write was rejected, and the record is unchanged.
        """
        self._write(payload, expires_at_ms, metadata, covers)

    def keep_newest(self) -> None:
        """Drop all siblings but the newest, as an ``lww`` bucket does."""
        newest = versions.keep_newest(self.encoded)
        if newest != self.encoded:
            self._change_to(newest, overwrites_key=False)

    def rewrite(self, payload: bytes, expires_if_new_ms: int) -> None:
        """Replace the value, and keep its expiry and metadata. Raises as ``value`` and ``put``."""
        self._glance()
        is_string = not self.seen_kind and self._value_stop > 0
        if is_string or self._shown() is not None:
            self._write(payload, self._expires_at_ms, self._metadata())
        else:
            self._write(payload, expires_if_new_ms, metadata=b"")

    def _metadata(self) -> bytes:
        """The metadata of the string that ``_glance`` has found."""
        encoded = self.encoded
        return encoded[self._metadata_at : self._payload_at]

    def add(self, units: int) -> None:
        """Add to a counter (``amounts.py``). Concurrent increments all count.

        Raises:
            WrongType: The key is a collection.
            ClockError, CorruptRecord, LimitReached: As for ``put`` and ``value``.
        """
        self._glance()
        if self.seen_kind:
            if self._exists():
                raise WrongType
            # The head of an emptied collection would hide the counter.
            self.delete()
        elif self._value_stop and not self._has_total:
            # Totals are added to the newest sibling. If the resolver chose another value, write that first.
            resolved = self._string_payload()
            if resolved != self.encoded[self._payload_at : self._value_stop]:
                self._write(resolved or b"", self._expires_at_ms, self._metadata())
        # This refreshes the parent's cache too. An increment does not change the key's expiry.
        self._glance()
        key = self if self.parent is None else self.parent
        key_expires = key._expires_at_ms != -1
        fresh = fresh_timestamp(self.dot_source, max(versions.timestamp_max(self.encoded), self.cleared_at))
        # Two timestamps are backdated; 0 means not at all. The start of a new series is, so that a concurrent
        # SET resets it. The increment's dot is, because the next update must rank above that dot.
        series_earliest = dot_earliest = 0
        if self.container is not None:
            series_earliest = self.container.series_earliest(self, fresh)
            if series_earliest:
                dot_earliest = self.container.update_earliest()
        written = typed.increment(
            self.encoded, self.cleared_at, self.dot_source.actor, fresh, units, series_earliest, dot_earliest
        )
        if len(written) > _FEW_TOTALS_BYTES:
            written = counters.within_limits(written)
        self._change_to(written, overwrites_key=False)
        if key_expires:
            key.extend_expiry_over(fresh)

    def extend_expiry_over(self, timestamp: int) -> None:
        """Make sure that the key's expiry also applies to a write with this timestamp. Raises as ``put``.

        A fast clock may give a write a timestamp after the expiry time. The head is then rewritten, because
        an expiry also hides everything with a lower timestamp than its head.
        """
        expires_at_ms = self.expires_at_ms
        if 0 <= expires_at_ms <= timestamp >> TIMESTAMP_LOGIC_BITS:
            self._renew_head(expires_at_ms, self._has_field_expiry_flag())

    def open(self, kind: int, expires_at_ms: int = -1) -> None:
        """Make the key a collection of this kind, unless it is one already.

        Raises:
            WrongType: It holds something else. Others as ``put``.
        """
        self._glance()
        if self.seen_kind == kind:
            # If all fields of a hash have expired, the new field starts a new hash without the old expiry.
            if self._expires_at_ms != -1 and self._has_field_expiry_flag() and not self._exists():
                self.expire(expires_at_ms)
            return
        if self._exists():
            raise WrongType
        # The key may have been created as two kinds concurrently. The losing elements must not reappear.
        clear_timestamp = 0
        if self.seen_kind and self.container is not None and self.container.has_hidden(self, kind):
            clear_timestamp = fresh_timestamp(self.dot_source, self.cleared_at)
        self._write_head(kind, _CREATED_NOW, expires_at_ms, clear_timestamp)

    def end_elements(self, cleared_through: int) -> None:
        """Hide all elements of a collection with timestamps up to ``cleared_through``. Raises as ``put``."""
        self._glance()
        if cleared_through > self.cleared_at:
            self._write_head(self.seen_kind, _CREATED_NOW, self._expires_at_ms, cleared_through)

    def forget_expiry(self) -> None:
        """After a removal of elements, keep the next collection under this key from inheriting the expiry.

        An empty collection loses its expiry. A hash whose remaining fields may all expire is flagged instead
        (``expect_field_expiry``).
        """
        self._glance()
        if self._expires_at_ms == -1:
            return
        if not self._exists():
            self.expire(-1)
        elif self._can_all_fields_expire():
            self.expect_field_expiry()

    def _has_field_expiry_flag(self) -> bool:
        """Return True if a head stores the flag of ``expect_field_expiry``."""
        return typed.may_expire_fields(self.encoded)

    def _can_all_fields_expire(self) -> bool:
        """Return True if the key is a hash whose fields may all expire, which would leave it empty."""
        if self.seen_kind != _HASH or not self._exists() or self.collection is None:
            return False
        return bool(self.collection.may_expire_fields())

    def expect_field_expiry(self) -> None:
        """Flag in a hash's head that all its fields may expire before the key does. Raises as ``put``.

        The next field would then start a new hash, which must not inherit the old expiry. ``open`` checks for
        a live field only if the head has this flag.
        """
        self._glance()
        if self._expires_at_ms != -1 and not self._has_field_expiry_flag():
            created = typed.created(self.encoded, _HASH)
            self._write_head(_HASH, created, self._expires_at_ms, clear_timestamp=0, field_expiry_flag=True)

    def expire_field(self, expires_at_ms: int, proven: int) -> None:
        """Set the expiry of a live hash field, or remove it with -1. Raises as ``put``.

        Args:
            proven: The timestamp below which the record's tombstones may be purged (``Store.proven_for``).
        """
        view = self._cached_view()
        dot_source = self.dot_source
        timestamp = self._ttl_timestamp(max(versions.timestamp_max(self.encoded), self.cleared_at))
        purged_before = max(proven, dot_source.horizon)
        written = field_heads.with_expiry(
            self.encoded, view, dot_source.actor, timestamp, expires_at_ms, purged_before
        )
        self._change_to(versions.forget(written, dot_source.horizon), overwrites_key=False)
        if self.parent is not None:
            self.parent.extend_expiry_over(timestamp)

    def expire(self, expires_at_ms: int) -> None:
        """Set the expiry of an existing key, or remove it with -1. Raises as ``put``.

        A counter or collection gets a new head. A string is rewritten (``expiry_change_timestamp``).
        """
        self._glance()
        if self.seen_kind or self._has_total:
            self._renew_head(expires_at_ms, expires_at_ms != -1 and self._can_all_fields_expire())
        elif (payload := self._string_payload()) is not None:
            metadata = self._metadata()
            self._write(payload, expires_at_ms, metadata, covers=None, flags=_NO_FLAGS, is_expiry_change=True)

    def _renew_head(self, expires_at_ms: int, field_expiry_flag: bool) -> None:
        """Write a head that keeps the key's kind, creation timestamp and clear timestamp."""
        kind = self.seen_kind
        created = typed.created(self.encoded, kind)
        self._write_head(kind, created, expires_at_ms, clear_timestamp=0, field_expiry_flag=field_expiry_flag)

    def _write_head(
        self,
        kind: int,
        created: int,
        expires_at_ms: int,
        clear_timestamp: int = 0,
        field_expiry_flag: bool = False,
    ) -> None:
        """Write a new head with the key's kind, clear timestamp and expiry.

        It replaces all values, except the live totals and the base value of a counter.

        Args:
            created: The creation timestamp of the collection, or ``_CREATED_NOW``.
            clear_timestamp: Elements at or below this timestamp are hidden, besides those that already are.
            field_expiry_flag: See ``expect_field_expiry``.
        """
        self._glance()
        current = self.encoded
        clear_timestamp = max(clear_timestamp, self.cleared_at)
        # If elements survive a concurrent delete, replicas revive the collection with a head dated at the
        # delete plus one (``features/collections/revival.py``). The + 1 makes this head win over that.
        known = max(versions.timestamp_max(current), clear_timestamp) + 1
        timestamp = fresh_timestamp(self.dot_source, known) if kind else self._ttl_timestamp(known)
        if created == _CREATED_NOW:
            created = timestamp
        actor = self.dot_source.actor
        metadata = _FIELD_EXPIRY_FLAG if field_expiry_flag else b""
        if self._value_stop or self._has_total:
            entries, values = versions.decode(current)
            parts = counters.live_parts(values, self._cached_view())
            if not kind:
                created = counters.created_at(parts)
            payload = typed.head_payload(clear_timestamp, created, kind)
            head = versions.Value(actor, timestamp, _NO_FLAGS, _HEAD_VALUE, expires_at_ms, metadata, payload)
            written = counters.with_head(entries, parts, head)
        else:
            payload = typed.head_payload(clear_timestamp, created, kind)
            written = versions.replace(
                current, actor, timestamp, _NO_FLAGS, _HEAD_VALUE, expires_at_ms, metadata, payload
            )
        self._change_to(written, overwrites_key=False)

    def _ttl_timestamp(self, known: int) -> int:
        """Return the backdated timestamp for the head of a counter or field."""
        fresh = fresh_timestamp(self.dot_source, known)
        if self.container is None:
            return fresh
        return ttl_timestamp(known, fresh, self.container.series_earliest(self, fresh))

    def delete(self, covers: versions.Entries | None = None) -> None:
        """Write a tombstone, which has a dot of its own like any value. Raises as ``put``."""
        self._write(payload=b"", expires_at_ms=-1, metadata=b"", covers=covers, flags=_TOMBSTONE)

    def begin_with(self, encoded: bytes) -> None:
        """Replace the version set that the record starts from. ``restore(None)`` then returns to this set."""
        self.initial = encoded
        self._was_readable = True
        self.restore(None)

    def restore(self, earlier: bytes | None) -> None:
        """Roll back to an earlier changed version set, or with None to the state before all changes."""
        self.changed = earlier is not None
        self.encoded = self.initial if earlier is None else earlier
        self.readable = self.changed or self._was_readable
        self._has_glance = False

    def _write(
        self,
        payload: bytes,
        expires_at_ms: int,
        metadata: bytes,
        covers: versions.Entries | None = None,
        flags: int = 0,
        is_expiry_change: bool = False,
    ) -> None:
        """Write a value or tombstone with a new dot.

        Args:
            covers: The causal context, whose values the write supersedes. None supersedes all values.
            is_expiry_change: The write repeats a string, only to change its expiry.
        """
        current = self.encoded if self.readable else b""
        deletes = flags == _TOMBSTONE
        if covers is not None and self.dot_source.actor == STRONG_ACTOR:
            # A strongly consistent bucket has no siblings, so a write replaces everything. But a delete with
            # a context spares a value that its client has not seen.
            if deletes and _has_unseen_value(current, covers):
                return
            covers = None
        set_max = versions.timestamp_max(current) if current else 0
        timestamp = self._write_timestamp(set_max, covers, deletes, is_expiry_change)
        gone_at_ms = self._replaced_gone_at(current, covers)
        if timestamp == set_max:
            # The write replaces an uncommitted change of its own transaction, and takes over its timestamp.
            current = _without_last_dot(current, timestamp)
        if deletes and gone_at_ms > 0:
            # The tombstone may expire with the values that it replaces, since it then has nothing to hide.
            expires_at_ms = gone_at_ms
        actor = self.dot_source.actor
        if 0 <= gone_at_ms <= expires_at_ms:
            # All replaced values expire no later than this one. A replica that misses this write cannot bring
            # one back after this expiry, so the set then needs no tombstone.
            actor = versions.ephemeral(actor)
        if covers is None:
            written = versions.replace(
                current, actor, timestamp, flags, _STRING_VALUE, expires_at_ms, metadata, payload
            )
        else:
            written = versions.event(
                current, covers, actor, timestamp, flags, _STRING_VALUE, expires_at_ms, metadata, payload
            )
        if current or covers:
            # Each start of a node adds an actor. A single node may prune the entries of old actors at once.
            # In a cluster they stay until the horizon, because other replicas may have the replaced values.
            written = versions.forget(written, self.dot_source.horizon)
        self._change_to(written, overwrites_key=self.parent is None)
        if self.parent is not None and not deletes:
            self.parent._glance()
            if self.parent._expires_at_ms != -1:
                self.parent.extend_expiry_over(timestamp)

    def _write_timestamp(
        self, set_max: int, covers: versions.Entries | None, deletes: bool, is_expiry_change: bool
    ) -> int:
        """Choose the timestamp for ``_write``. It exceeds ``set_max``, or equals it under ``may_repeat``.

        Args:
            set_max: The greatest timestamp in the record's version set.
        """
        # A write at or below a flush or clear timestamp would be hidden at once. The clock alone does not
        # prevent that: after a restart, it may be behind the last FLUSHDB.
        hidden_through = self.flushed_at
        if self.parent is not None:
            self.parent._glance()
            hidden_through = max(hidden_through, self.parent.cleared_at)
        key_max = max(set_max, hidden_through)
        context_max = max([seen for _, seen in covers]) if covers else 0
        fresh = fresh_timestamp(self.dot_source, key_max, context_max)
        if is_expiry_change:
            backdated = expiry_change_timestamp(key_max, fresh)
            if self.container is None:
                return backdated
            return self.container.fenced(self, key_max, backdated, fresh)
        if self.container is None:
            return fresh
        # Only the timestamp of an uncommitted change may be reused, by a write that replaces that change.
        may_repeat = self.changed and covers is None and set_max > hidden_through
        return self.container.timestamp_of_write(self, max(key_max, context_max), fresh, deletes, may_repeat)

    def _change_to(self, written: bytes, overwrites_key: bool) -> None:
        """Replace ``encoded``. Every change ends here, so that the container can undo it."""
        if self.container is not None:
            self.container.before_change(self, overwrites_key)
        self.encoded = written
        self.readable = True
        self.changed = True
        self._has_glance = False

    def _replaced_gone_at(self, current: bytes, covers: versions.Entries | None) -> int:
        """Return the Unix ms by which all values that a write replaces have expired, on all replicas.

        It is 0 if the write replaces no value, and -1 if that time is never or unknown.
        """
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


def reject_collection(record: Record) -> None:
    """Raise ``WrongType`` for a collection. Unlike SET, a write with a context must not replace one."""
    if record.readable and record.kind and record.exists:
        raise WrongType


def _has_unseen_value(stored: bytes, covers: versions.Entries) -> bool:
    """Return True if a client has sent a context, and a version set has more than that covers."""
    return bool(covers) and versions.discard(stored, covers) != versions.discard(b"", covers)


def _without_last_dot(stored: bytes, timestamp: int) -> bytes:
    """Drop all values, and lower the clock below ``timestamp``, so that a write can reuse that timestamp.

    ``versions.replace`` needs a timestamp above the whole set. Reusing a dot is safe only under
    ``may_repeat``: its first value was never stored or sent, so no replica can have it.
    """
    return versions.encode(
        [(actor, min(seen, timestamp - 1)) for actor, seen in versions.context(stored)], []
    )
