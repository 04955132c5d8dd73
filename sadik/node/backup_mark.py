"""Startup checks that reject a data directory into which a backup was copied incorrectly.

A backup that is copied over an existing directory leaves the newer segments in place. Their writes, deletes
and flushes would win, so the node would serve the state that the operator wanted to undo.

A backup marks each node's directory with a ``FROM-BACKUP`` file. While that file is not empty, the directory
has not been checked. The first start truncates it after the check. That start adds segments of its own, and
may crash before it removes the file, so the check must not run twice.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from typing import Final

from sadik.env.files import Files
from sadik.errors import WrongFormat
from sadik.node.identity import FROM_BACKUP
from sadik.storage.checkpoint import FIRST_GENERATION
from sadik.storage.installed import HINTS
from sadik.storage.manifest import MANIFEST_FILE, read_manifest
from sadik.storage.segment_file import replace_file, segment_name, segment_number

BACKUP_FILE: Final = "BACKUP"
"""The file that lists the nodes of a backup."""
MARK_TEXT: Final = b"This directory is from a backup. A node that starts on it removes this file.\n"
LOGS: Final = ("log", HINTS)
"""The directories of a node's two logs: its data and its hints."""
_PROCESS_PREFIX: Final = "process-"


def check_location(files: Files, directory: str) -> None:
    """Reject the backup of a whole cluster, and a directory with a node's backup nested inside it.

    Raises:
        WrongFormat: The directory is one of the two.
        OSError: It cannot be read.
    """
    if files.exists(f"{directory}/{BACKUP_FILE}"):
        raise WrongFormat(
            f"{directory} holds the backup of a whole cluster, not the data of one node: copy one of its "
            "subdirectories to each node, or use `sadik restore`. Nothing was changed"
        )
    for name in files.names(directory):
        if not name.startswith(_PROCESS_PREFIX) and files.exists(f"{directory}/{name}/{FROM_BACKUP}"):
            # A backup names the directory of a node's further process ``<node>~<number>``.
            _, tilde, number = name.partition("~")
            remedy = (
                f"it must be the subdirectory {_PROCESS_PREFIX}{number} of the node's directory"
                if tilde
                else f"move {directory} away, and rename the copy to {directory}"
            )
            raise WrongFormat(
                f"found a backup nested inside the data directory at {directory}/{name}, where it would be "
                f"ignored: {remedy}. Nothing was changed"
            )


def is_unchecked(files: Files, directory: str) -> bool:
    """Return True if a directory comes from a backup, and no node has started on it yet. Raises OSError."""
    if not files.exists(path := f"{directory}/{FROM_BACKUP}"):
        return False
    with closing(files.open(path)) as file:
        return file.size() > 0


def check_copy(files: Files, directory: str, engines: Iterable[str]) -> None:
    """Reject a restored directory that also has other data. This is checked only at its first start.

    Args:
        engines: The names of all storage engines, which are also those of their directories.
    Raises:
        WrongFormat: The backup was copied over existing data.
        OSError: The directory cannot be read or written.
    """
    if not is_unchecked(files, directory):
        return
    leftovers = [name for name in engines if name not in LOGS and files.exists(f"{directory}/{name}")]
    leftovers += [f"{log}/{name}" for log in LOGS for name in _leftovers(files, f"{directory}/{log}")]
    if leftovers:
        raise copied_over(f"{directory}/{leftovers[0]}")
    replace_file(files, directory, FROM_BACKUP, b"")


def copied_over(leftover: str) -> WrongFormat:
    """The error for a file or directory that does not belong to the backup around it."""
    return WrongFormat(
        f"a backup was copied over existing data: {leftover} is not part of the backup, and its later writes "
        "and flushes would hide the backup's keys. Move the node's whole data directory away, and copy the "
        "backup again. Nothing was changed"
    )


def _leftovers(files: Files, log: str) -> list[str]:
    """The files of a log that are not from a backup. The engine reports a missing or damaged manifest."""
    if (manifest := read_manifest(files, log)) is None:
        return []
    # A manifest's generation counts its rewrites, and a backup always has the first. A later one belongs to
    # the existing log, whose manifest `cp -n` and `rsync -u` keep.
    if manifest.generation != FIRST_GENERATION:
        return [MANIFEST_FILE]
    listed = {segment_name(segment.header.number) for segment in manifest.segments}
    return [name for name in files.names(log) if segment_number(name) is not None and name not in listed]
