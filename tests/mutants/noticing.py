"""Looks for mutations with tests and seeds, each in a fork of one process that has imported everything.

A look begins at once, and a mutation that hangs or eats memory ends with its fork. Each test and each seed
runs once without a mutation, in code that tells which mutations would make a difference there. Only these
tests and seeds look for a mutation then, the fastest first. A seed runs with all of its mutations at once,
because few of them fail.
"""

from __future__ import annotations

import ast
import gc
import os
import resource
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing import Pipe
from pathlib import Path
from typing import Any, TypeVar

import pytest
from hypothesis import Phase, settings

from sadik.sim.cluster import formed_disks
from sadik.sim.profiles import PROFILES, draw_plan
from sadik.sim.run import run_plan
from tests.mutants.mutation import Mutation, are_apart, planted_together
from tests.mutants.planting import Loaded, listen, probed

T = TypeVar("T")

MEMORY_MAX = 4 << 30
SLOWER_MAX = 5
"""A test that takes so many times as long as without the mutation, and some seconds, has noticed it."""
CASES_S_MAX = 1.5
"""The remaining cases of a parametrized test are skipped once it has used this much CPU time."""
WAIT_S = 300
"""A fork that has said nothing for so long waits for ever: it has hardly used the processor."""


@dataclass(frozen=True, slots=True)
class Look:
    """A test or a seed, with its time on the unchanged code and the mutations that it reaches."""

    name: str
    run: Callable[[], bool]
    cpu_s: float
    reached: frozenset[int]
    passed: bool


def end_after(cpu_s: float) -> None:
    """This process ends when it has used so many more seconds of the processor."""
    _, most = resource.getrlimit(resource.RLIMIT_CPU)
    resource.setrlimit(resource.RLIMIT_CPU, (int(time.process_time() + cpu_s) + 1, most))


def forked(work: Callable[[], T]) -> T | None:
    """The result of some work, done in a fork; None if that did not live to tell."""
    here, there = Pipe(duplex=False)
    # A collection in the fork would copy every page of this process.
    gc.freeze()
    child = os.fork()
    if not child:
        os.setpgid(0, 0)
        silence = os.open(os.devnull, os.O_RDWR)
        for stream in (0, 1, 2):
            os.dup2(silence, stream)
        # Simulated disks map much memory that they never touch, and this limit does not count it.
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_MAX, MEMORY_MAX))
        try:
            there.send(work())
        finally:
            os._exit(0)
    there.close()
    try:
        return here.recv() if here.poll(WAIT_S) else None
    except EOFError:
        return None
    finally:
        here.close()
        # With all processes that its tests have started.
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
        self._loaded = {path: Loaded(path) for path in sources}
        self._probed = {
            path: probed(
                tree, {number: mutation for number, mutation in enumerate(mutations) if mutation.path == path}
            )
            for path, tree in trees.items()
        }
        self._failed = False

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._failed |= report.failed

    def tests(self, items: Sequence[pytest.Item]) -> list[Look]:
        """Run tests without a mutation: those of a file in one fork."""
        files: dict[str, list[pytest.Item]] = {}
        for item in items:
            files.setdefault(item.nodeid.partition("::")[0], []).append(item)
        found: list[Look] = []
        for some in files.values():
            runs = [(item.nodeid, lambda item=item: self._passes(item)) for item in some]
            found += self._measured(runs)
        return found

    def seeds(self, numbers: Sequence[int]) -> list[Look]:
        names = sorted(PROFILES)
        runs = []
        for number in numbers:
            name, seed = names[number % len(names)], number // len(names)
            plan = draw_plan(seed, name)
            # The disks that a run begins on are made by the shipped code.
            formed_disks(plan.shape)
            runs.append((f"{name} {seed}", lambda plan=plan: not run_plan(plan).violations))
        return [look for run in runs for look in self._measured([run])]

    def _measured(self, runs: Sequence[tuple[str, Callable[[], bool]]]) -> list[Look]:
        def measure() -> dict[str, tuple[float, frozenset[int], bool]]:
            reached: set[int] = set()
            listen(reached.add)
            for path, tree in self._probed.items():
                self._loaded[path].become(tree)
            found, spent_s = {}, defaultdict[str, float](float)
            for name, run in runs:
                if spent_s[test := name.partition("[")[0]] > CASES_S_MAX:
                    continue
                reached.clear()
                began_s = time.process_time()
                passed = run()
                cpu_s = time.process_time() - began_s
                spent_s[test] += cpu_s
                found[name] = cpu_s, frozenset(reached), passed
            return found

        results = forked(measure)
        if results is None:
            return []
        return [Look(name, run, *results[name]) for name, run in runs if name in results]

    def noticed_among(self, numbers: Sequence[int], look: Look) -> list[int]:
        """The mutations with which a test or a seed fails. Each of them has made it fail alone."""
        if not numbers:
            return []
        if are_apart([self._mutations[number] for number in numbers]):
            if not self.noticed(numbers, [look]):
                return []
            if len(numbers) == 1:
                return list(numbers)
        half = len(numbers) // 2
        return self.noticed_among(numbers[:half], look) + self.noticed_among(numbers[half:], look)

    def noticed(self, numbers: Sequence[int], looks: Sequence[Look]) -> str:
        """The first of some tests or seeds that fails with these mutations planted; nothing if none does."""
        mutations = [self._mutations[number] for number in numbers]

        def look() -> str:
            for path in {mutation.path for mutation in mutations}:
                own = [mutation for mutation in mutations if mutation.path == path]
                self._loaded[path].become(planted_together(own, self._sources[path]))
            for one in looks:
                end_after(2 + SLOWER_MAX * one.cpu_s)
                if not one.run():
                    return one.name
            return ""

        found = forked(look)
        return "which did not end" if found is None else found

    def _passes(self, item: pytest.Item) -> bool:
        function: Any = getattr(item, "function", None)
        own = getattr(function, "_hypothesis_internal_use_settings", None)
        if own is not None:
            # The same examples each time; and nobody needs the smallest one that fails.
            function._hypothesis_internal_use_settings = settings(
                own, derandomize=True, database=None, phases=(Phase.explicit, Phase.generate)
            )
        self._failed = False
        item.config.hook.pytest_runtest_protocol(item=item, nextitem=None)
        return not self._failed
