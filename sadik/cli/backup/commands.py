"""``sadik backup`` and ``sadik verify``, and the helpers of all commands that read a backup.

``copier.py`` creates the checkpoints and copies their files. This module checks that enough nodes are
reachable, restarts the copy if a checkpoint is lost, and reports the result.
"""

from __future__ import annotations

import logging
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, Final

import click
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn

from sadik.backup.contents import BackupContents, opened_backup
from sadik.backup.directory import (
    FORMAT,
    BackupRecord,
    NodeCopy,
    directory_of,
    is_empty,
    manifest_digest,
    read_record,
)
from sadik.backup.verification import VerificationReport
from sadik.backup.verification import verify as read_whole
from sadik.cli.backup.copier import BackupCopier, OpenCheckpoint, fetch_document, make_checkpoints
from sadik.cli.backup.member_access import access_to
from sadik.cli.output import tables
from sadik.cli.remote import Document, RemoteError
from sadik.cli.session import CliSession, RemoteCommand, people
from sadik.env.clock import SystemClock
from sadik.env.files import SystemFiles
from sadik.errors import SadikError, WrongFormat
from sadik.features.backups.checkpoints import DISK_IS_FULL
from sadik.features.processes import whole_nodes
from sadik.ids import node_of
from sadik.plurals import counted
from sadik.shell import quoted_path
from sadik.storage.manifest import MANIFEST_FILE

_RESTARTS_MAX: Final = 2
_LOST_CODES: Final = ("UNAVAILABLE", "UNREACHABLE", "LOADING", "LOST", "TIMEOUT")


class BackupDirectory(click.Path):
    """A command-line argument that names the existing directory of a backup."""

    def __init__(self) -> None:
        super().__init__(exists=True)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = os.fsdecode(super().convert(value, param, ctx))
        if os.path.isfile(path):
            self.fail(
                f"{path} is a file, but a backup is a directory; if it is an archive, unpack it first",
                param,
                ctx,
            )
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
    hard-linked rather than copied, so chown or chmod of such a backup also changes the node's files. Copy
    it to another disk instead.

    The command ends with the checks of `sadik verify`. If a node's own files are corrupt, it keeps the
    backup, lists them, and exits with 1. It also keeps a backup that it cannot verify.
    """
    began_ms = SystemClock().wall_ms()
    with reporting_errors(directory):
        files = SystemFiles()
        if not is_empty(files, directory):
            raise click.UsageError(f"backup directory {directory} is not empty")
        status = session.remote.get("/v1/status")
        if since is not None and (flaw := _why_unusable(since, status["cluster_id"])):
            session.note(f"--since is ignored, and all data is transferred: {flaw}", "yellow")
            since = None
        with _progress_bars(session) as progress:
            copier = BackupCopier(directory, since, progress)
            try:
                with _removed_on_failure(directory):
                    copies, missing = _copy_with_restarts(session, copier, status, partial)
                record = BackupRecord(
                    FORMAT, status["cluster"], status["cluster_id"], began_ms, copies, missing
                )
                report = _finish(copier, record)
            finally:
                copier.release()
    node_names = sorted({node_of(copy.node) for copy in copies})
    document = {
        "directory": directory,
        "nodes": node_names,
        "missing": missing,
        "files": copier.count,
        "bytes": copier.copied + copier.linked,
        "bytes_copied": copier.copied,
        "bytes_shared": copier.shared,
        "same_disk": sorted(copier.same_disk),
        "replaced": len(copier.replaced),
        "sound": report.is_intact,
        "damages": [finding._asdict() for finding in report.findings],
        "gaps": [str(gap) for gap in report.gaps],
    }
    total, copied = (tables.size(number) for number in (copier.copied + copier.linked, copier.copied))
    session.show(
        document,
        f"{counted(len(node_names), 'node')} in {directory}: {total}, of which {copied} were copied",
    )
    if missing and _is_complete(missing, status):
        session.note(
            f"made without {', '.join(missing)}: "
            "the other nodes have every write that used its bucket's write quorum",
            "yellow",
        )
    elif missing:
        session.note(f"the backup lacks data that only {', '.join(missing)} may have", "yellow")
    _note_shared_files(session, copier)
    if copier.replaced:
        what = counted(len(copier.replaced), "damaged file")
        session.note(f"{since} has {what}, which this backup fetched from the nodes again", "yellow")
    if not report.is_intact:
        for line in _damage_lines(report):
            session.note(line, "red")
        session.note(
            "the backup was kept, but failed verification; run `sadik doctor` to check the nodes", "red"
        )
    return 0 if report.is_intact else 1


def _copy_with_restarts(
    session: CliSession, copier: BackupCopier, status: Document, partial: bool
) -> tuple[list[NodeCopy], list[str]]:
    """Run ``_copy_cluster``, and begin again if a node or its checkpoint is lost during the copying."""
    for _ in range(_RESTARTS_MAX):
        try:
            return _copy_cluster(session, copier, status, partial)
        except RemoteError as error:
            is_lost = error.is_from_proxy or error.document["code"] in _LOST_CODES
            # A node with a full disk would lose the next checkpoint, too.
            if not (copier.held and is_lost) or DISK_IS_FULL in str(error):
                raise
            session.note(f"continuing with new checkpoints: {error.document['detail']}", "yellow")
            copier.abandon()
    return _copy_cluster(session, copier, status, partial)


def _copy_cluster(
    session: CliSession, copier: BackupCopier, status: Document, partial: bool
) -> tuple[list[NodeCopy], list[str]]:
    """Copy the logs of all reachable members. Returns their entries, and the names of the other members."""
    # Each process of a node has logs of its own.
    members = whole_nodes.processes(fetch_document(session.remote, "/v1/members")["members"])
    access = access_to(session, members, status["cluster_id"])
    nodes = access.remotes
    holders = {node["node"] for node in fetch_document(session.remote, "/v1/layout")["nodes"]}
    names = {member["node"] for member in members if node_of(member["node"]) in holders}
    missing = sorted((holders | names) - nodes.keys())
    if not (partial or _is_complete(missing, status)):
        away = ", ".join(missing)
        advice = f"--partial makes a backup without the data that only {away} may have"
        detail = f"{away} cannot be reached: {advice}"
        raise RemoteError({"code": "UNAVAILABLE", "detail": detail, "outcome": "refused"})
    with access.explaining_errors():
        copier.copy(make_checkpoints(session, access, members))
    return [_copy_of(node, copier.held) for node in nodes], missing


def _is_complete(missing: Sequence[str], status: Document) -> bool:
    """Whether the other nodes have every write that was acknowledged at its bucket's W."""
    write_quorum: int = status.get("write_quorum_min", 1)
    return len({*map(node_of, missing)}) < write_quorum


@contextmanager
def _removed_on_failure(directory: str) -> Iterator[None]:
    """Make the directory of a backup, and remove an incomplete copy from it."""
    existed = os.path.isdir(directory)
    os.makedirs(directory, exist_ok=True)
    try:
        yield
    except BaseException:
        for name in os.listdir(directory):
            shutil.rmtree(f"{directory}/{name}", ignore_errors=True)
        if not existed:
            os.rmdir(directory)
        raise


def _finish(copier: BackupCopier, record: BackupRecord) -> VerificationReport:
    """Verify a complete copy, and mark it as a backup even if the verification fails or is interrupted."""
    try:
        with reporting_errors(copier.directory):
            return copier.verify(record)
    except RemoteError as error:
        detail = (
            f"the backup is complete and kept, but could not be verified: {error.document['detail']}. Run "
            f"`sadik verify {quoted_path(os.path.abspath(copier.directory))}`"
        )
        raise RemoteError({"code": "ERR", "detail": detail, "outcome": "refused"}) from error
    finally:
        record.write(copier.files, copier.directory)


def _note_shared_files(session: CliSession, copier: BackupCopier) -> None:
    """Warn if the backup shares its disk, or its files, with a node."""
    if copier.same_disk:
        session.note(
            f"the backup is on the same disk as the data in {', '.join(sorted(copier.same_disk))}, and "
            "would be lost with that disk: copy it to another one",
            "yellow",
        )
    if copier.shared:
        path = os.path.abspath(copier.directory)
        session.note(
            "its segments are hard links to the nodes' own files, so a chown or chmod of the backup changes "
            "those too, and a node may then fail to start. For an independent copy, run "
            f"`cp -r {quoted_path(path)} {quoted_path(f'{path}-copy')}`",
            "yellow",
        )


def _copy_of(node: str, held: Sequence[OpenCheckpoint]) -> NodeCopy:
    """Build a node's entry for the file ``BACKUP``. None of its checkpoints may still be pending."""
    own = [checkpoint for checkpoint in held if checkpoint.node == node]
    manifests = {
        checkpoint.log: manifest_digest(checkpoint.content(f"{checkpoint.log}/{MANIFEST_FILE}"))
        for checkpoint in own
    }
    return NodeCopy(node, directory_of(node), manifests)


def _why_unusable(earlier: str, cluster_id: str) -> str:
    """Return why ``earlier`` cannot be the base of an incremental backup, or "" if it can.

    This does not raise, because an unusable base must not stop a daily backup.
    """
    try:
        record = read_record(SystemFiles(), earlier)
    except (WrongFormat, OSError) as error:
        return str(error)
    return "" if record.cluster_id == cluster_id else f"{earlier} is a backup of another cluster"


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
        "sound": report.is_intact,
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
        session.note(f"made without these nodes, which were down: {', '.join(report.missing)}", "yellow")
    return 0 if report.is_intact else 1


def _damage_lines(report: VerificationReport) -> Iterator[str]:
    yield from (f"{path}: {reason}" for path, reason in report.findings)
    if report.findings:
        lost = counted(report.lost, "key") if report.lost else "no key"
        yield f"unreadable in every replica: {lost} with a known name"
    if report.nameless:
        what = counted(report.nameless, "log")
        yield f"{what} lost records whose keys are unknown; only other nodes' replicas can have them"
    yield from map(str, report.gaps)


COMMANDS: Final[tuple[click.Command, ...]] = (backup, verify)
