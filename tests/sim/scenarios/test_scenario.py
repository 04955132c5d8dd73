"""Parsing a scenario's text, and rendering it with its output."""

from __future__ import annotations

from sadik.sim.scenarios.scenario import parse
from sadik.sim.scenarios.stage import play

SCENARIO_TEXT = """\
# One node.

cluster A

alice@A> SET cart milk
       2.0  alice: OK
show cart
    A  [A:1] milk
"""


def test_text_is_kept_around_the_output():
    """Only the indented output below a command changes. Comments and blank lines are preserved."""
    scenario = parse(SCENARIO_TEXT)
    outputs = [list(command.expected) for command in scenario.commands]
    assert scenario.render(outputs) == SCENARIO_TEXT
    assert scenario.difference(outputs) == ""
    assert "+    new" in scenario.difference([[], ["new"], outputs[2]])


def test_new_output_is_inserted_below_its_command():
    """Rendering adds the output to a file that has none."""
    bare = "".join(line + "\n" for line in SCENARIO_TEXT.splitlines() if not line.startswith(" "))
    scenario = parse(bare)
    assert scenario.render(play(scenario)) == SCENARIO_TEXT
