"""A scripted node for the tests of ``sadik``."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from sadik.cli.main import main
from tests.cli.scripted_node import ScriptedNode


class CliResult(NamedTuple):
    """A run of the program: exit code, standard output and standard error."""

    code: int
    out: str
    err: str


@pytest.fixture
def scripted() -> Iterator[ScriptedNode]:
    """A mock node whose responses the test scripts."""
    node = ScriptedNode()
    yield node
    node.close()


@pytest.fixture
def sadik(
    scripted: ScriptedNode, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Callable[..., CliResult]:
    """Runs the program against the scripted node."""
    for name in [*os.environ]:
        if name.startswith("SADIK_"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("COLUMNS", "120")
    monkeypatch.setenv("SADIK_NODE", scripted.address)

    def run(*arguments: str) -> CliResult:
        code = main(list(arguments))
        return CliResult(code, *capsys.readouterr())

    return run


@pytest.fixture
def on_terminal(sadik: Callable[..., CliResult], monkeypatch: pytest.MonkeyPatch) -> Callable[..., CliResult]:
    """Like ``sadik``, but standard output is a terminal with 120 columns and no colours."""
    monkeypatch.setenv("TERM", "dumb")

    def run(*arguments: str) -> CliResult:
        with monkeypatch.context() as patched:
            patched.setattr(sys.stdout, "isatty", lambda: True)
            return sadik(*arguments)

    return run
