"""Per-turn batching of internode messages, between ``links.py`` and ``peers.py``.

``Outbox`` coalesces a turn's outgoing messages into one frame per node and lane. ``MessageDelivery``
dispatches a turn's incoming messages together, so that their replies also leave together. A *view* is the
sender's routing state for takeovers, which a PING carries (``link.py``).

This module is compiled (``mailbox.pxd``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

from sadik.comms.compression import SLOW_NS
from sadik.comms.gathering import Gathering
from sadik.comms.link import Link
from sadik.comms.messages import DATA, REPLY, Kind
from sadik.comms.transport import Frame
from sadik.env.clock import Clock, monotonic_ns
from sadik.ids import NodeId
from sadik.kernels import frames
from sadik.kernels.buffers import Buffer

log = logging.getLogger("sadik.comms")

BatchHandler = Callable[[list[tuple[NodeId, Frame]]], None]

_DATA: Final = DATA
_AHEAD_OF: Final = {Kind.READS | reply: Kind.SETS | reply for reply in (0, REPLY)}
_GOSSIP: Final = frozenset((Kind.GOSSIP, Kind.GOSSIP | REPLY))
"""These may overtake a view, because their content could also arrive via a third node."""
_ANSWERED: Final = Kind.SETS, Kind.READS, Kind.FORWARD, Kind.FORWARD_QUORUMS, Kind.NEWS, Kind.CALLS
"""The requests of the data path. A healthy node answers each immediately, so a delay raises suspicion."""
_IS_ANSWERED: Final = tuple([kind in _ANSWERED for kind in range(256)])


class Outbox:
    """Gathers the messages of a turn, and sends one frame to each node and lane.

    Args:
        up: By lane, the links that are up. ``Links`` keeps these tables current.

    Attributes:
        remote: The nodes in other sites. Frames for them are compressed if the link is slow.
        outdated: The links that must carry a view before their next message, each with that view.
        call_soon: Schedules a callback, and never runs it synchronously. It must be set before a link is up.
        inbox: The messages that wait to be dispatched. It must also be set before a link is up.
    """

    def __init__(
        self,
        up: tuple[dict[NodeId, Link], ...],
        payload_bytes_max: int,
        queue_bytes_max: int,
        clock: Clock,
    ) -> None:
        self.remote: frozenset[NodeId] = frozenset()
        self.outdated: dict[Link, bytes] = {}
        self._payload_bytes_max = payload_bytes_max
        self._queue_bytes_max = queue_bytes_max
        self._up = up
        self.clock = clock
        self.call_soon: Callable[[Callable[[], None]], object]
        self.inbox: frames.Inbox
        # Links with messages of this turn, and the number of callers that will flush them.
        self._writing: list[Link] = []
        self._holds = 0
        self._is_postponed = False

    def send(self, node: NodeId, kind: int, request: int, parts: Sequence[Buffer], lane: int = _DATA) -> bool:
        """Queue a message whose payload is all parts in order. They are copied before this returns.

        All messages that a turn of the event loop has for one node and lane leave as one frame, in order.

        Returns:
            False if the link is down or its queue is full; nothing is queued then. A queued message may
            still be lost with the link.
        """
        links = self._up[lane]
        link = links.get(node)
        if link is None:
            return False
        if self.outdated and link in self.outdated and kind not in _GOSSIP:
            link.ping(monotonic_ns(self.clock), self.outdated.pop(link))
        writer = link.writer
        if not writer.held_bytes:
            if not (self._writing or self._holds or self._is_postponed):
                self.call_soon(self.write)
            self._writing.append(link)
        if writer.add(kind, request, parts, link.unchecked_bytes) or writer.add(
            kind, request, parts, self._capacity(link)
        ):
            if _IS_ANSWERED[kind]:
                link.has_request = True
            return True
        link.counters.refused_full += 1
        return False

    def hold(self) -> None:
        """Hold back messages until ``flush``, so that they leave together. The pairs may be nested."""
        self._holds += 1

    def flush(self) -> None:
        """Send the queued messages, unless they are still held or postponed, or input is dispatched next."""
        self._holds -= 1
        if self._writing and not (self._holds or self._is_postponed or self.inbox.awake):
            self.write()

    def postpone(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        """Delay the queued messages until the scheduled callbacks have run, so that all leave together."""
        if not self._is_postponed:
            self._is_postponed = True
            call_soon(self._write_postponed)

    def _write_postponed(self) -> None:
        self._is_postponed = False
        self.write()

    def write(self) -> None:
        """Send the messages that wait, even if they are held."""
        writing, self._writing = self._writing, []
        for link in writing:
            writer = link.writer
            if data := writer.take():
                if (
                    self.remote
                    and link.counters.round_trip_ns > SLOW_NS
                    and link.identity.node in self.remote
                ):
                    data = link.compression.pack(data, self._payload_bytes_max)
                link.write(data)
            if link.has_request:
                link.has_request = False
                link.silence.expect(monotonic_ns(self.clock))

    def flush_view(self) -> None:
        """Send the view on all links that still lack it."""
        outdated, self.outdated = self.outdated, {}
        for link, view in outdated.items():
            if not link.ended:
                link.ping(monotonic_ns(self.clock), view)

    def is_silent(self, node: NodeId) -> bool:
        """Check whether a connected node takes longer than usual to answer."""
        links = self._up[_DATA]
        link = links.get(node)
        return link is not None and link.silence.is_silent(monotonic_ns(self.clock))

    def _capacity(self, link: Link) -> int:
        """Return how many bytes a link's writer may hold, given the length of the link's queue."""
        queued = link.wire.queued_bytes()
        # One message of any length passes an empty queue, however low the limit is set.
        if not queued and not link.writer.held_bytes:
            return self._payload_bytes_max
        return self._queue_bytes_max - queued


class MessageDelivery:
    """Dispatches the messages that the links have received in a turn.

    Messages wait until the event loop has read all links, so that the requests of several nodes form one
    batch. Requests that arrive one at a time are dispatched immediately (``gathering.py``).

    Args:
        call_soon: Runs a callback in the next turn.
        take: Gets each message of a kind without a batch handler, with its node and lane.

    Attributes:
        inbox: The messages that the links have received since the last turn.
        handlers: By kind, the function that gets all messages of that kind in one call.
        before_next: Called once, before the next messages other than gossip are dispatched.
    """

    def __init__(
        self,
        outbox: Outbox,
        call_soon: Callable[[Callable[[], None]], object],
        take: Callable[[NodeId, int, Frame], None],
    ) -> None:
        self.inbox = frames.Inbox(self._on_input)
        self.handlers: dict[int, BatchHandler] = {}
        self.before_next: Callable[[], None] | None = None
        self._outbox = outbox
        self._take = take
        self._call_soon = call_soon
        self._gathering = Gathering()
        # Whether messages are being dispatched immediately, and the callbacks to run after them.
        self._is_prompt = False
        self._steps: list[Callable[[], None]] = []

    def _on_input(self) -> None:
        if not self._gathering.is_skipped(monotonic_ns(self._outbox.clock)):
            self._call_soon(self._deliver_gathered)
            return
        self._is_prompt = True
        self._outbox.hold()
        try:
            self.deliver()
        except Exception:
            # If the error propagated, the event loop would close the link that delivered the input.
            log.exception("an internal error interrupted the handling of peer messages")
        finally:
            if self._steps:
                self._run_steps()
            self._is_prompt = False
            self._outbox.flush()

    def _run_steps(self) -> None:
        for step in self._steps:
            try:
                step()
            except Exception:
                log.exception("an internal error interrupted the handling of peer messages")
        self._steps = []

    def _deliver_gathered(self) -> None:
        self._gathering.note(self.inbox.request_reads)
        self.deliver()

    def after_messages(self, step: Callable[[], None]) -> None:
        """Run a callback after the current messages. Its own messages leave together with their replies."""
        if self._is_prompt:
            self._steps.append(step)
        else:
            self._call_soon(step)
            self._outbox.postpone(self._call_soon)

    def deliver(self) -> None:
        """Dispatch the messages in ascending order of their kinds. The replies leave together.

        The exception is that READS come before SETS, because a read must not see the later writes of its
        batch. Their replies keep that order.
        """
        batches, others = self.inbox.take()
        if self.before_next is not None and (batches or {delivery[2].kind for delivery in others} - _GOSSIP):
            before, self.before_next = self.before_next, None
            before()
        for at in range(1, len(batches)):
            if _AHEAD_OF.get(batches[at][0]) == batches[at - 1][0]:
                batches[at - 1], batches[at] = batches[at], batches[at - 1]
        self._outbox.hold()
        try:
            for kind, batch in batches:
                try:
                    self.handlers[kind](batch)
                except Exception as error:
                    # The other kinds must still be served. The senders of these messages have deadlines.
                    log.error("the handler of messages of kind %d failed", kind, exc_info=error)
            for peer, lane, message in others:
                self._take(peer, lane, message)
        finally:
            self._outbox.flush()
