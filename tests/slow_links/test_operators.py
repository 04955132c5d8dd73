"""Every HTTP route, and so every command of ``sadik``, takes at most a stated number of round trips."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from sadik.api import logins
from sadik.api.http.endpoints import Route
from sadik.api.http.routing import resolve
from tests.slow_links.sites import ROUND_TRIPS_MS, Response, Sites, at_distance

_STEP_S = 0.02
"""The time that a step may take beyond its round trip, because some steps poll, or yield to clients."""


class Operator:
    """Sends requests, by default to the second node, and notes those that fail or take too long."""

    def __init__(self, sites: Sites) -> None:
        self.sites = sites
        self.sent: set[tuple[Route, str]] = set()
        self.faults: list[str] = []

    async def __call__(
        self,
        most: int,
        line: str,
        body: object = None,
        *,
        node: str = "n2",
        kind: str = "json",
        refusal: int = 0,
    ) -> Response:
        method, path = line.split()
        data = body if isinstance(body, bytes) else b"" if body is None else msgspec.json.encode(body)
        self.sent.add((resolve(path.encode()).route, method))
        response, round_trips = await self.sites.counted(self.sites.request(node, method, path, data, kind))
        assert response.status == refusal or 200 <= response.status < 300, "\n".join(
            [*self.faults, f"{line}: {response}"]
        )
        if round_trips > most + 0.4 + _STEP_S * (1 + most) / self.sites.round_trip_s:
            self.faults.append(f"{line} {body!r:.60}: {round_trips} round trips, not {most}")
        return response

    async def wait(self, most: int, what: str, is_done: Any) -> None:
        """Wait for work in the background, whose steps also wait for timers of up to a second."""
        _, round_trips = await self.sites.counted(self.sites.until(is_done, what))
        if round_trips > most + 2 / self.sites.round_trip_s:
            self.faults.append(f"{what}: {round_trips} round trips, not {most}")


async def read_reports(ask: Operator) -> None:
    for path in ("/", "/dashboard/cluster.js", "/health", "/ready", "/metrics", "/openapi.json"):
        await ask(0, f"GET {path}")
    for name in ("status", "history", "members", "layout", "layout/tokens", "hints", "repair", "users"):
        await ask(0, f"GET /v1/{name}")
    await ask(1, "GET /v1/moves")
    await ask(0, "POST /v1/links", {"cut": []}, refusal=409)
    overview = (await ask(1, "GET /v1/overview")).document
    assert [node["missing"] for node in overview["nodes"]] == [""] * 4
    await ask(1, "GET /v1/can-stop")


async def use_data(ask: Operator) -> None:
    changes: Mapping[str, object] = {
        "counters": {"add": 1},
        "sets": {"add": ["a"]},
        "hashes": {"set": {"a": "b"}},
        "sorted-sets": {"add": {"a": 1}},
        "lists": {"push_right": ["a"]},
    }
    await ask(1, "PUT /v1/kv/b/kv", b"value", kind="octet-stream")
    for kind, change in changes.items():
        await ask(3, f"POST /v1/{kind}/b/{kind}", change)
    await ask(0, "GET /v1/kv/b")
    await ask(5, "GET /v1/kv/b", node="n4")
    await ask(1, "GET /v1/kv/b/kv", node="n4")
    await ask(2, "GET /v1/lists/b/lists", node="n4")
    await ask(1, "GET /v1/kv/b/kv?explain=1")
    lines = (await ask(5, "GET /v1/lines/b")).body
    for kind in ("kv", *changes):
        await ask(2, f"GET /v1/{kind}/b/{kind}")
        await ask(4, f"DELETE /v1/{kind}/b/{kind}")
    await ask(6, "POST /v1/lines/b", lines, kind="x-ndjson")
    await ask(4, "POST /v1/lines/b?upload=u&offset=0", lines, kind="x-ndjson")
    await ask(4, "DELETE /v1/lines/b?upload=u")


async def change_buckets(ask: Operator) -> None:
    await ask(0, "GET /v1/buckets")
    await ask(0, "GET /v1/buckets/b")
    await ask(1, "DELETE /v1/conversions/b", refusal=404)
    # A node exchanges a bucket, user or setting with its peers before and after it changes it.
    await ask(2, "PUT /v1/buckets/empty", {"n": 3})
    await ask(16, "PATCH /v1/buckets/empty", {"consistent": True})
    await ask(10, "DELETE /v1/buckets/empty")
    await ask(48, "PATCH /v1/buckets/b", {"consistent": True})
    assert (await ask(2, "GET /v1/kv/b/kv")).body == b"value"
    await ask(2, "POST /v1/users", {"action": "add", "name": "ada"})


async def back_up_and_trace(ask: Operator) -> None:
    made = (await ask(0, "POST /v1/checkpoints", {"of": "log"})).document
    query = f"checkpoint={made['checkpoint']}"
    await ask(0, f"GET /v1/checkpoints?{query}&file={made['files'][0]['name']}&offset=0")
    await ask(0, f"DELETE /v1/checkpoints?{query}")
    cluster_id = (await ask(0, "GET /v1/status")).document["cluster_id"]
    await ask(1, f"POST /v1/restore?cluster_id={cluster_id}&made_ms=1", b"", kind="octet-stream")
    await ask(1, "POST /v1/checkpoints", {"of": "hints", "process": "n1"})
    tables = {"users": msgspec.msgpack.encode([]), "settings": msgspec.msgpack.encode([{"name": [1, "x"]}])}
    await ask(2, "POST /v1/restore/config", tables)
    trace = (await ask(0, "POST /v1/trace", {"salt": "0" * 32})).document["trace"]
    await ask(0, f"GET /v1/trace?trace={trace}&offset=0")
    await ask(0, f"DELETE /v1/trace?trace={trace}")


async def repair(ask: Operator) -> None:
    await ask(0, "POST /v1/hints/wait", {})
    exchange = ask.sites.cluster.nodes["n2"].node.anti_entropy
    before = exchange.statistics().rounds
    await ask(0, "POST /v1/repair", {})
    await ask.wait(6, "a repair", lambda: exchange.statistics().rounds > before)


async def change_layout(ask: Operator) -> None:
    """Put the spare node in the place of the third one, which then leaves."""
    cluster = ask.sites.cluster
    await ask(1, "POST /v1/moves", {"bytes_per_second_max": 0})
    await ask(1, "POST /v1/layout/stage", {"action": "join", "node": "n4"})
    await ask(1, "DELETE /v1/layout/stage")
    await ask(1, "POST /v1/layout/stage", {"action": "replace", "node": "n3", "with": "n4"})
    version = (await ask(1, "GET /v1/layout/plan")).document["version"]
    await ask(6, "POST /v1/layout/commit", {"version": version})
    await ask.wait(10, "a move", lambda: not cluster.is_moving())
    await ask(3, "POST /v1/leave", {}, node="n3")
    cluster.nodes["n3"].kill()
    await ask.sites.rest()
    await ask(0, "POST /v1/members/remove", {"node": "n3"})


@pytest.mark.deep
@pytest.mark.parametrize("round_trip_ms", ROUND_TRIPS_MS)
def test_every_route(monkeypatch: pytest.MonkeyPatch, round_trip_ms: int) -> None:
    monkeypatch.setattr(logins, "_COST", 2)

    async def scenario(sites: Sites) -> Operator:
        ask = Operator(sites)
        # No node may stop in the first seconds after another one has come up.
        await asyncio.sleep(3)
        for part in (read_reports, use_data, back_up_and_trace, repair, change_buckets, change_layout):
            await part(ask)
        return ask

    ask = at_distance(round_trip_ms, scenario, spares=1, secret=b"0123456789abcdef" * 2)
    assert not ask.faults, "\n".join(ask.faults)
    assert ask.sent == {(route, method) for route in Route for method in route.methods if method != "HEAD"}
