"""The workloads of the Python client report a wrong result, a wrong effect and a wrong kind of error."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from sadik.client import ManyFailed
from sadik.errors import InvalidContext, Unavailable
from sadik.sim.campaign.plan import BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads import python_calls, python_examples
from sadik.sim.campaign.workloads.examples import Fixture
from sadik.sim.campaign.workloads.python_examples import PythonExample
from tests.network import in_virtual_time
from tests.sim.campaign.scripted import REFUSED, script_replies, violated, workload_of

FIXTURE = Fixture("SET A old", "GET A", "old")
NOT_APPLIED, MAYBE_APPLIED = Unavailable("no", maybe_applied=False), Unavailable("maybe", maybe_applied=True)


async def violated_laws(monkeypatch, outcome, state, *, repeats=0, setup="OK", properties=None, **example):
    """Run an example that should return 1 and leave ``new``. ``repeats`` counts inner unknown outcomes."""
    script_replies(monkeypatch, lambda node, name, *_: setup if name == "SET" else state)
    workload, statistics = workload_of("python calls", properties=properties), SimpleNamespace(unknown=0)
    workload._python.library = Mock(statistics=lambda: statistics)

    async def method(*_):
        statistics.unknown += repeats
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    await workload.call(workload.auditor, PythonExample(FIXTURE, method, 1, **{"after": "new", **example}))
    await workload.read_again()
    return violated(workload.trial)


@pytest.mark.parametrize(
    ("outcome", "state", "options", "is_wrong"),
    [
        (1, "new", {}, False),
        (2, "new", {}, True),
        (1, "old", {}, True),
        (1, REFUSED, {}, None),
        (1, "old", {"after": None}, False),
        (1, "new", {"after": None}, True),
        (NOT_APPLIED, "old", {}, False),
        (NOT_APPLIED, "new", {}, True),
        (MAYBE_APPLIED, "old", {}, False),
        (MAYBE_APPLIED, "new", {}, False),
        (MAYBE_APPLIED, "half", {}, True),
        (MAYBE_APPLIED, "half", {"is_atomic": False}, False),
        (2, "half", {"is_atomic": False}, True),
        (2, "half", {"is_atomic": False, "repeats": 1}, False),
        (2, "half", {"repeats": 1}, True),
        (2, "half", {"setup": REFUSED}, False),
        (2, "half", {"properties": {"evict": True}}, False),
    ],
)
@in_virtual_time
async def test_the_result_or_error_of_a_call_matches_its_effect(
    monkeypatch, outcome, state, options, is_wrong
):
    expected = {True: {Law.KEPT}, False: set(), None: {Law.NO_TRAP}}[is_wrong]
    assert await violated_laws(monkeypatch, outcome, state, **options) == expected


@pytest.mark.parametrize(
    ("returned", "shown", "is_wrong"),
    [
        ("new", "new", False),
        ("new", "old", True),
        ("old", "new", True),
        ("old", "old", True),
        ("error", "old", False),
        ("new", "error", False),
    ],
)
@in_virtual_time
async def test_another_client_sees_a_changed_property(monkeypatch, returned, shown, is_wrong):
    workload, library, changes, loop = (
        workload_of("python calls"),
        MagicMock(),
        [],
        asyncio.get_running_loop(),
    )

    def document(kind):
        if kind == "error":
            raise NOT_APPLIED
        return changes[0][1] if kind == "new" else {"siblings_max": 1}

    async def set_properties(**properties):
        changes.append((loop.time(), properties))
        return document(returned)

    async def properties():
        return document(shown if loop.time() > changes[0][0] + 1 else "old")

    library.__aenter__.return_value = workload._python.library = library
    library.__aexit__.return_value = False
    library.set_properties, library.properties = set_properties, properties
    monkeypatch.setattr(python_calls, "PythonClient", lambda *_: workload._python)
    script_replies(monkeypatch, lambda *_: REFUSED)
    await workload.finish()
    assert (len(changes), violated(workload.trial)) == (1, {Law.KEPT} if is_wrong else set())


@in_virtual_time
async def test_the_first_final_read_checks_the_states_too(monkeypatch):
    script_replies(monkeypatch, lambda *_: "old")
    workload = workload_of("python calls")
    workload._change_properties = AsyncMock()
    workload.expect("tag", FIXTURE, await workload.set_up(workload.auditor, FIXTURE, "tag"), "new")
    await workload.finish()
    assert violated(workload.trial) == {Law.KEPT}


@in_virtual_time
async def test_a_fixture_is_older_than_the_next_call_on_every_clock(monkeypatch):
    script_replies(monkeypatch, lambda *_: "OK")
    workload = workload_of("python calls", skew_ms=200)
    (setup,) = await workload.set_up(workload.auditor, FIXTURE, "tag")
    assert workload.trial.now_ms() > setup.end_ms + 200


@pytest.mark.parametrize(
    ("reply", "state", "is_wrong"),
    [("OK", "new", False), ("OK", "old", True), (REFUSED, "old", False), (REFUSED, "new", True)],
)
@in_virtual_time
async def test_a_command_has_its_effect_unless_it_is_refused(monkeypatch, reply, state, is_wrong):
    script_replies(monkeypatch, lambda node, name, *_: {"SET": "OK", "GETSET": reply, "GET": state}[name])
    workload = workload_of("commands")
    await workload.run(workload.auditor, Mock(fixture=FIXTURE, commands="GETSET A new", after="new"))
    await workload.finish()
    assert violated(workload.trial) == ({Law.KEPT} if is_wrong else set())


@pytest.mark.parametrize(
    ("failed", "is_expected"),
    [
        ({"a": InvalidContext("damaged")}, True),
        ({"a": NOT_APPLIED}, False),
        ({"a": InvalidContext("damaged"), "b": NOT_APPLIED}, False),
    ],
)
@in_virtual_time
async def test_example_with_a_damaged_context_propagates_other_failures(failed, is_expected):
    client = Mock(put_many=AsyncMock(side_effect=ManyFailed(failed, {})))
    (result,) = await asyncio.gather(
        python_examples._put_one_of_two(client, "a", "b"), return_exceptions=True
    )
    assert isinstance(result, ManyFailed) != is_expected


@pytest.mark.parametrize(("error", "raised"), [(NOT_APPLIED, Unavailable), (KeyError(), KeyError)])
@in_virtual_time
async def test_failed_second_update_has_an_unknown_outcome_and_bugs_propagate(error, raised):
    session = Mock(update=AsyncMock(side_effect=[b"xy", error]))
    with pytest.raises(raised) as caught:
        await python_examples._update_twice(Mock(session=lambda: session), "a", "b")
    assert getattr(caught.value, "maybe_applied", True)


@in_virtual_time
async def test_example_of_a_queue_waits_through_the_empty_pages_of_an_outage():
    async def pages():
        for page in ([], [], [b"x"], [b"y"]):
            yield page

    assert await python_examples._first(pages()) == [b"x"]


def test_example_is_named_after_its_methods():
    assert {"_put", "counter.add"} <= {*map(str, python_examples.PYTHON_EXAMPLES)}


@pytest.mark.deep
def test_a_single_node_gives_the_result_of_each_example(monkeypatch):
    async def call_all(self):
        for example in dict.fromkeys(map(self.examples.index, self.examples)):
            await self.call(self.auditor, self.examples[example])

    monkeypatch.setattr(python_calls.PythonCalls, "prepare", call_all)
    buckets = (
        BucketPlan("calls", ("python calls",), properties={"consistent": True}),
        BucketPlan("counters", ("python counters",)),
    )
    verdict = simulate(TrialPlan(1, 1, buckets, (Episode(()),)))
    assert verdict.violations + verdict.counted == []
    assert verdict.counts["requests refused"] + verdict.counts["requests unknown"] == 0
    assert verdict.counts["checked reads"] > 2 * len(python_examples.PYTHON_EXAMPLES)


@in_virtual_time
async def test_concurrent_calls_open_the_client_once_and_the_workload_closes_it():
    workload = workload_of("python counters")
    python = workload.python_client()
    python.library = AsyncMock()
    await asyncio.gather(*(python.run(python.begin(), AsyncMock()) for _ in range(3)))
    workload.close()
    await asyncio.sleep(0)
    assert (python.library.open.await_count, python.library.close.await_count) == (1, 1)
