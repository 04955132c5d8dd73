"""Removes the copies of partitions of which this node is no replica any more."""

from __future__ import annotations

import asyncio

from sadik.errors import StorageError
from sadik.features.consistent import voting
from sadik.features.consistent.copying import PAGE_RECORDS, page_of
from sadik.features.consistent.election import Answers, Candidate, poll_replicas
from sadik.features.consistent.election_schedule import reaches_majority
from sadik.ids import NodeId
from sadik.node.ranges import digest_range


def spare_copies(bucket: Candidate) -> list[int]:
    """The partitions of which this node is a former replica, and whose present replicas it can reach."""
    roles, emptied = bucket.roles, bucket.hard_state.emptied
    spare = [
        one
        for one, promised in enumerate(bucket.hard_state.promised)
        if roles[one] is None
        and one not in emptied
        and promised != voting.NO_BALLOT
        and _is_foreign(bucket, one)
    ]
    can_ask = {nodes: reaches_majority(bucket, nodes) for nodes in {bucket.wanted[one] for one in spare}}
    return [one for one in spare if can_ask[bucket.wanted[one]]]


def _is_foreign(bucket: Candidate, partition: int) -> bool:
    return bucket.roles[partition] is None and bucket.me not in bucket.wanted[partition]


async def remove_spare_copies(bucket: Candidate, partitions: list[int]) -> None:
    """Remove the copies that a majority of other voters has overtaken."""
    hard_state = bucket.hard_state
    answers: Answers = {one: {} for one in partitions}
    questions: dict[NodeId, list[int]] = {}
    for one in partitions:
        for node in bucket.wanted[one]:
            questions.setdefault(node, []).append(one)
    await poll_replicas(bucket, answers, questions, None, lambda: False)
    for partition, copies in answers.items():
        after, last = digest_range(partition, hard_state.partition_bits)
        while _is_foreign(bucket, partition) and voting.is_overtaken(
            hard_state.cursors[partition].position, copies, bucket.me
        ):
            page, after = page_of(hard_state, after, last, PAGE_RECORDS)
            hard_state.lower([partition], voting.INCOMPLETE)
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
