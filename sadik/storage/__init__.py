"""Storage engines, which store records by key digest behind the interface ``Engine``.

An engine also works without a node::

    from sadik.storage import LogEngine
    engine = LogEngine.open("directory")
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sadik.storage.engine import ABSENT, ERROR, STORED, Engine, Entry, ReadBatch, Statistics, SyncRequest
    from sadik.storage.installed import EngineSetup
    from sadik.storage.key_value_engine import KeyValueEngine
    from sadik.storage.lmdb_engine import LmdbEngine
    from sadik.storage.log_engine import LogEngine
    from sadik.storage.memory_engine import MemoryEngine

_MODULE_BY_NAME = {
    "ABSENT": "engine",
    "ERROR": "engine",
    "STORED": "engine",
    "Engine": "engine",
    "Entry": "engine",
    "ReadBatch": "engine",
    "Statistics": "engine",
    "SyncRequest": "engine",
    "EngineSetup": "installed",
    "KeyValueEngine": "key_value_engine",
    "LmdbEngine": "lmdb_engine",
    "LogEngine": "log_engine",
    "MemoryEngine": "memory_engine",
}

__all__ = [
    "ABSENT",
    "ERROR",
    "STORED",
    "Engine",
    "EngineSetup",
    "Entry",
    "KeyValueEngine",
    "LmdbEngine",
    "LogEngine",
    "MemoryEngine",
    "ReadBatch",
    "Statistics",
    "SyncRequest",
]


def __getattr__(name: str) -> object:
    if name not in _MODULE_BY_NAME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    found: object = getattr(importlib.import_module(f"{__name__}.{_MODULE_BY_NAME[name]}"), name)
    globals()[name] = found
    return found
