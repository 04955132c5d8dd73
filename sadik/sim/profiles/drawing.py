"""Draws the plan of a run from a seed and a profile (``catalogue.py``).

Each run uses only some kinds of faults (swarm testing), because all kinds together hide bugs. A third of the
runs have one kind, and a third have two. In the rest each kind has a chance of one half.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from sadik.members.placements import Placement
from sadik.sim.exact.drawing import with_strong
from sadik.sim.history import FaultKind
from sadik.sim.profiles.catalogue import LOSSES, NETWORK, PROFILES, Profile
from sadik.sim.profiles.operators import draw_rearrangements, with_placement_changes
from sadik.sim.profiles.run_plan import Disturbance, Plan
from sadik.sim.profiles.workload import WORKLOADS
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.shape import Shape

_NODES_FOR_LOSSES: Final = 3
"""The smallest cluster in which a node, or its data, may be lost."""

_GC_INTERVALS: Final = (1, 3, 10)
"""The possible intervals of garbage collection, in steps of a night (``Plan.night_s``)."""

_LEADER_CHANGING_FAULTS: Final[tuple[FaultKind, ...]] = ("split", "split", "crash", "pause")
"""The faults that are added to a run with a strongly consistent bucket, to force elections."""

_TWO_WAY_SHARE: Final = 0.5
"""The share of network partitions that block both directions."""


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
