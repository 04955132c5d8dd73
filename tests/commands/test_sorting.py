"""SORT answers as Redis does."""

from __future__ import annotations

import pytest

from tests.api.typed_replies import needs_redis
from tests.commands.test_list_writes import compare, lines_of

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
