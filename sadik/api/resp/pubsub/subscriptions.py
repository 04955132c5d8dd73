"""Cluster-wide Pub/Sub: this node's subscribers, and the messages to and from other nodes.

Delivery is at most once, and messages are not stored. A message goes to each connection that is subscribed at
that moment and whose user may read the bucket from which it was published.

Messages between nodes:

- LISTEN: a node sends it to the others when it gets its first subscriber.
- PUBLISH: the node at which a message is published sends it to every linked node that has sent LISTEN.
- A node without subscribers replies to PUBLISH, which stops further messages until its next LISTEN. So nodes
  without subscribers cost nothing.

A subscription takes effect with its command, not with its confirmation, because clients such as Celery do not
wait for that. They read a key on another connection, and wait for a message if the key is missing. Another
process may serve that read, so no later message may overtake the subscription:

- In a cluster, a message is delivered only after the input that clients have sent before it has run
  (``input_barrier.py``).
- A connection still counts as a subscriber between its subscriptions, so its node receives messages without a
  gap.
- The processes of a node always listen to each other.

Only the confirmation waits for the other nodes (``pipelines.py``).

``delivery_order.py`` keeps messages from several nodes in causal order.

Sharded channels use the same mechanism, so a subscriber may be at any node. They have their own namespace,
which no pattern matches.

A Redis Cluster client subscribes to keyspace events at each master, so each master sends it only the events
of its own slots.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import call
from types import NoneType
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from sadik.api.resp.pubsub.delivery_order import MessageOrder
from sadik.api.resp.pubsub.process_subscriptions import (
    CHANNEL,
    PATTERN,
    SHARDED,
    Change,
    ProcessSubscriptions,
)
from sadik.commands.core.glob import matcher
from sadik.commands.core.replies import push
from sadik.commands.core.session import Recipient, Session
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import REPLY, Kind, Name, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.standing import StandingRequest
from sadik.comms.transport import Frame, Identity
from sadik.errors import ProtocolError
from sadik.features.access.permissions import Permission
from sadik.features.events.removals import EventId
from sadik.ids import NodeId, node_of
from sadik.kernels import digest

log = logging.getLogger("sadik.resp")

_LISTEN_MS: Final = 1000
"""The longest wait of a confirmation for other nodes. A node that has not answered is asked again."""


class PublishedMessage(Packed, frozen=True):
    """PUBLISH: a message for the subscribers of the receiving node, and the bucket that it was sent from.

    Attributes:
        slot: The slot of the key, if the message is a keyspace event.
        number: The message's sequence number at the sender.
        after: By node, the sequence number of a message that must be delivered before this one.
        event_id: Deduplicates an expiry or eviction event, which several nodes may publish.
    """

    channel: bytes
    message: bytes
    bucket: bytes = b""
    is_sharded: bool = False
    slot: Annotated[int, msgspec.Meta(ge=0, lt=digest.SLOTS)] | None = None
    number: Unsigned = 0
    after: dict[Name, Unsigned] = msgspec.field(default_factory=dict)
    event_id: EventId | None = None


class ListenRequest(Packed, frozen=True):
    """LISTEN: asks a node for its published messages.

    Attributes:
        takes_sharded: Always true. Versions before 0.6.0 send sharded messages only then.
        changes: Changes of the sender's subscriptions, for the other processes of its node.
    """

    takes_sharded: bool = False
    changes: tuple[Change, ...] = ()


def subscription_count(session: Session, *, is_sharded: bool) -> int:
    """The number of subscriptions that a confirmation reports. Sharded channels are counted apart."""
    return len(session.shard_channels) if is_sharded else len(session.channels) + len(session.patterns)


class PubSub:
    """The subscriptions of one server's connections.

    Args:
        connections: The open connections of the server, by the ids of their sessions.
        name: The name of this process.
        after_input: Calls a function once the input that clients have sent so far has run.
        order: Holds a message back until the earlier ones are delivered.
    Attributes:
        channels, patterns, shard_channels: Name -> the one or more sessions that listen, by id.
        listening: Other nodes that want messages: all that have subscribers, and some that had them earlier.
        publishers: Session id -> the number of its messages that wait for their delivery here.
        is_first: Tells whether a node is the first to publish the event of an expired or evicted key.
        may_read: Tells whether a bucket may be read by the user of a name.
        serves_sentinel: A client has asked a node for the master, so Sentinel's channels are reserved.
    """

    def __init__(
        self,
        connections: Mapping[int, Recipient],
        name: str = "",
        after_input: Callable[[Callable[[], object]], object] = call,
        order: MessageOrder | None = None,
    ) -> None:
        self.channels: dict[bytes, dict[int, Session]] = {}
        self.patterns: dict[bytes, dict[int, Session]] = {}
        self.shard_channels: dict[bytes, dict[int, Session]] = {}
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._connections = connections
        self._name, self._node = name, node_of(name)
        self._order = order or MessageOrder(name)
        self.before_forward = self._order.send_numbers
        self._has_unannounced_events = self.serves_sentinel = False
        self.is_first: Callable[[NodeId, EventId], bool] = lambda node, event: True
        self.after_input = after_input
        self._subscribers: set[int] = set()
        """The sessions that have subscribed, also those without a subscription at the moment."""
        self._unconfirmed: list[Callable[[], None]] = []
        self.publishers: dict[int, int] = {}
        self._peers: Peers | None = None
        self.listening: set[NodeId] = set()
        self._local_processes: set[NodeId] = set()
        self._processes = ProcessSubscriptions(lambda process, changes, done: None)
        self.may_read: Callable[[bytes, str], bool] = lambda bucket, user: True
        self._linked: set[NodeId] = set()
        self._listen: StandingRequest[ListenRequest, None] | None = None
        """Sends LISTEN to the nodes whose messages this node wants, and tracks which have acknowledged it."""

    # Subscriptions.

    def subscribe(self, session: Session, channels: Sequence[bytes]) -> list[int]:
        """Let a session listen to channels; returns its number of subscriptions after each."""
        return self._subscribe(session, channels, self.channels, session.channels)

    def subscribe_patterns(self, session: Session, patterns: Sequence[bytes]) -> list[int]:
        """Subscribe a session to patterns. Raises CommandError for a pattern that is too long."""
        matchers = {pattern: matcher(pattern) for pattern in patterns}
        counts = self._subscribe(session, patterns, self.patterns, session.patterns)
        self._matchers.update((name, matches) for name, matches in matchers.items() if name in self.patterns)
        return counts

    def subscribe_sharded(self, session: Session, channels: Sequence[bytes]) -> list[int]:
        """Subscribe a session to sharded channels; returns its number of them after each."""
        return self._subscribe(session, channels, self.shard_channels, session.shard_channels)

    def _subscribe(
        self,
        session: Session,
        names: Sequence[bytes],
        listeners: dict[bytes, dict[int, Session]],
        session_names: dict[bytes, None],
    ) -> list[int]:
        if session.id not in self._connections:
            # The client has disconnected, or the session belongs to no connection of this server.
            return []
        self._subscribers.add(session.id)
        if self._listen is not None:
            self._listen.refresh()
        counts = []
        for name in names:
            listeners.setdefault(name, {})[session.id] = session
            session_names[name] = None
            self._processes.announce((self._kind_of(listeners), name, session.id), session.user.name)
            counts.append(subscription_count(session, is_sharded=listeners is self.shard_channels))
        return counts

    def _kind_of(self, listeners: object) -> int:
        return CHANNEL if listeners is self.channels else PATTERN if listeners is self.patterns else SHARDED

    def is_announcing(self) -> bool:
        """True while some linked node has not answered LISTEN."""
        return self._listen is not None and not (self._listen.is_announced and self._processes.is_announced)

    async def until_announced(self, before_message: Callable[[], None] = lambda: None) -> None:
        """Wait until all linked nodes have answered LISTEN, for ``_LISTEN_MS`` and a round trip at most.

        Args:
            before_message: Is called before each delivery meanwhile.
        """
        if self._listen is None:
            return
        self._unconfirmed.append(before_message)
        try:
            await self._processes.until_announced(_LISTEN_MS / 1000)
            await self._listen.until_announced()
        finally:
            self._unconfirmed.remove(before_message)

    def unsubscribe(self, session: Session, channels: Iterable[bytes]) -> list[int]:
        """End subscriptions, if there are any; returns how many the session has left after each."""
        return self._unsubscribe(session, channels, self.channels, session.channels)

    def unsubscribe_patterns(self, session: Session, patterns: Iterable[bytes]) -> list[int]:
        """End subscriptions to patterns; returns how many the session has left after each."""
        return self._unsubscribe(session, patterns, self.patterns, session.patterns)

    def unsubscribe_sharded(self, session: Session, channels: Iterable[bytes]) -> list[int]:
        """End subscriptions to sharded channels; returns how many the session has left after each."""
        return self._unsubscribe(session, channels, self.shard_channels, session.shard_channels)

    def _unsubscribe(
        self,
        session: Session,
        names: Iterable[bytes],
        listeners: dict[bytes, dict[int, Session]],
        session_names: dict[bytes, None],
    ) -> list[int]:
        counts = []
        for name in names:
            if name in session_names:
                del session_names[name]
                del listeners[name][session.id]
                if not listeners[name]:
                    del listeners[name]
                    if listeners is self.patterns:
                        del self._matchers[name]
                self._processes.announce((self._kind_of(listeners), name, session.id), "")
            counts.append(subscription_count(session, is_sharded=listeners is self.shard_channels))
        return counts

    def leave(self, session: Session) -> None:
        """End all subscriptions of a session, which is closed or reset."""
        self._subscribers.discard(session.id)
        self.unsubscribe(session, list(session.channels))
        self.unsubscribe_patterns(session, list(session.patterns))
        self.unsubscribe_sharded(session, list(session.shard_channels))

    # Messages.

    def publish(
        self, channel: bytes, message: bytes, bucket: bytes, session_id: int = 0, *, is_sharded: bool = False
    ) -> int:
        """Deliver a message here, and send it to other nodes. Returns the number of local receivers."""
        receivers = self._publish(PublishedMessage(channel, message, bucket, is_sharded), session_id)
        if not session_id:
            # The command came from another node, which must learn the message's sequence number before it
            # gets the reply.
            self._order.send_numbers_to_all()
        return receivers

    def publish_event(
        self, channel: bytes, message: bytes, bucket: bytes, key: bytes, event_id: EventId | None
    ) -> None:
        """Publish a keyspace event of a key."""
        self._publish(
            PublishedMessage(channel, message, bucket, slot=digest.key_slot(key), event_id=event_id), 0
        )
        if self.has_listeners and not self._has_unannounced_events:
            self._has_unannounced_events = True
            asyncio.get_running_loop().call_soon(self._announce_events)

    def _announce_events(self) -> None:
        """Send all nodes the sequence number of this turn's last event.

        One of them may be the next coordinator of the keys, and its events must not overtake these.
        """
        self._has_unannounced_events = False
        self._order.send_numbers_to_all()

    @property
    def has_listeners(self) -> bool:
        """Whether some node may have a subscriber."""
        return bool(self.listening or self._subscribers)

    def _publish(self, published: PublishedMessage, session_id: int) -> int:
        nodes = self.listening
        if self._peers is not None and (nodes or self._wanted_nodes()):
            number, after = self._order.next_message(nodes)
            published = replace(published, number=number, after=after)
            payload = encode(published)
            for node in sorted(nodes):
                # A message for a node that cannot take it is lost, as on a broken link.
                self._peers.send(node, Kind.PUBLISH, self._peers.next_request(), (payload,))
        if not (self._wanted_nodes() or session_id in self.publishers):
            return self._deliver(published)
        self.publishers[session_id] = self.publishers.get(session_id, 0) + 1
        self._take(self._name, published)
        self._order.release()
        self.after_input(partial(self._end_own, session_id))
        return self._count(published)

    def _take(self, node: str, published: PublishedMessage) -> None:
        """Pass a message of any node, even this one, to ``MessageOrder``. Skips duplicate events."""
        is_new = published.event_id is None or self.is_first(NodeId(node), published.event_id)
        deliver = partial(self.after_input, partial(self._deliver, published)) if is_new else lambda: None
        self._order.add(node, published.number, published.after, deliver, waits=bool(self._subscribers))

    def count_receivers(self, channel: bytes, bucket: bytes, *, is_sharded: bool) -> int:
        """The number of subscriptions at this node that would get a message."""
        return self._count(PublishedMessage(channel, b"", bucket, is_sharded))

    def _count(self, published: PublishedMessage) -> int:
        others = 0
        if self._local_processes:
            may_read = partial(self.may_read, published.bucket)
            others = self._processes.count(published.channel, may_read, is_sharded=published.is_sharded)
        return others + sum(
            self._may_receive(session, published)
            for _, sessions in self._audiences(published)
            for session in sessions
        )

    def _end_own(self, session_id: int) -> None:
        """Record that one of a session's published messages no longer waits for local delivery."""
        if left := self.publishers.pop(session_id) - 1:
            self.publishers[session_id] = left

    def _deliver(self, published: PublishedMessage) -> int:
        for before_message in self._unconfirmed:
            before_message()
        receivers = 0
        for head, sessions in self._audiences(published):
            receivers += self._push(sessions, (*head, published.channel, published.message), published)
        return receivers

    def _audiences(
        self, published: PublishedMessage
    ) -> Iterator[tuple[tuple[bytes, ...], Iterable[Session]]]:
        """The groups of sessions that listen to a channel, each with the first words of its messages."""
        channel = published.channel
        if published.is_sharded:
            yield (b"smessage",), self.shard_channels.get(channel, {}).values()
            return
        if channel in self.channels:
            yield (b"message",), self.channels[channel].values()
        for pattern, sessions in self.patterns.items():
            if self._matchers[pattern](channel):
                yield (b"pmessage", pattern), sessions.values()

    def _may_receive(self, session: Session, published: PublishedMessage) -> bool:
        bucket, slot = published.bucket, published.slot
        if slot is not None and session.cluster is not None and not session.cluster.serves(slot):
            return False
        return not self._connections[session.id].closing and session.user.may(Permission.READ, bucket)

    def _push(self, sessions: Iterable[Session], words: Sequence[bytes], published: PublishedMessage) -> int:
        encoded: dict[int, bytes] = {}
        receivers = 0
        for session in sessions:
            if not self._may_receive(session, published):
                continue
            protocol = session.protocol
            if protocol not in encoded:
                encoded[protocol] = push(words, protocol)
            self._connections[session.id].push(encoded[protocol])
            receivers += 1
        return receivers

    # Other nodes.

    def connect(self, peers: Peers) -> None:
        """Exchange messages with the other nodes; to be called before there are any links."""
        self._peers = peers
        self._order.connect(peers)
        peers.on_batch(Kind.PUBLISH, self._on_published)
        peers.on_batch(Kind.PUBLISH | REPLY, self._on_unwanted)
        peers.watch(self._on_link_up, self._on_link_down)
        endpoint = Endpoint(
            peers,
            Kind.LISTEN,
            ListenRequest,
            NoneType,
            self._on_listen,
            timeout_ms=_LISTEN_MS,
            empty=ListenRequest(True),
        )
        self._processes = ProcessSubscriptions(
            lambda process, changes, done: endpoint.begin(process, ListenRequest(True, changes), done)
        )
        self._listen = StandingRequest(
            peers, endpoint, lambda node: ListenRequest(True) if node in self._wanted_nodes() else None
        )

    def stop(self) -> None:
        """Stop sending to other nodes."""
        self._linked.clear()
        while self._local_processes:
            self._processes.remove_process(self._local_processes.pop())
        if self._listen is not None:
            self._listen.stop()

    def _wanted_nodes(self) -> set[NodeId]:
        """The linked nodes whose messages this one wants."""
        return self._linked if self._subscribers else self._local_processes

    def _on_link_up(self, identity: Identity) -> None:
        self._linked.add(identity.node)
        if node_of(identity.node) == self._node:
            self._local_processes.add(identity.node)
            self._processes.add_process(identity.node, self._subscriptions())

    def _subscriptions(self) -> Iterator[Change]:
        for listeners in (self.channels, self.patterns, self.shard_channels):
            for name, sessions in listeners.items():
                for session in sessions.values():
                    yield (self._kind_of(listeners), name, session.id), session.user.name

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._linked.discard(node)
        self._local_processes.discard(node)
        self._processes.remove_process(node)
        self.listening.discard(node)

    def _on_listen(self, node: NodeId, request: ListenRequest) -> None:
        self.listening.add(node)
        self._processes.apply_changes(node, request.changes)

    def _on_published(self, batch: list[tuple[NodeId, Frame]]) -> None:
        for node, frame in batch:
            try:
                self._take(node, decoded(frame.payload, PublishedMessage))
            except ProtocolError as error:
                log.warning("dropping a malformed pub/sub message from node %s: %s", node, error)
            if node not in self._wanted_nodes() and self._peers is not None and self._listen is not None:
                self._listen.reset(node)
                self._peers.send(node, Kind.PUBLISH | REPLY, frame.request, ())
        self._order.release()

    def _on_unwanted(self, batch: list[tuple[NodeId, Frame]]) -> None:
        """Stop sending messages to nodes that have answered that they have no subscribers."""
        self.listening.difference_update(node for node, _ in batch)
