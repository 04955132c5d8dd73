"""Histories of queues: the right ones pass, and each wrong one is named."""

from __future__ import annotations

import pytest

from sadik.sim.checkers import Oracle
from sadik.sim.checkers.queues import jobs_are_in_the_order_of_time, no_job_comes_twice, no_job_is_lost
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.history import Fault, History, Phase, Setup

FINAL_MS = 1000
SPLIT = Fault("split", 15, 60, ("n1",), ("n2",))


def request(at_ms, verb, *jobs, outcome="done"):
    """A request that took a millisecond, or had no answer."""
    end_ms = -1 if outcome == "unknown" else at_ms + 1
    return QueueRequest(0, "n1", at_ms, b"tq0", verb, jobs, end_ms, outcome)


def left(*jobs):
    return request(FINAL_MS, "browse", *jobs)


def judged(checker, *requests, faults=(), skew_ms=0):
    history = History(Setup(skew_ms=skew_ms), queued=list(requests), faults=list(faults))
    history.phases.append(Phase("final", FINAL_MS))
    return [one.text for one in checker(Oracle(history))]


PUSHES = (request(1, "push", b"a"), request(10, "push", b"b"))


@pytest.mark.parametrize(
    ("requests", "texts"),
    [
        ((left(b"a", b"b"),), []),
        ((request(20, "wait", b"a"), left(b"b")), []),
        ((left(b"b"),), ["n1 is missing a; 0 pops had no reply"]),
        ((request(20, "pop", outcome="unknown"), left(b"b")), []),
        ((request(20, "pop", outcome="unknown"), left()), ["n1 is missing a, b; 1 pops had no reply"]),
        ((request(20, "push", b"c", outcome="unknown"), left(b"a", b"b")), []),
        (
            (request(20, "push", b"c", outcome="refused"), left(b"a", b"b", b"c")),
            ["a client popped c, which was never pushed"],
        ),
    ],
)
def test_a_job_reaches_a_client_or_stays(requests, texts):
    assert judged(no_job_is_lost, *PUSHES, *requests) == texts


def test_a_job_comes_twice_only_across_a_fault():
    twice = (*PUSHES, request(20, "pop", b"a"), request(30, "wait", b"a"), left(b"b"))
    assert judged(no_job_comes_twice, *twice) == ["clients 0 and 0 both popped a"]
    assert judged(no_job_comes_twice, *twice, faults=[SPLIT]) == []


def test_a_popped_job_stays_away():
    back = (*PUSHES, request(20, "pop", b"a"), left(b"a", b"b"))
    assert judged(no_job_comes_twice, *back, faults=[SPLIT]) == ["n1 shows a again"]


def test_jobs_stand_in_the_order_of_time_as_far_as_clocks_agree():
    swapped = (*PUSHES, left(b"b", b"a"))
    assert judged(jobs_are_in_the_order_of_time, *PUSHES, left(b"a", b"b")) == []
    assert judged(jobs_are_in_the_order_of_time, *swapped) == ["n1 shows b before the older a"]
    assert judged(jobs_are_in_the_order_of_time, *swapped, skew_ms=50) == []


def test_a_pop_passes_over_a_job_only_after_a_fault():
    passed = (*PUSHES, request(20, "pop", b"b"), left(b"a"))
    assert judged(jobs_are_in_the_order_of_time, *passed) == ["client 0 popped b before the older a"]
    assert judged(jobs_are_in_the_order_of_time, *passed, faults=[SPLIT]) == []
