"""Builds the version sets of counters for ``Record``, and keeps them within their limits.

A counter is an optional *base value*, which is the string that it started from, plus *totals*. Each total is
the running sum of one actor's *series* of increments. A counter with a TTL also has a *head*, the special
value that holds its expiry and its clear timestamp, at or below which totals are hidden
(``kernels/reference/typed.py``). A *fold*, the sum of old series, is stored and treated here as a total.

A total's actor is a hash of its node's actor and its series' start, so it is never the actor of a head or a
string. Each total thus has a vector clock entry of its own.

This module is compiled (``counters.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.errors import LimitReached
from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start
from sadik.node.data.pruning import base_without_expiry

SERIES_MAX: Final = 1024
"""The maximum number of values in a counter: its totals, base value and heads.

Each restart of a node that coordinates increments adds a total.
"""


def within_limits(counter: bytes) -> bytes:
    """Return a counter's version set with its vector clock pruned to the limit.

    Raises:
        LimitReached: It has more than ``SERIES_MAX`` values.
    """
    entries, values = versions.decode(counter)
    if len(values) > SERIES_MAX:
        raise LimitReached(
            f"this counter has reached its limit of {SERIES_MAX} per-node totals; rewrite it with SET"
        )
    if len(entries) > versions.ENTRIES_MAX:
        return versions.encode(_newest_entries(entries, values), values)
    return counter


def live_parts(values: Sequence[versions.Value], view: typed.View) -> list[versions.Value]:
    """Return the values that stay beside a counter's new head: its live totals, and its base value."""
    parts = [value for value in values if value.kind == typed.TOTAL and series_start(value) > view.cleared_at]
    if view.value is not None:
        parts.append(base_without_expiry(view.value))
    return parts


def created_at(parts: Sequence[versions.Value]) -> int:
    """Return the creation timestamp of a counter: the start of the oldest of its ``live_parts``.

    The counter must be live, so that it has at least one part.
    """
    return min([series_start(part) if part.kind == typed.TOTAL else part.stamp for part in parts])


def with_head(entries: versions.Entries, parts: Sequence[versions.Value], head: versions.Value) -> bytes:
    """Encode a counter from its old vector clock, its ``live_parts`` and a new head."""
    clock = dict(entries) | {head.actor: head.stamp}
    for part in parts:
        # The old clock covers the totals. ``base_without_expiry`` has given the base value an actor that is a
        # hash of its timestamp and payload. So an entry for that actor, if any, has this very timestamp.
        clock.setdefault(part.actor, part.stamp)
    values = sorted([*parts, head])
    return versions.encode(_newest_entries(sorted(clock.items()), values), values)


def _newest_entries(entries: versions.Entries, values: Sequence[versions.Value]) -> list[tuple[int, int]]:
    """Prune a clock to its limit: keep the entries of values, and the newest other entries.

    This is Dynamo's clock truncation (4.4), as in ``versions.event``: it keeps the key writable. A stale
    replica may bring back a value whose entry was dropped. If a SET or DEL has replaced that value, the
    counter's clear timestamp still hides it.
    """
    needed = {value.actor for value in values}
    others = sorted((entry for entry in entries if entry[0] not in needed), key=lambda entry: -entry[1])
    kept = needed | {actor for actor, _ in others[: max(0, versions.ENTRIES_MAX - len(needed))]}
    return [entry for entry in entries if entry[0] in kept]
