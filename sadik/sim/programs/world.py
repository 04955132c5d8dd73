"""The world of a simulated program: its machines, its sites, and the faults that it can inject."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from math import isfinite
from typing import Any, Final, cast

from sadik.config import SETTINGS, NodeConfig
from sadik.errors import InvalidRequest
from sadik.metrics.registry import Registry
from sadik.node.embedded_node import EmbeddedNode, run_node
from sadik.node.environment import Environment, open_engine, open_hint_engine
from sadik.node.policies import Policies
from sadik.settings import Address
from sadik.sim.fault_names import known_name
from sadik.sim.history import Fault, History, Setup
from sadik.sim.nodes.node import HINT_TABLES, host_of
from sadik.sim.programs.hosting import Program, ProgramMachine, SimulatedNode, StoryNode
from sadik.sim.programs.journal import Journal
from sadik.sim.programs.links import JITTER_MS, Links, Names
from sadik.sim.programs.loop import ProgramLoop, warn_of_no_effect
from sadik.sim.programs.network import ProgramNetwork, SimulatedNames
from sadik.sim.programs.random_faults import DEFAULT_KINDS, KINDS, RandomFaults, Selection
from sadik.sim.records.recording import FaultLog
from sadik.sim.runtime.bottlenecks import Bottleneck
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.guest_engine import open_simulated
from sadik.sim.runtime.loop import PROCESS, START_S
from sadik.sim.runtime.outside import EPOCH_MS, SeededEntropy, SimWorker, true_ms

Target = str | EmbeddedNode
"""A node, or the name of a node, a machine or a site."""
Side = Target | Iterable[Target]

RTT_MS: Final = 80
_SYNC_S: Final = 0.002
_STORY: Final = "story"
"""The name of the story's own machine, and of its site."""
_STORY_HOST: Final = "127.9.0.1"


def checked(name: str, number: float) -> float:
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
        loop.harness.host, loop.run_node = _STORY_HOST, self._run_node
        self._now_ms = partial(true_ms, loop)
        self._trace = FaultLog(loop.time, self.history, self._now_ms)
        self._rng = random.Random(f"{seed}/world")
        self._network = ProgramNetwork(loop, random.Random(f"{seed}/network"), self._trace, self.history)
        self._journal = Journal(self.history, self._trace.names, self._now_ms)
        self._machines: dict[str, ProgramMachine] = {}
        self._by_host: dict[str, ProgramMachine] = {}
        """The same machines, and that of the story."""
        self._rtt_ms, self._links = (
            rtt_ms,
            Links(self._network, self._by_host, random.Random(f"{seed}/links"), rtt_ms),
        )
        self._selection = Selection()
        self._leftovers = ExitStack()
        self._new_machine(_STORY, _STORY_HOST).site = _STORY

    @property
    def now_s(self) -> float:
        """The virtual seconds since the start."""
        return self._loop.now_s - START_S

    # Links.

    def set_rtt(self, one: Target, other: Target, rtt_ms: float) -> None:
        """Set the round-trip time between two sites or machines, or within one site, from now on."""
        self._links.set_rtt(_name_of(one), _name_of(other), checked("rtt_ms", rtt_ms))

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
        self._links.set_quality(_name_of(one), _name_of(other), checked("jitter_ms", jitter_ms), bottleneck)

    def split(self, side: Side, other: Side = (), *, one_way: bool = False) -> None:
        """Drop all packets between some machines or sites and the ``other`` ones, by default all the rest.

        Args:
            one_way: Drop only the packets that ``side`` sends.
        """
        names, others = self._names_of(side), self._names_of(other)
        if not names or (others and {*self._links.named(others)} <= {*self._links.named(names)}):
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
        machine = self._free_machine(name, site)

        async def run_program() -> None:
            machine.report_ready()
            await program()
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
            every_s, lasting_s: The mean pause before a fault, and its mean length. ``lasting_s`` is also the
                mean offset of a clock.
        """
        kinds = tuple(known_name(kind, KINDS) for kind in kinds)
        if unknown := [kind for kind in kinds if kind not in KINDS]:
            raise InvalidRequest(f"unknown fault kind {unknown[0]!r}; available: {', '.join(KINDS)}")
        if not checked("every_s", every_s) + checked("lasting_s", lasting_s):
            raise InvalidRequest("every_s or lasting_s must be above 0")
        faults = RandomFaults(self, self._machines, self._selection, every_s, lasting_s)
        return faults.running(kinds or DEFAULT_KINDS)

    # Names.

    def _known_names(self) -> set[str]:
        return {name for machine in self._by_host.values() for name in (machine.name, machine.site)} - {""}

    def _names_of(self, side: Side) -> Names:
        given = side if isinstance(side, Iterable) and not isinstance(side, str) else [side]
        names, known = frozenset(map(_name_of, given)), self._known_names()
        if unknown := sorted(names - known):
            raise InvalidRequest(
                f"unknown node or site {unknown[0]!r}; available: {', '.join(sorted(known))}"
            )
        return names

    def _named(self, side: Side) -> list[ProgramMachine]:
        return self._links.named(self._names_of(side))

    def _running(self, side: Side) -> list[ProgramMachine]:
        if (machines := self._named(side)) == [self._by_host[_STORY_HOST]]:
            raise InvalidRequest("the story itself cannot be paused or killed; run that code with start()")
        return [machine for machine in machines if machine.alive]

    def _new_machine(self, name: str, host: str) -> ProgramMachine:
        self._by_host[host] = ProgramMachine(name, host, self._loop, self._network, self._trace, SimFiles())
        return self._by_host[host]

    def _free_machine(self, name: str, site: str) -> ProgramMachine:
        if name not in self._machines:
            self._machines[name] = self._new_machine(name, host_of(len(self._machines)))
        if (machine := self._machines[name]).alive:
            raise InvalidRequest(f"{name} is already running; stop or crash it first")
        self._assign_site(machine, site)
        return machine

    def _assign_site(self, machine: ProgramMachine, site: str) -> None:
        machine.site, setup = site, self.history.setup
        nodes = {known.name: known.site for known in self._machines.values() if known.has_node}
        has_sites = len({known.site for known in self._machines.values()} - {""}) > 1
        setup.nodes, setup.sites = tuple(nodes), tuple(nodes.values()) if has_sites else ()
        setup.programs = {known.name: known.site for known in self._machines.values() if not known.has_node}
        self._links.apply_partitions()

    # Calls of ``running.py``.

    def _wall_ns(self) -> int:
        """The Unix time on the machine whose code is running."""
        offset_ms = self._by_host[PROCESS.get(self._loop.harness).host].clock.offset_ms
        return (EPOCH_MS + offset_ms) * 1_000_000 + int(self.now_s * 1e9)

    def _arguments_without_effect(self) -> Iterator[tuple[str, str]]:
        """Yield each argument that the whole run has not used, with the reason."""
        selection = self._selection
        for name in sorted(self._links.configured - self._known_names()):
            yield f"the setting for a link of {name!r}", "no machine or site has this name"
        if self._rtt_ms not in (RTT_MS, 0) and not self._links.has_crossed_sites:
            yield "rtt_ms", "no message was sent between two sites that have this round-trip time"
        if selection.entered < selection.blocks:
            yield "random_faults", "use it in `async with`"
        elif selection.blocks and not self._machines:
            yield "random_faults", "no node or program has started"
        for label in sorted({*(selection.only or ())} - selection.struck.keys()):
            yield f"only_faults={label!r}", "no such random fault has struck"

    # The loop's hook for ``open_node``.

    @asynccontextmanager
    async def _run_node(
        self, config: NodeConfig, registry: Registry, policies: Policies, join_timeout_ms: int
    ) -> AsyncIterator[EmbeddedNode]:
        if config.limits.memory_max:
            warn_of_no_effect("memory_max", "the memory of the real process differs from run to run")
        if config.tls.cert:
            warn_of_no_effect("tls_cert", "connections are not encrypted")
        config = replace(config, limits=replace(config.limits, memory_max=0))
        if (host := PROCESS.get(self._loop.harness).host) != _STORY_HOST:
            machine = self._by_host[host]
            if config.zone != SETTINGS["zone"].default and machine.site not in ("", config.zone):
                reason = f"its machine is at the site {machine.site!r}"
                warn_of_no_effect(f"for the links of {machine.name}, zone={config.zone!r}", reason)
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
        machine.has_node = True
        self._assign_site(machine, machine.site or config.zone)
        opener = partial(open_simulated, leftovers=self._leftovers, engines=config.parts.engines)

        def open_watched_engine(*arguments: Any) -> Any:
            self._network.recorder.watch(machine, engine := partial(open_engine, opener=opener)(*arguments))
            return engine

        environment = Environment(
            worker=SimWorker(self._loop, lambda: self._rng.expovariate(1 / _SYNC_S)),
            clock=machine.clock,
            entropy=SeededEntropy(self._rng.getrandbits(64)),
            files=machine.disk,
            names=SimulatedNames(self._network),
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


def _name_of(target: Target) -> str:
    return target._machine.name if isinstance(target, SimulatedNode) else str(target)
