"""Randomizes the page sizes in a simulated trial, so that a few keys already fill many pages.

Constants are found by their names: ``PAGE_KEYS``, ``_STEP_ELEMENTS``, ``_KEYS_AT_ONCE`` and the like.
"""

from __future__ import annotations

import random
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from types import ModuleType
from typing import Final

_PACKAGES: Final = ("sadik.node.", "sadik.features.", "sadik.commands.", "sadik.backup.", "sadik.api.")
_NAME: Final = re.compile(
    r"_?((PAGE|STEP)_(KEYS|HINTS|RECORDS|ELEMENTS|COLLECTIONS|FIELDS|BYTES)(_MAX)?"
    r"|KEYS_AT_ONCE|KEYS_PAGE|RECORDS_PER_READ|PAGE|LONG_BYTES|KEPT_BYTES"
    r"|DIRECT_READS_MIN|WINDOW_(CONGESTED|UNCONGESTED|SCRIPTS|COMMANDS)|TICK_COST_MAX)"
)
_FORMAT_CONSTANT: Final = ("sadik.commands.handlers.datatypes.list_positions", "STEP_BYTES")
"""Named like a page size, but part of the stored format of lists."""


@cache
def page_constants() -> list[tuple[ModuleType, str]]:
    """The page sizes of all modules that a node has imported."""
    return [
        (module, name)
        for path, module in sorted(sys.modules.items())
        if path.startswith(_PACKAGES)
        for name, value in sorted(vars(module).items())
        if _NAME.fullmatch(name) and isinstance(value, int) and (path, name) != _FORMAT_CONSTANT
    ]


@contextmanager
def changed(module: ModuleType, name: str, value: object) -> Iterator[None]:
    """Temporarily replace an attribute of a module, for the duration of the block."""
    shipped = getattr(module, name)
    setattr(module, name, value)
    try:
        yield
    finally:
        setattr(module, name, shipped)


@contextmanager
def drawn_page_sizes(seed: int) -> Iterator[None]:
    """Set each page size to a random value from 1 to its default, within the block. Seed 0 keeps all."""
    with ExitStack() as stack:
        for module, name in page_constants() if seed else ():
            # A module that has imported a constant must get the same value as the module that defines it.
            shipped = getattr(module, name)
            rng = random.Random(f"{seed}/{name}/{shipped}")
            stack.enter_context(changed(module, name, round(shipped ** rng.random() ** 2)))
        yield
