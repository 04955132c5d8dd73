"""The Dynamo node: it builds the core's services, passes events between them, and starts and stops them.

The services are built in dependency order: storage, membership, the request path, repair, rebalancing and
tombstone purging. ``listen`` and ``start`` then run them until ``close``. Three events drive them: the
timer (``_tick``), a change of the layout or the live nodes (``_on_view``), and a change of a bucket
(``_on_bucket``).

The clock, files and the network come from ``environment.py``. Features attach through ``hooks.py``.

Terms: ``batches`` is the coordinator of all reads and writes. ``takeover`` is coordinator failover. A *proof*
establishes that tombstones are safe to purge. A node that has lost its data (``anti_entropy.is_empty``) is
*refilled* from the other replicas. A cluster ``has_one_node`` even if that node runs several processes. A
process ``holds_alone`` if it is the only replica of its keys, and no data moves.

Where two services need each other, the one that is built first gets a lambda that looks up the other later.

Over 600 lines, as this is the one place that shows how all services are wired.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import ClassVar, Self

from sadik.causality.clock import HybridClock
from sadik.causality.context import context_key
from sadik.comms.peers import Peers
from sadik.config import NodeConfig
from sadik.errors import StorageError
from sadik.hashing.address_hash import hash_with
from sadik.ids import NodeId
from sadik.members import levels
from sadik.members.membership import Membership
from sadik.members.view import View
from sadik.node import maintenance
from sadik.node.background import BackgroundRunner, BackgroundWorker, WorkProgress
from sadik.node.barrier import Barrier
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.cluster_state import ClusterState
from sadik.node.coordinator.batches import TICK_MS, BatchCoordinator
from sadik.node.coordinator.context_operations import ContextOperations
from sadik.node.coordinator.contexts import Contexts
from sadik.node.coordinator.embedded.coordinator import Coordinator
from sadik.node.coordinator.embedded.older_nodes import OlderNodes
from sadik.node.coordinator.embedded.request_batcher import RequestBatcher
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.forwards import ForwardService
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.readiness import Readiness
from sadik.node.coordinator.reads.prefetch import Prefetcher
from sadik.node.coordinator.resume_guard import ResumeGuard
from sadik.node.data.purges import Purges
from sadik.node.data.store import HORIZON_ALONE, Store
from sadik.node.data.trees import Trees
from sadik.node.directory import DataDirectory, open_directory
from sadik.node.environment import Environment
from sadik.node.full_scans import FullScans
from sadik.node.garbage_collection.collector import Collector
from sadik.node.health import NodeHealth
from sadik.node.hooks import Feature, Retention
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.joining import Joined
from sadik.node.keyspace.failback import Failback
from sadik.node.keyspace.fallback_site_repair import FallbackSiteRepair
from sadik.node.keyspace.pauses import WritePauses
from sadik.node.load import REWRITE_BYTES, LoadMonitor
from sadik.node.purging.horizon import Horizon
from sadik.node.purging.leader import ProofLeader
from sadik.node.purging.partial import PartialProofs
from sadik.node.purging.participant import ProofParticipant
from sadik.node.purging.unverified_keys import accept_lost_regions
from sadik.node.rebalancing.cleanup import PartitionCleanup
from sadik.node.rebalancing.copy_source import CopySource
from sadik.node.rebalancing.copying import PartitionFetcher
from sadik.node.rebalancing.progress import RebalancingMeter
from sadik.node.rebalancing.refills import Refill
from sadik.node.rebalancing.service import RebalancingService
from sadik.node.repair.anti_entropy.local_replica import LocalReplica
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress
from sadik.node.repair.delivery import RecordDelivery
from sadik.node.repair.hints.handoff import HintedHandoff
from sadik.node.repair.hints.lifetime import HintLifetime
from sadik.node.repair.hints.store import HintStore
from sadik.node.repair.oversized import OversizedSets
from sadik.node.repair.pushes import push
from sadik.node.replica.service import ReplicaService
from sadik.node.takeover.graceful_shutdown import GracefulShutdown
from sadik.node.takeover.service import Takeover
from sadik.node.throttle import Throttle, ThrottleController
from sadik.node.usage import UsageMeter
from sadik.settings import Address
from sadik.storage.engine import Entry
from sadik.storage.service import SyncService

READ_BYTES_MAX = 16 * 1024 * 1024
"""The stored bytes that one batch may read. Operations beyond that wait until its replies are sent."""
_REFILL = "refill"
"""The name of the stored value that preserves ``AntiEntropy.is_empty`` across a restart."""
_UNCLEAN = "unclean"
"""The name of the stored value that is set while the node runs, so that the next run detects a crash."""


class Node:
    """A node without features or client listeners. ``open`` creates it on the running event loop."""

    FEATURES: ClassVar[tuple[str, ...]] = ()
    """The names of the features that a subclass adds. All nodes of a cluster have the same."""

    def __init__(
        self,
        config: NodeConfig,
        environment: Environment,
        directory: DataDirectory,
        seed_state: Mapping[str, bytes],
    ) -> None:
        self.config, self.environment = config, environment
        self.policies = environment.policies.with_installed(config)
        self.clock, self.entropy = environment.clock, environment.entropy
        self.identity, self.id = directory.identity, NodeId(directory.identity.node_id)
        self.engine, self.hint_engine = directory.engine, directory.hint_engine
        self.instruments = CoordinatorInstruments(environment.registry)
        self.throttle_controller = ThrottleController(self.clock, self.instruments.operations)
        self.load = LoadMonitor(self.clock, environment.usage, environment.registry)
        self._directory = directory
        self._worker = environment.worker
        self._is_joining = bool(seed_state)
        self._features: list[Feature] = []
        self._retentions: list[Retention] = []
        self._workers: list[BackgroundWorker] = []
        self._ticker: asyncio.TimerHandle | None = None
        self._build_storage()
        self._build_membership(seed_state)
        self._build_request_path()
        self._build_repair()
        self._build_rebalancing()
        self._build_purging()

    @classmethod
    def open(cls, config: NodeConfig, environment: Environment, joined: Joined = (None, {})) -> Self:
        """Build a node from the result of ``join_cluster``. Raises like ``open_directory``."""
        identity, seed_state = joined
        directory = open_directory(config, environment, identity, cls.FEATURES)
        try:
            node = cls(config, environment, directory, seed_state)
            node._subscribe()
            node._adopt_disk()
        except BaseException:
            directory.close()
            raise
        return node

    # Construction.

    def _build_storage(self) -> None:
        engine, clock, identity, config = self.engine, self.clock, self.identity, self.config
        limits, storage = config.limits, config.storage
        hasher = hash_with(identity.hash_label, config.parts.hashes).hasher
        offset_max_ms = limits.clock_offset_max_ms
        self.trees = Trees(identity.partitions.bit_length() - 1)
        self.buckets = BucketRegistry(
            engine,
            KeyPlacement(identity.partitions, has_slots=identity.has_slots, hasher=hasher),
            node=self.id,
            retire=self._retire,
            retiring=self.trees.retiring,
            # ``Bucket.newest`` covers only this run's writes. This bound covers those of all earlier runs.
            newest_before_start=lambda: self.store.bound.at_start,
        )
        self.hybrid = HybridClock(clock, node=self.id, clock_offset_max_ms=offset_max_ms)
        self.store: Store = Store(
            engine,
            self.buckets,
            clock=clock,
            hybrid=self.hybrid,
            entropy=self.entropy,
            # The replies of one batch must not exceed a client's output limit, which would disconnect it.
            read_bytes_max=max(
                min(READ_BYTES_MAX, config.resp.output_bytes_max // 2), limits.value_bytes_max
            ),
            horizon=HORIZON_ALONE,
            reach_ms=limits.request_timeout_ms + offset_max_ms,
            clock_offset_max_ms=offset_max_ms,
            # This limits only the APPENDs of the fast path.
            value_bytes_max=min(limits.value_bytes_max, REWRITE_BYTES),
        )
        self.background = BackgroundRunner(clock, self.store.cold_reads)
        self.hints = HintStore(
            self.hint_engine,
            clock,
            bytes_max=config.peers.hint_bytes_max,
            age_ms=config.peers.hint_age_ms,
            is_void=self._is_void,
        )
        self.sync, self.hint_sync = (
            SyncService(log, self._worker, clock, storage.sync, storage.sync_interval_ms)
            for log in (engine, self.hint_engine)
        )
        self.meter = UsageMeter(
            engine, self.store.memory, self._directory.free_bytes, storage.segment_bytes_max
        )
        self.cluster_state = ClusterState(engine, self.sync, clock)

    def _build_membership(self, seed_state: Mapping[str, bytes]) -> None:
        config, identity = self.config, self.identity
        self.transport = self.environment.links(config, identity.for_handshake(self.store.actor))
        if self.policies.failure_detector is not None:
            self.transport.set_failure_detector(self.policies.failure_detector)
        self.peers = Peers(self.transport)
        self.members = Membership(
            identity.for_membership(config, self.store.actor),
            config.peers,
            peers=self.peers,
            transport=self.transport,
            clock=self.clock,
            entropy=self.entropy,
            stored=self.cluster_state.stored,
            seed_state=seed_state,
            store=self.cluster_state.save,
            compute=self._worker.compute,
            shared=[self.buckets],
            seeds=config.seed_nodes,
            level_needed=self._level_needed,
        )

    def _build_request_path(self) -> None:
        config, store, hints, members, peers = self.config, self.store, self.hints, self.members, self.peers
        offset_max_ms, key = config.limits.clock_offset_max_ms, context_key(self.identity.cluster_id)
        self.health = NodeHealth(self.id, store, offset_max_ms, members.health)
        self.fallback = FallbackCoordinator(store, hints, self.hint_sync, self.entropy)
        self.batches = batches = BatchCoordinator(
            node=self.id,
            config=config,
            store=store,
            sync=self.sync,
            peers=peers,
            view=members.view,
            hints=hints,
            fallback=self.fallback,
            health=self.health,
            on_layout_mismatch=members.catch_up,
            read_repair=self.policies.read_repair,
            replica_selection=self.policies.replica_selection,
            instruments=self.instruments,
        )
        self.routing = Routing(
            lambda: batches.routes, self.buckets, lambda bucket, key: batches.protocol.leader(bucket, key)
        )
        self.purges = Purges(store, members.proofs)
        self.contexts = Contexts(batches, store, key, members, self.purges)
        self.readiness = Readiness(batches, self.buckets)
        self.resume_guard = ResumeGuard(config.peers, batches, peers)
        self._forwards = ForwardService(batches, peers, self.resume_guard, self.instruments)
        self.replica = ReplicaService(
            peers=peers,
            view=lambda: members.view,
            store=store,
            sync=self.sync,
            hints=hints,
            hint_sync=self.hint_sync,
            instruments=self.instruments,
        )
        self.prefetcher = Prefetcher(store, peers, lambda: batches.view)
        self.barrier = Barrier(peers, hints, lambda: batches.quorums.in_flight)
        store.run_context = ContextOperations(store, self.contexts, config.limits).run
        batches.may_forward_contexts = lambda: members.links_have_level(levels.CONTEXT_OPERATIONS)
        older = OlderNodes(batches, self.routing, self.buckets, peers)
        requests = RequestBatcher(batches, store, self.readiness, older, self.prefetcher)
        older.serve(requests.add)
        self.barrier.track(lambda: requests.pending)
        self.coordinator = Coordinator(requests, self.routing, config.limits)
        self.get, self.put, self.delete = self.coordinator.get, self.coordinator.put, self.coordinator.delete

    def _build_repair(self) -> None:
        config, store, hints, members, peers = self.config, self.store, self.hints, self.members, self.peers
        self._delivery = delivery = RecordDelivery(
            store, self.sync, hints, members, peers, lambda digest: self.anti_entropy.repair_record(digest)
        )
        self.oversized = OversizedSets(self.engine, self.transport.payload_bytes_max)
        self._hint_lifetime = HintLifetime(
            hints,
            self.clock,
            members.view,
            self.buckets.replica_counts,
            age_ms=config.peers.hint_age_ms,
            horizon_ms=config.limits.horizon_ms,
        )
        self.handoff = HintedHandoff(
            hints,
            oversized=self.oversized,
            push=delivery.push_hints,
            local_sets=delivery.local_sets,
            primaries_of=delivery.primaries_of,
            clock=self.clock,
            throttle=Throttle(self.throttle_controller, busy_share_max=maintenance.CATCH_UP_SHARE),
        )
        self.collector = self._make_collector(delivery)
        self.scans = FullScans(store, self.collector)
        self._local_replica = LocalReplica(
            self.engine,
            self.buckets.get,
            self.trees,
            oversized=self.oversized,
            merge=lambda items: bytes(store.merge_items(items)),
            without_purgeable=self.collector.without_purgeable,
            hasher=self.buckets.hasher,
        )
        self.anti_entropy: AntiEntropy = AntiEntropy(
            self._local_replica,
            me=self.id,
            push=partial(push, peers),
            peers=peers,
            clock=self.clock,
            entropy=self.entropy,
            interval_ms=config.peers.exchange_interval_ms,
            # Nodes that disagree on buckets hide different values, so anti-entropy waits for gossip.
            buckets_digest=self.buckets.summary.digest,
            hints=hints,
            copies=self.buckets.replica_counts_of,
            sync_data=lambda: self.sync.secure(store.ticket_last),
            throttle=Throttle(self.throttle_controller),
            refill=self._refill,
            accept_lost_regions=self._accept_lost_regions,
        )
        self.takeover = Takeover(
            config.peers,
            backdating=store.backdating,
            batches=self.batches,
            buckets=self.buckets,
            hints=hints,
            members=members,
            peers=peers,
            links=self.transport,
            resume_guard=self.resume_guard,
            load=self.load,
            is_complete=lambda: self.anti_entropy.has_caught_up,
            stored=self.cluster_state.stored,
            persist=self.cluster_state.save,
        )
        self.graceful_shutdown = GracefulShutdown(
            self.batches, self.takeover, self._features, members, peers, config
        )
        self.add_workers(self.handoff, self.anti_entropy)

    def _build_rebalancing(self) -> None:
        clock, members, peers, bits = self.clock, self.members, self.peers, self.trees.partition_bits
        self.rebalancing_throttle = throttle = Throttle(
            self.throttle_controller, bytes_per_second_max=self.config.peers.move_rate_max
        )
        self.copy_source = CopySource(
            self.engine,
            self.buckets,
            bits,
            bytes_max=self.oversized.bytes_max,
            peers=peers,
            throttle=throttle,
            clock=clock,
        )
        self._fetcher = PartitionFetcher(
            me=self.id,
            store=self.store,
            local_replica=self._local_replica,
            sync=self.sync,
            peers=peers,
            throttle=throttle,
            clock=clock,
            begin=self.anti_entropy.begin,
        )
        cleanup = PartitionCleanup(
            oversized=self.oversized,
            store=self.store,
            partition_bits=bits,
            peers=peers,
            throttle=throttle,
            clock=clock,
            entropy=self.entropy,
            layout_mark=lambda: members.state.layout.mark,
            before_removal=self.fallback.copy_into_hints,
        )
        meter = RebalancingMeter(
            members=members,
            fetcher=self._fetcher,
            cleanup=cleanup,
            live_bytes=lambda: self.engine.statistics().live_bytes,
            usage=self.meter.usage,
            other_work=self._work_in_progress,
            clock=clock,
        )
        self.rebalancing = RebalancingService(
            members=members,
            buckets=self.buckets,
            fetcher=self._fetcher,
            cleanup=cleanup,
            throttle=throttle,
            oldest_view=self.batches.oldest_view,
            sync_layout=self.cluster_state.sync_layout,
            # The processes of a multi-process node (``config.process`` > 0) keep hints for each other, even
            # if it is the only node. The only replica of a key purges a tombstone at once, so a late hint
            # would resurrect the value. The rebalancing therefore ends only once these hints are delivered.
            has_hints_for_only_replica=lambda: bool(
                self.config.process and members.view.has_one_node and self.hints.waiting
            ),
            blocker=lambda: self.batches.protocol.rebalancing_blocker(),
            meter=meter,
            clock=clock,
            stored=self.cluster_state.stored,
            persist=self.cluster_state.save,
        )
        self.add_workers(self.rebalancing)

    def _build_purging(self) -> None:
        self._horizon = Horizon(self.config.limits.horizon_ms, self.config.peers.exchange_interval_ms)
        throttle = Throttle(self.throttle_controller, share_min=maintenance.CATCH_UP_SHARE)
        self.proofs: ProofParticipant = ProofParticipant(
            members=self.members,
            peers=self.peers,
            store=self.store,
            hints=self.hints,
            anti_entropy=self.anti_entropy,
            rebalancing=self.rebalancing,
            barrier=self.barrier,
            has_cleared=self.collector.has_cleared,
            sync=self.sync_all,
            purges=self.purges,
            make_partial=partial(
                PartialProofs,
                self.store,
                self.hints,
                self._delivery.primaries_of,
                self.collector.without_purgeable,
                throttle,
            ),
        )
        # A proof covers all writes below its timestamp, so it must stay below any that a new write can get,
        # even if that write is backdated on a slow clock.
        margin_ms = self.config.limits.clock_offset_max_ms + self.store.backdating.reach_ms
        self.proof_leader = ProofLeader(self.members, self.proofs, margin_ms)
        self.add_workers(self.proof_leader)

    def _add_pauses(self) -> None:
        """Add ``pauses``, and the failback between sites that needs them. Each subclass calls this once."""
        self.pauses = WritePauses(
            self.barrier,
            self.store,
            self.sync,
            self.peers,
            self.hints,
            self.anti_entropy,
            self.meter,
            self.config.limits.request_timeout_ms,
            running=lambda: {self.id, *self.members.linked(), *self.batches.routes.indirect},
            finish_failback=self.takeover.finish_failback,
        )
        self.add_features(self.pauses)
        self.add_workers(Failback(self.batches, self.buckets, self.takeover, self.pauses))
        self.add_workers(FallbackSiteRepair(self.takeover, self.anti_entropy))

    def _subscribe(self) -> None:
        """Connect the events of the services, once a subclass has built its features too."""
        self.buckets.on_change.subscribe(self._on_bucket)
        self.buckets.on_resize.subscribe(self.trees.rebuild)
        self.buckets.on_switch.subscribe(self._on_switch)
        self.store.on_gap.subscribe(self.anti_entropy.note_gap)
        self.store.on_removed.subscribe(self.hints.discard_keys)
        self.anti_entropy.on_empty.subscribe(self._on_empty)
        self.rebalancing.on_loss.subscribe(self.proofs.note_loss)
        self.members.subscribe(self._on_view)
        self.peers.watch(lambda peer: None, self.batches.on_link_down)
        self.barrier.serve_probes()

    def _adopt_disk(self) -> None:
        """Adopt the stored layout, and record whether the disk may lack acknowledged writes."""
        view = self.members.view
        is_backup = self._directory.is_from_backup()
        # ``view.me`` is -1 for a node outside the layout. If a joining node is already in the layout that its
        # seed has sent, it has lost its disk.
        is_lost = self._is_joining and view.me >= 0
        self.anti_entropy.is_empty = is_lost or self.cluster_state.stored.get(_REFILL) == b"1"
        self.anti_entropy.has_crashed = self.cluster_state.stored.get(_UNCLEAN) == b"1"
        self._on_view(view)
        if not (is_backup or self.config.storage.accept_old_copy):
            return
        for feature in self._features:
            feature.on_old_disk(is_backup=is_backup)
        self.proofs.note_loss()
        self.members.proofs.save()
        if self.config.storage.accept_old_copy:
            self.members.proofs.accepts_old_copy = True
            self.anti_entropy.is_empty = view.me >= 0 and not view.has_one_node
        # Sync before removing the mark, because the next start has no other evidence of the old disk.
        self.sync.sync_now()
        if is_backup:
            self._directory.remove_backup_mark()

    async def _accept_lost_regions(self) -> None:
        """End ``Engine.in_doubt``, once the features have durably recorded the loss."""
        for feature in self._features:
            feature.before_accepting_loss()
        await self.sync.all_on_disk()
        throttle = Throttle(self.throttle_controller)
        await accept_lost_regions(self.store, self.members.proofs, self.proofs, throttle, self.sync.on_disk)

    # Hooks.

    def add_features(self, *features: Feature) -> None:
        self._features += features

    def add_retention(self, retention: Retention) -> None:
        self._retentions.append(retention)
        self.purges.retentions.append(retention.purged)

    def add_workers(self, *workers: BackgroundWorker) -> None:
        """Run background workers from ``start`` to ``close``."""
        self._workers += workers

    def _make_collector(self, delivery: RecordDelivery) -> Collector:
        """Build the garbage collector. Storage, membership and the request path exist by now.

        ``delivery`` is for overrides, whose collector sends records to other replicas.
        """
        return Collector(self.store, self.clock, self.config.limits.horizon_ms, self._collect_strong)

    def _level_needed(self) -> int:
        """Return the feature level that a node needs to read the properties of all buckets."""
        return (
            levels.HOMES
            if any(properties.home for properties in self.buckets.distinct_properties())
            else levels.OLDEST
        )

    def _collect_strong(self, entries: Sequence[Entry], now_ms: int) -> int:
        return self.batches.protocol.collect(entries, now_ms)

    def _is_void(self, owner: NodeId, name: bytes) -> bool:
        return True in [retention.is_void(owner, name) for retention in self._retentions]

    def _work_in_progress(self) -> list[WorkProgress]:
        of_features = [work for feature in self._features for work in feature.work_in_progress()]
        return of_features + self.background.progress()

    # Start and stop.

    async def listen(self) -> Address:
        """Let other nodes connect; returns the bound address. Raises OSError."""
        return await self.transport.start()

    def start(self, *, peer: str = "", resp: str = "", http: str = "") -> None:
        """Begin syncs, membership and background work on the running event loop, and accept requests.

        Args:
            peer, resp, http: The addresses of this node that are advertised to other nodes and to clients.
        """
        self._save_flag(_UNCLEAN, True)
        self.sync.start()
        self.hint_sync.start()
        self.store.cold_reads.start(self._worker.compute)
        self._start_maintenance()
        self.members.set_addresses(peer=peer, resp=resp, http=http)
        self.members.start()
        if self._is_joining:
            # The layout that the seed has sent is not durable yet.
            self.sync.sync_soon()
            if self.anti_entropy.is_empty:
                self.proofs.note_loss()
        for worker in self._workers:
            self.background.start(worker)
        self.cluster_state.is_started = self.readiness.is_open = True
        self._latch_readiness()
        self._tick()

    def _start_maintenance(self) -> None:
        start, controller, storage = self.background.start, self.throttle_controller, self.config.storage
        if rate := storage.compaction_bytes_per_second:
            for name, engine, sync in (
                ("storage maintenance", self.engine, self.sync),
                ("hint maintenance", self.hint_engine, self.hint_sync),
            ):
                compaction = maintenance.Compaction(engine, sync, controller, rate, storage.segment_bytes_max)
                start(compaction.job(name))
        for job in maintenance.scan_jobs(
            self.scans, self.collector, self.trees, self.store, controller, self.update_horizon
        ):
            start(job)
        start(maintenance.hint_expiry_job(self.hints, controller))

    def _latch_readiness(self) -> None:
        """Remember if the quorums are reachable now, which ends the node's start for its clients."""
        self.readiness.was_ready()

    async def close(self) -> None:
        """Stop the jobs, close the links, make everything durable, close the engines.

        Raises:
            StorageFailed: The final fsync or an earlier one has failed. Everything is closed regardless.
        """
        self.readiness.is_open = False
        if self._ticker is not None:
            self._ticker.cancel()
        self.takeover.stop()
        self.resume_guard.stop()
        self.batches.quorums.stop()
        self._save_flag(_UNCLEAN, self.anti_entropy.needs_crash_repair)
        for feature in self._features:
            feature.stop()
        # The steps run in reverse order. If one fails, the others still run.
        async with contextlib.AsyncExitStack() as end:
            end.callback(self._directory.close)
            end.callback(self._worker.close)
            end.callback(self.store.cold_reads.stop)
            # Closing blocks the loop for a last fsync and a snapshot, so let due callbacks run first.
            end.push_async_callback(asyncio.sleep, 0)
            for stop in (
                self.sync.stop,
                self.hint_sync.stop,
                self.transport.stop,
                self.peers.stop,
                self.members.stop,
                self.background.stop,
                self.batches.protocol.close,
            ):
                end.push_async_callback(stop)

    async def sync_all(self) -> None:
        await self.sync.all_on_disk()
        await self.hint_sync.all_on_disk()

    def collect(self) -> bool:
        """Run garbage collection on one page of keys; True while there are more."""
        self.update_horizon()
        return self.scans.step()

    # Events.

    @property
    def request_timeout_ms(self) -> int:
        """The default timeout, including the allowance for slow links."""
        return self.config.limits.request_timeout_ms + self.peers.limits.request_extra_ms

    def _tick(self) -> None:
        """Do the periodic work of all services.

        The next tick is scheduled first, so that an error does not end the ticks. The measurements (link
        latency, health and load) are refreshed before the services that read them.
        """
        self._ticker = asyncio.get_running_loop().call_later(TICK_MS / 1000, self._tick)
        self.resume_guard.on_tick()
        self.peers.limits.refresh()
        self.batches.set_timeout(self.request_timeout_ms)
        self.health.check()
        now_ns = self.clock.monotonic_ns()
        cold_reads = self.store.cold_reads
        self.load.on_tick(now_ns, self.peers.limits.request_extra_ms * 1_000_000, cold_reads.fetched)
        cold_reads.on_tick(now_ns, self.load.major_faults)
        self.takeover.on_tick(now_ns)
        self.batches.on_tick(now_ns)
        self._forwards.on_tick()
        for feature in self._features:
            feature.on_tick(now_ns)

    def _on_view(self, view: View) -> None:
        """Pass a new view (the layout and the live nodes) to all services.

        ``takeover`` comes first, because it installs the routes for the view in ``batches``, where
        ``readiness`` and the features read them. ``handoff``, ``anti_entropy`` and ``rebalancing`` only note
        the view for their next step, so their order does not matter.
        """
        self.takeover.on_view(view)
        # Traffic to other sites is compressed. This node's own site has the number 0.
        self.peers.compress_for({node for node, site in zip(view.nodes, view.sites, strict=True) if site})
        self._latch_readiness()
        # A single node has no replica to compare with, so its writes need not update Merkle trees.
        if view.holds_alone and self.store.trees is not None:
            self.store.trees = None
        elif not view.holds_alone and self.store.trees is None:
            self.trees.rebuild()
            self.store.trees = self.trees
        self.update_horizon()
        self._hint_lifetime.on_view(view)
        self.handoff.on_view(view)
        self.anti_entropy.on_view(view)
        self.rebalancing.on_view(view)
        for feature in self._features:
            feature.on_view(view)

    def _on_bucket(self, name: bytes) -> None:
        # ``retiring`` has the flushed spaces that stay readable until the trees have subtracted their keys.
        if self.buckets.retiring and self.buckets.get(name).is_strong:
            # A strongly consistent bucket has no flush timestamp that would hide its flushed records.
            self.trees.retire_all(self.engine)
        self.members.local_change()
        self.takeover.on_bucket(name)
        for feature in self._features:
            feature.on_bucket(name)

    def _on_switch(self, before: Bucket, bucket: Bucket) -> None:
        """Reset the state that depends on digests, after a conversion has rehashed a bucket's keys."""
        self.store.observer.clear()
        self.collector.restart_first_scan()
        self.proofs.suspend()
        if self.store.trees is not None:
            self.trees.add_bucket(self.engine, bucket)
        # This node lacks nothing if it has switched to its own staged copy. Nor does it if it was paused for
        # a conversion that copies no keys, which is the only kind that sets ``next_generation``.
        has_copy = before.staged is not None and bucket.space == before.staged.space
        had_no_keys = before.conversion is not None and before.conversion.next_generation == bucket.generation
        if not has_copy and not (had_no_keys and before.stops_writes) and self.members.view.me >= 0:
            # This node has missed the conversion's copy, so anti-entropy must fetch the bucket's data.
            self.anti_entropy.note_gap(bucket.name)

    def update_horizon(self) -> None:
        """Recompute the horizon: the timestamp below which this node may purge tombstones by their age."""
        self.proofs.suspend_if_unsafe()
        view = self.members.view
        # Anti-entropy skips nodes with undelivered hints, so these hold the horizon back.
        waiting = not self.hints.waiting.isdisjoint(view.nodes)
        # So does a rebalancing. A former replica that has not dropped its data yet may still have a value
        # whose tombstone this node would purge. ``advance`` only checks that all of ``up`` are true, so a
        # rebalancing stops the horizon, and restarts its catch-up time, exactly as a node that is down does.
        is_rebalanced = self.rebalancing.is_over()
        up = (*view.up, is_rebalanced)
        horizon = self._horizon.advance(
            up, self.clock.wall_ms(), self.anti_entropy.rounds_with_all_nodes, has_waiting_hints=waiting
        )
        # Record these purges without a proof, so that their versions are not taken for lost ones
        # (``data/purges.py``). A node that holds its keys alone purges all tombstones at once.
        is_alone = view.holds_alone and is_rebalanced
        proofs = self.members.proofs
        proofs.note_alone(is_alone, self.store.bound.written)
        proofs.raise_horizon(self._horizon.rounded_up)
        self.store.horizon = HORIZON_ALONE if is_alone else horizon

    def _retire(self, space: int, n: int | str) -> None:
        """Drop the records that a bucket with ``n`` replicas had before a flush (``buckets/registry.py``)."""
        if self.store.trees is None:
            self.engine.retire(space)
        else:
            self.trees.retire(self.engine, space, n)

    def _on_empty(self, is_empty: bool) -> None:
        """Persist that a refill has begun or ended, and report it to the takeover service."""
        self._save_flag(_REFILL, is_empty)
        self.takeover.on_refill(is_in_flight=is_empty)

    def _save_flag(self, name: str, is_set: bool) -> None:
        """Store a flag for the next run. A node whose disk refuses that still starts, serves and stops."""
        with contextlib.suppress(StorageError):
            self.cluster_state.save(name, b"%d" % is_set)

    def _refill(self, peer: NodeId, progress: ExchangeProgress, on_page: Callable[[], None]) -> Refill:
        return Refill(
            peer, progress, on_page, fetcher=self._fetcher, source=self.copy_source, peers=self.peers
        )
