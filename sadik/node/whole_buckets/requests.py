"""Requests on a whole bucket, or on every replica of a key: count, FLUSHDB and explain.

Counts are approximate, because each node tells the number that it has at that moment. ``listing.py`` lists
the keys.
"""

from __future__ import annotations

import asyncio
from itertools import chain
from typing import Final, TypeVar

import msgspec

from sadik.causality.clock import STAMP_MAX
from sadik.comms.messages import Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.env.entropy import Entropy
from sadik.errors import SadikError, Unavailable
from sadik.ids import NodeId, stamp_at
from sadik.kernels import typed, versions
from sadik.members.view import NOBODY
from sadik.node.coordinator.batches import Batches
from sadik.node.data.items import HashedKey, digest_in_bucket
from sadik.node.data.records import Record
from sadik.node.data.vnode import Vnodes
from sadik.node.exact.report import PartitionOwnership, ownership_of, state_of
from sadik.node.exact.service import ExactService
from sadik.node.exact.voting import nodes_of
from sadik.node.quorums.names import name_of
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import quorum_sizes_of
from sadik.node.repair.hints import HintStore
from sadik.node.whole_buckets.listing import BucketLister
from sadik.node.whole_buckets.messages import (
    CountReply,
    CountRequest,
    ExplainReply,
    ExplainRequest,
    KeyExplanation,
    ReplicaView,
    TruncateReply,
    TruncateRequest,
)
from sadik.node.whole_buckets.sampling import KeySampler
from sadik.storage.service import SyncService

_COLLECTIONS: Final = {
    typed.SET: "set",
    typed.HASH: "hash",
    typed.SORTED: "zset",
    typed.LIST: "list",
    typed.STREAM: "stream",
}
NOTHING_DONE: Final = "nothing was done"

_Reply = TypeVar("_Reply", bound=msgspec.Struct)


def _split_at_limit(stamp: int, limit: int) -> tuple[int, int]:
    """A node's greatest stamp as (stamp, 0), or as (0, stamp) if an earlier clock wrote it too far ahead."""
    return (stamp, 0) if stamp <= limit else (0, stamp)


class BucketRequests:
    """Counts, flushes and explains buckets across all nodes, and answers such requests of other nodes.

    Attributes:
        listing: Lists the keys of buckets.
        random_key: ``KeySampler.random_key``.
    """

    def __init__(
        self,
        batches: Batches,
        vnodes: Vnodes,
        sync: SyncService,
        peers: Peers,
        hints: HintStore,
        exact: ExactService,
        entropy: Entropy,
        timeout_ms: int,
    ) -> None:
        self._batches = batches
        self._vnodes = vnodes
        self._buckets = vnodes.buckets
        self._sync = sync
        self._peers = peers
        self._hints = hints
        self._exact = exact.buckets
        self._timeout_ms = timeout_ms
        listing = self.listing = BucketLister(batches, vnodes, exact, peers, timeout_ms)
        self.random_key = KeySampler(listing, vnodes.buckets, lambda: batches.view, entropy).random_key
        peers.serve(Kind.COUNT, self._serve_count)
        peers.serve(Kind.EXPLAIN, self._serve_explain)
        peers.serve(Kind.TRUNCATE, self._serve_truncate)

    async def _ask(self, node: NodeId, kind: Kind, request: msgspec.Struct, reply: type[_Reply]) -> _Reply:
        payload = await self._peers.call(node, kind, encode(request), timeout_ms=self._timeout_ms)
        return decoded(payload, reply)

    async def count(self, bucket: bytes) -> int:
        """The approximate number of keys in a bucket.

        The number is the stored keys of all live nodes, divided by the replicas of a key. Expired keys count
        until they are removed, and replicas may differ.
        """
        view, bucket = self._batches.view, self._buckets.readable(bucket)
        if view.alone:
            return self.keys_here(bucket)
        # While data moves, new replicas have only a part of their keys. So only the nodes of reads count.
        found = self._buckets.get(bucket)
        targets, holders = view.targets(found.properties.n, bucket), view.holders
        if found.properties.together:
            holders = targets.primaries[view.partition_of(digest_in_bucket(found, b""))].tolist()
        asked = [
            self._ask(view.nodes[number], Kind.COUNT, CountRequest(bucket), CountReply)
            for number in holders
            if number != view.me and view.up[number]
        ]
        counts = [reply.keys for reply in await asyncio.gather(*asked)]
        if view.me in holders:
            counts.append(self.keys_here(bucket))
        if not counts:
            raise Unavailable("no node of the layout can be reached")
        if targets.n == len(holders):
            return max(counts)
        return round(sum(counts) * len(holders) / (len(counts) * targets.n))

    def keys_here(self, bucket: bytes) -> int:
        """Keys of a bucket that this node stores."""
        found = self._buckets.get(bucket)
        return self._vnodes.engine.count(found.space) if found.stored else 0

    async def _serve_count(self, peer: NodeId, payload: bytes) -> bytes:
        return encode(CountReply(self.keys_here(decoded(payload, CountRequest).bucket)))

    # FLUSHDB.

    async def flush(self, bucket: bytes) -> None:
        """Hide everything that is in the bucket now, on every live node, before this returns.

        A flush is O(1), except in the first moments after a restart. Nodes that are down learn of the flush
        before they serve again.

        Raises:
            ClockError: No stamp can be minted above all stored ones, because some wall clock went back.
            Unavailable: A live node did not answer, or its wall clock is too far behind, and nothing was
                done. Or a node did not confirm, and the outcome at that node is unknown.
        """
        view = self._batches.view
        if view.alone and not self._buckets.get(bucket).stored:
            return
        others = [
            node for node, up in zip(view.nodes, view.up, strict=True) if up and node != self._batches.node
        ]
        highest, ahead = _split_at_limit(await self._highest_stamp(bucket), self._vnodes.hybrid.limit())
        limits: dict[NodeId, tuple[int, int]] = {}
        for node in others:
            asked_ns = self._vnodes.clock.monotonic_ns()
            try:
                reply = await self._ask(node, Kind.TRUNCATE, TruncateRequest(bucket), TruncateReply)
            except SadikError as error:
                text = f"node {node} does not say how high its stamps are: {error}; {NOTHING_DONE}"
                raise Unavailable(text) from error
            limits[node] = reply.limit or STAMP_MAX, asked_ns
            found = _split_at_limit(reply.stamp, limits[node][0])
            highest, ahead = max(highest, found[0]), max(ahead, found[1])
        stamp = self._vnodes.stamp_above(highest)
        now_ns = self._vnodes.clock.monotonic_ns()
        for node, (limit, asked_ns) in limits.items():
            # Gossip would spread the flush to this node, and the node could not write until its clock has
            # reached the stamp.
            if stamp > limit + stamp_at((now_ns - asked_ns) // 1_000_000 + 1):
                raise Unavailable(
                    f"the clocks of node {self._batches.node} and node {node} are too far apart; "
                    f"{NOTHING_DONE}"
                )
        if ahead:
            stamp = max(stamp, ahead + 1)
        ticket = self._buckets.truncate(bucket, stamp)
        self._vnodes.ticket_last = ticket
        for node in others:
            try:
                await self._ask(node, Kind.TRUNCATE, TruncateRequest(bucket, stamp), TruncateReply)
            except SadikError as error:
                raise Unavailable(
                    f"node {node} did not confirm the flush: {error}; it is done elsewhere, and spreads",
                    maybe_applied=True,
                ) from error
        await self._sync.durable(ticket)

    async def _highest_stamp(self, bucket: bytes) -> int:
        """An upper bound of the stamps that this node has in a bucket."""
        vnodes = self._vnodes
        if vnodes.stamp_above(0) <= vnodes.bound.at_start:
            # An earlier run may have minted higher stamps, right after a restart or if the wall clock went
            # back. The stored stamps tell. A jump ahead would drive the stamps away from the wall clock.
            greatest = 0
            for stamp in vnodes.stamps_greatest(self._buckets.get(bucket)):
                greatest = max(greatest, stamp)
                await asyncio.sleep(0)
            return max(vnodes.hybrid.last, greatest)
        return max(vnodes.hybrid.last, self._buckets.get(bucket).newest)

    async def _serve_truncate(self, peer: NodeId, payload: bytes) -> bytes:
        request = decoded(payload, TruncateRequest)
        if request.facts:
            self._buckets.merge(request.facts)
        if not request.stamp:
            return encode(
                TruncateReply(await self._highest_stamp(request.bucket), self._vnodes.hybrid.limit())
            )
        # Later writes of this node must have higher stamps, or the flush would hide them. A stamp beyond the
        # clock's limit holds for this bucket alone.
        if request.stamp <= self._vnodes.hybrid.limit():
            self._vnodes.hybrid.observe(request.stamp)
        ticket = self._buckets.raise_floor(request.bucket, request.stamp)
        if ticket:
            self._vnodes.ticket_last = ticket
            await self._sync.durable(ticket)
        return encode(TruncateReply(request.stamp))

    # Explain.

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
        if not found.is_exact:
            # The next two fallbacks are asked, too, and all fallbacks in use.
            asked = [one.reachable[partition].tolist() for one in (targets, targets.also) if one]
            fallbacks = [view.nodes[number] for number in chain(*asked) if number != NOBODY]
            for node in (*view.preference(partition, targets.n + 2, copies), *fallbacks):
                roles.setdefault(node, "fallback")
        quorum_sizes = quorum_sizes_of(found.properties, RequestOptions(), targets.n)
        request = ExplainRequest(bucket, key)
        replicas = [await self._replica(node, role, request) for node, role in roles.items()]
        ownership = None
        if found.is_exact:
            former = [node for node in nodes_of(_ownership(replicas).voters) if node not in roles]
            replicas += [await self._replica(node, "former", request) for node in former]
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

    async def _replica(self, node: NodeId, role: str, request: ExplainRequest) -> ReplicaView:
        view = self._batches.view
        up = view.up[view.nodes.index(node)] if node in view.nodes else self._peers.is_up(node)
        reply = ExplainReply("unknown", [], 0, 0)
        if node == self._batches.node:
            up, reply = True, self._explain_here(request)
        elif up:
            try:
                reply = await self._ask(node, Kind.EXPLAIN, request, ExplainReply)
            except SadikError:
                up = False
        return ReplicaView(
            node, role, up, reply.state, reply.entries, reply.siblings, reply.size, reply.holds, reply.exact
        )

    def _explain_here(self, request: ExplainRequest) -> ExplainReply:
        reply = self._explain_record(request)
        if (exact := self._exact.get(request.bucket)) is None:
            return reply
        partition = exact.hard_state.partition_of(HashedKey.of(exact.hard_state.bucket, request.key).digest)
        return msgspec.structs.replace(reply, exact=state_of(exact, partition))

    def _explain_record(self, request: ExplainRequest) -> ExplainReply:
        address = (self._buckets.get(request.bucket), request.key)
        (record,) = self._vnodes.records([address]).values()
        if not record.readable:
            return ExplainReply("error", [], 0, 0)
        if record.stored:
            count = int(record.exists) if record.kind else len(record.siblings())
            return ExplainReply("stored", record.context(), count, len(record.stored), _type_name(record))
        (kept,) = self._hints.sets_for([record.digest])
        if kept:
            siblings = versions.siblings(kept, record.floor, self._vnodes.clock.wall_ms())
            return ExplainReply("hinted", versions.context(kept), len(siblings), len(kept))
        return ExplainReply("absent", [], 0, 0)

    async def _serve_explain(self, peer: NodeId, payload: bytes) -> bytes:
        return encode(self._explain_here(decoded(payload, ExplainRequest)))


def _ownership(replicas: list[ReplicaView]) -> PartitionOwnership:
    return ownership_of({one.node: one.exact for one in replicas if one.exact is not None})


def _type_name(record: Record) -> str:
    """The type of a key, in one word."""
    if record.kind:
        return _COLLECTIONS[record.kind]
    return "counter" if record.view.total is not None else "string" if record.exists else ""
