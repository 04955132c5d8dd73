"""Counts the items that one turn of a node's event loop touches, to find turns that stall clients.

Items are the keys that engines read, write or scan, the buckets and members in loops, and each 256 bytes of
gossip. Unlike CPU time, this count is the same in each run of a seed. ``profiles/world.py`` reports a turn
above the limit as a violation of L2.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, ItemsView, Iterator, KeysView, ValuesView
from types import FrameType
from typing import Any, Final

from sadik.api.full_node import FullNode
from sadik.ids import NodeId
from sadik.sim.runtime.loop import PROCESS, Process, VirtualLoop

TOUCHED_MAX: Final = 2500
"""The limit of one turn, about 10 ms of work: a few pages of a scan, and one batch."""
KEYS_PER_ITEM: Final = 4
"""This many keys of a batch count as one item, because kernels handle them."""
UNIT_BYTES: Final = 256
KEYS_READ, KEYS_WRITTEN = "keys read", "keys written"
_BY_KERNELS: Final = (KEYS_READ, KEYS_WRITTEN)
_CALLERS_SHOWN: Final = 4


class TurnCounter:
    """Counts the items that each turn of one node touches. The node's start does not count.

    Args:
        tell: Called with the description of a turn that touches more than ``TOUCHED_MAX``, once for each.
    Attributes:
        most: The highest count of any turn so far.
    """

    def __init__(self, loop: VirtualLoop, process: Process, tell: Callable[[str], None]) -> None:
        self.most = 0
        self._loop = loop
        self._process = process
        self._report = tell
        self._is_counting = False
        self._turn = -1
        self._touched: dict[str, int] = {}
        self._total = 0

    def begin(self, node: FullNode) -> None:
        """Start counting, because the node now serves."""
        self._is_counting = True
        node.buckets.by_name = CountingDict(node.buckets.by_name, self.touch, "buckets")
        members = node.members
        members._table._records = CountingDict(members._table._records, self.touch, "members")
        members.reports._records = CountingDict(members.reports._records, self.touch, "reports")
        message = members._gossip.message

        def counted_message(node: NodeId, *arguments: Any) -> bytes:
            encoded = message(node, *arguments)
            self.touch("pieces of gossip", len(encoded) // UNIT_BYTES)
            return encoded

        members._gossip.message = counted_message  # type: ignore[method-assign, assignment]

    def watch(self, engine: Any) -> Any:
        """Wrap an engine's methods so that their keys are counted. Returns the engine."""
        scan, read, write = engine.scan, engine.read_batch, engine.write_batch

        def counted_scan(*args: Any, **named: Any) -> Any:
            page = scan(*args, **named)
            if not _is_simulation(sys._getframe(1)):
                self.touch("keys scanned", len(page))
            return page

        def counted_read(count: int, *args: Any, **named: Any) -> Any:
            self.touch(KEYS_READ, count)
            return read(count, *args, **named)

        def counted_write(count: int, *args: Any, **named: Any) -> Any:
            self.touch(KEYS_WRITTEN, count)
            return write(count, *args, **named)

        engine.scan, engine.read_batch, engine.write_batch = counted_scan, counted_read, counted_write
        return engine

    def touch(self, what: str, count: int) -> None:
        """Add items to the count of this turn, if the node's own process touches them."""
        if not self._is_counting or PROCESS.get(None) is not self._process:
            return
        if self._turn != self._loop.turns:
            self._turn, self._total = self._loop.turns, 0
            self._touched.clear()
        before = self._total
        self._touched[what] = self._touched.get(what, 0) + count
        self._total += -(-count // KEYS_PER_ITEM) if what in _BY_KERNELS else count
        if self._total > self.most:
            self.most = self._total
        if before <= TOUCHED_MAX < self._total:
            ranked = sorted(self._touched.items(), key=lambda item: -item[1])
            shown = ", ".join(f"{number} {name}" for name, number in ranked)
            self._report(
                f"one event loop turn of {self._process.name} touches {shown}: {_callers(sys._getframe(1))}"
            )


class CountingDict[Key, Value](dict[Key, Value]):
    """A dictionary that reports its length each time it is iterated."""

    def __init__(self, content: dict[Key, Value], touch: Callable[[str, int], None], what: str) -> None:
        super().__init__(content)
        self._touch = touch
        self._what = what

    def __iter__(self) -> Iterator[Key]:
        self._touch(self._what, len(self))
        return super().__iter__()

    def keys(self) -> KeysView[Key]:  # type: ignore[override]
        self._touch(self._what, len(self))
        return super().keys()

    def values(self) -> ValuesView[Value]:  # type: ignore[override]
        self._touch(self._what, len(self))
        return super().values()

    def items(self) -> ItemsView[Key, Value]:  # type: ignore[override]
        self._touch(self._what, len(self))
        return super().items()


def _is_simulation(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("sadik.sim.")


def _callers(frame: FrameType | None) -> str:
    """The node's functions on the call stack, the innermost first."""
    callers: list[str] = []
    while frame is not None and len(callers) < _CALLERS_SHOWN:
        module = str(frame.f_globals.get("__name__"))
        if module.startswith("sadik.") and not _is_simulation(frame):
            callers.append(f"{module.removeprefix('sadik.')}.{frame.f_code.co_name}")
        frame = frame.f_back
    return " < ".join(callers) or "in compiled code"
