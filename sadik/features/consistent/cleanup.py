"""Removal of a former replica's copies of strongly consistent partitions after rebalancing.

``bucket.py`` runs this as background maintenance. A *copy* is this node's records of one partition. Once the
layout no longer assigns the partition to this node, the copy is removed, but only after a poll shows that a
majority of the current voters has caught up with it (``voting.is_superseded``).
"""

from __future__ import annotations

import asyncio

from sadik.errors import StorageError
from sadik.features.consistent import voting
from sadik.features.consistent.election import Answers, BucketHost, poll_replicas
from sadik.features.consistent.election_schedule import reaches_majority
from sadik.features.consistent.state_transfer import PAGE_RECORDS, page_of
from sadik.ids import NodeId
from sadik.node.ranges import digest_range


def unassigned_copies(bucket: BucketHost) -> list[int]:
    """Return the partitions that this node used to hold, if it reaches a majority of their replicas.

    A replica gets records only after a promise, so a partition with ``NO_BALLOT`` has never had any here.
    """
    emptied = bucket.hard_state.emptied
    unassigned = [
        partition
        for partition, promised in enumerate(bucket.hard_state.promised)
        if _is_unassigned(bucket, partition) and promised != voting.NO_BALLOT and partition not in emptied
    ]
    can_ask = {
        nodes: reaches_majority(bucket, nodes)
        for nodes in {bucket.assigned[partition] for partition in unassigned}
    }
    return [partition for partition in unassigned if can_ask[bucket.assigned[partition]]]


def _is_unassigned(bucket: BucketHost, partition: int) -> bool:
    """Return True if this node neither has a role in the partition nor is one of its replicas."""
    return bucket.roles[partition] is None and bucket.me not in bucket.assigned[partition]


async def remove_copies(bucket: BucketHost, partitions: list[int]) -> None:
    """Poll the current replicas, and delete each copy that a majority of them has caught up with."""
    hard_state = bucket.hard_state
    answers: Answers = {partition: {} for partition in partitions}
    partitions_by_node: dict[NodeId, list[int]] = {}
    for partition in partitions:
        for node in bucket.assigned[partition]:
            partitions_by_node.setdefault(node, []).append(partition)
    await poll_replicas(bucket, answers, partitions_by_node)
    for partition, copies in answers.items():
        after, last = digest_range(partition, hard_state.partition_bits)
        # Check before each page, because a new layout or a ``Join`` may give the partition back meanwhile.
        while _is_unassigned(bucket, partition) and voting.is_superseded(
            hard_state.cursors[partition].position, copies, bucket.me
        ):
            page, after = page_of(hard_state, after, last, PAGE_RECORDS)
            # The downgrade is stored with the first removal, so no election can start from a half-deleted
            # copy.
            hard_state.downgrade([partition], voting.INCOMPLETE)
            try:
                # Without a batch or cursors, this step only removes the records.
                hard_state.adopt(batch=None, removed=[entry.digest for entry in page], cursors={})
            except StorageError:
                # The store has recorded its write error, and the next maintenance tries again.
                return
            if after == last:
                hard_state.emptied.add(partition)
                break
            await asyncio.sleep(0)
        await asyncio.sleep(0)
    bucket.try_save()
