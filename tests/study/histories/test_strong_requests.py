"""The strongly consistent requests of a run file are checked, and a single wrong reply is detected."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.exact import model
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import History
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_seed
from sadik.sim.records.recording import encode_run
from sadik.study.histories import strong_requests
from sadik.study.histories.formats import read_history
from sadik.study.histories.verdicts import judge


def verdicts_of(history):
    return judge(read_history(encode_run(history)))


def request(number, start_ms, end_ms, command, reply):
    return ExactRequest(
        number, number, "n1", start_ms, (command,), replies=[reply], end_ms=end_ms, outcome="done"
    )


@pytest.fixture(scope="module")
def run():
    history = run_seed(1, "exact", operations=50).history
    return History(history.setup, exact=history.exact)


def test_the_shipped_code_keeps_all_models(run):
    verdicts = verdicts_of(run)
    assert {verdict.word for verdict in verdicts} == {"kept"}
    assert verdicts[0].judged > 10
    checked = [op for op in run.exact if op.outcome == "done"]
    checked += [op for op in run.exact if op.outcome == "unknown" and not strong_requests.is_read(op)]
    assert verdicts[-1].judged == len({key for op in checked for key in strong_requests.keys_of(op)})


def test_a_wrong_reply_breaks_linearizability_and_its_counter_example_does_so_again(run):
    read = next(op for op in run.exact if op.outcome == "done" and not model.writes(op.commands[0].split()))
    wrong = replace(run, exact=[replace(op, replies=["wrong"]) if op is read else op for op in run.exact])
    *others, last = verdicts_of(wrong)
    assert last.word == "broken"
    assert {verdict.word for verdict in others} == {"partly judged"}
    assert any(line.endswith(": wrong") for line in strong_requests.format_timeline(last.requests))
    assert len(last.requests) <= read.number + 1
    assert verdicts_of(strong_requests.excerpt(wrong, last.requests))[-1].word == "broken"


@pytest.mark.parametrize(
    ("write_ms", "read_ms", "word"),
    [((0, 5), (5, 9), "broken"), ((5, 5), (5, 5), "broken"), ((0, 5), (4, 9), "kept")],
)
def test_a_request_precedes_those_that_begin_at_its_end(write_ms, read_ms, word):
    requests = [request(0, *write_ms, "SET {0}a v", "OK"), request(1, *read_ms, "GET {0}a", None)]
    assert verdicts_of(History(exact=requests))[-1].word == word


def test_search_that_gives_up_confirms_no_model(monkeypatch):
    search = strong_requests.search
    monkeypatch.setattr(strong_requests, "search", lambda requests, skew_ms: search(requests, skew_ms, 1))
    requests = [request(0, 0, 1, "SET {0}a v", "OK"), request(1, 2, 3, "GET {0}a", "v")]
    assert {verdict.word for verdict in verdicts_of(History(exact=requests))} == {"not judged"}


def test_the_model_knows_each_command_that_seeds_draw():
    steps = [step for seed in range(20) for step in draw_plan(seed, "exact").exact_steps]
    assert [command for step in steps for command in step.commands if not model.knows(command)] == []


@pytest.mark.parametrize(
    "command", ["GET cart", "ZADD {0}s 1 m", "SET {0}a v XX", "LRANGE {0}l 0 1", "INCR {0}a", ""]
)
def test_a_command_that_the_model_does_not_know_is_refused(command):
    with pytest.raises(InvalidRequest, match="the checker does not support the command"):
        verdicts_of(History(exact=[request(0, 0, 1, command, "OK")]))
