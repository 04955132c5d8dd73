"""Graceful shutdown: a stopping node hands its work over to its peers, so that no request fails.

``begin`` runs before the node closes its client ports:

1. Features finish the work that only this node knows of (``Feature.drain``).
2. The node declares itself degraded, and so demotes itself (``scopes.py``).

``finish`` runs before the node closes its internode links:

3. It resigns as the leader of strongly consistent partitions, and waits for their next leaders.
4. It sends STOPPING to each peer. The peer removes this node from its view, and replies once none of its own
   requests is waiting for this node.

Each wait has a timeout, because a peer may hang.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.config import NodeConfig
from sadik.env.awaiting import until
from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.members.membership import Membership
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.hooks import Feature
from sadik.node.takeover.service import Takeover

_TIMEOUT_MS: Final = 500
"""The longest wait of each step on fast links."""
_STEP_ROUND_TRIPS: Final = 2
"""The round trips that one step takes. On slow links they extend its timeout."""


class GracefulShutdown:
    """Runs the steps of this node's shutdown, and answers the STOPPING calls of other nodes."""

    def __init__(
        self,
        batches: BatchCoordinator,
        takeover: Takeover,
        features: Sequence[Feature],
        members: Membership,
        peers: Peers,
        config: NodeConfig,
    ) -> None:
        self._batches, self._takeover, self._features = batches, takeover, features
        self._members = members
        self._peers = peers
        self._replica_requests = batches.quorums.requests
        self._request_ms = config.limits.request_timeout_ms
        self._finish_ms = min(config.drain_timeout_ms, self._request_ms)
        # Client requests may wait for a feature's drain, for the demotion, and for the elections. Three such
        # waits take half of the request timeout, which leaves the requests time for their next coordinator.
        self._fast_step_ms = min(self._request_ms // 6, _TIMEOUT_MS)
        self._drain_ms = config.drain_timeout_ms
        peers.serve(Kind.STOPPING, self._on_stopping)

    @property
    def _step_ms(self) -> int:
        return min(self._drain_ms, self._fast_step_ms + self._peers.limits.extra_ms(_STEP_ROUND_TRIPS))

    async def begin(self) -> None:
        """Let other nodes coordinate this node's keys. This node continues to serve as a replica."""
        if not self._members.linked():
            return
        for feature in self._features:
            await feature.drain(self._step_ms)
        self._batches.health.mark_stopping()
        await until(lambda: self._takeover.is_demoted_everywhere or self._batches.is_alone, self._step_ms)

    async def finish(self) -> None:
        """Wait until no request of another node needs this one."""
        timeout_ms = self._finish_ms + self._peers.limits.extra_ms()
        await self._batches.protocol.resign(timeout_ms, election_ms=self._step_ms)
        await asyncio.gather(*map(self._send_stopping, self._members.linked()))

    async def _send_stopping(self, node: NodeId) -> None:
        with suppress(SadikError):
            await self._peers.call(node, Kind.STOPPING, b"", timeout_ms=self._finish_ms)

    async def _on_stopping(self, node: NodeId, payload: bytes) -> bytes:
        """Stop using a node, and reply once the calls and replica requests already sent to it have ended."""
        self._members.note_stop(node)
        # Two nodes that stop at the same time must not wait for each other's answer.
        calls = {number for number, kind in self._peers.calls_to(node).items() if kind != Kind.STOPPING}
        requests = {
            number
            for number, request in self._replica_requests.items()
            if node in (request.node, request.relay)
        }
        await until(
            lambda: (
                requests.isdisjoint(self._replica_requests) and calls.isdisjoint(self._peers.calls_to(node))
            ),
            self._request_ms,
        )
        return b""
