"""A model of one record of cluster metadata, such as a bucket's properties or a user.

Each field is a register. A read must return the value of a change that no acknowledged change has replaced.
A removal, and the creation of a user, write all fields and begin a new incarnation of the record.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.trial import Trial

_LOSING_ACTS: Final = frozenset(
    ["power_cut", "disk_fault", "wipe", "old_copy", "copy_back", "replace", "leave"]
)
"""The acts that can destroy the only copy of a change, before it is synced or has spread."""
_SYNC_MS: Final = 2000
_ROUNDING_MS: Final = 2


class Change(NamedTuple):
    """A request that was not refused, and the fields that it writes."""

    call: Call
    values: Mapping[str, Any]
    begins_incarnation: bool = False


class MetadataHistory:
    """The changes of one record."""

    def __init__(self, trial: Trial, initial: Mapping[str, Any]) -> None:
        self._trial = trial
        self._changes: list[Change] = []
        self.add_initial(initial)
        kinds = {act.kind for episode in trial.plan.episodes for act in episode.acts}
        self._may_lose_changes = not kinds.isdisjoint(_LOSING_ACTS)

    def add_initial(self, values: Mapping[str, Any]) -> None:
        """Record values that every change replaces."""
        self._changes.append(Change(Call("", ["initially"], -math.inf, -math.inf, "done"), values))

    def add(self, call: Call, values: Mapping[str, Any], *, begins_incarnation: bool = False) -> None:
        if not call.refused:
            self._changes.append(Change(call, values, begins_incarnation))

    def violations(self, read: Call, values: Mapping[str, Any], *, is_final: bool) -> Iterator[str]:
        """Describe each value that a read must not have returned.

        Args:
            is_final: The cluster has recovered, so even the changes made during faults must have spread.
        """
        begun = [change for change in self._changes if change.call.start_ms <= read.end_ms]
        for field, value in values.items():
            changes = [change for change in begun if field in change.values]
            required = [change for change in changes if self._must_show(change, read, is_final=is_final)]
            explanation = "which no client has set"
            for source in [change for change in changes if change.values[field] == value]:
                later = next((change for change in required if self._replaces(change, source)), None)
                if later is None:
                    break
                explanation = f"although {later.call} has replaced {source.call}"
            else:
                yield f"{read.node} has {field}={value!r}, {explanation}"

    def _must_show(self, change: Change, read: Call, *, is_final: bool) -> bool:
        call = change.call
        if not (call.done and -math.inf < call.end_ms < read.start_ms) or self._may_be_lost(call):
            return False
        return is_final or not self._trial.fault_periods.overlaps(call.start_ms, read.end_ms)

    def _may_be_lost(self, call: Call) -> bool:
        return self._may_lose_changes and self._trial.fault_periods.overlaps(
            call.start_ms, call.end_ms + _SYNC_MS
        )

    def _has_spread(self, call: Call) -> bool:
        """Return True if all nodes had a change when it was acknowledged."""
        return call.done and not (
            self._trial.fault_periods.overlaps(call.start_ms, call.end_ms) or self._may_be_lost(call)
        )

    def _replaces(self, later: Change, earlier: Change) -> bool:
        # Concurrent changes at two nodes that have not heard of each other's are ordered only by their
        # clocks.
        skew_ms = 0 if self._has_spread(earlier.call) else self._trial.plan.skew_ms + _ROUNDING_MS
        if earlier.call.until_ms + skew_ms >= later.call.start_ms:
            return False
        # A change of a previous incarnation is discarded.
        return later.begins_incarnation or all(
            self._has_spread(change.call) and change.call.end_ms < later.call.start_ms
            for change in self._changes
            if change.begins_incarnation and change.call.start_ms <= earlier.call.until_ms
        )
