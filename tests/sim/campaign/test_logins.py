"""The workload ``logins`` reports a session that goes back in time, and accepts similar valid histories."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from sadik.client import StaleRead
from sadik.errors import Unavailable
from sadik.sim.campaign.plan import BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.verdict import Law
from tests.network import in_virtual_time
from tests.sim.campaign.scripted import steps_of, violated, workload_of

CACHE = {"properties": {"evict": True}}
ABSENCE = {"periods": "fault_periods absence_cut", "awaits_proofs": True}


async def check_history(history_text, *, periods="", until_ms=math.inf, **options):
    """Return the violated laws. The other session takes the steps in capitals.

    Puts write the tokens 1, 2 and so on, and may name a TTL. ``sibling`` is a put without a new context.
    ``stale`` is a read that raises ``StaleRead``. ``get1`` and ``stale1`` read with ``r=1``.
    """
    workload = workload_of("logins", **options)
    trial = workload.trial
    for name in periods.split():
        getattr(trial, name).spans.append([0, until_ms])
    for name, call, words in steps_of(history_text):
        user, verb = workload._users[name.isupper()], name.lower()

        async def answer(*_, call=call, verb=verb, words=words, **__):
            trial.now_ms = lambda: call.end_ms
            if verb.startswith("stale"):
                raise StaleRead.__new__(StaleRead)
            if not call.done:
                raise Unavailable("has failed", maybe_applied=call.unknown)
            if verb.startswith("get"):
                return SimpleNamespace(values=[f"token{word}".encode() for word in words])
            return None if verb == "sibling" else b"context"

        user.session = Mock(get=answer, put=answer, delete=answer)
        trial.now_ms = lambda call=call: call.start_ms
        workload.rng = Mock(random=lambda verb=verb: float(not verb.endswith("1")))
        if verb == "flush":
            trial.flushes["b"].append(call)
        elif verb in ("put", "sibling", "delete"):
            await workload._write(user, "key", *map(int, words), is_delete=verb == "delete")
        else:
            await workload._read(user, "key")
            assert user.session.forget.called == verb.startswith("stale")
    return violated(trial)


@pytest.mark.parametrize(
    ("history", "law"),
    [
        ("put 0, get 10 1", None),
        ("put 0, get 10", Law.KEPT),
        ("put 0, get? 10", None),
        ("put? 0, get 10, get 20 1", None),
        ("put? 0, get 10 1, get 20", Law.KEPT),
        ("put! 0, get 10 1", Law.HONEST),
        ("sibling 0, get 10", None),
        ("PUT 0, get 10", None),
        ("PUT 0, get 10 1, get 20", Law.KEPT),
        ("put 0 50, get 57 1", None),
        ("put 0 50, get 58 1", Law.ENDS),
        ("put? 0 50, get 900 1", None),
        ("put 0 50, get 40-47", Law.KEPT),
        ("put 0 50, get 40-48", None),
        ("put 0, delete 10, get 20", None),
        ("put 0, delete 10, get 20 1", Law.GONE),
        ("put 0, delete? 10, get 20 1", None),
        ("put 0, put 10, get 20 2", None),
        ("put 0, put 10, get 20 1 2", Law.GONE),
        ("put 0, DELETE 10, get 20 1", None),
        ("put 0, DELETE 10, get 20", None),
        ("put 0, DELETE 10, get 20, get 30 1", Law.GONE),
        ("put 0, DELETE! 10, get 20", Law.KEPT),
        ("put 0, DELETE 24, get 20-25", None),
        ("put 0, DELETE 25, get 20-25", Law.KEPT),
        ("DELETE 0-9, put 10, get 20", None),
        ("DELETE 0-8, put 10, get 20", Law.KEPT),
        ("DELETE? 0, put 10, get 20", None),
        ("put 0, flush 10, get 20", None),
        ("put 0, stale 10", Law.ENDS),
        ("put 0, stale1 10", Law.ENDS),
        ("put? 0, stale 10", None),
        ("put 0, PUT? 5, delete 10, stale 20, get 30 1", None),
    ],
)
@in_virtual_time
async def test_session_never_goes_back_in_time(history, law):
    assert await check_history(history) == {law} - {None}


@pytest.mark.parametrize(
    ("history", "options", "law"),
    [
        ("put 0, get 58 1", {"properties": {"ttl_ms": 50}}, Law.ENDS),
        ("put 0 500, get 58 1", {"properties": {"ttl_ms": 50}}, None),
        ("put 0 50, get 157 1", {"skew_ms": 100}, None),
        ("put 0, get 10", CACHE, None),
        ("put 0, put 10, get 20 2, get 30 1", CACHE, Law.GONE),
        ("put 0, put 10, get 20, get 30 1", CACHE, None),
        ("put 0, delete 10, get 20, get 30 1", {}, Law.GONE),
        ("put 0, stale 10", {"periods": "sloppy"}, None),
        ("put 0, stale 10", {"periods": "fault_periods"}, Law.ENDS),
        ("put 0, stale1 10", {"periods": "fault_periods"}, None),
        ("put 0, get 10", {"periods": "split"}, Law.KEPT),
        ("put 0, get 10", {"awaits_proofs": True}, Law.KEPT),
        ("put 0, get 10", {"periods": "split", "awaits_proofs": True}, None),
        ("put 0, delete 10, get 20 1", {"periods": "split", "awaits_proofs": True}, None),
        ("put 0, get1 10", ABSENCE, None),
        ("put 0, PUT 10, get1 20, get 30 1 2", ABSENCE, None),
        ("put 0, get 10", ABSENCE, Law.KEPT),
        ("put 0, get1 10", {"periods": "fault_periods absence_cut"}, Law.KEPT),
        ("put 0, get1 10", {"periods": "fault_periods", "awaits_proofs": True}, Law.KEPT),
        ("put 0, get1 10", {"awaits_proofs": True}, Law.KEPT),
        ("put 0, delete 10, get1 20 1", ABSENCE, Law.GONE),
        ("put 0, DELETE 10, get 20, get1 30 1", ABSENCE, Law.GONE),
    ],
)
@in_virtual_time
async def test_properties_and_faults_excuse_only_what_they_explain(history, options, law):
    assert await check_history(history, **options) == {law} - {None}


@in_virtual_time
async def test_a_miss_during_a_network_partition_is_no_removal():
    options = {"periods": "split", "until_ms": 26, "awaits_proofs": True}
    assert await check_history("put 0, PUT 10, get 20, get 30 1 2", **options) == set()
    assert await check_history("put 0, delete 10, get 20, get 30 1", **options) == {Law.GONE}


class EmptySession:
    """Records its calls, and has no values."""

    def __init__(self, calls):
        self._calls = calls

    def _record(self, name, key, option=None):
        self._calls.append(SimpleNamespace(session=self, name=name, key=key, option=option, at_s=_now_s()))

    async def get(self, key, r):
        self._record("get", key, r)
        return SimpleNamespace(values=[])

    async def put(self, key, value, ttl_ms):
        self._record("put", key, ttl_ms)

    async def delete(self, key):
        self._record("delete", key)

    def forget(self, key):
        self._record("forget", key)


def _now_s():
    return asyncio.get_running_loop().time()


def recorded(**options):
    workload, calls = workload_of("logins", **options), []
    for user in workload._users:
        user.session = EmptySession(calls)
    return workload, calls


@in_virtual_time
async def test_a_step_mostly_reads_then_changes_a_key_and_always_reads_it_afterwards():
    (workload, calls), steps = recorded(), Counter()
    for _ in range(500):
        calls.clear()
        await workload._step(workload._users[0])
        steps[" ".join(call.name for call in calls)] += 1
    assert all(step.endswith("get") for step in steps)
    assert steps["get put get"] > steps["get delete get"] > steps["get forget get"] > 0
    assert steps["get put get"] > steps["put get"] > 0


@pytest.mark.parametrize(
    ("options", "is_over", "quorums"),
    [
        ({}, False, {None, 1}),
        ({"acts": ["kill"]}, False, {None, 1}),
        ({}, True, {None}),
        ({"acts": ["convert"]}, False, {None}),
        ({"properties": {"consistent": True}}, False, {None}),
    ],
)
@in_virtual_time
async def test_only_a_bucket_that_stays_eventually_consistent_is_read_with_r_1(options, is_over, quorums):
    workload, calls = recorded(**options)
    workload.trial.is_over = is_over
    await workload.read_again()
    assert {call.option for call in calls} == quorums


@in_virtual_time
async def test_in_the_end_both_sessions_read_tokens_whose_records_have_been_removed():
    workload, calls = recorded()
    await workload.finish()
    puts = [call for call in calls if call.name == "put"]
    assert [call.name for call in calls[:6]] == ["get", "put"] * 3
    for put in puts:
        late = [call for call in calls if call.key == put.key and call.at_s > put.at_s + 10]
        assert len({call.session for call in late}) == 2


@pytest.mark.deep
def test_the_sessions_of_a_healthy_cluster_break_no_law():
    verdict = simulate(TrialPlan(1, 3, (BucketPlan("app", ("logins",)),), (Episode(()),), stamina=99))
    assert (verdict.violations, verdict.counts["stale reads"]) == ([], 0)
    assert verdict.counts["interfaces Python"] > verdict.counts["checked reads"] > 50
