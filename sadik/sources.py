"""Runs the compiled modules from their Python sources.

A module with a ``.pxd`` file beside it is compiled by Cython, and Python prefers the compiled file. The
source does the same, more slowly. Only the source works with the reference kernels, and only the source shows
in debuggers and profilers.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from typing import TypeVar

_Class = TypeVar("_Class", bound=type)


class _SourceFinder:
    """Finds a module of Sadik as a ``.py`` file, if there is one."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if not (path and name.startswith("sadik.")):
            return None
        source = os.path.join(path[0], name.rpartition(".")[2] + ".py")
        return spec_from_file_location(name, source) if os.path.isfile(source) else None


def prefer_sources() -> None:
    """Import modules of Sadik from their sources from now on. Call this before the first of them."""
    sys.meta_path.insert(0, _SourceFinder())


# Stand-ins for Cython's decorators, so that a source runs without Cython. The compiler ignores ``no_gc`` in a
# .pxd file. So the source has it, and imports the real one under TYPE_CHECKING.


def cclass(decorated: _Class) -> _Class:
    """The class is compiled. ``no_gc`` needs this decorator below it."""
    return decorated


def no_gc(decorated: _Class) -> _Class:
    """The cycle collector skips the objects of the compiled class."""
    return decorated
