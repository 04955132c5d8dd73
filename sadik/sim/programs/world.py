"""The world of a simulated program: its machines, its sites, and the faults that it can inject."""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from contextlib import AbstractAsyncContextManager
from functools import partial
from math import isfinite
from typing import Final

from sadik.errors import InvalidRequest
from sadik.node.embedded_node import EmbeddedNode
from sadik.sim.fault_names import known_name
from sadik.sim.history import Fault, History, Setup
from sadik.sim.programs.hosting import Program, ProgramMachine, SimulatedNode
from sadik.sim.programs.links import JITTER_MS, Links, Names
from sadik.sim.programs.loop import ProgramLoop, warn_of_no_effect
from sadik.sim.programs.machines import STORY_HOST, Machines
from sadik.sim.programs.network import ProgramNetwork
from sadik.sim.programs.nodes import NodeOpener
from sadik.sim.programs.random_faults import DEFAULT_KINDS, KINDS, RandomFaults, Selection
from sadik.sim.records.recording import FaultLog
from sadik.sim.runtime.bottlenecks import Bottleneck
from sadik.sim.runtime.loop import PROCESS, START_S
from sadik.sim.runtime.outside import EPOCH_MS, true_ms

Target = str | EmbeddedNode
"""A node, or the name of a node, a machine or a site."""
Side = Target | Iterable[Target]

RTT_MS: Final = 80


def non_negative(name: str, number: float) -> float:
    if not (isinstance(number, int | float) and 0 <= number < float("inf")):
        raise InvalidRequest(f"{name} must be a number of at least 0, not {number!r}")
    return number


class World:
    """The argument of a story. Each node or program has a machine with its name, its site and its disk.

    Attributes:
        seed: The seed of this run.
        history: The requests, messages and faults so far.
    """

    def __init__(self, seed: int, rtt_ms: float) -> None:
        self.seed, self.history = seed, History(Setup(seed, f"seed {seed}", nodes=(), start_ms=EPOCH_MS))
        self._loop = loop = ProgramLoop(random.Random(f"{seed}/turns"))
        self._now_ms = partial(true_ms, loop)
        trace = FaultLog(loop.time, self.history, self._now_ms)
        network = ProgramNetwork(loop, random.Random(f"{seed}/network"), trace, self.history)
        self._rng = random.Random(f"{seed}/world")
        self._machines = Machines(network)
        self._links = Links(network, self._machines, random.Random(f"{seed}/links"), rtt_ms)
        self._nodes = NodeOpener(network, self._machines, self._rng)
        self._selection = Selection()
        loop.harness.host, loop.run_node = STORY_HOST, self._nodes.run_node

    @property
    def now_s(self) -> float:
        """The virtual seconds since the start."""
        return self._loop.now_s - START_S

    # Links.

    def set_rtt(self, one: Target, other: Target, rtt_ms: float) -> None:
        """Set the round-trip time between two sites or machines, or within one site, from now on."""
        self._links.set_rtt(_name_of(one), _name_of(other), non_negative("rtt_ms", rtt_ms))

    def set_link(
        self,
        one: Target,
        other: Target,
        *,
        jitter_ms: float = JITTER_MS,
        loss: float = 0,
        mbit_per_s: float | None = None,
    ) -> None:
        """Set the quality of the link between two sites or machines. Omitted settings are reset.

        Args:
            jitter_ms: The mean of a random delay of each message.
            loss: The share of lost packets. TCP sends them again, so a loss costs time but no data.
            mbit_per_s: The bandwidth of each direction, which all connections share.
        """
        bottleneck = Bottleneck(mbit_per_s, loss)
        self._links.set_quality(
            _name_of(one), _name_of(other), non_negative("jitter_ms", jitter_ms), bottleneck
        )

    def split(self, side: Side, other: Side = (), *, one_way: bool = False) -> None:
        """Drop all packets between some machines or sites and the ``other`` ones, by default all the rest.

        Args:
            one_way: Drop only the packets that ``side`` sends.
        """
        names, others = self._names_of(side), self._names_of(other)
        if not names or (others and {*self._machines.matching(others)} <= {*self._machines.matching(names)}):
            warn_of_no_effect("split", "it needs two different sides")
        self._links.split(names, others, is_one_way=one_way)

    def heal(self, side: Side = (), other: Side = ()) -> None:
        """End the network partition that has the same sides, or without any all partitions."""
        names, others = self._names_of(side), self._names_of(other)
        if others and not names:
            warn_of_no_effect("other", "without a first side, heal ends all network partitions")
        self._links.heal(names, others)

    # Machines.

    def start(self, name: str, program: Program, *, site: str = "") -> None:
        """Run ``await program()`` as the process of a machine. A crash kills it with the nodes that it opens.

        Args:
            site: By default the ``zone`` of the program's node.
        """
        if not callable(program):
            raise InvalidRequest(f"start() expects an async function, got {type(program).__name__}")
        machine = self._machines.free(name, site)

        async def run_program() -> None:
            machine.report_ready()
            await self._loop.run_main(program)
            machine.program = None

        machine.program = run_program
        machine.start()

    def crash(self, side: Side, *, power_cut: bool = False) -> None:
        """Kill processes, as SIGKILL does. A power cut also loses unsynced writes."""
        for machine in self._running(side):
            if power_cut:
                machine.power_cut(self._rng)
            else:
                machine.kill()

    async def restart(self, side: Side, *, wipe: bool = False) -> None:
        """Start processes again with the same arguments and address, after a crash of those that still run.

        Args:
            wipe: Give them empty disks.
        """
        machines = [machine for machine in self._named(side) if machine.program is not None]
        if not machines:
            raise InvalidRequest(
                "nothing to restart: a node or program that has exited by itself cannot be restarted"
            )
        for machine in machines:
            if machine.alive:
                machine.kill()
            if wipe:
                machine.wipe()
                self.history.add(Fault("wiped", self._now_ms(), self._now_ms(), (machine.name,)))
            machine.start()
        for machine in machines:
            await machine.wait_until_ready()

    def pause(self, side: Side) -> None:
        """Pause processes, as SIGSTOP does. Calls of their nodes' methods wait."""
        for machine in self._running(side):
            if not machine.is_paused:
                machine.pause()

    def resume(self, side: Side) -> None:
        """Let paused processes continue."""
        for machine in self._running(side):
            if machine.is_paused:
                machine.resume()

    def clock(self, side: Side, offset_ms: float) -> None:
        """Set wall clocks ahead of the true time, or behind it. An offset of 0 corrects them."""
        if not (isinstance(offset_ms, int | float) and isfinite(offset_ms)):
            raise InvalidRequest(f"offset_ms must be a number, not {offset_ms!r}")
        setup, now_ms = self.history.setup, self._now_ms()
        setup.skew_ms = max(setup.skew_ms, abs(offset_ms))
        for machine in self._named(side):
            machine.clock.offset_ms = round(offset_ms)
            for fault in self.history.faults:
                if fault.kind == "clock" and fault.nodes == (machine.name,) and fault.end_ms < 0:
                    fault.end_ms = now_ms
            if machine.clock.offset_ms:
                self.history.add(Fault("clock", now_ms, nodes=(machine.name,), detail=str(round(offset_ms))))

    # The synonyms of ``fault_names.py``.
    cut, kill, freeze, thaw, skew = split, crash, pause, resume, clock

    def random_faults(
        self, *kinds: str, every_s: float = 2, lasting_s: float = 2
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager in whose block faults strike at random. All have ended after it.

        Args:
            kinds: Some of ``split``, ``crash``, ``pause``, ``one_way``, ``power_cut`` and ``clock``; by
                default the first three.
            every_s, lasting_s: The mean interval before a fault, and its mean length. The latter is also
                the mean offset of a clock.
        """
        kinds = tuple(known_name(kind, KINDS) for kind in kinds)
        if unknown := [kind for kind in kinds if kind not in KINDS]:
            raise InvalidRequest(f"unknown fault kind {unknown[0]!r}; available: {', '.join(KINDS)}")
        if not non_negative("every_s", every_s) + non_negative("lasting_s", lasting_s):
            raise InvalidRequest("every_s or lasting_s must be above 0")
        faults = RandomFaults(self, self._machines.by_name, self._selection, every_s, lasting_s)
        return faults.running(kinds or DEFAULT_KINDS)

    # Names.

    def _names_of(self, side: Side) -> Names:
        given = side if isinstance(side, Iterable) and not isinstance(side, str) else [side]
        names, known = frozenset(map(_name_of, given)), self._machines.known_names()
        if unknown := sorted(names - known):
            raise InvalidRequest(
                f"unknown node or site {unknown[0]!r}; available: {', '.join(sorted(known))}"
            )
        return names

    def _named(self, side: Side) -> list[ProgramMachine]:
        return self._machines.matching(self._names_of(side))

    def _running(self, side: Side) -> list[ProgramMachine]:
        if (machines := self._named(side)) == [self._machines.story]:
            raise InvalidRequest("the story itself cannot be paused or killed; run that code with start()")
        return [machine for machine in machines if machine.alive]

    # Calls of ``running.py``.

    def _wall_ns(self) -> int:
        """The Unix time on the machine whose code is running."""
        offset_ms = self._machines.by_host[PROCESS.get(self._loop.harness).host].clock.offset_ms
        return (EPOCH_MS + offset_ms) * 1_000_000 + int(self.now_s * 1e9)

    def _arguments_without_effect(self) -> Iterator[tuple[str, str]]:
        """Yield each argument that the whole run has not used, with the reason."""
        selection = self._selection
        for name in sorted(self._links.configured - self._machines.known_names()):
            yield f"the setting for a link of {name!r}", "no machine or site has this name"
        if self._links.default_rtt_ms not in (RTT_MS, 0) and not self._links.has_crossed_sites:
            yield "rtt_ms", "no message was sent between two sites that have this round-trip time"
        if selection.entered < selection.blocks:
            yield "random_faults", "use it in `async with`"
        elif selection.blocks and not self._machines.by_name:
            yield "random_faults", "no node or program has started"
        for label in sorted({*(selection.only or ())} - selection.struck.keys()):
            yield f"only_faults={label!r}", "no such random fault has struck"


def _name_of(target: Target) -> str:
    return target._machine.name if isinstance(target, SimulatedNode) else str(target)
