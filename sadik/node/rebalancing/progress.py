"""Measures this node's progress in a rebalancing, for operators and metrics. No decision depends on it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from sadik.env.clock import Clock
from sadik.members.layout import COPYING, STEP_NAMES, Layout
from sadik.members.membership import Membership
from sadik.members.rebalancing_reports import CopiesChange, incoming
from sadik.node.background import WorkProgress
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing.cleanup import PartitionCleanup
from sadik.node.rebalancing.copying import PartitionFetcher
from sadik.node.rebalancing.statistics import RebalancingStatistics
from sadik.node.usage import Usage

_RATE_SAMPLES: Final = 10
"""The reported rate is a moving average over about this many samples."""


class RebalancingMeter:
    """Turns the counters of the fetcher and the cleanup into ``RebalancingStatistics``.

    Args:
        live_bytes: Returns the size of this node's data.
        usage, other_work: Return the fields ``usage`` and ``work`` of the statistics.
    """

    def __init__(
        self,
        *,
        members: Membership,
        fetcher: PartitionFetcher,
        cleanup: PartitionCleanup,
        live_bytes: Callable[[], int],
        usage: Callable[[], Usage],
        other_work: Callable[[], list[WorkProgress]],
        clock: Clock,
    ) -> None:
        self._members, self._fetcher, self._cleanup, self._clock = members, fetcher, cleanup, clock
        self._live_bytes, self._usage, self._other_work = live_bytes, usage, other_work
        # The layout's version, and the keys and bytes that were received before it.
        self._version: int | None = None
        self._keys_before = self._bytes_before = 0
        # The time of the last sample of the rate, and the bytes that were received until then.
        self._sampled_ns, self._sampled_bytes = clock.monotonic_ns(), 0
        self._bytes_per_second = 0.0

    def on_layout(self, layout: Layout) -> None:
        """Count from 0 again if the layout is a new version, and not just the next step."""
        if layout.version != self._version:
            self._version = layout.version
            received = self._fetcher.statistics
            self._keys_before, self._bytes_before = received.keys, received.bytes

    def sample_rate(self) -> None:
        """Update the moving average of the rate at which data arrives."""
        now_ns, size = self._clock.monotonic_ns(), self._fetcher.statistics.bytes
        if now_ns > self._sampled_ns:
            rate = (size - self._sampled_bytes) * 1e9 / (now_ns - self._sampled_ns)
            self._bytes_per_second += (rate - self._bytes_per_second) / _RATE_SAMPLES
            self._sampled_ns, self._sampled_bytes = now_ns, size

    def reset_rate(self) -> None:
        self._bytes_per_second = 0.0

    def statistics(
        self,
        layout: Layout,
        changes: Iterable[CopiesChange],
        *,
        is_fetched: bool,
        waits: str,
        bytes_per_second_max: int,
    ) -> RebalancingStatistics:
        received, cleaned = self._fetcher.statistics, self._cleanup.progress
        me = self._members.me
        total = len({partition for change in changes for partition in incoming(layout, change).get(me, ())})
        done = total if is_fetched or layout.step > COPYING else min(received.copied, total)
        size = received.bytes - self._bytes_before
        return RebalancingStatistics(
            step=STEP_NAMES[layout.step],
            partitions_total=total,
            partitions_done=done,
            keys=received.keys - self._keys_before,
            bytes=size,
            bytes_total=size * total // done if done else 0,
            bytes_per_second=int(self._bytes_per_second),
            bytes_per_second_max=bytes_per_second_max,
            surplus=cleaned.partitions - cleaned.done,
            partition_bytes=self._partition_bytes(),
            error=waits or "; ".join(received.errors[:1]),
            keys_received_total=received.keys,
            bytes_received_total=received.bytes,
            bytes_given_back_total=cleaned.bytes,
            usage=self._usage(),
            work=tuple(self._other_work()),
        )

    def _partition_bytes(self) -> int:
        """Return the mean size of the partitions that this node holds with the default N."""
        view = self._members.view
        held = int((view.targets(BucketProperties().n).primaries == view.me).sum())
        return self._live_bytes() // held if held else 0
