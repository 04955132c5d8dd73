"""Workloads and rates for a testbed: the core workloads of YCSB, bursts, and daily cycles."""

from __future__ import annotations

import random
from dataclasses import dataclass
from math import cos, pi
from typing import Final

import numpy as np

from sadik.errors import InvalidRequest
from sadik.sim.load import Act, Client, Mixed

ZIPF: Final = 0.99
"""The exponent of Zipf's law in YCSB."""
_READ_SHARES: Final = {"a": 0.5, "b": 0.95, "c": 1.0}


def ycsb(letter: str, *, keys: int = 1000, value_bytes: int = 1000, skew: float = ZIPF) -> Act:
    """A core workload of YCSB, on the keys ``key 0``, ``key 1`` and so on. A record is one value.

    A, B and C read in 50, 95 and 100 % of the requests. D inserts in 5 %, and mostly reads the latest
    inserts. F reads, and half of the time writes the key afterwards.

    Raises:
        InvalidRequest: Another letter. E scans ranges of keys, and Sadik's keys have no order.
    """
    letter = letter.lower()
    if letter in _READ_SHARES:
        return Mixed(reads=_READ_SHARES[letter], keys=keys, skew=skew, value_bytes=value_bytes)
    if letter not in ("d", "f"):
        why = " (Sadik has no range scans)" if letter == "e" else ""
        raise InvalidRequest(f"unsupported YCSB workload {letter!r}{why}; available: a, b, c, d, f")
    return (_ReadLatest if letter == "d" else _ReadModifyWrite)(KeyChoice(keys, skew), value_bytes)


class KeyChoice:
    """Draws the number of one of ``count`` keys by Zipf's law. A ``skew`` of 0 prefers none."""

    def __init__(self, count: int, skew: float) -> None:
        self.count = count
        self._weights = np.cumsum(np.arange(1.0, count + 1) ** -skew).tolist()

    def __call__(self, rng: random.Random) -> int:
        return rng.choices(range(self.count), cum_weights=self._weights)[0]


class _ReadLatest:
    def __init__(self, rank: KeyChoice, value_bytes: int) -> None:
        self._rank, self._value_bytes = rank, value_bytes
        self._keys, self._inserted = rank.count, rank.count - 1

    async def __call__(self, client: Client, rng: random.Random) -> None:
        rank = self._rank(rng)
        if rng.random() < _READ_SHARES["b"]:
            await client.get(b"key %d" % (self._inserted - rank))
            return
        number, self._keys = self._keys, self._keys + 1
        if await client.set(b"key %d" % number, self._value_bytes):
            self._inserted = max(self._inserted, number)


class _ReadModifyWrite:
    def __init__(self, rank: KeyChoice, value_bytes: int) -> None:
        self._rank, self._value_bytes = rank, value_bytes

    async def __call__(self, client: Client, rng: random.Random) -> None:
        key, writes = b"key %d" % self._rank(rng), rng.random() < 0.5
        await client.get(key)
        if writes:
            await client.set(key, self._value_bytes)


@dataclass(frozen=True, slots=True)
class Bursts:
    """A rate that is full for the first ``for_s`` of each period, and otherwise the share ``quiet``."""

    every_s: float
    for_s: float
    quiet: float = 0.1

    def __call__(self, time_s: float) -> float:
        return 1.0 if time_s % self.every_s < self.for_s else self.quiet


@dataclass(frozen=True, slots=True)
class Day:
    """A rate that swings from the part ``night`` to the full rate and back, within ``seconds``."""

    seconds: float
    night: float = 0.2

    def __call__(self, time_s: float) -> float:
        return self.night + (1 - self.night) * (1 - cos(2 * pi * time_s / self.seconds)) / 2
