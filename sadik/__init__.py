"""Sadik: an eventually consistent, leaderless key-value store after the Dynamo paper.

The parts that are libraries of their own: ``sadik.hashing`` (ring, Merkle tree, digests), ``sadik.causality``
(vector clocks, version sets) and ``sadik.storage`` (the log engine). None of them imports a server.
"""

import os as _os
import sys as _sys
from collections import abc as _abc
from importlib import machinery as _machinery

__version__ = "0.7.0"


class _CompiledFinder:
    """Lets ``sadik.sources`` check each import of a kernel or a compiled module."""

    def find_spec(
        self, name: str, path: _abc.Sequence[str] | None, target: object = None
    ) -> _machinery.ModuleSpec | None:
        if not (path and name.startswith("sadik.")):
            return None
        stem = _os.path.join(path[0], name.rpartition(".")[2])
        if not any(_os.path.exists(stem + suffix) for suffix in (".pxd", _machinery.EXTENSION_SUFFIXES[0])):
            return None
        # The import is late, because pytest loads this package in every project that has it.
        from sadik.sources import replacement_of

        return replacement_of(name, stem)


_sys.meta_path.insert(0, _CompiledFinder())
