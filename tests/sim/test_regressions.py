"""Every seed that ever failed, with its description: ``regressions/NAME.toml``.

Keys: ``seed`` and ``profile``, with ``nodes``, ``operations`` and ``faults`` if they are not the defaults;
``broke``, the violated invariants; ``fixed``, "area: title" of the commit that fixed it; ``story``, what
happened. A seed generates a different plan once profiles or workloads change, so its plan is stored too,
possibly shrunk: ``plan`` names the file (``sadik sim shrink SEED --output FILE``).

A plan does not determine the delays, which differ after any change of the code. So ``make test-all`` runs
each plan once more with other delays, which interleave the same clients and faults differently.
"""

from __future__ import annotations

import tomllib
from dataclasses import replace
from pathlib import Path

import pytest

from sadik.sim.checkers import CHECKERS
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.profiles.run_plan import Plan, decode_plan

DIRECTORY = Path(__file__).with_name("regressions")
FILES = sorted(DIRECTORY.glob("*.toml"))
RUNS = [0, pytest.param(1, marks=pytest.mark.deep)]
NEEDED = {"seed", "profile", "broke", "fixed", "story"}
KNOWN = NEEDED | {"plan", "nodes", "operations", "faults"}


def plan_of(path: Path) -> Plan:
    """The plan that failed."""
    entry = tomllib.loads(path.read_text())
    if "plan" in entry:
        return decode_plan((DIRECTORY / entry["plan"]).read_bytes())
    return draw_plan(
        entry["seed"],
        entry["profile"],
        nodes=entry.get("nodes"),
        operations=entry.get("operations", 100),
        faults=entry.get("faults", True),
    )


@pytest.mark.sampled
@pytest.mark.parametrize("number", RUNS)
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_seed_that_once_failed_is_clean(path, number):
    plan = plan_of(path)
    result = run_plan(replace(plan, seed=plan.seed + number))
    assert result.clean, result.violations


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_every_seed_has_a_description(path):
    """A number alone does not help whoever sees the seed fail again."""
    entry = tomllib.loads(path.read_text())
    assert NEEDED <= entry.keys() <= KNOWN
    assert entry["profile"] in PROFILES
    # X is any failure that no checker reports: an exception, or a node that exited on its own.
    assert set(entry["broke"].split()) <= {*CHECKERS, "X", "hash"}
    assert len(entry["story"].split()) > 20
    assert ": " in entry["fixed"]


def test_every_plan_file_belongs_to_a_regression():
    named = {tomllib.loads(path.read_text()).get("plan") for path in FILES} - {None}
    assert named == {path.name for path in DIRECTORY.glob("*.json")}
