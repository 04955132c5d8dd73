"""Generates layout changes from a seed, and performs them as an operator while clients work."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from sadik.api.full_node import FullNode
from sadik.errors import SadikError
from sadik.features.operations.administration import Administration
from sadik.ids import NodeId
from sadik.members.layout import COPYING
from sadik.members.placements import Placement
from sadik.node.buckets.registry import BucketProperties
from sadik.sim.exact.steps import STRONG_BUCKET
from sadik.sim.history import History, LayoutChange, Outcome, Removed
from sadik.sim.nodes.cluster import NotInTime, SimCluster
from sadik.sim.nodes.node import SimNode
from sadik.sim.profiles.fault_injection import DOWN
from sadik.sim.profiles.run_plan import Disturbance, Plan, Rearrangement, Rearranging
from sadik.sim.records.sometimes import RareStateCounts
from sadik.sim.runtime.disk_faults import CrashPoint
from sadik.sim.shape import Shape

_ATTEMPTS: Final = 10
"""The attempts for one change. An operator asks the next node if one does not answer."""
_PAUSE_S: Final = 0.3
_REPLY_TIMEOUT_S: Final = 3.0
_REMOVAL_TIMEOUT_S: Final = 60.0
_CAPACITIES: Final = (0, 0, 30, 300)


def draw_rearrangements(
    rng: random.Random, most: int, shape: Shape, busy_s: float, disturbances: Sequence[Disturbance]
) -> tuple[Rearrangement, ...]:
    """Draw up to ``most`` layout changes. Each fits the layout that the earlier ones would make.

    Enough nodes for all replicas remain, even if some changes are refused.
    """
    inside = list(range(shape.nodes))
    outside = list(range(shape.nodes, len(shape.names)))
    may_leave = shape.nodes - shape.replicas
    changes: list[Rearrangement] = []
    times = sorted(rng.uniform(0.1, 0.8) * busy_s for _ in range(rng.randint(1, most)))
    for index, at_s in enumerate(times):
        if changes and not changes[-1].commits:
            at_s = changes[-1].at_s + rng.uniform(0.02, 0.1)
        actions: list[Rearranging] = ["weight"]
        actions += ["join", "join", "replace", "replace"] if outside else []
        actions += ["leave", "leave"] if may_leave else []
        if changes and changes[-1].action != "revert" and changes[-1].commits:
            actions += ["revert"]
        if outside and changes and not changes[-1].commits:
            # Replace two nodes in one commit, so that most replicas of some partitions are new.
            actions = ["replace"]
        action = rng.choice(actions)
        node, other = rng.choice(inside), -1
        down = [
            fault.nodes[0]
            for fault in disturbances
            if fault.kind in DOWN
            and fault.at_s < at_s < fault.at_s + fault.lasts_s
            and fault.nodes[0] in inside
        ]
        if action in ("leave", "replace") and down and rng.random() < 0.7:
            # Operators mostly replace nodes that are down.
            node = rng.choice(down)
        if action == "join":
            node = outside.pop(rng.randrange(len(outside)))
            inside.append(node)
        elif action == "leave":
            may_leave -= 1
            inside.remove(node)
            outside.append(node)
        elif action == "replace":
            other = outside.pop(rng.randrange(len(outside)))
            inside[inside.index(node)] = other
            outside.append(node)
        elif action == "revert":
            at_s, node = min(at_s, changes[-1].at_s + rng.uniform(0.05, 1.0)), -1
        capacity = rng.choice(_CAPACITIES) if action in ("join", "weight") else 0
        if action == "weight":
            capacity = capacity or 100
        asked = rng.randrange(len(shape.names))
        commits = action == "revert" or index == len(times) - 1 or rng.random() < 0.5
        changes.append(Rearrangement(at_s, action, node, other, capacity, asked, commits))
    return tuple(changes)


def with_placement_changes(
    plan: Plan, rng: random.Random, placements: Sequence[Placement], busy_s: float
) -> Plan:
    """Add one or two changes of the placement to a plan, drawn from ``placements``."""
    changes, last = list(plan.rearrangements), plan.shape.chosen_placement
    for at_s in sorted(rng.uniform(0.1, 0.8) * busy_s for _ in range(rng.randint(1, 2))):
        last = rng.choice([placement for placement in placements if placement != last])
        asked = rng.randrange(len(plan.shape.names))
        changes.append(Rearrangement(at_s, "placement", asked=asked, placement=last.name, vnodes=last.vnodes))
    return replace(plan, rearrangements=tuple(sorted(changes, key=lambda change: change.at_s)))


async def change_layout(
    administration: Administration, change: Mapping[str, Any], *, commits: bool = True
) -> dict[str, Any]:
    """Stage and commit a change, or revert the current one. Returns the layout's document.

    Args:
        commits: False only stages the change.
    Raises:
        SadikError: As a command of ``Administration``.
    """
    if change["action"] == "revert":
        await administration.revert()
        return administration.layout()
    plan = await administration.stage(change)
    if not commits:
        return administration.layout()
    return await administration.commit(plan["version"], force=False)


class Operators:
    """Carries out the layout changes of a plan, and records their outcomes."""

    def __init__(
        self, cluster: SimCluster, history: History, sometimes: RareStateCounts, now_ms: Callable[[], float]
    ) -> None:
        self._cluster = cluster
        self._history = history
        self._sometimes = sometimes
        self._now_ms = now_ms
        self._names = list(cluster.nodes)

    async def run(self, changes: Sequence[Rearrangement]) -> None:
        """Request each change at its time, and return when all are answered or given up."""
        began_s = self._cluster.loop.now_s
        await asyncio.gather(*(self._carry_out(change, began_s + change.at_s) for change in changes))

    async def give_up(self, name: str) -> None:
        """Remove a lost node from the layout and the members. A spare replaces it, if there is one.

        Raises:
            NotInTime: The node is still a member at the deadline.
        """
        deadline_s = self._cluster.loop.now_s + _REMOVAL_TIMEOUT_S
        while self._cluster.loop.now_s < deadline_s:
            node = self._cluster.up()[0].node
            state, layout = node.members.state, node.members.state.layout
            number = self._names.index(name)
            if name not in layout.all_nodes:
                if not node.peers.is_up(NodeId(name)):
                    node.administration.remove(name)
                    self._history.add(Removed(name, self._now_ms()))
                    return
            elif layout.is_settled and not state.staged:
                out = [machine.name for machine in self._cluster.up() if machine.name not in layout.names]
                other = self._names.index(out[0]) if out else -1
                removal = Rearrangement(0, "replace" if out else "leave", number, other)
                await self._carry_out(removal, self._cluster.loop.now_s)
            elif state.staged or (layout.step == COPYING and name in layout.names):
                # Revert first: staged changes may conflict, and rebalancing to the lost node would never end.
                await self._carry_out(Rearrangement(0, "revert"), self._cluster.loop.now_s)
            await asyncio.sleep(_PAUSE_S)
        raise NotInTime(f"timed out after {_REMOVAL_TIMEOUT_S} s waiting until {name} has left the layout")

    async def _carry_out(self, planned: Rearrangement, at_s: float) -> None:
        await asyncio.sleep(at_s - self._cluster.loop.now_s)
        nodes = tuple(self._names[number] for number in (planned.node, planned.other) if number >= 0)
        change = LayoutChange(planned.action, nodes, self._now_ms())
        self._history.add(change)
        turn = planned.asked
        for _ in range(_ATTEMPTS):
            if (asked := self._next_serving_node(turn)) is not None:
                change.by = asked.name
                change.outcome, change.reason, change.version = await self._ask(asked, planned)
                change.end_ms = self._now_ms()
                details = (change.by, planned.action, *nodes, change.outcome, change.reason)
                self._cluster.trace.note("operator", *details)
                if change.outcome == "done":
                    break
                turn += change.outcome == "unknown"
            await asyncio.sleep(_PAUSE_S)
        done = "layout reverted" if planned.action == "revert" else "layout changed"
        self._sometimes.see(done, int(change.outcome == "done" and planned.commits))
        self._sometimes.see("layout change refused", int(change.outcome == "refused"))

    def _next_serving_node(self, number: int) -> SimNode | None:
        names = self._names[number % len(self._names) :] + self._names[: number % len(self._names)]
        nodes = (self._cluster.nodes[name] for name in names)
        return next((node for node in nodes if node.up and not node.process.paused), None)

    async def _ask(self, node: SimNode, planned: Rearrangement) -> tuple[Outcome, str, int]:
        """Ask one node for a change. Returns the outcome, its reason, and the layout's version."""
        work = self._apply_change(node.node, planned)
        task = self._cluster.loop.spawn(node.process, work, "operator")
        await asyncio.wait([task], timeout=_REPLY_TIMEOUT_S)
        if task.done() and not isinstance(task.exception(), CrashPoint):
            return task.result()
        return "unknown", "no answer in time", 0

    async def _apply_change(self, node: FullNode, planned: Rearrangement) -> tuple[Outcome, str, int]:
        change: dict[str, Any] = {"action": planned.action, "node": self._names[planned.node]}
        if planned.action == "placement":
            change = {
                "action": planned.action,
                "placement": planned.placement,
                "vnodes": planned.vnodes or None,
            }
        if planned.other >= 0:
            change["with"] = self._names[planned.other]
        if planned.capacity:
            change["capacity"] = planned.capacity
        try:
            if planned.action == "resize":
                await node.bucket_changes.set_properties(
                    STRONG_BUCKET, BucketProperties(n=planned.copies, consistent=True)
                )
                return "done", "", 0
            document = await change_layout(node.administration, change, commits=planned.commits)
        except SadikError as error:
            return "unknown" if getattr(error, "maybe_applied", False) else "refused", str(error), 0
        return "done", "", document["version"]
