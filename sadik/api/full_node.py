"""The node that ``sadik-node`` runs: the Dynamo core with all features."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from sadik.config import NodeConfig
from sadik.env.slow_links import cut_sites
from sadik.features.access.users import UserRegistry
from sadik.features.caches.evictor import Evictor
from sadik.features.cluster_settings import ClusterSettings
from sadik.features.collections.collector import CollectionCollector
from sadik.features.collections.expiry_confirmation import ExpiryConfirmer
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.preloading import Preloader
from sadik.features.collections.quorum_reads import CollectionReader
from sadik.features.collections.revival import Reviver
from sadik.features.collections.wakeups import Watches
from sadik.features.consistent.batches import StrongBatches
from sadik.features.consistent.core_hooks import LeaderProtocol
from sadik.features.consistent.leader_requests import LeaderRequests
from sadik.features.consistent.replication import StrongReplication
from sadik.features.consistent.service import StrongService
from sadik.features.conversions.late_writes import save_late_writes
from sadik.features.conversions.participant import ConversionParticipant
from sadik.features.conversions.service import Conversions
from sadik.features.events.expiry_checks import ExpiryChecks
from sadik.features.events.invalidations import ChangeNotices
from sadik.features.events.notifications import KeyEvents
from sadik.features.events.removals import RemovalAnnouncer
from sadik.features.keyspace.bucket_requests import BucketRequests
from sadik.features.keyspace.flushing import BucketFlusher
from sadik.features.keyspace.one_coordinator import OneCoordinator
from sadik.features.keyspace.strong_listing import StrongLister
from sadik.features.limit_hits import LimitHits
from sadik.features.operations.administration import Administration
from sadik.features.operations.bucket_changes import BucketChanges
from sadik.features.operations.rebalancing import RebalancingOverview
from sadik.features.operations.status_documents import StatusDocuments
from sadik.features.operations.stop_advisor import StopAdvisor
from sadik.features.operations.stop_claims import StopClaims
from sadik.features.transactions.calls import CommandForwarder
from sadik.features.transactions.interface import Replication
from sadik.features.transactions.quorum import QuorumReplication
from sadik.node.directory import DataDirectory
from sadik.node.environment import Environment
from sadik.node.identity import ALL_FEATURES
from sadik.node.node import Node
from sadik.node.repair.delivery import RecordDelivery


class FullNode(Node):
    """Builds each feature from the core's services and earlier features, and registers it with the hooks."""

    FEATURES = ALL_FEATURES

    def __init__(
        self,
        config: NodeConfig,
        environment: Environment,
        directory: DataDirectory,
        kept: Mapping[str, bytes],
    ) -> None:
        super().__init__(config, environment, directory, kept)
        self._timeout_ms = self.config.limits.request_timeout_ms
        self.limit_hits = LimitHits(self.clock)
        self._add_users()
        self._add_collections()
        self._add_transactions()
        self._add_strong_consistency()
        self._add_events()
        self._add_keyspace()
        self._add_caches()
        self._add_operations()
        # The reviver writes in response to a flush, so it is registered last: the other features must have
        # seen the flush first.
        self.add_features(self._reviver)

    def replication_of(self, bucket: bytes) -> Replication:
        return self._strong_replication if bucket in self.strong.buckets else self._quorum_replication

    def _make_collector(self, delivery: RecordDelivery) -> CollectionCollector:
        self.expiry_confirmer = ExpiryConfirmer(self.batches, self.store)
        self._reviver = Reviver(self.store, delivery.replicate)
        self.store.on_ended.subscribe(self._reviver.on_ended)
        return CollectionCollector(
            self.store,
            self.config.limits.horizon_ms,
            self._reviver,
            skew_ms=self.config.limits.clock_offset_max_ms,
            confirmer=self.expiry_confirmer,
            collect_strong=self._collect_strong,
        )

    def _add_users(self) -> None:
        self.users = UserRegistry(self.engine)
        self.members.share(self.users)
        self.users.on_change.subscribe(lambda name: self.members.local_change())

    def _add_collections(self) -> None:
        self.collections = local = LocalCollections(self)
        self.collection_reader = CollectionReader(
            self.batches, self.store, local.cache, self.hints, self.peers
        )
        self.watches = Watches(self.batches, self.routing, self.store, self.peers, local)
        preloader = Preloader(self.store, local.cache, self.collection_reader)
        self.add_features(local, self.collection_reader, self.watches)
        self.takeover.is_warm = preloader.is_warm
        self.add_workers(preloader)

    def _add_transactions(self) -> None:
        self.forwarder = CommandForwarder(self.batches, self.peers)
        self.barrier.track(lambda: self.forwarder.in_flight)
        self.one_coordinator = OneCoordinator(self.members, self.buckets, self.clock.monotonic_ns)
        self._quorum_replication = QuorumReplication(
            self.batches,
            self.routing,
            self.collection_reader,
            self.fallback,
            self.store,
            self.hints,
            self.peers,
            self.collections,
            self.config.limits,
        )

    def _add_strong_consistency(self) -> None:
        batches, store, limits, storage = self.batches, self.store, self.config.limits, self.config.storage
        self.strong = strong = StrongService(
            self.id,
            store=store,
            sync=self.sync,
            peers=self.peers,
            members=self.members,
            on_routes_changed=self.takeover.retry_held,
            entropy=self.entropy,
            timeout_ms=self._timeout_ms,
            has_lost_data=storage.accept_loss,
            always_syncs=not storage.exact_without_sync,
        )
        self.strong_records = records = LeaderRequests(
            strong,
            store,
            self.peers,
            self.collections,
            self.collection_reader.indexed,
            batches.deadline_ns,
            self.resume_guard.is_stale,
        )
        self._strong_replication = StrongReplication(
            strong, records, store, self.collections, limits, self.instruments
        )
        answer = batches.take_local_answers
        fast_path = StrongBatches(strong, store, self.instruments, answer, limits.value_bytes_max)
        batches.set_protocol(LeaderProtocol(strong, records, fast_path))
        self.takeover.on_health.subscribe(strong.on_health)
        self.trees.on_unreadable.subscribe(strong.on_unreadable)
        self.add_features(strong, self._strong_replication)

    def _add_events(self) -> None:
        self.settings = ClusterSettings(self)
        self.notices = ChangeNotices(self.id, self.store, self.peers)
        checks = ExpiryChecks(self._quorum_replication, self.batches.deadline_ns)
        removal_announcer = RemovalAnnouncer(self.batches, self.routing, self.peers, self.clock, checks)
        self.events = KeyEvents(self.settings, self.store, lambda: self.batches.view, removal_announcer)
        self.add_features(self.notices, checks, removal_announcer)

    def _add_keyspace(self) -> None:
        batches, store, sync, members, peers = self.batches, self.store, self.sync, self.members, self.peers
        strong, records, timeout_ms = self.strong, self.strong_records, self._timeout_ms
        self.listing = StrongLister(
            batches, store, strong, peers, lambda: self.anti_entropy.is_complete, timeout_ms
        )
        self.keyspace = BucketRequests(
            batches, store, peers, self.hints, strong, self.listing, members.reports, self.entropy, timeout_ms
        )
        self._add_pauses()
        flusher = BucketFlusher(members, store, sync, peers, self.pauses, timeout_ms)
        participant = ConversionParticipant(
            lambda: batches.view, store, sync, peers, strong, self.rebalancing_throttle
        )
        self.conversions: Conversions = Conversions(
            members, store, self.pauses, participant, flusher, records, peers
        )
        self._rebalancing_overview = RebalancingOverview(
            members=members,
            rebalancing=self.rebalancing,
            peers=peers,
            amount_of=lambda name: self.meter.amount(self.buckets.get(name)),
            timeout_ms=timeout_ms,
        )
        self.bucket_changes = BucketChanges(
            members,
            store,
            sync,
            self.keyspace,
            flusher,
            records,
            self.pauses,
            self.conversions,
            self._rebalancing_overview.usages_of,
        )
        self.buckets.before_switch.subscribe(partial(save_late_writes, self))
        self.pauses.before_reply = self.conversions.yield_to_driver
        self.add_features(self.conversions)

    def _add_caches(self) -> None:
        self.evictor = Evictor(self, self.replication_of, self.pauses, self.bucket_changes.flush)
        self.add_workers(self.evictor)

    def _add_operations(self) -> None:
        members, peers, timeout_ms = self.members, self.peers, self._timeout_ms
        self.about = StatusDocuments(self)
        stops = StopClaims(peers, members.present, self.clock)
        self.administration = Administration(
            rebalancing=self._rebalancing_overview,
            stop_advisor=StopAdvisor(
                members, peers, self.buckets, stops, lambda: self.batches.routes.inputs.topology
            ),
            members=members,
            documents=self.about,
            peers=peers,
            buckets=self.buckets,
            hints=self.hints,
            anti_entropy=self.anti_entropy,
            wait_hints=self.handoff.wait,
            sync_layout=self.cluster_state.sync_layout,
            demoted=self.takeover.reasons,
            cut_sites=partial(cut_sites, self.config.slow_links),
            timeout_ms=timeout_ms,
        )
