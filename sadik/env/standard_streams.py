"""Handles standard streams that may be full, closed, or without a reader.

A node must run whatever happens to its standard error, so writes to it neither fail nor block.
"""

from __future__ import annotations

import os
import select
import sys
from typing import Final

_DESCRIPTOR: Final = 2


def tell(text: str) -> bool:
    """Write to standard error without blocking. Returns False if a part of the text was not written."""
    data = text.encode(errors="backslashreplace")
    poller = select.poll()
    poller.register(_DESCRIPTOR, select.POLLOUT)
    try:
        while data:
            if not poller.poll(0):
                return False
            # A writable pipe takes PIPE_BUF bytes without blocking.
            data = data[os.write(_DESCRIPTOR, data[: select.PIPE_BUF]) :]
    except OSError:
        return False
    return True


def reopen_closed_streams() -> None:
    """Open the null device for each standard stream that is closed.

    Otherwise the next file or connection would get the descriptor, and log lines would end up in a reply or
    in the data. A write to standard output still fails, so that lost output is noticed.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            # The lowest free number is the one that is missing.
            os.open(os.devnull, os.O_WRONLY if number == _DESCRIPTOR else os.O_RDONLY)
    if sys.stdout is None:
        sys.stdout = open(1, "w", closefd=False)  # noqa: SIM115
    if sys.stderr is None:
        sys.stderr = open(_DESCRIPTOR, "w", closefd=False)  # noqa: SIM115


def drop_output() -> None:
    """Point standard output at the null device, so that Python's last flush does not fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
