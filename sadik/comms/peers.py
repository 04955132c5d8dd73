"""Requests, replies and events between nodes, on top of their links.

On the data path one call of a handler gets all messages of one kind that a turn of the event loop has brought
(``on_batch``). On the control path each request has a coroutine or a call of its own (``call`` and
``serve``).

Nothing is retried. A call ends with the peer's reply, with the peer's error, or with ``Unavailable``, which
says whether the request may have been carried out.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final

from sadik.comms.failure import decode_failure, encode_failure
from sadik.comms.links import Links
from sadik.comms.messages import BULK, DATA, REPLY, Kind
from sadik.comms.post import BatchHandler, Delivery
from sadik.comms.transport import Frame, Identity
from sadik.errors import InternalError, InvalidRequest, Overloaded, SadikError, Unavailable
from sadik.ids import NodeId

log = logging.getLogger("sadik.comms")

CallHandler = Callable[[NodeId, bytes], bytes | Awaitable[bytes]]

CALLS_MAX: Final = 1024
"""The most calls that are answered at once, and the most that are waited for. Control requests are short."""

_FIRST_REQUEST_MAX: Final = 2**63
"""Half of the uint64 numbers are left for those that follow."""
_BUG: Final = "the node failed to answer; its log says why"


@dataclass(frozen=True, slots=True)
class PeersStatistics:
    """Calls since the start of the process.

    Attributes:
        calls: Made here. failed: Those that ended with an error. waiting: Those without an end yet.
        served: Calls of other nodes. serving: Those being answered. overloaded: Those refused for their
            number.
        unasked: Replies that came too late for their call, and messages of kinds that have no handler.
    """

    calls: int
    failed: int
    waiting: int
    served: int
    serving: int
    overloaded: int
    unasked: int


class _Call:
    """A call that waits for its reply."""

    __slots__ = ("future", "kind", "lane", "node")

    def __init__(self, node: NodeId, lane: int, kind: int, future: asyncio.Future[bytes]) -> None:
        self.node = node
        self.lane = lane
        self.kind = kind
        self.future = future


class Peers:
    """The other nodes. Everything here is called on the event loop.

    Args:
        links: Get this object as their receiver.
        calls_max: Calls served at once; as many may be waited for.
    Attributes:
        admission: Gives the reason why a node that shakes hands is not let in, or ``""``.
        inbox: Messages that links have brought since the last turn.
        next_request: Gives an id that no other request of this run has: a positive uint64.
        send, hold, flush, postpone: Of ``Outbox``. They queue messages, and let them leave together.
    """

    def __init__(self, links: Links, *, calls_max: int = CALLS_MAX) -> None:
        self.admission: Callable[[Identity], str] = _admit_all
        # The method is looked up once, because each request for the running loop costs a system call.
        self._delivery = Delivery(links.outbox, asyncio.get_running_loop().call_soon, self._take)
        self.inbox = self._delivery.inbox
        # The bound methods save a call for each message.
        self.keep_alive, self.pause = links.keep_alive, links.pause
        self.send = links.outbox.send
        self.hold = links.outbox.hold
        self.flush = links.outbox.flush
        self.postpone = partial(links.outbox.postpone, asyncio.get_running_loop().call_soon)
        self._links = links
        self._calls_max = calls_max
        # Replies to an earlier run of this node must not pass for replies to this one.
        self.next_request = count(links.identity.actor % _FIRST_REQUEST_MAX + 1).__next__
        self._served_kinds: dict[int, CallHandler] = {}
        self._watchers: list[tuple[Callable[[Identity], None], Callable[[NodeId, str], None]]] = []
        self._bulk_watchers: list[Callable[[NodeId, str], None]] = []
        self._waiting: dict[int, _Call] = {}
        self._serving: set[asyncio.Future[bytes]] = set()
        self._stopped = False
        self._calls = 0
        self._failed = 0
        self._served = 0
        self._overloaded = 0
        self._unasked = 0
        links.set_receiver(self)

    async def stop(self) -> None:
        """Stop answering calls. Answers under way are cancelled, and own calls under way fail."""
        self._stopped = True
        for call in list(self._waiting.values()):
            _fail(call, Unavailable("this node stops", maybe_applied=True))
        tasks = list(self._serving)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    # Messages.

    def compress_for(self, nodes: Collection[NodeId]) -> None:
        """Compress the frames for these nodes from now on, if that makes them smaller."""
        self._links.outbox.far = nodes

    def on_batch(self, kind: int, handler: BatchHandler) -> None:
        """Hand ``handler`` all messages of a kind that a turn has brought. Replies have ``kind | REPLY``.

        The handler gets one call, with the messages in their order. Kinds come in the order of
        ``Delivery.deliver``, so requests come before replies.
        """
        self._check_free(kind)
        self.inbox.gather(kind)
        self._delivery.handlers[kind] = handler

    # Calls.

    def serve(self, kind: int, handler: CallHandler) -> None:
        """Answer requests of a kind with the result of ``handler``, or with the error that it raises.

        Args:
            handler: Takes the sender and the payload; returns the reply's payload, or an awaitable of it.
        """
        self._check_free(kind)
        self._served_kinds[kind] = handler

    def _check_free(self, kind: int) -> None:
        if kind in self._delivery.handlers or kind in self._served_kinds:
            raise ValueError(f"kind {kind} has a handler already")

    async def call(
        self, node: NodeId, kind: int, payload: bytes, *, timeout_ms: int, lane: int = DATA
    ) -> bytes:
        """Ask a node; returns the payload of its reply.

        Raises:
            Overloaded, Unavailable: Nothing was sent (``maybe_applied`` False), or the link was lost or the
                time was up after sending (True).
            SadikError: The node's answer instead of a reply, as the class it had there.
        """
        self._calls += 1
        try:
            return await self._call(node, kind, payload, timeout_ms, lane)
        except SadikError:
            self._failed += 1
            raise

    async def _call(self, node: NodeId, kind: int, payload: bytes, timeout_ms: int, lane: int) -> bytes:
        if len(self._waiting) >= self._calls_max:
            raise Overloaded(f"{self._calls_max} calls to other nodes wait for their replies")
        if self._stopped:
            raise Unavailable("this node stops")
        request = self.next_request()
        if not self.send(node, kind, request, (payload,), lane):
            if self._links.is_up(node, lane):
                raise Overloaded(f"the queue to node {node} is full")
            raise Unavailable(f"node {node} cannot be reached")
        loop = asyncio.get_running_loop()
        call = _Call(node, lane, kind, loop.create_future())
        self._waiting[request] = call
        timer = loop.call_later(timeout_ms / 1000, _fail_late, call, timeout_ms)
        try:
            return await call.future
        finally:
            timer.cancel()
            del self._waiting[request]

    # Links.

    def is_up(self, node: NodeId) -> bool:
        return self._links.is_up(node)

    def watch(self, on_up: Callable[[Identity], None], on_down: Callable[[NodeId, str], None]) -> None:
        """Report each link that comes up or goes down from now on.

        Messages that came before a link went down are delivered first.
        """
        self._watchers.append((on_up, on_down))

    def watch_bulk(self, on_down: Callable[[NodeId, str], None]) -> None:
        """Report every bulk link that goes down, with or without the data link."""
        self._bulk_watchers.append(on_down)

    def statistics(self) -> PeersStatistics:
        return PeersStatistics(
            calls=self._calls,
            failed=self._failed,
            waiting=len(self._waiting),
            served=self._served,
            serving=len(self._serving),
            overloaded=self._overloaded,
            unasked=self._unasked,
        )

    # Events of links.

    def on_link_up(self, peer: Identity) -> None:
        """The data lane to a node can be used."""
        for on_up, _ in self._watchers:
            on_up(peer)

    def on_link_down(self, peer: NodeId, reason: str) -> None:
        """The data lane to a node is gone; messages sent before may or may not have arrived."""
        self._delivery.deliver()
        self._fail_calls(peer, DATA, reason)
        for _, on_down in self._watchers:
            on_down(peer, reason)

    def on_bulk_down(self, peer: NodeId, reason: str) -> None:
        """The bulk lane to a node is gone; the data lane may be up."""
        self._delivery.deliver()
        self._fail_calls(peer, BULK, reason)
        for on_down in self._bulk_watchers:
            on_down(peer, reason)

    def admit(self, peer: Identity) -> str:
        """Return why a node of this cluster is not let in, or ``""``."""
        return self.admission(peer)

    # Delivery.

    def _take(self, peer: NodeId, lane: int, frame: Frame) -> None:
        """Serve a request, or end the call that a reply belongs to."""
        handler = self._served_kinds.get(frame.kind)
        if handler is not None:
            self._serve(handler, peer, lane, frame)
            return
        call = self._waiting.get(frame.request)
        if call is not None and call.node == peer and not call.future.done():
            if frame.kind == call.kind | REPLY:
                call.future.set_result(frame.payload)
                return
            if frame.kind == Kind.ERROR:
                call.future.set_exception(decode_failure(frame.payload, peer))
                return
        self._unasked += 1
        if call is None and frame.kind < REPLY and frame.kind != Kind.ERROR:
            error = InvalidRequest(f"there is no request of kind {frame.kind} here")
            self._answer_error(peer, lane, frame.request, error)

    def _serve(self, handler: CallHandler, peer: NodeId, lane: int, frame: Frame) -> None:
        self._served += 1
        if len(self._serving) >= self._calls_max or self._stopped:
            self._overloaded += 1
            error = Overloaded(f"node {self._links.identity.node} answers as many calls as it may")
            self._answer_error(peer, lane, frame.request, error)
            return
        try:
            answer = handler(peer, frame.payload)
        except SadikError as error:
            self._answer_error(peer, lane, frame.request, error)
            return
        except Exception as error:  # noqa: BLE001 - it is logged
            self._answer_bug(peer, lane, frame, error)
            return
        if isinstance(answer, bytes):
            self._answer(peer, lane, frame, answer)
            return
        task = asyncio.ensure_future(answer)
        self._serving.add(task)
        task.add_done_callback(partial(self._served_one, peer, lane, frame))

    def _served_one(self, peer: NodeId, lane: int, frame: Frame, task: asyncio.Future[bytes]) -> None:
        self._serving.discard(task)
        if task.cancelled():
            # This node stops. The caller learns that from the end of the link.
            return
        error = task.exception()
        if error is None:
            self._answer(peer, lane, frame, task.result())
        elif isinstance(error, SadikError):
            self._answer_error(peer, lane, frame.request, error)
        else:
            self._answer_bug(peer, lane, frame, error)

    def _answer(self, peer: NodeId, lane: int, frame: Frame, payload: bytes) -> None:
        # A reply may be lost with its link. The caller has a deadline.
        self.send(peer, frame.kind | REPLY, frame.request, (payload,), lane)

    def _answer_bug(self, peer: NodeId, lane: int, frame: Frame, error: BaseException) -> None:
        log.error("the handler of requests of kind %d failed", frame.kind, exc_info=error)
        self._answer_error(peer, lane, frame.request, InternalError(_BUG))

    def _answer_error(self, peer: NodeId, lane: int, request: int, error: SadikError) -> None:
        self.send(peer, Kind.ERROR, request, (encode_failure(error),), lane)

    def _fail_calls(self, peer: NodeId, lane: int, reason: str) -> None:
        error = f"the link to node {peer} broke: {reason}"
        for call in list(self._waiting.values()):
            if call.node == peer and call.lane == lane:
                _fail(call, Unavailable(error, maybe_applied=True))


def _fail(call: _Call, error: SadikError) -> None:
    if not call.future.done():
        call.future.set_exception(error)


def _fail_late(call: _Call, timeout_ms: int) -> None:
    error = f"node {call.node} did not answer within {timeout_ms} ms"
    _fail(call, Unavailable(error, maybe_applied=True))


def _admit_all(identity: Identity) -> str:
    """Let every node in, until membership decides."""
    return ""
