"""Builds earlier versions of Sadik from the repository, and upgrades or downgrades nodes."""

from __future__ import annotations

import fcntl
import io
import os
import subprocess
import sys
import tarfile
import time
from pathlib import Path

import pytest

from tests import quick_compiler
from tests.system.cluster_harness import Cluster, ClusterNode, HttpProblem, wait_until

ROOT = Path(__file__).parents[2]
WITH_FAILBACK = "a76a11b9"
"""The first release in which a site catches up before it gets its keys back."""
WITH_HOMES = "af67a006"
"""The first release with home sites and embedded nodes."""
WITH_GENERATIONS = "eb7fda81"
"""The first release with takeover, and with conversions that give a bucket a new generation."""
WITH_GROUPS = "9273f46f"
"""The first release with consumer groups, caches, conversions and placements."""
WITH_EXACT_BUCKETS = "f6163924"
"""The release before it."""
UPGRADED_IN_TURN = (WITH_FAILBACK, WITH_HOMES, WITH_GENERATIONS)
"""The releases whose nodes are upgraded one after another, the latest first."""
UPGRADED_TOGETHER = (WITH_GROUPS, WITH_EXACT_BUCKETS)
"""The releases before them, whose nodes must all stop for an upgrade."""


def git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, check=False)


def unpack(commit: str, tree: Path, *paths: str) -> None:
    """Put some files of a commit into a folder."""
    archive = git("archive", commit, *paths)
    if archive.returncode:
        pytest.skip(f"commit {commit} is not in this copy of the repository")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(tree, filter="data")


def built(commit: str) -> Path:
    """The folder with the sources and the kernels of a commit. It is built once, and stays in ``build``.

    The other compiled modules run from their sources, because they take longest to build.
    """
    tree = ROOT / "build" / "versions" / f"{commit}-{sys.implementation.cache_tag}"
    tree.mkdir(parents=True, exist_ok=True)
    with (tree / "built").open("a+") as mark:
        # Tests in other processes may want the same commit.
        fcntl.flock(mark, fcntl.LOCK_EX)
        if not os.fstat(mark.fileno()).st_size:
            unpack(commit, tree, "sadik", "csrc", "setup.py", "pyproject.toml", "README.md")
            # SADIK_BUILD would also choose a module that has the name of a kernel.
            for declared in list(tree.glob("sadik/**/*.pxd")):
                if declared.with_suffix(".py").exists():
                    declared.unlink()
            kernels = ",".join(path.stem for path in (tree / "csrc").rglob("*.pyx"))
            build = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
            environment = os.environ | {"SADIK_BUILD": kernels, "PYTHONPATH": str(tree)}
            environment |= quick_compiler.environment()
            # Version 0.4.0 mixes pointer types, which GCC 14 rejects by default.
            environment["CC"] += " -Wno-error=incompatible-pointer-types"
            subprocess.run(build, cwd=tree, env=environment, check=True, capture_output=True)
            mark.write(commit)
    return tree


def wait_until_stoppable(node: ClusterNode) -> None:
    def may_stop() -> bool:
        try:
            return bool(node.document("GET", f"/v1/can-stop?node={node.name}")["can_stop"])
        except HttpProblem:
            return False

    wait_until(may_stop, 60, f"{node.name} may stop")


def replace_version(cluster: Cluster, node: ClusterNode, tree: Path | None) -> tuple[str, float, float]:
    """Stop a node when it may stop, and start it with other sources; returns its name and when it stopped."""
    wait_until_stoppable(node)
    began_s = time.monotonic()
    assert node.stop() == 0
    ended_s = time.monotonic()
    node.tree = tree
    node.start()
    cluster.wait_ready()
    return node.name, began_s, ended_s


def replace_all(cluster: Cluster, tree: Path | None) -> None:
    """Stop the nodes that are running, and then start all nodes with other sources."""
    assert {node.stop() for node in cluster.running()} == {0}
    for node in cluster.nodes:
        node.tree = tree
    cluster.start()
    cluster.wait_ready()
