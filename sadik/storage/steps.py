"""Steps are the atomic write batches of the log engine. This module decides which survive a crash.

A step is one append. It has a head record, the system values, the batch and the removals, in this order. The
head has the length and CRC of the rest, and the number of the previous step. All its records have
``FLAG_STEP``, so recovery recognises them even if the head is lost. The head is a system record, so
compaction and the manifest keep the newest one.

``recovery.py`` passes in the *tails*, the parts of segments that are not proven to have been synced. A step
in a tail is kept only if it is complete and its predecessor is kept, so the surviving steps are a prefix.
Later heads list the dropped steps, so that these never come back. ``docs/inside/segment-format.md`` has the
rules.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from sadik.errors import CorruptRecord
from sadik.kernels import segment
from sadik.storage.log_files import Damage, Log, close_quietly, read_system, system_digest
from sadik.storage.manifest import Manifest
from sadik.storage.segment_file import (
    CHUNK_BYTES,
    LOG,
    Segment,
    SpanReader,
    count_below,
    entry_flags,
    flagged,
    unpack_entry,
)

HEAD_NAME: Final = b"\0step"
HEAD_DIGEST: Final = system_digest(HEAD_NAME)
HEAD: Final = struct.Struct("<QII")
"""A step's head: the number of the step before, and the length and CRC of its other records.

The ranges of dropped steps follow.
"""
_RANGE: Final = struct.Struct("<QQ")
_NOT_OF_A_STEP: Final = bytes(not flags & segment.FLAG_STEP for flags in range(256))
_KEPT_RUNS: Final = re.compile(b"\1+")

Range = tuple[int, int]
"""The first and the last number of some steps."""


class LogStep(NamedTuple):
    """A complete step in a tail.

    Attributes:
        seq: The sequence number of its head, which is the number of the step.
        previous: The number of the step before it, 0 if there is none.
        tail: The index of the tail that has it.
        first, stop: The range of that tail's index entries that are its records.
    """

    seq: int
    previous: int
    tail: int
    first: int
    stop: int


class RecoveredTail(NamedTuple):
    """The records of one tail that recovery keeps.

    Attributes:
        entries: The index entries, without those of dropped steps.
        has_new_steps: Some entries belong to steps that are not proven to be durable.
    """

    entries: bytes
    has_new_steps: bool


def judge_steps(
    log: Log, manifest: Manifest | None, tails: Sequence[tuple[Segment, bytes]], unseen_below: int
) -> list[RecoveredTail]:
    """Drop incomplete steps and their successors from the tails, and note them for the next head.

    Args:
        log: The log with only its proven records.
        tails: The segment and the index entries of each tail.
        unseen_below: After an I/O error, there may be unread steps below this number. Otherwise 0.
    Raises:
        OSError: A file cannot be opened.
    """
    proven, dropped_before = _proven_head(log, manifest)
    kept = [bytearray(entry_flags(entries).translate(_NOT_OF_A_STEP)) for _, entries in tails]
    steps = [step for number, tail in enumerate(tails) for step in _whole_steps(log, number, *tail)]
    last = proven
    fresh: set[int] = set()
    dropped: dict[int, Range] = {}
    for step in sorted(steps):
        if step.previous > last or any(low <= step.seq <= high for low, high in dropped_before):
            dropped[step.tail] = (dropped.get(step.tail, (step.seq,))[0], step.seq)
            continue
        kept[step.tail][step.first : step.stop] = b"\1" * (step.stop - step.first)
        if step.seq > proven:
            last = step.seq
            fresh.add(step.tail)
    ranges = set(dropped.values())
    if unseen_below:
        ranges |= {*dropped_before, (last + 1, unseen_below - 1)}
    log.step_last = last
    log.steps_dropped = b"".join(_RANGE.pack(*span) for span in sorted(ranges))
    # The directory entries of the tails must be durable. So must the deletion of a segment whose range of
    # dropped steps is no longer listed.
    log.directory_changed |= bool(fresh or dropped_before)
    return [
        RecoveredTail(_kept_entries(log, *tail, kept[number]), number in fresh)
        for number, tail in enumerate(tails)
    ]


def _proven_head(log: Log, manifest: Manifest | None) -> tuple[int, list[Range]]:
    """The number of the newest proven step, and the ranges that were dropped before it."""
    heads = [
        (listed.seq, listed.value)
        for listed in (manifest.system if manifest else ())
        if listed.name == HEAD_NAME
    ]
    if (known := log.system.get(HEAD_DIGEST)) is not None:
        source = log.segments[known.handle]
        file = log.files.open(source.path)
        try:
            heads.append((known.seq, read_system(source, SpanReader(file), known)[1] or b""))
        finally:
            close_quietly(file)
    if not heads:
        return 0, []
    seq, value = max(heads)
    # If the head's value is unreadable, any older step may be a dropped one. An earlier open has copied those
    # that were kept.
    return seq, list(_RANGE.iter_unpack(value[HEAD.size :])) if value else [(0, seq)]


def _whole_steps(log: Log, tail: int, source: Segment, entries: bytes) -> Iterator[LogStep]:
    """Yield the complete steps of a tail. A COPY segment has none, as it has only live records."""
    if source.header.kind != LOG or HEAD_DIGEST not in entries:
        return
    file = log.files.open(source.path)
    try:
        reader = SpanReader(file)
        for number in flagged(entries, segment.FLAG_SYSTEM):
            if not entries.startswith(HEAD_DIGEST, number * segment.INDEX_ENTRY_BYTES):
                continue
            entry = unpack_entry(entries, number)
            if not entry.flags & segment.FLAG_STEP:
                continue
            with suppress(CorruptRecord):
                head = source.codec.decode(
                    reader.read(entry.offset, entry.length), entry.offset, entry.offset
                )
                previous, length, crc = HEAD.unpack_from(head.value)
                start = entry.offset + entry.length
                if start + length <= source.size and _crc(reader, start, start + length) == crc:
                    yield LogStep(entry.seq, previous, tail, number, count_below(entries, start + length))
    finally:
        close_quietly(file)


def _crc(reader: SpanReader, start: int, stop: int) -> int:
    crc = 0
    for offset in range(start, stop, CHUNK_BYTES):
        crc = segment.crc32c(reader.read(offset, min(CHUNK_BYTES, stop - offset)), crc)
    return crc


def _kept_entries(log: Log, source: Segment, entries: bytes, kept: bytearray) -> bytes:
    """Return the entries marked in ``kept``, plus those with I/O errors, which stay errors."""
    for number in flagged(entries, segment.FLAG_UNREADABLE):
        entry = unpack_entry(entries, number)
        kept[number] = entry.digest != HEAD_DIGEST
        if not kept[number]:
            # If this unreadable head were kept as the newest, compaction could delete the valid one.
            source.damaged = True
            log.damage(Damage(source.number, entry.offset, entry.length, "the disk returned a read error"))
    size = segment.INDEX_ENTRY_BYTES
    return b"".join(entries[run.start() * size : run.end() * size] for run in _KEPT_RUNS.finditer(kept))
