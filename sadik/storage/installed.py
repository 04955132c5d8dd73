"""Opens a storage engine plug-in by the name of its entry point."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from sadik.env.clock import Clock, SystemClock
from sadik.env.entropy import Entropy, SystemEntropy
from sadik.env.files import Files, SystemFiles
from sadik.errors import InvalidRequest
from sadik.parts import ENGINES, PartGroup
from sadik.storage.engine import Engine

HINTS: Final = "hints"
"""The directory of a node's hints. The directory of its data has the name of the engine."""
_NAME: Final = re.compile(rf"(?!{HINTS}$|process-\d+$)[a-z][a-z0-9_-]{{0,63}}")


@dataclass(frozen=True, slots=True)
class EngineSetup:
    """The arguments with which a node opens an engine.

    Attributes:
        name: The name of the engine's entry point.
        directory: The engine's own directory. It may not exist yet.
        partitions: The number of ranges in which the node will scan the digests.
        segment_bytes_max: The largest file that an engine with several files should write.
    """

    name: str
    directory: str
    files: Files = field(default_factory=SystemFiles)
    clock: Clock = field(default_factory=SystemClock)
    entropy: Entropy = field(default_factory=SystemEntropy)
    partitions: int = 1024
    segment_bytes_max: int = 128 << 20


def opener_of(name: str, engines: PartGroup = ENGINES) -> Callable[[EngineSetup], Engine]:
    """The method ``open_for`` of the class that an entry point names.

    Raises:
        InvalidRequest: No package has a usable engine of this name.
    """
    engine_class = engines.load(name)
    if not _NAME.fullmatch(name):
        raise InvalidRequest(
            f"invalid storage engine name {name!r}: expected lowercase letters, digits, hyphens and "
            f"underscores; {HINTS} and process-N are reserved"
        )
    if not hasattr(engine_class, "open_for"):
        raise InvalidRequest(f"the storage engine {name!r} is not a subclass of sadik.storage.KeyValueEngine")
    if missing := sorted(getattr(engine_class, "__abstractmethods__", ())):
        raise InvalidRequest(f"the storage engine {name!r} lacks the methods {', '.join(missing)}")
    opener: Callable[[EngineSetup], Engine] = engine_class.open_for
    return opener


def open_installed(setup: EngineSetup) -> Engine:
    """Open an engine. Raises as ``opener_of``, and StorageError."""
    return opener_of(setup.name)(setup)
