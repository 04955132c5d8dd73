"""Cluster administration over HTTP: an operator's request is passed on unchanged, or refused as a whole."""

from __future__ import annotations

import json

import pytest

from sadik.api.http.routes.operator_routes import WAIT_MS_DEFAULT
from sadik.errors import InvalidRequest, QuorumMissed, Unavailable
from tests.api.http_harness import Answer, Harness, run

JSON = {"Content-Type": "application/json"}


async def post(http: Harness, path: str, document: object) -> Answer:
    return await http.request("POST", path, JSON, json.dumps(document).encode())


def test_layout_is_staged_planned_and_committed() -> None:
    """The three steps of a layout change, and reverting it."""

    async def test(http: Harness) -> None:
        change = {"action": "join", "node": "n2", "capacity": 50}
        plan = (await post(http, "/v1/layout/stage", change)).json()
        assert plan["changes"] == [change]
        assert (await http.request("GET", "/v1/layout/plan")).json() == plan
        assert (await http.request("DELETE", "/v1/layout/stage")).json()["changes"] == []
        assert (await http.request("DELETE", "/v1/layout/stage?force=1")).status == 200
        for method, query in (("DELETE", "force=0"), ("DELETE", "force=1&x")):
            assert (await http.request(method, f"/v1/layout/stage?{query}")).status == 400
        replacing = {"action": "replace", "node": "n1", "with": "n3"}
        await post(http, "/v1/layout/stage", replacing)
        layout = (await post(http, "/v1/layout/commit", {"version": plan["version"]})).json()
        assert layout["version"] == plan["version"]
        assert http.cluster.orders == [
            ("stage", change),
            ("revert",),
            ("revert", "force"),
            ("stage", replacing),
            ("commit", 2, False),
        ]

    run(test)


def test_can_stop_reports_its_result_in_the_status_code() -> None:
    """Orchestrators check only the status; 503 means retry later. ``node`` is the only parameter."""

    async def test(http: Harness) -> None:
        assert (await http.request("GET", "/v1/can-stop?node=n2")).json() == {"node": "n2", "can_stop": True}
        assert (await http.request("GET", "/v1/can-stop")).status == 200
        assert http.cluster.orders == [("can_stop", "n2"), ("can_stop", "")]
        for query in ("name=n2", "node=n1&node=n2", "node=n2&force=1"):
            answer = await http.request("GET", f"/v1/can-stop?{query}")
            assert (answer.status, "parameters node=NAME" in answer.json()["detail"]) == (400, True)
        http.cluster.fault = Unavailable("node n2 must not stop now: n3 is down")
        answer = await http.request("GET", "/v1/can-stop?node=n2")
        assert (answer.status, answer.json()["detail"]) == (503, "node n2 must not stop now: n3 is down")

    run(test)


def test_commit_that_the_cluster_forbids_is_a_conflict() -> None:
    """409 tells the client to re-read the plan; a missed majority is 503, with each node's reason."""

    async def test(http: Harness) -> None:
        answer = await post(http, "/v1/layout/commit", {"version": 7, "force": True})
        assert (answer.status, answer.json()["code"]) == (409, "CONFLICT")
        assert answer.json()["detail"] == "the plan is of version 2 now"
        assert answer.json()["outcome"] == "refused"
        http.cluster.fault = QuorumMissed("no majority", required=2, received=1, reasons=(("n2", "down"),))
        answer = await post(http, "/v1/layout/commit", {"version": 2})
        assert answer.status == 503
        assert answer.json()["replicas"] == [{"node": "n2", "reason": "down"}]
        http.cluster.fault = InvalidRequest("the layout has this node")
        assert (await post(http, "/v1/leave", {})).status == 409

    run(test)


@pytest.mark.parametrize(
    ("path", "document"),
    [
        ("/v1/layout/stage", {}),
        ("/v1/layout/stage", {"action": "dance", "node": "n2"}),
        ("/v1/layout/stage", {"action": "join", "node": ""}),
        ("/v1/layout/stage", {"action": "weight", "node": "n2", "capacity": 0}),
        ("/v1/layout/stage", {"action": "join", "node": "n2", "zone": "a"}),
        ("/v1/layout/stage", {"action": "join", "node": "nobody"}),
        ("/v1/layout/stage", []),
        ("/v1/layout/commit", {"version": "two"}),
        ("/v1/layout/commit", {"version": 0}),
        ("/v1/layout/commit", {"force": True}),
        ("/v1/hints/wait", {"timeout_ms": 0}),
        ("/v1/hints/wait", {"timeout_ms": 1 << 40}),
        ("/v1/repair", {"partition": -1}),
        ("/v1/leave", {"node": "n2"}),
        ("/v1/members/remove", {}),
        ("/v1/members/remove", {"node": ""}),
        ("/v1/moves", {}),
        ("/v1/moves", {"bytes_per_second_max": -1}),
        ("/v1/moves", {"bytes_per_second_max": "10MiB"}),
    ],
)
def test_invalid_operator_requests_are_refused(path: str, document: object) -> None:
    """A misspelt field would otherwise change the meaning of the request."""

    async def test(http: Harness) -> None:
        assert (await post(http, path, document)).status == 400
        assert all(name == "stage" for name, *_ in http.cluster.orders)

    run(test)


def test_hints_and_repair_can_be_queried_and_controlled() -> None:
    """An empty body means the defaults."""

    async def test(http: Harness) -> None:
        assert (await http.request("GET", "/v1/members")).json() == http.cluster.members()
        assert (await http.request("GET", "/v1/hints")).json()["owners"][0]["owner"] == "n2"
        assert (await http.request("POST", "/v1/hints/wait", JSON, b"")).status == 200
        assert (await post(http, "/v1/hints/wait", {"timeout_ms": 5})).json()["delivered"] == 3
        assert (await post(http, "/v1/repair", {"partition": 1})).json()["running"] is True
        assert (await post(http, "/v1/repair", {})).status == 200
        assert (await http.request("GET", "/v1/repair")).json()["errors"] == ["n2: timed out"]
        assert http.cluster.orders == [
            ("wait_hints", WAIT_MS_DEFAULT),
            ("wait_hints", 5),
            ("repair", 1),
            ("repair", None),
        ]
        http.cluster.fault = Unavailable("some hints are still undelivered after 5 ms")
        assert (await post(http, "/v1/hints/wait", {"timeout_ms": 5})).status == 503

    run(test)


def test_rebalancing_can_be_queried_and_throttled() -> None:
    """A GET shows the limit that was set by POST."""

    async def test(http: Harness) -> None:
        assert (await post(http, "/v1/moves", {"bytes_per_second_max": 50_000_000})).status == 200
        progress = (await http.request("GET", "/v1/moves")).json()
        assert (progress["step"], progress["bytes_per_second_max"]) == ("copying", 50_000_000)
        assert http.cluster.orders == [("limit_rebalancing", 50_000_000)]

    run(test)


def test_member_that_is_needed_is_not_removed() -> None:
    """409: the member exists and is still in the layout."""

    async def test(http: Harness) -> None:
        assert (await post(http, "/v1/members/remove", {"node": "n2"})).json() == http.cluster.members()
        http.cluster.fault = InvalidRequest("the layout has node n2")
        answer = await post(http, "/v1/members/remove", {"node": "n2"})
        assert (answer.status, answer.json()["detail"]) == (409, "the layout has node n2")
        http.cluster.fault = InvalidRequest("reads go to the new replicas already")
        assert (await http.request("DELETE", "/v1/layout/stage")).status == 409

    run(test)


@pytest.mark.parametrize("kind", [None, "text/plain", "application/x-www-form-urlencoded"])
def test_operator_routes_refuse_cross_site_form_posts(kind: str | None) -> None:
    """CSRF: a page can make a browser post these content types anywhere, but JSON needs a preflight."""

    async def test(http: Harness) -> None:
        headers = {} if kind is None else {"Content-Type": kind}
        for path in ("/v1/leave", "/v1/layout/stage", "/v1/repair"):
            assert (await http.request("POST", path, headers, b"{}")).status == 415
        assert http.cluster.orders == []

    run(test)


def test_operator_routes_need_the_secret_but_not_readiness() -> None:
    """A cluster whose quorums cannot be met is the one that needs its operator."""
    secret = b"correct horse battery"

    async def test(http: Harness) -> None:
        http.coordinator.is_ready = False
        assert (await post(http, "/v1/leave", {})).status == 401
        assert http.cluster.orders == []
        headers = {**JSON, "Authorization": "Bearer " + secret.decode()}
        assert (await http.request("POST", "/v1/leave", headers, b"{}")).status == 200
        assert (await http.request("GET", "/v1/layout", headers)).status == 200

    run(test, secret=secret)


def test_cluster_routes_are_404_on_a_server_without_a_cluster() -> None:
    """The other routes are still served."""

    async def test(http: Harness) -> None:
        http.server.application.services.administration = None
        answer = await http.request("GET", "/v1/members")
        assert (answer.status, answer.json()["code"]) == (404, "NOCLUSTER")
        assert (await http.request("GET", "/v1/status")).status == 200

    run(test)
