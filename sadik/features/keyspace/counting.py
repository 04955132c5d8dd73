"""Counts the keys of a bucket across the cluster, so that each partition counts exactly once.

An engine knows only its total for a bucket, which each node reports in reply to COUNT. The sum of these
totals includes each partition once per reporting replica, and that number is the partition's *weight*. If all
partitions have the same weight, as in a healthy cluster, dividing by it gives the count. Otherwise the keys
of the partitions with a lower weight are listed, to make up the difference. If one node holds all partitions,
its total is used directly.

Nothing is extrapolated, because sites and hash tags spread keys unevenly. ``bucket_requests.py`` exposes the
counter to commands.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np

from sadik.comms.endpoint import Endpoint, replies_in
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.errors import Unavailable
from sadik.features.keyspace.messages import CountReply, CountRequest
from sadik.ids import NodeId
from sadik.members.rebalancing_reports import RebalancingReports
from sadik.members.view import Targets, View
from sadik.node.data.store import Store
from sadik.node.keyspace.listing import BucketLister, Partitions, partitions_of_bucket
from sadik.node.keyspace.pauses import wait_for_switch

_PAGE_KEYS: Final = 1000


class KeyCounter:
    """Counts buckets for clients, and reports this node's totals to other nodes."""

    def __init__(
        self,
        listing: BucketLister,
        store: Store,
        view: Callable[[], View],
        reports: RebalancingReports,
        peers: Peers,
        timeout_ms: int,
    ) -> None:
        self._listing, self._store, self._buckets = listing, store, store.buckets
        self._view, self._reports = view, reports
        self._endpoint = Endpoint(
            peers, Kind.COUNT, CountRequest, CountReply, self._answer, timeout_ms=timeout_ms
        )

    async def count(self, bucket: bytes) -> int:
        """Return the number of keys. Expired keys may count until they are removed, and replicas may differ.

        Raises:
            Unavailable: No replica of some partition answers.
        Cost: one round trip, plus a listing of the underrepresented partitions.
        """
        while True:
            await wait_for_switch(self._buckets, bucket)
            if self._view().alone:
                return self.keys_here(bucket)
            order = self._buckets.key_order(bucket)
            count = await self._count(bucket, self._view())
            # Count again if a conversion has moved keys between partitions meanwhile.
            if order == self._buckets.key_order(bucket):
                return count

    def keys_here(self, bucket: bytes) -> int:
        """Return the number of a bucket's keys that this node stores."""
        state = self._buckets.get(bucket)
        return self._store.engine.count(state.space) if state.stored else 0

    async def _count(self, name: bytes, view: View) -> int:
        """Count a bucket in a cluster of several nodes, as the module's docstring describes."""
        bucket = self._buckets.get(name)
        targets, used = view.targets(bucket.properties.n, name), partitions_of_bucket(bucket, view)
        # By node number, how many of the partitions in use have that node as a primary.
        partition_counts = np.bincount(targets.primaries[used].ravel()).tolist()
        live = {
            view.nodes[number]: number
            for number, count in enumerate(partition_counts)
            if count and view.up[number]
        }
        replies = replies_in(await self._endpoint.ask_all(live, CountRequest(name)))
        totals = {live[node]: reply.keys for node, reply in replies.items() if reply.is_complete}
        # A node with all partitions needs no weights. Of several, take the highest, because a replica may lag
        # behind on new keys. Rebalancing cannot distort such a total: there are no extra partitions, and a
        # node is among these `targets`, which serve reads, only once it has copied its partitions.
        if full_totals := [keys for number, keys in totals.items() if partition_counts[number] == used.sum()]:
            return max(full_totals)
        # Any node that replies can list its keys, even if its total is of no use.
        if (lost := used & (targets.primaries_among([live[node] for node in replies]) == 0)).any():
            raise Unavailable(f"no replica of partition {lost.argmax()} can be reached; nothing was read")
        # Bring all partitions to the highest weight by adding the listed counts of the others, and divide.
        usable = [number for number in totals if not self._is_total_unreliable(view, targets, number)]
        weights = targets.primaries_among(usable)
        weight, total = max(1, int(weights[used].max())), sum(totals[number] for number in usable)
        for lower in range(weight):
            if (partitions := used & (weights == lower)).any():
                total += (weight - lower) * await self._count_listed(name, partitions)
        # Callers take 0 for an empty bucket, so a key that only one replica has must not be rounded away.
        return max(round(total / weight), min(total, 1))

    def _is_total_unreliable(self, view: View, targets: Targets, number: int) -> bool:
        """Return True if rebalancing may have left a node with extra partitions, or with incomplete ones."""
        # After a rebalancing, a node reports `is_whole` once it has all its partitions and no others. During
        # one, `also` has the second set of replicas, whose extra partitions it may hold in part.
        if view.layout.is_settled:
            return not self._reports.is_whole(view.nodes[number], view.layout.mark)
        moving = targets.also or targets
        return bool((moving.primaries_among([number]) > targets.primaries_among([number])).any())

    async def _count_listed(self, bucket: bytes, partitions: Partitions) -> int:
        """Count the keys of some partitions by listing them."""
        count = position = 0
        while True:
            keys, position = await self._listing.page_at(bucket, position, _PAGE_KEYS, partitions)
            count += len(keys)
            if not position:
                return count

    def _answer(self, sender: NodeId, request: CountRequest) -> CountReply:
        return CountReply(self.keys_here(request.bucket), self._listing.is_complete())
