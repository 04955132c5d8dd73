"""Loads each kernel, a module of per-key work, in its native or its reference form.

Both forms have the same interface. The native kernel is built from ``csrc/``, and the reference kernel is
plain Python. The reference is the contract of both: it has the documentation and the types. Costs and memory
sizes in its docstrings are those of the native kernel.

The interface is the reference's ``__all__``, or else its public names. Reference kernels may use each other's
remaining names and private members, as native kernels share C declarations. No other code may.

``SADIK_KERNELS=reference`` runs everything in plain Python. ``SADIK_KERNELS=mixed`` uses the native kernels,
but runs the compiled Python modules from source (``sadik.sources``). A missing native kernel is an error,
because a silent fallback would turn a broken build into a slow database.
"""

from __future__ import annotations

import importlib
import os
from typing import TYPE_CHECKING

NAMES = (
    *("batch", "deadlines", "digest", "frames", "hints", "hyperloglog", "keydir", "mapping"),
    *(
        "collection_index",
        "merkle",
        "packets",
        "quorum",
        "rdb",
        "replica",
        "resp",
        "ring",
        "segment",
        "typed",
    ),
    *("contexts", "vclock", "versions"),
)
_ASKED = os.environ.get("SADIK_KERNELS", "native")

if _ASKED not in ("native", "mixed", "reference"):
    raise ImportError(f"SADIK_KERNELS must be 'native', 'mixed' or 'reference', not {_ASKED!r}")

CHOICE = "reference" if _ASKED == "reference" else "native"

if TYPE_CHECKING:
    from sadik.kernels.reference import (
        batch,
        collection_index,
        contexts,
        deadlines,
        digest,
        frames,
        hints,
        hyperloglog,
        keydir,
        mapping,
        merkle,
        packets,
        quorum,
        rdb,
        replica,
        resp,
        ring,
        segment,
        typed,
        vclock,
        versions,
    )

__all__ = [
    "CHOICE",
    "NAMES",
    "batch",
    "collection_index",
    "contexts",
    "deadlines",
    "digest",
    "frames",
    "hints",
    "hyperloglog",
    "keydir",
    "mapping",
    "merkle",
    "packets",
    "quorum",
    "rdb",
    "replica",
    "resp",
    "ring",
    "segment",
    "typed",
    "vclock",
    "versions",
]


def __getattr__(name: str) -> object:
    if name not in NAMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        module = importlib.import_module(f"{__name__}.{CHOICE}.{name}")
    except ModuleNotFoundError as error:
        raise ImportError(
            f"the native kernel {name!r} is not built; run `pip install -e .` (or `make build`), "
            f"or set SADIK_KERNELS=reference to run on plain Python"
        ) from error
    globals()[name] = module
    return module
