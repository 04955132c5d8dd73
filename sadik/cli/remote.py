"""The HTTP client of the command line. It sends one request at a time to a node.

There are two kinds of failure. If the node was not reached or has refused, nothing was changed. If the answer
to a write is missing, the write may have been applied.

=================== ========== ==============================================================================
request             connection retries
=================== ========== ==============================================================================
read                reused     three within half a second, after a lost answer or a proxy's 502, 503 or 504
``idempotent=True`` reused     for a minute, also while nodes are down or busy; without limit after a 429
any other write     its own    none
=================== ========== ==============================================================================

A server may close an idle connection just as a request is sent on it. The outcome of a write would then be
unknown, so only requests that can be retried reuse connections.
"""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from collections.abc import Mapping, Sequence
from contextlib import closing
from copy import copy
from http import HTTPStatus
from typing import Any, ClassVar, Final, NamedTuple
from urllib.parse import quote, urlencode

from sadik.cli.connections import ConnectionPool
from sadik.env.backoff import Backoff
from sadik.env.clock import SystemClock
from sadik.env.tls import reason_of
from sadik.errors import SadikError
from sadik.settings import Address, weakness_of_secret

Document = dict[str, Any]
"""A JSON object as a node sends it."""

TIMEOUT_S: Final = 30.0
"""The timeout for an answer. It exceeds every default timeout of a node."""
CONNECT_TIMEOUT_S: Final = 5.0
RETRY_S: Final = 60.0
"""An idempotent request is retried for this time after its first failure. A node restarts in less."""
ANSWER_BYTES_MAX: Final = 256 << 20
"""The largest answer. All siblings of one key in base64 take at most a third of it."""
CONTEXT_HEADER: Final = "X-Sadik-Context"

_READS: Final = ("GET", "HEAD")
_REFUSES_CONNECTIONS: Final = (
    ". Is the node running? If it is waiting for other nodes at startup, its log names them"
)
_ADDRESS_ADVICE: Final = "is it the HTTP address of a node (--node, SADIK_NODE)?"
_FAILOVER_CODES: Final = ("UNREACHABLE", "LOADING", "TIMEOUT", "LOST")
"""The error codes after which another node is asked."""
_NOT_UNDERSTOOD: Final = (501, 505)
"""The 5xx statuses which mean that the server has not understood the request."""
_GATEWAY_ERRORS: Final = (502, 503, 504)
_PROXY_ADVICE: Final = {
    413: "the request exceeds a proxy's limit on request bodies; raise it (client_max_body_size in nginx)",
    414: "the key exceeds a proxy's limit on request lines; raise it (large_client_header_buffers in nginx)",
    502: "a proxy has no connection to the node",
    503: "a proxy has no node that is ready",
    504: "the node took longer than a proxy's timeout (proxy_read_timeout in nginx)",
}
"""The meaning of the statuses that proxies send in place of a node's answer."""
_READ_RETRIES: Final = 3
_PAUSES: Final = Backoff(50, 2000)


class RemoteError(SadikError):
    """A node did not do what was asked.

    Attributes:
        document: The problem as JSON: at least ``code``, ``detail`` and ``outcome``.
        status: The HTTP status, or 0 where none came.
        maybe_applied: True when what was asked may have been done all the same.
        is_from_proxy: The status comes from a proxy or another server, and not from a node.
    """

    def __init__(self, document: Document, status: int = 0) -> None:
        super().__init__(_problem_line(document))
        self.document = document
        self.status = status
        self.maybe_applied = document.get("outcome") == "unknown"
        self.is_from_proxy = bool(document.get("proxy"))


class HttpReply(NamedTuple):
    """The answer to one HTTP request. Header names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class _Request(NamedTuple):
    """The arguments of ``Remote.ask``. ``target`` is the path with its query."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes | None = None
    timeout_s: float | None = None
    idempotent: bool = False

    @property
    def is_repeatable(self) -> bool:
        return self.idempotent or self.method in _READS


class Remote:
    """Sends requests to one node, and to other nodes of its cluster if that one is down.

    Each thread needs its own ``copy``. Copies share their idle connections.

    Args:
        address: The node's HTTP address.
        secret: The password or the nodes' secret, or None.
        tls: The TLS context; None for unencrypted connections.
        tls_names: For some addresses, the name to verify in the certificate instead of their host.
        user: The user of the password; empty for the nodes' secret.
        timeout_s: The default timeout of each answer.
        others: The HTTP addresses of further nodes.

    Attributes:
        address: The node that has answered last. It is asked first, because others may not know of its
            changes yet.
        wrote: A node has applied a change in this run of the program.
    """

    wrote: ClassVar[bool] = False

    def __init__(
        self,
        address: Address,
        secret: bytes | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        tls_names: Mapping[Address, str] | None = None,
        user: str = "",
        timeout_s: float = TIMEOUT_S,
        answer_bytes_max: int = ANSWER_BYTES_MAX,
        others: Sequence[Address] = (),
    ) -> None:
        self.address = address
        self.others = tuple(others)
        self._timeout_s = timeout_s
        self._answer_bytes_max = answer_bytes_max
        self._secret = secret
        self._pool = ConnectionPool(tls, tls_names or {}, CONNECT_TIMEOUT_S)
        self._user = user
        self._headers = {"Accept": "application/json"}
        if secret is not None:
            # Basic authentication is used, because a secret may have bytes that a Bearer header cannot hold.
            credentials = base64.b64encode((user or "sadik").encode() + b":" + secret).decode()
            self._headers["Authorization"] = f"Basic {credentials}"

    def at(self, address: Address, *others: Address) -> Remote:
        """A ``Remote`` with the same settings that asks only ``address``, and ``others`` if that is down."""
        other = copy(self)
        other.address = address
        other.others = others
        return other

    def stop_retrying(self) -> None:
        """End the retries of all copies, so that a failed or interrupted command can join its threads."""
        self._pool.stopping.set()

    def alone(self) -> Remote:
        """A ``Remote`` that is fixed to the first node that answers. Raises RemoteError."""
        if self.others:
            self.get("/health")
        return self.at(self.address)

    def get(self, path: str) -> Document:
        """Send a GET, and return its JSON answer. Raises RemoteError."""
        return self._document("GET", path, None, None)

    def post(self, path: str, document: Document, *, timeout_s: float | None = None) -> Document:
        """Send a POST, and return its JSON answer. Raises RemoteError."""
        return self._document("POST", path, document, timeout_s)

    def patch(self, path: str, document: Document, *, timeout_s: float | None = None) -> Document:
        """Send a PATCH, and return its JSON answer. Raises RemoteError."""
        return self._document("PATCH", path, document, timeout_s)

    def delete(self, path: str) -> Document:
        """Send a DELETE, and return its JSON answer. Raises RemoteError."""
        return self._document("DELETE", path, None, None)

    def ask(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
        timeout_s: float | None = None,
        idempotent: bool = False,
    ) -> HttpReply:
        """Send one request.

        The next node is asked if a node is unreachable or not ready, or if the answer to a read is missing.

        Args:
            idempotent: The request is part of a long job, and is safe to repeat. It is retried for
                ``RETRY_S``. Any other write is never repeated if it may have been applied.
        Raises:
            RemoteError: No node was reached, its answer did not come, or it is a problem document.
        """
        target = f"{path}?{urlencode(query)}" if query else path
        request = _Request(method, target, headers or {}, body, timeout_s, idempotent)
        failures, deadline_ns, maybe_applied = 0, 0, False
        while True:
            try:
                return self._ask_any(request)
            except RemoteError as error:
                maybe_applied |= error.maybe_applied
                if idempotent and (pause_ms := error.document.get("retry_after_ms")):
                    # A rate limit is no failure.
                    failures, deadline_ns, is_retried = 0, 0, True
                else:
                    now_ns = SystemClock.monotonic_ns()
                    failures, deadline_ns = failures + 1, deadline_ns or now_ns + int(RETRY_S * 1e9)
                    pause_ms = _PAUSES.after(failures)
                    # An address that has never answered is probably wrong, and must fail fast.
                    if idempotent and self._pool.answered:
                        is_retried = _is_transient(error) and now_ns < deadline_ns
                    else:
                        is_retried = request.is_repeatable and _is_lost(error) and failures <= _READ_RETRIES
                if is_retried and not self._pool.stopping.wait(pause_ms / 1000):
                    continue
                if maybe_applied and not error.maybe_applied:
                    raise RemoteError({**error.document, "outcome": "unknown"}, error.status) from None
                raise

    def _ask_any(self, request: _Request) -> HttpReply:
        """Try each address once, until a node accepts or refuses the request."""
        addresses = (self.address, *self.others)
        failures: list[RemoteError] = []
        for number, address in enumerate(addresses):
            self.address, self.others = address, (*addresses[number + 1 :], *addresses[:number])
            try:
                return self._ask(request)
            except RemoteError as error:
                failures.append(error)
                if request.idempotent and (_is_transient(error) or error.status >= 500):
                    continue
                is_down = error.document["code"] in _FAILOVER_CODES or _is_lost(error)
                if error.maybe_applied or not is_down:
                    break
        else:
            if len(failures) > 1:
                self.address, self.others = addresses[0], addresses[1:]
                first = next(filter(_is_lost, failures), next(filter(_is_transient, failures), failures[0]))
                document = {**first.document, "detail": "; ".join(map(str, failures))}
                failures.append(RemoteError(document, first.status))
        last = failures[-1]
        if any(error.maybe_applied for error in failures):
            raise RemoteError({**last.document, "outcome": "unknown"}, last.status)
        raise last

    def _ask(self, request: _Request) -> HttpReply:
        connection = self._pool.take(self.address) if request.is_repeatable else self._pool.new(self.address)
        try:
            reply = self._reply_on(connection, request)
        except BaseException:
            connection.close()
            raise
        # After a refusal, the server may not have read the whole body.
        if request.is_repeatable and connection.sock and (reply.status < 400 or request.body is None):
            self._pool.put(self.address, connection)
        else:
            connection.close()
        problem = self._problem(reply.status, reply.body, request.method) if reply.status >= 400 else None
        if problem is None or not problem.is_from_proxy:
            self._pool.answered.add(self.address)
        if problem is not None:
            raise problem
        if request.method not in _READS:
            Remote.wrote = True
        return reply

    def _reply_on(self, connection: http.client.HTTPConnection, request: _Request) -> HttpReply:
        try:
            if connection.sock is None:
                connection.connect()
        except ssl.SSLError as error:
            raise self._failure(
                "UNREACHABLE", f"failed the TLS handshake: {reason_of(error)}", None
            ) from None
        except OSError as error:
            raise self._failure("UNREACHABLE", "cannot be reached", error) from None
        connection.sock.settimeout(self._timeout_s if request.timeout_s is None else request.timeout_s)
        outcome = "refused" if request.method in _READS else "unknown"
        try:
            reply = self._exchange(connection, request._replace(headers={**self._headers, **request.headers}))
        except TimeoutError as error:
            raise self._failure("TIMEOUT", "did not answer in time", error, outcome) from None
        except (http.client.BadStatusLine, ConnectionResetError) as error:
            # http.client raises a ConnectionResetError if the server closes without an answer.
            is_closed = isinstance(error, ConnectionResetError)
            if self.address in self._pool.answered or (is_closed and self._may_speak_http()):
                what = "closed the connection without an answer"
                raise self._failure("LOST", what, None, outcome) from None
            # The server is no HTTP server, so it has not applied the request.
            what = "does not speak HTTP (--node must be a node's HTTP address)"
            raise self._failure("ERR", what, None) from None
        except http.client.IncompleteRead:
            raise self._failure(
                "LOST", "closed the connection in the middle of its response", None, outcome
            ) from None
        except (OSError, http.client.HTTPException) as error:
            raise self._failure(
                "LOST", "was disconnected before its response arrived", error, outcome
            ) from None
        if len(reply.body) > self._answer_bytes_max:
            raise self._failure("LIMIT", f"sent more than {self._answer_bytes_max} bytes", None, outcome)
        return reply

    def _may_speak_http(self) -> bool:
        """Probe whether a server that closed the connection speaks HTTP.

        A node's Redis port also closes the connection on a POST, so a GET is needed to tell the two apart.
        """
        with closing(self._pool.new(self.address)) as connection:
            try:
                self._exchange(connection, _Request("GET", "/health", {}))
            except http.client.BadStatusLine as error:
                return isinstance(error, http.client.RemoteDisconnected)
            except (OSError, http.client.HTTPException):
                pass
        return True

    def _exchange(self, connection: http.client.HTTPConnection, request: _Request) -> HttpReply:
        try:
            connection.request(request.method, request.target, request.body, request.headers)
        except (BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
            # A server that refuses a long body may answer and close before it has read it all.
            if request.body is None:
                raise
        with connection.getresponse() as response:
            fields = {name.lower(): value for name, value in response.getheaders()}
            content = response.read(self._answer_bytes_max + 1)
        # http.client reports neither a body below its Content-Length, nor a head that ends before that field.
        is_delimited = response.length is not None or response.chunked or "connection" in fields
        is_cut = response.length or not (is_delimited or content or response.version < 11)
        if is_cut and len(content) <= self._answer_bytes_max:
            raise http.client.IncompleteRead(b"")
        return HttpReply(response.status, fields, content)

    def _document(
        self, method: str, path: str, document: Document | None, timeout_s: float | None
    ) -> Document:
        body = None if document is None else json.dumps(document).encode()
        headers = {} if body is None else {"Content-Type": "application/json"}
        answer = self.ask(method, path, headers=headers, body=body, timeout_s=timeout_s)
        return self.parsed(answer)

    def parsed(self, answer: HttpReply) -> Document:
        """The JSON object of an answer. Raises RemoteError when it is none."""
        try:
            document = json.loads(answer.body)
        except (ValueError, RecursionError):
            document = None
        if not isinstance(document, dict):
            raise self._failure("ERR", f"does not respond like a Sadik node; {_ADDRESS_ADVICE}", None)
        return document

    def context_of(self, answer: HttpReply) -> str | None:
        """The context in the answer to a write; None if siblings remain.

        Raises:
            RemoteError: The answer does not come from a Sadik node.
        """
        if answer.status != http.client.NO_CONTENT:
            what = f"answers {answer.status}, unlike a Sadik node; {_ADDRESS_ADVICE}"
            raise self._failure("ERR", what, None, "unknown")
        return answer.headers.get(CONTEXT_HEADER.lower())

    def _problem(self, status: int, content: bytes, method: str) -> RemoteError:
        try:
            document = json.loads(content)
        except (ValueError, RecursionError):
            document = None
        if not isinstance(document, dict) or "detail" not in document:
            reason = http.client.responses.get(status, "unknown")
            # A proxy or another server has answered. A node may or may not have seen the request.
            maybe_applied = status >= 500 and status not in _NOT_UNDERSTOOD and method not in _READS
            outcome = "unknown" if maybe_applied else "refused"
            advice = f", unlike a Sadik node; {_ADDRESS_ADVICE}"
            if status in _PROXY_ADVICE:
                advice = f": {_PROXY_ADVICE[status]}"
            detail = f"{self.address} answers {status} {reason}{advice}"
            document = {"code": "ERR", "detail": detail, "outcome": outcome, "proxy": True}
        document.setdefault("code", "ERR")
        document.setdefault("outcome", "refused")
        if document["code"] == "NOROUTE":
            document["detail"] = (
                f"{self.address} does not support this request; is it running an older version?"
            )
        if status == 401:
            secret_problem = weakness_of_secret(self._secret or b"")
            secret = f"user {self._user!r} with this password" if self._user else "this secret"
            what = f"rejects {secret}" + (f", which {secret_problem}" if secret_problem else "")
            if self._secret is None:
                what = "requires authentication; give --secret-file"
            document["detail"] = f"{self.address} {what}"
        return RemoteError(document, status)

    def _failure(
        self, code: str, what: str, error: Exception | None, outcome: str = "refused"
    ) -> RemoteError:
        reason = getattr(error, "strerror", None) or (str(error) if error is not None else "")
        # The text of a timeout would only repeat the message.
        suffix = f": {reason}" if reason and not isinstance(error, TimeoutError) else ""
        if isinstance(error, TimeoutError) and code == "UNREACHABLE":
            suffix = ": no answer"
        if isinstance(error, ConnectionRefusedError):
            suffix += _REFUSES_CONNECTIONS
        if outcome == "unknown":
            suffix += "; the request may have been applied"
        return RemoteError({"code": code, "detail": f"{self.address} {what}{suffix}", "outcome": outcome})


def _is_lost(error: RemoteError) -> bool:
    """Whether a request or its answer was lost between this program and the node."""
    return error.document["code"] == "LOST" or (error.is_from_proxy and error.status in _GATEWAY_ERRORS)


def _is_transient(error: RemoteError) -> bool:
    """Whether the same request may succeed later, as after a node's restart."""
    is_down = error.document["code"] in _FAILOVER_CODES
    return is_down or _is_lost(error) or error.status == HTTPStatus.SERVICE_UNAVAILABLE


def bucket_path(name: bytes) -> str:
    """The HTTP path of a bucket's properties."""
    return f"/v1/buckets/{quote(name, safe='')}"


def value_path(bucket: bytes, key: bytes) -> str:
    """The HTTP path of a key's value."""
    return f"/v1/kv/{quote(bucket, safe='')}/{quote(key, safe='')}"


def _problem_line(document: Document) -> str:
    """A problem document as one line. A missed quorum lists each replica's reason."""
    text = str(document.get("detail", "")) or "the request failed"
    if document.get("required"):
        text += f" (required {document['required']}, received {document.get('received', 0)}"
        for replica in document.get("replicas") or ():
            text += f"; {replica.get('node')}: {replica.get('reason')}"
        text += ")"
    if document.get("outcome") == "unknown" and "may have been" not in text:
        text += "; it may have been applied"
    return " ".join(text.split())
