"""The web application of the manual, in processes that are forked before and after its client was opened."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.apps.conftest import needs_package
from tests.system.conftest import NodeStarter

pytestmark = [pytest.mark.deep, needs_package("flask")]

PAGE = Path(__file__).resolve().parents[2] / "docs" / "python.md"

SERVER = """
import os

import application


def serve(text):
    answer = application.app.test_client().post("/notes/shopping", data=text)
    print(os.getpid(), answer.status_code, answer.text, flush=True)


def fork(text):
    if child := os.fork():
        _, status = os.waitpid(child, 0)
        assert status == 0
        return
    serve(text)
    os._exit(0)


fork("milk ")
serve("bread ")
fork("tea ")
serve("salt ")
"""


def test_forked_workers_open_clients_of_their_own(start_node: NodeStarter, tmp_path: Path) -> None:
    """Each worker responds, sees the writes of the others, and does not disturb the parent's client."""
    port = start_node().resp_port
    [text] = re.findall(r"^```py\n(import os\n.*?)^```$", PAGE.read_text(), re.M | re.S)
    text, count = re.subn(r'"10\.0\.0\.\d:7379"', f'"127.0.0.1:{port}"', text)
    assert count == 2
    (tmp_path / "application.py").write_text(text)
    (tmp_path / "server.py").write_text(SERVER)
    # Newer Pythons warn about any fork in a multi-threaded process.
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "server.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True)
    lines = [line.split(" ", 2) for line in result.stdout.splitlines()]
    assert [status for _, status, _ in lines] == ["200"] * 4
    assert lines[-1][2] == "milk bread tea salt "
    assert len({process for process, _, _ in lines}) == 3
