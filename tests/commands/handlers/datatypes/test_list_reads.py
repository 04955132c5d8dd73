"""Commands that read lists answer as Redis does."""

from __future__ import annotations

import pytest

from tests.api.typed_replies import compare, lines_of, needs_redis

LINES = """
rpush l a b c a b a ''|set s text|llen l|llen none|llen s|llen|lrange l 0 -1|lrange l 2 3|lrange l -2 99
lrange l 5 2|lrange l -99 0|lrange l 9 10|lrange l x 1|lrange none 0 -1|lrange s 0 -1|lindex l 0|lindex l -1
lindex l 7|lindex l -7|lindex l -8|lindex l x|lindex none x|lindex s 0|lpos l a|lpos l no|lpos l ''
lpos l a rank 2|lpos l a rank -1|lpos l a rank 4|lpos l a rank 0|lpos l a rank x|lpos l a count 2
lpos l a count 0|lpos l a COUNT 0 RANK -2|lpos l a count -1|lpos l a count x|lpos l a count 0 maxlen 4
lpos l a rank -1 maxlen 1|lpos l a maxlen -1|lpos l a count|lpos l a x 1|lpos none a|lpos none a count 1
lpos s a|lpos l a rank 9223372036854775807 count 9223372036854775807
"""


@needs_redis
@pytest.mark.parametrize(("nodes", "resp3"), [(1, False), (5, True)])
def test_replies_are_those_of_redis(redis, nodes, resp3):
    compare(redis, lines_of(LINES), nodes, resp3)
