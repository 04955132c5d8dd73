"""E6 to E8: a queue loses no job, delivers no job twice without a fault, and is FIFO."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from sadik.sim.checkers.key_history import until
from sadik.sim.checkers.oracle import Oracle, Violation
from sadik.sim.clients.replies import TIMED_OUT


class _QueueHistory:
    """The requests about one queue.

    Attributes:
        pushes: The pushes that were not refused, by job.
        takes: The pops and waits that got a job.
        looks: The successful reads of the whole queue (LRANGE).
        finals: Those of ``looks`` that were sent after healing.
        abandoned: The waits whose client timed out and disconnected. The node may have pushed a job back.
    """

    def __init__(self, oracle: Oracle, key: bytes) -> None:
        self.key = key
        self.all = [
            request
            for request in oracle.history.queued
            if request.key == key and request.outcome != "refused"
        ]
        self.pushes = {request.jobs[0]: request for request in self.all if request.verb == "push"}
        self.takes = [request for request in self.all if request.verb in ("pop", "wait") and request.jobs]
        self.looks = [
            request for request in self.all if request.verb == "browse" and request.outcome == "done"
        ]
        self.finals = [read for read in self.looks if oracle.is_final(read)]
        self.abandoned = [
            request for request in self.all if request.verb == "wait" and request.reason == TIMED_OUT.reason
        ]
        self._skew_ms = oracle.timestamp_skew_ms

    def is_older(self, job: bytes, other: bytes) -> bool:
        """Return True if one job was certainly pushed before another."""
        if not {job, other} <= self.pushes.keys():
            return False
        return until(self.pushes[job]) + self._skew_ms < self.pushes[other].start_ms


def _queues(oracle: Oracle) -> Iterator[_QueueHistory]:
    return (_QueueHistory(oracle, key) for key in sorted({request.key for request in oracle.history.queued}))


def no_job_is_lost(oracle: Oracle) -> list[Violation]:
    """E6: each acknowledged job has reached a client, or is in its queue at the end.

    A pop without a reply may have taken one job. No client sees a job that was refused, or never pushed.
    """
    violations: list[Violation] = []
    for queue in _queues(oracle):
        for job in sorted({job for request in queue.all for job in request.jobs} - queue.pushes.keys()):
            violations.append(
                Violation("E6", f"a client popped {job.decode()}, which was never pushed", (), queue.key)
            )
        taken = {job for take in queue.takes for job in take.jobs}
        wanted = {job for job, push in queue.pushes.items() if oracle.must_survive(push)} - taken
        unanswered = sum(
            request.verb in ("pop", "wait") and request.outcome == "unknown" for request in queue.all
        )
        for read in queue.finals:
            if len(lost := sorted(wanted - set(read.jobs))) > unanswered:
                text = f"{read.node} is missing {b', '.join(lost).decode()}; {unanswered} pops had no reply"
                violations.append(Violation("E6", text, (), queue.key))
    return violations


def no_job_comes_twice(oracle: Oracle) -> list[Violation]:
    """E7: two clients get one job only if a fault lies between their requests. A popped job is gone."""
    violations: list[Violation] = []
    for queue in _queues(oracle):
        for take, other in combinations(queue.takes, 2):
            if take.jobs == other.jobs and oracle.all_connected(
                take.start_ms, max(take.end_ms, other.end_ms)
            ):
                text = f"clients {take.client} and {other.client} both popped {take.jobs[0].decode()}"
                violations.append(Violation("E7", text, (), queue.key))
        popped = {take.jobs[0] for take in queue.takes if oracle.must_survive(take)}
        for read in queue.finals:
            if back := sorted(popped.intersection(read.jobs)):
                violations.append(
                    Violation("E7", f"{read.node} shows {back[0].decode()} again", (), queue.key)
                )
    return violations


def jobs_are_in_the_order_of_time(oracle: Oracle) -> list[Violation]:
    """E8: jobs are queued in the order of their pushes, within the clock skew.

    Each abandoned wait may move one job. Without faults, no pop skips an older job that stays in the queue.
    """
    return [
        Violation("E8", text, (), queue.key)
        for queue in _queues(oracle)
        for text in (*_disordered_reads(queue), *_skipping_pops(oracle, queue))
    ]


def _disordered_reads(queue: _QueueHistory) -> Iterator[str]:
    early: set[bytes] = set()
    late: set[bytes] = set()
    for read in sorted(queue.looks, key=until):
        swapped = [(job, older) for job, older in combinations(read.jobs, 2) if queue.is_older(older, job)]
        early.update(job for job, _ in swapped)
        late.update(older for _, older in swapped)
        # Either the early jobs have moved forward, or the late ones backward.
        moved = min(len(early), len(late))
        allowed = sum(wait.start_ms < read.end_ms for wait in queue.abandoned)
        if swapped and moved > allowed:
            job, older = swapped[0]
            excess = f"; {moved} jobs moved after {allowed} abandoned waits" if allowed else ""
            yield f"{read.node} shows {job.decode()} before the older {older.decode()}{excess}"


def _skipping_pops(oracle: Oracle, queue: _QueueHistory) -> Iterator[str]:
    taken = {take.jobs[0] for take in queue.takes}
    left = [job for read in queue.finals[:1] for job in read.jobs if job not in taken]
    for take in queue.takes:
        job = take.jobs[0]
        skipped = [older for older in left if queue.is_older(older, job)]
        if skipped and oracle.all_connected(0, take.end_ms):
            yield f"client {take.client} popped {job.decode()} before the older {skipped[0].decode()}"
