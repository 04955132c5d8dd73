"""Each exercise shows its answer after ``make run`` alone: no test packages, and no activated environment."""

from __future__ import annotations

import os
import re
import runpy
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from sadik.study import Options

ROOT = Path(__file__).resolve().parent.parent
EXERCISES = re.findall(r"^```sh\n(.*?)^```$", (ROOT / "docs/study/exercises.md").read_text(), re.M | re.S)
ANSWERS = [
    r"alice: OK\nhints\s+D keeps 1 hint for B\s+E keeps 1 hint for C"
    r".*PW 2\n[^\n]*UNAVAILABLE.*kill A.*bob: milk",
    r"carol: \[A:2 B:1\] milk, bread \| milk, eggs.*lww=True +lost +0\.[45]",
    r"\(deleted\) \(A:2\) \| milk, bread \(B:1\).*carol: \[A:2 B:1\] milk, bread.*bob: nil",
    r"\(unknown\).*B > C  SETS cart \[A:2\] bread \(read repair\).*bob: bread",
    r"(?=.*\n-[^\n]*bob: error: UNAVAILABLE).*\n\+[^\n]*bob: milk",
    r"default +30 +0\s+yours +30 +30",
    r"UnionCart, seed 1: removed items are back.*(\nCart, seed \d: correct){3}",
    r"was still working.*only_faults=\['pause\d+'\].*was still working.*only_faults=\['clock\d+'\]",
]
"""For each exercise, a pattern for the output that its answer refers to."""


def installed_with(name: str, *extras: str) -> set[str]:
    """The names of a distribution and of all its dependencies."""
    names = {canonicalize_name(name)}
    for needed in map(Requirement, metadata.requires(name) or ()):
        if not needed.marker or any(needed.marker.evaluate({"extra": extra}) for extra in ("", *extras)):
            names |= installed_with(needed.name, *needed.extras)
    return names


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory like a clone, whose ``site`` hides every package that ``make run`` does not install."""
    directory = tmp_path_factory.mktemp("clone")
    for name, target in {".venv": sys.prefix, "docs": ROOT / "docs", "tests": ROOT / "tests"}.items():
        (directory / name).symlink_to(target)
    installed = installed_with("sadik", "lmdb", "lua")
    hidden = [
        module
        for module, distributions in metadata.packages_distributions().items()
        if installed.isdisjoint(map(canonicalize_name, distributions)) and module != "tests"
    ]
    assert {"pytest", "hypothesis"} <= set(hidden)
    (directory / "site").mkdir()
    (directory / "site/sitecustomize.py").write_text(f"import sys\nsys.modules |= dict.fromkeys({hidden})\n")
    return directory


@pytest.mark.deep
@pytest.mark.parametrize(
    ("commands", "answer"), list(zip(EXERCISES, ANSWERS, strict=True)), ids=range(1, len(ANSWERS) + 1)
)
def test_exercise_shows_its_answer(commands: str, answer: str, clone: Path) -> None:
    environment = {"PATH": os.defpath, "PYTHONPATH": str(clone / "site")}
    result = subprocess.run(
        ["sh", "-ec", commands], cwd=clone, env=environment, capture_output=True, text=True
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert re.search(answer, result.stdout, re.S), result.stdout


@pytest.mark.deep
def test_the_policy_in_the_answer_gives_the_stated_result(tmp_path: Path) -> None:
    (answer,) = re.findall(r"^```py\n(.*)", (ROOT / "docs/study/exercises.md").read_text(), re.M)
    solved = tmp_path / "solved.py"
    solved.write_text((ROOT / "docs/studies/repair-exercise.py").read_text().replace("return []", answer))
    assert runpy.run_path(str(solved))["run"](Options()).rows == [("default", 30, 0), ("yours", 30, 10)]
