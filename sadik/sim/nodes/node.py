"""One simulated machine with its node process, which can be started, stopped, paused and killed.

A *run* is one lifetime of the process, from a start until it stops or is killed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any, Final

from sadik.api.full_node import FullNode
from sadik.api.process import Serving, assemble
from sadik.config import NodeConfig
from sadik.errors import SadikError
from sadik.metrics.registry import Registry
from sadik.node.environment import Environment, open_engine, open_hint_engine
from sadik.node.identity import IdentityRecord
from sadik.node.joining import join_cluster
from sadik.node.policies import Policies
from sadik.settings import Address
from sadik.sim.nodes.effort import TurnCounter
from sadik.sim.nodes.witness import (
    OnStored,
    PreviousSet,
    Witness,
    actor_and_ephemeral,
    address_of,
    watch_data,
    watch_hints,
)
from sadik.sim.policy import Policy, node_policies
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.guest_engine import open_simulated
from sadik.sim.runtime.loop import Abandoned, Process, VirtualLoop
from sadik.sim.runtime.machine import Machine
from sadik.sim.runtime.network import Network
from sadik.sim.runtime.outside import SeededEntropy, SimWorker

PEER_PORT: Final = 7381
RESP_PORT: Final = 7379
HTTP_PORT: Final = 7380
HINT_TABLES: Final = 1024
"""Tables of the index of hints. A run has few hints, and each start and scan costs time for every table."""


def host_of(number: int) -> str:
    """The address of node ``number``, counted from 0."""
    return f"127.0.{1 + number // 250}.{1 + number % 250}"


class SimNode(Machine):
    """A simulated machine that runs ``sadik-node``.

    Args:
        witness: Records all that the node stores. With None, the work per turn (``effort.py``) is not counted
            either.

    Attributes:
        config: The configuration of the next run.
        policies, policy: Each run gets its own copy of these.
        serving: The assembled node; None while it is not up.
        failure: Why the last run has exited on its own, or ``""``.
        accepts: The storage option, ``accept_loss`` or ``accept_old_copy``, with which runs start until one
            has served.
        on_start: Called when a run has opened its disk and serves.
        on_long_turn: Called with the description of a turn that touches too many items.
        sync_s: Returns the duration of the next fsync. A change applies from the next start on.
        watch_engine: Called with each data engine that is opened.
    """

    def __init__(
        self,
        name: str,
        host: str,
        config: NodeConfig,
        *,
        loop: VirtualLoop,
        network: Network,
        trace: EventLog,
        witness: Witness | None,
        seed: str,
        disk: SimFiles,
        sync_s: Callable[[], float],
        with_http: bool = False,
    ) -> None:
        super().__init__(name, host, loop, network, trace, disk)
        self.config = config
        self.policies = Policies()
        self.policy: Policy | None = None
        self.serving: Serving | None = None
        self.failure = ""
        self.accepts = ""
        self.actors: list[int] = []
        self.on_start: Callable[[SimNode], None] = lambda node: None
        self.on_long_turn: Callable[[str], None] = lambda text: None
        self.watch_engine: Callable[[SimNode, Any], None] = lambda node, engine: None
        self._witness = witness
        self._seed = seed
        self.sync_s = sync_s
        self.cold_read_s: Callable[[], float] | None = None
        self._with_http = with_http
        self._main: asyncio.Task[None] | None = None
        self._stopping: asyncio.Event | None = None

    def __repr__(self) -> str:
        return f"<node {self.name}, run {self.runs}>"

    @property
    def up(self) -> bool:
        """Whether the node is alive and has finished its start."""
        return self.process.alive and self.serving is not None

    @property
    def node(self) -> FullNode:
        assert self.serving is not None, f"node {self.name} is not serving"
        return self.serving.node

    @property
    def address(self) -> Address:
        """The address for Redis clients."""
        return Address(self.host, RESP_PORT)

    # Start and stop.

    def start(self) -> None:
        """Start a run; ``up`` tells when it serves."""
        self._begin_run()
        self.failure = ""
        self.serving = None
        self.effort = TurnCounter(self._loop, self.process, self.on_long_turn)
        self._main = self._loop.spawn(self.process, self._run(self.process), "node")

    async def _run(self, process: Process) -> None:
        self._stopping = asyncio.Event()
        entropy = SeededEntropy(f"{self._seed}/{self.name}/{self.runs}")
        worker = SimWorker(self._loop, self.sync_s, self.cold_read_s)
        self.disk.page_cache.is_small = is_cold = self.cold_read_s is not None
        # A major page fault in each tick makes the node forget which pages it has fetched.
        faults = count(step=is_cold)
        config = self.config
        policies, may_gather = node_policies(self.policies, self.policy)
        leftovers = contextlib.ExitStack()
        opener = partial(open_simulated, leftovers=leftovers, engines=config.parts.engines)
        environment = Environment(
            worker=worker,
            clock=self.clock,
            entropy=entropy,
            files=self.disk,
            policies=policies,
            registry=Registry(process=self._with_http),
            usage=lambda: (0, next(faults)),
            open_engine=partial(self._open_engine, opener),
            open_hint_engine=partial(self._open_hint_engine, opener),
        )
        if self.accepts:
            option: dict[str, Any] = {self.accepts: True}
            config = replace(config, storage=replace(config.storage, **option))
        try:
            async with contextlib.AsyncExitStack() as end:
                joined = await join_cluster(config, environment)
                end.callback(worker.close)
                serving = await assemble(
                    config, environment, end, joined=joined, with_http=self._with_http, may_gather=may_gather
                )
                serving.node.members.on_fault.subscribe(lambda reason: self._stop_with_failure(reason))
                self._register_actors(serving.node)
                if self._witness is not None:
                    self.effort.begin(serving.node)
                self.serving, self.accepts = serving, ""
                self.on_start(self)
                try:
                    await self._stopping.wait()
                except Abandoned:
                    # Skip the orderly shutdown.
                    end.pop_all()
                    raise
        except (SadikError, OSError) as error:
            self.failure = f"{type(error).__name__}: {error}"
        finally:
            leftovers.close()
            self._trace.note("ended", self.name, self.failure)
        if self.failure:
            # The node has closed its engines, so they cannot be looked at.
            self.serving = None
        self._end_run(silent=False)

    def _open_engine(
        self, opener: Any, config: NodeConfig, birth: IdentityRecord, files: Any, clock: Any, entropy: Any
    ) -> Any:
        engine, witness = open_engine(config, birth, files, clock, entropy, opener), self._witness
        self.watch_engine(self, engine)
        if witness is None:
            return engine
        on_repair = partial(witness.note_repair, self.name)
        keep = self._track_engine(witness, engine, hinted=False)
        see = partial(self._on_stored_set, witness)
        return self.effort.watch(watch_data(engine, see, witness.attempt, on_repair, keep))

    def _track_engine(self, witness: Witness, engine: Any, *, hinted: bool) -> OnStored:
        synced = self.config.storage.sync == "always"
        return witness.track_engine(self.name, engine, hinted=hinted, synced=synced)

    def _register_actors(self, node: FullNode) -> None:
        self._store = node.store
        self._trace.meet(self.name, node.fallback.actor, "*")
        self._note_actor()

    def _note_actor(self) -> int:
        actor: int = self._store.actor
        if not self.actors or self.actors[-1] != actor:
            self.actors.append(actor)
            self._trace.meet(self.name, actor)
        return actor

    def _open_hint_engine(
        self, opener: Any, config: NodeConfig, birth: IdentityRecord, files: Any, clock: Any, entropy: Any
    ) -> Any:
        engine = open_hint_engine(config, birth, files, clock, entropy, HINT_TABLES, opener)
        witness = self._witness
        if witness is None:
            return engine
        keep = self._track_engine(witness, engine, hinted=True)
        see = partial(self._on_stored_hint, witness)
        return self.effort.watch(watch_hints(engine, see, witness.attempt, keep))

    def _on_stored_set(
        self, witness: Witness, name: bytes, encoded: Any, held: PreviousSet, asked: bool
    ) -> None:
        for actor in actor_and_ephemeral(self._note_actor()):
            witness.look(self.name, actor, address_of(name)[1], encoded, held, asked)

    def _on_stored_hint(self, witness: Witness, name: bytes, encoded: Any, digest: bytes) -> None:
        if self.serving is not None:
            node = self.node
            for actor in actor_and_ephemeral(node.fallback.actor):
                witness.look(
                    self.name,
                    actor,
                    address_of(name)[1],
                    encoded,
                    lambda: node.hints.sets_for([digest])[0],
                )

    def _stop_with_failure(self, reason: str) -> None:
        self.failure = reason
        assert self._stopping is not None
        self._stopping.set()

    def stop(self) -> None:
        """Begin an orderly stop, as SIGTERM does."""
        if self._stopping is not None and self.process.alive:
            self._trace.note("stop", self.name)
            self._stopping.set()

    def _end_run(self, *, silent: bool, whole: bool = False) -> None:
        super()._end_run(silent=silent, whole=whole)
        self.serving = None
