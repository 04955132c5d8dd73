"""The HTTP requests of exports and imports (``/v1/lines``).

They are idempotent, so ``Remote`` retries them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from http import HTTPStatus
from itertools import chain
from queue import SimpleQueue
from typing import Any, Final

from sadik.api.http.protocol.paths import escape
from sadik.api.http.routes.backup_routes import CURSOR_HEADER, ORDER_HEADER
from sadik.cli.remote import Document, HttpReply, Remote, RemoteError
from sadik.env.entropy import SystemEntropy
from sadik.env.worker import run_aside
from sadik.shell import quoted

BODY_BYTES: Final = 512 << 10
"""The usual size of an import request. Proxies such as nginx accept 1 MiB by default."""
_REQUEST_BYTES: Final = 100 << 20
"""A larger collection is sent as an upload, so that neither side holds it in memory."""
_SLOWEST_BYTES_PER_S: Final = 100_000
_HEADERS: Final = {"Content-Type": "application/x-ndjson"}
_START: Final = "0:"
_TIMEOUT_S: Final = 120
"""The timeout of a request. It is long, because one page may have millions of elements."""


def pages_of(remote: Remote, bucket: bytes) -> Iterator[bytes]:
    """The lines of a bucket. A large collection spans several pages. Raises RemoteError.

    Another thread fetches one page ahead, so the node works while the caller does. The caller must not use
    ``remote`` before the last page.
    """
    pages, fetched = _requested_pages(remote, bucket), SimpleQueue[bytes | Exception]()

    def fetch() -> None:
        try:
            fetched.put(next(pages, b""))
        except Exception as error:  # noqa: BLE001
            fetched.put(error)

    run_aside(fetch)
    while page := fetched.get():
        if isinstance(page, Exception):
            raise page
        run_aside(fetch)
        yield page


def _requested_pages(remote: Remote, bucket: bytes) -> Iterator[bytes]:
    cursor, order = _START, ""
    while cursor:
        try:
            answer = _ask(remote, "GET", bucket, query={"cursor": cursor})
        except RemoteError as error:
            if cursor != _START or error.status != HTTPStatus.BAD_REQUEST:
                raise
            # Older nodes reject this cursor, because they never end a page within a key.
            cursor = "0"
            continue
        before, order = order, answer.headers.get(ORDER_HEADER.lower(), order)
        if before not in ("", order):
            detail = f"bucket {quoted(bucket)} was converted during its export: export it again"
            raise RemoteError({"code": "UNAVAILABLE", "detail": detail, "outcome": "refused"})
        if answer.body:
            yield answer.body
        cursor = answer.headers.get(CURSOR_HEADER.lower(), "")


def post_lines(remote: Remote, bucket: bytes, lines: Iterable[bytes]) -> Document:
    """Import lines that end with a newline as one body, so that no collection among them is cut in two.

    A body that is too large for one request, a proxy or the node is sent as an upload. Raises RemoteError.
    """
    rest, taken, size = iter(lines), list[bytes](), 0
    for line in rest:
        taken.append(line)
        if size > _REQUEST_BYTES:
            return _upload(remote, bucket, chain(taken, rest))
        size += len(line)
    try:
        return _post(remote, bucket, b"".join(taken))
    except RemoteError as error:
        if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE or size <= BODY_BYTES:
            raise
    return _upload(remote, bucket, taken)


def _upload(remote: Remote, bucket: bytes, pieces: Iterable[bytes]) -> Document:
    """Send a body in parts (``api/http/routes/uploads.py``). The node imports it once it has the last one."""
    upload, offset, rest = {"upload": SystemEntropy().random_bytes(16).hex()}, 0, bytearray()
    is_importing = False
    try:
        for piece in pieces:
            rest += piece
            while len(rest) > BODY_BYTES:
                _post(remote, bucket, rest[:BODY_BYTES], upload | {"offset": offset})
                del rest[:BODY_BYTES]
                offset += BODY_BYTES
        is_importing = True
        document = _post(remote, bucket, rest, upload | {"offset": offset, "last": 1}, offset)
    except BaseException as error:
        if "takes no parameters" in str(error) and isinstance(error, RemoteError):
            raise reworded(error, f"{remote.address} runs an older version: upgrade it") from None
        # If the last part got no response, the node may still be importing, so the upload is left to expire.
        if not is_importing or (isinstance(error, RemoteError) and not error.maybe_applied):
            with suppress(RemoteError):
                remote.ask("DELETE", _path(bucket), query=upload)
        raise
    with suppress(RemoteError):
        _ask(remote, "DELETE", bucket, query=upload)
    return document


def _post(
    remote: Remote,
    bucket: bytes,
    body: bytes | bytearray,
    query: Mapping[str, object] | None = None,
    uploaded_bytes: int = 0,
) -> Document:
    timeout_s = _TIMEOUT_S + (uploaded_bytes + len(body)) // _SLOWEST_BYTES_PER_S
    return remote.parsed(
        _ask(remote, "POST", bucket, timeout_s, headers=_HEADERS, body=bytes(body), query=query)
    )


def stopped(error: RemoteError, written: str) -> RemoteError:
    """The error that ends an import after some keys have been written."""
    cause = error.document["detail"].replace("; nothing was done", "")
    return reworded(error, f"{cause}; the import stopped after at least {written}, and can be run again")


def reworded(error: RemoteError, detail: str) -> RemoteError:
    return RemoteError({**error.document, "detail": detail}, error.status)


def _ask(remote: Remote, method: str, bucket: bytes, timeout_s: float = _TIMEOUT_S, **sent: Any) -> HttpReply:
    return remote.ask(method, _path(bucket), timeout_s=timeout_s, idempotent=True, **sent)


def _path(bucket: bytes) -> str:
    return f"/v1/lines/{escape(bucket)}"
