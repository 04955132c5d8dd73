"""Causal ordering of Pub/Sub messages: none is delivered before one that its sending node knew of.

The messages of one connection may be sent by several nodes, because a script publishes at its key's
coordinator. The same holds for the messages about a key whose coordinator changes. Each link is FIFO, but
there is no order between links.

The mechanism is causal broadcast with a vector clock that is sent as deltas. Each node gives its messages
sequence numbers, and tracks the latest number of every other node. A message carries the numbers that its
sender has learned since its previous message (``after``). The receiver holds the message back until it has
delivered those.

A node learns numbers from the messages that it receives, and from NUMBERS, which is sent ahead of forwarded
commands and their replies.

A missing message may never arrive, for example if it was sent before the subscription. So the receiver
*probes* its sender with a request. The reply follows all earlier messages on the link, so whatever is still
missing then is given up. No message waits for a node that is demoted or has no link.

``subscriptions.py`` passes all messages through ``MessageOrder``.

This module is compiled (``delivery_order.pxd``).
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from sadik.comms.messages import Kind, Name, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame, Identity
from sadik.errors import ProtocolError, SadikError
from sadik.ids import NodeId

log = logging.getLogger("sadik.resp")

_POLL_S: Final = 0.025
"""While messages are held back, the interval at which the node checks for demoted nodes."""


class MessageNumbers(Packed, frozen=True):
    """NUMBERS: by node, the number of the latest message that the sender knows of."""

    latest: dict[Name, Unsigned]


class _HeldMessage(NamedTuple):
    number: int
    after: Mapping[str, int]
    deliver: Callable[[], object]


class MessageOrder:
    """Assigns sequence numbers to this node's messages, and holds back messages that arrive too early.

    Args:
        first_number: Greater than all sequence numbers that this node used before its restart.
        timeout_ms: The longest wait for a node whose message is missing.
        demoted: Returns the demoted nodes. No message waits for them.
    """

    def __init__(
        self,
        node: str,
        first_number: int = 0,
        timeout_ms: int = 5000,
        demoted: Callable[[], Collection[str]] = frozenset,
    ) -> None:
        self._node, self._number, self._timeout_ms = node, first_number, timeout_ms
        self._demoted = demoted
        self._peers: Peers | None = None
        # By linked node, the number up to which its messages have arrived or were given up.
        self._received: dict[str, int] = {}
        # By node, the latest number known here, and the numbers learned since this node's last message.
        self._latest: dict[str, int] = {}
        self._learned: dict[str, int] = {}
        # The linked nodes that know this node's own number, and those that know all of ``_latest``.
        self._knows_own_number: set[str] = set()
        self._knows_all_numbers: set[str] = set()
        self._held: dict[str, deque[_HeldMessage]] = {}
        self._probed: set[str] = set()
        self._timer: asyncio.TimerHandle | None = None

    def connect(self, peers: Peers) -> None:
        self._peers = peers
        peers.on_batch(Kind.NUMBERS, self._on_numbers)
        peers.watch(self._on_link_up, self._on_link_down)

    def _on_link_up(self, identity: Identity) -> None:
        self._received[identity.node] = 0

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        for numbers in (self._received, self._latest, self._learned):
            numbers.pop(node, None)
        self.release()

    # The sender.

    def next_message(self, receivers: Iterable[str]) -> tuple[int, dict[str, int]]:
        """Return the sequence number for a new message of this node, and the numbers that it follows."""
        self._number = self._latest[self._node] = self._number + 1
        after, self._learned = self._learned, {}
        self._knows_own_number = set(receivers)
        self._knows_all_numbers = set(self._knows_own_number)
        return self._number, after

    def send_numbers(self, node: NodeId) -> None:
        """Send NUMBERS to a node, unless it is up to date. Call this before commands are sent to it.

        The messages that those commands publish then follow all messages that this node knows of.
        """
        if self._latest and node not in self._knows_all_numbers and self._peers is not None:
            self._knows_own_number.add(node)
            self._knows_all_numbers.add(node)
            self._peers.send(node, Kind.NUMBERS, 0, (encode(MessageNumbers(self._latest)),))

    def send_numbers_to_all(self) -> None:
        """Send NUMBERS to the nodes that do not know the number of this node's latest message."""
        for node in sorted(self._received.keys() - self._knows_own_number):
            self.send_numbers(NodeId(node))

    # The receiver.

    def _on_numbers(self, batch: list[tuple[NodeId, Frame]]) -> None:
        for node, frame in batch:
            try:
                self._learn(decoded(frame.payload, MessageNumbers).latest)
            except ProtocolError as error:
                log.warning("node %s sent malformed pub/sub sequence numbers: %s", node, error)

    def _learn(self, numbers: Mapping[str, int]) -> None:
        for node, number in numbers.items():
            if node in self._received and number > self._latest.get(node, 0):
                self._latest[node] = self._learned[node] = number
                self._knows_all_numbers.clear()

    def add(
        self, node: str, number: int, after: Mapping[str, int], deliver: Callable[[], object], *, waits: bool
    ) -> None:
        """Take a message of this node or of another one. ``release`` must follow.

        Args:
            waits: This node has subscribers, so it gets the earlier messages of all nodes.
        """
        if node in self._received:
            self._received[node] = max(self._received[node], number)
            self._learn({**after, node: number})
        if (after and waits) or node in self._held:
            self._held.setdefault(node, deque()).append(_HeldMessage(number, after if waits else {}, deliver))
        else:
            deliver()

    def release(self) -> None:
        """Deliver the messages that wait for no other one, and ask for those that are missing."""
        while self._held:
            if any(self._release_of(node) for node in list(self._held)):
                continue
            for messages in self._held.values():
                self._ask_for(messages[0].after)
            if self._probed.intersection(self._received):
                break
            # No probe is in flight, so the numbers are wrong or their nodes cannot be asked. Deliver anyway.
            self._deliver_first(next(iter(self._held)))
        if self._held and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_POLL_S, self._on_timer)

    def _release_of(self, node: str) -> bool:
        """Deliver a node's messages up to the first that must wait; False if there is none to deliver."""
        has_delivered = False
        while node in self._held and not any(
            self._is_pending(*earlier) for earlier in self._held[node][0].after.items()
        ):
            self._deliver_first(node)
            has_delivered = True
        return has_delivered

    def _is_pending(self, node: str, number: int) -> bool:
        if node in self._held and self._held[node][0].number <= number:
            return True
        return self._received.get(node, number) < number

    def _deliver_first(self, node: str) -> None:
        message = self._held[node].popleft()
        if not self._held[node]:
            del self._held[node]
        message.deliver()

    def _ask_for(self, numbers: Mapping[str, int]) -> None:
        for node, number in numbers.items():
            if self._received.get(node, number) < number and node not in self._probed:
                assert self._peers is not None
                done = partial(self._on_reply, node, max(number, self._latest.get(node, 0)))
                try:
                    # LISTEN serves as the probe, because every version answers it and a repeated one changes
                    # nothing.
                    self._peers.ask(NodeId(node), Kind.LISTEN, b"", self._timeout_ms, done)
                except SadikError:
                    continue
                self._probed.add(node)

    def _on_reply(self, node: str, number: int, outcome: bytes | Exception) -> None:
        self._probed.discard(node)
        self._give_up(node, number)
        self.release()

    def _on_timer(self) -> None:
        self._timer = None
        for node in self._demoted():
            self._give_up(node, self._latest.get(node, 0))
        self.release()

    def _give_up(self, node: str, number: int) -> None:
        if node in self._received:
            self._received[node] = max(self._received[node], number)
