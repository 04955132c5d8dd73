"""Reads commands from the manual, so that a recipe and its test cannot drift apart."""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass
from functools import cache
from typing import Final

from tests.examples import ROOT, commands

_FENCE: Final = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)

Block = list[tuple[str, str]]
"""Commands, each with the output that the page shows for it."""


@cache
def sections(page: str) -> dict[str, str]:
    """The text below each heading of a page in ``docs``, up to the next heading of any level."""
    found: dict[str, str] = {}
    heading, is_fenced = "", False
    for line in (ROOT / "docs" / page).read_text().splitlines(keepends=True):
        is_fenced ^= line.lstrip().startswith("```")
        if line.startswith("#") and not is_fenced:
            heading = line.lstrip("#").strip()
        else:
            found[heading] = found.get(heading, "") + line
    return found


@dataclass(frozen=True)
class Section:
    """A section of the manual. ``section["sadik leave"]`` is its only command with that prefix."""

    page: str
    heading: str

    @property
    def text(self) -> str:
        return sections(self.page)[self.heading]

    @property
    def spans(self) -> list[str]:
        """The inline code of the prose and the tables."""
        return [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", _FENCE.sub("", self.text))]

    @property
    def blocks(self) -> list[Block]:
        """The fenced blocks. Only ``console`` blocks show output."""
        return [
            commands(text)
            if kind == "console"
            else [(line, "") for line in re.sub(r"\\\n\s*", "", textwrap.dedent(text)).splitlines()]
            for kind, text in _FENCE.findall(self.text)
        ]

    @property
    def steps(self) -> list[str]:
        """The first line of each numbered step."""
        return re.findall(r"^\d\. (.*)", self.text, re.M)

    @property
    def commands(self) -> list[str]:
        return [*(command for block in self.blocks for command, _ in block), *self.spans]

    def __getitem__(self, prefix: str) -> str:
        found = {command for command in self.commands if command.startswith(prefix)}
        if prefix in found:
            return prefix
        assert len(found) == 1, f"{self}: {len(found)} commands begin with {prefix!r}"
        return found.pop()
