"""One HTTP connection: timeouts and size limits of request heads, pipelining, and input that is not HTTP."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp import web

from sadik.api.http import HttpLimits
from tests.api.fuzz_http import FakeTransport
from tests.api.http_harness import HOST_HEADER, QUICK_LIMITS, Harness, problem, run, send_raw


@pytest.mark.parametrize(
    "data",
    [
        b"GET  /v1/status HTTP/1.1\r\n\r\n",
        b"GET /v1/status HTTP/1.1\r\n\r\n",
        b"GET /v1/status HTTP/3.0\r\nHost: a\r\n\r\n",
        b"*1\r\n$4\r\nPING\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\x00" * 100,
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ],
)
def test_non_http_input_gets_a_problem_document_and_a_close(data: bytes) -> None:
    """Redis clients, TLS and HTTP/2 find this port too."""

    async def test(http: Harness) -> None:
        client, answer = await send_raw(http, data)
        assert problem(answer) == (400, "ERR")
        assert answer.headers["date"].endswith(" GMT")
        assert await client.closed()
        assert http.sample("sadik_http_malformed_total") == 1

    run(test)


@pytest.mark.parametrize("line", [b"GET /v1/status", b"GET /v1/status HTTP/2.0"])
def test_other_versions_are_refused(line: bytes) -> None:
    """The parser accepts HTTP/0.9, which makes cross-protocol request smuggling easy."""

    async def test(http: Harness) -> None:
        headers = b"\r\nHost: a" if b"HTTP" in line else b""
        client, answer = await send_raw(http, line + headers + b"\r\n\r\n")
        assert problem(answer) == (505, "ERR")
        assert answer.version == "HTTP/1.1"
        assert await client.closed()

    run(test)


def test_request_line_fields_and_whole_head_have_size_limits() -> None:
    """414 for the request line; 431 for a long field, too many fields, or too large a total."""

    async def test(http: Harness) -> None:
        _, answer = await send_raw(http, b"GET /" + b"a" * 300_000 + b" HTTP/1.1\r\n" + HOST_HEADER + b"\r\n")
        assert problem(answer) == (414, "LIMIT")
        _, answer = await send_raw(
            http, b"GET / HTTP/1.1\r\n" + HOST_HEADER + b"A: " + b"b" * 17_000 + b"\r\n\r\n"
        )
        assert problem(answer) == (431, "LIMIT")
        _, answer = await send_raw(http, b"GET / HTTP/1.1\r\n" + HOST_HEADER + b"A: b\r\n" * 65 + b"\r\n")
        assert problem(answer) == (431, "LIMIT")
        client = await http.connect()
        await client.send(b"GET / HTTP/1.1\r\n" + HOST_HEADER)
        field = b"b" * 16_000 + b"\r\n"
        for number in range(40):
            await client.send(b"A%d: " % number + field)
        assert problem(await client.answer()) == (431, "LIMIT")

    run(test)


@pytest.mark.parametrize("turns", range(6))
def test_a_body_right_behind_a_long_head_is_not_counted_as_head(turns: int) -> None:
    """Several event loop turns pass between parser and handler, and more of the body may arrive in them."""

    async def test(http: Harness) -> None:
        transport = FakeTransport(asyncio.get_running_loop())
        transport.protocol = connection = http.server.connect()
        connection.connection_made(transport)
        head = (
            b"PUT /v1/kv/b/"
            + b"%41" * 65_000
            + b" HTTP/1.1\r\n"
            + HOST_HEADER
            + b"Content-Length: 320000\r\n\r\n"
        )
        connection.data_received(head[:-10])
        connection.data_received(head[-10:] + b"x" * 160_000)
        for _ in range(turns):
            await asyncio.sleep(0)
        connection.data_received(b"x" * 160_000)
        await http.until(lambda: bool(transport.written))
        assert transport.written.startswith(b"HTTP/1.1 204 ")
        transport.close()

    run(test)


def test_a_slow_head_is_closed_and_a_fast_client_is_not() -> None:
    """A client that trickles its head (Slowloris) would hold a connection forever."""

    async def test(http: Harness) -> None:
        slow, fast = await http.connect(), await http.connect()
        await slow.send(b"GET /v1/status HTTP/1.1\r\nX: ")

        async def trickle() -> None:
            while True:
                slow.writer.write(b"x")
                await asyncio.sleep(0.02)

        trickling = asyncio.create_task(trickle())
        answer = await slow.answer()
        trickling.cancel()
        assert problem(answer) == (408, "TIMEOUT")
        assert (await fast.request("GET", "/health")).status == 200
        assert http.sample("sadik_http_late_heads_total") == 1
        # An idle connection between requests has sent nothing, so it is not late.
        http.server.connections.close_late_heads(asyncio.get_running_loop().time() + 60)
        assert (await fast.request("GET", "/health")).status == 200

    run(test, QUICK_LIMITS)


def test_an_idle_connection_is_closed() -> None:
    """Even one that never sent a request."""

    async def test(http: Harness) -> None:
        silent, used = await http.connect(), await http.connect()
        assert (await used.request("GET", "/health")).status == 200
        assert await silent.closed()
        assert await used.closed()

    run(test, HttpLimits(idle_timeout_s=0.2))


def test_connection_beyond_the_limit_gets_503() -> None:
    """The extra client is told why, and can connect once another has disconnected."""

    async def test(http: Harness) -> None:
        clients = [await http.connect() for _ in range(3)]
        for client in clients:
            assert (await client.request("GET", "/health")).status == 200
        refused = await http.connect()
        answer = await refused.request("GET", "/v1/status")
        assert problem(answer) == (503, "BUSY")
        assert answer.headers["retry-after"] == "1"
        assert await refused.closed()
        assert http.sample("sadik_http_connections_refused_total") == 1
        await clients[0].close()
        await http.until(lambda: len(http.server.connections.open) == 2)
        assert (await http.request("GET", "/health")).status == 200

    run(test, HttpLimits(connections_max=3))


def test_pipelined_requests_are_answered_in_order() -> None:
    """Even when the first is slow."""

    async def test(http: Harness) -> None:
        http.coordinator.gate = asyncio.Event()
        client = await http.connect()
        keys = [b"%d" % number for number in range(40)]
        for key in keys:
            await client.send(
                b"PUT /v1/kv/b/" + key + b" HTTP/1.1\r\n" + HOST_HEADER + b"Content-Length: 2\r\n\r\nab"
            )
        await client.send(b"GET /nowhere HTTP/1.1\r\n" + HOST_HEADER + b"\r\n")
        await http.until(lambda: bool(http.coordinator.calls))
        http.coordinator.gate.set()
        statuses = [(await client.answer()).status for _ in range(41)]
        assert statuses == [204] * 40 + [404]
        assert [call[2] for call in http.coordinator.calls] == keys

    run(test)


@pytest.mark.parametrize(
    ("protocol", "is_pipelined"), [(b"h2c", False), (b"websocket", False), (b"websocket", True)]
)
def test_an_upgrade_is_declined_and_the_connection_stays_usable(protocol: bytes, is_pipelined: bool) -> None:
    """``curl --http2`` and Java's client offer h2c. aiohttp's parser drops a pipeline behind that offer."""
    offer = (
        b"GET /health HTTP/1.1\r\n" + HOST_HEADER + b"Connection: Upgrade\r\nUpgrade: %s\r\n\r\n" % protocol
    )
    requests = [offer, offer, b"GET /nowhere HTTP/1.1\r\n" + HOST_HEADER + b"\r\n"]

    async def test(http: Harness) -> None:
        client = await http.connect()
        if is_pipelined:
            await client.send(b"".join(requests))
        for request, status in zip(requests, [200, 200, 404], strict=True):
            if not is_pipelined:
                await client.send(request)
            assert (await client.answer()).status == status

    run(test)


@pytest.mark.parametrize("protocol", [b"h2c", b"websocket"])
def test_a_write_that_offers_an_upgrade_keeps_its_body(protocol: bytes) -> None:
    async def test(http: Harness) -> None:
        client = await http.connect()
        offer = b"Connection: Upgrade\r\nUpgrade: %s\r\nContent-Length: 5\r\n\r\n" % protocol
        await client.send(b"PUT /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + offer + b"hello")
        assert (await client.answer()).status == 204
        assert (await client.request("GET", "/v1/kv/b/k")).body == b"hello"

    run(test)


def test_an_upgrade_that_is_answered_before_its_body_does_not_block_the_next_request() -> None:
    async def test(http: Harness) -> None:
        client = await http.connect()
        offer = b"Connection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 5\r\n\r\n"
        await client.send(b"GET /health HTTP/1.1\r\n" + HOST_HEADER + offer)
        assert (await client.answer()).status == 200
        await client.send(b"hello")
        assert (await client.request("GET", "/health")).status == 200

    run(test)


def test_aiohttp_still_has_the_private_fields_that_a_connection_sets() -> None:
    """If aiohttp renamed them, setting the old names would silently do nothing."""
    limits = {"_max_msg_queue_size", "_msg_queue_resume_size", "_next_keepalive_close_time"}
    assert limits | {"_waiter", "_current_request", "_request_in_progress"} <= {*web.RequestHandler.__slots__}


def test_pipelined_heads_are_not_read_without_bound() -> None:
    """Requests with the longest keys behind a slow one stop being read, instead of being held in memory."""

    async def test(http: Harness) -> None:
        http.coordinator.gate = asyncio.Event()
        client = await http.connect()
        request = b"GET /v1/kv/b/" + b"%41" * 65_535 + b" HTTP/1.1\r\n" + HOST_HEADER + b"\r\n"
        sent = 0

        async def push() -> None:
            nonlocal sent
            for _ in range(100):
                client.writer.write(request)
                await client.writer.drain()
                sent += 1

        with pytest.raises(TimeoutError):
            await asyncio.wait_for(push(), 0.5)
        # Socket buffers absorb a few megabytes; nineteen more must have stayed with the client.
        assert sent * len(request) < 12 << 20
        (connection,) = http.server.connections.open
        held = sum(len(message.path) for message, _ in connection._messages)
        assert held <= 2 * len(request) + (512 << 10)
        http.coordinator.gate.set()
        client.writer.transport.abort()

    run(test)
