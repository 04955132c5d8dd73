"""The results of a load on a ``Testbed``: the latency, outcome and staleness of each request.

The clients of ``load.py`` record them, and the studies compute their statistics from them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from sadik.sim.clients.write_ledger import Ledger as Ledger


class Sample(NamedTuple):
    """The measurement of one request.

    Attributes:
        due_s: Seconds since its load began.
        node: The node that was asked.
        time_ms: The latency; None if the request failed.
        behind: The number of acknowledged writes that a stale read missed; otherwise 0.
        age_ms: The time since the first missed write was acknowledged.
        is_judged: False for a successful read whose staleness is unknown.
        cause: The error of a failed request.
    """

    due_s: float
    node: str
    time_ms: float | None
    behind: int = 0
    age_ms: float = 0.0
    is_judged: bool = True
    cause: str = ""


@dataclass(slots=True)
class Answers:
    """The measurements of all reads, or of all writes, of a load.

    Attributes:
        times_ms: The latencies of the successful requests, from the time when each was due.
        failed: The number of requests that were refused or timed out.
        stale: The number of reads that missed an earlier acknowledged write.
        siblings: The number of calls of ``Client.read``, by the number of values that they showed.
        samples: Each request, in the order of the answers.
    """

    times_ms: list[float] = field(default_factory=list)
    failed: int = 0
    stale: int = 0
    siblings: dict[int, int] = field(default_factory=dict)
    samples: list[Sample] = field(default_factory=list)

    def note(self, sample: Sample) -> None:
        """Count one more request."""
        self.samples.append(sample)
        if sample.time_ms is None:
            self.failed += 1
        else:
            self.times_ms.append(sample.time_ms)
            self.stale += sample.behind > 0

    def by_node(self) -> dict[str, Answers]:
        """Group the requests by the node that was asked. The groups have no counts of siblings."""
        groups: dict[str, Answers] = defaultdict(Answers)
        for sample in self.samples:
            groups[sample.node].note(sample)
        return dict(sorted(groups.items()))

    def over_time(self, step_s: float) -> dict[float, Answers]:
        """Group the requests into intervals of ``step_s``, by due time. Siblings are not counted."""
        groups: dict[float, Answers] = defaultdict(Answers)
        for sample in self.samples:
            groups[round(sample.due_s // step_s * step_s, 9)].note(sample)
        return dict(sorted(groups.items()))

    def add(self, others: Answers) -> None:
        """Add the requests of another load."""
        self.times_ms += others.times_ms
        self.samples += others.samples
        self.failed += others.failed
        self.stale += others.stale
        for seen, reads in others.siblings.items():
            self.siblings[seen] = self.siblings.get(seen, 0) + reads

    @property
    def count(self) -> int:
        return len(self.times_ms) + self.failed

    @property
    def mean_ms(self) -> float:
        return float(np.mean(self.times_ms)) if self.times_ms else float("nan")

    def quantile_ms(self, chance: float) -> float:
        """A quantile of the latencies, such as p99 for 0.99."""
        return float(np.quantile(self.times_ms, chance)) if self.times_ms else float("nan")

    @property
    def failed_share(self) -> float:
        return self.failed / self.count if self.count else float("nan")

    @property
    def is_judged(self) -> bool:
        """Whether the staleness of every read is known. A share of only some reads would be biased."""
        return all(sample.is_judged for sample in self.samples)

    @property
    def stale_share(self) -> float:
        return self.stale / len(self.times_ms) if self.times_ms and self.is_judged else float("nan")


@dataclass(slots=True)
class Load:
    """The measured reads and writes of one load."""

    reads: Answers = field(default_factory=Answers)
    writes: Answers = field(default_factory=Answers)

    @classmethod
    def sum(cls, loads: Iterable[Load]) -> Load:
        """Add up several loads."""
        whole = cls()
        for load in loads:
            whole.reads.add(load.reads)
            whole.writes.add(load.writes)
        return whole
