"""Updates that one node has another node run, because that node coordinates their keys.

An update that no kernel does is a call of a function: the handler of a command, or a write with a context.
The calls travel apart from the operations of FORWARD. A message is answered as a whole, so a slow script
would hold up the reads beside it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated, Final, TypeAlias, TypeVar

import msgspec

from sadik.comms.messages import Kind, Packed, decoded, encode
from sadik.comms.peers import Peers
from sadik.errors import Misrouted, Unavailable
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
    """One command for the coordinator of its key by ``layout``. All versions know it, and answer in RESP.

    ``options`` are those of the client's connection.
    """

    bucket: BucketName
    protocol: Annotated[int, msgspec.Meta(ge=2, le=3)]
    arguments: list[bytes]
    timeout_ms: int
    layout: int = 0
    options: Options | None = None


class CallsOfClient(Packed, array_like=True, frozen=True):
    """Commands of one connection in their order, with the connection's options."""

    bucket: BucketName
    protocol: Annotated[int, msgspec.Meta(ge=2, le=3)]
    commands: list[list[bytes]]
    options: Options | None = None


class CallsRequest(Packed, array_like=True, frozen=True):
    """Commands for the coordinator of their keys by ``layout``. The reply has their values.

    Attributes:
        is_grouped: The commands may share their read and their commit with those of other messages.
    """

    clients: list[CallsOfClient]
    layout: int
    is_grouped: bool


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
RunCalls: TypeAlias = Callable[[list[CallsOfClient], bool], Awaitable[bytes]]
"""(commands of several clients, whether they are grouped) -> their packed replies."""
ExistsAt: TypeAlias = Callable[[NodeId, bytes, bytes, int], Awaitable[bool]]
"""(node, bucket, key, timeout in milliseconds) -> whether the node finds the key."""


async def until_routed(
    attempt: Callable[[int], Awaitable[T]], now_ns: Callable[[], int], deadline_ns: int
) -> T:
    """Repeat ``attempt`` at each tick while it is misrouted, and return its result.

    Args:
        attempt: Gets the milliseconds that are left.
    """
    while True:
        try:
            return await attempt(max(-((now_ns() - deadline_ns) // 1_000_000), 1))
        except Misrouted:
            if now_ns() + TICK_MS * 1_000_000 >= deadline_ns:
                raise
        await asyncio.sleep(TICK_MS / 1000)


async def _no_server(*arguments: object) -> bytes:
    raise Unavailable("this node does not serve commands yet; nothing was done")


class Calls:
    """Sends commands to other nodes, and takes theirs.

    Attributes:
        holder: ``Routing.holder``.
        run_command, run_calls: Run the commands of CALL and of CALLS. The RESP server sets them.
        exists_at: Asks another node whether a key exists. The RESP server sets it.
    """

    def __init__(self, batches: Batches, peers: Peers, routing: Routing, timeout_ms: int) -> None:
        self.batches = batches
        self.holder = routing.holder
        self.run_command: RunCommand = _no_server
        self.run_calls: RunCalls = _no_server
        self.exists_at: ExistsAt | None = None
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
        """Have a node of any version run one command, and return its reply in RESP.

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

    async def forward_calls(
        self, node: NodeId, clients: list[CallsOfClient], timeout_ms: int, *, is_grouped: bool
    ) -> bytes:
        """Have another node run commands, and return their packed replies.

        Raises:
            Unavailable: See ``forward_command``.
        """

        async def call(left_ms: int) -> bytes:
            request = CallsRequest(clients, self.batches.view.layout.mark, is_grouped)
            return await self._peers.call(node, Kind.CALLS, encode(request), timeout_ms=left_ms)

        return await self._until_routed(call, timeout_ms)

    async def _ask_holder(self, bucket: bytes, key: bytes, options: Options) -> bool | None:
        """Ask a node that holds a key whether the key exists; None if this node must look."""
        node = self.holder(bucket, key)
        if node is None or self.exists_at is None:
            return None
        return await self.exists_at(node, bucket, key, options.timeout_ms or self._timeout_ms)

    def _until_routed(self, attempt: Callable[[int], Awaitable[T]], timeout_ms: int) -> Awaitable[T]:
        now_ns = self.batches.now_ns
        return until_routed(attempt, now_ns, now_ns() + timeout_ms * 1_000_000)

    async def _serve_call(self, peer: NodeId, payload: bytes) -> bytes:
        request = decoded(payload, CallRequest)
        self.batches.check_layout(peer, request.layout)
        return await self.run_command(request.bucket, request.protocol, request.arguments, request.options)

    async def _serve_calls(self, peer: NodeId, payload: bytes) -> bytes:
        request = decoded(payload, CallsRequest)
        self.batches.check_layout(peer, request.layout)
        return await self.run_calls(request.clients, request.is_grouped)
