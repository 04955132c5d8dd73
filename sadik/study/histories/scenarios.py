"""Turns the counter-example of a run file into a scenario that ``sadik sim scenario`` plays.

The scenario runs the counter-example's requests sequentially, on a new cluster with the quorums of the run.
It does not repeat the run's faults. Instead, a search finds the simplest fault that makes the reads return
the same values: an abstract model of a two-sided network partition proposes fault plans, and simulated nodes
with the real code execute them. A plan is accepted only if its execution violates the same consistency model.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import combinations_with_replacement, islice, product
from math import ceil, inf
from string import ascii_uppercase
from typing import Final, NamedTuple

from sadik.client.answers import MAYBE_APPLIED
from sadik.sim.history import History
from sadik.sim.scenarios.scenario import NODES_MAX, ScenarioError, parse
from sadik.sim.scenarios.stage import play
from sadik.study.histories.accesses import Access, Accesses
from sadik.study.histories.verdicts import Verdict, format_timeline, judge

STEPS_MAX: Final = 8
PLAYS_MAX: Final = 16
_WAIT_MS_MAX: Final = 60_000
_DETECTION_MS: Final = 1000
"""The time after which a scenario's nodes consider unreachable peers down."""


class _ScenarioStep(NamedTuple):
    """One request of the scenario, with short names such as ``k1`` and ``v1`` for its key and values."""

    access: Access
    verb: str

    @property
    def command(self) -> str:
        words = [self.verb, self.access.key.decode(), *['""'] * (self.verb == "SADIK.PUT")]
        return " ".join([*words, (self.access.value or b"").decode()]).strip()


class _FaultPlan(NamedTuple):
    """A candidate fault for the scenario: a network partition during some steps, or a power cut.

    Attributes:
        first: The first step that runs during the partition.
        sides: The side, 0 or 1, of each step during the partition, which heals after these steps.
        lost: The step before which all nodes lose power; -1 for none.
    """

    first: int = 0
    sides: tuple[int, ...] = ()
    lost: int = -1


_Line = str | tuple[str, _ScenarioStep]
"""A line of the scenario: a command, or a node and the request to it."""


def scenario_of(run: History, verdict: Verdict, *, versions: int = 1, age_ms: float = 100) -> str | None:
    """Search for a scenario that reproduces a verdict. Returns its text with output, or None.

    Args:
        versions, age_ms: As they were given to ``judge``.
    """
    steps = _steps(run, verdict.example)
    numbers = {access.number for access in verdict.example}
    asked = [operation for operation in run.operations if operation.number in numbers]
    setup = run.setup
    r = min((operation.r or setup.r for operation in asked if not operation.writes), default=setup.r)
    w = min((operation.w or setup.w for operation in asked if operation.writes), default=setup.w)
    nodes = ascii_uppercase[: min(len(setup.nodes), NODES_MAX)]
    wait_ms = ceil(age_ms) + 1 if " ms " in verdict.model else 0
    if not steps or not 0 < min(r, w) <= max(r, w) <= setup.n or wait_ms > _WAIT_MS_MAX:
        return None
    head = [
        f'# A counter-example against "{verdict.model}". The run had these requests, with times in ms:',
        "#",
        *(f"# {line}" for line in format_timeline(verdict.example)),
        "#",
        "# Here they follow each other, with the simplest fault that gives the reads the same answers.",
        "",
        f"cluster {' '.join(nodes)} for {steps[0].access.key.decode()} n={setup.n} r={r} w={w}",
    ]
    candidates = _candidates(steps, nodes, r, w, may_lose=setup.durability != "always")
    for lines in islice(candidates, PLAYS_MAX):
        if wait_ms:
            lines.insert(len(lines) - 1, f"wait {wait_ms}ms")
        texts = [
            line if isinstance(line, str) else f"{line[1].access.client}@{line[0]}> {line[1].command}"
            for line in lines
        ]
        scenario = parse("\n".join([*head, *texts]))
        try:
            outputs = play(scenario)
        except ScenarioError:
            continue
        played = _played_accesses(lines, outputs[1:])
        if played is not None:
            verdicts = judge(Accesses(played), versions=versions, age_ms=age_ms)
            if any(replayed.broken for replayed in verdicts if replayed.model == verdict.model):
                return scenario.render(outputs)
    return None


def _steps(run: History, example: Sequence[Access]) -> list[_ScenarioStep]:
    """The requests in an order that keeps real time, and has each write before the reads that show it."""
    if len(example) > STEPS_MAX:
        return []
    ordered = sorted(example, key=lambda access: access.end if access.kind == "read" else access.start)
    keys = {
        key: b"k%d" % number for number, key in enumerate(dict.fromkeys(access.key for access in ordered), 1)
    }
    written = dict.fromkeys((access.key, access.value) for access in ordered if access.value is not None)
    values = {pair: b"v%d" % number for number, pair in enumerate(written, 1)}
    if any((access.key, value) not in values for access in ordered for value in access.seen):
        return []
    operations = {operation.number: operation for operation in run.operations}
    steps = []
    for original in ordered:
        operation = operations[original.number]
        if original.kind == "read":
            verb = "GET" if operation.newest_only else "SADIK.GET"
        elif original.value is None:
            verb = "DEL"
        else:
            # The read that gave a context is seldom part of the example. A SET replaces what that read saw.
            is_sibling = any(original.value in other.seen for other in ordered if len(other.seen) > 1)
            verb = "SADIK.PUT" if operation.kind == "write" and is_sibling else "SET"
        seen = tuple(values[original.key, value] for value in original.seen)
        written_as = None if original.value is None else values[original.key, original.value]
        access = replace(original, key=keys[original.key], value=written_as, seen=seen)
        steps.append(_ScenarioStep(access, verb))
    return steps


def _plans(count: int, *, may_lose: bool) -> Iterator[_FaultPlan]:
    """Yield the plans, simplest first: no fault, network partitions by length, then power cuts."""
    yield _FaultPlan()
    spans = combinations_with_replacement(range(count + 1), 2)
    for first, stop in sorted(spans, key=lambda span: (span[1] - span[0], -span[1])):
        for sides in product((0, 1), repeat=max(0, stop - first - 1)):
            if 1 in sides:
                yield _FaultPlan(first, (0, *sides))
    yield from (_FaultPlan(lost=index) for index in range(1, count) if may_lose)


def _explains_reads(steps: Sequence[_ScenarioStep], plan: _FaultPlan) -> bool:
    """Whether a plan explains the reads, in a model where each side knows only its own writes."""
    # For each side, the step numbers of the writes that it knows, and of those that are replaced.
    known: list[set[int]] = [set(), set()]
    replaced: list[set[int]] = [set(), set()]
    for index, (access, verb) in enumerate(steps):
        if index == plan.lost:
            known, replaced = [set(), set()], [set(), set()]
        at = index - plan.first
        sides = [plan.sides[at]] if 0 <= at < len(plan.sides) else [0, 1]
        gone = set().union(*(replaced[side] for side in sides))
        held = sorted(i for side in sides for i in known[side] - gone if steps[i].access.key == access.key)
        if access.kind == "read":
            shown = [value for i in held if (value := steps[i].access.value) is not None]
            if set(shown[-1:] if verb == "GET" else shown) != set(access.seen):
                return False
            continue
        for side in sides:
            known[side].add(index)
            replaced[side].update(() if verb == "SADIK.PUT" else held)
    return True


def _candidates(
    steps: Sequence[_ScenarioStep], nodes: str, r: int, w: int, *, may_lose: bool
) -> Iterator[list[_Line]]:
    """The lines of each plan that fits. Plans in which each side has its quorums come first."""
    plans = [plan for plan in _plans(len(steps), may_lose=may_lose) if _explains_reads(steps, plan)]
    later = []
    for plan in plans:
        if not plan.sides:
            yield _scenario_lines(steps, plan, (nodes, nodes))
            continue
        inside = list(zip(steps[plan.first :], plan.sides, strict=False))
        needs = [
            max(r if step.access.kind == "read" else w for step, at in inside if at == side)
            for side in (0, 1)
        ]
        if sum(needs) <= len(nodes):
            yield _scenario_lines(
                steps, plan, _split_nodes(nodes, needs), _DETECTION_MS if max(needs) > 1 else 0
            )
        else:
            # A node that has not detected the partition yet accepts a write, whose outcome is unknown.
            later += [
                _scenario_lines(steps, plan, pair) for pair in ((nodes[0], nodes[1:]), (nodes[1:], nodes[0]))
            ]
    yield from later if len(nodes) > 1 else ()


def _split_nodes(nodes: str, needs: Sequence[int]) -> tuple[str, str]:
    """Deal the nodes to two sides in turn, so that each has its quorum and a primary of the first key."""
    sides = ["", ""]
    for node in nodes:
        lacking = [side for side in (0, 1) if len(sides[side]) < needs[side]] or [0]
        sides[min(lacking, key=lambda side: len(sides[side]))] += node
    return sides[0], sides[1]


def _scenario_lines(
    steps: Sequence[_ScenarioStep], plan: _FaultPlan, sides: tuple[str, str], wait_ms: int = 0
) -> list[_Line]:
    lines: list[_Line] = []
    all_nodes = " ".join(sorted({*sides[0], *sides[1]}))
    for index, step in enumerate(steps):
        at = index - plan.first
        if plan.sides and at == 0:
            lines += [
                f"split {' '.join(sides[0])} | {' '.join(sides[1])}",
                *[f"wait {wait_ms}ms"] * (wait_ms > 0),
            ]
        elif plan.sides and at == len(plan.sides):
            lines += ["heal", "settle"]
        elif index == plan.lost:
            lines += [f"power-cut {all_nodes}", f"start {all_nodes}", "settle"]
        lines.append((sides[plan.sides[at]][0] if 0 <= at < len(plan.sides) else all_nodes[0], step))
    return lines


def _played_accesses(lines: Sequence[_Line], outputs: Sequence[Sequence[str]]) -> list[Access] | None:
    """Parse a played scenario's accesses; None if a write was refused, or a read differs from the run."""
    accesses, now_ms = [], 0
    for line, output in zip(lines, outputs, strict=True):
        if isinstance(line, str):
            now_ms += int(line[5:-2]) if line.startswith("wait ") else 0
            continue
        access = line[1].access
        reply = next(
            found[1]
            for output_line in output
            if (found := re.search(rf"  {access.client}: (.*)", output_line))
        )
        has_failed = bool(re.search(r"^error: |cannot be reached|\((unknown|not sent)\)$", reply))
        if access.kind == "read":
            if has_failed or set(re.findall(rb"\bv\d+\b", reply.encode())) != set(access.seen):
                return None
        elif has_failed and MAYBE_APPLIED not in reply:
            return None
        accesses.append(replace(access, start=now_ms, end=inf if has_failed else now_ms + 1))
        now_ms += 1
    return accesses
