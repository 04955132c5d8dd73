"""``sadik export`` and ``sadik import``: keys with all that they hold as lines of JSON."""

from __future__ import annotations

import asyncio
import base64
import codecs
import gzip
import io
import os
import sys
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from difflib import get_close_matches
from http import HTTPStatus
from typing import IO, Any, Final, cast

import click
import msgspec

from sadik.api.http.backup_routes import CURSOR_HEADER
from sadik.api.http.paths import escape
from sadik.cli import tables
from sadik.cli.backup import told
from sadik.cli.remote import Answer, RemoteError
from sadik.cli.session import Asking, Session
from sadik.decoding import UTF16_MARKS, from_json
from sadik.errors import InvalidRequest
from sadik.node.key_placement import DATABASES

_BODY_BYTES: Final = 1 << 20
"""Lines of one request; a longer line goes alone."""
_HEADERS: Final = {"Content-Type": "application/x-ndjson"}


class _Place(msgspec.Struct):
    """What a line says of its bucket."""

    bucket: str = ""
    encoding: str = "text"


_PACKED: Final = {b"PK\x03\x04": "zip", b"BZh": "bzip2", b"\xfd7zXZ": "xz", b"\x28\xb5\x2f\xfd": "zstd"}
"""First bytes of files that are not unpacked here, and what has packed them."""


@click.command(cls=Asking, short_help="Print the keys of BUCKET as lines of JSON.")
@click.argument("buckets", metavar="BUCKET...", nargs=-1, required=True)
@click.pass_obj
def export(session: Session, buckets: tuple[str, ...]) -> None:
    """Print all keys of each BUCKET, each as a line of JSON.

    A line has the values of a key, with siblings, expiry and metadata. Values may be any bytes. A large
    collection takes several lines. The export may miss writes that happen while it runs. If a key cannot be
    read, the export stops with exit code 1. The exit code is also 1 if there is no such bucket.
    """
    if not all(buckets):
        raise click.UsageError("a bucket needs at least one byte")
    names = [escape(os.fsencode(bucket)) for bucket in buckets]
    empty = [name for name in names if not _print_lines(session, name)]
    sys.stdout.buffer.flush()
    if empty:
        _explain_empty(session, empty)


def _print_lines(session: Session, bucket: str) -> bool:
    """Print all lines of a bucket; returns whether there were any."""
    cursor, has_lines = "0", False
    while cursor:
        answer = _ask(session, "GET", f"/v1/lines/{bucket}", query={"cursor": cursor})
        sys.stdout.buffer.write(answer.body)
        has_lines |= bool(answer.body)
        cursor = answer.headers.get(CURSOR_HEADER.lower(), "")
    return has_lines


def _explain_empty(session: Session, buckets: list[str]) -> None:
    """Say why some buckets gave no lines. Raises RemoteError if one of them does not exist."""
    known = session.remote.get("/v1/buckets")["buckets"]
    unknown = []
    for name in buckets:
        if name in known or name.encode() in DATABASES:
            session.note(f"bucket {name} has no keys", "yellow")
        else:
            near = get_close_matches(name.lower(), known, n=1)
            unknown.append(f"there is no bucket {name}" + (f" (did you mean {near[0]}?)" if near else ""))
    if unknown:
        raise RemoteError({"code": "NOTFOUND", "detail": "; ".join(unknown), "outcome": "refused"})


@click.command("import", cls=Asking, short_help="Write the keys of an export into the cluster.")
@click.argument("file", type=click.File("rb"), default="-")
@click.option(
    "--bucket",
    metavar="BUCKET",
    help="Write all keys into this bucket. Default: the bucket that each line names.",
)
@click.pass_obj
def import_(session: Session, file: IO[bytes], bucket: str | None) -> None:
    """Write the keys from FILE, or from standard input, into the cluster.

    FILE has the lines that `sadik export` prints, and may be packed by gzip. A line replaces the values of
    its key, or adds elements to a collection.

    The import stops at the first line that is wrong or refused. All lines before it are written. You may
    import the same file again.
    """
    count = expired = 0
    with told():
        for name, first, body in _bodies(_lines_of(file), None if bucket is None else os.fsencode(bucket)):
            path = f"/v1/lines/{escape(name)}"
            try:
                answer = _ask(session, "POST", path, headers=_HEADERS, body=body)
            except RemoteError as error:
                if line := error.document.get("line"):
                    raise _about(first + line - 1, error.document["detail"], error) from None
                raise
            document = session.remote.parsed(answer)
            count += document["lines"]
            expired += document["expired"]
    session.show({"lines": count, "expired": expired}, f"{tables.counted(count - expired, 'line')} written")
    if expired:
        session.note(f"{tables.counted(expired, 'line')} left out, because the values have expired", "yellow")


def _ask(session: Session, method: str, path: str, **sent: Any) -> Answer:
    """``Remote.ask``, as fast as the limits of the user and bucket let it."""
    while True:
        try:
            return session.remote.ask(method, path, **sent)
        except RemoteError as error:
            if error.status != HTTPStatus.TOO_MANY_REQUESTS:
                raise
            asyncio.run(asyncio.sleep(error.document["retry_after_ms"] / 1000))


def _lines_of(file: IO[bytes]) -> Iterator[bytes]:
    """Lines in UTF-8, also of a file that gzip has packed, or that PowerShell has written in UTF-16."""
    source = io.BufferedReader(cast("io.RawIOBase", file))
    start = source.peek(8)
    for mark, program in _PACKED.items():
        if start.startswith(mark):
            raise _about(1, f"this is packed by {program}: unpack it first")
    if start.startswith(b"\x1f\x8b"):
        try:
            with gzip.open(source) as unpacked:
                yield from _lines_of(cast("IO[bytes]", unpacked))
        except (EOFError, zlib.error) as error:
            raise InvalidRequest(f"the file is packed by gzip, and damaged: {error}") from None
    elif start.startswith(UTF16_MARKS):
        yield from (line.encode() for line in io.TextIOWrapper(source, "utf-16", errors="replace"))
    else:
        yield source.readline().removeprefix(codecs.BOM_UTF8)
        yield from source


def _bodies(lines: Iterable[bytes], bucket: bytes | None) -> Iterator[tuple[bytes, int, bytes]]:
    """Neighbouring lines of one bucket: its name, the number of the first line, and the lines."""
    name, first, size = b"", 0, 0
    parts: list[bytes] = []
    for number, line in enumerate(lines, 1):
        if not line.strip():
            # It counts for those behind it.
            parts += [line] if parts else []
            continue
        place = bucket or _bucket_of(number, line)
        if parts and (place != name or size + len(line) > _BODY_BYTES):
            yield name, first, b"".join(parts)
            parts, size = [], 0
        if not parts:
            name, first = place, number
        parts.append(line)
        size += len(line)
    if parts:
        yield name, first, b"".join(parts)


def _bucket_of(number: int, line: bytes) -> bytes:
    try:
        place = from_json(line, _Place)
        name = base64.b64decode(place.bucket) if place.encoding == "base64" else place.bucket.encode()
    except (InvalidRequest, ValueError) as error:
        # As programs write JSON for people, or all of it as one list.
        is_spread = line.strip() in (b"{", b"[") or line.startswith(b"[")
        hint = "; each key needs a line of its own, as `jq -c` writes them" if is_spread else ""
        raise _about(number, f"this is no line of an export: {error}{hint}") from None
    if not name:
        raise _about(number, "it names no bucket, and --bucket is not given")
    return name


def _about(number: int, detail: str, error: RemoteError | None = None) -> RemoteError:
    document = {"code": "ERR", "outcome": "refused"} | (error.document if error is not None else {})
    with suppress(KeyError):
        del document["line"]
    return RemoteError({**document, "detail": f"line {number}: {detail}", "line": number})


COMMANDS: Final[tuple[click.Command, ...]] = (export, import_)
