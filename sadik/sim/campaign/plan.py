"""The plan of a trial as plain data: the cluster, its buckets, the workloads, and the acts of the nemesis."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Annotated, Any, Final

from msgspec import Meta

from sadik.sim.fault_names import known_name

REPLICAS: Final = 3
"""The default number of replicas. A larger cluster has fallbacks."""
SPARES: Final = 2
"""The number of machines that may join during a trial."""
SECRET: Final = b"the secret of the campaign's nodes"

PLACEMENTS: Final[dict[str, dict[str, Any]]] = {
    "slots": {"slots": True, "tags": False, "together": False},
    "tags": {"slots": False, "tags": True, "together": False},
    "together": {"slots": False, "tags": False, "together": True},
    "spread": {"slots": False, "tags": False, "together": False},
}
"""The ways in which a bucket places its keys. All but ``spread`` keep the keys of one tag together."""


@dataclass(frozen=True, slots=True)
class BucketPlan:
    """A bucket, and the names of the workloads that use it.

    Attributes:
        placements: The keys of ``PLACEMENTS`` that the workloads can live with. The bucket begins with the
            first.
        properties: Its further properties at the beginning.
        site: The site of its clients; empty if they use all nodes.
    """

    name: str
    workloads: tuple[str, ...]
    placements: Annotated[tuple[str, ...], Meta(min_length=1)] = ("slots",)
    properties: dict[str, Any] = field(default_factory=dict)
    site: str = ""

    @property
    def is_shared(self) -> bool:
        """Whether clients at several sites write with ``local`` quorums, so each site has its own order."""
        return self.properties.get("w") == "local" and not (self.site or "home" in self.properties)


@dataclass(frozen=True, slots=True)
class Act:
    """One fault, or one piece of an operator's work.

    Attributes:
        kind: A key of ``nemesis.ACTS``.
        after_s: The time from the start of the episode.
        seed: Decides the details, such as the node.
        at: One of ``steps.STEPS``. The fault then waits for that step, and strikes a node that takes part.
    """

    kind: str
    after_s: float = 0.0
    seed: int = 0
    at: str = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "kind", known_name(self.kind, ("split", "kill", "pause", "clock")))

    def __str__(self) -> str:
        return f"{self.kind} at {self.at}" if self.at else self.kind


@dataclass(frozen=True, slots=True)
class Episode:
    """Acts that overlap.

    Attributes:
        settles: Whether the nemesis then waits until the cluster has recovered.
    """

    acts: tuple[Act, ...]
    settles: bool = True


@dataclass(frozen=True, slots=True)
class TrialPlan:
    """The complete plan of a trial, as generated from a seed (``drawing.py``).

    Attributes:
        has_shipped_times: Whether nodes have their default timeouts and intervals. Otherwise these are about
            a third as long.
        syncs_always: Whether nodes have ``--sync always``.
        link_ms: The longest usual round trip between two nodes.
        skew_ms: The maximum clock skew between two nodes.
        pages: The seed of the page sizes (``page_sizes.py``); 0 keeps the defaults.
        aftermath_s: The idle time between the two final reads, in which nodes purge tombstones.
        stamina: The number of steps after which a workload's thread has slowed to half its initial speed. So
            a long trial does not cost much more than a short one.
        sites: The number of sites, ``z0`` and so on, to which the machines belong in turn; 0 for none.
        processes: The process counts of the first nodes. The others have one process.
        absent: The number of nodes that are dead or cut off during all episodes.
        awaits_proofs: Whether the faults wait until the other nodes have purged tombstones without them.
        cold_read_ms: The mean time of a disk read, if the simulated page caches are too small for the data.
        has_backpressure: Whether writes wait for syncs at random times, as they do when compaction is behind.
    """

    seed: int
    nodes: Annotated[int, Meta(ge=1, le=100)]
    buckets: Annotated[tuple[BucketPlan, ...], Meta(min_length=1)]
    episodes: tuple[Episode, ...]
    has_shipped_times: bool = True
    syncs_always: bool = False
    link_ms: int = 0
    skew_ms: int = 0
    pages: int = 0
    aftermath_s: float = 0.0
    stamina: Annotated[int, Meta(ge=1)] = 8
    sites: Annotated[int, Meta(ge=0)] = 0
    processes: tuple[Annotated[int, Meta(ge=1, le=8)], ...] = ()
    absent: Annotated[int, Meta(ge=0)] = 0
    awaits_proofs: bool = False
    cold_read_ms: Annotated[int, Meta(ge=0)] = 0
    has_backpressure: bool = False

    @property
    def has_users(self) -> bool:
        """Whether the nodes need a secret."""
        return any({"tenants", "administration"} & {*bucket.workloads} for bucket in self.buckets)

    @property
    def beat_s(self) -> float:
        """One *beat*: the time after which a silent node counts as down. Other times are multiples of it."""
        return 2.0 if self.has_shipped_times else 0.6

    def delay_ms(self, sender: str, receiver: str) -> float:
        """The usual latency from one node to another. Links differ, so messages overtake each other."""
        return (
            random.Random(f"{self.seed}/{sorted((sender, receiver))}").choice((0, 0.25, 0.5)) * self.link_ms
        )

    def lines(self) -> list[str]:
        """Describe the plan in human-readable lines."""
        times = "shipped" if self.has_shipped_times else "short"
        lines = [
            f"seed {self.seed}: {self.nodes} nodes, {times} timeouts, links of up to {self.link_ms} ms, "
            f"clocks {self.skew_ms} ms apart, sync {'always' if self.syncs_always else 'interval'}, "
            f"{'drawn' if self.pages else 'shipped'} page sizes"
        ]
        lines[0] += f", {self.sites} sites" if self.sites else ""
        lines[0] += f", processes {'+'.join(map(str, self.processes))}" if self.processes else ""
        lines[0] += f", {self.absent} absent" if self.absent else ""
        lines[0] += f", cold reads of {self.cold_read_ms} ms" if self.cold_read_ms else ""
        lines[0] += ", backpressure" if self.has_backpressure else ""
        for bucket in self.buckets:
            properties = "".join(f" {name}={value}" for name, value in bucket.properties.items())
            clients = ", ".join(bucket.workloads) + f" at {bucket.site}" * bool(bucket.site)
            lines.append(f"bucket {bucket.name} ({bucket.placements[0]}{properties}): {clients}")
        return lines + [f"then {', '.join(map(str, episode.acts))}" for episode in self.episodes]
