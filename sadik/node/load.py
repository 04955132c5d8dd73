"""Measures the load of this process, for admission control and for ``sadik doctor``.

The node calls ``on_tick`` every 50 ms. A late tick reveals event loop lag, and the CPU time since the
previous tick shows its cause:

- The process is *busy* if it has lately lagged. Client requests then queue, and may be *shed* (dropped
  unexecuted) by ``commands/execution/request_queue.py``.
- It is *starved* if it lags while getting little CPU time, because of a CPU quota or waits for the disk.
- It was *frozen* if it hardly ran at all during a stall, as with SIGSTOP or a paused virtual machine.

Other modules report bottlenecks through the ``note`` methods, and ``sadik doctor`` shows those of the last
minute.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from typing import Final, Literal, NamedTuple
from urllib.parse import quote

from sadik.env.clock import Clock
from sadik.ids import NodeId
from sadik.metrics.instruments import SECONDS
from sadik.metrics.registry import Registry
from sadik.node.coordinator.resume_guard import STALL_NS, TICK_NS

Bottleneck = Literal["overload", "hot_key", "large_command", "rewrite", "cold_disk", "slow_node"]

REWRITE_BYTES: Final = 512 * 1024
"""``sadik doctor`` reports a value above this size that is rewritten as a whole for a small change.

The fast path leaves such an APPEND to its handler, which records it.
"""
_TARGET_NS: Final = 100_000_000
"""The latency target of admission control, before the allowance for slow links."""
_BUSY_LAG_NS: Final = 8_000_000
"""A node is busy if the moving average of its lag exceeds this."""
_BUSY_NS: Final = 3_000_000_000
"""A node stays busy for this long after the last sign of overload."""
_STARVED_LAG_NS: Final = 20_000_000
_STARVED_CPU_SHARE: Final = 0.35
"""A tick counts as starved if it is ``_STARVED_LAG_NS`` late, and the process got at most this CPU share."""
_FROZEN_CPU_SHARE: Final = 0.05
"""A stall with a greater share of CPU time was caused by the node's own work, even on a shared core."""
_TICKS_KEPT: Final = 32
_RECENT_NS: Final = 60_000_000_000
_COLD_READS: Final = 500
"""The disk is a bottleneck if the recent ticks saw more cold reads and major page faults than this."""
_NAME_BYTES_MAX: Final = 100


class _Sample(NamedTuple):
    """The monotonic time of a tick, and the event loop's totals up to it."""

    at_ns: int
    cpu_ns: int
    major_faults: int


class LoadMonitor:
    """The load of one process.

    Args:
        usage: Gives the CPU time in nanoseconds and the major page faults of the event loop's thread.

    Attributes:
        is_busy: Requests have lately waited for the event loop or for each other.
        is_starved: The process has been kept from running in most recent ticks.
        busy_peers: The peers that report ``is_busy``.
        major_faults: The event loop's major page faults at the latest tick.
        target_ns: The latency at which a busy node admits no further requests.
        demotions: A metric that ``node/takeover`` counts.
    """

    def __init__(self, clock: Clock, usage: Callable[[], tuple[int, int]], registry: Registry) -> None:
        self.clock, self._usage = clock, usage
        self.is_busy = self.is_starved = False
        self.busy_peers: Collection[NodeId] = ()
        self.target_ns = _TARGET_NS
        self._latest_tick: _Sample | None = None
        self._previous_tick_ns = 0
        # The verdict on the latest stall. Before the first, no command of this process is to blame.
        self._was_frozen = True
        self._lag_ns = self._busy_until_ns = self._shed_until_ns = 0
        self._starved: deque[bool] = deque(maxlen=_TICKS_KEPT)
        self.major_faults = 0
        self._disk_reads: deque[int] = deque(maxlen=_TICKS_KEPT)
        self._bottlenecks: dict[str, tuple[int, str]] = {}
        self._lag_seconds = registry.histogram(
            "sadik_loop_lag_seconds", "Event loop lag, sampled every 50 ms. Stalls show here.", SECONDS
        ).child
        self._major_faults = registry.counter(
            "sadik_major_page_faults_total", "Page faults in which the event loop waited for the disk."
        ).child
        self._cold_reads = registry.counter(
            "sadik_cold_reads_total", "Records that a thread fetched, because the page cache lacked them."
        ).child
        self._queue_seconds = registry.histogram(
            "sadik_queue_seconds", "Queueing time of the requests that were not admitted at once.", SECONDS
        ).child
        self._shed = registry.counter(
            "sadik_shed_requests_total",
            "Waiting requests that were dropped, because their client had disconnected or they had timed "
            "out.",
        ).child
        self.demotions = registry.counter(
            "sadik_demotions_total", "Times that this node was demoted since its start."
        ).child

    def on_tick(self, now_ns: int, link_allowance_ns: int, cold_reads: int = 0) -> None:
        """Sample the lag and the CPU time, and update ``is_busy``, ``is_starved`` and ``target_ns``.

        Args:
            link_allowance_ns: The extra latency that slow links between nodes justify.
            cold_reads: The number of records that were fetched from disk since the node's start.
        """
        cpu_ns, faults = self._usage()
        sample = _Sample(now_ns, cpu_ns, faults)
        previous = self._latest_tick or sample
        # ``was_frozen`` judges the time since the latest tick, so it must run before that is replaced.
        self._was_frozen = self.was_frozen()
        self._latest_tick = sample
        self._previous_tick_ns = previous.at_ns
        lag_ns = max(0, now_ns - previous.at_ns - TICK_NS)
        self._lag_seconds.observe(lag_ns / 1e9)
        # A moving average over about eight ticks. The cap limits the weight of a single long stall.
        self._lag_ns += (min(lag_ns, STALL_NS) - self._lag_ns) // 8
        if self._lag_ns > _BUSY_LAG_NS:
            self._busy_until_ns = now_ns + _BUSY_NS
        self.is_busy = now_ns < self._busy_until_ns
        # The round trips of busy nodes include queueing, which must not raise the target.
        if not (self.is_busy or self.busy_peers) or _TARGET_NS + link_allowance_ns < self.target_ns:
            self.target_ns = _TARGET_NS + link_allowance_ns
        has_run = cpu_ns - previous.cpu_ns > _STARVED_CPU_SHARE * (now_ns - previous.at_ns)
        self._starved.append(lag_ns > _STARVED_LAG_NS and not has_run)
        self.is_starved = 2 * sum(self._starved) > _TICKS_KEPT
        self._major_faults.value += faults - previous.major_faults
        self.major_faults = faults
        self._cold_reads.value = cold_reads
        self._disk_reads.append(faults + cold_reads)
        if self._disk_reads[-1] - self._disk_reads[0] > _COLD_READS:
            self.note("cold_disk")

    def was_frozen(self) -> bool:
        """True if the process did not run during its latest stall; False if it ran a slow command."""
        tick = self._latest_tick
        if tick is None or (gap_ns := self.clock.monotonic_ns() - tick.at_ns) <= STALL_NS:
            # No stall has happened since the latest tick, which has stored the verdict on the previous one.
            return self._was_frozen
        cpu_ns, _ = self._usage()
        return cpu_ns - tick.cpu_ns < _FROZEN_CPU_SHARE * gap_ns

    def read_delay_ns(self) -> int:
        """Estimate how long event loop lag has delayed the input that is being read from its socket now."""
        if self._latest_tick is None:
            return 0
        # This spans two intervals, because the tick after a stall may run before the input is read.
        return max(0, self.clock.monotonic_ns() - self._previous_tick_ns - 2 * TICK_NS)

    def note_backlog(self) -> None:
        """Mark the node as busy, because admitted commands are waiting long to be run."""
        self.is_busy = True
        self._busy_until_ns = self.clock.monotonic_ns() + _BUSY_NS

    def note_queueing(self, waited_ns: int) -> None:
        """Record how long a request has waited for admission."""
        self._queue_seconds.observe(waited_ns / 1e9)
        if waited_ns > 5 * self.target_ns:
            self.note("overload")

    def note_shed(self, count: int = 1) -> None:
        self._shed.value += count

    def note_shedding(self, until_ns: int) -> None:
        """Record that a queue sheds load until the given time, because many of its clients time out."""
        self._shed_until_ns = max(self._shed_until_ns, until_ns)
        self.note("overload")

    def is_shedding(self) -> bool:
        return self.is_busy and self.clock.monotonic_ns() < self._shed_until_ns

    def note(self, kind: Bottleneck, detail: str = "") -> None:
        """Record a bottleneck for ``sadik doctor``."""
        self._bottlenecks[kind] = self.clock.monotonic_ns(), detail

    def note_rewrite(self, bucket: bytes, key: bytes, size: int) -> None:
        """Record that a command has rewritten a whole value of more than ``REWRITE_BYTES``."""
        self.note("rewrite", f"all {size >> 10} KiB of {describe_key(bucket, key)}")

    def bottlenecks(self) -> dict[str, str]:
        """The kinds of bottlenecks in the last minute, each with its latest detail."""
        since_ns = self.clock.monotonic_ns() - _RECENT_NS
        return {kind: detail for kind, (at_ns, detail) in self._bottlenecks.items() if at_ns > since_ns}


def describe_key(bucket: bytes, key: bytes) -> str:
    """Name a key in a finding. Percent-encoding keeps control characters out of terminals."""
    return f"key {quote(key[:_NAME_BYTES_MAX], safe=':{}')} in bucket {quote(bucket, safe='')}"
