"""Range commands on sorted sets: replies compared with Redis, and each element is popped once."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.api.resp_harness import Redis, decode
from tests.api.resp_node import command
from tests.api.typed_replies import (
    ELEMENTS,
    compare,
    expected,
    lines_of,
    needs_redis,
    replies,
    sorted_set_commands,
)
from tests.node.cluster import Cluster, run

RANGE_LINES = """
zrank none a withscore x
zadd l 0 a 0 b 0 c 0 d 0 e|zadd z 1 a 2 b 3 c 4 d 5 e|zcard z|zcard none|zcount z 2 4|zcount z (2 4
zcount z 2 (4|zcount z -inf +inf|zcount z x 1|zcount z 4 2|zcount z '' (|zcount none 1 2|zcount z 1 nan
zcount z (x 1|zrank z a|zrank z e|zrank z x|zrank none x|zrevrank z a|zrevrank z e|zrevrank z x
zrange z 0 -1|zrange z 0 -1 withscores|zrange z 1 2|zrange z -2 -1|zrange z -100 100|zrange z 3 1
zrange z 5 9|zrange z 0 -1 rev|zrange z 0 1 rev withscores|zrange z -1 -1 rev|zrange z x 1|zrange z 0 1.5
zrange none 0 -1|zrange z 0 -1 limit 0 1|zrange z 0 -1 limit 0 -1|zrange z 0 -1 foo|zrange z 1 3 byscore
zrange z (1 3 byscore withscores|zrange z 3 1 byscore|zrange z 3 1 byscore rev
zrange z +inf -inf byscore rev limit 1 2|zrange z -inf +inf byscore limit 1 2 withscores
zrange z 0 9 byscore limit 9 2|zrange z 0 9 byscore limit -1 2|zrange z 0 9 byscore limit 1 -1
zrange z 0 9 byscore limit 0 0|zrange z 0 9 byscore limit 1|zrange z 0 9 byscore limit x 1
zrange z a b byscore|zrange l - + bylex|zrange l [b [d bylex|zrange l (b (d bylex|zrange l + - bylex rev
zrange l + - bylex|zrange l [d [b bylex rev limit 1 1|zrange l b d bylex|zrange l - + bylex withscores
zrange l - +x bylex|zrange l - + bylex byscore|zrange z 0 1 rev rev|zrange z 0 1 withscores withscores
zrevrange z 0 1|zrevrange z 0 -1 withscores|zrevrange z 0 1 rev|zrevrange z 0 1 limit 0 1
zrevrange z 0 1 byscore|zrangebyscore z 2 4|zrangebyscore z (2 4 withscores limit 0 1
zrangebyscore z -inf +inf limit 2 10|zrangebyscore z 1 2 rev|zrangebyscore l 1 2 bylex
zrevrangebyscore z 4 2|zrevrangebyscore z 4 (2 withscores|zrevrangebyscore z +inf -inf limit 1 2
zrevrangebyscore none 1 0|zrangebylex l - +|zrangebylex l [b (d|zrangebylex l [b (d limit 1 1
zrangebylex l - + withscores|zrevrangebylex l + -|zrevrangebylex l (d [b|zlexcount l - +|zlexcount l [b [c
zlexcount l + -|zlexcount l b c|zlexcount none - +|zadd n 0 '' 0 a 0 aa 0 b|zrangebylex n [ +
zrangebylex n ( +|zrangebylex n - (aa|zrangebylex n [a [b|zlexcount n (a (b|zrangebylex n - -
zrangebylex n + +|zadd t 1 b 1 a 1 c 0 z|zrange t 0 -1|zrevrange t 0 -1|zrank t b|zrangestore dst z 1 3
zrange dst 0 -1 withscores|zrangestore dst z 2 5 byscore limit 1 2|zrange dst 0 -1|zrangestore dst z 0 1 rev
zrange dst 0 -1 withscores|zrangestore dst z 9 9|exists dst|zrangestore dst z 0 1 withscores
zrangestore dst none 0 1|zrangestore dst z|set dst x|zrangestore dst z 0 0|type dst|zrangestore z z 0 3
zcard z|zadd z 5 e|zremrangebyrank z 0 0|zremrangebyrank z 10 20|zremrangebyrank none 0 1
zremrangebyrank z x 1|zremrangebyscore z (4 5|zremrangebyscore z x 1|zremrangebyscore z 9 10
zremrangebylex n [aa +|zremrangebylex n x y|zremrangebylex none - +|zrange n 0 -1|zrange z 0 -1
zadd u 1 a1 2 a2 3 a3|zlexcount u [a3 +|zremrangebylex u [a3 +|zrange u 0 -1|zadd u 0 c 4 b 5 a3
zrangebylex u [a1 [b|zrevrangebylex u [b [a1|zrange u [c [a1 bylex rev limit 0 1|zrangestore v u [a2 + bylex
zrange v 0 -1|zrangestore v u + [a2 bylex rev|zrange v 0 -1|zrangebylex u [b [a|zrangebylex u (b +
zremrangebylex u - (a2|zrange u 0 -1|zremrangebyrank n 0 -1|exists n|zpopmin z|zpopmax z|zpopmin z 0
zpopmin z 10|exists z|zpopmin z|zpopmax z 2|zpopmin z -1|zpopmin z x|zpopmin z 1 2|zadd z 1 a 2 b 3 c 4 d
zpopmax z 2|zpopmin z 1|zmpop 1 z min|zmpop 2 none z max|zadd z 1 a 2 b 3 c|zmpop 2 none z max count 2
zmpop 2 none z min count 9|zmpop 0 z min|zmpop x z min|zmpop 1 z foo|zmpop 1 z min count 0
zmpop 1 z min count|zmpop 1 z min foo 1|zmpop 3 z min|zmpop 2 z min|zmpop 1 z min count 1 count 1
zmpop 1 z min max|zadd one 1.5 a|zrandmember one|zrandmember one 5|zrandmember one 5 withscores
zrandmember one -3|zrandmember one -2 withscores|zrandmember none|zrandmember none 1|zrandmember one x
zrandmember one 1 foo|zrandmember one 0|zrandmember one 1 withscores x|zscan one 0|zscan none 0
zscan one 0 match b*|zscan one 0 count 0|zscan one 0 count 5 match a|zscan one x|zscan one 0 foo|set s text
zcard s|zcount s 1 2|zrank s a|zrange s 0 -1|zrange s x y|zrangestore dst s 0 1|zremrangebyrank s 0 1
zpopmin s|zmpop 1 s min|zmpop 2 one s min|zmpop 2 none s min|zrandmember s|zscan s 0|zlexcount s - +|multi
zadd m 1 a 2 b|zrange m 0 -1|zpopmin m|zcard m|exec|zcard m
"""


@needs_redis
@pytest.mark.parametrize(("protocol", "nodes"), [(2, 1), (3, 1), (2, 3)])
def test_replies_of_ranges_are_those_of_redis(redis: Redis, protocol: int, nodes: int) -> None:
    compare(redis, lines_of(RANGE_LINES), nodes, resp3=protocol == 3)


BOUNDS = st.sampled_from([b"-inf", b"+inf", b"0", b"(1", b"2", b"(2.5", b"1000", b"x"])


NAME_BOUNDS = st.sampled_from([b"-", b"+", b"[a", b"(a", b"[b", b"(b", b"[", b"[member 3", b"(\xff", b"a"])


RANKS = st.sampled_from([b"0", b"1", b"2", b"-1", b"-2", b"-9", b"9", b"x"])


LIMITS = st.lists(st.tuples(st.just(b"LIMIT"), st.sampled_from([b"0", b"1"]), RANKS), max_size=1)


SOURCE_KEYS = st.lists(st.sampled_from([b"z", b"k", b"o"]), min_size=1, max_size=3)


@st.composite
def whole_commands(draw: st.DrawFn) -> list[bytes]:
    """Generate a rank or range command on one key, or a set operation on up to three."""
    key = draw(st.sampled_from([b"z", b"k"]))
    shape = draw(
        st.sampled_from(["rank", "score", "range", "names", "count", "pop", "union", "store", "remove"])
    )
    scores = draw(st.sampled_from([[], [b"WITHSCORES"]]))
    limit = [word for limit in draw(LIMITS) for word in limit]
    if shape == "rank":
        return [draw(st.sampled_from([b"ZRANGE", b"ZREVRANGE"])), key, draw(RANKS), draw(RANKS), *scores]
    if shape == "score":
        name = draw(st.sampled_from([b"ZRANGEBYSCORE", b"ZREVRANGEBYSCORE"]))
        return [name, key, draw(BOUNDS), draw(BOUNDS), *scores, *limit]
    if shape == "range":
        reverse = draw(st.sampled_from([[], [b"REV"]]))
        return [b"ZRANGE", key, draw(BOUNDS), draw(BOUNDS), b"BYSCORE", *reverse, *limit, *scores]
    if shape == "names":
        name = draw(st.sampled_from([b"ZRANGEBYLEX", b"ZREVRANGEBYLEX", b"ZLEXCOUNT", b"ZREMRANGEBYLEX"]))
        limit = limit if name.endswith(b"RANGEBYLEX") and name != b"ZREMRANGEBYLEX" else []
        return [name, key, draw(NAME_BOUNDS), draw(NAME_BOUNDS), *limit]
    if shape == "count":
        if draw(st.booleans()):
            return [draw(st.sampled_from([b"ZRANK", b"ZREVRANK"])), key, draw(ELEMENTS)]
        return draw(st.sampled_from([[b"ZCARD", key], [b"ZCOUNT", key, draw(BOUNDS), draw(BOUNDS)]]))
    if shape == "pop":
        count = draw(st.sampled_from([[], [b"0"], [b"1"], [b"3"]]))
        return [draw(st.sampled_from([b"ZPOPMIN", b"ZPOPMAX"])), key, *count]
    if shape == "remove":
        if draw(st.booleans()):
            return [b"ZREMRANGEBYRANK", key, draw(RANKS), draw(RANKS)]
        return [b"ZREMRANGEBYSCORE", key, draw(BOUNDS), draw(BOUNDS)]
    keys = draw(SOURCE_KEYS)
    name = draw(st.sampled_from([b"ZUNION", b"ZINTER", b"ZDIFF"]))
    aggregate = draw(st.sampled_from([[], [b"AGGREGATE", b"MAX"], [b"AGGREGATE", b"MIN"]]))
    options = aggregate if name != b"ZDIFF" else []
    if shape == "union":
        return [name, b"%d" % len(keys), *keys, *options, *scores]
    return [name + b"STORE", b"o", b"%d" % len(keys), *keys, *options]


@needs_redis
@settings(max_examples=60, deadline=None, suppress_health_check=list(HealthCheck))
@given(
    sequence=st.lists(st.one_of(sorted_set_commands(), whole_commands()), min_size=1, max_size=50),
    resp3=st.booleans(),
)
def test_generated_sequences_on_whole_sets(redis: Redis, sequence: list[list[bytes]], resp3: bool) -> None:
    first = [[b"HELLO", b"3" if resp3 else b"2"], [b"ZADD", b"z", b"1", b"a", b"2", b"b", b"2", b""]]
    sequence = [*first, *sequence, [b"ZRANGE", b"o", b"0", b"-1", b"WITHSCORES"]]
    found = zip(replies(sequence)[1:], expected(redis, sequence)[1:], strict=True)
    for index, (ours, theirs) in enumerate(found, 1):
        assert ours == theirs, sequence[: index + 1]


def test_each_member_is_popped_once() -> None:
    """Clients of all nodes pop concurrently, and each receives its members in order."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            names = [b"%03d" % number for number in range(70)]
            pairs = [word for name in names for word in (name, name)]
            assert await cluster.connect("n1").call(b"ZADD", b"z", *pairs) == b":70\r\n"
            clients = [cluster.connect(name) for name in cluster.names]
            for client in clients:
                client.send(command(b"ZPOPMIN", b"z") * 25)
            popped = [
                [item[0] for reply in await client.wait(25) if (item := decode(reply))] for client in clients
            ]
            assert all(part == sorted(part) for part in popped)
            assert sorted(name for part in popped for name in part) == names

    run(scenario())
