"""Injects random faults into the machines of a simulated program, as determined by its seed.

One network partition and one fault of a machine can overlap. So a cluster of three nodes can lose its quorums
for a while, and a program must cope with failed requests.

Each fault has a *label*, such as ``pause3``, and a generator of its own. So a run can leave out some faults,
and the others keep their times and victims. Shrinking needs that.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final, Protocol

from sadik.errors import InvalidRequest, Unavailable
from sadik.sim.programs.hosting import ProgramMachine
from sadik.sim.programs.machines import STORY_HOST
from sadik.sim.runtime.loop import Process

DEFAULT_KINDS: Final = ("split", "crash", "pause")
KINDS: Final = (*DEFAULT_KINDS, "one_way", "power_cut", "clock")
_NETWORK_KINDS: Final = ("split", "one_way")


class Faults(Protocol):
    """The members of ``World`` that random faults use."""

    seed: int

    @property
    def now_s(self) -> float: ...

    def split(self, side: list[str], other: list[str], *, one_way: bool) -> None: ...

    def heal(self, side: list[str], other: list[str]) -> None: ...

    def crash(self, side: str, *, power_cut: bool) -> None: ...

    async def restart(self, side: str) -> None: ...

    def pause(self, side: str) -> None: ...

    def resume(self, side: str) -> None: ...

    def clock(self, side: str, offset_ms: float) -> None: ...


@dataclass(slots=True)
class Selection:
    """The random faults of one run.

    Attributes:
        only: The labels of the faults that may strike; None for all.
        struck: A description of each fault that has struck, by its label.
        blocks, entered: How many blocks of random faults the story has created, and has entered.
    """

    only: Collection[str] | None = None
    struck: dict[str, str] = field(default_factory=dict)
    blocks: int = 0
    entered: int = 0


class RandomFaults:
    """Draws the faults of one block. Intervals, lengths and clock offsets are distributed exponentially."""

    def __init__(
        self,
        world: Faults,
        machines: Mapping[str, ProgramMachine],
        selection: Selection,
        every_s: float,
        lasting_s: float,
    ) -> None:
        self._world, self._machines, self._selection = world, machines, selection
        self._every_s, self._lasting_s = every_s, lasting_s
        self._over = asyncio.Event()
        selection.blocks += 1
        self._block = selection.blocks

    @asynccontextmanager
    async def running(self, kinds: Sequence[str]) -> AsyncIterator[None]:
        self._selection.entered += 1
        of_network = [kind for kind in kinds if kind in _NETWORK_KINDS]
        groups = of_network, [kind for kind in kinds if kind not in of_network]
        # In a process of their own, the faults are safe from a story that cancels all its tasks.
        start = partial(asyncio.create_task, context=Process("faults", STORY_HOST).context)
        tasks = asyncio.gather(*(start(self._strike_repeatedly(group)) for group in groups if group))
        try:
            yield
        finally:
            self._over.set()
            await tasks

    async def _wait_until(self, time_s: float) -> bool:
        """Returns False as soon as the block has ended."""
        with suppress(TimeoutError):
            async with asyncio.timeout(time_s - self._world.now_s):
                await self._over.wait()
        return not self._over.is_set()

    async def _strike_repeatedly(self, kinds: Sequence[str]) -> None:
        end_s = self._world.now_s
        for number in count(1):
            rng = random.Random(f"{self._world.seed}/faults/{self._block}/{kinds[0]}/{number}")
            kind, begin_s = rng.choice(kinds), end_s + self._every_s * rng.expovariate(1)
            end_s = begin_s + self._lasting_s * rng.expovariate(1)
            # A slow restart may have outlasted the whole fault.
            is_missed = end_s < self._world.now_s
            if not await self._wait_until(begin_s):
                return
            label = f"{kind}{number}" if self._block == 1 else f"{kind}{number}.{self._block}"
            if not is_missed and (self._selection.only is None or label in self._selection.only):
                victims = [machine for machine in self._machines.values() if machine.program]
                strike = self._split if kind in _NETWORK_KINDS else self._disturb
                await strike(label, kind, victims, rng, end_s)

    def _note(self, label: str, victims: str, end_s: float) -> None:
        self._selection.struck[label] = f"{victims}, from {self._world.now_s:.3f} s to {end_s:.3f} s"

    async def _split(
        self, label: str, kind: str, machines: list[ProgramMachine], rng: random.Random, end_s: float
    ) -> None:
        """Cut off a site or some machines, or break a single link."""
        if not (names := [machine.name for machine in machines]):
            return
        sites = sorted({machine.site for machine in machines} - {""})
        rng.shuffle(names)
        shapes = [(names[: rng.randint(1, len(names) // 2 or 1)], []), (names[:1], names[1:2])]
        if len(sites) > 1:
            shapes.append(([rng.choice(sites)], []))
        side, other = rng.choice(shapes)
        self._note(
            label,
            f"{' '.join(side)} {'>' if kind == 'one_way' else '|'} {' '.join(other) or 'the rest'}",
            end_s,
        )
        self._world.split(side, other, one_way=kind == "one_way")
        await self._wait_until(end_s)
        # The story may have healed all partitions.
        with suppress(InvalidRequest):
            self._world.heal(side, other)

    async def _disturb(
        self, label: str, kind: str, machines: list[ProgramMachine], rng: random.Random, end_s: float
    ) -> None:
        if not machines or not ((machine := rng.choice(machines)).alive and machine.is_ready):
            return
        world, name = self._world, machine.name
        if kind == "clock":
            before_ms = machine.clock.offset_ms
            offset_ms = round(rng.choice((-1000, 1000)) * self._lasting_s * rng.expovariate(1))
            self._note(label, f"{name} by {offset_ms:+} ms", end_s)
            world.clock(name, before_ms + offset_ms)
            await self._wait_until(end_s)
            world.clock(name, before_ms)
        elif kind == "pause":
            self._note(label, name, end_s)
            world.pause(name)
            await self._wait_until(end_s)
            world.resume(name)
        else:
            self._note(label, name, end_s)
            world.crash(name, power_cut=kind == "power_cut")
            await self._wait_until(end_s)
            await self._restart(machine)

    async def _restart(self, machine: ProgramMachine) -> None:
        if machine.program is not None and not machine.alive:
            try:
                await self._world.restart(machine.name)
            except Unavailable:
                # The story may close the node while it starts.
                if machine.program is not None:
                    raise
