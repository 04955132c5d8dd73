"""Simulated disks with files on them."""

from __future__ import annotations

import os
from collections.abc import Callable

from sadik.env.files import File
from sadik.sim.runtime.files import SimFiles


def disk(**options: int) -> SimFiles:
    return SimFiles(directories=["/data"], **options)


def written(files: SimFiles, path: str, data: bytes, *, sync: bool = True) -> File:
    """A file with its name durable, and its bytes too when ``sync``."""
    file = files.open(path, create=True)
    file.write_at(data, 0)
    files.sync_directory(os.path.dirname(path))
    if sync:
        file.sync()
    return file


def code_of(call: Callable[[], object]) -> int | None:
    """The errno a call fails with, or None."""
    try:
        call()
    except OSError as error:
        return error.errno
    return None
