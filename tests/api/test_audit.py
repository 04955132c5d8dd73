"""The audit log records who changed what, with no rate limit and whatever the log level."""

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
    """A function that returns the lines written by a node whose log level is ``error``."""
    texts: list[str] = []
    monkeypatch.setattr(standard_streams, "tell", lambda text: texts.append(text) or True)
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    configure_logging(LogConfig(level="error", format="json"))

    def logged_events() -> list[dict[str, object]]:
        events = [json.loads(text) for text in texts]
        assert {event["logger"] for event in events} == {"sadik.audit"}
        return events

    yield logged_events
    root.handlers[:] = handlers
    root.setLevel(level)


def test_changes_over_http_are_audited_without_passwords(audit: Audit) -> None:
    """Users, layout and properties are audited; reads, writes of values and refused requests are not."""

    async def scenario(http: Harness) -> None:
        headers = {"Authorization": f"Bearer {SECRET.decode()}", "Content-Type": "application/json"}
        new_user = b'{"action": "add", "name": "ann", "password": "correct horse", "write": ["shop*"]}'
        for method, target, body in (
            ("POST", "/v1/users", new_user),
            ("POST", "/v1/users", new_user),
            ("GET", "/v1/users", None),
            ("PUT", "/v1/buckets/b", b'{"lww": true}'),
            ("PUT", "/v1/kv/b/k", b"v"),
            ("POST", "/v1/layout/stage", b'{"action": "join", "node": "n2"}'),
        ):
            await http.request(method, target, headers, body)

    run_http(scenario, secret=SECRET)
    events = audit()
    assert [(event["user"], event["change"], event["outcome"]) for event in events] == [
        ("default", "POST /v1/users", "done"),
        ("default", "PUT /v1/buckets/b", "done"),
        ("default", "POST /v1/layout/stage", "done"),
    ]
    assert events[0]["given"] == {"action": "add", "name": "ann", "write": ["shop*"]}
    assert str(events[0]["address"]).startswith("127.0.0.1:")
    assert "correct horse" not in json.dumps(events)


def test_flushes_and_config_set_are_audited(audit: Audit) -> None:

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
    events = audit()
    assert [event["change"] for event in events] == ["FLUSHDB"] * 100 + ["CONFIG SET"]
    assert events[0]["given"] == {"buckets": ["shop"]}
    assert events[100]["given"] == {"slowlog-max-len": "7"}


def test_change_that_may_have_been_applied_is_audited_as_unknown(audit: Audit) -> None:
    for failure in (Unavailable("lost", maybe_applied=True), Unavailable("down"), InvalidRequest("no")):
        with pytest.raises(type(failure)), audited("ann", "h:1", "FLUSHDB", dict):
            raise failure
    assert [event["outcome"] for event in audit()] == ["unknown"]
