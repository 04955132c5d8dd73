"""Sorted set scores: parsing, increments and formatting."""

from __future__ import annotations

import math
import random
import struct

import pytest

from sadik.commands.core.replies import encode
from sadik.commands.core.session import CommandError
from sadik.commands.handlers.datatypes.scores import increase, increased, parse_bound, parse_score, unpack
from sadik.kernels import typed
from tests.clocks import HandClock
from tests.commands.nodes import OK, serving
from tests.node.cluster import run
from tests.node.store import add, record_of, store_of

MEMBER = bytes((typed.SORTED,)) + b"ann"


@pytest.mark.parametrize(
    ("text", "score"),
    [(b"1", 1.0), (b"+.5", 0.5), (b"5.", 5.0), (b"1E3", 1000.0), (b"-Infinity", -math.inf), (b"-0", 0.0)],
)
def test_number_is_read_as_redis_reads_it(text: bytes, score: float) -> None:
    found = parse_score(text)
    assert (found, math.copysign(1, found)) == (score, math.copysign(1, score))


@pytest.mark.parametrize(
    "text", [b"", b" 1", b"1 ", b"nan", b"1_0", b"0x1", b"1e400", b"1e-400", b"--1", b"1\0", b"e5"]
)
def test_invalid_scores_are_refused(text: bytes) -> None:
    """Python's ``float`` accepts some of them. A NaN score would have no defined order."""
    with pytest.raises(CommandError, match="not a valid float"):
        parse_score(text)


@pytest.mark.parametrize(
    ("text", "bound"),
    [(b"(1.5", (1.5, True)), (b"-inf", (-math.inf, False)), (b"", (0.0, False)), (b"(", (0.0, True))],
)
def test_end_of_a_range_may_be_open(text: bytes, bound: tuple[float, bool]) -> None:
    assert parse_bound(text) == bound
    with pytest.raises(CommandError, match="min or max is not a float"):
        parse_bound(text + b"x")


def test_amounts_add_up_exactly_where_floats_would_not() -> None:
    """Each node adds its own increments, and all get the same sum."""
    store = store_of(HandClock())
    add(store, b"k", typed.SORTED, {b"ann": struct.pack("<d", 0.0)})
    member = record_of(store, b"k", MEMBER)
    for _ in range(10):
        increase(member, 0.1)
    assert unpack(member.payload) == 1.0
    assert increase(member, 1e300) == 1e300
    assert increase(member, math.inf) == math.inf
    with pytest.raises(CommandError, match="not a number"):
        increase(member, -math.inf)
    assert unpack(member.payload) == math.inf
    assert increased(None, 2.5) == 2.5


@pytest.mark.parametrize("way", ["alone", "eval"])
def test_increments_of_large_scores_are_rounded_as_floats_are(way: str) -> None:
    """Also after a large score has become small again, as kernels and handlers alternate."""
    starts = (0, 2**51 - 3, 2**52, 2**53 - 2, -(2**53), 1700000000123456768, 2**63 - 1024, 1e22)
    amounts = (1, 1, 1, -1.5, 3, 999999999999999, 1700000000123456789, 2**53, -(2**62))

    async def scenario() -> None:
        rng = random.Random(1)
        async with serving(3, "plain") as nodes:
            client = nodes.caller("n1")
            for number, start in enumerate(starts * 2):
                key, score = f"k{number}", float(start)
                assert await client("ZADD", key, start, "a") == 1
                for step in range(12):
                    amount = rng.choice(amounts) if step != 8 else -score
                    score += amount
                    replies = await client.run(
                        way, [["ZINCRBY", key, amount, "a"], ["ZSCORE", key, "a"]], [key]
                    )
                    assert [*map(float, replies)] == [score, score], (start, step, amount)

    run(scenario())


def test_large_increments_at_two_nodes_add_up() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            clients = [nodes.caller(name) for name in ("n1", "n3")]
            assert await clients[0]("ZADD", "k", 1700000000000000000, "a") == 1
            await nodes.cut_off("n3")
            for client in clients:
                assert await client("SADIK.QUORUM", "R", 1, "W", 1) == OK
                assert await client("ZINCRBY", "k", 1024, "a") == "1700000000000001024"
            await nodes.rest()
            assert await nodes.caller("n2")("ZSCORE", "k", "a") == "1700000000000002048"

    run(scenario())


def test_score_is_a_double_in_resp3() -> None:
    assert [encode(0.1, protocol) for protocol in (2, 3)] == [b"$3\r\n0.1\r\n", b",0.1\r\n"]
    assert encode(-math.inf, 3) == b",-inf\r\n"
