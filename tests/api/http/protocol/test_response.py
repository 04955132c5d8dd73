"""The status line and the general headers of responses."""

from __future__ import annotations

from email.utils import parsedate_to_datetime

import pytest

from sadik.api.http.protocol.problems import ProblemError
from tests.api.http.socketless import ask
from tests.api.http_harness import HOST_HEADER, Harness, problem, run, send_raw
from tests.node import cluster as virtual


@pytest.mark.parametrize(
    ("version", "asked", "answered", "is_kept"),
    [
        ("HTTP/1.1", "", None, True),
        ("HTTP/1.1", "Connection: close\r\n", "close", False),
        ("HTTP/1.0", "", None, False),
        ("HTTP/1.0", "Connection: keep-alive\r\n", "keep-alive", True),
    ],
)
def test_connection_is_kept_or_closed_as_the_request_asks(
    version: str, asked: str, answered: str | None, is_kept: bool
) -> None:
    async def test(http: Harness) -> None:
        client, answer = await send_raw(
            http, f"GET /health {version}\r\n{asked}".encode() + HOST_HEADER + b"\r\n"
        )
        assert (answer.version, answer.status, answer.headers.get("connection")) == (version, 200, answered)
        if is_kept:
            assert (await client.request("GET", "/health")).status == 200
        else:
            assert await client.closed()

    run(test)


def test_empty_value_has_a_content_length_and_204_and_304_have_none() -> None:
    async def test(http: Harness) -> None:
        client = await http.connect()
        written = await client.request("PUT", "/v1/kv/b/k", {}, b"")
        read = await client.request("GET", "/v1/kv/b/k")
        unchanged = await client.request("GET", "/v1/kv/b/k", {"If-None-Match": read.headers["etag"]})
        lengths = [(each.status, each.headers.get("content-length")) for each in (written, read, unchanged)]
        assert lengths == [(204, None), (200, "0"), (304, None)]

    run(test)


def test_line_break_in_a_header_is_never_sent() -> None:
    async def test(http: Harness) -> None:
        http.coordinator.fault = ProblemError(409, "ERR", "conflict", headers={"ETag": "a\r\nInjected: b"})
        answer = await http.request("GET", "/v1/kv/b/k")
        assert problem(answer) == (500, "INTERNAL")
        assert "injected" not in answer.headers

    run(test)


def test_date_follows_the_clock_of_the_node() -> None:
    async def scenario() -> None:
        async with virtual.Cluster(1) as cluster:
            for _ in range(3):
                await cluster.pass_s(1)
                headers = (await ask(cluster, "n1", "GET", "/health")).headers
                date_s = parsedate_to_datetime(headers["date"]).timestamp()
                assert (headers["server"], date_s) == ("sadik", cluster.running["n1"].clock.wall_ms() // 1000)

    virtual.run(scenario())
