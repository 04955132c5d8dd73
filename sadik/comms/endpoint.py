"""Typed RPC between nodes: a message kind with its request and reply types, handler and timeout.

It wraps the calls of ``peers.py``. A call to this node itself runs the handler directly, so callers need no
special case for the local node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import Any, cast

import msgspec

from sadik.comms.messages import DATA, Kind, decoded
from sadik.comms.peers import Peers
from sadik.errors import ProtocolError, SadikError
from sadik.ids import NodeId


class Endpoint[Request, Reply]:
    """Makes and answers the calls of one kind.

    A message of type ``NoneType`` has an empty payload, one of type ``bytes`` is sent as it is, and any other
    is encoded as MessagePack.

    Args:
        handler: Takes the sender and the request. The caller gets its result, or its ``SadikError``.
        timeout_ms: The timeout of a call on fast links.
        round_trips: As in ``Peers.call``.
        empty: The request that an empty payload stands for.
    """

    def __init__(
        self,
        peers: Peers,
        kind: Kind,
        request: type[Request],
        reply: type[Reply],
        handler: Callable[[NodeId, Request], Reply | Coroutine[Any, Any, Reply]],
        *,
        timeout_ms: int,
        round_trips: int = 1,
        empty: Request | None = None,
    ) -> None:
        self._peers = peers
        self._kind = kind
        self._request, self._reply = request, reply
        self._handler, self._empty = handler, empty
        self.timeout_ms, self._round_trips = timeout_ms, round_trips
        peers.serve(kind, self._serve)

    async def call(
        self, node: NodeId, request: Request, *, timeout_ms: int | None = None, lane: int = DATA
    ) -> Reply:
        """Call a node, and return its reply. A call to this node itself has no timeout.

        Args:
            timeout_ms: Overrides the endpoint's timeout on fast links.
        Raises:
            SadikError: As ``Peers.call``, or ``ProtocolError`` if the reply cannot be read.
        """
        payload = _bytes_of(request)
        if node == self._peers.node:
            answer = self._serve(node, payload)
        else:
            answer = self._peers.call(
                node,
                self._kind,
                payload,
                timeout_ms=timeout_ms or self.timeout_ms,
                lane=lane,
                round_trips=self._round_trips,
            )
        return _value_of(answer if isinstance(answer, bytes) else await answer, self._reply)

    def begin(self, node: NodeId, request: Request, done: Callable[[Reply | Exception], None]) -> None:
        """Call another node without a task. ``done`` gets the reply or the error, possibly synchronously."""

        def on_answer(outcome: bytes | Exception) -> None:
            try:
                result = outcome if isinstance(outcome, Exception) else _value_of(outcome, self._reply)
            except ProtocolError as error:
                result = error
            done(result)

        try:
            self._peers.ask(
                node, self._kind, _bytes_of(request), self.timeout_ms, on_answer, DATA, self._round_trips
            )
        except SadikError as error:
            done(error)

    async def ask_all(
        self, nodes: Iterable[NodeId], request: Request, *, timeout_ms: int | None = None, lane: int = DATA
    ) -> dict[NodeId, Reply | SadikError]:
        """Ask some nodes at the same time. Returns the reply or the error of each, in the given order."""
        return await self.ask_each(dict.fromkeys(nodes, request), timeout_ms=timeout_ms, lane=lane)

    async def ask_each(
        self, requests: Mapping[NodeId, Request], *, timeout_ms: int | None = None, lane: int = DATA
    ) -> dict[NodeId, Reply | SadikError]:
        """Like ``ask_all``, with a request for each node."""

        async def outcome_of(node: NodeId) -> Reply | SadikError:
            try:
                return await self.call(node, requests[node], timeout_ms=timeout_ms, lane=lane)
            except SadikError as error:
                return error

        return dict(zip(requests, await asyncio.gather(*map(outcome_of, requests)), strict=True))

    def _serve(self, sender: NodeId, payload: bytes) -> bytes | Awaitable[bytes]:
        request = _value_of(payload, self._request) if payload or self._empty is None else self._empty
        reply = self._handler(sender, request)
        if not asyncio.iscoroutine(reply):
            return _bytes_of(reply)
        task = asyncio.ensure_future(_bytes_later(reply))
        # On shutdown the task may be cancelled before it has awaited the handler's coroutine.
        task.add_done_callback(lambda _: reply.close())
        return task


def replies_in[Reply](outcomes: Mapping[NodeId, Reply | SadikError]) -> dict[NodeId, Reply]:
    """The replies, without the nodes that have failed."""
    return {node: outcome for node, outcome in outcomes.items() if not isinstance(outcome, SadikError)}


def all_replies[Reply](
    outcomes: Mapping[NodeId, Reply | SadikError],
    explain: Callable[[NodeId, SadikError], SadikError] | None = None,
) -> dict[NodeId, Reply]:
    """The replies of all nodes.

    Raises:
        SadikError: The error of the first node that has failed, or what ``explain`` makes of it.
    """
    for node, outcome in outcomes.items():
        if isinstance(outcome, SadikError):
            if explain is None:
                raise outcome
            raise explain(node, outcome) from outcome
    return replies_in(outcomes)


def _bytes_of(value: object) -> bytes:
    if isinstance(value, bytes):
        return value
    return b"" if value is None else msgspec.msgpack.encode(value)


async def _bytes_later(value: Awaitable[object]) -> bytes:
    return _bytes_of(await value)


def _value_of[Value](payload: bytes, kind: type[Value]) -> Value:
    if kind is bytes:
        return cast(Value, payload)
    return None if kind is type(None) else decoded(payload, kind)
