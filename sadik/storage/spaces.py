"""Counts of keys and bytes per space, for the engines that are built on ``RecordEngine``.

``engine.py`` explains spaces.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from sadik.arguments import several


class Footprint(NamedTuple):
    """The contribution of one record to the counts of its space."""

    space: int
    dead: bool
    size: int


class SpaceCount(NamedTuple):
    """The counts of one space: its keys that are not dead, all its records, and their bytes."""

    keys: int = 0
    records: int = 0
    bytes: int = 0


_ZERO_COUNT = SpaceCount()


class Spaces:
    """Counts per space, and which spaces are garbage."""

    def __init__(self, counts: Mapping[int, SpaceCount] | None = None) -> None:
        self._counts = dict(counts or {})
        self._retired: set[int] = set()

    def draft(self) -> Spaces:
        """Return a copy on which to count a batch. It replaces the original once the batch is stored."""
        copy = Spaces(self._counts)
        copy._retired = self._retired
        return copy

    def add(self, item: Footprint) -> None:
        self._adjust_count(item, 1)

    def drop(self, item: Footprint) -> None:
        self._adjust_count(item, -1)

    def keys(self, space: int) -> int:
        return 0 if space in self._retired else self._counts.get(space, _ZERO_COUNT).keys

    def bytes(self, space: int) -> int:
        return 0 if space in self._retired else self._counts.get(space, _ZERO_COUNT).bytes

    def has_records(self, space: int) -> bool:
        return self._counts.get(space, _ZERO_COUNT).records > 0

    def known(self) -> list[int]:
        """Spaces that have records, garbage included; sorted."""
        return sorted(space for space, count in self._counts.items() if count.records)

    def retire(self, space: int) -> None:
        self._retired.add(space)

    def declare(self, live: Iterable[int]) -> None:
        self._retired.update(self._counts.keys() - set(several(live, "spaces")))

    def is_garbage(self, space: int) -> bool:
        return space in self._retired

    def total(self, *, garbage: bool) -> SpaceCount:
        """The sum of all counts. With ``garbage`` it includes the retired spaces."""
        counts = [count for space, count in self._counts.items() if garbage or space not in self._retired]
        return SpaceCount(
            sum(count.keys for count in counts),
            sum(count.records for count in counts),
            sum(count.bytes for count in counts),
        )

    def changed(self, since: Spaces) -> Iterator[tuple[int, SpaceCount]]:
        """Yield the spaces whose counts differ from those in ``since``."""
        for space, count in self._counts.items():
            if since._counts.get(space) != count:
                yield space, count

    def _adjust_count(self, item: Footprint, sign: int) -> None:
        count = self._counts.get(item.space, _ZERO_COUNT)
        self._counts[item.space] = SpaceCount(
            count.keys + (0 if item.dead else sign), count.records + sign, count.bytes + sign * item.size
        )
