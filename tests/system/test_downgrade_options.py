"""For downgrades, the manual lists exactly the options that each released version rejects."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.system.versions import ROOT, UPGRADED_IN_TURN, UPGRADED_TOGETHER, unpack

ROW = re.compile(r"^- (0\.[^:]*): (.*)$", re.MULTILINE)
RELEASES = {
    "a76a11b9": "0.6.0",
    "af67a006": "0.5.0",
    "eb7fda81": "0.4.0",
    "9273f46f": "0.3.0 (second release)",
    "f6163924": "0.3.0 (first release)",
    "f0c3d16": "0.2.0",
}
PRINT_OPTIONS = """
import json
from sadik.config import SETTINGS
print(json.dumps({name: [one.low, one.high, one.choices] for name, one in SETTINGS.items()}))
"""


def options_of(tree: Path) -> dict[str, Any]:
    """The range and the choices of each flag of ``sadik-node``."""
    environment = os.environ | {"PYTHONPATH": str(tree)}
    printed = subprocess.check_output([sys.executable, "-c", PRINT_OPTIONS], cwd=tree, env=environment)
    return {f"--{name.replace('_', '-')}": limits for name, limits in json.loads(printed).items()}


def refused_by(commit: str, tree: Path) -> set[str]:
    """Flags that a commit lacks or accepts a narrower range for, and flag choices that it lacks."""
    unpack(commit, tree, "sadik")
    earlier, refused = options_of(tree), set()
    for flag, (low, high, choices) in options_of(ROOT).items():
        if flag not in earlier or low < earlier[flag][0] or high > earlier[flag][1]:
            refused.add(flag)
        else:
            refused |= {f"{flag} {choice}" for choice in choices if choice not in earlier[flag][2]}
    return refused


@pytest.mark.parametrize("commit", [*UPGRADED_IN_TURN, *UPGRADED_TOGETHER, "f0c3d16"])
def test_the_manual_names_the_options_that_a_version_refuses(commit: str, tmp_path: Path) -> None:
    """Each line also holds for the versions below it."""
    named: set[str] = set()
    for row, options in ROW.findall((ROOT / "docs" / "upgrading.md").read_text()):
        named |= set(re.findall(r"`(--[^`]+)`", options))
        if row == RELEASES[commit]:
            break
    else:
        pytest.fail(f"the list has no line for commit {commit}")
    assert named == refused_by(commit, tmp_path)
