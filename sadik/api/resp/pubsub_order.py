"""Delivers no message before one that its node had known of.

The messages of a connection may leave from several nodes, because a script publishes at its key's
coordinator. So do those of a key whose coordinator changes. Each link keeps its order, but two links do not.

So each node numbers its messages, and knows the latest number of each other node. A message names the numbers
that its node has learned since the message before. The receiver holds it back until it has delivered these.

A node learns numbers from the messages that it gets, and from NUMBERS. That message goes ahead of forwarded
commands and of their replies.

A message that is missing may never come, for example if it was sent before the subscription. So the receiver
calls its node. The reply comes behind all earlier messages of the link. Nothing waits for a node that is
passed over, or that has no link.

This module is compiled (``pubsub_order.pxd``).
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

_LOOK_S: Final = 0.025
"""While messages are held back, the node looks this often for nodes that are passed over."""


class MessageNumbers(Packed, frozen=True):
    """NUMBERS: by node, the number of the latest message that the sender knows of."""

    latest: dict[Name, Unsigned]


class _HeldMessage(NamedTuple):
    number: int
    after: Mapping[str, int]
    deliver: Callable[[], object]


class MessageOrder:
    """The numbers of messages, and the messages that wait for earlier ones.

    Args:
        first_number: It is above the numbers of the node's earlier runs.
        timeout_ms: The longest wait for a node whose message is missing.
        passed_over: Gives the nodes that no message waits for.
    """

    def __init__(
        self,
        node: str,
        first_number: int = 0,
        timeout_ms: int = 5000,
        passed_over: Callable[[], Collection[str]] = frozenset,
    ) -> None:
        self._node, self._number, self._timeout_ms = node, first_number, timeout_ms
        self._passed_over = passed_over
        self._peers: Peers | None = None
        # By linked node, the number up to which its messages have come or are given up.
        self._received: dict[str, int] = {}
        self._latest: dict[str, int] = {}
        self._learned: dict[str, int] = {}
        # The linked nodes that know this node's own number, and those that know all of ``_latest``.
        self._told_own: set[str] = set()
        self._told_all: set[str] = set()
        self._held: dict[str, deque[_HeldMessage]] = {}
        self._called: set[str] = set()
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
        """The number of a new message of this node, and the numbers that it must not overtake."""
        self._number = self._latest[self._node] = self._number + 1
        after, self._learned = self._learned, {}
        self._told_own = set(receivers)
        self._told_all = set(self._told_own)
        return self._number, after

    def tell(self, node: NodeId) -> None:
        """Call this before commands leave for a node. Their messages then follow all that this node knows."""
        if self._latest and node not in self._told_all and self._peers is not None:
            self._told_own.add(node)
            self._told_all.add(node)
            self._peers.send(node, Kind.NUMBERS, 0, (encode(MessageNumbers(self._latest)),))

    def tell_all(self) -> None:
        """Tell the nodes that have not got this node's latest message of its number."""
        for node in sorted(self._received.keys() - self._told_own):
            self.tell(NodeId(node))

    # The receiver.

    def _on_numbers(self, batch: list[tuple[NodeId, Frame]]) -> None:
        for node, frame in batch:
            try:
                self._learn(decoded(frame.payload, MessageNumbers).latest)
            except ProtocolError as error:
                log.warning("node %s sent malformed numbers of messages: %s", node, error)

    def _learn(self, numbers: Mapping[str, int]) -> None:
        for node, number in numbers.items():
            if node in self._received and number > self._latest.get(node, 0):
                self._latest[node] = self._learned[node] = number
                self._told_all.clear()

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
            if self._called.intersection(self._received):
                break
            # No call is under way, so the numbers are wrong, or their nodes cannot be asked.
            self._deliver_first(next(iter(self._held)))
        if self._held and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_LOOK_S, self._on_timer)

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
            if self._received.get(node, number) < number and node not in self._called:
                assert self._peers is not None
                done = partial(self._on_reply, node, max(number, self._latest.get(node, 0)))
                try:
                    # Each version answers LISTEN, and a further one changes nothing.
                    self._peers.ask(NodeId(node), Kind.LISTEN, b"", self._timeout_ms, done)
                except SadikError:
                    continue
                self._called.add(node)

    def _on_reply(self, node: str, number: int, outcome: bytes | Exception) -> None:
        self._called.discard(node)
        self._give_up(node, number)
        self.release()

    def _on_timer(self) -> None:
        self._timer = None
        for node in self._passed_over():
            self._give_up(node, self._latest.get(node, 0))
        self.release()

    def _give_up(self, node: str, number: int) -> None:
        if node in self._received:
            self._received[node] = max(self._received[node], number)
