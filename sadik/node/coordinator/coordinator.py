"""The coordinator: the entry point of the APIs to a key's replicas (Dynamo 4.5, 5).

Fast-path commands come as the batch of a turn (``submit``). Other commands run on a transaction, which the
replication of their bucket asks for and commits (``replication_of``). Both reach the replicas as batches.

This module is compiled (``coordinator.pxd``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, cast

import numpy as np

from sadik.causality.context import decode_whole, encode_context, is_flush
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import LEVEL as OWN_LEVEL
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.config import NodeConfig
from sadik.env.entropy import Entropy
from sadik.errors import InvalidContext, InvalidRequest, Unavailable
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.members.membership import Membership
from sadik.members.view import NOBODY, View
from sadik.node.barrier import Barrier
from sadik.node.buckets.registry import BucketProperties
from sadik.node.changes.endings import Endings
from sadik.node.changes.events import KeyEvents
from sadik.node.changes.expiry_checks import ExpiryChecks
from sadik.node.changes.notices import ChangeNotices
from sadik.node.cluster_settings import ClusterSettings
from sadik.node.conversions.driver import Conversions
from sadik.node.conversions.participant import ConversionParticipant
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.calls import TICK_MS, CommandForwarder
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.forwards import ForwardService
from sadik.node.coordinator.routing import Routing, node_hint
from sadik.node.data.field_heads import LEVEL as FIELDS_LEVEL
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.elements.loans import Loans
from sadik.node.elements.reading import CollectionReader
from sadik.node.elements.watches import Watches
from sadik.node.exact.records import ExactRecords
from sadik.node.exact.service import ExactService
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.limit_hits import LimitHits
from sadik.node.operations.status_documents import StatusDocuments
from sadik.node.pace import Pace
from sadik.node.quorums.options import RequestOptions
from sadik.node.repair.hints import HintStore
from sadik.node.replication.exact import ExactReplication
from sadik.node.replication.interface import Replication
from sadik.node.replication.quorum import QuorumReplication
from sadik.node.room import UsageMeter
from sadik.node.takeover.service import Takeover
from sadik.node.takeover.waking import Waking
from sadik.node.whole_buckets.changes import LEVEL, BucketChanges
from sadik.node.whole_buckets.flushing import BucketFlusher
from sadik.node.whole_buckets.one_coordinator import OneCoordinator
from sadik.node.whole_buckets.pauses import LEVEL as PAUSES_LEVEL
from sadik.node.whole_buckets.pauses import WritePauses
from sadik.node.whole_buckets.requests import BucketRequests
from sadik.storage.service import SyncService

TRANSACTIONS_LEVEL: Final = 4
_ORDER_LEVEL: Final = 9
NOTICES_LEVEL: Final = 8
_SETTINGS_MS: Final = 1000

_GROUPS_LEVEL = 8
_LEVELS_TOLD_NS = 3_000_000_000
"""The members that are up tell their levels within this time after a start."""
_TRANSFERS_LEVEL: Final = 8


class Coordinator(CommandForwarder):
    """Coordinates the requests of this node's clients, and those that other nodes forward.

    Attributes:
        about: Documents on this node and its cluster.
        present_members, linked_members: ``Membership.present`` and ``Membership.linked``.
        has_others: Batches go to other nodes, too.
        has_sites: The cluster spans several sites.
        batches: All batches under way.
        health: Knows which nodes should not coordinate.
        takeover: Changes the coordinators of keys.
        fallback: Coordinates in the place of primaries that are down.
        submit, deadline_ns, on_link_down: Methods of ``Batches``.
        route, holder, earlier_coordinator: Methods of ``Routing``.
        exact: The exact buckets.
        exact_records: Requests for their owners.
        load_collection: ``CollectionReader.indexed``.
        loans, watches: For clients that wait for elements.
        notices, events: For client caches, and for keyspace notifications.
        scan, count, random_key, explain, keys_here: Methods of ``BucketRequests``.
        flush, set_properties, remove_bucket: Methods of ``BucketChanges``.
        pauses, one_coordinator, conversions: They change the routing or placement of a bucket.
        takes_calls: All known versions take several commands in one message.
        takes_transactions: They run any commands of a message in their order, and MULTI as one step.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        config: NodeConfig,
        settings: ClusterSettings,
        store: Store,
        sync: SyncService,
        peers: Peers,
        view: View,
        hints: HintStore,
        hint_sync: SyncService,
        entropy: Entropy,
        instruments: CoordinatorInstruments,
        context_key: bytes,
        pace: Pace,
    ) -> None:
        self.about: StatusDocuments = cast(StatusDocuments, None)
        self.takeover: Takeover = cast(Takeover, None)
        self.store = store
        self.sync = sync
        self.hints = hints
        self.entropy = entropy
        self.node_id = node
        self.present_members: Callable[[], set[NodeId]] = set
        self.linked_members: Callable[[], list[NodeId]] = list
        self.has_others, self.has_sites = not view.alone, len(view.site_names) > 1
        self._check_level: Callable[[int, str], None] = lambda level, what: None
        self._check_told_level = self._check_level
        self._made_ns = store.clock.monotonic_ns()
        self._told_levels: dict[NodeId, int] = {}
        store.buckets.resolvers.node = node
        self._buckets = store.buckets
        self._context_key = context_key
        # Gives the stamp below which the cluster forgets deletes.
        self.forgotten: Callable[[], int] = lambda: 0
        self._ticker: asyncio.TimerHandle | None = None
        self._open = False
        self._was_ready = False
        self.fallback = FallbackCoordinator(store, hints, hint_sync, entropy)
        self.exact = ExactService(
            node,
            store=store,
            sync=sync,
            peers=peers,
            view=view,
            entropy=entropy,
            timeout_ms=config.limits.request_timeout_ms,
            has_lost=config.storage.accept_loss,
            always_syncs=not config.storage.exact_without_sync,
        )
        self._exact_buckets = self.exact.buckets
        batches = Batches(
            node=node,
            config=config,
            store=store,
            sync=sync,
            peers=peers,
            view=view,
            hints=hints,
            fallback=self.fallback,
            exact=self.exact,
            instruments=instruments,
        )
        waking = Waking(config.peers, batches, peers)
        self._collections = CollectionReader(batches, store, hints, peers)
        self.limit_hits = LimitHits(store.clock)
        self.load_collection = self._collections.indexed
        self.exact_records = ExactRecords(
            self.exact, store, peers, self.load_collection, batches.deadline_ns, waking.is_stale
        )
        routing = Routing(lambda: batches.routes, store.buckets, self.exact_records.owner)
        super().__init__(batches, peers, waking)
        self.holder, self.earlier_coordinator = routing.holder, routing.earlier_coordinator
        # The bound methods save a call for each batch.
        self.submit = batches.submit
        self.deadline_ns = batches.deadline_ns
        self.health = self.batches.health
        self.route = routing.route
        self.on_link_down = self.batches.on_link_down
        self._forwards = ForwardService(self.batches, peers, waking, instruments)
        self._stale_reads = instruments.stale_reads
        self.evicted = instruments.evicted
        self.loans = Loans(self.batches.now_ns, 2 * config.limits.request_timeout_ms)
        self.watches = Watches(self.batches, routing, store, peers, self.loans)
        self.peers, self.settings, self.limits = peers, settings, peers.limits
        self._timeout_ms = config.limits.request_timeout_ms
        self.notices = ChangeNotices(node, store, peers)
        self.loans.on_overdue = self.notices.report_gaps
        self._settings_calls = Endpoint(
            peers,
            Kind.SETTINGS,
            bytes,
            bytes,
            lambda peer, table: bytes((settings.merge(table),)),
            timeout_ms=_SETTINGS_MS,
        )
        self._quorum_replication = QuorumReplication(
            batches,
            routing,
            self._collections,
            self.fallback,
            store,
            hints,
            peers,
            self.loans,
            config.limits,
        )
        self._expiry_checks = ExpiryChecks(self._quorum_replication, batches.deadline_ns)
        endings = Endings(batches, routing, peers, store.clock, self._expiry_checks)
        self.events = KeyEvents(settings, store, lambda: batches.view, endings)
        self._exact_replication = ExactReplication(
            self.exact, self.exact_records, store, self.loans, config.limits, instruments
        )
        self._whole = BucketRequests(
            self.batches, store, peers, hints, self.exact, entropy, config.limits.request_timeout_ms
        )
        self.listing = self._whole.listing
        self.scan = self.listing.page
        self.count = self._whole.count
        self.random_key = self._whole.random_key
        self.explain = self._whole.explain
        self.keys_here = self._whole.keys_here
        self.meter = UsageMeter(store.engine, store.memory)
        self.barrier = Barrier(
            peers, hints, lambda: batches.quorums.flying, (lambda: self.under_way, self.loans.all)
        )
        self.pauses = WritePauses(
            self.barrier, store, sync, peers, hints, self.meter, config.limits.request_timeout_ms
        )
        self._flusher = BucketFlusher(lambda: batches.view, store, sync, peers, self.pauses, self._timeout_ms)
        self.one_coordinator = OneCoordinator(lambda: batches.view, store.buckets, batches.now_ns)
        participant = ConversionParticipant(lambda: batches.view, store, sync, peers, self.exact, pace)
        self.conversions = Conversions(
            lambda: batches.view, store, self.pauses, participant, self._flusher, self.exact_records, peers
        )
        self._changes = BucketChanges(
            lambda: batches.view,
            store,
            sync,
            self._whole,
            self._flusher,
            self.exact_records,
            self.pauses,
            self.conversions,
        )
        self.flush, self.set_properties = self._changes.flush, self._changes.set_properties
        self.remove_bucket, self.cancel_conversion = self._changes.remove, self.conversions.cancel
        self.takes_calls = self.takes_transactions = self.keeps_message_order = False

    @property
    def view(self) -> View:
        """The view by which requests are routed now."""
        return self.batches.view

    # Start and stop.

    def join(self, members: Membership) -> None:
        """Connect the coordinator to membership, for layouts, feature levels and the health of nodes."""
        self._changes.resize = members.commits.resize
        self.exact.members = self.conversions.members = members.present
        self.present_members, self.linked_members = members.present, members.linked
        self._flusher.linked = members.linked
        members.level_needed = self._changes.level_needed
        self._check_level = self._changes.check_level = self.conversions.check_level = members.check_level
        self._check_told_level = partial(members.check_level, told_only=True)
        self._told_levels = members.levels
        self.one_coordinator.check_level = self._check_told_level
        self.batches.on_behind = members.catch_up
        self.health.member_health, self.health.tell = members.health, members.tell_health

    def start(self) -> None:
        """Accept requests, and start the timer of their deadlines on the running event loop."""
        self._open = True
        self._was_ready = self._has_quorums()
        self._tick()

    def stop(self) -> None:
        self._open = False
        self._collections.stop()
        self._expiry_checks.stop()
        self.notices.stop()
        self.pauses.stop()
        self.takeover.stop()
        self.waking.stop()
        self.conversions.stop()
        self._exact_replication.stop()
        if self._ticker is not None:
            self._ticker.cancel()
            self._ticker = None

    def ready(self) -> bool:
        """Whether this node serves clients as well as any other node.

        The default quorums must be reachable for every key. A degraded node is not ready while a healthy one
        is up.
        """
        troubled, view = self.health.troubled, self.view
        is_worse = bool(self.health.reason) and any(
            is_up and node != self.node_id and node not in troubled
            for node, is_up in zip(view.nodes, view.up, strict=True)
        )
        return not is_worse and self._has_quorums()

    def _has_quorums(self) -> bool:
        if not self._open:
            return False
        targets = self.view.targets(BucketProperties().n)
        return targets.n > 0 and all(
            int(np.min((one.reachable != NOBODY).sum(axis=1))) >= one.n // 2 + 1
            for one in (targets, targets.also)
            if one
        )

    def was_ready(self) -> bool:
        """Whether the default quorums were ever reachable. After that, a missed quorum is an error."""
        self._was_ready = self._was_ready or self._has_quorums()
        return self._was_ready

    def status(self) -> dict[str, Any]:
        """This node's status as a JSON document."""
        return {
            **self.about.status(),
            "stale_reads": self._stale_reads.value,
            "ready": self.ready(),
            "trouble": self.trouble,
            "passed_over": self.takeover.reasons(),
        }

    @property
    def trouble(self) -> str:
        """The reason why this node is degraded, or ``""``."""
        return self.health.reason

    def on_view(self, view: View) -> None:
        """The layout, or who is up, has changed."""
        self._note_versions()
        self.takeover.on_view(view)
        self.exact.on_view(view)
        self.has_others, self.has_sites = not view.alone, len(view.site_names) > 1
        self._peers.compress_for({node for node, site in zip(view.nodes, view.sites, strict=True) if site})
        self.was_ready()

    def on_bucket(self, name: bytes) -> None:
        """A fact of a bucket has changed."""
        for part in (self.takeover, self.exact, self.watches, self.notices, self.pauses, self.conversions):
            part.on_bucket(name)

    def _tick(self) -> None:
        self._ticker = asyncio.get_running_loop().call_later(TICK_MS / 1000, self._tick)
        self.waking.on_tick()
        self.limits.refresh()
        timeout_ms = self._timeout_ms + self.limits.request_extra_ms
        self.batches.set_timeout(timeout_ms)
        self.loans.set_length(2 * timeout_ms)
        self.health.look()
        self._note_versions()
        self.keeps_message_order = self._have_all_level(_ORDER_LEVEL, told_only=True)
        self.takeover.on_tick(self.batches.now_ns())
        self.exact.on_level(unites_owners=self.keeps_message_order)
        self.exact.on_tick(self.batches.now_ns())
        self.batches.on_tick(self.batches.now_ns())
        self._forwards.on_tick()
        self._collections.on_tick(self.batches.now_ns())
        self.watches.on_tick(self.batches.now_ns())
        self.notices.on_tick()
        self.events.endings.on_tick(self.batches.now_ns(), self.keeps_message_order)
        self.conversions.on_tick(self.batches.now_ns())
        self.settings.suspend(not self._have_all_level(NOTICES_LEVEL, told_only=True))

    def _note_versions(self) -> None:
        """Choose the form of forwarded commands.

        A member that has not told its version does not count, or one that is down would cost transactions
        their isolation. It gets no command before it has told.
        """
        self.takes_transactions = self._have_all_level(TRANSACTIONS_LEVEL, told_only=True)
        self.takes_calls = self.takes_transactions or self._have_all_level(LEVEL, told_only=True)
        self.batches.on_level(self.takes_calls)

    def _have_all_level(self, level: int, *, told_only: bool = False) -> bool:
        if told_only and not self._is_any_below(level):
            return True
        try:
            (self._check_told_level if told_only else self._check_level)(level, "features")
        except Unavailable:
            return False
        return True

    def _is_any_below(self, level: int) -> bool:
        """Return True if a present or former member has reported a feature level below ``level``."""
        return bool([told for told in self._told_levels.values() if told < level])

    def check_field_expiries(self) -> None:
        """Raise ``Unavailable`` if a member has told of a version without fields that expire."""
        if self._is_any_below(FIELDS_LEVEL):
            self._check_told_level(FIELDS_LEVEL, "fields that expire")

    def takes_dumps(self) -> bool:
        """Whether all known versions have the commands of ``commands/keyspace/dumps.py``."""
        return self._have_all_level(PAUSES_LEVEL, told_only=True)

    def has_newest_level(self) -> bool:
        """Whether all known versions have the feature level of this one."""
        return self._have_all_level(OWN_LEVEL, told_only=True)

    def check_transfers(self) -> None:
        """Raise ``Unavailable`` if a member has told of a version that keeps each key in its database."""
        self._check_told_level(_TRANSFERS_LEVEL, "MOVE and COPY into another database")

    def check_lists(self) -> None:
        """Raise ``Unavailable`` if a member has told of a version without lists.

        A member that has been down since this node's start does not count, because queues must stay up.
        """
        if not self.takes_calls:
            self._check_told_level(LEVEL, "lists, streams and blocking pops")

    def check_notices(self, what: str) -> None:
        """Raise ``Unavailable`` if a member has told of a version that reports no changed keys."""
        self._check_told_level(NOTICES_LEVEL, what)

    async def change_setting(self, name: str, value: str) -> None:
        """Change a setting here and at all linked nodes. Gossip tells those that do not answer."""
        await self.sync.secure(self.settings.put(name, value, self.store.clock.wall_ms()))
        if not self.settings.is_suspended:
            await self._settings_calls.ask_all(self.linked_members(), self.settings.export())

    def check_groups(self) -> None:
        """Raise ``Unavailable`` if a member has told of a version without consumer groups."""
        if self._is_any_below(_GROUPS_LEVEL):
            self._check_told_level(_GROUPS_LEVEL, "consumer groups")

    def takes_groups(self) -> bool:
        """Whether streams may get state records before they have a group.

        A member with an unknown level prevents that only in the first seconds after this node's start.
        """
        is_early = self.store.clock.monotonic_ns() - self._made_ns < _LEVELS_TOLD_NS
        return self._have_all_level(_GROUPS_LEVEL, told_only=not is_early)

    # Transactions and contexts.

    def replication_of(self, bucket: bytes) -> Replication:
        return self._exact_replication if bucket in self._exact_buckets else self._quorum_replication

    def encode_context(self, record: Record, entries: versions.Entries | None = None) -> bytes:
        """The opaque context of all that ``record`` knows, or of other entries; ``b""`` for nothing."""
        entries = record.context() if entries is None else entries
        has_choice = not (self.batches.view.alone or record.bucket in self._exact_buckets)
        # Otherwise a session would take a read for stale once the deletes that it has seen are forgotten.
        floor = max(record.floor, self.forgotten() - 1) if has_choice else record.floor
        if not (entries or floor):
            return b""
        hint = node_hint(record.fastest or self.node_id) if has_choice else None
        return encode_context(entries, record.digest, self._context_key, hint=hint, floor=floor)

    def decode_context(self, context: bytes, record: Record) -> Sequence[tuple[int, int]]:
        """The entries of a context that was made for the same address. Raises InvalidContext.

        The client may know of a flush that this node has not heard of yet. The record takes the floor of that
        flush, so the client's write is not hidden.
        """
        entries, floor = decode_whole(context, record.digest, self._context_key)
        bucket = self.store.bucket(record.bucket)
        if entries and (last := bucket.conversion) and last.has_spare and floor < last.stamp <= bucket.floor:
            # An earlier version has written the values anew, so the context would replace none of them.
            raise InvalidContext("the context is older than the conversion of its bucket; read the key again")
        if is_flush(floor):
            record.floor = max(record.floor, floor)
        return entries

    # Buckets and options.

    def buckets(self) -> list[bytes]:
        """Names of the buckets written to so far, sorted."""
        return self._buckets.listed()

    def is_exact(self, bucket: bytes) -> bool:
        return bucket in self._exact_buckets

    def properties(self, bucket: bytes) -> BucketProperties:
        return self._buckets.get(bucket).properties

    def check_options(self, bucket: bytes, options: RequestOptions) -> None:
        """Raise ``InvalidRequest`` if a quorum exceeds the effective N."""
        effective = self.effective_n(bucket)
        for name in ("r", "w", "pr", "pw"):
            asked = getattr(options, name)
            if isinstance(asked, int) and asked > effective:
                raise InvalidRequest(f"{name}={asked} is more than the {effective} replica(s) of this bucket")

    def effective_n(self, bucket: bytes) -> int:
        """Replicas a key of the bucket has: min(N, nodes in the layout)."""
        return self.view.targets(self.properties(bucket).n, bucket).n
