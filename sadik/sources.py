"""Chooses between the compiled modules and their Python sources.

A module with a ``.pxd`` file beside it is compiled by Cython, and Python prefers the compiled file. The
source does the same, more slowly. Only the source works with the reference kernels, and only the source shows
in debuggers and profilers.

Compiled modules use each other's C attributes, so they cannot be mixed with sources. A checkout therefore
runs all of them from source if any is missing or stale. An installed wheel is complete, and is not checked.
"""

from __future__ import annotations

import json
import os
import sys
import zlib
from collections.abc import Iterable
from functools import cache, cached_property
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from typing import Final

Fingerprints = dict[str, str | None]
"""A fingerprint for each path below the checkout, or None for a missing file."""


class BuildRecord:
    """The files from which the extensions in a checkout were built. ``setup.py`` writes it.

    Each kernel is one unit of the record, and all compiled modules together are the unit ``MODULES``.
    """

    MODULES: Final = "modules"

    def __init__(self, root: str) -> None:
        self._root = root
        self._path = os.path.join(root, f".built-{sys.implementation.cache_tag}.json")
        self._fingerprints: Fingerprints = {}

    @cached_property
    def _units(self) -> dict[str, Fingerprints]:
        try:
            with open(self._path, "rb") as file:
                return dict(json.load(file))
        except (OSError, ValueError):
            return {}

    def is_checkout(self) -> bool:
        return os.path.exists(os.path.join(self._root, "csrc/ring/ring.pyx"))

    def has_modules(self) -> bool:
        """Return whether all modules are compiled from their current sources."""
        return self.MODULES in self._units and not self.changed_files(self.MODULES)

    def changed_files(self, unit: str) -> list[str]:
        """The recorded files of a unit that have changed or disappeared since its build."""
        recorded = self._units.get(unit, {})
        return [path for path, current in self.fingerprints(recorded).items() if current != recorded[path]]

    def fingerprints(self, paths: Iterable[str | os.PathLike[str]]) -> Fingerprints:
        """Fingerprint files. Each is read once, however many units depend on it."""
        names = [os.fspath(path) for path in paths]
        for name in names:
            if name not in self._fingerprints:
                self._fingerprints[name] = _fingerprint(os.path.join(self._root, name))
        return {name: self._fingerprints[name] for name in names}

    def update(self, units: dict[str, Fingerprints]) -> None:
        """Record the units that were just built, and keep the others."""
        self._units.update(units)
        temporary = f"{self._path}.{os.getpid()}"
        with open(temporary, "w") as file:
            json.dump(self._units, file)
        os.replace(temporary, self._path)


def _fingerprint(path: str) -> str | None:
    try:
        if path.endswith(".so"):
            # Extensions are too large to read at every start.
            status = os.stat(path)
            return f"{status.st_size} {int(status.st_mtime)}"
        with open(path, "rb", buffering=0) as file:
            return f"{zlib.crc32(file.read()):08x}"
    except FileNotFoundError:
        return None


BUILT: Final = BuildRecord(os.path.dirname(os.path.dirname(__file__)))


@cache
def needs_sources() -> bool:
    """Return whether the user has asked for the sources, or the compiled modules cannot be trusted."""
    is_asked = os.environ.get("SADIK_KERNELS", "native") != "native"
    return is_asked or (BUILT.is_checkout() and not BUILT.has_modules())


def replacement_of(name: str, stem: str) -> ModuleSpec | None:
    """The source to import instead of an extension, or None if the extension may be used.

    Args:
        stem: The path of the module without a suffix.
    Raises:
        ImportError: The extension is a stale kernel. Its reference would be too slow for a silent fallback.
    """
    if os.path.isfile(source := f"{stem}.py"):
        return spec_from_file_location(name, source) if needs_sources() else None
    if changed := BUILT.changed_files(name):
        raise ImportError(f"{changed[0]} has changed since {name} was compiled; run `make kernels`")
    return None


# No-op replacements for Cython's decorators, so that a source runs without Cython. The compiler ignores
# ``no_gc`` in a .pxd file, so the .py source carries that decorator, and imports the real one under
# TYPE_CHECKING.


def cclass[Class: type](decorated: Class) -> Class:
    """The class is compiled. ``no_gc`` needs this decorator below it."""
    return decorated


def no_gc[Class: type](decorated: Class) -> Class:
    """The cycle collector skips the objects of the compiled class."""
    return decorated
