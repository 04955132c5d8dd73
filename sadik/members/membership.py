"""Membership of a running node: gossip rounds, links to the members, and a new view after every change.

``Membership`` owns the member table and the layout. It stores them, gossips them with the other shared
tables, keeps links to all members, and makes a new ``View`` whenever the layout or a link changes. Only calls
to other nodes are awaited.

The links are the failure detector (Dynamo 4.8.3): a node is up while this node has a link to it. It enters
the view only after a successful gossip exchange over that link. So both nodes know of each other's bucket
flushes and layout before they serve a request together.

A member is *present* unless it has left the cluster, *linked* while it is connected to this node, and
*absent* if it is present but not linked. ``gossip.py`` describes the messages.

Over 600 lines, as links, gossip and views all change the same few tables.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

import msgspec

from sadik.comms.dial import LogThrottle
from sadik.comms.links import Links
from sadik.comms.messages import DATA, Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Identity
from sadik.config import ClusterConfig
from sadik.env.awaiting import settle
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy, random_uint64
from sadik.env.listeners import Listeners
from sadik.env.worker import Done, Work
from sadik.errors import InvalidRequest, SadikError, StorageError, Unavailable
from sadik.ids import NodeId, node_of
from sadik.members.bootstrap import (
    JoinAnswer,
    JoinRequest,
    NodeInfo,
    encode_alive,
    open_layout,
    open_members,
)
from sadik.members.commits import Commits
from sadik.members.distances import nearest_first
from sadik.members.gossip import Gossip, GossipMessage, GossipResult, SharedTable
from sadik.members.health import MemberHealth
from sadik.members.layout import STEP_DESCRIPTIONS, Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.levels import OLDEST, MemberLevels, version_refusal
from sadik.members.ordering import PreferenceBuilder
from sadik.members.own_record import OwnRecord, admission
from sadik.members.persistence import ALIVE, Persistence
from sadik.members.plan import LayoutPlan
from sadik.members.proof_record import OLD_COPY, GossipedProofs, ProofRecord
from sadik.members.rebalancing_reports import RebalancingReport, RebalancingReports
from sadik.members.staging import LayoutState
from sadik.members.state import Member, absence_advice, as_document, presence, refusal
from sadik.members.statistics import MembersStatistics
from sadik.members.view import View
from sadik.settings import Address

log = logging.getLogger("sadik.members")

CALL_TIMEOUT_MS: Final = 2000
SPREAD_PEERS: Final = 3
"""The number of random nodes to which a local change is gossiped at once.

All other processes of this node also get it, because their clients take them for one server.
"""
SEED_ROUNDS: Final = 10
"""One in this many rounds goes to a seed, so separate groups of nodes find each other (Dynamo 4.8.2)."""
EXCHANGES_MAX: Final = 1000
"""The most exchanges with one node in a round. They are enough for the largest table of buckets."""
QUIET_MAX: Final = 2
"""A round ends after this many exchanges in a row that change nothing, even if the nodes still differ.

The first such exchange may only have shown what to send. After a second one, some record cannot be merged.
"""
ALIVE_INTERVAL_MS: Final = 60_000
REFUSAL_MS: Final = 30_000
"""A refusal is reported for this long. Dials and gossip renew it while both nodes run."""
TASKS_MAX: Final = 64
"""No new round begins while more tasks than this wait for answers."""

_MS: Final = 1_000_000


class Membership:
    """Keeps this node's member table, layout and view up to date, by gossip and from its links.

    Args:
        stored: The last values given to ``store``, by name.
        seed_state: For a new node, the same values from the answer to its JOIN.
        store: Persists a small value. If it raises StorageError, it is called again later.
        compute: Runs long computations in a thread, as ``Worker.compute``.
        shared: Further tables that gossip spreads, besides the members and the layout.
    Attributes:
        state: The layout and staged changes. Read only: changes go through the methods here.
        commits: Changes the layout.
        health: Clock offsets.
        proofs: The stored proofs of tombstone purging.
        reports: The step of the layout that each node has reached.
        view: The current view.
        on_fault: Called once with the reason, when ``fault`` is set.
        level_needed: Returns the lowest feature level with which a node is admitted.
    Raises:
        WrongFormat: This directory's node has left the cluster, or has lived on another directory since.
        CorruptRecord: ``stored`` cannot be read.
    """

    def __init__(
        self,
        node_info: NodeInfo,
        config: ClusterConfig,
        *,
        peers: Peers,
        transport: Links,
        clock: Clock,
        entropy: Entropy,
        stored: Mapping[str, bytes],
        seed_state: Mapping[str, bytes] | None = None,
        store: Callable[[str, bytes], None],
        compute: Callable[[Work, Done], None],
        shared: Sequence[SharedTable] = (),
        seeds: Sequence[Address] = (),
        level_needed: Callable[[], int] = lambda: OLDEST,
    ) -> None:
        self.node_info = node_info
        self.me = node_info.node
        self.on_fault: Listeners[[str]] = Listeners()
        self.level_needed = level_needed
        self._config = config
        self._peers = peers
        self._transport = transport
        self._clock = clock
        self._entropy = entropy
        self._store = store
        self._compute = compute
        self._seeds = tuple(seeds)
        self._table = open_members(stored or seed_state or {})
        self.state: LayoutState = open_layout(node_info, stored or seed_state or {})
        self.reports = RebalancingReports()
        self.health = MemberHealth(clock)
        self.proofs = ProofRecord(stored, store, is_founder=node_info.founder, directory=node_info.directory)
        self._gossip = Gossip([self._table, self.state, self.reports, *shared])
        self._persistence = Persistence(self._table, self.state, stored, store)
        self._alive_stored_ms: int | None = None
        self._links: dict[NodeId, Identity] = {}
        # The linked nodes with which a gossip exchange has succeeded. Only they can be up in the view.
        self._gossiped: dict[NodeId, None] = {}
        self._refusals: dict[NodeId, tuple[int, str]] = {}
        self._stopping: set[NodeId] = set()
        self._levels = MemberLevels(stored, store)
        self._log_throttle = LogThrottle(clock)
        self._since: dict[NodeId, tuple[int, int]] = {}
        self._dialled: dict[NodeId, str] = {}

        self._began = (clock.monotonic_ns(), clock.wall_ms())
        self._last_gossip_ns = self._began[0]
        self._counts = dict.fromkeys(("rounds", "failed", "changes", "rejected", "bytes_out", "bytes_in"), 0)
        self._tasks: set[asyncio.Task[None]] = set()
        self._running = False
        self._spreading = False
        self._unspread = False
        self._subscribers: list[Callable[[View], None]] = []

        self._own = OwnRecord(node_info, self._table, clock)
        self.commits = Commits(
            self.me,
            self.state,
            may_found=node_info.founder,
            peers=peers,
            clock=clock,
            spread=self.local_change,
            gossip_with=self._gossip_with,
            is_stored=lambda: self._persistence.has_layout,
        )
        self._preferences = PreferenceBuilder(self.state.layout, compute, self._update_view)
        self.view = View(1, self.state.layout, self.me, ())
        peers.admission = self.admit
        peers.is_checked = self._gossiped.__contains__
        transport.on_not_admitted = self._on_not_admitted
        peers.watch(self._on_up, self._on_down)
        peers.serve(Kind.GOSSIP, self._on_gossip)
        peers.serve(Kind.JOIN, self._on_join)
        peers.serve(Kind.VOTE, self._on_vote)

    @property
    def fault(self) -> str:
        """Reason why this node must stop, or empty: it has left, or another process runs under its id."""
        return self._own.fault

    @property
    def has_left(self) -> bool:
        """Whether this node has called ``leave``. Peers then reject it, and it stops without an error."""
        return self._own.record.state == "left"

    # Start and stop.

    def set_addresses(self, *, peer: str, resp: str, http: str) -> None:
        """Publish the addresses of this node, once its listeners are bound."""
        self._own.move(peer=peer, resp=resp, http=http)
        self.local_change()

    def start(self) -> None:
        """Dial seeds and members, and begin the rounds, on the running event loop."""
        self._running = True
        for seed in self._seeds:
            if str(seed) != self._own.record.peer:
                self._transport.introduce(seed)
        self._apply_changes()
        self._spawn(self._rounds)
        for node in self.linked():
            self._spawn(partial(self._gossip_with, node))

    async def stop(self) -> None:
        """End the rounds, and store the time of the stop. The links stay open."""
        self._running = False
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._alive_stored_ms = None
        self._store_changes()

    def subscribe(self, on_view: Callable[[View], None]) -> None:
        """Call ``on_view`` with every new view, as soon as it is made."""
        self._subscribers.append(on_view)

    async def leave(self, *, timeout_ms: int = CALL_TIMEOUT_MS) -> None:
        """Leave the cluster permanently. Returns once another node has learned of the departure.

        Raises:
            InvalidRequest: The layout still has this node.
            Unavailable: The departure is stored here, but no other node knows it yet. Gossip keeps trying.
        """
        if self.state.layout.number_of(self.me) >= 0:
            raise InvalidRequest(
                f"node {self.me} is still in the layout: run `sadik leave` and commit the plan first"
            )
        if self.me in self.state.layout.all_nodes:
            raise InvalidRequest(f"node {self.me} is still transferring its data to other nodes")
        self._own.depart()
        self._apply_changes()
        others = self._others()
        answered = await asyncio.gather(*(self._gossip_with(node, timeout_ms=timeout_ms) for node in others))
        # A node that knows of the departure closes its link, maybe before the other tables are equal.
        if not any(answered) and not any(self._gossip.has_same(node, self._table) for node in others):
            raise Unavailable("could not notify any other node that this node is leaving", maybe_applied=True)

    # The layout.

    def stage(self, change: LayoutChange) -> None:
        """Stage a change and spread it.

        A node that comes in has the labels and capacity of its member record, unless others are given.

        Raises:
            InvalidRequest: It does not fit, or the node that comes in is no member.
        """
        self.state.stage(self._with_member_labels(change))
        self.local_change()

    def revert(self) -> None:
        """Discard all staged changes."""
        self.state.revert()
        self.local_change()

    async def plan_ahead(self) -> None:
        """Compute the result of ``plan`` in advance, in the worker thread."""
        await self.compute(self.state.plan_ahead())

    async def compute(self, work: Work) -> None:
        """Run work in the worker thread, and ignore its errors."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._compute(work, lambda error: settle(done, None))
        await done

    async def plan_of(self, changes: Iterable[LayoutChange]) -> LayoutPlan:
        """Plan changes of the current layout without staging them, in the worker thread."""
        scratch = LayoutState(self.state.layout, self.node_info.placements)
        for change in changes:
            scratch.stage(self._with_member_labels(change))
        await self.compute(scratch.plan_ahead())
        return scratch.plan()

    def plan(self, partition_bytes: int = 0) -> LayoutPlan:
        """Plan of the commit that would be made now; see ``LayoutState.plan``."""
        plan = self.state.plan(partition_bytes)
        for node in sorted(set(plan.after.names) - set(plan.before.names)):
            record = self._table.get(node)
            if record is not None and record.state == "left" and not plan.refusal:
                return replace(plan, refusal=f"node {node} has left the cluster: run `sadik plan --revert`")
        return plan

    async def commit(self, plan: LayoutPlan, force: bool = False) -> Layout:
        """Make the plan's layout the cluster's; see ``Commits.commit``."""
        return await self.commits.commit(plan, force)

    def advance(self, layout: Layout) -> None:
        """Take the next step of a layout that is not settled, unless another one is current by now."""
        if self.state.layout == layout:
            self.state.advance()
            self.local_change()

    def report(self, mark: int, *, is_whole: bool) -> None:
        """Gossip which step of the layout this node has reached (``RebalancingReport``)."""
        is_moving = not self.state.layout.is_settled
        unlinked = tuple(sorted(node for node in self.present() if is_moving and not self._is_up(node)))
        known = self.reports.get(self.me)
        incarnation = self._own.record.incarnation
        if known is None or (known.mark, known.is_whole, known.unlinked) != (mark, is_whole, unlinked):
            number = known.number + 1 if known and known.incarnation >= incarnation else 1
            incarnation = max(incarnation, known.incarnation if known else 0)
            self.reports.put(RebalancingReport(self.me, incarnation, number, mark, unlinked, is_whole))
            self.local_change()

    def remove(self, node: NodeId) -> None:
        """End the membership of a node that is permanently down. Raises as ``MemberTable.remove``."""
        in_layout = node in self.state.layout.names
        self._table.remove(node, is_up=self._is_up(node), in_layout=in_layout, now_ms=self._clock.wall_ms())
        self.local_change()

    def catch_up(self, node: NodeId) -> None:
        """Gossip with a node at once, because it has another layout or other buckets than this one."""
        if self._running and node in self._links and len(self._tasks) <= TASKS_MAX:
            self._spawn(partial(self._gossip_with, node))

    def note_stop(self, node: NodeId) -> None:
        """Count a node as down in the view, because it is about to close its link."""
        if node in self._links:
            self._stopping.add(node)
            self._update_view()

    def share(self, table: SharedTable) -> None:
        """Gossip a further table. Call ``local_change`` after each change of it."""
        self._gossip.add(table)

    def links_have_level(self, level: int) -> bool:
        """Return True if all linked members are known to have a feature level."""
        return all((self._levels.of(node, run.actor) or 0) >= level for node, run in self._links.items())

    def has_level(self, level: int) -> bool:
        """Return True if all members are known to have a feature level."""
        return not self._below(level, self.present())

    def check_level(self, level: int, what: str, *, among: Sequence[NodeId] = ()) -> None:
        """Raise ``Unavailable`` unless the nodes ``among``, by default all members, have a feature level.

        Args:
            what: The feature, in the plural, for the error message.
        """
        lacking = self._below(level, among or self.present())
        if unheard := [node for node, known in lacking.items() if known is None]:
            reason = f"{what} need to know the version of node {', '.join(unheard)}, which is down"
            raise Unavailable(f"{reason}: {absence_advice(unheard, self.state.layout.names)}")
        if lacking:
            raise Unavailable(f"{what} need a newer version of Sadik on node {', '.join(lacking)}")

    def _below(self, level: int, nodes: Iterable[NodeId]) -> dict[NodeId, int | None]:
        """Return the other nodes whose latest run lacks a level, each with its own or None if unknown."""
        runs = {node: self._links.get(node) or self._table.get(node) for node in sorted({*nodes} - {self.me})}
        levels = {node: self._levels.of(node, run.actor) if run else None for node, run in runs.items()}
        return {node: known for node, known in levels.items() if known is None or known < level}

    def present(self) -> set[NodeId]:
        """The members that have not left, whether they are up or down."""
        return self._table.present()

    def absent(self) -> set[NodeId]:
        """The members without a link to this node."""
        return self.present().difference(self._links, [self.me])

    def _with_member_labels(self, change: LayoutChange) -> LayoutChange:
        if change.action not in ("join", "replace"):
            return change
        node = change.node if change.action == "join" else change.other
        member = self._table.get(node)
        if member is None or member.state == "left":
            raise InvalidRequest(
                f"node {node} is not a member of the cluster: start it with --seed-node first"
            )
        capacity = change.capacity or (member.capacity if change.action == "join" else 0)
        return msgspec.structs.replace(
            change, host=change.host or member.host, zone=change.zone or member.zone, capacity=capacity
        )

    # State for operators and metrics.

    def member(self, node: NodeId) -> Member | None:
        """Record of a node."""
        return self._table.get(node)

    def members(self) -> list[dict[str, Any]]:
        """All members, sorted by id, with their state as this node sees it; for the admin API."""
        links = [link for link in self._transport.statistics() if link.lane == DATA]
        round_trips_ns = {link.node: link.round_trip_ns for link in links}
        now_ns = self._clock.monotonic_ns()
        documents = []
        for record in self._table.records():
            since_ns, since_ms = self._since.get(record.node, self._began)
            state = presence(record, up=self._is_up(record.node), down_ms=(now_ns - since_ns) // _MS)
            known = state == "left" or record.node == self.me
            documents.append(
                as_document(
                    record,
                    state=state,
                    in_layout=self.state.layout.number_of(record.node) >= 0,
                    since_ms=record.changed_ms if known else since_ms,
                    round_trip_ms=round(round_trips_ns.get(record.node, 0) / _MS, 3),
                )
            )
        return documents

    def refusals(self) -> dict[NodeId, str]:
        """Return the members whose handshake or gossip either side refuses, each with the reason."""
        since_ns, unheard = (
            self._clock.monotonic_ns() - REFUSAL_MS * _MS,
            self.present() - self._gossiped.keys(),
        )
        return {
            node: reason
            for node, (at_ns, reason) in sorted(self._refusals.items())
            if at_ns > since_ns and node in unheard
        }

    def statistics(self) -> MembersStatistics:
        """Snapshot for metrics."""
        present = self.present()
        age_ms = (self._clock.monotonic_ns() - self._last_gossip_ns) // _MS if present - {self.me} else 0
        nodes = {*map(node_of, present)}
        live = len(nodes - {*map(node_of, [*self.absent(), *self.refusals()])})
        return MembersStatistics(
            members=len(nodes), live=live, gossip_age_ms=age_ms, rivals=self._own.rivals, **self._counts
        )

    def _is_up(self, node: NodeId) -> bool:
        return node == self.me or node in self._links

    # Links.

    def admit(self, identity: Identity) -> str:
        """Return why a peer's handshake is refused, or ``""``. A node without a cluster may only JOIN."""
        return self._why_outdated(identity) or admission(
            identity, self.node_info, self._table, self._links.get(identity.node)
        )

    def _why_outdated(self, identity: Identity) -> str:
        """Return the refusal for a run of a node whose version is too old, or ``""``."""
        level = self._levels.of(identity.node, identity.actor)
        return "" if level is None else version_refusal(identity.node, level, self.level_needed())

    def _refuse_outdated(self, node: NodeId, level: int) -> None:
        """Raise ``InvalidRequest``, and log a warning, if a node's version is too old for this cluster."""
        if reason := version_refusal(node, level, self.level_needed()):
            if self._log_throttle.is_due(reason):
                log.warning("%s", reason, extra={"subject": node})
            raise InvalidRequest(reason)

    def _on_up(self, identity: Identity) -> None:
        if identity.cluster_id != self.node_info.cluster_id or identity.node == self.me:
            return
        self._links[identity.node] = identity
        self._gossiped.pop(identity.node, None)
        self._stopping.discard(identity.node)
        self._since[identity.node] = self._now()
        self._gossip.forget(identity.node)
        log.info("node %s is up", identity.node, extra={"subject": identity.node})
        self._update_view()
        if self._running:
            self._spawn(partial(self._gossip_with, identity.node))

    def _on_down(self, node: NodeId, reason: str) -> None:
        if self._links.pop(node, None) is None:
            return
        self._gossiped.pop(node, None)
        self._stopping.discard(node)
        self.health.forget(node)
        self._since[node] = self._now()
        log.info("node %s is down: %s", node, reason, extra={"subject": node})
        self._update_view()

    def _now(self) -> tuple[int, int]:
        return self._clock.monotonic_ns(), self._clock.wall_ms()

    # Requests of other nodes.

    def _on_gossip(self, sender: NodeId, payload: bytes) -> bytes:
        if sender not in self._links:
            raise InvalidRequest(f"node {sender} is not a member of this cluster")
        self._counts["bytes_in"] += len(payload)
        self._learn(sender, payload)
        reply = self._message(sender)
        self._counts["bytes_out"] += len(reply)
        return reply

    def _on_join(self, sender: NodeId, payload: bytes) -> bytes:
        self._refuse_outdated(sender, decoded(payload, JoinRequest).level)
        layout = self.state.layout
        if not layout.version:
            raise Unavailable(f"node {self.me} has not received its cluster's layout yet")
        log.info("node %s is asking to join the cluster", sender)
        return encode(
            JoinAnswer(
                cluster=self.node_info.cluster,
                cluster_id=self.node_info.cluster_id,
                partitions=self.node_info.partitions,
                hash=self.node_info.hash,
                replicas=layout.replicas,
                members=self._table.export(),
                layout=self.state.export(),
            )
        )

    def _on_vote(self, sender: NodeId, payload: bytes) -> bytes:
        if sender not in self._links:
            raise InvalidRequest(f"node {sender} is not a member of this cluster")
        return self.commits.answer(sender, payload)

    # Rounds.

    def local_change(self) -> None:
        """Store a local change of a shared table, and gossip it to some nodes at once."""
        self._apply_changes()
        self._unspread = True
        if self._running and not self._spreading:
            self._spreading = True
            self._spawn(self._spread)

    async def gossip_with_all(self) -> None:
        """Exchange all shared tables with every linked node now. Nodes that do not answer are skipped."""
        await asyncio.gather(*map(self._gossip_with, self.linked()))

    @asynccontextmanager
    async def changing(self, table: SharedTable, key: bytes) -> AsyncIterator[None]:
        """Exchange a record with every linked node before and after a block that changes it.

        So the change starts from all earlier ones, and later ones start from it. Nodes that do not answer
        are skipped, and merge the record later (``metadata.py``).
        """

        async def exchange(node: NodeId) -> None:
            with suppress(SadikError):
                await self._call(node, CALL_TIMEOUT_MS, {table.name: key})

        await asyncio.gather(*map(exchange, self.linked()))
        yield
        await asyncio.gather(*map(exchange, self.linked()))

    async def _spread(self) -> None:
        try:
            while self._unspread:
                self._unspread = False
                own = [node for node in self.linked() if node_of(node) == node_of(self.me)]
                await asyncio.gather(
                    *map(self._gossip_with, own + self._choose(self._others(), SPREAD_PEERS))
                )
        finally:
            self._spreading = False

    async def _rounds(self) -> None:
        while True:
            await asyncio.sleep(self._config.gossip_interval_ms / 1000)
            self._begin_round()

    def _begin_round(self) -> None:
        # Not awaited: a node that does not answer must not hold up the next round.
        if len(self._tasks) <= TASKS_MAX:
            self._spawn(self.round)

    async def round(self) -> None:
        """Gossip with a random live node, store changes, and close the links to nodes that have left."""
        self._drop_links()
        self._store_changes()
        self._update_view()
        live = self.linked()
        self._counts["rounds"] += 1
        if self._counts["rounds"] % SEED_ROUNDS == 0:
            addresses = {str(seed) for seed in self._seeds}
            live = [node for node in live if self._peer_of(node) in addresses] or live
        unheard = [node for node in self.linked() if node not in self._gossiped]
        chosen = dict.fromkeys(self._choose(live, 1) + self._choose(unheard, 1))
        if len(chosen) == 1:
            await self._gossip_with(*chosen)
        else:
            await asyncio.gather(*(self._gossip_with(node) for node in chosen))

    async def _gossip_with(self, node: NodeId, *, timeout_ms: int = CALL_TIMEOUT_MS) -> bool:
        """Gossip with one node; returns False if it did not answer."""
        try:
            quiet = 0
            for _ in range(EXCHANGES_MAX):
                learned = await self._call(node, timeout_ms)
                quiet = 0 if learned.has_progress else quiet + 1
                if learned.agrees or quiet == QUIET_MAX:
                    break
        except SadikError as error:
            self._counts["failed"] += 1
            log.debug("gossip with node %s failed: %s", node, error)
            if isinstance(error, InvalidRequest) and node in self._links and node not in self._gossiped:
                self._refusals[node] = self._clock.monotonic_ns(), str(error)
                if self._log_throttle.is_due(str(error)):
                    log.warning("link to node %s was refused: %s", node, error, extra={"subject": node})
            return False
        if node in self._links and node not in self._gossiped:
            self._gossiped[node] = None
            self._refusals.pop(node, None)
            self._update_view()
        return True

    async def _call(
        self, node: NodeId, timeout_ms: int, wanted: Mapping[str, bytes] | None = None
    ) -> GossipResult:
        message, asked_ns = self._message(node, wanted), self._clock.monotonic_ns()
        self._counts["bytes_out"] += len(message)
        reply = await self._peers.call(node, Kind.GOSSIP, message, timeout_ms=timeout_ms)
        self._counts["bytes_in"] += len(reply)
        return self._learn(node, reply, asked_ns)

    def _message(self, node: NodeId, wanted: Mapping[str, bytes] | None = None) -> bytes:
        return self._gossip.message(node, max(0, self._clock.wall_ms()), self.proofs.to_gossip(), wanted)

    def _refuse_old_copy(self, node: NodeId, gossiped: GossipedProofs) -> None:
        """Raise InvalidRequest if this node or the peer runs on an old copy of its data directory.

        Such a copy could resurrect values whose tombstones are purged (``proof_record.py``). Their gossip
        then fails, so neither counts the other as up, or copies records.
        """
        was_new = self.proofs.recorded is None
        if not self.proofs.merge(gossiped):
            # Proofs need this node, so a peer that it has already gossiped with cannot get ahead of it.
            if node not in self._gossiped:
                self._note_fault(partial(self._own.fail, OLD_COPY))
            raise InvalidRequest(f"node {self.me} is running on an outdated copy of its data directory")
        if was_new:
            self._store_changes()
        if self.proofs.is_old_copy(self._links[node].directory if node in self._links else 0, gossiped):
            raise InvalidRequest(f"node {node} is running on an outdated copy of its data directory")

    def _learn(self, node: NodeId, message: bytes, asked_ns: int | None = None) -> GossipResult:
        received, identity = decoded(message, GossipMessage), self._links.get(node)
        if identity is not None and self._levels.note(node, identity.actor, received.level):
            self._store_changes()
        # The node's tables are not merged. The next round closes its link, and its handshakes then fail.
        self._refuse_outdated(node, received.level)
        learned = self._gossip.learn(node, received)
        if received.proofs is not None:
            self._refuse_old_copy(node, received.proofs)
        self.health.note(node, received.wall_ms, asked_ns)
        self._last_gossip_ns = self._clock.monotonic_ns()
        if learned.rejected:
            self._counts["rejected"] += len(learned.rejected)
            log.warning("cannot decode gossip from node %s: %s", node, "; ".join(learned.rejected))
        if learned.changed:
            self._counts["changes"] += 1
            self._apply_changes()
        return learned

    def linked(self) -> list[NodeId]:
        """Other nodes with a link, sorted."""
        return sorted(self._links)

    def _others(self) -> list[NodeId]:
        """The linked nodes, without the other processes of this node."""
        return [node for node in self.linked() if node_of(node) != node_of(self.me)]

    def _choose(self, nodes: Sequence[NodeId], count: int) -> list[NodeId]:
        """Up to ``count`` of the nodes, at random."""
        left = list(nodes)
        return [left.pop(random_uint64(self._entropy) % len(left)) for _ in range(min(count, len(left)))]

    def _peer_of(self, node: NodeId) -> str:
        record = self._table.get(node)
        return record.peer if record is not None else ""

    def _spawn(self, work: Callable[[], Awaitable[object]]) -> None:
        """Start a task that ends at ``stop`` at the latest."""
        task = asyncio.get_running_loop().create_task(_log_failure(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # Effects of a change.

    def _apply_changes(self) -> None:
        """Apply every change of members and layout: to the own record, the links, the disk and the view."""
        self._note_fault(self._own.defend)
        self._connect_members()
        self._store_changes()
        self._update_view()

    def _on_not_admitted(self, node: NodeId, reason: str) -> None:
        """Handle a refused handshake. A removed node gets no gossip, so it learns of its removal here."""
        self._refusals[node] = self._clock.monotonic_ns(), reason
        if not self._links:
            self._note_fault(partial(self._own.on_refused, reason))

    def _note_fault(self, check: Callable[[], None]) -> None:
        before = self._own.fault
        check()
        if self._own.fault != before:
            log.log(logging.INFO if self.has_left else logging.ERROR, "%s", self._own.fault)
            self.on_fault(self._own.fault)

    def _connect_members(self) -> None:
        if not self._running:
            return
        for record in self._table.records():
            wanted = record.peer if record.state == "alive" and record.node != self.me else ""
            if wanted and self._dialled.get(record.node) != wanted:
                self._dialled[record.node] = wanted
                self._transport.connect(record.node, Address.parse_peer(wanted))

    def _drop_links(self) -> None:
        """Close the links to nodes that have left. Only rounds do so, so that these nodes get their reply."""
        for node in sorted({*self._links, *self._dialled}):
            record = self._table.get(node)
            identity = self._links.get(node)
            left = record is not None and record.state == "left" and node in self._dialled
            if left or (
                identity is not None and (refusal(record, identity.directory) or self._why_outdated(identity))
            ):
                self._dialled.pop(node, None)
                self._transport.forget(node)
                self._connect_members()

    def _store_changes(self) -> None:
        """Store changed members and layout; after an error of the disk the next round tries again."""
        now_ms = self._clock.wall_ms()
        try:
            # Store this first, because a directory with other values but no proofs is taken for one of an
            # earlier version.
            self.proofs.save()
            last_ms = self._alive_stored_ms
            if last_ms is None or abs(now_ms - last_ms) >= ALIVE_INTERVAL_MS:
                self._store(ALIVE, encode_alive(now_ms))
                self._alive_stored_ms = now_ms
            self._persistence.store()
            self._levels.save()
        except (InvalidRequest, StorageError) as error:
            log.warning("cannot store the membership and the layout: %s", error)

    def _update_view(self) -> None:
        """Make a new view if the layout, or the set of its nodes that are up, has changed."""
        layout = self.state.layout
        if layout is not self.view.layout and not self._preferences.is_usable(layout):
            # Keep the old layout until the preference lists of the new one are ready.
            layout = self.view.layout
        heard = self._gossiped.keys() - self._stopping
        if layout is not self.state.layout:
            # Other nodes may be steps ahead by now, so a node that returns must not enter the old view.
            heard &= {node for node, is_up in zip(self.view.nodes, self.view.up, strict=True) if is_up}
        up = tuple(name == self.me or name in heard for name in layout.all_nodes)
        zone = layout.zones.get(self.me, self.node_info.zone)
        nearest = nearest_first(zone, self._transport.statistics, layout, self.view.site_names)
        if layout is self.view.layout and up == self.view.up and nearest == self.view.site_names:
            return
        if layout is not self.view.layout:
            log.info("layout %d: %s", layout.version, STEP_DESCRIPTIONS[layout.step])
        self.view = View(self.view.number + 1, layout, self.me, heard, nearest)
        for on_view in self._subscribers:
            on_view(self.view)


async def _log_failure(work: Callable[[], Awaitable[object]]) -> None:
    try:
        await work()
    except Exception:
        # No caller awaits this task, and a bug in one exchange must not go unnoticed.
        log.exception("gossip failed")
