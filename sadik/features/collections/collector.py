"""Extends the core's garbage collector (``node/garbage_collection/collector.py``) to collections.

Each element is a separate record. The key's record holds the *head*, which gives the collection's kind and
expiry. Deleting or expiring the key only raises its clear timestamp (``cleared_at``), which hides the
elements up to that timestamp, and this collector removes them later. The rules are:

* A value that hides elements is kept until they are removed (``hidden_elements.py``).
* An expired key keeps its elements until the other replicas have confirmed its expiry
  (``expiry_confirmation.py``), because this replica may have missed a later EXPIRE.
* A deleted collection is revived if it has elements that are newer than the delete (``revival.py``).
* The head of an emptied collection is kept for ``--horizon-ms``, because another node may be adding an
  element.

The base class finds garbage in three ways, and the overrides here extend each: the queue of expiry deadlines,
the sweep over tombstones, and the full scan of all records.

An expiry is *confirmed* once the key's record was read from the other replicas after it had passed. To ignore
an unconfirmed one, the key is evaluated at an earlier time, or at time 0, when nothing had expired.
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
from sadik.node.data.items import digest_in, has_value, key_bytes
from sadik.node.data.store import Store
from sadik.node.garbage_collection.collector import GRACE_MS, Changes, Collector, CollectStrong, Decoded
from sadik.storage.engine import Entry, by_space

_EXPIRED_MAX = 256
"""The search for expired keys pauses while this many keys wait for the removal of their elements."""
_DELETED_MAX = 2 * _EXPIRED_MAX
"""The same limit for the tombstone sweep. Expiry alone stays below it, so it cannot starve the sweep."""
_ASKED_MAX = 8192
"""The search for expired keys pauses while this many keys wait for the answers of other replicas."""
_ASK_AGAIN_MS = 5000
"""The delay before a retry, after the other replicas have failed to confirm a key's expiry."""


class _ParentKey(NamedTuple):
    """The key of the elements that the collector is examining.

    Attributes:
        cleared_at: Elements with a timestamp up to this one are hidden.
        is_gone: The key has a record, but no live value.
        confirmed: The same limit, but ignoring an expiry that the other replicas have yet to confirm.
    """

    name: bytes
    now_ms: int
    cleared_at: int
    is_gone: bool
    confirmed: int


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
        self._hidden = HiddenElements(store, self._to_leaders, reviver, skew_ms)
        self._tombstones: CollectionSweeper = CollectionSweeper(store, self._hidden, self._to_leaders)
        # The last result of `_parent_of`.
        self._parent = _ParentKey(b"", 0, 0, False, 0)
        # The digests of the keys that the full scan leaves to ``expire``.
        self._left_to_expiry: dict[bytes, None] = {}
        # The keys that await confirmation, each with the time since which it may have been hiding elements.
        self._asked: dict[bytes, int] = {}
        # When the latest pending retry of a confirmation is due, or -1. ``_ask_again_ms`` covers all retries,
        # and ``_retry_ms`` only those after a failed read, without those for unreachable replicas.
        self._ask_again_ms = self._retry_ms = -1

    @property
    def collected(self) -> int:
        return super().collected + self._hidden.removed

    def has_cleared(self, since_ms: int) -> bool:
        """Whether all elements hidden at ``since_ms`` are removed, which tombstone purging waits for.

        A key that awaits a confirmation or its retry still has its elements, so it counts as not cleared.
        """
        # During a partial purge proof (``census``), a key whose replicas are unreachable cannot become a
        # tombstone, so only the retries of failed reads count.
        again_ms = self._ask_again_ms if self._store.census is None else self._retry_ms
        is_waiting = again_ms >= 0 or any(time_ms <= since_ms for time_ms in self._asked.values())
        return super().has_cleared(since_ms) and not is_waiting and self._hidden.has_cleared(since_ms)

    # Expiry.

    def _expire_step(self, now_ms: int) -> bool:
        """Do one page of each kind of work, unless its queue is full. Returns whether there was any."""
        has_worked = self._hidden.step(now_ms) | self._reviver.step()
        if len(self._hidden) < _EXPIRED_MAX and len(self._asked) < _ASKED_MAX:
            has_worked |= self._expire_page(now_ms)
            # A retry stays pending until its time has come and the deadline queue has passed it.
            self._ask_again_ms, self._retry_ms = (
                due_ms if due_ms > now_ms or 0 <= self._store.deadlines.first <= due_ms else -1
                for due_ms in (self._ask_again_ms, self._retry_ms)
            )
        if len(self._hidden) < _DELETED_MAX:
            has_worked |= self._tombstones.step(now_ms)
        return has_worked

    def _expire_keys(self, digests: bytes, first_ms: int, now_ms: int, *, is_confirmed: bool = False) -> None:
        """Expire keys and queue their hidden elements, but hold back keys that need a confirmation."""
        ready, unconfirmed = [], []
        with self._read_due(digests, first_ms) as records:
            for entry, bucket in records:
                # ``all_gone_at`` is -1 unless the key has only ever held expiring strings, which hide no
                # elements.
                if not entry.space & ELEMENTS and versions.all_gone_at(entry.value or b"") < 0:
                    if not is_confirmed and self._needs_confirmation(entry, bucket, now_ms):
                        unconfirmed.append(entry)
                        continue
                    # A confirmation time of 0 removes only what a delete or overwrite hides.
                    is_sure = is_confirmed or not self._has_replicas(bucket)
                    self._hidden.add(entry, bucket, first_ms, now_ms if is_sure else 0)
                ready.append((entry, bucket))
            self._expire_records(ready, now_ms)
        self._ask(unconfirmed, first_ms, now_ms)

    def _tombstone_for(self, entry: Entry, decoded: Decoded, bucket: Bucket, now_ms: int) -> bytes | None:
        """Return the tombstone for an expired key or hash field; None if it needs full pruning."""
        if entry.space & ELEMENTS:
            return pruning.expired_field(entry.value or b"", *decoded, bucket.flushed_at, now_ms)
        return super()._tombstone_for(entry, decoded, bucket, now_ms)

    def _needs_confirmation(self, key: Entry, bucket: Bucket, now_ms: int) -> bool:
        """Whether a key has elements, and an expiry that has passed and that other replicas must confirm."""
        return (
            self._has_replicas(bucket)
            and pruning.is_expired(key.value or b"", bucket.flushed_at, now_ms)
            and self._store.may_have_elements(bucket, key.name)
        )

    def _has_replicas(self, bucket: Bucket) -> bool:
        """Return True if other replicas may know a later expiry. A leader needs no confirmation."""
        return self._confirmer is not None and self._confirmer.is_needed and not bucket.is_strong

    def _ask(self, keys: Sequence[Entry], since_ms: int, now_ms: int) -> None:
        """Have the other replicas confirm some expired keys."""
        # A read in flight confirms only the expiries before its start, so look at its keys again later.
        self._schedule([key.digest for key in keys if key.digest in self._asked], now_ms + GRACE_MS)
        keys = [key for key in keys if key.digest not in self._asked]
        if keys and self._confirmer is not None:
            self._asked.update({key.digest: since_ms for key in keys})
            if unreachable := self._confirmer.confirm(keys, partial(self._on_answers, since_ms, now_ms)):
                self._ask_later(unreachable)

    def _ask_later(self, digests: list[bytes]) -> None:
        """Schedule another confirmation of expired keys whose replicas could not be read."""
        for digest in digests:
            del self._asked[digest]
        self._ask_again_ms = self._clock.wall_ms() + _ASK_AGAIN_MS
        self._schedule(digests, self._ask_again_ms)

    def _on_answers(self, since_ms: int, asked_ms: int, confirmed: list[bytes], failed: list[bytes]) -> None:
        """Expire the keys whose quorum read has succeeded, and retry the others later."""
        for digest in confirmed:
            del self._asked[digest]
        if failed:
            self._ask_later(failed)
            self._retry_ms = self._ask_again_ms
        if confirmed:
            # Expire the keys as of ``asked_ms``, because the read may have missed an EXPIRE after that. After
            # an error the keys' deadlines are scheduled again, so they are retried.
            with suppress(StorageError):
                self._expire_keys(b"".join(confirmed), since_ms, asked_ms, is_confirmed=True)

    # The full scan.

    def _prune_page(self, page: Sequence[Entry], now_ms: int) -> None:
        """Prune a page of the full scan, and queue the expired keys that need a confirmation."""
        super()._prune_page(page, now_ms)
        self._schedule(list(self._left_to_expiry), now_ms)
        self._left_to_expiry.clear()

    def _can_skip(self, entry: Entry, bucket: Bucket, now_ms: int) -> bool:
        """Whether the full scan can leave a record as it is. Unconfirmed expiries are noted for later."""
        stored, key_length = entry.value or b"", key_bytes(entry.name)
        # A name that goes on after the key belongs to an element.
        if key_length < len(entry.name):
            parent, timestamp = (
                self._parent_of(entry.name[:key_length], bucket, now_ms),
                versions.timestamp_max(stored),
            )
            is_hidden = parent.is_gone or timestamp <= parent.cleared_at
            # This live element is hidden by an unconfirmed expiry, or is newer than its key's delete. The
            # scan must not remove it, so the key is queued for its confirmation or revival.
            if is_hidden and timestamp > parent.confirmed and not versions.is_dead(stored):
                self._left_to_expiry[digest_in(bucket, parent.name)] = None
            return versions.is_lasting_value(stored, parent.confirmed)
        if super()._can_skip(entry, bucket, now_ms):
            return True
        if needs_confirmation := not versions.is_dead(stored) and self._needs_confirmation(
            entry, bucket, now_ms
        ):
            self._left_to_expiry[entry.digest] = None
        return needs_confirmation

    def _prune_entry(self, entry: Entry, bucket: Bucket, now_ms: int) -> bytes:
        """Prune a record. The purge of an element's tombstone counts as a use of its collection."""
        pruned = super()._prune_entry(entry, bucket, now_ms)
        if not pruned and entry.space & ELEMENTS and self._store.proven:
            self._tombstones.note_used([entry], bucket)
        return pruned

    # Pruning.

    def _prune_set(
        self, bucket: Bucket, name: bytes, stored: bytes, decoded: Decoded, now_ms: int, by_age: bool = False
    ) -> bytes:
        """Return a version set without its garbage; empty if the whole record can be removed.

        An element is pruned against its key's clear timestamp. A key keeps whatever hides elements, and the
        head of an empty collection is removed only once the collection is idle.
        """
        if (key_length := key_bytes(name)) < len(name):
            tombstone_horizon, entry_horizon, _ = self._horizons((), now_ms, by_age)
            is_timed = pruning.is_timed(decoded[1])
            prune = partial(pruning.prune_field, now_ms=now_ms) if is_timed else pruning.prune_element
            cleared_at = self._parent_of(name[:key_length], bucket, now_ms).confirmed
            return prune(
                stored,
                *decoded,
                cleared_at=cleared_at,
                tombstone_horizon=tombstone_horizon,
                entry_horizon=entry_horizon,
            )
        pruned = super()._prune_set(bucket, name, stored, decoded, now_ms, by_age)
        if typed.is_typed(stored):
            tombstone_horizon, entry_horizon, age_horizon = self._horizons(decoded[1], now_ms, by_age)
            if (
                versions.timestamp_max(pruned) < tombstone_horizon
                and typed.look(pruned, bucket.flushed_at, now_ms).kind
            ):
                # This is the old head of a collection that may be empty. Another node may be adding an
                # element, and would send it without the head, so it would be invisible here. The head
                # therefore stays until the collection has been idle for ``--horizon-ms``, unless this node is
                # alone. Only such a node has a horizon in the future.
                is_alone = entry_horizon > timestamp_at(self._clock.wall_ms() + self._horizon_ms)
                used = max(
                    versions.timestamp_max(pruned), self._tombstones.last_used(digest_in(bucket, name))
                )
                is_idle = is_alone or used < age_horizon
                return b"" if is_idle and not self._store.may_have_elements(bucket, name) else pruned
        # A key that has only ever held expiring strings hides no elements.
        if pruned == stored or versions.all_gone_at(stored) > 0:
            return pruned
        # A value that hides elements stays until they are gone, or a new collection would show them.
        before, after = (
            typed.look(version, bucket.flushed_at, now_ms).cleared_at for version in (stored, pruned)
        )
        return stored if after < before and self._store.may_have_elements(bucket, name) else pruned

    def _parent_of(self, key: bytes, bucket: Bucket, now_ms: int) -> _ParentKey:
        """Look up the key of an element. The result is cached, as a key's elements are adjacent."""
        if self._parent[:2] != (key, now_ms):
            (stored,) = self._store.sets([digest_in(bucket, key)])
            view = typed.look(stored or b"", bucket.flushed_at, now_ms)
            is_gone = bool(stored) and not has_value(view)
            confirmed = view.cleared_at
            if self._has_replicas(bucket) and pruning.is_unconfirmed(
                stored or b"", bucket.flushed_at, now_ms
            ):
                confirmed = typed.look(stored or b"", bucket.flushed_at, 0).cleared_at
            self._parent = _ParentKey(key, now_ms, view.cleared_at, is_gone, confirmed)
        return self._parent

    def _write(self, changes: Changes, now_ms: int) -> Changes:
        """Also count the expiry of a field as a use of its hash."""
        changes = super()._write(changes, now_ms)
        ended = [entry for entry, pruned in changes if entry.space & ELEMENTS and versions.is_dead(pruned)]
        expired = [entry for entry in ended if pruning.has_expired(entry.value or b"", now_ms)]
        for fields in by_space(expired).values():
            self._tombstones.note_used(fields, self._store.buckets.of_record(fields[0].name))
        return changes
