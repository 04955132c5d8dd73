"""The text of a scenario around what it puts out."""

from __future__ import annotations

from sadik.sim.scenarios.scenario import parse
from sadik.sim.scenarios.stage import play

STORY = """\
# One node.

cluster A

alice@A> SET cart milk
       2.0  alice: OK
show cart
    A  [A:1] milk
"""


def test_text_is_kept_around_the_output():
    """Only what is indented below a command changes; comments and blank lines are the author's."""
    scenario = parse(STORY)
    outputs = [list(command.expected) for command in scenario.commands]
    assert scenario.render(outputs) == STORY
    assert scenario.difference(outputs) == ""
    assert "+    new" in scenario.difference([[], ["new"], outputs[2]])


def test_output_that_is_new_goes_below_its_command():
    """A file without any output becomes one with it."""
    bare = "".join(line + "\n" for line in STORY.splitlines() if not line.startswith(" "))
    scenario = parse(bare)
    assert scenario.render(play(scenario)) == STORY
