"""Updates: operations that are a function of the old value. An update asks first, and writes then.

A write that left at once could hide a value that only other replicas know, and nothing would call it back.
So every update takes two steps at its coordinator:

1. One batch reads the addresses from R replicas.
2. The function runs on the merge of their answers with the local replica, and one batch writes the new sets.

Other batches may write the keys between the steps. The second step sees these writes, because it reads the
own replica anew. So the updates of one coordinator follow each other.

The function is a kernel for SETNX, APPEND, ZINCRBY and the first element of a collection (``run``). Any other
function is a transaction, which runs before ``read``, and runs again if the answers bring news.

A key with two kinds of writes on one address takes the way of the kernels, too. Its first write might have to
be done again (``merged_reads.py``), and would then undo the second one.

This module is compiled (``updates.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from sadik.env.clock import monotonic_ns
from sadik.env.tracebacks import drop_traceback
from sadik.errors import CorruptRecord, LimitReached, Misrouted, SadikError, StorageError, Unavailable
from sadik.kernels import batch as columns
from sadik.kernels import quorum, replica, typed, versions
from sadik.members.view import View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator import refusals
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.routing import Routes
from sadik.node.data.items import KEY_DIGEST_BYTES
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.health import UNREAD
from sadik.node.quorums.options import RequestOptions
from sadik.node.repair.hints import HintStore
from sadik.storage.engine import ERROR

if TYPE_CHECKING:
    from sadik.node.coordinator.batches import Batches

News = dict[int, bytes]
"""By read, a set that the local replica may lack. An empty set stands for a record that cannot be read."""

# The compiled module keeps these numbers where no lookup is needed.
_PEER: Final = quorum.PEER
_READER: Final = quorum.READER
_MISROUTED: Final = quorum.MISROUTED
_NO_QUORUM: Final = quorum.NO_QUORUM
_HERE: Final = columns.HERE
_END: Final = columns.END

Failures = dict[bytes, SadikError]
"""Errors by the digests of keys."""


def by_key(records: Iterable[Record], failure: SadikError) -> Failures:
    """One error for the keys of some records."""
    drop_traceback(failure)
    return {(record.owner or record).digest: failure for record in records}


class PendingCommit:
    """Counts the batches of one commit until each has its quorum, or has failed.

    Attributes:
        open: The batches without an answer, and one more until all are sent.
    """

    def __init__(self, done: Callable[[Failures], None]) -> None:
        self.failures: Failures = {}
        self.open = 1
        self._done = done

    def on_answered(self, records: list[Record], batch: columns.Batch, runs: Sequence[int]) -> None:
        for i, error in batch.errors.items():
            self.failures.update(by_key([records[i]], error))
        self.count()

    def count(self) -> None:
        self.open -= 1
        if not self.open:
            self._done(self.failures)


class Updates:
    """Runs updates: a quorum read, then a write. ``refused`` counts the reads refused for overload."""

    def __init__(
        self,
        batches: Batches,
        store: Store,
        hints: HintStore,
        fallback: FallbackCoordinator,
        refused: CounterChild,
    ) -> None:
        self._refused = refused
        self._batches = batches
        self._store = store
        self._hints = hints
        self._fallback = fallback

    def ask(
        self,
        batch: columns.Batch,
        deadline_ns: int,
        options: RequestOptions | None,
        then: Callable[[Flight, News], None],
        is_update: bool = False,
    ) -> bool:
        """Read a batch of GETs from R replicas; True if the batch waits for another site."""
        batches = self._batches
        batch.link()
        self._store.lay_out(batch)
        flight = Flight(batch, [batch.count], _ignore, monotonic_ns(self._store.clock), deadline_ns, options)
        flight.is_internal, flight.are_updates = True, is_update
        batches.route(flight, _READER)
        uses_hints = self._uses_hints(batch)
        flight.done = partial(self._on_read, flight, None if uses_hints else batches.view, then)
        stored = flight.stored = self._fallback.held(batch) if uses_hints else self._store.read(batch)
        if stored.taken < batch.count:
            refusals.leave(batch, stored.taken)
        replica.look(batch, stored)
        batches.ask(flight, 0)
        return flight.is_far

    def _uses_hints(self, batch: columns.Batch) -> bool:
        """Return True if a batch reads a key that may have hints here, or that this node does not hold."""
        for i in range(batch.count):
            if batch.places[i] != _HERE:
                return True
        return self._hints.has_sets and self._hints.may_have_sets(batch.digests[: 16 * batch.count])

    def _on_read(
        self,
        flight: Flight,
        view: View | None,
        then: Callable[[Flight, News], None],
        batch: columns.Batch,
        runs: Sequence[int],
    ) -> None:
        """Hand on the result of the quorum read. ``view`` is that of the read; None if hints took part."""
        # This ends a cycle of references, so the memory of the requests is free at once.
        flight.done = _ignore
        news, stored = dict(flight.merged), flight.stored
        assert stored is not None
        # Replicas have compared with the sets that were here then. A hint may have been delivered since.
        has_moved = self._batches.view is not view
        if has_moved or ERROR in stored.status:
            for i in range(stored.taken):
                if has_moved or stored.status[i] == ERROR:
                    news.setdefault(i, flight.before(i))
        then(flight, news)

    # Kernels.

    def run(self, part: Flight, question: columns.Batch) -> bool:
        """Run a batch after a read of its keys; True if the read waits for another site.

        Args:
            question: A batch that reads the addresses of ``part``, in the same order.
        """
        then = partial(self._run, part, self._batches.routes)
        return self.ask(question, part.deadline_ns, part.options, then, True)

    def _run(self, part: Flight, routes: Routes, question: Flight, news: News) -> None:
        """Run the writes after the quorum read, for the keys whose local records are now up to date."""
        batches, batch = self._batches, part.batch
        now_ns = monotonic_ns(self._store.clock)
        if now_ns >= part.deadline_ns and not question.batch.errors:
            batches.refuse(
                part, Unavailable(f"reading the old value took all of the request's time; {UNREAD}")
            )
        elif batches.routes is not routes or now_ns > batches.awake_until_ns:
            # Another node may coordinate the keys now. After a pause, that news may still be in a socket.
            refusals.leave(batch, 0)
        elif unknown := self._unfit_keys(batch, question, news):
            for index in range(batch.count):
                if (key := batch.digest(index)[:KEY_DIGEST_BYTES]) in unknown:
                    refusals.end(batch, index, unknown[key])
        batches.run(part, quorum.ASKED)

    def _unfit_keys(
        self, batch: columns.Batch, question: Flight, news: News
    ) -> dict[bytes, SadikError | None]:
        """``_merge_answers``, and the keys whose updates skip stamps (``fence.py``), as only handlers do."""
        unfit, store = self._merge_answers(question.batch, news), self._store
        backdating, now_ms = store.backdating, store.clock.wall_ms()
        earliest = max(backdating.earliest(now_ms, store.horizon, False), backdating.floor)
        for i in range(batch.count if earliest <= backdating.fence else 0):
            digest, bucket = batch.digest(i), question.bucket(i)
            if batch.kinds[i] not in (columns.CLAIM, columns.APPEND):
                continue
            # The kernel leaves an unreadable record to the handler anyway.
            with suppress(CorruptRecord):
                stored = store.engine.get(digest) or b""
                known = max(versions.stamp_max(stored), bucket.floor)
                if any(value.kind for value in versions.decode(stored)[1]):
                    known = max(known, typed.look(stored, bucket.floor, now_ms).bottom)
                if backdating.least(digest, stored, known, store.actor, bucket.evicts) > max(
                    known + 1, earliest
                ):
                    unfit.setdefault(digest[:KEY_DIGEST_BYTES], None)
        return unfit

    def _merge_answers(self, question: columns.Batch, news: News) -> dict[bytes, SadikError | None]:
        """Merge the answers into the local replica.

        Returns:
            The keys of which the local replica does not know enough. Each has the error of its read, or None
            if its operations must run by themselves.
        """
        if not (news or question.errors or question.has_place(_END)):
            return {}
        failed = [i for i, place in enumerate(question.places) if place == _END]
        if items := {i: (question.digest(i), question.name(i), one) for i, one in news.items() if one}:
            try:
                statuses = self._store.merge_items(list(items.values()))
                failed += [i for i, one in zip(items, statuses, strict=True) if one > replica.KNOWN]
            except StorageError:
                self._batches.health.look()
                failed += items
        errors: dict[int, SadikError | None] = {**dict.fromkeys(failed), **question.errors}
        return {question.digest(i)[:KEY_DIGEST_BYTES]: error for i, error in errors.items()}

    # Transactions.

    def read(
        self,
        records: list[Record],
        options: RequestOptions | None,
        deadline_ns: int,
        then: Callable[[Flight, News], None],
        refuse: Callable[[SadikError], None],
        is_update: bool = False,
    ) -> None:
        """Ask R replicas for each of some records. ``refuse`` gets the error if none is asked."""
        if (overload := self._batches.overload()) is not None:
            self._refused.value += len(records)
            refuse(overload)
            return
        self.ask(_reads_of(records), deadline_ns, options, then, is_update)

    def commit(
        self,
        records: list[Record],
        options: RequestOptions | None,
        deadline_ns: int,
        done: Callable[[Failures], None],
        is_update: bool,
    ) -> Failures | None:
        """Store changed records here now, and send them to the other replicas.

        Args:
            done: Called once W replicas have each record as durably as promised, or have failed. It gets the
                errors, and may be called before this returns.
            is_update: The writes depend on what was read, so this node must be their only coordinator.
        Returns:
            None, or the errors of a commit that is refused. Then nothing is stored.
        """
        batches, now_ns = self._batches, monotonic_ns(self._store.clock)
        if deadline_ns <= now_ns:
            late = Unavailable("reading the old value took all of the request's time; nothing was done")
            return by_key(records, late)
        if (overload := batches.overload()) is not None:
            return by_key(records, overload)
        foreign = _filter_foreign(records, True)
        parts = [_filter_foreign(records, False), foreign] if foreign else [records]
        commit = PendingCommit(done)
        flights: list[tuple[Flight, list[Record]]] = []
        for part in parts:
            if not part:
                continue
            try:
                batch = self._store.batch_of(part)
            except SadikError as error:
                # The disk may have refused a new bucket.
                batches.health.look()
                return by_key(records, error)
            flight = Flight(
                batch, [batch.count], partial(commit.on_answered, part), now_ns, deadline_ns, options
            )
            flight.is_fallback, flight.are_updates = part is foreign, is_update
            found = batches.route(flight, _PEER)
            if found & _MISROUTED:
                text = "the layout, or who is up, has just changed; nothing was done, try again"
                return by_key([part[i] for i in batch.errors], batches.health.trouble or Misrouted(text))
            if found & _NO_QUORUM:
                return {(part[i].owner or part[i]).digest: error for i, error in batch.errors.items()}
            flights.append((flight, part))
        for number, (flight, part) in enumerate(flights):
            try:
                ticket = self._write(flight, part)
            except (StorageError, LimitReached) as error:
                batches.health.look()
                if not number and not getattr(error, "maybe_applied", False):
                    return by_key(records, error)
                # Earlier parts stay written, and a command may have records in both.
                unknown = error if isinstance(error, StorageError) else StorageError(str(error))
                unknown.maybe_applied = True
                for _, rest in flights[number:]:
                    commit.failures.update(by_key(rest, unknown))
                break
            commit.open += 1
            batches.ask(flight, ticket)
        commit.count()
        return None

    def _write(self, flight: Flight, records: Sequence[Record]) -> int:
        """Write the records to the engine, or to the hints; returns the ticket."""
        batch = flight.batch
        if flight.is_fallback:
            batch.places[:] = bytes((columns.HERE,)) * batch.count
            return self._fallback.keep(records, self._batches.view)
        return self._store.commit_batch(batch, records)


def _filter_foreign(records: list[Record], is_foreign: bool) -> list[Record]:
    return [record for record in records if record.is_foreign == is_foreign]


def _reads_of(records: list[Record]) -> columns.Batch:
    batch, get = columns.Batch(), columns.GET
    for record in records:
        batch.append(get, record.name)
    batch.digests[: 16 * batch.count] = b"".join([record.digest for record in records])
    return batch


def _ignore(batch: columns.Batch, runs: Sequence[int]) -> None:
    """Do nothing with a batch whose only run is answered."""
