"""Requests that span nodes: counting a bucket, picking a random key, and explaining a key.

Command handlers call ``BucketRequests``, which delegates to ``counting.py`` and ``sampling.py``. Explaining
is a diagnostic: it asks every node that may hold a key for its version set, and returns them side by side.
"""

from __future__ import annotations

from itertools import chain
from typing import Final

import msgspec

from sadik.comms.endpoint import Endpoint, replies_in
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.env.entropy import Entropy
from sadik.features.consistent.report import PartitionLeadership, leadership_of, state_of
from sadik.features.consistent.service import StrongService
from sadik.features.consistent.voting import nodes_of
from sadik.features.keyspace.counting import KeyCounter
from sadik.features.keyspace.messages import (
    ExplainReply,
    ExplainRequest,
    KeyExplanation,
    ReplicaView,
)
from sadik.features.keyspace.sampling import KeySampler
from sadik.ids import NodeId
from sadik.kernels import typed, versions
from sadik.members.rebalancing_reports import RebalancingReports
from sadik.members.view import NO_NODE
from sadik.node.buckets.quorum_names import name_of
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.data.items import HashedKey
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.keyspace.listing import BucketLister
from sadik.node.quorums import selection
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import quorum_sizes_of
from sadik.node.repair.hints.store import HintStore

_COLLECTIONS: Final = {
    typed.SET: "set",
    typed.HASH: "hash",
    typed.SORTED: "zset",
    typed.LIST: "list",
    typed.STREAM: "stream",
}


class BucketRequests:
    """Sends count and explain requests to other nodes, and answers theirs.

    Attributes:
        count, keys_here: The methods of ``KeyCounter``.
        random_key: ``KeySampler.random_key``.
    """

    def __init__(
        self,
        batches: BatchCoordinator,
        store: Store,
        peers: Peers,
        hints: HintStore,
        strong: StrongService,
        listing: BucketLister,
        reports: RebalancingReports,
        entropy: Entropy,
        timeout_ms: int,
    ) -> None:
        self._batches = batches
        self._store = store
        self._buckets = store.buckets
        self._hints = hints
        self._strong = strong.buckets
        self.random_key = KeySampler(listing, store.buckets, lambda: batches.view, entropy).random_key
        counter = KeyCounter(listing, store, lambda: batches.view, reports, peers, timeout_ms)
        self.count, self.keys_here = counter.count, counter.keys_here
        self._explanations = Endpoint(
            peers, Kind.EXPLAIN, ExplainRequest, ExplainReply, self._explain_here, timeout_ms=timeout_ms
        )

    async def explain(self, bucket: bytes, key: bytes) -> KeyExplanation:
        """Return the nodes that may hold a key, each with its role and the versions that it has."""
        view = self._batches.view
        bucket_state = self._buckets.get(bucket)
        hashed_key = HashedKey.of(bucket_state, key)
        targets = view.targets(bucket_state.properties.n, bucket)
        partition = view.partition_of(hashed_key.digest)
        # `targets.n` is the effective N, which is lower than the configured one in a small cluster.
        configured_n = bucket_state.properties.n
        roles = dict.fromkeys(view.preference(partition, targets.n, configured_n), "primary")
        # During rebalancing, the other owners are the replicas of the next layout.
        for node in view.owners(partition, configured_n, bucket):
            roles.setdefault(node, "next")
        if (strong_bucket := self._strong.get(bucket)) is not None:
            # The preferred leader comes first.
            roles = {
                node: "primary" for node in strong_bucket.assigned[partition] if roles.get(node) == "primary"
            } | roles
        else:
            # Also ask the next two fallbacks of the preference list, and all fallbacks that are in use.
            reachable = [
                selection.reachable(placement)[partition].tolist()
                for placement in (targets, targets.also)
                if placement
            ]
            fallbacks = [view.nodes[number] for number in chain(*reachable) if number != NO_NODE]
            for node in (*view.preference(partition, targets.n + 2, configured_n), *fallbacks):
                roles.setdefault(node, "fallback")
        quorum_sizes = quorum_sizes_of(bucket_state.properties, RequestOptions(), targets.n)
        request = ExplainRequest(bucket, key)
        replicas = await self._replicas(roles, request)
        leadership = None
        if bucket_state.is_strong:
            # A replica of an earlier layout may still vote. Only the replies name the voters, so this takes a
            # second round.
            former = [node for node in nodes_of(_leadership(replicas).voters) if node not in roles]
            replicas += await self._replicas(dict.fromkeys(former, "former"), request)
            leadership = _leadership(replicas)
        return KeyExplanation(
            bucket=bucket,
            key=key,
            digest=hashed_key.digest.hex(),
            token=int.from_bytes(hashed_key.digest[:8], "big"),
            partition=partition,
            n=targets.n,
            r=name_of(quorum_sizes.r),
            w=name_of(quorum_sizes.w),
            replicas=replicas,
            exact=leadership,
        )

    async def _replicas(self, roles: dict[NodeId, str], request: ExplainRequest) -> list[ReplicaView]:
        """Ask each node in ``roles`` for its state of a key. One that does not answer counts as down."""
        down = self._batches.view.down
        replies = replies_in(
            await self._explanations.ask_all([node for node in roles if node not in down], request)
        )
        views = []
        for node, role in roles.items():
            reply = replies.get(node, ExplainReply("unknown", [], 0, 0))
            views.append(
                ReplicaView(
                    node,
                    role,
                    node in replies,
                    reply.state,
                    reply.entries,
                    reply.siblings,
                    reply.size,
                    reply.holds,
                    reply.exact,
                )
            )
        return views

    def _explain_here(self, sender: NodeId, request: ExplainRequest) -> ExplainReply:
        """Answer EXPLAIN with this node's record, and its role if the bucket is strongly consistent."""
        reply = self._explain_record(request)
        if (strong_bucket := self._strong.get(request.bucket)) is None:
            return reply
        partition = strong_bucket.hard_state.partition_of(
            HashedKey.of(strong_bucket.hard_state.bucket, request.key).digest
        )
        return msgspec.structs.replace(reply, exact=state_of(strong_bucket, partition))

    def _explain_record(self, request: ExplainRequest) -> ExplainReply:
        """Describe this node's version set of a key, or else its hint for the key."""
        address = (self._buckets.get(request.bucket), request.key)
        (record,) = self._store.records([address]).values()
        if not record.readable:
            return ExplainReply("error", [], 0, 0)
        if record.encoded:
            # `kind` is set for a collection, which counts as one value.
            count = int(record.exists) if record.kind else len(record.siblings())
            return ExplainReply("stored", record.context(), count, len(record.encoded), _type_name(record))
        (hinted,) = self._hints.sets_for([record.digest])
        if hinted:
            siblings = versions.siblings(hinted, record.flushed_at, self._store.clock.wall_ms())
            return ExplainReply("hinted", versions.context(hinted), len(siblings), len(hinted))
        return ExplainReply("absent", [], 0, 0)


def _leadership(replicas: list[ReplicaView]) -> PartitionLeadership:
    """Derive a strongly consistent partition's leader and voters from its replicas' states."""
    return leadership_of({replica.node: replica.exact for replica in replicas if replica.exact is not None})


def _type_name(record: Record) -> str:
    """The type of a key, in one word."""
    if record.kind:
        return _COLLECTIONS[record.kind]
    return "counter" if record.view.total is not None else "string" if record.exists else ""
