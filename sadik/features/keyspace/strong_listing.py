"""Key listing for strongly consistent buckets.

The leader of each partition lists its keys, and then has a majority confirm that it is still the leader. This
extends the core's ``BucketLister`` (``node/keyspace``), which lists eventually consistent buckets.

A partition's route is a ``Term`` if this node leads it, the id of another node to ask, or None if it has no
leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

import msgspec
import numpy as np

from sadik.comms.peers import Peers
from sadik.env.awaiting import result_of
from sadik.errors import ProtocolError, Unavailable
from sadik.features.consistent.partition_routes import PartitionRoute
from sadik.features.consistent.request_errors import with_outcome
from sadik.features.consistent.service import StrongService
from sadik.features.consistent.term import Term
from sadik.ids import NodeId
from sadik.members.view import NO_NODE, View
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.data.store import Store
from sadik.node.keyspace.listing import BucketLister
from sadik.node.keyspace.local_scan import Found, NodeList
from sadik.node.keyspace.messages import ListingGaps, ScanRequest
from sadik.node.quorums.selection import Numbers
from sadik.node.repair.anti_entropy.messages import pack, unpack


class StrongLister(BucketLister):
    """Lists buckets of both consistency modes."""

    def __init__(
        self,
        batches: BatchCoordinator,
        store: Store,
        strong: StrongService,
        peers: Peers,
        is_complete: Callable[[], bool],
        timeout_ms: int,
    ) -> None:
        super().__init__(batches, store, peers, is_complete, timeout_ms)
        self._strong = strong.buckets

    def _listers(self, view: View, bucket: bytes) -> Numbers:
        """Return the number of the node that lists each partition, or ``NO_NODE``."""
        if bucket not in self._strong:
            return super()._listers(view, bucket)
        # A leader has all acknowledged writes.
        node_numbers: dict[PartitionRoute, int] = {None: NO_NODE} | {
            node: number for number, node in enumerate(view.nodes)
        }
        routes = self._strong[bucket].routes()
        # Any other route is a term of this node, or a node that the view lacks. `_list_local` serves both,
        # unless this node is not in the layout.
        here = view.me if view.me >= 0 else NO_NODE
        return np.array([node_numbers.get(route, here) for route in routes], np.uint16)

    async def _list_local(self, request: ScanRequest) -> NodeList:
        """List the confirmed keys of some partitions. A follower passes the request on to its leader."""
        if (bucket := self._strong.get(request.bucket)) is None:
            return await super()._list_local(request)
        hard_state, routes = bucket.hard_state, bucket.routes(is_forwarded=True)
        first = (int.from_bytes(request.after, "big") + 1) >> (128 - hard_state.partition_bits)
        # The partitions by the node to ask; None stands for those that this node leads.
        by_node: dict[NodeId | None, list[int]] = {}
        # An ordered set, so that the terms are confirmed in a deterministic order.
        terms: dict[Term, None] = {}
        for partition in unpack(request.partitions, 2) or range(
            first, hard_state.partition_of(request.stop) + 1
        ):
            if partition >= len(routes):
                raise ProtocolError(f"partition out of range: expected a number below {len(routes)}")
            if (route := routes[partition]) is None:
                raise Unavailable(
                    f"partition {partition} of the strongly consistent bucket currently has no leader; "
                    "nothing was read"
                )
            if isinstance(route, Term):
                terms[route] = None
            by_node.setdefault(None if isinstance(route, Term) else route, []).append(partition)
        found: Found = {}
        ends: list[bytes] = []
        for node, partitions in by_node.items():
            part = msgspec.structs.replace(request, partitions=pack(partitions, 2))
            keys, end, gaps = await (super()._list_local(part) if node is None else self._ask(node, part))
            # A salvaged partition has no better copy, so its unreadable records are accepted as lost. `gaps`
            # does not say which partition has them, so all that this node leads must be salvaged. Another
            # leader applies this rule itself, and reports no gaps.
            if gaps and not (gaps == ListingGaps.DAMAGED and all(term.is_salvaged for term in terms)):
                raise Unavailable(
                    "the leader of a strongly consistent partition cannot read a record; nothing was read"
                )
            found |= keys
            ends += [end] if end else []
        # Confirm after reading. A leader that was deposed meanwhile could have listed keys that its successor
        # has deleted, or have missed new ones.
        deadline_ns = self._batches.deadline_ns()
        try:
            await asyncio.gather(
                *(result_of(partial(term.confirm, deadline_ns=deadline_ns)) for term in terms)
            )
        except Unavailable as error:
            raise with_outcome(error, wrote=False) from None
        # A partial result is complete only up to the lowest digest at which some node has stopped.
        last = min(ends, default=request.stop)
        return NodeList(
            {digest: found[digest] for digest in sorted(found) if digest <= last}, last if ends else b""
        )
