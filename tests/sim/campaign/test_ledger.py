"""The ledger finds each violation of laws 1 to 3 in a short history, and none in a similar valid history."""

from __future__ import annotations

import pytest

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.plan import BucketPlan, TrialPlan
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law

TTL_MS = 1000


def check_history(
    steps: str, *, skew_ms=0, sloppy=(), split=(), fault_periods=(), properties=None, may_evict=False, add=""
):
    """The violated and the counted laws. A step is ``VERB START[-END] [VALUES]``.

    A verb that ends in ``?`` has an unknown outcome, and one that ends in ``!`` was refused. With ``~``
    the client abandoned it at a paused node, and with ``+`` it was done after an attempt that timed out.
    ``add`` is the command that adds values.
    """
    trial = Trial(
        TrialPlan(1, 3, (BucketPlan("b", (), properties=properties or {}),), (), skew_ms=skew_ms), float
    )
    trial.sloppy.spans += map(list, sloppy)
    trial.split.spans += map(list, split)
    trial.fault_periods.spans += map(list, fault_periods)
    ledger = Ledger(trial, "b", "key", ttl_ms=TTL_MS, may_evict=may_evict)
    for verb, times, *values in map(str.split, steps.split(",")):
        start, _, end = times.partition("-")
        outcome = {"?": "unknown", "~": "unknown", "!": "refused"}.get(verb[-1], "done")
        words = (add if add and verb == "added" else verb,)
        call = Call("n1", words, int(start), int(end or int(start) + 5), outcome)
        call.reply = 0
        call.is_unread, call.has_stray_attempt = verb[-1] == "~", verb[-1] == "+"
        if verb == "flush":
            trial.flushes["b"].append(call)
        elif verb == "read":
            ledger.read(call, values)
        else:
            getattr(ledger, verb.rstrip("?!~+"))(call, *values)
    ledger.check()
    return [{law for law, _ in findings} for findings in (trial.verdict.violations, trial.verdict.counted)]


@pytest.mark.parametrize(
    ("history", "law"),
    [
        ("added 0 a, read 10", Law.KEPT),
        ("added 0-20 a, read 10", None),
        ("added? 0 a, read 10, read 20 a", None),
        ("added! 0 a, read 10 a", Law.HONEST),
        ("read 10 a", Law.HONEST),
        ("deleted 0, added 10 a, read 20", Law.KEPT),
        ("deleted 0-12, added 10 a, read 20", None),
        ("deleted? 0, added 10 a, read 20", None),
        ("deleted~ 0, added 10 a, read 20", Law.KEPT),
        ("deleted+ 0, added 10 a, read 20", None),
        ("added 0 a, deleted+ 10, read 20 a", Law.GONE),
        ("added~ 0 a, deleted 10, read 20 a", Law.GONE),
        ("added+ 0 a, deleted 10, read 20, read 30 a", None),
        ("added+ 0 a, read 10", Law.KEPT),
        ("added 0 a, flush 10, added 20 b, read 30 b", None),
        ("added 0 a, flush 10, added 20 b, read 30 a", {Law.GONE, Law.KEPT}),
        ("added 0 a, deleted! 10, read 20", Law.KEPT),
        ("added 0 a b, removed 10 a, read 20", Law.KEPT),
        ("added 0 a b, removed 10 a, read 20 b", None),
        ("added 0 a1 b1, removed_range 10 a, read 20", Law.KEPT),
        ("added 0 a1 b1, removed_range 10 a, read 20 a1 b1", Law.GONE),
        ("added 0 a, deleted 10, read 20 a", Law.GONE),
        ("added 0 a, deleted? 10, read 20, read 30 a", None),
        ("added 0-12 a, deleted 10, read 20 a", None),
        ("added 0-12 a, deleted 10, read 20, read 30 a", Law.GONE),
        ("replaced 0 a, replaced 10 b, read 20 a", {Law.GONE, Law.KEPT}),
        ("added 0 a, renewed 10, read 900", Law.KEPT),
        ("added 0 a, renewed 10, read 1100", None),
        ("added 0 a, renewed 10, read 1100 a", Law.ENDS),
        ("added 0 a, renewed 10, renewed 800, read 1700", Law.KEPT),
        ("added 0 a, renewed 10, renewed? 800, read 1100, read 1200 a", None),
        ("added 0 a, renewed 10, renewed~ 800, read 1100", None),
        ("added 0 a, renewed 10, renewed? 800, read 2100 a", Law.ENDS),
        ("added 0 a, renewed 10, added 1100 b, read 2500 b", None),
        ("added 0 a, renewed 10, added 1100 b, read 2500", Law.KEPT),
        ("added 0 a, renewed 10, added 1100 b, renewed 1110, read 1200 a b", Law.ENDS),
    ],
)
def test_short_histories(history, law):
    assert check_history(history) == [law if isinstance(law, set) else {law} - {None}, set()]


def test_times_count_only_beyond_the_clock_skew():
    assert check_history("deleted 0, added 100 a, read 200", skew_ms=200) == [set(), set()]
    assert check_history("deleted 0, added 300 a, read 400", skew_ms=200) == [{Law.KEPT}, set()]
    assert check_history("added 0 a, renewed 10, read 900, read 1100 a", skew_ms=200) == [set(), set()]
    # A delete reads first, so it needs no clock.
    assert check_history("added 0 a, deleted 10, read 20 a", skew_ms=200) == [{Law.GONE}, set()]


def test_sloppy_quorum_excuses_only_requests_during_its_period():
    assert check_history("added 0 a, read 10, read 100 a", sloppy=[(0, 50)]) == [set(), {Law.ORDER}]
    assert check_history("added 0 a, read 10, read 100", sloppy=[(0, 50)]) == [{Law.KEPT}, {Law.ORDER}]
    strong = {"consistent": True}
    assert check_history("added 0 a, read 10", sloppy=[(0, 50)], properties=strong) == [{Law.KEPT}, set()]


def test_renewal_during_a_partition_is_lost_only_if_the_expired_key_is_rewritten():
    renewed = "added 0 a, renewed 10, renewed 800, renewed 1600, renewed 2400"
    assert check_history(f"{renewed}, added 1200 b, read 2500 b", split=[(500, 2000)]) == [set(), set()]
    assert check_history(f"{renewed}, added 1200 b, read 2500 b", split=[(900, 1500)]) == [{Law.KEPT}, set()]
    assert check_history(f"{renewed}, added 900 b, read 2500 b", split=[(500, 2000)]) == [{Law.KEPT}, set()]
    assert check_history(f"{renewed}, read 2500", split=[(500, 2000)]) == [{Law.KEPT}, set()]


@pytest.mark.parametrize(
    ("add", "split", "seen", "violations"),
    [
        ("INCRBY", (500, 2000), "v1", set()),
        ("INCRBY", (500, 2000), "v0", {Law.KEPT}),
        ("INCRBY", (500, 700), "v1", {Law.KEPT}),
        ("INCRBY", (700, 2000), "v1", {Law.KEPT}),
        ("HSET", (500, 2000), "v1", {Law.KEPT}),
    ],
)
def test_a_cut_off_fallback_renews_only_its_own_increments(add, split, seen, violations):
    history = "added 0 v0, renewed 10, added 600 v1, renewed 800, renewed 1600, renewed 2400, read 2500"
    assert check_history(f"{history} {seen}", add=add, split=[split])[0] == violations


def test_a_failed_delete_cannot_remove_what_was_written_after_the_recovery():
    history = "deleted? 0, added 60000 a, read 61000"
    assert check_history(history, fault_periods=[(0, 59000)]) == [set(), set()]
    assert check_history(history, fault_periods=[(0, 1000), (50000, 70000)]) == [{Law.KEPT}, set()]


def test_a_cache_may_lose_a_value_but_may_not_bring_one_back():
    assert check_history("added 0 a, read 10", may_evict=True) == [set(), set()]
    assert check_history("added 0 a, deleted 10, read 20 a", may_evict=True) == [{Law.GONE}, set()]


@pytest.mark.parametrize(
    ("total", "split", "is_violation"),
    [(3, [0, 45], False), (2, [0, 45], True), (3, [0, 30], True), (3, [30, 45], True)],
)
def test_a_delete_may_remove_only_an_increment_that_a_partition_made_concurrent(total, split, is_violation):
    trial = Trial(TrialPlan(1, 3, (BucketPlan("b", ()),), ()), float)
    trial.split.spans.append(split)
    ledger = Ledger(trial, "b", "key")
    ledger.added(Call("n1", ("INCRBY", "key", 1), 0, 5, "done", 1), "v0")
    ledger.deleted(Call("n2", ("DEL", "key"), 20, 25, "done", 1))
    ledger.added(Call("n1", ("INCRBY", "key", 2), 40, 45, "done", total), "v1")
    ledger.read(Call("n1", ("GET", "key"), 60, 65, "done"), [])
    ledger.check()
    assert [law for law, _ in trial.verdict.violations] == [Law.KEPT] * is_violation
