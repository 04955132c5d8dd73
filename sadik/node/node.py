"""One node: builds and connects all parts, starts them, and stops them in reverse order.

Open: lock the directory, check the identity record, open the engines, load the buckets, draw an actor. Start:
links, membership, requests, background work. Everything from outside (clock, files, ...) is an argument.

Over 600 lines, because all parts are connected in one place.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from sadik.causality.clock import HybridClock
from sadik.causality.context import context_key
from sadik.comms.links import Links
from sadik.comms.peers import Peers
from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.env.files import Files, Lock
from sadik.env.worker import Worker
from sadik.errors import DirectoryLocked, SadikError, StorageError
from sadik.hashing.address_hash import hash_with
from sadik.ids import NodeId
from sadik.kernels import replica
from sadik.members.bootstrap import NodeFacts, chosen_placement
from sadik.members.membership import Membership
from sadik.members.persistence import ALIVE, LAYOUT, STAGED
from sadik.members.view import View
from sadik.metrics.registry import Registry
from sadik.node.access.users import UserRegistry
from sadik.node.background import BackgroundJob, BackgroundRunner
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.caches.evictor import Evictor
from sadik.node.cluster_settings import ClusterSettings
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.data.items import Item, digest_in
from sadik.node.data.replica import ReplicaService
from sadik.node.data.store import Store
from sadik.node.elements.preloading import Preloader
from sadik.node.forgetting.doubted_keys import end_doubt
from sadik.node.forgetting.horizon import Horizon
from sadik.node.forgetting.leader import ProofLeader
from sadik.node.forgetting.participant import ProofParticipant
from sadik.node.garbage_collection.collector import Collector
from sadik.node.garbage_collection.confirming import ExpiryConfirmer
from sadik.node.identity import (
    CLUSTER_PREFIX,
    FROM_BACKUP,
    IdentityRecord,
    check_away,
    copy_to_engine,
    found_by,
    read_or_found,
    stored_cluster_state,
)
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.moves.cleanup import PartitionCleanup
from sadik.node.moves.copy_source import CopySource
from sadik.node.moves.copying import PartitionFetcher
from sadik.node.moves.moves import MoveService
from sadik.node.moves.overview import MoveOverview
from sadik.node.moves.refills import Refill
from sadik.node.operations.administration import Administration
from sadik.node.operations.handing_over import HandOver
from sadik.node.operations.status_documents import StatusDocuments
from sadik.node.pace import AdmissionController, Pace
from sadik.node.repair.exchange_rounds import Exchanges
from sadik.node.repair.hint_replay import HintReplay
from sadik.node.repair.hints import HintStore
from sadik.node.repair.holdings import ExchangeStore
from sadik.node.repair.oversized import OversizedSets
from sadik.node.repair.pushes import push, push_missed, share
from sadik.node.repair.trees import Trees
from sadik.node.takeover.service import Takeover
from sadik.settings import Address
from sadik.storage.engine import Engine
from sadik.storage.service import SyncService

_MAINTENANCE_STEP_BYTES = 256 * 1024
_MAINTENANCE_IDLE_S = 1.0
_MAINTENANCE_SHARE_MIN = 0.2
"""The least share of time for compaction under load. If compaction falls behind, the disk fills."""
_GARBAGE_IDLE_S = 60.0
_GARBAGE_SHARE = 0.02
"""The share of time for the garbage collector's walk through all keys, which nobody waits for."""
_EXPIRED_IDLE_S = 1.0
_EXPIRED_SHARE_MIN = 0.5
"""The least share of time for expiry under load. It must keep up with the writes of clients."""
_CATCH_UP_SHARE = 0.1
"""The most time for each job that follows a start or an outage, while clients send requests."""
_TREES_IDLE_S = 1.0
_EXPIRY_IDLE_S = 60.0
READ_BYTES_MAX = 16 * 1024 * 1024
"""Stored bytes that one batch may read; operations beyond them wait until its replies are sent."""
_HORIZON_ALONE = (1 << 64) - 1
"""The horizon of a one-node cluster. No other replica exists, so any clock entry may be forgotten."""
_CLOCK_SET_MS = 1_735_689_600_000
"""The beginning of 2025. A wall clock that reads less has not been set yet."""
_REFILL = "refill"
"""The name of the stored value that keeps ``Exchanges.is_empty`` over a restart."""

EngineOpener = Callable[[NodeConfig, IdentityRecord, Files, Clock, Entropy], Engine]
TransportMaker = Callable[[NodeConfig, Identity], Links]


class Node:
    """A running node without its client listeners; ``Node.open`` makes it, ``start`` needs the event loop.

    Attributes:
        identity: The identity record of the data directory.
        coordinator: The entry point of the APIs.
        administration: The commands of operators.
        hand_over: The steps before an orderly ``close``.
        admission: Sets the share of time for background work.
        moves_pace: Throttles the moves of partitions.
    """

    def __init__(
        self,
        *,
        config: NodeConfig,
        identity: IdentityRecord,
        engine: Engine,
        hint_engine: Engine,
        lock: Lock | None,
        clock: Clock,
        entropy: Entropy,
        worker: Worker,
        make_transport: TransportMaker,
        registry: Registry,
        kept: Mapping[str, bytes] | None = None,
    ) -> None:
        self.config = config
        self.identity = identity
        self.engine = engine
        self.clock = clock
        self._lock = lock
        self._worker = worker
        hasher = hash_with(identity.hash_label).hasher
        placement = KeyPlacement(identity.partitions, has_slots=identity.has_slots, hasher=hasher)
        self.buckets = BucketRegistry(engine, placement)
        self.users = UserRegistry(engine)
        settings = ClusterSettings(engine)
        offset_max_ms = config.limits.clock_offset_max_ms
        self.hybrid = HybridClock(clock, node=identity.node_id, clock_offset_max_ms=offset_max_ms)
        self.store = Store(
            engine,
            self.buckets,
            clock=clock,
            hybrid=self.hybrid,
            entropy=entropy,
            read_bytes_max=max(
                # A client that reads must not be cut off for the replies of one batch.
                min(READ_BYTES_MAX, config.resp.output_bytes_max // 2),
                config.limits.value_bytes_max,
            ),
            horizon=_HORIZON_ALONE,
            underway_ms=config.limits.request_timeout_ms + offset_max_ms,
            clock_offset_max_ms=offset_max_ms,
            value_bytes_max=config.limits.value_bytes_max,
            collections_bytes_max=config.limits.collections_bytes_max,
        )
        sync, interval_ms = config.storage.sync, config.storage.sync_interval_ms
        self.sync = SyncService(engine, worker, clock, sync, interval_ms)
        self.hint_engine = hint_engine
        self.hint_sync = SyncService(hint_engine, worker, clock, sync, interval_ms)
        self.background = BackgroundRunner(clock)
        self.admission = AdmissionController(clock, self._requests)
        self.moves_pace = Pace(self.admission, bytes_per_second_max=config.peers.move_rate_max)
        self.collector = Collector(self.store, clock, config.limits.horizon_ms, offset_max_ms)
        self._horizon = Horizon(config.limits.horizon_ms, config.peers.exchange_interval_ms)
        me = NodeId(identity.node_id)
        self.transport = make_transport(config, identity.for_handshake(self.store.actor))
        self.peers = Peers(self.transport)
        self._layout_ticket, self._started = 0, False
        self._joins = bool(kept)
        stored = stored_cluster_state(engine)
        self.members = Membership(
            NodeFacts(
                cluster=identity.cluster,
                cluster_id=identity.cluster_id,
                node=me,
                directory=identity.directory_id,
                actor=self.store.actor,
                founder=identity.founder,
                await_layout=identity.await_layout,
                partitions=identity.partitions,
                hash=identity.hash,
                host=config.host_label or identity.node_id,
                zone=config.zone,
                capacity=config.peers.capacity,
                shared=config.shared,
                placement=chosen_placement(config),
            ),
            config.peers,
            peers=self.peers,
            transport=self.transport,
            clock=clock,
            entropy=entropy,
            stored=stored,
            told=kept,
            store=self._store,
            compute=worker.compute,
            shared=[self.buckets, self.users, settings],
            seeds=config.seed_nodes,
        )
        self.on_fault: Callable[[str], None] = lambda reason: None
        self.members.on_fault = lambda reason: self.on_fault(reason)
        self.buckets.on_change = self._on_bucket
        self.users.watchers.append(lambda name: self.members.local_change())
        settings.watchers.append(self.members.local_change)
        self.buckets.newest = lambda: self.store.bound.at_start
        self.hints = HintStore(
            hint_engine,
            clock,
            bytes_max=config.peers.hint_bytes_max,
            age_ms=config.peers.hint_age_ms,
        )
        self.instruments = CoordinatorInstruments(registry)
        self.coordinator = Coordinator(
            node=me,
            config=config,
            settings=settings,
            store=self.store,
            sync=self.sync,
            peers=self.peers,
            view=self.members.view,
            hints=self.hints,
            hint_sync=self.hint_sync,
            entropy=entropy,
            instruments=self.instruments,
            context_key=context_key(identity.cluster_id),
            pace=self.moves_pace,
        )
        self.coordinator.about = StatusDocuments(
            identity=identity,
            config=config,
            store=self.store,
            buckets=self.buckets,
            members=self.members,
            hints=self.hints,
            batches=self.coordinator.batches,
            collector=self.collector,
        )
        self.coordinator.join(self.members)
        self.coordinator.takeover = Takeover(
            config.peers,
            backdating=self.store.backdating,
            batches=self.coordinator.batches,
            buckets=self.buckets,
            exact=self.coordinator.exact,
            hints=self.hints,
            members=self.members,
            peers=self.peers,
            links=self.transport,
            waking=self.coordinator.waking,
            stored=stored,
            store=self._store,
        )
        self.hand_over = HandOver(self.coordinator, self.members, self.peers, config)
        self.replica = ReplicaService(
            peers=self.peers,
            view=lambda: self.members.view,
            store=self.store,
            sync=self.sync,
            hints=self.hints,
            hint_sync=self.hint_sync,
            instruments=self.instruments,
        )
        self.trees = Trees(identity.partitions.bit_length() - 1)
        self.trees.on_unreadable = self.coordinator.exact.on_unreadable
        self.collector.collect_exact = self.coordinator.exact.collect
        self.buckets.on_resize = self.trees.rebuild
        self.buckets.on_switch = self._on_switch
        self.buckets.retire = self._retire
        self.buckets.leaving = self.trees.leaving
        self.oversized = OversizedSets(engine, self.transport.payload_bytes_max)
        self.replay = HintReplay(
            self.hints,
            oversized=self.oversized,
            push=self._push_hints,
            local_sets=self._hinted_sets,
            primaries_of=self._primaries_of,
            clock=clock,
            pace=Pace(self.admission, busy_share_max=_CATCH_UP_SHARE),
        )
        holdings = ExchangeStore(
            engine,
            self.buckets.get,
            self.trees,
            oversized=self.oversized,
            merge=lambda items: bytes(self.store.merge_items(items)),
            without_forgotten=self.collector.without_forgotten,
            hasher=hasher,
        )
        self.exchange = Exchanges(
            holdings,
            me=me,
            push=partial(push, self.peers),
            peers=self.peers,
            clock=clock,
            entropy=entropy,
            interval_ms=config.peers.exchange_interval_ms,
            # Nodes that disagree on buckets hide different values, so exchange waits for gossip.
            facts=self.buckets.summary.digest,
            hints=self.hints,
            copies=self.buckets.copies,
            secure=lambda: self.sync.secure(self.store.ticket_last),
            pace=Pace(self.admission),
        )
        self.copies = CopySource(
            engine,
            self.buckets,
            identity.partitions.bit_length() - 1,
            bytes_max=self.oversized.bytes_max,
            peers=self.peers,
            pace=self.moves_pace,
            clock=clock,
        )
        fetcher = PartitionFetcher(
            me=me,
            store=self.store,
            holdings=holdings,
            sync=self.sync,
            peers=self.peers,
            pace=self.moves_pace,
            clock=clock,
            begin=self.exchange.begin,
        )
        self.moves = MoveService(
            members=self.members,
            buckets=self.buckets,
            fetcher=fetcher,
            cleanup=PartitionCleanup(
                oversized=self.oversized,
                store=self.store,
                partition_bits=identity.partitions.bit_length() - 1,
                peers=self.peers,
                pace=self.moves_pace,
                clock=clock,
                entropy=entropy,
                layout=lambda: self.members.state.layout.mark,
            ),
            pace=self.moves_pace,
            oldest_view=self.coordinator.batches.oldest_view,
            sync_layout=self._sync_layout,
            live_bytes=lambda: engine.statistics().live_bytes,
            clock=clock,
            stored=stored,
            store=self._store,
        )
        self.moves.usage = self.coordinator.meter.usage
        conversions = self.coordinator.conversions.progress
        self.moves.other_work = lambda: [one.work for one in conversions()] + self.background.progress()
        self.moves.lacks_exact = self.coordinator.exact.lacks
        self.coordinator.listing.is_complete = lambda: self.exchange.is_complete
        self.coordinator.takeover.is_complete = self.coordinator.listing.is_complete
        self._connect_refills(fetcher, was_empty=stored.get(_REFILL) == b"1")
        self._connect_proofs()
        self._connect_collector()
        self.evictor = Evictor(self.coordinator, self.peers, self.moves.is_over)
        self.evictor.exclusions.drop_copies = self._drop_copies
        self.proofs.evicted = self.evictor.forgotten
        self.administration = Administration(
            overview=MoveOverview(
                members=self.members,
                moves=self.moves,
                peers=self.peers,
                timeout_ms=config.limits.request_timeout_ms,
            ),
            members=self.members,
            about=self.coordinator.about,
            peers=self.peers,
            buckets=self.buckets,
            hints=self.hints,
            exchange=self.exchange,
            wait_hints=self.replay.wait,
            sync_layout=self._sync_layout,
            passed_over=self.coordinator.takeover.reasons,
            timeout_ms=config.limits.request_timeout_ms,
        )
        self.members.subscribe(self._on_view)
        self.peers.watch(lambda peer: None, self.coordinator.on_link_down)
        self._on_view(self.members.view)

    def _connect_refills(self, fetcher: PartitionFetcher, *, was_empty: bool) -> None:
        takeover = self.coordinator.takeover
        refill = partial(Refill, fetcher=fetcher, source=self.copies, peers=self.peers)
        # An earlier version holds a page back after it has read it, and an eviction would not wait for that.
        self.exchange.refill = lambda *exchange: None if takeover.has_earlier_version else refill(*exchange)
        self.exchange.on_empty = self._on_empty
        # If the layout that the seed has told has this node, its disk was lost.
        self.exchange.is_empty = was_empty or (self._joins and self.members.view.me >= 0)

    def _on_empty(self, is_empty: bool) -> None:
        with contextlib.suppress(StorageError):
            self._store(_REFILL, b"%d" % is_empty)
        self.coordinator.takeover.on_refill(is_under_way=is_empty)

    def _connect_collector(self) -> None:
        batches, reviver = self.coordinator.batches, self.collector.reviver
        self.collector.confirmer = ExpiryConfirmer(batches, self.store)
        reviver.share = self._share_revived
        self.store.on_ended = reviver.on_ended
        self.store.on_gap = self.exchange.note_gap

    def _connect_proofs(self) -> None:
        record = self.members.proofs
        self.proofs = ProofParticipant(
            members=self.members,
            peers=self.peers,
            store=self.store,
            hints=self.hints,
            exchange=self.exchange,
            moves=self.moves,
            barrier=self.coordinator.barrier,
            has_cleared=self.collector.has_cleared,
            sync=self._sync_all,
        )
        margin_ms = self.config.limits.clock_offset_max_ms + self.store.backdating.reach_ms
        self.proof_leader = ProofLeader(self.members, self.proofs, margin_ms)
        self.moves.on_loss = self.proofs.note_loss
        self.exchange.end_doubt = partial(end_doubt, self.store, record, self.proofs, Pace(self.admission))
        self.coordinator.forgotten = lambda: record.forgotten.stamp

    @classmethod
    def open(
        cls,
        config: NodeConfig,
        *,
        open_engine: EngineOpener,
        open_hint_engine: EngineOpener,
        files: Files,
        clock: Clock,
        entropy: Entropy,
        worker: Worker,
        make_transport: TransportMaker,
        registry: Registry,
        identity: IdentityRecord | None = None,
        kept: Mapping[str, bytes] | None = None,
    ) -> Node:
        """Open the data directory.

        Args:
            identity: The record for an empty directory, of a node that joins a cluster.
            kept: Members and layout of that cluster, as its seed told them.
        Raises:
            DirectoryLocked: Another process has it.
            WrongFormat: It is not this node's, not Sadik's, of a newer format, or was away for too long.
            CorruptRecord: Members, layout or buckets cannot be read.
            StorageError, OSError: It cannot be opened.
        """
        in_memory = config.storage.engine == "memory"
        with contextlib.ExitStack() as undo:
            lock: Lock | None = None
            if in_memory:
                identity = identity or found_by(config, clock, entropy)
            else:
                directory = config.data_directory
                files.make_directory(directory)
                try:
                    lock = files.lock(f"{directory}/LOCK")
                except BlockingIOError as error:
                    raise DirectoryLocked(f"{directory} is in use by another process") from error
                undo.callback(lock.release)
                identity = read_or_found(
                    files,
                    directory,
                    cluster=config.cluster,
                    node_id=config.member,
                    partitions=config.partitions,
                    engine=config.storage.engine,
                    clock=clock,
                    entropy=entropy,
                    await_layout=config.await_layout,
                    slots=not config.without_slots,
                    hash=config.hash,
                    fresh=identity,
                )
            engine = open_engine(config, identity, files, clock, entropy)
            undo.callback(engine.close)
            hint_engine = open_hint_engine(config, identity, files, clock, entropy)
            undo.callback(hint_engine.close)
            copy_to_engine(files, config.data_directory, identity)
            if config.storage.accept_loss:
                engine.accept_loss()
            check_away(engine, identity, clock, config)
            node = cls(
                config=config,
                identity=identity,
                engine=engine,
                hint_engine=hint_engine,
                lock=lock,
                clock=clock,
                entropy=entropy,
                worker=worker,
                make_transport=make_transport,
                registry=registry,
                kept=kept,
            )
            if not in_memory:
                node.coordinator.meter.disk_free_bytes = partial(files.free_bytes, config.data_directory)
                node.coordinator.meter.segment_bytes_max = config.storage.segment_bytes_max
            mark = f"{config.data_directory}/{FROM_BACKUP}"
            is_from_backup = not in_memory and files.exists(mark)
            if is_from_backup:
                node.evictor.note_restored()
            if is_from_backup or config.storage.accept_old_copy:
                node._note_old_disk()
            if is_from_backup:
                files.remove(mark)
                files.sync_directory(config.data_directory)
            undo.pop_all()
        return node

    def _note_old_disk(self) -> None:
        """Record that the disk may lack writes and promises that this node has confirmed.

        The record is synced, because the next start has no other word of it.
        """
        self.coordinator.exact.discard_votes()
        self.proofs.note_loss()
        self.members.proofs.save()
        if self.config.storage.accept_old_copy:
            self.members.proofs.accepts_old_copy = True
            self.exchange.is_empty = self.members.view.me >= 0 and not self.members.view.has_one_node
        self.engine.sync()

    # Start and stop.

    async def listen(self) -> Address:
        """Let other nodes connect; returns the bound address. Raises OSError."""
        return await self.transport.start()

    def start(self, *, peer: str = "", resp: str = "", http: str = "") -> None:
        """Begin syncs, membership and background work on the running event loop, and accept requests.

        Args:
            peer, resp, http: Where this node is reached, as other nodes and clients are told.
        """
        self.sync.start()
        self.hint_sync.start()
        rate = self.config.storage.compaction_bytes_per_second
        if rate:
            for name, step in (
                ("storage maintenance", self.maintain),
                ("hint maintenance", partial(_maintain, self.hint_engine, self.hint_sync)),
            ):
                self.background.start(
                    BackgroundJob(
                        name=name,
                        step=step,
                        idle_s=_MAINTENANCE_IDLE_S,
                        pace=Pace(
                            self.admission, share_min=_MAINTENANCE_SHARE_MIN, bytes_per_second_max=rate
                        ),
                        step_bytes=_MAINTENANCE_STEP_BYTES,
                    )
                )
        slow_pace = Pace(self.admission, share_min=_GARBAGE_SHARE, share_max=_GARBAGE_SHARE)
        walk_pace = Pace(self.admission, share_min=_CATCH_UP_SHARE, busy_share_max=_CATCH_UP_SHARE)
        for name, step, idle_s, pace in (
            ("collection", self.collect, _GARBAGE_IDLE_S, slow_pace),
            ("expiry", self._expire, _EXPIRED_IDLE_S, Pace(self.admission, share_min=_EXPIRED_SHARE_MIN)),
            ("first walk", self._walk_first, _EXPIRED_IDLE_S, walk_pace),
            ("hint expiry", self.hints.expire, _EXPIRY_IDLE_S, Pace(self.admission)),
        ):
            self.background.start(BackgroundJob(name, step, idle_s, pace))
        pace, built = Pace(self.admission, busy_share_max=_CATCH_UP_SHARE), self.trees.part_built
        self.background.start(
            BackgroundJob("Merkle trees", self._build_trees, _TREES_IDLE_S, pace, part_done=built)
        )
        self.members.set_addresses(peer=peer, resp=resp, http=http)
        self.members.start()
        if self._joins:
            # The layout that the seed has told is in memory only.
            self.sync.sync_soon()
            if self.exchange.is_empty:
                self.proofs.note_loss()
        for worker in (self.replay, self.exchange, self.moves, self.proof_leader, self.evictor):
            self.background.start(worker)
        self.background.start(Preloader(self.coordinator))
        self._started = True
        self.coordinator.start()

    def maintain(self) -> bool:
        """One step of compaction and snapshots; True while there is more to do."""
        return _maintain(self.engine, self.sync)

    async def close(self) -> None:
        """Stop the jobs, close the links, make everything durable, close the engines.

        Raises:
            StorageFailed: A sync failed, the last one or one before; everything is closed all the same.
        """
        self.coordinator.stop()
        # Last in, first out; if one step fails, the others take place all the same.
        async with contextlib.AsyncExitStack() as end:
            if self._lock is not None:
                end.callback(self._lock.release)
            end.callback(self.engine.close)
            end.callback(self.hint_engine.close)
            end.callback(self._worker.close)
            # Closing blocks the loop for a last sync and a snapshot: callbacks that are due run before it.
            end.push_async_callback(asyncio.sleep, 0)
            for stop in (
                self.sync.stop,
                self.hint_sync.stop,
                self.transport.stop,
                self.peers.stop,
                self.members.stop,
                self.background.stop,
                self.coordinator.exact.stop,
            ):
                end.push_async_callback(stop)

    # Changes while it runs.

    def _on_view(self, view: View) -> None:
        self.coordinator.on_view(view)
        # A node that is alone has nobody to compare with, so its writes need not pay for trees.
        if view.holds_alone and self.store.trees is not None:
            self.store.trees = None
        elif not view.holds_alone and self.store.trees is None:
            self.trees.rebuild()
            self.store.trees = self.trees
        self._set_horizon()
        self.replay.on_view(view)
        self.exchange.on_view(view)
        self.moves.on_view(view)
        self.evictor.on_view(view)

    def _on_bucket(self, name: bytes) -> None:
        if self.buckets.leaving and self.buckets.get(name).is_exact:
            # A strongly consistent bucket has no floor that would hide its flushed records.
            self.trees.drop_leaving(self.engine)
        self.members.local_change()
        self.coordinator.on_bucket(name)
        self.collector.reviver.on_bucket(name)

    def _on_switch(self, before: Bucket, bucket: Bucket) -> None:
        """A conversion has given the keys of a bucket other digests."""
        self.store.collection_cache.clear()
        self.collector.walk_again()
        self.proofs.suspend()
        if self.store.trees is not None:
            self.trees.add_bucket(self.engine, bucket)
        if bucket.space != before.staged.space and self.members.view.me >= 0:
            # The disk is from before the conversion.
            self.exchange.note_gap()

    def _drop_copies(self, names: list[bytes]) -> None:
        """Drop this node's records and hints of some buckets, and have the other replicas refill them."""
        if not (names := [name for name in names if not self.buckets.get(name).is_exact]):
            return
        self.exchange.is_empty = True
        self.exchange.note_gap()
        try:
            self.hints.discard_sets(names)
            for name in names:
                self.buckets.truncate(name, 0)
            # A power cut would turn a lost entry into a flush on all nodes.
            self.engine.sync()
        except StorageError as error:
            self.on_fault(f"the outdated copy of a cache cannot be dropped: {error}")
            raise
        self.trees.drop_leaving(self.engine)
        self.store.collection_cache.clear()
        self.store.redraw_actor()

    def _set_horizon(self) -> None:
        self.proofs.check()
        view = self.members.view
        # Exchange skips nodes that hints wait for.
        waiting = not self.hints.waiting.isdisjoint(view.nodes)
        # An old replica that has not removed its data yet may have a value whose delete is forgotten here.
        is_over = self.moves.is_over()
        up = (*view.up, is_over)
        seen = self._horizon.look(up, self.clock.wall_ms(), self.exchange.whole_rounds, waiting=waiting)
        self.store.horizon = _HORIZON_ALONE if view.holds_alone and is_over else seen

    def _retire(self, space: int, n: int | str) -> None:
        """Retire the former space of a flushed bucket with ``n`` copies."""
        if self.store.trees is None:
            self.engine.retire(space)
        else:
            self.trees.retire(self.engine, space, n)

    def _hinted_sets(self, digests: Sequence[bytes], bytes_max: int) -> list[bytes | None]:
        """Read the records that some hints name. A hint stays until an unreadable one is repaired."""
        found = self.store.sets(digests, bytes_max)
        for digest in [one for one, stored in zip(digests, found, strict=False) if stored is None]:
            self.exchange.repair_record(digest)
        return found

    async def _push_hints(self, node: NodeId, items: Sequence[Item]) -> bytes:
        statuses = await self._store_at(node, items)
        if not any(statuses):
            return statuses
        # An old disk may have hints from before a conversion, which no replica will ever take.
        buckets = [self.buckets.of(name) for _, name, _ in items]
        return bytes(
            0
            if bucket.is_exact
            or (bucket.generation and not bucket.is_sealed and digest_in(bucket, name) != digest)
            else status
            for bucket, (digest, name, _), status in zip(buckets, items, statuses, strict=True)
        )

    async def _store_at(self, node: NodeId, items: Sequence[Item]) -> bytes:
        if node != self.coordinator.node_id:
            return await push_missed(self.peers, self.members.view, node, items)
        statuses = self.store.merge_items(items)
        # A set that was known already may not be durable yet, and its hint is removed after this.
        await self.sync.secure(self.store.ticket_last)
        return bytes(0 if status <= replica.KNOWN else status for status in statuses)

    def _store(self, name: str, data: bytes) -> None:
        if name == ALIVE and self.clock.wall_ms() < _CLOCK_SET_MS:
            # With such a time stored, the next start would refuse the node as down for too long.
            return
        ticket = self.engine.system_put(CLUSTER_PREFIX + name.encode(), data)
        if name in (LAYOUT, STAGED):
            self._layout_ticket = ticket
            if self._started:
                # In every mode: a founder that has lost later layouts would serve as if it were alone.
                self.sync.sync_soon()

    async def _sync_layout(self) -> None:
        await self.sync.on_disk(self._layout_ticket)

    async def _sync_all(self) -> None:
        await self.sync.all_on_disk()
        await self.hint_sync.all_on_disk()

    def collect(self) -> bool:
        """Run garbage collection on one page of keys; True while there are more."""
        self._set_horizon()
        return self.collector.step()

    def _expire(self) -> bool:
        self._set_horizon()
        return self.collector.expire()

    def _walk_first(self) -> bool:
        self._set_horizon()
        return self.collector.walk_first()

    def _requests(self) -> float:
        """The number of client operations that this node has coordinated, or served as a replica."""
        seen = self.instruments
        return seen.done.value + seen.received[0].value + seen.reads_served.value

    def _build_trees(self) -> bool:
        # The steps also retire flushed spaces, which must leave the disk even if no tree is needed.
        is_needed = self.store.trees is not None or bool(self.trees.leaving)
        return is_needed and self.trees.build_step(self.engine, self.buckets)

    def _share_revived(self, item: Item) -> None:
        """Send a revived key to its replicas. Those that are down get a hint, as they do for its elements."""
        others = [node for node in self._primaries_of(*item[:2]) if node != self.members.me]
        share(self.peers, others, item)
        for node in others:
            if not self.peers.is_up(node):
                digest, name, _ = item
                with contextlib.suppress(SadikError):
                    self.hints.add_keys(node, 1, digest, name, bytes(8), len(name).to_bytes(8, "little"))

    def _primaries_of(self, digest: bytes, name: bytes) -> list[NodeId]:
        view = self.members.view
        bucket = name[1 : 1 + name[0]]
        return list(view.owners(view.partition_of(digest), self.buckets.get(bucket).properties.n, bucket))


def _maintain(engine: Engine, sync: SyncService) -> bool:
    """One step of an engine's background work; True while there is more to do."""
    more = engine.maintain(_MAINTENANCE_STEP_BYTES)
    if engine.wants_sync:
        # Compaction deletes its sources only after its output is durable, in every mode. The sync takes
        # milliseconds: a wait as long as when there is nothing to do would let garbage pile up.
        sync.sync_soon()
        return True
    return more
