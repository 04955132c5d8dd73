"""Graceful shutdown: requests in flight finish, within a grace period."""

from __future__ import annotations

import asyncio

import pytest

from tests.api.http_harness import HOST_HEADER, Harness, run


@pytest.mark.parametrize(("method", "body", "status"), [("GET", None, 200), ("PUT", b"ab", 204)])
def test_stop_lets_requests_in_progress_finish(method: str, body: bytes | None, status: int) -> None:
    """New connections are refused, idle ones are closed, and a waiting client gets its response."""

    async def test(http: Harness) -> None:
        idle, waiting = await http.connect(), await http.connect()
        assert (await idle.request("PUT", "/v1/kv/b/k", {}, b"old")).status == 204
        http.coordinator.gate = asyncio.Event()
        answer = asyncio.create_task(waiting.request(method, "/v1/kv/b/k", {}, body))
        await http.until(lambda: len(http.coordinator.calls) == 2)
        stopping = asyncio.create_task(http.server.stop(10))
        assert await idle.closed()
        with pytest.raises(ConnectionError):
            await asyncio.open_connection("127.0.0.1", http.port)
        http.coordinator.gate.set()
        assert (await answer).status == status
        assert await waiting.closed()
        await stopping

    run(test)


def test_stop_does_not_wait_longer_than_its_grace_period() -> None:
    """A request that never finishes is abandoned."""

    async def test(http: Harness) -> None:
        http.coordinator.gate = asyncio.Event()
        client = await http.connect()
        await client.send(b"GET /v1/kv/b/k HTTP/1.1\r\n" + HOST_HEADER + b"\r\n")
        await http.until(lambda: bool(http.coordinator.calls))
        started = asyncio.get_running_loop().time()
        await http.server.stop(0.1)
        assert asyncio.get_running_loop().time() - started < 2
        assert await client.closed()

    run(test)
