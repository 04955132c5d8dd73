"""Makes the checkpoints of a backup, and copies their files.

``sadik backup`` calls this module. Each node makes a checkpoint of each log, and keeps its files until they
are copied. A file on the backup's disk is hard-linked, and other files are downloaded from their node. All
hint logs are checkpointed before any data log, so a hint that is delivered meanwhile is in at least one of
the two. The finished copy is verified while the nodes still keep their files, so a damaged file taken from an
earlier backup can be downloaded again.

Requests are retried (``remote.py``). If a checkpoint is lost all the same, as when its node restarts, the
backup begins again with new checkpoints of all nodes, and reuses the segments that it has copied.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from rich.progress import Progress

from sadik.backup.directory import (
    LOGS,
    BackupRecord,
    directory_of,
)
from sadik.backup.limits import check_file
from sadik.backup.verification import VerificationReport
from sadik.backup.verification import verify as read_whole
from sadik.cli.backup.member_access import MemberAccess
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession
from sadik.env.clock import SystemClock
from sadik.env.files import SystemFiles
from sadik.errors import CorruptRecord, WrongFormat
from sadik.features.backups.engine_copy import DIRECTORY as COPIES
from sadik.features.processes import whole_nodes
from sadik.ids import node_of
from sadik.storage.manifest import MANIFEST_FILE, Manifest
from sadik.storage.segment_file import (
    HEADER_BYTES,
    TEMPORARY_SUFFIX,
    SegmentHeader,
    segment_name,
    write_whole,
)

_CHECKPOINT_TIMEOUT_S: Final = 120.0
"""How long a node may take to make its files durable."""
_RENEW_S: Final = 60.0
"""The interval at which waiting checkpoints are renewed, so their nodes keep them."""
_TRIES: Final = 3
"""Attempts to make all checkpoints. One fails if the layout settles between two nodes' checkpoints."""
_ABANDONED: Final = ".abandoned-"
"""The prefix of the directories with the files of failed attempts. No node's directory begins with a dot."""


class OpenCheckpoint(NamedTuple):
    """A checkpoint of one of a node's logs. ``relayed`` has the parameters by which requests reach it."""

    node: str
    remote: Remote
    relayed: dict[str, str]
    log: str
    document: Document

    def manifest(self) -> Manifest:
        return Manifest.decode(self.content(f"{self.log}/{MANIFEST_FILE}"))

    def content(self, name: str) -> bytes:
        return base64.b64decode(self.document["contents"][name])

    def read(self, name: str, offset: int, *, retries: bool = True) -> bytes:
        query = {"checkpoint": self.document["checkpoint"], "file": name, "offset": offset, **self.relayed}
        return self.remote.ask("GET", "/v1/checkpoints", query=query, idempotent=retries).body

    @property
    def is_pending(self) -> bool:
        """True while the node copies its engine's data into the log format. No file is ready yet."""
        return bool(self.document.get("pending"))

    def wait(self, *, retries: bool = True) -> None:
        """Wait a moment for the files of a pending checkpoint."""
        request = {"of": self.log, "checkpoint": self.document["checkpoint"], **self.relayed}
        self.document.update(_post(self.remote, request, retries=retries))

    def renew(self) -> None:
        """Tell the node that the files are still wanted. A failure matters only once a file is needed."""
        with suppress(RemoteError):
            if self.is_pending:
                self.wait(retries=False)
            elif files := self.document["files"]:
                self.read(files[-1]["name"], files[-1]["bytes"], retries=False)

    def release(self) -> None:
        # A node that cannot be reached releases it by itself.
        with suppress(RemoteError):
            query = {"checkpoint": self.document["checkpoint"], **self.relayed}
            self.remote.ask("DELETE", "/v1/checkpoints", query=query)


@dataclass
class BackupCopier:
    """Copies or links the files of checkpoints into a backup.

    Attributes:
        since: Directory of an earlier backup.
        copied, linked: The bytes that were copied, and the bytes that were hard-linked.
        shared: The bytes that are hard links to the nodes' own files.
        same_disk: The data directories that are on the backup's disk.
        replaced: The files that were read from their nodes, because the earlier backup's are damaged.
    """

    directory: str
    since: str | None
    progress: Progress
    held: Sequence[OpenCheckpoint] = ()
    files: SystemFiles = field(default_factory=SystemFiles)
    copied: int = 0
    linked: int = 0
    shared: int = 0
    count: int = 0
    same_disk: set[str] = field(default_factory=set)
    replaced: list[str] = field(default_factory=list)
    _renewed_ns: int = 0
    _abandoned: list[str] = field(default_factory=list)
    _reused: dict[str, tuple[OpenCheckpoint, str, int]] = field(default_factory=dict)
    """The checkpoint, name and size of each file that comes from the earlier backup, by its path."""

    def copy(self, held: Sequence[OpenCheckpoint]) -> None:
        """Copy the files of checkpoints, which stay open until ``release``. Raises RemoteError, OSError."""
        self.held = held
        for checkpoint in held:
            self._copy_checkpoint(checkpoint)
        for directory in self._abandoned:
            shutil.rmtree(directory)

    def release(self) -> None:
        held, self.held = self.held, ()
        for checkpoint in held:
            checkpoint.release()

    def abandon(self) -> None:
        """Set the files of a failed ``copy`` aside, from where the next one reuses them. Raises OSError."""
        self.release()
        names = [name for name in os.listdir(self.directory) if not name.startswith(_ABANDONED)]
        os.mkdir(aside := f"{self.directory}/{_ABANDONED}{len(self._abandoned)}")
        for name in names:
            os.rename(f"{self.directory}/{name}", f"{aside}/{name}")
        self._abandoned.append(aside)
        self._reused.clear()
        self.copied = self.linked = self.shared = self.count = 0
        for task in self.progress.task_ids:
            self.progress.remove_task(task)

    def _copy_checkpoint(self, held: OpenCheckpoint) -> None:
        if held.is_pending:
            task = self.progress.add_task(f"{held.node} is preparing its {held.log}", total=None)
            while held.is_pending:
                held.wait()
                self._renew_checkpoints()
            self.progress.remove_task(task)
        destination = f"{self.directory}/{directory_of(held.node)}"
        os.makedirs(f"{destination}/{held.log}", exist_ok=True)
        for name in held.document["contents"]:
            self._write(f"{destination}/{name}", held.content(name))
        headers = {segment_name(it.header.number): it.header for it in held.manifest().segments}
        earlier = f"{self.since}/{directory_of(held.node)}" if self.since else None
        abandoned = [f"{directory}/{directory_of(held.node)}" for directory in self._abandoned]
        for file in held.document["files"]:
            name, size = file["name"], file["bytes"]
            salt = headers[os.path.basename(name)].salt
            source = f"{held.document['path']}/{name}"
            if _device_of(source, size, salt) == os.stat(destination).st_dev:
                self.same_disk.add(held.document["path"].partition(f"/{COPIES}/")[0])
            if self._link(source, f"{destination}/{name}", size, salt):
                self.linked += size
                self.shared += size
            elif earlier is not None and self._take(f"{earlier}/{name}", f"{destination}/{name}", size, salt):
                self._reused[f"{destination}/{name}"] = held, name, size
                self.linked += size
            elif any(self._take(f"{old}/{name}", f"{destination}/{name}", size, salt) for old in abandoned):
                self.copied += size
            else:
                self._fetch(held, name, f"{destination}/{name}", size)
            self.count += 1
        self.files.sync_directory(f"{destination}/{held.log}")
        self.files.sync_directory(destination)

    def verify(self, record: BackupRecord) -> VerificationReport:
        """Verify the copy, and replace damaged files of the earlier backup. Raises RemoteError, OSError."""
        task = self.progress.add_task("verifying", total=None)

        def show(log: str) -> None:
            self.progress.update(task, description=f"verifying {log}")
            self._renew_checkpoints()

        report = read_whole(self.files, self.directory, show, record)
        # A finding names a file, or a whole log.
        damaged = tuple(finding.path for finding in report.findings)
        self.replaced = [path for path in self._reused if path.startswith(damaged)]
        for path in self.replaced:
            held, name, size = self._reused[path]
            # The earlier backup shares the file, and must not change. It stays here if the fetch fails.
            fetched = Path(path + TEMPORARY_SUFFIX)
            try:
                self._fetch(held, name, str(fetched), size)
                fetched.replace(path)
            finally:
                fetched.unlink(missing_ok=True)
            self.linked -= size
            self.files.sync_directory(os.path.dirname(path))
        return read_whole(self.files, self.directory, show, record) if self.replaced else report

    def _link(self, source: str, target: str, size: int, salt: bytes) -> bool:
        """Hard-link a segment if the local file is the right one. Its path may be from another machine."""
        if not _is_segment(source, size, salt):
            return False
        try:
            os.link(source, target)
        except OSError:
            return False
        return True

    def _take(self, source: str, target: str, size: int, salt: bytes) -> bool:
        """Link or copy a segment from an earlier backup or attempt. Returns False if that lacks it."""
        if not _is_segment(source, size, salt):
            return False
        if not self._link(source, target, size, salt):
            try:
                shutil.copyfile(source, target)
            except OSError:
                Path(target).unlink(missing_ok=True)
                return False
            self._sync(target)
        return True

    def _fetch(self, held: OpenCheckpoint, name: str, target: str, size: int) -> None:
        task = self.progress.add_task(f"{held.node} {name}", total=size)
        file = self.files.open(target, create=True)
        try:
            offset = 0
            while offset < size:
                piece = held.read(name, offset)
                if not piece:
                    detail = f"{name} of node {held.node} is truncated after {offset} of {size} bytes"
                    raise RemoteError({"code": "ERR", "detail": detail, "outcome": "refused"})
                write_whole(file, piece, offset)
                offset += len(piece)
                self.progress.update(task, completed=offset)
                self._renew_checkpoints()
            file.sync()
        finally:
            file.close()
        self.progress.remove_task(task)
        self.copied += size

    def _renew_checkpoints(self) -> None:
        now_ns = SystemClock().monotonic_ns()
        if now_ns - self._renewed_ns > _RENEW_S * 1e9:
            self._renewed_ns = now_ns
            for checkpoint in self.held:
                checkpoint.renew()

    def _write(self, path: str, data: bytes) -> None:
        if not os.path.exists(path):
            file = self.files.open(path, create=True)
            try:
                write_whole(file, data, 0)
                file.sync()
            finally:
                file.close()

    def _sync(self, path: str) -> None:
        file = self.files.open(path, write=True)
        try:
            file.sync()
        finally:
            file.close()


def _is_segment(path: str, size: int, salt: bytes) -> bool:
    """Whether a file is a segment with this salt and this size."""
    try:
        check_file(path)
        with open(path, "rb") as file:
            header = SegmentHeader.decode(file.read(HEADER_BYTES))
            return header.salt == salt and os.fstat(file.fileno()).st_size == size
    except (OSError, CorruptRecord, WrongFormat):
        return False


def _device_of(path: str, size: int, salt: bytes) -> int | None:
    """The disk of a node's segment, or None if it is on another machine.

    Often only the node may read its directory. Then the nearest directory around it tells the disk.
    """
    try:
        with open(path, "rb") as file:
            return os.fstat(file.fileno()).st_dev if _is_segment(path, size, salt) else None
    except PermissionError:
        return next((parent.stat().st_dev for parent in Path(path).parents if os.path.exists(parent)), None)
    except OSError:
        return None


def make_checkpoints(
    session: CliSession, access: MemberAccess, members: whole_nodes.Parts
) -> list[OpenCheckpoint]:
    """Make a checkpoint of each log of each process.

    Former replicas delete their data once a layout has settled, and the conversion of a bucket moves its
    keys. If either happens between two checkpoints, a key may be in neither, so all checkpoints are made
    again.
    """
    groups, nodes = whole_nodes.by_node(members), access.remotes
    for _ in range(_TRIES):
        before = _layout_step(session)
        held: list[OpenCheckpoint] = []
        try:
            for log in reversed(LOGS):
                for node, remote in nodes.items():
                    # Older versions refuse the field "process", and have only one process.
                    named = {"process": node} if len(groups[node_of(node)]) > 1 else access.relayed(node)
                    # A retry may leave a second checkpoint, which its node releases when the lease ends.
                    document = _post(remote, {"of": log, **named})
                    held.append(OpenCheckpoint(node, remote, access.relayed(node), log, document))
            # Detect a conversion: each node's two checkpoints must report the same conversion state. This
            # suffices because all other data checkpoints are made between the two of the last node.
            marks = {(checkpoint.node, checkpoint.document.get("conversions")) for checkpoint in held}
            if len(marks) == len(nodes) and _layout_step(session) == before:
                return held
        except BaseException:
            for checkpoint in held:
                checkpoint.release()
            raise
        for checkpoint in held:
            checkpoint.release()
    detail = (
        "the layout or a bucket keeps changing: "
        "try again when `sadik moves` shows no rebalancing or conversion"
    )
    raise RemoteError({"code": "CONFLICT", "detail": detail, "outcome": "refused"})


def _layout_step(session: CliSession) -> tuple[int, str]:
    layout = fetch_document(session.remote, "/v1/layout")
    return layout["version"], layout["step"]


def fetch_document(remote: Remote, path: str) -> Document:
    """Like ``Remote.get``, but with the retries that a long-running job needs."""
    return remote.parsed(remote.ask("GET", path, idempotent=True))


def _post(remote: Remote, request: Document, *, retries: bool = True) -> Document:
    answer = remote.ask(
        "POST",
        "/v1/checkpoints",
        headers={"Content-Type": "application/json"},
        body=json.dumps(request).encode(),
        timeout_s=_CHECKPOINT_TIMEOUT_S,
        idempotent=retries,
    )
    return remote.parsed(answer)
