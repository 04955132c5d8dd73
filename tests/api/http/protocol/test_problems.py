"""Problem documents say whose fault an error was, and whether the request took effect."""

from __future__ import annotations

import json

import pytest

from sadik.api.http.protocol.problems import ProblemError
from sadik.errors import (
    ClockError,
    CorruptRecord,
    InternalError,
    InvalidRequest,
    LimitReached,
    Overloaded,
    QuorumMissed,
    StorageFailed,
    StorageFull,
)
from tests.api.http_harness import Harness, run


def missed_quorum(maybe_applied: bool) -> QuorumMissed:
    return QuorumMissed(
        "2 of 3 did not answer",
        maybe_applied=maybe_applied,
        required=2,
        received=1,
        reasons=(("n2", "timed out"), ("n3", "down")),
    )


REASONS = [{"node": "n2", "reason": "timed out"}, {"node": "n3", "reason": "down"}]


@pytest.mark.parametrize(
    ("error", "status", "code", "members"),
    [
        (InvalidRequest("r=3 exceeds the 1 replica"), 400, "ERR", {}),
        (LimitReached("65 siblings"), 422, "LIMIT", {}),
        (Overloaded("queue full"), 503, "BUSY", {"outcome": "refused"}),
        (
            missed_quorum(True),
            503,
            "UNAVAILABLE",
            {"outcome": "unknown", "required": 2, "received": 1, "replicas": REASONS},
        ),
        (missed_quorum(False), 503, "UNAVAILABLE", {"outcome": "refused", "required": 2}),
        (ClockError("n1 is ahead"), 503, "CLOCK", {"outcome": "refused"}),
        (StorageFull("no room"), 507, "OOM", {"outcome": "refused"}),
        (StorageFailed("sync failed", maybe_applied=True), 503, "STORAGE", {"outcome": "unknown"}),
        (CorruptRecord("crc"), 500, "CORRUPT", {"outcome": "refused"}),
        (InternalError("secret state"), 500, "INTERNAL", {"outcome": "unknown"}),
        (ZeroDivisionError("secret state"), 500, "INTERNAL", {"outcome": "unknown"}),
        (TimeoutError("secret state"), 500, "INTERNAL", {"outcome": "unknown"}),
    ],
)
def test_errors_map_to_a_status_code_and_outcome(
    error: Exception, status: int, code: str, members: dict[str, object], caplog: pytest.LogCaptureFixture
) -> None:
    """The code is stable, and the message of an internal error appears only in the log."""

    async def test(http: Harness) -> None:
        http.coordinator.fault = error
        answer = await http.request("PUT", "/v1/kv/b/k", {}, b"1")
        document = answer.json()
        assert (answer.status, document["status"], document["code"]) == (status, status, code)
        assert members.items() <= document.items()
        assert ("retry-after" in answer.headers) == (code == "BUSY")
        assert "secret state" not in answer.body.decode()
        read = (await http.request("GET", "/v1/kv/b/k")).json()
        assert read["code"] == code
        if code == "INTERNAL":
            assert read["outcome"] == "refused"
            assert "secret state" in caplog.text

    run(test)


def test_problem_text_with_invalid_unicode_is_still_sent() -> None:
    """Bytes of a request may come back in an error's text."""

    async def test(http: Harness) -> None:
        http.coordinator.fault = ProblemError(400, "ERR", "bad \udcff byte")
        answer = await http.request("GET", "/v1/kv/b/k")
        assert json.loads(answer.body)["detail"] == "bad \\udcff byte"

    run(test)
