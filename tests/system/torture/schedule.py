"""Runs the campaign's nemesis on a dense schedule, without waiting for recovery and without repairs."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping, Sequence
from typing import Final

from sadik.sim.campaign.nemesis import Nemesis
from sadik.sim.campaign.plan import Act
from tests.system.cluster_harness import START_TIMEOUT_S

# Each lane starts one of its acts every few seconds, chosen by weight.
KILLS: Final = {"kill": 4, "crash_loop": 4, "kill_paused": 1, "kill_all": 1, "disk_fault": 2}
OUTAGES: Final = {"pause": 1, "split": 1}
LOSSES: Final = {"disk_fault": 3, "wipe": 1}
CLOCKS: Final = {"clock": 1}

_INTERVAL_S: Final = (2.0, 5.0)
_WAITING_KILL_SHARE: Final = 0.6
"""The share of kills that wait until all nodes serve, so that there are acknowledged writes to lose."""
_TIMEOUT_S: Final = 10.0
_STEPS_MS: Final = (300, 5000, 120_000, 3_600_000)


class DenseNemesis(Nemesis):
    """The nemesis of ``RecordingMachines``, with three acts that the campaign does not draw."""

    async def run_lanes(self, lanes: Sequence[Mapping[str, int]], seconds: float, rng: random.Random) -> None:
        """Start acts for some time. Returns when they have ended and the nodes have restarted."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + seconds

        async def run_lane(lane: Mapping[str, int], rng: random.Random) -> None:
            while True:
                await asyncio.sleep(rng.uniform(*_INTERVAL_S))
                if lane is KILLS and rng.random() < _WAITING_KILL_SHARE:
                    await self._machines.wait_serving(_TIMEOUT_S)
                if loop.time() > until_s:
                    return
                (kind,) = rng.choices(list(lane), list(lane.values()))
                acts.create_task(self._perform(Act(kind, seed=rng.getrandbits(30))))

        async with asyncio.TaskGroup() as background:
            watchers = [background.create_task(job) for job in (self.supervise(), self._machines.watch())]
            async with asyncio.TaskGroup() as acts:
                for lane in lanes:
                    acts.create_task(run_lane(lane, random.Random(rng.random())))
            await self._machines.wait_serving(START_TIMEOUT_S)
            for watcher in watchers:
                watcher.cancel()

    async def crash_loop(self, rng: random.Random) -> bool:
        """Kill a node, and kill it again during its recovery or just after it."""
        if name := self._victim(rng):
            async with self._reserving(name):
                self._machines.kill(name)
                for _ in range(rng.choice((1, 1, 1, 2, 3))):
                    self._machines.start(name)
                    await self._trial.wait(rng.uniform(0, 1.5))
                    self._machines.kill(name)
        return bool(name)

    async def kill_paused(self, rng: random.Random) -> bool:
        """Kill a node that has unread input."""
        if name := self._victim(rng):
            async with self._reserving(name):
                self._machines.pause(name, True)
                await self._wait_a_while(rng)
                self._machines.kill(name)
        return bool(name)

    async def clock(self, rng: random.Random) -> bool:
        """Step a clock by up to an hour, which only a strongly consistent bucket has to tolerate."""
        max_step_ms = rng.choice(_STEPS_MS)
        self._machines.set_clock(rng.choice(self._machines.names), rng.randint(-max_step_ms, max_step_ms))
        return True
