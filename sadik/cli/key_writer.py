"""Writes whole keys into the cluster as lines of JSON, for imports from Redis and from backups.

The first line of a key replaces the key, and each line may come twice. So a request may be sent again, and so
may a whole import. Some requests are in flight while the next one is made.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from itertools import chain
from typing import Final, NamedTuple

from sadik.cli import tables
from sadik.cli.line_requests import pause, post_lines
from sadik.cli.progress import KeyProgress
from sadik.cli.redis.conversion import removal_line
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession
from sadik.errors import LimitReached, SadikError
from sadik.plurals import counted

_BODY_BYTES: Final = 512 << 10
_LINE_BYTES_MAX: Final = 200 << 20
"""The longest line that is sent. A node refuses requests that are much longer."""
_REQUESTS_IN_FLIGHT: Final = 3
_PAUSES_MS: Final = (100, 400, 1500, 3000, 5000)
"""The pauses before retries, while nodes are busy or unreachable."""
_NAMED_MAX: Final = 1000
_SHOWN_MAX: Final = 20

EncodedKey = tuple[bytes, bytes | Iterable[bytes]]
"""A key with its ``string_line``, or with one or more other lines. These may be made while they are sent."""


class Destination(NamedTuple):
    """The bucket that gets some keys, and the Redis database that they come from, if any."""

    bucket: bytes
    database: int | None = None


@dataclass(slots=True)
class _ImportRequest:
    """The lines of one request, and the key of each line.

    Attributes:
        key_count: The number of keys before any was refused.
        refused: The keys that are past a limit of the node, with its reason.
    """

    place: Destination
    lines: list[bytes] = field(default_factory=list)
    keys: list[bytes] = field(default_factory=list)
    size: int = 0
    key_count: int = 0
    refused: dict[bytes, str] = field(default_factory=dict)

    def send(self, remote: Remote) -> _ImportRequest:
        """Write all keys that are within the limits. Raises RemoteError."""
        pauses_ms = iter(_PAUSES_MS)
        while self.lines:
            try:
                post_lines(remote, self.place.bucket, b"\n".join(self.lines))
                break
            except RemoteError as error:
                code, detail = error.document["code"], error.document["detail"]
                line = error.document.pop("line", 0)
                is_passing = error.status == HTTPStatus.SERVICE_UNAVAILABLE or code == "LOST"
                if line and code == LimitReached.code:
                    self.refused[self.keys[line - 1]] = detail
                    self.lines, self.keys = self.lines[line:], self.keys[line:]
                elif is_passing and (pause_ms := next(pauses_ms, 0)):
                    pause(pause_ms)
                elif "unknown field" in detail:
                    raise _reworded(error, f"{remote.address} has an older version: upgrade it") from None
                elif line:
                    raise _reworded(error, f"key {tables.preview(self.keys[line - 1])}: {detail}") from None
                else:
                    raise
        return self


class KeyWriter:
    """Sends the keys of one import, and reports its result.

    Args:
        position: Gives the part of the source that is read, from 0 to 1.
    Attributes:
        expired: The keys that the source has skipped, because they have expired.
        left_out_count: The keys and other parts of the source that could not be written.
    """

    def __init__(self, session: CliSession, position: Callable[[], float]) -> None:
        self.written = self.expired = self.left_out_count = 0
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
                finally:
                    for waiting in self._in_flight:
                        if not waiting.cancel():
                            waiting.exception()
        except SadikError as error:
            if not Remote.wrote:
                raise
            self._note_left_out()
            if not isinstance(error, RemoteError):
                error = RemoteError({"code": "ERR", "detail": str(error), "outcome": "refused"})
            done = f"the import stopped after {counted(self.written, 'key')} or more"
            raise _reworded(error, f"{error.document['detail']}; {done}, and may be run again") from None

    def write(self, place: Destination, keys: Iterable[EncodedKey]) -> None:
        """Replace keys of one bucket. Raises RemoteError."""
        # Strings without an expiry have requests of their own, because a node reads these fastest.
        strings, others = _ImportRequest(place), _ImportRequest(place)
        for key, encoded in keys:
            if isinstance(encoded, bytes):
                request, line = strings, encoded
            else:
                lines = iter(encoded)
                request, line = others, next(lines)
                if (second := next(lines, None)) is not None:
                    self._send_large(place, key, chain((line, second), lines))
                    continue
            if (size := len(line)) > _BODY_BYTES:
                self._send_large(place, key, [line])
                continue
            request.lines.append(line)
            request.keys.append(key)
            request.size += size
            if request.size >= _BODY_BYTES:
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

    def report(self, figures: Document, *lines: str) -> None:
        """Print the result, with the keys that have expired or were left out."""
        counts = {"expired": self.expired, "left_out_count": self.left_out_count}
        self._session.show({**figures, **counts, "left_out": self._left_out}, *lines)
        if self.expired:
            self._session.note(f"{counted(self.expired, 'key')} had expired", "yellow")
        self._note_left_out()

    def _send_large(self, place: Destination, key: bytes, lines: Iterable[bytes]) -> None:
        """Send the lines of one key in their order. A key that is refused halfway is removed."""
        self._wait(0)
        remote = self._session.remote
        for number, line in enumerate(lines):
            if len(line) > _LINE_BYTES_MAX:
                refusal = "a value is too long for one request"
            else:
                refusal = _ImportRequest(place, [line], [key]).send(remote).refused.get(key, "")
            if refusal:
                if number:
                    _ImportRequest(place, [removal_line(key)], [key]).send(remote)
                self.leave_out(refusal, place.database, key)
                return
            self.show_progress()
        self.written += 1

    def _start(self, request: _ImportRequest) -> None:
        """Send the lines of a request in another thread, and empty the request."""
        if request.lines:
            self._wait(_REQUESTS_IN_FLIGHT - 1)
            sent = replace(request, key_count=len(request.keys), refused={})
            request.lines, request.keys, request.size = [], [], 0
            # A remote changes its address when a node is down, so each thread has its own.
            remote = copy(self._session.remote)
            self._in_flight.append(self._runner.get_loop().run_in_executor(None, sent.send, remote))

    def _wait(self, in_flight_max: int) -> None:
        while len(self._in_flight) > in_flight_max:
            request = self._runner.get_loop().run_until_complete(self._in_flight[0])
            self._in_flight.popleft()
            self.written += request.key_count - len(request.refused)
            for key, reason in request.refused.items():
                self.leave_out(reason, request.place.database, key)
            self.show_progress()

    def _note_left_out(self) -> None:
        for one in self._left_out[:_SHOWN_MAX]:
            database = f" of database {one['database']}" if "database" in one else ""
            key = f"key {one['key']}{database}: " if "key" in one else ""
            self._session.note(f"left out: {key}{tables.printable(one['detail'].encode())}", "red")
        if (more := self.left_out_count - _SHOWN_MAX) > 0:
            self._session.note(f"left out: {more:,} more; --json names up to {_NAMED_MAX:,}", "red")


def _reworded(error: RemoteError, detail: str) -> RemoteError:
    return RemoteError({**error.document, "detail": detail}, error.status)
