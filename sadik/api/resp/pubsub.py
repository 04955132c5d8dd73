"""Publish and subscribe: who listens at this node, and the way of messages to and from the other nodes.

A message is handed to each connection that listens at the moment and whose user may read the bucket from
which it was published; it is stored nowhere. The node at which it
is published sends it to every linked node that has subscribers: a node with its first subscriber says LISTEN
to the others before the subscription is confirmed, and one that gets a message with nobody to take it answers
it, which ends the sending until the next LISTEN. So nodes without subscribers cost nothing.

A subscription counts from the moment of its command, because clients such as Celery do not wait for the
confirmation. Only the confirmation waits for the other nodes (``pipelines.py``).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from sadik.commands.glob import matcher
from sadik.commands.replies import push
from sadik.commands.session import Recipient, Session
from sadik.comms.messages import REPLY, Kind, Packed, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame, Identity
from sadik.errors import InvalidRequest, ProtocolError, SadikError
from sadik.ids import NodeId
from sadik.node.rights import Right

log = logging.getLogger("sadik.resp")

_LISTEN_MS: Final = 1000
"""Longest that a confirmation waits for the other nodes; one that has not answered is asked again."""


class Published(Packed, frozen=True):
    """PUBLISH: a message for the subscribers of the receiving node, and the bucket that it was sent from."""

    channel: bytes
    message: bytes
    bucket: bytes = b""


class PubSub:
    """The subscriptions of one server's connections.

    Args:
        connections: The open connections of the server, by the ids of their sessions.
    Attributes:
        channels, patterns: Name -> the sessions that listen, by id; none is without a session.
        listening: Other nodes that want messages: all that have subscribers, and some that had.
    """

    def __init__(self, connections: Mapping[int, Recipient]) -> None:
        self.channels: dict[bytes, dict[int, Session]] = {}
        self.patterns: dict[bytes, dict[int, Session]] = {}
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._connections = connections
        self._peers: Peers | None = None
        self._linked: set[NodeId] = set()
        self.listening: set[NodeId] = set()
        self._told: dict[NodeId, asyncio.Task[None]] = {}
        """Nodes that know, or are being told, that this one wants messages."""

    # Subscriptions.

    def subscribe(self, session: Session, channels: Sequence[bytes]) -> list[int]:
        """Let a session listen to channels; returns its number of subscriptions after each."""
        return self._subscribe(session, channels, self.channels, session.channels)

    def subscribe_patterns(self, session: Session, patterns: Sequence[bytes]) -> list[int]:
        """As ``subscribe``, for all channels that match. Raises CommandError for a pattern too long."""
        matchers = {pattern: matcher(pattern) for pattern in patterns}
        counts = self._subscribe(session, patterns, self.patterns, session.patterns)
        self._matchers.update((name, found) for name, found in matchers.items() if name in self.patterns)
        return counts

    def _subscribe(
        self,
        session: Session,
        names: Sequence[bytes],
        listeners: dict[bytes, dict[int, Session]],
        own: dict[bytes, None],
    ) -> list[int]:
        if session.id not in self._connections:
            # Its client has gone, or is no connection of this server.
            return []
        self._tell_all()
        counts = []
        for name in names:
            listeners.setdefault(name, {})[session.id] = session
            own[name] = None
            counts.append(session.subscriptions)
        return counts

    def is_telling(self) -> bool:
        """True while some linked node has not answered LISTEN."""
        return not all(task.done() for task in self._told.values())

    async def until_told(self) -> None:
        """Wait until all linked nodes have answered LISTEN, but not for a silent one."""
        if self._told:
            await asyncio.wait(self._told.values(), timeout=_LISTEN_MS / 1000)

    def unsubscribe(self, session: Session, channels: Iterable[bytes]) -> list[int]:
        """End subscriptions, if there are any; returns how many the session has left after each."""
        return self._unsubscribe(session, channels, self.channels, session.channels)

    def unsubscribe_patterns(self, session: Session, patterns: Iterable[bytes]) -> list[int]:
        """As ``unsubscribe``, for patterns."""
        counts = self._unsubscribe(session, patterns, self.patterns, session.patterns)
        if len(self._matchers) > len(self.patterns):
            self._matchers = {name: self._matchers[name] for name in self.patterns}
        return counts

    def _unsubscribe(
        self,
        session: Session,
        names: Iterable[bytes],
        listeners: dict[bytes, dict[int, Session]],
        own: dict[bytes, None],
    ) -> list[int]:
        counts = []
        for name in names:
            if name in own:
                del own[name]
                del listeners[name][session.id]
                if not listeners[name]:
                    del listeners[name]
            counts.append(session.subscriptions)
        return counts

    def leave(self, session: Session) -> None:
        """End all subscriptions of a session."""
        self.unsubscribe(session, list(session.channels))
        self.unsubscribe_patterns(session, list(session.patterns))

    # Messages.

    def publish(self, channel: bytes, message: bytes, bucket: bytes) -> int:
        """Hand a message to the subscribers here and send it to other nodes; returns how many are here."""
        if self.listening and self._peers is not None:
            payload = encode(Published(channel, message, bucket))
            for node in self.listening:
                # A message for a node that cannot take it is lost, as on a broken link.
                self._peers.send(node, Kind.PUBLISH, self._peers.next_request(), (payload,))
        return self._deliver(channel, message, bucket)

    def _deliver(self, channel: bytes, message: bytes, bucket: bytes) -> int:
        receivers = 0
        if channel in self.channels:
            words = (b"message", channel, message)
            receivers += self._push(self.channels[channel].values(), words, bucket)
        for pattern, sessions in self.patterns.items():
            if self._matchers[pattern](channel):
                receivers += self._push(sessions.values(), (b"pmessage", pattern, channel, message), bucket)
        return receivers

    def _push(self, sessions: Iterable[Session], words: Sequence[bytes], bucket: bytes) -> int:
        encoded: dict[int, bytes] = {}
        receivers = 0
        for session in sessions:
            connection = self._connections[session.id]
            if connection.closing or not session.user.may(Right.READ, bucket):
                continue
            protocol = session.protocol
            if protocol not in encoded:
                encoded[protocol] = push(words, protocol)
            connection.push(encoded[protocol])
            receivers += 1
        return receivers

    # Other nodes.

    def connect(self, peers: Peers) -> None:
        """Exchange messages with the other nodes; to be called before there are any links."""
        self._peers = peers
        peers.serve(Kind.LISTEN, self._on_listen)
        peers.on_batch(Kind.PUBLISH, self._on_published)
        peers.on_batch(Kind.PUBLISH | REPLY, self._on_unwanted)
        peers.watch(self._on_link_up, self._on_link_down)

    def stop(self) -> None:
        """Tell other nodes nothing more."""
        self._linked.clear()
        for node in list(self._told):
            self._forget(node)

    def _has_subscribers(self) -> bool:
        return bool(self.channels or self.patterns)

    def _on_link_up(self, identity: Identity) -> None:
        self._linked.add(identity.node)
        if self._has_subscribers():
            self._tell_all()

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._linked.discard(node)
        self.listening.discard(node)
        self._forget(node)

    def _tell_all(self) -> None:
        """Say LISTEN to all nodes that have not heard it."""
        for node in self._linked - self._told.keys():
            self._told[node] = asyncio.get_running_loop().create_task(self._tell(node))

    async def _tell(self, node: NodeId) -> None:
        """Say LISTEN until the node has it; the end of the link cancels this."""
        assert self._peers is not None
        while True:
            try:
                await self._peers.call(node, Kind.LISTEN, b"", timeout_ms=_LISTEN_MS)
            except InvalidRequest:
                # A version without PUBLISH: after its upgrade there is another link.
                return
            except SadikError:
                await asyncio.sleep(_LISTEN_MS / 1000)
            else:
                return

    def _forget(self, node: NodeId) -> None:
        task = self._told.pop(node, None)
        if task is not None:
            task.cancel()

    def _on_listen(self, node: NodeId, payload: bytes) -> bytes:
        self.listening.add(node)
        return b""

    def _on_published(self, batch: list[tuple[NodeId, Frame]]) -> None:
        for node, frame in batch:
            if self._has_subscribers():
                try:
                    published = decoded(frame.payload, Published)
                except ProtocolError as error:
                    log.warning("a message of node %s is not delivered: %s", node, error)
                    continue
                self._deliver(published.channel, published.message, published.bucket)
            elif self._peers is not None:
                self._forget(node)
                self._peers.send(node, Kind.PUBLISH | REPLY, frame.request, ())

    def _on_unwanted(self, batch: list[tuple[NodeId, Frame]]) -> None:
        """Nodes without subscribers have answered messages."""
        self.listening.difference_update(node for node, _ in batch)
