"""SORT answers as Redis does."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from sadik.commands.handlers.keyspace import sorting
from tests.api.typed_replies import compare, lines_of, needs_redis
from tests.commands.nodes import serving
from tests.node.cluster import run

LINES = """
sort none|sort none store d|rpush l 3 10 1.5 -2 3|sort l|sort l desc|sort l ALPHA|sort l alpha desc|sort_ro l
sort l limit 1 2|sort l limit -1 2|sort l limit 2 -1|sort l limit 9 1|sort l limit 0 0|sort l limit 1
sort l limit x 1|sort l up|sort l by|sort_ro l store d|sort l by nosort|sort l by nosort desc limit 1 2
sadd s b a c|sort s|sort s alpha|sort s alpha limit 0 1 desc|zadd z 1 c 2 b 3 a|sort z alpha|sort z by no
sort z by no desc|set t text|sort t|hset h f v|sort h|mset w_a 3 w_b 1 n_a Ann n_c Cid|sort s by w_*
sort s by w_* desc get # get n_*|sort s by n_* alpha|sort s by n_*|sort s alpha get none get *
hset u_a age 9|hset u_b age 30|set u_c text|sort s by u_*->age get u_*->age get u_*->|sort s by u_* get u_*
sort s alpha get n_* store t|lrange t 0 -1|expire t 100|sort l store t|ttl t|lrange t 0 -1|sort l store l
lrange l 0 -1|sort none store t|exists t|sort s by nosort store d|lrange d 0 -1|multi|sort l desc|exec
command getkeys sort l limit 0 1 store d|command getkeys sort l get store|command getkeys sort_ro l
command getkeysandflags sort l store d|eval "return redis.call('sort', KEYS[1], 'desc')" 1 l
eval "return redis.call('sort', 's', 'by', 'w_*', 'get', 'n_*', 'store', KEYS[1])" 1 d|lrange d 0 -1
"""


@needs_redis
@pytest.mark.parametrize(("nodes", "resp3"), [(1, False), (4, True)])
def test_replies_are_those_of_redis(redis, nodes, resp3):
    compare(redis, lines_of(LINES), nodes, resp3)


@needs_redis
def test_a_long_list_is_sorted_and_stored_whole(redis):
    numbers = " ".join(str(number * 7919 % 1201) for number in range(1200))
    compare(redis, [f"rpush l {numbers}", "set w_5 -1", "sort l by w_* get # store d", "lrange d 0 -1"])


@needs_redis
@pytest.mark.parametrize("nodes", [1, 4])
def test_sorting_in_steps_gives_the_same_replies(redis, monkeypatch, nodes):
    """With four nodes, parts run twice for the keys that their node lacks."""
    monkeypatch.setattr(sorting, "STEP", 3)
    numbers = [number * 7 % 11 for number in range(11)]
    lines = [
        f"rpush L {number} {number % 3}|zadd Z {-number} {number}|set W{number} {number * 5 % 11}"
        for number in numbers
    ]
    options = (
        ("L", "Z"),
        ("", "alpha", "by W*", "by W* alpha get W* get #", "by nosort"),
        ("", "desc"),
        ("", "limit 1 2", "limit 7 5", "limit 10 3", "limit 2 0"),
    )
    lines += [" ".join(filter(None, ("sort", *words))) for words in itertools.product(*options)]
    compare(redis, [*lines_of(LINES), *lines_of("|".join(lines)), "rpush L x", "sort L"], nodes)


def test_others_are_served_between_the_steps(monkeypatch):
    monkeypatch.setattr(sorting, "STEP", 3)

    async def scenario():
        async with serving(1, "plain") as nodes:
            busy, other = nodes.caller("n1"), nodes.caller("n1")
            await busy("RPUSH", "l", *range(100))
            await busy.send(["SORT", "l", "LIMIT", 0, 1])
            await asyncio.sleep(0)
            await other.send(["PING"])
            while not other.arrived():  # noqa: ASYNC110  It has no event.
                await asyncio.sleep(0)
            assert not busy.arrived()
            assert await busy.take() == [["0"]]

    run(scenario())
