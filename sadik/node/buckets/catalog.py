"""The in-memory catalog of a node's buckets: lookup by name, and indexes by property.

``BucketRegistry`` (``registry.py``) extends this class with changes, persistence and gossip. The catalog
sets only the attributes of a ``Bucket`` that are derived from others. Its indexes let the request path and
background work find, for example, the paused buckets without visiting all buckets.

A *space* is the number under which the engine stores a bucket's records since its last flush. A *staged copy*
holds a bucket's records under their new digests while a conversion (``features/conversions``) is in progress.

Invariant: the registry calls ``_update_indexes`` whenever it has loaded or stored a bucket's metadata. After
a change it also calls ``_drop_outdated``.
"""

from __future__ import annotations

from typing import Final

from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest
from sadik.kernels import digest
from sadik.kernels.buffers import Buffer
from sadik.members.copies import Copies
from sadik.members.summary import TableSummary
from sadik.node.buckets.bucket import ELEMENTS, SPARE_PREFIX, Bucket, compared_metadata
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.properties import DEFAULTS, BucketProperties

_WITH_SLOTS: Final = BucketProperties(slots=True)


class BucketCatalog:
    """All buckets that one node knows.

    Attributes:
        by_name: The stored buckets. A bucket that was never written or changed has no entry.
        revision: Rises whenever a bucket's metadata is loaded or stored.
        summary: A hash of each bucket's metadata, by which gossip finds the buckets that differ.
        placement_rules: The encoded rules by which buckets place their keys (``KeyPlacement.rules``).
        hasher: The cluster's hash function; None for BLAKE3.
        paused, together, with_one_coordinator: By name, the buckets that are paused, have ``together``, or
            have ``updates=one``.
        converting: By name, the buckets with a conversion in progress.
        slow_path_only: By name, the buckets that the fast path must not serve: paused ones, and those with a
            resolver.
        caches: By name, the buckets with ``evict``.
        on_caches: Called after the metadata of a cache has changed, but before ``is_paused`` is refreshed.
        on_use: The local replica reports accesses to a cache here, and eviction listens. The arguments are
            the bucket, the keys' digests, whether some are written, and whether another replica sent them.
    """

    def __init__(self, placement: KeyPlacement) -> None:
        self.revision = 0
        self.summary = TableSummary()
        self._placement = placement
        self.hasher = self._placement.hasher
        self.placement_rules = self._placement.rules()
        # The cache of ``BucketRegistry.export``; empty when it must be encoded again.
        self._export = b""
        # The cache of `distinct_properties`; None when it must be computed again.
        self._distinct_properties: set[BucketProperties] | None = set()
        # The buckets by their current space.
        self._by_space: dict[int, Bucket] = {}
        self.by_name: dict[bytes, Bucket] = {}
        self.paused: dict[bytes, Bucket] = {}
        self.converting: dict[bytes, Bucket] = {}
        self.together: dict[bytes, Bucket] = {}
        self.with_one_coordinator: dict[bytes, Bucket] = {}
        self.slow_path_only: dict[bytes, Bucket] = {}
        self.caches: dict[bytes, Bucket] = {}
        self.on_caches: Listeners[[]] = Listeners()
        self.on_use: Listeners[[Bucket, Buffer, bool, bool]] = Listeners()

    def get(self, name: bytes) -> Bucket:
        """Return a bucket by its name. An unknown one has the default properties, and is not stored.

        An unknown bucket is a temporary object with space 0, and changes to it are lost. To write to a
        bucket, get it from ``BucketRegistry.for_write`` or ``for_merge``.

        Raises:
            InvalidRequest: A name that is not 1 to 255 bytes.
        """
        bucket = self.by_name.get(name)
        if bucket is None:
            if not 1 <= len(name) <= 255:
                raise InvalidRequest(f"invalid bucket name: expected 1 to 255 bytes, got {len(name)}")
            # Do not cache it: reading many buckets that do not exist must not grow the memory.
            bucket = self._make(name, 0, self.initial_properties(name), stored=False)
            if bucket.properties is not DEFAULTS:
                bucket.rule = self._placement.rule(bucket.prefix, bucket.properties)
        return bucket

    def of_record(self, name: bytes) -> Bucket:
        """Return the bucket of a record, given the record's full name."""
        return self.get(name[1 : 1 + name[0]])

    def properties(self, name: bytes) -> BucketProperties:
        return self.get(name).properties

    def initial_properties(self, name: bytes) -> BucketProperties:
        """The properties of a bucket that has never been stored."""
        return _WITH_SLOTS if name in self._placement.slots_by_default else DEFAULTS

    def is_strong(self, name: bytes) -> bool:
        return name in self.by_name and self.by_name[name].is_strong

    def key_order(self, name: bytes) -> bytes:
        """Return a tag for the current order of a bucket's keys. A cursor is valid for only one order."""
        bucket = self.get(name)
        return digest.digest(bucket.prefix + bucket.rule)

    def names(self) -> list[bytes]:
        """Stored buckets, sorted."""
        return sorted(self.by_name)

    def listed(self) -> list[bytes]:
        """``names`` without removed buckets, and without the internal ones of conversions (*spares*)."""
        return [
            name
            for name in self.names()
            if not (self.by_name[name].is_removed or name.startswith(SPARE_PREFIX))
        ]

    def distinct_properties(self) -> set[BucketProperties]:
        """The distinct sets of properties of all buckets. The result is cached."""
        if self._distinct_properties is None:
            self._distinct_properties = {bucket.properties for bucket in self.by_name.values()}
        return self._distinct_properties

    def replica_counts(self) -> set[Copies]:
        """Return every N that some bucket has, and the default N."""
        return {properties.n for properties in self.distinct_properties()} | {DEFAULTS.n}

    def replica_counts_of(self, space: int) -> set[Copies]:
        """Return each N that a record in a space may have: its bucket's, or any if the space is unknown."""
        bucket = self._by_space.get(space & ~ELEMENTS)
        return self.replica_counts() if bucket is None else {bucket.properties.n}

    def staged_form(self, name: bytes) -> Bucket:
        """Return a bucket as it will be after the switch to its conversion's staged copy.

        The result is a separate object, which is in no index. It gives the digests and the space of the copy.
        """
        bucket = self.by_name[name]
        target = bucket.conversion.properties if bucket.conversion else None
        assert target is not None
        assert bucket.staged is not None
        staged = self._make(name, bucket.staged.space, target, stored=True)
        staged.rule = self._placement.rule(bucket.prefix, target, bucket.generation + 1)
        staged.is_strong = bool(target.consistent)
        return staged

    def staged_spaces(self) -> list[int]:
        """The spaces of the keys and of the elements of staged copies, which belong to no bucket yet."""
        spaces = [bucket.staged.space for bucket in self.converting.values() if bucket.staged is not None]
        return [part for space in spaces for part in (space, space | ELEMENTS)]

    def update_pause(self, bucket: Bucket) -> None:
        """Pause or resume the writes of clients, after ``is_held`` or ``is_write_throttled`` has changed.

        ``is_held`` is a short lease, as for a flush. ``is_write_throttled`` means that eviction has fallen
        behind. ``stops_writes`` is the final part of a conversion (``node/keyspace/pauses.py``).
        """
        bucket.is_paused = bucket.is_held or bucket.is_write_throttled or bucket.stops_writes
        _set_indexed(self.paused, bucket, belongs=bucket.is_paused)
        _set_indexed(
            self.slow_path_only, bucket, belongs=bucket.is_paused or bool(bucket.properties.resolver)
        )

    def _update_indexes(self, bucket: Bucket) -> None:
        """Update the gossip summary, the flags and the indexes that are derived from a bucket's metadata."""
        self.revision += 1
        self.summary.put(bucket.name, compared_metadata(bucket))
        self._export = b""
        self._by_space[bucket.space] = bucket
        properties = bucket.properties
        bucket.is_strong = bool(properties.consistent)
        # No property says who coordinates its updates, so a cross-partition transaction may still choose
        # `updates=one` (`features/keyspace/one_coordinator.py`).
        bucket.is_undecided = not (properties.updates or properties.together or properties.w == "local")
        bucket.rule = self._placement.rule(bucket.prefix, properties, bucket.generation)
        # A sealed bucket runs no commands, because its staged copy would miss their writes. The SEAL step of
        # a conversion sets the flag in memory only, and it stays set while that copy exists. A prepared copy
        # is on disk, so it seals the bucket after a restart too: the other nodes may have switched to the new
        # digests by then.
        bucket.is_sealed = bucket.has_prepared_copy or (bucket.is_sealed and bucket.staged is not None)
        have_rules_changed = self._placement.note(bucket.prefix, properties, bucket.generation)
        if have_rules_changed:
            self.placement_rules = self._placement.rules()
        # This only adds. `_drop_outdated` discards the cache when properties are replaced.
        if self._distinct_properties is not None:
            self._distinct_properties.add(bucket.properties)
        _set_indexed(self.converting, bucket, belongs=bucket.is_converting)
        _set_indexed(self.together, bucket, belongs=bool(properties.together))
        _set_indexed(self.with_one_coordinator, bucket, belongs=properties.updates == "one")
        was_cache = bucket.name in self.caches
        _set_indexed(self.caches, bucket, belongs=bool(properties.evict))
        if was_cache or properties.evict:
            self.on_caches()
        self.update_pause(bucket)

    def _drop_outdated(self, before: Bucket, bucket: Bucket) -> None:
        """Remove a changed bucket's former space and properties from the indexes."""
        if bucket.space != before.space:
            self._by_space.pop(before.space, None)
        if bucket.properties != before.properties:
            self._distinct_properties = None

    def _make(self, name: bytes, space: int, properties: BucketProperties, *, stored: bool) -> Bucket:
        """Make a bucket that was never flushed, and is in no index."""
        return Bucket(name, space, 0, properties, stored, self.hasher)


def _set_indexed(index: dict[bytes, Bucket], bucket: Bucket, *, belongs: bool) -> None:
    if belongs:
        index[bucket.name] = bucket
    else:
        index.pop(bucket.name, None)
