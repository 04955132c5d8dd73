"""Launching node processes on this machine."""

from __future__ import annotations

import sys
from pathlib import Path

from sadik.cli import launcher

PRINT_ENVIRONMENT = (
    "import os, sys; print('first', file=sys.stderr); print(sorted(os.environ), file=sys.stderr)"
)


def test_first_node_has_no_seeds() -> None:
    """It founds the cluster."""
    first = launcher.identity_options("n1", "/d", "a:1", "a:2", "a:3", [])
    assert "--seed-node" not in first
    assert launcher.identity_options("n1", "/d", "a:1", "a:2", "a:3", ["b:3", "c:3"]) == [
        *first,
        "--seed-node",
        "b:3,c:3",
    ]


def test_sadik_option_variables_are_not_passed_to_the_process(tmp_path: Path) -> None:
    """A variable would be an option that is not visible on the command line."""
    log = tmp_path / "log"
    log.write_text("of the run before\n")
    environment = {"SADIK_SYNC": "never", "SADIK_KERNELS": "reference", "HOME": "/"}
    process, log_offset = launcher.start(
        [sys.executable, "-c", PRINT_ENVIRONMENT], log, environment=environment
    )
    assert process.wait(30) == 0
    assert log.read_text()[log_offset:].startswith("first\n")
    variables = launcher.last_line(log, log_offset)
    assert "SADIK_KERNELS" in variables
    assert "HOME" in variables
    assert "SADIK_SYNC" not in variables


def test_an_empty_log_has_no_last_line(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text("of the run before\n")
    assert launcher.last_line(log, log.stat().st_size) == ""
