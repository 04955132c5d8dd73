"""Which modules a process imports, and that importing the server has no side effects."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from sadik.env.imports import PYTHON

PROGRAM = """
import gc, os, sys
from sadik.env.imports import server_imports
with server_imports():
    assert not gc.isenabled()
    import sadik.api.supervision.supervisor
assert gc.isenabled() and gc.get_freeze_count() > 10_000
assert sys.platform != "linux" or len(os.listdir("/proc/self/task")) == 1
print(os.environ.get("SSL_CERT_FILE"))
"""


def test_importing_the_server_has_no_side_effects() -> None:
    """No thread starts, the certificate settings stay, and later objects are garbage collected."""
    for environment in ({}, {"SSL_CERT_FILE": "/etc/mine.pem"}):
        result = subprocess.run(
            [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, env=environment
        )
        assert result.stderr == ""
        assert result.stdout.strip() == environment.get("SSL_CERT_FILE", "None")


def test_modules_in_the_working_directory_shadow_no_others(tmp_path: Path) -> None:
    """Regression: in a directory with a ``random.py``, the nodes of ``sadik demo`` imported it and failed to
    start."""
    for name in ("random", "types", "token", "redis", "click", "sadik"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('not this one')")
    for words in (
        ["-c", "import random, types, token, click; from sadik.cli import node"],
        ["-m", "sadik.cli.node", "-h"],
    ):
        result = subprocess.run([*PYTHON, *words], cwd=tmp_path, capture_output=True, text=True, timeout=60)
        assert (result.returncode, result.stderr) == (0, "")
