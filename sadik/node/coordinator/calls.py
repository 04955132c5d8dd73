"""Redis commands that one node has another node run, because that node coordinates their keys."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated, Final, TypeAlias, TypeVar

import msgspec

from sadik.comms.messages import Kind, Packed, decoded, encode
from sadik.comms.peers import Peers
from sadik.errors import Misrouted, SadikError, Unavailable
from sadik.ids import NodeId
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.routing import Routing
from sadik.node.exact.conditions import Condition
from sadik.node.items import BucketName
from sadik.node.options import Options
from sadik.node.quorums import Quorum

TICK_MS: Final = 50
"""A coordinator looks this often for overdue requests, and repeats misrouted ones."""

T = TypeVar("T")


class CallRequest(Packed, array_like=True, frozen=True):
    """One Redis command for the coordinator of its key by ``layout``; the reply is the encoded RESP reply.

    ``options`` are those of the client's connection.
    """

    bucket: BucketName
    protocol: Annotated[int, msgspec.Meta(ge=2, le=3)]
    arguments: list[bytes]
    timeout_ms: int
    layout: int = 0
    options: Options | None = None


class CallsOfClient(Packed, array_like=True, frozen=True):
    """Redis commands of one connection, in their order."""

    bucket: BucketName
    protocol: Annotated[int, msgspec.Meta(ge=2, le=3)]
    commands: list[list[bytes]]


class CallsRequest(Packed, array_like=True, frozen=True):
    """Commands for the coordinator of their keys by ``layout``."""

    clients: list[CallsOfClient]
    layout: int


class CallsReply(Packed, array_like=True, frozen=True):
    """The encoded RESP replies, in the order of the commands."""

    replies: list[bytes]


class WriteRequest(Packed, array_like=True, frozen=True):
    """One write with context, from HTTP; ``payload`` None records a delete."""

    bucket: bytes
    key: bytes
    payload: bytes | None
    context: bytes | None
    metadata: bytes
    w: Quorum | None
    pw: int | None
    timeout_ms: int
    ttl_ms: int | None
    layout: int = 0
    condition: Condition | None = None


class WriteReply(Packed, array_like=True, frozen=True):
    """The fields of ``WriteOutcome``."""

    context: bytes | None
    version: bytes = b""


RunCommand: TypeAlias = Callable[[bytes, int, list[bytes], Options | None], Awaitable[bytes]]
"""(bucket, protocol, arguments, options of the connection) -> the encoded reply."""
RunCalls: TypeAlias = Callable[[list[CallsOfClient]], Awaitable[list[bytes]]]
"""Commands of several clients -> their encoded replies."""


async def _no_server(bucket: bytes, protocol: int, arguments: list[bytes], options: Options | None) -> bytes:
    raise Unavailable("this node does not serve commands yet; nothing was done")


async def _no_calls(clients: list[CallsOfClient]) -> list[bytes]:
    raise Unavailable("this node does not serve commands yet; nothing was done")


class Calls:
    """Sends commands to other nodes, and takes theirs.

    Attributes:
        holder: ``Routing.holder``.
        run_command, run_calls: Run one forwarded command, or those of a message, and give the encoded
            replies. The RESP server sets them.
    """

    def __init__(self, batches: Batches, peers: Peers, routing: Routing, timeout_ms: int) -> None:
        self.batches = batches
        self.holder = routing.holder
        self.run_command: RunCommand = _no_server
        self.run_calls: RunCalls = _no_calls
        self._peers = peers
        self._timeout_ms = timeout_ms
        peers.serve(Kind.CALL, self._serve_call)
        peers.serve(Kind.CALLS, self._serve_calls)
        peers.watch(lambda peer: batches.fitness.forget_refusal(peer.node), lambda node, reason: None)

    async def forward_command(
        self,
        node: NodeId,
        bucket: bytes,
        protocol: int,
        arguments: Sequence[bytes],
        timeout_ms: int,
        options: Options | None = None,
    ) -> bytes:
        """Have another node run one command; its encoded reply.

        Args:
            options: Of the client's connection.
        Raises:
            Unavailable: See ``Peers.call``. The error says whether the command may have been applied.
        """

        async def call(left_ms: int) -> bytes:
            request = CallRequest(
                bucket, protocol, list(arguments), left_ms, self.batches.view.layout.mark, options
            )
            return await self._peers.call(node, Kind.CALL, encode(request), timeout_ms=left_ms)

        return await self._until_routed(call, timeout_ms)

    async def forward_calls(self, node: NodeId, clients: list[CallsOfClient], timeout_ms: int) -> list[bytes]:
        """Have another node run commands of several clients; the encoded replies.

        Raises:
            Unavailable: See ``forward_command``.
        """

        async def call(left_ms: int) -> bytes:
            request = CallsRequest(clients, self.batches.view.layout.mark)
            return await self._peers.call(node, Kind.CALLS, encode(request), timeout_ms=left_ms)

        replies = decoded(await self._until_routed(call, timeout_ms), CallsReply).replies
        if len(replies) != sum(len(client.commands) for client in clients):
            raise Unavailable(f"node {node} has not answered each command", maybe_applied=True)
        return replies

    async def ask_holder(
        self, bucket: bytes, key: bytes, protocol: int, arguments: Sequence[bytes]
    ) -> bytes | None:
        """Have a node that holds a key run a command that only reads.

        Returns:
            The encoded reply. None if this node holds the key, or no answer comes in half of the time.
        """
        node = self.holder(bucket, key)
        if node is None:
            return None
        try:
            timeout_ms = self._timeout_ms // 2
            return await self.forward_command(node, bucket, protocol, arguments, timeout_ms)
        except SadikError:
            return None

    async def _until_routed(self, attempt: Callable[[int], Awaitable[T]], timeout_ms: int) -> T:
        """Repeat ``attempt`` while it is misrouted, and return its result. It gets the time that is left."""
        deadline_ns = self.batches.now_ns() + timeout_ms * 1_000_000
        left_ms = timeout_ms
        while True:
            try:
                return await attempt(left_ms)
            except Misrouted:
                left_ms = (deadline_ns - self.batches.now_ns()) // 1_000_000 - TICK_MS
                if left_ms <= 0:
                    raise
            await asyncio.sleep(TICK_MS / 1000)

    async def _serve_call(self, peer: NodeId, payload: bytes) -> bytes:
        request = decoded(payload, CallRequest)
        self.batches.check_layout(peer, request.layout)
        return await self.run_command(request.bucket, request.protocol, request.arguments, request.options)

    async def _serve_calls(self, peer: NodeId, payload: bytes) -> bytes:
        request = decoded(payload, CallsRequest)
        self.batches.check_layout(peer, request.layout)
        return encode(CallsReply(await self.run_calls(request.clients)))
