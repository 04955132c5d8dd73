"""Intercepts the nodes' engine writes, to learn which node issued (*minted*) each dot.

The checkers need this because the reply to SET has neither its dot nor the values that it replaced. The
witness sees both when the coordinator stores the new version set: the value identifies its writer, and the
previous record has the replaced values. The new set's vector clock is not trusted, because it claims too much
after a node has lost writes. ``records/attribution.py`` copies the results into the history.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from sadik.errors import StorageError, StorageFull
from sadik.kernels import versions
from sadik.kernels.buffers import Buffer
from sadik.node.repair.hints.records import Hint, decode
from sadik.sim.history import Dot, Mended
from sadik.storage.engine import DIGEST_BYTES, ERROR, VALUE_BYTES_MAX, ReadBatch, SyncRequest

BUCKET: Final = b"0"
"""The bucket that simulated clients use."""


class MintedDot(NamedTuple):
    """A new dot, as its coordinator first stored it.

    Attributes:
        covered: The versions that the coordinator held before, as (actor, highest timestamp).
        siblings: The number of other values in the new version set.
    """

    at_ms: float
    node: str
    key: bytes
    dot: Dot
    value: bytes
    tombstone: bool
    covered: tuple[Dot, ...]
    siblings: int


@dataclass(slots=True)
class StoredVersions:
    """A version set that a node has stored.

    Attributes:
        hinted: Whether the set is stored as a hint.
        ticket: The engine's ticket for the write.
        since_ms: The time from which an acknowledgement may count the set; infinite until its fsync.
        seen: The set's vector clock, decoded on first use.
    """

    node: str
    hinted: bool
    encoded: bytes
    ticket: int
    since_ms: float
    seen: dict[int, int] | None = None


def actor_and_ephemeral(actor: int) -> tuple[int, int]:
    """Return an actor and its ephemeral form, which writes values that expire without a tombstone."""
    return actor, versions.ephemeral(actor)


def address_of(name: bytes) -> tuple[bytes, bytes]:
    """Split the name of a stored record into bucket and key."""
    start = 1 + name[0]
    return name[1:start], name[start + 2 :]


class Witness:
    """Records every version set that nodes store, and the new dots in them.

    ``attempt`` rolls back the dots of writes that an engine rejects.

    Attributes:
        minted: All new dots, in order.
        by_value: The new dots by their values, without tombstones.
        repaired: The unreadable records that were replaced by a repair.
        copies: The version sets that nodes have stored, by key, in order.
    """

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self.minted: list[MintedDot] = []
        self.by_value: dict[bytes, list[MintedDot]] = {}
        self.repaired: list[Mended] = []
        self.copies: dict[bytes, list[StoredVersions]] = {}
        self._now_ms = now_ms
        # The newest timestamp by actor and key. Those of different keys are not always stored in order.
        self._newest_timestamps: dict[tuple[int, bytes], int] = {}

    def look(
        self,
        node: str,
        actor: int,
        key: bytes,
        encoded: Buffer,
        held: Callable[[], Buffer | None],
        asked: bool = False,
    ) -> None:
        """Record the new dots of ``actor`` in a version set that a node is about to store.

        Args:
            actor: The node's current actor.
            held: Gives the node's previous version set of the key; None if unknown.
            asked: Whether the node may have fetched the key from other replicas.
        """
        newest = self._newest_timestamps.get((actor, key), 0)
        if dict(versions.context(encoded)).get(actor, 0) <= newest:
            # The usual case: other nodes wrote all that is new in this set.
            return
        entries, values = versions.decode(encoded)
        mints = [value for value in values if value.actor == actor and value.stamp > newest]
        if not mints:
            return
        self._newest_timestamps[actor, key] = max(value.stamp for value in mints)
        known = self._replaced_versions(entries, mints, held, asked)
        for value in mints:
            minted = MintedDot(
                self._now_ms(),
                node,
                key,
                (actor, value.stamp),
                bytes(value.payload),
                bool(value.flags & versions.TOMBSTONE),
                tuple(
                    (writer, min(timestamp, value.stamp - 1) if writer == actor else timestamp)
                    for writer, timestamp in known
                ),
                len(values) - 1,
            )
            self.minted.append(minted)
            if not minted.tombstone:
                self.by_value.setdefault(minted.value, []).append(minted)

    def track_engine(self, node: str, engine: Any, *, hinted: bool, synced: bool) -> OnStored:
        """Track the writes and syncs of one engine. Returns the function to call with each stored set.

        Args:
            synced: Whether acknowledgements wait for the sync.
        """
        waiting: list[StoredVersions] = []

        def keep(ticket: int, name: bytes, encoded: bytes) -> None:
            waits = synced and ticket > engine.durable_ticket
            copy = StoredVersions(node, hinted, encoded, ticket, float("inf") if waits else self._now_ms())
            self.copies.setdefault(address_of(name)[1], []).append(copy)
            if waits:
                waiting.append(copy)

        sync_done = engine.sync_done

        def on_sync(request: SyncRequest, error: OSError | None) -> None:
            sync_done(request, error)
            while waiting and waiting[0].ticket <= engine.durable_ticket:
                waiting.pop(0).since_ms = self._now_ms()

        engine.sync_done = on_sync
        return keep

    def holders(self, key: bytes, dots: Collection[Dot], at_ms: float) -> tuple[list[str], list[str]]:
        """The nodes that had stored one of these dots, or a successor, by ``at_ms``.

        Returns those that had it in their data, and those that had it only as a hint.
        """
        own: dict[str, None] = {}
        hinting: dict[str, None] = {}
        for copy in self.copies.get(key, ()):
            found = hinting if copy.hinted else own
            if copy.since_ms <= at_ms and copy.node not in found:
                if copy.seen is None:
                    copy.seen = dict(versions.context(copy.encoded))
                seen = copy.seen
                if any(seen.get(actor, 0) >= timestamp for actor, timestamp in dots):
                    found[copy.node] = None
        return list(own), [node for node in hinting if node not in own]

    def note_repair(self, node: str, name: bytes) -> None:
        """Record that a node has replaced an unreadable record."""
        self.repaired.append(Mended(node, address_of(name)[1], self._now_ms()))

    def _replaced_versions(
        self,
        entries: versions.Entries,
        mints: Sequence[versions.Value],
        held: Callable[[], Buffer | None],
        asked: bool,
    ) -> versions.Entries:
        """The versions that a write replaces, as (actor, highest timestamp).

        They come from the values that its coordinator held, because a vector clock may claim too much.
        """
        base = None if any(value.flags & versions.TOMBSTONE for value in mints) else held()
        if base is None:
            # A delete also reads the other replicas, so its clock is trusted.
            return entries
        if asked or not base:
            # Other replicas may have supplied versions. So trust the clock, except for the node's own actor.
            own, here = {value.actor for value in mints}, dict(versions.decode(base)[0]) if base else {}
            return [
                (writer, here.get(writer, 0) if writer in own else timestamp) for writer, timestamp in entries
            ]
        known: dict[int, int] = {}
        for value in versions.decode(base)[1]:
            known[value.actor] = max(known.get(value.actor, 0), value.stamp)
        return list(known.items())

    @contextmanager
    def attempt(self, *, in_vain: bool) -> Iterator[None]:
        """Wrap a write to an engine, and roll back its dots if the write certainly stored nothing.

        That holds on a full disk, and if the engine had already failed (``in_vain``). After other errors the
        write may appear at the next start.
        """
        count, newest = len(self.minted), dict(self._newest_timestamps)
        try:
            yield
        except StorageError as error:
            if not (in_vain or isinstance(error, StorageFull)):
                raise
            for minted in self.minted[count:]:
                if not minted.tombstone:
                    self.by_value[minted.value].remove(minted)
            del self.minted[count:]
            self._newest_timestamps = newest
            raise


PreviousSet = Callable[[], Buffer | None]
OnStored = Callable[[int, bytes, bytes], None]
"""A callback for each stored record. It takes the write's ticket, the name and the version set."""


class Attempt(Protocol):
    """The signature of ``Witness.attempt``."""

    def __call__(self, *, in_vain: bool) -> AbstractContextManager[None]: ...


def watch_data(
    engine: Any,
    see: Callable[[bytes, Buffer, PreviousSet, bool], None],
    attempt: Attempt,
    on_repair: Callable[[bytes], None],
    keep: OnStored,
) -> Any:
    """Wrap the reads and writes of a data engine, so that the witness sees them. Returns the engine.

    Args:
        see: Called before each write with the record's name, its new version set, a function that returns the
            previous one, and whether the record was ever unreadable.
        on_repair: Called with the name of each record that replaces an unreadable one.
        keep: Called for each record once it is written.
    """
    write, read = engine.write_batch, engine.read_batch
    unreadable: set[bytes] = set()
    # The node has fetched these keys from other replicas, so their writes may cover more than it held.
    once_unreadable: set[bytes] = set()
    written: dict[bytes, list[tuple[int, bytes]]] = {}

    def on_disk(key: bytes) -> bytes:
        """The version set of a key that surely survives a power cut."""
        safe = [encoded for ticket, encoded in written.get(key, ()) if ticket <= engine.durable_ticket]
        return safe[-1] if safe or key in written else bytes(stored(key))

    def read_batch(count: int, digests: Buffer, bytes_max: int = VALUE_BYTES_MAX) -> ReadBatch:
        found: ReadBatch = read(count, digests, bytes_max)
        if unreadable or ERROR in found.status:
            keys = memoryview(digests).cast("B")
            for index in range(found.taken):
                key = bytes(keys[DIGEST_BYTES * index : DIGEST_BYTES * (index + 1)])
                (unreadable.add if found.status[index] == ERROR else unreadable.discard)(key)
            once_unreadable.update(unreadable)
        return found

    def stored(key: bytes) -> Buffer:
        """The stored version set of a key; empty if it is absent or unreadable."""
        found: Buffer = read(1, key, 1 << 30).data
        return found

    def write_batch(count: int, digests: Buffer, *arrays: Buffer) -> int:
        latest: dict[bytes, Buffer] = {}
        names: dict[bytes, bytes] = {}
        repaired: dict[bytes, bytes] = {}
        keys = memoryview(digests).cast("B")
        with attempt(in_vain=engine.refuses_writes):
            for index, name, encoded in written_sets(count, *arrays[:5]):
                key = bytes(keys[DIGEST_BYTES * index : DIGEST_BYTES * (index + 1)])
                # Of two writes of a key the second one replaces the first.
                held = partial(latest.get, key) if key in latest else partial(stored, key)
                see(name, encoded, held, key in once_unreadable)
                latest[key], names[key] = encoded, name
                if key in unreadable:
                    repaired[key] = name
            before = {key: bytes(stored(key)) for key in latest if key not in written}
            ticket: int = write(count, digests, *arrays)
        for key, newest in latest.items():
            stored_now = bytes(newest)
            written.setdefault(key, [(0, before.get(key, b""))]).append((ticket, stored_now))
            keep(ticket, names[key], stored_now)
        unreadable.difference_update(repaired)
        for name in repaired.values():
            on_repair(name)
        return ticket

    engine.read_batch, engine.write_batch, engine.on_disk = read_batch, write_batch, on_disk
    return engine


def watch_hints(
    engine: Any,
    see: Callable[[bytes, Buffer, bytes], None],
    attempt: Attempt,
    keep: OnStored,
) -> Any:
    """Wrap the writes of a hint engine, so that the witness sees the dots of fallbacks."""
    write = engine.put_many

    def put_many(items: Sequence[tuple[bytes, bytes, bytes]], space: int = 0) -> int:
        kept: list[tuple[bytes, bytes]] = []
        with attempt(in_vain=engine.refuses_writes):
            for _, name, encoded in items:
                if (hint := decode(encoded)).set:
                    see(name, hint.set, hint.digest)
                    kept.append((name, hint.set))
            ticket: int = write(items, space)
        for name, version_set in kept:
            keep(ticket, name, version_set)
        return ticket

    engine.put_many = put_many
    return engine


def watch_deliveries(store: Any, see: Callable[[Sequence[Hint]], None]) -> None:
    """Call ``see`` with delivered hints, before the ``HintStore`` removes them."""
    delivered = store.delivered

    def look(hints: Sequence[Hint]) -> int:
        see(hints)
        gone: int = delivered(hints)
        return gone

    store.delivered = look


def written_sets(
    count: int,
    names: Buffer,
    name_starts: Buffer,
    name_lengths: Buffer,
    values: Buffer,
    value_offsets: Buffer,
) -> Iterator[tuple[int, bytes, memoryview]]:
    """Yield (index, name, version set) for each record that a batch writes."""
    offsets = memoryview(value_offsets).cast("B").cast("q")
    starts = memoryview(name_starts).cast("B").cast("q")
    lengths = memoryview(name_lengths).cast("B").cast("q")
    data, text = memoryview(values).cast("B"), memoryview(names).cast("B")
    for index in range(count):
        if offsets[index] < offsets[index + 1]:
            start = starts[index]
            name = bytes(text[start : start + lengths[index]])
            yield index, name, data[offsets[index] : offsets[index + 1]]
