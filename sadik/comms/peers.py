"""The node's messaging interface: requests, replies and link events, on top of ``links.py``.

On the data path, one invocation of a handler gets all messages of one kind that arrived in a turn of the
event loop (``on_batch``). Any other request is a *call* (RPC), which has its own timeout and reply. Calls are
made and served either with callbacks (``ask``, ``serve_later``) or as coroutines (``call``, ``serve``). A
slow link adds its round trips to the timeout (``time_limits.py``).

Nothing is retried. A call ends with the peer's reply, with the peer's error, or with ``Unavailable``, which
says whether the request may have been carried out.

This module is compiled (``peers.pxd``).
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, cast

from sadik.comms.failure import decode_failure, encode_failure
from sadik.comms.links import Links
from sadik.comms.mailbox import BatchHandler, MessageDelivery
from sadik.comms.messages import BULK, DATA, REPLY, Kind
from sadik.comms.transport import Frame, Identity
from sadik.env.awaiting import settle
from sadik.errors import InternalError, InvalidRequest, Overloaded, SadikError, Unavailable
from sadik.ids import NodeId
from sadik.kernels.buffers import Buffer

log = logging.getLogger("sadik.comms")

Answer = Callable[[bytes | Exception], None]
"""A callback that gets the payload of a call's reply, or its error."""
CallHandler = Callable[[NodeId, bytes], bytes | Awaitable[bytes]]
LaterHandler = Callable[[NodeId, bytes, Answer], None]

CALLS_MAX: Final = 1024
"""The most incoming calls in progress, and the most outgoing ones. Control requests are short."""

_FIRST_REQUEST_MAX: Final = 2**63
"""The bound of a run's first request id. It leaves half of the uint64 numbers for later ids."""
_COPYING: Final = frozenset((Kind.REPAIRS, Kind.EXCHANGE, Kind.COPY))
"""The calls that copy stored records between nodes."""
_REPLY: Final = REPLY
_BUG: Final = "the node failed to answer; its log says why"


@dataclass(frozen=True, slots=True)
class PeersStatistics:
    """Call counters since the start of the process.

    Attributes:
        calls: The calls that this node has made.
        failed: Those that ended with an error.
        waiting: Those that are still in flight.
        served: The calls received from other nodes.
        serving: Those that are being answered.
        overloaded: Those that were rejected because too many were in progress, or the node was stopping.
        unasked: Replies that came too late for their call, and messages of kinds that have no handler.
    """

    calls: int
    failed: int
    waiting: int
    served: int
    serving: int
    overloaded: int
    unasked: int


class _PendingCall:
    """A call that waits for its reply. ``due_s`` is its deadline, by the event loop's clock."""

    def __init__(
        self, node: NodeId, lane: int, kind: int, timeout_ms: int, due_s: float, done: Answer
    ) -> None:
        self.node, self.lane, self.kind = node, lane, kind
        self.timeout_ms, self.due_s = timeout_ms, due_s
        self.done = done


class Peers:
    """Sends messages and calls to other nodes, and dispatches theirs. It runs on the event loop only.

    Args:
        links: The links to use. This object becomes their receiver.
        calls_max: The most incoming calls in progress, and the most outgoing ones.
    Attributes:
        admission: Returns the reason to reject a node's handshake, or ``""``.
        is_checked: Returns whether records may be copied to or from a connected node. That requires a gossip
            exchange, which shows that neither node runs on an old copy of its disk.
        node: This node.
        limits: Computes the time that slow links add to timeouts.
        inbox: The messages that the links have received since the last turn.
        deliver: Dispatches those messages immediately.
        after_messages: ``MessageDelivery.after_messages``.
    """

    def __init__(self, links: Links, *, calls_max: int = CALLS_MAX) -> None:
        self.admission: Callable[[Identity], str] = _admit_all
        self.is_checked: Callable[[NodeId], bool] = lambda node: True
        # Keep the loop, because each ``get_running_loop`` costs a system call.
        self._loop = asyncio.get_running_loop()
        self._delivery = MessageDelivery(links.outbox, self._loop.call_soon, self._take)
        self.inbox, self.deliver = self._delivery.inbox, self._delivery.deliver
        self.keep_alive, self.pause = links.keep_alive, links.pause
        self._outbox = links.outbox
        self.after_messages = self._delivery.after_messages
        self.node, self.limits = links.identity.node, links.limits
        self._links = links
        self._calls_max = calls_max
        # Replies to an earlier run of this node must not pass for replies to this one.
        self._last_request = links.identity.actor % _FIRST_REQUEST_MAX
        self._served_kinds: dict[int, LaterHandler] = {}
        self._watchers: list[tuple[Callable[[Identity], None], Callable[[NodeId, str], None]]] = []
        self._waiting: dict[int, _PendingCall] = {}
        # One timer serves all calls, because most of them end long before their deadline.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf
        # The unanswered incoming calls by their numbers, and the tasks of those with coroutine handlers.
        self._serving: dict[int, tuple[NodeId, int, int, int]] = {}
        self._tasks: set[asyncio.Future[bytes]] = set()
        self._stopped = False
        self._calls = 0
        self._failed = 0
        self._served = 0
        self._overloaded = 0
        self._unasked = 0
        links.set_receiver(self)

    async def stop(self) -> None:
        """Stop serving calls. Incoming calls in progress are cancelled, and outgoing ones fail."""
        self._stopped = True
        self._set_timer(math.inf)
        for request in list(self._waiting):
            self._end(request, Unavailable("this node is stopping", maybe_applied=True))
        # Remote callers get no reply: they learn of the shutdown when their links close.
        self._serving.clear()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    # Messages.

    def next_request(self) -> int:
        """An id that no other request of this run has: a positive uint64."""
        self._last_request += 1
        return self._last_request

    def send(self, node: NodeId, kind: int, request: int, parts: Sequence[Buffer], lane: int = DATA) -> bool:
        """Queue a message (``Outbox.send``)."""
        return self._outbox.send(node, kind, request, parts, lane)

    def hold(self) -> None:
        """Hold back messages until ``flush``, so that they leave together."""
        self._outbox.hold()

    def flush(self) -> None:
        self._outbox.flush()

    def before_next_messages(self, step: Callable[[], None] | None) -> None:
        """Set ``MessageDelivery.before_next``."""
        self._delivery.before_next = step

    def is_silent(self, node: NodeId) -> bool:
        """Check whether a connected node takes longer than usual to answer."""
        return self._outbox.is_silent(node)

    def compress_for(self, nodes: Collection[NodeId]) -> None:
        """Compress the frames for these nodes from now on, if that makes them smaller."""
        self._outbox.remote = frozenset(nodes)

    def on_batch(self, kind: int, handler: BatchHandler) -> None:
        """Hand ``handler`` all messages of a kind that a turn has brought. Replies have ``kind | REPLY``.

        The handler gets one call, with the messages in their order. Kinds come in the order of
        ``MessageDelivery.deliver``, so requests come before replies.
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
        self.serve_later(kind, partial(self._run_handler, handler))

    def serve_later(self, kind: int, handler: LaterHandler) -> None:
        """Hand requests of a kind to ``handler``, which answers each by a callback, or raises its error."""
        self._check_free(kind)
        self._served_kinds[kind] = handler

    def serves(self, kind: int) -> bool:
        return kind in self._delivery.handlers or kind in self._served_kinds

    def _check_free(self, kind: int) -> None:
        if self.serves(kind):
            raise ValueError(f"message kind {kind} already has a handler")

    async def call(
        self,
        node: NodeId,
        kind: int,
        payload: bytes,
        *,
        timeout_ms: int,
        lane: int = DATA,
        round_trips: int = 1,
    ) -> bytes:
        """Ask a node; returns the payload of its reply.

        Args:
            timeout_ms: The timeout on fast links.
            round_trips: The round trips that the reply needs, including any that the other node makes for it.
                With 0 the timeout is not extended, which is right for the remainder of a deadline.
        Raises:
            Overloaded, Unavailable: Nothing was sent (``maybe_applied`` is False), or the link broke or the
                call timed out after sending (True).
            SadikError: The other node's error, with the class that it had there.
        """
        ended: asyncio.Future[bytes] = self._loop.create_future()
        request = self.ask(node, kind, payload, timeout_ms, partial(settle, ended), lane, round_trips)
        try:
            return await ended
        finally:
            self._waiting.pop(request, None)
            # A failed future would form a cycle with its error's traceback, which holds the payload.
            del ended

    def ask(
        self,
        node: NodeId,
        kind: int,
        payload: bytes,
        timeout_ms: int,
        done: Answer,
        lane: int = DATA,
        round_trips: int = 1,
    ) -> int:
        """Begin a call, and return its request id. ``done`` gets the result, never before this returns.

        Raises:
            Overloaded, Unavailable: Nothing was sent, and ``done`` is not called.
        """
        self._calls += 1
        try:
            request = self._send_request(node, kind, payload, lane)
        except SadikError:
            self._failed += 1
            raise
        if round_trips:
            timeout_ms += self.limits.extra_ms_to(node, round_trips)
        due_s = self._loop.time() + timeout_ms / 1000
        self._waiting[request] = _PendingCall(node, lane, kind, timeout_ms, due_s, done)
        if due_s < self._timer_s:
            self._set_timer(due_s)
        return request

    def calls_to(self, node: NodeId) -> dict[int, int]:
        """The kinds of the calls that wait for a node's reply in the data lane, by their request ids."""
        calls = self._waiting.items()
        return {request: call.kind for request, call in calls if call.node == node and call.lane == DATA}

    def _send_request(self, node: NodeId, kind: int, payload: bytes, lane: int) -> int:
        if len(self._waiting) >= self._calls_max:
            raise Overloaded(f"too many calls to other nodes are in flight: the limit is {self._calls_max}")
        if self._stopped:
            raise Unavailable("this node is stopping")
        if kind in _COPYING and not self.is_checked(node):
            raise Unavailable(f"node {node} cannot be reached")
        request = self.next_request()
        if self.send(node, kind, request, (payload,), lane):
            return request
        if self._links.is_up(node, lane):
            raise Overloaded(f"the queue to node {node} is full")
        raise Unavailable(f"node {node} cannot be reached")

    def _end(self, request: int, outcome: bytes | SadikError) -> None:
        if (call := self._waiting.pop(request, None)) is None:
            return
        self._failed += isinstance(outcome, SadikError)
        try:
            call.done(outcome)
        except Exception:
            # Other calls end in the same turn, and must not be lost.
            log.exception("the completion callback of a call of kind %d failed", call.kind)

    def _set_timer(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = due_s
        self._timer = None if due_s == math.inf else self._loop.call_at(due_s, self._end_overdue)

    def _end_overdue(self) -> None:
        # The event loop rounds its timers, so its clock may read a little less than the timer's time.
        now_s = max(self._timer_s, self._loop.time())
        calls = list(self._waiting.items())
        self._set_timer(min((call.due_s for _, call in calls if call.due_s > now_s), default=math.inf))
        for request, call in calls:
            if call.due_s <= now_s:
                late = f"node {call.node} did not answer within {call.timeout_ms} ms"
                self._end(request, Unavailable(late, maybe_applied=True))

    # Links.

    def is_up(self, node: NodeId) -> bool:
        return self._links.is_up(node)

    def watch(self, on_up: Callable[[Identity], None], on_down: Callable[[NodeId, str], None]) -> None:
        """Report each link that comes up or goes down from now on.

        Messages that came before a link went down are delivered first.
        """
        self._watchers.append((on_up, on_down))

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
        """Notify the watchers that the data lane to a node is up."""
        self.limits.refresh()
        for on_up, _ in self._watchers:
            on_up(peer)

    def on_link_down(self, peer: NodeId, reason: str) -> None:
        """Fail the calls on a broken data lane. Earlier messages may or may not have arrived."""
        self._delivery.deliver()
        self._fail_calls(peer, DATA, reason)
        for _, on_down in self._watchers:
            on_down(peer, reason)

    def on_bulk_down(self, peer: NodeId, reason: str) -> None:
        """Fail the calls on a broken bulk lane. The data lane may still be up."""
        self._delivery.deliver()
        self._fail_calls(peer, BULK, reason)

    def admit(self, peer: Identity) -> str:
        """Return the reason to reject a node of this cluster, or ``""``."""
        return self.admission(peer)

    # Delivery.

    def _take(self, peer: NodeId, lane: int, frame: Frame) -> None:
        """Serve a request, or end the call that a reply belongs to."""
        kind, request, payload = frame.kind, frame.request, frame.payload
        handler = self._served_kinds.get(kind)
        if handler is not None:
            self._serve(handler, peer, lane, kind, request, payload)
            return
        call = self._waiting.get(request)
        if call is not None and call.node == peer:
            if kind == call.kind | _REPLY:
                self._end(request, payload)
                return
            if kind == Kind.ERROR:
                self._end(request, decode_failure(payload, peer))
                return
        self._unasked += 1
        if call is None and kind < REPLY and kind != Kind.ERROR:
            self._answer_error(
                peer, lane, request, InvalidRequest(f"this node serves no request of kind {kind}")
            )

    def _serve(
        self, handler: LaterHandler, peer: NodeId, lane: int, kind: int, request: int, payload: bytes
    ) -> None:
        self._served += 1
        if len(self._serving) >= self._calls_max or self._stopped:
            self._overloaded += 1
            error = Overloaded(f"node {self._links.identity.node} has reached its limit of concurrent calls")
            self._answer_error(peer, lane, request, error)
            return
        self._serving[self._served] = peer, lane, kind, request
        answer = partial(self._answer, self._served)
        try:
            handler(peer, payload, answer)
        except Exception as error:  # noqa: BLE001  The caller gets the error, and a bug is logged.
            answer(error)

    def _run_handler(self, handler: CallHandler, peer: NodeId, payload: bytes, answer: Answer) -> None:
        result = handler(peer, payload)
        if isinstance(result, bytes):
            answer(result)
            return
        task = asyncio.ensure_future(result)
        self._tasks.add(task)
        task.add_done_callback(partial(self._on_task_done, self._served, answer))

    def _on_task_done(self, number: int, answer: Answer, task: asyncio.Future[bytes]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            self._serving.pop(number, None)
        else:
            answer(cast("Exception | None", task.exception()) or task.result())

    def _answer(self, number: int, outcome: bytes | Exception) -> None:
        """Answer a call once. A reply may be lost with its link, so the caller has a deadline."""
        if number not in self._serving:
            return
        peer, lane, kind, request = self._serving.pop(number)
        if isinstance(outcome, bytes):
            self.send(peer, kind | _REPLY, request, (outcome,), lane)
        elif isinstance(outcome, SadikError):
            self._answer_error(peer, lane, request, outcome)
        else:
            log.error("the handler of requests of kind %d failed", kind, exc_info=outcome)
            self._answer_error(peer, lane, request, InternalError(_BUG))

    def _answer_error(self, peer: NodeId, lane: int, request: int, error: SadikError) -> None:
        self.send(peer, Kind.ERROR, request, (encode_failure(error),), lane)

    def _fail_calls(self, peer: NodeId, lane: int, reason: str) -> None:
        error = f"the link to node {peer} broke: {reason}"
        for request, call in list(self._waiting.items()):
            if call.node == peer and call.lane == lane:
                self._end(request, Unavailable(error, maybe_applied=True))


def _admit_all(identity: Identity) -> str:
    """Admit every node. This is the default until the membership sets ``admission``."""
    return ""
