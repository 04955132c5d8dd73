"""Reports of all nodes added up: events, sites, requests."""

from __future__ import annotations

from typing import Any

from sadik.api.overview.summary import percentiles
from sadik.metrics.instruments import SECONDS
from tests.api.node_reports import overview_of
from tests.node.cluster import Cluster, run


def test_sites_tell_how_far_they_are_from_each_other() -> None:
    """By the links of all their nodes. One site is none worth a word."""

    async def scenario(zones: tuple[str, ...]) -> list[dict[str, Any]]:
        async with Cluster(3, zones=zones) as nodes:
            nodes.delay = lambda: 0.02
            made = {name: overview_of(nodes, name) for name in nodes.names}
            # Round trips are smoothed, and those of the start took no time.
            await nodes.pass_s(60)
            found: list[dict[str, Any]] = (await made["n3"].document())["sites"]
            for one in made.values():
                one.stop()
            return found

    assert run(scenario(("ams", "ams", "ams"))) == []
    ams, fra = run(scenario(("ams", "ams", "fra")))
    assert (ams["site"], [*ams["round_trips_ms"]]) == ("ams", ["fra"])
    assert (fra["site"], [*fra["round_trips_ms"]]) == ("fra", ["ams"])
    assert 10 < ams["round_trips_ms"]["fra"] < 50


def test_percentiles_are_of_all_requests_together() -> None:
    """Not an average of those of each node, which a quiet one would spoil."""
    busy, quiet = [0] * (len(SECONDS) + 1), [0] * (len(SECONDS) + 1)
    busy[3], quiet[10] = 9_980, 20
    found = percentiles([busy, quiet, [1, 2, 3]])
    assert found["p50_ms"] <= 1000 * SECONDS[3]
    assert found["p99_ms"] <= 1000 * SECONDS[3]
    assert 1000 * SECONDS[9] <= found["p999_ms"] <= 1000 * SECONDS[10]
    assert percentiles([]) == percentiles([[0] * (len(SECONDS) + 1)]) == dict.fromkeys(found)
