"""Writes whole keys into the cluster as lines of JSON, for imports from Redis and from backups.

All lines of a key are sent in one request body, and the first line sets ``replace``. The node therefore
replaces each key as a whole, which makes a request and a whole import idempotent. Up to
``_REQUESTS_IN_FLIGHT`` requests run in threads while the next one is built.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final, NamedTuple

from sadik.api.http.routes.line_format import LINE_BYTES_MAX
from sadik.cli.output import tables
from sadik.cli.output.progress import KeyProgress
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession
from sadik.cli.transfer.line_requests import BODY_BYTES, post_lines, reworded, stopped
from sadik.errors import LimitReached, SadikError
from sadik.plurals import counted

_REQUESTS_IN_FLIGHT: Final = 3
_NAMED_MAX: Final = 1000
_SHOWN_MAX: Final = 20

EncodedKey = tuple[bytes, bytes | Iterable[bytes]]
"""A key with its ``string_line``, or with other lines, which may be made while they are sent."""


class Destination(NamedTuple):
    """The bucket that gets some keys, and the Redis database that they come from, if any."""

    bucket: bytes
    database: int | None = None


@dataclass(slots=True)
class _ImportRequest:
    """The lines of one request, and the key of each line.

    Attributes:
        key_count: The number of keys before any was refused.
        refused: The keys that exceed a limit of the node, with its reason.
    """

    destination: Destination
    lines: list[bytes] = field(default_factory=list)
    keys: list[bytes] = field(default_factory=list)
    size: int = 0
    key_count: int = 0
    refused: dict[bytes, str] = field(default_factory=dict)

    def send(self, remote: Remote) -> _ImportRequest:
        """Write all keys that are within the limits. Raises RemoteError."""
        while self.lines:
            try:
                post_lines(remote, self.destination.bucket, self.lines)
                break
            except RemoteError as error:
                if not (line := error.document.get("line")):
                    raise
                key = self.keys[line - 1]
                # The node has written the earlier keys of this request.
                Remote.wrote |= key != self.keys[0]
                self.refused[key] = _exceeded_limit(remote, error, key)
                while line < len(self.keys) and self.keys[line] == key:
                    line += 1
                self.lines, self.keys = self.lines[line:], self.keys[line:]
        return self


class KeyWriter:
    """Sends the keys of one import, and reports its result.

    Args:
        position: Returns the fraction of the source that has been read, from 0 to 1.
    Attributes:
        expired: The keys that the source has skipped, because they have expired.
        siblings_dropped: The siblings that the source has left out, because the target cannot keep them.
        left_out_count: The keys and other parts of the source that could not be written.
    """

    def __init__(self, session: CliSession, position: Callable[[], float]) -> None:
        self.written = self.expired = self.siblings_dropped = self.left_out_count = 0
        self._session, self._position = session, position
        self._progress = KeyProgress(session, "importing")
        self._runner = asyncio.Runner()
        self._in_flight: deque[asyncio.Future[_ImportRequest]] = deque()
        self._left_out: list[Document] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        """Show progress while the block calls ``write``, and then wait for all answers. Raises SadikError."""
        try:
            with self._progress, self._runner:
                try:
                    yield
                    self._wait(0)
                except BaseException:
                    self._session.remote.stop_retrying()
                    for waiting in self._in_flight:
                        if not waiting.cancel():
                            waiting.exception()
                    raise
        except SadikError as error:
            if not Remote.wrote:
                raise
            self._note_left_out()
            if not isinstance(error, RemoteError):
                error = RemoteError({"code": "ERR", "detail": str(error), "outcome": "refused"})
            raise stopped(error, counted(self.written, "key")) from None

    def write(self, destination: Destination, keys: Iterable[EncodedKey]) -> None:
        """Replace keys of one bucket. Raises RemoteError."""
        # Strings without an expiry have requests of their own, because a node reads these fastest.
        strings, others = _ImportRequest(destination), _ImportRequest(destination)
        for key, encoded in keys:
            if isinstance(encoded, bytes) and (size := len(encoded)) <= BODY_BYTES:
                request = strings
                request.lines.append(encoded)
                request.keys.append(key)
            else:
                lines, size = _gather(rest := iter([encoded] if isinstance(encoded, bytes) else encoded))
                if size > BODY_BYTES:
                    self._send_large(destination, key, chain(lines, rest))
                    continue
                request = others
                request.lines += lines
                request.keys += [key] * len(lines)
            request.key_count += 1
            request.size += size
            if request.size >= BODY_BYTES:
                self._start(request)
        self._start(strings)
        self._start(others)

    def show_progress(self) -> None:
        self._progress.show(self.written, self._position())

    def leave_out(self, detail: str, database: int | None = None, key: bytes | None = None) -> None:
        """Note a key, or another part of the source, for the report."""
        self.left_out_count += 1
        if key is None:
            # Skipped parts without a key are few. They come first, so the many keys do not hide them.
            self._left_out.insert(0, {"detail": detail})
            del self._left_out[_NAMED_MAX:]
        elif len(self._left_out) < _NAMED_MAX:
            name = tables.printable(key[:200]) + "…" * (len(key) > 200)
            origin = {} if database is None else {"database": database}
            self._left_out.append({**origin, "key": name, "detail": detail})

    def report(self, statistics: Document, *lines: str) -> None:
        """Print the result, with the keys that have expired or were left out."""
        counts = {"expired": self.expired, "left_out_count": self.left_out_count}
        if self.siblings_dropped:
            counts["siblings_dropped"] = self.siblings_dropped
        self._session.show({**statistics, **counts, "left_out": self._left_out}, *lines)
        if self.expired:
            self._session.note(f"{counted(self.expired, 'key')} had expired", "yellow")
        note_dropped_siblings(self._session, self.siblings_dropped)
        self._note_left_out()

    def _send_large(self, destination: Destination, key: bytes, lines: Iterable[bytes]) -> None:
        """Send one key by itself. Its lines are made while they are sent."""
        self._wait(0)
        try:
            post_lines(self._session.remote, destination.bucket, map(self._checked, lines))
            self.written += 1
        except LimitReached as error:
            self.leave_out(str(error), destination.database, key)
        except RemoteError as error:
            self.leave_out(_exceeded_limit(self._session.remote, error, key), destination.database, key)

    def _checked(self, line: bytes) -> bytes:
        if len(line) > LINE_BYTES_MAX:
            raise LimitReached("a value is too long for one request")
        self.show_progress()
        return line

    def _start(self, request: _ImportRequest) -> None:
        """Send the lines of a request in another thread, and empty the request."""
        if request.lines:
            self._wait(_REQUESTS_IN_FLIGHT - 1)
            sent = replace(request, refused={})
            request.lines, request.keys, request.size, request.key_count = [], [], 0, 0
            # A ``Remote`` switches its address when a node is down, so each thread needs its own copy.
            remote = copy(self._session.remote)
            self._in_flight.append(self._runner.get_loop().run_in_executor(None, sent.send, remote))

    def _wait(self, in_flight_max: int) -> None:
        while len(self._in_flight) > in_flight_max:
            request = self._runner.get_loop().run_until_complete(self._in_flight[0])
            self._in_flight.popleft()
            self.written += request.key_count - len(request.refused)
            for key, reason in request.refused.items():
                self.leave_out(reason, request.destination.database, key)
            self.show_progress()

    def _note_left_out(self) -> None:
        for skipped in self._left_out[:_SHOWN_MAX]:
            database = f" of database {skipped['database']}" if "database" in skipped else ""
            key = f"key {skipped['key']}{database}: " if "key" in skipped else ""
            self._session.note(f"left out: {key}{tables.printable(skipped['detail'].encode())}", "red")
        if (more := self.left_out_count - _SHOWN_MAX) > 0:
            self._session.note(f"left out: {more:,} more; --json names up to {_NAMED_MAX:,}", "red")


def _gather(lines: Iterator[bytes]) -> tuple[list[bytes], int]:
    """Take the lines of one key until they exceed ``BODY_BYTES``. Returns them, and their size."""
    taken, size = [], 0
    for line in lines:
        taken.append(line)
        if (size := size + len(line)) > BODY_BYTES:
            break
    return taken, size


def note_dropped_siblings(session: CliSession, count: int) -> None:
    if count:
        reason = "a strongly consistent bucket keeps one value per key"
        session.note(f"{counted(count, 'sibling')} left out, because {reason}", "yellow")


def _exceeded_limit(remote: Remote, error: RemoteError, key: bytes) -> str:
    """The reason why a key exceeds a limit. Any other error is raised, because it stops the import."""
    line, detail = error.document.pop("line", 0), error.document["detail"]
    if line and error.document["code"] == LimitReached.code and not error.maybe_applied:
        return str(detail)
    if "unknown field" in detail:
        raise reworded(error, f"{remote.address} runs an older version: upgrade it") from None
    raise reworded(error, f"key {tables.preview(key)}: {detail}") from None
