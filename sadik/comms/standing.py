"""Standing requests: state of this node that every connected node must know, such as subscriptions.

A peer forgets such a request when its link breaks. So the request is sent on each new link, and on every link
after a change. A failed call is retried. A node of an earlier version rejects the request's kind, and is
asked again only on its next link.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from sadik.comms.endpoint import Endpoint
from sadik.comms.peers import Peers
from sadik.env.awaiting import woken
from sadik.errors import InvalidRequest
from sadik.ids import NodeId

_PAUSE_S: Final = 0.25
"""The time between a failed call and the next one."""


@dataclass(slots=True)
class _LinkState:
    """The calls on one link.

    Attributes:
        sent: The latest request that was sent, or the one that a peer assumes on a new link.
        is_refused: The peer has rejected the request as invalid, so this link gets no more calls.
        retry: The retry timer, which is set while the latest call has failed.
    """

    sent: object
    is_calling: bool = False
    is_refused: bool = False
    retry: asyncio.TimerHandle | None = None


class StandingRequest[Request, Reply]:
    """Keeps every connected node informed of the current request, with at most one call per link in flight.

    Create it before there are any links, and after the watchers that must learn of a link first.

    Args:
        request_for: Returns the current request for a node; None if the node needs no call.
        on_answer: Gets the node, the request, and the reply or the error of each call whose link is up.
        at_first: The request that a node assumes on a new link.
    """

    def __init__(
        self,
        peers: Peers,
        endpoint: Endpoint[Request, Reply],
        request_for: Callable[[NodeId], Request | None],
        on_answer: Callable[[NodeId, Request, Reply | Exception], None] = lambda node, request, outcome: None,
        *,
        at_first: Request | None = None,
    ) -> None:
        self._peers, self._endpoint = peers, endpoint
        self._request_for, self._on_answer, self._at_first = request_for, on_answer, at_first
        self._links: dict[NodeId, _LinkState] = {}
        self._waiters: list[asyncio.Event] = []
        self._is_stopped = False
        peers.watch(lambda peer: self._on_link_up(peer.node), lambda node, reason: self._drop(node))

    @property
    def is_calling(self) -> bool:
        """Whether some call has no answer yet."""
        return any(link.is_calling for link in self._links.values())

    @property
    def is_announced(self) -> bool:
        """Whether no call is in flight or waiting to be retried."""
        return not any(link.is_calling or link.retry for link in self._links.values())

    async def until_announced(self) -> None:
        """Wait until all nodes have the request, or for at most the timeout of one call."""
        if not self.is_announced:
            self._waiters.append(delivered := asyncio.Event())
            try:
                await woken(delivered, (self._endpoint.timeout_ms + self._peers.limits.extra_ms()) / 1000)
            finally:
                self._waiters.remove(delivered)

    def refresh(self) -> None:
        """Send the request to the nodes for which it has changed."""
        for node in sorted(self._links):
            self._send(node)

    def reset(self, node: NodeId) -> None:
        """Note that a node has dropped the request. The next ``refresh`` may send it again."""
        if node in self._links:
            self._drop(node)
            self._links[node] = _LinkState(self._at_first)

    def stop(self) -> None:
        self._is_stopped = True
        for node in list(self._links):
            self._drop(node)

    def _on_link_up(self, node: NodeId) -> None:
        if not self._is_stopped:
            self._links[node] = _LinkState(self._at_first)
            self._send(node)

    def _drop(self, node: NodeId) -> None:
        if (link := self._links.pop(node, None)) is not None:
            _cancel_retry(link)
            self._wake_waiters()

    def _send(self, node: NodeId) -> None:
        link = self._links.get(node)
        if link is None or link.is_calling or link.is_refused:
            return
        if (request := self._request_for(node)) is not None and request != link.sent:
            _cancel_retry(link)
            link.sent, link.is_calling = request, True
            self._endpoint.begin(node, request, partial(self._end, node, link, request))

    def _end(self, node: NodeId, link: _LinkState, request: Request, outcome: Reply | Exception) -> None:
        if self._links.get(node) is not link:
            return
        link.is_calling, link.is_refused = False, isinstance(outcome, InvalidRequest)
        if isinstance(outcome, Exception) and not link.is_refused:
            link.retry = asyncio.get_running_loop().call_later(_PAUSE_S, self._repeat, node, link)
        self._on_answer(node, request, outcome)
        if link.retry is None:
            self._send(node)
        self._wake_waiters()

    def _repeat(self, node: NodeId, link: _LinkState) -> None:
        link.sent = link.retry = None
        self._send(node)
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        for waiter in self._waiters if self.is_announced else ():
            waiter.set()


def _cancel_retry(link: _LinkState) -> None:
    if link.retry is not None:
        link.retry.cancel()
        link.retry = None
