"""Reports name the commit that made them, and the citation names this version."""

from __future__ import annotations

import subprocess
from pathlib import Path

import sadik
from sadik.cli.sim.provenance import version
from tests.system.conftest import needs


@needs("git")
def test_a_checkout_names_its_commit_and_its_changes(tmp_path):
    def git(*words):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words]
        return subprocess.run(
            command, cwd=tmp_path, check=True, capture_output=True, text=True
        ).stdout.strip()

    assert ", commit " in version(tmp_path)
    git("init")
    assert version(tmp_path).endswith("commit unknown")
    (tmp_path / "file").write_text("one")
    git("add", "file")
    git("commit", "--no-verify", "-m", "First")
    assert version(tmp_path) == f"{sadik.__version__}, commit {git('rev-parse', '--short', 'HEAD')}"
    (tmp_path / "file").write_text("other")
    assert version(tmp_path).endswith(" with changes")


def test_the_citation_has_this_version():
    assert f"\nversion: {sadik.__version__}\n" in (Path(__file__).parents[3] / "CITATION.cff").read_text()
