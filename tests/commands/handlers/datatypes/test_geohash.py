"""The score ranges that cover an area contain all of its points, and few others."""

from __future__ import annotations

import random

from sadik.commands.handlers.datatypes.geohash import (
    LATITUDE_MAX,
    GeoBox,
    GeoCircle,
    cover,
    point_of,
    score_at,
)


def test_no_point_of_an_area_is_outside_of_its_cover() -> None:
    rng, inside = random.Random(1), 0
    for _ in range(500):
        centre = (
            rng.choice((-180, 180, 0, rng.uniform(-180, 180))),
            rng.choice((-85, 85, rng.uniform(-85, 85))),
        )
        size_m = 10 ** rng.uniform(-1, 8)
        area = rng.choice((GeoCircle(size_m), GeoBox(size_m * rng.uniform(0, 9), size_m)))
        ranges = cover(centre, area)
        for _ in range(40):
            east, north = (size_m / 100_000 * rng.uniform(-most, most) for most in (rng.choice((1, 20)), 1))
            east = rng.choice((centre[0], *[(centre[0] + east + 180) % 360 - 180] * 9))
            score = score_at((east, max(-LATITUDE_MAX, min(centre[1] + north, LATITUDE_MAX))))
            if area.distance_within(centre, point_of(score)) is not None:
                assert sum(low <= score < high for low, high in ranges) == 1, (centre, area, score)
                inside += 1
    assert inside > 5000


def test_a_cover_is_little_larger_than_its_area() -> None:
    """A score stands for 0.17 square metres at the equator."""
    for longitude in (0, 13.4, 180):
        scores = sum(high - low for low, high in cover((longitude, 0), GeoBox(1000, 1000)))
        assert 1 <= scores * 0.17 / 1000**2 < 4
