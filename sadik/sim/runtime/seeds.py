"""Runs a function on many seeds, in one process or several."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Final, NoReturn

from sadik.env.processes import Worker, first_finished

RECHECK_EVERY: Final = 100
"""Campaigns run the multiples of this number twice, to check that runs are deterministic."""
_AHEAD_PER_JOB: Final = 128
"""The most results that wait for an earlier seed."""
_SEEDS_PER_WORKER: Final = 250
"""A worker is replaced after this many seeds, which frees its caches and any leaked memory."""


def _raise(seed: int, error: Exception) -> NoReturn:
    error.add_note(f"in seed {seed}")
    raise error


def run_seeds[Result](
    run: Callable[[int], Result],
    seeds: Iterable[int],
    jobs: int,
    cpu_limit_s: float = 0,
    on_error: Callable[[int, Exception], Result] = _raise,
) -> Generator[Result]:
    """Yield the results in the order of the seeds, which may be endless. Closing cancels the rest.

    Args:
        cpu_limit_s: The CPU time for each seed, or 0 for no limit. One job without a limit needs no worker.
        on_error: Gives the result of a seed whose worker raised an exception, died or exceeded the limit.
    """
    if jobs <= 1 and not cpu_limit_s:
        yield from map(run, seeds)
        return
    tasks, yielded = enumerate(seeds), 0
    idle: list[Worker[Result]] = []
    busy: dict[Worker[Result], tuple[int, int]] = {}
    done: dict[int, tuple[int, Result | Exception]] = {}
    try:
        while True:
            while len(busy) < jobs and len(done) < _AHEAD_PER_JOB * jobs and (task := next(tasks, None)):
                worker = idle.pop() if idle else Worker(run, cpu_limit_s)
                busy[worker] = task
                worker.call(task[1])
            if yielded in done:
                seed, result = done.pop(yielded)
                yield on_error(seed, result) if isinstance(result, Exception) else result
                yielded += 1
            elif busy:
                worker = first_finished(busy)
                result = worker.result()
                position, seed = busy.pop(worker)
                done[position] = seed, result
                if isinstance(result, Exception) or worker.calls >= _SEEDS_PER_WORKER:
                    worker.close()
                else:
                    idle.append(worker)
            else:
                return
    finally:
        for worker in (*idle, *busy):
            worker.close()
