"""Creates and locks the directory of a log, checks its format, and starts the recovery."""

from __future__ import annotations

import posixpath
from contextlib import suppress
from typing import Final

from sadik.env.files import Files, Lock
from sadik.errors import DirectoryLocked, StorageError, WrongFormat
from sadik.storage.log_files import DISK_FULL_ERRNOS, Log
from sadik.storage.manifest import read_manifest
from sadik.storage.recovery import LogRecovery
from sadik.storage.segment_file import replace_file, segment_number

FORMAT_FILE: Final = "FORMAT"
FORMAT_VERSION: Final = 3
"""The format version of the directory, which keeps older programs out.

A program of format 2 would mistake the space of a bucket's elements for a newer space of that bucket, and
empty the bucket. One of format 1 would delete files that the manifest requires.
"""
_MANIFEST_VERSION: Final = 2
_FORMAT_WORD: Final = b"sadik log engine "
_LOCK_FILE: Final = "LOCK"
PERMISSIONS_ADVICE: Final = (
    "Give the node's user access to its data directory, with chown -R or chmod -R u+rwX. Changing the "
    "owner or mode of a hard-linked backup also changes the node's files"
)


def lock_directory(files: Files, directory: str) -> Lock:
    """Make and lock the directory."""
    try:
        files.make_directory(directory)
        return files.lock(f"{directory}/{_LOCK_FILE}")
    except BlockingIOError as error:
        raise DirectoryLocked(f"{directory} is in use by another process") from error
    except OSError as error:
        raise StorageError(f"cannot open {directory}: {error}") from error


def sync_parent_directories(files: Files, directory: str) -> None:
    """Sync all parent directories, so that the path to a directory is durable. Raises OSError."""
    parent = directory.rstrip("/")
    while parent not in ("", ".", "/"):
        parent = posixpath.dirname(parent)
        with suppress(PermissionError):
            files.sync_directory(parent or ".")


def recover(log: Log) -> LogRecovery:
    """Recover the log in a locked directory, and upgrade the directory to the present format.

    Raises:
        WrongFormat: The directory has a newer format, no log, or another log's files. Nothing was changed.
        StorageError: It cannot be read.
    """
    files, directory = log.files, log.directory
    try:
        version = _read_format(files, directory)
        # A program of format 1 does not update the manifest, so that may be stale.
        manifest = read_manifest(files, directory) if version != 1 else None
        segments = [name for name in files.names(directory) if segment_number(name) is not None]
    except OSError as error:
        raise StorageError(f"cannot open {directory}: {error}") from error
    # The manifest is written before the FORMAT file, so a missing manifest has been lost.
    lost = manifest is None and (version >= _MANIFEST_VERSION or (version == 0 and bool(segments)))
    recovery = LogRecovery(log, manifest, lost)
    recovery.run()
    if version != FORMAT_VERSION:
        try:
            if version < _MANIFEST_VERSION:
                log.manifest_due = False
                log.write_manifest(log.manifest(), log.system.values())
            _write_format(files, directory)
        except OSError as error:
            if version == 0 or error.errno not in DISK_FULL_ERRNOS:
                raise StorageError(f"cannot open {directory}: {error}") from error
    return recovery


def _read_format(files: Files, directory: str) -> int:
    """The version in the directory's FORMAT file, or 0 if the file is missing or empty.

    Raises:
        WrongFormat: The version is too new, or the file does not belong to a log.
        OSError: The file cannot be read.
    """
    path = f"{directory}/{FORMAT_FILE}"
    if not files.exists(path):
        return 0
    file = files.open(path)
    try:
        content = file.read_at(256, 0)
    finally:
        file.close()
    if not content:
        return 0
    version = content.removeprefix(_FORMAT_WORD).strip()
    if not content.startswith(_FORMAT_WORD) or not version.isdigit():
        raise WrongFormat(f"{path} is not the FORMAT file of a Sadik log")
    if int(version) > FORMAT_VERSION:
        raise WrongFormat(
            f"{path} has format version {int(version)}, but this version of Sadik reads only up to "
            f"{FORMAT_VERSION}"
        )
    return int(version)


def _write_format(files: Files, directory: str) -> None:
    """Durably write the FORMAT file with the present version. Raises OSError."""
    # The parent directories come first, because an open that finds a FORMAT file does not sync them.
    sync_parent_directories(files, directory)
    replace_file(files, directory, FORMAT_FILE, _FORMAT_WORD + b"%d\n" % FORMAT_VERSION)
