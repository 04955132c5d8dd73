"""Paged key listings on a whole node: prefix filters, however selective, and details of each key."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable

import pytest

from sadik.api.http.openapi import document as openapi
from tests.api.http_harness import Client, serving_node
from tests.api.openapi_checker import Checker

CHECK = Checker(json.loads(json.dumps(openapi.document(openapi.HttpLimits()))))
JSON = {"Content-Type": "application/json"}


def run(scenario: Callable[[Client], Awaitable[None]]) -> None:
    async def main() -> None:
        async with serving_node() as port:
            client = Client(*await asyncio.open_connection("127.0.0.1", port))
            try:
                await scenario(client)
            finally:
                client.writer.close()

    asyncio.run(main())


async def pages(client: Client, query: str) -> list[dict[str, object]]:
    """All pages of bucket ``b`` from the first to the last."""
    result, cursor = [], "0"
    while cursor is not None:
        answer = await client.request("GET", f"/v1/kv/b?cursor={cursor}&{query}")
        assert answer.status == 200
        assert CHECK.fits(answer.json(), {"$ref": "#/components/schemas/KeyPage"})
        result.append(answer.json())
        cursor = result[-1]["cursor"]
    return result


def test_prefix_finds_all_its_keys_and_no_others() -> None:
    async def scenario(client: Client) -> None:
        for number in range(1500):
            await client.request(
                "PUT", f"/v1/kv/b/{'cart' if number % 100 else 'rare%2F'}%3A{number}", {}, b"v"
            )
        for prefix, count in (("rare/", 15), ("cart", 1485), ("cart:1499", 1), ("none", 0), ("", 1500)):
            all_pages = await pages(client, f"count=100&prefix={prefix}")
            keys = [key for page in all_pages for key in page["keys"]]
            assert len(keys) == len({*keys}) == count
            # A rare prefix does not need one page per hundred keys scanned.
            assert len(all_pages) <= 1 + count // 90

    run(scenario)


def test_details_give_type_size_and_expiry_of_each_key() -> None:
    async def scenario(client: Client) -> None:
        for target, body in (
            ("counters/b/hits?ttl_ms=60000", b'{"add": 1234}'),
            ("sets/b/tags", b'{"add": ["a", "b"]}'),
            ("hashes/b/ann", b'{"set": {"a": "1", "b": "2", "c": "3"}}'),
            ("sorted-sets/b/scores", b'{"add": {"a": 1}}'),
        ):
            assert (await client.request("POST", f"/v1/{target}", JSON, body)).status == 200
        await client.request("PUT", "/v1/kv/b/%C3%A4", {}, b"12345")
        (page,) = await pages(client, "details=1")
        details = dict(zip(page["keys"], page["details"], strict=True))
        assert {key: (detail["type"], detail["size"]) for key, detail in details.items()} == {
            "hits": ("string", 4),
            "tags": ("set", 2),
            "ann": ("hash", 3),
            "scores": ("zset", 1),
            "%C3%A4": ("string", 5),
        }
        assert [key for key, detail in details.items() if detail["expires_at_ms"]] == ["hits"]
        (page,) = await pages(client, "details=1&prefix=%C3%A4")
        assert page["keys"] == ["%C3%A4"]

    run(scenario)


@pytest.mark.parametrize("query", ["details=2", "prefix=%ff", "prefix=a&prefix=b"])
def test_bad_queries_are_refused(query: str) -> None:
    async def scenario(client: Client) -> None:
        assert (await client.request("GET", f"/v1/kv/b?{query}")).status == 400

    run(scenario)
