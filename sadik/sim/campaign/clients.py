"""The clients of a trial. They record each request with its times and its outcome."""

from __future__ import annotations

import asyncio
import http.client
import random
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from sadik.client.connection import Connection, Handshake, Lost, NotReached
from sadik.client.limits import Limits
from sadik.client.replies import ErrorReply, encode
from sadik.errors import InvalidRequest
from sadik.sim.campaign.calls import Call, Word, Words
from sadik.sim.campaign.trial import Trial
from sadik.sim.clients.http_client import parse_response, send_request
from sadik.sim.clients.replies import TIMED_OUT, outcome_of, wait_for_reply

TIMEOUT_BEATS: Final = 4
"""The default reply timeout of a client, in beats. It is longer than a node's request timeout."""
_IMPATIENT_BEATS: Final = 0.5
_IMPATIENT_ROUND_TRIPS: Final = 6
_BACKOFF_S: Final = 0.02
"""The pause after a timeout. It is long enough for the close to reach the node's machine."""
_NODES_TRIED: Final = 3
_ATTEMPTS: Final = 20


def as_text(reply: object) -> Any:
    """A reply with ``str`` in place of ``bytes``."""
    if isinstance(reply, bytes):
        return reply.decode("latin-1")
    if isinstance(reply, list):
        return [as_text(element) for element in reply]
    if isinstance(reply, dict):
        return {as_text(name): as_text(value) for name, value in reply.items()}
    return reply


def _encoded(words: Words) -> bytes:
    return encode([word if isinstance(word, bytes) else str(word).encode() for word in words])


class _Connection(Connection):
    """A connection that closes with a FIN, as client libraries do, so the node gets all that was sent."""

    def abort(self, reason: str) -> None:
        if self.transport is not None:
            self.transport.close()
        self._end(reason)


class Client:
    """One thread of an application, with a connection to each node that it has used.

    Args:
        is_impatient: Whether it times out before the node does.
        login: The user and the password; by default those of the operator.
        on_push: Called with each push message, which a node sends without a request.
        on_closed: Called when a connection has ended.

    Attributes:
        preferred_node: The node that it tries first. If empty, each request draws one.
        timeout_s: A fixed timeout for replies. If 0, the timeout follows from the trial's plan.
    """

    def __init__(
        self,
        trial: Trial,
        bucket: str,
        rng: random.Random,
        *,
        is_impatient: bool = False,
        login: tuple[str, str] | None = None,
        on_push: Callable[[list[Any]], None] = lambda message: None,
        on_closed: Callable[[], None] = lambda: None,
    ) -> None:
        self._trial, self._rng, self._on_push, self._on_closed = trial, rng, on_push, on_closed
        user, secret = (login[0].encode(), login[1].encode()) if login else (b"default", trial.secret)
        self._greeting = Handshake(bucket.encode(), secret, user=user)
        self._limits = Limits(connect_timeout_ms=round(500 * trial.plan.beat_s))
        self.preferred_node = ""
        self.timeout_s = 0.0
        self._is_impatient = is_impatient
        self._connections: dict[str, Connection] = {}

    async def __call__(self, *words: Word, node: str = "") -> Call:
        """Send one command, to a random node unless one is named."""
        return (await self.pipeline([words], node))[0]

    async def retry(self, *words: Word) -> Call:
        """Send an idempotent command to one node after another until it succeeds.

        Returns a single ``Call`` that spans all attempts which were not refused.
        """
        attempts: list[Call] = []
        for node in self._draw_nodes():
            attempts.append(await self(*words, node=node))
            if attempts[-1].done:
                break
        *earlier, call = [attempt for attempt in attempts if not attempt.refused] or attempts[-1:]
        if earlier:
            self._trial.verdict.counts["retried commands"] += 1
            call.start_ms = earlier[0].start_ms
            call.node = " then ".join(attempt.node for attempt in (*earlier, call))
            call.has_stray_attempt = any(attempt.may_run_late for attempt in earlier)
        return call

    async def insist(self, *words: Word, node: str = "") -> Call:
        """Repeat a command until it is done, for some time. Returns the last attempt."""
        for _ in range(_ATTEMPTS):
            if (call := await self(*words, node=node)).done:
                break
            await self._trial.wait(0.5)
        return call

    async def multi(self, commands: Sequence[Words], node: str = "", *, is_watching: bool = False) -> Call:
        """Send commands as one transaction.

        Args:
            is_watching: Whether the open connection to ``node`` watches keys, so that no other may be used.
        """
        *_, last = await self.pipeline([("MULTI",), *commands, ("EXEC",)], node, connects=not is_watching)
        last.words = [word for words in commands for word in (*words, ";")]
        if last.done and any(isinstance(reply, ErrorReply) for reply in last.reply or ()):
            # The other commands have run.
            last.outcome = "unknown"
        return last

    async def pipeline(
        self, commands: Sequence[Words], node: str = "", *, connects: bool = True
    ) -> list[Call]:
        """Send commands in one write. A client tries another node only if it has sent nothing."""
        trial = self._trial
        names = [node] if node else self._draw_nodes()
        for node in names:
            if isinstance(connection := await self._connect(node, connects), Connection):
                break
        calls = [Call(node, words, trial.now_ms()) for words in commands]
        if isinstance(connection, Lost):
            for call in calls:
                self._end(call, connection)
            return calls
        for call, pending in [(call, connection.ask(_encoded(call.words))) for call in calls]:
            self._end(call, await wait_for_reply(connection, pending, self._timeout_s()))
        if any(call.reply == TIMED_OUT.reason for call in calls):
            await asyncio.sleep(_BACKOFF_S)
            # A single node processes its input in order, so it may run the commands, as Redis does.
            for call in calls:
                call.is_unread = trial.plan.nodes > 1 and trial.paused[node].is_open_since(call.start_ms)
        return calls

    async def subscribe(self, pattern: str, node: str) -> Call:
        """Subscribe to channels. The reply to PING shows that the node has taken the subscription."""
        call = Call(node, ("PSUBSCRIBE", pattern), self._trial.now_ms())
        reply: object = await self._connect(node, True)
        if isinstance(connection := reply, Connection):
            pending = connection.ask(_encoded(call.words) + _encoded(["PING"]))
            reply = await wait_for_reply(connection, pending, self._timeout_s())
        self._end(call, reply)
        return call

    def is_connected(self, node: str) -> bool:
        return node in self._connections and not self._connections[node].closed

    def close(self) -> None:
        for connection in self._connections.values():
            connection.abort("is closed by the client")

    def _draw_nodes(self) -> list[str]:
        names = self._trial.nodes_of(self._greeting.bucket.decode())
        names = self._rng.sample(names, len(names))
        return sorted(names, key=lambda name: name != self.preferred_node)[:_NODES_TRIED]

    def _timeout_s(self) -> float:
        if self.timeout_s:
            return self.timeout_s
        if not self._is_impatient:
            return self._trial.timeout_s(TIMEOUT_BEATS)
        plan = self._trial.plan
        return max(_IMPATIENT_BEATS * plan.beat_s, _IMPATIENT_ROUND_TRIPS * plan.link_ms / 1000)

    async def _connect(self, node: str, connects: bool) -> Connection | Lost:
        if self.is_connected(node):
            return self._connections[node]
        if not connects or node not in self._trial.ports:
            return Lost("has no connection", sent=False)
        address = self._trial.ports[node].resp
        try:
            connection = await _Connection.open(
                address, self._greeting, self._limits, lambda _: self._on_closed()
            )
        except (NotReached, InvalidRequest) as error:
            return Lost(str(error), sent=False)
        connection.take_pushes(lambda message: self._on_push(as_text(message)))
        self._connections[node] = connection
        return connection

    def _end(self, call: Call, reply: object) -> None:
        call.end_ms = self._trial.now_ms()
        call.outcome, reason = outcome_of(reply)
        call.reply = as_text(reply) if call.done else reason
        self._trial.verdict.counts[f"requests {call.outcome}"] += 1
        if reason.startswith("BUSY the node is overloaded"):
            self._trial.verdict.counts["shed requests"] += 1
        if self._trial.tell is not None:
            self._trial.tell(f"{self._greeting.bucket.decode()}: {call}")


class Response(NamedTuple):
    """The answer to an HTTP request. The status is 0 if there was none."""

    status: int
    body: bytes

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300

    @property
    def document(self) -> Any:
        return msgspec.json.decode(self.body)


async def over_http(
    trial: Trial,
    node: str,
    method: str,
    path: str,
    body: object = None,
    *,
    token: str = "",
    beats: float = 2,
    header: str = "",
) -> Response:
    """Send one HTTP request, as the operator unless ``token`` is that of a user.

    Args:
        body: Bytes, a JSON document, or None.
        beats: The time to wait for the answer.
        header: A further header line.
    """
    if node not in trial.ports:
        return Response(0, b"has left")
    content = body if isinstance(body, bytes) else b"" if body is None else msgspec.json.encode(body)
    token = token or (trial.secret or b"").decode()
    head = [
        f"{method} {path} HTTP/1.1",
        "Host: localhost",
        "Connection: close",
        f"Content-Type: application/{'octet-stream' if isinstance(body, bytes) else 'json'}",
        f"Content-Length: {len(content)}",
        *([f"Authorization: Bearer {token}"] if token else []),
        *([header] if header else []),
    ]
    request = "\r\n".join([*head, "", ""]).encode() + content
    received = await send_request(trial.ports[node].http, request, trial.timeout_s(beats))
    if isinstance(received, Lost):
        return Response(0, received.reason.encode())
    try:
        response = parse_response(received)
        return Response(response.status, response.read())
    except http.client.HTTPException as error:
        return Response(0, repr(error).encode())
