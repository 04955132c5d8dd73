"""Planted bugs break the consistency models of ``sadik check history`` that they should, and no others.

Each bug runs in a scenario in which the shipped code satisfies all models. Three nodes have strict quorums,
and each key has one writer. A bug that violates no model, such as a lost sibling, is left to the simulator's
own checkers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import cache
from pathlib import Path

import pytest
from click.testing import CliRunner

from sadik.sim.history import History
from sadik.sim.latency import Constant
from sadik.sim.nodes.cluster import formed_disks
from sadik.sim.scenarios.scenario import parse
from sadik.sim.scenarios.stage import play
from sadik.sim.testbed import Testbed, measure, recording, steady
from sadik.study.histories.accesses import of_run, read_run
from sadik.study.histories.scenarios import scenario_of
from sadik.study.histories.verdicts import judge
from sadik.study.timeline import data_of
from tests.mutants.__main__ import mutants
from tests.mutants.catalogue import by_name

Scenario = Callable[[Testbed], Awaitable[None]]
STALE = {"regular register", "linearizable"}


async def a_writer_is_cut_off(bed: Testbed) -> None:
    """The messages from the writer's node are held back. Another client reads during the cut."""
    first, *others = bed.nodes
    bed.cut_one_way([first], others)
    await bed.client(node=0).set(b"key")
    await bed.client(node=1).get(b"key")


async def a_reader_is_cut_off(bed: Testbed) -> None:
    *others, last = bed.nodes
    bed.cut_one_way(others, [last])
    await bed.client(node=0).set(b"key")
    await bed.client(node=2).get(b"key")


async def quorums_are_raised(bed: Testbed) -> None:
    await bed.set_properties(r=1, w=1)
    await bed.client(node=0).set(b"other")
    await bed.set_properties(r=2, w=2)
    await a_writer_is_cut_off(bed)


async def a_write_times_out(bed: Testbed) -> None:
    """The write reaches all replicas, and their answers do not come back."""
    first, *others = bed.nodes
    bed.cut_one_way(others, [first])
    await bed.client(node=0).set(b"key")
    await bed.client(node=1).get(b"key")


async def the_power_fails_after_two_writes(bed: Testbed) -> None:
    client = bed.client(node=0)
    for _ in range(2):
        await client.set(b"key")
    await bed.lose_power()
    await bed.sleep(1)
    await client.get(b"key")


async def the_power_fails_between_two_reads(bed: Testbed) -> None:
    reader = bed.client(node=1)
    await bed.client(node=0).set(b"key")
    await bed.sleep(5)
    await reader.get(b"key")
    await bed.lose_power()
    await reader.get(b"key")


CASES: list[tuple[str, Scenario, set[str]]] = [
    ("a write is acknowledged too early", a_writer_is_cut_off, STALE),
    ("one node counts as two", a_writer_is_cut_off, STALE),
    ("a read is answered too early", a_reader_is_cut_off, STALE),
    ("properties are looked up once", quorums_are_raised, STALE),
    ("a timeout is called a failure", a_write_times_out, {"written values", "linearizable"}),
    (
        "acknowledged before the sync",
        the_power_fails_after_two_writes,
        {*STALE, "read your writes", "causal", "at most 1 version behind", "at most 100 ms behind"},
    ),
    (
        "the interval never comes",
        the_power_fails_between_two_reads,
        {*STALE, "monotonic reads", "causal", "at most 100 ms behind"},
    ),
]


@cache
def run_of(scenario: Scenario, bug: str = "") -> History:
    shape = steady(nodes=3, sync="interval" if scenario is the_power_fails_between_two_reads else "always")
    # A cluster is formed once, and the shipped code must do that.
    formed_disks(shape)
    with by_name(bug).planted() if bug else nullcontext(), recording() as runs:
        measure(scenario, shape, link=Constant(1), sync=Constant(2))
    return runs[0]


def broken(run: History) -> set[str]:
    return {verdict.model for verdict in judge(of_run(run)) if verdict.broken}


@pytest.mark.parametrize(
    ("bug", "scenario", "models"), CASES, ids=[bug.replace(" ", "-") for bug, *_ in CASES]
)
def test_a_bug_breaks_its_models_and_no_others(bug: str, scenario: Scenario, models: set[str]) -> None:
    assert broken(run_of(scenario)) == set()
    assert broken(run_of(scenario, bug)) == models


@pytest.mark.parametrize(("bug", "scenario"), [CASES[0][:2], CASES[2][:2]], ids=["write", "read"])
def test_the_scenario_of_a_bug_replays_only_with_the_bug(bug: str, scenario: Scenario) -> None:
    run = run_of(scenario, bug)
    (verdict,) = [judged for judged in judge(of_run(run)) if judged.model == "regular register"]
    assert scenario_of(run, verdict) is None
    with by_name(bug).planted():
        replay = parse(scenario_of(run, verdict) or "")
        assert replay.difference(play(replay)) == ""
    assert "error: " in replay.difference(play(replay))


def test_a_scenario_is_recorded_with_a_bug_and_its_page_labels_the_stale_read(tmp_path: Path) -> None:
    path = Path(__file__).resolve().parents[2] / "docs/scenarios/cut-off-site.txt"
    words = ["--scenario", str(path), "--record", str(tmp_path / "run"), "--mutant"]

    def played(bug: str) -> tuple[int, str]:
        result = CliRunner().invoke(mutants, [*words, bug])
        return result.exit_code, result.output + data_of(read_run((tmp_path / "run").read_text()))["summary"]

    code, output = played("a read is answered too early")
    assert code == 0
    assert "+       2.0  bob: milk" in output
    assert output.endswith(
        'The bug "a read is answered too early" was injected. The page labels 1 stale read.'
    )
    code, output = played("expiry is not looked at")
    assert (code, "goes the same way" in output, "stale" in output) == (1, True, False)
    code, output = played("Z16")
    assert (code, "--scenario needs one --mutant" in output) == (2, True)


def test_the_list_describes_planted_and_unplanted_bugs() -> None:
    bug, listed = by_name("a read is answered too early"), CliRunner().invoke(mutants, ["--list"]).output
    assert f"{bug.name}\n  {bug.description}\n  Noticed by: {bug.caught_by[0]}" in listed
    assert "Z6: not planted" in listed
