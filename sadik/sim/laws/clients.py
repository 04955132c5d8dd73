"""The clients of a trial. They record each request with its times and its outcome."""

from __future__ import annotations

import http.client
import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from sadik.client.connection import Connection, Greeting, Lost, NotReached
from sadik.client.limits import Limits
from sadik.client.replies import ErrorReply, encode
from sadik.errors import InvalidRequest
from sadik.sim.history import Outcome
from sadik.sim.http_client import parse_response, send_request
from sadik.sim.laws.trial import Trial
from sadik.sim.replies import outcome_of, wait_for_reply

Word = str | bytes | float
Words = Sequence[Word]

_PATIENCE_BEATS: Final = 4
"""A client waits this long for a reply, which is longer than the time limit of a node."""
_NODES_TRIED: Final = 3
_ATTEMPTS: Final = 20
_SHOWN: Final = 160


@dataclass(slots=True, eq=False)
class Call:
    """One command, or one transaction, and its result.

    Attributes:
        reply: The reply, with ``str`` for all texts. It is valid only if the call is done.
    """

    node: str
    words: Words
    start_ms: float
    end_ms: float = math.inf
    outcome: Outcome = "unknown"
    reply: Any = None

    @property
    def done(self) -> bool:
        return self.outcome == "done"

    @property
    def refused(self) -> bool:
        return self.outcome == "refused"

    @property
    def unknown(self) -> bool:
        return self.outcome == "unknown"

    @property
    def until_ms(self) -> float:
        """The latest time at which the call may take effect."""
        return math.inf if self.unknown else self.end_ms

    def __str__(self) -> str:
        words = " ".join(map(str, self.words))[:_SHOWN]
        times = f"{self.start_ms / 1000 % 1000:.3f} to {self.end_ms / 1000 % 1000:.3f}"
        return f"`{words}` at {self.node} from {times} ({self.outcome}: {str(self.reply)[:_SHOWN]})"


def as_text(reply: object) -> Any:
    """A reply with ``str`` in place of ``bytes``."""
    if isinstance(reply, bytes):
        return reply.decode("latin-1")
    if isinstance(reply, list):
        return [as_text(one) for one in reply]
    if isinstance(reply, dict):
        return {as_text(name): as_text(value) for name, value in reply.items()}
    return reply


def _encoded(words: Words) -> bytes:
    return encode([word if isinstance(word, bytes) else str(word).encode() for word in words])


class Client:
    """One thread of an application, with a connection to each node that it has used.

    Args:
        login: The user and the password; by default those of the operator.
        on_push: Takes the messages that nodes send without a request.
        on_closed: Called when a connection has ended.
    """

    def __init__(
        self,
        trial: Trial,
        bucket: str,
        rng: random.Random,
        *,
        login: tuple[str, str] | None = None,
        on_push: Callable[[list[Any]], None] = lambda message: None,
        on_closed: Callable[[], None] = lambda: None,
    ) -> None:
        self._trial, self._rng, self._on_push, self._on_closed = trial, rng, on_push, on_closed
        user, secret = (login[0].encode(), login[1].encode()) if login else (b"default", trial.secret)
        self._greeting = Greeting(bucket.encode(), secret, user=user)
        self._limits = Limits(connect_timeout_ms=round(500 * trial.plan.beat_s))
        self._connections: dict[str, Connection] = {}

    async def __call__(self, *words: Word, node: str = "") -> Call:
        """Send one command, to a random node unless one is named."""
        return (await self.pipeline([words], node))[0]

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
        names = [node] if node else self._rng.sample(list(trial.ports), min(_NODES_TRIED, len(trial.ports)))
        for node in names:
            if isinstance(connection := await self._connect(node, connects), Connection):
                break
        calls = [Call(node, words, trial.now_ms()) for words in commands]
        if isinstance(connection, Lost):
            for call in calls:
                self._end(call, connection)
            return calls
        for call, pending in [(call, connection.ask(_encoded(call.words))) for call in calls]:
            self._end(call, await wait_for_reply(connection, pending, trial.patience_s(_PATIENCE_BEATS)))
        return calls

    async def subscribe(self, pattern: str, node: str) -> Call:
        """Subscribe to channels. The reply to PING shows that the node has taken the subscription."""
        call = Call(node, ("PSUBSCRIBE", pattern), self._trial.now_ms())
        reply: object = await self._connect(node, True)
        if isinstance(connection := reply, Connection):
            pending = connection.ask(_encoded(call.words) + _encoded(["PING"]))
            reply = await wait_for_reply(connection, pending, self._trial.patience_s(_PATIENCE_BEATS))
        self._end(call, reply)
        return call

    def is_connected(self, node: str) -> bool:
        return node in self._connections and not self._connections[node].closed

    def close(self) -> None:
        for connection in self._connections.values():
            connection.abort("is closed by the client")

    async def _connect(self, node: str, connects: bool) -> Connection | Lost:
        if self.is_connected(node):
            return self._connections[node]
        if not connects or node not in self._trial.ports:
            return Lost("has no connection", sent=False)
        address = self._trial.ports[node].resp
        try:
            connection = await Connection.open(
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
    trial: Trial, node: str, method: str, path: str, body: object = None, *, token: str = "", beats: float = 2
) -> Response:
    """Send one HTTP request, as the operator unless ``token`` is that of a user.

    Args:
        body: Bytes, a JSON document, or None.
        beats: The time to wait for the answer.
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
    ]
    request = "\r\n".join([*head, "", ""]).encode() + content
    received = await send_request(trial.ports[node].http, request, trial.patience_s(beats))
    if isinstance(received, Lost):
        return Response(0, received.reason.encode())
    try:
        response = parse_response(received)
        return Response(response.status, response.read())
    except http.client.HTTPException as error:
        return Response(0, repr(error).encode())
