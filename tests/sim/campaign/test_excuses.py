"""Workloads excuse a lost update only after a network partition, a flush, or an eviction that the policy
allows."""

from __future__ import annotations

import random

import pytest

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.plan import BucketPlan, TrialPlan
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads import WORKLOADS
from sadik.sim.campaign.workloads.journals import _Journal

VOLATILE = {"evict": True, "eviction": "volatile-lru"}


def workload_of(*names, **properties):
    trial = Trial(TrialPlan(1, 3, (BucketPlan("b", names, properties=properties),), ()), float)
    return WORKLOADS[names[0]](trial, "b", random.Random(1))


def call(start_ms, outcome="done", reply=None, **fields):
    return Call("n1", (), start_ms, start_ms + 5, outcome, reply, **fields)


def violated(workload):
    return [law for law, _ in workload.trial.verdict.violations]


@pytest.mark.parametrize(
    ("names", "properties", "may_lose"),
    [
        (["counters"], {}, False),
        (["counters"], VOLATILE, False),
        (["counters"], VOLATILE | {"ttl_ms": 1000}, True),
        (["counters"], {"evict": True}, True),
        (["counters", "flushes"], {}, True),
        (["locks"], {}, False),
        (["locks"], VOLATILE, True),
    ],
)
def test_bucket_may_excuse_a_lost_key_but_never_a_resurrected_one(names, properties, may_lose):
    workload = workload_of(*names, **properties)
    workload.report(Law.GONE, "back")
    workload.report(Law.KEPT, "lost")
    assert violated(workload) == [Law.GONE] + [Law.KEPT] * (not may_lose)


def test_a_failed_update_does_not_excuse_the_disorder_of_two_acknowledged_ones():
    workload = workload_of("counters")
    workload.report_disorder("twice", call(0, "unknown"), call(10))
    assert violated(workload) == []
    workload.report_disorder("thrice", call(0, "unknown"), call(10), call(20))
    assert violated(workload) == [Law.ORDER]


@pytest.mark.parametrize(
    ("text", "split", "laws"),
    [
        ("done", [], []),
        ("done failed", [], []),
        ("failed", [], [Law.KEPT]),
        ("failed", [[0, 50]], []),
        ("done done", [], [Law.HONEST]),
        ("done abandoned", [], [Law.ORDER]),
    ],
)
def test_a_journal_keeps_its_acknowledged_entries(text, split, laws):
    workload = workload_of("journals")
    workload.trial.split.spans += split
    appends = {
        "failed": call(10, "unknown"),
        "abandoned": call(20, "unknown", is_unread=True),
        "done": call(30),
    }
    workload._check(_Journal("key", False, [call(0)], appends), call(100, reply=text))
    assert violated(workload) == laws


def test_failed_acquire_does_not_replace_a_held_lock():
    workload = workload_of("locks")
    workload._takes |= {"failed": call(0, "unknown"), "held": call(10)}
    workload._reads.append(call(20, reply="failed"))
    workload.check()
    assert violated(workload) == [Law.KEPT]
