"""The catalogue is complete, a mutant leaves nothing behind, and the fast mutants are caught."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from operator import is_
from pathlib import Path

import pytest

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from tests.mutants.catalogue import MUTANTS, ROWS, WITHOUT, by_name, chosen
from tests.mutants.claims import SCENARIO_TESTS, broken_claims
from tests.mutants.hunt import hunt, run_mutated
from tests.mutants.mutant import Mutant, replaced

ROOT = Path(__file__).resolve().parents[2]
FAST = [mutant for mutant in MUTANTS if mutant.fast]
FAST_SEEDS = 20
CLAIMED = [mutant for mutant in MUTANTS if mutant.claims and not SCENARIO_TESTS.intersection(mutant.claims)]
CAUGHT_BY_SCENARIOS = [mutant for mutant in MUTANTS if SCENARIO_TESTS.intersection(mutant.claims)]
SLOW = (
    "writes reach one of two layouts",
    "hints go to a node that has left",
    "reads ask new replicas before they are whole",
)
"""Their claims take seconds to fail. Every run includes the claims, but only a deep run plants these bugs."""
HUNTED = [mutant for mutant in MUTANTS if mutant.profiles]


def names(mutants: list[Mutant]) -> list[str]:
    return [mutant.name.replace(" ", "-") for mutant in mutants]


# The catalogue.


def test_every_historic_bug_has_a_mutant_or_a_reason() -> None:
    planted = {row for mutant in MUTANTS for row in mutant.rows}
    assert [row for row in ROWS if row not in planted and not WITHOUT.get(row)] == []
    assert planted.isdisjoint(WITHOUT)
    assert set(WITHOUT) <= set(ROWS)


def test_mutants_have_unique_names_a_description_and_a_row() -> None:
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)
    assert all(mutant.description and mutant.rows for mutant in MUTANTS)


def test_mutants_are_chosen_by_name_or_row() -> None:
    assert chosen([]) == list(MUTANTS)
    assert [mutant.name for mutant in chosen(["Z16", "plain version vectors"])] == [
        "plain version vectors",
        "a corrupt hint is tried for ever",
        "a corrupt hint goes without an account",
    ]
    with pytest.raises(KeyError, match="Z99"):
        chosen(["Z1", "Z99"])


# Planting.


def shipped() -> dict[str, Mapping[str, object]]:
    """The live namespaces of the package's modules and of their classes."""
    found: dict[str, Mapping[str, object]] = {}
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] == "sadik":
            found[module_name] = vars(module)
            for name, value in vars(module).items():
                if isinstance(value, type) and value.__module__ == module_name:
                    found[f"{module_name}.{name}"] = vars(value)
    return found


@pytest.mark.parametrize("mutant", MUTANTS, ids=names(list(MUTANTS)))
def test_a_mutant_changes_the_shipped_code_and_leaves_nothing_behind(mutant: Mutant) -> None:
    namespaces = [(name, live, {**live}) for name, live in shipped().items()]

    def changed() -> list[str]:
        return [
            name
            for name, live, before in namespaces
            if len(live) != len(before)
            or not all(map(is_, map(live.get, before), before.values(), strict=False))
        ]

    with mutant.planted():
        assert changed()
    assert changed() == []


@pytest.mark.torture
@pytest.mark.parametrize("mutant", HUNTED, ids=names(HUNTED))
def test_mutant_matches_the_signatures_of_the_code_that_it_patches(mutant: Mutant) -> None:
    """A mutant that a code change has made stale fails in every run, with an error of its own."""
    result = run_mutated(mutant, 0, mutant.profiles[0])
    errors = ("TypeError", "AttributeError", "NameError")
    assert [
        violation.text for violation in result.violations if any(error in violation.text for error in errors)
    ] == []


def test_patch_is_undone_when_its_block_raises() -> None:
    class Owner:
        name = "before"

    def fail() -> None:
        with replaced(Owner, "name", "after"):
            assert Owner.name == "after"
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    assert Owner.name == "before"


def test_a_run_is_the_same_before_and_after_a_mutant() -> None:
    plan = draw_plan(3, "siblings")
    before = run_plan(plan).hash
    mutant = by_name("the last writer wins")
    with mutant.planted():
        assert run_plan(plan).hash != before
    assert run_plan(plan).hash == before


# Hunting.


@pytest.mark.sampled
@pytest.mark.parametrize("mutant", FAST, ids=names(FAST))
def test_fast_mutant_is_caught_within_a_few_seeds(mutant: Mutant) -> None:
    found = hunt(mutant, FAST_SEEDS)
    assert not found.false_alarms
    assert found.caught, f"not within {FAST_SEEDS} seeds of {', '.join(mutant.profiles)}"


@pytest.mark.sampled
@pytest.mark.parametrize(
    "mutant",
    [pytest.param(mutant, marks=[pytest.mark.deep] if mutant.name in SLOW else []) for mutant in CLAIMED],
    ids=names(CLAIMED),
)
def test_claims_on_one_cluster_do_not_hold_with_a_mutant(mutant: Mutant) -> None:
    assert broken_claims(mutant) == mutant.claims


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("mutant", CAUGHT_BY_SCENARIOS, ids=names(CAUGHT_BY_SCENARIOS))
def test_random_scenarios_of_a_quick_run_catch_a_mutant(mutant: Mutant) -> None:
    assert broken_claims(mutant) == mutant.claims


def test_a_seed_that_fails_without_the_mutant_catches_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    mutant = by_name("the last writer wins")
    monkeypatch.setattr("tests.mutants.hunt.run_plan", lambda plan: run_with(mutant, plan))
    found = hunt(mutant, 1)
    assert not found.caught
    assert [(alarm.profile, alarm.seed, alarm.violation.invariant) for alarm in found.false_alarms] == [
        ("siblings", 0, "D2")
    ]


def run_with(mutant: Mutant, plan: object) -> object:
    with mutant.planted():
        return run_plan(plan)  # type: ignore[arg-type]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("word", "jobs", "code"), [("contexts are ignored", 1, 0), ("contexts are ignored", 2, 0), ("Z12", 1, 2)]
)
def test_command_prints_a_table_or_rejects_an_unknown_mutant(word: str, jobs: int, code: int) -> None:
    command = [sys.executable, "-m", "tests.mutants", "--mutant", word, "--seeds-max", "5", f"--jobs={jobs}"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == code, done.stderr
    assert ("1 of 1 mutant caught" in done.stdout) is (code == 0)
    assert ("there is no mutant 'Z12'" in done.stderr) is (code == 2)
