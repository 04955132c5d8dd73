"""The data that a transaction has fetched from other nodes, and the exceptions for missing data.

A bucket's ``Replication.ask`` fills ``RemoteCopies``, and the next run of the commands reads from it
(``features/transactions/reads.py``).

This module is compiled (``remote_copies.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from sadik.comms.messages import Packed, Unsigned
from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.node.data.items import Digest, HashedKey

CollectionRef = tuple[bytes, int, int]
"""Identifies a collection by its key's digest, its kind, and its clear timestamp.

It is a plain tuple, because a NamedTuple would slow down every read of a collection.
"""
CLOCKS: Final = -1
"""A pseudo-kind in a ``CollectionRef``, which asks only for the replicas' clocks (``replica_clocks.py``)."""


class ReadOutcome(Enum):
    """The outcomes of a collection's quorum read that need no further data (``quorum_reads.py``)."""

    UNCHANGED = auto()
    """The replicas have the same record of the key, and no element that this node lacked."""
    REPAIRED = auto()
    """They have the same record of the key, and this node has stored the newer elements that they sent."""
    CLEARED_LATER = auto()
    """A replica knows a later clear timestamp, so nothing is confirmed."""
    CLOCKS_READ = auto()
    """The read asked only for ``CLOCKS``, and this node's clock has advanced to the replicas' clocks."""


UNCHANGED: Final = ReadOutcome.UNCHANGED
"""The usual outcome. A module constant is faster to look up than a member of an enum."""


class Unread(Exception):
    """Too few replicas have responded for some data. Scripts cannot catch it, so the command fails."""

    def __init__(self, failure: SadikError) -> None:
        super().__init__(failure)
        self.failure = failure


class Unloaded(Exception):
    """A collection is not in memory, and is too large to be read at once."""

    def __init__(self, key: HashedKey, kind: int, cleared_at: int) -> None:
        super().__init__(key, kind, cleared_at)
        self.key = key
        self.kind = kind
        self.cleared_at = cleared_at


class KeyFingerprint(Packed, array_like=True, frozen=True, gc=False):
    """One replica's fingerprints of a key.

    Attributes:
        record_fingerprint: The fingerprint of the key's version set.
        kind, elements_fingerprint: Those of the key's collection; 0 unless that is in memory.
        incarnation, mark: The incarnation and sequence number of the cached collection (``CacheEntry``).
    """

    digest: Digest
    record_fingerprint: Unsigned
    kind: Unsigned = 0
    elements_fingerprint: Unsigned = 0
    incarnation: Unsigned = 0
    mark: Unsigned = 0


class SentFingerprints:
    """The fingerprints that have come with forwarded commands (``features/transactions/fingerprints.py``).

    Attributes:
        routes_tag: ``Routes.tag`` of the view in which the sender read its copies, as a replica of the keys.
    """

    def __init__(self, node: NodeId, routes_tag: int, fingerprints: Sequence[KeyFingerprint]) -> None:
        self.node, self.routes_tag = node, routes_tag
        self.by_digest: dict[bytes, KeyFingerprint] = {
            fingerprint.digest: fingerprint for fingerprint in fingerprints
        }


class RemoteCopies:
    """The data that other nodes have sent for some commands, shared by all runs of those commands.

    Attributes:
        read_rounds: How often other nodes were asked.
        confirmed_records, confirmed_collections: The records and the collections that are confirmed, and are
            not requested again.
        divergent: The digests of the records on which the replicas have disagreed.
        sets: By digest, version sets that the local replica may lack.
        collections: By digest, collections that the local replica does not have completely.
        unstored: By a key's digest, the full names of the elements in ``sets`` that a quorum read of its
            collection has failed to store. The cached collection lacks these versions.
        leader_metadata: By digest, metadata from the leader of a strongly consistent partition: its wall
            clock, and whether the record is a collection with an element.
        failed: The errors of records and collections for which too few replicas have responded.
        deadline_error: The error for any further unconfirmed data, once the deadline has passed.
        refused: By the digest of a key, the error with which a commit was rejected.
    """

    def __init__(self) -> None:
        self.read_rounds = 0
        self.confirmed_records: set[bytes] = set()
        self.confirmed_collections: set[CollectionRef] = set()
        self.divergent: set[bytes] = set()
        self.sets: dict[bytes, bytes] = {}
        self.collections: dict[bytes, kernel.CollectionIndex] = {}
        self.unstored: dict[bytes, list[bytes]] = {}
        self.leader_metadata: dict[bytes, tuple[int, bool]] = {}
        self.failed: dict[bytes | CollectionRef, SadikError] = {}
        self.deadline_error: SadikError | None = None
        self.refused: dict[bytes, SadikError] = {}
