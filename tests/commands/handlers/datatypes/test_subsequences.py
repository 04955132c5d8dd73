"""LCS returns exactly the subsequence that Redis returns."""

from __future__ import annotations

import random
import tracemalloc

import pytest

from sadik.commands.handlers.datatypes import subsequences
from tests.api.resp_harness import Harness, Redis
from tests.api.typed_replies import words

LINES = """
mset a leaderless b readers|lcs a b|lcs a b len|lcs a b idx|lcs a b idx minmatchlen 2 withmatchlen|lcs a a
lcs a b idx minmatchlen -1|lcs a b len idx|lcs a b minmatchlen|lcs a b minmatchlen x|lcs a b x|lcs a none idx
lcs none none|lcs a b withmatchlen|sadd s x|lcs a s|lcs s a x|incrby n 1234|lcs n n|setrange x 11584 x|lcs x x
"""


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_redis(sadik: Harness, redis_7_2: Redis, protocol: int) -> None:
    sadik("HELLO", protocol)
    redis_7_2("HELLO", protocol)
    for line in LINES.strip().replace("\n", "|").split("|"):
        assert sadik(*words(line)) == redis_7_2(*words(line)), line


def test_random_strings_get_the_replies_of_redis(
    sadik: Harness, redis_7_2: Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subsequences, "_BLOCK_CELLS", 300)
    rng = random.Random(1)
    for _ in range(200):
        letters = b"\0\xff01abcdefgh"[: rng.randint(1, 12)]
        first, second = (bytes(rng.choices(letters, k=rng.randrange(100))) for _ in range(2))
        for command in (("MSET", "a", first, "b", second), ("LCS", "a", "b"), ("LCS", "a", "b", "IDX")):
            assert sadik(*command) == redis_7_2(*command), (first, second)


@pytest.mark.deep
def test_the_largest_table_takes_little_memory(sadik: Harness) -> None:
    text = random.Random(1).randbytes(11_584)
    sadik("MSET", "a", text, "b", text[1:])
    tracemalloc.start()
    try:
        assert sadik("LCS", "a", "b") == b"$11583\r\n%b\r\n" % text[1:]
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()
