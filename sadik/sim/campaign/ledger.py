"""Checks laws 1 to 3 on one key: which values a read must return, and which it must not.

A workload records each command in the key's ``Ledger``, and calls ``check`` at the end of the trial.

Every value is written only once, so a read identifies the writes that it has seen. A request takes effect at
some time between its start and its reply. One with an unknown outcome may take effect at any later time, or
never, but it cannot remove a value that was written after the cluster had recovered.

Times are only as precise as the nodes' clocks. So a write that follows a delete by less than the clock skew
is concurrent with it, and an expiry may be off by that skew.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import TIMEOUT_BEATS
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Finding, Law

_ROUNDING_MS: Final = 2
"""Nodes keep times in whole milliseconds."""
_INCREMENTS: Final = ("INCRBY", "HINCRBY")


class Ledger:
    """The writes and reads of one key.

    Args:
        ttl_ms: The time to live that each call of ``renewed`` gives.
        may_evict: Whether the eviction policy of its bucket applies to the key.
    """

    def __init__(
        self, trial: Trial, bucket: str, key: str, *, ttl_ms: int = 0, may_evict: bool = False
    ) -> None:
        self.key, self.ttl_ms = key, ttl_ms
        self.count = 0
        self._trial, self._bucket, self._may_evict = trial, bucket, may_evict
        self._margin_ms = trial.plan.skew_ms + _ROUNDING_MS
        self._writes: dict[str, Call] = {}
        self._removals: defaultdict[str, list[Call]] = defaultdict(list)
        self._ranges: list[tuple[Call, str]] = []
        self._deletes: list[Call] = []
        self._overwrites: list[Call] = []
        self._renewals: list[Call] = []
        self._followed: dict[Call, Call] = {}
        self._reads: list[tuple[Call, frozenset[str]]] = []

    @property
    def has_unresolved_delete(self) -> bool:
        """Whether a delete with an unknown outcome may still remove any value. A new key then tests more."""
        return any(call.may_run_late for call in (*self._deletes, *self._overwrites))

    def new_value(self) -> str:
        """The next of the values ``v0``, ``v1`` and so on."""
        self.count += 1
        return f"v{self.count - 1}"

    def added(self, call: Call, *values: str) -> None:
        """Record a command that adds values, such as HSET."""
        self._writes |= dict.fromkeys(values, call)

    def replaced(self, call: Call, value: str) -> None:
        """Record a write that replaces all values without reading them, such as SET."""
        self.added(call, value)
        if not call.refused:
            self._overwrites.append(call)

    def removed(self, call: Call, *values: str) -> None:
        """Record a command that removes named values, such as HDEL."""
        for value in () if call.refused else values:
            self._removals[value].append(call)

    def removed_range(self, call: Call, prefix: str) -> None:
        """Record a command that removes all values that begin with ``prefix``."""
        if not call.refused:
            self._ranges.append((call, prefix))

    def deleted(self, call: Call) -> None:
        """Record a DEL."""
        if not call.refused:
            self._deletes.append(call)

    def renewed(self, call: Call, follows: Call | None = None) -> None:
        """Record a command that may have set the key's time to live.

        Args:
            follows: The write before it in its pipeline.
        """
        if not call.refused:
            self._renewals.append(call)
            self._followed[call] = follows or call

    def read(self, call: Call, values: Iterable[str]) -> None:
        """Record a read of all values."""
        if call.done:
            self._reads.append((call, frozenset(values)))

    def check(self) -> None:
        """Report the first breach of each value."""
        self._reads.sort(key=lambda read: read[0].start_ms)
        self._renewals.sort(key=lambda call: call.start_ms)
        self._overwrites += self._trial.flushes[self._bucket]
        self._trial.verdict.counts["checked reads"] += len(self._reads)
        for call, seen in self._reads:
            for value in sorted(seen):
                if value not in self._writes or self._writes[value].refused:
                    self._report(
                        Law.HONEST,
                        (
                            f"{value} was returned by {call}, but its write was refused or never sent: "
                            f"{self._writes.get(value)}"
                        ),
                    )
        for value, write in self._writes.items():
            # A breach that a sloppy quorum explains must not hide a later one that it does not explain.
            for law, text in dict(reversed(list(self._breaches(value, write)))).items():
                self._report(law, text)

    def _report(self, law: Law, text: str) -> None:
        self._trial.report(law, f"{self._bucket} {self.key}: {text}", self._bucket)

    def _breaches(self, value: str, write: Call) -> Iterator[Finding]:
        removers = [
            *self._removals[value],
            *self._deletes,
            *(call for call in self._overwrites if call is not write),
        ]
        removers += [call for call, prefix in self._ranges if value.startswith(prefix)]
        rivals = [call for call in removers if self._runs_until_ms(call) + self._margin_ms > write.start_ms]
        removals = [
            call for call in removers if call.done and call.start_ms > self._seen_from_ms(write, call)
        ]
        may_expire_ms, must_expire_ms = self._earliest_expiry_ms(write), self._latest_expiry_ms(write)
        missed: Call | None = None
        for read, seen in self._reads:
            if value in seen:
                if acknowledged := [call for call in removals if call.end_ms < read.start_ms]:
                    law = self._unless_sloppy(Law.GONE, [read], acknowledged)
                    yield Finding(
                        law, f"{value} of {write} was removed by {acknowledged[0]}, but is returned by {read}"
                    )
                elif must_expire_ms < read.start_ms:
                    law = self._unless_sloppy(Law.ENDS, [read], self._renewals[-1:])
                    yield Finding(
                        law,
                        (
                            f"{value} of {write} outlived the TTL set by {self._renewals[-1]}: "
                            f"it is returned by {read}"
                        ),
                    )
                elif missed is not None and missed.end_ms < read.start_ms:
                    law = self._unless_sloppy(Law.GONE, [read], [missed])
                    yield Finding(
                        law, f"{value} of {write} was absent from {missed}, but reappears in {read}"
                    )
            elif write.done and write.end_ms < read.start_ms:
                begun = [call for call in rivals if call.start_ms < read.end_ms]
                if not (begun or self._may_evict or may_expire_ms <= read.end_ms):
                    is_concurrent = self._has_missed_delete(write, removers)
                    law = Law.ORDER if is_concurrent else self._unless_sloppy(Law.KEPT, [read])
                    yield Finding(law, f"{value} of {write} is missing from {read}")
                elif missed is None and may_expire_ms > read.end_ms and not self._may_evict:
                    missed = read if all(call.until_ms < read.start_ms for call in (write, *begun)) else None

    def _has_missed_delete(self, write: Call, deletes: Iterable[Call]) -> bool:
        """Whether an increment's reply proves it concurrent with a delete across a network partition.

        Each increment is another power of two, so the sum shows if it includes one from before the delete.
        """
        is_split = partial(self._trial.is_split, self._bucket)
        if write.words[0] not in _INCREMENTS or not is_split(write.start_ms, write.end_ms):
            return False
        total = 0 if ";" in write.words else write.reply
        summed = [increment for value, increment in self._writes.items() if total >> int(value[1:]) & 1]
        since_ms = min([increment.start_ms for increment in summed], default=math.inf) - self._margin_ms
        return any(
            since_ms < delete.end_ms < write.start_ms and is_split(delete.start_ms, delete.end_ms)
            for delete in deletes
        )

    def _runs_until_ms(self, call: Call) -> float:
        """The latest time at which a node may execute a call. A recovered cluster delays no request."""
        if not call.may_run_late:
            return call.end_ms
        limit_ms = 1000 * self._trial.timeout_s(TIMEOUT_BEATS)
        until_ms = call.end_ms + limit_ms
        for first_ms, last_ms in self._trial.fault_periods.spans:
            if first_ms <= until_ms:
                until_ms = max(until_ms, last_ms + limit_ms)
        return until_ms

    def _seen_from_ms(self, write: Call, remover: Call) -> float:
        """The time after which ``remover`` must remove the value. A blind write relies on the clocks."""
        return write.until_ms + (self._margin_ms if remover in self._overwrites else 0)

    def _unless_sloppy(self, law: Law, *groups: Collection[Call]) -> Law:
        """Return ``law``, or law 4 if all calls of one group may have missed an acknowledged write."""
        is_sloppy = partial(self._trial.is_sloppy, self._bucket)
        is_explained = any(all(is_sloppy(call.start_ms, call.end_ms) for call in calls) for calls in groups)
        return Law.ORDER if is_explained else law

    def _earliest_expiry_ms(self, write: Call) -> float:
        """The first time at which an expiry may have ended the value of ``write``."""
        earliest_ms = math.inf
        for number, renewal in enumerate(self._renewals):
            deadline_ms = renewal.start_ms + self.ttl_ms - self._margin_ms
            is_too_early = renewal.until_ms + self.ttl_ms + self._margin_ms < write.start_ms
            later = [
                other for other in self._renewals[number + 1 :] if other.done and other.end_ms < deadline_ms
            ]
            if not is_too_early and (not later or self._may_be_lost(write, later, deadline_ms)):
                earliest_ms = min(earliest_ms, deadline_ms)
        return earliest_ms

    def _may_be_lost(self, write: Call, renewals: Sequence[Call], deadline_ms: float) -> bool:
        """Return True if the value of ``write`` may expire at ``deadline_ms`` despite the later ``renewals``.

        All renewals must have run during a network partition, in which one side has recreated the key. A side
        that has missed them does that after the deadline. A fallback does it with any increment, and its
        renewals then extend only its own increments.
        """
        is_split = partial(self._trial.is_split, self._bucket)
        return all(is_split(renewal.start_ms, renewal.end_ms) for renewal in renewals) and any(
            other.until_ms >= deadline_ms
            or (other.words[0] in _INCREMENTS and write.start_ms < other.start_ms <= renewals[0].start_ms)
            for other in self._writes.values()
            if not other.refused and is_split(other.start_ms, other.end_ms)
        )

    def _latest_expiry_ms(self, write: Call) -> float:
        """The time from which an expiry must have ended the value of ``write``."""
        latest_ms = math.inf
        life_ms = self.ttl_ms + self._margin_ms
        for renewal in self._renewals:
            if (
                renewal.done
                and write.done
                and (self._followed[renewal] is write or renewal.start_ms > write.end_ms)
            ):
                latest_ms = renewal.end_ms + life_ms
                break
        # A renewal counts only while the key exists, so even one with an unknown outcome is bounded.
        for renewal in self._renewals:
            if renewal.start_ms < latest_ms:
                latest_ms = max(latest_ms, min(renewal.until_ms, latest_ms) + life_ms)
        return latest_ms
