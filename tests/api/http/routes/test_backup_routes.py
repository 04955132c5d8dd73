"""Backup routes: file chunks, pages of JSON lines, and the one content type that each route accepts."""

from __future__ import annotations

import pytest

from tests.api.http_harness import Harness, run

JSON = {"Content-Type": "application/json"}


def test_checkpoint_is_created_read_and_released() -> None:
    async def test(http: Harness) -> None:
        checkpoint = (await http.request("POST", "/v1/checkpoints", JSON, b'{"of": "log"}')).json()
        assert checkpoint["files"] == [{"name": "log/0000000001.segment", "bytes": 5}]
        piece = await http.request("GET", "/v1/checkpoints?checkpoint=c&file=log/1&offset=2")
        assert (piece.headers["content-type"], piece.body) == ("application/octet-stream", b"tes")
        assert (await http.request("DELETE", "/v1/checkpoints?checkpoint=c")).status == 204
        assert http.backups.checkpoints.released == ["c"]  # type: ignore[attr-defined]

    run(test)


def test_page_of_lines_has_the_cursor_of_the_next_page() -> None:
    async def test(http: Harness) -> None:
        first = await http.request("GET", "/v1/lines/b")
        assert (first.headers["content-type"], first.headers["x-sadik-cursor"]) == (
            "application/x-ndjson",
            "5",
        )
        last = await http.request("GET", "/v1/lines/b?cursor=5")
        assert (last.status, "x-sadik-cursor" in last.headers) == (200, False)

    run(test)


@pytest.mark.parametrize(
    "query",
    [
        "",
        "?checkpoint=c",
        "?checkpoint=c&file=f&offset=-1",
        "?checkpoint=c&file=f&offset=1.5",
        "?checkpoint=c&file=f&offset=" + "9" * 30,
        "?checkpoint=c&file=f&offset=\u0661",
        "?checkpoint=c&file=f&offset=0&more=1",
    ],
)
def test_invalid_checkpoint_query_is_refused(query: str) -> None:
    async def test(http: Harness) -> None:
        assert (await http.request("GET", f"/v1/checkpoints{query}")).status == 400

    run(test)


def test_body_of_another_content_type_is_refused() -> None:
    """A form on a web page can post text without the user's consent (CSRF)."""

    async def test(http: Harness) -> None:
        for path, kind in (("/v1/checkpoints", "text/plain"), ("/v1/restore", "application/json")):
            assert (await http.request("POST", path, {"Content-Type": kind}, b"{}")).status == 415
            assert (await http.request("POST", path, {}, b"{}")).status == 415

    run(test)
