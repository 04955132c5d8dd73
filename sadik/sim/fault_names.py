"""The synonyms of fault names, which programs, scenarios, experiments, profiles and the campaign accept."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

_SYNONYMS: Final = (
    ("split", "cut"),
    ("crash", "kill"),
    ("restart", "start"),
    ("pause", "freeze"),
    ("resume", "thaw"),
    ("clock", "skew"),
)
"""The manual and run files use the first name of each group."""


def known_name(name: str, known: Container[str]) -> str:
    """Return the name by which a driver knows a fault, or ``name`` if it knows none."""
    synonyms = next((group for group in _SYNONYMS if name in group), ())
    return next((candidate for candidate in (name, *synonyms) if candidate in known), name)
