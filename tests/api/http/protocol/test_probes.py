"""Health probes are served even when clients occupy all other connections."""

from __future__ import annotations

import pytest

from sadik.api.http import HttpLimits
from sadik.api.http.protocol.probes import CONNECTIONS_MAX, Probes
from sadik.api.http.protocol.problems import busy
from tests.api.http_harness import Harness, problem, run

FULL = HttpLimits(connections_max=1, linger_s=0.2)


def test_probes_are_answered_while_all_connections_are_in_use() -> None:
    """Otherwise a service manager would restart a healthy node just when it is busiest."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        expected = {target: await client.request("GET", target) for target in ("/health", "/ready?by=probe")}
        for target, usual in expected.items():
            for method in ("GET", "HEAD"):
                probe = await http.connect()
                answer = await probe.request(method, target)
                assert answer.status == 200
                assert answer.headers["content-type"] == usual.headers["content-type"]
                assert answer.body == (usual.body if method == "GET" else b"")
                assert await probe.closed()
        http.coordinator.is_ready = False
        assert problem(await http.request("GET", "/ready")) == (503, "LOADING")
        assert (await http.request("GET", "/health")).status == 200
        assert http.sample("sadik_http_connections_refused_total") == 0
        for method, target in (("GET", "/v1/status"), ("GET", "/healthy"), ("PUT", "/health")):
            assert problem(await http.request(method, target)) == (503, "BUSY")
        assert http.sample("sadik_http_connections_refused_total") == 3
        assert (await client.request("GET", "/v1/status")).status == 200

    run(test, FULL)


def test_silent_clients_occupy_probe_connections_only_briefly() -> None:
    """They get 503 after a short wait, or immediately once the probe connections are all in use."""

    async def test(http: Harness) -> None:
        await http.connect()
        await http.until(lambda: len(http.server.connections.open) == 1)
        silent = [await http.connect() for _ in range(CONNECTIONS_MAX)]
        await http.until(lambda: http.server.connections.probes.open == CONNECTIONS_MAX)
        assert problem(await (await http.connect()).answer()) == (503, "BUSY")
        for client in silent:
            assert problem(await client.answer()) == (503, "BUSY")
            assert await client.closed()
        await http.until(lambda: not http.server.connections.probes.open)
        assert (await http.request("GET", "/health")).status == 200

    run(test, HttpLimits(connections_max=1, linger_s=0.5))


@pytest.mark.parametrize(
    ("pieces", "status"),
    [
        ([b"GET /health HTTP/1.0\r\n\r\n"], b"200"),
        ([b"GET /hea", b"lth HTTP/1.1\r\nHost: a\r", b"\n\r", b"\n"], b"200"),
        ([b"GET /health HTTP/1.1\n\n"], b"200"),
        ([b"GET /health HTTP/1.1\r\n", b"X: " + b"x" * 20_000], b"503"),
        ([b"x" * 20_000], b"503"),
        ([b"GET /health\r\n"], b"503"),
        ([b"\n"], b"503"),
        ([b"GET /health HTTP/2.0\r\n"], b"503"),
    ],
)
def test_fragmented_request_is_answered_once_complete(pieces: list[bytes], status: bytes) -> None:
    refused: list[None] = []
    probes = Probes(lambda: True, busy("full"), lambda: refused.append(None), 1.0)
    head = b""
    for piece in pieces[:-1]:
        head += piece
        assert probes.answer(head) == b""
    assert probes.answer(head + pieces[-1]).split()[1] == status
    assert len(refused) == (status == b"503")
