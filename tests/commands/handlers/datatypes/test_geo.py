"""The GEO commands, compared with Redis 7.2."""

from __future__ import annotations

import random
from typing import Any

import pytest

from sadik.commands.handlers.datatypes import geo_search
from sadik.commands.handlers.datatypes.geohash import LATITUDE_MAX, point_of
from tests.api.resp_harness import Harness, Redis, decode
from tests.api.typed_replies import words
from tests.commands.nodes import BUCKETS, serving
from tests.node.cluster import run

LINES = """
geoadd k 13.4 52.52 a 11.58 48.14 b -0.13 51.51 c|set s x|geoadd s 1 1 a|geoadd s 999 1 a|geoadd k nx xx 1 1 a
geoadd k nx 1 1|geoadd k ch ch ch|geoadd k 1 1 a 2|geoadd k x 1 a|geoadd k 1 nan a|geoadd k inf 1 a
geoadd k 1 85.06 a|geoadd k 1 1 d 181 1 e|geoadd k xx ch 13.5 52.5 a 1 1 d|geoadd k nx 1 1 a 2 2 d
geoadd none xx 1 1 a|exists none|geoadd edge 180 85.05112878 a -180 -85.05112878 b 0 0 c 180 0.000002 d
zrange edge 0 -1 withscores|geopos edge a b c d|geohash edge a b c d|geodist edge a b|geodist edge c d
zadd odd 1.5 a 0 b|geopos odd a b|geopos k|geohash k|geopos k a x|geopos none a|geohash k a x|geopos s a
geohash s a|geopos s|geodist s a b|geodist k a x|geodist none a b|geodist k a b KM|geodist k a b ft
geodist k a b mi|geodist k a b yd|geodist k a b m m|georadius s 1 1 1 m|georadius none 1 1 1 m
georadius none 1 1 x m|georadius k 1 1 -1 m|georadius k 1 1 1 yd|georadius k 1 91 1 m|georadius k 1 1 1 m any
georadius k 1 1 1 m count 0|georadius k 1 1 1 m count x|georadius k 1 1 1 m count|georadius k 1 1 1 m store
georadius k 13 52 999 km withcoord withhash withdist asc|georadius k 13 52 999 km count 2 desc
georadius k 13 52 999 km count 9 any asc|georadius k 13 52 999 km count 9223372036854775807
georadius k 13 52 999 km store x withdist|georadius_ro k 13 52 999 km store x|georadius_ro k 13 52 99 km
georadius k 13 52 999 km storedist y store x|zrange x 0 -1 withscores|exists y|georadius none 1 1 1 m store x
exists x|georadiusbymember k x 1 m|georadiusbymember none a x y|georadiusbymember none a 1 m x
georadiusbymember k a 0 m|georadiusbymember_ro k a 600 km asc withdist|georadius k 1 1 1 m frommember a
geosearch k frommember a fromlonlat 1 1 byradius 1 m|geosearch k frommember a byradius 1 m bybox 1 1 m
geosearch k byradius 1 m asc asc|GeoSearch k frommember a asc asc asc|geosearch k frommember x byradius 1 m
geosearch none frommember x byradius 1 m|geosearch k frommember a bybox x 1 m
geosearch k frommember a bybox 1 1
geosearch k frommember a bybox 1 x m|geosearch k frommember a bybox 1 -1 m
geosearch k frommember a byradius 1 m storedist|geosearch k frommember a bybox 2000 400 km desc withdist
geosearchstore x k frommember a byradius 1 m withhash|geosearchstore x k frommember a byradius 1 m store y
geosearchstore x s frommember a byradius 1 m|geosearchstore s k frommember a byradius 999 mi storedist
zrange s 0 -1 withscores|geosearchstore k k frommember a byradius 999 km count 2|zrange k 0 -1 withscores
eval "redis.setresp(3) return redis.call('geopos', 'k', 'x', 'a')" 0
eval "return redis.call('geopos','k','a')" 0
"""


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_redis(sadik: Harness, redis_7_2: Redis, protocol: int) -> None:
    sadik("HELLO", protocol)
    redis_7_2("HELLO", protocol)
    for line in LINES.strip().replace("\n", "|").split("|"):
        assert sadik(*words(line)) == redis_7_2(*words(line)), line


@pytest.mark.deep
@pytest.mark.parametrize("spread", [0.001, 3, 180])
@pytest.mark.parametrize("centre", [(13.4, 52.5), (0, 0), (180, -17), (40, 85), (-180, -85)])
def test_random_searches_find_what_redis_finds(
    sadik: Harness, redis_7_2: Redis, centre: tuple[float, float], spread: float
) -> None:
    """Also on the date line and near the poles. Places at equal distances may come in any order."""
    rng, names = random.Random(f"{centre}{spread}"), list(range(150))

    def point() -> tuple[str, str]:
        east = (centre[0] + rng.uniform(-spread, spread) + 180) % 360 - 180
        north = rng.uniform(max(centre[1] - spread, -LATITUDE_MAX), min(centre[1] + spread, LATITUDE_MAX))
        return repr(east), repr(north)

    places = [word for name in names for word in (*point(), name)]
    for name, rest in (("GEOADD", places), ("ZMSCORE", names), ("GEOPOS", names), ("GEOHASH", names)):
        assert sadik(name, "k", *rest) == redis_7_2(name, "k", *rest)
    found = 0
    for name in range(60):
        size_km, height_km = (spread * 10 ** rng.uniform(0.5, 2.3) for _ in range(2))
        area = rng.choice((f"BYRADIUS {size_km}", f"BYBOX {size_km} {height_km}"))
        line = f"GEOSEARCH k FROMMEMBER {name} {area} km ASC WITHDIST WITHHASH WITHCOORD"
        ours, theirs = (decode(server(*line.split())) for server in (sadik, redis_7_2))
        distances = [float(hit[1]) for hit in ours]
        assert distances == sorted(distances)
        assert sorted(ours) == sorted(theirs), line
        found += len(ours)
    assert found > 200


def grid(count: int) -> list[Any]:
    """The arguments of GEOADD for places that lie 11 km apart."""
    return [word for index in range(count) for word in (index % 50 / 10, index // 50 / 10, index)]


def test_search_computes_distances_only_for_places_near_its_area(
    sadik: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert sadik("GEOADD", "k", "CH", *grid(1500), 181, 0, "x").startswith(b"-ERR invalid longitude")
    assert sadik("GEOADD", "k", "CH", *grid(1500)) == b":1500\r\n"
    assert len(set(decode(sadik("GEOHASH", "k", *range(1500))))) == 1500
    measured: list[float] = []
    monkeypatch.setattr(geo_search, "point_of", lambda score: measured.append(score) or point_of(score))
    assert len(decode(sadik("GEORADIUS", "k", 2, 2, 12, "km"))) == 5
    assert len(decode(sadik("GEORADIUS", "k", 2, 2, "inf", "km", "COUNT", 3, "ANY"))) == 3
    assert len(measured) < 30


def test_odd_scores_and_long_names_get_answers(sadik: Harness) -> None:
    sadik("ZADD", "k", "inf", "a", "-5", "b", "1e300", "c")
    assert None not in decode(sadik("GEOPOS", "k", "a", "b", "c"))
    assert sadik("GEORADIUSBYMEMBER", "k", "a", "inf", "m") == b"*0\r\n"
    assert sadik("GEODIST", "k", "a", bytes(65536)).startswith(b"-ERR an element must be at most")
    assert sadik("GEORADIUS", "k", 0, 0, 1, "m", "STORE", bytes(65536)).startswith(
        b"-ERR key must be at most"
    )


@pytest.mark.deep
@pytest.mark.parametrize("bucket", BUCKETS)
def test_search_in_parts_returns_each_member_once_despite_concurrent_updates(
    bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Five nodes, so that a destination may be on a node without the source."""

    async def scenario() -> None:
        async with serving(5, bucket) as nodes:
            client, other = nodes.caller("n1"), nodes.caller("n1")
            twins = [word for index in range(30) for word in (1, 0, f"twin{index}")]
            await client("GEOADD", "k", *grid(100), *twins)
            search = ("GEORADIUS", "k", 1, 0, 999, "km")
            forms = [(*search, *more.split()) for more in ("", "DESC", "COUNT 40", "COUNT 20 ANY")]
            whole = await client.pipeline(forms)
            monkeypatch.setattr(geo_search, "_STEP", 7)
            assert await client.pipeline(forms) == whole
            for key in "abcdef":
                assert await client.pipeline([(*search, "STORE", key), ("ZCARD", key)]) == [130, 130]
                assert await client("GEOSEARCHSTORE", key, "k", "FROMMEMBER", 0, "BYRADIUS", 1, "m") == 1
            await client.send(search)
            for index in range(10):
                await other("GEOADD", "k", 4.9, 0.1, index)
            (found,) = await client.take()
            assert sorted(found) == sorted(whole[0])

    run(scenario())
