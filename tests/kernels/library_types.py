"""Type-checks a user's program against the ring and clock libraries, in the source tree or in a wheel."""

import subprocess
import sys
from pathlib import Path

# Strict mypy reports an unused ``type: ignore``, so each of those lines must be an error.
PROGRAM = """
from typing import assert_type

from sadik.causality import Order, Value, VectorClock, VersionSet
from sadik.hashing import MerkleTree, Ring
from sadik.kernels.native import digest, merkle, ring, vclock, versions

counters: dict[str, int] = {"a": 1}
clock = VectorClock(counters).increment("b")
assert_type(clock | vclock.VectorClock(), VectorClock)
assert_type(clock.compare(clock), Order)
assert_type(VersionSet().values[0].payload, bytes)
assert_type(versions.newest(b"", 0, 0), Value | None)
assert_type(MerkleTree().differing_leaves(merkle.Tree()), bytes)
assert_type(digest.digest(b"key"), bytes)

def look_up(nodes: Ring) -> None:
    assert_type(nodes.kernel, ring.Ring)
    assert_type(nodes.kernel.preference(0, 3), tuple[int, ...])
    nodes.kernel.node_count = 1  # type: ignore[misc]

clock.merge(counters)  # type: ignore[arg-type]
clock[1.5]  # type: ignore[index]
versions.mix(1)  # type: ignore[attr-defined]
"""


def check_library_types(python: Path, directory: Path, cache: Path) -> None:
    """Run mypy on the program, with the Sadik that ``python`` imports in ``directory``."""
    options = ["--strict", "--config-file=", "--follow-imports=silent", f"--cache-dir={cache}"]
    command = [sys.executable, "-m", "mypy", *options, f"--python-executable={python}", "-c", PROGRAM]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
