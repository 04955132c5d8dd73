"""Quotas of users and buckets over HTTP, on a real node with a frozen clock."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from sadik.api.http import HttpServer
from sadik.config import HttpConfig
from sadik.features.access.quotas import Quotas
from sadik.metrics import Registry
from sadik.settings import Address
from tests.api.http_harness import Answer, Client
from tests.api.resp_node import World, configuration, running

SECRET = b"the secret of the nodes"


class Web:
    """One client, and its node's quotas."""

    def __init__(self, world: World, quotas: Quotas, port: int) -> None:
        self.world = world
        self.quotas = quotas
        self.port = port
        self.credentials = SECRET.decode()

    async def ask(self, method: str, target: str, document: Any = None, body: bytes | None = None) -> Answer:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.port))
        headers = {"Authorization": f"Bearer {self.credentials}"}
        if document is not None:
            headers["Content-Type"], body = "application/json", json.dumps(document).encode()
        elif target.startswith("/v1/lines"):
            headers["Content-Type"] = "application/x-ndjson"
        answer = await client.request(method, target, headers, body)
        await client.close()
        return answer

    async def limit(self, bucket: str, **limits: int | None) -> Answer:
        """Set a bucket's limits, which take effect at once."""
        answer = await self.ask("PUT", f"/v1/buckets/{bucket}", limits)
        self.quotas.exchange()
        return answer


def run(scenario: Callable[[Web], Awaitable[None]]) -> None:
    @asynccontextmanager
    async def serving() -> AsyncIterator[Web]:
        config = configuration(secret=SECRET, http=HttpConfig(listen=Address("127.0.0.1", 0)))
        async with running(config) as world:
            quotas = Quotas(world.node, world.node.users, Registry(process=False))
            server = HttpServer(
                world.node,
                config,
                Registry(process=False),
                run=world.server.run,
                values=world.server.values,
                logins=world.server.logins,
                quotas=quotas,
            )
            address = await server.start()
            yield Web(world, quotas, address.port)
            await server.stop(1)

    async def main() -> None:
        async with serving() as web:
            await scenario(web)

    asyncio.run(main())


def test_requests_beyond_the_rate_limit_get_429_with_retry_after() -> None:
    async def scenario(web: Web) -> None:
        assert (await web.limit("b", requests_per_second=5)).json()["requests_per_second"] == 5
        answers = [await web.ask("PUT", f"/v1/kv/b/{number}", body=b"v") for number in range(7)]
        assert [answer.status for answer in answers] == [204] * 5 + [429] * 2
        refused = answers[-1]
        assert refused.headers["retry-after"] == "1"
        document = refused.json()
        assert (document["code"], document["outcome"]) == ("THROTTLED", "refused")
        assert document["retry_after_ms"] == 200
        assert document["detail"] == "bucket 'b' may make 5 requests per second; try again in 200 ms"
        assert (await web.ask("GET", "/v1/kv/b/6")).status == 429
        # Bucket properties and other buckets are not affected.
        assert (await web.ask("GET", "/v1/buckets/b")).status == 200
        assert (await web.ask("GET", "/v1/kv/other/6")).status == 404
        web.world.clock.now_ms += 1000
        assert (await web.ask("GET", "/v1/kv/b/5")).status == 404

    run(scenario)


@pytest.mark.parametrize(
    ("target", "document", "body", "counted"),
    [
        ("/v1/sets/b/s", {"add": ["a", "b", "c"]}, None, 3),
        ("/v1/hashes/b/h", {"set": {"a": "1"}, "increment": {"n": 2}}, None, 2),
        ("/v1/counters/b/c", {}, None, 1),
        ("/v1/counters/b/c", {"add": 7}, None, 1),
    ],
)
def test_post_is_charged_per_element(target: str, document: Any, body: bytes | None, counted: int) -> None:
    async def scenario(web: Web) -> None:
        await web.limit("b", requests_per_second=10)
        allowance = web.quotas.allowance("default", b"b")
        assert allowance is not None
        assert (await web.ask("POST", target, document, body)).status == 200
        assert allowance.requests_left() == 10 - counted

    run(scenario)


def test_full_bucket_refuses_writes_that_may_grow_it() -> None:
    async def scenario(web: Web) -> None:
        await web.limit("b", bytes_max=1000)
        assert (await web.ask("PUT", "/v1/kv/b/big", body=bytes(2000))).status == 204
        assert (await web.ask("POST", "/v1/sets/b/s", {"add": ["a"]})).status == 200
        web.quotas.exchange()
        refused = await web.ask("PUT", "/v1/kv/b/more", body=b"v")
        assert (refused.status, refused.json()["code"], refused.json()["outcome"]) == (
            507,
            "QUOTA",
            "refused",
        )
        assert (await web.ask("POST", "/v1/sets/b/s", {"add": ["b"], "remove": ["a"]})).status == 507
        assert (await web.ask("POST", "/v1/sets/b/s", {"remove": ["a"]})).json() == {"added": 0, "removed": 1}
        assert (await web.ask("GET", "/v1/kv/b/big")).status == 200
        shown = (await web.ask("GET", "/v1/buckets/b")).json()
        assert shown["use"]["bytes"] >= 2000
        # The document that was read can be written back: its ``use`` field is ignored.
        assert (await web.limit("b", **{**shown, "bytes_max": None})).status == 200
        assert "bytes_max" not in (await web.ask("GET", "/v1/buckets/b")).json()
        assert (await web.ask("PUT", "/v1/kv/b/more", body=b"v")).status == 204

    run(scenario)


def test_a_user_has_limits_of_its_own() -> None:
    async def scenario(web: Web) -> None:
        user = {"action": "add", "name": "ann", "write": ["*"], "new_token": True, "password": "long enough"}
        added = await web.ask("POST", "/v1/users", {**user, "requests_per_second": 3, "bytes_max": 1 << 40})
        assert (added.json()["requests_per_second"], added.json()["bytes_max"]) == (3, 1 << 40)
        web.quotas.exchange()
        web.credentials = added.json()["token"]
        assert (await web.ask("GET", "/v1/buckets/a")).json()["use"] == {"user_bytes_left": 1 << 40}
        statuses = [(await web.ask("GET", f"/v1/kv/{bucket}/k")).status for bucket in "abcde"]
        assert statuses == [404] * 3 + [429] * 2
        web.credentials = SECRET.decode()
        (listed,) = (await web.ask("GET", "/v1/users")).json()["users"]
        assert listed["use"] == {"requests_per_second": 0, "bytes": 0}
        changed = await web.ask("POST", "/v1/users", {"action": "set", "name": "ann", "bytes_max": None})
        assert "bytes_max" not in changed.json()
        assert changed.json()["requests_per_second"] == 3
        refused = await web.ask("POST", "/v1/users", {"action": "set", "name": "ann", "bytes_max": 0})
        assert refused.status == 400
        assert refused.json()["detail"] == "bytes_max must be 1 to 2**60, or null for no limit, not 0"

    run(scenario)
