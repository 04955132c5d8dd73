"""Bodies in flight: unread responses, and the remaining body of a request that was already answered."""

from __future__ import annotations

import asyncio
import socket
import time

import pytest

from sadik.api.http import HttpLimits
from tests.api.fuzz_http import FakeTransport
from tests.api.http_harness import Harness, run

HOST = b"Host: localhost\r\n"


def test_responses_in_flight_share_one_memory_budget() -> None:
    """Slow readers of large values are refused before they exhaust memory, as slow senders are."""

    async def test(http: Harness) -> None:
        await http.request("PUT", "/v1/kv/b/k", {}, b"x" * (8 << 20))
        loop = asyncio.get_running_loop()
        socks = []
        for _ in range(10):
            sock = socket.socket()
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            sock.setblocking(False)
            await loop.sock_connect(sock, ("127.0.0.1", http.port))
            await loop.sock_sendall(sock, b"GET /v1/kv/b/k HTTP/1.1\r\n" + HOST + b"\r\n")
            socks.append(sock)
        # Give the server time to write every response that it would buffer.
        for _ in range(200):
            await asyncio.sleep(0.001)
        held = sum(c._socket.get_write_buffer_size() for c in http.server.connections.open if c._socket)
        used = http.server.application.budget.used
        for sock in socks:
            sock.close()
        assert held <= 24 << 20, f"{held >> 20} MiB of answers are held, {used >> 20} MiB are counted"

    run(test, HttpLimits(transfer_bytes_max=20 << 20))


def test_unread_body_is_not_parsed_as_the_next_head() -> None:
    """A PUT that is refused before its body is read gets one response, and the next request gets its own."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        await client.send(b"PUT /v1/kv/b/k?q=1 HTTP/1.1\r\n" + HOST + b"Content-Length: 1000000\r\n\r\n")
        assert (await client.answer()).status == 400
        for _ in range(10):
            await client.send(b"x" * 100_000)
            await asyncio.sleep(0.005)
        again = await client.request("PUT", "/v1/kv/b/k", {}, b"1")
        assert again.status == 204

    run(test)


def test_unread_body_does_not_start_the_head_timeout() -> None:
    """After the rest of a refused body the connection is idle, so the 30 s head timeout does not apply."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        await client.send(b"PUT /v1/kv/b/k?q=1 HTTP/1.1\r\n" + HOST + b"Content-Length: 10\r\n\r\n")
        assert (await client.answer()).status == 400
        await client.send(b"x" * 10)
        late = time.monotonic() + 0.6
        await http.until(lambda: time.monotonic() > late)
        again = await client.request("PUT", "/v1/kv/b/k", {}, b"1")
        assert again.status == 204

    run(test, HttpLimits(request_timeout_s=0.2))


@pytest.mark.parametrize("turns", range(5))
def test_body_right_behind_its_head_is_not_counted_as_head(turns: int) -> None:
    """Even with the smallest head limits an operator may set: an applied write is not reported as refused."""

    async def test(http: Harness) -> None:
        transport = FakeTransport(asyncio.get_running_loop())
        transport.protocol = connection = http.server.connect()
        connection.connection_made(transport)
        connection.data_received(b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST + b"Content-Length: 100000\r\n\r\n")
        for _ in range(turns):
            await asyncio.sleep(0)
        connection.data_received(b"x" * 100_000)
        await http.until(lambda: bool(transport.written))
        for _ in range(20):
            await asyncio.sleep(0)
        assert transport.written.startswith(b"HTTP/1.1 204 ")
        transport.close()

    run(test, HttpLimits(line_bytes_max=8 << 10, field_bytes_max=4 << 10))


HOST = b"Host: localhost\r\n"


def test_refusal_instead_of_100_ends_the_connection() -> None:
    """The client does not send the body, so the next request on this connection would be mistaken for it."""

    async def test(http: Harness) -> None:
        http.coordinator.is_ready = False
        client = await http.connect()
        await client.send(
            b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST + b"Expect: 100-continue\r\nContent-Length: 1000\r\n\r\n"
        )
        refused = await client.answer()
        assert refused.status == 503
        # Go's client reused a connection without this header until CVE-2024-24791 was fixed.
        assert refused.headers.get("connection") == "close"
        await client.send(b"x" * 1000 + b"GET /health HTTP/1.1\r\n" + HOST + b"\r\n")
        assert await client.closed()

    run(test)


@pytest.mark.parametrize(
    ("request_line", "field", "status"),
    [
        ("PUT /v1/kv/b/k HTTP/1.1", "Transfer-Encoding: gzip, chunked", 501),
        ("PUT /v1/kv/b/k HTTP/1.1", "Transfer-Encoding: deflate,chunked", 501),
        ("POST /v1/layout/stage HTTP/1.1", "Transfer-Encoding: gzip, chunked", 501),
        ("PUT /v1/kv/b/k HTTP/1.1", "Transfer-Encoding: chunked, gzip", 400),
        ("PUT /v1/kv/b/k HTTP/1.0", "Transfer-Encoding: chunked", 400),
        ("PUT /v1/kv/b/k HTTP/1.1", "Content-Encoding: identity\r\nContent-Encoding: gzip", 415),
        ("PUT /v1/kv/b/k HTTP/1.1", "Content-Encoding: identity, br", 415),
        ("PUT /v1/buckets/b HTTP/1.1", "Content-Range: bytes 0-2/9", 400),
        ("PUT /v1/buckets/b HTTP/1.1", "If-Match: *", 400),
        ("PUT /v1/kv/b/k HTTP/1.1", "Expect: 200-ok", 417),
    ],
)
def test_partial_or_encoded_body_is_never_stored(request_line: str, field: str, status: int) -> None:
    """The body is only a range of the value, or has an encoding that would be lost."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        framing = "" if "Transfer" in field else "Transfer-Encoding: chunked\r\n"
        head = f"{request_line}\r\n{field}\r\n{framing}Content-Type: application/json\r\n"
        await client.send(head.encode() + HOST + b"\r\n3\r\nabc\r\n0\r\n\r\n")
        answer = await client.answer()
        assert (answer.status, answer.headers["server"]) == (status, "sadik")
        assert answer.json()["status"] == status
        assert not http.coordinator.held
        assert not http.cluster.orders

    run(test)


def test_chunked_body_is_stored_without_its_framing() -> None:
    async def test(http: Harness) -> None:
        client = await http.connect()
        head = b"PUT /v1/kv/b/k HTTP/1.1\r\nTransfer-Encoding: Chunked\r\n" + HOST + b"\r\n"
        await client.send(head + b"3\r\nabc\r\n2;x=y\r\nde\r\n0\r\n\r\n")
        assert (await client.answer()).status == 204
        assert (await client.request("GET", "/v1/kv/b/k")).body == b"abcde"

    run(test)
