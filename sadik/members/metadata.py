"""The merge rule of cluster metadata: a change affects only the fields that it names.

The record of a bucket or a user is a map of last-write-wins registers. Each field has the timestamp of its
last change, so nodes can change different fields at the same time, or on both sides of a network partition.

A removal begins a new *incarnation* of the name, and so does the creation of a user. Changes that were made
to an earlier incarnation are discarded, however late their timestamps are. The exception is a change that has
already moved data, such as a new N of a bucket.

Versions before 0.7.0 know only one timestamp for the whole record, and the gossip digest has no field
timestamps. A merge that combines two records therefore gives the result a greater timestamp than both have. A
record from an older node has no field timestamps, and wins or loses as a whole.

Source: Shapiro et al., "Conflict-free replicated data types" (2011), the LWW register.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any, Final, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from sadik.comms.messages import Packed, Unsigned
from sadik.errors import LimitReached
from sadik.ids import TIMESTAMP_LOGIC_BITS

_UINT64_MAX: Final = (1 << 64) - 1
_TIMESTAMPS_PER_MS: Final = 1 << TIMESTAMP_LOGIC_BITS
_FEW: Final = msgspec.Meta(max_length=64)
_FieldName: TypeAlias = Annotated[str, _FEW]


def checked_increment(number: int) -> int:
    """Return the successor of a gossiped timestamp or counter.

    Raises:
        LimitReached: It is the greatest uint64, which only a faulty peer sends. Gossip could not encode more.
    """
    if number >= _UINT64_MAX:
        raise LimitReached("cannot change the metadata: a timestamp or counter has its greatest value")
    return number + 1


class FieldTimestamps(Packed, frozen=True, omit_defaults=True):
    """The timestamps of a record's fields.

    Attributes:
        base: The timestamp of the fields that are not in ``changed``. It is 0 if they were never set.
        incarnation: The timestamp of the removal or creation that began this incarnation; 0 if none is known.
            It is at most ``base``.
        changed: The other timestamps, by field.
        overruled: The fields that were reset, because their values conflicted with a concurrent change.
    """

    base: Unsigned = 0
    incarnation: Unsigned = 0
    changed: Annotated[dict[_FieldName, Unsigned], _FEW] = msgspec.field(default_factory=dict)
    overruled: Annotated[tuple[_FieldName, ...], _FEW] = ()

    @classmethod
    def whole(cls, timestamp: int, *, begins_incarnation: bool) -> FieldTimestamps:
        """Return the timestamps of a record whose fields were all written at once."""
        return cls(timestamp, timestamp if begins_incarnation else 0)

    def of(self, field: str) -> int:
        return self.changed.get(field, self.base)

    def with_change(self, fields: Iterable[str], timestamp: int) -> FieldTimestamps:
        """Return the timestamps after a change of some fields.

        Args:
            timestamp: It is raised above each field's previous one. With 0, any concurrent change wins.
        """
        timestamps = {field: max(timestamp, checked_increment(self.of(field))) for field in fields}
        overruled = tuple(field for field in self.overruled if field not in timestamps)
        return replace(self, changed=dict(sorted((self.changed | timestamps).items())), overruled=overruled)

    def with_overruled(self, fields: Iterable[str]) -> FieldTimestamps:
        return replace(self, overruled=tuple(sorted({*self.overruled, *fields})))


NEVER_SET: Final = FieldTimestamps()


def timestamps_or_whole(
    timestamps: FieldTimestamps | None, timestamp: int, *, is_removed: bool
) -> FieldTimestamps:
    """Return a record's field timestamps. Earlier versions have only that of the whole record."""
    return (
        FieldTimestamps.whole(timestamp, begins_incarnation=is_removed) if timestamps is None else timestamps
    )


class RecordVersion(NamedTuple):
    """One node's version of a record.

    Attributes:
        rank: The order in which older versions of Sadik choose between two whole records.
        timestamp: The timestamp of the whole record. No field has a greater one.
        values: The value of each field.
        epochs: For a field whose change moves data, a number of such changes. It outranks all timestamps.
    """

    rank: tuple[object, ...]
    timestamp: int
    timestamps: FieldTimestamps
    values: Mapping[str, Any]
    epochs: Mapping[str, tuple[int, ...]] = {}


Resolver: TypeAlias = Callable[[dict[str, Any]], Iterable[str]]
"""Resets the values that conflict with others, in place, and returns the names of their fields."""


def merge_versions(
    ours: RecordVersion, theirs: RecordVersion, resolve: Resolver
) -> tuple[int, FieldTimestamps, dict[str, Any]]:
    """Merge two versions field by field. Returns the record's timestamp, its fields', and their values."""
    sides = ours, theirs
    base = max(side.timestamps.base for side in sides)
    incarnation = max(side.timestamps.incarnation for side in sides)

    def precedence(side: RecordVersion, field: str) -> tuple[object, ...]:
        """Order by epoch, then by incarnation, then by timestamp. The rest only breaks ties."""
        is_current, is_overruled = side.timestamps.base >= incarnation, field in side.timestamps.overruled
        epoch, timestamp = side.epochs.get(field, ()), side.timestamps.of(field)
        return epoch, is_current, timestamp, is_overruled, repr(side.values[field])

    winners = {
        field: theirs if precedence(theirs, field) > precedence(ours, field) else ours
        for field in sorted(ours.values)
    }
    values = {field: side.values[field] for field, side in winners.items()}
    changed = {
        field: timestamp
        for field, side in winners.items()
        if (timestamp := side.timestamps.of(field)) != base
    }
    overruled = [field for field, side in winners.items() if field in side.timestamps.overruled]
    timestamps = FieldTimestamps(base, incarnation, changed).with_overruled([*overruled, *resolve(values)])

    # A result that one side already has keeps its timestamp, so that gossip comes to an end.
    top_rank = max(side.rank for side in sides)
    for side in sides:
        if (side.rank, side.timestamps, side.values) == (top_rank, timestamps, values):
            return side.timestamp, timestamps, values
    # Different results must get different timestamps, or gossip would take them for equal.
    step = 1 + zlib.crc32(repr((timestamps, values)).encode()) % _TIMESTAMPS_PER_MS
    return min(max(ours.timestamp, theirs.timestamp) + step, _UINT64_MAX), timestamps, values
