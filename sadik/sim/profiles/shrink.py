"""Shrinks a failing plan to fewer faults, nodes and steps that still break the same invariant.

This is delta debugging (Zeller): remove halves, then quarters, and so on down to single parts. A smaller plan
is a different run, with different delays, so the result is not always minimal, but it is short enough to
read.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import replace

from sadik.sim.profiles.run import Result
from sadik.sim.profiles.run_plan import Plan

_NODES_MIN = 3


class Shrinker[PlanT, ResultT](ABC):
    """Shrinks one plan. Each kind of plan has a subclass that names its parts.

    Args:
        runs_max: The most runs that may be spent.

    Attributes:
        plan: The smallest plan so far that fails.
        result: The result of this plan.
        runs: Number of runs spent so far.
    """

    def __init__(
        self,
        plan: PlanT,
        *,
        runs_max: int = 300,
        run: Callable[[PlanT], ResultT],
        on_run: Callable[[PlanT], None] = lambda plan: None,
    ) -> None:
        self.plan = plan
        self.runs = 0
        self._runs_max = runs_max
        self._run = run
        self._on_run = on_run
        self.result = run(plan)
        self._targets = set(self._broken(self.result))

    @abstractmethod
    def _broken(self, result: ResultT) -> list[str]:
        """The invariants that a run has broken."""

    @abstractmethod
    def _reduce(self) -> None:
        """Try once to remove each part of the plan."""

    def shrink(self) -> PlanT:
        """Return the smallest plan found that fails as the original did. A clean plan stays unchanged."""
        before = None
        while self._targets and before != self.plan and self.runs < self._runs_max:
            before = self.plan
            self._reduce()
        return self.plan

    def _leave_out[T](self, parts: Sequence[T], without: Callable[[tuple[T, ...]], PlanT]) -> None:
        left = tuple(parts)
        size = max(1, len(left) // 2)
        while left:
            start = 0
            while start < len(left):
                fewer = left[:start] + left[start + size :]
                if self._fails(without(fewer)):
                    left = fewer
                else:
                    start += size
            if size == 1:
                break
            size = max(1, size // 2)

    def _fails(self, plan: PlanT) -> bool:
        """Run a changed plan, and keep it as the smallest if it still fails. Returns whether it did."""
        if plan == self.plan or self.runs >= self._runs_max:
            return False
        self.runs += 1
        self._on_run(plan)
        result = self._run(plan)
        if self._targets.isdisjoint(self._broken(result)):
            return False
        self.plan, self.result = plan, result
        return True


class PlanShrinker(Shrinker[Plan, Result]):
    """Shrinks the plan of a profile."""

    def _broken(self, result: Result) -> list[str]:
        return [violation.invariant for violation in result.violations]

    def _reduce(self) -> None:
        self._leave_out(self.plan.disturbances, lambda left: replace(self.plan, disturbances=left))
        self._leave_out(self.plan.rearrangements, lambda left: replace(self.plan, rearrangements=left))
        while self.plan.shape.nodes > _NODES_MIN:
            if not self._fails(_with_nodes(self.plan, self.plan.shape.nodes - 1, self.plan.shape.spares)):
                break
        while self.plan.shape.spares:
            if not self._fails(_with_nodes(self.plan, self.plan.shape.nodes, self.plan.shape.spares - 1)):
                break
        self._fails(replace(self.plan, night_s=0.0))
        self._fails(replace(self.plan, http=0))
        self._fails(replace(self.plan, sessions=0))
        self._fails(replace(self.plan, lost=()))
        self._leave_out(self.plan.steps, lambda left: replace(self.plan, steps=left))
        self._leave_out(self.plan.exact_steps, lambda left: replace(self.plan, exact_steps=left))


def _with_nodes(plan: Plan, nodes: int, spares: int) -> Plan:
    """Fit a plan to fewer nodes. The remaining nodes take over the faults and requests of the others."""
    shape = replace(plan.shape, nodes=nodes, spares=spares)

    def renumbered(number: int) -> int:
        if number < plan.shape.nodes:
            return number % nodes if number >= 0 else number
        return (number - plan.shape.nodes + nodes) % (nodes + spares)

    kept = []
    for fault in plan.disturbances:
        struck = tuple(dict.fromkeys(map(renumbered, fault.nodes)))
        others = tuple(dict.fromkeys(other for other in map(renumbered, fault.others) if other not in struck))
        if others or not fault.others:
            kept.append(replace(fault, nodes=struck, others=others))
    changes = []
    may_leave = nodes - shape.replicas
    for change in plan.rearrangements:
        may_leave -= change.action == "leave"
        if max(change.node, change.other) < plan.shape.nodes + spares and (
            change.action != "leave" or may_leave >= 0
        ):
            node, other, asked = map(renumbered, (change.node, change.other, change.asked))
            changes.append(replace(change, node=node, other=other, asked=asked))
    return replace(
        plan,
        shape=shape,
        disturbances=tuple(kept),
        steps=tuple(replace(step, node=renumbered(step.node)) for step in plan.steps),
        exact_steps=tuple(replace(step, node=renumbered(step.node)) for step in plan.exact_steps),
        lost=tuple(dict.fromkeys(map(renumbered, plan.lost))),
        rearrangements=tuple(changes),
    )
