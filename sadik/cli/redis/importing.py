"""Imports the keys of a Redis, after a check that the nodes have room for them."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol

from sadik.api.http.line_format import has_passed
from sadik.cli import tables
from sadik.cli.key_writer import Destination, EncodedKey, KeyWriter
from sadik.cli.progress import KeyProgress
from sadik.cli.redis.conversion import encode_lines, string_line
from sadik.cli.redis.survey import TOGETHER_ADVICE, KeySurvey, quota_shortages, shortages, value_limit_in
from sadik.cli.remote import RemoteError, bucket_path
from sadik.cli.session import CliSession
from sadik.env.clock import SystemClock
from sadik.errors import LimitReached, SadikError
from sadik.node.buckets.key_placement import DATABASES
from sadik.plurals import counted
from sadik.rdb import RdbKey, RdbSkipped
from sadik.shell import quoted

_SAMPLE_BYTES: Final = 4 << 20
_PROGRESS_KEYS: Final = 1000


class KeySource(Protocol):
    """A source of keys to import: an RDB file, or a running Redis."""

    def __iter__(self) -> Iterator[RdbKey | RdbSkipped]: ...

    def progress(self) -> float:
        """The part that is read, from 0 to 1."""
        ...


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
        self._writer = KeyWriter(session, source.progress)

    def run(self, *, checks_room: bool = True) -> bool:
        """Import and report. Returns whether nothing was left out. Raises SadikError."""
        writer = self._writer
        with writer.running():
            source = self._checked_keys() if checks_room else self._keys()
            for database, keys in groupby(source, attrgetter("db")):
                if (bucket := self._bucket_of(database)) is not None:
                    writer.write(Destination(bucket, database), self._encoded(keys))
        writer.report({"keys": writer.written}, f"{counted(writer.written, 'key')} written")
        return not writer.left_out_count

    def dry_run(self) -> bool:
        """Report what an import would do. Returns whether all would fit. Raises SadikError."""
        remote = self._session.remote
        overview, layout = remote.get("/v1/overview"), remote.get("/v1/layout")
        survey, now_ms = KeySurvey(value_limit_in(overview)), SystemClock().wall_ms()
        progress = KeyProgress(self._session, "checking")
        with progress:
            for found in self._keys():
                if has_passed(found.expires_at_ms, now_ms):
                    self._writer.expired += 1
                elif (bucket := self._bucket_of(found.db)) is not None:
                    if reason := survey.add(bucket, found):
                        self._writer.leave_out(reason, found.db, found.key)
                    elif not survey.keys % _PROGRESS_KEYS:
                        progress.show(survey.keys, self._source.progress())
        lacking = [*shortages(survey, overview, layout), *quota_shortages(survey, remote)]
        advice = [
            f"bucket {quoted(bucket)} gets keys of {queue}: {TOGETHER_ADVICE}"
            for bucket, queue in survey.queues.items()
            if not remote.get(bucket_path(bucket)).get("together")
        ]
        self._writer.report(
            {"keys": survey.keys, "bytes": survey.size, "shortages": lacking, "advice": advice},
            f"{counted(survey.keys, 'key')} would be written, about {tables.size(survey.size)} a replica",
        )
        for text in (*lacking, *advice):
            self._session.note(text, "red" if text in lacking else "yellow")
        return not (self._writer.left_out_count or lacking)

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
                    self._writer.leave_out(found.what, found.db, found.key)

    def _encoded(self, keys: Iterator[RdbKey]) -> Iterator[EncodedKey]:
        clock = SystemClock()
        for found in keys:
            if found.expires_at_ms is None and isinstance(found.value, bytes):
                yield found.key, string_line(found.key, found.value)
            elif has_passed(found.expires_at_ms, now_ms := clock.wall_ms()):
                self._writer.expired += 1
            else:
                yield found.key, encode_lines(found, now_ms)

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
                self._writer.leave_out(f"database {database}, because {reason}: {remedy}")
            self._buckets[database] = None if reason else bucket
        return self._buckets[database]
