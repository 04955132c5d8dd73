"""What is said on standard error neither fails nor waits; ``tests/system`` has nodes with bad streams."""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from sadik.env import standard_streams
from sadik.env.standard_streams import tell


@pytest.fixture
def pipe(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[int, int]]:
    """Takes the place of standard error."""
    reader, writer = os.pipe()
    monkeypatch.setattr(standard_streams, "_DESCRIPTOR", writer)
    yield reader, writer
    os.close(writer)


def test_text_arrives_whole(pipe: tuple[int, int]) -> None:
    """Also what is no text, such as a file name in another encoding."""
    assert tell("line \udcff\n" * 1000)
    assert os.read(pipe[0], 1 << 20) == b"line \\udcff\n" * 1000
    os.close(pipe[0])


def test_full_pipe_takes_no_time(pipe: tuple[int, int]) -> None:
    """Whoever reads the log may stand still for hours."""
    room = fcntl.fcntl(pipe[1], fcntl.F_GETPIPE_SZ)
    assert not tell("x" * (room + 1))
    assert not tell("more")
    os.close(pipe[0])


def test_pipe_without_a_reader_is_no_error(pipe: tuple[int, int]) -> None:
    os.close(pipe[0])
    assert not tell("lost")


def test_closed_streams_give_their_numbers_to_nobody() -> None:
    """Else the next connection would be standard error, and get what is written there."""
    code = (
        "import os, sys\n"
        "from sadik.env.standard_streams import reopen_closed_streams\n"
        "os.closerange(0, 3); sys.stdout = sys.stderr = None\n"
        "reopen_closed_streams()\n"
        "print('lost', file=sys.stderr, flush=True)\n"
        "os._exit(os.open('/dev/null', os.O_RDONLY))\n"
    )
    assert subprocess.run([sys.executable, "-c", code], timeout=60, check=False).returncode == 3
