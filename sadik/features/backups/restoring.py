"""Restores keys: receives version sets from a backup, and merges them into their replicas.

The operator's program calls ``begin`` once and then sends packets of version sets to one node. That node
rehashes and routes each key, because this cluster may have other nodes, another layout, another hash function
and other bucket properties than the one that was backed up. It sends each replica that is up its records in a
REPAIRS message. Merging is idempotent, so a restore may be repeated.

Two kinds of such records are skipped. Outdated records are those of this cluster's own backups that are so
old that a tombstone which superseded them may have been purged. Hidden records were written before their
bucket's
last flush: no client could read them, but the engine would count them.

The keys of a strongly consistent bucket go to the leaders of their partitions instead
(``consistent/restoring.py``). The record format of a packet must match the consistency mode that its bucket
has in this cluster.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, suppress
from itertools import cycle
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.errors import CorruptRecord, InvalidRequest, ProtocolError, Unavailable
from sadik.features.backups.live_keys import completes_live_key, live_keys
from sadik.features.backups.newer_keys import BackedUpKeys, NewerKeys
from sadik.features.consistent.leader_requests import LeaderRequests
from sadik.features.consistent.restoring import Piece, pieces_of
from sadik.features.conversions.strong_form import without_flushed
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, replica, versions
from sadik.members.view import View
from sadik.node.background import wait_all
from sadik.node.buckets.bucket import Bucket
from sadik.node.data import pages
from sadik.node.data.batch_store import NO_MEMORY, NOT_STORED
from sadik.node.data.items import EXCHANGE, Item, bucket_of, hash_names, key_of
from sadik.node.data.store import Store
from sadik.node.purging.participant import ProofParticipant
from sadik.node.repair.pushes import TIMEOUT_MS
from sadik.node.throttle import Throttle
from sadik.storage.engine import DIGEST_BYTES
from sadik.storage.service import SyncService

ByBucket = dict[bytes, list[int]]
"""The indexes of a batch's records, grouped by bucket name."""

REASONS_KEPT: Final = 8
_RESTORED: Final = b"restored:"
"""The prefix of the system table entries that name, by digest, the clusters restored here."""
_CONCURRENT_PARTITIONS: Final = 8
"""The number of strongly consistent partitions that are restored concurrently."""
_REFUSALS: Final = {
    replica.INVALID: "rejects it as an invalid version set",
    replica.LIMIT: "rejects it because the key would have too many siblings or be too large",
    replica.CLOCK: "rejects it because its timestamp is ahead of that node's clock",
    NOT_STORED: "cannot store it",
    NO_MEMORY: "has no memory for it",
}


class RestoreService:
    """Runs a restore on the node that the operator's program is connected to.

    Args:
        me: This node.
        view: Returns the current layout and the nodes that are up.
        writing: ``WritePauses.writing``. It makes the pause of a conversion wait for a packet in progress,
            whose records the copy would otherwise lack, and refuses packets during that pause.
    """

    def __init__(
        self,
        *,
        me: NodeId,
        store: Store,
        view: Callable[[], View],
        peers: Peers,
        sync: SyncService,
        throttle: Throttle,
        strong: LeaderRequests,
        proofs: ProofParticipant,
        newer: NewerKeys,
        cluster_id: str,
        writing: Callable[[Collection[bytes]], AbstractContextManager[None]],
    ) -> None:
        self._writing = writing
        self._me = me
        self._store = store
        self._view = view
        self._peers = peers
        self._sync = sync
        self._throttle = throttle
        self._strong = strong
        self._proofs = proofs
        self._newer = newer
        self._cluster_id = cluster_id

    async def begin(self, cluster_id: str, made_ms: int) -> dict[str, Any]:
        """Record that a restore begins. Raises ``StorageError``.

        Returns:
            The result of ``merge`` for no records, plus ``warnings`` about deletes that the restore may undo.
            ``is_first`` is true if this node has never seen data of the backup's cluster. The caller asks all
            nodes, and if all say so, the cluster cannot have deleted any of that data.
        """
        warnings, engine = [], self._store.engine
        name = _RESTORED + digest.digest(cluster_id.encode(errors="replace")).hex().encode()
        is_first = cluster_id != self._cluster_id and name not in dict(engine.system_items())
        if is_first:
            engine.system_put(name, b"1")
        elif cluster_id != self._cluster_id:
            warnings.append(
                "the backup is from another cluster, so keys that were deleted since an earlier restore may "
                "come back"
            )
        elif lost := await self._proofs.ambiguous_losses_since(made_ms):
            warnings.append(
                f"all replicas of some keys have lost data since the backup ({', '.join(lost)}), so keys "
                "that were deleted since may come back"
            )
        return _document(0, live=0, refused=0, reasons=[]) | {"warnings": warnings, "is_first": is_first}

    async def merge(self, packet: bytes, cluster_id: str = "", made_ms: int = 0) -> dict[str, Any]:
        """Merge a packet of version sets (``packets``) into the replicas of their keys.

        Args:
            cluster_id, made_ms: The cluster and the time of the backup.
        Returns:
            The document ``Restored`` (``api/http/documents/backups.py``).
        Raises:
            InvalidRequest: The data is not a packet of version sets.
            Unavailable: Too few replicas can be reached. The call may be repeated.
            StorageError: This node's engine rejects the write.
        """
        await self._throttle.rest()
        began_ns = self._store.clock.monotonic_ns()
        batch, buckets = self._decode(packet)
        decoding_ns = self._store.clock.monotonic_ns() - began_ns
        with self._writing(buckets):
            # This also suspends the purging of tombstones on all members, so that none is purged while an
            # older record that it supersedes is on its way.
            is_outdated = await self._proofs.outdated_since(made_ms)
            # The throttle must count the decoding as work, but not the wait for the other members.
            began_ns = self._store.clock.monotonic_ns() - decoding_ns
            wanted = {name: self._after_flush(batch, name, indexes) for name, indexes in buckets.items()}
            left_out: dict[str, Any] = {"hidden": batch.count - _count(wanted)}
            if flushed := [name for name, indexes in wanted.items() if len(indexes) < len(buckets[name])]:
                left_out["flushed"] = [name.decode(errors="replace") for name in flushed[:REASONS_KEPT]]
            # Only for its own backup can the cluster conclude that a missing old record was deleted. The
            # records of another cluster may never have been here.
            if cluster_id == self._cluster_id:
                wanted = {
                    name: [i for i in indexes if not _is_valid_and_outdated(_item(batch, i), is_outdated)]
                    for name, indexes in wanted.items()
                }
                left_out["outdated"] = batch.count - left_out["hidden"] - _count(wanted)
            return await self._merge(batch, wanted, began_ns, len(packet)) | left_out

    def _after_flush(self, batch: columns.Batch, name: bytes, indexes: list[int]) -> list[int]:
        """Return the indexes of those records of a bucket that its last flush does not hide."""
        flushed_at = self._store.buckets.get(name).flushed_at
        return (
            [i for i in indexes if not _is_flushed(batch.payload(i), flushed_at)] if flushed_at else indexes
        )

    async def _merge(
        self, batch: columns.Batch, buckets: ByBucket, began_ns: int, size: int
    ) -> dict[str, Any]:
        """Send the selected records to their replicas, and return the counts for the report."""
        mismatched, live, now_ms = 0, set[int](), self._store.clock.wall_ms()
        reasons: list[str] = []
        shares: dict[NodeId, array[int]] = {}
        for name, indexes in buckets.items():
            bucket = self._store.buckets.get(name)
            if bucket.is_strong:
                mismatched += len(indexes)
                reasons.append(
                    f"{_format_bucket(name)} is strongly consistent here, but eventually "
                    "consistent in the backup"
                )
                continue
            if not indexes:
                continue
            for node, share in self._group_by_replica(batch, np.array(indexes, np.int32), bucket):
                shares.setdefault(node, array("i")).frombytes(share.tobytes())
            live.update(live_keys(batch, indexes, now_ms))
        self._throttle.count(self._store.clock.monotonic_ns() - began_ns, size)
        merges = [
            self._merge_on_replica(node, packets.pass_sets(batch, share, EXCHANGE))
            for node, share in shares.items()
        ]
        refused: dict[bytes, str] = {}
        for (node, sent), statuses in zip(shares.items(), await wait_all(merges), strict=True):
            # MERGED and KNOWN mean success, and all higher statuses are rejections.
            if max(statuses, default=0) <= replica.KNOWN:
                continue
            # A node that cannot decode a packet returns one status, which applies to all its version sets.
            for i, status in zip(sent, cycle(statuses)):
                if status > replica.KNOWN:
                    live.discard(i)
                    refused.setdefault(batch.name(i), f"node {node} {_REFUSALS.get(status, 'refuses it')}")
        reasons += [f"{_format_key(name)}: {reason}" for name, reason in refused.items()]
        newer = await self._count_newer(batch, live, shares)
        document = _document(
            batch.count, live=len(live) - newer, refused=mismatched + len(refused), reasons=reasons
        )
        return document | ({"newer": newer} if newer else {})

    async def _count_newer(
        self, batch: columns.Batch, live: set[int], shares: dict[NodeId, array[int]]
    ) -> int:
        """Ask one replica of each key whether it has a later version. This node is preferred."""
        requests, unassigned = {}, live.copy()
        for node in sorted(shares, key=lambda node: node != self._me):
            if indexes := sorted(unassigned.intersection(shares[node])):
                unassigned.difference_update(indexes)
                timestamps = [versions.timestamp_max(batch.payload(i)) for i in indexes]
                requests[node] = BackedUpKeys(b"".join(map(batch.digest, indexes)), timestamps)
        return await self._newer.count(requests)

    async def _merge_on_replica(self, node: NodeId, packet: bytes) -> bytes:
        """Merge a packet on one replica. Returns a status per version set; a peer none if all succeed."""
        if node != self._me:
            return await self._peers.call(
                node, Kind.REPAIRS, packet, timeout_ms=TIMEOUT_MS["exchange"], lane=BULK
            )
        began_ns, batch = self._store.clock.monotonic_ns(), packets.decode_sets([packet])[0]
        self._store.merge(batch)
        self._throttle.count(self._store.clock.monotonic_ns() - began_ns)
        await self._sync.durable(self._store.ticket_last)
        return bytes(batch.status)

    async def write_strong(self, packet: bytes) -> dict[str, Any]:
        """Have the leaders write a packet of strongly consistent keys (``backup/strong_copies.py``).

        Returns:
            The same as ``merge``, plus ``kept``: the number of keys that keep a value other than the
            backup's.
        Raises:
            InvalidRequest, Unavailable, StorageError: As ``merge``.
        """
        await self._throttle.rest()
        began_ns = self._store.clock.monotonic_ns()
        batch, buckets = self._decode(packet)
        with self._writing(buckets):
            return await self._write_strong(batch, buckets, began_ns, len(packet))

    async def _write_strong(
        self, batch: columns.Batch, buckets: ByBucket, began_ns: int, size: int
    ) -> dict[str, Any]:
        view = self._view()
        kept = refused = live = 0
        now_ms = self._store.clock.wall_ms()
        reasons: list[str] = []
        shares: dict[tuple[bytes, int], list[Piece]] = {}
        for name, indexes in buckets.items():
            if not self._store.buckets.get(name).is_strong:
                refused += len(indexes)
                reasons.append(
                    f"{_format_bucket(name)} is eventually consistent here, but strongly "
                    "consistent in the backup"
                )
                continue
            for piece in pieces_of(_item(batch, i) for i in indexes):
                shares.setdefault((name, view.partition_of(piece.key[0])), []).append(piece)
                live += completes_live_key(piece, now_ms)
        self._throttle.count(self._store.clock.monotonic_ns() - began_ns, size)
        partitions = list(shares)
        for first in range(0, len(partitions), _CONCURRENT_PARTITIONS):
            restores = [
                self._strong.restore(*partition, shares[partition])
                for partition in partitions[first : first + _CONCURRENT_PARTITIONS]
            ]
            kept += sum(await wait_all(restores))
        document = _document(batch.count, live=max(0, live - kept), refused=refused, reasons=reasons)
        return document | {"kept": kept}

    def _decode(self, packet: bytes) -> tuple[columns.Batch, ByBucket]:
        """Decode a packet, recompute its digests as this cluster does, and group it by bucket."""
        try:
            batch, _, _, _ = packets.decode_sets([packet])
            spans = batch.buckets()
        except (ProtocolError, ValueError) as error:
            raise InvalidRequest(f"invalid batch of backup records: {error}") from None
        hash_names(batch, self._store.buckets.placement_rules, self._store.buckets.hasher)
        buckets: ByBucket = {}
        for name, first, stop, _ in spans:
            buckets.setdefault(name, []).extend(range(first, stop))
        return batch, buckets

    def _group_by_replica(
        self, batch: columns.Batch, indexes: NDArray[np.int32], bucket: Bucket
    ) -> list[tuple[NodeId, NDArray[np.int32]]]:
        """Return each replica that is up, with its records. Anti-entropy later repairs the other replicas.

        Raises:
            Unavailable: No majority of some record's replicas is up.
        """
        view = self._view()
        up, targets = (
            dict(zip(view.nodes, view.up, strict=True)),
            view.targets(bucket.properties.n, bucket.name),
        )
        digests = np.frombuffer(batch.digests, f"V{DIGEST_BYTES}", batch.count)[indexes].tobytes()
        are_all_up = bool(up) and all(view.up)
        at_risk = [] if are_all_up else np.unique(view.partitions_of(len(indexes), digests)).tolist()
        for partition in at_risk:
            primaries = view.owners(partition, bucket.properties.n, bucket.name)
            if 2 * sum(up[node] for node in primaries) <= len(primaries):
                unreachable = ", ".join(node for node in primaries if not up[node]) or "all nodes"
                raise Unavailable(
                    f"too few replicas of partition {partition} are up: {unreachable} cannot be reached"
                )
        # During a rebalancing, `also` has the second set of replicas, which need the records too.
        replicas = np.hstack(
            [placement.primaries for placement in (targets, targets.also) if placement is not None]
        )
        return [
            (node, indexes[chosen])
            for node, chosen in pages.shares(view, replicas, len(indexes), digests)
            if up[node]
        ]


def _item(batch: columns.Batch, i: int) -> Item:
    return batch.digest(i), batch.name(i), batch.payload(i)


def _count(buckets: ByBucket) -> int:
    return sum(map(len, buckets.values()))


def _is_flushed(stored: bytes, flushed_at: int) -> bool:
    """Whether a flush hides all values of a version set. An invalid set is left for the replicas."""
    with suppress(CorruptRecord):
        # The first test is only a shortcut for a plain value above the flush timestamp.
        return not (versions.is_lasting_value(stored, flushed_at) or without_flushed(stored, flushed_at))
    return False


def _is_valid_and_outdated(item: Item, is_outdated: Callable[[Item], bool]) -> bool:
    """An invalid version set is never outdated. It is left for the replicas, which refuse it."""
    with suppress(CorruptRecord):
        return is_outdated(item)
    return False


def _document(records: int, *, live: int, refused: int, reasons: list[str]) -> dict[str, Any]:
    # The public field `keys` counts all records, including elements.
    return {"keys": records, "live": live, "hidden": 0, "refused": refused, "reasons": reasons[:REASONS_KEPT]}


def _format_bucket(name: bytes) -> str:
    return f"bucket {repr(name)[1:]}"


def _format_key(name: bytes) -> str:
    """Format a key and its bucket for a message."""
    bucket, key = bucket_of(name), key_of(name)
    return f"key {repr(key[:100])[1:]} of {_format_bucket(bucket)}"
