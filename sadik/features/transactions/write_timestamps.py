"""Chooses the timestamps of a transaction's writes. ``Transaction`` (``transaction.py``) extends this class.

Of two concurrent writes, a Redis client sees the one with the greater timestamp. A write gets one of three:

* A *backdated* one, just above the version that it has read. It is for a write that depends on a read, which
  thereby loses to a concurrent blind write (SET or HSET) that it has not seen.
* The *shared* one of its *step*, which is one client command with those nested in it, as in EXEC or a script.
  So of two concurrent steps, one usually wins as a whole. The exceptions are in ``_shared`` and
  ``_timestamp_of_element``.
* A *fresh* one from the clock, if the write must rank above records that it has not read. For example, a
  write to the key of a collection *ends* it: it hides all elements up to its timestamp.

Each takeover raises two limits of backdating, so that the new coordinator's updates win over failed ones of
the old coordinator (``node/data/fence.py``). No update may lie below ``timestamp_min``, which is a little
before the takeover. One that would lie at or below ``fence``, the takeover's own timestamp, skips ahead.

Fresh timestamps after the first are counted up here, without telling the node's clock. That is safe because a
run never yields, so no other code takes a timestamp until ``Transaction.close`` calls ``_advance_clock``.

An element's ``parent`` is the record of its key. A record ``is_foreign`` if this node is not one of its
primaries. It ``is_current`` if other replicas have confirmed it, or will before the commit (``reads.py``).

This module is compiled (``write_timestamps.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.env.clock import wall_ms
from sadik.features.collections.used_elements import kind_of
from sadik.kernels import typed, versions
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.records import Record, RecordContainer
from sadik.node.data.store import Store
from sadik.node.data.timestamps import BACKDATING_GAP

_HASH: Final = typed.HASH
_LIST: Final = typed.LIST


class WriteTimestamps(RecordContainer):
    """The part of a transaction that issues timestamps. ``Record`` calls it for each write.

    ``commands/core/call.py`` sets ``has_read`` and ``is_dependent`` before each command, and
    ``_begin_timestamp_step`` resets them:

        command                          has_read  is_dependent
        SET                              False     False
        HSET                             False     False, once it has called ``note_unconditional_write``
        INCR                             False     True
        SET or HSET after a read or a    True      True
        WATCH in the same step

    Attributes:
        needs_quorum: Other replicas must confirm what the commands read. It is False on a single node and in
            a strongly consistent bucket, where no writes are concurrent.
        now_ms: The wall-clock time against which the transaction checks expiry.
        has_read: An earlier command of the current step has read, or the step has watched keys.
        is_dependent: The current command's writes may depend on what the step has read.
    """

    def _init_timestamps(self, store: Store, bucket: Bucket, needs_quorum: bool) -> None:
        """Initialize this part. Compiled, this is cheaper than a call of ``__init__``."""
        self.store = store
        self.bucket = bucket
        self.needs_quorum = needs_quorum
        self.now_ms = wall_ms(self.store.clock)
        # A loss of data changes the node's actor id, so check for one before that is read.
        self.store.check_losses()
        self.actor, self.horizon = self.store.actor, self.store.horizon
        self.has_read = self.is_dependent = False
        # Each of these four is 0 until it is first needed.
        self._last_issued = 0
        # The wall clock plus ``--clock-offset-max-ms``, as of its last reading. Other nodes accept timestamps
        # up to this one, so they may be issued without another reading.
        self._issue_limit = 0
        # The shared timestamp of the current step.
        self._step_timestamp = 0
        # The cached result of ``update_earliest``.
        self._backdating_min = 0

    def _begin_timestamp_step(self) -> None:
        """Forget the previous step's shared timestamp, and what it has read."""
        self._step_timestamp = 0
        self.has_read = self.is_dependent = False

    def timestamp_above(self, timestamp: int) -> int:
        """Issue a fresh timestamp above ``timestamp``. Usually only the first one reads the clock."""
        if self._last_issued < self._issue_limit and timestamp < self._issue_limit:
            self._last_issued = max(self._last_issued, timestamp) + 1
            return self._last_issued
        hybrid = self.store.hybrid
        if self._last_issued:
            self._advance_clock()
        elif self.needs_quorum:
            # Leave some timestamps unused below the first one. Otherwise another node's backdated update,
            # which ranks just above what it has read, could overtake this transaction's SET.
            hybrid.reserve(BACKDATING_GAP)
        self._last_issued = hybrid.mint(timestamp)
        self._issue_limit = self.store.timestamp_limit()
        return self._last_issued

    def _advance_clock(self) -> None:
        """Tell the node's clock of the timestamps that were issued here, so that it does not repeat them."""
        if self._last_issued:
            self.store.hybrid.advance(self._last_issued)

    def note_unconditional_write(self) -> None:
        """Note that the current command writes the same data whatever it reads, as HSET does."""
        self.is_dependent = self.has_read

    def timestamp_of_write(
        self, record: Record, known: int, fresh: int, deletes: bool, may_repeat: bool
    ) -> int:
        """Choose a write's timestamp: backdated, shared or fresh.

        Backdating needs a quorum read of the record. Without one, the write could rank below an acknowledged
        version that only other replicas have.

        Args:
            known: The greatest timestamp that the write must supersede.
            fresh: A new timestamp from the clock, which is the upper bound of the result.
            deletes: The write is a tombstone.
            may_repeat: The result may equal ``known``, which belongs to a change that is not stored yet. So a
                script that sets a key twice can give both writes the step's timestamp.
        """
        # ``known`` of an unreadable record says nothing about the versions that the write must supersede.
        if not self.needs_quorum or not record.readable:
            return fresh
        if record.parent is None:
            return self._timestamp_of_key(record, known, fresh, deletes, may_repeat)
        return self._timestamp_of_element(record, known, fresh, deletes, may_repeat)

    def _timestamp_of_key(
        self, record: Record, known: int, fresh: int, deletes: bool, may_repeat: bool
    ) -> int:
        elements = record.collection
        # A write to the key of a collection ends its elements, including those of this transaction.
        if kind_of(record) or (elements is not None and elements.records):
            return fresh
        if not (self.is_dependent and record.is_current):
            return self._shared(known, fresh, may_repeat)
        # Elements may be stored without their head, and a delete must hide them too.
        if deletes and self.store.may_have_elements(self.bucket, record.name):
            return fresh
        if record.cleared_at > known and _has_typed_values(record.encoded):
            # A counter or collection has expired, which hides everything up to the expiry. The write must
            # rank above that time, and not only above the stored dots.
            known = record.cleared_at
        return self._backdated(record, known, fresh)

    def _timestamp_of_element(
        self, record: Record, known: int, fresh: int, deletes: bool, may_repeat: bool
    ) -> int:
        # Only hash fields have a blind write (HSET) that an update of an element must lose to.
        if self.is_dependent and record.element_kind == _HASH:
            assert record.parent is not None
            elements = record.parent.collection
            if record.is_current or elements.is_confirmed_or_listed:
                return self._backdated(record, known, fresh)
        # The kinds from ``_LIST`` on are lists and streams. Their elements each get a timestamp of their own,
        # so a trim can remove the older ones with a single clear timestamp.
        if deletes or record.element_kind >= _LIST:
            return fresh
        return self._shared(known, fresh, may_repeat)

    def _backdated(self, record: Record, known: int, fresh: int) -> int:
        """Return the lowest timestamp above ``known`` that the limits of backdating allow."""
        timestamp = min(fresh, max(known + 1, self.update_earliest()))
        if record.is_foreign:
            # A fallback has not seen the primaries' old tombstones, so it must stay above them.
            timestamp = min(fresh, max(timestamp, self.store.backdating.fallback_earliest()))
        if timestamp > self.store.backdating.fence:
            return timestamp
        return self.fenced(record, known, timestamp, fresh)

    def _shared(self, known: int, fresh: int, may_repeat: bool) -> int:
        """Return the step's timestamp. If that would not supersede ``known``, ``fresh`` replaces it."""
        if self._step_timestamp > known or (self._step_timestamp == known and may_repeat):
            return self._step_timestamp
        # ``fresh`` passes the limit only to supersede a version from a wrong clock. That must not drag the
        # step's other keys along.
        is_within_clock_limit = fresh <= self._issue_limit
        if is_within_clock_limit:
            self._step_timestamp = fresh
        return fresh

    def update_earliest(self) -> int:
        """Return the lowest timestamp for this transaction's backdated writes.

        It is above all that may have been purged here, because another replica's copy of that would hide the
        write.
        """
        if not self._backdating_min:
            self._backdating_min = self.store.backdating.earliest(
                self.now_ms, self.horizon, self.bucket.evicts
            )
            self._backdating_min = max(self._backdating_min, self.store.backdating.timestamp_min)
        return self._backdating_min

    def fenced(self, record: Record, known: int, timestamp: int, fresh: int) -> int:
        """Raise a backdated timestamp above the failed updates of earlier coordinators."""
        backdating = self.store.backdating
        if not self.needs_quorum or timestamp > backdating.fence:
            return timestamp
        least = backdating.lowest_timestamp(
            record.digest, record.encoded, known, self.actor, self.bucket.evicts
        )
        return max(timestamp, min(least, fresh))

    def series_earliest(self, record: Record, fresh: int) -> int:
        """Return the lowest timestamp for a new series of increments, or a TTL; 0 if it must get ``fresh``.

        This applies to strings and hash fields, whose updates race with blind writes. A *series* is one
        node's run of increments of a counter.
        """
        # The kinds above ``_HASH`` are sorted sets, lists and streams, which have no such blind writes.
        if not self.needs_quorum or record.is_foreign or record.element_kind > _HASH:
            return 0
        # This marks the run as backdated, for ``_has_outdated_timestamps``.
        self.update_earliest()
        return self.store.backdating.series_earliest(fresh, self.bucket.evicts)

    def _has_outdated_timestamps(self) -> bool:
        """Return True if a takeover has raised ``timestamp_min`` since a write was backdated.

        That write could lose to a failed update of an earlier coordinator, so ``Transaction.is_valid``
        rejects the run. The check covers the writes that have called ``update_earliest``, which include
        increments and TTLs (``series_earliest``).
        """
        return 0 < self._backdating_min < self.store.backdating.timestamp_min


def _has_typed_values(stored: bytes) -> bool:
    """Return True if a version set has more than plain strings and deletes."""
    # Totals, heads and the tombstones of expired values have a kind other than 0.
    return any(value.kind for value in versions.decode(stored)[1])
