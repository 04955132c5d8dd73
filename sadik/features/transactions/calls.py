"""Command forwarding: the CALLS messages that take commands to the coordinator of their keys.

``commands/execution/forwarding.py`` sends them through ``CommandForwarder``, and ``CallService`` receives
them. Commands do not share the FORWARD messages of fast-path operations, because a message is answered as a
whole, and a slow script would delay the reads in the same message.

This module is compiled (``calls.pxd``).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Annotated, Final, TypeAlias

import msgspec

from sadik.comms.messages import DATA, Kind, Packed, decoded, encode
from sadik.comms.peers import Answer, Peers
from sadik.env.clock import monotonic_ns
from sadik.errors import Misrouted
from sadik.features.collections.remote_copies import KeyFingerprint, SentFingerprints
from sadik.features.transactions.conditions import Condition
from sadik.ids import NodeId
from sadik.node.coordinator.batches import TICK_MS, TIMEOUT_MS_MAX, BatchCoordinator
from sadik.node.coordinator.embedded.older_nodes import Write, Written
from sadik.node.coordinator.resume_guard import ResumeGuard
from sadik.node.data.items import BucketName
from sadik.node.quorums.options import RequestOptions

RETURNS_MAX: Final = 2
"""How often a coordinator may return commands to their sender without running them.

It returns commands that may have waited through a pause. Commands may cause that delay themselves, so without
a limit they could go back and forth forever.
"""
_CALLS_MAX: Final = 512
"""The most CALLS messages in flight. Further ones wait, because calls to other nodes are limited.

The queue needs no bound of its own, because a pipeline sends no more commands until it has their replies. A
message's timeout starts when it leaves the queue. That can delay an error, but causes no late write, because
the client is not answered while its message waits.
"""


class CallOrigin(Packed, array_like=True, frozen=True):
    """The origin of forwarded commands, for invalidations and keyspace events.

    Attributes:
        client: The id of a connection that wants no invalidations for its own writes, or 0.
        event: Either None or empty. It is empty for internal commands, and for subcommands whose parent
            reports for them. They then emit no keyspace events, and count as neither hits nor misses.
    """

    client: Annotated[int, msgspec.Meta(ge=0)] = 0
    event: str | None = None


class CallsOfClient(Packed, array_like=True, frozen=True, gc=False):
    """Commands of one connection in their order, with the connection's options.

    Attributes:
        is_part: The commands are subcommands of other commands.
        is_monitored: The replies should include the calls that scripts made.
        returns: How often a coordinator has returned these commands without running them.
        left_ms: The time until their deadline; 0 if they have none, or if an older node has sent them. It is
            not reduced for a retry, so the commands may still run after the sender has reported an unknown
            outcome.
    """

    bucket: BucketName
    protocol: Annotated[int, msgspec.Meta(ge=2, le=3)]
    commands: list[list[bytes]]
    options: RequestOptions | None = None
    is_part: bool = False
    origin: CallOrigin | None = None
    is_monitored: bool = False
    returns: Annotated[int, msgspec.Meta(ge=0, le=RETURNS_MAX)] = 0
    left_ms: Annotated[int, msgspec.Meta(ge=0, le=TIMEOUT_MS_MAX)] = 0


class CallsRequest(Packed, array_like=True, frozen=True):
    """Commands for the node that coordinates their keys in ``layout``. The reply has their results.

    Attributes:
        unused: Always false. It keeps the positions of the later fields.
        fingerprints: The fingerprints of the sender's copies of the keys, if it is their replica.
        tag: ``Routes.tag`` of the view in which the sender read its copies.
    """

    clients: list[CallsOfClient]
    layout: int
    unused: bool
    fingerprints: tuple[KeyFingerprint, ...] = ()
    tag: int = 0


class WriteRequest(Write, frozen=True):
    """A forwarded write from HTTP, which may have a condition. It is not sent in a CALLS message."""

    condition: Condition | None = None


class WriteReply(Written, frozen=True):
    """The result of a write, with a ``version`` in a strongly consistent bucket (``version_of``)."""

    version: bytes = b""


RunCalls: TypeAlias = Callable[[list[CallsOfClient], SentFingerprints | None, Answer], None]
"""Takes the commands of several clients, the sender's fingerprints, and a callback for the replies."""


class _CallsMessage:
    """A CALLS message to send. ``payload`` encodes it for a given ``Layout.mark``."""

    def __init__(
        self, node: NodeId, payload: Callable[[int], bytes], timeout_ms: int, done: Answer, number: int
    ) -> None:
        self.node, self.payload = node, payload
        self.timeout_ms, self.done, self.number = min(timeout_ms, TIMEOUT_MS_MAX), done, number


class CommandForwarder:
    """Forwards commands to other nodes.

    Attributes:
        in_flight: The numbers of the unanswered messages, both in flight and waiting to be sent.
    """

    def __init__(self, batches: BatchCoordinator, peers: Peers) -> None:
        self._batches, self._clock = batches, batches.health.clock
        self._peers = peers
        self.in_flight: set[int] = set()
        self._number = count().__next__
        self._waiting: deque[_CallsMessage] = deque()

    def forward_calls(
        self,
        node: NodeId,
        clients: list[CallsOfClient],
        timeout_ms: int,
        fingerprints: Sequence[KeyFingerprint],
        done: Answer,
    ) -> None:
        """Have another node run commands.

        Args:
            fingerprints: The current fingerprints of the keys. A retry under another layout omits them.
            done: Gets the packed replies, or an error of ``Peers.call``. It is never called synchronously.
        """
        first, tag = self._batches.layout_mark, self._batches.takeover_tag

        def payload(layout: int) -> bytes:
            sent = tuple(fingerprints) if layout == first else ()
            return encode(CallsRequest(clients, layout, False, sent, tag))

        self._send(_CallsMessage(node, payload, timeout_ms, done, self._number()))

    def _send(self, message: _CallsMessage) -> None:
        """Send a message, or queue it while ``_CALLS_MAX`` are in flight."""
        self.in_flight.add(message.number)
        if len(self.in_flight) > _CALLS_MAX:
            self._waiting.append(message)
        else:
            self._begin(message)

    def _begin(self, message: _CallsMessage) -> None:
        self._attempt(message, monotonic_ns(self._clock) + message.timeout_ms * 1_000_000)

    def _attempt(self, message: _CallsMessage, deadline_ns: int) -> None:
        """Encode a message for the current layout, and send it with the time that it has left."""
        left_ns = deadline_ns - monotonic_ns(self._clock)
        left_ms = max((left_ns + 999_999) // 1_000_000, 1)
        done = partial(self._on_answer, message, deadline_ns)
        try:
            request = message.payload(self._batches.layout_mark)
            # The 0 adds no time for round trips on slow links, so the call ends at the deadline.
            self._peers.ask(message.node, Kind.CALLS, request, left_ms, done, DATA, 0)
        except Exception as failure:  # noqa: BLE001  The sender of the message gets the error.
            asyncio.get_running_loop().call_soon(done, failure)

    def _on_answer(self, message: _CallsMessage, deadline_ns: int, outcome: bytes | Exception) -> None:
        """Complete a message. A misrouted one is retried after a tick, if its deadline allows.

        ``Misrouted`` means that no command has run, so the retry is safe. It goes to the same node, because
        the two nodes' views usually agree again within a tick. Any other failure is passed on.
        """
        if isinstance(outcome, Misrouted) and monotonic_ns(self._clock) + TICK_MS * 1_000_000 < deadline_ns:
            asyncio.get_running_loop().call_later(TICK_MS / 1000, self._attempt, message, deadline_ns)
            return
        self.in_flight.remove(message.number)
        if self._waiting:
            self._begin(self._waiting.popleft())
        message.done(outcome)


class CallService:
    """Decodes the commands that other nodes forward, and has them run.

    Args:
        run_calls: Runs the commands of a message.
        return_calls: Is called instead of ``run_calls`` if the message may have waited through a pause of
            this node, and so may be stale.
    """

    def __init__(
        self,
        batches: BatchCoordinator,
        peers: Peers,
        resume_guard: ResumeGuard,
        *,
        run_calls: RunCalls,
        return_calls: RunCalls,
    ) -> None:
        self._batches, self._clock, self._resume_guard = batches, batches.health.clock, resume_guard
        self.run_calls, self.return_calls = run_calls, return_calls
        peers.serve_later(Kind.CALLS, self._serve_calls)

    def _serve_calls(self, peer: NodeId, payload: bytes, answer: Answer) -> None:
        """Run the commands of a CALLS message. Raises ``Misrouted`` if the sender has a newer layout."""
        request = decoded(payload, CallsRequest)
        self._batches.check_layout(peer, request.layout)
        sent = SentFingerprints(peer, request.tag, request.fingerprints) if request.fingerprints else None
        # A clock past ``awake_until_ns`` shows that this process has been blocked or paused. The sender may
        # have given up meanwhile, and a late run of its commands could overwrite newer writes.
        is_stale = monotonic_ns(self._clock) > self._batches.awake_until_ns and self._resume_guard.is_stale(
            peer
        )
        if is_stale:
            self.return_calls(request.clients, sent, answer)
        else:
            self.run_calls(request.clients, sent, answer)
