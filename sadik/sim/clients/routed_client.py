"""Connects the clients of a testbed to the routing and retries of Sadik's Python client."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from sadik.client.cluster import Cluster, Operation
from sadik.client.connection import Handshake, Lost
from sadik.client.limits import Limits
from sadik.client.pool import Pool
from sadik.client.replies import encode
from sadik.env.entropy import Entropy
from sadik.errors import InvalidRequest, Unavailable
from sadik.settings import Address
from sadik.sim.policy import Policy, overrides

_REMOTE_RTT_S: Final = 0.01
"""Above this RTT, opening connections on demand would distort the latencies of a short run."""


class RoutedRequest(Operation):
    """An operation of a testbed's client.

    Attributes:
        send: Sends a transaction, which cannot share the pooled connections with other requests.
    """

    send: Callable[[Address], Awaitable[object]] | None = None


class RoutedClient(Cluster):
    """The real client with its default limits. A policy may choose the replica of each first attempt.

    Args:
        nodes: Names of nodes by their hosts.
    """

    def __init__(
        self,
        seeds: Sequence[Address],
        bucket: bytes,
        entropy: Entropy,
        nodes: Mapping[str, str],
        policy: Policy | None,
    ) -> None:
        super().__init__(seeds, Handshake(bucket, None), Limits(), entropy)
        self._nodes, self._policy = nodes, policy or Policy()
        self._connecting: asyncio.Future[Lost | None] | None = None

    async def connect(self) -> Lost | None:
        """Fetch the layout and connect to each node, unless that is done. Returns the failure, if any."""
        self._connecting = self._connecting or asyncio.ensure_future(self._connect())
        return await asyncio.shield(self._connecting)

    async def _connect(self) -> Lost | None:
        try:
            await self.open()
        except Unavailable as error:
            self._connecting = None
            return Lost(str(error), sent=False)
        await asyncio.gather(*map(self._warm_up, self._pools.values()))
        return None

    async def _warm_up(self, pool: Pool) -> None:
        """Give a pool the latency estimate and the connections that it has in a long-running client."""
        await pool.exchange([encode([b"PING"])], until=self.deadline(None), writes=False)
        if pool.latency_s > _REMOTE_RTT_S:
            missing = range(self.limits.connections_max - pool.connections)
            await asyncio.gather(*(pool._open(pool.connections + 1) for _ in missing), return_exceptions=True)

    async def exchange(self, request: RoutedRequest) -> tuple[Address, object]:
        """Send a request, with retries. Returns the node that was asked last, and its reply."""
        if lost := await self.connect():
            return self._seeds[0], lost
        await self.run_one(request, self.deadline(None))
        if request.reply is None and request.failure is not None:
            raise request.failure
        return request.tried[-1], request.reply

    def _choose(self, operation: Operation) -> Pool:
        if operation.tried or not overrides(self._policy, "choose"):
            return super()._choose(operation)
        replicas = {
            str(replica.node): replica.address for replica in self._primaries(operation) if replica.address
        }
        if not replicas or (chosen := self._policy.choose(list(replicas))) is None:
            return super()._choose(operation)
        if chosen not in replicas:
            raise InvalidRequest(
                f"the policy chose {chosen!r}, which is not one of the replicas {', '.join(replicas)}"
            )
        return self._pools[replicas[chosen]]

    async def _ask(self, pool: Pool, group: Sequence[Operation], until: float) -> None:
        loop, (request,) = asyncio.get_running_loop(), group
        sent_s = loop.time()
        if isinstance(request, RoutedRequest) and request.send is not None:
            request.tried.append(pool.address)
            self._record_reply(request, await request.send(pool.address), until)
        else:
            await super()._ask(pool, group, until)
        self._policy.answered(self._nodes[pool.address.host], (loop.time() - sent_s) * 1000)
