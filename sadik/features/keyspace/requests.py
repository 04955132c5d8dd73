"""Requests on a whole bucket, or on every replica of a key: count, draw and explain."""

from __future__ import annotations

from itertools import chain
from typing import Final

import msgspec

from sadik.comms.endpoint import Endpoint, replies_in
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.env.entropy import Entropy
from sadik.features.consistent.report import PartitionOwnership, ownership_of, state_of
from sadik.features.consistent.service import ExactService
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
from sadik.members.move_reports import MoveReports
from sadik.members.view import NOBODY
from sadik.node.buckets.quorum_names import name_of
from sadik.node.coordinator.batches import Batches
from sadik.node.data.items import HashedKey
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.keyspace.listing import BucketLister
from sadik.node.quorums import selection
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import quorum_sizes_of
from sadik.node.repair.hints import HintStore

_COLLECTIONS: Final = {
    typed.SET: "set",
    typed.HASH: "hash",
    typed.SORTED: "zset",
    typed.LIST: "list",
    typed.STREAM: "stream",
}
NOTHING_DONE: Final = "nothing was done"


class BucketRequests:
    """Counts and explains buckets across all nodes, and answers such requests of other nodes.

    Attributes:
        count, keys_here: The methods of ``KeyCounter``.
        random_key: ``KeySampler.random_key``.
    """

    def __init__(
        self,
        batches: Batches,
        store: Store,
        peers: Peers,
        hints: HintStore,
        exact: ExactService,
        listing: BucketLister,
        reports: MoveReports,
        entropy: Entropy,
        timeout_ms: int,
    ) -> None:
        self._batches = batches
        self._store = store
        self._buckets = store.buckets
        self._hints = hints
        self._exact = exact.buckets
        self.random_key = KeySampler(listing, store.buckets, lambda: batches.view, entropy).random_key
        counter = KeyCounter(listing, store, lambda: batches.view, reports, peers, timeout_ms)
        self.count, self.keys_here = counter.count, counter.keys_here
        self._explanations = Endpoint(
            peers, Kind.EXPLAIN, ExplainRequest, ExplainReply, self._explain_here, timeout_ms=timeout_ms
        )

    async def explain(self, bucket: bytes, key: bytes) -> KeyExplanation:
        """The nodes that hold a key, each with the versions it has."""
        view = self._batches.view
        found = self._buckets.get(bucket)
        named = HashedKey.of(found, key)
        targets = view.targets(found.properties.n, bucket)
        partition = view.partition_of(named.digest)
        copies = found.properties.n
        roles = dict.fromkeys(view.preference(partition, targets.n, copies), "primary")
        for node in view.owners(partition, copies, bucket):
            roles.setdefault(node, "next")
        if (exact := self._exact.get(bucket)) is not None:
            # The usual owner comes first.
            roles = {
                node: "primary" for node in exact.wanted[partition] if roles.get(node) == "primary"
            } | roles
        else:
            # The next two fallbacks are asked, too, and all fallbacks in use.
            asked = [selection.reachable(one)[partition].tolist() for one in (targets, targets.also) if one]
            fallbacks = [view.nodes[number] for number in chain(*asked) if number != NOBODY]
            for node in (*view.preference(partition, targets.n + 2, copies), *fallbacks):
                roles.setdefault(node, "fallback")
        quorum_sizes = quorum_sizes_of(found.properties, RequestOptions(), targets.n)
        request = ExplainRequest(bucket, key)
        replicas = await self._replicas(roles, request)
        ownership = None
        if found.is_exact:
            former = [node for node in nodes_of(_ownership(replicas).voters) if node not in roles]
            replicas += await self._replicas(dict.fromkeys(former, "former"), request)
            ownership = _ownership(replicas)
        return KeyExplanation(
            bucket=bucket,
            key=key,
            digest=named.digest.hex(),
            token=int.from_bytes(named.digest[:8], "big"),
            partition=partition,
            n=targets.n,
            r=name_of(quorum_sizes.r),
            w=name_of(quorum_sizes.w),
            replicas=replicas,
            exact=ownership,
        )

    async def _replicas(self, roles: dict[NodeId, str], request: ExplainRequest) -> list[ReplicaView]:
        """What each of some nodes has of a key. A node that does not answer counts as down."""
        down = self._batches.view.down
        replies = replies_in(
            await self._explanations.ask_all([one for one in roles if one not in down], request)
        )
        found = []
        for node, role in roles.items():
            one = replies.get(node, ExplainReply("unknown", [], 0, 0))
            found.append(
                ReplicaView(
                    node,
                    role,
                    node in replies,
                    one.state,
                    one.entries,
                    one.siblings,
                    one.size,
                    one.holds,
                    one.exact,
                )
            )
        return found

    def _explain_here(self, sender: NodeId, request: ExplainRequest) -> ExplainReply:
        reply = self._explain_record(request)
        if (exact := self._exact.get(request.bucket)) is None:
            return reply
        partition = exact.hard_state.partition_of(HashedKey.of(exact.hard_state.bucket, request.key).digest)
        return msgspec.structs.replace(reply, exact=state_of(exact, partition))

    def _explain_record(self, request: ExplainRequest) -> ExplainReply:
        address = (self._buckets.get(request.bucket), request.key)
        (record,) = self._store.records([address]).values()
        if not record.readable:
            return ExplainReply("error", [], 0, 0)
        if record.stored:
            count = int(record.exists) if record.kind else len(record.siblings())
            return ExplainReply("stored", record.context(), count, len(record.stored), _type_name(record))
        (kept,) = self._hints.sets_for([record.digest])
        if kept:
            siblings = versions.siblings(kept, record.floor, self._store.clock.wall_ms())
            return ExplainReply("hinted", versions.context(kept), len(siblings), len(kept))
        return ExplainReply("absent", [], 0, 0)


def _ownership(replicas: list[ReplicaView]) -> PartitionOwnership:
    return ownership_of({one.node: one.exact for one in replicas if one.exact is not None})


def _type_name(record: Record) -> str:
    """The type of a key, in one word."""
    if record.kind:
        return _COLLECTIONS[record.kind]
    return "counter" if record.view.total is not None else "string" if record.exists else ""
