"""Pools of processes: their modules, and their signals."""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path

from sadik.env.imports import PYTHON

PROGRAM = """
import os, signal
from sadik.env.processes import ProcessPool

with ProcessPool(2, os.umask, 0o77) as pool:
    print(pool.submit(signal.pthread_sigmask, signal.SIG_BLOCK, []).result())
    print(pool.submit(os.umask, 0).result())
print(signal.pthread_sigmask(signal.SIG_BLOCK, []), os.environ.get("PYTHONSAFEPATH"))
"""


def test_pool_processes_start_in_a_directory_with_shadowing_modules(tmp_path: Path) -> None:
    """They import none of those files, start with SIGINT blocked, and leave their parent's state
    unchanged."""
    for name in ("random", "types", "token", "pickle"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('not this one')")
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONSAFEPATH"}
    result = subprocess.run(
        [*PYTHON, "-c", PROGRAM], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60
    )
    assert (result.stdout.split("\n"), result.stderr) == ([str({signal.SIGINT}), "63", "set() None", ""], "")
