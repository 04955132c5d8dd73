"""The cluster's request history of the last hour, for the dashboard's charts. Every node keeps a copy.

Time is divided into *steps* of ten seconds. Each node counts its own requests, and at the end of a step sends
the counts to all other nodes (STEP). Each node adds up the counts that it receives. So the history of a dead
node survives, and any node can show it without a request. A restarted node fetches the history from its peers
(HISTORY). *Marks* annotate the charts with node failures, recoveries and layout changes.

The history is a fixed array of 55 KB. Each node sends one 60-byte message to each other node per step.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from types import NoneType
from typing import Annotated, Any, Final, Literal

import msgspec
import numpy as np
import numpy.typing as npt

from sadik.api.full_node import FullNode
from sadik.api.overview.recent import CounterSampler
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import Kind, Message, Packed, decoded, encode
from sadik.comms.transport import Frame
from sadik.env.clock import Clock
from sadik.errors import ProtocolError, SadikError
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.metrics.instruments import SECONDS

log = logging.getLogger("sadik.overview")

STEP_MS: Final = 10_000
STEPS: Final = 360
_ROWS: Final = STEPS + 2
"""Rows in the ring buffer. Two are not shown: the current step, and one that may still change."""
MARKS_MAX: Final = 100
_SKEW_STEPS_MAX: Final = 2
"""The clock skew that is tolerated, in steps. A sample that is further off counts for the current step."""
_SAMPLE_DELAY_MS: Final = 1500
"""All samples of a step arrive within this time after its end. Nodes check their clocks once a second."""
_ASKED_MAX: Final = 3
"""The most nodes that are asked for the history. One is not enough, because it may have just started."""
_ATTEMPTS_MAX: Final = 6
_TIMEOUT_MS: Final = 2000

_Number = Annotated[int, msgspec.Meta(ge=0, lt=1 << 48)]
Rows = npt.NDArray[np.int64]

_NODES, _FAILED, _HINTS, _TIMES = range(4)
"""The columns of a step: reporting nodes, failed requests, waiting hints, and the latency histogram."""
_COLUMNS: Final = _TIMES + len(SECONDS) + 1


class HistorySample(Packed, frozen=True):
    """STEP: the sender's counts for one step. ``number`` is the step's end, in steps since 1970."""

    number: _Number
    failed: _Number
    hints: _Number
    times: Annotated[list[_Number], msgspec.Meta(min_length=len(SECONDS) + 1, max_length=len(SECONDS) + 1)]


class ChartMark(Packed, frozen=True):
    """An event that is marked on the charts, because it may explain a change in the curves.

    Attributes:
        name: The node's name, or the layout's version.
    """

    time_ms: _Number
    kind: Literal["down", "up", "layout"]
    name: Message


class HistoryReply(Packed, frozen=True):
    """The reply to HISTORY: the known steps, each as its number and its row, and the marks."""

    steps: list[Annotated[list[_Number], msgspec.Meta(min_length=_COLUMNS + 1, max_length=_COLUMNS + 1)]]
    marks: list[ChartMark]


class RecentHistory:
    """One node's copy of the cluster's last hour. ``sample`` is called once a second."""

    def __init__(self, node: FullNode, clock: Clock, sampler: CounterSampler) -> None:
        self._node = node
        self._clock = clock
        self._sampler = sampler
        # A ring buffer, indexed by step number modulo its length. ``_numbers`` holds each row's step number.
        self._numbers: Rows = np.zeros(_ROWS, dtype=np.int64)
        self._rows: Rows = np.zeros((_ROWS, _COLUMNS), dtype=np.int64)
        self._marks: deque[ChartMark] = deque(maxlen=MARKS_MAX)
        self._number = self._current_step()
        self._counted: tuple[Sequence[int], int] = ([0] * (len(SECONDS) + 1), 0)
        self._view: View | None = None
        self._attempts = 0
        self._asking: asyncio.Task[None] | None = None
        node.peers.on_batch(Kind.STEP, self._on_steps)
        self._endpoint = Endpoint(
            node.peers,
            Kind.HISTORY,
            NoneType,
            HistoryReply,
            lambda sender, _: self._hour(),
            timeout_ms=_TIMEOUT_MS,
        )

    def stop(self) -> None:
        if self._asking is not None:
            self._asking.cancel()

    def sample(self) -> None:
        """Mark new events. If a step has ended, count it, and send the counts to the other nodes."""
        self._compare(self._node.members.view)
        number = self._current_step()
        if number == self._number:
            return
        self._number = number
        (times, failed), (times_before, failed_before) = self._sampler.counts(), self._counted
        self._counted = times, failed
        step = HistorySample(
            number,
            failed - failed_before,
            self._node.hints.statistics().present,
            [count - before for count, before in zip(times, times_before, strict=True)],
        )
        self._add(step)
        payload, others = encode(step), self._others()
        for other in others:
            self._node.peers.send(other, Kind.STEP, self._node.peers.next_request(), (payload,))
        if others and self._attempts < _ATTEMPTS_MAX and self._asking is None:
            self._attempts += 1
            self._asking = asyncio.get_running_loop().create_task(self._ask(others), name="history")

    def document(self) -> dict[str, Any]:
        """The marks, and curves with a value for each step, the oldest first. An unknown value is None."""
        now_ms = self._clock.wall_ms()
        last = (now_ms - _SAMPLE_DELAY_MS) // STEP_MS
        numbers = np.arange(last - STEPS + 1, last + 1)
        is_known = self._numbers[numbers % _ROWS] == numbers
        rows = self._rows[numbers % _ROWS] * is_known[:, None]
        times = rows[:, _TIMES:]

        def curve(values: npt.NDArray[Any], must_be_visible: npt.NDArray[np.bool_]) -> list[float | None]:
            return [
                value if there else None
                for value, there in zip(values.tolist(), must_be_visible.tolist(), strict=True)
            ]

        has_requests = times.any(axis=1)
        start_ms = int(numbers[0] - 1) * STEP_MS
        return {
            "time_ms": now_ms,
            "start_ms": start_ms,
            "step_ms": STEP_MS,
            "per_second": curve(times.sum(axis=1) * 1000 / STEP_MS, is_known),
            "p50_ms": curve(percentile_ms(times, 0.5), has_requests),
            "p99_ms": curve(percentile_ms(times, 0.99), has_requests),
            "failed": curve(rows[:, _FAILED], is_known),
            "hints": curve(rows[:, _HINTS], is_known),
            "marks": [msgspec.structs.asdict(mark) for mark in self._marks if mark.time_ms >= start_ms],
        }

    def _current_step(self) -> int:
        return self._clock.wall_ms() // STEP_MS

    def _others(self) -> list[NodeId]:
        members = self._node.members
        return [node for node in sorted(members.present() - {members.me}) if self._node.peers.is_up(node)]

    def _compare(self, view: View) -> None:
        """Add marks for nodes that went down or came back, and for a new layout, since the previous view."""
        before, self._view = self._view, view
        if before is None or before is view:
            return
        was_up = dict(zip(before.nodes, before.up, strict=True))
        marked = {mark.name: mark.kind for mark in self._marks if mark.kind != "layout"}
        for node, is_up in zip(view.nodes, view.up, strict=True):
            if was_up.get(node, is_up) and not is_up:
                self._mark("down", node)
            elif is_up and marked.get(node) == "down":
                # Only a node that was marked down is marked up. At this node's start all others seem to come
                # up.
                self._mark("up", node)
        if view.layout.version != before.layout.version:
            self._mark("layout", str(view.layout.version))

    def _mark(self, kind: Literal["down", "up", "layout"], name: str) -> None:
        self._marks.append(ChartMark(self._clock.wall_ms(), kind, name))

    def _row(self, number: int) -> Rows:
        """The row of a step, empty if it is a new one."""
        index = number % _ROWS
        if self._numbers[index] != number:
            self._numbers[index] = number
            self._rows[index] = 0
        row: Rows = self._rows[index]
        return row

    def _add(self, step: HistorySample) -> None:
        now = self._current_step()
        row = self._row(step.number if abs(step.number - now) <= _SKEW_STEPS_MAX else now)
        row += [1, step.failed, step.hints, *step.times]

    def _on_steps(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, frame in messages:
            try:
                self._add(decoded(frame.payload, HistorySample))
            except ProtocolError as error:
                log.warning("node %s sent malformed request statistics: %s", node, error)

    # Fetching the history from other nodes.

    def _hour(self) -> HistoryReply:
        known = np.flatnonzero(self._numbers)
        return HistoryReply(np.column_stack((self._numbers, self._rows))[known].tolist(), list(self._marks))

    async def _ask(self, others: Sequence[NodeId]) -> None:
        for node, outcome in (await self._endpoint.ask_all(others[:_ASKED_MAX], None)).items():
            if isinstance(outcome, SadikError):
                # The node is stopping, or has an earlier version.
                log.debug("cannot fetch the last hour of statistics from node %s: %s", node, outcome)
            else:
                self._merge_history(outcome)
                self._attempts = _ATTEMPTS_MAX
        self._asking = None

    def _merge_history(self, hour: HistoryReply) -> None:
        """Merge another node's history: its marks, and the steps for which it has more samples."""
        now = self._current_step()
        for number, *remote_row in hour.steps:
            if now - _ROWS < number < now and remote_row[_NODES] > (row := self._row(number))[_NODES]:
                row[:] = remote_row
        known = {(mark.kind, mark.name, mark.time_ms // STEP_MS) for mark in self._marks}
        new_marks = [
            mark for mark in hour.marks if (mark.kind, mark.name, mark.time_ms // STEP_MS) not in known
        ]
        self._marks = deque(sorted([*self._marks, *new_marks], key=lambda mark: mark.time_ms), MARKS_MAX)


def percentile_ms(times: Rows, share: float) -> npt.NDArray[np.float64]:
    """A percentile of each row of ``SECONDS`` histograms, interpolated logarithmically within a range.

    The result for a row without requests is meaningless.
    """
    edges = np.log([SECONDS[0] / 2, *SECONDS, 2 * SECONDS[-1]])
    cumulative = np.cumsum(times, axis=1)
    rank = share * cumulative[:, -1:]
    index = (cumulative < rank).sum(axis=1)
    rows = np.arange(len(times))
    inside = times[rows, index]
    fraction = (rank[:, 0] - cumulative[rows, index] + inside) / np.maximum(inside, 1)
    result_ms: npt.NDArray[np.float64] = 1000 * np.exp(
        edges[index] + fraction * (edges[index + 1] - edges[index])
    )
    return result_ms.round(3)
