"""Tracks which links are down, and opens the periods of ``Trial`` that permit the resulting anomalies."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import combinations, permutations
from typing import Final

from sadik.sim.campaign.plan import REPLICAS
from sadik.sim.campaign.sites import quorums_intersect
from sadik.sim.campaign.trial import Trial

Path = tuple[str, str]
"""One direction of a link: the sender and the receiver."""

_RELINK_BEATS: Final = 2
"""Links may stay down for this long after a fault has ended."""


def cut_off(nodes: Collection[str], broken: Collection[Path]) -> set[str]:
    """The nodes outside the largest connected set, over any number of hops. A link needs both directions."""
    components = {node: {node} for node in nodes}
    for node, other in combinations(nodes, 2):
        if (node, other) not in broken and (other, node) not in broken:
            joined = components[node] | components[other]
            components |= dict.fromkeys(joined, joined)
    return {*nodes} - max(components.values(), key=len)


@dataclass(slots=True)
class _Outage:
    paths: Collection[Path]
    until_ms: float = math.inf


class Outages:
    """The links that are down. A node that is down counts as all of its links."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._outages: list[_Outage] = []

    @property
    def has_fallbacks(self) -> bool:
        """Whether the cluster has more nodes than a key has replicas."""
        return len(self._trial.ports) > REPLICAS

    @contextmanager
    def during(self, paths: Collection[Path]) -> Iterator[None]:
        """Count some paths as broken within the block, and until their links can be up again."""
        if not paths:
            yield
            return
        trial, now_ms = self._trial, self._trial.now_ms()
        self._outages = [outage for outage in self._outages if outage.until_ms > now_ms]
        hubs = [name for name in trial.ports if all(name in path for path in paths)]
        if self._outages or not hubs:
            trial.events_unreliable.open(now_ms)
        for name in hubs:
            trial.cut_off[name].open(now_ms)
            unreached = {other for path in paths for other in path} - {name}
            if len(unreached) < len(trial.ports) - 1:
                for other in unreached:
                    trial.silently_cut[other].spans.append([now_ms, now_ms + 1000 * trial.plan.beat_s])
        self._outages.append(outage := _Outage(paths))
        broken = {path for outage in self._outages for path in outage.paths}
        # Any two nodes may be a majority of a key's replicas, so two that are cut off count as a partition.
        is_split = len(cut_off(trial.ports, broken)) > 1
        if self.has_fallbacks and is_split:
            trial.split.open(now_ms)
        # With several sites, no fallback counts while most primaries are connected.
        if is_split or len({trial.sites.get(name) for name in trial.staying}) < 2:
            self._note_fallbacks()
        self.check_local_quorums()
        yield
        outage.until_ms = trial.now_ms() + 1000 * _RELINK_BEATS * trial.plan.beat_s

    def note_relinked(self) -> None:
        """Forget the outages that have ended, because their links are known to be up."""
        self._outages = [outage for outage in self._outages if outage.until_ms == math.inf]

    def check_local_quorums(self, refusing: Collection[str] = ()) -> None:
        """Open the periods of the buckets whose ``local`` quorums may not intersect now."""
        trial, now_ms = self._trial, self._trial.now_ms()
        broken = {path for outage in self._outages if outage.until_ms > now_ms for path in outage.paths}
        broken |= {path for path in permutations(trial.ports, 2) if not {*path}.isdisjoint(refusing)}
        apart = cut_off(trial.ports, broken)
        for bucket in trial.plan.buckets:
            if bucket.name not in trial.sloppy_local:
                continue
            if (bucket.is_shared and not trial.is_over) or not quorums_intersect(
                trial, bucket, apart, broken
            ):
                trial.sloppy_local[bucket.name].open(now_ms)

    def note_refusals(self, names: Collection[str]) -> None:
        """Record that some primaries may refuse writes, so fallbacks may acknowledge them instead."""
        self._note_fallbacks()
        self.check_local_quorums(names)

    def _note_fallbacks(self) -> None:
        if self.has_fallbacks:
            self._trial.sloppy.open(self._trial.now_ms())

    def note_loss(self) -> None:
        """Record that a quorum may now include a replica that has lost data."""
        for periods in (self._trial.split, self._trial.sloppy, *self._trial.sloppy_local.values()):
            periods.open(self._trial.now_ms())
