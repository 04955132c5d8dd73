"""The opaque causal contexts that a get returns, and that the next put passes back (Dynamo 4.1, 4.4).

A context holds the key's vector clock (its ``entries``) and a lower bound: the bucket's flush timestamp, or
the cutoff below which tombstones may have been purged. In a cluster it also names the node that issued it.
``causality/context.py`` defines the encoding.

This module is compiled (``contexts.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.causality.context import decode_whole, is_flush, seal_context
from sadik.errors import InvalidContext
from sadik.kernels import typed, versions
from sadik.members.membership import Membership
from sadik.node.buckets.bucket import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.context_routing import node_hint
from sadik.node.data.census import marked_foreign
from sadik.node.data.purges import Purges
from sadik.node.data.records import Record, reject_collection
from sadik.node.data.store import Store


class Contexts:
    """Encodes and validates causal contexts, and applies the writes that carry one.

    Args:
        secret: The key of the MAC that authenticates this cluster's contexts.
    """

    def __init__(
        self, batches: BatchCoordinator, store: Store, secret: bytes, members: Membership, purges: Purges
    ) -> None:
        self._batches, self._store, self._secret, self._members = batches, store, secret, members
        self._purges, self._node_hash = purges, node_hint(batches.node)

    def encode(self, record: Record, entries: versions.Entries | None = None) -> bytes:
        """Encode the vector clock of ``record``, or else ``entries``, as a context; ``b""`` if empty."""
        entries = record.context() if entries is None else entries
        return self.seal(
            self._store.bucket(record.bucket), record.name, record.digest, record.flushed_at, entries
        )

    def seal(
        self, bucket: Bucket, name: bytes, digest: bytes, flushed_at: int, entries: versions.Entries
    ) -> bytes:
        """Encode and authenticate a context like ``encode``, for a caller that has no ``Record``."""
        if self._batches.is_alone or bucket.is_strong:
            return seal_context(entries, digest, self._secret, None, flushed_at)
        # Include the purge cutoff. Without it, a client session that has seen a tombstone would consider
        # later reads stale once that tombstone is purged. The cutoff is a whole millisecond, so subtracting 1
        # sets all bits of the logical counter, by which ``is_flush`` tells it from a flush timestamp. A
        # flush has that counter only as the 65,536th timestamp of a millisecond. ``decode`` then merely does
        # not adopt it.
        purged = self._purges.key_cutoff(bucket, name, digest, entries)
        return seal_context(entries, digest, self._secret, self._node_hash, max(flushed_at, purged - 1))

    def decode(self, context: bytes, record: Record) -> Sequence[tuple[int, int]]:
        """Return the vector clock in a client's context, which must have been issued for the same record.

        The context may reveal a flush that this node has not learned of yet. The record then adopts that
        flush timestamp, so that the flush does not hide the client's write.

        Raises:
            InvalidContext: The context is malformed, is for another record, or predates a conversion.
        """
        entries, lower_bound = decode_whole(context, record.digest, self._secret)
        bucket = self._store.bucket(record.bucket)
        if (
            entries
            and (conversion := bucket.conversion)
            and conversion.has_spare
            and lower_bound < conversion.stamp <= bucket.flushed_at
        ):
            # An older Sadik version (``has_spare``) converted the bucket by flushing it, and rewriting its
            # values with new dots. The bucket's flush timestamp shows that flush, but the context's does
            # not. So the context is older, and would supersede none of the values.
            raise InvalidContext(
                "stale context: it predates the conversion of the bucket; read the key again"
            )
        # A purge cutoff hides no values, so it must not be adopted as a flush.
        if lower_bound > record.flushed_at and is_flush(lower_bound):
            record.flushed_at = lower_bound
        if bucket.is_strong:
            return entries
        # A context that is ahead of this replica may cover a value that only an absent member has. The mark
        # keeps the write's tombstone from being purged without that member (``data/census.py``), whose value
        # would otherwise reappear.
        local = versions.context(record.encoded)
        if entries != local and _is_ahead(entries, local) and self._members.absent():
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
        # The vector clock whose values the write replaces. None replaces all values.
        covers: versions.Entries | None = self.decode(context, record) if context else ()
        if not context and record.readable and typed.is_typed(record.encoded):
            # Counters and collections have no siblings, so a later write replaces them entirely.
            covers = None
        elif context and record.readable and not record.changed and covers == record.context():
            # The client has seen everything. Replacing all values gives the same result without a merge.
            covers = None
        if value is None:
            record.delete(covers)
        else:
            reject_collection(record)
            record.put(value, expires_at_ms, metadata, covers)
        own_values = 0 if value is None else 1
        has_siblings = covers is not None and len(record.siblings()) > own_values
        # The limits on siblings and bytes must not count a value that has lost.
        if covers is not None and self._store.bucket(record.bucket).lww:
            record.keep_newest()
        return None if has_siblings else self.encode(record)


def _is_ahead(entries: versions.Entries, local_entries: versions.Entries) -> bool:
    """Return True if a vector clock covers a write that the local one has not seen."""
    local_clock = dict(local_entries)
    return any(timestamp > local_clock.get(actor, 0) for actor, timestamp in entries)
