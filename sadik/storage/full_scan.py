"""Full scans: visit all records in the order that is cheapest for the engine (``node/full_scans.py``).

Digest order would cost the log engine one random disk read for each record, so it is scanned in log order.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from itertools import compress
from typing import Final, Protocol

from sadik.kernels.buffers import Buffer
from sadik.storage.engine import DIGEST_BYTES, Engine, Entry
from sadik.storage.inspection import inspect
from sadik.storage.log_files import Log, close_quietly, number_of
from sadik.storage.record_engine import LAST_DIGEST
from sadik.storage.segment_file import DATA_START, Gap, Segment, SpanReader, walk

_MARKED_SLOTS: Final = 1 << 18
"""The number of index slots that one step marks, which takes about a millisecond."""
_SEEK_BYTES: Final = 1 << 16
"""A random read takes about as long as this many sequential bytes."""
_PASSES: Final = 2
_INDEX_KEYS: Final = 1024


class FullScan(Protocol):
    """Returns each key once, with its current value, if it is stored throughout the scan."""

    def next_page(self, count: int, bytes_max: int) -> list[Entry] | None:
        """Up to ``count`` entries, perhaps none; None at the end. ``Engine.scan`` explains the limits."""
        ...

    def are_ahead(self, digests: Buffer) -> bytes | bytearray:
        """Return a byte per packed digest: 1 if the scan has yet to return its key, if that stays stored.

        A write leaves the answer unchanged, and a removal may clear it.
        """
        ...

    def part_done(self) -> float: ...


class DigestScan:
    """A full scan of any engine, in digest order."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._after = engine, b""

    def next_page(self, count: int, bytes_max: int) -> list[Entry] | None:
        page = self._engine.scan(self._after, LAST_DIGEST, count, bytes_max)
        self._after = page[-1].digest if page else LAST_DIGEST
        return page or None

    def are_ahead(self, digests: Buffer) -> bytes:
        raw = bytes(digests)
        return bytes(
            [raw[offset : offset + DIGEST_BYTES] > self._after for offset in range(0, len(raw), DIGEST_BYTES)]
        )

    def part_done(self) -> float:
        return int.from_bytes(self._after[:2]) / (1 << 16)


class LogScan:
    """A full scan of a log, in log order. Starting one ends the previous one, because they share the marks.

    The scan marks all keys in the index as unscanned, and clears each mark when it returns the key. A key
    keeps its mark when a write or compaction moves it, so correctness does not depend on the order of the
    segments. A second pass reads the segments that were written during the first. Finally a walk through the
    index finds the remaining keys.
    """

    def __init__(self, log: Log) -> None:
        self._log, self._total = log, len(log.index)
        self._found: list[bytes] = []
        self._table = log.index.mark_unscanned(0, _MARKED_SLOTS)
        self._search = self._find_keys()

    def next_page(self, count: int, bytes_max: int) -> list[Entry] | None:
        log = self._log
        if not self._found:
            if (found := next(self._search, None)) is None:
                if not self._keys_left():
                    return None
                # Keys remain, so an exception has ended the generator. Start it again.
                self._search, found = self._find_keys(), []
            self._found = found
            log.cold_reads.raise_missing()
        digests = self._found[:count]
        wanted = b"".join(compress(digests, log.index.are_unscanned(b"".join(digests))))
        rows = log.index.entries(wanted, bytes_max)
        log.cold_reads.raise_missing()
        if [row for row in rows if row[4] is None and inspect(log, row[0])]:
            # The index has corrected some offsets.
            return []
        if sum([len(row[4] or b"") for row in rows]) >= bytes_max:
            del digests[digests.index(rows[-1][0]) + 1 :]
        log.index.mark_scanned(b"".join(digests))
        del self._found[: len(digests)]
        return [tuple.__new__(Entry, row) for row in rows]

    def are_ahead(self, digests: Buffer) -> bytearray:
        return self._log.index.are_unscanned(digests)

    def part_done(self) -> float:
        return 0.0 if self._table else max(0.0, 1 - self._keys_left() / max(1, self._total))

    def _keys_left(self) -> int:
        return sum(map(self._log.index.count_unscanned, self._log.segments))

    def _find_keys(self) -> Iterator[list[bytes]]:
        """Yield the digests of marked keys, after a bounded piece of work each."""
        log, after = self._log, b""
        while self._table:
            yield []
            self._table = log.index.mark_unscanned(self._table, _MARKED_SLOTS)
        for _ in range(_PASSES):
            for source in sorted(log.segments.values(), key=number_of):
                if self._unscanned_in(source) * _SEEK_BYTES >= log.end_of(source):
                    yield from self._read_segment(source)
        while self._keys_left():
            digests, after = log.index.unscanned_after(after, _INDEX_KEYS)
            yield digests

    def _unscanned_in(self, source: Segment) -> int:
        """The number of marked keys in a segment; 0 once compaction has deleted it."""
        is_attached = self._log.segments.get(source.handle) is source
        return self._log.index.count_unscanned(source.handle) if is_attached else 0

    def _read_segment(self, source: Segment) -> Generator[list[bytes]]:
        log, offset, end = self._log, DATA_START, self._log.end_of(source)
        while offset < end and self._unscanned_in(source):
            if not source.residency.read_ahead(offset, end):
                yield []
                continue
            try:
                # An open file would keep the disk space of a deleted segment between two steps.
                file = log.files.open(source.path)
            except OSError:
                return
            try:
                piece = next(walk(SpanReader(file), source.codec, offset, end))
            finally:
                close_quietly(file)
            offset = piece.stop if isinstance(piece, Gap) else piece.scan.stop
            yield [] if isinstance(piece, Gap) else log.index.unscanned_in(source.handle, piece.scan.entries)
