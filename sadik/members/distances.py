"""Orders sites (zones) by distance, which is the median RTT of the links to them, for ``View.sites``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final

from sadik.comms.transport import LinkStatistics
from sadik.ids import NodeId
from sadik.members.layout import Layout

_UNREACHABLE_NS: Final = 1 << 60
"""The RTT assumed for a site that no link leads to."""
_HYSTERESIS: Final = 1.25


def round_trips(links: Iterable[LinkStatistics], zones: Mapping[NodeId, str]) -> dict[str, float]:
    """Median round trip to each site that a link leads to, in nanoseconds."""
    times_by_site: dict[str, list[int]] = {}
    for link in links:
        if link.up and link.round_trip_ns and link.node in zones:
            times_by_site.setdefault(zones[link.node], []).append(link.round_trip_ns)
    return {site: median(times) for site, times in times_by_site.items()}


def nearest_first(
    own: str, links: Callable[[], Iterable[LinkStatistics]], layout: Layout, before: Sequence[str]
) -> tuple[str, ...]:
    """Sites of a layout by distance, beginning with this node's own.

    Args:
        links: Returns the statistics of all links. It is not called for up to two sites.
        before: The previous order. It stays until a site is clearly nearer than its predecessor.
    """
    sites = {*layout.zones.values()}
    if len(sites) <= 2:
        return tuple(sorted(sites, key=lambda site: (site != own, site)))
    distance = dict.fromkeys(sites, float(_UNREACHABLE_NS)) | round_trips(links(), layout.zones)
    distance[own] = 0.0
    if {*before} == sites and all(
        distance[site] <= _HYSTERESIS * distance[following] for site, following in pairwise(before)
    ):
        return tuple(before)
    return tuple(sorted(sites, key=lambda site: (distance[site], site)))


def median(values: Iterable[float]) -> float:
    """The median of one or more values. The module ``statistics`` would cost each node 0.2 MB."""
    ordered = sorted(values)
    return (ordered[(len(ordered) - 1) // 2] + ordered[len(ordered) // 2]) / 2
