"""The hint store (Dynamo 4.6): keeps writes for a node that is down, the hint's *owner*.

Coordinators and fallbacks add hints, and ``handoff.py`` delivers them. There are two kinds:

* A fallback stores the key's whole version set, separately from its own data.
* Without a fallback, as with three nodes and N=3, a primary stores a *key-only* hint, and later sends its own
  version set. So a million writes to one key are one small hint.

There is one hint per owner and key, which can be of both kinds: ``Hint.set`` is the version set or empty, and
``Hint.local`` says that the delivery adds this node's own set. At least one of the two is set.

Hints have a storage engine of their own, which stores each under a *hint digest*, and counts it in one of its
owner's two *spaces* (``records.py``). Every hint with a version set is in ``set_space``. Key-only hints are
in ``key_space``, except one that has replaced a malformed record. A *ticket* is the engine's sequence number
of a write, which the caller can wait to become durable.

Invariants:

* Nothing is evicted. A full store refuses hints, but writes continue, and anti-entropy delivers them.
* Every hint ends once: delivered, expired, or dropped. It is dropped if it is unreadable, or if this node
  discards its copy of a cache. The hint of a purged record counts as delivered. Each expired or dropped hint
  triggers anti-entropy (``losses``).
* A hint is removed when its owner has it on disk, unless the owner has missed another write of the key since
  ``take``. So every path that adds hints must call ``HintOwner.touch``, which makes ``delivered`` keep them.
* A hint expires ``age_ms`` after the last change of its set, because older hints could revive deleted data.

The engine counts the hints of each owner, and each hint names its owner. No other state is stored.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Collection, Iterator, KeysView, Sequence
from contextlib import suppress
from typing import Final, Literal, NamedTuple

from sadik.env.clock import Clock
from sadik.env.listeners import Listeners
from sadik.errors import CorruptRecord, LimitReached, StorageError
from sadik.ids import NodeId
from sadik.kernels import hints as kernel
from sadik.kernels import versions
from sadik.kernels.buffers import Buffer
from sadik.node.data.items import Item, bucket_of
from sadik.node.ranges import digest_range
from sadik.node.repair.hints.owners import PAGE_HINTS, READ_BYTES_MAX, HintOwner, find_owners, try_decode
from sadik.node.repair.hints.records import Hint
from sadik.node.repair.hints.statistics import HintStatistics, OwnerStatistics
from sadik.storage.engine import ABSENT, DIGEST_BYTES, STORED, Engine, Entry

OWNERS_MAX: Final = 1000
"""The most nodes that hints are kept for at a time. Reads and metrics go through all of them."""
RECORD_BYTES: Final = 48
"""The bytes that a hint takes beside its name and value."""
_PREFIXES: Final = 1 << 16

Outcome = Literal["delivered", "expired", "dropped"]


class HintPage(NamedTuple):
    """Some hints, and where the next page begins; None at the end."""

    hints: list[Hint]
    after: bytes | None


def _prefixes_of(digests: Buffer) -> memoryview:
    """Return the first two bytes of each packed digest, as uint16."""
    return memoryview(bytes(digests)).cast("H")[:: DIGEST_BYTES // 2]


class HintStore:
    """Stores this node's hints in an engine of their own. The caller opens, syncs and maintains it.

    Args:
        engine: It should have 65,536 partitions, because one owner's hints fall into only a 256th of them.
        bytes_max: Hints are refused beyond it.
        age_ms: A hint is not delivered any more when it is that old, unless ``lifetime.py`` extends it.
    Raises:
        StorageError: The engine cannot be read.
    Attributes:
        on_sets_removed: Called after hints with version sets were delivered, expired, dropped or found
            unreadable. This node then lacks writes that it has coordinated as a fallback, and needs a new
            actor for them. Otherwise its next write of such a key would claim to supersede the earlier ones.
        is_void: Given a hint's owner and its key's name, returns True if the hinted version set must not be
            used, because its tombstone may be gone. That happens in cache buckets.
        has_sets: Some owner's ``set_space`` is not empty, so reads must consult the hints, too. It is never
            False while a hint has a version set.
        given_up: The number of refused hints that no other node keeps. The callers count them.
    """

    def __init__(
        self,
        engine: Engine,
        clock: Clock,
        *,
        bytes_max: int,
        age_ms: int,
        is_void: Callable[[NodeId, bytes], bool] = lambda owner, name: False,
    ) -> None:
        self._engine = engine
        self._clock = clock
        self._bytes_max = bytes_max
        self.age_ms: Callable[[], int] = lambda: age_ms
        self.on_sets_removed: Listeners[[]] = Listeners()
        self.is_void = is_void
        self.given_up = 0
        self._ticket = 0
        if engine.losses:
            # Until the engine accepts the loss of a corrupt region, every hint would be unreadable.
            engine.accept_loss()
        with suppress(StorageError):
            # Earlier versions stored totals under this digest.
            engine.remove(bytes(DIGEST_BYTES))
        self._owners, dropped = find_owners(engine, clock.wall_ms())
        self.has_sets = self._any_owner_has_sets()
        # Compute this now, because it takes milliseconds, which would delay the first hint of an outage.
        self._free_bytes = bytes_max - engine.statistics().live_bytes
        # A filter for `may_have_sets`, indexed by the first two bytes of a key's digest: 1 if a hint may hold
        # a set of such a key. No two partitions share an entry. After a restart all entries are set.
        self._prefixes = bytearray((self.has_sets,)) * _PREFIXES
        self._stored = dropped + sum(map(self._count, self._owners.values()))
        self._outcomes: dict[Outcome, int] = {"delivered": 0, "expired": 0, "dropped": dropped}

    # Adding

    def add_keys(
        self,
        owner: NodeId,
        count: int,
        digests: Buffer,
        names: Buffer,
        name_starts: Buffer,
        name_lengths: Buffer,
    ) -> int:
        """Store key-only hints. ``owner`` later gets this node's own version sets of these keys.

        A key that has a hint already costs a read, and no write.

        Args:
            digests: The keys' digests, packed, 16 bytes each.
            names, name_starts, name_lengths: The keys' names in one buffer, and an int64 offset and length
                for each.
        Returns:
            The ticket with which all these hints are durable, including those that existed before.
        Raises:
            LimitReached: The store is full.
            StorageError: The engine did not take them.
        """
        if not count:
            return self._ticket
        target = self._owner(owner)
        keys = memoryview(digests).cast("B")
        starts, lengths = memoryview(name_starts).cast("B"), memoryview(name_lengths).cast("B")
        hint_digests = memoryview(kernel.places(count, keys, target.hash))
        # Touch even the hints that need no write. A delivery in flight may have read the key before the new
        # write, and removing its hint afterwards would lose that write for the owner.
        target.touch(hint_digests)
        value = target.key_only_template(self._clock.wall_ms())
        # Each pass handles the first `taken` keys, whose stored hints fit into one read. `kernel.sift` skips
        # the keys that have a key-only hint, and builds the records of those that have none, from the
        # template `value`. It returns the rest, such as hints with a version set, in `others`.
        while True:
            stored = self._engine.read_batch(count, hint_digests, READ_BYTES_MAX)
            taken = stored.taken
            new = kernel.sift(
                taken, keys, hint_digests, stored.status, stored.data, stored.offsets, value, starts, lengths
            )
            if new.added:
                self._reserve_bytes(new.name_bytes + new.added * (len(value) + RECORD_BYTES))
                self._ticket = self._engine.write_batch(
                    new.added,
                    new.places,
                    names,
                    new.name_starts,
                    new.name_lengths,
                    new.values,
                    new.value_offsets,
                    array("I", (target.key_space,)) * new.added,
                    bytes(new.added),  # No record has flags.
                )
                self._note_added(target, new.added, new.unreadable)
            if new.others:
                text = memoryview(names)
                items = [(key, bytes(text[start : start + size]), b"") for key, start, size in new.others]
                self._merge(target, items, local=True)
            count -= taken
            if not count:
                return self._ticket
            keys, hint_digests = keys[DIGEST_BYTES * taken :], hint_digests[DIGEST_BYTES * taken :]
            starts, lengths = starts[8 * taken :], lengths[8 * taken :]

    def add_key(self, owner: NodeId, digest: bytes, name: bytes) -> int:
        """Like ``add_keys``, for a single key."""
        return self.add_keys(owner, 1, digest, name, array("q", [0]), array("q", [len(name)]))

    def add_sets(self, owner: NodeId, items: Sequence[Item], *, is_only_copy: bool = False) -> int:
        """Keep version sets for ``owner``, merged with those that are kept already. All or none.

        The result and the other errors are those of ``add_keys``.

        Args:
            is_only_copy: The sets are acknowledged and stored nowhere else, so even a full store takes them.
        Raises:
            LimitReached: A merged set exceeds what the format holds.
            CorruptRecord: An item's version set is empty or malformed.
        """
        if not all(version_set for _, _, version_set in items):
            raise CorruptRecord("cannot store a hint with an empty version set")
        self._merge(self._owner(owner), items, local=False, forced=is_only_copy)
        return self._ticket

    def indices_of_key_hints(self, digests: bytes) -> dict[NodeId, list[int]]:
        """By owner, the indices of the keys whose hints rely on this node's own version sets."""
        indices: dict[NodeId, list[int]] = {}
        count = len(digests) // DIGEST_BYTES
        for owner in self._owners.values():
            for index, hint in self._read(kernel.places(count, digests, owner.hash)):
                key = digests[DIGEST_BYTES * index : DIGEST_BYTES * (index + 1)]
                if hint is not None and hint.local and (hint.owner, hint.digest) == (owner.owner, key):
                    indices.setdefault(owner.owner, []).append(index)
        return indices

    def _merge(self, owner: HintOwner, items: Sequence[Item], *, local: bool, forced: bool = False) -> None:
        """Merge items into an owner's hints.

        Args:
            local: Set ``Hint.local``. The items' version sets are then empty.
            forced: Store the hints even if the store is full.
        """
        hint_digests = [owner.hint_digest(digest) for digest, _, _ in items]
        packed = b"".join(dict.fromkeys(hint_digests))
        owner.touch(packed)
        found = [hint for _, hint in self._read(packed)]
        hints = {hint.hint_digest: hint for hint in found if hint is not None}
        present = len(hints)
        changed: dict[bytes, bytes] = {}
        now_ms = self._clock.wall_ms()
        for hint_digest, (digest, name, incoming) in zip(hint_digests, items, strict=True):
            before = hints.get(hint_digest)
            old = before or Hint(owner.owner, digest, b"", b"", local, now_ms, hint_digest)
            if (old.owner, old.digest) != (owner.owner, digest):
                raise LimitReached("cannot store the hint: its digest collides with the hint of another key")
            merged = versions.merge(old.set, incoming) if incoming else old.set
            # A new value renews the hint's age, so that it does not expire with the old ones.
            stored_ms = old.stored_ms if merged == old.set else now_ms
            hint = Hint(owner.owner, digest, b"", merged, old.local or local, stored_ms, hint_digest)
            if hint != before:
                hints[hint_digest], changed[hint_digest] = hint, name
        if changed:
            records = [
                (hint_digest, name, hints[hint_digest].encode()) for hint_digest, name in changed.items()
            ]
            size = sum(RECORD_BYTES + len(name) + len(value) for _, name, value in records)
            self._reserve_bytes(size, forced=forced)
            # Removals do not clear entries of the filter, so reset it while no hint has a set.
            if not self.has_sets:
                self._prefixes = bytearray(_PREFIXES)
            for hint_digest in changed:
                self._prefixes[_prefixes_of(hints[hint_digest].digest)[0]] = True
            # All these hints have a version set, unless a key-only hint replaces a malformed record. That one
            # goes into `set_space` too, which is harmless because readers check `Hint.set`.
            self._ticket = self._engine.put_many(records, owner.set_space)
            self.has_sets = True
            self._note_added(owner, len(hints) - present, len(found) - present)

    def _note_added(self, owner: HintOwner, added: int, unreadable: int) -> None:
        """Count new hints, and the unreadable hints that they have replaced."""
        self._owners[owner.owner] = owner
        self._stored += added
        self._outcomes["dropped"] += unreadable
        if unreadable:
            self.on_sets_removed()

    def _reserve_bytes(self, size: int, *, forced: bool = False) -> None:
        """Account for ``size`` more bytes. Raises ``LimitReached`` if they do not fit, unless ``forced``."""
        if size > self._free_bytes and not forced:
            # Ask the engine only when the estimate runs out, because that costs as much as a small batch.
            self._free_bytes = self._bytes_max - self._engine.statistics().live_bytes
            if size > self._free_bytes:
                raise LimitReached(f"the hint store is full: its limit is {self._bytes_max} bytes")
        self._free_bytes -= size

    def _owner(self, node: NodeId) -> HintOwner:
        """Return the state of an owner. A new one is registered only once it has hints.

        Raises:
            LimitReached: ``OWNERS_MAX`` nodes have hints.
            InvalidRequest: The name is not 1 to 255 bytes.
        """
        if (owner := self._owners.get(node)) is not None:
            return owner
        if len(self._owners) >= OWNERS_MAX:
            raise LimitReached(f"cannot store hints for more than {OWNERS_MAX} nodes")
        now_ms = self._clock.wall_ms()
        return HintOwner(node, now_ms, now_ms)

    # Reading

    def sets_for(self, digests: Sequence[bytes], bytes_max: int | None = None) -> list[bytes]:
        """The hinted version set of each key, merged over all owners; ``b""`` if none is readable.

        Args:
            bytes_max: The result ends early, after one set at least, if one owner's sets reach this size.
        """
        sets = [b""] * len(digests)
        packed = b"".join(digests)
        for owner in self._owners.values():
            if not self._engine.count(owner.set_space):
                continue
            size = 0
            for index, hint in self._read(kernel.places(len(sets), packed, owner.hash)):
                if hint is None:
                    # A read must not write, so ``take`` or the key's next write removes the record.
                    self.on_sets_removed()
                elif hint.set and (hint.owner, hint.digest) == (owner.owner, digests[index]):
                    if self._is_void_at(owner, hint.digest):
                        continue
                    sets[index] = versions.merge(sets[index], hint.set)
                    size += len(hint.set)
                    if bytes_max is not None and size >= bytes_max:
                        del sets[index + 1 :]
                        break
        return sets

    def _is_void_at(self, owner: HintOwner, digest: bytes) -> bool:
        """Apply ``is_void`` to a key's hint. It needs the key's name, which ``_read`` does not return."""
        entries = self._engine.entries(owner.hint_digest(digest))
        return any(entry.name and self.is_void(owner.owner, entry.name) for entry in entries)

    def elements(self, digest: bytes) -> dict[bytes, tuple[bytes, bytes]]:
        """The hinted elements of a key: their names and version sets, by digest."""
        elements: dict[bytes, tuple[bytes, bytes]] = {}
        for owner in self._owners.values():
            # Elements share the first 8 bytes of their key's digest. With the owner's byte in front, their
            # hint digests share 9 bytes, or 72 bits.
            after, last = digest_range(int.from_bytes(owner.hint_digest(digest)[:9], "big"), 72)
            while page := self._engine.scan(after, last, PAGE_HINTS, READ_BYTES_MAX, owner.set_space):
                for entry in page:
                    hint = try_decode(entry.value, entry.name, entry.digest)
                    if hint is None:
                        self.on_sets_removed()
                    elif (hint.owner, hint.digest[:8]) == (owner.owner, digest[:8]) and hint.digest != digest:
                        if not hint.set or self.is_void(hint.owner, hint.name):
                            continue
                        known = elements.get(hint.digest, (b"", b""))[1]
                        elements[hint.digest] = (hint.name, versions.merge(known, hint.set))
                after = page[-1].digest
        return elements

    def sets_with_prefix(self, prefix: bytes) -> Iterator[list[Item]]:
        """Yield pages of the usable version sets whose names have a prefix, once for each owner."""
        for owner, page in self._set_pages():
            named = [
                entry
                for entry in page
                if entry.name.startswith(prefix) and not self.is_void(owner.owner, entry.name)
            ]
            hints = [try_decode(entry.value, entry.name, entry.digest) for entry in named]
            yield [(hint.digest, hint.name, hint.set) for hint in hints if hint and hint.set]

    def _set_pages(self) -> Iterator[tuple[HintOwner, list[Entry]]]:
        for owner in list(self._owners.values()):
            after = owner.first
            while page := self._engine.scan(after, owner.last, PAGE_HINTS, READ_BYTES_MAX, owner.set_space):
                after = page[-1].digest
                yield owner, page

    def _read(self, hint_digests: Buffer) -> Iterator[tuple[int, Hint | None]]:
        """Yield the index and the hint of each hint digest that has a record; None if unreadable."""
        left = memoryview(hint_digests)
        first = 0
        while left:
            stored = self._engine.read_batch(len(left) // DIGEST_BYTES, left, READ_BYTES_MAX)
            if stored.status.count(ABSENT) < stored.taken:
                offsets = memoryview(stored.offsets).cast("q")
                for index, status in enumerate(stored.status):
                    if status != ABSENT:
                        value = stored.data[offsets[index] : offsets[index + 1]]
                        hint_digest = bytes(left[DIGEST_BYTES * index : DIGEST_BYTES * (index + 1)])
                        yield first + index, try_decode(value if status == STORED else None, b"", hint_digest)
            first += stored.taken
            left = left[DIGEST_BYTES * stored.taken :]

    def _count(self, owner: HintOwner) -> int:
        return self._engine.count(owner.key_space) + self._engine.count(owner.set_space)

    def _any_owner_has_sets(self) -> bool:
        return any(self._engine.count(owner.set_space) for owner in self._owners.values())

    def may_have_sets(self, digests: Buffer) -> bool:
        """Return True if the hints may hold a version set of the keys with these digests, or their elements.

        A fallback thus reads the keys of its own partitions as fast as before the outage.
        """
        return self.has_sets and any(map(self._prefixes.__getitem__, _prefixes_of(digests)))

    @property
    def losses(self) -> int:
        """The number of lost hints and corrupt regions. A rise triggers anti-entropy with all peers."""
        return self._engine.losses + self._outcomes["expired"] + self._outcomes["dropped"] + self.given_up

    @property
    def waiting(self) -> KeysView[NodeId]:
        """The nodes for which hints are stored."""
        return self._owners.keys()

    def owners(self) -> dict[NodeId, OwnerStatistics]:
        """The statistics of each owner's hints, sorted by node id."""
        totals = self.statistics()
        return {
            node: OwnerStatistics(
                self._count(owner),
                self._engine.count(owner.set_space),
                totals.bytes * self._count(owner) // totals.present,
                owner.oldest_ms,
            )
            for node, owner in sorted(self._owners.items())
        }

    def statistics(self) -> HintStatistics:
        owners = self._owners.values()
        present = sum(map(self._count, owners))
        return HintStatistics(
            stored=self._stored,
            **self._outcomes,
            present=present,
            sets=sum(self._engine.count(owner.set_space) for owner in owners),
            # This is costly, because the engine visits all tables of its index.
            bytes=self._engine.statistics().live_bytes if present else 0,
            bytes_max=self._bytes_max,
        )

    def partitions(self, bits: int) -> set[int]:
        """The partitions that may have hinted version sets. ``bits`` is log2 of the partition count."""
        # Bytes 1 to 7 of a hint digest are the first 56 bits of the key's digest. `rest` of them follow the
        # partition number.
        rest = 56 - bits
        partitions: set[int] = set()
        for owner in self._owners.values():
            after = owner.first
            # Read one hint, and continue after the last possible hint digest of its partition.
            while self._engine.count(owner.set_space) and (page := self._engine.scan(after, owner.last, 1)):
                hint_digest = page[0].digest
                partition = int.from_bytes(hint_digest[1:8], "big") >> rest
                partitions.add(partition)
                after = hint_digest[:1] + (((partition + 1) << rest) - 1).to_bytes(7, "big") + b"\xff" * 8
        return partitions

    # Delivery and age

    def take(
        self, owner: NodeId, after: bytes, count: int, bytes_max: int, *, only_sets: bool = False
    ) -> HintPage:
        """Check out the next page of hints for delivery. They stay stored until ``delivered``.

        Args:
            count: The most hints to read.
            after: The cursor from the previous page; ``b""`` for the first.
            only_sets: Skip key-only hints.
            bytes_max: The page ends with the hint that reaches this size.
        Raises:
            StorageError: The engine could not remove expired or unreadable hints.
        """
        target = self._owners.get(owner)
        if target is None or (only_sets and not self._engine.count(target.set_space)):
            return HintPage([], None)
        page = self._page(target, after, count, bytes_max, target.set_space if only_sets else 0)
        hints = [
            hint
            for hint in page.hints
            if hint.hint_digest not in target.checked_out and (hint.set or not only_sets)
        ]
        target.check_out(hint.hint_digest for hint in hints)
        return HintPage(hints, page.after)

    def release(self, hints: Sequence[Hint]) -> None:
        """Release hints that were not delivered: they may be taken again."""
        for hint in hints:
            if hint.owner in self._owners:
                self._owners[hint.owner].check_in(hint.hint_digest)

    def delivered(self, hints: Sequence[Hint]) -> int:
        """Remove hints that their common owner no longer needs, unless they have changed. Returns how many.

        Raises:
            StorageError: The engine did not remove them all; the rest stays, and may be taken again.
        Cost: about 6 us per hint, so pass at most a few hundred at a time.
        """
        target = self._owners.get(hints[0].owner) if hints else None
        if target is None:
            return 0
        unchanged: list[bytes] = []
        for hint in hints:
            if target.is_unchanged(hint.hint_digest):
                unchanged.append(hint.hint_digest)
            target.check_in(hint.hint_digest)
        return self._remove(target, unchanged, "delivered")

    def discard_keys(self, digests: Sequence[bytes]) -> None:
        """Remove the key-only hints of removed records. After an error, delivery removes them."""
        packed = b"".join(digests)
        for owner in list(self._owners.values()):
            found = self._read(kernel.places(len(digests), packed, owner.hash))
            with suppress(StorageError):
                hint_digests = [
                    hint.hint_digest
                    for i, hint in found
                    if hint and not hint.set and hint.digest == digests[i]
                ]
                self._remove(owner, hint_digests, "delivered")

    def discard_sets(self, buckets: Collection[bytes]) -> None:
        """Drop the hints with version sets of some caches. Raises ``StorageError``.

        A node calls this when it discards its copy of these caches, in which keys may have been evicted
        without it (``features/caches/exclusion.py``). The hints could resurrect those keys.
        """
        for owner, page in self._set_pages():
            hint_digests = [entry.digest for entry in page if entry.name and bucket_of(entry.name) in buckets]
            self._remove(owner, hint_digests, "dropped")

    def expire(self) -> bool:
        """Remove hints that are too old, a page at a time. Returns False if the caller may pause.

        Nothing is read while no hint can have expired. Hints under delivery are left alone.
        """
        now_ms = self._clock.wall_ms()
        # Continue or start the scan of one owner. `oldest_ms` is a lower bound that only a whole scan raises.
        for owner in self._owners.values():
            if owner.scan_after is None and owner.oldest_ms <= now_ms - self.age_ms():
                owner.scan_after, owner.scan_oldest_ms = b"", now_ms
            if owner.scan_after is not None:
                break
        else:
            return False
        page = self._page(owner, owner.scan_after, PAGE_HINTS, READ_BYTES_MAX)
        owner.scan_after = page.after
        owner.scan_oldest_ms = min([owner.scan_oldest_ms, *(hint.stored_ms for hint in page.hints)])
        if page.after is None:
            owner.oldest_ms = owner.scan_oldest_ms
        # An old hint that remains after a whole scan is under delivery, so do not search again at once.
        has_kept_old_hint = owner.scan_after is None and owner.oldest_ms <= now_ms - self.age_ms()
        return not has_kept_old_hint

    def _page(self, owner: HintOwner, after: bytes, count: int, bytes_max: int, space: int = 0) -> HintPage:
        """Read an owner's next hints. Removes unreadable ones, and expired ones not under delivery."""
        entries = self._engine.scan(max(after, owner.first), owner.last, count, bytes_max, space)
        due_ms = self._clock.wall_ms() - self.age_ms()
        page = HintPage([], entries[-1].digest if entries else None)
        old, unreadable = [], []
        for entry in entries:
            # Skip the hints of other owners in this range. An owner's two spaces differ in the low bit.
            if entry.space & ~1 != owner.key_space:
                continue
            hint = try_decode(entry.value, entry.name, entry.digest)
            if hint is None:
                unreadable.append(entry.digest)
            elif hint.stored_ms <= due_ms and entry.digest not in owner.checked_out:
                old.append(entry.digest)
            elif hint.owner == owner.owner:
                page.hints.append(hint)
        self._remove(owner, old, "expired")
        self._remove(owner, unreadable, "dropped")
        return page

    def _remove(self, owner: HintOwner, hint_digests: Sequence[bytes], outcome: Outcome) -> int:
        """Remove hints; returns how many there were."""
        if not hint_digests:
            return 0
        present, sets = self._count(owner), self._engine.count(owner.set_space)
        try:
            for hint_digest in hint_digests:
                self._engine.remove(hint_digest)
                owner.check_in(hint_digest)
        finally:
            # The counts must match the engine even if it has removed only some of the hints.
            gone = present - self._count(owner)
            self._outcomes[outcome] += gone
            if gone == present:
                self._owners.pop(owner.owner, None)
            self.has_sets = self._any_owner_has_sets()
            if self._engine.count(owner.set_space) < sets:
                self.on_sets_removed()
        return gone
