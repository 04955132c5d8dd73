"""Playing scenarios: those in docs/scenarios give their documented output, and mistakes are reported."""

from __future__ import annotations

from pathlib import Path

import pytest

from sadik.sim.scenarios.scenario import ScenarioError, parse
from sadik.sim.scenarios.stage import play

DIRECTORY = Path(__file__).resolve().parents[3] / "docs/scenarios"
SCENARIOS = sorted(DIRECTORY.glob("*.txt"))


def test_there_are_scenarios():
    assert len(SCENARIOS) >= 13


@pytest.mark.sampled
@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario_gives_its_documented_output(path):
    """The scenarios are teaching material, so they must show what really happens."""
    scenario = parse(path.read_text())
    assert scenario.difference(play(scenario)) == ""


def test_every_scenario_has_an_introduction_and_expected_output():
    for path in SCENARIOS:
        scenario = parse(path.read_text())
        assert path.read_text().startswith("# "), path
        assert any(command.expected for command in scenario.commands), path


def test_scenario_is_the_same_after_others():
    """No state leaks from one scenario into the next."""
    scenario = parse("cluster A\nalice@A> SET cart milk\nshow cart\n")
    assert play(scenario) == play(scenario)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "line 1: a scenario must begin with: cluster NODE..."),
        ("kill A\n", "line 1: a scenario must begin with: cluster NODE..."),
        ("    out\n", "line 1: expected output without a preceding command"),
        ("cluster A\n\n    out\n", "line 3: expected output without a preceding command"),
        ("cluster A A\n", "line 1: a cluster needs 1 to 9 nodes with distinct names"),
        ("cluster A colour=red\n", "line 1: unknown option 'colour'"),
        ("cluster A exchange_interval=soon\n", "line 1: exchange_interval takes a time such as 500ms"),
        ("cluster A sync=perhaps\n", "line 1: sync must be one of always, interval, never"),
        ("# one\ncluster A\ndance A\n", "line 3: unknown command 'dance'"),
        ("cluster A spares=1\n", "line 1: spares=1 must be at least 0 and less than the number of nodes, 1"),
        ("cluster A\nkill B\n", "line 2: unknown node 'B'"),
        ("cluster A B\nreplace A\n", "line 2: replace A D"),
        ("cluster A B\nleave\n", "line 2: leave A"),
        ("cluster A\nkill\n", "line 2: missing node name"),
        ("cluster A\nstart A\n", "line 2: A is up"),
        ("cluster A B\nkill A\npause A\n", "line 3: A is down"),
        ("cluster A B\nsplit A B\n", "line 2: usage: split A | B, or split A > B"),
        ("cluster A\nkill A at SEATS 1\n", "line 2: usage: kill A at KIND NUMBER"),
        ("cluster A\nclock A soon\n", "line 2: usage: clock A +MILLISECONDS"),
        ("cluster A\nlisten birds\n", "line 2: listen takes one or more of requests, exchange, gossip"),
        ("cluster A\nalice@A> SET 'cart\n", "line 2: No closing quotation"),
        (
            "cluster A B\nsplit A | B\nwait 2s\nsettle\n",
            "line 4: timed out after 60.0 s waiting until the replicas are equal",
        ),
    ],
)
def test_mistake_is_reported_with_its_line_number(text, message):
    with pytest.raises(ScenarioError) as caught:
        play(parse(text))
    assert str(caught.value).startswith(message)


def test_refused_layout_change_prints_its_reason():
    """The message uses the scenario's node names."""
    outputs = play(parse("cluster B A\njoin A\nlayout"))
    assert outputs[1:] == [
        ["refused: node A is already in the layout"],
        ["B A: version 2 of A B, settled"],
    ]


def test_unreachable_node_is_reported_in_the_output():
    """A failed request is part of the scenario's output, not a ScenarioError."""
    outputs = play(parse("cluster A B C\nkill A\nalice@A> SET cart milk\nstart A\nshow cart"))
    assert outputs[2] == ["   0.0  alice: A cannot be reached"]
    assert outputs[4] == ["A  nothing", "B  nothing", "C  nothing"]
