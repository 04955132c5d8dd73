"""The queue checkers accept valid histories and describe each invalid one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.sim.checkers import Oracle
from sadik.sim.checkers.queues import jobs_are_in_the_order_of_time, no_job_comes_twice, no_job_is_lost
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.clients.replies import TIMED_OUT
from sadik.sim.history import Fault, History, Phase, Setup

FINAL_MS = 1000
SPLIT = Fault("split", 15, 60, ("n1",), ("n2",))


def request(at_ms, verb, *jobs, outcome="done"):
    """A request that took a millisecond, or had no answer."""
    end_ms = -1 if outcome == "unknown" else at_ms + 1
    return QueueRequest(0, "n1", at_ms, b"tq0", verb, jobs, end_ms, outcome)


def final_browse(*jobs):
    return request(FINAL_MS, "browse", *jobs)


def violations(checker, *requests, faults=(), skew_ms=0):
    history = History(Setup(skew_ms=skew_ms), queued=list(requests), faults=list(faults))
    history.phases.append(Phase("final", FINAL_MS))
    return [violation.text for violation in checker(Oracle(history))]


PUSHES = (request(1, "push", b"a"), request(10, "push", b"b"))


@pytest.mark.parametrize(
    ("requests", "texts"),
    [
        ((final_browse(b"a", b"b"),), []),
        ((request(20, "wait", b"a"), final_browse(b"b")), []),
        ((final_browse(b"b"),), ["n1 is missing a; 0 pops had no reply"]),
        ((request(20, "pop", outcome="unknown"), final_browse(b"b")), []),
        (
            (request(20, "pop", outcome="unknown"), final_browse()),
            ["n1 is missing a, b; 1 pops had no reply"],
        ),
        ((request(20, "push", b"c", outcome="unknown"), final_browse(b"a", b"b")), []),
        (
            (request(20, "push", b"c", outcome="refused"), final_browse(b"a", b"b", b"c")),
            ["a client popped c, which was never pushed"],
        ),
    ],
)
def test_job_is_delivered_or_stays_queued(requests, texts):
    assert violations(no_job_is_lost, *PUSHES, *requests) == texts


def test_job_is_delivered_twice_only_across_a_fault():
    twice = (*PUSHES, request(20, "pop", b"a"), request(30, "wait", b"a"), final_browse(b"b"))
    assert violations(no_job_comes_twice, *twice) == ["clients 0 and 0 both popped a"]
    assert violations(no_job_comes_twice, *twice, faults=[SPLIT]) == []


def test_popped_job_never_reappears():
    reappearing = (*PUSHES, request(20, "pop", b"a"), final_browse(b"a", b"b"))
    assert violations(no_job_comes_twice, *reappearing, faults=[SPLIT]) == ["n1 shows a again"]


def test_jobs_are_in_push_order_within_the_clock_skew():
    swapped = (*PUSHES, final_browse(b"b", b"a"))
    assert violations(jobs_are_in_the_order_of_time, *PUSHES, final_browse(b"a", b"b")) == []
    assert violations(jobs_are_in_the_order_of_time, *swapped) == ["n1 shows b before the older a"]
    assert violations(jobs_are_in_the_order_of_time, *swapped, skew_ms=50) == []


def abandoned(at_ms, verb="wait"):
    return replace(request(at_ms, verb, outcome="unknown"), reason=TIMED_OUT.reason)


@pytest.mark.parametrize(
    ("requests", "is_valid"),
    [
        ((abandoned(30), abandoned(31), final_browse(b"b", b"a", b"c")), True),
        ((abandoned(30), final_browse(b"c", b"a", b"b")), True),
        ((abandoned(30), final_browse(b"b", b"c", b"a")), True),
        ((abandoned(30), request(40, "browse", b"b", b"a"), final_browse(b"b", b"a")), True),
        ((abandoned(30), final_browse(b"c", b"b", b"a")), False),
        ((abandoned(30), request(40, "browse", b"b", b"a"), final_browse(b"c", b"b")), False),
        ((abandoned(30, "pop"), final_browse(b"b", b"a", b"c")), False),
        ((request(30, "wait", outcome="unknown"), final_browse(b"b", b"a")), False),
        ((request(30, "browse", b"b", b"a", b"c"), abandoned(40)), False),
    ],
)
def test_each_abandoned_blocking_pop_may_move_one_job(requests, is_valid):
    history = (*PUSHES, request(20, "push", b"c"), *requests)
    assert len(violations(jobs_are_in_the_order_of_time, *history, faults=[SPLIT])) == (0 if is_valid else 1)


def test_pop_skips_a_job_only_after_a_fault():
    skipping = (*PUSHES, request(20, "pop", b"b"), final_browse(b"a"))
    assert violations(jobs_are_in_the_order_of_time, *skipping) == ["client 0 popped b before the older a"]
    assert violations(jobs_are_in_the_order_of_time, *skipping, faults=[SPLIT]) == []
