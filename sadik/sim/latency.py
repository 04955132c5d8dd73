"""Latency distributions for links and disks.

A distribution is given by its inverse CDF, which maps uniform numbers in [0, 1), called ``chances``, to
milliseconds. So an analytical model and the simulated network can use the same object: the model draws a
million samples at once, and the network one by one.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final, Protocol

import numpy as np
import numpy.typing as npt

from sadik.errors import InvalidRequest

Times = npt.NDArray[np.float64]

_DRAWS_AT_ONCE: Final = 1024


class Latency(Protocol):
    """A distribution of times."""

    def times_ms(self, chances: Times) -> Times:
        """Map an array of uniform numbers in [0, 1) to times of this distribution."""


@dataclass(frozen=True, slots=True)
class Constant:
    """A latency that never varies."""

    time_ms: float

    def times_ms(self, chances: Times) -> Times:
        return np.full_like(chances, self.time_ms)


@dataclass(frozen=True, slots=True)
class Exponential:
    """Exponentially distributed times."""

    mean_ms: float

    def times_ms(self, chances: Times) -> Times:
        return -self.mean_ms * np.log1p(-chances)


@dataclass(frozen=True, slots=True)
class Pareto:
    """Pareto distributed times. A lower exponent gives a longer tail."""

    least_ms: float
    exponent: float

    def times_ms(self, chances: Times) -> Times:
        return self.least_ms * (1 - chances) ** (-1 / self.exponent)


@dataclass(frozen=True, slots=True)
class Shifted:
    """Another distribution plus a constant time."""

    latency: Latency
    by_ms: float

    def times_ms(self, chances: Times) -> Times:
        return self.latency.times_ms(chances) + self.by_ms


class Mixture:
    """A weighted mix of several distributions.

    Args:
        parts: (share, distribution); the shares add up to 1.
    Raises:
        InvalidRequest: A share is not positive, or the shares do not add up to 1.
    """

    def __init__(self, *parts: tuple[float, Latency]) -> None:
        shares = [share for share, _ in parts]
        if not shares or min(shares) <= 0 or abs(sum(shares) - 1) > 1e-9:
            raise InvalidRequest(f"the shares of a mixture must be positive and add up to 1, not {shares}")
        self.parts = parts

    def times_ms(self, chances: Times) -> Times:
        times = np.empty_like(chances)
        low = 0.0
        for number, (share, latency) in enumerate(self.parts):
            high = 2.0 if number == len(self.parts) - 1 else low + share
            chosen = (chances >= low) & (chances < high)
            # Rescale the numbers that chose this part, so that they are uniform in [0, 1) again.
            within = np.minimum((chances[chosen] - low) / share, np.nextafter(1.0, 0.0))
            times[chosen] = latency.times_ms(within)
            low = high
        return times


class Measured:
    """The distribution of measured times, with linear interpolation between them.

    Raises:
        InvalidRequest: No times, or negative ones.
    """

    def __init__(self, times_ms: npt.ArrayLike) -> None:
        self._sorted = np.sort(np.asarray(times_ms, np.float64))
        if self._sorted.size == 0 or not np.isfinite(self._sorted).all() or self._sorted[0] < 0:
            raise InvalidRequest("at least one measured time is required, and none may be negative")

    def times_ms(self, chances: Times) -> Times:
        positions = chances * (self._sorted.size - 1)
        return np.interp(positions, np.arange(self._sorted.size), self._sorted)


class Draws:
    """Draws one time from a distribution at each call, in seconds."""

    def __init__(self, latency: Latency, rng: random.Random) -> None:
        self._latency = latency
        self._random = rng.random
        self._ready: list[float] = []

    def __call__(self) -> float:
        if not self._ready:
            chances = np.array([self._random() for _ in range(_DRAWS_AT_ONCE)])
            self._ready = (self._latency.times_ms(chances) / 1000).tolist()
        return self._ready.pop()
