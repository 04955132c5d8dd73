"""Which modules a process gets, and that the import of a server leaves all else as before."""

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


def test_import_of_a_server_leaves_no_trace() -> None:
    """No thread starts, the certificate settings stay, and later objects are garbage collected."""
    for environment in ({}, {"SSL_CERT_FILE": "/etc/mine.pem"}):
        ran = subprocess.run(
            [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, env=environment
        )
        assert ran.stderr == ""
        assert ran.stdout.strip() == environment.get("SSL_CERT_FILE", "None")


def test_modules_in_the_working_directory_are_not_those_of_python(tmp_path: Path) -> None:
    """Cause: beside a ``random.py`` the nodes of ``sadik demo`` imported it, and did not start."""
    for name in ("random", "types", "token", "redis", "click", "sadik"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('not this one')")
    for words in (
        ["-c", "import random, types, token, click; from sadik.cli import node"],
        ["-m", "sadik.cli.node", "-h"],
    ):
        ran = subprocess.run([*PYTHON, *words], cwd=tmp_path, capture_output=True, text=True, timeout=60)
        assert (ran.returncode, ran.stderr) == (0, "")
