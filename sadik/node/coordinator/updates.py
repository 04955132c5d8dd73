"""Updates: operations that are a function of the old value. An update asks first, and writes then.

A write that left at once could hide a value that only other replicas know, and nothing would call it back.
So every update takes two steps at its coordinator:

1. One batch reads the addresses from R replicas.
2. The function runs on the merge of their answers with the own replica, and one batch writes the new sets.

Other batches may write the keys between the steps. The second step sees these writes, because it reads the
own replica anew. So the updates of one coordinator follow each other.

The function is a kernel for SETNX, APPEND, ZINCRBY and the first element of a collection (``run``). Any other
function is Python on records, between ``read`` and ``commit``.

A key with two kinds of writes on one address takes the way of the kernels, too. Its first write might have to
be done again (``merged_reads.py``), and would then undo the second one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from sadik.errors import LimitReached, Misrouted, SadikError, StorageError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum, replica
from sadik.members.view import View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator import refusals
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.standing_in import StandIn
from sadik.node.fitness import UNREAD
from sadik.node.items import KEY_DIGEST_BYTES, Named
from sadik.node.options import Options
from sadik.node.records import Record
from sadik.node.vnode import Address, Vnodes
from sadik.storage.engine import ERROR

if TYPE_CHECKING:
    from sadik.node.coordinator.batches import Batches

Read = Callable[[dict[Address, Record] | SadikError], None]
"""Gets the records of a read, or its error."""
News = dict[int, bytes]
"""By read, a set that the own replica may lack. An empty set stands in for a record that cannot be read."""


class Updates:
    """Takes both steps of updates. ``refused`` counts the reads that an overloaded node refuses."""

    def __init__(self, turn: Batches, vnodes: Vnodes, stand_in: StandIn, refused: CounterChild) -> None:
        self._refused = refused
        self._turn = turn
        self._vnodes = vnodes
        self._stand_in = stand_in

    def _ask(
        self,
        batch: columns.Batch,
        deadline_ns: int,
        options: Options | None,
        then: Callable[[Flight, News], None],
        *,
        needs_all: bool = False,
    ) -> bool:
        """Take the first step with a batch of GETs; True if the batch waits for another site.

        Args:
            needs_all: No replica is asked if one key cannot be read.
        """
        turn, view = self._turn, self._turn.view

        def answered(batch: columns.Batch, runs: Sequence[int]) -> None:
            news = dict(flight.merged)
            # Replicas have compared with the sets that were here then. A hint may have been delivered since.
            has_moved = is_strange or turn.view is not view
            for i in range(stored.taken) if has_moved or ERROR in stored.status else ():
                if has_moved or stored.status[i] == ERROR:
                    news.setdefault(i, flight.before(i))
            then(flight, news)

        batch.link()
        self._vnodes.lay_out(batch)
        flight = Flight(batch, [batch.count], answered, turn.now_ns(), deadline_ns, options)
        flight.is_internal = True
        turn.route(flight, quorum.READER)
        is_strange = self._stand_in.is_involved(batch)
        stored = flight.stored = self._stand_in.held(batch) if is_strange else self._vnodes.read(batch)
        if stored.taken < batch.count or (needs_all and batch.errors):
            refusals.leave(batch, 0 if needs_all else stored.taken)
        replica.look(batch, stored)
        turn.ask(flight, 0)
        return flight.is_far

    # Kernels.

    def run(self, part: Flight, question: columns.Batch) -> bool:
        """Run a batch after a read of its keys; True if the read waits for another site.

        Args:
            question: A batch that reads the addresses of ``part``, in the same order.
        """
        return self._ask(question, part.deadline_ns, part.options, partial(self._run, part, self._turn.view))

    def _run(self, part: Flight, view: View, question: Flight, news: News) -> None:
        """Take the second step, for the keys of which the own replica now knows enough."""
        turn, batch = self._turn, part.batch
        if turn.now_ns() >= part.deadline_ns and not question.batch.errors:
            turn.refuse(part, Unavailable(f"reading the old value took all of the request's time; {UNREAD}"))
        elif turn.view is not view:
            # Another node may coordinate the keys now.
            refusals.leave(batch, 0)
        elif unknown := self._learn(question.batch, news):
            for index in range(batch.count):
                if (key := batch.digest(index)[:KEY_DIGEST_BYTES]) in unknown:
                    refusals.end(batch, index, unknown[key])
        turn.run(part, quorum.ASKED)

    def _learn(self, question: columns.Batch, news: News) -> dict[bytes, SadikError | None]:
        """Merge the answers into the own replica.

        Returns:
            The keys of which the own replica does not know enough. Each has the error of its read, or None
            if its operations must run by themselves.
        """
        failed: list[int] = []
        if columns.END in question.places:
            failed += [i for i, place in enumerate(question.places) if place == columns.END]
        if items := {i: (question.digest(i), question.name(i), one) for i, one in news.items() if one}:
            try:
                statuses = self._vnodes.merge_items(list(items.values()))
                failed += [i for i, one in zip(items, statuses, strict=True) if one > replica.KNOWN]
            except StorageError:
                self._turn.fitness.look()
                failed += items
        errors: dict[int, SadikError | None] = {**dict.fromkeys(failed), **question.errors}
        return {question.digest(i)[:KEY_DIGEST_BYTES]: error for i, error in errors.items()}

    # Functions on records.

    def read(
        self, addresses: Sequence[Address], options: Options, done: Read, *, quorum: bool = True
    ) -> None:
        """Read keys from R replicas each, and merge them with the own replica at the moment of ``done``.

        If ``done`` calls ``commit``, no other write comes between the read and the commit.

        Args:
            quorum: False reads only the own replica, for writes that do not look at the old value. A cluster
                of one node always reads so.
        """
        turn, buckets = self._turn, self._vnodes.buckets
        if turn.view.alone or not quorum or not addresses:
            done(self._records(addresses, {}))
            return

        def answered(flight: Flight, news: News) -> None:
            if batch.errors or columns.END in batch.places:
                done(next(iter(batch.errors.values()), None) or self._vnodes.too_much())
                return
            found = self._records(addresses, {batch.digest(i): one for i, one in news.items()})
            if flight.answered and not isinstance(found, SadikError):
                _name_fastest(flight, found.values())
            done(found)

        try:
            named = [Named.of(buckets.get(one[0]), *one[1:]) for one in dict.fromkeys(addresses)]
        except SadikError as failure:
            done(failure)
            return
        if (overload := turn.overload()) is not None:
            self._refused.value += len(named)
            done(overload)
            return
        batch = columns.Batch()
        for one in named:
            batch.append(columns.GET, one.name)
        batch.digests[: 16 * batch.count] = b"".join(one.digest for one in named)
        self._ask(batch, turn.deadline_ns(options), options, answered, needs_all=True)

    def _records(
        self, addresses: Sequence[Address], others: dict[bytes, bytes]
    ) -> dict[Address, Record] | SadikError:
        try:
            return self._stand_in.records(addresses, others, self._turn.view)
        except SadikError as failure:
            return failure

    def commit(
        self,
        records: Iterable[Record],
        options: Options,
        done: Callable[[SadikError | None], None],
        *,
        deadline_ns: int | None = None,
    ) -> None:
        """Store the changed records here now, and send them to the other replicas.

        ``done`` is called once W replicas have them as durably as promised, or with an error. It may be
        called before this returns. This node must coordinate the keys (``Coordinator.route``).

        Args:
            deadline_ns: The monotonic deadline of a write whose read has used some of its time. None counts
                the time of ``options`` from now.
        """
        changed = [record for record in records if record.changed]
        if not changed:
            done(None)
            return
        turn, now_ns = self._turn, self._turn.now_ns()
        if deadline_ns is None:
            deadline_ns = turn.deadline_ns(options)
        if deadline_ns <= now_ns:
            done(Unavailable("reading the old value took all of the request's time; nothing was done"))
            return
        if (overload := turn.overload()) is not None:
            done(overload)
            return
        waiting, worst = 1, None

        def count(errors: Iterable[SadikError]) -> None:
            """The worst error is the one that says that something may have been applied."""
            nonlocal waiting, worst
            for error in errors:
                if worst is None or not getattr(worst, "maybe_applied", False):
                    worst = error
            waiting -= 1
            if not waiting:
                done(worst)

        strange = self._stand_in.strangers([(one.bucket, one.key, one.element) for one in changed], turn.view)
        flights: list[tuple[Flight, list[Record]]] = []
        for stands_in in (False, True):
            part = [record for record in changed if (record.digest in strange) == stands_in]
            if not part:
                continue
            try:
                batch = self._vnodes.batch_of(part)
            except SadikError as error:
                # The disk may have refused a new bucket.
                turn.fitness.look()
                done(error)
                return
            flight = Flight(
                batch,
                [batch.count],
                lambda batch, runs: count(batch.errors.values()),
                now_ns,
                deadline_ns,
                options,
            )
            flight.stands_in = stands_in
            found = turn.route(flight, quorum.PEER)
            if found & quorum.STRANGE:
                text = "the layout, or who is up, has just changed; nothing was done, try again"
                done(turn.fitness.trouble or Misrouted(text))
                return
            if found & quorum.SHORT:
                done(next(iter(batch.errors.values())))
                return
            flights.append((flight, part))
        written = False
        for flight, part in flights:
            waiting += 1
            try:
                ticket = self._write(flight, part)
            except (StorageError, LimitReached) as error:
                turn.fitness.look()
                if written:
                    # Earlier parts stay written, and the one answer must cover them, too.
                    error = error if isinstance(error, StorageError) else StorageError(str(error))
                    error.maybe_applied = True
                count((error,))
                break
            written = True
            turn.ask(flight, ticket)
        count(())

    def _write(self, flight: Flight, records: Sequence[Record]) -> int:
        """Write the records to the engine, or to the hints; returns the ticket."""
        batch = flight.batch
        if flight.stands_in:
            batch.places[:] = bytes((columns.HERE,)) * batch.count
            return self._stand_in.keep(records, self._turn.view)
        ticket = self._vnodes.store(batch)
        for record in records:
            record.base = record.stored
            record.changed = False
        return ticket


def _name_fastest(flight: Flight, records: Iterable[Record]) -> None:
    """Note the replica that answered first, in the records of which this node is no replica."""
    batch, (node, index) = flight.batch, flight.answered[0]
    answered: set[bytes] = {
        batch.digest(i) for i in np.frombuffer(index, np.int32).tolist() if batch.places[i] != columns.HERE
    }
    for record in records:
        if record.digest in answered:
            record.fastest = NodeId(node)
