"""Profiles: named mixes of cluster sizes, workloads and faults, from which a seed generates a plan.

Each run uses only some kinds of faults (swarm testing), because all kinds together hide bugs. A third of the
runs have one kind, and a third have two. In the rest each kind has a chance of one half.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from sadik.config import SyncMode
from sadik.members.placements import Placement
from sadik.sim.exact.drawing import with_strong
from sadik.sim.history import FaultKind
from sadik.sim.profiles.operators import draw_rearrangements, with_placement_changes
from sadik.sim.profiles.run_plan import Disturbance, Plan
from sadik.sim.profiles.workload import DEFAULT_WORKLOADS, WORKLOADS
from sadik.sim.records.sometimes import RARE, STRONG_RARE_STATES
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.shape import Shape, shipped

NETWORK: Final[tuple[FaultKind, ...]] = ("split", "slow", "clog", "reset")
PROCESS: Final[tuple[FaultKind, ...]] = ("crash", "pause", "clock", "derived")
DISK: Final[tuple[FaultKind, ...]] = ("power_cut", "sync_failed", "full", "eio")
LOSSES: Final[tuple[FaultKind, ...]] = ("flip", "wiped", "restored", "copied")
"""The faults that lose acknowledged writes. They hit only one node in a run, so other copies survive."""

_NODES_FOR_LOSSES: Final = 3
"""The smallest cluster in which a node, or its data, may be lost."""

_GC_INTERVALS: Final = (1, 3, 10)
"""The possible intervals of garbage collection, in steps of a night (``Plan.night_s``)."""

_LEADER_CHANGING_FAULTS: Final[tuple[FaultKind, ...]] = ("split", "split", "crash", "pause")
_UNREACHED_BY_DEFAULT: Final = ("delete forgotten", "order undecided", *STRONG_RARE_STATES)
"""Rare states that the default profile does not reach."""

_TWO_WAY_SHARE: Final = 0.5
"""The share of network partitions that block both directions."""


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


def draw_plan(
    seed: int,
    profile: str = "default",
    *,
    nodes: int | None = None,
    operations: int = 100,
    faults: bool = True,
    placement: Placement | None = None,
    engine: str = "log",
    hash: str = "blake3",
) -> Plan:
    """Draw the plan for one seed of a profile.

    Args:
        nodes, placement: Override those of the profile.
        operations: Steps of all clients together.
        engine: The name of the storage engine.
        hash: The name of the hash that places the keys.
    Raises:
        KeyError: There is no such profile.
        ValueError: The profile needs more nodes.
    """
    chosen = PROFILES[profile]
    if nodes and nodes < chosen.nodes_min:
        raise ValueError(f"profile {profile} needs at least {chosen.nodes_min} nodes")
    rng = random.Random(f"{profile}/{seed}")
    shape = replace(
        chosen.shape,
        engine=engine,
        hash=hash,
        nodes=nodes or (rng.choice(chosen.nodes) if chosen.nodes else chosen.shape.nodes),
        n=rng.choice(chosen.copies) if chosen.copies else chosen.shape.n,
        sync=rng.choice(chosen.sync),
        zones=3 if chosen.zones and rng.random() < chosen.zones else 0,
    )
    if chosen.quorums:
        r, w = rng.choice(chosen.quorums)
        shape = replace(shape, r=r, w=w)
    if chosen.horizons_ms:
        shape = replace(shape, horizon_ms=rng.choice(chosen.horizons_ms))
    if chosen.strong_copies:
        shape = replace(shape, exact_n=rng.choice(chosen.strong_copies))
    if placement := placement or (rng.choice(chosen.placements) if chosen.placements else None):
        shape = replace(shape, placement=placement.name, vnodes=placement.vnodes)
    workload = WORKLOADS[rng.choice(chosen.workloads)]
    is_fault_free = not faults or rng.random() < chosen.fault_free
    skew_ms = 100 if "clock" in chosen.faults and not is_fault_free else 0
    machines = len(shape.names)
    eventual_operations = -(-operations // 5) if chosen.strong_copies else operations
    steps = workload.draw(
        rng, eventual_operations, clients=chosen.clients, nodes=machines, horizon_s=chosen.busy_s
    )
    # Only this node may lose acknowledged data.
    lossy_node = rng.randrange(machines)
    disturbances: tuple[Disturbance, ...] = ()
    if not is_fault_free and not chosen.strong_copies:
        disturbances = _draw_faults(rng, chosen, shape, lossy_node, skew_ms)
    sessions = rng.choice((0, 1, 2, chosen.clients)) if chosen.sessions else 0
    loses = not is_fault_free and "crash" in chosen.faults and rng.random() < chosen.core
    plan = Plan(
        seed=seed,
        profile=profile,
        shape=shape,
        weather=_draw_link_conditions(rng, is_fault_free),
        steps=steps,
        disturbances=disturbances,
        clients=chosen.clients,
        horizon_s=chosen.horizon_s,
        sync_s=rng.choice((0.0005, 0.002, 0.01)),
        skew_ms=skew_ms if any(disturbance.kind == "clock" for disturbance in disturbances) else 0,
        sessions=sessions,
        http=rng.choice((0, 0, 0, 1, 2)),
        night_s=rng.uniform(0.1, 1.0) * chosen.night_s,
        proof_pause_s=chosen.proof_pause_s,
        rhythms=tuple(rng.choice(_GC_INTERVALS) for _ in range(machines)) if chosen.horizons_ms else (),
        lost=(lossy_node,) if loses and shape.nodes >= _NODES_FOR_LOSSES else (),
    )
    if chosen.strong_copies:
        # Leaders change only if nodes or links fail, so most runs have such faults besides the others.
        kinds = [
            *_draw_fault_kinds(rng, chosen.faults),
            *rng.sample(_LEADER_CHANGING_FAULTS, rng.randrange(3)),
        ]
        return with_strong(plan, rng, () if is_fault_free else kinds, 2 * operations)
    if not chosen.rearrangements:
        return plan
    changes = draw_rearrangements(rng, chosen.rearrangements, shape, chosen.busy_s, disturbances)
    plan = replace(plan, rearrangements=changes)
    return with_placement_changes(plan, rng, chosen.placements, chosen.busy_s) if chosen.placements else plan


def _draw_link_conditions(rng: random.Random, is_fault_free: bool) -> LinkConditions:
    return LinkConditions(
        latency_s=rng.choice((0.0002, 0.0005, 0.002, 0.008)),
        slow=0.0 if is_fault_free else rng.choice((0.0, 0.0, 0.001, 0.01)),
        bytes_per_s=rng.choice((1e9, 1e8, 1e7)),
        torn=rng.choice((0.0, 0.02, 0.2)),
    )


def _draw_faults(
    rng: random.Random, profile: Profile, shape: Shape, lossy_node: int, skew_ms: int
) -> tuple[Disturbance, ...]:
    kinds = _draw_fault_kinds(
        rng, [kind for kind in profile.faults if shape.nodes >= _NODES_FOR_LOSSES or kind not in LOSSES]
    )
    faults: list[Disturbance] = []
    for kind in kinds:
        for _ in range(rng.choice((1, 1, 2, 3))):
            if kind in LOSSES and any(other.kind in LOSSES for other in faults):
                continue
            fault = _draw_fault(rng, kind, profile, shape, lossy_node, skew_ms)
            series = [fault, *_draw_repetitions(rng, fault, profile)]
            if kind == "split" and rng.random() < _TWO_WAY_SHARE:
                series += [replace(each, nodes=each.others, others=each.nodes) for each in series]
            faults += series
    return tuple(sorted(faults, key=lambda fault: fault.at_s))


def _draw_fault_kinds(rng: random.Random, kinds: Sequence[FaultKind]) -> list[FaultKind]:
    if not kinds:
        return []
    way = rng.randrange(3)
    if way < 2:
        return rng.sample(kinds, min(way + 1, len(kinds)))
    return [kind for kind in kinds if rng.random() < 0.5]


def _draw_fault(
    rng: random.Random, kind: FaultKind, profile: Profile, shape: Shape, lossy_node: int, skew_ms: int
) -> Disturbance:
    at_s = rng.uniform(0.05, profile.busy_s * 0.9)
    lasts_s = rng.choice((0.1, 0.5, 1.0, 1.5)) * rng.uniform(0.5, 1.5)
    if kind == "flip":
        # Bits flip at the start and at the end of the fault.
        at_s /= min(3, profile.rots)
        lasts_s /= profile.rots
    if profile.horizon_s > 10:
        lasts_s *= profile.horizon_s / 2
    lasts_s = min(lasts_s, profile.horizon_s * 1.2 - at_s)
    all_nodes = list(range(len(shape.names)))
    nodes: tuple[int, ...] = (rng.choice(all_nodes),)
    others: tuple[int, ...] = ()
    amount = rng.getrandbits(30)
    if kind in NETWORK:
        nodes, others = _draw_sides(rng, all_nodes, profile)
    elif kind == "clock":
        # The clock jumps to an offset within the allowed skew, and later back.
        amount = rng.choice((-1, 1)) * rng.randint(1, skew_ms)
    elif kind == "crash" and profile.night_s:
        # Only one node may be down for a night. If all were, the cluster would need its operator.
        nodes = (lossy_node,)
    elif kind == "copied":
        nodes, others = (lossy_node,), ((lossy_node + rng.randrange(1, len(all_nodes))) % len(all_nodes),)
    elif kind in LOSSES or (kind == "power_cut" and shape.sync != "always" and profile.full_outage < 1):
        nodes = (lossy_node,)
    elif kind == "power_cut" and rng.random() < profile.full_outage:
        nodes = tuple(all_nodes)
    return Disturbance(kind, at_s, lasts_s, nodes, others, amount)


def _draw_repetitions(rng: random.Random, fault: Disturbance, profile: Profile) -> Iterator[Disturbance]:
    """Yield the repetitions of a network partition or a bit flip, each shortly after the previous."""
    times = {"split": profile.flaps, "flip": profile.rots}.get(fault.kind, 1)
    for _ in range(times - 1):
        at_s = fault.at_s + fault.lasts_s + rng.uniform(0.02, 0.5 if fault.kind == "split" else 0.15)
        if at_s >= profile.horizon_s:
            return
        fault = replace(fault, at_s=at_s, amount=rng.getrandbits(30))
        yield fault


def _draw_sides(
    rng: random.Random, all_nodes: list[int], profile: Profile
) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Draw the senders and the receivers of a network fault.

    The sides are two nodes, one node and the rest, or two groups. A partial partition leaves one node out.
    """
    if profile.isolated:
        return profile.isolated, tuple(number for number in all_nodes if number not in profile.isolated)
    shuffled = rng.sample(all_nodes, len(all_nodes))
    if profile.partial and rng.random() < profile.partial:
        shuffled = shuffled[: max(2, len(shuffled) - 1)]
    way = rng.randrange(3)
    if way == 0 or len(all_nodes) < 3:
        return (shuffled[0],), (shuffled[1],)
    size = 1 if way == 1 else rng.randint(1, len(shuffled) // 2)
    return tuple(shuffled[:size]), tuple(shuffled[size:])
