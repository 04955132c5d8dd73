"""``sadik backup`` and ``sadik verify``.

Each node makes a checkpoint, and keeps its files until they are copied. A file on the backup's disk gets a
hard link, and other files are read from their node. The checkpoints of hints are made before those of data.
So a hint that is delivered meanwhile is in one of the two. The finished copy is verified while the nodes
still keep their files, so a damaged file of an earlier backup can be replaced.
"""

from __future__ import annotations

import base64
import logging
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn

from sadik.backup.contents import BackupContents, opened_backup
from sadik.backup.directory import (
    FORMAT,
    LOGS,
    BackupRecord,
    NodeCopy,
    directory_of,
    is_empty,
    manifest_digest,
    read_record,
)
from sadik.backup.verification import VerificationReport
from sadik.backup.verification import verify as read_whole
from sadik.cli import tables
from sadik.cli.member_access import MemberAccess, access_to
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession, RemoteCommand, people
from sadik.env.clock import SystemClock
from sadik.env.files import SystemFiles
from sadik.errors import CorruptRecord, SadikError, WrongFormat
from sadik.features.backups.copies import DIRECTORY as COPIES
from sadik.features.processes import whole_nodes
from sadik.ids import node_of
from sadik.plurals import counted
from sadik.storage.manifest import MANIFEST_FILE, Manifest
from sadik.storage.segment_file import HEADER_BYTES, SegmentHeader, segment_name, write_whole

_CHECKPOINT_TIMEOUT_S: Final = 120.0
"""How long a node may take to make its files durable."""
_RENEW_S: Final = 60.0
"""The interval at which waiting checkpoints are renewed, so their nodes keep them."""
_TRIES: Final = 3
"""Attempts to make all checkpoints. One fails if the layout settles between two nodes' checkpoints."""


class BackupDirectory(click.Path):
    """A command-line argument that names the existing directory of a backup."""

    def __init__(self) -> None:
        super().__init__(exists=True)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = os.fsdecode(super().convert(value, param, ctx))
        if os.path.isfile(path):
            self.fail(f"{path} is a file, and a backup is a directory: unpack an archive first", param, ctx)
        return path


@contextmanager
def reporting_errors(directory: str = "") -> Iterator[None]:
    """Turn errors of local files into ``RemoteError``, so they are reported like a node's errors.

    Args:
        directory: The path for errors that name no file.
    """
    # The engine's warnings are silenced. The command reports the same damage with the user's paths.
    logging.getLogger("sadik.storage").addHandler(logging.NullHandler())
    try:
        yield
    except RemoteError:
        raise
    except (SadikError, OSError) as error:
        detail = str(error)
        if isinstance(error, OSError):
            detail = f"{error.strerror or error}: {error.filename or directory}"
        raise RemoteError({"code": "ERR", "detail": detail, "outcome": "refused"}) from error


def reading_backup(session: CliSession, directory: str) -> AbstractContextManager[BackupContents]:
    """Open a backup, and name its damaged files."""
    return opened_backup(
        directory,
        partial(_note_reading, session),
        lambda damage: session.note(f"damaged: {damage.path}: {damage.reason}", "red"),
    )


def _note_reading(session: CliSession, log: str) -> None:
    """Name the log that is being read, but only on a terminal: cron would send the line as mail."""
    if people(stderr=True).is_terminal:
        session.note(f"reading {log}", "dim")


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

    def read(self, name: str, offset: int) -> bytes:
        query = {"checkpoint": self.document["checkpoint"], "file": name, "offset": offset, **self.relayed}
        return self.remote.ask("GET", "/v1/checkpoints", query=query).body

    @property
    def is_pending(self) -> bool:
        """True while the node copies its engine's data into the log format. No file is ready yet."""
        return bool(self.document.get("pending"))

    def wait(self) -> None:
        """Wait a moment for the files of a pending checkpoint."""
        order = {"of": self.log, "checkpoint": self.document["checkpoint"], **self.relayed}
        self.document.update(self.remote.post("/v1/checkpoints", order, timeout_s=_CHECKPOINT_TIMEOUT_S))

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
        same_disk: The data directories that are on the backup's disk.
        replaced: The files that were read from their nodes, because the earlier backup's are damaged.
    """

    directory: str
    since: str | None
    progress: Progress
    held: Sequence[OpenCheckpoint]
    files: SystemFiles = field(default_factory=SystemFiles)
    copied: int = 0
    linked: int = 0
    count: int = 0
    same_disk: set[str] = field(default_factory=set)
    replaced: list[str] = field(default_factory=list)
    _renewed_ns: int = 0
    _reused: dict[str, tuple[OpenCheckpoint, str, int]] = field(default_factory=dict)
    """The checkpoint, name and size of each file that comes from the earlier backup, by its path."""

    def copy(self, held: OpenCheckpoint) -> None:
        """Copy all files of one checkpoint. Raises RemoteError, OSError."""
        if held.is_pending:
            task = self.progress.add_task(f"{held.node} prepares its {held.log}", total=None)
            while held.is_pending:
                held.wait()
                self._renew_checkpoints()
            self.progress.remove_task(task)
        place = f"{self.directory}/{directory_of(held.node)}"
        os.makedirs(f"{place}/{held.log}", exist_ok=True)
        for name in held.document["contents"]:
            self._write(f"{place}/{name}", held.content(name))
        headers = {segment_name(it.header.number): it.header for it in held.manifest().segments}
        before = f"{self.since}/{directory_of(held.node)}" if self.since else None
        for file in held.document["files"]:
            name, size = file["name"], file["bytes"]
            salt = headers[os.path.basename(name)].salt
            source = f"{held.document['path']}/{name}"
            if _device_of(source, size, salt) == os.stat(place).st_dev:
                self.same_disk.add(held.document["path"].partition(f"/{COPIES}/")[0])
            if self._link(source, f"{place}/{name}", size, salt):
                self.linked += size
            elif before is not None and self._take(f"{before}/{name}", f"{place}/{name}", size, salt):
                self._reused[f"{place}/{name}"] = held, name, size
                self.linked += size
            else:
                self._fetch(held, name, f"{place}/{name}", size)
            self.count += 1
        self.files.sync_directory(f"{place}/{held.log}")
        self.files.sync_directory(place)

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
            # The earlier backup shares the file, and must not change.
            os.unlink(path)
            self.linked -= size
            self._fetch(held, name, path, size)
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
        """Link or copy a segment from the earlier backup. Returns False if that cannot give it."""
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
                    detail = f"{name} of node {held.node} ends after {offset} of {size} bytes"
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
        """Tell all nodes that their files are still wanted."""
        now_ns = SystemClock().monotonic_ns()
        if now_ns - self._renewed_ns > _RENEW_S * 1e9:
            self._renewed_ns = now_ns
            for one in self.held:
                if one.is_pending:
                    one.wait()
                elif one.document["files"]:
                    last = one.document["files"][-1]
                    one.read(last["name"], last["bytes"])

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
        return next((one.stat().st_dev for one in Path(path).parents if os.path.exists(one)), None)
    except OSError:
        return None


@click.command(cls=RemoteCommand, short_help="Take an online backup of the cluster.")
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False))
@click.option(
    "--since",
    metavar="BACKUP",
    type=BackupDirectory(),
    help="Take an incremental backup: transfer only data newer than this earlier backup. Both backups are "
    "self-contained, so either can be deleted.",
)
@click.option(
    "--partial",
    is_flag=True,
    help="Proceed even if W or more nodes are down. Data held only by those nodes is omitted.",
)
@click.pass_obj
def backup(session: CliSession, directory: str, since: str | None, partial: bool) -> int:
    """Back up the running cluster into DIR, a new directory on this machine.

    The backup contains every write acknowledged before it started. Files on the same file system are
    hard-linked rather than copied, so copy such a backup to another disk afterwards.

    The command ends with the checks of `sadik verify`. If a node's own files are corrupt, it keeps the
    backup, lists them, and exits with 1.
    """
    began_ms = SystemClock().wall_ms()
    with reporting_errors(directory):
        files = SystemFiles()
        if not is_empty(files, directory):
            raise click.UsageError(f"{directory} is not empty: a backup needs a directory of its own")
        status = session.remote.get("/v1/status")
        if since is not None and (flaw := _flaw_of(since, status["cluster_id"])):
            session.note(f"--since is ignored, and all data is transferred: {flaw}", "yellow")
            since = None
        # Each process of a node has logs of its own.
        members = whole_nodes.processes(session.remote.get("/v1/members")["members"])
        access = access_to(session, members, status["cluster_id"])
        nodes = access.remotes
        holders = {node["node"] for node in session.remote.get("/v1/layout")["nodes"]}
        names = {one["node"] for one in members if node_of(one["node"]) in holders}
        missing = sorted((holders | names) - nodes.keys())
        is_complete = len({*map(node_of, missing)}) < status.get("write_quorum_min", 1)
        if not (is_complete or partial):
            away = ", ".join(missing)
            advice = f"--partial makes a backup without the data that only {away} may have"
            detail = f"{away} cannot be reached: {advice}"
            raise RemoteError({"code": "UNAVAILABLE", "detail": detail, "outcome": "refused"})
        existed = os.path.isdir(directory)
        os.makedirs(directory, exist_ok=True)
        held: list[OpenCheckpoint] = []
        try:
            with access.explaining_errors():
                held += _hold(session, access, members)
            with access.explaining_errors(), _progress_bars(session) as progress:
                copier = BackupCopier(directory, since, progress, held)
                for one in held:
                    copier.copy(one)
                copies = [_copy_of(node, held) for node in nodes]
                record = BackupRecord(
                    FORMAT, status["cluster"], status["cluster_id"], began_ms, copies, missing
                )
                report = copier.verify(record)
            record.write(files, directory)
        except BaseException:
            for name in os.listdir(directory):
                shutil.rmtree(f"{directory}/{name}", ignore_errors=True)
            if not existed:
                os.rmdir(directory)
            raise
        finally:
            for one in held:
                one.release()
    whole = sorted({*map(node_of, nodes)})
    document = {
        "directory": directory,
        "nodes": whole,
        "missing": missing,
        "files": copier.count,
        "bytes": copier.copied + copier.linked,
        "bytes_copied": copier.copied,
        "same_disk": sorted(copier.same_disk),
        "replaced": len(copier.replaced),
        "sound": report.is_sound,
        "damages": [finding._asdict() for finding in report.findings],
        "gaps": [str(gap) for gap in report.gaps],
    }
    total, copied = (tables.size(number) for number in (copier.copied + copier.linked, copier.copied))
    session.show(
        document,
        f"{counted(len(whole), 'node')} in {directory}: {total}, of which {copied} were copied",
    )
    if missing and is_complete:
        session.note(
            f"made without {', '.join(missing)}: the other nodes have every write at its bucket's W", "yellow"
        )
    elif missing:
        session.note(f"the backup lacks data that only {', '.join(missing)} may have", "yellow")
    if copier.same_disk:
        session.note(
            f"the backup is on the same disk as the data in {', '.join(sorted(copier.same_disk))}, and "
            "would be lost with that disk: copy it to another one",
            "yellow",
        )
    if copier.replaced:
        what = counted(len(copier.replaced), "damaged file")
        session.note(f"{since} has {what}, which this backup has read from the nodes again", "yellow")
    if not report.is_sound:
        for line in _damage_lines(report):
            session.note(line, "red")
        session.note("the backup is kept, but fails verification: `sadik doctor` checks the nodes", "red")
    return 0 if report.is_sound else 1


def _copy_of(node: str, held: Sequence[OpenCheckpoint]) -> NodeCopy:
    """The entry of a node in the file ``BACKUP``, once none of its checkpoints is pending."""
    own = [one for one in held if one.node == node]
    manifests = {one.log: manifest_digest(one.content(f"{one.log}/{MANIFEST_FILE}")) for one in own}
    return NodeCopy(node, directory_of(node), manifests)


def _flaw_of(earlier: str, cluster_id: str) -> str:
    """The reason why a backup cannot build on an earlier one, or "". A daily backup must not stop for it."""
    try:
        record = read_record(SystemFiles(), earlier)
    except (WrongFormat, OSError) as error:
        return str(error)
    return "" if record.cluster_id == cluster_id else f"{earlier} is a backup of another cluster"


def _hold(session: CliSession, access: MemberAccess, members: whole_nodes.Parts) -> list[OpenCheckpoint]:
    """Make a checkpoint of each log of each process.

    Old replicas give data back once a layout has settled, and the conversion of a bucket moves its keys.
    Where that happens between two checkpoints, a key may be in neither: then all are made again.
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
                    document = remote.post(
                        "/v1/checkpoints", {"of": log, **named}, timeout_s=_CHECKPOINT_TIMEOUT_S
                    )
                    held.append(OpenCheckpoint(node, remote, access.relayed(node), log, document))
            # The two checkpoints of the last node have all other checkpoints of data between them.
            marks = {(one.node, one.document.get("conversions")) for one in held}
            if len(marks) == len(nodes) and _layout_step(session) == before:
                return held
        except BaseException:
            for one in held:
                one.release()
            raise
        for one in held:
            one.release()
    detail = "the layout or a bucket keeps changing: try again when `sadik moves` says that nothing moves"
    raise RemoteError({"code": "CONFLICT", "detail": detail, "outcome": "refused"})


def _layout_step(session: CliSession) -> tuple[int, str]:
    layout = session.remote.get("/v1/layout")
    return layout["version"], layout["step"]


def _progress_bars(session: CliSession) -> Progress:
    console = people(stderr=True)
    columns = [TextColumn("{task.description}"), BarColumn(), DownloadColumn(), TimeRemainingColumn()]
    hidden = session.as_json or not console.is_terminal
    return Progress(*columns, console=console, transient=True, disable=hidden)


@click.command(cls=RemoteCommand, short_help="Check a backup for corruption.")
@click.argument("directory", metavar="DIR", type=BackupDirectory())
@click.pass_obj
def verify(session: CliSession, directory: str) -> int:
    """Check a backup, or a stopped node's data directory, and list corrupt files.

    The command reads all data, changes nothing and contacts no node. It exits with 1 if it finds corruption,
    or if the backup has no intact copy of a strongly consistent partition.
    """
    with reporting_errors(directory):
        report = read_whole(SystemFiles(), directory.rstrip("/") or "/", partial(_note_reading, session))
    document = {
        "sound": report.is_sound,
        "damages": [finding._asdict() for finding in report.findings],
        "records": report.keys,
        "bytes": report.bytes,
        "lost": report.lost,
        "nameless": report.nameless,
        "missing": report.missing,
        "gaps": [str(gap) for gap in report.gaps],
    }
    read = f"{counted(report.logs, 'log')} with {counted(report.keys, 'record')}: nothing is damaged"
    session.show(document, *([] if report.findings else [read]), *_damage_lines(report))
    if report.missing:
        session.note(f"made without {', '.join(report.missing)}, which were down", "yellow")
    return 0 if report.is_sound else 1


def _damage_lines(report: VerificationReport) -> Iterator[str]:
    yield from (f"{path}: {reason}" for path, reason in report.findings)
    if report.findings:
        lost = counted(report.lost, "key") if report.lost else "no key"
        yield f"{lost} known by name cannot be read from any copy"
    if report.nameless:
        what = counted(report.nameless, "log")
        yield f"{what} lost parts without a trace of their keys: only other nodes' copies have those"
    yield from map(str, report.gaps)


COMMANDS: Final[tuple[click.Command, ...]] = (backup, verify)
