"""The ordinary turn of the Redis interface: the plain commands of all connections, as one batch.

A kernel parses the commands, and another one writes the replies. No plain command has a task, a future or a
timer of its own. The operations of one connection in a batch are a *run*. The coordinator answers runs as
they are decided, before ``submit`` returns or in a later turn. Until then their connections *wait*, and
contribute nothing more. So each connection's order is kept. There is no order between connections.

This module is compiled (``plain.pxd``). ``batcher.py`` adds the other commands, and operations that fail.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import Final

from sadik.api.resp.connection import Connection
from sadik.api.resp.gathering import Gathering
from sadik.api.resp.instruments import RespInstruments
from sadik.config import NodeConfig
from sadik.env.clock import Clock
from sadik.errors import ProtocolError
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.coordinator.coordinator import Coordinator

log = logging.getLogger("sadik.resp")

_ROUNDS_PER_TURN: Final = 8

Others = list[tuple[Connection, int | ProtocolError]]
"""Connections whose next input is no plain command, each with the parser's result."""


class BatchRuns(resp.Runs):
    """The runs of one batch, until the last one is answered.

    Attributes:
        arrived_ns: Monotonic time at which the turn's first input came.
        unanswered: The number of runs without an answer.
        in_flight: The turn has ended before the last answer.
        is_far: Some operations wait for another site.
        logged: The slow log has one operation, which stands for the whole batch.
    """

    arrived_ns = 0
    unanswered = 0
    in_flight = False
    is_far = False
    logged = False


class PlainTurn:
    """Runs the plain commands of all connections of one server.

    Attributes:
        gathering: Begins the turns.
    """

    def __init__(
        self, coordinator: Coordinator, instruments: RespInstruments, config: NodeConfig, clock: Clock
    ) -> None:
        self.gathering = Gathering(self._turn, lambda: coordinator.has_others, clock)
        self._coordinator = coordinator
        self._instruments = instruments
        self._clock = clock
        self._operations_max = config.resp.batch_operations_max
        self._bytes_max = config.resp.batch_bytes_max
        self._run_operations_max = config.resp.pipeline_operations_max
        self._value_bytes_max = config.limits.value_bytes_max
        self._loading = True

    def is_loading(self) -> bool:
        """True until default quorums can be met for the first time. Later each request meets its own."""
        if self._loading:
            self._loading = not self._coordinator.was_ready()
        return self._loading

    def _turn(self) -> None:
        """Run the input of all connections in rounds: one batch, then one other command of each."""
        taken = lanes = self.gathering.take()
        arrived_ns = self.gathering.arrived_ns
        try:
            for _ in range(_ROUNDS_PER_TURN):
                batch = columns.Batch(self._operations_max, self._bytes_max)
                runs = BatchRuns()
                runs.arrived_ns = arrived_ns
                others, received = resp.take_plain(lanes, batch, self._run_operations_max, runs)
                self._instruments.bytes_in.value += received
                if not others:
                    if runs.lanes:
                        self._run_batch(runs, batch)
                    return
                lanes = self._run_mixed(runs, batch, others)
                if not lanes:
                    return
        except BaseException:
            # After a bug some clients would wait for ever, or take one reply for another. A closed connection
            # says "unknown", which is the truth.
            for lane in taken:
                lane.owner.cut_off("an internal error")
            raise
        # A deep pipeline goes on in the next turn, after the new input of all clients. Its own socket is not
        # read meanwhile, or the client could send faster than it is served.
        for lane in lanes:
            lane.owner.limit_backlog()
            lane.owner.wake()

    def _run_batch(self, runs: BatchRuns, batch: columns.Batch) -> None:
        """Hand a batch to the coordinator."""
        if batch.longest > self._value_bytes_max or self.is_loading():
            self._hand_back(runs, batch)
            return
        self._instruments.batch_operations.observe(batch.count)
        runs.unanswered = len(runs.lanes)
        runs.wait()
        runs.is_far = self._coordinator.submit(batch, runs.stops, partial(self._answer, runs))
        if runs.unanswered:
            runs.in_flight = True
            if not runs.is_far:
                self.gathering.on_sent(runs)

    def _answer(self, runs: BatchRuns, batch: columns.Batch, numbers: Sequence[int]) -> None:
        """Send the replies of some runs."""
        instruments = self._instruments
        try:
            commands, sent, rest, needing, uneven = runs.answer(numbers, batch, self._clock.wall_ms())
            instruments.bytes_out.value += sent
            for connection, data in rest:
                connection.send(data)
            if uneven:
                numbers = [number for number in numbers if number not in uneven]
                self._answer_leftovers(runs, batch, uneven)
            if numbers:
                counts, hits, misses = runs.take_counts()
                instruments.hits.value += hits
                instruments.misses.value += misses
                instruments.ok_replies.value += commands
                self._count(runs, batch, runs.stops[numbers[0] - 1] if numbers[0] else 0, counts)
                self._close(runs, numbers, needing)
        except BaseException:
            self._give_up(runs, numbers)
            raise

    def _give_up(self, runs: BatchRuns, numbers: Sequence[int]) -> None:
        """Cut off clients after a bug. They would wait for ever, or take one reply for another."""
        for number in numbers:
            runs.lanes[number].owner.cut_off("an internal error")
        self._close(runs, numbers, ())

    def _count(
        self, runs: BatchRuns, batch: columns.Batch, first: int, counts: Sequence[tuple[str, int]]
    ) -> None:
        """Count commands by name, which all took equally long. Operation ``first`` is for the slow log."""
        instruments, total = self._instruments, 0
        took_ns = self._clock.monotonic_ns() - runs.arrived_ns
        took_us = took_ns // 1000
        for name, count in counts:
            instruments.figures[name].observe(took_us, count)
            total += count
        instruments.latency.observe(took_ns / 1e9, total)
        if 0 <= instruments.slow_log.slower_than_us <= took_us and not runs.logged and counts:
            runs.logged = True
            self._log_slow(runs, batch, first, took_us)

    def _close(self, runs: BatchRuns, numbers: Sequence[int], needing: Sequence[Connection]) -> None:
        """End answered runs, and resume the connections that have more to do than to wait for input."""
        runs.unanswered -= len(numbers)
        if runs.in_flight and (runs.is_far or not runs.unanswered):
            whole = len(numbers) == len(runs.lanes)
            lanes = runs.lanes if whole else [runs.lanes[number] for number in numbers]
            awaited = None if runs.is_far else runs
            self.gathering.on_answered(awaited, lanes, runs.arrived_ns, self._clock.monotonic_ns())
        for connection in needing:
            connection.resume()

    # Steps that are not ordinary. ``Batcher`` has them.

    def _run_mixed(self, runs: BatchRuns, batch: columns.Batch, others: Others) -> list[resp.Lane]:
        raise NotImplementedError

    def _hand_back(self, runs: BatchRuns, batch: columns.Batch) -> None:
        raise NotImplementedError

    def _answer_leftovers(self, runs: BatchRuns, batch: columns.Batch, numbers: Sequence[int]) -> None:
        raise NotImplementedError

    def _log_slow(self, runs: BatchRuns, batch: columns.Batch, first: int, took_us: int) -> None:
        raise NotImplementedError
