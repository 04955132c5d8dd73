"""Malformed input never causes a crash, a hang or a memory leak; valid input is served."""

from __future__ import annotations

import asyncio
import gc
import os
import resource

import pytest

from tests.api.fuzz_http import Bench, inputs

COUNT = 1500


def test_hostile_input_is_answered_or_dropped() -> None:
    """Every reachable status occurs, which shows that the generator gets past the parser."""
    bench = Bench()
    asyncio.run(bench.run(seed=10, count=COUNT))
    assert sum(bench.statuses.values()) == COUNT
    assert {0, 200, 204, 400, 404, 405, 413, 414, 415, 417, 431, 505} <= set(bench.statuses)


def test_inputs_are_determined_by_the_seed() -> None:
    """So that a failure can be reproduced."""
    assert list(inputs(3, 50)) == list(inputs(3, 50))
    assert list(inputs(3, 50)) != list(inputs(4, 50))


@pytest.mark.torture
@pytest.mark.timeout(7200)
def test_much_hostile_input_is_answered_or_dropped_in_bounded_memory() -> None:
    """A long run; SADIK_FUZZ_COUNT and SADIK_FUZZ_SEED choose another one."""
    count = int(os.environ.get("SADIK_FUZZ_COUNT", "500000"))
    seed = int(os.environ.get("SADIK_FUZZ_SEED", "1"))
    step = 20_000
    resident_kib = 0
    for start in range(0, count, step):
        asyncio.run(Bench().run(seed=seed + start, count=min(step, count - start)))
        gc.collect()
        if start == 0:
            resident_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    grown_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - resident_kib
    assert grown_kib < 64 << 10
