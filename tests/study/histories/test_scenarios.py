"""A counter-example becomes the scenario with the simplest fault, or none if no such fault explains it."""

from __future__ import annotations

import pytest

from sadik.sim.history import History, Operation, Seen, Setup
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.scenarios.scenario import parse
from sadik.sim.scenarios.stage import play
from sadik.study.histories.accesses import of_run
from sadik.study.histories.scenarios import scenario_of
from sadik.study.histories.verdicts import judge

FIVE = ("n1", "n2", "n3", "n4", "n5")


def run_of(requests: str, **setup: object) -> History:
    """``0 blind x a; 1 read x a b`` are requests of the clients 0 and 1, a second apart."""
    operations = []
    for number, (client, kind, key, *values) in enumerate(map(str.split, requests.split(";"))):
        times = 1000 * number, 1000 * number + 1
        operation = Operation(number, int(client), int(client), 0, key.encode(), kind, "n1", *times, "done")
        if kind == "read":
            operation.values, operation.newest_only = (
                tuple(Seen(value.encode()) for value in values),
                len(values) < 2,
            )
        elif values:
            operation.value = values[0].encode()
        operations.append(operation)
    return History(Setup(**setup), operations=operations)


def commands(run: History, model: str) -> str | None:
    """Return the commands of the model's scenario, after checking that it gives its expected output."""
    text = scenario_of(
        run, next(verdict for verdict in judge(of_run(run)) if verdict.model == model and verdict.broken)
    )
    if text is None:
        return None
    scenario = parse(text)
    assert scenario.difference(play(scenario)) == ""
    return "; ".join(command.text for command in scenario.commands[1:])


@pytest.mark.parametrize(
    ("requests", "setup", "model", "expected"),
    [
        (
            "0 blind x a; 0 read x",
            {"r": 1, "w": 1},
            "read your writes",
            "split A C | B; c0@A> SET k1 v1; c0@B> GET k1",
        ),
        (
            "0 blind x a; 1 read x",
            {"nodes": FIVE},
            "at most 100 ms behind",
            "split A C E | B D; wait 1000ms; c0@A> SET k1 v1; wait 101ms; c1@B> GET k1",
        ),
        (
            "0 blind x a; 0 blind y b; 1 read y b; 1 read x",
            {"r": 1, "w": 1},
            "monotonic writes",
            "split A C | B; c0@A> SET k1 v1; c0@A> SET k2 v2; c1@A> GET k2; c1@B> GET k1",
        ),
        (
            "0 write x a; 1 write x b; 2 read x a b",
            {},
            "linearizable",
            'c0@A> SADIK.PUT k1 "" v1; c1@A> SADIK.PUT k1 "" v2; c2@A> SADIK.GET k1',
        ),
        (
            "0 blind x a; 1 blind x b; 2 read x a b",
            {"r": 1, "w": 1},
            "linearizable",
            "split A C | B; c0@A> SET k1 v1; c1@B> SET k1 v2; heal; settle; c2@A> SADIK.GET k1",
        ),
        (
            "0 blind x a; 0 blind_delete x; 1 read x a",
            {"r": 1, "w": 1},
            "linearizable",
            "c0@A> SET k1 v1; split A C | B; c0@A> DEL k1; c1@B> GET k1",
        ),
        (
            "0 blind x a; 1 read x",
            {"durability": "interval"},
            "regular register",
            "c0@A> SET k1 v1; power-cut A B C; start A B C; settle; c1@A> GET k1",
        ),
    ],
)
def test_the_simplest_fault_is_found(requests: str, setup: dict, model: str, expected: str) -> None:
    assert commands(run_of(requests, **setup), model) == expected


@pytest.mark.parametrize("setup", [{}, {"r": 0}], ids=["strict quorums", "quorums by site"])
def test_no_scenario_is_made_if_no_simple_fault_explains_the_anomaly(setup: dict) -> None:
    assert commands(run_of("0 blind x a; 1 read x", **setup), "regular register") is None


def test_each_counter_example_of_a_seed_has_a_scenario() -> None:
    run = run_plan(draw_plan(0, "sloppy")).history
    broken = [verdict.model for verdict in judge(of_run(run)) if verdict.broken]
    assert broken
    assert [model for model in broken if commands(run, model) is None] == []
