"""Consumer group commands reply as in Redis 7.2, and the newer commands as in Redis 8."""

from __future__ import annotations

import random
import re

import pytest

from tests.api.resp_harness import SERVERS, Redis, encode_words, running_redis
from tests.commands.nodes import serving, wrapped
from tests.commands.walk import Walk, forms_in
from tests.node.cluster import run

FORMS = """
    XADD K NEW M V | XADD K NEW M V | XADD K NEW M V ; XADD SAME NEW M V | XDEL K ID | XLEN K
    XTRIM K (MAXLEN N|MAXLEN 5|MINID ID) | XRANGE K - + | XGROUP CREATE K (g|h) (0|$|ID) (MKSTREAM|)
    XGROUP CREATE K g 0 MKSTREAM | XGROUP (CREATECONSUMER|DELCONSUMER) K g M
    XREADGROUP GROUP (g|h) M (COUNT N|) (NOACK||) STREAMS K > | XREADGROUP GROUP g M COUNT N STREAMS K >
    XREADGROUP GROUP g M (COUNT N|) STREAMS K OTHER (>|0|ID) (>|0) | XACK K (g|h) ID ID | XPENDING K (g|h)
    XPENDING K g (IDLE 0|IDLE 9999999||) (-|ID) (+|ID) (N|99) (M|)
"""
FORMS_OF = {
    "redis-7.2": FORMS
    + """XGROUP SETID K (g|h) (0|$|ID) (ENTRIESREAD N||) | XINFO GROUPS K | XINFO GROUPS K
    XCLAIM K g M (0|0|9999999) ID ID (JUSTID|) (RETRYCOUNT N|TIME 5|IDLE 5|)
    XCLAIM K g M 0 ID FORCE (JUSTID|) (LASTID ID||) | XINFO CONSUMERS K g
    XAUTOCLAIM K (g|h) M (0|9999999) (0|ID) (COUNT 2|) (JUSTID|) | XINFO STREAM K (FULL|FULL COUNT N|)
    (XGROUP DESTROY K h|DEL K|COPY K OTHER REPLACE|RENAME K K|TYPE K|EXISTS K)
    """,
    "redis-8": FORMS
    + """XDELEX K (KEEPREF|DELREF|ACKED|) IDS 2 ID ID | XACKDEL K (g|h) (DELREF|ACKED|) IDS 2 ID ID
    XREAD STREAMS K OTHER + (+|ID) | XTRIM K (MAXLEN N|MINID ID) (KEEPREF|DELREF|ACKED|ACKED|ACKED DELREF)
    """,
}
EDGES_OF = {
    "redis-7.2": """
    set t v | xgroup create t g 0 | xgroup create s g 0 | xgroup create s g x mkstream | exists s
    xgroup create s g 0 x | xgroup create s g 0 entriesread -2 | xgroup create s g $ mkstream entriesread 3
    xgroup create s g 0 | xinfo stream s | xinfo groups s | xgroup | xgroup x | xgroup create s
    xgroup setid s n 0 | xgroup setid s g 0 mkstream | xgroup setid s g + | xreadgroup group g c streams s >
    xgroup setid s g - | xgroup destroy n g | xgroup destroy s n | xgroup delconsumer s n c | xadd s 5-1 f v
    xreadgroup group g c streams s $ | xreadgroup group g c streams s x | xreadgroup group g c streams s s >
    xreadgroup count 1 noack streams s > | xreadgroup group g c x streams s > | xread streams s >
    xreadgroup group g c streams s n > > | xreadgroup group g c streams s t > > | xread noack streams s 0
    xreadgroup group g c block -1 streams s > | xread group g c streams s 0 | xgroup create u g 0 mkstream
    xreadgroup block 1 group g streams streams u s > > | xreadgroup group g c block 1 streams s u > >
    xreadgroup group g c block 0 streams s 0 | xack s g 5-1 x | xack s n x | xack t g 1 | xack s g 0
    xpending s n | xpending s g - + | xpending s g idle 1 - + | xpending s g - + x | xpending s g (5-1 + 1
    xpending s g - + -1 | xpending s g 0 0 1 | xclaim s n c 0 1 | xclaim s g c x 1 | xclaim s g c 0 1 x
    xclaim s g c 0 1 idle x | xclaim s g c 0 1 time | xclaim s g c -1 5-1 5-1 | xautoclaim s g c x 0
    xautoclaim s g c 0 x | xautoclaim s g c 0 0 count 0 | xautoclaim s g c 0 0 x | xautoclaim n g c 0 0
    xinfo stream n | xinfo stream t | xinfo stream s x | xinfo stream s full count | xinfo consumers s n
    xinfo stream s full count x | xsetid n 1 | xsetid s 1 | xsetid s x | xsetid s 9 x
    xsetid s 9 entriesadded -1 | xsetid s 9 entriesadded 0 | xsetid s 9 maxdeletedid 10
    xsetid s 9 entriesadded 7 maxdeletedid 8 | xsetid s 7 | xadd s 9-* f v | xinfo stream s full
    xtrim s maxlen 0 | xsetid s 8 | xadd s 8-* f v | xreadgroup group g c streams s > | xinfo stream s
    command getkeysandflags xreadgroup group g streams noack streams a b > >
    """,
    "redis-8": """
    xdelex n ids 2 1 2 | xadd s 1-1 f v | xadd s 2-1 f v | xread block 0 streams s n + + | xdelex s ids 1 x
    xdelex s ids 0 1 | xdelex s ids 2 1 | xdelex s ids 1 1 2 | xdelex s acked delref ids 1 1
    xackdel s n ids 1 1-1 | xdelex s ids 1 1-1 acked | set t v | xdelex t ids 1 1
    """,
}
TIMES = re.compile(
    rb"(?:(?<=idle\r\n)|(?<=inactive\r\n)|(?<=-keys\r\n)|(?<=-nodes\r\n)):\d+|:\d{13}"
    rb"|(?<=\$1\r\n[abcd]\r\n):\d+(?=\r\n:\d+\r\n)"
)
"""The parts of replies that are not compared: times, and the sizes of Redis' radix tree."""


@pytest.fixture(scope="module", params=list(FORMS_OF))
def server(request, tmp_path_factory):
    if request.param not in SERVERS:
        pytest.skip(f"{request.param} is not installed")
    with running_redis(str(tmp_path_factory.mktemp("redis")), SERVERS[request.param]) as port:
        connection = Redis(port)
        yield request.param, connection
        connection.close()


def compare(redis, requests, count, bucket, protocol):
    opening = [encode_words(["HELLO", protocol]), [b"FLUSHALL"]]
    expected = redis.pipeline(opening + [encode_words(words) for words in requests])[2:]

    async def scenario():
        async with serving(count, bucket) as nodes:
            client = nodes.connect("n1")
            await client.call(*opening[0])
            return [await client.call(*encode_words(words)) for words in requests]

    for index, (ours, theirs) in enumerate(zip(run(scenario()), expected, strict=True)):
        before = "; ".join(" ".join(map(str, words)) for words in requests[max(0, index - 5) : index + 1])
        assert TIMES.sub(b"", ours).split() == TIMES.sub(b"", theirs).split(), f"{before!r}\n{theirs!r}"


@pytest.mark.parametrize(("count", "bucket", "protocol"), [(1, "plain", 2), (3, "exact", 3), (5, "plain", 2)])
def test_errors_and_rare_options(server, count, bucket, protocol):
    version, redis = server
    compare(redis, [line.split() for line in forms_in(EDGES_OF[version])], count, bucket, protocol)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "way", ["alone", *(pytest.param(way, marks=pytest.mark.deep) for way in ("multi", "eval"))]
)
@pytest.mark.parametrize(
    ("count", "bucket", "protocol"), [(1, "plain", 3), (1, "exact", 2), (3, "plain", 2), (3, "exact", 3)]
)
def test_random_commands(server, count, bucket, protocol, way):
    version, redis = server
    walk, requests = Walk(random.Random(f"{count}{bucket}{way}"), ["stream"], "{a}"), []
    for _ in range(50 if way == "alone" else 150):
        commands = [words for _ in range(3) for words in walk._drawn(FORMS_OF[version], "stream")]
        requests += wrapped(way, commands, walk.keys)
    compare(redis, requests, count, bucket, protocol)
