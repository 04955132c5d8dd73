"""Updates in a batch: operations that are a function of the old value, such as SETNX and APPEND.

An update asks first, and writes then. A write that left at once could hide a value that only other replicas
know, and nothing would call it back. The write that makes a key a collection is an update for this reason.
A key with two kinds of writes on one address asks first, too. Its first write might have to be done again,
and would then undo the second one. All operations on such keys leave their batch, and take two steps:

1. One batch reads all their addresses from R replicas. The own replica merges the sets that differ.
2. The operations run as a batch of their own. The own replica knows enough now, so reads ask nobody again.
   Only the writes go to the other replicas.

Other batches may write the keys between the steps. The second step sees these writes, because it reads the
own replica anew. So the updates of one coordinator follow each other.
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.errors import SadikError, StorageError, Unavailable
from sadik.kernels import batch as columns
from sadik.kernels import quorum, replica
from sadik.node.coordinator import refusals
from sadik.node.coordinator.fitness import UNREAD
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.turn import Turn
from sadik.node.items import KEY_DIGEST_BYTES
from sadik.node.vnode import Vnodes


class Updates:
    """The two steps of some operations.

    Args:
        part: The operations as a batch that has not run.
        question: A batch that reads their addresses, in the same order.
    """

    def __init__(self, turn: Turn, vnodes: Vnodes, part: Flight, question: columns.Batch) -> None:
        self._turn = turn
        self._vnodes = vnodes
        self._part = part
        self._view = turn.view
        self._question = question
        self._merged: dict[int, bytes] = {}

    def ask(self) -> bool:
        """Take the first step; returns whether it waits for another site."""
        turn, part, batch = self._turn, self._part, self._question
        batch.link()
        self._vnodes.lay_out(batch)
        flight = Flight(batch, part.stops, self._run, part.started_ns, part.deadline_ns, part.options)
        flight.is_internal, self._merged = True, flight.merged
        stored = flight.stored = self._vnodes.read(batch)
        if stored.taken < batch.count:
            refusals.leave(batch, stored.taken)
        turn.route(flight, quorum.READER)
        replica.look(batch, stored)
        turn.ask(flight, 0)
        return flight.is_far

    def _run(self, question: columns.Batch, runs: Sequence[int]) -> None:
        """Take the second step, for the keys of which the own replica now knows enough."""
        turn, batch = self._turn, self._part.batch
        if turn.now_ns() >= self._part.deadline_ns and not question.errors:
            late = f"reading the old value took all of the request's time; {UNREAD}"
            turn.refuse(self._part, Unavailable(late))
        elif turn.view is not self._view:
            # Another node may coordinate the keys now.
            refusals.leave(batch, 0)
        elif unknown := self._learn(question):
            for index in range(batch.count):
                if (key := batch.digest(index)[:KEY_DIGEST_BYTES]) in unknown:
                    refusals.end(batch, index, unknown[key])
        turn.run(self._part, quorum.ASKED)

    def _learn(self, question: columns.Batch) -> dict[bytes, SadikError | None]:
        """Merge the answers into the own replica.

        Returns:
            The keys of which the own replica does not know enough. Each has the error of its read, or None
            if its operations must run by themselves.
        """
        failed: list[int] = []
        if columns.END in question.places:
            failed += [i for i, place in enumerate(question.places) if place == columns.END]
        if self._merged:
            items = [(question.digest(i), question.name(i), one) for i, one in self._merged.items()]
            try:
                statuses = self._vnodes.merge_items(items)
                failed += [i for i, one in zip(self._merged, statuses, strict=True) if one > replica.KNOWN]
            except StorageError:
                self._turn.fitness.look()
                failed += self._merged
        errors: dict[int, SadikError | None] = {**dict.fromkeys(failed), **question.errors}
        return {question.digest(i)[:KEY_DIGEST_BYTES]: error for i, error in errors.items()}
