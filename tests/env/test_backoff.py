"""Exponential backoff with jitter."""

from __future__ import annotations

from sadik.env.backoff import Backoff, jittered_ns
from sadik.env.entropy import SystemEntropy


def test_backoff_doubles_up_to_the_maximum() -> None:
    pauses = Backoff(100, 1000)
    assert [pauses.after(failures) for failures in (1, 2, 3, 4, 5, 1000)] == [100, 200, 400, 800, 1000, 1000]


def test_jitter_spreads_the_retries() -> None:
    """A hundred nodes that wait for the same one must not all retry at once."""
    waits = [jittered_ns(1000, SystemEntropy()) for _ in range(40)]
    assert all(500_000_000 <= wait <= 1_000_000_000 for wait in waits)
    assert len(set(waits)) > 20
