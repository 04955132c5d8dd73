"""A dictionary that creates a missing entry on first access."""

from __future__ import annotations

from collections.abc import Callable


class OnDemand[Key, Value](dict[Key, Value]):
    """A ``defaultdict`` whose factory is passed the key. A hit runs no Python code."""

    def __init__(self, make: Callable[[Key], Value]) -> None:
        super().__init__()
        self._make = make

    def __missing__(self, key: Key) -> Value:
        value = self[key] = self._make(key)
        return value
