"""Keeps hints beyond ``--hint-age-ms`` while they may be the only copies of acknowledged writes.

A hint may normally expire, because anti-entropy brings the write from another primary. But fallbacks also
acknowledge writes for a partition whose primaries are all down, and then no primary has these writes.
``HintLifetime`` therefore replaces ``HintStore.age_ms`` by a function that returns a greater age meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from sadik.env.clock import Clock
from sadik.members.copies import Copies
from sadik.members.view import View
from sadik.node.repair.hints.store import HintStore


class HintLifetime:
    """Extends the lifetime of hints while some partition has no live primary, and for ``age_ms`` afterwards.

    Args:
        horizon_ms: The maximum age of tombstones. The extension goes to half of it, so that no hint outlives
            a tombstone. ``age_ms`` is below it too, by the ranges of the two options in ``config.py``.
        copies: Returns the replication factors (N) that the buckets use.
    """

    def __init__(
        self,
        hints: HintStore,
        clock: Clock,
        view: View,
        copies: Callable[[], Iterable[Copies]],
        *,
        age_ms: int,
        horizon_ms: int,
    ) -> None:
        self._hints, self._clock, self._view, self._copies = hints, clock, view, copies
        self._age_ms, self._extended_age_ms = age_ms, max(age_ms, horizon_ms // 2)
        self._extended_until_ms = 0
        hints.age_ms = self._current_age_ms

    def on_view(self, view: View) -> None:
        """Adopt a new view. The old one is checked first, so an extension counts from the outage's end."""
        self._note_outage()
        self._view = view

    def _current_age_ms(self) -> int:
        self._note_outage()
        return self._extended_age_ms if self._clock.wall_ms() < self._extended_until_ms else self._age_ms

    def _note_outage(self) -> None:
        """Renew the extension if hints hold version sets, and some partition has no live primary."""
        if self._hints.has_sets and not all(
            self._view.targets(n).live_primaries.all() for n in self._copies()
        ):
            self._extended_until_ms = self._clock.wall_ms() + self._age_ms
