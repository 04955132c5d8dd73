"""The HTTP client of the command line. It sends one request at a time to a node.

There are two kinds of failure. If the node was not reached or has refused, nothing was changed. If the answer
to a write is missing, the write may have been applied.
"""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from collections.abc import Mapping, Sequence
from contextlib import closing
from copy import copy
from typing import Any, ClassVar, Final, NamedTuple
from urllib.parse import quote, urlencode

from sadik.env.tls import reason_of
from sadik.errors import SadikError
from sadik.settings import Address, doubt_about_secret

Document = dict[str, Any]
"""A JSON object as a node sends it."""

TIMEOUT_S: Final = 30.0
"""The timeout for an answer. It exceeds every default timeout of a node."""
CONNECT_TIMEOUT_S: Final = 5.0
ANSWER_BYTES_MAX: Final = 256 << 20
"""The largest answer. All siblings of one key in base64 take at most a third of it."""
CONTEXT_HEADER: Final = "X-Sadik-Context"

_READS: Final = ("GET", "HEAD")
_REFUSES_CONNECTIONS: Final = (
    ". Does the node run? One that waits for others at its start names them in its log"
)
_ADDRESS_ADVICE: Final = "is it the HTTP address of a node (--node, SADIK_NODE)?"
_FAILOVER_CODES: Final = ("UNREACHABLE", "LOADING", "TIMEOUT", "LOST")
"""The error codes after which another node is asked."""
_NOT_UNDERSTOOD: Final = (501, 505)
"""The 5xx statuses which mean that the server has not understood the request."""


class RemoteError(SadikError):
    """A node did not do what was asked.

    Attributes:
        document: The problem as JSON: at least ``code``, ``detail`` and ``outcome``.
        status: The HTTP status, or 0 where none came.
        maybe_applied: True when what was asked may have been done all the same.
    """

    def __init__(self, document: Document, status: int = 0) -> None:
        super().__init__(_problem_line(document))
        self.document = document
        self.status = status
        self.maybe_applied = document.get("outcome") == "unknown"


class HttpReply(NamedTuple):
    """The answer to one HTTP request. Header names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class _TlsConnection(http.client.HTTPConnection):
    """An HTTPS connection that verifies a given name, which may differ from the dialled host."""

    def __init__(self, address: Address, context: ssl.SSLContext, name: str) -> None:
        super().__init__(*address, timeout=CONNECT_TIMEOUT_S)
        self._context, self._name = context, name

    def connect(self) -> None:
        super().connect()
        self.sock = self._context.wrap_socket(self.sock, server_hostname=self._name)


class Remote:
    """Sends requests to one node, and to other nodes of its cluster if that one is down.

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
        self._tls, self._tls_names = tls, tls_names or {}
        self._user = user
        self._headers = {"Accept": "application/json", "Connection": "close"}
        if secret is not None:
            # Basic authentication is used, because a secret may have bytes that a Bearer header cannot hold.
            credentials = base64.b64encode((user or "sadik").encode() + b":" + secret).decode()
            self._headers["Authorization"] = f"Basic {credentials}"

    def at(self, address: Address) -> Remote:
        """A ``Remote`` with the same settings that asks only ``address``."""
        other = copy(self)
        other.address = address
        other.others = ()
        return other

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
    ) -> HttpReply:
        """Send one request, on a connection of its own.

        The next node is asked if a node is unreachable or not ready, or if the answer to a read is missing. A
        write that may have been applied is never repeated.

        Raises:
            RemoteError: No node was reached, its answer did not come, or it is a problem document.
        """
        target = f"{path}?{urlencode(query)}" if query else path
        addresses = (self.address, *self.others)
        failures: list[RemoteError] = []
        for number, address in enumerate(addresses):
            self.address, self.others = address, (*addresses[number + 1 :], *addresses[:number])
            try:
                return self._ask(method, target, headers or {}, body, timeout_s)
            except RemoteError as error:
                failures.append(error)
                if error.maybe_applied or error.document["code"] not in _FAILOVER_CODES:
                    raise
        if len(failures) == 1:
            raise failures[0]
        self.address, self.others = addresses[0], addresses[1:]
        raise RemoteError(
            {**failures[0].document, "detail": "; ".join(map(str, failures))}, failures[0].status
        )

    def _ask(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes | None,
        timeout_s: float | None,
    ) -> HttpReply:
        connection = self._connection()
        with closing(connection):
            try:
                connection.connect()
            except ssl.SSLError as error:
                raise self._failure("UNREACHABLE", f"is not asked: {reason_of(error)}", None) from None
            except OSError as error:
                raise self._failure("UNREACHABLE", "cannot be reached", error) from None
            connection.sock.settimeout(self._timeout_s if timeout_s is None else timeout_s)
            outcome = "refused" if method in _READS else "unknown"
            try:
                status, fields, content = self._exchange(
                    connection, method, target, {**self._headers, **headers}, body
                )
            except TimeoutError as error:
                raise self._failure("TIMEOUT", "did not answer in time", error, outcome) from None
            except (http.client.BadStatusLine, ConnectionResetError) as error:
                # http.client raises a ConnectionResetError if the server closes without an answer.
                if isinstance(error, ConnectionResetError) and self._may_speak_http():
                    what = "closed the connection without an answer"
                    raise self._failure("LOST", what, None, outcome) from None
                # The server is no HTTP server, so it has not applied the request.
                what = "does not speak HTTP there (--node is its HTTP address)"
                raise self._failure("ERR", what, None) from None
            except (OSError, http.client.HTTPException) as error:
                raise self._failure("LOST", "was lost before its answer came", error, outcome) from None
        if len(content) > self._answer_bytes_max:
            raise self._failure("LIMIT", f"sent more than {self._answer_bytes_max} bytes", None, outcome)
        if status >= 400:
            raise self._problem(status, content, method)
        if method not in _READS:
            Remote.wrote = True
        return HttpReply(status, fields, content)

    def _connection(self) -> http.client.HTTPConnection:
        host, port = self.address
        if self._tls is None:
            return http.client.HTTPConnection(host, port, timeout=CONNECT_TIMEOUT_S)
        return _TlsConnection(self.address, self._tls, self._tls_names.get(self.address, host))

    def _may_speak_http(self) -> bool:
        """Whether a server that closed a connection may be a node: its Redis port closes on a POST, too."""
        connection = self._connection()
        with closing(connection):
            try:
                self._exchange(connection, "GET", "/health", {}, None)
            except http.client.BadStatusLine as error:
                return isinstance(error, http.client.RemoteDisconnected)
            except (OSError, http.client.HTTPException):
                pass
        return True

    def _exchange(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes | None,
    ) -> tuple[int, dict[str, str], bytes]:
        try:
            connection.request(method, target, body, headers)
        except (BrokenPipeError, ConnectionResetError):
            # A node that refuses a long body may answer and close before it has read it all.
            if body is None:
                raise
        response = connection.getresponse()
        fields = {name.lower(): value for name, value in response.getheaders()}
        return response.status, fields, response.read(self._answer_bytes_max + 1)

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
            raise self._failure("ERR", f"does not answer as a Sadik node does; {_ADDRESS_ADVICE}", None)
        return document

    def context_of(self, answer: HttpReply) -> str | None:
        """The context in the answer to a write; None if siblings remain.

        Raises:
            RemoteError: The answer does not come from a Sadik node.
        """
        if answer.status != http.client.NO_CONTENT:
            what = f"answers {answer.status}, not as a Sadik node does; {_ADDRESS_ADVICE}"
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
            open_ = status >= 500 and status not in _NOT_UNDERSTOOD and method not in _READS
            outcome = "unknown" if open_ else "refused"
            detail = f"{self.address} answers {status} {reason}, not as a Sadik node does; {_ADDRESS_ADVICE}"
            document = {"code": "ERR", "detail": detail}
            document["outcome"] = outcome
        document.setdefault("code", "ERR")
        document.setdefault("outcome", "refused")
        if document["code"] == "NOROUTE":
            document["detail"] = f"{self.address} does not know this; is it an older version?"
        if status == 401:
            doubt = doubt_about_secret(self._secret or b"")
            secret = f"user {self._user!r} with this password" if self._user else "this secret"
            what = f"does not take {secret}" + (f", which {doubt}" if doubt else "")
            if self._secret is None:
                what = "wants its secret; give --secret-file"
            document["detail"] = f"{self.address} {what}"
        return RemoteError(document, status)

    def _failure(
        self, code: str, what: str, error: Exception | None, outcome: str = "refused"
    ) -> RemoteError:
        reason = getattr(error, "strerror", None) or (str(error) if error is not None else "")
        # The text of a timeout would only repeat the message.
        told = f": {reason}" if reason and not isinstance(error, TimeoutError) else ""
        if isinstance(error, TimeoutError) and code == "UNREACHABLE":
            told = ": no answer"
        if isinstance(error, ConnectionRefusedError):
            told += _REFUSES_CONNECTIONS
        if outcome == "unknown":
            told += "; what was asked may have been done"
        return RemoteError({"code": code, "detail": f"{self.address} {what}{told}", "outcome": outcome})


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
