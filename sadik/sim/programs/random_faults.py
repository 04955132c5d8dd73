"""Injects random faults into the machines of a simulated program, as determined by its seed.

One network partition and one fault of a machine can overlap. So a cluster of three nodes can lose its quorums
for a while, and a program must cope with failed requests.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final, Protocol

from sadik.errors import InvalidRequest, Unavailable
from sadik.sim.programs.hosting import ProgramMachine

KINDS: Final = ("cut", "crash", "freeze", "power_cut")


class Faults(Protocol):
    """The methods of ``World`` that begin and end faults."""

    def cut(self, side: list[str], other: list[str]) -> None: ...

    def heal(self, side: list[str], other: list[str]) -> None: ...

    def crash(self, side: str, *, power_cut: bool) -> None: ...

    async def restart(self, side: str) -> None: ...

    def freeze(self, side: str) -> None: ...

    def thaw(self, side: str) -> None: ...


class RandomFaults:
    """Draws faults, and their times from exponential distributions."""

    def __init__(
        self,
        world: Faults,
        machines: Mapping[str, ProgramMachine],
        rng: random.Random,
        every_s: float,
        lasting_s: float,
    ) -> None:
        self._world, self._machines, self._rng = world, machines, rng
        self._every_s, self._lasting_s = every_s, lasting_s
        self._over = asyncio.Event()

    @asynccontextmanager
    async def running(self, kinds: Sequence[str]) -> AsyncIterator[None]:
        groups = [kind for kind in kinds if kind == "cut"], [kind for kind in kinds if kind != "cut"]
        tasks = asyncio.gather(*(self._strike_repeatedly(group) for group in groups if group))
        try:
            yield
        finally:
            self._over.set()
            await tasks

    async def _wait(self, mean_s: float) -> bool:
        """Let a random time pass. Returns False as soon as the block has ended."""
        with suppress(TimeoutError):
            async with asyncio.timeout(mean_s * self._rng.expovariate(1)):
                await self._over.wait()
        return not self._over.is_set()

    async def _strike_repeatedly(self, kinds: Sequence[str]) -> None:
        while await self._wait(self._every_s):
            kind = self._rng.choice(kinds)
            victims = [
                machine
                for machine in self._machines.values()
                if machine.alive and machine.is_ready and machine.program
            ]
            if kind == "cut" and len(victims) > 1:
                await self._cut(victims)
            elif kind != "cut" and victims:
                await self._disturb(self._rng.choice(victims), kind)
            else:
                await self._wait(self._lasting_s)

    async def _cut(self, machines: list[ProgramMachine]) -> None:
        """Cut off a site or some machines, or break a single link."""
        rng, names = self._rng, [machine.name for machine in machines]
        sites = sorted({machine.site for machine in machines} - {""})
        rng.shuffle(names)
        shapes = [(names[: rng.randint(1, len(names) // 2)], []), (names[:1], names[1:2])]
        if len(sites) > 1:
            shapes.append(([rng.choice(sites)], []))
        self._world.cut(*(sides := rng.choice(shapes)))
        await self._wait(self._lasting_s)
        # The story may have healed all cuts.
        with suppress(InvalidRequest):
            self._world.heal(*sides)

    async def _disturb(self, machine: ProgramMachine, kind: str) -> None:
        if kind == "freeze":
            self._world.freeze(machine.name)
            await self._wait(self._lasting_s)
            self._world.thaw(machine.name)
            return
        self._world.crash(machine.name, power_cut=kind == "power_cut")
        await self._wait(self._lasting_s)
        if machine.program is not None and not machine.alive:
            try:
                await self._world.restart(machine.name)
            except Unavailable:
                # The story may close the node while it starts.
                if machine.program is not None:
                    raise
