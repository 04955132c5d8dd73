"""Exceeding a limit on size, time, connections or memory gets a response, and affects no other client."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket

import pytest

from sadik.api.http import HttpLimits
from sadik.api.http.protocol.transfers import ByteBudget, Reservation
from tests.api.http_harness import HOST_HEADER, QUICK_LIMITS, Harness, problem, run, send_raw

SMALL = HttpLimits(value_bytes_max=100_000, document_bytes_max=1000, linger_s=0.2)


def test_largest_value_is_accepted_and_one_byte_more_is_not() -> None:
    """413 comes before the body is sent, and nothing is stored."""

    async def test(http: Harness) -> None:
        assert (await http.request("PUT", "/v1/kv/b/k", {}, b"x" * 100_000)).status == 204
        client, answer = await send_raw(
            http, b"PUT /v1/kv/b/big HTTP/1.1\r\n" + HOST_HEADER + b"Content-Length: 100001\r\n\r\n"
        )
        assert problem(answer) == (413, "LIMIT")
        assert answer.headers["connection"] == "close"
        assert await client.closed()
        assert [key for _, key in http.coordinator.held] == [b"k"]

    run(test, SMALL)


def test_chunked_bodies_are_joined_and_limited() -> None:
    """A body without a length is read as it comes, up to the limit."""

    async def test(http: Harness) -> None:
        head = b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"Transfer-Encoding: chunked\r\n\r\n"
        _, answer = await send_raw(http, head + b"3\r\nabc\r\n10;x=y\r\n0123456789abcdef\r\n0\r\n\r\n")
        assert answer.status == 204
        assert (await http.request("GET", "/v1/kv/b/k")).body == b"abc0123456789abcdef"
        chunk = b"4000\r\n" + b"x" * 0x4000 + b"\r\n"
        _, answer = await send_raw(http, head.replace(b"b/k", b"b/big") + chunk * 7)
        assert problem(answer) == (413, "LIMIT")
        assert len(http.coordinator.held) == 1

    run(test, SMALL)


def test_documents_have_a_smaller_limit() -> None:
    """Bucket properties are not values."""

    async def test(http: Harness) -> None:
        answer = await http.request("PUT", "/v1/buckets/b", {}, b" " * 1001)
        assert problem(answer) == (413, "LIMIT")

    run(test, SMALL)


def test_100_continue_is_sent_only_if_the_request_is_acceptable() -> None:
    """curl sends Expect before large bodies: a refusal must come instead of 100, not after it."""

    async def test(http: Harness) -> None:
        head = b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"Expect: 100-continue\r\nContent-Length: "
        client, answer = await send_raw(http, head + b"5\r\n\r\n")
        assert answer.status == 100
        await client.send(b"hello")
        assert (await client.answer()).status == 204
        _, answer = await send_raw(http, head + b"100001\r\n\r\n")
        assert answer.status == 413
        bad_context = head.replace(b"Expect", b"X-Sadik-Context: x\r\nX-Sadik-Context: y\r\nExpect")
        _, answer = await send_raw(http, bad_context + b"5\r\n\r\n")
        assert answer.status == 400
        _, answer = await send_raw(http, head.replace(b"100-continue", b"200-ok") + b"5\r\n\r\n")
        assert answer.status == 417
        assert len(http.coordinator.held) == 1

    run(test, SMALL)


def test_compressed_bodies_are_refused() -> None:
    """Stored as is, they would lose their encoding; decompressed, a small body could exhaust memory."""

    async def test(http: Harness) -> None:
        answer = await http.request("PUT", "/v1/kv/b/k", {"Content-Encoding": "gzip"}, b"\x1f\x8b")
        assert problem(answer) == (415, "ENCODING")
        identity = await http.request("PUT", "/v1/kv/b/k", {"Content-Encoding": "identity"}, b"1")
        assert identity.status == 204

    run(test)


@pytest.mark.parametrize("half_close", [True, False])
def test_truncated_body_is_never_stored(half_close: bool) -> None:
    """Half a value would be a value that no client wrote."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        await client.send(b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"Content-Length: 10\r\n\r\nhalf")
        await http.until(lambda: http.server.application.budget.used == 4)
        if half_close:
            client.writer.write_eof()
        else:
            client.writer.transport.abort()
        await http.until(lambda: not http.server.connections.open)
        assert not http.coordinator.calls
        assert http.server.application.budget.used == 0

    run(test)


@pytest.mark.parametrize(
    "head",
    [
        b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
        b"Content-Length: 5\r\nContent-Length: 6\r\n",
        b"Content-Length: 5\r\nContent-Length: 5\r\n",
        b"Content-Length: -1\r\n",
        b"Content-Length: 5x\r\n",
        b"Content-Length: +5\r\n",
        b"Transfer-Encoding: chunked, gzip\r\n",
        b"Transfer-Encoding : chunked\r\n",
        b"Host: other\r\n",
        b"Content-Type: a/b\r\nContent-Type: c/d\r\n",
        b"X-A: b\r\n continued: c\r\n",
        b"X-A: \x00\r\n",
        b"X A: b\r\n",
        b": b\r\n",
        b"\xff: b\r\n",
        b"X-A: b\rX-B: c\r\n",
    ],
)
def test_ambiguous_framing_is_refused(head: bytes) -> None:
    """Framing that two servers parse differently allows request smuggling."""

    async def test(http: Harness) -> None:
        client, answer = await send_raw(
            http, b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + head + b"\r\n0\r\n\r\n"
        )
        assert problem(answer)[0] == 400
        assert await client.closed()
        assert not http.coordinator.calls

    run(test)


def test_slow_body_times_out_and_its_memory_is_released() -> None:
    """A body must arrive at a minimum rate."""

    async def test(http: Harness) -> None:
        _, answer = await send_raw(
            http, b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"Content-Length: 10\r\n\r\nhalf"
        )
        assert problem(answer) == (408, "TIMEOUT")
        assert not http.coordinator.calls
        assert http.server.application.budget.used == 0

    run(test, QUICK_LIMITS)


def test_slow_body_at_the_minimum_rate_is_accepted() -> None:
    """The timeout grows with the bytes received, so that large values on slow links are not cut off."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        await client.send(b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"Content-Length: 80000\r\n\r\n")
        for _ in range(8):
            await client.send(b"x" * 10_000)
            await asyncio.sleep(0.08)
        assert (await client.answer()).status == 204

    run(test, HttpLimits(request_timeout_s=0.4, transfer_bytes_s_min=100_000))


def test_a_client_that_does_not_read_is_cut_off() -> None:
    """Its responses are buffered for a bounded time, and count against the budget meanwhile."""

    async def test(http: Harness) -> None:
        await http.request("PUT", "/v1/kv/b/k", {}, b"x" * (8 << 20))
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", http.port))
        await asyncio.get_running_loop().sock_sendall(
            sock, b"GET /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"\r\n"
        )
        await http.until(lambda: http.server.application.budget.used >= 8 << 20)
        await http.until(lambda: http.sample("sadik_http_answers_cut_off_total") == 1)
        assert http.server.application.budget.used == 0
        sock.close()

    run(test, HttpLimits(request_timeout_s=0.2, transfer_bytes_s_min=40 << 20))


def test_client_that_keeps_sending_and_never_reads_is_cut_off() -> None:
    """Responses without a body must not pile up either."""

    async def test(http: Harness) -> None:
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.setblocking(False)
        loop = asyncio.get_running_loop()
        await loop.sock_connect(sock, ("127.0.0.1", http.port))
        await http.until(lambda: bool(http.server.connections.open))
        (connection,) = http.server.connections.open
        assert connection.transport is not None
        # Shrink the send buffer: otherwise the kernel absorbs megabytes of responses before the server
        # notices.
        connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)

        async def keep_sending() -> None:
            request = b"HEAD /health HTTP/1.1\r\n" + HOST_HEADER + b"\r\n"
            with contextlib.suppress(ConnectionError):
                while True:
                    await loop.sock_sendall(sock, request * 100)

        await asyncio.wait_for(keep_sending(), 20)
        await http.until(lambda: http.sample("sadik_http_answers_cut_off_total") == 1)
        sock.close()

    run(test, QUICK_LIMITS)


def test_request_bodies_in_flight_share_one_memory_budget() -> None:
    """Concurrent large bodies are refused before they exhaust memory; Content-Length alone reserves
    nothing."""

    async def test(http: Harness) -> None:
        head = b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"Content-Length: 60000\r\n\r\n"
        idle = [await http.connect() for _ in range(5)]
        for client in idle:
            await client.send(head)
        assert (await http.request("PUT", "/v1/kv/b/a", {}, b"x" * 60_000)).status == 204
        await idle[0].send(b"x" * 59_000)
        await http.until(lambda: http.server.application.budget.used == 59_000)
        answer = await http.request("PUT", "/v1/kv/b/b", {}, b"x" * 60_000)
        assert problem(answer) == (503, "BUSY")
        assert json.loads(answer.body)["outcome"] == "refused"
        assert (await http.request("PUT", "/v1/kv/b/c", {}, b"x" * 40_000)).status == 204
        await idle[0].send(b"x" * 1000)
        assert (await idle[0].answer()).status == 204

    run(test, HttpLimits(transfer_bytes_max=100_000))


def test_sole_holder_may_exceed_the_budget() -> None:
    """A single value larger than the budget blocks other requests, but can be transferred."""
    budget = ByteBudget(10)
    first, second = Reservation(budget), Reservation(budget)
    assert first.take(8)
    assert first.take(50)
    assert not second.take(1)
    assert budget.used == 58
    first.release()
    assert budget.used == 0
