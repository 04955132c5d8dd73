"""Builds the last commit and runs ``make build test`` at both ends of the version ranges in pyproject.toml.

``lowest`` uses the oldest supported Python, with every package at its lower bound. ``newest`` uses the newest
supported Python and the latest packages. Both interpreters must be on the PATH, named like ``python3.14``.
Each run has a new clone under ``build/``, which stays for debugging.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PYTHONS = [f"python{version}" for version in re.findall(r"3\.\d+", str(PYPROJECT["project"]["classifiers"]))]
ENDS = {"lowest": PYTHONS[0], "newest": PYTHONS[-1]}


def lowest(requirements: list[str]) -> list[str]:
    """Pin each requirement to its lower bound."""
    return [requirement.replace(">=", "==") for requirement in requirements]


def user_requirements() -> list[str]:
    """The packages that build and run Sadik. constraints.txt has the versions of the test tools."""
    project = PYPROJECT["project"]
    extras = [name for extra in ("lmdb", "lua", "study") for name in project["optional-dependencies"][extra]]
    return [*PYPROJECT["build-system"]["requires"], *project["dependencies"], *extras]


def build_and_test(end: str) -> int:
    clone = ROOT / "build" / end / "sadik"
    shutil.rmtree(clone, ignore_errors=True)
    subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
    constraints = clone.with_name("constraints.txt")
    constraints.write_text("\n".join(lowest(user_requirements()) if end == "lowest" else []))
    environment = os.environ | {"PIP_CONSTRAINT": constraints.as_uri()}
    command = ["make", "build", "test", f"PYTHON={ENDS[end]}"]
    return subprocess.run(command, cwd=clone, env=environment).returncode


def main(ends: list[str]) -> None:
    for end in ends:
        if end not in ENDS:
            sys.exit(f"{end!r} is neither 'lowest' nor 'newest'")
        if not shutil.which(ENDS[end]):
            sys.exit(f"{ENDS[end]} is not on the PATH")
    if failed := [end for end in ends if build_and_test(end)]:
        sys.exit(f"the tests failed with the {' and the '.join(failed)} versions")


if __name__ == "__main__":
    main(sys.argv[1:] or list(ENDS))
