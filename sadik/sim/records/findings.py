"""Collects the violations that a run finds by itself, without a checker."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Findings:
    """The violations found so far, as pairs of invariant and description."""

    found: list[tuple[str, str]] = field(default_factory=list)

    def add(self, invariant: str, text: str) -> None:
        self.found.append((invariant, text))
