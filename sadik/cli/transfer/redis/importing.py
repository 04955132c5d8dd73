"""Imports keys from a Redis server or RDB file, after checking that the nodes have capacity."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol

from sadik.api.http.routes.line_format import has_passed
from sadik.cli.output import tables
from sadik.cli.output.progress import KeyProgress
from sadik.cli.remote import RemoteError, bucket_path
from sadik.cli.session import CliSession
from sadik.cli.transfer.key_writer import Destination, EncodedKey, KeyWriter
from sadik.cli.transfer.redis.conversion import encode_lines, string_line
from sadik.cli.transfer.redis.survey import (
    TOGETHER_ADVICE,
    KeySurvey,
    quota_shortages,
    shortages,
    value_limit_in,
)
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
        """The fraction of the source that has been read, from 0 to 1."""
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

    def run(self, *, checks_capacity: bool = True) -> bool:
        """Import and report. Returns whether nothing was left out. Raises SadikError."""
        writer = self._writer
        with writer.running():
            source = self._checked_keys() if checks_capacity else self._keys()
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
            for redis_key in self._keys():
                if has_passed(redis_key.expires_at_ms, now_ms):
                    self._writer.expired += 1
                elif (bucket := self._bucket_of(redis_key.db)) is not None:
                    if reason := survey.add(bucket, redis_key):
                        self._writer.leave_out(reason, redis_key.db, redis_key.key)
                    elif not survey.keys % _PROGRESS_KEYS:
                        progress.show(survey.keys, self._source.progress())
        lacking = [*shortages(survey, overview, layout), *quota_shortages(survey, remote)]
        advice = [
            f"bucket {quoted(bucket)} receives keys of {queue}: {TOGETHER_ADVICE}"
            for bucket, queue in survey.queues.items()
            if not remote.get(bucket_path(bucket)).get("together")
        ]
        self._writer.report(
            {"keys": survey.keys, "bytes": survey.size, "shortages": lacking, "advice": advice},
            f"{counted(survey.keys, 'key')} would be written, about {tables.size(survey.size)} per replica",
        )
        for text in (*lacking, *advice):
            self._session.note(text, "red" if text in lacking else "yellow")
        return not (self._writer.left_out_count or lacking)

    def _checked_keys(self) -> Iterator[RdbKey]:
        """Yield all keys, after extrapolating from the first ones that they fit on the nodes.

        Raises ``LimitReached`` if they do not.
        """
        keys, survey, sample = self._keys(), KeySurvey(), deque[RdbKey]()
        fraction = 1.0
        try:
            for redis_key in keys:
                sample.append(redis_key)
                if survey.add(b"0", redis_key) or survey.size > _SAMPLE_BYTES:
                    fraction = self._source.progress() or 1.0
                    break
        except SadikError:
            yield from sample
            raise
        if survey.size / fraction > _SAMPLE_BYTES // 8:
            self._check_capacity(survey, fraction)
        while sample:
            yield sample.popleft()
        yield from keys

    def _check_capacity(self, sample: KeySurvey, fraction: float) -> None:
        try:
            overview, layout = map(self._session.remote.get, ("/v1/overview", "/v1/layout"))
        except RemoteError:
            # A user with permissions for only one bucket cannot see the nodes, but may still import.
            return
        if lacking := next(shortages(sample, overview, layout, fraction), ""):
            raise LimitReached(
                f"{lacking} (estimated from the first {counted(sample.keys, 'key')}); nothing was written. "
                "Use --dry-run to check all keys, or --force to skip the check"
            )

    def _keys(self) -> Iterator[RdbKey]:
        for entry in self._source:
            if self._database is None or entry.db == self._database or entry.key is None:
                if isinstance(entry, RdbKey):
                    yield entry
                else:
                    self._writer.leave_out(entry.what, entry.db, entry.key)

    def _encoded(self, keys: Iterator[RdbKey]) -> Iterator[EncodedKey]:
        clock = SystemClock()
        for redis_key in keys:
            if redis_key.expires_at_ms is None and isinstance(redis_key.value, bytes):
                yield redis_key.key, string_line(redis_key.key, redis_key.value)
            elif has_passed(redis_key.expires_at_ms, now_ms := clock.wall_ms()):
                self._writer.expired += 1
            else:
                yield redis_key.key, encode_lines(redis_key, now_ms)

    def _bucket_of(self, database: int) -> bytes | None:
        """The bucket for a database; None if the database is left out."""
        if database not in self._buckets:
            bucket, reason = self._bucket or b"%d" % database, ""
            if self._bucket and self._buckets:
                reason = f"--bucket already receives database {next(iter(self._buckets))}"
            elif not self._bucket and bucket not in DATABASES:
                reason = f"the highest database number is {len(DATABASES) - 1}"
            if reason:
                remedy = f"import it with --database {database} --bucket NAME"
                self._writer.leave_out(f"database {database}, because {reason}: {remedy}")
            self._buckets[database] = None if reason else bucket
        return self._buckets[database]
