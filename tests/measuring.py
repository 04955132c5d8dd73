"""Measures the tests, and writes quick.txt: ``python -m tests.measuring [FILE ...]``, on Linux.

The time of a case is the time in which it computes or sleeps. Its waits for a free processor do not count, so
the machine may be busy. The cases run one after another in a child process. That process ends as soon as a
case takes too long, fails, is skipped or starts a program. Another child then goes on with the next test.

The quick tests are the cheapest ones that fit into ``BUDGET_S``. With files as arguments, only these files
are measured, and the other lines of quick.txt stay.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import pkgutil
import signal
import sys
import time
from collections.abc import Sequence
from itertools import accumulate, takewhile
from pathlib import Path
from typing import NamedTuple, NoReturn

import pytest
from _pytest.runner import runtestprotocol

from tests import quick

BUDGET_S = 150.0
"""The time of all quick tests. Two processors then need two minutes, with the collection."""
CASE_MAX_S = 0.25
CASES_PER_TEST = 4
"""The cases of one test may take as long as this many of the slowest quick cases."""
PROGRAM_EVENTS = {"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system", "os.exec"}
_LOOK_S = 0.02


class Measurement(NamedTuple):
    """The times of a test's first cases, up to the case at which the measuring has ended."""

    name: str
    times_s: list[float]
    cases: int
    is_quick_unmeasured: bool
    is_wanted: bool = False
    """The test is marked ``quick``."""

    def quick_cases(self, limit_s: float) -> int:
        if self.is_wanted:
            return len(self.times_s)
        pairs = zip(self.times_s, accumulate(self.times_s), strict=True)
        return len(
            [*takewhile(lambda pair: pair[0] <= limit_s and pair[1] <= CASES_PER_TEST * limit_s, pairs)]
        )


# Choosing.


def total_s(tests: Sequence[Measurement], limit_s: float) -> float:
    return sum(sum(test.times_s[: test.quick_cases(limit_s)]) for test in tests)


def limit_for(tests: Sequence[Measurement], budget_s: float) -> float:
    """The longest time of a quick case with which all quick cases fit into a budget."""
    limits_s = (CASE_MAX_S * 0.95**step for step in range(200))
    return next((limit_s for limit_s in limits_s if total_s(tests, limit_s) <= budget_s), 0.0)


def entries_of(tests: Sequence[Measurement], limit_s: float) -> quick.Entries:
    """The entries of one file. Each names as few words as tell its tests from the others."""
    counts = {test.name: test.quick_cases(limit_s) for test in tests}
    if not any(counts.values()):
        return {"*": 0}
    counts |= {test.name: quick.ALL for test in tests if counts[test.name] == test.cases}
    is_mostly_missed = sum(counts[test.name] == quick.ALL and not test.is_quick_unmeasured for test in tests)
    entries = {"*": quick.ALL} if is_mostly_missed > len(tests) / 2 else {}
    # A name may begin with the whole of a shorter name, whose entry it then has to override.
    for test in sorted(tests, key=lambda test: len(test.name)):
        count, unmeasured = counts[test.name], test.is_quick_unmeasured
        cases = (quick.Case("", test.name, number) for number in range(test.cases))
        if sum(quick.is_quick_case(case, entries, unmeasured) for case in cases) != min(count, test.cases):
            taken = {one for name in counts if counts[name] != count for one in quick.beginnings(name)}
            entries[next((one for one in quick.beginnings(test.name) if one not in taken), test.name)] = count
    return dict(sorted(entries.items()))


# Measuring.


def own_time_s() -> float:
    """A clock that stands still while this thread waits for a processor."""
    waited_ns = int(Path("/proc/thread-self/schedstat").read_text().split()[1])
    return time.monotonic() - waited_ns / 1e9


class Measurer:
    """A plugin that takes the place of pytest's loop.

    Attributes:
        files: The measurements of each file.
    """

    def __init__(self) -> None:
        self.files: dict[str, list[Measurement]] = {}

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("some files cannot be collected")
        self._prepare(session.config)
        by_test: dict[tuple[str, str], list[pytest.Function]] = {}
        for item, case in zip(session.items, quick.cases_of(session.items), strict=True):
            by_test.setdefault((case.file, case.name), []).append(item)
        tests = list(by_test.values())
        times_s: list[list[float]] = [[] for _ in tests]
        first = 0
        while first < len(tests):
            first = self._run_child(tests, first, times_s) + 1
            print(f"\r{first} of {len(tests)} tests", end="", file=sys.__stderr__, flush=True)
        for ((file, name), (item, *more)), times in zip(by_test.items(), times_s, strict=True):
            is_wanted = item.get_closest_marker("quick") is not None
            found = Measurement(name, times, 1 + len(more), quick.is_quick_unmeasured(item), is_wanted)
            self.files.setdefault(file, []).append(found)
        print(file=sys.__stderr__)
        return True

    def _prepare(self, config: pytest.Config) -> None:
        """Do the work that would otherwise count for the first case of each child."""
        for module in pkgutil.walk_packages(importlib.import_module("sadik").__path__, "sadik."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
        config._tmp_path_factory.getbasetemp()
        # The children need the timer's signal.
        config.pluginmanager.unregister(name="timeout")
        gc.collect()
        gc.freeze()

    def _run_child(self, tests: list[list[pytest.Function]], first: int, times_s: list[list[float]]) -> int:
        """Measure from one test on. Returns the number of the last test that the child has begun."""
        reading, writing = os.pipe()
        if not (child := os.fork()):
            _measure(tests, first, writing)
        os.close(writing)
        last = first
        with open(reading) as lines:
            for last, time_s in map(json.loads, lines):
                if time_s is not None:
                    times_s[last].append(time_s)
        os.waitpid(child, 0)
        return last


def _measure(tests: list[list[pytest.Function]], first: int, pipe: int) -> NoReturn:
    """Write the number of a test at its start, and with a time after each of its cases."""
    deadline_s = float("inf")
    signal.signal(signal.SIGALRM, lambda *_: own_time_s() > deadline_s and os._exit(0))
    signal.setitimer(signal.ITIMER_REAL, _LOOK_S, _LOOK_S)
    sys.addaudithook(lambda event, _: event in PROGRAM_EVENTS and os._exit(0))
    try:
        for number in range(first, len(tests)):
            os.write(pipe, b"[%d, null]\n" % number)
            items, spent_s = tests[number], 0.0
            is_wanted = items[0].get_closest_marker("quick") is not None
            following = [*items[1:], tests[number + 1][0] if number + 1 < len(tests) else None]
            for item, next_item in zip(items, following, strict=True):
                # Native code does not run the handler of a signal. This timer's signal needs no handler.
                signal.setitimer(signal.ITIMER_PROF, BUDGET_S if is_wanted else 10 * CASE_MAX_S)
                began_s = own_time_s()
                deadline_s = began_s + (BUDGET_S if is_wanted else CASE_MAX_S)
                if not all(one.passed for one in runtestprotocol(item, log=False, nextitem=next_item)):
                    os._exit(0)
                time_s, deadline_s = own_time_s() - began_s, float("inf")
                os.write(pipe, b"[%d, %.4f]\n" % (number, time_s))
                spent_s += time_s
                if spent_s > CASES_PER_TEST * CASE_MAX_S and not is_wanted:
                    os._exit(0)
    finally:
        os._exit(0)


def main(files: list[str]) -> int:
    measurer = Measurer()
    if code := pytest.main(["-m", "not torture", *files], plugins=[measurer]):
        return code
    tests = [test for found in measurer.files.values() for test in found]
    limit_s = quick.MEASURED.limit_s if files else limit_for(tests, BUDGET_S)
    entries = {file: entries_of(found, limit_s) for file, found in measurer.files.items()}
    kept = quick.MEASURED.files if files else {}
    quick.TABLE.write_text(quick.table_text(quick.Table(limit_s, kept | entries)))
    count, seconds = sum(test.quick_cases(limit_s) for test in tests), total_s(tests, limit_s)
    print(f"{count} quick cases take {seconds:.0f} s together, with a limit of {limit_s:.3f} s for each")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
