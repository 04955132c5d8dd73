"""The manual's example package works as a reader has it: installed by pip, outside this tree."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from sadik import parts

ROOT = Path(__file__).resolve().parent.parent
EXAMPLE = ROOT / "docs" / "example"
GROUPS = (parts.ENGINES, parts.HASHES, parts.TRANSPORTS, parts.PLACEMENTS, parts.RESOLVERS)


def python(*arguments, cwd, path=()):
    paths = [*map(str, path), *filter(None, [os.environ.get("PYTHONPATH")])]
    environment = {
        name: text for name, text in os.environ.items() if not name.startswith(("SADIK_", "PYTEST_"))
    }
    result = subprocess.run(
        [sys.executable, *map(str, arguments)],
        cwd=cwd,
        env=environment | {"PYTHONPATH": os.pathsep.join(paths)},
        capture_output=True,
        text=True,
        timeout=540,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.deep
@pytest.mark.timeout(600)
def test_installed_package_passes_its_suites_and_runs_real_nodes(tmp_path):
    source = shutil.copytree(EXAMPLE, tmp_path / "example", ignore=shutil.ignore_patterns("__pycache__"))
    site = tmp_path / "site"
    python(
        "-m", "pip", "install", "--no-index", "--no-build-isolation", "--target", site, source, cwd=tmp_path
    )
    shutil.rmtree(source / "sadik_example")
    for artifact in (source / "build", *source.glob("*.egg-info")):
        shutil.rmtree(artifact)
    output = python("-m", "pytest", "-v", "-W", "error", cwd=source, path=[site])
    on_nodes = re.findall(r"test_nodes.py::test_(\w+) PASSED", output)
    assert on_nodes == ["engine", "hash", "transport", "placement", "resolver"]
    assert len(set(re.findall(r"test_suites.py::(\w+)::.* PASSED", output))) == len(GROUPS)


def test_package_has_one_plugin_of_each_kind():
    entry_points = tomllib.loads((EXAMPLE / "pyproject.toml").read_text())["project"]["entry-points"]
    assert "phi" in entry_points.pop(parts.POLICIES.group)
    assert {group: len(names) for group, names in entry_points.items()} == {
        group.group: 1 for group in GROUPS
    }


@pytest.mark.parametrize("path", sorted((EXAMPLE / "sadik_example").glob("*.py")), ids=lambda path: path.name)
def test_plugin_is_short_and_uses_no_private_name(path):
    text = path.read_text()
    assert len(text.splitlines()) < 80
    assert not re.search(r"(\.|import )_(?!_)", text)


def test_code_on_the_page_matches_the_package():
    """A reader who copies from the page gets what the tests have run."""
    files = [path for path in EXAMPLE.rglob("*") if path.suffix in (".py", ".toml")]
    blocks = re.findall(
        r"^```(?:py|toml)\n(.*?)^```$", (ROOT / "docs" / "study" / "extending.md").read_text(), re.M | re.S
    )
    assert blocks
    assert [block for block in blocks if not any(block in path.read_text() for path in files)] == []
