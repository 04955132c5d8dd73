"""An idle connection keeps nothing of its last request or reply. ``tests/env/test_tls.py`` covers TLS."""

from __future__ import annotations

import asyncio
import gc
import tracemalloc

import pytest

from tests.api import http_harness
from tests.api.resp_node import turns
from tests.commands.nodes import BUCKETS, serving
from tests.node.cluster import run

VALUE = "v" * 120_000
WRONG_DIGEST = {"Content-Digest": f"sha-256=:{'A' * 43}=:"}
"""The node reads such a body but does not store it, so its simulated disk does not grow."""
POOL = 6
KEPT_BYTES_MAX = len(VALUE) // 4


async def bytes_per_connection(use) -> float:
    """The heap growth for each call of ``use``. The first calls fill what all connections share.

    The smaller of two measurements counts, because a timed sync grows the simulated disk once.
    """
    sizes = []
    tracemalloc.start()
    try:
        for count in (2, POOL, POOL):
            for _ in range(count):
                await use()
            gc.collect()
            sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    return min(sizes[1] - sizes[0], sizes[2] - sizes[1]) / POOL


REQUESTS = {
    "fast read": [("GET", "key")],
    "fast write": [("SET", "key", VALUE, "NX")],
    "handler": [("ECHO", VALUE)],
    "script": [("EVAL", "return ARGV[1]", 1, "key", VALUE)],
    "message": [("PUBLISH", "channel", VALUE)],
    "transaction": [("MULTI",), ("ECHO", VALUE), ("EXEC",)],
    "error": [("CONFIG", "SET", "timeout", VALUE)],
    "skipped reply": [("CLIENT", "REPLY", "SKIP"), ("ECHO", VALUE)],
}


@pytest.mark.parametrize("name", REQUESTS)
def test_a_redis_connection(name):
    async def scenario():
        async with serving(3, BUCKETS[0]) as nodes:
            await nodes.caller("n1")("SET", "key", VALUE)

            async def use():
                client = nodes.caller("n1")
                await client.send(*REQUESTS[name])
                await client.drain()

            assert await bytes_per_connection(use) < KEPT_BYTES_MAX

    run(scenario())


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/v1/kv/0/key", 200), ("PUT", "/v1/kv/0/key", 400), ("PUT", "/x", 404)],
)
def test_an_http_connection(method, path, status):
    async def scenario():
        async with http_harness.serving_node() as port:
            clients = []

            async def request(method, path, headers=None):
                clients.append(http_harness.Client(*await asyncio.open_connection("127.0.0.1", port)))
                body = VALUE.encode() if method == "PUT" else None
                return (await clients[-1].request(method, path, headers, body)).status

            async def use():
                assert await request(method, path, WRONG_DIGEST) == status
                await turns(20)

            await request("PUT", "/v1/kv/0/key")
            kept = await bytes_per_connection(use)
            for client in clients:
                await client.close()
            assert kept < KEPT_BYTES_MAX

    asyncio.run(scenario())
