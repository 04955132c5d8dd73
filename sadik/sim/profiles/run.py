"""Runs one plan or seed, and checks its history."""

from __future__ import annotations

import gc
import logging
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from sadik.members.placements import Placement
from sadik.sim.checkers import Oracle, Violation, examine, staleness
from sadik.sim.history import History
from sadik.sim.nodes.cluster import FORMED_S, formed_disks
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.final_state import count_client_states
from sadik.sim.profiles.run_plan import Plan
from sadik.sim.profiles.world import World
from sadik.sim.records.recording import Recorder
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import SimulationError, VirtualLoop, run

_COLLECT_EVERY = 20
"""The number of runs between two passes of Python's garbage collector, which take tens of ms."""


@dataclass(slots=True)
class Result:
    """The verdict on one run, with its log's hash and its counts.

    Attributes:
        violations: The invariants that were violated; empty for a clean run.
        hash: Hash of the event log, the same whenever the seed runs.
        counts: Rare states reached, by name (``sometimes.py``).
        virtual_s: Seconds of virtual time.
        cpu_s: Seconds of CPU time.
    """

    seed: int
    profile: str
    violations: list[Violation]
    hash: str
    events: int
    operations: int
    counts: Counter[str]
    virtual_s: float
    cpu_s: float
    history: History = field(default_factory=History, repr=False)

    @property
    def clean(self) -> bool:
        return not self.violations


def run_seed(
    seed: int,
    profile: str = "default",
    *,
    nodes: int | None = None,
    operations: int = 100,
    faults: bool = True,
    placement: Placement | None = None,
    engine: str = "log",
    hash: str = "blake3",
) -> Result:
    """Run one seed of a profile."""
    plan = draw_plan(
        seed,
        profile,
        nodes=nodes,
        operations=operations,
        faults=faults,
        placement=placement,
        engine=engine,
        hash=hash,
    )
    return run_plan(plan)


def run_plan(plan: Plan, sink: Callable[[str], None] | None = None, *, record: bool = False) -> Result:
    """Run a plan, and check its history.

    Args:
        sink: Called with each line of a readable trace.
        record: Whether the history also gets messages, and the versions that nodes store.
    """
    began_s = time.process_time()
    disks = formed_disks(plan.shape)
    loop = VirtualLoop(random.Random(f"{plan.seed}/turns"))
    loop.now_s += FORMED_S
    start_s = loop.now_s
    trace = EventLog(loop.time, sink)
    world = World(plan, loop, trace, disks)
    recorder = Recorder(world.cluster, world.history) if record else None
    violations: list[Violation] = []
    failure: BaseException | None = None
    with capture_logs(world.on_log, is_verbose=trace.has_sink), without_gc():
        try:
            run(_run_world(world), lambda: loop)
        except (SimulationError, Exception) as error:  # noqa: BLE001  (whatever it is, it is the run's result)
            failure = error
    world.trace.stop()
    if recorder is not None:
        recorder.finish()
    violations += [Violation(invariant, text) for invariant, text in world.findings.found]
    if failure is not None:
        violations.append(Violation("X", f"{type(failure).__name__}: {failure}"))
    else:
        oracle = Oracle(world.history)
        violations += examine(oracle)
        world.sometimes.see("order undecided", oracle.undecided)
        world.sometimes.see("stale by a sloppy quorum", staleness(oracle).stale)
    count_client_states(world.sometimes, world.history)
    history = world.history
    return Result(
        seed=plan.seed,
        profile=plan.profile,
        violations=violations,
        hash=trace.hexdigest(),
        events=trace.events,
        operations=len(history.operations) + len(history.changes) + len(history.queued) + len(history.exact),
        counts=world.sometimes.counts,
        virtual_s=loop.now_s - start_s,
        cpu_s=time.process_time() - began_s,
        history=history,
    )


async def _run_world(world: World) -> None:
    try:
        await world.live()
    finally:
        # The teardown from here on is not part of the run.
        world.trace.stop()


@contextmanager
def capture_logs(on_log: Callable[[logging.LogRecord], None], *, is_verbose: bool) -> Iterator[None]:
    """Send the warnings of nodes to ``on_log`` within the block. ``is_verbose`` adds their other lines."""
    logger = logging.getLogger("sadik")
    handler = logging.Handler()
    handler.emit = on_log  # type: ignore[method-assign, assignment]
    before = (logger.level, logger.propagate, list(logger.handlers))
    logger.setLevel(logging.INFO if is_verbose else logging.WARNING)
    logger.propagate = False
    logger.handlers = [handler]
    try:
        yield
    finally:
        logger.setLevel(before[0])
        logger.propagate = before[1]
        logger.handlers = before[2]


_runs = 0


@contextmanager
def without_gc() -> Iterator[None]:
    """Turn off Python's garbage collector, which would run finalizers at times that vary between runs."""
    global _runs
    was_on = gc.isenabled()
    gc.disable()
    if not _runs:
        # Objects that exist before the first run are permanent, so later passes can skip them.
        gc.collect()
        gc.freeze()
    try:
        yield
    finally:
        _runs += 1
        if _runs % _COLLECT_EVERY == 0:
            gc.collect()
        if was_on:
            gc.enable()


def replay(plan: Plan) -> tuple[Result, list[str]]:
    """Run a plan. Returns its result, and the lines of its event log."""
    lines: list[str] = []
    return run_plan(plan, lines.append), lines
