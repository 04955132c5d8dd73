"""The audit log: what was changed by whom, however many lines there are and whatever the log's level."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Iterator

import pytest

from sadik.api.audit import audited
from sadik.api.logs import configure_logging
from sadik.config import LogConfig
from sadik.env import standard_streams
from sadik.errors import InvalidRequest, Unavailable
from tests.api.http_harness import Harness
from tests.api.http_harness import run as run_http
from tests.api.resp_node import OK, configuration, running

SECRET = b"the secret of the nodes"


Audit = Callable[[], list[dict[str, object]]]


@pytest.fixture
def audit(monkeypatch: pytest.MonkeyPatch) -> Iterator[Audit]:
    """Gives the lines that a node has written which logs errors only."""
    texts: list[str] = []
    monkeypatch.setattr(standard_streams, "tell", lambda text: texts.append(text) or True)
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    configure_logging(LogConfig(level="error", format="json"))

    def found() -> list[dict[str, object]]:
        events = [json.loads(text) for text in texts]
        assert {event["logger"] for event in events} == {"sadik.audit"}
        return events

    yield found
    root.handlers[:] = handlers
    root.setLevel(level)


def test_changes_over_http_are_told_without_passwords(audit: Audit) -> None:
    """Users, layout and properties; neither reads nor writes of values, nor what is refused."""

    async def scenario(http: Harness) -> None:
        headers = {"Authorization": f"Bearer {SECRET.decode()}", "Content-Type": "application/json"}
        order = b'{"action": "add", "name": "ann", "password": "correct horse", "write": ["shop*"]}'
        for method, target, body in (
            ("POST", "/v1/users", order),
            ("POST", "/v1/users", order),
            ("GET", "/v1/users", None),
            ("PUT", "/v1/buckets/b", b'{"lww": true}'),
            ("PUT", "/v1/kv/b/k", b"v"),
            ("POST", "/v1/layout/stage", b'{"action": "join", "node": "n2"}'),
        ):
            await http.request(method, target, headers, body)

    run_http(scenario, secret=SECRET)
    found = audit()
    assert [(one["user"], one["change"], one["outcome"]) for one in found] == [
        ("default", "POST /v1/users", "done"),
        ("default", "PUT /v1/buckets/b", "done"),
        ("default", "POST /v1/layout/stage", "done"),
    ]
    assert found[0]["given"] == {"action": "add", "name": "ann", "write": ["shop*"]}
    assert str(found[0]["address"]).startswith("127.0.0.1:")
    assert "correct horse" not in json.dumps(found)


def test_flushes_and_settings_are_told(audit: Audit) -> None:
    """With whoever sent them over the Redis protocol."""

    async def scenario() -> None:
        async with running(configuration(secret=SECRET)) as world:
            client = world.connect()
            await client.call(b"AUTH", SECRET)
            await client.call(b"SADIK.USE", b"shop")
            for _ in range(100):
                assert await client.call(b"FLUSHDB") == OK
            assert await client.call(b"CONFIG", b"SET", b"slowlog-max-len", b"7") == OK
            assert (await client.call(b"CONFIG", b"SET", b"slowlog-max-len", b"x")).startswith(b"-ERR")

    asyncio.run(scenario())
    found = audit()
    assert [one["change"] for one in found] == ["FLUSHDB"] * 100 + ["CONFIG SET"]
    assert found[0]["given"] == {"buckets": ["shop"]}
    assert found[100]["given"] == {"slowlog-max-len": "7"}


def test_change_that_may_have_happened_is_told_as_such(audit: Audit) -> None:
    for failure in (Unavailable("lost", maybe_applied=True), Unavailable("down"), InvalidRequest("no")):
        with pytest.raises(type(failure)), audited("ann", "h:1", "FLUSHDB", dict):
            raise failure
    assert [one["outcome"] for one in audit()] == ["unknown"]
