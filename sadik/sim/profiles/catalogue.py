"""Profiles: named mixes of cluster sizes, workloads and faults, from which ``drawing.py`` draws plans."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from sadik.config import SyncMode
from sadik.members.placements import Placement
from sadik.sim.fault_names import known_name
from sadik.sim.history import FAULT_KINDS, FaultKind
from sadik.sim.profiles.workload import DEFAULT_WORKLOADS
from sadik.sim.records.sometimes import RARE, STRONG_RARE_STATES
from sadik.sim.shape import Shape, shipped

NETWORK: Final[tuple[FaultKind, ...]] = ("split", "slow", "clog", "reset")
PROCESS: Final[tuple[FaultKind, ...]] = ("crash", "pause", "clock", "derived")
DISK: Final[tuple[FaultKind, ...]] = ("power_cut", "sync_failed", "full", "eio")
LOSSES: Final[tuple[FaultKind, ...]] = ("flip", "wiped", "restored", "copied")
"""The faults that lose acknowledged writes. They hit only one node in a run, so other copies survive."""


_UNREACHED_BY_DEFAULT: Final = ("delete forgotten", "order undecided", *STRONG_RARE_STATES)
"""Rare states that the default profile does not reach."""


@dataclass(frozen=True, slots=True)
class Profile:
    """The ranges from which the plan of a seed is drawn.

    Attributes:
        faults: Kinds of faults that may occur.
        sync: Durability modes, one of which is drawn.
        shape: Sizes and times of the cluster.
        workloads: Names of the workloads that may be drawn.
        copies: Numbers of replicas that a key may have; empty for the shape's number.
        nodes: Numbers of nodes that there may be; empty for the shape's number.
        quorums: R and W that the clients' bucket may have; empty for majorities.
        horizons_ms: Ages at which tombstones may be purged; empty for the shape's age.
        fault_free: Share of runs without any fault.
        zones: Share of runs whose nodes are in three zones.
        sessions: Whether clients may use sessions.
        core: Share of runs in which a node never comes back.
        clients: Number of clients.
        full_outage: Share of power cuts that hit all nodes at once, in runs where every acknowledged write
            is durable.
        partial: Share of network partitions in which some node still reaches both sides.
        isolated: Numbers of the machines that are cut off together from all others; empty to draw them.
        flaps: How often a network partition recurs between the same nodes.
        rots: How often bits flip on the damaged disk.
        night_s: Latest second at which a night begins, in which wall clocks skip eight hours
            (``Plan.night_s``).
        proof_pause_s: As in ``Plan``.
        rearrangements: The most changes of the layout that operators make.
        placements: Placements that a cluster may begin with and change to; empty for the shape's.
        strong_copies: Possible replica counts of a strongly consistent bucket; empty for no such bucket.
        reaches: Rare states that a thousand seeds reach.
    """

    faults: tuple[FaultKind, ...] = (*NETWORK, *PROCESS, *DISK, *LOSSES)
    sync: tuple[SyncMode, ...] = ("always", "always", "interval")
    shape: Shape = field(default_factory=Shape)
    workloads: tuple[str, ...] = DEFAULT_WORKLOADS
    copies: tuple[int, ...] = ()
    nodes: tuple[int, ...] = ()
    quorums: tuple[tuple[int, int], ...] = ()
    horizons_ms: tuple[int, ...] = ()
    fault_free: float = 0.05
    horizon_s: float = 2.0
    clients: int = 5
    zones: float = 0.2
    sessions: bool = True
    core: float = 0.1
    full_outage: float = 0.2
    partial: float = 0.0
    isolated: tuple[int, ...] = ()
    flaps: int = 1
    rots: int = 1
    night_s: float = 0.0
    proof_pause_s: float = 0.0
    rearrangements: int = 0
    placements: tuple[Placement, ...] = ()
    strong_copies: tuple[int, ...] = ()
    reaches: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        object.__setattr__(self, "faults", tuple(known_name(kind, FAULT_KINDS) for kind in self.faults))

    @property
    def busy_s(self) -> float:
        """The length of the period in which steps and faults begin. A night ends it."""
        return self.night_s or self.horizon_s

    @property
    def nodes_min(self) -> int:
        """The smallest cluster for this profile: two nodes or more, including those of ``isolated``."""
        return max(self.isolated, default=1) + 1

    @property
    def wanted(self) -> tuple[str, ...]:
        """The rare states and faults that a thousand seeds of this profile must reach."""
        return (*self.reaches, *(f"fault {kind}" for kind in self.faults))


PROFILES: Final[dict[str, Profile]] = {
    "default": Profile(
        workloads=(*DEFAULT_WORKLOADS, "claims", "wide", "flushes", "types"),
        reaches=tuple(name for name in RARE if name not in _UNREACHED_BY_DEFAULT and "layout" not in name),
    ),
    "calm": Profile(faults=(), fault_free=1.0),
    "counts": Profile(
        # Without faults, no two increments may get the same reply.
        faults=(),
        workloads=("counts",),
        nodes=(3, 5, 7),
        fault_free=1.0,
        horizon_s=0.2,
    ),
    "light": Profile(faults=(), fault_free=1.0, shape=shipped(), horizon_s=60.0),
    "network": Profile(faults=NETWORK, partial=0.3),
    "crashes": Profile(faults=(*PROCESS, "power_cut")),
    "disks": Profile(faults=(*DISK, *LOSSES, "crash")),
    "clocks": Profile(
        faults=("clock", "crash", "split"), workloads=("expiry", "mortal", "mixed", "recreation")
    ),
    "siblings": Profile(faults=("split", "slow", "crash"), workloads=("contention", "register")),
    "updates": Profile(
        # A coordinator that was cut off runs updates before it has the newest writes.
        faults=("split", "slow"),
        shape=Shape(nodes=3, exchange_interval_ms=3000),
        workloads=("updates", "updates", "renewals"),
        fault_free=0.0,
        zones=0,
        sessions=False,
        partial=0.7,
        flaps=5,
    ),
    "deletes": Profile(faults=("split", "crash", "power_cut", "pause"), workloads=("recreation",)),
    "fallbacks": Profile(
        faults=("split", "crash", "pause"),
        workloads=("blind", "register", "recreation", "mixed"),
        zones=0,
    ),
    "hints": Profile(
        faults=("split", "flip"), workloads=("blind", "skewed", "batches"), zones=0, fault_free=0.0, flaps=3
    ),
    "handoff": Profile(
        # Anti-entropy runs only after a lost hint. So a replica stays behind if it gets neither a write nor a
        # hint.
        faults=("split", "pause", "reset", "clog", "full"),
        shape=Shape(exchange_interval_ms=0),
        workloads=("updates", "blind", "recreation", "contention", "batches", "wide", "flushes", "types"),
        copies=(3, 4, 5),
        nodes=(3, 5, 6),
        fault_free=0.1,
        zones=0.5,
        partial=0.3,
        flaps=3,
    ),
    "powercuts": Profile(faults=("power_cut", "crash"), sync=("always",), full_outage=0.6),
    "blackouts": Profile(
        # Nodes that are cut off from all primaries keep acknowledged writes only as hints.
        faults=("power_cut", "split"),
        sync=("always", "interval"),
        shape=Shape(partitions=1, heartbeat_interval_ms=100, peer_timeout_ms=300, sync_interval_ms=500),
        workloads=("skewed", "blind", "register", "recreation"),
        horizon_s=6.0,
        fault_free=0.0,
        zones=0,
        core=0.0,
        full_outage=1.0,
        isolated=(1, 3),
        flaps=3,
    ),
    "syncs": Profile(
        faults=("sync_failed", "crash", "split"), sync=("always",), shape=Shape(nodes=3), zones=0
    ),
    "rot": Profile(
        faults=("flip", "split"),
        # Two of the three nodes cannot reach each other, and anti-entropy repairs their writes late.
        shape=Shape(nodes=3, exchange_interval_ms=3000),
        sync=("always",),
        workloads=("overwrites", "overwrites", "blind", "contention"),
        fault_free=0.0,
        zones=0,
        partial=0.7,
        flaps=3,
        rots=8,
    ),
    "strict": Profile(faults=(*NETWORK, "crash", "pause"), shape=Shape(nodes=3), zones=0),
    "flapping": Profile(
        faults=("split", "crash"),
        shape=Shape(heartbeat_interval_ms=60, peer_timeout_ms=200, gossip_interval_ms=200),
        workloads=("batches", "skewed", "blind"),
        horizon_s=3.0,
        fault_free=0.0,
        zones=0,
        partial=0.3,
        flaps=4,
    ),
    "sloppy": Profile(
        # n1, n3 and n5 hold all keys. Repeated network partitions cut them off from the other two.
        faults=("split",),
        shape=Shape(partitions=1, heartbeat_interval_ms=100, peer_timeout_ms=300),
        workloads=("batches", "skewed", "blind"),
        horizon_s=3.0,
        fault_free=0.0,
        zones=0,
        isolated=(1, 3),
        flaps=4,
    ),
    "absence": Profile(
        faults=("crash", "split", "pause"),
        shape=Shape(
            nodes=3,
            heartbeat_interval_ms=2000,
            peer_timeout_ms=6000,
            gossip_interval_ms=3000,
            exchange_interval_ms=5000,
        ),
        workloads=("recreation",),
        horizon_s=100.0,
        fault_free=0.0,
        zones=0,
    ),
    "nights": Profile(
        # A node that is down for a night misses deletes whose tombstones the others may purge.
        faults=("crash", "split", "pause"),
        shape=Shape(
            nodes=3,
            heartbeat_interval_ms=500,
            # During the night this is less than half an hour of wall time.
            peer_timeout_ms=1500,
            gossip_interval_ms=2000,
            exchange_interval_ms=500,
            horizon_ms=6 * 3_600_000,
        ),
        workloads=("recreation",),
        horizon_s=100.0,
        zones=0,
        night_s=20.0,
        reaches=("delete forgotten",),
    ),
    "ages": Profile(
        # Counters and collections grow old, and each node purges their tombstones at its own time.
        faults=("crash", "split", "pause"),
        shape=Shape(
            nodes=3,
            heartbeat_interval_ms=500,
            peer_timeout_ms=1500,
            gossip_interval_ms=2000,
            exchange_interval_ms=500,
        ),
        workloads=("types",),
        horizon_s=100.0,
        zones=0,
        night_s=20.0,
        horizons_ms=(6 * 3_600_000, 7 * 3_600_000, 24 * 3_600_000),
    ),
    "proofs": Profile(
        # Tombstones are purged within seconds, between the faults.
        faults=(*NETWORK, "crash", "pause", "power_cut", "wiped", "restored"),
        shape=Shape(exchange_interval_ms=300),
        nodes=(3, 3, 5),
        workloads=("removals", "removals", "types", "queues"),
        horizon_s=10.0,
        proof_pause_s=0.2,
        reaches=("delete forgotten",),
    ),
    "quorums": Profile(
        # The bucket has its own quorums, which do not always overlap.
        faults=("split", "crash", "pause"),
        workloads=(*DEFAULT_WORKLOADS, "types"),
        quorums=((1, 1), (1, 3), (3, 1), (2, 3)),
        zones=0,
    ),
    # No node is lost, because a key with two replicas would never have a quorum again.
    "copies": Profile(copies=(2, 4, 5), core=0.0),
    "wide": Profile(
        # Most requests go to nodes that hold no replica, and from there to several coordinators.
        faults=("split", "pause", "crash", "slow"),
        shape=Shape(nodes=7),
        workloads=("wide", "wide", "batches", "mixed"),
        nodes=(6, 7, 8),
        fault_free=0.5,
        zones=0,
        sessions=False,
        horizon_s=1.0,
    ),
    "sweeps": Profile(
        # Flushes and writes come within milliseconds of each other, at nodes with skewed clocks.
        faults=("clock",),
        workloads=("flushes",),
        fault_free=0.0,
        zones=0,
        horizon_s=0.5,
    ),
    "flushes": Profile(
        faults=("split", "crash", "pause", "clock", "power_cut", "reset"), workloads=("flushes",)
    ),
    "types": Profile(faults=("split", "crash", "pause", "clock", "power_cut"), workloads=("types",)),
    "queues": Profile(
        # With six nodes both sides of a network partition often have a quorum.
        faults=("split", "crash", "pause", "clock", "power_cut"),
        workloads=("queues",),
        nodes=(3, 6, 6),
    ),
    "moves": Profile(
        # Data moves to spare nodes while clients work.
        shape=Shape(spares=2),
        workloads=(*DEFAULT_WORKLOADS, "flushes"),
        nodes=(3, 4, 5),
        horizon_s=4.0,
        # In runs without faults, each read must show the last write.
        fault_free=0.4,
        zones=0,
        partial=0.2,
        rearrangements=4,
        reaches=tuple(name for name in RARE if "layout" in name),
    ),
    "placements": Profile(
        # Nodes come and go under each placement. When it changes, all replicas of a key may move.
        shape=Shape(spares=2),
        horizon_s=4.0,
        fault_free=0.4,
        zones=0,
        rearrangements=2,
        placements=(Placement(), Placement("tokens", 1), Placement("tokens", 16), Placement("copysets", 2)),
        reaches=("layout changed",),
    ),
    "slots": Profile(
        # Keys are placed by their Redis Cluster slots, during faults and rebalancing.
        shape=Shape(spares=1, slots=True),
        workloads=(*DEFAULT_WORKLOADS, "wide", "flushes", "types"),
        horizon_s=3.0,
        zones=0,
        rearrangements=2,
    ),
    "exact": Profile(
        # Most requests go to a strongly consistent bucket. The request timeout exceeds the peer timeout, as
        # it does by default.
        faults=(*NETWORK, *PROCESS, *DISK, "flip", "wiped", "restored"),
        sync=("always", "always", "always", "interval"),
        shape=Shape(spares=1, partitions=8, request_timeout_ms=800),
        workloads=("mixed", "blind", "types"),
        nodes=(3, 3, 3, 4, 5),
        horizon_s=6.0,
        clients=2,
        zones=0,
        strong_copies=(1, 2, 3, 3, 3, 3, 3, 3, 4, 5),
        reaches=(*STRONG_RARE_STATES, "layout changed", "layout reverted", "node lost for good"),
    ),
    "crowd": Profile(
        # With thousands of buckets, a loop over all of them exceeds the limit of a turn (``effort.py``).
        faults=("crash", "split", "wiped"),
        shape=Shape(nodes=3, spares=1, crowd=3000),
        workloads=(*DEFAULT_WORKLOADS, "flushes"),
        zones=0,
        rearrangements=2,
    ),
    "sites": Profile(
        # Replicas share a zone with others, which relay writes and hints to them.
        faults=("split", "crash", "pause", "reset", "wiped"),
        copies=(4, 5),
        nodes=(5, 6),
        zones=1.0,
    ),
    "restarts": Profile(
        faults=("crash", "power_cut", "derived"), sync=("always",), shape=Shape(nodes=3), zones=0
    ),
    "three": Profile(shape=Shape(nodes=3), zones=0),
}
