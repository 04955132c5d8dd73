"""The state that the clients, the nemesis and the checkers of one trial share."""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sadik.comms.time_limits import REQUEST_ROUND_TRIPS, extra_ms_for
from sadik.settings import Address
from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.plan import SECRET, TrialPlan
from sadik.sim.campaign.verdict import Finding, Law, Verdict

_FINDINGS_MAX: Final = 20
"""The most findings of one law that a verdict keeps."""


class Ports(NamedTuple):
    """The addresses at which clients reach a node."""

    resp: Address
    http: Address


@dataclass(slots=True)
class Periods:
    """Periods of time in milliseconds. The last one may still be open."""

    spans: list[list[float]] = field(default_factory=list)

    @property
    def is_open(self) -> bool:
        return bool(self.spans) and self.spans[-1][1] == math.inf

    def open(self, now_ms: float) -> None:
        if not self.is_open:
            self.spans.append([now_ms, math.inf])

    def close(self, now_ms: float) -> None:
        if self.is_open:
            self.spans[-1][1] = now_ms

    def is_open_since(self, start_ms: float) -> bool:
        return self.is_open and self.spans[-1][0] <= start_ms

    def covers(self, start_ms: float, end_ms: float) -> bool:
        """Return True if one period contains the given one."""
        return any(first <= start_ms and end_ms <= last for first, last in self.spans)

    def overlaps(self, start_ms: float, end_ms: float) -> bool:
        """Whether any period overlaps with the given one."""
        return any(first <= end_ms and start_ms <= last for first, last in self.spans)


class Trial:
    """One trial: its plan, its cluster as clients know it, and its verdict.

    The nemesis and ``Outages`` open and close the ``Periods``. The checks consult them to decide whether an
    anomaly was permitted at the time of a request.

    Args:
        now_ms: Returns the true Unix time.
        tell: Called with each line of the trial's timeline.

    Attributes:
        ports: The nodes that clients may contact, including those that are down.
        is_over: Whether the workloads should stop.
        fault_periods: The fault periods, each from the start of an act until the cluster has recovered.
        absence_cut: The fault periods in which the absent nodes are cut off, but keep running.
        sloppy: The periods in which two quorums of an eventually consistent bucket may not intersect, because
            a fallback may answer, or a replica has lost its data.
        split: The periods in which even an update may miss another one, because fallbacks may answer for a
            majority of a key's primaries, or a replica has lost its data.
        sloppy_local: By bucket with ``local`` quorums, the periods in which those may not intersect.
        failover_buckets: The buckets with a Python client, which uses another site while its own is down.
        site_cut_only: The periods in which a cut between sites, or its end, is the only fault. Each site that
            takes over can reach the writes of the period, so a client that stays with its node reads all its
            own writes.
        holds_tickets: Whether the clients of ``tickets`` pause, so that their writes reach the connected
            sites.
        sites: The site of each machine; empty without sites.
        leavers: The nodes that have been asked to leave the layout at any time.
        events_unreliable: The periods in which any subscriber may miss a keyspace event, or get it twice. No
            replica that knows of the event may be left, or a bucket is being copied.
        cut_off: By node, the periods in which it may lack a link, so that its subscribers miss messages.
        silently_cut: By node, the periods in which its link to a node that still has other links is broken,
            but not yet known to be. That node can confirm an expiry, and its event does not arrive here.
        paused: By node, the periods in which it is frozen and reads no input.
        flushes: By bucket, the FLUSHDB commands that were not refused.
        overloaded: The node that crowds of clients should use now, or an empty name.
        wakeups: The number of calls of ``wake_clients``.
        episodes_ended: The number of episodes that are over.
        ever_eventual: The buckets that have been eventually consistent at any time.
        slowest_ms: The longest round trip that any link has had.
        fence_ms: Returns the time of the latest takeover fence (``node/data/fence.py``). Coordinators also
            change outside the fault periods, when a demoted node returns. 0 with real processes.
    """

    def __init__(
        self, plan: TrialPlan, now_ms: Callable[[], float], tell: Callable[[str], None] | None = None
    ) -> None:
        self.plan = plan
        self.now_ms = now_ms
        self.tell = tell
        self.secret = SECRET if plan.has_users else None
        self.ports: dict[str, Ports] = {}
        self.is_over = self.holds_tickets = False
        self.slowest_ms = plan.link_ms
        self.fence_ms: Callable[[], float] = lambda: 0
        self.fault_periods, self.sloppy, self.split = Periods(), Periods(), Periods()
        self.events_unreliable, self.site_cut_only, self.absence_cut = Periods(), Periods(), Periods()
        self.sloppy_local = {
            bucket.name: Periods() for bucket in plan.buckets if bucket.properties.get("r") == "local"
        }
        self.failover_buckets: set[str] = set()
        self.sites: dict[str, str] = {}
        self.leavers: set[str] = set()
        self._buckets = {bucket.name: bucket for bucket in plan.buckets}
        self.cut_off: defaultdict[str, Periods] = defaultdict(Periods)
        self.silently_cut: defaultdict[str, Periods] = defaultdict(Periods)
        self.paused: defaultdict[str, Periods] = defaultdict(Periods)
        self.flushes: defaultdict[str, list[Call]] = defaultdict(list)
        self.overloaded = ""
        self.wakeups = self.episodes_ended = 0
        self._stirred = asyncio.Event()
        self.ever_eventual = {
            bucket.name for bucket in plan.buckets if not bucket.properties.get("consistent")
        }
        self._anywhere = {
            bucket.name for bucket in plan.buckets if bucket.properties.get("updates") == "anywhere"
        }
        self.verdict = Verdict(plan.seed)

    def timeout_s(self, beats: float) -> float:
        """A client's reply timeout. Slow links extend it just as they extend the timeouts of nodes."""
        return beats * self.plan.beat_s + extra_ms_for(self.slowest_ms, REQUEST_ROUND_TRIPS) / 1000

    async def wait(self, beats: float) -> None:
        """Let a multiple of ``TrialPlan.beat_s`` pass."""
        await asyncio.sleep(beats * self.plan.beat_s)

    async def idle(self, beats: float) -> None:
        """Like ``wait``, but ``wake_clients`` ends it early."""
        with suppress(TimeoutError):
            async with asyncio.timeout(beats * self.plan.beat_s):
                await self._stirred.wait()

    def wake_clients(self) -> None:
        """Wake the applications, so that a fault meets requests in flight."""
        self.wakeups += 1
        self._stirred.set()
        self._stirred.clear()

    def note(self, text: str) -> None:
        """Add a line to the trial's timeline."""
        if self.tell is not None:
            self.tell(text)

    @property
    def staying(self) -> list[str]:
        """The machines of a trial with sites that have been in every layout."""
        return [name for name in list(self.sites)[: self.plan.nodes] if name not in self.leavers]

    def nodes_of(self, bucket: str) -> list[str]:
        """The nodes that the clients of a bucket use. Final checks must see their own writes."""
        site = self._buckets[bucket].site if bucket in self._buckets else ""
        if self.is_over and bucket in self._buckets and self._buckets[bucket].is_shared:
            site = f"z{self.plan.seed % max(self.plan.sites, 1)}"
        return [name for name in self.ports if self.sites.get(name) == site] or list(self.ports)

    def _overlaps(self, periods: Periods, bucket: str, start_ms: float, end_ms: float) -> bool:
        """Whether an interval overlaps the cluster's ``periods``, or those that replace them for a bucket."""
        if bucket in self.sloppy_local:
            if self.sloppy_local[bucket].overlaps(start_ms, end_ms):
                return True
            if self._buckets[bucket].properties["w"] == "local":
                return False
        return bucket in self.ever_eventual and periods.overlaps(start_ms, end_ms)

    def is_sloppy(self, bucket: str, start_ms: float, end_ms: float) -> bool:
        """Whether a request to a bucket may have missed an acknowledged write."""
        return self._overlaps(self.sloppy, bucket, start_ms, end_ms)

    def is_split(self, bucket: str, start_ms: float, end_ms: float) -> bool:
        """Whether a request to a bucket may have been served without a majority of its key's primaries."""
        return self._overlaps(self.split, bucket, start_ms, end_ms)

    def must_order(self, bucket: str, start_ms: float, end_ms: float) -> bool:
        """Whether the acknowledged updates within an interval must be totally ordered."""
        return bucket not in self._anywhere and not self.is_split(bucket, start_ms, end_ms)

    def report(self, law: Law, text: str, bucket: str = "", *, must_hold: bool | None = None) -> None:
        """Record a breach of a law.

        Args:
            must_hold: Whether a breach of law 4 fails the trial. By default it does only in a bucket that was
                always strongly consistent. Elsewhere it may follow from a network partition, a sloppy read or
                an unknown outcome.
        """
        must_hold = bucket not in self.ever_eventual if must_hold is None else must_hold
        is_counted = law is Law.ORDER and not must_hold
        findings = self.verdict.counted if is_counted else self.verdict.violations
        if sum(finding.law is law for finding in findings) < _FINDINGS_MAX:
            findings.append(Finding(law, text))
