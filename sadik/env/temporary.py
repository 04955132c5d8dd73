"""Chooses the directory for temporary files. A container with a read-only root may have no ``/tmp``."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from sadik.errors import InvalidRequest

ADVICE: Final = "set TMPDIR to a writable directory with free space"
_SHARED_MEMORY: Final = "/dev/shm"


def temporary_root(*nearby: str | os.PathLike[str]) -> str:
    """The first writable directory of TMPDIR, the system's defaults, ``nearby``, SADIK_DATA and /dev/shm.

    Raises:
        InvalidRequest: None is writable. The message names TMPDIR.
    """
    for directory in _candidates(nearby):
        with suppress(OSError), tempfile.TemporaryFile(dir=directory, buffering=0) as probe:
            probe.write(b"x")
            return os.path.abspath(directory)
    raise InvalidRequest(f"no directory for temporary files is writable: {ADVICE}")


def _candidates(nearby: tuple[str | os.PathLike[str], ...]) -> Iterator[str | os.PathLike[str]]:
    with suppress(OSError):
        yield tempfile.gettempdir()
    yield from nearby
    if data := os.environ.get("SADIK_DATA"):
        # The parent comes first, because a first start refuses a data directory that is not empty.
        yield from (os.path.dirname(os.path.abspath(data)), data)
    # It comes last, because it is small and counts against a container's memory limit.
    yield _SHARED_MEMORY
