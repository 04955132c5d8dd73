"""``sadik record``: traces the requests on every node, and merges them into one CSV file."""

from __future__ import annotations

import asyncio
import gzip
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import click
import msgspec

from sadik.api.traces import BYTES_MAX, HEADER, TIME_MS_MAX, TraceOrder
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession, RemoteCommand
from sadik.env.entropy import SystemEntropy
from sadik.errors import InvalidRequest
from sadik.features.processes import whole_nodes
from sadik.plurals import counted
from sadik.settings import Setting

_PATH: Final = "/v1/trace"
_PAUSE_S: Final = 0.25
_ANSWER_S: Final = 5.0
"""The timeout for each node. It is short, so a hanging node cannot make the others' traces expire."""
_TIME: Final = Setting("milliseconds", "", low=1, high=TIME_MS_MAX)
_BYTES: Final = Setting("bytes", "", low=1024, high=BYTES_MAX)


@dataclass(slots=True)
class _ProcessTrace:
    """The trace of one process, as far as it is fetched."""

    remote: Remote
    state: Document
    lines: bytearray = field(default_factory=bytearray)

    def fetch(self) -> None:
        """Fetch the lines that the process has now. Raises RemoteError."""
        wanted = None
        while wanted is None or len(self.lines) < wanted:
            query = {"trace": self.state["trace"], "offset": len(self.lines)}
            piece = self.remote.parsed(self.remote.ask("GET", _PATH, query=query, timeout_s=_ANSWER_S))
            self.lines += piece.pop("lines").encode()
            if wanted is None:
                self.state, wanted = piece, piece["bytes"]

    def drop(self) -> None:
        """End the trace. A node that cannot be reached ends it by itself."""
        with suppress(RemoteError):
            self.remote.ask("DELETE", _PATH, query={"trace": self.state["trace"]}, timeout_s=_ANSWER_S)


@click.command(cls=RemoteCommand, short_help="Record a request trace, with hashed keys.")
@click.argument("file")
@click.option("--time", "time_text", default="60s", metavar="TIME", help="Maximum duration.  [default: 60s]")
@click.option(
    "--bytes", "bytes_text", default="64MiB", metavar="SIZE", help="Maximum trace size.  [default: 64MiB]"
)
@click.option(
    "--processor-time",
    "processor_text",
    default="5s",
    metavar="TIME",
    help="Maximum CPU time that each node process spends on tracing.  [default: 5s]",
)
@click.pass_obj
def record(session: CliSession, file: str, time_text: str, bytes_text: str, processor_text: str) -> None:
    """Record the requests to all nodes as a CSV trace in FILE, which must not exist.

    The trace contains timestamps, sizes and key hashes, but no values. Recording stops when a limit is
    reached or on Ctrl-C. A FILE ending in .gz is compressed. Use `sadik study replay FILE` to compare quorum
    settings under the recorded workload.
    """
    request = TraceOrder(
        # The salt is random and never saved, so guessed keys cannot be tested against the hashes.
        SystemEntropy().random_bytes(16).hex(),
        _limit("--time", _TIME, time_text),
        _limit("--bytes", _BYTES, bytes_text),
        _limit("--processor-time", _TIME, processor_text),
    )
    path = Path(file)
    with _new_file(path), _interruptions() as interrupted:
        members = whole_nodes.processes(session.remote.get("/v1/members")["members"])
        nodes = session.all_remotes(members)
        if missing := sorted(
            {member["node"] for member in members if member["state"] in ("suspect", "dead")} - {*nodes}
        ):
            session.note(
                f"the trace omits the requests of {', '.join(missing)}, which cannot be reached", "yellow"
            )
        with ExitStack() as running:
            sources = {}
            for name, remote in nodes.items():
                sources[name] = _ProcessTrace(remote, remote.post(_PATH, msgspec.to_builtins(request)))
                running.callback(sources[name].drop)
            session.note(f"recording for {time_text} at most; Ctrl-C ends it earlier", "dim")
            ended = _follow(sources, request.bytes_max, interrupted)
        lines = _merged(list(sources.values()), request.bytes_max)
        data = b"".join([HEADER, *lines])
        try:
            path.write_bytes(gzip.compress(data, 6) if path.suffix == ".gz" else data)
        except OSError as error:
            raise RemoteError({"code": "ERR", "detail": f"cannot write {path}: {error.strerror}"}) from None
    seconds = (_time_us(lines[-1]) - _time_us(lines[0])) / 1e6 if lines else 0.0
    spent_ms = {name: source.state["processor_ms"] for name, source in sources.items()}
    session.show(
        {
            "requests": len(lines),
            "seconds": seconds,
            "bytes": len(data),
            "ended": ended,
            "processor_ms": spent_ms,
        },
        f"{file} has {counted(len(lines), 'request')} recorded over {seconds:.1f} s.",
        f"The trace was ended by {ended}.",
        f"Tracing used at most {max(spent_ms.values(), default=0):,.0f} ms of CPU time per node.",
    )


def _limit(option: str, setting: Setting, text: str) -> int:
    try:
        number = setting.number(text)
        setting.check(number)
    except InvalidRequest as error:
        raise click.UsageError(f"{option} {error}") from None
    if setting is _TIME and text.strip().isdigit():
        raise click.UsageError(f"{option} needs a unit, as in {number}s or {number}ms")
    return number


@contextmanager
def _new_file(path: Path) -> Iterator[None]:
    """Make the file before any node is asked, and delete it after a failure."""
    try:
        path.touch(exist_ok=False)
    except FileExistsError:
        raise click.UsageError(f"trace file {path} already exists") from None
    except OSError as error:
        raise click.UsageError(f"cannot write {path}: {error.strerror}") from None
    try:
        yield
    except BaseException:
        path.unlink(missing_ok=True)
        raise


@contextmanager
def _interruptions() -> Iterator[list[int]]:
    """Collect the first Ctrl-C or SIGTERM. A second signal ends the command as usual."""
    received: list[int] = []
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def restore() -> None:
        for number, handler in before.items():
            signal.signal(number, handler)

    def on_signal(number: int, frame: object) -> None:
        received.append(number)
        restore()

    for number, handler in before.items():
        if handler is not signal.SIG_IGN:
            signal.signal(number, on_signal)
    try:
        yield received
    finally:
        restore()


def _follow(sources: Mapping[str, _ProcessTrace], bytes_max: int, interrupted: Sequence[int]) -> str:
    """Fetch lines until the trace ends at one of the processes; returns what has ended it."""
    ended = ""
    while True:
        is_last = bool(ended)
        for name, source in sources.items():
            try:
                source.fetch()
            except RemoteError as error:
                ended = ended or f"the lost connection to {name} ({error})"
            if (limit := source.state["ended"]) == "error":
                ended = ended or f"an error on node {name}; see its log"
            elif limit:
                ended = ended or f"its limit of {limit}"
        # After the trace has ended, one more round fetches the remaining lines of every process.
        if is_last:
            return ended
        if len(HEADER) + sum(len(source.lines) for source in sources.values()) > bytes_max:
            ended = ended or "its size limit"
        if interrupted:
            ended = ended or "a signal"
        if not ended:
            asyncio.run(asyncio.sleep(_PAUSE_S))


def _merged(sources: Sequence[_ProcessTrace], bytes_max: int) -> list[bytes]:
    """Merge the complete lines by time, up to the earliest end of any trace and the size limit."""
    until_us = min((source.state["until_us"] for source in sources), default=0)
    lines = [line for source in sources for line in bytes(source.lines).splitlines(keepends=True)]
    # The sort is stable, so the commands of one batch keep their order.
    lines = sorted((line for line in lines if line.endswith(b"\n")), key=_time_us)
    left = bytes_max - len(HEADER)
    for count, line in enumerate(lines):
        left -= len(line)
        if left < 0 or _time_us(line) > until_us:
            return lines[:count]
    return lines


def _time_us(line: bytes) -> int:
    return int(line[: line.index(b",")].replace(b".", b""))


COMMANDS: Final[tuple[click.Command, ...]] = (record,)
