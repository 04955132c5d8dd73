"""The campaign calls each public method of the Python client, or the method is listed with a reason."""

from __future__ import annotations

import inspect
import re
import sys

import pytest

import sadik.client
from sadik.client.waiting import Waiting
from sadik.sim.campaign.drawing import draw_trial
from sadik.sim.campaign.plan import BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.workloads.python_calls import PythonCalls

NOT_CALLED = {
    "A blocking client needs a thread with a real event loop, which no seed can schedule. These wrappers "
    "only pass their arguments to an asynchronous method": (
        "SyncClient.open SyncClient.close SyncClient.__enter__ SyncClient.__exit__ SyncClient.session "
        "SyncClient.statistics SyncSession.forget SyncSession.counter SyncSession.set SyncSession.map "
        "SyncSession.sorted_set SyncSession.list SyncSession.queue SyncHandle.key SyncCollection.__len__ "
        "SyncCollection.__contains__ SyncSet.__iter__ SyncMap.__getitem__ SyncMap.__setitem__ "
        "SyncMap.__delitem__ SyncMap.__iter__ SyncMap.items SyncQueue.__iter__ "
        "SyncSession.get SyncSession.put"
    ),
    "It needs such a thread, too. It runs the rounds of Session.update": "SyncSession.update",
}
PROTOCOL = re.compile(r"__(a?enter|a?exit|a?iter|len|contains|(get|set|del)item)__")


def public_methods():
    """Map the names of methods and properties to their classes.

    A blocking method that ``waits`` has generated runs the asynchronous one, so it is not listed again.
    """
    classes = {base for name in sadik.client.__all__ for base in getattr(sadik.client, name).__mro__}
    return {
        f"{owner.__name__}.{name}": owner
        for owner in classes
        if owner.__module__.startswith("sadik.client")
        for name, member in vars(owner).items()
        if not name.startswith("_") or PROTOCOL.fullmatch(name)
        if isinstance(member, property) or inspect.isroutine(member)
        if not (issubclass(owner, Waiting) and hasattr(member, "__wrapped__"))
    }


def recording(member, name, called):
    if isinstance(member, property):
        return property(recording(member.fget, name, called))

    def record(*arguments, **options):
        # A call from inside the client does not count, because no checker sees its result.
        if sys._getframe(1).f_globals["__name__"].startswith("sadik.sim.campaign"):
            called.add(name)
        return member(*arguments, **options)

    return record


def test_seeds_draw_the_workloads_of_the_client():
    drawn = {
        name for seed in range(1, 31) for bucket in draw_trial(seed).buckets for name in bucket.workloads
    }
    assert {"logins", "python calls"} <= drawn


@pytest.mark.deep
def test_a_checked_trial_calls_each_public_method_or_it_has_a_reason(monkeypatch):
    methods, called = public_methods(), set()
    for name, owner in methods.items():
        attribute = name.partition(".")[2]
        monkeypatch.setattr(owner, attribute, recording(vars(owner)[attribute], name, called))

    async def call_all(self):
        for example in self.examples:
            await self.call(self.auditor, example)

    monkeypatch.setattr(PythonCalls, "prepare", call_all)
    buckets = (
        BucketPlan("eventual", ("python calls",)),
        BucketPlan("strong", ("python calls",), properties={"consistent": True}),
        BucketPlan("logins", ("logins",)),
    )
    verdict = simulate(TrialPlan(1, 3, buckets, (Episode(()),) * 3, stamina=100))
    assert verdict.violations + verdict.counted == []
    assert verdict.counts["requests refused"] + verdict.counts["requests unknown"] == 0
    assert sorted(methods.keys() - called) == sorted(" ".join(NOT_CALLED.values()).split())
