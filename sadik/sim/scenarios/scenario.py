"""Parses scenarios: text files with commands for a few nodes, and the expected output of each.

A line that begins with ``#`` is for the reader, an indented one is expected output, and any other one is a
command (``stage.py`` has them all)::

    # A write through Sx, with the two others as replicas.
    cluster Sx Sy Sz
    alice@Sx> SET cart milk
        0.0  Sx > Sy     SETS cart [Sx:1] milk
        0.0  Sx > Sz     SETS cart [Sx:1] milk
        ...

Output is compared exactly. Nothing in a scenario is random: messages take a millisecond each, and the cluster
is formed from a fixed seed.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from difflib import unified_diff
from itertools import takewhile
from typing import Any, Final

from sadik.errors import InvalidRequest
from sadik.settings import UNITS
from sadik.sim.shape import Shape

INDENT: Final = "    "
NODES_MAX: Final = 9


class ScenarioError(InvalidRequest):
    """A command of a scenario is unknown, or cannot run in the present state.

    Attributes:
        line: The number of the command's line, counted from 1.
    """

    def __init__(self, line: int, message: str) -> None:
        super().__init__(f"line {line}: {message}")
        self.line = line


@dataclass(frozen=True, slots=True)
class ScenarioCommand:
    """A command of a scenario, with the output that the text expects of it.

    Attributes:
        line: Number of the command's line, counted from 1.
        text: The command without its line end.
        expected: The lines of output below the command, without indentation.
    """

    line: int
    text: str
    expected: tuple[str, ...] = ()


@dataclass(slots=True)
class Scenario:
    """A scenario's text, taken apart into commands and the lines around their output.

    Attributes:
        lines: All lines that are not expected output, with None in the place of each command's output.
    """

    commands: list[ScenarioCommand] = field(default_factory=list)
    lines: list[str | None] = field(default_factory=list)

    @property
    def title(self) -> str:
        """The first sentence of the comment at the top; empty if there is none."""
        comment = takewhile(
            lambda line: line.startswith("#") and line.strip("# "), (entry or "" for entry in self.lines)
        )
        return " ".join(line.lstrip("# ") for line in comment).partition(". ")[0].removesuffix(".")

    def render(self, outputs: Sequence[Sequence[str]]) -> str:
        """Return the scenario's text with these outputs, one for each command."""
        left = iter(outputs)
        parts: list[str] = []
        for line in self.lines:
            if line is None:
                parts += [f"{INDENT}{output}".rstrip() for output in next(left)]
            else:
                parts.append(line)
        return "".join(f"{part}\n" for part in parts)

    def difference(self, outputs: Sequence[Sequence[str]]) -> str:
        """A unified diff between the expected and the given outputs; empty if they are equal."""
        expected = self.render([command.expected for command in self.commands])
        found = self.render(outputs)
        return "".join(
            unified_diff(expected.splitlines(True), found.splitlines(True), "expected", "found", n=2)
        )


def parse(text: str) -> Scenario:
    """Parse the text of a scenario.

    Raises:
        ScenarioError: Output comes before any command.
    """
    scenario = Scenario()
    output: list[str] = []
    heads: list[tuple[int, str]] = []
    outputs: list[list[str]] = []
    for number, line in enumerate(text.splitlines(), 1):
        if line[:1].isspace() and line.strip():
            if scenario.lines[-1:] != [None]:
                raise ScenarioError(number, "expected output without a preceding command")
            output.append(line[len(INDENT) :] if line.startswith(INDENT) else line.lstrip())
        else:
            scenario.lines.append(line.rstrip())
            if line.strip() and not line.startswith("#"):
                heads.append((number, line.rstrip()))
                outputs.append(output := [])
                scenario.lines.append(None)
    scenario.commands = [
        ScenarioCommand(number, head, tuple(lines))
        for (number, head), lines in zip(heads, outputs, strict=True)
    ]
    return scenario


def cluster_of(words: list[str]) -> tuple[list[str], str, dict[str, Any]]:
    """Parse the words after ``cluster`` into the node names, the key after ``for``, and the options.

    The options are fields of the shape, and ``sites`` with the names of its zones.

    Raises:
        InvalidRequest: No such option; too many nodes, or two of one name.
    """
    names: list[str] = []
    order = ""
    options: dict[str, Any] = {}
    rest = iter(words)
    for word in rest:
        name, equals, value = word.partition("=")
        if equals:
            options.update([_option(name, value)])
        elif word == "for":
            order = next(rest, "")
        else:
            names.append(word)
    if not 1 <= len(names) <= NODES_MAX or len(set(names)) < len(names):
        raise InvalidRequest(f"a cluster needs 1 to {NODES_MAX} nodes with distinct names")
    sites = options.get("sites", [])
    zones = options.setdefault("zones", len(sites))
    if sites and not len(set(sites) - {""}) == len(sites) == zones <= len(names):
        raise InvalidRequest("sites must list one distinct name per zone, and each site needs a node")
    return names, order, options


def _option(name: str, value: str) -> tuple[str, object]:
    if name == "sites":
        return name, value.split(",")
    known = {option.name for option in fields(Shape)} - {"nodes", "processes"}
    if f"{name}_ms" in known:
        return f"{name}_ms", milliseconds_of(name, value)
    if name not in known:
        raise InvalidRequest(f"unknown option {name!r}")
    return name, int(value) if value.isdigit() else value


def milliseconds_of(what: str, value: str) -> int:
    """Parse a time such as ``2s``. ``what`` names the option or command in the error message."""
    found = re.fullmatch(r"(\d+)(ms|s|m|h|d)", value)
    if not found:
        raise InvalidRequest(f"{what} takes a time such as 500ms, 2s or 1h, not {value!r}")
    return int(found[1]) * UNITS["milliseconds"][found[2]]
