"""The world of a simulated program: its machines, its sites, and the faults that it can inject.

The *story* is the user's coroutine function. It gets a ``World``, opens nodes, and injects faults.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import os
import random
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, Final, TypeVar, cast

from sadik.config import NodeConfig
from sadik.errors import InvalidRequest
from sadik.metrics.registry import Registry
from sadik.node.embedded_node import EmbeddedNode, run_node
from sadik.node.environment import Environment, open_engine, open_hint_engine
from sadik.node.policies import Policies
from sadik.settings import Address
from sadik.sim.history import Fault, History, Setup
from sadik.sim.nodes.cluster import without_logs
from sadik.sim.nodes.node import HINT_TABLES, host_of
from sadik.sim.programs.addresses import ProgramNetwork, SimulatedNames
from sadik.sim.programs.hosting import Program, ProgramMachine, SimulatedNode, StoryNode
from sadik.sim.programs.journal import Journal
from sadik.sim.programs.random_faults import KINDS, RandomFaults
from sadik.sim.records.recording import FaultLog, NetworkRecorder, encode_run
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.guest_engine import open_simulated
from sadik.sim.runtime.loop import PROCESS, START_S, SimulationError, VirtualLoop, run
from sadik.sim.runtime.outside import SeededEntropy, SimWorker, true_ms

_Result = TypeVar("_Result")
Target = str | EmbeddedNode
"""A node, or the name of a node, a machine or a site."""
Side = Target | Iterable[Target]

_LINK_S: Final = 0.00025
"""The mean one-way latency within a site. It is also the jitter between sites."""
_SYNC_S: Final = 0.002
_STORY_HOST: Final = "127.9.0.1"


def simulate(
    story: Callable[[World], Awaitable[_Result]],
    *,
    seed: int = 1,
    rtt_ms: float = 80,
    timeout_s: float = 600,
    record: str | os.PathLike[str] | None = None,
) -> _Result:
    """Run ``await story(world)`` in virtual time, and return its result. A seed always gives the same run.

    Args:
        rtt_ms: The round-trip time between any two sites.
        timeout_s: The limit of virtual time.
        record: The run file to write, also after a failure.
    Raises:
        SimulationError: The program has used a thread or a real socket, or has not ended in time.
        Exception: The first error of the story, of a program, or of a task that is never awaited. It has the
            attribute ``sadik_history``.
    """
    if inspect.iscoroutine(story):
        story.close()
    if not callable(story):
        raise InvalidRequest(
            "simulate takes an async function that receives the world: pass story, not story()"
        )
    if type(seed) is not int:
        raise InvalidRequest(f"seed must be an integer, not {seed!r}")
    world = World(seed, _checked("rtt_ms", rtt_ms))
    world.history.setup.title = name = getattr(story, "__name__", "story")
    try:
        with world._leftovers, without_logs(), _seeded_interpreter(seed):
            return run(world._live(story, _checked("timeout_s", timeout_s)), lambda: world._loop)
    except BaseException as error:
        error.sadik_history = world.history  # type: ignore[attr-defined]
        error.add_note(f"in the simulation of {name} with seed={seed}, after {world.now_s:.3f} s")
        if record is not None:
            error.add_note(f"timeline: sadik sim view {shlex.quote(os.fspath(record))}")
        raise
    finally:
        if record is not None:
            Path(record).write_bytes(encode_run(world.history))


@contextmanager
def _seeded_interpreter(seed: int) -> Iterator[None]:
    """Seed the functions of ``random``, and keep the garbage collector from running finalizers."""
    state, was_collecting = random.getstate(), gc.isenabled()
    random.seed(f"{seed}/program")
    gc.disable()
    try:
        yield
    finally:
        random.setstate(state)
        if was_collecting:
            gc.enable()


def _checked(name: str, number: float) -> float:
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
        self.seed, self.history = seed, History()
        self.history.add(Setup(seed, f"seed {seed}", nodes=()))
        self._loop = loop = VirtualLoop(random.Random(f"{seed}/turns"))
        loop.harness.host = _STORY_HOST
        loop.run_node = self._run_node  # type: ignore[attr-defined]
        self._now_ms = partial(true_ms, loop)
        self._trace = FaultLog(loop.time, self.history, self._now_ms)
        self._rng = random.Random(f"{seed}/world")
        self._network = ProgramNetwork(loop, random.Random(f"{seed}/network"), self._trace)
        self._network.draws_of = lambda sender, receiver: partial(self._latency_s, sender, receiver)
        self._recorder = NetworkRecorder(self._network, self.history, self._trace.names)
        self._journal = Journal(self.history, self._trace.names, self._now_ms)
        self._machines: dict[str, ProgramMachine] = {}
        self._sites: dict[str, str] = {}
        self._rtt_ms = rtt_ms
        self._rtts_ms: dict[frozenset[str], float] = {}
        self._cuts: list[tuple[frozenset[str], frozenset[str], list[Fault]]] = []
        self._closed: set[tuple[str, str]] = set()
        self._leftovers = ExitStack()
        self._failed: asyncio.Future[BaseException] = loop.create_future()
        loop.set_exception_handler(self._on_error)

    @property
    def now_s(self) -> float:
        """The virtual seconds since the start."""
        return self._loop.now_s - START_S

    async def _live(self, story: Callable[[World], Awaitable[_Result]], timeout_s: float) -> _Result:
        task = asyncio.ensure_future(story(self))
        ends: list[asyncio.Future[Any]] = [task, self._failed]
        await asyncio.wait(ends, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if self._failed.done():
            raise self._failed.result()
        if not task.done():
            raise SimulationError(f"the story did not finish within timeout_s={timeout_s:g} of virtual time")
        return task.result()

    def _on_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if not self._failed.done():
            self._failed.set_result(context.get("exception") or SimulationError(context["message"]))

    # Sites and links.

    def set_rtt(self, one: str, other: str, rtt_ms: float) -> None:
        """Set the round-trip time between two sites, or within one, from now on."""
        self._rtts_ms[frozenset((one, other))] = _checked("rtt_ms", rtt_ms)

    def _latency_s(self, sender: str, receiver: str) -> float:
        sites = frozenset((self._sites.get(sender, ""), self._sites.get(receiver, "")))
        rtt_ms = self._rtts_ms.get(sites, self._rtt_ms if len(sites - {""}) > 1 else 0)
        return rtt_ms / 2000 + self._rng.expovariate(1 / _LINK_S)

    def cut(self, side: Side, other: Side = ()) -> None:
        """Drop all packets between some nodes or sites and the ``other`` ones, by default all the rest."""
        names, other_names = self._names_of(side), self._names_of(other)
        first, second = (
            tuple(machine.name for machine in machines) for machines in self._sides(names, other_names)
        )
        faults = [
            Fault("split", self._now_ms(), nodes=a, others=b) for a, b in ((first, second), (second, first))
        ]
        self.history.faults += faults
        self._cuts.append((names, other_names, faults))
        self._apply_cuts()

    def heal(self, side: Side = (), other: Side = ()) -> None:
        """End the cut that has the same arguments, or without any all cuts."""
        wanted = self._names_of(side), self._names_of(other)
        ending = [cut for cut in self._cuts if not wanted[0] or cut[:2] == wanted]
        if wanted[0] and not ending:
            raise InvalidRequest(
                "no active cut matches these arguments; heal() without arguments ends all cuts"
            )
        for cut in ending[:1] if wanted[0] else ending:
            self._cuts.remove(cut)
            for fault in cut[2]:
                fault.end_ms = self._now_ms()
        self._apply_cuts()

    def _names_of(self, side: Side) -> frozenset[str]:
        given = side if isinstance(side, Iterable) and not isinstance(side, str) else [side]
        names = frozenset(
            target._machine.name if isinstance(target, SimulatedNode) else str(target) for target in given
        )
        known = {*self._machines, *self._sites.values()} - {""}
        if unknown := sorted(names - known):
            raise InvalidRequest(
                f"unknown node or site {unknown[0]!r}; available: {', '.join(sorted(known))}"
            )
        return names

    def _named(self, names: frozenset[str]) -> list[ProgramMachine]:
        return [
            machine for machine in self._machines.values() if machine.name in names or machine.site in names
        ]

    def _sides(self, names: frozenset[str], others: frozenset[str]) -> tuple[list[ProgramMachine], ...]:
        side = self._named(names)
        return side, [
            machine for machine in (self._named(others) or self._machines.values()) if machine not in side
        ]

    def _apply_cuts(self) -> None:
        """Close and open paths to match the cuts, which also hold for machines that come later."""
        pairs = [product(*self._sides(names, others)) for names, others, _ in self._cuts]
        closed = {(sender.host, receiver.host) for cut in pairs for sender, receiver in cut}
        closed |= {(receiver, sender) for sender, receiver in closed}
        for hosts in sorted(closed ^ self._closed):
            (self._network.close_path if hosts in closed else self._network.open_path)(*hosts)
        self._closed = closed

    # Machines.

    def start(self, name: str, program: Program, *, site: str = "") -> None:
        """Run ``await program()`` as the process of a machine. A crash kills it with the nodes that it opens.

        Args:
            site: By default the ``zone`` of the program's node.
        """
        if not callable(program):
            raise InvalidRequest(f"start() expects an async function, got {type(program).__name__}")
        machine = self._free_machine(name, site)

        async def run_program() -> None:
            machine.report_ready()
            await program()
            machine.program = None

        machine.program = run_program
        machine.start()

    def crash(self, side: Side, *, power_cut: bool = False) -> None:
        """Kill nodes, or all of a site, as SIGKILL does. A power cut also loses unsynced writes."""
        for machine in self._running(side):
            if power_cut:
                machine.power_cut(self._rng)
            else:
                machine.kill()

    async def restart(self, side: Side, *, wipe: bool = False) -> None:
        """Start nodes again with the same arguments and address, after a crash of those that still run.

        Args:
            wipe: Give them empty disks.
        """
        machines = [machine for machine in self._named(self._names_of(side)) if machine.program is not None]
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

    def freeze(self, side: Side) -> None:
        """Pause nodes, as SIGSTOP does. Calls of their methods wait."""
        for machine in self._running(side):
            if not machine.is_paused:
                machine.pause()

    def thaw(self, side: Side) -> None:
        """Let frozen nodes continue."""
        for machine in self._running(side):
            if machine.is_paused:
                machine.resume()

    def random_faults(
        self, *kinds: str, every_s: float = 2, lasting_s: float = 2
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager in whose block faults strike at random. All have ended after it.

        Args:
            kinds: Some of ``cut``, ``crash``, ``freeze`` and ``power_cut``; by default the first three.
            every_s, lasting_s: The mean pause before a fault, and its mean length.
        """
        if unknown := [kind for kind in kinds if kind not in KINDS]:
            raise InvalidRequest(f"unknown fault kind {unknown[0]!r}; available: {', '.join(KINDS)}")
        if not _checked("every_s", every_s) + _checked("lasting_s", lasting_s):
            raise InvalidRequest("every_s or lasting_s must be above 0")
        rng = random.Random(self._rng.getrandbits(64))
        return RandomFaults(self, self._machines, rng, every_s, lasting_s).running(kinds or KINDS[:3])

    def _running(self, side: Side) -> list[ProgramMachine]:
        return [machine for machine in self._named(self._names_of(side)) if machine.alive]

    def _free_machine(self, name: str, site: str) -> ProgramMachine:
        if name not in self._machines:
            host = host_of(len(self._machines))
            self._machines[name] = ProgramMachine(
                name, host, self._loop, self._network, self._trace, SimFiles()
            )
        if (machine := self._machines[name]).alive:
            raise InvalidRequest(f"{name} is already running; stop or crash it first")
        self._assign_site(machine, site)
        return machine

    def _assign_site(self, machine: ProgramMachine, site: str) -> None:
        machine.site = self._sites[machine.host] = site
        setup = self.history.setup
        setup.nodes, sites = tuple(self._machines), tuple(self._sites.values())
        setup.sites = sites if len({*sites} - {""}) > 1 else ()
        self._apply_cuts()

    # The loop's hook for ``open_node``.

    @asynccontextmanager
    async def _run_node(
        self, config: NodeConfig, registry: Registry, policies: Policies, join_timeout_ms: int
    ) -> AsyncIterator[EmbeddedNode]:
        # The memory of the real process differs from run to run.
        config = replace(config, limits=replace(config.limits, memory_max=0))
        host = PROCESS.get(self._loop.harness).host
        if (machine := self._machines.get(self._network.names.get(host, ""))) is not None:
            self._assign_site(machine, machine.site or config.zone)
            async with self._open(machine, config, registry, policies, join_timeout_ms) as node:
                yield SimulatedNode(machine, self._journal).attach(node)
            return

        @asynccontextmanager
        async def reopen() -> AsyncIterator[EmbeddedNode]:
            nonlocal config, registry
            used, registry = registry, Registry(process=False)
            async with self._open(own, config, used, policies, join_timeout_ms) as node:
                if not config.peer.is_settled:
                    config = replace(
                        config, peer=config.peer.with_port(Address.parse_peer(node.address).port)
                    )
                yield node

        own = self._free_machine(str(config.node_id), config.zone)
        story_node = StoryNode(own, self._journal, reopen)
        try:
            await own.wait_until_ready()
            yield cast("EmbeddedNode", story_node)
        finally:
            await story_node.stop()

    @asynccontextmanager
    async def _open(
        self,
        machine: ProgramMachine,
        config: NodeConfig,
        registry: Registry,
        policies: Policies,
        join_timeout_ms: int,
    ) -> AsyncIterator[EmbeddedNode]:
        opener = partial(open_simulated, leftovers=self._leftovers, engines=config.parts.engines)

        def open_watched_engine(*arguments: Any) -> Any:
            self._recorder.watch(machine, engine := partial(open_engine, opener=opener)(*arguments))
            return engine

        environment = Environment(
            worker=SimWorker(self._loop, lambda: self._rng.expovariate(1 / _SYNC_S)),
            clock=machine.clock,
            entropy=SeededEntropy(self._rng.getrandbits(64)),
            files=machine.disk,
            names=SimulatedNames(),
            registry=registry,
            policies=policies,
            open_engine=open_watched_engine,
            open_hint_engine=partial(open_hint_engine, tables=HINT_TABLES, opener=opener),
        )
        if config.advertise is not None:
            self._network.publish(config.advertise, machine.host, config.peer.port)
        async with run_node(config, environment, join_timeout_ms) as node:
            self._trace.meet(machine.name, node.store.actor)
            self._trace.meet(machine.name, node.fallback.actor, "*")
            self.history.setup.durability = (
                "memory" if config.storage.engine == "memory" else config.storage.sync
            )
            yield node
