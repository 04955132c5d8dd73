"""Cluster-wide rebalancing progress, which is gathered from all nodes on request.

``administration.py`` calls ``RebalancingOverview``, which sends each member a MOVES request. The reply also
has the node's memory and disk usage, for capacity checks. The rebalancing itself is in ``node/rebalancing``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from sadik.comms.endpoint import Endpoint, replies_in
from sadik.comms.messages import Kind, Packed
from sadik.comms.peers import Peers
from sadik.errors import Unavailable
from sadik.features.processes import whole_nodes
from sadik.ids import NodeId
from sadik.members.layout import STEP_NAMES
from sadik.members.membership import Membership
from sadik.node.rebalancing.service import RebalancingService
from sadik.node.rebalancing.statistics import RebalancingStatistics
from sadik.node.usage import Amount, Usage

_ASSUMED_BYTES_PER_SECOND: Final = 5 << 20
"""The assumed rebalancing rate until one is measured: that of a small node under client load."""


class RebalancingRequest(Packed, frozen=True):
    """MOVES: asks a node for its rebalancing progress.

    Attributes:
        bytes_per_second_max: Sets the node's rate limit for rebalancing, unless it is None.
        buckets: The buckets whose data the node should measure.
    """

    bytes_per_second_max: int | None = None
    buckets: tuple[bytes, ...] = ()


class RebalancingOverview:
    """Gathers the rebalancing progress of all nodes, and reports that of this node."""

    def __init__(
        self,
        *,
        members: Membership,
        rebalancing: RebalancingService,
        peers: Peers,
        amount_of: Callable[[bytes], Amount],
        timeout_ms: int,
    ) -> None:
        self._amount_of = amount_of
        self._members = members
        self._rebalancing = rebalancing
        self._bytes_per_second = _ASSUMED_BYTES_PER_SECOND
        self._endpoint = Endpoint(
            peers, Kind.MOVES, RebalancingRequest, RebalancingStatistics, self._answer, timeout_ms=timeout_ms
        )

    def _answer(self, sender: NodeId, request: RebalancingRequest) -> RebalancingStatistics:
        if request.bytes_per_second_max is not None:
            self._rebalancing.limit(request.bytes_per_second_max)
        return replace(
            self._rebalancing.statistics(), buckets={name: self._amount_of(name) for name in request.buckets}
        )

    async def statistics_by_process(
        self, buckets: Iterable[bytes] = ()
    ) -> dict[NodeId, RebalancingStatistics]:
        """The statistics of all members that answer, including this one, with their data of some buckets."""
        nodes = sorted({*self._members.present(), self._members.me})
        return replies_in(await self._endpoint.ask_all(nodes, RebalancingRequest(buckets=tuple(buckets))))

    async def usages_of(self, bucket: bytes) -> dict[NodeId, Usage]:
        """Return each member's usage, counting only one bucket. Omits older versions and silent nodes."""
        return {
            node: reply.usage._replace(data=reply.buckets[bucket])
            for node, reply in (await self.statistics_by_process([bucket])).items()
            if reply.usage and bucket in reply.buckets
        }

    async def document(self) -> dict[str, Any]:
        """Return the JSON document of the current or last rebalancing, with an entry for each node."""
        return await self._ask(RebalancingRequest())

    async def limit(self, bytes_per_second: int) -> dict[str, Any]:
        """Limit the rate of rebalancing on every node until its restart; 0 means no limit.

        Raises:
            Unavailable: Some node could not be reached.
        """
        document = await self._ask(RebalancingRequest(bytes_per_second))
        missed = [entry["node"] for entry in document["nodes"] if not entry["up"]]
        if missed:
            raise Unavailable(
                f"the rate limit was set on all nodes except {', '.join(missed)}, which did not answer",
                maybe_applied=True,
            )
        return document

    def takes_ms(self, size: int) -> int:
        """Estimate the time to receive some bytes, by the last unlimited rate and the present limit."""
        limit = self._rebalancing.bytes_per_second_max
        return 1000 * size // min(self._bytes_per_second, limit or self._bytes_per_second)

    async def _ask(self, request: RebalancingRequest) -> dict[str, Any]:
        # A node that has left the layout may still be cleaning up.
        nodes = sorted(self._members.present())
        replies = replies_in(await self._endpoint.ask_all(nodes, request))
        return self.document_of({node: replies.get(node) for node in nodes})

    def document_of(self, answers: Mapping[NodeId, RebalancingStatistics | None]) -> dict[str, Any]:
        """Build the JSON document from the nodes' answers. None stands for a node that did not answer.

        This also remembers the measured rate, for ``takes_ms``.
        """
        layout = self._members.state.layout
        replies = [reply for reply in answers.values() if reply is not None]
        fastest_rate = max((reply.bytes_per_second for reply in replies), default=0)
        limit = self._rebalancing.bytes_per_second_max
        # A limited rate says nothing about what the nodes can do.
        if fastest_rate and not limit:
            self._bytes_per_second = fastest_rate
        is_moving = not layout.is_settled
        # Only a node that is fetching data knows why it is stalled. The others just wait for that node.
        waits = self._rebalancing.waits or next(
            (reply.error for reply in replies if reply.error and not fastest_rate), ""
        )
        return {
            "version": layout.version,
            "base_version": layout.before.version if layout.before is not None else layout.version,
            "step": STEP_NAMES[layout.step],
            # After the layout has settled, nodes still delete their surplus partitions.
            "running": is_moving or any(reply.surplus for reply in replies),
            "waits_for": waits if is_moving else "",
            "partitions_total": sum(reply.partitions_total for reply in replies),
            "partitions_done": sum(reply.partitions_done for reply in replies),
            "keys": sum(reply.keys for reply in replies),
            "bytes": sum(reply.bytes for reply in replies),
            "bytes_total": sum(reply.bytes_total for reply in replies),
            "bytes_per_second": sum(reply.bytes_per_second for reply in replies),
            "left_ms": _left_ms(replies, fastest_rate) if is_moving and fastest_rate else None,
            "bytes_per_second_max": limit,
            "work": [
                {"node": node, **job._asdict()}
                for node, reply in answers.items()
                if reply
                for job in reply.work
            ],
            "nodes": whole_nodes.moves(
                [
                    {"node": node, "up": reply is not None, **_node_entry(reply or RebalancingStatistics())}
                    for node, reply in answers.items()
                ]
            ),
        }


def _left_ms(replies: Collection[RebalancingStatistics], assumed_rate: int) -> int | None:
    """Estimate when the last node finishes. One that is not copying now is given ``assumed_rate``.

    Returns None while a node copies its first partition, because it has no estimate of its total before.
    """
    if any(reply.bytes > reply.bytes_total for reply in replies):
        return None
    return max(
        1000 * (reply.bytes_total - reply.bytes) // (reply.bytes_per_second or assumed_rate)
        for reply in replies
    )


def _node_entry(reply: RebalancingStatistics) -> dict[str, Any]:
    names = ("partitions_total", "partitions_done", "keys", "bytes", "bytes_per_second", "surplus", "error")
    return {name: getattr(reply, name) for name in names}
