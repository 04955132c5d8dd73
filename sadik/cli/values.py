"""``sadik get``, ``put``, ``delete`` and ``explain``: Dynamo's interface for a single key.

A write prints its causal context, which the next write passes back with ``--context``. The context is the
only text on standard output, so that a shell can capture it. A write without a context replaces nothing: it
becomes a sibling of the existing values.
"""

from __future__ import annotations

import base64
import os
import sys
from collections.abc import Callable
from typing import Any, Final

import click

from sadik.cli.output import tables
from sadik.cli.remote import CONTEXT_HEADER, Document, RemoteError, value_path
from sadik.cli.session import CliSession, RemoteCommand
from sadik.env.clock import SystemClock
from sadik.plurals import counted
from sadik.shell import operand, quoted

_GRACE_S: Final = 5.0
_BUCKET_DEFAULT: Final = "0"
"""The bucket in which Redis clients start."""


def _key_arguments[Decorated: Callable[..., Any]](function: Decorated) -> Decorated:
    """The argument KEY and the option --bucket."""
    bucket = click.option(
        "-b",
        "--bucket",
        default=_BUCKET_DEFAULT,
        metavar="NAME",
        help=f"Bucket name.  [default: {_BUCKET_DEFAULT}, the first Redis database]",
    )
    return bucket(click.argument("key")(function))


def _numbers[Decorated: Callable[..., Any]](**helps: str) -> Callable[[Decorated], Decorated]:
    """A decorator that adds numeric options, named like the node's query parameters."""

    def decorate(function: Decorated) -> Decorated:
        for name, text in reversed(helps.items()):
            flags = [f"-{name}"] if len(name) == 1 else [f"--{name.replace('_', '-')}"]
            metavar = "MS" if name.endswith("_ms") else "N"
            option = click.option(*flags, name, type=click.IntRange(1), metavar=metavar, help=text)
            function = option(function)
        return function

    return decorate


_READ = _numbers(
    r="Read quorum: number of replicas that must reply.",
    pr="Number of primary replicas that must reply.",
    timeout_ms="Request timeout.",
)
_WRITE = _numbers(
    w="Write quorum: number of replicas that must acknowledge.",
    pw="Number of primary replicas that must acknowledge.",
    timeout_ms="Request timeout. A write that times out may have been applied.",
)
_TTL = _numbers(ttl_ms="TTL of the value.")
_ALSO_PRINTABLE: Final = "\n\t\xa0\u202f\u200c\u200d"
"""Characters of ordinary text that Python calls unprintable, such as no-break spaces and joiners."""
_CONTEXT = click.option(
    "-c",
    "--context",
    metavar="CONTEXT",
    help="Causal context printed by an earlier read or write. Only the values it covers are replaced.",
)


@click.command(cls=RemoteCommand, short_help="Read the value of KEY.")
@_key_arguments
@click.option("--file", metavar="FILE", help="Write the value to a file, or - for standard output.")
@click.option(
    "--sibling",
    type=click.IntRange(1),
    metavar="N",
    help="Print only the Nth sibling; 1 is the newest or only value.",
)
@_READ
@click.pass_obj
def get(
    session: CliSession,
    /,
    key: str,
    bucket: str,
    file: str | None,
    sibling: int | None,
    **numbers: int | None,
) -> int:
    """Print the value of KEY. Its causal context goes to standard error.

    Files and pipes receive the raw value. On a terminal, unprintable characters are escaped unless you pass
    --file -.

    Concurrent writes can leave several values, called siblings, which a terminal shows as a table. For a file
    or pipe, select one with --sibling; otherwise the command exits with 1. --json prints all siblings in
    base64.

    Collections are printed one element per line, with a tab between a field and its value or a member and its
    score. --json prints the first 1,000 elements in base64.
    """
    if sibling is not None and session.as_json:
        raise click.UsageError("--sibling cannot be used with --json, which prints all siblings")
    remote = session.remote
    try:
        answer = remote.ask(
            "GET", _path(bucket, key), query=_query_of(numbers), timeout_s=_http_timeout_s(numbers)
        )
    except RemoteError as error:
        if error.document.get("code") == "WRONGTYPE" and "path" in error.document and sibling is None:
            _show_collection(session, key, error.document, file)
            return 0
        if error.document.get("code") == "NOTFOUND" and error.document.get("context"):
            session.note(f"context: {error.document['context']}", style="dim")
        raise
    document = remote.parsed(answer)
    if session.as_json:
        session.show(document)
        return 0
    siblings = document["siblings"]
    if sibling is None and len(siblings) > 1 and file is None and session.is_read_by_people:
        session.show(document, *tables.siblings(document, SystemClock().wall_ms()))
    elif sibling is None and len(siblings) > 1:
        session.note(f"context: {document['context']}", style="dim")
        raise _refusal(
            f"{quoted(key)} has {len(siblings)} siblings: use --sibling 1 for the newest or --json for all, "
            "and resolve them with `sadik put --context`"
        )
    elif (sibling or 1) > len(siblings):
        raise _refusal(
            f"sibling {sibling} is out of range: {quoted(key)} has only {counted(len(siblings), 'value')}"
        )
    else:
        _write_output(base64.b64decode(siblings[(sibling or 1) - 1]["value"]), file)
    session.note(f"context: {document['context']}", style="dim")
    return 0


@click.command(cls=RemoteCommand)
@_key_arguments
@click.argument("value", required=False)
@click.option("--file", metavar="FILE", help="Read the value from a file, or - for standard input.")
@click.option("--type", "content_type", metavar="TYPE", help="Content type of the value.")
@_CONTEXT
@_WRITE
@_TTL
@click.pass_obj
def put(
    session: CliSession,
    /,
    key: str,
    bucket: str,
    value: str | None,
    file: str | None,
    content_type: str | None,
    context: str | None,
    **numbers: int | None,
) -> None:
    """Store VALUE under KEY and print the new causal context.

    Without --context, VALUE becomes a sibling of any existing values instead of replacing them. No context is
    printed if KEY has siblings that this write did not cover. In a strongly consistent bucket, VALUE always
    replaces the current value.
    """
    if (value is None) == (file is None):
        raise click.UsageError("give either a VALUE or --file")
    body = os.fsencode(value) if value is not None else _content(str(file))
    headers = {"Content-Type": content_type} if content_type else {}
    try:
        done = _write(session, "PUT", _path(bucket, key), context, numbers, headers=headers, body=body)
    except RemoteError as error:
        if error.document.get("code") != "WRONGTYPE" or "path" not in error.document:
            raise
        key_words, kind = _key_words(bucket, key), error.document.get("holds", "collection")
        raise _refusal(
            f"cannot overwrite {quoted(key)}: the key holds a {kind}. Read it with `sadik get {key_words}`, "
            f"or delete it with `sadik delete {key_words}`"
        ) from None
    if not done:
        session.note(
            f"stored as a sibling of other values. To replace all of them, {_context_advice(bucket, key)}",
            style="yellow",
        )


@click.command(cls=RemoteCommand, short_help="Delete the values of KEY covered by --context.")
@_key_arguments
@_CONTEXT
@_WRITE
@click.pass_obj
def delete(session: CliSession, /, key: str, bucket: str, context: str | None, **numbers: int | None) -> int:
    """Delete the values of KEY covered by --context. Concurrent writes are kept.

    Without --context, existing values are not deleted and the command exits with 1. Counters, collections and
    keys in strongly consistent buckets need no context.
    """
    if _write(session, "DELETE", _path(bucket, key), context, numbers):
        return 0
    if not context:
        session.note(f"nothing was deleted. To delete the values, {_context_advice(bucket, key)}", "yellow")
        return 1
    session.note(
        f"done, but {quoted(key)} has concurrent values that this delete did not cover. To delete them, "
        f"{_context_advice(bucket, key)}",
        style="yellow",
    )
    return 0


@click.command(cls=RemoteCommand)
@_key_arguments
@click.pass_obj
def explain(session: CliSession, key: str, bucket: str) -> None:
    """Show the replicas of KEY, their states and their versions.

    For a strongly consistent bucket, also show the leader, the ballot, the voters and each replica's
    position.
    """
    remote = session.remote
    document = remote.parsed(remote.ask("GET", _path(bucket, key), query={"explain": 1}))
    session.show(document, *tables.explain(document, SystemClock().wall_ms()))


def _show_collection(session: CliSession, key: str, problem: Document, file: str | None) -> None:
    """Print the elements of a collection. ``problem`` is the WRONGTYPE answer that names its route."""
    lines: list[bytes] = []
    query = {"encoding": "base64"}
    while "cursor" not in query or query["cursor"]:
        document = session.remote.parsed(session.remote.ask("GET", problem["path"], query=query))
        if session.as_json:
            session.show(document)
            return
        elements = document["fields"].items() if "fields" in document else document.get("members")
        lines += map(_line, document["elements"] if elements is None else elements)
        query["cursor"] = document["cursor"]
    _write_output(b"".join(lines), file)
    session.note(f"{quoted(key)} is a {problem['holds']} of {counted(document['size'], 'element')}", "dim")


def _line(element: Any) -> bytes:
    """One element as a line: a member, a field and its value, or a member and its score."""
    if isinstance(element, dict):
        return b"%b\t%b\n" % (base64.b64decode(element["member"]), str(element["score"]).encode())
    words = [element] if isinstance(element, str) else element
    return b"\t".join(map(base64.b64decode, words)) + b"\n"


def _write(
    session: CliSession,
    method: str,
    path: str,
    context: str | None,
    numbers: dict[str, int | None],
    *,
    headers: dict[str, str] | None = None,
    body: bytes | None = None,
) -> bool:
    """Send a write, and print its context. Returns False if siblings remain that it has not seen."""
    fields = dict(headers or {})
    if context:
        if not (context.isascii() and context.isprintable()):
            raise click.UsageError(
                "invalid --context: expected the ASCII token printed by an earlier read or write"
            )
        fields[CONTEXT_HEADER] = context
    answer = session.remote.ask(
        method, path, query=_query_of(numbers), headers=fields, body=body, timeout_s=_http_timeout_s(numbers)
    )
    new_context = session.remote.context_of(answer)
    if session.as_json:
        session.show({"context": new_context})
    elif new_context:
        if session.is_read_by_people:
            session.note("done. To replace this version, give the next write this --context:", style="dim")
        print(new_context)
    return bool(new_context)


def _context_advice(bucket: str, key: str) -> str:
    return f"give the --context that `sadik get {_key_words(bucket, key)}` prints"


def _key_words(bucket: str, key: str) -> str:
    """The arguments that name a key in a printed command."""
    return f"--bucket {quoted(bucket)} " * (bucket != _BUCKET_DEFAULT) + operand(key)


def _refusal(detail: str) -> RemoteError:
    return RemoteError({"code": "ERR", "detail": detail, "outcome": "refused"})


def _path(bucket: str, key: str) -> str:
    if not bucket or not key:
        raise click.UsageError("the bucket name and the key must not be empty")
    return value_path(os.fsencode(bucket), os.fsencode(key))


def _query_of(numbers: dict[str, int | None]) -> dict[str, int]:
    return {name: number for name, number in numbers.items() if number is not None}


def _http_timeout_s(numbers: dict[str, int | None]) -> float | None:
    """The HTTP timeout. It exceeds the node's own deadline, so the node's error arrives."""
    timeout_ms = numbers.get("timeout_ms")
    return None if timeout_ms is None else timeout_ms / 1000 + _GRACE_S


def _content(file: str) -> bytes:
    try:
        if file == "-":
            return sys.stdin.buffer.read()
        with open(file, "rb") as source:
            return source.read()
    except OSError as error:
        raise click.UsageError(f"--file: cannot read {file}: {error.strerror}") from None


def _write_output(payload: bytes, file: str | None) -> None:
    if file not in (None, "-"):
        try:
            with open(str(file), "wb") as sink:
                sink.write(payload)
        except OSError as error:
            raise click.UsageError(f"--file: cannot write {file}: {error.strerror}") from None
        return
    if file is None and sys.stdout.isatty():
        payload = tables.printable(payload, kept=_ALSO_PRINTABLE).encode().removesuffix(b"\n") + b"\n"
    sys.stdout.buffer.write(payload)
    sys.stdout.buffer.flush()


COMMANDS: Final[tuple[click.Command, ...]] = (get, put, delete, explain)
