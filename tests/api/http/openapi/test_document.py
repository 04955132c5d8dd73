"""The OpenAPI document is accurate: every response is documented, and every documented response occurs."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import pytest

from sadik.api.http import HttpLimits
from sadik.api.http.endpoints import DATA_ROUTES, Route
from sadik.api.http.openapi import document as openapi
from sadik.api.traces import Tracer
from sadik.env.clock import SystemClock
from sadik.errors import (
    ConditionFailed,
    CorruptRecord,
    InvalidRequest,
    LimitReached,
    StorageFull,
    TooManyRequests,
    Unavailable,
    WrongType,
)
from sadik.features.access.users import Account
from sadik.sim.runtime.outside import SeededEntropy
from tests.api.http_harness import Answer, Harness, run
from tests.api.openapi_checker import Checker, Json

DOCUMENT: Json = json.loads(json.dumps(openapi.document(HttpLimits())))
CHECK = Checker(DOCUMENT)
LIMITS = HttpLimits(value_bytes_max=1000, document_bytes_max=1000, request_timeout_s=0.1, linger_s=0.05)
SECRET = b"0123456789abcdef"
BEARER = {"Authorization": "Bearer " + SECRET.decode()}


@dataclass(frozen=True)
class Case:
    """One request, the coordinator's behaviour, and the expected status.

    Attributes:
        announced: Sent as ``Content-Length`` without any body.
        standalone: The server has no cluster services.
        may: Whether the user has the permission that the route needs.
    """

    route: Route
    method: str
    status: int
    query: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    announced: int | None = None
    fault: Exception | None = None
    ready: bool = True
    bucket: str = "b"
    key: str = "one"
    file: str = "main.js"
    authorized: bool = True
    standalone: bool = False
    may: bool = True


JSON = {"Content-Type": "application/json"}
ORDERS = {
    Route.STAGE: b'{"action": "join", "node": "n2"}',
    Route.COMMIT: b'{"version": 2}',
    Route.REMOVE: b'{"node": "n2"}',
    Route.MOVES: b'{"bytes_per_second_max": 0}',
    Route.HINTS_WAIT: b"{}",
    Route.REPAIR: b'{"partition": null}',
    Route.LEAVE: b"{}",
    Route.LINKS: b'{"cut": []}',
}
"""A valid body for each operator route."""
TYPED = {
    Route.COUNTER: b"{}",
    Route.SET: b'{"add": ["a"]}',
    Route.HASH: b'{"set": {"a": "1"}}',
    Route.SORTED_SET: b'{"add": {"a": 1}}',
    Route.LIST: b'{"push_left": ["a"]}',
}
"""A valid body for each route of a data type."""
BACKUPS = (Route.CHECKPOINTS, Route.RESTORE, Route.RESTORE_CONFIG, Route.LINES)
CLUSTER = (
    Route.OVERVIEW,
    Route.HISTORY,
    Route.CAN_STOP,
    Route.MEMBERS,
    Route.LAYOUT,
    Route.TOKENS,
    Route.PLAN,
    Route.HINTS,
    *ORDERS,
)


def cases() -> list[Case]:
    """At least one case for each status of each operation."""
    result: list[Case] = []
    for route in set(Route) - {*BACKUPS, Route.TRACE}:
        for method in [name for name in ("GET", "HEAD") if name in route.methods]:
            if route is not Route.VALUE:
                result.append(Case(route, method, 200))
            if route not in (Route.HEALTH, Route.READY, Route.DASHBOARD):
                result.append(Case(route, method, 401, authorized=False))
            if route in CLUSTER:
                result.append(Case(route, method, 503, fault=Unavailable("nobody answers")))
                result.append(Case(route, method, 404, standalone=True))
        result.append(Case(route, "TRACE", 405))
    for method in ("GET", "HEAD"):
        for key, status in (("one", 200), ("two", 300), ("none", 404)):
            for accept in ("*/*", "application/json"):
                result.append(Case(Route.VALUE, method, status, key=key, headers={"Accept": accept}))
        result.append(Case(Route.VALUE, method, 200, "explain=1"))
        result.append(Case(Route.VALUE, method, 304, headers={"If-None-Match": "*"}))
        result.append(Case(Route.VALUE, method, 412, headers={"If-Match": '"x"'}))
        result.append(Case(Route.VALUE, method, 409, fault=WrongType()))
        write = "PUT" if method == "GET" else "DELETE"
        result.append(Case(Route.VALUE, write, 412, fault=ConditionFailed("the value has changed")))
        result.append(Case(Route.DASHBOARD, method, 304, headers={"If-None-Match": "*"}))
        result.append(Case(Route.DASHBOARD, method, 412, headers={"If-Match": '"x"'}))
        result.append(Case(Route.DASHBOARD, method, 404, file="main.py"))
        for route in set(Route) - {*BACKUPS, Route.TRACE}:
            if method not in route.methods:
                continue
            if route in (
                Route.VALUE,
                Route.KEYS,
                Route.BUCKETS,
                Route.BUCKET,
                Route.STATUS,
                Route.INDEX,
                *CLUSTER,
                *TYPED,
            ):
                result.append(Case(route, method, 500, fault=CorruptRecord("crc")))
            if route not in (Route.HEALTH, Route.READY, Route.METRICS):
                result.append(Case(route, method, 400, "nonsense=1"))
            if route in (Route.VALUE, Route.KEYS, Route.BUCKETS, Route.BUCKET, Route.READY, *TYPED):
                result.append(Case(route, method, 503, ready=False))
    errors: list[tuple[int, Exception]] = [
        (400, InvalidRequest("w=3 exceeds the replicas")),
        (422, LimitReached("siblings")),
        (500, CorruptRecord("crc")),
        (503, Unavailable("quorum", maybe_applied=True)),
        (507, StorageFull("full")),
    ]
    for route, method, body in (
        (Route.VALUE, "PUT", b"v"),
        (Route.VALUE, "DELETE", None),
        (Route.BUCKET, "PUT", b"{}"),
        (Route.BUCKET, "PATCH", b"{}"),
        *((route, "POST", body) for route, body in TYPED.items()),
        *((route, "DELETE", None) for route in TYPED),
    ):
        success = 204 if method == "DELETE" or route is Route.VALUE else 200
        headers = JSON if method == "POST" else {}
        result.append(Case(route, method, success, headers=headers, body=body))
        result.append(Case(route, method, 401, headers=headers, body=body, authorized=False))
        result += [
            Case(route, method, status, headers=headers, body=body, fault=fault) for status, fault in errors
        ]
        if route in TYPED:
            result.append(Case(route, method, 409, headers=headers, body=body, key="other"))
        if route is Route.VALUE:
            result.append(Case(route, method, 409, body=body, fault=WrongType()))
        if method in ("PUT", "PATCH"):
            result.append(Case(route, method, 413, body=b"x" * 1001))
            result.append(Case(route, method, 408, announced=5))
            result.append(Case(route, method, 415, body=body, headers={"Content-Encoding": "gzip"}))
            result.append(Case(route, method, 417, body=body, headers={"Expect": "a miracle"}))
            result.append(Case(route, method, 501, headers={"Transfer-Encoding": "gzip, chunked"}))
    result += [
        Case(Route.CONVERSION, "DELETE", 204, bucket="converted"),
        Case(Route.CONVERSION, "DELETE", 401, authorized=False),
        Case(Route.CONVERSION, "DELETE", 404),
        *(Case(Route.CONVERSION, "DELETE", status, fault=fault) for status, fault in errors if status != 422),
        Case(Route.BUCKET, "DELETE", 204),
        Case(Route.BUCKET, "DELETE", 401, authorized=False),
        Case(Route.BUCKET, "DELETE", 404, bucket="none"),
        *(Case(Route.BUCKET, "DELETE", status, fault=fault) for status, fault in errors if status != 422),
    ]
    return (
        result
        + bad_bodies(TYPED)
        + typed_reads()
        + orders()
        + backups()
        + traces()
        + users()
        + rate_limited()
    )


def rate_limited() -> list[Case]:
    """Requests that exceed a rate limit."""
    fault = TooManyRequests("bucket 'b' may make 5 requests per second", retry_after_ms=1200)
    lines = Case(Route.LINES, "GET", 429, fault=fault)
    posted = replace(lines, method="POST", headers={"Content-Type": "application/x-ndjson"}, body=b"{}")
    result = [lines, replace(lines, method="HEAD"), replace(lines, method="DELETE", query="upload=u"), posted]
    for route in set(DATA_ROUTES) - {Route.LINES}:
        for method in route.methods:
            headers, body = (JSON, TYPED.get(route)) if method == "POST" else ({}, None)
            body = b"v" if method == "PUT" else body
            result.append(Case(route, method, 429, headers=headers, body=body, fault=fault))
    return result


def typed_reads() -> list[Case]:
    """Reads of keys that have a type."""
    result = []
    for route in TYPED:
        for method in ("GET", "HEAD"):
            result += [Case(route, method, 404, key="none"), Case(route, method, 409, key="other")]
            if route is not Route.COUNTER:
                result.append(Case(route, method, 406, key="bytes"))
    return result


def bad_bodies(bodies: Mapping[Route, bytes]) -> list[Case]:
    """POST requests that every route rejects."""
    result = []
    for route, body in bodies.items():
        result += [
            Case(route, "POST", 408, headers=JSON, announced=5),
            Case(route, "POST", 413, headers=JSON, body=b" " * 1001),
            Case(route, "POST", 415, body=body),
            Case(route, "POST", 417, headers={**JSON, "Expect": "a miracle"}, body=body),
            Case(route, "POST", 501, headers={**JSON, "Transfer-Encoding": "gzip, chunked"}),
        ]
    return result


def users() -> list[Case]:
    """User management requests, and every request that a user without permissions is denied."""
    body = b'{"action": "add", "name": "new"}'
    faults = [LimitReached("users"), CorruptRecord("crc"), Unavailable("nobody answers"), StorageFull("full")]
    return [
        Case(Route.USERS, "POST", 401, headers=JSON, body=body, authorized=False),
        *(
            Case(Route.USERS, "POST", status, headers=JSON, body=body, fault=fault)
            for status, fault in zip((422, 500, 503, 507), faults, strict=True)
        ),
        Case(Route.USERS, "POST", 200, headers=JSON, body=body),
        Case(Route.USERS, "POST", 409, headers=JSON, body=body),
        Case(Route.USERS, "POST", 400, headers=JSON, body=b'{"nonsense": 1}'),
        *bad_bodies({Route.USERS: body}),
        *(
            Case(route, method, 403, may=False)
            for route in Route
            for method, permission in route.methods.items()
            if permission.level
        ),
    ]


def orders() -> list[Case]:
    """Requests for the operator routes."""
    result = [
        Case(Route.STAGE, "DELETE", 200),
        Case(Route.STAGE, "DELETE", 400, "nonsense=1"),
        Case(Route.STAGE, "DELETE", 401, authorized=False),
        Case(Route.STAGE, "DELETE", 404, standalone=True),
        Case(Route.STAGE, "DELETE", 409, fault=InvalidRequest("reads go to the new replicas already")),
        Case(Route.STAGE, "DELETE", 500, fault=CorruptRecord("crc")),
        Case(Route.STAGE, "DELETE", 503, fault=Unavailable("nobody answers")),
    ]
    for route, body in ORDERS.items():
        result += [
            Case(route, "POST", 200, headers=JSON, body=body),
            Case(route, "POST", 400, headers=JSON, body=b'{"nonsense": 1}'),
            Case(route, "POST", 401, headers=JSON, body=body, authorized=False),
            Case(route, "POST", 404, headers=JSON, body=body, standalone=True),
            Case(route, "POST", 500, headers=JSON, body=body, fault=CorruptRecord("crc")),
            Case(route, "POST", 503, headers=JSON, body=body, fault=Unavailable("nobody answers")),
        ]
        if route in (Route.COMMIT, Route.LEAVE, Route.LINKS, Route.REMOVE):
            result.append(Case(route, "POST", 409, headers=JSON, body=body, fault=InvalidRequest("not now")))
    return result + bad_bodies(ORDERS)


def backups() -> list[Case]:
    """Requests for the backup routes."""
    piece, bytes_ = "checkpoint=c&file=f&offset=0", {"Content-Type": "application/octet-stream"}
    good = [
        Case(Route.CHECKPOINTS, "GET", 200, piece),
        Case(Route.CHECKPOINTS, "HEAD", 200, piece),
        Case(Route.CHECKPOINTS, "POST", 200, headers=JSON, body=b'{"of": "log"}'),
        Case(Route.CHECKPOINTS, "DELETE", 204, "checkpoint=c"),
        Case(Route.LINES, "GET", 200),
        Case(Route.LINES, "HEAD", 200, "cursor=5"),
        Case(Route.RESTORE_CONFIG, "POST", 200, headers=JSON, body=b'{"users": "", "settings": ""}'),
        Case(Route.RESTORE, "POST", 200, headers=bytes_, body=b"packet"),
        Case(Route.LINES, "POST", 200, headers={"Content-Type": "application/x-ndjson"}, body=b"{}"),
    ]
    good.insert(0, Case(Route.LINES, "DELETE", 204, "upload=u"))
    result = [*good, *(Case(route, "PATCH", 405) for route in BACKUPS)]
    for case in good:
        result += [
            replace(case, status=400, query="nonsense=1"),
            replace(case, status=401, authorized=False),
            replace(case, status=404, standalone=True),
            replace(case, status=500, fault=CorruptRecord("crc")),
            replace(case, status=503, fault=Unavailable("too few replicas")),
        ]
        if case.method == "POST":
            result += [
                replace(case, status=408, body=None, announced=5),
                replace(case, status=413, body=None, announced=1 << 40),
                replace(case, status=415, headers={}),
                replace(case, status=417, headers={**case.headers, "Expect": "a miracle"}),
                replace(
                    case,
                    status=501,
                    body=None,
                    headers={**case.headers, "Transfer-Encoding": "gzip, chunked"},
                ),
            ]
    result += [replace(case, status=507, fault=StorageFull("full")) for case in good[-2:]]
    faults = ((409, WrongType()), (422, LimitReached("a value")))
    return [*result, *(replace(good[-1], status=status, fault=fault) for status, fault in faults)]


def traces() -> list[Case]:
    """Requests for the trace route, ordered so that each finds the trace that it needs."""
    order, named = b'{"salt": "%s"}' % (b"0" * 32), f"trace={SeededEntropy(1).random_bytes(8).hex()}"
    good = [
        Case(Route.TRACE, "POST", 200, headers=JSON, body=order),
        *(Case(Route.TRACE, method, 200, f"{named}&offset=0") for method in ("GET", "HEAD")),
        Case(Route.TRACE, "DELETE", 204, named),
    ]
    result = [good[0], replace(good[0], status=409), *good[1:], Case(Route.TRACE, "PATCH", 405)]
    for case in good:
        result += [
            replace(case, status=400, query="nonsense=1"),
            replace(case, status=401, authorized=False),
            replace(case, status=404, standalone=True),
        ]
    return result + bad_bodies({Route.TRACE: order})


def assert_documented(case: Case, answer: Answer) -> None:
    """Fail unless the document describes this response."""
    path = DOCUMENT["paths"][case.route.template]
    if case.status == 405:
        assert case.method.lower() not in path
        responses = next(path[method]["responses"] for method in path if method != "parameters")
    else:
        responses = path[case.method.lower()]["responses"]
    assert str(answer.status) in responses
    response = CHECK.resolve(responses[str(answer.status)])
    for name, header in response.get("headers", {}).items():
        if (text := answer.headers.get(name.lower())) is not None:
            schema = CHECK.resolve(header)["schema"]
            assert CHECK.fits(int(text) if schema["type"] == "integer" else text, schema)
    content = response.get("content")
    if content is None:
        assert answer.body == b""
        return
    kind = answer.headers["content-type"].partition(";")[0]
    assert kind in content or "*/*" in content
    if kind.endswith("json") and kind in content and case.method != "HEAD":
        assert CHECK.fits(answer.json(), content[kind]["schema"])


def test_documented_and_actual_responses_are_the_same() -> None:
    """Sends all cases over a socket, then compares the observed responses with the documented ones."""
    seen: set[tuple[str, str, str]] = set()

    async def test(http: Harness) -> None:
        for key in ("one", "two", "two"):
            await http.request("PUT", f"/v1/kv/b/{key}", {**BEARER, "X-Sadik-Meta-a": "1"}, b"v")
        initial_records = dict(http.coordinator.held)
        unprivileged, token = http.logins.generate_token()
        http.logins.users.put(Account("weak", 0, token=token))
        store = http.logins.store

        async def faulty(account: Account) -> None:
            if http.coordinator.fault is not None:
                raise http.coordinator.fault
            await store(account)

        http.logins.store = faulty
        tracer = Tracer("n1", "default", SystemClock(), SeededEntropy(1))
        for case in cases():
            http.coordinator.held = dict(initial_records)
            http.coordinator.fault = http.cluster.fault = http.commands.fault = case.fault
            http.cluster.version = 1
            http.coordinator.is_ready = case.ready
            http.server.application._was_ready = False
            http.server.application.services.administration = None if case.standalone else http.cluster
            http.server.application.services.backups = None if case.standalone else http.backups
            http.server.application.services.tracer = None if case.standalone else tracer
            target = case.route.template.replace("{bucket}", case.bucket).replace("{key}", case.key)
            target = target.replace("{file}", case.file)
            headers = {**case.headers, **(BEARER if case.authorized else {})}
            if not case.may:
                headers["Authorization"] = f"Bearer {unprivileged}"
            if case.announced is not None:
                headers["Content-Length"] = str(case.announced)
            answer = await http.request(case.method, f"{target}?{case.query}", headers, case.body)
            assert answer.status == case.status, case
            assert_documented(case, answer)
            if case.status != 405:
                seen.add((case.route.template, case.method.lower(), str(case.status)))
            else:
                seen.update((case.route.template, method.lower(), "405") for method in case.route.methods)

    run(test, limits=LIMITS, secret=SECRET)
    documented = {
        (path, method, status)
        for path, item in DOCUMENT["paths"].items()
        for method, operation in item.items()
        if method != "parameters"
        for status in operation["responses"]
    }
    # Only a bug in Sadik causes these. They are documented for clients, but no request can provoke them.
    unreachable = {
        (route.template, method, "500")
        for route in (
            *(Route.HEALTH, Route.READY, Route.METRICS, Route.OPENAPI, Route.DASHBOARD, Route.USERS),
        )
        for method in ("get", "head")
    }
    unreachable |= {(Route.TRACE.template, method.lower(), "500") for method in Route.TRACE.methods}
    assert seen == documented - unreachable


def test_served_document_is_this_one() -> None:
    """The served document is the one that these tests check, with the limits of the node."""

    async def test(http: Harness) -> None:
        served = (await http.request("GET", "/openapi.json")).json()
        assert served == json.loads(json.dumps(openapi.document(LIMITS)))
        assert "1000 bytes" in json.dumps(served)

    run(test, limits=LIMITS)


def test_document_is_well_formed() -> None:
    """All references resolve, path parameters are declared, and operation ids are unique."""
    for reference in CHECK.references():
        assert CHECK.resolve({"$ref": reference})
    names = []
    assert set(DOCUMENT["paths"]) == {route.template for route in Route}
    for path, item in DOCUMENT["paths"].items():
        assert {m.upper() for m in item if m != "parameters"} == set(
            next(r for r in Route if r.template == path).methods
        )
        for method, operation in item.items():
            if method == "parameters":
                continue
            names.append(operation["operationId"])
            assert operation["summary"]
            parameters = [
                CHECK.resolve(p) for p in item.get("parameters", []) + operation.get("parameters", [])
            ]
            in_path = {p["name"] for p in parameters if p["in"] == "path"}
            assert in_path == {part[1:-1] for part in path.split("/") if part.startswith("{")}
            assert all(p["required"] for p in parameters if p["in"] == "path")
    assert len(names) == len(set(names))
    used = {r.rpartition("/")[2] for r in CHECK.references() if r.startswith("#/components/schemas/")}
    assert used == set(DOCUMENT["components"]["schemas"])


@pytest.mark.parametrize(
    ("value", "schema", "fits"),
    [
        ({"a": 1}, {"type": "object", "required": ["a"]}, True),
        ({}, {"type": "object", "required": ["a"]}, False),
        ({"a": "x"}, {"type": "object", "properties": {"a": {"type": "integer"}}}, False),
        ({"b": 1}, {"type": "object", "properties": {}, "additionalProperties": False}, False),
        (True, {"type": "integer"}, False),
        (None, {"type": ["integer", "null"]}, True),
        ("g", {"type": "string", "pattern": "^[a-f]$"}, False),
        ([1, "a"], {"type": "array", "items": {"type": "integer"}}, False),
        (3, {"anyOf": [{"type": "string"}, {"enum": [4]}]}, False),
    ],
)
def test_checker_rejects_values_that_violate_the_schema(value: object, schema: Json, fits: bool) -> None:
    """A checker that accepts everything would prove nothing."""
    assert CHECK.fits(value, schema) is fits


def test_checker_fails_on_unknown_keywords() -> None:
    """So that a new keyword in the document is noticed."""
    with pytest.raises(AssertionError):
        CHECK.fits(1, {"multipleOf": 2})
