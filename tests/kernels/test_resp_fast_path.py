"""Fast-path commands: the operations that each adds to a batch, and the reply built from their results."""

from __future__ import annotations

import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import batch as columns
from sadik.kernels.native import resp as native
from sadik.kernels.reference import resp as reference
from tests.kernels.batch_cases import batch_class, int64, outcome
from tests.kernels.fuzz_resp import PREFIX, command

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
GET, SET, LOOK, DELETE = columns.GET, columns.SET, columns.LOOK, columns.DELETE
OK, NOTHING, AGAIN = columns.OK, columns.NOTHING, columns.AGAIN
NOW_MS = 1_000_000


def parsed(twin: Any, *commands: list[bytes], quota: int = 1000) -> Any:
    """A linked batch of these commands, which must all take the fast path."""
    parser, batch = twin.Parser(1 << 20, 1 << 20), batch_class(twin)()
    parser.feed(b"".join(command(*words) for words in commands))
    assert parser.pull(batch, PREFIX, quota) == twin.NEED_INPUT
    batch.digests[: 16 * batch.count] = b"".join(batch.name(i)[-16:].rjust(16) for i in range(batch.count))
    batch.link()
    return batch


def looked(expires_at_ms: int, length: int) -> bytes:
    return int64([expires_at_ms, length])


@TWINS
@pytest.mark.parametrize(
    ("words", "operations"),
    [
        ("SETEX k 2 v", [(SET, b"k", b"v", 2000)]),
        ("pSetEx k 2 v", [(SET, b"k", b"v", 2)]),
        ("MSET a 1 b 2", [(SET, b"a", b"1", -1), (SET, b"b", b"2", -1)]),
        ("MGET a b", [(GET, b"a", b"", -1), (GET, b"b", b"", -1)]),
        ("DEL a b", [(kind, key, b"", -1) for key in (b"a", b"b") for kind in (LOOK, DELETE)]),
        ("EXISTS a a", [(LOOK, b"a", b"", -1)] * 2),
        ("SETNX k v", [(columns.CLAIM, b"k", b"v", -1)]),
        ("SET k v nx", [(columns.CLAIM, b"k", b"v", -1)]),
        ("SET k v NX EX 2", [(columns.CLAIM, b"k", b"v", 2000)]),
        ("SET k v PX 2 NX", [(columns.CLAIM, b"k", b"v", 2)]),
        ("APPEND k v", [(columns.APPEND, b"k", b"v", -1)]),
        (
            "ZINCRBY k -1.5 a",
            [
                *((columns.KEY, b"k", b"", -1), (columns.MAKE, b"k", b"\3", -1)),
                (columns.SCORE, b"k\3a", b"-1.5", -1),
            ],
        ),
        ("TTL k", [(LOOK, b"k", b"", -1)]),
        ("GETRANGE k 0 -1", [(GET, b"k", b"", -1)]),
        (
            "ZADD k 1.5 a -0 b",
            [
                *((columns.KEY, b"k", b"", -1), (columns.MAKE, b"k", b"\3", -1)),
                *((LOOK, b"k\3a", b"", -1), (SET, b"k\3a", struct.pack("=d", 1.5), -1)),
                *((LOOK, b"k\3b", b"", -1), (SET, b"k\3b", bytes(8), -1)),
            ],
        ),
    ],
)
def test_each_key_is_an_operation(twin: Any, words: str, operations: list[Any]) -> None:
    sent = words.encode().split()
    batch = parsed(twin, sent)
    times = memoryview(batch.ttl_ms).cast("q")
    found = [(batch.kinds[i], batch.name(i)[4:], batch.payload(i), times[i]) for i in range(batch.count)]
    assert found == operations
    assert batch.writes == sum(kind not in (GET, LOOK, columns.KEY) for kind, *_ in operations)


@TWINS
@pytest.mark.parametrize(
    "words",
    [
        *("SETEX k 0 v", "SETEX k -1 v", "SETEX k 01 v", "PSETEX k 281474976710657 v", "SETEX k 2"),
        *("MSET a", "MSET a 1 b", "MGET", "DEL", "TTL", "TTL a b", "GETRANGE k 0", "GETRANGE k 0 x"),
        *(
            "ZADD k x m",
            "ZADD k nx 1 m",
            "ZADD k nx ch 1 m",
            "ZADD k 1 m 2",
            "ZADD k 1e3 m",
            "ZADD k 1.2.3 m",
        ),
        *("ZADD k 1234567890.123456 m", "ZADD k - m", "ZADD k . m", "ZADD k 1"),
        *("SET k v XX", "SET k v NX GET", "SET k v NX EX 0", "SET k v EX NX 5", "SET k v NX PXAT 5"),
        *("SET k v NX NX NX", "SET k v EX 5 XX", "SETNX k", "APPEND k", "ZINCRBY k 1e3 m", "ZINCRBY k 1"),
        *("SET k v EX", "SET k v EXAT 5", "SET k v GET EX 5", "STRLEN", "EXPIRE k 5"),
    ],
)
def test_others_come_out_as_arguments(twin: Any, words: str) -> None:
    """Their handlers report the right error, or read before they write."""
    parser, batch = twin.Parser(1 << 20, 1 << 20), batch_class(twin)()
    parser.feed(command(*words.encode().split()))
    assert parser.pull(batch, PREFIX, 10) == twin.COMMAND
    assert (parser.arguments, batch.count) == (words.encode().split(), 0)


@TWINS
def test_a_command_is_never_split_across_batches(twin: Any) -> None:
    """It fits into this batch or the next one, or else it takes the slow path."""
    keys = [b"%d" % number for number in range(40)]
    parser = twin.Parser(1 << 20, 1 << 20)
    parser.feed(command(b"MGET", *keys) * 2 + command(b"DEL", *keys))
    batch = batch_class(twin)(60, 10_000)
    assert parser.pull(batch, PREFIX, 1) == twin.BATCH_FULL
    assert batch.count == 40
    assert parser.pull(batch, PREFIX, 100) == twin.BATCH_FULL
    assert batch.count == 40
    batch = batch_class(twin)(60, 10_000)
    # With two operations per key, the DEL exceeds the capacity of any such batch.
    assert parser.pull(batch, PREFIX, 100) == twin.COMMAND
    assert (batch.count, parser.arguments) == (40, [b"DEL", *keys])


@TWINS
@pytest.mark.parametrize(
    ("words", "answers", "reply"),
    [
        ("MSET a 1 b 2", [OK, OK], b"+OK\r\n"),
        ("MGET a b c", [b"1", NOTHING, b""], b"*3\r\n$1\r\n1\r\n$-1\r\n$0\r\n\r\n"),
        ("DEL a b", [looked(-1, 1), OK, NOTHING, NOTHING], b":1\r\n"),
        # Another replica had an earlier delete, or a later write.
        ("DEL a", [NOTHING, OK], b":1\r\n"),
        ("DEL a", [looked(-1, 1), NOTHING], b":1\r\n"),
        ("EXISTS a a b", [looked(-1, 1), looked(-1, 1), NOTHING], b":2\r\n"),
        ("STRLEN a", [looked(5, 123456)], b":123456\r\n"),
        ("STRLEN a", [NOTHING], b":0\r\n"),
        ("TYPE a", [looked(-1, 0)], b"+string\r\n"),
        ("TYPE a", [NOTHING], b"+none\r\n"),
        ("TTL a", [NOTHING], b":-2\r\n"),
        ("TTL a", [looked(-1, 9)], b":-1\r\n"),
        ("TTL a", [looked(NOW_MS + 1499, 9)], b":1\r\n"),
        ("TTL a", [looked(NOW_MS + 1500, 9)], b":2\r\n"),
        ("TTL a", [looked(NOW_MS - 1, 9)], b":0\r\n"),
        ("PTTL a", [looked(NOW_MS + 1499, 9)], b":1499\r\n"),
        ("EXPIRETIME a", [looked(NOW_MS + 1499, 9)], b":1001\r\n"),
        ("PEXPIRETIME a", [looked(2**63 - 1, 9)], b":9223372036854775807\r\n"),
        ("GETRANGE a 1 2", [b"abcd"], b"$2\r\nbc\r\n"),
        ("GETRANGE a -3 -1", [b"abcd"], b"$3\r\nbcd\r\n"),
        ("GETRANGE a -9 0", [b"abcd"], b"$1\r\na\r\n"),
        ("GETRANGE a -1 -2", [b"abcd"], b"$0\r\n\r\n"),
        ("GETRANGE a 3 99", [b"abcd"], b"$1\r\nd\r\n"),
        ("SUBSTR a 4 9", [b"abcd"], b"$0\r\n\r\n"),
        ("SUBSTR a 0 -1", [NOTHING], b"$0\r\n\r\n"),
    ],
)
def test_a_reply_is_built_from_the_results_of_the_operations(
    twin: Any, words: str, answers: list[int | bytes], reply: bytes
) -> None:
    batch = parsed(twin, words.encode().split(), [b"GET", b"z"])
    set_answers(batch, [*answers, b"last"])
    assert twin.encode_run(batch, 0, batch.count, False, NOW_MS) == reply + b"$4\r\nlast\r\n"


def set_answers(batch: Any, answers: list[int | bytes]) -> None:
    for i, answer in enumerate(answers):
        if isinstance(answer, bytes):
            batch.answer(i, OK, answer)
        else:
            batch.answer(i, answer)


@TWINS
def test_a_part_of_a_command_has_a_reply_of_its_own(twin: Any) -> None:
    """So the keys that the batch could not complete can be retried, and the replies joined."""
    batch = parsed(twin, [b"MGET", b"a", b"b"], [b"DEL", b"a", b"b"], [b"MSET", b"a", b"1", b"b", b"2"])
    set_answers(batch, [b"1", b"2", looked(-1, 1), OK, looked(-1, 1), OK, OK, OK])
    assert twin.encode_run(batch, 1, 2, False) == b"*1\r\n$1\r\n2\r\n"
    assert twin.encode_run(batch, 4, 6, False) == b":1\r\n"
    assert twin.commands_of(batch, 0, 8) == [
        (0, 2, [b"MGET", b"a", b"b"]),
        (2, 6, [b"DEL", b"a", b"b"]),
        (6, 8, [b"MSET", b"a", b"1", b"b", b"2"]),
    ]
    assert twin.commands_of(batch, 4, 7) == [(4, 6, [b"DEL", b"b"]), (6, 7, [b"MSET", b"a", b"1"])]
    batch = parsed(twin, [b"ZADD", b"k", b"0.1", b"a", b"-20", b"b"], [b"ZREM", b"k", b"a"])
    assert [words for _, _, words in twin.commands_of(batch, 0, batch.count)] == [
        [b"ZADD", b"k", b"0.1", b"a", b"-20.0", b"b"],
        [b"ZREM", b"k", b"a"],
    ]


@TWINS
def test_updates_have_their_replies_and_can_be_rebuilt_for_the_slow_path(twin: Any) -> None:
    commands = ("SETNX k v", "SET k v NX", "SET k v NX PX 5", "APPEND k v", "ZINCRBY k 1.50 m")
    sent = [words.encode().split() for words in commands]
    batch = parsed(twin, *sent)
    assert [words for _, _, words in twin.commands_of(batch, 0, batch.count)] == sent
    set_answers(batch, [OK, OK, NOTHING, b"12", OK, NOTHING, b"2.5"])
    assert twin.encode_run(batch, 0, 7, False) == b":1\r\n+OK\r\n$-1\r\n:12\r\n$3\r\n2.5\r\n"
    set_answers(batch, [NOTHING])
    assert twin.encode_run(batch, 0, 7, True) == b":0\r\n+OK\r\n_\r\n:12\r\n,2.5\r\n"


@TWINS
def test_commands_are_counted_by_name(twin: Any) -> None:
    batch = parsed(twin, [b"MGET", b"a", b"b"], [b"get", b"a"], [b"GET", b"a"])
    set_answers(batch, [NOTHING, b"1", NOTHING, NOTHING])
    lane, runs = twin.ClientBuffer(100, 100), twin.Runs()
    lane.attach("owner", twin.ReadyQueue(int, int))
    runs.add(lane, 4)
    nil = b"$-1\r\n"
    reply = b"*2\r\n" + nil + b"$1\r\n1\r\n" + nil * 2
    assert runs.answer([0], batch) == (3, 0, [("owner", reply)], [], [])
    assert (runs.take_counts(), runs.take_counts()) == (([("get", 2), ("mget", 1)], 1, 3), ([], 0, 0))


words = st.lists(
    st.sampled_from([b"a", b"b", b"", b"1", b"-1", b"2.5", b"x" * 50, b"EX", b"px", b"nx"]), max_size=6
)
fast_path_commands = st.builds(
    lambda name, rest: [name.encode(), *rest], st.sampled_from([*native.FAST_PATH, "other"]), words
)


@given(st.lists(fast_path_commands, max_size=6), st.integers(0, 8), st.booleans(), st.data())
def test_twins_parse_and_answer_alike(
    commands: list[list[bytes]], quota: int, resp3: bool, data: st.DataObject
) -> None:
    """They agree for any commands and any results."""
    seen = []
    results = data.draw(
        st.lists(
            st.sampled_from([OK, NOTHING, AGAIN, b"", b"abcd", looked(5, 4), looked(-1, 4)]), max_size=12
        )
        | st.just([OK] * 12)
    )
    for twin in (native, reference):
        parser, batch = twin.Parser(1000, 10_000), batch_class(twin)(10, 300)
        parser.feed(b"".join(command(*arguments) for arguments in commands))
        observed: list[Any] = [parser.pull(batch, PREFIX, quota), parser.arguments, parser.buffered()]
        batch.digests[: 16 * batch.count] = b"".join(
            batch.name(i)[-16:].rjust(16) for i in range(batch.count)
        )
        batch.link()
        observed.append([(batch.kinds[i], batch.name(i), batch.payload(i)) for i in range(batch.count)])
        observed.append((batch.used, batch.writes, batch.longest))
        set_answers(batch, results[: batch.count])
        observed.append(outcome(lambda: twin.encode_run(batch, 0, batch.count, resp3, 1)))  # noqa: B023
        # A range must begin at the start of a command.
        first = twin.commands_of(batch, 0, batch.count)[0][1] if batch.count else 0
        observed.append(outcome(lambda: twin.encode_run(batch, first, batch.count, resp3, 1)))  # noqa: B023
        observed.append(twin.commands_of(batch, first, batch.count))
        seen.append(observed)
    assert seen[0] == seen[1]


@pytest.mark.parametrize(
    "words",
    [
        *(
            "INCR k",
            "HINCRBY k f 1",
            "HSET k f 1 g 2",
            "HMSET k f 1",
            "HGET k f",
            "HMGET k f g",
            "HSTRLEN k f",
        ),
        *("HDEL k f g", "SADD k a b", "SISMEMBER k a", "SMISMEMBER k a b", "ZADD k 1 a", "DEL a b", "TTL a"),
        *("SETNX k v", "SET k v NX", "APPEND k v", "ZINCRBY k 1 a"),
    ],
)
def test_encoding_any_part_of_a_command_stays_within_that_part(words: str) -> None:
    seen = []
    for twin in (native, reference):
        batch = parsed(twin, words.encode().split())
        set_answers(batch, [looked(-1, 4) if kind == LOOK else b"12" for kind in batch.kinds[: batch.count]])
        parts = [(first, stop) for stop in range(batch.count + 1) for first in range(stop)]
        seen.append([outcome(lambda: twin.encode_run(batch, *part, False, 1)) for part in parts])  # noqa: B023
    assert seen[0] == seen[1]
    assert isinstance(seen[0][parts.index((0, batch.count))], bytes)
