"""Runs one plan: clients work during faults, then the cluster heals, and its final state is recorded.

``run.py`` calls ``World.live``. The invariant ``X`` stands for an unexpected exception, error or exit.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Container, Sequence
from functools import partial
from typing import Any, Final

from sadik.comms.transport import Identity
from sadik.ids import NodeId, stamp_ms
from sadik.kernels import versions
from sadik.members.proof_record import OLD_COPY
from sadik.members.view import View
from sadik.node import identity
from sadik.node.repair.hints.records import Hint
from sadik.sim.clients.client import OperationJournal, SimClient
from sadik.sim.clients.http_client import HttpClient
from sadik.sim.clients.session_client import SessionClient
from sadik.sim.exact.oversight import StrongBucketChecks
from sadik.sim.history import (
    REPLACED,
    Bound,
    End,
    Fault,
    FaultKind,
    History,
    MemberSeen,
    Owners,
    Recovery,
    Run,
    Setup,
    StoredSet,
    Suspicion,
)
from sadik.sim.nodes.cluster import NotInTime, SimCluster
from sadik.sim.nodes.node import SimNode
from sadik.sim.nodes.witness import BUCKET, address_of, watch_deliveries
from sadik.sim.profiles.fault_injection import Nemesis
from sadik.sim.profiles.final_state import (
    count_node_states,
    count_purged_keys,
    node_end,
    partition_owners,
    stored_sets,
)
from sadik.sim.profiles.healed import FinalRequests
from sadik.sim.profiles.operators import Operators
from sadik.sim.profiles.run_plan import Plan, Step
from sadik.sim.records.attribution import fill_in_dots
from sadik.sim.records.findings import Findings
from sadik.sim.records.placements import LayoutTracker
from sadik.sim.records.sometimes import RareStateCounts
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.disk_faults import CrashPoint
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.loop import PROCESS, VirtualLoop, process_of
from sadik.sim.runtime.outside import SeededEntropy, true_ms
from sadik.sim.shape import MIB

READY_S: Final = 20.0
CONVERGE_WITHIN_S: Final = 30.0
CONVERGE_WITHOUT_EXCHANGE_S: Final = 180.0
"""The time to converge without periodic anti-entropy. Nodes check for lost hints once a minute."""
ROT: Final[tuple[FaultKind, ...]] = ("flip", "torn")
"""The faults after which a node may refuse to start on its disk."""
DAMAGE: Final[tuple[FaultKind, ...]] = (*ROT, *REPLACED, "sync_failed", "eio")
"""The faults after which a disk may differ from what the node wrote."""
LOSSES: Final[tuple[FaultKind, ...]] = (*DAMAGE, "power_cut", "full")
"""The faults after which a disk may lack acknowledged writes."""
_OVERTIME_FACTOR: Final = 1.5
"""Clients drop their remaining steps after this multiple of ``Plan.horizon_s``."""
_TASKS_MAX: Final = 30
_POLL_S: Final = 0.1


class World:
    """Runs one plan on a cluster, and records its history.

    Attributes:
        history: The history of the run, which grows while ``live`` runs.
        findings: Violations that were found during the run, and need no checker.
    """

    def __init__(
        self,
        plan: Plan,
        loop: VirtualLoop,
        trace: EventLog,
        disks: dict[str, SimFiles] | None,
    ) -> None:
        self.plan = plan
        self._converge_within_s = (
            CONVERGE_WITHIN_S if plan.shape.exchange_interval_ms else CONVERGE_WITHOUT_EXCHANGE_S
        )
        self.loop = loop
        self.trace = trace
        self.history = History()
        self.findings = Findings()
        self.sometimes = RareStateCounts()
        self.cluster = SimCluster(
            plan.shape,
            loop,
            trace,
            str(plan.seed),
            conditions=plan.weather,
            disks=disks,
            sync_s=plan.sync_s,
            with_http=plan.http > 0 or plan.shape.exact_n > 0,
        )
        self.cluster.forgets = plan.night_s > 0 or plan.proof_pause_s > 0
        self._formed = disks is not None
        self._retried_nodes: set[str] = set()
        self._flushed_ms = 0
        self._runs: dict[str, Run] = {}
        self._ended_ms: dict[str, float] = {}
        self._suspected: dict[str, dict[NodeId, Suspicion]] = {}
        self._member_states: dict[tuple[str, str], tuple[int, str]] = {}
        self._sets_at_crash: dict[str, list[StoredSet]] = {}
        if plan.skew_ms:
            rng = random.Random(f"{plan.seed}/clocks")
            for node in self.cluster.nodes.values():
                node.clock.offset_ms = rng.randint(-plan.skew_ms, plan.skew_ms)
        self._nemesis = Nemesis(self.cluster, self.history, self.sometimes, self.now_ms)
        self._placements = LayoutTracker(self.cluster, self.now_ms)
        self._operators = Operators(self.cluster, self.history, self.sometimes, self.now_ms)
        self._journal = OperationJournal(self.history, trace, self.now_ms, self._reply_sent_ms)
        self._strong = StrongBucketChecks(plan, self.cluster, self._journal, self.findings, self.sometimes)
        self._nemesis.may_lose = self._strong.may_lose
        loop.set_exception_handler(self._on_exception)
        for node in self.cluster.nodes.values():
            node.on_start = self._on_start
            node.on_end = self._on_end
            node.on_long_turn = partial(self.findings.add, "L2")

    def now_ms(self) -> float:
        """The Unix time in milliseconds, without clock skew."""
        return true_ms(self.loop)

    def _reply_sent_ms(self, host: str) -> float:
        sent_s = self.cluster.network.last_reply_s.get(host)
        return -1 if sent_s is None else true_ms(self.loop, sent_s)

    # The phases of a run.

    async def live(self) -> None:
        """Run the whole plan, and complete ``history``."""
        self.history.add(self._setup())
        cluster = self.cluster
        if self._formed:
            cluster.start()
        else:
            await cluster.form()
        await cluster.wait_until(cluster.is_ready, "all nodes serve", READY_S)
        await self._strong.wait_until_converged()
        await self._run_clients_and_faults()
        healed_ms, agreed_ms = await self._heal()
        final = FinalRequests(self.plan, cluster, self.history, self.findings, self.client)
        if self.plan.lost:
            await final.use_core(healed_ms)
            if self.plan.rearrangements:
                await self._operators.give_up(self.cluster.lost[0])
        await self._strong.read_everything()
        await final.use_every_node()
        equal_ms = await self._wait_until_converged()
        for node in 2 * cluster.up():
            # Garbage collection must not change the final reads. It runs twice, as one step may only end a
            # round.
            self.loop.post(node.process, self.loop.now_s, node.node.collect)
        await final.read_everything()
        await final.look_at_types()
        await final.browse_queues()
        # Slow replies may have caused new hints, and the reads may have found damaged records.
        try:
            await cluster.wait_until(
                lambda: not (cluster.hints() or cluster.in_flight() or cluster.differences(rot=True)),
                "all replicas have converged and all requests are answered",
                self._converge_within_s,
            )
        except NotInTime as error:
            left = f"{cluster.hints()} hints, {cluster.in_flight()} requests, {cluster.differences(rot=True)}"
            self.findings.add("C1", f"{error}: {left}")
        await final.list_everything()
        await self._strong.wait_until_converged()
        self._strong.look()
        self._record_final_state(End(healed_ms, equal_ms, healed_ms, agreed_ms))

    def _setup(self) -> Setup:
        plan, shape = self.plan, self.plan.shape
        return Setup(
            seed=plan.seed,
            profile=plan.profile,
            nodes=tuple(shape.names),
            n=shape.replicas,
            r=shape.quorums[0],
            w=shape.quorums[1],
            durability=shape.sync,
            sync_interval_ms=shape.sync_interval_ms,
            sync_stall_ms=1000 * 100 * plan.sync_s,
            skew_ms=max(
                [plan.skew_ms, *(abs(fault.amount) for fault in plan.disturbances if fault.kind == "clock")]
            ),
            # Any hint may expire during a night.
            hint_life_ms=0 if plan.night_s else shape.hint_age_ms,
            forgets=self.cluster.forgets,
            converge_within_ms=1000 * self._converge_within_s,
            agree_within_ms=1000 * READY_S,
            # Very slow packets look like silence, so failure detection is not checked then.
            detect_within_ms=0
            if plan.weather.slow
            else shape.peer_timeout_ms + 2 * shape.heartbeat_interval_ms,
        )

    async def _run_clients_and_faults(self) -> None:
        """Run the first phase, in which clients work while faults strike."""
        plan = self.plan
        until_s = self.loop.now_s + _OVERTIME_FACTOR * plan.horizon_s
        steps: list[list[Step]] = [[] for _ in range(plan.clients)]
        for step in plan.steps:
            steps[step.client].append(step)
        clients = [self.client(number) for number in range(plan.clients)]
        works: list[asyncio.Task[None]] = [
            self.loop.spawn(client.process, client.run(steps[client.number], until_s), "client")
            for client in clients
        ]
        works += self._strong.start_clients(_OVERTIME_FACTOR * plan.horizon_s)
        night = asyncio.ensure_future(self._nemesis.pass_night(plan.night_s, plan.rhythms))
        changes = asyncio.ensure_future(self._operators.run(plan.rearrangements))
        await self._nemesis.run(plan.disturbances)
        await night
        await changes
        await self.cluster.wait_for(
            works, "the clients have finished", _OVERTIME_FACTOR * plan.horizon_s + 30
        )
        for work in works:
            # A bug of the simulator shows here.
            work.result()
        self.sometimes.see("stale read noticed", sum(client.stale_reads for client in clients))

    def client(self, number: int) -> SimClient:
        """Make a client. The plan decides by its number whether it uses a session, HTTP or RESP."""
        addresses = [(node.name, node.address) for node in self.cluster.nodes.values()]
        arguments = (number, self.loop, self._journal, addresses)
        named: Any = {
            "timeout_s": 2.5 * self.plan.shape.request_timeout_ms / 1000,
            "copies": self.plan.shape.replicas,
        }
        if number < self.plan.sessions:
            entropy = SeededEntropy(f"{self.plan.seed}/client {number}")
            return SessionClient(*arguments, **named, entropy=entropy)
        if self.plan.clients - self.plan.http <= number < self.plan.clients:
            return HttpClient(*arguments, **named)
        return SimClient(*arguments, **named)

    async def _heal(self) -> tuple[float, float]:
        """End all faults. Returns the time of that, and the time at which all nodes agreed (-1 for never)."""
        cluster = self.cluster
        cluster.network.reset_link_conditions()
        for number in self.plan.lost:
            self._lose_node(list(cluster.nodes.values())[number])
        healed_ms = self.now_ms()
        self.trace.note("healed")
        try:
            await cluster.wait_until(
                self._restart_and_check_ready, "all nodes serve and see each other as up", READY_S
            )
        except NotInTime as error:
            down = [f"{node.name}: {node.failure}" for node in cluster.nodes.values() if not node.up]
            self.findings.add("C2", f"{error}; nodes down: {down}, layouts: {cluster.layouts()}")
            return healed_ms, -1
        return healed_ms, self.now_ms()

    def _restart_and_check_ready(self) -> bool:
        """Restart the nodes that are down and not lost. Returns whether the cluster is ready."""
        for node in self.cluster.nodes.values():
            if not node.alive and node.name not in self.cluster.lost:
                self._start_again(node)
        return self.cluster.is_ready()

    def _start_again(self, node: SimNode) -> None:
        if node.failure:
            self.trace.note("refuses", node.name, node.failure)
            self._handle_failed_node(node)
        node.start()

    def _handle_failed_node(self, node: SimNode) -> None:
        """Handle a node that has exited on its own as an operator would.

        A damaged, outdated or foreign disk is replaced with an empty one. After a transient error, such as no
        space for the identity record, the node keeps its disk.
        """
        now_ms = self.now_ms()
        own_faults = [fault for fault in self.history.faults if node.name in fault.nodes]
        ended_ms = self._ended_ms[node.name]
        full = any(
            fault.kind == "full" and fault.start_ms <= ended_ms <= fault.until_ms for fault in own_faults
        )
        if full and f"{identity.FILE_NAME}.new" in node.failure:
            self.history.add(Fault("crash", now_ms, now_ms, (node.name,)))
            return
        last = self._nemesis.last_end.get(node.name)
        foreign = last is not None and last.kind == "copied"
        slept = self.plan.night_s > 0 and "this node was away" in node.failure
        is_old = node.failure == OLD_COPY and any(fault.kind in ("restored", *ROT) for fault in own_faults)
        if is_old or (node.failure.startswith("WrongFormat") and (foreign or slept)):
            self._adopt_empty_disk(node)
            return
        corrupt = any(fault.kind in ROT for fault in own_faults)
        if node.name not in self._retried_nodes and not (
            corrupt and node.failure.startswith("CorruptRecord")
        ):
            # The disk may be intact after a failed read or sync, so it gets a second try.
            self._retried_nodes.add(node.name)
            self.history.add(Fault("crash", now_ms, now_ms, (node.name,)))
            return
        if not node.failure.startswith("CorruptRecord") or not corrupt:
            self.findings.add("X", f"{node.name} exited unexpectedly: {node.failure}")
        self.sometimes.see("damaged disk refused")
        self._adopt_empty_disk(node)

    def _adopt_empty_disk(self, node: SimNode) -> None:
        now_ms = self.now_ms()
        self.history.add(Fault("wiped", now_ms, now_ms, (node.name,)))
        node.wipe()

    def _lose_node(self, node: SimNode) -> None:
        """Cut the power of a node permanently."""
        if node.alive:
            node.power_cut(random.Random(self.plan.seed))
        self.cluster.lost.append(node.name)
        self.history.add(Fault("power_cut", self.now_ms(), nodes=(node.name,)))
        self.sometimes.see("node lost for good")

    async def _wait_until_converged(self) -> float:
        """Wait until rebalancing is done and replicas are equal. Returns that time, or -1 on timeout."""
        cluster = self.cluster
        until_s = self.loop.now_s + self._converge_within_s
        while self.loop.now_s < until_s:
            waits = cluster.is_moving() or cluster.hints() or cluster.in_doubt()
            if not (waits or cluster.differences(rot=False)):
                return self.now_ms()
            await asyncio.sleep(_POLL_S)
        return -1

    # Events of nodes.

    def _on_start(self, node: SimNode) -> None:
        now_ms = self.now_ms()
        self.history.add(run := Run(node.name, now_ms))
        self._runs[node.name] = run
        if self.plan.proof_pause_s:
            node.node.proof_leader.pause_s = self.plan.proof_pause_s
        self._watch(node)
        held = self._sets_at_crash.pop(node.name, None)
        fault = self._nemesis.last_end.pop(node.name, None)
        if fault is None:
            return
        if fault.kind in REPLACED:
            self.sometimes.see("resurrection tried")
        damage = [other for other in self.history.faults if node.name in other.nodes and other.kind in DAMAGE]
        intact = fault.kind in ("crash", "derived") and all(
            other.until_ms < fault.start_ms for other in damage
        )
        if any(other.kind in ROT for other in damage) and node.node.engine.in_doubt:
            # Corruption stays on the disk, and only an intact snapshot can identify the records it destroyed.
            intact = False
        self.history.add(
            Recovery(
                node.name,
                now_ms,
                fault.kind,
                fault.start_ms,
                stored_sets(self.cluster, node),
                held if intact else None,
            )
        )

    def _watch(self, node: SimNode) -> None:
        """Record a node's suspicions, views and hint deliveries from now on.

        After a restart, each peer counts as suspected until it has a link.
        """
        suspected = self._suspected[node.name] = {}
        for name in self.cluster.nodes if node.runs > 1 else ():
            if name != node.name and not node.node.peers.is_up(NodeId(name)):
                suspected[NodeId(name)] = suspicion = Suspicion(node.name, name, self.now_ms())
                self.history.add(suspicion)

        def on_up(peer: Identity) -> None:
            if (suspicion := suspected.pop(peer.node, None)) is not None:
                suspicion.end_ms = self.now_ms()
                if peer.node not in node.node.members.view.nodes:
                    # The peer is not in the layout, so no view will count it.
                    suspicion.counted_ms = suspicion.end_ms

        def on_down(peer: NodeId, reason: str) -> None:
            suspected[peer] = suspicion = Suspicion(node.name, peer, self.now_ms())
            self.history.add(suspicion)

        self._placements.look()

        def on_view(view: View) -> None:
            self._placements.look()
            self._end_suspicions(node, {name for name, up in zip(view.nodes, view.up, strict=True) if up})
            self._note_members(node)

        node.node.peers.watch(on_up, on_down)
        node.node.members.subscribe(on_view)
        self._note_members(node)
        watch_deliveries(node.node.hints, partial(self._check_delivered_hints, node))

    def _end_suspicions(self, node: SimNode, counted: Container[str]) -> None:
        """Record that the ``counted`` nodes are up in a node's view again."""
        for suspicion in self.history.suspicions:
            if suspicion.by == node.name and suspicion.counted_ms < 0 and suspicion.node in counted:
                suspicion.counted_ms = self.now_ms()

    def _check_delivered_hints(self, node: SimNode, hints: Sequence[Hint]) -> None:
        """Check H1: the target of a delivered hint has stored it durably.

        Hints are skipped if the target's disk may have lost data, or if the key has moved.
        """
        view = node.node.members.view
        for hint in hints:
            target = self.cluster.nodes[str(hint.owner)]
            holders = view.owners(view.partition_of(hint.digest), self.plan.shape.n)
            if not hint.set or not target.up or hint.owner not in holders:
                continue
            flushed = versions.timestamp_max(hint.set) <= target.node.buckets.get(BUCKET).flushed_at
            if flushed or any(
                fault.kind in LOSSES and target.name in fault.nodes for fault in self.history.faults
            ):
                continue
            held = bytes(target.node.engine.read_batch(1, hint.digest, MIB).data)
            if versions.merge(held, hint.set) != held:
                key = address_of(hint.name)[1]
                self.findings.add(
                    "H1", f"{node.name} dropped a hint of {key!r} that {target.name} had not stored"
                )
                continue
            engine: Any = target.node.engine
            safe = engine.on_disk(hint.digest)
            if versions.merge(safe, hint.set) != safe:
                key = address_of(hint.name)[1]
                self.findings.add(
                    "H1",
                    (f"{node.name} dropped a hint of {key!r} that {target.name} had not yet synced to disk"),
                )

    def _note_members(self, node: SimNode) -> None:
        """Record the changes in a node's table of members."""
        for peer in self.cluster.nodes:
            member = node.node.members.member(NodeId(peer))
            known = self._member_states.get((node.name, peer))
            if member is not None and known != (seen := (member.incarnation, member.state)):
                self._member_states[node.name, peer] = seen
                self.history.add(MemberSeen(node.name, peer, self.now_ms(), *seen))

    def _on_end(self, node: SimNode, whole: bool) -> None:
        """Record the end of a node's run. ``whole`` says whether its disk keeps all data."""
        self._ended_ms[node.name] = self.now_ms()
        self._sets_at_crash.pop(node.name, None)
        if node.up:
            if whole:
                self._sets_at_crash[node.name] = stored_sets(self.cluster, node)
            self._count_rare_states(node)
            if any(share.hints for share in node.node.hints.owners().values()):
                self.sometimes.see("hint during restart")
        self._close_run(node)

    def _close_run(self, node: SimNode) -> None:
        run = self._runs.pop(node.name, None)
        if run is not None:
            run.actors = tuple(node.actors)
            run.end_ms = self.now_ms()
        for suspicion in self._suspected.pop(node.name, {}).values():
            suspicion.end_ms = self.now_ms()
        self._end_suspicions(node, self.cluster.nodes)
        node.actors.clear()

    def _on_exception(self, loop: Any, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(error, CrashPoint):
            self.sometimes.see("crash in a disk operation")
            return
        if self.trace.stopped:
            # Errors of the teardown do not count.
            return
        self.findings.add("X", f"{context['message']}: {type(error).__name__}: {error}")
        self.trace.note("exception", context["message"], repr(error))

    def on_log(self, record: logging.LogRecord) -> None:
        """Handle a record of a node's log. A logged exception becomes a finding."""
        if self.trace.stopped:
            return
        if record.exc_info and record.exc_info[1] is not None:
            self.findings.add("X", f"{record.getMessage()}: {record.exc_info[1]!r}")
        elif record.levelno >= logging.ERROR and self.plan.shape.exact_n:
            self.findings.add("X", f"{record.name} logged an error: {record.getMessage()}")
        if self.trace.has_sink:
            process = PROCESS.get(self.loop.harness)
            self.trace.tell("log", f"{process.name.partition('.')[0]}: {record.getMessage()}")

    # The end.

    def _record_final_state(self, end: End) -> None:
        cluster = self.cluster
        fill_in_dots(self.history, cluster.witness)
        self.history.repaired += cluster.witness.repaired
        for node in cluster.up():
            tasks = sum(process_of(task) is node.process for task in asyncio.all_tasks(self.loop))
            self.history.add(Bound("tasks at rest", tasks, _TASKS_MAX, node.name))
            self._count_rare_states(node)
            self._note_members(node)
            self._close_run(node)
            end.nodes.append(node_end(cluster, node))
        count_purged_keys(self.sometimes, self.history, end)
        end.flushed_ms = self._flushed_ms
        n = self.plan.shape.replicas
        keys = sorted({operation.key for operation in self.history.operations})
        end.owners += [Owners(key, tuple(cluster.preference(key)[:n])) for key in keys]
        if self.plan.rearrangements:
            self._placements.look()
            end.placements = self._placements.owners(keys, n)
        end.partitions += partition_owners(cluster.up()[0].node.members.view, n)
        self.history.add(end)
        self.history.phases[-1].end_ms = self.now_ms()

    def _count_rare_states(self, node: SimNode) -> None:
        """Count the rare states that a node's metrics show, and note its newest flush timestamp."""
        self._flushed_ms = max(self._flushed_ms, stamp_ms(node.node.buckets.get(BUCKET).flushed_at))
        self._strong.count(node)
        count_node_states(self.sometimes, self.history, node)
