"""Unions, intersections and differences of sorted sets: replies compared with Redis, and long results."""

from __future__ import annotations

import pytest

from sadik.commands.handlers.datatypes import sorted_set_unions, whole_collections
from tests.api.resp_harness import Redis, decode
from tests.api.typed_replies import compare, lines_of, needs_redis, replies

UNION_LINES = """
set t x|zunion 1 t foo|zunionstore a 1 t foo|exists a
zadd a 1 x 2 y 3 z|zadd b 10 y 20 z 30 w|sadd s x w q|zunion 2 a b|zunion 2 a b withscores
zunion 2 a b weights 2 0.5 withscores|zunion 2 a b aggregate min withscores
zunion 2 a b aggregate max withscores|zunion 2 a b aggregate sum weights 1 -1 withscores
zunion 3 a none s withscores|zunion 1 none|zunion 0 a|zunion x a|zunion 3 a b|zunion 1 a foo
zunion 1 a weights|zunion 2 a b weights 1|zunion 1 a weights x|zunion 1 a aggregate foo|zunion 1 a aggregate
zunion 2 a a withscores|zinter 2 a b withscores|zinter 2 a b|zinter 2 a none|zinter 2 a s withscores
zinter 2 b a weights 3 1 aggregate max withscores|zinter 1 a withscores|zdiff 2 a b|zdiff 2 a b withscores
zdiff 2 a a|zdiff 2 none a|zdiff 2 a none withscores|zdiff 2 s a withscores|zdiff 2 a b weights 1 1
zdiff 2 a b aggregate sum|zintercard 2 a b|zintercard 2 a b limit 1|zintercard 2 a b limit 0
zintercard 2 a b limit -1|zintercard 2 a b limit x|zintercard 2 a b withscores|zintercard 0 a
zintercard 2 a none|zunionstore d 2 a b|zrange d 0 -1 withscores|zunionstore d 2 a b withscores
zunionstore d 2 a s weights 2 3 aggregate max|zrange d 0 -1 withscores|zinterstore d 2 a b
zrange d 0 -1 withscores|zinterstore d 2 a none|exists d|zdiffstore d 2 a b|zrange d 0 -1 withscores
zdiffstore d 2 a a|exists d|set d text|zunionstore d 1 a|type d|zunionstore d 2 d d|zrange d 0 -1 withscores
zunionstore d 0 a|zunionstore d x a|zinterstore d 5 a|zunionstore a 2 a b|zcard a|zadd i inf x -inf y 0 z
zadd j -inf x inf y|zunion 2 i j withscores|zunion 1 i weights 0 withscores|zinter 2 i j withscores
set t text|zunion 2 a t|zunionstore d 1 t|zinter 2 none t|zinter 2 t none|zintercard 1 t|zdiff 1 t
hset h f v|zunion 1 h|zunion 9223372036854775807 a|zdiffstore d 9223372036854775806 a
"""


@needs_redis
@pytest.mark.parametrize(("protocol", "nodes"), [(2, 1), (3, 1), (2, 3)])
def test_replies_of_unions_are_those_of_redis(redis: Redis, protocol: int, nodes: int) -> None:
    compare(redis, lines_of(UNION_LINES), nodes, resp3=protocol == 3)


def test_long_results_are_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are computed, stored and removed in parts."""
    monkeypatch.setattr(sorted_set_unions, "STEP", 100)
    monkeypatch.setattr(whole_collections, "PART_ELEMENTS", 100)
    monkeypatch.setattr(whole_collections, "WHOLE_ELEMENTS", 100)
    pairs = [(number % 77, b"m%03d" % number) for number in range(950)]
    found = replies(
        [
            [b"ZADD", b"z", *(word for score, name in pairs for word in (b"%d" % score, name))],
            [b"ZUNION", b"2", b"z", b"none", b"WITHSCORES"],
            [b"ZDIFFSTORE", b"all", b"1", b"z"],
            [b"ZRANGE", b"all", b"0", b"-1"],
            [b"ZPOPMAX", b"all", b"250"],
            [b"ZREMRANGEBYRANK", b"all", b"0", b"-1"],
            [b"EXISTS", b"all"],
        ]
    )
    _, union, stored, names, popped, *rest = [decode(reply) for reply in found]
    ordered = sorted(pairs)
    assert union == [word for score, name in ordered for word in (name, b"%d" % score)]
    assert (stored, names, rest) == (950, [name for _, name in ordered], [700, 0])
    assert popped[::2] == names[:-251:-1]
