"""The workloads ``archive``, ``counters`` and ``tickets`` report wrong replies, and accept right ones."""

from __future__ import annotations

import asyncio
from collections import defaultdict

import pytest

from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads import archive
from sadik.sim.campaign.workloads.collections import SET
from tests.network import in_virtual_time
from tests.sim.campaign.scripted import REFUSED, UNKNOWN, script_replies, violated, workload_of


class Sets:
    """Sets and strings. The commands named ``ignored`` are acknowledged without an effect."""

    def __init__(self, ignored):
        self._ignored, self._sets, self._strings = ignored, defaultdict(set), {}

    def __call__(self, node, name, key, *words):
        now_s = asyncio.get_running_loop().time()
        match "PX" if "PX" in words else name:
            case self._ignored:
                pass
            case "SADD":
                self._sets[key].add(words[0])
            case "SREM":
                self._sets[key].discard(words[0])
            case "DEL":
                self._sets[key].clear()
            case "SET" | "PX":
                self._strings[key] = words[0], now_s + (words[2] / 1000 if words[1:] else 1e9)
            case "SMEMBERS":
                return sorted(self._sets[key])
            case "GET":
                value, until_s = self._strings.get(key, (None, 0))
                return value if now_s < until_s else None
        return 1


@pytest.mark.parametrize(
    ("ignored", "law"),
    [("", None), ("SADD", Law.KEPT), ("SREM", Law.GONE), ("DEL", Law.GONE), ("PX", Law.GONE)],
)
@in_virtual_time
async def test_archive_is_cleaned_up_after_the_first_act_and_removals_persist(monkeypatch, ignored, law):
    monkeypatch.setattr(archive, "KINDS", [SET])
    sent, workload = script_replies(monkeypatch, Sets(ignored)), workload_of("archive")
    await workload.prepare()
    prepared = len(sent)
    await workload._clean_up(workload.auditor)
    assert len(sent) == prepared
    workload.trial.wake_clients()
    for _ in range(6 if ignored == "SADD" else 13):
        await workload._clean_up(workload.auditor)
    await workload.finish()
    workload.check()
    assert violated(workload.trial) == {law} - {None}


async def collect(monkeypatch, taken, kept, *, increment=1, period="", fence_age_ms=1000, **options):
    """Race blind writes of 100 against resets that return ``taken`` and leave ``kept``."""

    def answer(node, name, *_):
        if name == "EXEC":
            return [increment, taken] if increment == 1 else increment
        replies = {"GETSET": taken, "GETDEL": taken, "EVAL": taken, "GET": kept, "INCRBY": increment}
        return replies.get(name.removeprefix("H"), "OK")

    sent, workload = script_replies(monkeypatch, answer), workload_of("counters", **options)
    workload.trial.fence_ms = lambda: workload.trial.now_ms() - fence_age_ms
    for _ in range(40):
        if period:
            # The fault begins while the requests are in flight.
            periods = getattr(workload.trial, period)
            periods.close(workload.trial.now_ms())
            await asyncio.sleep(0.001)
            asyncio.get_running_loop().call_later(0.001, periods.open, workload.trial.now_ms())
        await workload._collect(workload.auditor)
    verdict = workload.trial.verdict
    return [law for law, _ in verdict.violations + verdict.counted], {call.words[0] for call in sent}


@pytest.mark.parametrize(
    ("taken", "kept", "options", "is_wrong"),
    [
        ("101", "0", {}, False),
        ("100", None, {}, False),
        ("1", "100", {}, False),
        ("1", "0", {}, True),
        ("1", UNKNOWN, {}, False),
        ("1", "0", {"increment": REFUSED}, False),
        ("1", "0", {"skew_ms": 400}, True),
        ("1", "0", {"skew_ms": 500}, False),
        ("1", "0", {"fence_age_ms": 100}, True),
        ("1", "0", {"fence_age_ms": 100, "skew_ms": 200}, False),
        ("1", "0", {"period": "fault_periods"}, False),
        ("1", "0", {"period": "sloppy"}, False),
    ],
)
@in_virtual_time
async def test_a_reset_returns_or_keeps_a_blind_write(monkeypatch, taken, kept, options, is_wrong):
    laws, _ = await collect(monkeypatch, taken, kept, **options)
    assert {*laws} == ({Law.ORDER} if is_wrong else set())


@pytest.mark.parametrize("may_evict", [False, True])
@in_virtual_time
async def test_resets_take_each_form_and_set_no_ttl_that_would_allow_an_eviction(monkeypatch, may_evict):
    properties = {"evict": True, "eviction": "volatile-lru"} if may_evict else {}
    _, names = await collect(monkeypatch, "101", "0", properties=properties)
    assert {"GETSET", "GETDEL", "EVAL", "MULTI"} <= names
    assert names & {"PEXPIRE", "HPEXPIRE"} == (set() if may_evict else {"PEXPIRE", "HPEXPIRE"})


@pytest.mark.parametrize(
    ("total", "kept", "is_wrong"),
    [(1, "100", False), (101, "101", False), (1, "1", True), (101, "100", True), (1, UNKNOWN, False)],
)
@in_virtual_time
async def test_one_order_explains_an_increment_and_a_blind_write(monkeypatch, total, kept, is_wrong):
    script_replies(monkeypatch, lambda node, name, *_: kept if name.endswith("GET") else total)
    workload = workload_of("counters")
    await workload._reset(workload.auditor)
    assert violated(workload.trial) == ({Law.ORDER} if is_wrong else set())


@in_virtual_time
async def test_no_tickets_are_drawn_while_the_trial_holds_them(monkeypatch):
    sent, workload = script_replies(monkeypatch, lambda *_: 1), workload_of("tickets")
    trial, drawing = workload.trial, asyncio.gather(*workload.threads())
    trial.holds_tickets = True
    await trial.wait(5)
    assert sent == []
    trial.holds_tickets = False
    await trial.wait(5)
    trial.is_over = True
    await drawing
    assert [*workload._calls.values()] == [sent] != [[]]
