"""A simulated program has virtual clocks and seeded randomness, however it has imported them."""

from __future__ import annotations

import asyncio
import os
import random
import secrets
import subprocess
import threading
import time
import uuid
from datetime import UTC, date, datetime
from functools import partial
from time import monotonic, sleep
from time import time as wall_s

import pytest

from sadik.sim.programs import SimulationError, simulate
from sadik.sim.programs.redirection import redirected

WALL_CLOCKS = {
    "module": lambda: time.time(),
    "imported": wall_s,
    "nanoseconds": lambda now_ns=time.time_ns: now_ns() / 1e9,
    "datetime": lambda now=datetime.now: now(UTC).timestamp(),
    "clock_gettime": partial(time.clock_gettime, time.CLOCK_REALTIME),
}
MONOTONIC_CLOCKS = {
    "imported": monotonic,
    "nanoseconds": lambda now_ns=time.monotonic_ns: now_ns() / 1e9,
    "perf_counter": time.perf_counter,
    "clock_gettime": partial(time.clock_gettime, time.CLOCK_MONOTONIC),
}


def readings(clock):
    """A clock at the start and after 100 s, on a machine that is then 7 s behind, and in the story."""
    found = []

    async def program():
        found.append(clock())
        await asyncio.sleep(100)
        found.append(clock())

    async def story(world):
        world.start("a", program)
        await asyncio.sleep(1)
        world.clock("a", -7000)
        await asyncio.sleep(199)
        found.append(clock())

    simulate(story)
    return [reading - found[0] for reading in found[1:]]


@pytest.mark.parametrize("clock", WALL_CLOCKS)
def test_the_wall_clock_is_that_of_the_machine(clock):
    assert readings(WALL_CLOCKS[clock]) == pytest.approx([93, 200])


@pytest.mark.parametrize("clock", MONOTONIC_CLOCKS)
def test_the_monotonic_clock_is_virtual_and_ignores_skew(clock):
    assert readings(MONOTONIC_CLOCKS[clock]) == pytest.approx([100, 200])


def test_a_seed_determines_dates_uuids_and_secrets():
    async def story(world, urandom=os.urandom):
        return date.today(), uuid.uuid4(), secrets.token_hex(), random.SystemRandom().random(), urandom(8)

    first, again, other = (simulate(story, seed=seed) for seed in (1, 1, 2))
    assert first == again
    assert [one == two for one, two in zip(first, other, strict=True)] == [True, False, False, False, False]


def test_the_real_sources_return_after_a_failure():
    async def story(world):
        sleep(0)  # noqa: ASYNC251

    before_s, monotonic_before_s = wall_s(), monotonic()
    with pytest.raises(SimulationError, match=r"time\.sleep"):
        simulate(story)
    assert 0 < wall_s() - before_s < 100
    assert 0 < monotonic() - monotonic_before_s < 100
    assert os.urandom.__self__ is not None
    assert os.urandom.__name__ == "urandom"


@pytest.mark.parametrize("start", [partial(subprocess.run, ["true"]), partial(os.system, "true"), os.fork])
def test_subprocesses_are_refused(start):
    async def story(world):
        start()

    with pytest.raises(SimulationError, match="a subprocess is not possible"):
        simulate(story)


def test_as_completed_starts_its_coroutines_in_order():
    async def story(world):
        return [
            await done for done in asyncio.as_completed([asyncio.sleep(1, number) for number in range(20)])
        ]

    assert simulate(story) == simulate(story)


def test_other_threads_keep_the_real_clocks():
    asked, answered, found = threading.Event(), threading.Event(), []

    def other():
        asked.wait()
        found.extend([wall_s(), monotonic()])
        answered.set()

    async def story(world):
        await asyncio.sleep(500)
        asked.set()
        answered.wait()

    (thread := threading.Thread(target=other)).start()
    simulate(story)
    thread.join()
    assert found == pytest.approx([wall_s(), monotonic()], abs=100)


def test_a_redirection_also_holds_in_a_loop_that_the_interpreter_has_specialized():
    def total(function=abs):
        return sum([function(-1) for _ in range(1000)])

    assert total() == 1000
    with redirected(abs, lambda real, number: 2 * real(number)):
        doubled = total()
    assert (doubled, total()) == (2000, 1000)
    with pytest.raises(TypeError, match="not a built-in function"), redirected(total, print):
        pass
