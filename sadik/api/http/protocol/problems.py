"""Converts errors to HTTP responses: a status and a problem document (RFC 9457).

The document has these members in addition to the standard ones:

* ``code``: the error's stable code.
* ``outcome``, for requests that reached the cluster: "refused" if certainly nothing was changed, or "unknown"
  if a write may have been applied.
* ``required``, ``received`` and ``replicas`` (each replica's reason), if a quorum was missed.
* ``retry_after_ms``, if a rate limit was exceeded.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

import msgspec

from sadik.api.http.protocol.response import Response
from sadik.env.tracebacks import drop_traceback
from sadik.errors import (
    ConditionFailed,
    CorruptRecord,
    InternalError,
    InvalidRequest,
    LimitReached,
    Overloaded,
    QuorumMissed,
    SadikError,
    StorageError,
    StorageFull,
    TooManyRequests,
    Unavailable,
    WrongType,
)

_log = logging.getLogger("sadik.http")

MEDIA_TYPE: Final = "application/problem+json"

_RETRY_S: Final = 1
"""Value of ``Retry-After``: overload and start-up take about this long, and the header has whole seconds."""

# The most derived class first. Any other error is a bug of the node.
_STATUS: Final[tuple[tuple[type[SadikError], int], ...]] = (
    (LimitReached, 422),
    (WrongType, 409),
    (ConditionFailed, 412),
    (InvalidRequest, 400),
    (TooManyRequests, 429),
    (Unavailable, 503),
    (StorageFull, 507),
    (CorruptRecord, 500),
    (StorageError, 503),
)


class ProblemError(SadikError):
    """An error with an HTTP status of its own.

    Attributes:
        members: Further members of the document.
        headers: Further headers of the answer.
        close: The connection must be closed, for example because the body was not read.
    """

    def __init__(
        self,
        status: int,
        code: str,
        detail: str,
        *,
        members: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        close: bool = False,
    ) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.members = dict(members or {})
        self.headers = dict(headers or {})
        self.close = close


def loading(reason: str = "") -> ProblemError:
    """The 503 error while default quorums cannot be met: after a start, or with too many nodes down.

    Args:
        reason: The reason why clients should ask other nodes, if that is the cause.
    """
    detail = reason or (
        "the node cannot serve data: too few nodes of the layout are up, or the layout is still empty "
        "(`sadik ring` lists the nodes, and `sadik join` adds one)"
    )
    return ProblemError(503, "LOADING", detail, headers=_retry())


def busy(detail: str, *, close: bool = False) -> ProblemError:
    """The 503 error for a limit of the whole server. Nothing was done."""
    return ProblemError(
        503, Overloaded.code, detail, members={"outcome": "refused"}, headers=_retry(), close=close
    )


def from_error(error: BaseException, *, writing: bool) -> ProblemError:
    """Convert any exception that a request has raised to a ``ProblemError``.

    Args:
        writing: The request was a write, so an unforeseen error leaves its outcome unknown.
    """
    if isinstance(error, ProblemError):
        return error
    status = next((status for kind, status in _STATUS if isinstance(error, kind)), 500)
    if not isinstance(error, SadikError) or isinstance(error, InternalError):
        # The text of a bug may show a user's data or a path; it goes to the log only.
        outcome = "unknown" if writing else "refused"
        detail = "internal error; see the node's log for details"
        return ProblemError(500, InternalError.code, detail, members={"outcome": outcome})
    members: dict[str, object] = {}
    headers: dict[str, str] = {}
    if isinstance(error, Unavailable | StorageError):
        members["outcome"] = "unknown" if error.maybe_applied else "refused"
    if isinstance(error, ConditionFailed):
        members["outcome"] = "refused"
    if isinstance(error, QuorumMissed):
        members["required"], members["received"] = error.required, error.received
        members["replicas"] = [{"node": node, "reason": reason} for node, reason in error.reasons]
    if isinstance(error, Overloaded):
        headers = _retry()
    if isinstance(error, TooManyRequests):
        members["retry_after_ms"] = error.retry_after_ms
        headers = {"Retry-After": str(max(math.ceil(error.retry_after_ms / 1000), _RETRY_S))}
    return ProblemError(status, error.code, str(error), members=members, headers=headers)


def handle_error(error: Exception, method: str) -> ProblemError:
    """The problem for the error that has ended a request. Logs a bug, and drops the error's traceback."""
    problem = from_error(error, writing=method not in ("GET", "HEAD"))
    if problem.status == 500:
        _log.error("%s failed: %s", method, problem.detail, exc_info=error)
    drop_traceback(error)
    return problem


def document(problem: ProblemError) -> bytes:
    """The problem document as JSON."""
    members = {
        "type": "about:blank",
        "title": HTTPStatus(problem.status).phrase,
        "status": problem.status,
        # Bytes of a request that are not UTF-8 come as lone surrogates, which JSON cannot hold.
        "detail": problem.detail.encode(errors="backslashreplace").decode(),
        "code": problem.code,
        **problem.members,
    }
    return msgspec.json.encode(members, enc_hook=str)


def render(problem: ProblemError) -> Response:
    """The response for a problem."""
    headers = {"Content-Type": MEDIA_TYPE, **problem.headers}
    return Response(problem.status, headers, document(problem), problem.close)


def _retry() -> dict[str, str]:
    return {"Retry-After": str(_RETRY_S)}


def raw_response(problem: ProblemError, wall_ms: int | None = None) -> bytes:
    """A whole HTTP response with an error, for a connection that then closes. ``wall_ms`` is its date."""
    body = document(problem)
    lines = [
        f"HTTP/1.1 {problem.status} {HTTPStatus(problem.status).phrase}",
        f"Content-Type: {MEDIA_TYPE}",
        f"Content-Length: {len(body)}",
        *(f"{name}: {text}" for name, text in problem.headers.items()),
        *([] if wall_ms is None else [f"Date: {formatdate(wall_ms // 1000, usegmt=True)}"]),
        "Server: sadik",
        "Connection: close",
    ]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body
