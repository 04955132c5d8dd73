"""Counters, sets, hashes and sorted sets over HTTP, on a whole node."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from sadik.api.http.openapi import document as openapi
from tests.api.http_harness import Answer, Client, serving_node
from tests.api.openapi_checker import Checker

BINARY = b"\xff\x00"
CHECK = Checker(json.loads(json.dumps(openapi.document(openapi.HttpLimits()))))


class Api:
    """One connection; every response is checked against the OpenAPI document."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def ask(self, method: str, path: str, body: object = None) -> Answer:
        """``path`` is relative to ``/v1/``; ``body`` is sent as JSON."""
        headers, data = {}, None
        if body is not None:
            headers, data = {"Content-Type": "application/json"}, json.dumps(body).encode()
        answer = await self._client.request(method, f"/v1/{path}", headers, data)
        template = f"/v1/{path.partition('/')[0]}/{{bucket}}/{{key}}"
        response = CHECK.document["paths"][template][method.lower()]["responses"][str(answer.status)]
        if answer.status != 204:
            described = CHECK.resolve(response)["content"][answer.headers["content-type"]]
            assert CHECK.fits(answer.json(), described["schema"]), answer.body
        return answer

    async def get(self, path: str) -> Any:
        answer = await self.ask("GET", path)
        assert answer.status == 200, answer.body
        return answer.json()

    async def post(self, path: str, body: object) -> Any:
        answer = await self.ask("POST", path, body)
        assert answer.status == 200, answer.body
        return answer.json()

    async def put(self, path: str, value: bytes) -> None:
        """Replace the plain value of a key."""
        context = (await self._client.request("GET", f"/v1/{path}")).headers.get("x-sadik-context")
        headers = {"X-Sadik-Context": context} if context else {}
        assert (await self._client.request("PUT", f"/v1/{path}", headers, value)).status == 204

    async def refused(self, method: str, path: str, body: object = None) -> tuple[int, str, str | None]:
        answer = await self.ask(method, path, body)
        document = answer.json()
        return answer.status, document["code"], document.get("outcome")


def run(scenario: Callable[[Api], Awaitable[None]]) -> None:
    async def main() -> None:
        async with serving_node() as port:
            client = Client(*await asyncio.open_connection("127.0.0.1", port))
            try:
                await scenario(Api(client))
            finally:
                await client.close()

    asyncio.run(main())


def test_counter():
    """Starts at 0, accepts integers and floats, and is removed by DELETE."""

    async def scenario(api: Api) -> None:
        assert await api.refused("GET", "counters/0/hits") == (404, "NOTFOUND", None)
        assert await api.post("counters/0/hits", {}) == {"value": 1}
        assert await api.post("counters/0/hits", {"add": -5}) == {"value": -4}
        assert await api.post("counters/0/hits", {"add": 0.5}) == {"value": -3.5}
        assert await api.get("counters/0/hits") == {"value": -3.5, "expires_at_ms": None}
        assert await api.refused("POST", "counters/0/hits", {"add": 1}) == (400, "ERR", None)
        assert (await api.ask("DELETE", "counters/0/hits")).status == 204
        assert (await api.ask("DELETE", "counters/0/hits")).status == 204
        await api.post("counters/0/hits?ttl_ms=60000", {"add": (1 << 63) - 1})
        assert (await api.get("counters/0/hits"))["value"] == (1 << 63) - 1
        assert (await api.get("counters/0/hits"))["expires_at_ms"] > 0
        assert await api.refused("POST", "counters/0/hits", {"add": 1}) == (400, "ERR", None)

    run(scenario)


def test_refused_change_does_not_set_the_expiry():
    """Otherwise a refused request could expire a key, even one of another type."""

    async def scenario(api: Api) -> None:
        await api.post("counters/0/hits", {"add": 1.5})
        assert await api.refused("POST", "sets/0/hits?ttl_ms=60000", {"add": ["a"]}) == (
            409,
            "WRONGTYPE",
            "refused",
        )
        assert (await api.refused("POST", "counters/0/hits?ttl_ms=60000", {}))[:2] == (400, "ERR")
        assert await api.get("counters/0/hits") == {"value": 1.5, "expires_at_ms": None}

    run(scenario)


def test_counter_reads_plain_values_that_are_numbers():
    """Other values, including numbers that JSON cannot represent, get 409 with the path that reads them."""

    async def scenario(api: Api) -> None:
        for text, value in ((b"41", 41), (b"-1.5", -1.5), (b"9" * 30, 1e30)):
            await api.put("kv/0/plain", text)
            assert (await api.get("counters/0/plain"))["value"] == value
        for text in (b"many", b"9" * 400, b"nan", b""):
            await api.put("kv/0/plain", text)
            answer = await api.ask("GET", "counters/0/plain")
            assert (answer.status, answer.json()["path"]) == (409, "/v1/kv/0/plain")

    run(scenario)


def test_set():
    """Members are read as text: all, selected ones, or in pages."""

    async def scenario(api: Api) -> None:
        change = {"add": ["apple", "pear", "fig"], "remove": ["fig", "none"]}
        assert await api.post("sets/0/a/b", change) == {"added": 3, "removed": 1}
        whole = await api.get("sets/0/a%2Fb")
        assert sorted(whole.pop("members")) == ["apple", "pear"]
        assert whole == {"size": 2, "cursor": None, "expires_at_ms": None}
        selected = await api.get("sets/0/a/b?member=pear&member=fig")
        assert selected == {"members": ["pear"], "expires_at_ms": None}
        names = {f"m{number}" for number in range(2500)}
        await api.post("sets/0/many", {"add": sorted(names)})
        listed: list[str] = []
        cursor = "0"
        while cursor is not None:
            page = await api.get(f"sets/0/many?count=500&cursor={cursor}")
            listed += page["members"]
            cursor = page["cursor"]
        assert set(listed) == names
        assert page["size"] == 2500

    run(scenario)


def test_hash():
    """One request sets, increments and removes fields; the other fields are unchanged."""

    async def scenario(api: Api) -> None:
        assert await api.post("hashes/0/ann", {"set": {"name": "Änn", "age": "41", "town": ""}}) == {
            "added": 3,
            "removed": 0,
            "values": {},
        }
        change = {"set": {"name": "Anna"}, "increment": {"age": 1, "balance": 0.5}, "remove": ["town"]}
        assert await api.post("hashes/0/ann?ttl_ms=60000", change) == {
            "added": 0,
            "removed": 1,
            "values": {"age": 42, "balance": 0.5},
        }
        whole = await api.get("hashes/0/ann")
        assert whole.pop("expires_at_ms") > 0
        fields = {"name": "Anna", "age": "42", "balance": "0.5"}
        assert whole == {"fields": fields, "size": 3, "cursor": None}
        assert list(whole["fields"]) == sorted(fields)
        assert (await api.get("hashes/0/ann?field=age&field=town"))["fields"] == {"age": "42"}
        half_valid = {"set": {"town": "Ulm"}, "increment": {"name": 1}}
        assert await api.refused("POST", "hashes/0/ann", half_valid) == (400, "ERR", "unknown")
        assert (await api.get("hashes/0/ann?field=town"))["fields"] == {"town": "Ulm"}

    run(scenario)


def test_sorted_set():
    """By rank, by score, from either end, and single members."""

    async def scenario(api: Api) -> None:
        scores = {"ann": 3, "bob": 1.5, "cid": "inf", "dan": "-inf"}
        assert (await api.post("sorted-sets/0/board", {"add": scores}))["added"] == 4

        async def members(query: str) -> list[tuple[object, ...]]:
            found = (await api.get(f"sorted-sets/0/board{query}"))["members"]
            return [tuple(member.values()) for member in found]

        assert await members("") == [("dan", "-inf"), ("bob", 1.5), ("ann", 3.0), ("cid", "inf")]
        assert await members("?reverse=1&count=2") == [("cid", "inf"), ("ann", 3.0)]
        assert await members("?cursor=2&count=1") == [("ann", 3.0)]
        assert await members("?min=1.5&max=3") == [("bob", 1.5), ("ann", 3.0)]
        assert await members("?min=(1.5&reverse=1&cursor=1") == [("ann", 3.0)]
        assert await members("?member=ann&member=none&reverse=1") == [("ann", 3.0, 1)]
        change = {"add": {"ann": 1, "bob": 9}, "only": "higher", "increment": {"eve": 2}, "remove": ["cid"]}
        assert await api.post("sorted-sets/0/board", change) == {
            "added": 0,
            "removed": 1,
            "scores": {"eve": 2.0},
        }
        assert await members("?min=0") == [("eve", 2.0), ("ann", 3.0), ("bob", 9.0)]
        page = await api.get("sorted-sets/0/board?count=3")
        assert (page["size"], page["cursor"]) == (4, "3")
        page = await api.get("sorted-sets/0/board?cursor=3&count=3")
        assert (len(page["members"]), page["cursor"]) == (1, None)
        assert await api.refused("GET", "sorted-sets/0/board?min=low") == (400, "ERR", None)

    run(scenario)


def test_binary_elements_need_base64():
    """Base64 works in bodies, queries and responses. A text response is refused rather than sent in part."""

    def b64(raw: bytes) -> str:
        return base64.b64encode(raw).decode()

    async def scenario(api: Api) -> None:
        await api.post("sets/0/s?encoding=base64", {"add": [b64(BINARY), b64(b"text")]})
        await api.post("hashes/0/h?encoding=base64", {"set": {b64(BINARY): b64(BINARY)}})
        await api.post("sorted-sets/0/z?encoding=base64", {"add": {b64(BINARY): 1}})
        assert b64(BINARY) in (await api.get("sets/0/s?encoding=base64"))["members"]
        field = b64(BINARY).replace("+", "%2B")
        found = await api.get(f"hashes/0/h?encoding=base64&field={field}")
        assert found["fields"] == {b64(BINARY): b64(BINARY)}
        for path in ("sets/0/s", "hashes/0/h", "sorted-sets/0/z"):
            assert await api.refused("GET", path) == (406, "ENCODING", None)
        assert (await api.get("sets/0/s?member=text"))["members"] == ["text"]
        assert await api.refused("POST", "sets/0/s?encoding=base64", {"add": ["!"]}) == (400, "ERR", None)
        assert await api.refused("GET", "sets/0/s?encoding=latin-1") == (400, "ERR", None)

    run(scenario)


def test_another_type_is_refused():
    """The response has the path that reads the key. A type's DELETE route does not delete other types."""

    async def scenario(api: Api) -> None:
        await api.post("hashes/0/typed", {"set": {"a": "b"}})
        for method, path, body in (
            ("GET", "sets/0/typed", None),
            ("GET", "counters/0/typed", None),
            ("POST", "sorted-sets/0/typed", {"add": {"a": 1}}),
            ("DELETE", "sets/0/typed", None),
        ):
            answer = await api.ask(method, path, body)
            document = answer.json()
            assert (answer.status, document["code"], document["holds"]) == (409, "WRONGTYPE", "hash")
            assert document["path"] == "/v1/hashes/0/typed"
        assert (await api.get("hashes/0/typed"))["fields"] == {"a": "b"}

    run(scenario)


def test_value_routes_handle_collections():
    """GET names the path that reads the collection, PUT is refused, DELETE works, and ``explain`` finds
    it."""

    async def scenario(api: Api) -> None:
        hash_of_one = {"added": 1, "removed": 0, "values": {}}
        assert await api.post("hashes/0/h", {"set": {"a": "1"}}) == hash_of_one
        assert (await api.ask("GET", "kv/0/h")).json()["path"] == "/v1/hashes/0/h"
        (replica,) = (await api.get("kv/0/h?explain=1"))["replicas"]
        assert (replica["state"], replica["siblings"], replica["holds"]) == ("stored", 1, "hash")
        await api.post("counters/0/n", {"add": 5})
        await api.put("kv/0/plain", b"5")
        explanations = [await api.get(f"kv/0/{key}?explain=1") for key in ("n", "plain", "nothing")]
        assert [explanation["replicas"][0]["holds"] for explanation in explanations] == [
            "counter",
            "string",
            "",
        ]
        assert (await api.ask("PUT", "kv/0/h")).json()["path"] == "/v1/hashes/0/h"
        assert (await api.ask("DELETE", "hashes/0/h")).status == 204
        await api.put("kv/0/h", b"plain")
        assert (await api.ask("GET", "hashes/0/h")).json()["path"] == "/v1/kv/0/h"
        assert (await api.ask("DELETE", "counters/0/h")).status == 204
        assert await api.post("hashes/0/h", {"set": {"a": "2"}}) == hash_of_one
        assert (await api.ask("DELETE", "kv/0/h")).status == 204
        assert await api.refused("GET", "hashes/0/h") == (404, "NOTFOUND", None)

    run(scenario)


def test_value_writes_without_a_context_replace_a_counter():
    """On plain values they would add a sibling, but a counter has no siblings."""

    async def scenario(api: Api) -> None:
        await api.put("kv/0/n", b"5")
        await api.post("counters/0/n", {"add": 1})
        assert (await api.ask("DELETE", "kv/0/n")).status == 204
        assert (await api.ask("GET", "kv/0/n")).status == 404
        await api.post("counters/0/n", {"add": 1})
        await api.put("kv/0/n", b"7")
        assert (await api.get("counters/0/n"))["value"] == 7

    run(scenario)


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "sets/0/k", {}),
        ("POST", "sets/0/k", {"add": "a"}),
        ("POST", "sets/0/k", {"adds": ["a"]}),
        ("POST", "sets/0/k", ["a"]),
        ("POST", "hashes/0/k", {"set": {"a": [1]}}),
        ("POST", "sorted-sets/0/k", {"add": {"a": "high"}}),
        ("POST", "sorted-sets/0/k", {"add": {"a": 1}, "only": "NX"}),
        ("POST", "counters/0/k", {"add": True}),
        ("POST", "counters/0/k?ttl_ms=0", {}),
        ("POST", "counters/0/k?w=1", {}),
        ("GET", "sets/0/k?count=1001", None),
        ("GET", "sets/0/k?cursor=-1", None),
        ("GET", "sets/0/k?cursor=1&cursor=2", None),
        ("GET", "counters/0/k?encoding=base64", None),
        ("GET", "sets/0/", None),
        ("DELETE", "sets/0/k?ttl_ms=1", None),
    ],
)
def test_bad_requests_change_nothing(method, path, body):
    async def scenario(api: Api) -> None:
        assert await api.refused(method, path, body) == (400, "ERR", None)
        assert await api.refused("GET", "counters/0/k") == (404, "NOTFOUND", None)

    run(scenario)


def test_list():
    async def scenario(api):
        pushed = {"push_right": ["b", "c", "b"], "push_left": ["a"], "remove": ["b", "x"]}
        assert await api.post("lists/0/jobs?ttl_ms=9000", pushed) == {"removed": 1, "popped": []}
        page = await api.get("lists/0/jobs?count=2")
        assert (page["elements"], page["size"], page["cursor"]) == (["a", "c"], 3, "2")
        assert page["expires_at_ms"] is not None
        assert (await api.get("lists/0/jobs?cursor=2"))["elements"] == ["b"]
        assert (await api.post("lists/0/jobs", {"pop": 2, "pop_from": "right"}))["popped"] == ["b", "c"]
        assert await api.refused("GET", "sets/0/jobs") == (409, "WRONGTYPE", "refused")
        assert await api.refused("POST", "lists/0/jobs?wait_ms=5", pushed) == (400, "ERR", None)
        await api.post("lists/0/jobs?encoding=base64", {"push_right": [base64.b64encode(BINARY).decode()]})
        popped = await api.post("lists/0/jobs?wait_ms=5", {"pop": 9})
        assert (popped["popped"], popped["encoding"]) == (["YQ==", "/wA="], "base64")
        assert (await api.post("lists/0/jobs?wait_ms=5", {"pop": 1}))["popped"] == []
        assert (await api.refused("GET", "lists/0/jobs"))[0] == 404

    run(scenario)


def test_pop_waits_for_a_push_unless_its_client_has_disconnected():
    async def scenario():
        async with serving_node() as port:
            clients = [Client(*await asyncio.open_connection("127.0.0.1", port)) for _ in range(3)]
            gone, waiting, pusher = map(Api, clients)
            pops = []
            for api in (gone, waiting):
                pops.append(asyncio.create_task(api.post("lists/0/jobs?wait_ms=60000", {"pop": 1})))
                # The node has read the pop once it has answered two later requests.
                for _ in range(2):
                    await pusher.ask("GET", "lists/0/jobs")
            pops[0].cancel()
            await clients[0].close()
            for _ in range(2):
                await pusher.ask("GET", "lists/0/jobs")
            await pusher.post("lists/0/jobs", {"push_right": ["job"]})
            assert (await pops[1])["popped"] == ["job"]
            for client in clients[1:]:
                await client.close()

    asyncio.run(scenario())
