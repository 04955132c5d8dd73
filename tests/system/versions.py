"""Earlier versions of Sadik from the repository, and nodes that change their version."""

from __future__ import annotations

import io
import shutil
import subprocess
import sys
import tarfile
import time
from pathlib import Path

import pytest

from tests.system.cluster_harness import Cluster, ClusterNode, HttpProblem, wait_until

ROOT = Path(__file__).parents[2]


def git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, check=False)


def built(commit: str, tree: Path) -> Path:
    """Put the sources and the kernels of a commit into a folder."""
    archive = git("archive", commit, "sadik", "csrc", "setup.py", "pyproject.toml", "README.md")
    if archive.returncode:
        pytest.skip(f"commit {commit} is not in this copy of the repository")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(tree, filter="data")
    native = Path("sadik/kernels/native")
    if git("diff", "--quiet", commit, "--", "csrc", "setup.py", str(native)).returncode:
        build = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
        subprocess.run(build, cwd=tree, check=True, capture_output=True)
    else:
        for library in (ROOT / native).glob("*.so"):
            shutil.copy(library, tree / native)
    return tree


def replace_version(cluster: Cluster, node: ClusterNode, tree: Path | None) -> tuple[str, float, float]:
    """Stop a node when it may stop, and start it with other sources; returns its name and when it stopped."""

    def may_stop() -> bool:
        try:
            return bool(node.document("GET", f"/v1/can-stop?node={node.name}")["can_stop"])
        except HttpProblem:
            return False

    wait_until(may_stop, 60, f"{node.name} may stop")
    began_s = time.monotonic()
    assert node.stop() == 0
    ended_s = time.monotonic()
    node.tree = tree
    node.start()
    cluster.wait_ready()
    return node.name, began_s, ended_s
