"""The requests for lines of JSON. They wait as long as the limits of the user and the bucket demand."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from http import HTTPStatus
from queue import SimpleQueue
from typing import Any, Final

from sadik.api.http.backup_routes import CURSOR_HEADER, ORDER_HEADER
from sadik.api.http.paths import escape
from sadik.cli.remote import Document, HttpReply, Remote, RemoteError
from sadik.env.worker import run_aside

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
            # An earlier version ends no page within a key.
            cursor = "0"
            continue
        before, order = order, answer.headers.get(ORDER_HEADER.lower(), order)
        if before not in ("", order):
            detail = f"bucket {escape(bucket)} was converted during its export: export it again"
            raise RemoteError({"code": "UNAVAILABLE", "detail": detail, "outcome": "refused"})
        if answer.body:
            yield answer.body
        cursor = answer.headers.get(CURSOR_HEADER.lower(), "")


def post_lines(remote: Remote, bucket: bytes, body: bytes) -> Document:
    """Write some lines into a bucket. Raises RemoteError."""
    return remote.parsed(_ask(remote, "POST", bucket, headers=_HEADERS, body=body))


def pause(milliseconds: int) -> None:
    asyncio.run(asyncio.sleep(milliseconds / 1000))


def _ask(remote: Remote, method: str, bucket: bytes, **sent: Any) -> HttpReply:
    while True:
        try:
            return remote.ask(method, f"/v1/lines/{escape(bucket)}", timeout_s=_TIMEOUT_S, **sent)
        except RemoteError as error:
            if error.status != HTTPStatus.TOO_MANY_REQUESTS:
                raise
            pause(error.document["retry_after_ms"])
