"""Aggregation of the reports of all nodes: events, sites, requests."""

from __future__ import annotations

from typing import Any

from sadik.api.overview.summary import percentiles
from sadik.metrics.instruments import SECONDS
from tests.api.node_reports import overview_of
from tests.node.cluster import Cluster, run


def test_sites_report_their_round_trip_times_to_each_other() -> None:
    """Computed from the links of all their nodes. A single site is not reported."""

    async def scenario(zones: tuple[str, ...]) -> list[dict[str, Any]]:
        async with Cluster(3, zones=zones) as nodes:
            nodes.delay = lambda: 0.02
            overviews = {name: overview_of(nodes, name) for name in nodes.names}
            # Round-trip times are smoothed, and the first samples were zero.
            await nodes.pass_s(60)
            sites: list[dict[str, Any]] = (await overviews["n3"].document())["sites"]
            for overview in overviews.values():
                overview.stop()
            return sites

    assert run(scenario(("ams", "ams", "ams"))) == []
    ams, fra = run(scenario(("ams", "ams", "fra")))
    assert (ams["site"], [*ams["round_trips_ms"]]) == ("ams", ["fra"])
    assert (fra["site"], [*fra["round_trips_ms"]]) == ("fra", ["ams"])
    assert 10 < ams["round_trips_ms"]["fra"] < 50


def test_percentiles_are_of_all_requests_together() -> None:
    """Not an average of per-node percentiles, which a quiet node would skew."""
    busy, quiet = [0] * (len(SECONDS) + 1), [0] * (len(SECONDS) + 1)
    busy[3], quiet[10] = 9_980, 20
    result = percentiles([busy, quiet, [1, 2, 3]])
    assert result["p50_ms"] <= 1000 * SECONDS[3]
    assert result["p99_ms"] <= 1000 * SECONDS[3]
    assert 1000 * SECONDS[9] <= result["p999_ms"] <= 1000 * SECONDS[10]
    assert percentiles([]) == percentiles([[0] * (len(SECONDS) + 1)]) == dict.fromkeys(result)
