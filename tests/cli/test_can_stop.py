"""``sadik can-stop`` distinguishes "never" from "not yet", and ``--wait`` always terminates."""

from __future__ import annotations

import json

import pytest

from sadik.cli import can_stop
from tests.cli.scripted_node import Answer, problem

YES = {"node": "n1", "can_stop": True}
NOT_YET = problem(503, "UNAVAILABLE", "n3 is down", outcome="refused", permanent=False)
NEVER = problem(503, "UNAVAILABLE", "w is 3", outcome="refused", permanent=True)
CUT = Answer(cut=True)


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr(can_stop, "_POLL_S", 0.001)


@pytest.mark.parametrize(
    ("answers", "options", "code", "ending"),
    [
        ([NOT_YET], [], 1, "sadik: n3 is down"),
        ([NOT_YET], ["--allow-outage"], 1, "sadik: n3 is down"),
        ([NEVER], [], 4, "with --allow-outage"),
        ([NOT_YET, NOT_YET, YES], ["--wait"], 0, "waiting: n3 is down"),
        ([NOT_YET, NEVER], ["--wait"], 4, "with --allow-outage"),
        ([NOT_YET, NEVER], ["--wait", "--allow-outage"], 0, "warning: w is 3"),
        ([NOT_YET, NEVER], ["--wait", "--terminating"], 0, "warning: w is 3"),
        ([NOT_YET, *[CUT] * 4, YES], ["--wait"], 0, "without an answer"),
        ([CUT] * 4, ["--wait"], 1, "without an answer"),
        ([problem(400, "ERR", "no member")], ["--wait"], 1, "sadik: no member"),
        ([], ["--timeout-ms", "1"], 2, "--help)"),
        ([], ["--tls-name", "a..b"], 2, "--help)"),
    ],
)
def test_exit_code_and_message(sadik, scripted, answers, options, code, ending):
    scripted.on("GET", "/v1/can-stop", *answers)
    result = sadik("can-stop", "n1", *options)
    assert (result.code, result.err.strip()[-len(ending) :]) == (code, ending)
    assert result.err.count("n3 is down") <= 1
    path = "/v1/can-stop?node=n1" + "&terminating=1" * ("--terminating" in options)
    assert [request.path for request in scripted.asked if request.path != "/health"] == [path] * len(answers)


def test_a_wait_ends_at_its_timeout(sadik, scripted):
    old_version = problem(503, "UNAVAILABLE", "n3 is down", outcome="refused")
    for answer, suffix in (NOT_YET, ""), (old_version, "version cannot tell whether waiting helps"):
        scripted.on("GET", "/v1/can-stop", answer)
        result = sadik("can-stop", "n1", "--wait", "--timeout-ms", "20")
        assert (result.code, "sadik: timed out after 20 ms: n3 is down" in result.err) == (1, True)
        assert result.err.endswith(f"{suffix or 'down'}\n")


def test_json_has_one_document(sadik, scripted):
    scripted.on("GET", "/v1/can-stop", NOT_YET, NEVER)
    result = sadik("can-stop", "n1", "--wait", "--json")
    assert (result.code, json.loads(result.out)) == (4, NEVER.document)
