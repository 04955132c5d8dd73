"""``sadik export`` and ``sadik import``: transfer keys as JSON Lines or in Redis formats.

This module parses the options and picks the source or format. ``sadik.cli.transfer.redis`` handles Redis, and
``backup_import.py`` handles backups.
"""

from __future__ import annotations

import os
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from difflib import get_close_matches
from functools import partial
from typing import IO, Final

import click

from sadik.api.http.protocol.paths import escape, unescape
from sadik.cli.backup.commands import reporting_errors
from sadik.cli.remote import Remote, RemoteError
from sadik.cli.session import CliSession, RemoteCommand
from sadik.cli.transfer.backup_import import import_backup
from sadik.cli.transfer.files import opened_input, opened_output
from sadik.cli.transfer.json_lines import bodies_of, line_error, lines_of
from sadik.cli.transfer.key_writer import note_dropped_siblings
from sadik.cli.transfer.line_requests import pages_of, post_lines, stopped
from sadik.cli.transfer.redis.exporting import RedisExport
from sadik.cli.transfer.redis.importing import RedisImport
from sadik.cli.transfer.redis.scan import RedisScan
from sadik.cli.transfer.redis.server import RedisUrl
from sadik.cli.transfer.redis.snapshot import RdbSnapshot
from sadik.errors import InvalidRequest, ProtocolError
from sadik.node.buckets.key_placement import DATABASES
from sadik.plurals import counted
from sadik.rdb import RdbError, ServerVersion
from sadik.shell import quoted

_ADDRESS: Final = re.compile(r"://|:.*@|:[0-9]+(/[0-9]*)?$")
"""Matches a source that is the address of a Redis, and no file name."""


def _server_version(
    context: click.Context, option: click.Parameter, text: str | None
) -> ServerVersion | None:
    if text is None:
        return None
    if (version := re.fullmatch(r"(\d{1,4})\.(\d{1,4})(\.\d+)?", text)) is None:
        raise click.BadParameter(f"{text!r} is not a version number such as 7.2")
    return int(version[1]), int(version[2])


@click.command(cls=RemoteCommand, short_help="Export buckets as JSON Lines, RDB or Redis commands.")
@click.argument("buckets", metavar="BUCKET...", nargs=-1, required=True)
@click.option(
    "--format",
    "form",
    type=click.Choice(("json", "rdb", "resp"), case_sensitive=False),
    help="rdb is a snapshot that Redis loads at startup; resp is a command stream for `redis-cli --pipe`. "
    "Default: the extension of --output, or json.",
)
@click.option(
    "--output",
    "-o",
    metavar="FILE",
    type=click.Path(dir_okay=False, allow_dash=True),
    default="-",
    help="Write to this file instead of standard output. It is renamed into place once complete.",
)
@click.option("--valkey", is_flag=True, help="Encode hash field TTLs in Valkey's RDB format.")
@click.option(
    "--server-version",
    metavar="X.Y",
    callback=_server_version,
    help="Version of the Redis or Valkey server that will load the RDB file. The export tells you when this "
    "is needed.",
)
@click.pass_obj
def export(
    session: CliSession,
    buckets: tuple[str, ...],
    form: str | None,
    output: str,
    valkey: bool,
    server_version: ServerVersion | None,
) -> None:
    """Export all keys of each BUCKET, by default as JSON Lines.

    Each line holds one key with its siblings, expiry and metadata, and a large collection spans several
    lines. Values are binary-safe. An export is not a snapshot, so it may miss concurrent writes. It stops
    with exit code 1 if a key cannot be read or a bucket does not exist.

    In the Redis formats, buckets 0 to 15 map to the databases with those numbers, and any other bucket to
    database 0. Only the newest sibling of each key is exported, without metadata.
    """
    if not all(buckets):
        raise click.UsageError("the bucket name must not be empty")
    form = form or {".rdb": "rdb", ".resp": "resp"}.get(os.path.splitext(output)[1].lower(), "json")
    if form != "json" and output == "-" and sys.stdout.isatty():
        raise click.UsageError(
            f"--format {form} cannot be written to a terminal: give --output FILE, or use a pipe"
        )
    if not (output and os.path.isdir(os.path.dirname(output) or ".")):
        raise click.UsageError(f"the directory of --output {output} does not exist")
    names = [os.fsencode(bucket) for bucket in buckets]
    if form == "json":
        with opened_output(output, seeks=False) as file:
            _explain_empty(session, [name for name in names if not _write_lines(session, name, file)])
        return
    run = RedisExport(session, names)
    try:
        with opened_output(output, seeks=form == "rdb") as file:
            if form == "rdb":
                run.write_rdb(file, valkey=valkey, server_version=server_version)
            else:
                run.write_commands(file)
            _explain_empty(session, [name for name in names if not run.counts[name]])
    except (RdbError, ProtocolError) as error:
        raise RemoteError({"code": "ERR", "detail": str(error), "outcome": "refused"}) from None
    run.report()


def _write_lines(session: CliSession, bucket: bytes, file: IO[bytes]) -> int:
    """Write all lines of a bucket. Returns the number of bytes written."""
    return sum(map(file.write, pages_of(session.remote, bucket)))


def _explain_empty(session: CliSession, buckets: list[bytes]) -> None:
    """Say why some buckets gave no lines. Raises RemoteError if one of them does not exist."""
    if not buckets:
        return
    known = session.remote.get("/v1/buckets")["buckets"]
    unknown = []
    for name in buckets:
        if escape(name) in known or name in DATABASES:
            session.note(f"bucket {quoted(name)} has no keys", "yellow")
        else:
            near = [
                quoted(unescape(match.encode()))
                for match in get_close_matches(escape(name).lower(), known, n=1)
            ]
            unknown.append(
                f"there is no bucket {quoted(name)}" + (f" (did you mean {near[0]}?)" if near else "")
            )
    if unknown:
        raise RemoteError({"code": "NOTFOUND", "detail": "; ".join(unknown), "outcome": "refused"})


@click.command("import", cls=RemoteCommand, short_help="Import keys from an export, a backup or Redis.")
@click.argument("source", default="-")
@click.option(
    "--bucket",
    metavar="BUCKET",
    help="Import all keys into this bucket. A Redis source is then limited to one database. Default: the "
    "bucket named in each line, the database number, or --from-bucket.",
)
@click.option("--from-bucket", metavar="BUCKET", help="The bucket of a backup to import.")
@click.option(
    "--match",
    metavar="PATTERN",
    multiple=True,
    help="Import only the keys of a backup that match this glob, as in KEYS. May be repeated.",
)
@click.option(
    "--database",
    metavar="NUMBER",
    type=click.IntRange(0),
    help="Import only this database of a Redis server or RDB file. Default: the one in the URL, or all.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Check a Redis server, RDB file or backup without importing it. Counts the keys, and lists those "
    "that would be skipped, nodes and quotas without enough space, and buckets that need together=true.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Import from Redis or an RDB file even if a node appears to be short of space, or from a backup "
    "even if it is damaged.",
)
@click.pass_context
def import_(
    context: click.Context,
    source: str,
    bucket: str | None,
    database: int | None,
    dry_run: bool,
    force: bool = False,
    from_bucket: str | None = None,
    match: tuple[str, ...] = (),
) -> None:
    """Import keys from SOURCE or standard input. An import is safe to repeat.

    SOURCE is a file, optionally gzip-compressed, or a running Redis server or Redis Cluster:
    redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS. The password can also be set in
    REDISCLI_AUTH.

    SOURCE can also be the directory of a backup, or of a stopped node. The keys of --from-bucket then replace
    the present ones, which undoes later writes, deletes and flushes. Keys that the backup lacks are kept.

    Keys from Redis or an RDB file overwrite existing keys. Functions, module values and keys that exceed a
    limit are skipped; the import lists them and exits with 1.

    Any other file must contain JSON Lines from `sadik export`. Each line replaces a key's values or adds
    elements to a collection. The import stops at the first invalid or rejected line, after writing all
    earlier keys.
    """
    session, name = context.obj, os.fsencode(bucket) if bucket else None
    if os.path.isdir(source):
        if database is not None:
            raise click.UsageError(
                "--database applies only to a Redis server or RDB file; for a backup use --from-bucket"
            )
        origin, patterns = os.fsencode(from_bucket or "") or None, [*map(os.fsencode, match or ["*"])]
        is_whole = import_backup(session, source, origin, name, patterns, dry_run=dry_run, force=force)
        context.exit(0 if is_whole else 1)
    if from_bucket is not None or match:
        raise click.UsageError(
            "--from-bucket and --match apply only to a backup, but SOURCE is not a directory"
        )
    run: Callable[[RedisImport], bool] = (
        RedisImport.dry_run if dry_run else partial(RedisImport.run, checks_capacity=not force)
    )
    if _ADDRESS.search(source) and not os.path.exists(source):
        url = RedisUrl.parse(source)
        if len({database, url.database} - {None}) > 1:
            raise click.UsageError("the URL and --database name different databases")
        database = url.database if database is None else database
        with reporting_errors():
            context.exit(0 if run(RedisImport(session, RedisScan(url, database), database, name)) else 1)
    click.Path(exists=True, dir_okay=False, allow_dash=True).convert(source, None, context)
    with reporting_errors(source), opened_input(source) as (start, file):
        if start.startswith((b"REDIS", b"VALKEY")):
            context.exit(0 if run(RedisImport(session, RdbSnapshot(file), database, name)) else 1)
        if not start and source.lower().endswith((".rdb", ".rdb.gz")):
            raise InvalidRequest("the RDB file is empty")
        if dry_run or database is not None:
            option = "--dry-run" if dry_run else "--database"
            raise click.UsageError(
                f"{option} applies only to a Redis server or RDB file, and SOURCE is neither"
            )
        _import_lines(session, lines_of(start, file), name)


def _import_lines(session: CliSession, lines: Iterable[bytes], bucket: bytes | None) -> None:
    totals = Counter({"lines": 0, "expired": 0})
    for name, numbers, body in bodies_of(lines, bucket):
        try:
            totals.update(post_lines(session.remote, name, body))
        except RemoteError as error:
            if error.status and (line := error.document.get("line")):
                raise line_error(numbers[line - 1], error.document["detail"], error) from None
            raise stopped(error, counted(totals["lines"], "line")) if Remote.wrote else error from None
    session.show(dict(totals), f"{counted(totals['lines'] - totals['expired'], 'line')} written")
    if expired := totals["expired"]:
        session.note(f"{counted(expired, 'line')} left out, because the values have expired", "yellow")
    note_dropped_siblings(session, totals["siblings_dropped"])


COMMANDS: Final[tuple[click.Command, ...]] = (export, import_)
