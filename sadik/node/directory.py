"""A node's data directory: its lock, its identity record and its two storage engines."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from sadik.config import NodeConfig
from sadik.env.files import Files, Lock
from sadik.errors import DirectoryLocked
from sadik.node import backup_mark
from sadik.node.environment import Environment
from sadik.node.identity import (
    FROM_BACKUP,
    IdentityRecord,
    check_stored_state,
    copy_identity_to_engine_directory,
    new_record_for,
    read_or_create,
)
from sadik.storage.engine import Engine


@dataclass(frozen=True, slots=True)
class DataDirectory:
    """An open data directory. With the memory engine it has no files, and ``lock`` is None."""

    path: str
    files: Files
    lock: Lock | None
    identity: IdentityRecord
    engine: Engine
    hint_engine: Engine

    @property
    def is_in_memory(self) -> bool:
        return self.lock is None

    def free_bytes(self) -> int | None:
        return None if self.is_in_memory else self.files.free_bytes(self.path)

    def is_from_backup(self) -> bool:
        """Return True if the directory still has the mark of a restored backup (``backup_mark.py``)."""
        return not self.is_in_memory and self.files.exists(f"{self.path}/{FROM_BACKUP}")

    def remove_backup_mark(self) -> None:
        self.files.remove(f"{self.path}/{FROM_BACKUP}")
        self.files.sync_directory(self.path)

    def close(self) -> None:
        """Close both engines and unlock the directory, even if one step fails."""
        with contextlib.ExitStack() as end:
            if self.lock is not None:
                end.callback(self.lock.release)
            end.callback(self.engine.close)
            end.callback(self.hint_engine.close)


def open_directory(
    config: NodeConfig, environment: Environment, identity: IdentityRecord | None, features: Sequence[str]
) -> DataDirectory:
    """Lock the directory, check its identity record, and open the engines.

    Args:
        identity: For a node that joins a cluster, the record to write into an empty directory.
        features: The names of this node's features, which must be those of its cluster.
    Raises:
        DirectoryLocked: Another process holds the lock.
        WrongFormat: The directory belongs to another node or program, has a newer format or other features,
            was out of use for too long, or is a wrongly copied backup.
        StorageError, OSError: It cannot be opened.
    """
    files, clock, entropy = environment.files, environment.clock, environment.entropy
    with contextlib.ExitStack() as undo:
        lock: Lock | None = None
        if config.storage.engine == "memory":
            identity = identity or new_record_for(config, clock, entropy, features)
        else:
            directory = config.data_directory
            files.make_directory(directory)
            try:
                lock = files.lock(f"{directory}/LOCK")
            except BlockingIOError as error:
                raise DirectoryLocked(f"{directory} is in use by another process") from error
            undo.callback(lock.release)
            backup_mark.check_location(files, directory)
            backup_mark.check_copy(files, directory, config.parts.engines.names())
            identity = read_or_create(files, config, clock, entropy, features, fresh=identity)
        engine = environment.open_engine(config, identity, files, clock, entropy)
        undo.callback(engine.close)
        hint_engine = environment.open_hint_engine(config, identity, files, clock, entropy)
        undo.callback(hint_engine.close)
        copy_identity_to_engine_directory(files, config.data_directory, identity)
        if config.storage.accept_loss:
            # The operator has accepted that corrupt parts of the log are given up.
            engine.accept_loss()
        check_stored_state(engine, identity, clock, config)
        undo.pop_all()
    return DataDirectory(config.data_directory, files, lock, identity, engine, hint_engine)
