"""``sadik import`` with a backup as its source: writes the backup's keys anew.

A restore merges the old versions into the cluster, so later writes, deletes and flushes win. An import issues
new writes, which override those later changes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from difflib import get_close_matches
from functools import partial
from itertools import chain
from typing import Any, Final

import click

from sadik.api.http.protocol.bodies import CONTENT_TYPE_DEFAULT, decode_metadata
from sadik.api.http.protocol.paths import escape
from sadik.api.http.routes.line_format import has_passed, score_of
from sadik.backup.bucket_keys import BackedUpKey, Element, keys_in
from sadik.backup.contents import BackupContents
from sadik.cli.backup.commands import reading_backup, reporting_errors
from sadik.cli.backup.restore import half_converted, set_bucket
from sadik.cli.output import tables
from sadik.cli.output.progress import KeyProgress
from sadik.cli.remote import RemoteError, bucket_path
from sadik.cli.session import CliSession
from sadik.cli.transfer.key_writer import Destination, KeyWriter
from sadik.cli.transfer.redis.conversion import encode_line, line_groups, string_line
from sadik.cli.transfer.redis.survey import KeySurvey, quota_shortages, shortages
from sadik.commands.core.glob import matcher
from sadik.commands.core.replies import texts_of
from sadik.commands.core.session import CommandError
from sadik.commands.handlers.datatypes.scores import unpack
from sadik.env.clock import SystemClock
from sadik.errors import InvalidRequest
from sadik.features.conversions.strong_form import in_strong_form
from sadik.kernels import typed, versions
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.items import has_value
from sadik.plurals import counted
from sadik.shell import quoted

_PROGRESS_KEYS: Final = 1000
_EXAMPLES: Final = 10


def import_backup(
    session: CliSession,
    directory: str,
    source: bytes | None,
    target: bytes | None,
    patterns: Sequence[bytes],
    *,
    dry_run: bool,
    force: bool,
) -> bool:
    """Import the keys of one bucket that match any pattern. Returns whether nothing was left out or damaged.

    Raises:
        click.UsageError, RemoteError: The import was refused, or has stopped.
    """
    try:
        matchers = [*map(matcher, patterns)]
    except CommandError as error:
        raise click.UsageError(f"--match: {str(error).removeprefix('ERR ')}") from None
    # Reading a backup takes long, so a wrong address or password must fail first.
    known = session.remote.get("/v1/buckets")["buckets"]
    with reporting_errors(directory), reading_backup(session, directory) as contents:
        bucket = _bucket_in(contents, source)
        merged, target = contents.merged, target or bucket.name
        gaps = [str(gap) for gap in merged.strong.gaps if gap.bucket == bucket.name]
        gaps += half_converted(merged.buckets, [bucket.name])
        for gap in gaps:
            session.note(gap, "red")
        if (contents.damages or gaps) and not (force or dry_run):
            raise InvalidRequest(
                "the backup is damaged, so outdated values or partial collections might replace good ones; "
                "nothing was written. `sadik verify` shows the damage, and --force imports what is readable"
            )
        if target == bucket.name and escape(target) not in known and not dry_run:
            set_bucket(session, bucket, creates=True)
        run = _BackupImport(session, contents, bucket, target, matchers)
        if dry_run:
            run.preview()
        else:
            run.write()
    return not (contents.damages or gaps or run.writer.left_out_count)


def _bucket_in(contents: BackupContents, name: bytes | None) -> Bucket:
    """Find the source bucket. Raises click.UsageError, which lists the buckets of the backup."""
    buckets = contents.merged.buckets
    if name is not None and name in buckets.by_name:
        return buckets.by_name[name]
    names = [*map(quoted, buckets.listed())]
    fault = "a backup needs --from-bucket" if name is None else f"the backup has no bucket {quoted(name)}"
    shown = (name and get_close_matches(quoted(name), names, _EXAMPLES)) or names[:_EXAMPLES]
    more = f" and {len(names) - len(shown):,} more" if len(names) > len(shown) else ""
    raise click.UsageError(f"{fault}; available: {', '.join(shown) or 'none'}{more}")


class _BackupImport:
    """Encodes the matching keys of a bucket for their target, and writes or counts them."""

    def __init__(
        self,
        session: CliSession,
        contents: BackupContents,
        bucket: Bucket,
        target: bytes,
        matchers: Sequence[Callable[[bytes], object]],
    ) -> None:
        self._session, self._contents, self._bucket = session, contents, bucket
        self._target, self._matchers = target, matchers
        properties = session.remote.get(bucket_path(target))
        self._is_strong, self._has_ttl = bool(properties.get("consistent")), bool(properties.get("ttl_ms"))
        self._position = 0.0
        self.writer = KeyWriter(session, lambda: self._position)

    def write(self) -> None:
        with self.writer.running():
            keys = self._keys(self.writer.show_progress)
            self.writer.write(
                Destination(self._target), ((backed_up.key, lines) for backed_up, lines in keys)
            )
        self._report(self.writer.written, "written", {})

    def preview(self) -> None:
        """Count the keys that ``write`` would replace, name the first ones, and warn if they may not fit."""
        examples: list[str] = []
        survey = KeySurvey()
        with KeyProgress(self._session, "checking") as progress:
            for backed_up, _ in self._keys(lambda: progress.show(survey.keys, self._position)):
                survey.count(self._target, backed_up.key, *_extent(backed_up))
                if len(examples) < _EXAMPLES:
                    examples.append(tables.preview(backed_up.key))
        remote = self._session.remote
        lacking = [*quota_shortages(survey, remote)]
        # A user with the permissions of one bucket cannot see the nodes.
        with suppress(RemoteError):
            lacking += shortages(survey, remote.get("/v1/overview"), remote.get("/v1/layout"))
        listed = f"would be written, such as {', '.join(examples)}" if examples else "would be written"
        self._report(survey.keys, listed, {"examples": examples, "bytes": survey.size, "shortages": lacking})
        for text in lacking:
            self._session.note(f"the import may be refused: if all keys are new, {text}", "yellow")

    def _report(self, count: int, outcome: str, more: dict[str, Any]) -> None:
        self.writer.report({"keys": count, **more}, f"{counted(count, 'key')} {outcome}")
        if not (count or self.writer.expired or self.writer.left_out_count):
            self._session.note(f"bucket {quoted(self._bucket.name)} of the backup has no such key", "yellow")

    def _keys(
        self, show_progress: Callable[[], None]
    ) -> Iterator[tuple[BackedUpKey, bytes | Iterable[bytes]]]:
        now_ms = 0
        with closing(keys_in(self._contents, self._bucket)) as keys:
            for number, backed_up in enumerate(keys):
                if not number % _PROGRESS_KEYS:
                    self._position, now_ms = backed_up.position, SystemClock().wall_ms()
                    show_progress()
                if self._matches(backed_up.key):
                    if (encoded := self._encoded(backed_up, now_ms)) is not None:
                        yield backed_up, encoded
                    elif _has_expired(backed_up.item[2], now_ms):
                        self.writer.expired += 1

    def _matches(self, key: bytes) -> bool:
        for matches in self._matchers:  # noqa: SIM110  A generator would take longer than the match.
            if matches(key):
                return True
        return False

    def _encoded(self, backed_up: BackedUpKey, now_ms: int) -> bytes | Iterable[bytes] | None:
        """The lines of a key, or None if it has neither a value nor an element."""
        view = typed.look(backed_up.item[2], 0, now_ms)
        head: dict[str, Any] = {"encoding": "base64", "key": backed_up.key}
        # An explicit -1 overrides the target's default TTL.
        expiry = {"expires_at_ms": view.expires_at_ms} if view.expires_at_ms >= 0 or self._has_ttl else {}
        if view.kind:
            lines = _collection_lines(head | expiry, view.kind, backed_up.elements(view, now_ms))
            return None if (first := next(lines, None)) is None else chain([first], lines)
        values = backed_up.values(view, now_ms)
        if len(values) > 1 and self._is_strong:
            self.writer.siblings_dropped += len(values) - 1
            resolve = partial(self._contents.merged.buckets.resolvers.try_resolve, self._bucket)
            values = versions.siblings(in_strong_form(backed_up.item, 0, now_ms, resolve), 0, now_ms)
        if not values:
            return None
        if len(values) > 1 or values[0].metadata or not has_value(view):
            return [encode_line(head | {"siblings": [*map(_sibling, values)], "replace": True})]
        if not expiry:
            return string_line(backed_up.key, values[0].payload)
        return [encode_line(head | expiry | {"value": values[0].payload})]


def _extent(backed_up: BackedUpKey) -> tuple[int, int]:
    """The number of a key's live elements, and the bytes of their names and of its values."""
    view = typed.look(backed_up.item[2], 0, now_ms := SystemClock().wall_ms())
    if not view.kind:
        return 0, sum([len(value.payload) for value in backed_up.values(view, now_ms)])
    sizes = [len(name) + len(value) for name, value, _ in backed_up.elements(view, now_ms)]
    return len(sizes), sum(sizes)


def _has_expired(stored: bytes, now_ms: int) -> bool:
    view = typed.look(stored, 0, 0)
    return has_value(view) and has_passed(view.expires_at_ms, now_ms)


def _sibling(value: versions.Value) -> dict[str, Any]:
    metadata = decode_metadata(value.metadata)
    kind = None if metadata.content_type == CONTENT_TYPE_DEFAULT else metadata.content_type
    attributes = {"expires_at_ms": value.expires_at_ms, "content_type": kind, "metadata": metadata.fields}
    return {"value": value.payload, **attributes}


def _collection_lines(head: dict[str, Any], kind: int, elements: Iterable[Element]) -> Iterator[bytes]:
    """The lines of a collection, of which the first replaces the key. An empty collection has none."""
    expiries: dict[bytes, int] = {}

    def pairs() -> Iterator[tuple[bytes, bytes]]:
        for name, value, expires_at_ms in elements:
            if kind == typed.HASH and expires_at_ms >= 0:
                expiries[name] = expires_at_ms
            yield name, value

    for number, group in enumerate(filter(None, line_groups(pairs()))):
        line = head | _members(kind, group) | {"replace": not number}
        if times := {name: expiries.pop(name) for name in group if name in expiries}:
            line["fields_expire_at_ms"] = times
        yield encode_line(line)


def _members(kind: int, elements: dict[bytes, bytes]) -> dict[str, Any]:
    if kind == typed.SET:
        return {"set": [*elements]}
    if kind == typed.SORTED:
        return {"sorted_set": {name: score_of(unpack(value)) for name, value in elements.items()}}
    if kind == typed.LIST:
        return {"list": {name.hex(): value for name, value in elements.items()}}
    if kind == typed.STREAM:
        return {"stream": {name.hex(): [*texts_of(value)] for name, value in elements.items()}}
    return {"hash": elements}
