"""The temporary directories in which the logs of a backup are opened and merged."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from sadik.env.temporary import ADVICE, temporary_root
from sadik.errors import InvalidRequest, StorageError, StorageFull
from sadik.storage.log_files import DISK_FULL_ERRNOS


def scratch_directory(copy: str) -> TemporaryDirectory[str]:
    """A temporary directory for work on the directory of one node in a backup.

    Without a usual place it is made beside the backup, or else in it. Raises InvalidRequest, OSError.
    """
    path = Path(os.path.abspath(copy))
    return TemporaryDirectory(prefix="sadik-", dir=temporary_root(path.parent.parent, path.parent))


@contextmanager
def explaining_full_disk(scratch: str) -> Iterator[None]:
    """Raise ``InvalidRequest`` for a full temporary directory, which must not count as a damaged backup."""
    try:
        yield
    except (StorageError, OSError) as error:
        cause = error.__cause__ or error
        if isinstance(error, StorageFull) or (isinstance(cause, OSError) and cause.errno in DISK_FULL_ERRNOS):
            root = os.path.dirname(scratch)
            raise InvalidRequest(f"{root} has no space for temporary files: {ADVICE}") from error
        raise
