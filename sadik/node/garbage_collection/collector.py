"""Garbage collection: removes expired values, old tombstones and useless entries from version sets.

* An expired value is removed, because every replica hides it by the same rule. A tombstone with its dot
  stays, so that a stale replica cannot bring back the values that it has replaced. If these have expired, too
  (``versions.ephemeral``), nothing stays.
* An expired value or a tombstone stays while it hides an older sibling. Redis commands show the newest value,
  so the older one would appear again.
* A value below its bucket's truncation stamp (FLUSHDB) goes.
* A tombstone goes once every replica has it (``Store.proven``), or after the horizon. An entry without
  values goes when no other copy can hold what it covers. Neither goes while a node of the layout is away.
* The head of an emptied collection stays until the horizon, because another node may be adding an element.
* A key with nothing left is removed from the engine.
* An expired key that has elements stays as it is, with its elements, until the other replicas have confirmed
  its record (``confirming.py``).
* A deleted collection goes on if it has elements that are newer than the delete (``revival.py``).

Keys that expire or hide elements are found by their time (``Store.deadlines``), and tombstones by their flag
(``sweeping.py``). A slow walk through all keys finds the rest, and the garbage of earlier runs. Each step
reads a page, decides by a pure function, and writes what changed as one batch.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol

from sadik.env.clock import Clock
from sadik.errors import StorageError, StorageFull
from sadik.ids import stamp_at
from sadik.kernels import deadlines, typed, versions
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data import field_heads, pruning
from sadik.node.data.items import Item, digest_in, has_value, key_bytes
from sadik.node.data.pruning import collect
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.garbage_collection.revival import Reviver
from sadik.node.garbage_collection.sweeping import HiddenElements, TombstoneSweeper
from sadik.node.ranges import LAST_DIGEST
from sadik.storage.engine import DIGEST_BYTES, Entry, by_space

_PAGE_KEYS = 256
_PAGE_BYTES = 16 * 1024 * 1024
_EXPIRE_PAGES = 16
_EXPIRE_NS = 4_000_000
_EXPIRE_NS_MAX = 16_000_000
_ENDED_MAX = 256
"""The search for expired keys pauses while this many keys wait for the removal of their elements."""
_OBSOLETE_MAX = 100_000
"""The most obsolete deadlines that are tolerated in memory, 24 bytes each."""
GRACE_MS = 1000
"""A value is removed this long after its expiry, so that it has expired by the other clocks, too."""
_ASKED_MAX = 8192
"""The search for expired keys pauses while this many keys wait for the answers of other replicas."""
_ASK_AGAIN_MS = 5000
"""The wait after the other replicas have not confirmed a key."""


class Confirmer(Protocol):
    """The way to the other replicas of a key (``confirming.ExpiryConfirmer``)."""

    @property
    def is_needed(self) -> bool: ...

    def confirm(self, keys: Sequence[Entry], done: Callable[[list[bytes], list[bytes]], None]) -> None: ...


def _has_expired(stored: bytes, now_ms: int) -> bool:
    """Whether a value of a set has expired; a set of tombstones has none."""
    return 0 <= versions.next_expiry(stored, -1) <= now_ms and not versions.is_dead(stored)


def _expiry_of(entry: Entry, bucket: Bucket) -> int:
    """The time from which reads no longer see a key or field; -1 for never."""
    return typed.look(entry.value or b"", bucket.floor, 0, bool(entry.space & ELEMENTS)).expires_at_ms


class _ParentKey(NamedTuple):
    """The key of the elements that the collector is examining.

    Attributes:
        bottom: Elements with a stamp up to this one are hidden.
        is_ended: The key has a record, but no live value.
        confirmed: The bottom without an expiry that the other replicas must confirm first.
    """

    name: bytes
    now_ms: int
    bottom: int
    is_ended: bool
    confirmed: int


class Collector:
    """The garbage collector of one node.

    Attributes:
        reduced: The number of version sets that were pruned.
        expired: Keys whose value went because its time to live had passed.
        expiring: Keys with a time to live per bucket, as the last whole round found them.
        sibling_keys: Keys with more than one live value, as that round found them.
        siblings_max: The most live values of one of them, 0 where there are none.
        collect_exact: Gets the records of exact buckets and the time, and returns how many keys have expired.
        confirmer: None for a replica without a node around it.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        horizon_ms: int,
        skew_ms: int = 0,
        *,
        confirmer: Confirmer | None = None,
        share: Callable[[Item], None] = lambda item: None,
        collect_exact: Callable[[Sequence[Entry], int], int] = lambda entries, now_ms: 0,
    ) -> None:
        self.confirmer = confirmer
        self.reviver = Reviver(store, share)
        self._removed = 0
        self.reduced = 0
        self.expired = 0
        self.collect_exact = collect_exact
        self._store = store
        self._clock = clock
        self._horizon_ms = horizon_ms
        self._after = b""
        # The last result of `_owner_of`.
        self._owner = _ParentKey(b"", 0, 0, False, 0)
        # The digests of the keys that the walk leaves to ``expire``.
        self._unsettled: dict[bytes, None] = {}
        # The keys that wait for other replicas, each with the time from which it may have hidden elements.
        self._asked: dict[bytes, int] = {}
        # Until this time some key waits for another attempt.
        self._ask_again_ms = -1
        self._is_first_round = True
        self.expiring: dict[bytes, int] = {}
        self._counting: dict[bytes, int] = {}
        # The keys and fields with a time to live that this round has met.
        self._awaited = 0
        self.sibling_keys = self.siblings_max = 0
        self._sibling_keys = self._siblings_max = 0
        self._hidden = HiddenElements(store, self._to_owners, self.reviver, skew_ms)
        self._tombstones = TombstoneSweeper(store, self._hidden, self._to_owners)
        # The end of the last ``expire``, if it has left work.
        self._paused_ns: int | None = None

    @property
    def collected(self) -> int:
        """Records removed from the engine since the start."""
        return self._removed + self._hidden.removed + self._tombstones.removed

    def has_cleared(self, since_ms: int) -> bool:
        """Whether all elements and totals that were hidden at the time ``since_ms`` are removed.

        Until then no replica may forget the deletes of that time. It could make such a key anew, and the new
        record would replace the one that hides them. The first call with a time starts the work.
        """
        if self._is_first_round or not self._tombstones.has_swept(since_ms):
            return False
        if self._ask_again_ms >= 0 or any(time_ms <= since_ms for time_ms in self._asked.values()):
            return False
        return not 0 <= self._store.deadlines.first <= since_ms and self._hidden.has_cleared(since_ms)

    def step(self) -> bool:
        """Collect the garbage of the next page of keys; False at the end of a round.

        Raises:
            StorageError: The engine refused; the page is looked at again in the next round.
        """
        page = self._store.engine.scan(self._after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES)
        if not page:
            self._after, self._is_first_round = b"", False
            self.expiring, self._counting = self._counting, {}
            self.sibling_keys, self._sibling_keys = self._sibling_keys, 0
            self.siblings_max, self._siblings_max = self._siblings_max, 0
            awaited, self._awaited = self._awaited, 0
            if len(self._store.deadlines) > 2 * awaited + _OBSOLETE_MAX:
                # Most deadlines belong to keys that were flushed or overwritten. The next round finds the
                # valid ones again.
                self._store.deadlines, self._is_first_round = deadlines.Deadlines(), True
            return False
        self._after = page[-1].digest
        now_ms = self._clock.wall_ms() - GRACE_MS
        if self._is_first_round:
            self._schedule_expiry(page, now_ms)
        pruned = [(entry, self._prune_entry(entry, now_ms)) for entry in self._split_off_exact(page, now_ms)]
        self._write([(entry, left) for entry, left in pruned if left is not None], now_ms)
        unsettled, self._unsettled = list(self._unsettled), {}
        self._schedule(unsettled, now_ms)
        return True

    def walk_again(self) -> None:
        """Begin the first round anew, because some keys have other digests now."""
        self._after, self._is_first_round, self._counting = b"", True, {}
        self._awaited = self._sibling_keys = self._siblings_max = 0

    def walk_first(self) -> bool:
        """Do a ``step`` of the first round. Keys of earlier runs have no deadlines until it has read them."""
        return self._is_first_round and self.step()

    def expire(self) -> bool:
        """Remove some expired values, hidden elements and old tombstones; False if none is left.

        A step takes several pages, because a busy event loop runs it seldom. The longer the wait, the longer
        the step.

        Raises:
            StorageError: The engine refused; the next step tries again.
        """
        now_ns, paused_ns = self._clock.monotonic_ns(), self._paused_ns
        waited_ns, self._paused_ns = 0 if paused_ns is None else now_ns - paused_ns, None
        until_ns = now_ns + min(max(_EXPIRE_NS, waited_ns // 2), _EXPIRE_NS_MAX)
        for _ in range(_EXPIRE_PAGES):
            now_ms = self._clock.wall_ms() - GRACE_MS
            has_worked = self._hidden.step(now_ms) | self.reviver.step()
            if len(self._hidden) < _ENDED_MAX and len(self._asked) < _ASKED_MAX:
                has_worked |= self._expire_page(now_ms)
            # Expiry alone stays below this limit, so it cannot starve the sweep.
            if len(self._hidden) < _ENDED_MAX + _PAGE_KEYS:
                has_worked |= self._tombstones.step(now_ms)
            if not has_worked:
                return False
            if (now_ns := self._clock.monotonic_ns()) >= until_ns:
                break
        self._paused_ns = now_ns
        return True

    def _expire_page(self, now_ms: int) -> bool:
        first_ms = self._store.deadlines.first
        digests = self._store.deadlines.take(now_ms, _PAGE_KEYS)
        if digests:
            self._expire_keys(digests, first_ms, now_ms, is_confirmed=False)
        if self._ask_again_ms <= now_ms and not 0 <= self._store.deadlines.first <= self._ask_again_ms:
            self._ask_again_ms = -1
        return bool(digests)

    def _expire_keys(self, digests: bytes, first_ms: int, now_ms: int, *, is_confirmed: bool) -> None:
        """Prune the records whose deadlines have come since ``first_ms``, and queue their hidden elements."""
        try:
            changed: list[tuple[Entry, bytes]] = []
            unconfirmed: list[Entry] = []
            waiting: list[Entry] = []
            entries = self._store.engine.entries(digests, _PAGE_BYTES)
            if sum([len(entry.value or b"") for entry in entries]) >= _PAGE_BYTES:
                digests = self._defer(digests, entries[-1].digest, first_ms)
            # A key that was written several times may have several deadlines.
            entries = list({entry.digest: entry for entry in entries}.values())
            exact: list[Entry] = []
            for entry in entries:
                bucket = self._bucket_of(entry)
                if not entry.value or bucket is None:
                    continue
                gone_at_ms = versions.all_gone_at(entry.value)
                is_key = not entry.space & ELEMENTS
                if gone_at_ms < 0 and is_key:
                    if not is_confirmed and self._must_ask(entry, bucket, now_ms):
                        unconfirmed.append(entry)
                        continue
                    is_sure = is_confirmed or not self._has_replicas(bucket)
                    self._hidden.add(entry, bucket, first_ms, now_ms if is_sure else 0)
                if bucket.is_exact:
                    exact.append(entry)
                    self._check_again(entry, bucket, now_ms)
                elif 0 < gone_at_ms <= now_ms and not bucket.properties.lww:
                    changed.append((entry, b""))
                    continue
                else:
                    decoded = versions.decode(entry.value)
                    shortcut = pruning.expired_head if is_key else field_heads.expired_field
                    if gone := shortcut(entry.value, *decoded, bucket.floor, now_ms):
                        changed.append((entry, gone))
                        continue
                    left = self._prune_set(bucket, entry.name, entry.value, *decoded, now_ms)
                    if left != entry.value:
                        changed.append((entry, left))
                    elif self._store.changes.has_listeners and 0 <= _expiry_of(entry, bucket) <= now_ms:
                        self._store.changes.tell_expired(entry.digest)
                waiting.append(entry)
            self._to_owners(exact, now_ms)
            self._write(changed, now_ms)
        except StorageError:
            self._defer(digests, b"", first_ms)
            raise
        self._schedule_expiry(waiting, now_ms)
        self._ask(unconfirmed, first_ms, now_ms)

    def _must_ask(self, key: Entry, bucket: Bucket, now_ms: int) -> bool:
        """Whether a key has elements, and has expired by a record that other replicas must confirm."""
        return (
            self._has_replicas(bucket)
            and pruning.is_expired(key.value or b"", bucket.floor, now_ms)
            and self._store.may_have_elements(bucket, key.name)
        )

    def _has_replicas(self, bucket: Bucket) -> bool:
        """Whether other replicas may know a later expiry. In an exact bucket the owner decides."""
        return self.confirmer is not None and self.confirmer.is_needed and not bucket.is_exact

    def _ask(self, keys: Sequence[Entry], since_ms: int, now_ms: int) -> None:
        """Have the other replicas confirm some expired keys."""
        self._schedule([key.digest for key in keys if key.digest in self._asked], now_ms + GRACE_MS)
        keys = [key for key in keys if key.digest not in self._asked]
        if keys and self.confirmer is not None:
            self._asked.update({key.digest: since_ms for key in keys})
            self.confirmer.confirm(keys, partial(self._on_answers, since_ms, now_ms))

    def _on_answers(self, since_ms: int, asked_ms: int, confirmed: list[bytes], failed: list[bytes]) -> None:
        for digest in (*confirmed, *failed):
            del self._asked[digest]
        if failed:
            self._ask_again_ms = self._clock.wall_ms() + _ASK_AGAIN_MS
            self._schedule(failed, self._ask_again_ms)
        if confirmed:
            # After an error the keys have their deadlines again.
            with suppress(StorageError):
                self._expire_keys(b"".join(confirmed), since_ms, asked_ms, is_confirmed=True)

    def _schedule(self, digests: Sequence[bytes], due_ms: int) -> None:
        self._store.deadlines.add(len(digests), b"".join(digests), array("q", [due_ms] * len(digests)))

    def _check_again(self, entry: Entry, bucket: Bucket, now_ms: int) -> None:
        """Give an expired record of an exact bucket another deadline, because its owner may be lost.

        The pauses double, so a node that is cut off does not read all of its expired records each second.
        """
        if 0 <= (expiry_ms := _expiry_of(entry, bucket)) <= now_ms:
            due_ms = now_ms + max(GRACE_MS, now_ms - expiry_ms)
            self._store.deadlines.add(1, entry.digest, array("q", [due_ms]))

    def _split_off_exact(self, entries: Iterable[Entry], now_ms: int) -> list[Entry]:
        """Pass the entries of exact buckets to their owners, and return those of plain buckets."""
        plain: list[Entry] = []
        exact: list[Entry] = []
        for entry in entries:
            bucket = self._bucket_of(entry)
            (exact if bucket is not None and bucket.is_exact and entry.value else plain).append(entry)
        self._to_owners(exact, now_ms)
        return plain

    def _to_owners(self, entries: Sequence[Entry], now_ms: int) -> None:
        if entries:
            self.expired += self.collect_exact(entries, now_ms)

    def _defer(self, digests: bytes, last: bytes, due_ms: int) -> bytes:
        """Defer the digests after ``last``, or all if it is empty, to the next step; returns the others."""
        places = range(0, len(digests), DIGEST_BYTES)
        stop = next((at + DIGEST_BYTES for at in places if last and digests.startswith(last, at)), 0)
        count = (len(digests) - stop) // DIGEST_BYTES
        self._store.deadlines.add(count, digests[stop:], array("q", [due_ms] * count))
        return digests[:stop]

    def _schedule_expiry(self, entries: Iterable[Entry], now_ms: int) -> None:
        """Schedule some entries for the time at which their next value expires."""
        times = [(versions.next_expiry(entry.value or b"", now_ms), entry.digest) for entry in entries]
        due = [one for one in times if one[0] >= 0]
        if due:
            digests = b"".join(digest for _, digest in due)
            self._store.deadlines.add(len(due), digests, array("q", [time for time, _ in due]))

    def _write(self, changes: Sequence[tuple[Entry, bytes]], now_ms: int) -> None:
        """Store the pruned version sets of some entries, and remove the empty ones."""
        changes = self._keep_recent_dots(changes, now_ms)
        gone = [entry for entry, left in changes if not left]
        self._store.remove(gone)
        self._removed += len(gone)
        self.expired += sum(
            [
                _has_expired(entry.value or b"", now_ms) and not _has_expired(left, now_ms)
                for entry, left in changes
                if not entry.space & ELEMENTS
            ]
        )
        changed = [self._record(entry, left, now_ms) for entry, left in changes if left]
        # Sets of tombstones alone may use the room that a full disk keeps for deletes; in a batch with living
        # values they could not.
        dead: list[Record] = []
        living: list[Record] = []
        for record in changed:
            (dead if versions.is_dead(record.stored) else living).append(record)
        if dead:
            batch = self._store.batch_of(dead)
            # These keys have had their deadlines.
            batch.due[:] = array("q", [-1] * len(dead))
            self._store.commit_batch(batch, dead)
        with suppress(StorageFull):
            self._store.commit(living)
        self.reduced += len(changed)
        ended = [entry for entry, left in changes if entry.space & ELEMENTS and versions.is_dead(left)]
        self._note_fields(ended, now_ms)

    def _keep_recent_dots(
        self, changes: Sequence[tuple[Entry, bytes]], now_ms: int
    ) -> Sequence[tuple[Entry, bytes]]:
        """Leave tombstones for values that have expired so soon that an update may be dated before them.

        The update would be hidden at a replica that still has such a value.
        """
        if self._store.horizon > stamp_at(now_ms + GRACE_MS + self._horizon_ms):
            # The node is alone.
            return changes
        kept: list[tuple[Entry, bytes]] = []
        for entry, left in changes:
            stored = entry.value or b""
            until_ms = 0 if left else self._store.backdating.kept_until_ms(versions.stamp_max(stored))
            if until_ms <= now_ms or not 0 < versions.all_gone_at(stored) <= now_ms:
                kept.append((entry, left))
                continue
            self._schedule([entry.digest], until_ms)
            if not versions.is_dead(stored):
                kept.append((entry, pruning.without_payloads(stored)))
        return kept

    def _note_fields(self, elements: Sequence[Entry], now_ms: int) -> None:
        """Note the hashes of the expired fields among some elements that have lost all values."""
        expired = [entry for entry in elements if field_heads.has_expired(entry.value or b"", now_ms)]
        for fields in by_space(expired).values():
            self._tombstones.note_used(fields, self._store.buckets.of(fields[0].name))

    def _bucket_of(self, entry: Entry) -> Bucket | None:
        """The bucket of an entry; None for an unreadable record, and for one in a retired space."""
        bucket = self._store.buckets.of(entry.name) if entry.name else None
        return bucket if bucket is not None and bucket.has(entry.space) else None

    def _prune_entry(self, entry: Entry, now_ms: int) -> bytes | None:
        """The pruned version set of an entry; None if nothing can be pruned."""
        bucket = self._bucket_of(entry)
        if entry.value is None or bucket is None:
            return None
        own = key_bytes(entry.name)
        is_element = own < len(entry.name)
        floor = bucket.floor
        if is_element:
            owner = self._owner_of(entry.name[:own], bucket, now_ms)
            floor = owner.confirmed
            is_hidden = owner.is_ended or versions.stamp_max(entry.value) <= owner.bottom
            if is_hidden and versions.stamp_max(entry.value) > floor and not versions.is_dead(entry.value):
                self._unsettled[digest_in(bucket, owner.name)] = None
        if versions.is_lasting_value(entry.value, floor):
            return None
        if not is_element and not versions.is_dead(entry.value) and self._must_ask(entry, bucket, now_ms):
            self._unsettled[entry.digest] = None
            return None
        entries, values = versions.decode(entry.value)
        if any(value.expires_at_ms > now_ms for value in values):
            self._awaited += 1
            if not is_element:
                self._counting[bucket.name] = self._counting.get(bucket.name, 0) + 1
        if len(values) > 1 and not is_element:
            live = len(versions.siblings(entry.value, bucket.floor, now_ms))
            if live > 1:
                self._sibling_keys += 1
                self._siblings_max = max(self._siblings_max, live)
        left = self._prune_set(bucket, entry.name, entry.value, entries, values, now_ms)
        if not left and is_element and self._store.proven:
            self._tombstones.note_used([entry], bucket)
        return None if left == entry.value else left

    def without_forgotten(self, name: bytes, stored: bytes, by_age: bool = False) -> bytes:
        """A version set without the deletes and expired values that may be collected now.

        Replicas compare such sets, so that they are equal although only one of them has collected.

        Args:
            by_age: Forget by age alone, as a node does that has seen all others all the time.
        """
        entries, values = versions.decode(stored)
        bucket = self._store.buckets.of(name)
        return self._prune_set(bucket, name, stored, entries, values, self._clock.wall_ms(), by_age=by_age)

    def _prune_set(
        self,
        bucket: Bucket,
        name: bytes,
        stored: bytes,
        entries: versions.Entries,
        values: Sequence[versions.Value],
        now_ms: int,
        *,
        by_age: bool = False,
    ) -> bytes:
        old = stamp_at(max(0, now_ms - self._horizon_ms))
        past = old if by_age else self._store.horizon
        aged = min(old, past)
        own, proven = key_bytes(name), self._store.proven
        if proven and own == len(name) and max(map(pruning.proof_needed, values), default=0) >= proven:
            proven = 0
        oldest, past = max(aged, proven), max(past, proven)
        if own < len(name):
            is_timed = field_heads.is_timed(values)
            reduce = partial(field_heads.prune_field, now_ms=now_ms) if is_timed else pruning.prune_element
            return reduce(
                stored,
                entries,
                values,
                bottom=self._owner_of(name[:own], bucket, now_ms).confirmed,
                tombstone_horizon=oldest,
                entry_horizon=past,
            )
        if typed.is_typed(stored):
            left = pruning.prune_key(
                stored,
                entries,
                values,
                floor=bucket.floor,
                now_ms=now_ms,
                tombstone_horizon=oldest,
                entry_horizon=past,
                fold_horizon=aged,
            )
            if versions.stamp_max(left) < oldest and typed.look(left, bucket.floor, now_ms).kind:
                # Only a node that is alone knows that nobody is adding an element.
                is_alone = past > stamp_at(self._clock.wall_ms() + self._horizon_ms)
                used = max(versions.stamp_max(left), self._tombstones.last_used(digest_in(bucket, name)))
                is_idle = is_alone or used < aged
                return b"" if is_idle and not self._store.may_have_elements(bucket, name) else left
        else:
            left = collect(
                stored,
                entries,
                values,
                floor=bucket.floor,
                now_ms=now_ms,
                tombstone_horizon=oldest,
                entry_horizon=past,
                lww=bucket.properties.lww,
            )
        if left == stored or versions.all_gone_at(stored) > 0:
            return left
        # A value that hides elements stays until they are gone, or a new collection would show them.
        before, after = (typed.look(one, bucket.floor, now_ms).bottom for one in (stored, left))
        return stored if after < before and self._store.may_have_elements(bucket, name) else left

    def _owner_of(self, key: bytes, bucket: Bucket, now_ms: int) -> _ParentKey:
        if self._owner[:2] != (key, now_ms):
            (stored,) = self._store.sets([digest_in(bucket, key)])
            view = typed.look(stored or b"", bucket.floor, now_ms)
            is_ended = bool(stored) and not has_value(view)
            confirmed = view.bottom
            if self._has_replicas(bucket) and pruning.is_unconfirmed(stored or b"", bucket.floor, now_ms):
                confirmed = typed.look(stored or b"", bucket.floor, 0).bottom
            self._owner = _ParentKey(key, now_ms, view.bottom, is_ended, confirmed)
        return self._owner

    def _record(self, entry: Entry, left: bytes, now_ms: int) -> Record:
        """The record that replaces an entry by ``left``.

        It is made from the scanned entry, because a second read might exceed the read limit.
        """
        cut = 1 + entry.name[0]
        bucket = self._store.buckets.of(entry.name)
        record = Record(
            bucket=bucket.name,
            key=entry.name[cut + 2 :],
            name=entry.name,
            digest=entry.digest,
            stored=left,
            base=entry.value or b"",
            readable=True,
            floor=bucket.floor,
            now_ms=now_ms,
            dot_source=self._store,
        )
        record.changed = True
        return record
