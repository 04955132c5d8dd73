"""Runs a function on many seeds, in one process or several."""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable, Generator, Iterable
from itertools import islice
from typing import Final, TypeVar

from sadik.env.processes import ProcessPool

RECHECK_EVERY: Final = 100
"""Campaigns run the multiples of this number twice, to check that runs are deterministic."""
_QUEUED_PER_JOB: Final = 32

_Result = TypeVar("_Result")


def run_seeds(run: Callable[[int], _Result], seeds: Iterable[int], jobs: int) -> Generator[_Result]:
    """Yield the results in the order of the seeds, which may be endless. Closing cancels the rest."""
    if jobs <= 1:
        _freeze_heap()
        yield from map(run, seeds)
        return
    seeds = iter(seeds)
    with ProcessPool(jobs, _freeze_heap) as pool:
        queued = deque(pool.submit(run, seed) for seed in islice(seeds, _QUEUED_PER_JOB * jobs))
        try:
            while queued:
                yield queued.popleft().result()
                queued.extend(pool.submit(run, seed) for seed in islice(seeds, 1))
        finally:
            for future in queued:
                future.cancel()


def _freeze_heap() -> None:
    """Hide all existing objects from the garbage collector, so that its passes stay short."""
    gc.collect()
    gc.freeze()
