"""The state that the clients, the nemesis and the checkers of one trial share."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sadik.settings import Address
from sadik.sim.laws.plan import SECRET, TrialPlan
from sadik.sim.laws.verdict import Finding, Law, Verdict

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

    def meets(self, start_ms: float, end_ms: float) -> bool:
        """Whether any period overlaps with the given one."""
        return any(first <= end_ms and start_ms <= last for first, last in self.spans)


class Trial:
    """One trial: its plan, its cluster as clients know it, and its verdict.

    Args:
        now_ms: Gives the true Unix time.
        tell: Takes each line of the trial's story.

    Attributes:
        ports: The nodes that clients may ask, which includes those that are down.
        is_over: Whether the applications should stop their work.
        troubled: The periods from the start of an act until the cluster has recovered.
        sloppy: The periods in which two quorums of a plain bucket may have no replica in common, because a
            fallback may answer, or a replica has lost its data.
        split: The periods from a cut of the network until the cluster has recovered, if it has fallbacks. A
            side with few of a key's primaries may then take writes.
        ever_plain: The buckets that have been plain at any time.
    """

    def __init__(
        self, plan: TrialPlan, now_ms: Callable[[], float], tell: Callable[[str], None] | None = None
    ) -> None:
        self.plan = plan
        self.now_ms = now_ms
        self.tell = tell
        self.secret = SECRET if plan.has_users else None
        self.ports: dict[str, Ports] = {}
        self.is_over = False
        self.troubled, self.sloppy, self.split = Periods(), Periods(), Periods()
        self.ever_plain = {one.name for one in plan.buckets if not one.properties.get("consistent")}
        self.verdict = Verdict(plan.seed)

    async def wait(self, beats: float) -> None:
        """Let a multiple of ``TrialPlan.beat_s`` pass."""
        await asyncio.sleep(beats * self.plan.beat_s)

    def note(self, text: str) -> None:
        """Add a line to the story."""
        if self.tell is not None:
            self.tell(text)

    def is_sloppy(self, bucket: str, start_ms: float, end_ms: float) -> bool:
        """Whether a request to a bucket may have missed an acknowledged write."""
        return bucket in self.ever_plain and self.sloppy.meets(start_ms, end_ms)

    def is_split(self, bucket: str, start_ms: float, end_ms: float) -> bool:
        """Whether a request to a bucket may have been served without a majority of its key's primaries."""
        return bucket in self.ever_plain and self.split.meets(start_ms, end_ms)

    def report(self, law: Law, text: str, bucket: str = "", *, of_events: bool = False) -> None:
        """Record a breach. Law 4 fails the trial only for updates in a bucket that was never plain."""
        is_counted = law is Law.NO_TRAP or (law is Law.ORDER and (of_events or bucket in self.ever_plain))
        findings = self.verdict.counted if is_counted else self.verdict.violations
        if sum(one.law is law for one in findings) < _FINDINGS_MAX:
            findings.append(Finding(law, text))
