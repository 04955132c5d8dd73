"""The local replica as anti-entropy sees it: Merkle trees, key listings, version sets and merging.

Both sides of an exchange (``comparison.py``, ``responder.py``) access their data through
``LocalReplica``. A leaf of a tree holds the sum of the *fingerprints* (64-bit hashes) of its keys'
version sets. There is one tree for each partition and replication factor N (``Copies``).
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Container, Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from sadik.kernels import versions
from sadik.kernels.buffers import Hasher
from sadik.members.copies import Copies
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import Item
from sadik.node.data.trees import Trees, covered_bucket
from sadik.node.ranges import digest_range
from sadik.node.repair.anti_entropy.messages import PAGE_BYTES_MAX, PAGE_KEYS_MAX, Listing
from sadik.node.repair.oversized import OversizedSets
from sadik.storage.engine import DIGEST_BYTES, Engine

WithoutPurgeable = Callable[[bytes, bytes, bool], bytes]
"""Strips purgeable tombstones. Takes a name, a version set, and whether to purge by age alone."""


class KeyState(NamedTuple):
    """One replica's present state of a key, for an exchange.

    Replicas compare ``pruned``, so that they match even if only one of them has purged a tombstone. They send
    ``full``, because such a tombstone may still delete a value at the receiver.

    Attributes:
        name: Empty if the key is absent or unreadable.
        pruned: The version set without purgeable tombstones and expired values; ``b""`` for an absent key.
            None if the record is unreadable, or may have been in a lost region of the log.
        full: The version set as the engine stores it; ``b""`` if the key is absent or unreadable.
        fingerprint: Only for the local replica: the fingerprint of ``full``, as in trees and listings.
        space: Only for the local replica: the space of an unreadable record, or 0 if that is unknown.
        has_changed: Only for the peer: its key has changed since it was listed.
    """

    name: bytes
    pruned: bytes | None
    full: bytes = b""
    fingerprint: int = 0
    space: int = 0
    has_changed: bool = False

    @property
    def is_readable(self) -> bool:
        """True also for a key that is known to be absent."""
        return self.pruned is not None


UNREADABLE_KEY: Final = KeyState(name=b"", pruned=None)
_ABSENT_KEY: Final = KeyState(name=b"", pruned=b"")


class LocalReplica:
    """Reads, lists and merges this node's keys for Merkle comparisons.

    Args:
        merge: Merges each item into the local replica. Returns a status of ``kernels.replica.merge`` for
            each, or another status if the item was not stored.
        without_purgeable: Strips from a version set the tombstones that every node may purge. Otherwise one
            node's garbage collector would purge a tombstone, and anti-entropy would bring it back, forever.
        hasher: The cluster's key hash function, which checks the names in a peer's replies; None for the
            default.

    Attributes:
        bits: The number of leading bits of a digest that form its leaf's number over all partitions.
    """

    def __init__(
        self,
        engine: Engine,
        buckets: Callable[[bytes], Bucket],
        trees: Trees,
        merge: Callable[[Sequence[Item]], bytes],
        without_purgeable: WithoutPurgeable,
        oversized: OversizedSets,
        hasher: Hasher | None = None,
    ) -> None:
        self.oversized = oversized
        self.hasher = hasher
        self.engine = engine
        self.trees = trees
        self.bits = trees.partition_bits + trees.leaf_bits
        self.merge = merge
        self._without_purgeable = without_purgeable
        self._buckets = buckets

    def prune(self, name: bytes, version_set: bytes, *, by_age: bool = False) -> bytes:
        """Strip the purgeable tombstones from a version set. ``by_age`` purges as if no node were down."""
        return self._without_purgeable(name, version_set, by_age)

    def read_key(self, digest: bytes) -> KeyState:
        """Read one key. A record from before its bucket's last flush counts as absent."""
        after, _ = digest_range(int.from_bytes(digest, "big"), 8 * DIGEST_BYTES)
        for entry in self.engine.scan(after, digest, 1):
            if entry.value is None:
                return UNREADABLE_KEY._replace(space=entry.space)
            # `covered_bucket` is None for the records that trees omit: flushed and strongly consistent ones.
            if covered_bucket(entry, self._buckets) is not None:
                return KeyState(
                    entry.name,
                    pruned=self.prune(entry.name, entry.value),
                    full=bytes(entry.value),
                    fingerprint=versions.fingerprint(digest, entry.value),
                )
        # After the loss of a log region, an absent key may have been in it, and counts as unreadable.
        return UNREADABLE_KEY if self.engine.in_doubt else _ABSENT_KEY

    def unreadable_partitions(self) -> Container[int]:
        """Partitions in which this node may have held more than it can read now.

        A new replica does not count these as compared. Permanently lost records are left out, because no
        repair brings them back, and rebalancing would never end.
        """
        if self.engine.in_doubt:
            return range(self.trees.partitions)
        known = self.trees.unreadable.items()
        return {self.trees.partition_of(digest) for digest, is_lost in known if not is_lost}

    def matches_peer(self, local: KeyState, peer_pruned: bytes | None) -> bool:
        """Return True if the peer has the same version set, or the same one after purging by age.

        The peer may have collected tombstones that this node must keep while some node is down. A key
        that is absent here also matches an unreadable one (None), because this node has nothing to send.
        """
        if not local.pruned or local.pruned == peer_pruned:
            return local.pruned == (peer_pruned or b"")
        return self.prune(local.name, local.pruned, by_age=True) == peer_pruned

    def list_keys(self, n: Copies, leaves: Sequence[int], after: bytes) -> Listing:
        """A page of the keys of buckets with property ``n`` in some leaves.

        As a side effect, the tree is corrected if the page covers a whole leaf and has another sum for it.

        Args:
            leaves: Numbers over all partitions, ascending.
            after: The digest after which the page begins; empty for the first page.
        """
        digests: list[bytes] = []
        fingerprints = array("Q")
        keys_left, bytes_left = PAGE_KEYS_MAX, PAGE_BYTES_MAX
        wanted = frozenset(leaves)
        shift = 8 * DIGEST_BYTES - self.bits
        for first, stop in self._scan_ranges(n, leaves):
            start, end = digest_range(first, self.bits, stop)
            if end <= after:
                continue
            at = begun = max(start, after)
            totals: dict[int, int] = {}
            while at < end and keys_left > 0 and bytes_left > 0:
                entries = self.engine.scan(at, end, keys_left, bytes_left)
                # Each call counts as a key, so that many empty ranges also end the page.
                keys_left -= len(entries) + 1
                bytes_left -= sum([len(entry.value or b"") for entry in entries])
                at = entries[-1].digest if entries else end
                for entry in entries:
                    if entry.value is None:
                        self.trees.note_unreadable(entry.digest)
                    bucket = covered_bucket(entry, self._buckets)
                    if bucket is None or bucket.properties.n != n or entry.value is None:
                        continue
                    fingerprint = versions.fingerprint(entry.digest, entry.value)
                    leaf = int.from_bytes(entry.digest, "big") >> shift
                    totals[leaf] = totals.get(leaf, 0) + fingerprint
                    # The fingerprint is 0 for a set with only clock entries, which equals an absent key.
                    if fingerprint and leaf in wanted:
                        digests.append(entry.digest)
                        fingerprints.append(fingerprint)
            self._correct(n, begun, at, totals)
            if at < end:
                return Listing(b"".join(digests), fingerprints.tobytes(), at)
        return Listing(b"".join(digests), fingerprints.tobytes(), b"")

    def _scan_ranges(self, n: Copies, leaves: Sequence[int]) -> Iterator[tuple[int, int]]:
        """Group leaves into ranges (first, stop) to scan. No range crosses a partition's border.

        A range includes empty leaves between the wanted ones, because a call of the engine costs more than
        they do.
        """
        width = 1 << self.trees.leaf_bits
        for partition, group in groupby(leaves, lambda leaf: leaf // width):
            part = list(group)
            sums = self.trees.sums(n, partition)
            first = last = part[0]
            for leaf in part:
                if any(sums[last % width + 1 : leaf % width]):
                    yield first, last + 1
                    first = leaf
                last = leaf
            yield first, last + 1

    def _correct(self, n: Copies, after: bytes, last: bytes, totals: dict[int, int]) -> None:
        """Correct the leaves that lie wholly in the scanned range (``after``, ``last``] by their totals."""
        shift = 8 * DIGEST_BYTES - self.bits
        # `after` is exclusive, except that b"" includes the digest 0.
        lowest = int.from_bytes(after, "big") + 1 if after else 0
        # Round the start of the range up to a whole leaf, and its end down.
        first = (lowest + (1 << shift) - 1) >> shift
        stop = (int.from_bytes(last, "big") + 1) >> shift
        if first < stop and self.trees.are_built:
            width = 1 << self.trees.leaf_bits
            sums = self.trees.sums(n, first // width)[first % width :]
            for leaf, tree_sum in zip(range(first, stop), sums, strict=False):
                total = totals.get(leaf, 0) % (1 << 64)
                if tree_sum != total:
                    self.trees.correct(n, leaf, tree_sum, total)
