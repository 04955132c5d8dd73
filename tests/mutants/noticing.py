"""Runs tests and seeds against mutations, each in a fork of one process that has imported everything.

A fork starts at once, and contains a mutation that hangs or exhausts memory. Few tests fail, so each test or
seed runs with all surviving mutations at once. A test that fails runs again on the unchanged code, with
probes that report the mutations that it reaches. Bisection then finds those that make it fail alone.
"""

from __future__ import annotations

import ast
import gc
import os
import resource
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing import Pipe
from pathlib import Path
from types import CodeType
from typing import Any

import pytest
from hypothesis import Phase, settings

from sadik.sim.nodes.cluster import formed_disks
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from tests.mutants.mutation import Mutation, are_apart, planted_together
from tests.mutants.planting import Loaded, listen, probed

MEMORY_MAX = 4 << 30
SLOWER_MAX = 5
"""A test that is slower by this factor, plus a second, has noticed the mutation."""
CASES_S_MAX = 1.5
"""The remaining cases of a parametrized test are skipped once it has used this much CPU time."""
WAIT_S = 300
"""A fork that sends nothing for this long is deadlocked: it uses too little CPU time to hit its limit."""


@dataclass(frozen=True, slots=True)
class Look:
    """A test or a seed, with its time on the unchanged code and the mutations that it reaches."""

    name: str
    run: Callable[[], bool]
    cpu_s: float
    reached: frozenset[int]
    passed: bool


def function_of(item: pytest.Item) -> str:
    """The name that all cases of a parametrized test share."""
    return item.nodeid.partition("[")[0]


def end_after(cpu_s: float) -> None:
    """Arm a timer that kills this process after ``cpu_s`` more seconds of CPU time."""
    signal.setitimer(signal.ITIMER_PROF, cpu_s)


def forked[T](work: Callable[[], Iterator[T]]) -> list[T]:
    """Run a generator in a fork, and return the items that it yields before it ends or dies."""
    receiver, sender = Pipe(duplex=False)
    # A garbage collection in the fork would copy every page of this process.
    gc.freeze()
    child = os.fork()
    if not child:
        os.setpgid(0, 0)
        devnull = os.open(os.devnull, os.O_RDWR)
        for stream in (0, 1, 2):
            os.dup2(devnull, stream)
        # Simulated disks map much memory that they never touch, and this limit does not count it.
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_MAX, MEMORY_MAX))
        try:
            for result in work():
                sender.send(result)
        finally:
            os._exit(0)
    sender.close()
    results: list[T] = []
    try:
        with suppress(EOFError):
            while receiver.poll(WAIT_S):
                results.append(receiver.recv())
        return results
    finally:
        receiver.close()
        # Kill the child together with all processes that its tests have started.
        with suppress(ProcessLookupError):
            os.killpg(child, signal.SIGKILL)
        with suppress(ProcessLookupError):
            os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


class Looker:
    """Runs tests and seeds, as a plugin of one run of pytest."""

    def __init__(
        self, mutations: Sequence[Mutation], sources: Mapping[Path, str], trees: Mapping[Path, ast.Module]
    ) -> None:
        self._mutations = mutations
        self._sources = sources
        self._loaded = {path: Loaded(path) for path in sorted({mutation.path for mutation in mutations})}
        self._probed: dict[Path, CodeType] = {}
        for path, loaded in self._loaded.items():
            own = {number: mutation for number, mutation in enumerate(mutations) if mutation.path == path}
            self._probed[path] = loaded.compiled(probed(trees[path], own))
        self._compiled: dict[tuple[Mutation, ...], CodeType] = {}
        self._failed = False

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._failed |= report.failed

    def first_failure(
        self, numbers: Sequence[int], items: Sequence[pytest.Item], cpu_s_max: float
    ) -> int | None:
        """The index of the first test that fails or times out with these mutations planted."""
        codes = self._mutated(numbers)

        def passing() -> Iterator[str]:
            self._plant(codes)
            spent_s = defaultdict[str, float](float)
            for item in items:
                if spent_s[function_of(item)] <= CASES_S_MAX:
                    began_s = time.process_time()
                    end_after(cpu_s_max)
                    if not self._passes(item):
                        return
                    spent_s[function_of(item)] += time.process_time() - began_s
                yield item.nodeid

        passed = len(forked(passing))
        return passed if passed < len(items) else None

    def test(self, item: pytest.Item, cpu_s_max: float) -> Look:
        """Run a test without a mutation."""
        return self._measured(item.nodeid, lambda: self._passes(item), cpu_s_max)

    def seeds(self, numbers: Sequence[int]) -> list[Look]:
        names = sorted(PROFILES)
        runs = []
        for number in numbers:
            name, seed = names[number % len(names)], number // len(names)
            plan = draw_plan(seed, name)
            # The initial disks of a run are prepared by the shipped code.
            formed_disks(plan.shape)
            runs.append((f"{name} {seed}", lambda plan=plan: not run_plan(plan).violations))
        return [self._measured(name, run, WAIT_S) for name, run in runs]

    def _measured(self, name: str, run: Callable[[], bool], cpu_s_max: float) -> Look:
        def measure() -> Iterator[tuple[float, frozenset[int], bool]]:
            reached: set[int] = set()
            listen(reached.add)
            self._plant(self._probed)
            end_after(cpu_s_max)
            passed = run()
            yield time.process_time(), frozenset(reached), passed

        (result,) = forked(measure) or [(cpu_s_max, frozenset(), False)]
        return Look(name, run, *result)

    def noticed_among(self, numbers: Sequence[int], look: Look) -> list[int]:
        """The mutations with which a test or a seed fails. Each of them has made it fail alone."""
        if not numbers:
            return []
        if are_apart([self._mutations[number] for number in numbers]):
            if not self._fails(numbers, look):
                return []
            if len(numbers) == 1:
                return list(numbers)
        half = len(numbers) // 2
        return self.noticed_among(numbers[:half], look) + self.noticed_among(numbers[half:], look)

    def _fails(self, numbers: Sequence[int], look: Look) -> bool:
        codes = self._mutated(numbers)

        def run() -> Iterator[bool]:
            self._plant(codes)
            end_after(1 + SLOWER_MAX * look.cpu_s)
            yield look.run()

        return forked(run) != [True]

    def _mutated(self, numbers: Sequence[int]) -> dict[Path, CodeType]:
        """Compile the mutated files. This happens before the fork, so that later forks reuse the code."""
        mutations = [self._mutations[number] for number in numbers]
        codes = {}
        for path in {mutation.path for mutation in mutations}:
            own = tuple(mutation for mutation in mutations if mutation.path == path)
            if own not in self._compiled:
                self._compiled[own] = self._loaded[path].compiled(planted_together(own, self._sources[path]))
            codes[path] = self._compiled[own]
        return codes

    def _plant(self, codes: Mapping[Path, CodeType]) -> None:
        for path, code in codes.items():
            self._loaded[path].become(code)

    def _passes(self, item: pytest.Item) -> bool:
        function: Any = getattr(item, "function", None)
        own = getattr(function, "_hypothesis_internal_use_settings", None)
        if own is not None:
            # Draw the same examples each time, and skip shrinking.
            function._hypothesis_internal_use_settings = settings(
                own, derandomize=True, database=None, phases=(Phase.explicit, Phase.generate)
            )
        self._failed = False
        item.config.hook.pytest_runtest_protocol(item=item, nextitem=None)
        return not self._failed
