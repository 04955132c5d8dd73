"""What do one or many vnodes a node imply, for balance, loss, repair and joins?

The code of real nodes makes each layout, with three replicas. A vnode is a token under "tokens", and a
replica set under "copysets". The default placement, "balanced", has no vnodes, so it is a level line in the
plots. Each repetition gives the nodes other names, and so other tokens.

"fullest" is the data of the fullest node, divided by the mean. "loss_chance" is the chance that three nodes
which die together held all copies of some key. "loss_size" is the part of all keys that is lost then.

In a repair one node is dead, and an operator removes it. The others copy its data among themselves.
"repair_nodes" is the number of nodes that send or receive. "repair_minutes" is the time of the busiest one,
if the mean node holds 100 GB and each node moves 100 MB a second. "refill_minutes" is the time if an empty
node takes the dead one's place instead. These times are calculated from the plan.

"join_moved" is the data that moves when one node joins, as a multiple of a fair share. Below 1 the new node
gets too little. "join_sources" is the number of nodes that send to it.

"two_dead_chance" is the chance that two dead nodes leave some key with one copy. "losses_a_year" assumes that
nodes die independently, each once in twenty years, and that a repair begins after a day.

--vary nodes=20, --vary partitions=256,4096 and --vary sites=3 study other clusters.
--vary placement=balanced,NAME compares any installed placements, and --vary vnodes=4,16 sets their vnodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import combinations, product
from math import comb
from typing import Any, Final, NamedTuple

from sadik.config import VNODES_MAX
from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.loss import chance_of_loss, replica_sets, size_of_loss
from sadik.members.placements import BALANCED, Placement
from sadik.members.staging import next_layout, plan_of
from sadik.parts import PLACEMENTS as INSTALLED_PLACEMENTS
from sadik.parts import PartGroup, name_parts
from sadik.study.compare import values_of
from sadik.study.experiment import label_of
from sadik.study.interface import Cell, Options, Plot, Table, random_of
from sadik.study.intervals import Estimate, mean_of

SECONDS: Final = 90
N: Final = 3
VNODES: Final = tuple(1 << power for power in range(9))
PLACEMENTS: Final = (
    BALANCED,
    *(Placement(name, count) for name in ("tokens", "copysets") for count in VNODES),
)
LAYOUTS: Final = 5
"""The number of layouts for each point, in all repetitions together."""
LAYOUTS_OF_TOKENS: Final = 40
"""The number of layouts for the placement "tokens", whose layouts vary more and cost less."""
NODE_MINUTES: Final = 100e9 / 100e6 / 60
"""The time that one node needs to move the data of a mean node."""
DEATHS_A_YEAR: Final = 0.05
NOTICE_MINUTES: Final = 24 * 60
_DEFAULTS: Final = {"nodes": [12, 30], "partitions": [1024], "sites": [1]}
_RANGES: Final = {
    "nodes": (N + 1, 500),
    "partitions": (16, 16384),
    "sites": (1, 100),
    "vnodes": (1, VNODES_MAX),
}


def _plot(title: str, y: str, label: str, log: str = "xy") -> Plot:
    return Plot(
        title,
        *("vnodes", y),
        by=("placement",),
        panels="cluster",
        table="curves",
        log=log,
        x_label="vnodes of each node",
        y_label=label,
    )


PLOTS: Final = (
    _plot("How full is the fullest node?", "fullest", "fullest node / mean node", "x"),
    _plot("How often do three dead nodes lose keys?", "loss_chance", "chance of a loss"),
    _plot("How much is lost then?", "loss_size", "part of all keys"),
    _plot("How long does a repair take?", "repair_minutes", "time of a repair (min)", "x"),
    _plot("How many nodes take part in a repair?", "repair_nodes", "nodes that send or receive", "x"),
    _plot("How much data does a join move?", "join_moved", "moved data / fair share", "x"),
)


class Size(NamedTuple):
    """The size of a cluster. Its nodes are spread evenly over its sites."""

    nodes: int
    partitions: int
    sites: int


class Candidate(NamedTuple):
    """A placement to study, with its label in tables and the group that has its function."""

    label: str
    placement: Placement
    group: PartGroup


class LayoutStatistics(NamedTuple):
    """The statistics of one layout. The module's docstring defines them."""

    fullest: float
    loss_chance: float
    loss_size: float
    repair_nodes: int
    repair_minutes: float
    refill_minutes: float
    join_moved: float
    join_sources: int
    two_dead_chance: float
    losses_a_year: float


def run(options: Options) -> Table:
    given = _checked_values(options.vary)
    sizes, placements = _sizes(given), _placements(given)
    axis = sorted(given.get("vnodes", VNODES))
    points = [
        (size, candidate, options.trials_each(LAYOUTS_OF_TOKENS if candidate.label == "tokens" else LAYOUTS))
        for size, candidate in product(sizes, placements)
    ]
    rows: list[Sequence[Cell | Estimate]] = []
    curves: list[Sequence[Cell | Estimate]] = []
    for (size, (label, placement, _), _), runs in zip(points, options.repeat(_layouts, points), strict=True):
        columns = [list(zip(*layouts, strict=True)) for layouts in runs]
        means = [mean_of(samples) for samples in zip(*columns, strict=True)]
        rows.append([*size, label, placement.vnodes or None, *means])
        counts = [placement.vnodes] if placement.vnodes else [axis[0], axis[-1]]
        curves += [[_title(size, sizes), label, count, *means] for count in counts]
    parts = {"curves": Table(("cluster", "placement", "vnodes", *LayoutStatistics._fields), curves)}
    return Table((*Size._fields, "placement", "vnodes", *LayoutStatistics._fields), rows, parts=parts)


def statistics_of(
    layout: Layout, dead: NodeId, new: LayoutNode, group: PartGroup = INSTALLED_PLACEMENTS
) -> LayoutStatistics:
    """Compute a layout's statistics, for the death of the node ``dead`` and the join of ``new``."""
    held = layout.held()[0]
    mean = float(held.mean())
    sent, received = copies_of(layout, LayoutChange("leave", dead), dead, group)
    work = sent + received
    join_sent, join_received = copies_of(layout, LayoutChange("join", new.node, zone=new.zone), group=group)
    sets, nodes = replica_sets(layout).tolist(), len(held)
    repair_minutes = max(work.values(), default=0) / mean * NODE_MINUTES
    exposed = DEATHS_A_YEAR * (NOTICE_MINUTES + repair_minutes) / (365 * 24 * 60)
    return LayoutStatistics(
        fullest=int(held.max()) / mean,
        loss_chance=chance_of_loss(layout),
        loss_size=size_of_loss(layout),
        repair_nodes=len(work),
        repair_minutes=repair_minutes,
        refill_minutes=int(held[layout.names.index(dead)]) / mean * NODE_MINUTES,
        join_moved=join_received.total() / (int(held.sum()) / (len(held) + 1)),
        join_sources=len(join_sent),
        two_dead_chance=len({pair for replica_set in sets for pair in combinations(replica_set, 2)})
        / comb(nodes, 2),
        # Any of a set's nodes may die first, and the others must die before its repair ends.
        losses_a_year=len(sets) * N * DEATHS_A_YEAR * exposed ** (N - 1),
    )


def copies_of(
    layout: Layout, change: LayoutChange, dead: str = "", group: PartGroup = INSTALLED_PLACEMENTS
) -> tuple[Counter[NodeId], Counter[NodeId]]:
    """Count the partitions that each node sends and receives after a change.

    As in real rebalancing, a new replica fetches each partition from the old replica that it has used least.
    """
    after = plan_of(layout, (change,), group).after
    asked: dict[NodeId, Counter[NodeId]] = {}
    for old, new in zip(layout.assignment.tolist(), after.assignment.tolist(), strict=True):
        sources = [layout.names[number] for number in old if layout.names[number] != dead]
        for receiver in (after.names[number] for number in new):
            if receiver not in sources:
                counts = asked.setdefault(receiver, Counter())
                counts[min(sources, key=counts.__getitem__)] += 1
    received = Counter({node: counts.total() for node, counts in asked.items()})
    return sum(asked.values(), Counter()), received


def _layouts(seed: str, point: tuple[Size, Candidate, int]) -> list[LayoutStatistics]:
    size, (_, placement, group), count = point
    found = []
    for trial in range(count):
        random = random_of(seed, trial)
        prefix = random.bytes(4).hex()
        *nodes, new = (
            LayoutNode(NodeId(f"{prefix}-{number:03}"), zone=f"site{number % size.sites}")
            for number in range(size.nodes + 1)
        )
        joins = [LayoutChange("join", node.node, node.capacity, node.host, node.zone) for node in nodes]
        layout = next_layout(replace(Layout.empty(size.partitions, N), placement=placement), joins, group)
        found.append(statistics_of(layout, nodes[random.integers(size.nodes)].node, new, group))
    return found


def _checked_values(vary: Sequence[str] | Mapping[str, Sequence[Any]]) -> dict[str, list[Any]]:
    """Parse the arguments of ``--vary``. Raises InvalidRequest."""
    given = values_of(vary)
    for name, values in given.items():
        if name == "placement":
            continue
        if name not in _RANGES:
            raise InvalidRequest(
                f"--vary: unknown vnodes setting {name}; available: {', '.join(_RANGES)}, placement"
            )
        low, high = _RANGES[name]
        for value in values:
            if type(value) is not int or not low <= value <= high:
                raise InvalidRequest(
                    f"--vary: {name} must be a whole number from {low} to {high}, not {value}"
                )
            if name == "partitions" and value.bit_count() != 1:
                raise InvalidRequest(f"--vary: partitions must be a power of two, not {value}")
    return {
        name: [value for i, value in enumerate(values) if value not in values[:i]]
        for name, values in given.items()
    }


def _placements(given: Mapping[str, Sequence[Any]]) -> list[Candidate]:
    """The placements to study. A plug-in gets vnodes only if they are given. Raises InvalidRequest."""
    found = []
    for value in given.get("placement") or dict.fromkeys(shipped.name for shipped in PLACEMENTS):
        names, parts = name_parts({"placement": value})
        name, group = str(names["placement"]), parts.placements
        if "vnodes" in given and name != BALANCED.name:
            chosen = [Placement.chosen(name, count, group) for count in sorted(given["vnodes"])]
        else:
            chosen = [shipped for shipped in PLACEMENTS if shipped.name == name]
        label = label_of(value) if callable(value) else name
        found += [
            Candidate(label, placement, group)
            for placement in chosen or [Placement.chosen(name, None, group)]
        ]
    if "vnodes" in given and [candidate.placement for candidate in found] == [BALANCED]:
        raise InvalidRequest("--vary: vnodes has no effect with the placement balanced")
    return found


def _sizes(given: Mapping[str, Sequence[Any]]) -> list[Size]:
    """The cluster sizes to study. Raises InvalidRequest."""
    sizes = [
        Size(*combination)
        for combination in product(*(given.get(name, usual) for name, usual in _DEFAULTS.items()))
    ]
    for size in sizes:
        if size.sites > size.nodes:
            raise InvalidRequest(f"--vary: {size.sites} sites need at least as many nodes, not {size.nodes}")
    return sizes


def _title(size: Size, sizes: Sequence[Size]) -> str:
    """The title of a cluster's panel. It names partitions and sites only if the study varies them."""
    fields = zip(size, Size._fields, zip(*sizes, strict=True), strict=True)
    return ", ".join(
        f"{value:,} {name}" for value, name, every in fields if name == "nodes" or len(set(every)) > 1
    )
