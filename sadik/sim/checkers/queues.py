"""E6 to E8: a queue loses no job, hands out no job twice without a fault, and keeps the order of time."""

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
        finals: The reads of the whole queue after healing.
    """

    def __init__(self, oracle: Oracle, key: bytes) -> None:
        self.key = key
        self.all = [one for one in oracle.history.queued if one.key == key and one.outcome != "refused"]
        self.pushes = {one.jobs[0]: one for one in self.all if one.verb == "push"}
        self.takes = [one for one in self.all if one.verb in ("pop", "wait") and one.jobs]
        self.looks = [one for one in self.all if one.verb == "browse" and one.outcome == "done"]
        self.finals = [one for one in self.looks if oracle.is_final(one)]


def _queues(oracle: Oracle) -> Iterator[_QueueHistory]:
    return (_QueueHistory(oracle, key) for key in sorted({one.key for one in oracle.history.queued}))


def no_job_is_lost(oracle: Oracle) -> list[Violation]:
    """E6: each acknowledged job has reached a client, or is in its queue at the end.

    A pop without a reply may have taken one job. No client sees a job that was refused, or never pushed.
    """
    found: list[Violation] = []
    for queue in _queues(oracle):
        for job in sorted({job for one in queue.all for job in one.jobs} - queue.pushes.keys()):
            found.append(
                Violation("E6", f"a client got {job.decode()}, which nobody has pushed", (), queue.key)
            )
        taken = {job for one in queue.takes for job in one.jobs}
        wanted = {job for job, push in queue.pushes.items() if oracle.must_survive(push)} - taken
        unanswered = sum(one.verb in ("pop", "wait") and one.outcome == "unknown" for one in queue.all)
        for look in queue.finals:
            if len(lost := sorted(wanted - set(look.jobs))) > unanswered:
                text = f"{look.node} lacks {b', '.join(lost).decode()}; {unanswered} pops had no answer"
                found.append(Violation("E6", text, (), queue.key))
    return found


def no_job_comes_twice(oracle: Oracle) -> list[Violation]:
    """E7: two clients get one job only if a fault lies between their requests. A popped job is gone."""
    found: list[Violation] = []
    for queue in _queues(oracle):
        for one, other in combinations(queue.takes, 2):
            if one.jobs == other.jobs and oracle.all_connected(one.start_ms, max(one.end_ms, other.end_ms)):
                text = f"clients {one.client} and {other.client} both got {one.jobs[0].decode()}"
                found.append(Violation("E7", text, (), queue.key))
        popped = {one.jobs[0] for one in queue.takes if oracle.must_survive(one)}
        for look in queue.finals:
            if back := sorted(popped.intersection(look.jobs)):
                found.append(Violation("E7", f"{look.node} shows {back[0].decode()} again", (), queue.key))
    return found


def jobs_are_in_the_order_of_time(oracle: Oracle) -> list[Violation]:
    """E8: jobs stand in the order of their pushes, within the clock skew.

    Without faults, no pop skips an older job that stays in the queue.
    """
    found: list[Violation] = []
    for queue in _queues(oracle):

        def is_older(job: bytes, other: bytes, pushes: dict[bytes, QueueRequest] = queue.pushes) -> bool:
            if not {job, other} <= pushes.keys():
                return False
            return until(pushes[job]) + oracle.stamp_skew_ms < pushes[other].start_ms

        for look in queue.looks:
            for first, second in combinations(look.jobs, 2):
                if is_older(second, first):
                    text = f"{look.node} shows {first.decode()} before the older {second.decode()}"
                    found.append(Violation("E8", text, (), queue.key))
                    break
        taken = {one.jobs[0] for one in queue.takes}
        left = [job for look in queue.finals[:1] for job in look.jobs if job not in taken]
        for take in queue.takes:
            passed = [job for job in left if is_older(job, take.jobs[0])]
            if passed and oracle.all_connected(0, take.end_ms):
                text = (
                    f"client {take.client} got {take.jobs[0].decode()} before the older {passed[0].decode()}"
                )
                found.append(Violation("E8", text, (), queue.key))
    return found
