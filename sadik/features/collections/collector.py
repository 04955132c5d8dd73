"""Extends the core's garbage collector (``node/garbage_collection/collector.py``) to collections.

Each element is a separate record. The key's record holds the *head*, which gives the collection's kind and
expiry. Deleting or expiring the key only raises its clear timestamp (``cleared_at``), which hides the
elements up to that timestamp, and this collector removes them later. The rules are:

* A value that hides elements is kept until they are removed (``hidden_elements.py``).
* An expired key keeps its elements until the other replicas have confirmed its expiry
  (``expiry_confirmation.py``), because this replica may have missed a later EXPIRE.
* A deleted collection is revived if it has elements that are newer than the delete (``revival.py``).
* The head of an emptied collection is kept for ``--horizon-ms``, because another node may be adding an
  element. That time restarts whenever an element's tombstone is purged or a field expires (``note_used``).

The base class finds garbage in three ways. Starred methods are overridden here, and run in this order:

    expiry deadlines  _expire_step* > _expire_page > _expire_keys* > _expire_records, which calls
                      _tombstone_for* or _prune_set*, and then _write*
    tombstone sweep   _expire_step* > ``CollectionSweeper.step``
    full scan         _prune_page* > _can_skip*, _prune_entry* > _prune_set*, and then _write*

An expiry is *confirmed* once the key's record was read from the other replicas after it had passed. To ignore
an unconfirmed one, the key is evaluated at an earlier time, or at time 0, when nothing had expired.

    as_of_ms         the time as of which values count as expired
    confirmed_ms     the ``as_of_ms`` at the start of such a read, which confirms the expiries up to it
    hiding_since_ms  the earliest deadline in a page of due keys, before which they hid no elements. Until
                     those are removed, ``has_cleared`` holds back purge proofs for this and later times

``Horizons`` has the timestamps below which garbage may be destroyed. Each is raised by the evidence shown:

    by_age         ``--horizon-ms`` has passed. It does not advance during an outage, unless
                   ``ignores_outages`` is set. Only ``without_purgeable``, which changes no record, sets that
    tombstones     the same, or a purge proof
    clock_entries  ``Store.horizon``, or a purge proof. It is for vector clock entries that have no value
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from sadik.errors import StorageError
from sadik.features.collections import pruning
from sadik.features.collections.expiry_confirmation import ExpiryConfirmer
from sadik.features.collections.hidden_elements import CollectionSweeper, HiddenElements
from sadik.features.collections.revival import Reviver
from sadik.ids import timestamp_at
from sadik.kernels import typed, versions
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import cleared_at_of, digest_of_name, has_value, key_bytes, key_name_of
from sadik.node.data.store import Store
from sadik.node.garbage_collection.collector import (
    GRACE_MS,
    Changes,
    Collector,
    CollectStrong,
    Decoded,
    Horizons,
)
from sadik.storage.engine import Entry, by_space

_EXPIRED_MAX = 256
"""The search for expired keys pauses while this many keys wait for the removal of their elements."""
_DELETED_MAX = 2 * _EXPIRED_MAX
"""The same limit for the tombstone sweep. Expiry alone stays below it, so it cannot starve the sweep."""
_ASKED_MAX = 8192
"""The search for expired keys pauses while this many keys wait for the answers of other replicas."""
_RETRY_MS = 5000
"""The delay before a retry, after the other replicas have failed to confirm a key's expiry."""


def _is_element(name: bytes) -> bool:
    """Return True if a record's name continues after its key."""
    return key_bytes(name) < len(name)


def _may_hide_elements(stored: bytes) -> bool:
    """Return False for a key that has only ever held expiring strings, and so never had elements."""
    return versions.all_gone_at(stored) < 0


class _ParentKey(NamedTuple):
    """The key of the elements that the collector is examining.

    Attributes:
        cleared_at: Elements with a timestamp up to this one are hidden.
        is_gone: The key has a record, but no live value.
        confirmed_cleared_at: ``cleared_at`` without an expiry that the other replicas have yet to confirm.
    """

    name: bytes
    as_of_ms: int
    cleared_at: int
    is_gone: bool
    confirmed_cleared_at: int


class _PendingRetry:
    """Tracks the retries of failed confirmations, whose keys wait in the deadline queue among all others.

    It is pending from a failure until the keys of the latest failure have left that queue to be asked again.
    """

    def __init__(self) -> None:
        self.due_ms: int | None = None

    @property
    def is_pending(self) -> bool:
        return self.due_ms is not None

    def end_if_retried(self, as_of_ms: int, first_deadline_ms: int) -> None:
        """End it once it is due, and no key is queued for that time. An empty queue has the deadline -1."""
        if self.due_ms is not None and self.due_ms <= as_of_ms and not 0 <= first_deadline_ms <= self.due_ms:
            self.due_ms = None


class CollectionCollector(Collector):
    """The garbage collector of a node with collections. Without a ``confirmer`` it is the only replica."""

    def __init__(
        self,
        store: Store,
        horizon_ms: int,
        reviver: Reviver,
        *,
        skew_ms: int = 0,
        confirmer: ExpiryConfirmer | None = None,
        collect_strong: CollectStrong = lambda *_: 0,
    ) -> None:
        super().__init__(store, store.clock, horizon_ms, collect_strong)
        self._reviver, self._confirmer = reviver, confirmer
        # The base class has `_to_leaders`, which passes the garbage of strongly consistent buckets to their
        # leaders, and `_tombstones`, the tombstone sweep, which is replaced here.
        self._hidden = HiddenElements(store, self._to_leaders, self._on_unreadable, reviver, skew_ms)
        self._tombstones: CollectionSweeper = CollectionSweeper(
            store, self._hidden, self._to_leaders, self._on_unreadable
        )
        # The last result of `_parent_of`.
        self._parent = _ParentKey(name=b"", as_of_ms=0, cleared_at=0, is_gone=False, confirmed_cleared_at=0)
        # The digests of the keys that the full scan leaves to ``expire``.
        self._left_to_expiry: dict[bytes, None] = {}
        # The keys that await confirmation, each with its `hiding_since_ms`.
        self._asked: dict[bytes, int] = {}
        # The two causes of a retry: too few replicas were up to begin the read, or the read has failed.
        self._unreachable = _PendingRetry()
        self._read_failed = _PendingRetry()
        # The digests of the unreadable records that may hide elements, until their repair has ended.
        self._unreadable: set[bytes] = set()

    @property
    def collected(self) -> int:
        return super().collected + self._hidden.removed

    def has_cleared(self, since_ms: int) -> bool:
        """Return True if all elements hidden at ``since_ms`` are removed, which tombstone purging waits for.

        A key that awaits a confirmation, its retry or a repair still has its elements, so it is not cleared.
        """
        self._requeue_repaired()
        # With a census, a member is absent and the purge proof is partial. A key whose replicas are
        # unreachable cannot become a tombstone, so it need not block that proof.
        is_full_proof = self._store.census is None
        awaits_retry = self._read_failed.is_pending or (is_full_proof and self._unreachable.is_pending)
        awaits_answers = any(hiding_since_ms <= since_ms for hiding_since_ms in self._asked.values())
        return (
            super().has_cleared(since_ms)
            and not (awaits_retry or awaits_answers or self._unreadable)
            and self._hidden.has_finished_keys_ended_by(since_ms)
        )

    def _on_unreadable(self, digest: bytes) -> None:
        """Have anti-entropy repair a record, and hold back purge proofs until it has.

        Otherwise the other replicas could purge the key's tombstone, and nothing would hide its elements
        here. No repair can come without other replicas, or for a *lost* record (``unreadable_records.py``).
        """
        trees = self._store.trees
        if trees is None or self._confirmer is None or not self._confirmer.is_needed:
            return
        is_lost = trees.unreadable.get(digest, False)
        if not is_lost:
            trees.note_unreadable(digest)
            self._unreadable.add(digest)

    def _requeue_repaired(self) -> None:
        """Make the records whose repair has ended due. Their deadline of 0 holds back all proofs."""
        if self._unreadable and (trees := self._store.trees) is not None:
            awaited = {digest for digest, is_lost in trees.unreadable.items() if not is_lost}
            self._schedule(sorted(self._unreadable - awaited), due_ms=0)
            self._unreadable &= awaited

    # Expiry.

    def _expire_step(self, as_of_ms: int) -> bool:
        """Do one page of each kind of work, unless its queue is full. Returns whether there was any."""
        has_worked = self._hidden.step(as_of_ms) | self._reviver.step()
        if len(self._hidden) < _EXPIRED_MAX and len(self._asked) < _ASKED_MAX:
            has_worked |= self._expire_page(as_of_ms)
            for retry in (self._unreachable, self._read_failed):
                retry.end_if_retried(as_of_ms, self._store.deadlines.first)
        if len(self._hidden) < _DELETED_MAX:
            has_worked |= self._tombstones.step(as_of_ms)
        return has_worked

    def _expire_keys(
        self, digests: bytes, hiding_since_ms: int, as_of_ms: int, *, is_confirmed: bool = False
    ) -> None:
        """Expire keys and queue their hidden elements, but hold back keys that need a confirmation."""
        ready, unconfirmed = [], []
        with self._read_due(digests, hiding_since_ms) as records:
            for entry, bucket in records:
                if not entry.space & ELEMENTS and _may_hide_elements(entry.value or b""):
                    if not is_confirmed and self._needs_confirmation(entry, bucket, as_of_ms):
                        unconfirmed.append(entry)
                        continue
                    if is_confirmed or not self._has_replicas(bucket):
                        self._hidden.add(entry, bucket, hiding_since_ms, confirmed_ms=as_of_ms)
                    else:
                        # Without a confirmation, only what a delete or overwrite hides is removed.
                        self._hidden.add(entry, bucket, hiding_since_ms)
                ready.append((entry, bucket))
            self._expire_records(ready, as_of_ms)
        self._ask(unconfirmed, hiding_since_ms, as_of_ms)

    def _tombstone_for(self, entry: Entry, decoded: Decoded, bucket: Bucket, as_of_ms: int) -> bytes | None:
        """Return the tombstone for an expired key or hash field; None if it needs full pruning."""
        if entry.space & ELEMENTS:
            return pruning.prune_expired_field(entry.value or b"", *decoded, bucket.flushed_at, as_of_ms)
        return super()._tombstone_for(entry, decoded, bucket, as_of_ms)

    def _needs_confirmation(self, key: Entry, bucket: Bucket, as_of_ms: int) -> bool:
        """Return True if a key has elements, and a passed expiry that other replicas must confirm."""
        return (
            self._has_replicas(bucket)
            and pruning.is_key_expired(key.value or b"", bucket.flushed_at, as_of_ms)
            and self._store.may_have_elements(bucket, key.name)
        )

    def _has_replicas(self, bucket: Bucket) -> bool:
        """Return True if other replicas may know a later expiry. A leader needs no confirmation."""
        return self._confirmer is not None and self._confirmer.is_needed and not bucket.is_strong

    def _ask(self, keys: Sequence[Entry], hiding_since_ms: int, as_of_ms: int) -> None:
        """Have the other replicas confirm some expired keys."""
        # A read in flight confirms only the expiries before its start, so look at its keys again later.
        self._schedule([key.digest for key in keys if key.digest in self._asked], as_of_ms + GRACE_MS)
        keys = [key for key in keys if key.digest not in self._asked]
        if keys and self._confirmer is not None:
            self._asked.update({key.digest: hiding_since_ms for key in keys})
            unreachable = self._confirmer.confirm(keys, partial(self._on_answers, hiding_since_ms, as_of_ms))
            if unreachable:
                self._ask_later(unreachable, self._unreachable)

    def _ask_later(self, digests: list[bytes], retry: _PendingRetry) -> None:
        """Schedule another confirmation of expired keys whose replicas could not be read."""
        for digest in digests:
            del self._asked[digest]
        retry.due_ms = self._clock.wall_ms() + _RETRY_MS
        self._schedule(digests, retry.due_ms)

    def _on_answers(
        self,
        hiding_since_ms: int,
        confirmed_ms: int,
        confirmed_digests: list[bytes],
        failed_digests: list[bytes],
    ) -> None:
        """Expire the keys whose quorum read has succeeded, and retry the others later."""
        for digest in confirmed_digests:
            del self._asked[digest]
        if failed_digests:
            self._ask_later(failed_digests, self._read_failed)
        if confirmed_digests:
            # Expire the keys as of ``confirmed_ms``, because the read may have missed a later EXPIRE. After
            # an error the keys' deadlines are scheduled again, so they are retried.
            with suppress(StorageError):
                self._expire_keys(
                    b"".join(confirmed_digests), hiding_since_ms, confirmed_ms, is_confirmed=True
                )

    # The full scan.

    def _prune_page(self, page: Sequence[Entry], as_of_ms: int) -> None:
        """Prune a page of the full scan, and queue the expired keys that need a confirmation."""
        super()._prune_page(page, as_of_ms)
        self._schedule(list(self._left_to_expiry), as_of_ms)
        self._left_to_expiry.clear()

    def _can_skip(self, entry: Entry, bucket: Bucket, as_of_ms: int) -> bool:
        """Return True if the full scan can leave a record as it is. Unconfirmed expiries are queued."""
        stored = entry.value or b""
        if _is_element(entry.name):
            return self._can_skip_element(entry, bucket, as_of_ms)
        if super()._can_skip(entry, bucket, as_of_ms):
            return True
        if versions.is_dead(stored) or not self._needs_confirmation(entry, bucket, as_of_ms):
            return False
        self._left_to_expiry[entry.digest] = None
        return True

    def _can_skip_element(self, entry: Entry, bucket: Bucket, as_of_ms: int) -> bool:
        stored = entry.value or b""
        parent = self._parent_of(key_name_of(entry.name), bucket, as_of_ms)
        timestamp = versions.timestamp_max(stored)
        is_hidden = parent.is_gone or timestamp <= parent.cleared_at
        # This live element is hidden by an unconfirmed expiry, or is newer than its key's delete. Queue the
        # key for its confirmation or revival. Even if the element is not skipped, it survives this scan,
        # because ``_prune_element`` applies only the confirmed clear timestamp.
        if is_hidden and timestamp > parent.confirmed_cleared_at and not versions.is_dead(stored):
            self._left_to_expiry[digest_of_name(bucket, parent.name)] = None
        return versions.is_lasting_value(stored, parent.confirmed_cleared_at)

    def _prune_entry(self, entry: Entry, bucket: Bucket, as_of_ms: int) -> bytes:
        """Prune a record. The purge of an element's tombstone counts as a use of its collection."""
        pruned = super()._prune_entry(entry, bucket, as_of_ms)
        if not pruned and entry.space & ELEMENTS and self._store.proven:
            self._tombstones.note_used([entry], bucket)
        return pruned

    # Pruning.

    def _prune_set(
        self,
        bucket: Bucket,
        name: bytes,
        stored: bytes,
        decoded: Decoded,
        as_of_ms: int,
        ignores_outages: bool = False,
    ) -> bytes:
        """Return a version set without its garbage; empty if the whole record can be removed."""
        if _is_element(name):
            return self._prune_element(bucket, name, stored, decoded, as_of_ms, ignores_outages)
        pruned = super()._prune_set(bucket, name, stored, decoded, as_of_ms, ignores_outages)
        # A typed version set holds a counter or a head.
        if typed.is_typed(stored):
            _, values = decoded
            horizons = self._horizons(values, as_of_ms, ignores_outages)
            is_old = versions.timestamp_max(pruned) < horizons.tombstones
            if is_old and typed.look(pruned, bucket.flushed_at, as_of_ms).kind:
                # A live collection needs no guard below. ``prune_key`` keeps the values that define its
                # clear timestamp, and the record is removed only if it has no elements.
                return b"" if self._is_idle_and_empty(bucket, name, pruned, horizons) else pruned
        if pruned == stored or not _may_hide_elements(stored):
            return pruned
        # A value that hides elements stays until they are gone, or a new collection would show them.
        before = cleared_at_of(stored, bucket.flushed_at, as_of_ms)
        after = cleared_at_of(pruned, bucket.flushed_at, as_of_ms)
        return stored if after < before and self._store.may_have_elements(bucket, name) else pruned

    def _prune_element(
        self,
        bucket: Bucket,
        name: bytes,
        stored: bytes,
        decoded: Decoded,
        as_of_ms: int,
        ignores_outages: bool,
    ) -> bytes:
        """Prune an element against the confirmed clear timestamp of its key."""
        entries, values = decoded
        horizons = self._horizons((), as_of_ms, ignores_outages)
        limits = {
            "cleared_at": self._parent_of(key_name_of(name), bucket, as_of_ms).confirmed_cleared_at,
            "tombstone_horizon": horizons.tombstones,
            "entry_horizon": horizons.clock_entries,
        }
        if pruning.is_timed(values):
            return pruning.prune_field(stored, entries, values, now_ms=as_of_ms, **limits)
        return pruning.prune_element(stored, entries, values, **limits)

    def _is_idle_and_empty(self, bucket: Bucket, name: bytes, head: bytes, horizons: Horizons) -> bool:
        """Return True if the record with a collection's head may be removed.

        Another node may be adding an element, and would send it without the head, so it would be invisible
        here. The head therefore stays until the collection has been idle for ``--horizon-ms``.
        """
        last_used = max(
            versions.timestamp_max(head), self._tombstones.last_used(digest_of_name(bucket, name))
        )
        is_idle = self._is_only_replica(horizons) or last_used < horizons.by_age
        return is_idle and not self._store.may_have_elements(bucket, name)

    def _is_only_replica(self, horizons: Horizons) -> bool:
        """Return True on a node that holds its keys alone, which sets ``Store.horizon`` to the far future.

        This is the evidence by which the core drops clock entries at once (``node/purging``).
        ``_has_replicas`` only says whether there is someone to ask, and is no evidence for purging.
        """
        return horizons.clock_entries > timestamp_at(self._clock.wall_ms() + self._horizon_ms)

    def _parent_of(self, key: bytes, bucket: Bucket, as_of_ms: int) -> _ParentKey:
        """Look up the key of an element. The result is cached for a millisecond, as elements are adjacent.

        A write of the key does not invalidate it. The collector then removes what it could have removed just
        before that write, and elements that are written afterwards lie above the cached clear timestamp.
        """
        if self._parent.name != key or self._parent.as_of_ms != as_of_ms:
            (key_set,) = self._store.sets([digest_of_name(bucket, key)])
            # An unreadable record (None) is treated like a missing one, which is safe: it hides no element.
            stored = key_set or b""
            view = typed.look(stored, bucket.flushed_at, as_of_ms)
            is_gone = bool(stored) and not has_value(view)
            confirmed_cleared_at = view.cleared_at
            if self._has_replicas(bucket) and pruning.is_expiry_unconfirmed(
                stored, bucket.flushed_at, as_of_ms
            ):
                confirmed_cleared_at = cleared_at_of(stored, bucket.flushed_at, now_ms=0)
            self._parent = _ParentKey(key, as_of_ms, view.cleared_at, is_gone, confirmed_cleared_at)
        return self._parent

    def _write(self, changes: Changes, as_of_ms: int) -> Changes:
        """Also count the expiry of a field as a use of its hash."""
        changes = super()._write(changes, as_of_ms)
        ended = [entry for entry, pruned in changes if entry.space & ELEMENTS and versions.is_dead(pruned)]
        expired = [entry for entry in ended if pruning.is_field_expired(entry.value or b"", as_of_ms)]
        for fields in by_space(expired).values():
            self._tombstones.note_used(fields, self._store.buckets.of_record(fields[0].name))
        return changes
