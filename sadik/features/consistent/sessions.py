"""Sessions, which match the messages of strongly consistent buckets to their handlers.

A *session* is the exchange of messages with one node under one request id (``messages.py``). Either side
closes it with ``End``. If the link breaks, or a message cannot be decoded or handled, the handler gets a
locally generated ``End``. A handler may raise a ``SadikError`` to end its session, but never for an ``End``.

A session is identified by the other node and the request id, whichever side began it. The ids of two nodes do
not collide in practice, because each counts up from a random 63-bit number (``Peers.next_request``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

from sadik.comms.messages import Kind, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.decoding import DECODE_ERRORS
from sadik.errors import SadikError
from sadik.features.consistent.messages import DECODER, End, Message
from sadik.ids import NodeId

log = logging.getLogger("sadik.exact")

Handler = Callable[[Message], None]

_KIND: Final = Kind.EXACT.value


class ReplicaSession:
    """The messages between this node and another one that have the same request id."""

    def __init__(self, sessions: ReplicaSessions, node: NodeId, number: int) -> None:
        self.node = node
        self.number = number
        self._sessions = sessions

    def send(self, message: Message | bytes) -> bool:
        """Send a message, which may already be encoded. Returns False if the link rejects it."""
        payload = message if isinstance(message, bytes) else encode(message)
        return self._sessions.peers.send(self.node, _KIND, self.number, (payload,))

    def listen(self, handler: Handler) -> ReplicaSession:
        """Pass each message to a handler. The last one is ``End``, unless this side ends the session."""
        self._sessions.open[self.node, self.number] = handler
        return self

    def stop_listening(self) -> None:
        """Stop receiving the messages of this session."""
        self._sessions.open.pop((self.node, self.number), None)

    def end(self, reason: str, *, is_outbid: bool = False) -> None:
        """Stop receiving, and send ``End``. If the link's queue is full, it is retried on each tick.

        Args:
            is_outbid: This replica has promised a higher ballot, so the leader need not invite it again.
        """
        self.stop_listening()
        if not self.send(end := End(reason, is_outbid)) and self._sessions.peers.is_up(self.node):
            self._sessions.unsent.append((self, end))


class ReplicaSessions:
    """All sessions of one node.

    Args:
        on_new_session: Gets the first message of a session that another node begins, and any late message
            of a session to which this node no longer listens.

    Attributes:
        unsent: The ``End`` messages that a full link queue has rejected. They are retried, because a follower
            would otherwise wait forever.
    """

    def __init__(self, peers: Peers, on_new_session: Callable[[ReplicaSession, Message], None]) -> None:
        self.peers = peers
        self.open: dict[tuple[NodeId, int], Handler] = {}
        self.unsent: list[tuple[ReplicaSession, End]] = []
        self._on_new_session = on_new_session
        peers.on_batch(Kind.EXACT, self._on_messages)
        peers.watch(lambda identity: None, self._on_link_down)

    def begin(self, node: NodeId, handler: Handler) -> ReplicaSession:
        """Open a session with a node under a new request id. Nothing is sent yet."""
        return ReplicaSession(self, node, self.peers.next_request()).listen(handler)

    def on_tick(self) -> None:
        self.unsent = [(session, end) for session, end in self.unsent if not session.send(end)]

    def _on_messages(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        """Dispatch messages to their sessions' handlers. An error ends the session on both sides."""
        for node, frame in messages:
            handler = self.open.get((node, frame.request))
            try:
                message = DECODER.decode(frame.payload)
                if handler is not None:
                    if isinstance(message, End):
                        del self.open[node, frame.request]
                    handler(message)
                # An ``End`` of an unknown session is ignored. Rejecting it would send ``End`` back and forth.
                elif not isinstance(message, End):
                    self._on_new_session(ReplicaSession(self, node, frame.request), message)
            except (SadikError, *DECODE_ERRORS) as error:
                log.debug(
                    "closed a replication session of a strongly consistent bucket with node %s: %s",
                    node,
                    error,
                )
                ReplicaSession(self, node, frame.request).end(str(error))
                if handler is not None:
                    handler(End(str(error)))

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self.unsent = [(session, end) for session, end in self.unsent if session.node != node]
        for key in [key for key in self.open if key[0] == node]:
            if (handler := self.open.pop(key, None)) is not None:
                handler(End(f"the link broke: {reason}"))
