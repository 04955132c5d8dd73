"""The trace route, and how value requests are recorded in a trace."""

from __future__ import annotations

import json
import logging

import pytest

from tests.api.http_harness import Harness, run

JSON = {"Content-Type": "application/json"}
SALT = "5a" * 16
START_BODY = json.dumps({"salt": SALT}).encode()


def test_requests_for_values_are_recorded_until_the_trace_is_dropped(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def test(http: Harness) -> None:
        before = dict(vars(http.server.application))
        name = (await http.request("POST", "/v1/trace", JSON, START_BODY)).json()["trace"]
        await http.request("GET", "/v1/kv/b/key")
        await http.request("PUT", "/v1/kv/b/key", {}, b"value")
        context = (await http.request("GET", "/v1/kv/b/key")).headers["x-sadik-context"]
        await http.request("PUT", "/v1/kv/b/key", {"X-Sadik-Context": context}, b"ab")
        await http.request("DELETE", "/v1/kv/b/key")
        lines = (await http.request("GET", f"/v1/trace?trace={name}&offset=0")).json()["lines"]
        rows = [line.split(",") for line in lines.splitlines()]
        assert [f"{row[5]} {row[3]}" for row in rows] == ["gets 0", "put 5", "gets 5", "cas 2", "delete 0"]
        assert len({row[1] for row in rows}) == 1
        assert [word for word in ("key", "value", "127.0.0.1") if word in lines] == []
        assert (await http.request("DELETE", f"/v1/trace?trace={name}")).status == 204
        assert vars(http.server.application).keys() == before.keys()

    with caplog.at_level(logging.INFO, "sadik.audit"):
        run(test)
    assert "POST /v1/trace" in caplog.text
    assert SALT not in caplog.text


@pytest.mark.parametrize(
    ("method", "query", "document"),
    [
        ("POST", "", {}),
        ("POST", "", {"salt": "00"}),
        ("POST", "", {"salt": SALT + "\n"}),
        ("POST", "", {"salt": SALT, "bytes_max": 1 << 40}),
        ("POST", "", {"salt": SALT, "time_ms_max": 0}),
        ("POST", "", {"salt": SALT, "file": "x"}),
        ("GET", "trace=unknown&offset=0", None),
        ("GET", "trace=unknown&offset=-1", None),
        ("DELETE", "", None),
    ],
)
def test_invalid_requests_are_refused(method: str, query: str, document: object) -> None:
    async def test(http: Harness) -> None:
        body = None if document is None else json.dumps(document).encode()
        assert (await http.request(method, f"/v1/trace?{query}", JSON, body)).status == 400

    run(test)
