"""The data directory of a multi-process node: its lock, its check at startup, and removal of spare parts.

The first process uses the directory itself, and each *further* process a directory of its own below it.
"""

from __future__ import annotations

import contextlib
import logging
import shutil
from typing import Final

from sadik.config import NodeConfig
from sadik.env.files import Files
from sadik.env.platforms import count_cores
from sadik.errors import DirectoryLocked, InvalidRequest, WrongFormat
from sadik.features.processes import process_directories as directories
from sadik.ids import PROCESSES_MAX, process_name
from sadik.node import backup_mark, identity

log = logging.getLogger("sadik.supervisor")

NAME_CHARACTERS_MAX: Final = 61
"""The longest name of a node with several processes. A process adds up to three characters."""
_SPARE: Final = "spare-process"
"""The name of a directory while it is being deleted, so that no start opens a half-deleted directory."""


def asked_processes(config: NodeConfig) -> int | None:
    """The number of processes that the options ask for; None if they do not say."""
    return min(count_cores(), PROCESSES_MAX) if config.processes == "auto" else config.processes


def needs_supervisor(config: NodeConfig, files: Files) -> bool:
    """Whether the options ask for several processes, or the directory has several."""
    if (asked_processes(config) or 1) > 1:
        return True
    root = config.data_directory
    # The node itself reports a directory that cannot be read.
    with contextlib.suppress(OSError):
        if config.storage.engine != "memory":
            return directories.FILE_NAME in files.names(root) or bool(directories.found_in(files, root))
    return False


class DataDirectory:
    """A locked and checked data directory.

    Attributes:
        node: Name of the node; None while a new directory has no identity record.
        wanted: The number of processes that the node is to have.
        found: Further processes that have a directory at the start.
    Raises:
        InvalidRequest: The options do not allow several processes.
        DirectoryLocked: Another node uses the directory.
        WrongFormat: A part of the directory is missing, or belongs to another node.
    """

    def __init__(self, config: NodeConfig, files: Files) -> None:
        if config.storage.engine == "memory":
            raise InvalidRequest(
                "a multi-process node needs persistent storage, so that a restarted process keeps its data: "
                "choose another --engine, such as log, or omit --processes"
            )
        self._config, self._files, self._root = config, files, config.data_directory
        _check_name(config.node_id)
        files.make_directory(self._root)
        with contextlib.ExitStack() as undo:
            try:
                self._lock = files.lock(f"{self._root}/{directories.LOCK_NAME}")
                undo.callback(self._lock.release)
                files.lock(f"{self._root}/LOCK").release()
            except BlockingIOError as error:
                raise DirectoryLocked(f"{self._root} is in use by another process") from error
            self._record = directories.read(files, self._root)
            self.found = directories.found_in(files, self._root)
            self._check_backup()
            first = self._read_first()
            self.node = first.node_id if first else None
            _check_name(self.node)
            self._listed = self._check_further(first) if first else set()
            stored = self._record.processes if self._record else max(self.found, default=1)
            self.wanted = asked_processes(config) or stored
            shutil.rmtree(f"{self._root}/{_SPARE}", ignore_errors=True)
            undo.pop_all()

    def close(self) -> None:
        """Release the lock in this process."""
        self._lock.release()

    def note_opened(self, number: int) -> None:
        """Record that a process has opened its directory. Raises OSError."""
        self._listed |= {number} - {1}
        self._write()

    def delete(self, number: int) -> None:
        """Delete the directory of a process that has ended and holds no data. Raises OSError."""
        self._listed.discard(number)
        self._write()
        spare = f"{self._root}/{_SPARE}"
        self._files.rename(directories.directory_of(self._root, number), spare)
        self._files.sync_directory(self._root)
        shutil.rmtree(spare)

    def _write(self) -> None:
        record = directories.ProcessesRecord(directories.FORMAT, self.wanted, tuple(sorted(self._listed)))
        if record != self._record:
            directories.write(self._files, self._root, self.wanted, self._listed)
            self._record = record

    def _check_backup(self) -> None:
        """Refuse a bad copy of a backup before any process can spread its flush timestamps to others."""
        files, root = self._files, self._root
        further = [directories.directory_of(root, number) for number in self.found]
        for path in (root, *further):
            backup_mark.check_location(files, path)
        if backup_mark.is_unchecked(files, root):
            for path in further:
                if files.names(path) and not files.exists(f"{path}/{identity.FROM_BACKUP}"):
                    raise backup_mark.copied_over(path)
        for path in (*further, root):
            backup_mark.check_copy(files, path, self._config.parts.engines.names())

    def _read_first(self) -> identity.IdentityRecord | None:
        root, engine = self._root, self._config.storage.engine
        if (self._record or self.found) and not directories.has_identity(self._files, root, engine):
            raise WrongFormat(
                f"the data files of process 1 are missing from {root}. Restore them from a backup; or, "
                f"if other nodes have the data, move {root} away and start with the same --node-id and a "
                "seed node"
            )
        return self._read(root, self._config.node_id)

    def _read(self, directory: str, name: str | None) -> identity.IdentityRecord | None:
        config = self._config
        return identity.read(
            self._files,
            directory,
            cluster=config.cluster,
            node_id=name,
            partitions=config.partitions,
            engine=config.storage.engine,
            hash=config.hash,
        )

    def _check_further(self, first: identity.IdentityRecord) -> set[int]:
        """Check the further processes' directories; returns the numbers of those with an identity record."""
        initialized = set()
        for number in self.found:
            path = directories.directory_of(self._root, number)
            if record := self._read(path, process_name(first.node_id, number)):
                if record.cluster_id != first.cluster_id:
                    raise WrongFormat(f"{path} belongs to another cluster: restore this node's own directory")
                initialized.add(number)
        for number in sorted({*(self._record.directories if self._record else ())} - initialized):
            path = directories.directory_of(self._root, number)
            if not self._config.storage.accept_loss:
                raise WrongFormat(
                    f"{path} is missing or empty, but held part of this node's data. Restore it from a "
                    "backup, or start once with --accept-loss to rebuild it from other replicas"
                )
            log.warning("%s is missing or empty; continuing without its data because of --accept-loss", path)
        return initialized


def _check_name(node: str | None) -> None:
    if node is not None and len(node) > NAME_CHARACTERS_MAX:
        raise InvalidRequest(
            f"the name of a multi-process node must be at most {NAME_CHARACTERS_MAX} characters, not "
            f"{len(node)}"
        )
