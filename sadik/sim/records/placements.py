"""Records when each layout of a run was in force, and the primaries of keys under it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from sadik.members.layout import Layout
from sadik.sim.history import NEVER, Owners, Placement
from sadik.sim.nodes.cluster import SimCluster


class LayoutTracker:
    """Tracks the layouts that nodes use. Call ``look`` whenever a node gets a new view."""

    def __init__(self, cluster: SimCluster, now_ms: Callable[[], float]) -> None:
        self._cluster = cluster
        self._now_ms = now_ms
        # The key is the layout's target, which all steps of one change share.
        self._layouts: dict[bytes, Layout] = {}
        self._periods: dict[bytes, tuple[float, float]] = {}

    def look(self) -> None:
        """Record the layouts that the serving nodes use now."""
        in_use: dict[bytes, Layout] = {}
        for node in self._cluster.nodes.values():
            layout = node.node.members.state.layout if node.up else None
            while layout is not None:
                in_use[layout.target] = layout
                layout = layout.before
        now_ms = self._now_ms()
        for target, (start_ms, end_ms) in self._periods.items():
            if target not in in_use and end_ms < 0:
                self._periods[target] = (start_ms, now_ms)
        for target, layout in in_use.items():
            # A restarted node may bring an old layout back. It then counts as in force all along.
            self._periods[target] = (self._periods.get(target, (now_ms,))[0], NEVER)
            self._layouts.setdefault(target, layout)

    def owners(self, keys: Sequence[bytes], n: int) -> list[Placement]:
        """Return each recorded layout with the first ``n`` nodes of each key."""
        digest = self._cluster.shape.digest
        return [
            Placement(
                *self._periods[target], [Owners(key, _primaries(layout, digest(key), n)) for key in keys]
            )
            for target, layout in self._layouts.items()
        ]


def _primaries(layout: Layout, key_digest: bytes, n: int) -> tuple[str, ...]:
    partition = int.from_bytes(key_digest[:2], "big") >> (16 - layout.partition_bits)
    return tuple(str(layout.names[number]) for number in layout.order[partition, :n].tolist())
