"""Opens the log of a backup without changing it, so the backup may lie on a read-only disk.

The engine runs in a temporary directory with links to the segments, and its recovery writes only there. That
directory has no index snapshots, so the engine reads and checks every byte.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sadik.backup.limits import check_file
from sadik.backup.scratch import explaining_full_disk, scratch_directory
from sadik.env.files import File, SystemFiles
from sadik.errors import WrongFormat
from sadik.storage.log_directory import FORMAT_FILE
from sadik.storage.log_engine import LogEngine
from sadik.storage.manifest import MANIFEST_FILE
from sadik.storage.segment_file import segment_number

_COPIED_FILES: Final = (FORMAT_FILE, MANIFEST_FILE)


class _ReadOnlyLinks(SystemFiles):
    """A file system that refuses to write through symbolic links."""

    def open(self, path: str, *, create: bool = False, write: bool = False) -> File:
        if write and os.path.islink(path):
            raise PermissionError(f"cannot write to {os.path.realpath(path)}: the original file is read-only")
        return super().open(path, create=create, write=write)


@contextmanager
def opened(directory: str, *, accept_loss: bool = True) -> Iterator[LogEngine]:
    """Open a log without changing its files. The engine's ``damages`` list the unreadable parts.

    Args:
        accept_loss: Serve all readable records. Otherwise keys that are older than a lost region are errors.

    Raises:
        WrongFormat: The directory holds no log, a log of a newer version, or a file beyond its limit.
        StorageError, OSError: It cannot be read.
        InvalidRequest: There is no place for temporary files.
    """
    if not os.path.isdir(directory):
        raise WrongFormat(f"{directory} is missing")
    names = [
        name for name in os.listdir(directory) if name in _COPIED_FILES or segment_number(name) is not None
    ]
    for name in names:
        check_file(f"{directory}/{name}")
    source = os.path.abspath(directory)
    with scratch_directory(os.path.dirname(source)) as scratch:
        with explaining_full_disk(scratch):
            for name in names:
                if name in _COPIED_FILES:
                    shutil.copyfile(f"{source}/{name}", f"{scratch}/{name}")
                else:
                    os.symlink(f"{source}/{name}", f"{scratch}/{name}")
            engine = LogEngine.open(scratch, files=_ReadOnlyLinks(), reserve_bytes=0)
        try:
            if accept_loss and engine.in_doubt:
                engine.accept_loss()
            yield engine
        finally:
            engine.close()
