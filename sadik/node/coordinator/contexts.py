"""The opaque contexts that a read returns, and that the next write passes back (Dynamo 4.1, 4.4).

This module is compiled (``contexts.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.causality.context import decode_whole, is_flush, seal_context
from sadik.errors import InvalidContext
from sadik.kernels import typed, versions
from sadik.members.membership import Membership
from sadik.node.buckets.facts import Bucket
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.routing import node_hint
from sadik.node.data.census import marked_foreign
from sadik.node.data.purges import Purges
from sadik.node.data.records import Record, require_values
from sadik.node.data.store import Store


class Contexts:
    """Encodes and checks contexts, and applies the writes that bring one.

    Args:
        key: Authenticates the contexts of this cluster.
    """

    def __init__(
        self, batches: Batches, store: Store, key: bytes, members: Membership, purges: Purges
    ) -> None:
        self._batches, self._store, self._key, self._members = batches, store, key, members
        self._purges, self._hint = purges, node_hint(batches.node)

    def encode(self, record: Record, entries: versions.Entries | None = None) -> bytes:
        """The opaque context of all that ``record`` knows, or of other entries; ``b""`` for nothing."""
        entries = record.context() if entries is None else entries
        return self.seal(self._store.bucket(record.bucket), record.name, record.digest, record.floor, entries)

    def seal(
        self, bucket: Bucket, name: bytes, digest: bytes, floor: int, entries: versions.Entries
    ) -> bytes:
        """Like ``encode``, for a key without a ``Record``."""
        if self._batches.is_alone or bucket.is_exact:
            return seal_context(entries, digest, self._key, None, floor)
        # Otherwise a session would take a read for stale once the tombstones that it has seen are purged.
        purged = self._purges.key_cutoff(bucket, name, digest, entries)
        return seal_context(entries, digest, self._key, self._hint, max(floor, purged - 1))

    def decode(self, context: bytes, record: Record) -> Sequence[tuple[int, int]]:
        """The entries of a context that was made for the same address. Raises InvalidContext.

        The client may know of a flush that this node has not heard of yet. The record takes the floor of that
        flush, so the client's write is not hidden.
        """
        entries, floor = decode_whole(context, record.digest, self._key)
        bucket = self._store.bucket(record.bucket)
        if entries and (last := bucket.conversion) and last.has_spare and floor < last.stamp <= bucket.floor:
            # An earlier version has written the values anew, so the context would replace none of them.
            raise InvalidContext("the context is older than the conversion of its bucket; read the key again")
        if floor > record.floor and is_flush(floor):
            record.floor = floor
        if not bucket.is_exact and entries != (local := versions.context(record.stored)):
            known = dict(local)
            if [actor for actor, stamp in entries if stamp > known.get(actor, 0)] and self._members.absent():
                return marked_foreign(entries)
        return entries

    def write(
        self, record: Record, context: bytes | None, value: bytes | None, metadata: bytes, expires_at_ms: int
    ) -> bytes | None:
        """Replace the versions that a context covers by a value, or by a tombstone if ``value`` is None.

        Returns:
            The new context, or None if siblings remain. A context must not cover values that its client has
            never seen, because the client's next write would lose them.
        """
        covers: versions.Entries | None = self.decode(context, record) if context else ()
        if not context and record.readable and typed.is_typed(record.stored):
            # A counter or a collection has no siblings. A later write ends it.
            covers = None
        elif context and record.readable and not record.changed and covers == record.context():
            covers = None
        if value is None:
            record.delete(covers)
        else:
            require_values(record)
            record.put(value, expires_at_ms, metadata, covers)
        has_siblings = covers is not None and len(record.siblings()) > (value is not None)
        return None if has_siblings else self.encode(record)
