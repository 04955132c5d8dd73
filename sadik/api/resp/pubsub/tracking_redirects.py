"""CLIENT TRACKING REDIRECT: sends invalidations to another connection, which may be at another node.

If the link between the two nodes breaks, the receiving connection is told to invalidate all keys. The
tracking connection is closed, because its further reads could not be invalidated.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from sadik.commands.core.replies import push
from sadik.commands.core.session import Recipient
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import REPLY, Kind, Packed, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.errors import ProtocolError
from sadik.features.access.permissions import Permission
from sadik.ids import NodeId

log = logging.getLogger("sadik.resp")

_CHANNEL: Final = b"__redis__:invalidate"
_ASK_MS: Final = 1000


class RedirectTarget(NamedTuple):
    """A connection that gets invalidations. ``node`` is None for a connection of this node."""

    node: NodeId | None
    client: int


class RedirectRequest(Packed, array_like=True, frozen=True):
    """REDIRECT: asks whether the receiver has a connection of a user. An empty name stands for any user."""

    client: int
    user: str


class Invalidation(Packed, array_like=True, frozen=True):
    """INVALIDATE: keys that a connection must forget, or None for all.

    The receiving node sends it back as a reply if the connection no longer exists.
    """

    client: int
    bucket: bytes = b""
    keys: list[bytes] | None = None


class Redirects:
    """Delivers invalidations to their connections, on this node or on another.

    Args:
        on_gone: Called with a connection that no longer exists.
        on_lost: Called with a node that may have missed invalidations.
    """

    def __init__(
        self,
        connections: Mapping[int, Recipient],
        peers: Peers,
        on_gone: Callable[[RedirectTarget], None],
        on_lost: Callable[[NodeId], None],
    ) -> None:
        self._connections, self._peers = connections, peers
        self._on_gone, self._on_lost = on_gone, on_lost
        # For each local connection, the other nodes that send invalidations to it.
        self._senders: dict[int, set[NodeId]] = {}
        self._endpoint = Endpoint(
            peers, Kind.REDIRECT, RedirectRequest, bytes, self._on_request, timeout_ms=_ASK_MS
        )
        peers.on_batch(Kind.INVALIDATE, self._on_invalidations)
        peers.on_batch(Kind.INVALIDATE | REPLY, self._on_returned)
        peers.watch(lambda peer: None, self._on_link_down)

    async def find(self, request: RedirectRequest, nodes: Sequence[NodeId]) -> RedirectTarget | None:
        """Look for a connection here, and at other nodes."""
        if self._has(request):
            return RedirectTarget(None, request.client)
        answers = (await self._endpoint.ask_all(nodes, request)).items()
        return next(
            (RedirectTarget(node, request.client) for node, answer in answers if answer == b"\1"), None
        )

    def _has(self, request: RedirectRequest) -> bool:
        connection = self._connections.get(request.client)
        return connection is not None and request.user in ("", connection.session.user.name)

    def _on_request(self, node: NodeId, request: RedirectRequest) -> bytes:
        if is_here := self._has(request):
            self._senders.setdefault(request.client, set()).add(node)
        return bytes((is_here,))

    def leave(self, client: int) -> None:
        """Forget a connection that is closed."""
        self._senders.pop(client, None)

    def send(self, target: RedirectTarget, bucket: bytes, keys: list[bytes] | None) -> None:
        message = Invalidation(target.client, bucket, keys)
        if target.node is None:
            if not self._push(message):
                self._on_gone(target)
        elif not self._send(target.node, Kind.INVALIDATE, message):
            self._on_lost(target.node)

    def _send(self, node: NodeId, kind: int, message: Invalidation) -> bool:
        return self._peers.send(node, kind, self._peers.next_request(), (encode(message),))

    def _push(self, message: Invalidation) -> bool:
        """Hand an invalidation to its connection; False if that is gone."""
        connection = self._connections.get(message.client)
        if connection is None or connection.closing:
            return connection is not None
        session = connection.session
        may_read = session.authenticated and session.user.may(Permission.READ, message.bucket)
        keys = message.keys if may_read else None
        if session.protocol == 3:
            connection.push(push((b"invalidate", keys), 3))
        elif session.only_listens:
            connection.push(push((b"message", _CHANNEL, keys), 2))
        return True

    def _on_invalidations(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, message in _decoded(messages):
            if not self._push(message):
                self._send(node, Kind.INVALIDATE | REPLY, Invalidation(message.client))

    def _on_returned(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, message in _decoded(messages):
            self._on_gone(RedirectTarget(node, message.client))

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        for client, senders in list(self._senders.items()):
            if node in senders:
                senders.remove(node)
                self._push(Invalidation(client))
        self._on_lost(node)


def _decoded(messages: Sequence[tuple[NodeId, Frame]]) -> Iterable[tuple[NodeId, Invalidation]]:
    for node, frame in messages:
        try:
            yield node, decoded(frame.payload, Invalidation)
        except ProtocolError as error:
            log.warning("node %s sent a malformed invalidation: %s", node, error)
