"""How many round trips a command takes from its key's coordinator to the replicas.

A message between nodes takes a fixed virtual time, and nothing else takes any, so a reply's latency gives the
number of round trips.
"""

from __future__ import annotations

import pytest

from tests.commands.messages import ROUND_TRIP_S, SETUP, cases_in, round_trips, slow_links
from tests.commands.nodes import BUCKETS, Caller, Nodes, serving
from tests.node.cluster import run

ONE_TRIP = """
    GET $k | GET $n | GET $new | MGET $k $n | STRLEN $k | TTL $k | TTL $h | EXISTS $s | TYPE $q | HGET $h a
    HGETALL $h | HGETALL $new | HLEN $h | SMEMBERS $s | SISMEMBER $s a | SINTER $s $t | ZRANK $z b
    ZSCORE $z a | ZRANGE $z 0 -1 | LRANGE $q 0 -1 | LLEN $q | XRANGE $x - + | PFCOUNT $p
    SET $k 2 | SET $new 1 | INCR $n | INCR $new | HSET $h a 2 | HSET $h c 3
    DEL $k | DEL $n
"""
TWO_TRIPS = """
    DEL $h | DEL $q
    SETNX $new 1 | SET $k 2 XX GET | GETDEL $k | APPEND $k 1 | SETRANGE $k 1 x | INCRBYFLOAT $n 0.5
    SETBIT $k 9 1 | PFADD $p b | MSETNX $new 1 $other 2 | EXPIRE $k 100 | EXPIRE $h 100 | RENAME $k $new
    RENAME $h $new | COPY $z $new | HSET $new a 1 | HSETNX $h c 1 | HINCRBY $h a 1
    HDEL $h a | HDEL $h a b
    SADD $s c | SADD $new a | SREM $s a | SPOP $s | SMOVE $s $t a | SUNIONSTORE $new $s $t | ZADD $z 3 c
    ZADD $z GT 5 a | ZINCRBY $z 1 a | ZREM $z a | ZPOPMIN $z | BZPOPMIN $z 1 | ZREMRANGEBYSCORE $z 0 1
    ZUNIONSTORE $new 2 $z $s | LPUSH $q z | RPUSH $new a | LPOP $q | RPOP $q 3 | BLPOP $q 1 | LSET $q 0 z
    LINSERT $q AFTER a z | LREM $q 0 b | LTRIM $q 0 0 | LMOVE $q $new LEFT LEFT
    SORT $q ALPHA STORE $new
    XADD $x * f v | XADD $new * f v | XDEL $x 1-1 | XTRIM $x MAXLEN 0
"""
MULTI_COMMAND = """
    INCR $n ; EXPIRE $n 100 | LRANGE $q 0 -1 ; DEL $q | GET $k ; HGETALL $h ; ZRANK $z a
    ZREMRANGEBYSCORE $z 0 1 ; ZCARD $z ; ZADD $z 9 c ; PEXPIRE $z 9000
    LPOP $q ; HSET $new a 1 ; SADD $s c ; XADD $x * f v ; INCR $n
"""


async def at_coordinator(nodes: Nodes) -> Caller:
    """A client of the coordinator of the tag ``t``. Every other node has to forward an increment."""
    callers = [nodes.caller(name) for name in nodes.names]
    counts = [await round_trips(nodes, caller, "alone", "INCR $n", "{t}") for caller in callers]
    assert sorted(counts) == [1] + [2] * (len(callers) - 1)
    return callers[counts.index(1)]


@pytest.mark.sampled
@pytest.mark.parametrize("count", [3, pytest.param(5, marks=pytest.mark.deep)])
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(
    ("way", "cases", "most"),
    [
        pytest.param("alone", ONE_TRIP, 1, id="reads and simple writes"),
        pytest.param("alone", TWO_TRIPS, 2, id="other commands"),
        pytest.param("multi", ONE_TRIP + TWO_TRIPS + MULTI_COMMAND, 2, id="transactions"),
        pytest.param("eval", ONE_TRIP + TWO_TRIPS + MULTI_COMMAND, 2, id="scripts"),
    ],
)
def test_round_trips(
    monkeypatch: pytest.MonkeyPatch, way: str, cases: str, most: int, bucket: str, count: int
) -> None:
    async def scenario() -> dict[str, int | str]:
        counts = {}
        async with serving(count, bucket) as nodes:
            slow_links(monkeypatch)
            caller = await at_coordinator(nodes)
            # The first use of a script may broadcast it to all nodes.
            await caller.run("eval", [["GET", "{t}"]], ["{t}"])
            for number, case in enumerate(cases_in(cases)):
                prefix = f"{{t}}{number}:"
                await caller.pipeline([line.replace("$", prefix).split() for line in cases_in(SETUP)])
                await nodes.pass_s(2 * ROUND_TRIP_S)
                counts[case] = await round_trips(nodes, caller, way, case, prefix)
            monkeypatch.undo()
            await nodes.pass_s(ROUND_TRIP_S)
        return counts

    wrong = {case: trips for case, trips in run(scenario()).items() if trips not in range(1, most + 1)}
    assert not wrong, "".join(f"\n{case}: {trips}" for case, trips in wrong.items())
