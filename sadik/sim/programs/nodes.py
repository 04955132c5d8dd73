"""Opens the nodes of ``open_node`` with the disk, clock and network of a simulated machine."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

from sadik.config import SETTINGS, NodeConfig
from sadik.metrics.registry import Registry
from sadik.node.embedded_node import EmbeddedNode, run_node
from sadik.node.environment import Environment, open_engine, open_hint_engine
from sadik.node.policies import Policies
from sadik.settings import Address
from sadik.sim.nodes.node import HINT_TABLES
from sadik.sim.programs.hosting import ProgramMachine, SimulatedNode, StoryNode
from sadik.sim.programs.journal import Journal
from sadik.sim.programs.loop import warn_of_no_effect
from sadik.sim.programs.machines import STORY_HOST, Machines
from sadik.sim.programs.network import ProgramNetwork, SimulatedNames
from sadik.sim.runtime.guest_engine import open_simulated
from sadik.sim.runtime.loop import PROCESS
from sadik.sim.runtime.outside import SeededEntropy, SimWorker

_SYNC_S: Final = 0.002


class NodeOpener:
    """Opens a node in the calling program's process, or on a new machine if the story calls.

    Attributes:
        journal: Records the requests to all nodes.
        leftovers: Closes the plug-in engines of killed nodes, at the end of the run.
    """

    def __init__(self, network: ProgramNetwork, machines: Machines, rng: random.Random) -> None:
        self.journal = Journal(network.history, network.trace.names, network.recorder.now_ms)
        self.leftovers = ExitStack()
        self._loop, self._network, self._machines, self._rng = network.loop, network, machines, rng

    @asynccontextmanager
    async def run_node(
        self, config: NodeConfig, registry: Registry, policies: Policies, join_timeout_ms: int
    ) -> AsyncIterator[EmbeddedNode]:
        """The loop's hook for ``open_node``."""
        if config.limits.memory_max:
            warn_of_no_effect("memory_max", "the memory of the real process differs from run to run")
        if config.tls.cert:
            warn_of_no_effect("tls_cert", "connections are not encrypted")
        config = replace(config, limits=replace(config.limits, memory_max=0))
        if (host := PROCESS.get(self._loop.harness).host) != STORY_HOST:
            machine = self._machines.by_host[host]
            if config.zone != SETTINGS["zone"].default and machine.site not in ("", config.zone):
                reason = f"its machine is at the site {machine.site!r}"
                warn_of_no_effect(f"for the links of {machine.name}, zone={config.zone!r}", reason)
            async with self._open(machine, config, registry, policies, join_timeout_ms) as node:
                yield SimulatedNode(machine, self.journal).attach(node)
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

        own = self._machines.free(str(config.node_id), config.zone)
        story_node = StoryNode(own, self.journal, reopen)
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
        self._machines.assign_site(machine, machine.site or config.zone)
        opener = partial(open_simulated, leftovers=self.leftovers, engines=config.parts.engines)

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
        # Programs may share a loopback address, but the other nodes must be able to tell two nodes apart.
        self._network.check_free(config.peer.host, config.peer.port)
        if config.advertise is not None:
            self._network.publish(config.advertise, machine.host, config.peer.port)
        async with run_node(config, environment, join_timeout_ms) as node:
            self._network.trace.meet(machine.name, node.store.actor)
            self._network.trace.meet(machine.name, node.fallback.actor, "*")
            self._network.history.setup.durability = (
                "memory" if config.storage.engine == "memory" else config.storage.sync
            )
            yield node
