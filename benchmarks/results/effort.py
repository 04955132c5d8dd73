"""The standard loads of RESULTS.md, and how a measurement is repeated."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from benchmarks.compare.servers import KEYS, Loads, processor_s

LOADS = {"SET": ("set", 1), "GET": ("get", 1), "SET × 16": ("set", 16), "GET × 16": ("get", 16)}
"""The mode of the load generator, and the requests in flight on each connection."""


@dataclass(frozen=True)
class Effort:
    """The size of a measurement: the runs of each load, the time of a run, and the keys."""

    rounds: int
    seconds: float
    keys: int = KEYS
    checks_drift: bool = True
    before_run: Callable[[], object] = lambda: None

    def turns[Result](self, contenders: Mapping[str, Callable[[], Result]]) -> dict[str, list[Result]]:
        """Run the contenders in turns. Every other round is reversed, because a run may slow the next one."""
        found: dict[str, list[Result]] = {name: [] for name in contenders}
        for number in range(self.rounds):
            for name in list(contenders)[:: -1 if number % 2 else 1]:
                self.before_run()
                found[name].append(contenders[name]())
        return found

    def medians(self, contenders: Mapping[str, Callable[[], float]]) -> dict[str, float]:
        return {name: statistics.median(figures) for name, figures in self.turns(contenders).items()}

    def run(self, loads: Loads, ports: list[int], mode: str, depth: int, figure: str = "ops_per_s") -> float:
        """One figure of one run of the load generator."""
        return rounded(loads.run(ports, mode, depth, keys=self.keys)[figure])


def rounded(figure: float) -> float:
    """A figure with three significant digits. Further digits are noise."""
    return float(f"{figure:.3g}")


def cost_us(processes: Sequence[int], load: Callable[[], float], idle_cores: float = 0) -> float:
    """The CPU time of some processes per request. ``load`` sends requests, and returns their number."""
    before_s, began_s = processor_s(processes), time.monotonic()
    requests = load()
    return 1e6 * (processor_s(processes) - before_s - idle_cores * (time.monotonic() - began_s)) / requests
