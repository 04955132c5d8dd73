"""Decides whether a version that a replica lacks may have been purged.

A version that was not purged is one that the replica has missed or lost. Client sessions need the difference
to recognise a stale read, and restores to leave deleted data out. A missing version may have been purged if
its timestamp is strictly below a *cutoff*. Too low a cutoff takes a purged version for a missed one: a read
fails as stale, or a restore resurrects deleted data. Too high a cutoff lets a stale read pass, or a restore
omit live data.

A *proof* (``node/purging``) shows that all members have all older writes. A *partial* one leaves out absent
members, and purges only the records outside its *census*, the set that they may hold. ``proofs`` is the
``ProofRecord``, which members gossip. There are two cutoffs, each the greatest of the terms marked for it:
``cluster_cutoff`` (C) for any key on any member, and ``key_cutoff`` (K) for one key on this replica.

    mechanism      attribute                  in    meaning
    full proof     proofs.forgotten.stamp     C K   the last one by which some member purges
    partial proof  proofs.purged_anywhere     C     the last proof of either kind by which some member purges
                   proofs.purged_here           K   the same, of those in which this node took part
                   census.purged_before         K   replaces ``purged_here`` for a record in the census: its
                                                    value when the census was taken
    horizon        proofs.horizon             C K   purged by age, or by a formerly single node
                   store.horizon              C     matters only on a single node. In a cluster, ``node.py``
                                                    keeps ``proofs.horizon`` or the full proof above it
    eviction       retentions, by bucket      C K   the tombstones that a cache has removed on a node
                   store.backdating.evicted     K   the limit for all caches of this node (``timestamps.py``)
    conversion     timestamp of `consistent`  C K   until then the bucket may have been strongly consistent,
                                                    and kept no tombstones

A flush is not included, because it has its own timestamp. An expired value may vanish at any age, but its
reader knows the expiry time (``client/contexts.py``).

This module is compiled (``purges.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from sadik.causality.clock import TIMESTAMP_MAX
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.kernels import versions
from sadik.members.proof_record import ProofRecord
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.merging import timestamp_of
from sadik.node.data.store import Store

_LOGIC_MASK: Final = (1 << TIMESTAMP_LOGIC_BITS) - 1
"""The logical counter in a hybrid timestamp. The bits above it are milliseconds."""


def greatest_by_bucket(tables: Iterable[Mapping[bytes, int]]) -> dict[bytes, int]:
    """Merge tables of timestamps by bucket, keeping each bucket's greatest."""
    # Of the sorted pairs of one bucket, the dict keeps the last.
    return dict(sorted([pair for table in tables for pair in table.items()]))


class Purges:
    """The cutoffs below which records and version vector entries may have been purged.

    Attributes:
        retentions: For each feature that purges tombstones by itself, such as caches, a function that
            returns the timestamp below which it has done so, by bucket.
    """

    def __init__(self, store: Store, proofs: ProofRecord) -> None:
        self._store, self._proofs = store, proofs
        self.retentions: list[Callable[[], Mapping[bytes, int]]] = []

    def evicted(self) -> dict[bytes, int]:
        """Return, by bucket, the timestamp below which this node has purged the tombstones of a cache."""
        return greatest_by_bucket([purged() for purged in self.retentions])

    def cluster_cutoff(self, bucket: Bucket, evicted: int) -> int:
        """Return the cutoff for any key of a bucket on any member.

        Args:
            evicted: The greatest timestamp that a member reports for the bucket in ``evicted``.
        """
        # A cache purges within seconds, and the nodes that have done so may have left. So assume the worst.
        if bucket.evicts:
            evicted = TIMESTAMP_MAX
        # A single node purges tombstones without a proof, and raises ``proofs.horizon`` only when others join
        # it. Until then its infinite ``store.horizon`` keeps a restore from resurrecting deleted keys.
        return self._with_common_purges(
            bucket, max(self._proofs.purged_anywhere, evicted, self._store.horizon)
        )

    def key_cutoff(self, bucket: Bucket, name: bytes, digest: bytes, entries: versions.Entries) -> int:
        """Return the cutoff on this replica for a key with the vector clock ``entries``.

        It is rounded up to a whole millisecond. A context carries the cutoff minus one as its lower bound,
        whose logical bits are then all 1. That distinguishes a purge from a flush (``causality/context.py``).

        ``store.horizon`` is left out, because a single node puts no cutoff into its contexts
        (``coordinator/contexts.py``).
        """
        proofs = self._proofs
        census = self._store.census
        # Evictions and earlier partial proofs have removed only whole records.
        whole_record_cutoff = self._store.backdating.evicted if bucket.evicts else 0
        for purged in self.retentions:
            whole_record_cutoff = max(whole_record_cutoff, purged().get(bucket.name, 0))
        # The current partial proof applies only to records outside its census.
        partial_proof_cutoff = proofs.purged_here if proofs.has_partial_purge else 0
        if partial_proof_cutoff and census is not None and census.has(digest, name):
            whole_record_cutoff = max(whole_record_cutoff, census.purged_before)
            partial_proof_cutoff = 0
        if whole_record_cutoff and entries:
            # The record exists now, so its newest write, unlike perhaps its oldest, came after any such
            # removal. Suppose that a cache has purged up to 100, and the record's newest entry is 70. A
            # missing version 50 may have been removed. A missing version 90 was not, so the replica is stale.
            # This limit is rounded down, so that rounding up below does not pass the newest entry.
            newest = max([timestamp for _, timestamp in entries])
            whole_record_cutoff = min(whole_record_cutoff, newest & ~_LOGIC_MASK)
        cutoff = self._with_common_purges(bucket, max(partial_proof_cutoff, whole_record_cutoff))
        return (cutoff + _LOGIC_MASK) & ~_LOGIC_MASK

    def _with_common_purges(self, bucket: Bucket, cutoff: int) -> int:
        """Raise a cutoff by the purges that apply to all keys of a bucket on all members."""
        # A ``life`` above 0 means that the bucket was once strongly consistent. Its deletes left no
        # tombstones then, so any version from before its last conversion may be gone.
        converted = timestamp_of(bucket.timestamps, "consistent") if bucket.life else 0
        return max(cutoff, self._proofs.forgotten.stamp, self._proofs.horizon, converted)
