"""E6 to E8: a queue loses no job, delivers no job twice without a fault, and is FIFO."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from sadik.sim.checkers.key_history import until
from sadik.sim.checkers.oracle import Oracle, Violation
from sadik.sim.clients.queues import QueueRequest


class _QueueHistory:
    """The requests about one queue.

    Attributes:
        pushes: The pushes that were not refused, by job.
        takes: The pops and waits that got a job.
        looks: The successful reads of the whole queue (LRANGE).
        finals: Those of ``looks`` that were sent after healing.
        abandoned: The waits whose client got no reply. The node may push the job of each back to the head.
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
            request for request in self.all if request.verb == "wait" and request.outcome == "unknown"
        ]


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

    Only jobs that were pushed back to the head are exempt. Without faults, no pop skips an older job that
    stays in the queue.
    """
    violations: list[Violation] = []
    for queue in _queues(oracle):

        def is_older(job: bytes, other: bytes, pushes: dict[bytes, QueueRequest] = queue.pushes) -> bool:
            if not {job, other} <= pushes.keys():
                return False
            return until(pushes[job]) + oracle.timestamp_skew_ms < pushes[other].start_ms

        pushed_back: set[bytes] = set()
        for read in sorted(queue.looks, key=until):
            swapped = [(job, later) for job, later in combinations(read.jobs, 2) if is_older(later, job)]
            if not swapped:
                continue
            first, second = swapped[-1]
            # Every job up to the last one that is out of order must have been pushed back.
            pushed_back.update(read.jobs[: read.jobs.index(first) + 1])
            if len(pushed_back) > sum(wait.start_ms < read.end_ms for wait in queue.abandoned):
                text = f"{read.node} shows {first.decode()} before the older {second.decode()}"
                violations.append(Violation("E8", text, (), queue.key))
        taken = {take.jobs[0] for take in queue.takes}
        left = [job for read in queue.finals[:1] for job in read.jobs if job not in taken]
        for take in queue.takes:
            skipped = [job for job in left if is_older(job, take.jobs[0])]
            if skipped and oracle.all_connected(0, take.end_ms):
                text = (
                    f"client {take.client} popped {take.jobs[0].decode()} before the older "
                    f"{skipped[0].decode()}"
                )
                violations.append(Violation("E8", text, (), queue.key))
    return violations
