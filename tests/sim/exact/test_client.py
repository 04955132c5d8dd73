"""The client of the strongly consistent bucket records its replies in the format of the model."""

from __future__ import annotations

from sadik.sim.profiles.run import run_plan
from sadik.sim.profiles.run_plan import Disturbance
from tests.sim.exact.plans import plan_of


def test_each_way_of_sending_records_its_replies():
    result = run_plan(
        plan_of(
            (0.0, 0, "http", "SET @a x"),
            (0.1, 1, "http", "GET @a"),
            (0.2, 2, "watch", "APPEND @a y; INCR @n"),
            (0.3, 0, "pipeline", "DELEX @a IFEQ SEEN; RENAME @b @a"),
            (0.4, 1, "script", "GET @a; GET @b"),
            (0.5, 2, "multi", "SADD @s b a; SMEMBERS @s"),
            (0.6, 0, "flush", "UNLINK @a; UNLINK @n; UNLINK @s"),
        )
    )
    assert result.clean, result.violations
    requests = result.history.exact
    assert [request.replies for request in requests[:9]] == [
        *(None, ["x"], ["x"], [2, 1], [0], ["ERR no such key"], ["xy", None], [2, ["a", "b"]], None)
    ]
    assert (requests[3].watched, requests[4].commands) == (("{0}a", "x"), ("DELEX {0}a IFEQ x",))
    assert {request.outcome for request in requests} == {"done"}


def test_paused_node_gives_an_unknown_outcome_and_crashed_node_a_refusal():
    steps = [(at_s, node, "pipeline", "INCR @n") for at_s, node in ((0.0, 0), (0.2, 0), (1.3, 1))]
    faults = Disturbance("pause", 0.1, 0.9, (0,)), Disturbance("crash", 1.2, 0.3, (1,), (), 1)
    result = run_plan(plan_of(*steps, faults=faults, horizon_s=2.0))
    assert result.clean, result.violations
    assert [request.outcome for request in result.history.exact[:3]] == ["done", "unknown", "refused"]
