"""Compaction copies the live records out of segments that are mostly garbage, and deletes these segments.

A job takes some sealed segments (victims), copies what is live into one new segment, waits until that is
durable and sealed, and only then deletes the victims. A copy keeps its sequence number, so a crash at any
point leaves at worst two copies of one record. Jobs are generators: each step moves one bounded piece;
``WAIT`` means that the job cannot continue before the next sync round.

A removal record may be dropped only if no other segment holds an older record of its key. Such a record is
dead, and each segment knows the smallest sequence number of its dead records. So a removal goes if its number
is below that minimum in all other segments. Until then the removal is *pinned*.

A few old dead records can pin many removals, so their segments are compacted first. If removals still pile
up, ``removals.py`` checks them key by key.

A segment with unreadable records is kept and reported. Only its readable records are copied.

This module chooses the victims and runs the jobs. ``copy_target.py`` copies the records.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import suppress
from itertools import accumulate, pairwise
from typing import Final

from sadik.errors import StorageError, StorageFailed
from sadik.kernels import segment
from sadik.storage.copy_target import CopyTarget, NeededRemovals, is_current, report_unreadable
from sadik.storage.log_files import (
    DISK_FULL_ERRNOS,
    Damage,
    Log,
    close_quietly,
    number_of,
    until_cached,
)
from sadik.storage.removals import REMOVAL_BYTES, Removals
from sadik.storage.reserve import RESERVE_SEGMENTS, segment_bytes_for
from sadik.storage.segment_file import (
    COPY,
    DATA_START,
    FOOTER_BYTES,
    Gap,
    IndexEntry,
    Segment,
    SpanReader,
    walk,
)
from sadik.storage.snapshot import listed_between

WAIT: Final = 0
DEAD_RATIO_MIN: Final = 0.4
"""The share of garbage at which a segment is compacted. Write amplification stays under 1 / 0.4."""
DEAD_RATIO_FULL: Final = 0.05
"""The share of garbage at which a segment is compacted on a nearly full disk."""
_DEAD_RATIO_LAST: Final = 0.001
"""Compaction uses this threshold once tombstones fill the reserve. Random deletes spread garbage thinly."""
SMALL_SHARE: Final = 16
SMALL_COUNT: Final = 8
"""Segments below a sixteenth of the full size are merged once there are eight: restarts leave them behind."""
PINNED_SHARE: Final = 10
"""Pinned removals are checked key by key (``removals.py``) once they are a tenth of the log."""
_COMPARED_BYTES_MAX: Final = REMOVAL_BYTES << 20
"""The limit on the removal records of one comparison, which keeps all of them in memory."""
_TREND_NS: Final = 1_500_000_000
_EMPTYING_NS: Final = 60_000_000_000
_SLACK_BYTES: Final = 1 << 16
_DELETION_BYTES: Final = 1 << 16
"""The cost of deleting a segment, as the bytes that a step could copy in the same time."""


class Survey:
    """The live bytes and the oldest dead record of each segment, collected once for the choice of a job."""

    def __init__(self, log: Log) -> None:
        self._live = {handle: log.index.live(handle) for handle in log.segments}
        self._system: dict[int, int] = {}
        for known in log.system.values():
            self._system[known.handle] = self._system.get(known.handle, 0) + known.length
        # The smallest dead sequence number of each segment with its handle, in ascending order.
        oldest = [(0 if s.holes else self._live[h][2], h) for h, s in log.segments.items()]
        self.oldest_dead = [*sorted(oldest), (segment.SEQ_MAX, -1), (segment.SEQ_MAX, -1)]
        self._has_unreadable_files = bool(log.unreadable_files)

    def needed(self, candidate: Segment) -> bool:
        """Whether keys or names of the system table point into a segment."""
        return self._live[candidate.handle][0] > 0 or candidate.handle in self._system

    def dead_seq_min(self, candidate: Segment) -> int:
        return self._live[candidate.handle][2]

    def removals_below(self, candidate: Segment) -> int:
        """The sequence number below which the removals of a segment hide no record of another segment."""
        if self._has_unreadable_files:
            return 0
        first, second = self.oldest_dead[:2]
        return second[0] if first[1] == candidate.handle else first[0]

    def kept(self, candidate: Segment) -> int:
        """Bytes of removal and system records that a copy must keep."""
        system = self._system.get(candidate.handle, 0)
        return system if self.removals_below(candidate) > candidate.seq_max else system + candidate.pinned

    def removals(self, candidate: Segment) -> int:
        """Bytes of removal records that are kept because they may hide something."""
        return self.kept(candidate) - self._system.get(candidate.handle, 0)

    def live(self, candidate: Segment) -> int:
        """The bytes that compaction would copy from a segment, rounded up a little."""
        return self._live[candidate.handle][1] + self.kept(candidate)


class LiveTrend:
    """Predicts the segments that will be empty within a minute, at the rate their records are dying.

    Sessions and jobs are deleted in the order of their writes. A copy of such a segment would soon be
    garbage, too.
    """

    def __init__(self) -> None:
        # Two earlier times, each with the live bytes by segment number.
        self._older: tuple[int, dict[int, int]] = (0, {})
        self._newer = self._older

    def emptying(self, candidates: list[Segment], survey: Survey, now_ns: int) -> list[Segment]:
        live = {found.number: survey.live(found) - survey.kept(found) for found in candidates}
        if now_ns - self._newer[0] >= _TREND_NS:
            self._older, self._newer = self._newer, (now_ns, live)
        then_ns, before = self._older
        return [
            candidate
            for candidate, left in zip(candidates, live.values(), strict=True)
            if (before.get(candidate.number, 0) - left) * _EMPTYING_NS > left * (now_ns - then_ns) > 0
        ]


class Compactor:
    """Chooses the segments to compact, and runs one job at a time."""

    def __init__(self, log: Log, *, segment_bytes_max: int) -> None:
        self._log = log
        self._segment_bytes_max = self._configured_bytes = segment_bytes_max
        self._retry_round = 0
        self._trend = LiveTrend()
        # The removals that were pinned at the last look, and the bytes copied since they last fell.
        self._pinned_bytes = self._unpinning_bytes = 0
        self._needed_bytes: int | None = 0
        self.bytes_moved = 0
        self.segments_deleted = 0

    def next_job(self, busy: set[int]) -> Generator[int] | None:
        """The next compaction job, or None if no job pays off.

        ``busy`` has the handles of the segments that are still being written or sealed.
        """
        log = self._log
        if log.finished_rounds < self._retry_round:
            return None
        candidates = [s for s in log.segments.values() if s.sealed and not s.holders and s.handle not in busy]
        if not candidates:
            return None
        survey = Survey(log)
        in_order = sorted(candidates, key=number_of)
        intact = [candidate for candidate in in_order if not candidate.damaged]
        free, pinning = log.free_bytes(0), None
        self._segment_bytes_max = segment_bytes_for(log, self._configured_bytes)
        dead_min = DEAD_RATIO_FULL if free > 2 * self._segment_bytes_max else _DEAD_RATIO_LAST
        if free > (RESERVE_SEGMENTS + 1) * self._segment_bytes_max:
            dead_min = DEAD_RATIO_MIN
            emptying = self._trend.emptying(intact, survey, log.clock.monotonic_ns())
            if (pinning := self._pinning(intact, survey)) is not None and pinning not in emptying:
                self._unpinning_bytes += survey.live(pinning)
                empty = [found for found in intact if not survey.live(found) and found is not pinning]
                return self._run([pinning, *empty], survey, None)
            # Segments that are emptying by themselves may wait, up to the size of one full segment.
            sizes = accumulate((candidate.size for candidate in emptying), initial=0)
            for candidate, before in zip(emptying, sizes, strict=False):
                if before < self._segment_bytes_max - _SLACK_BYTES:
                    in_order.remove(candidate)
        if chosen := self._choose_victims(in_order, survey, free, dead_min):
            return self._run(chosen, survey, None)
        if pinning is None and (pile := self._segments_to_compare(intact, survey)):
            return self._run(pile, survey, Removals(log, pile))
        return None

    def _pinning(self, candidates: list[Segment], survey: Survey) -> Segment | None:
        """Return the segment with the oldest dead record, if compacting from it on unpins many removals."""
        pinned = sorted(((found.seq_max, survey.removals(found)) for found in candidates), reverse=True)
        total = sum(size for _, size in pinned)
        if total < self._pinned_bytes:
            self._unpinning_bytes = 0
        self._pinned_bytes = total
        # Copies unpin nothing if old keys keep dying in them.
        if self._unpinning_bytes > total or self._log.unreadable_files:
            return None
        by_handle = {candidate.handle: candidate for candidate in candidates}
        copied = freed = 0
        for (_, handle), (next_dead, _) in pairwise(survey.oldest_dead):
            if handle not in by_handle:
                break
            copied += survey.live(by_handle[handle])
            while pinned and pinned[-1][0] < next_dead:
                freed += pinned.pop()[1]
            if freed >= max(DEAD_RATIO_MIN * (copied + freed), self._segment_bytes_max / SMALL_SHARE):
                return by_handle[survey.oldest_dead[0][1]]
        return None

    def _choose_victims(
        self, candidates: list[Segment], survey: Survey, free: int, dead_min: float
    ) -> list[Segment]:
        worthwhile: list[tuple[float, int, Segment]] = []
        small: list[Segment] = []
        empty: list[Segment] = []
        for candidate in candidates:
            live = survey.live(candidate)
            fits = live == 0 or live + _SLACK_BYTES <= free
            if candidate.damaged:
                if fits and (not candidate.evacuated or not (survey.needed(candidate) or candidate.holes)):
                    return [candidate]
                continue
            if live == 0:
                empty.append(candidate)
                continue
            if not fits:
                continue
            # The tail that a crash has left is garbage, too: recovery has copied or dropped its records.
            end = max(candidate.end, candidate.size - FOOTER_BYTES)
            dead = 1 - live / max(1, end - DATA_START)
            if dead >= dead_min:
                worthwhile.append((-dead, candidate.number, candidate))
            if live * SMALL_SHARE <= self._segment_bytes_max:
                small.append(candidate)
        if empty:
            # One job takes all empty segments. Each job waits for a sync, and overwrites may empty several
            # segments in that time.
            return empty
        if worthwhile:
            return self._fill_one_segment([candidate for _, _, candidate in sorted(worthwhile)], survey, free)
        # A single small segment would be copied again and again without any gain.
        if len(small) >= SMALL_COUNT and len(chosen := self._fill_one_segment(small, survey, free)) > 1:
            return chosen
        return []

    def _fill_one_segment(self, candidates: list[Segment], survey: Survey, free: int) -> list[Segment]:
        """The first segments of ``candidates`` whose live records fit into one new segment; at least one."""
        bytes_left = min(self._segment_bytes_max, free) - _SLACK_BYTES - survey.live(candidates[0])
        chosen = candidates[:1]
        for candidate in candidates[1:]:
            bytes_left -= survey.live(candidate)
            if bytes_left < 0:
                break
            chosen.append(candidate)
        return chosen

    def _segments_to_compare(self, candidates: list[Segment], survey: Survey) -> list[Segment]:
        """Choose segments with many pinned removals, if there are enough to pay for a comparison.

        Removals that the last comparison kept are compared again only when their size has doubled.
        """
        held = {
            s.handle: survey.removals(s) for s in candidates if survey.removals(s) >= DEAD_RATIO_MIN * s.size
        }
        threshold = sum(s.size for s in candidates) // PINNED_SHARE
        needed = sum(held[s.handle] for s in candidates if s.handle in held and s.compared)
        if self._needed_bytes is not None and needed > 2 * self._needed_bytes + threshold:
            self._needed_bytes = None
            for candidate in candidates:
                candidate.compared = False
        pile = sorted(
            (-held[s.handle], s.number, s) for s in candidates if s.handle in held and not s.compared
        )
        if -sum(row[0] for row in pile) <= threshold:
            if self._needed_bytes is None:
                self._needed_bytes = needed
            return []
        count, bytes_left = 0, min(_COMPARED_BYTES_MAX, self._segment_bytes_max // 2)
        while count < len(pile) and (bytes_left > 0 or not count):
            bytes_left += pile[count][0]
            count += 1
        return [candidate for _, _, candidate in pile[:count]]

    def _run(self, victims: list[Segment], survey: Survey, removals: Removals | None) -> Generator[int]:
        log = self._log
        if removals is not None:
            yield from removals.compare()
        capacity = DATA_START + sum(survey.live(victim) for victim in victims) + _SLACK_BYTES
        target = CopyTarget(log, capacity)
        # Compute the limits before copying, which would make the originals look dead.
        limits = [survey.removals_below(victim) for victim in victims]
        test = None if removals is None else removals.hides
        done: list[Segment] = []
        try:
            for victim, limit in zip(victims, limits, strict=True):
                if victim.damaged or survey.live(victim):
                    yield from self._copy(victim, target, NeededRemovals(limit, test))
                done.append(victim)
        except StorageFailed:
            raise
        except (StorageError, OSError) as error:
            # The disk is full or has failed. The finished copies are valid, and a later job takes the rest.
            self._retry_round = log.next_round()
            if isinstance(error, OSError) and error.errno not in DISK_FULL_ERRNOS:
                victims[len(done)].evacuated = victims[len(done)].damaged
        if target.writer is not None:
            target.writer.segment.compared = removals is not None
            log.seal(target.writer)
            yield from self._wait_for_sync()
        garbage = []
        for victim in done:
            victim.evacuated = True
            if self._is_needed(victim):
                victim.damaged = True
            else:
                victim.proven = 0
                garbage.append(victim)
                # On a full disk this makes room for the manifest.
                with suppress(OSError):
                    log.delete_snapshot(victim)
        # A second sync round must end before the victims are deleted. It covers the footer of the copy,
        # without which corruption could pass for a torn tail. It covers the writes that made the victims'
        # records garbage, and the earlier deletions of segments, whose records the dropped removals may have
        # hidden. It also writes a manifest that no longer requires the victims.
        log.manifest_due = True
        sync_round = log.next_round()
        yield from self._wait_for_sync()
        for victim in garbage:
            self._delete(victim, sync_round)
            yield _DELETION_BYTES

    def _copy(self, victim: Segment, target: CopyTarget, is_needed: NeededRemovals) -> Generator[int]:
        log = self._log
        file = log.files.open(victim.path)
        try:
            reader = SpanReader(file)
            gap: Gap | None = None
            seq_next = victim.header.seq_first
            yield from until_cached(victim, DATA_START)
            for piece in walk(reader, victim.codec, DATA_START, victim.end):
                if reader.failed and not victim.had_read_error:
                    # The read may succeed at the next attempt, so the first failure is not counted as a loss.
                    victim.had_read_error = True
                    raise OSError(f"cannot read {victim.path}")
                if isinstance(piece, Gap):
                    gap = piece
                    continue
                # A LOG segment skips no sequence number. If none is missing, the gap held only a sync mark.
                if gap is not None and (victim.header.kind == COPY or piece.scan.seq_first > seq_next):
                    self._handle_gap(victim, gap, target, is_needed)
                gap = None
                seq_next = piece.scan.seq_next
                moved = target.copy(victim, piece, is_needed)
                self.bytes_moved += moved
                yield len(piece.data) + moved
                yield from until_cached(victim, piece.scan.stop)
            if gap is not None:
                self._handle_gap(victim, gap, target, is_needed)
        finally:
            close_quietly(file)

    def _handle_gap(self, victim: Segment, gap: Gap, target: CopyTarget, is_needed: NeededRemovals) -> None:
        """Mark the live keys in an unreadable region of a victim as errors.

        The file stays while such keys point to it. If no snapshot lists the region's records, it stays until
        the loss is accepted.
        """
        log = self._log
        listed = listed_between(log, victim, gap.start, gap.stop)
        if listed is None:
            locations = log.index.entries_of(victim.handle)
            lost = [digest for offset, digest in locations if gap.start <= offset < gap.stop]
        else:
            lost = [entry.digest for entry in listed if _points_to(log, victim, entry)]
            for entry in listed:
                if entry.flags & segment.FLAG_SYSTEM:
                    must_restore = is_current(log, victim, entry)
                else:
                    must_restore = bool(entry.flags & segment.FLAG_REMOVED) and is_needed(entry)
                if must_restore:
                    target.restore(entry)
        for digest in lost:
            log.index.flag_unreadable(digest)
        if listed is not None:
            if lost:
                report_unreadable(log, victim, gap.start, gap.stop - gap.start)
            return
        if not victim.holes and not victim.accepted:
            victim.holes = True
            log.damage(
                Damage(
                    victim.number,
                    gap.start,
                    gap.stop - gap.start,
                    "no record header in this region has a valid checksum",
                ),
                records=max(1, len(lost)),
            )
        victim.damaged = True

    def _wait_for_sync(self) -> Generator[int]:
        """Wait for the end of a new sync round that also syncs the directory."""
        wanted = self._log.next_round()
        self._log.directory_changed = True
        while self._log.finished_rounds < wanted:
            yield WAIT

    def _is_needed(self, victim: Segment) -> bool:
        log = self._log
        records, _, _ = log.index.live(victim.handle)
        return bool(records) or victim.holes or any(it.handle == victim.handle for it in log.system.values())

    def _delete(self, victim: Segment, listed: int) -> None:
        """Delete a victim if sync round ``listed``, or a later one, has written the manifest.

        A segment that a checkpoint holds stays, and a later job deletes it.
        """
        log = self._log
        if victim.holders:
            return
        try:
            if log.manifest_rounds < listed:
                raise OSError("no disk space to write the manifest")
            log.delete(victim)
        except OSError:
            self._retry_round = log.next_round()
            return
        self.segments_deleted += 1


def _points_to(log: Log, source: Segment, entry: IndexEntry) -> bool:
    location = log.index.find(entry.digest)
    return location is not None and (location.segment, location.offset) == (source.handle, entry.offset)
