"""Removal of a former replica's copies of strongly consistent partitions after rebalancing.

``bucket.py`` runs this as background maintenance. A *spare* copy belongs to a partition that the layout no
longer assigns to this node. It is removed only after a poll shows that a majority of the current voters has
caught up with it (``voting.is_superseded``).
"""

from __future__ import annotations

import asyncio

from sadik.errors import StorageError
from sadik.features.consistent import voting
from sadik.features.consistent.election import Answers, Candidate, poll_replicas
from sadik.features.consistent.election_schedule import reaches_majority
from sadik.features.consistent.state_transfer import PAGE_RECORDS, page_of
from sadik.ids import NodeId
from sadik.node.ranges import digest_range


def spare_copies(bucket: Candidate) -> list[int]:
    """Return the partitions that this node used to hold, if it reaches a majority of their replicas.

    A replica gets records only after a promise, so a partition with ``NO_BALLOT`` has never had any here.
    """
    roles, emptied = bucket.roles, bucket.hard_state.emptied
    spare = [
        partition
        for partition, promised in enumerate(bucket.hard_state.promised)
        if roles[partition] is None
        and partition not in emptied
        and promised != voting.NO_BALLOT
        and _is_foreign(bucket, partition)
    ]
    can_ask = {
        nodes: reaches_majority(bucket, nodes)
        for nodes in {bucket.assigned[partition] for partition in spare}
    }
    return [partition for partition in spare if can_ask[bucket.assigned[partition]]]


def _is_foreign(bucket: Candidate, partition: int) -> bool:
    """Whether this node neither has a role in the partition nor is one of its replicas."""
    return bucket.roles[partition] is None and bucket.me not in bucket.assigned[partition]


async def remove_spare_copies(bucket: Candidate, partitions: list[int]) -> None:
    """Poll the current replicas, and delete each copy that a majority of them has caught up with."""
    hard_state = bucket.hard_state
    answers: Answers = {partition: {} for partition in partitions}
    partitions_by_node: dict[NodeId, list[int]] = {}
    for spare in partitions:
        for node in bucket.assigned[spare]:
            partitions_by_node.setdefault(node, []).append(spare)
    await poll_replicas(bucket, answers, partitions_by_node, None, lambda: False)
    for partition, copies in answers.items():
        after, last = digest_range(partition, hard_state.partition_bits)
        # Check before each page, because a new layout or a ``Join`` may give the partition back meanwhile.
        while _is_foreign(bucket, partition) and voting.is_superseded(
            hard_state.cursors[partition].position, copies, bucket.me
        ):
            page, after = page_of(hard_state, after, last, PAGE_RECORDS)
            # The downgrade is stored with the first removal, so no election can start from a half-deleted
            # copy.
            hard_state.downgrade([partition], voting.INCOMPLETE)
            try:
                hard_state.adopt(None, [entry.digest for entry in page], {})
            except StorageError:
                return
            if after == last:
                hard_state.emptied.add(partition)
                break
            await asyncio.sleep(0)
        await asyncio.sleep(0)
    bucket.save()
