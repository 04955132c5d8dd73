"""Writes to standard error neither fail nor block. ``tests/system`` has nodes with broken streams."""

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
    """A pipe that replaces standard error."""
    reader, writer = os.pipe()
    monkeypatch.setattr(standard_streams, "_DESCRIPTOR", writer)
    yield reader, writer
    os.close(writer)


def test_text_arrives_whole(pipe: tuple[int, int]) -> None:
    """This includes invalid text, such as a file name in another encoding."""
    assert tell("line \udcff\n" * 1000)
    assert os.read(pipe[0], 1 << 20) == b"line \\udcff\n" * 1000
    os.close(pipe[0])


def test_full_pipe_does_not_block(pipe: tuple[int, int]) -> None:
    """The reader of the log may hang for hours."""
    capacity = fcntl.fcntl(pipe[1], fcntl.F_GETPIPE_SZ)
    assert not tell("x" * (capacity + 1))
    assert not tell("more")
    os.close(pipe[0])


def test_pipe_without_a_reader_is_no_error(pipe: tuple[int, int]) -> None:
    os.close(pipe[0])
    assert not tell("lost")


def test_descriptors_of_closed_standard_streams_are_not_reused() -> None:
    """Otherwise the next connection would become standard error, and receive its output."""
    code = (
        "import os, sys\n"
        "from sadik.env.standard_streams import reopen_closed_streams\n"
        "os.closerange(0, 3); sys.stdout = sys.stderr = None\n"
        "reopen_closed_streams()\n"
        "print('lost', file=sys.stderr, flush=True)\n"
        "os._exit(os.open('/dev/null', os.O_RDONLY))\n"
    )
    assert subprocess.run([sys.executable, "-c", code], timeout=60, check=False).returncode == 3
