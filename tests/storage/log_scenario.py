"""A seeded scenario of a log engine on a simulated disk, and what must hold after a crash or a power cut."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from sadik.errors import StorageError, StorageFailed
from sadik.sim.runtime.files import CrashPoint, SimFiles
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.log_engine import LogEngine
from tests.clocks import HandClock

DIRECTORY = "/data/log"
SEGMENT_BYTES = 4096
KEYS = 24


def open_log(
    files: SimFiles, *, seed: int = 0, segment_bytes: int = SEGMENT_BYTES, reserve: int = 0
) -> LogEngine:
    """The engine on the simulated disk, with small segments."""
    # Each open of the same disk gets different entropy.
    written = sum(len(files.content(path)) for path in files.paths())
    return LogEngine.open(
        DIRECTORY,
        files=files,
        clock=HandClock(),
        entropy=SeededEntropy(seed + 10_007 * written),
        partitions=4,
        segment_bytes_max=segment_bytes,
        reserve_bytes=reserve,
    )


def as_version_1(files: SimFiles) -> None:
    """Convert the directory to format version 1, which had no manifest."""
    files.remove(f"{DIRECTORY}/MANIFEST")
    files.damage(f"{DIRECTORY}/FORMAT", 0, b"sadik log engine 1\n")


def digest(number: int) -> bytes:
    """Evenly spread digests, the same every time."""
    return random.Random(number).randbytes(16)


def contents(engine: LogEngine) -> dict[bytes, bytes | None]:
    """Return all values that a scan finds, with None for an unreadable one."""
    return {entry.digest: entry.value for entry in engine.scan(b"", b"\xff" * 16, 10_000)}


@dataclass
class Scenario:
    """Runs random operations, and records every state that each key has had.

    Attributes:
        written: Each key's states in order, with None for absent. The last is the latest accepted write.
        durable: For each key, how many of these states are known to be durable.
        unsure: For each key, a state whose write did not return, so it may or may not be stored.
    """

    files: SimFiles
    seed: int
    engine: LogEngine | None = None
    written: dict[bytes, list[bytes | None]] = field(default_factory=dict)
    durable: dict[bytes, int] = field(default_factory=dict)
    unsure: dict[bytes, bytes | None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        self.number = 0

    def open(self) -> LogEngine:
        """Open the engine. After a crash, ``check`` finds out which uncertain writes survived."""
        self.engine = open_log(self.files, seed=self.seed * 1000 + self.number)
        self.number += 1
        return self.engine

    def note_durable(self) -> None:
        """Record that all writes so far survive a power cut."""
        self.durable = {key: len(states) for key, states in self.written.items()}

    def run(self, steps: int) -> None:
        """Random operations on an open engine."""
        assert self.engine is not None, "open first"
        for _ in range(steps):
            self._step(self.engine)

    def _step(self, engine: LogEngine) -> None:
        choice = self.rng.random()
        if choice < 0.55:
            keys = [digest(self.rng.randrange(KEYS))]
            values = [self.rng.randbytes(self.rng.choice((0, 5, 60, 200)))]
            self._write(keys, values, lambda: engine.put(keys[0], b"name", values[0] or b""))
        elif choice < 0.65:
            keys = sorted({digest(self.rng.randrange(KEYS)) for _ in range(4)})
            values = [self.rng.randbytes(50) for _ in keys]
            items = [(key, b"name", value) for key, value in zip(keys, values, strict=True)]
            self._write(keys, values, lambda: engine.put_many(items))
        elif choice < 0.75:
            keys = sorted({digest(self.rng.randrange(KEYS)) for _ in range(self.rng.choice((1, 4)))})
            self._write(keys, [None] * len(keys), lambda: engine.remove_many(keys))
        elif choice < 0.85:
            engine.sync()
            self.note_durable()
        elif choice < 0.99:
            engine.maintain(2000)
        else:
            engine.close()
            self.note_durable()
            self.open()

    def _write(self, keys: list[bytes], values: list[bytes] | list[None], call: Callable[[], int]) -> None:
        self.unsure = dict(zip(keys, values, strict=True))
        try:
            call()
        except StorageFailed:
            raise
        except StorageError:
            # The write was refused, so no part of it may be stored.
            self.unsure = {}
            raise
        for key, value in self.unsure.items():
            self.written.setdefault(key, [None]).append(value)
        self.unsure = {}

    def check(self, engine: LogEngine, *, power_cut: bool) -> None:
        """Check that scans and gets return an allowed state of every key, and that no damage is reported."""
        found = contents(engine)
        assert engine.losses == 0, engine.damages
        for number in range(KEYS):
            key = digest(number)
            states = self.written.get(key, [None])
            first = self.durable.get(key, 1) - 1 if power_cut else len(states) - 1
            allowed = states[first:] + ([self.unsure[key]] if key in self.unsure else [])
            assert found.get(key) in allowed, f"key {number}: {found.get(key)!r} is none of {allowed!r}"
            assert engine.get(key) == found.get(key)
        assert set(found) <= set(map(digest, range(KEYS)))
        self.written = {key: [value] for key, value in found.items()}
        self.written = {digest(n): [found.get(digest(n))] for n in range(KEYS)}
        self.durable = {}
        self.unsure = {}
        self.note_durable()


def run_until_death(scenario: Scenario, steps: int) -> bool:
    """Run the scenario, and return whether the process crashed before its end. The engine is not closed."""
    with suppress(CrashPoint):
        scenario.open()
        scenario.run(steps)
        return False
    return True


def settle(engine: LogEngine, rounds: int = 25) -> None:
    """Run maintenance until there is nothing left to do."""
    for _ in range(rounds):
        while engine.maintain(1 << 20):
            pass
        engine.sync()


def segments(files: SimFiles) -> dict[str, int]:
    """Return the size of each segment file."""
    return {path: len(files.content(path)) for path in files.paths() if path.endswith(".segment")}
