"""Writes the keys of a Redis into the cluster, as lines of JSON.

The first line of a key replaces the key, and each line may come twice. So a request may be sent again, and so
may a whole import. Some requests are under way while the next one is made.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from copy import copy
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol

from sadik.api.http.line_format import has_passed
from sadik.api.http.paths import escape
from sadik.cli import tables
from sadik.cli.line_requests import pause, post_lines
from sadik.cli.progress import KeyProgress
from sadik.cli.redis.conversion import encode_lines, removal_line, string_line
from sadik.cli.redis.survey import TOGETHER_ADVICE, KeySurvey, shortages, value_limit_in
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession
from sadik.env.clock import SystemClock
from sadik.errors import LimitReached, SadikError
from sadik.node.buckets.key_placement import DATABASES
from sadik.plurals import counted
from sadik.rdb import RdbKey, RdbSkipped

_BODY_BYTES: Final = 512 << 10
_LINE_BYTES_MAX: Final = 200 << 20
"""The longest line that is sent. A node refuses requests that are much longer."""
_REQUESTS_IN_FLIGHT: Final = 3
_PAUSES_MS: Final = (100, 400, 1500, 3000, 5000)
"""The pauses before retries, while nodes are busy or unreachable."""
_NAMED_MAX: Final = 1000
_SHOWN_MAX: Final = 20
_SAMPLE_BYTES: Final = 4 << 20
_PROGRESS_KEYS: Final = 1000


class KeySource(Protocol):
    """A source of keys to import: an RDB file, or a running Redis."""

    def __iter__(self) -> Iterator[RdbKey | RdbSkipped]: ...

    def progress(self) -> float:
        """The part that is read, from 0 to 1."""
        ...


@dataclass(slots=True)
class _ImportRequest:
    """The lines of one request, and the key of each line.

    Attributes:
        key_count: The number of keys before any was refused.
        refused: The keys that are past a limit of the node, with its reason.
    """

    database: int
    bucket: bytes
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
                post_lines(remote, self.bucket, b"\n".join(self.lines))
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


class RedisImport:
    """One run of ``sadik import`` on a source.

    Args:
        database: The only database to import, or None.
        bucket: Takes the keys of one database. None: each database goes into the bucket with its number.
    """

    def __init__(
        self, session: CliSession, source: KeySource, database: int | None, bucket: bytes | None
    ) -> None:
        self._session = session
        self._source = source
        self._database = database
        self._bucket = bucket
        self._buckets: dict[int, bytes | None] = {}
        self._progress = KeyProgress(session, "importing")
        self._runner = asyncio.Runner()
        self._under_way: deque[asyncio.Future[_ImportRequest]] = deque()
        self._written = self._expired = self._left_out_count = 0
        self._left_out: list[Document] = []

    def run(self, *, checks_room: bool = True) -> bool:
        """Import and report. Returns whether nothing was left out. Raises SadikError."""
        try:
            with self._progress, self._runner:
                try:
                    self._send_all(self._checked_keys() if checks_room else self._keys())
                finally:
                    for waiting in self._under_way:
                        if not waiting.cancel():
                            waiting.exception()
        except SadikError as error:
            if not Remote.wrote:
                raise
            self._note_left_out()
            if not isinstance(error, RemoteError):
                error = RemoteError({"code": "ERR", "detail": str(error), "outcome": "refused"})
            done = f"the import stopped after {counted(self._written, 'key')} or more"
            raise _reworded(error, f"{error.document['detail']}; {done}, and may be run again") from None
        self._report({"keys": self._written}, f"{counted(self._written, 'key')} written")
        return not self._left_out_count

    def dry_run(self) -> bool:
        """Report what an import would do. Returns whether all would fit. Raises SadikError."""
        remote = self._session.remote
        overview, layout = remote.get("/v1/overview"), remote.get("/v1/layout")
        survey, now_ms = KeySurvey(value_limit_in(overview)), SystemClock().wall_ms()
        progress = KeyProgress(self._session, "checking")
        with progress:
            for found in self._keys():
                if has_passed(found.expires_at_ms, now_ms):
                    self._expired += 1
                elif (bucket := self._bucket_of(found.db)) is not None:
                    if reason := survey.add(bucket, found):
                        self._leave_out(RdbSkipped(reason, found.db, found.key))
                    elif not survey.keys % _PROGRESS_KEYS:
                        progress.show(survey.keys, self._source.progress())
        lacking = [*shortages(survey, overview, layout)]
        advice = [
            f"bucket {escape(bucket)} gets keys of {queue}: {TOGETHER_ADVICE}"
            for bucket, queue in survey.queues.items()
            if not remote.get(f"/v1/buckets/{escape(bucket)}").get("together")
        ]
        self._report(
            {"keys": survey.keys, "bytes": survey.size, "shortages": lacking, "advice": advice},
            f"{counted(survey.keys, 'key')} would be written, about {tables.size(survey.size)} a replica",
        )
        for text in (*lacking, *advice):
            self._session.note(text, "red" if text in lacking else "yellow")
        return not (self._left_out_count or lacking)

    def _report(self, figures: Document, text: str) -> None:
        counts = {"expired": self._expired, "left_out_count": self._left_out_count}
        self._session.show({**figures, **counts, "left_out": self._left_out}, text)
        if self._expired:
            self._session.note(f"{counted(self._expired, 'key')} had expired", "yellow")
        self._note_left_out()

    def _send_all(self, source: Iterator[RdbKey]) -> None:
        for database, keys in groupby(source, attrgetter("db")):
            if (bucket := self._bucket_of(database)) is not None:
                self._send_database(database, bucket, keys)
        self._wait(0)

    def _checked_keys(self) -> Iterator[RdbKey]:
        """All keys, once the first ones show that the nodes have room. Raises ``LimitReached`` otherwise."""
        keys, survey, sample = self._keys(), KeySurvey(), deque[RdbKey]()
        part = 1.0
        try:
            for found in keys:
                sample.append(found)
                if survey.add(b"0", found) or survey.size > _SAMPLE_BYTES:
                    part = self._source.progress() or 1.0
                    break
        except SadikError:
            yield from sample
            raise
        if survey.size / part > _SAMPLE_BYTES // 8:
            self._check_room(survey, part)
        while sample:
            yield sample.popleft()
        yield from keys

    def _check_room(self, sample: KeySurvey, part: float) -> None:
        try:
            overview, layout = map(self._session.remote.get, ("/v1/overview", "/v1/layout"))
        except RemoteError:
            # A user with the rights of one bucket may import, too.
            return
        if lacking := next(shortages(sample, overview, layout, part), ""):
            raise LimitReached(
                f"by the first {counted(sample.keys, 'key')}, {lacking}; nothing was written. --dry-run "
                "checks all keys, and --force imports without a check"
            )

    def _keys(self) -> Iterator[RdbKey]:
        for found in self._source:
            if self._database is None or found.db == self._database or found.key is None:
                if isinstance(found, RdbKey):
                    yield found
                else:
                    self._leave_out(found)

    def _send_database(self, database: int, bucket: bytes, keys: Iterator[RdbKey]) -> None:
        # Strings without an expiry have requests of their own, because a node reads these fastest.
        strings, others = _ImportRequest(database, bucket), _ImportRequest(database, bucket)
        clock = SystemClock()
        for found in keys:
            if found.expires_at_ms is None and isinstance(found.value, bytes):
                request, lines = strings, [string_line(found.key, found.value)]
            elif has_passed(found.expires_at_ms, now_ms := clock.wall_ms()):
                self._expired += 1
                continue
            else:
                request, lines = others, encode_lines(found, now_ms)
            if (size := len(lines[0])) > _BODY_BYTES or len(lines) > 1:
                self._send_large(found, bucket, lines)
                continue
            request.lines += lines
            request.keys.append(found.key)
            request.size += size
            if request.size >= _BODY_BYTES:
                self._start(request)
        self._start(strings)
        self._start(others)

    def _send_large(self, found: RdbKey, bucket: bytes, lines: list[bytes]) -> None:
        """Send the lines of one key in their order. A key that is refused halfway is removed."""
        if max(map(len, lines)) > _LINE_BYTES_MAX:
            self._leave_out(RdbSkipped("a value is too long for one request", found.db, found.key))
            return
        self._wait(0)
        remote = self._session.remote
        for number, line in enumerate(lines):
            if refused := _ImportRequest(found.db, bucket, [line], [found.key]).send(remote).refused:
                if number:
                    _ImportRequest(found.db, bucket, [removal_line(found.key)], [found.key]).send(remote)
                self._leave_out(RdbSkipped(refused[found.key], found.db, found.key))
                return
            self._progress.show(self._written, self._source.progress())
        self._written += 1

    def _bucket_of(self, database: int) -> bytes | None:
        """The bucket for a database; None if the database is left out."""
        if database not in self._buckets:
            bucket, reason = self._bucket or b"%d" % database, ""
            if self._bucket and self._buckets:
                reason = f"--bucket has taken database {next(iter(self._buckets))}"
            elif not self._bucket and bucket not in DATABASES:
                reason = f"SELECT ends at {len(DATABASES) - 1}"
            if reason:
                remedy = f"import it with --database {database} --bucket NAME"
                self._leave_out(RdbSkipped(f"database {database}, because {reason}: {remedy}", database))
            self._buckets[database] = None if reason else bucket
        return self._buckets[database]

    def _start(self, request: _ImportRequest) -> None:
        """Send the lines of a request in another thread, and empty the request."""
        if request.lines:
            self._wait(_REQUESTS_IN_FLIGHT - 1)
            sent = replace(request, key_count=len(request.keys), refused={})
            request.lines, request.keys, request.size = [], [], 0
            # A remote changes its address when a node is down, so each thread has its own.
            remote = copy(self._session.remote)
            self._under_way.append(self._runner.get_loop().run_in_executor(None, sent.send, remote))

    def _wait(self, under_way_max: int) -> None:
        while len(self._under_way) > under_way_max:
            request = self._runner.get_loop().run_until_complete(self._under_way[0])
            self._under_way.popleft()
            self._written += request.key_count - len(request.refused)
            for key, reason in request.refused.items():
                self._leave_out(RdbSkipped(reason, request.database, key))
            self._progress.show(self._written, self._source.progress())

    def _leave_out(self, part: RdbSkipped) -> None:
        self._left_out_count += 1
        if part.key is None:
            # Skipped parts without a key are few. They come first, so the many keys do not hide them.
            self._left_out.insert(0, {"detail": part.what})
            del self._left_out[_NAMED_MAX:]
        elif len(self._left_out) < _NAMED_MAX:
            name = tables.printable(part.key[:200]) + "…" * (len(part.key) > 200)
            self._left_out.append({"database": part.db, "key": name, "detail": part.what})

    def _note_left_out(self) -> None:
        for one in self._left_out[:_SHOWN_MAX]:
            key = f"key {one['key']} of database {one['database']}: " if "key" in one else ""
            self._session.note(f"left out: {key}{tables.printable(one['detail'].encode())}", "red")
        if (more := self._left_out_count - _SHOWN_MAX) > 0:
            self._session.note(f"left out: {more:,} more; --json names up to {_NAMED_MAX:,}", "red")


def _reworded(error: RemoteError, detail: str) -> RemoteError:
    return RemoteError({**error.document, "detail": detail}, error.status)
