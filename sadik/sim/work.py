"""A CPU cost model: work takes virtual time, so that a simulated node can be overloaded.

A node has one CPU. Its code still runs in an instant, and then the node is paused for the time that the work
would have taken. Its messages leave after the work that came before them. Input waits meanwhile, so a busy
node has larger batches, as a real one has.

Only messages, batches, operations and bytes count. Compaction, scripts and the like still take no time.
"""

from __future__ import annotations

from dataclasses import astuple, dataclass
from typing import Any, Final

from sadik.errors import InvalidRequest
from sadik.sim.nodes.node import SimNode
from sadik.sim.runtime.loop import Process, VirtualLoop
from sadik.sim.runtime.scheduler import Handle
from sadik.sim.runtime.stream import SimulatedStream


@dataclass(frozen=True, slots=True)
class Costs:
    """The CPU time of each kind of work, in microseconds.

    Attributes:
        client_us, peer_us: A read from, or a write to, the connection of a client or of another node.
        batch_us: A batch of fast-path commands.
        operation_us: A key that the node coordinates.
        replica_us: A key that the node reads or merges for another node.
        byte_us: A byte that the node receives or sends.
    Raises:
        InvalidRequest: A time is negative, or no number.
    """

    client_us: float = 0
    peer_us: float = 0
    batch_us: float = 0
    operation_us: float = 0
    replica_us: float = 0
    byte_us: float = 0

    def __post_init__(self) -> None:
        if not all(isinstance(cost, int | float) and 0 <= cost < 1e9 for cost in astuple(self)):
            raise InvalidRequest(f"CPU costs must not be negative: {self}")

    def times(self, factor: float) -> Costs:
        """Return these costs multiplied by a factor."""
        return Costs(*(cost * factor for cost in astuple(self)))


MEASURED: Final = Costs(
    client_us=5.8, peer_us=65, batch_us=130, operation_us=1.8, replica_us=6.2, byte_us=0.0037
)
"""The costs on an Intel Xeon at 2.0 GHz, measured by ``benchmarks/compare/work_costs.py``."""


class Processor:
    """The processor of one simulated machine, over all runs of its node.

    Attributes:
        slowness: A factor on all costs from now on.
        busy_s: The time of all work until now.
    """

    def __init__(self, loop: VirtualLoop, node: SimNode, costs: Costs) -> None:
        self.slowness = 1.0
        self.busy_s = 0.0
        self._loop = loop
        self._node = node
        self._costs = costs
        self._process: Process | None = None
        self._busy_until_s = 0.0
        self._counted_us = 0.0
        self._is_busy = False

    def watch(self, stream: SimulatedStream, *, is_peer: bool) -> None:
        """Count the reads and writes of the node's end of a new connection."""
        # This uses private parts of the stream. The tests of this module notice when they change.
        end: Any = stream
        message_us, byte_us = self._costs.peer_us if is_peer else self._costs.client_us, self._costs.byte_us
        write, arrive = stream.write, stream.arrive

        def write_later(data: Any) -> None:
            self._work(stream.process, message_us + byte_us * len(data))
            # The path outlives this run of the node, so it is clogged for this write only.
            before_s = end._path.clogged_until_s
            end._path.clogged_until_s = max(before_s, self._busy_until_s)
            write(data)
            end._path.clogged_until_s = before_s

        def read() -> None:
            # One read takes all pieces that have come.
            size, now_s = 0, self._loop.now_s
            for arrival_s, data in end.other._in_flight if stream.is_reading() else ():
                if arrival_s > now_s:
                    break
                size += len(data)
            if size and not end.other._path.closed:
                self._work(stream.process, message_us + byte_us * size)
            arrive()

        end.write, end.arrive = write_later, read
        end._arrival = Handle(read, (), stream.process.context)

    def _work(self, process: Process, time_us: float) -> None:
        """Add some work, and the batches and operations that the node has counted since the last call."""
        if process is not self._node.process or self._node.serving is None:
            return
        if process is not self._process:
            self._process, self._busy_until_s, self._counted_us, self._is_busy = process, 0.0, 0.0, False
        time_s = (time_us + self._newly_counted_us()) * self.slowness / 1e6
        self.busy_s += time_s
        self._busy_until_s = max(self._busy_until_s, self._loop.now_s) + time_s
        if not self._is_busy:
            self._is_busy = True
            self._loop.pause(process)
            self._loop.post(self._loop.harness, self._busy_until_s, self._wake, process)

    def _newly_counted_us(self) -> float:
        assert self._node.serving is not None
        counters = self._node.node.instruments
        costs, before_us = self._costs, self._counted_us
        self._counted_us = (
            costs.batch_us * sum(self._node.serving.resp.instruments.batch_operations.counts)
            + costs.operation_us * (counters.done.value + counters.missed.value)
            + costs.replica_us * sum(counter.value for counter in (counters.reads_served, *counters.received))
        )
        return max(0.0, self._counted_us - before_us)

    def _wake(self, process: Process) -> None:
        if process is not self._process:
            return
        if self._busy_until_s > self._loop.now_s:
            self._loop.post(self._loop.harness, self._busy_until_s, self._wake, process)
            return
        self._is_busy = False
        if not self._node.is_paused:
            self._loop.resume(process)
