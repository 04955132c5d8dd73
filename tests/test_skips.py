"""With ``--strict-skips`` a run fails on each kind of skip that is not on the list."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
TESTS = """
import pytest

@pytest.mark.skipif(True, reason="feast is not installed")
def test_allowed(): ...

@pytest.mark.skipif(True, reason="no Chromium is installed")
def test_marked(): ...

def test_running():
    pytest.skip("Redis 8 is not installed")

def test_import():
    pytest.importorskip("no_such_module")
"""


def test_only_listed_skips_pass(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(TESTS)
    (tmp_path / "test_file.py").write_text("import pytest\npytest.importorskip('no_such_package')\n")
    options = ["-p", "tests.conftest", "--strict-skips", "--continue-on-collection-errors", "-rsfE"]
    result = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 1, result.stdout + result.stderr
    assert set(re.findall(r"^(?:FAILED|ERROR) (test_\S+)", result.stdout, re.MULTILINE)) == {
        "test_file.py",
        *(f"test_some.py::test_{name}" for name in ("marked", "running", "import")),
    }
    assert re.search(r"^SKIPPED .*feast is not installed", result.stdout, re.MULTILINE)
