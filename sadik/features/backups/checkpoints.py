"""Checkpoints: point-in-time snapshots of a node's files, which ``sadik backup`` copies.

A node has two logs, called parts here: its data and its hints. For each, the backup program creates a
checkpoint (``begin``), downloads its files (``read``), and releases it (``release``). These requests arrive
through ``relay.py``. A checkpoint pins its files, so compaction cannot free their space. The node therefore
releases it by itself if its lease expires or the disk fills up.

The contents of an engine other than the log are first copied into a temporary log (``engine_copy.py``). Such
a checkpoint is pending until the copy is complete (``wait``).
"""

from __future__ import annotations

import asyncio
import base64
import shutil
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec

from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.env.files import Files
from sadik.env.worker import Worker
from sadik.errors import InvalidRequest, StorageError, StorageFailed, Unavailable
from sadik.features.backups import engine_copy
from sadik.node.background import computed
from sadik.node.backup_mark import MARK_TEXT
from sadik.node.identity import FILE_NAME as BIRTH
from sadik.node.identity import FROM_BACKUP, IdentityRecord
from sadik.node.identity import encode as encode_identity
from sadik.node.throttle import Throttle
from sadik.storage.checkpoint import Checkpoint, CheckpointFile
from sadik.storage.engine import Engine
from sadik.storage.key_value_engine import KeyValueEngine
from sadik.storage.log_directory import FORMAT_FILE
from sadik.storage.log_engine import LogEngine
from sadik.storage.manifest import MANIFEST_FILE, Manifest
from sadik.storage.service import SyncService

PIECE_BYTES: Final = 1 << 20
"""The maximum number of bytes of a file in one reply. Reading this much hardly delays clients."""
LEASE_S: Final = 600.0
"""A checkpoint is released after this time without a request for it."""
DISK_IS_FULL: Final = "the node's disk is nearly full"
"""The reason given for an early release. It tells ``sadik backup`` that a retry would not help."""
_CHECK_S: Final = 5.0
_POLL_S: Final = 0.005
_WAIT_S: Final = 1.0


class NodeLog(NamedTuple):
    """The engine and the sync service of the node's data, or of its hints."""

    engine: Engine
    sync: SyncService


@dataclass(slots=True)
class _PinnedCheckpoint:
    """A checkpoint that a backup is downloading.

    Attributes:
        part: The name of the log's directory.
        path: The directory to which all file names are relative.
        conversions: The value of ``WritePauses.conversion_tag`` when the checkpoint began. ``sadik backup``
            compares the tags of a node's checkpoints, to detect that a conversion gave keys new digests in
            between.
        contents: The small files, by name. It is empty while the checkpoint is pending.
        files: The files that the backup must download with ``read``, by name.
        used_ns: The time of the last request, from which the lease runs.
        lost: The reason, if the node has released the checkpoint early.
    """

    checkpoint: Checkpoint | engine_copy.EngineCopy
    part: str
    path: str
    conversions: str = ""
    contents: dict[str, bytes] = field(default_factory=dict)
    files: dict[str, CheckpointFile] = field(default_factory=dict)
    used_ns: int = 0
    lost: str = ""

    def document(self, name: str) -> dict[str, Any]:
        return {
            "checkpoint": name,
            "path": self.path,
            "conversions": self.conversions,
            "pending": not self.contents,
            "contents": {name: base64.b64encode(data).decode() for name, data in self.contents.items()},
            "files": [{"name": name, "bytes": file.bytes} for name, file in self.files.items()],
        }


class Checkpoints:
    """Makes, reads and releases checkpoints.

    Args:
        directory: The data directory.
        parts: The logs, by the names of their directories.
        conversions: ``WritePauses.conversion_tag``.
    """

    def __init__(
        self,
        directory: str,
        parts: Mapping[str, NodeLog],
        *,
        identity: IdentityRecord,
        files: Files,
        clock: Clock,
        entropy: Entropy,
        worker: Worker,
        throttle: Throttle,
        conversions: Callable[[], str] = lambda: "",
    ) -> None:
        self._conversions = conversions
        self._identity = identity
        self._directory = directory
        self._parts = parts
        self._files = files
        self._clock = clock
        self._entropy = entropy
        self._worker = worker
        self._throttle = throttle
        self._pinned: dict[str, _PinnedCheckpoint] = {}
        self._timer: asyncio.TimerHandle | None = None
        if any(isinstance(part.engine, KeyValueEngine) for part in parts.values()):
            # An earlier process may have ended during a backup. `Files` cannot remove a directory.
            shutil.rmtree(f"{directory}/{engine_copy.DIRECTORY}", ignore_errors=True)

    async def begin(self, part: str) -> dict[str, Any]:
        """Make a checkpoint of a log, and return the document that lists its files.

        In the document, ``contents`` has the small files in base64, and ``files`` lists the others. Names are
        relative to ``path``. If ``pending`` is set there are no files yet, and ``wait`` lists them later.

        Raises:
            InvalidRequest: There is no such log, or its engine cannot be copied.
            StorageError: The log cannot be synced or read.
        """
        if part not in self._parts:
            raise InvalidRequest(f"unknown log {part[:64]!r}; available: {', '.join(self._parts)}")
        conversions = self._conversions()
        engine, sync = self._parts[part]
        name = self._entropy.random_bytes(8).hex()
        if isinstance(engine, LogEngine):
            pinned = await self._pin_log(part, engine, sync)
        elif isinstance(engine, KeyValueEngine):
            directory = f"{self._directory}/{engine_copy.DIRECTORY}/{name}"
            copy = engine_copy.EngineCopy(
                engine,
                directory,
                part,
                files=self._files,
                clock=self._clock,
                worker=self._worker,
                throttle=self._throttle,
            )
            pinned = _PinnedCheckpoint(copy, part, directory)
        else:
            kind = engine.statistics().engine
            raise InvalidRequest(f"a node with --engine {kind} has no files to copy: use `sadik export`")
        pinned.conversions, pinned.used_ns = conversions, self._clock.monotonic_ns()
        self._pinned[name] = pinned
        if self._timer is None:
            self._release_idle()
        return pinned.document(name)

    async def wait(self, checkpoint: str) -> dict[str, Any]:
        """Wait up to a second for a pending checkpoint, and return its document.

        Raises:
            Unavailable: The checkpoint has been released.
            StorageError: The engine cannot be copied.
        """
        pinned = self._find(checkpoint)
        pinned.used_ns = self._clock.monotonic_ns()
        copy = pinned.checkpoint
        if isinstance(copy, engine_copy.EngineCopy) and not pinned.contents:
            await asyncio.wait([copy.done], timeout=_WAIT_S)
            # This raises if the checkpoint was released during the wait.
            self._find(checkpoint)
            if copy.done.done():
                if isinstance(result := copy.done.result(), str):
                    raise StorageError(f"node {self._identity.node_id} cannot be backed up: {result}")
                # The copy is a data directory of the log engine.
                record = msgspec.structs.replace(self._identity, engine="log", is_copied=False)
                try:
                    self._list_files(pinned, *result, {BIRTH: encode_identity(record)})
                except OSError as error:
                    raise StorageError(f"cannot read this node's files: {error}") from error
        return pinned.document(checkpoint)

    async def _pin_log(self, part: str, engine: LogEngine, sync: SyncService) -> _PinnedCheckpoint:
        """Create a checkpoint of a log engine, wait until it is durable, and list its files."""
        checkpoint = engine.checkpoint()
        pinned = _PinnedCheckpoint(checkpoint, part, self._directory)
        try:
            # The checkpoint covers the writes so far, and can list its files only once these are synced.
            while not checkpoint.is_durable:
                if engine.refuses_writes:
                    raise StorageFailed("cannot back up this node: its disk has failed")
                sync.sync_soon()
                await asyncio.sleep(_POLL_S)
            self._list_files(pinned, checkpoint.manifest(), checkpoint.files(), {})
        except OSError as error:
            checkpoint.release()
            raise StorageError(f"cannot read this node's files: {error}") from error
        except BaseException:
            checkpoint.release()
            raise
        return pinned

    def _list_files(
        self,
        pinned: _PinnedCheckpoint,
        manifest: Manifest,
        files: list[CheckpointFile],
        extra_contents: Mapping[str, bytes],
    ) -> None:
        """List the files of a checkpoint, and read the small ones. Raises OSError."""
        part = pinned.part
        contents = {f"{part}/{MANIFEST_FILE}": manifest.file(), **extra_contents}
        for name in (BIRTH, f"{part}/{BIRTH}", f"{part}/{FORMAT_FILE}"):
            if self._files.exists(f"{pinned.path}/{name}"):
                contents[name] = self._read_file(f"{pinned.path}/{name}")
        # The extra file makes a node that starts on these files check that they were not copied over a newer
        # directory (`node/backup_mark.py`).
        pinned.contents = contents | {FROM_BACKUP: MARK_TEXT}
        pinned.files = {f"{part}/{file.name}": file for file in files}

    async def read(self, checkpoint: str, name: str, offset: int) -> bytes:
        """Return up to ``PIECE_BYTES`` of a file from ``offset``; empty at the end of the file.

        Raises:
            InvalidRequest: The checkpoint has no such file.
            Unavailable: The checkpoint has been released.
            StorageError: The file cannot be read.
        """
        pinned = self._find(checkpoint)
        if name not in pinned.files:
            raise InvalidRequest(f"the checkpoint has no file {name[:100]!r}")
        began_ns = pinned.used_ns = self._clock.monotonic_ns()
        path = pinned.files[name].path
        try:
            with closing(self._files.open(path)) as file:
                # Read in a worker thread, because the file may not be in the page cache.
                piece = await computed(self._worker.compute, lambda: file.read_at(PIECE_BYTES, offset))
        except OSError as error:
            raise StorageError(f"{path} cannot be read: {error}") from error
        await self._throttle.rest(self._clock.monotonic_ns() - began_ns, len(piece))
        return piece

    def release(self, checkpoint: str) -> None:
        """Release a checkpoint. An unknown name is ignored."""
        if (pinned := self._pinned.pop(checkpoint, None)) is not None:
            # A lost checkpoint is released already, which makes this call do nothing.
            pinned.checkpoint.release()

    def stop(self) -> None:
        """Release all checkpoints, before the engines are closed."""
        for name in list(self._pinned):
            self.release(name)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _find(self, name: str) -> _PinnedCheckpoint:
        pinned = self._pinned.get(name)
        if pinned is None or pinned.lost:
            reason = pinned.lost if pinned is not None else "it was released, or the node has restarted"
            raise Unavailable(f"the checkpoint is no longer available: {reason}")
        return pinned

    def _read_file(self, path: str) -> bytes:
        file = self._files.open(path)
        try:
            return file.read_at(file.size(), 0)
        finally:
            file.close()

    def _release_idle(self) -> None:
        """Release idle checkpoints, and all checkpoints if the disk is nearly full."""
        self._timer = None
        is_full = self._is_full()
        now_ns = self._clock.monotonic_ns()
        for name, pinned in list(self._pinned.items()):
            is_idle = now_ns - pinned.used_ns > LEASE_S * 1e9
            # A released checkpoint keeps its entry, so that `_find` can give the reason. A later check
            # deletes the entry, once the checkpoint has been idle for the time of a lease.
            if pinned.lost and is_idle:
                del self._pinned[name]
            elif not pinned.lost and (is_full or is_idle):
                pinned.lost = DISK_IS_FULL if is_full else "its lease has expired"
                pinned.checkpoint.release()
        if self._pinned:
            self._timer = asyncio.get_running_loop().call_later(_CHECK_S, self._release_idle)

    def _is_full(self) -> bool:
        """Whether the disk is so full that the engines will soon refuse writes."""
        writers = [
            *(part.engine for part in self._parts.values()),
            *(pinned.checkpoint for pinned in self._pinned.values()),
        ]
        reserves = [
            writer.reserve_bytes
            for writer in writers
            if isinstance(writer, LogEngine | engine_copy.EngineCopy)
        ]
        try:
            # A log refuses writes when only its reserve is free. Twice that leaves time to release the
            # checkpoints first.
            return self._files.free_bytes(self._directory) < 2 * max(reserves, default=0)
        except OSError:
            return False
