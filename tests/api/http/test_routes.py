"""Routes other than those of single values: listings, bucket properties, status, metrics, authentication."""

from __future__ import annotations

import base64
from urllib.parse import unquote_to_bytes

import pytest

from sadik.api.http.endpoints import Route
from tests.api.http_harness import Harness, run

SECRET = b"correct horse battery"
READABLE = ["/", "/health", "/ready", "/metrics", "/openapi.json", "/v1/status", "/v1/layout", "/v1/buckets"]


def test_keys_are_listed_in_pages_to_the_end() -> None:
    """Each key appears once; each page has the cursor of the next, and the last has none."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        keys = [f"k/{i:04}".encode() + b"\xff" for i in range(300)]
        for key in keys:
            target = b"/v1/kv/b/" + key.replace(b"\xff", b"%FF")
            assert (await client.request("PUT", target, {}, b"")).status == 204
        listed: list[bytes] = []
        sizes = []
        cursor: str | None = ""
        while cursor is not None:
            page = (await client.request("GET", f"/v1/kv/b?count=130&cursor={cursor or 0}")).json()
            listed += map(unquote_to_bytes, page["keys"])
            sizes.append(len(page["keys"]))
            cursor = page["cursor"]
        assert listed == keys
        assert sizes == [130, 130, 40]

    run(test)


@pytest.mark.parametrize(
    "query",
    ["count=0", "count=1001", "count=x", "count=1&count=1", "cursor=-1", "cursor=", "page=2", "cursor=%zz"],
)
def test_bad_listings_are_refused(query: str) -> None:
    """A cursor must come from a page, and a count must be 1 to 1000."""

    async def test(http: Harness) -> None:
        answer = await http.request("GET", f"/v1/kv/b?{query}")
        assert (answer.status, answer.json()["code"]) == (400, "ERR")

    run(test)


def test_bucket_properties_are_replaced_as_a_whole() -> None:
    """Properties that a PUT omits revert to their defaults."""

    async def test(http: Harness) -> None:
        defaults = (await http.request("GET", "/v1/buckets/a%2Fb")).json()
        assert (defaults["n"], defaults["lww"], defaults["ttl_ms"]) == (3, False, None)
        changed = await http.request("PUT", "/v1/buckets/a%2Fb", {}, b'{"lww": true, "r": 1}')
        assert changed.status == 200
        assert changed.json() == {**defaults, "lww": True, "r": 1}
        again = await http.request("PUT", "/v1/buckets/a%2Fb", {}, b'{"ttl_ms": 5}')
        assert again.json() == {**defaults, "ttl_ms": 5}
        assert (await http.request("GET", "/v1/buckets/a%2Fb")).json() == again.json()
        assert (await http.request("GET", "/v1/buckets")).json() == {"buckets": ["a%2Fb"]}

    run(test)


def test_patch_changes_individual_properties() -> None:
    """PATCH keeps the properties that it omits, and null resets a property."""

    async def test(http: Harness) -> None:
        async def change(document: bytes) -> dict[str, object]:
            answer = await http.request("PATCH", "/v1/buckets/carts", {}, document)
            assert answer.status == 200
            return answer.json()

        first = await change(b'{"n": {"ams": 2, "fra": 1}, "w": 3, "ttl_ms": 1}')
        assert await change(b'{"requests_per_second": 9}') == first | {"requests_per_second": 9}
        last = first | {"requests_per_second": 9, "w": None}
        assert await change(b'{"w": null}') == last
        assert await change(b"{}") == last
        for value, status in (("true", 200), ("yes", 400)):
            headers = {"X-Sadik-Only-Unset": value}
            assert (await http.request("PATCH", "/v1/buckets/carts", headers, b'{"w": 1}')).status == status
        assert (await http.request("GET", "/v1/buckets/carts")).json() == last

    run(test)


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
@pytest.mark.parametrize(
    "document",
    [b"", b"[]", b"{", b'{"n": "three"}', b'{"nn": 3}', b'{"n": 99}', b'{"r": 4}', b"\xff", b'{"n": 3.5}'],
)
def test_bad_properties_change_nothing(method: str, document: bytes) -> None:
    """A misspelt property that is silently dropped would be a surprise much later."""

    async def test(http: Harness) -> None:
        answer = await http.request(method, "/v1/buckets/b", {}, document)
        assert (answer.status, answer.json()["code"]) == (400, "ERR")
        assert not http.coordinator.bucket_properties

    run(test)


def test_status_and_layout_are_served() -> None:
    """Both documents are passed through as the node reports them."""

    async def test(http: Harness) -> None:
        assert (await http.request("GET", "/v1/status")).json() == http.coordinator.facts
        assert (await http.request("GET", "/v1/layout")).json() == http.cluster.layout()

    run(test)


def test_starting_node_is_live_but_not_ready() -> None:
    """``/health`` is for process supervisors, ``/ready`` for whatever routes requests."""

    async def test(http: Harness) -> None:
        http.coordinator.is_ready = False
        assert (await http.request("GET", "/health")).status == 200
        for target in ("/ready", "/v1/kv/b/k", "/v1/kv/b", "/v1/buckets", "/v1/buckets/b"):
            answer = await http.request("GET", target)
            assert (answer.status, answer.json()["code"]) == (503, "LOADING")
            assert answer.headers["retry-after"] == "1"
        assert (await http.request("PUT", "/v1/kv/b/k", {}, b"1")).status == 503
        assert not http.coordinator.held
        assert (await http.request("GET", "/v1/status")).status == 200
        assert b"starting" in (await http.request("GET", "/")).body
        http.coordinator.is_ready = True
        assert (await http.request("PUT", "/v1/kv/b/k", {}, b"1")).status == 204
        http.coordinator.is_ready = False
        assert (await http.request("GET", "/ready")).status == 503
        assert (await http.request("GET", "/v1/kv/b/k?r=1")).status == 200

    run(test)


@pytest.mark.parametrize(
    ("target", "status", "hint"),
    [
        ("/greeting", 404, "/v1/kv/{bucket}/{key}"),
        ("/v1/kv", 404, "/openapi.json"),
        ("/v1/kv/b/", 400, "to list keys, omit the trailing slash"),
    ],
)
def test_wrong_path_gets_a_hint(target: str, status: int, hint: str) -> None:
    async def test(http: Harness) -> None:
        answer = await http.request("GET", target)
        assert answer.status == status
        assert hint in answer.json()["detail"]

    run(test)


@pytest.mark.parametrize("route", list(Route))
def test_unsupported_method_gets_405_with_an_allow_header(route: Route) -> None:

    async def test(http: Harness) -> None:
        target = route.template.replace("{bucket}", "b").replace("{key}", "k")
        for method in ("POST", "PATCH", "OPTIONS", "PUT", "DELETE"):
            if method not in route.methods:
                answer = await http.request(method, target)
                assert answer.status == 405
                assert answer.headers["allow"] == ", ".join(route.methods)

    run(test)


@pytest.mark.parametrize("target", ["/v1/status?x=1", "/v1/buckets?x", "/v1/buckets/b?n=3", "/?a=b"])
def test_unknown_parameters_are_refused(target: str) -> None:
    """A client that writes ``?n=3`` expects an effect."""

    async def test(http: Harness) -> None:
        assert (await http.request("GET", target)).status == 400
        assert (await http.request("GET", "/health?probe=1")).status == 200

    run(test)


def credentials() -> list[tuple[str | None, int]]:
    def basic(text: bytes) -> str:
        return "Basic " + base64.b64encode(text).decode()

    return [
        (None, 401),
        ("Bearer " + SECRET.decode(), 200),
        ("bearer  " + SECRET.decode(), 200),
        (basic(b"anyone:" + SECRET), 200),
        (basic(b":" + SECRET), 200),
        ("Bearer " + SECRET.decode() + "x", 401),
        ("Bearer", 401),
        ("Bearer \u00e4", 401),
        (SECRET.decode(), 401),
        ("Digest " + SECRET.decode(), 401),
        (basic(SECRET), 401),
        (basic(b"anyone:" + SECRET[:-1]), 401),
        ("Basic !!!!", 401),
        ("Basic \u00e4", 401),
    ]


@pytest.mark.parametrize(("authorization", "status"), credentials())
def test_secret_is_accepted_as_bearer_token_or_basic_password(authorization: str | None, status: int) -> None:
    """Only the complete secret authenticates."""

    async def test(http: Harness) -> None:
        headers = {} if authorization is None else {"Authorization": authorization}
        answer = await http.request("GET", "/v1/status", headers)
        assert answer.status == status
        if status == 401:
            assert "Bearer" in answer.headers["www-authenticate"]
            assert SECRET not in answer.body

    run(test, secret=SECRET)


def test_only_health_and_ready_need_no_authentication() -> None:
    """Metrics and the start page reveal information about the data, so they need the secret, as writes do."""

    async def test(http: Harness) -> None:
        opened = [target for target in READABLE if (await http.request("GET", target)).status == 200]
        assert opened == ["/health", "/ready"]
        assert (await http.request("PUT", "/v1/kv/b/k", {}, b"1")).status == 401
        assert (await http.request("POST", "/v1/kv/b/k")).status == 401
        assert not http.coordinator.calls

    run(test, secret=SECRET)
