"""The data directory of a node with several processes.

The first process uses the directory itself, so the directory of a node with one process needs no conversion.
Each additional process has a data directory of its own inside, such as ``process-2``. The file ``PROCESSES``
lists these directories, so that a lost one is never mistaken for a new one.
"""

from __future__ import annotations

import re
from typing import Annotated, Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.env.files import Files
from sadik.errors import WrongFormat
from sadik.ids import PROCESSES_MAX
from sadik.node import identity
from sadik.storage.segment_file import replace_file

FORMAT: Final = 1
FILE_NAME: Final = "PROCESSES"
LOCK_NAME: Final = "LOCK-processes"
"""The supervisor holds this lock. The first process holds ``LOCK``, but not during its restart."""

_PREFIX: Final = "process-"
"""``node/backup_mark.py``, which must not import features, has a copy of this."""
_DIRECTORY: Final = re.compile(f"{_PREFIX}([1-9][0-9]*)")

_Number = Annotated[int, msgspec.Meta(ge=1, le=PROCESSES_MAX)]


class ProcessesRecord(msgspec.Struct, frozen=True):
    """The content of ``PROCESSES``.

    Attributes:
        processes: The number of processes that the operator last asked for.
        directories: The numbers of the additional processes whose directories may hold data.
    """

    format: int
    processes: _Number
    directories: tuple[_Number, ...]


def directory_of(root: str, number: int) -> str:
    """The data directory of a process."""
    return root if number == 1 else f"{root}/{_PREFIX}{number}"


def found_in(files: Files, root: str) -> list[int]:
    """Return the numbers of the additional processes that have a directory, in ascending order."""
    matches = map(_DIRECTORY.fullmatch, files.names(root))
    return sorted(int(match[1]) for match in matches if match and 2 <= int(match[1]) <= PROCESSES_MAX)


def has_identity(files: Files, directory: str, engine: str) -> bool:
    """Return True if a directory has an identity record, or the copy of one in the engine's subdirectory."""
    return any(files.exists(f"{path}/{identity.FILE_NAME}") for path in (directory, f"{directory}/{engine}"))


def read(files: Files, root: str) -> ProcessesRecord | None:
    """Return the ``PROCESSES`` record of a data directory; None if there is none.

    Raises:
        WrongFormat: The record is damaged, or has a newer format.
    """
    path = f"{root}/{FILE_NAME}"
    if not files.exists(path):
        return None
    try:
        return identity.read_versioned(files, path, ProcessesRecord, FORMAT)
    except DECODE_ERRORS as error:
        raise WrongFormat(
            f"{path} cannot be read: {error}. Check that no directory of a process is missing, then delete "
            "the file and start with --processes"
        ) from error


def write(files: Files, root: str, processes: int, directories: set[int]) -> None:
    """Store the record durably. A node that is back to one process has none. Raises OSError."""
    if processes > 1 or directories:
        record = ProcessesRecord(FORMAT, processes, tuple(sorted(directories)))
        replace_file(files, root, FILE_NAME, msgspec.json.format(msgspec.json.encode(record)) + b"\n")
    elif files.exists(f"{root}/{FILE_NAME}"):
        files.remove(f"{root}/{FILE_NAME}")
        files.sync_directory(root)
