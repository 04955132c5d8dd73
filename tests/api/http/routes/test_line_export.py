"""Exporting a bucket as JSON lines and importing them recreates the bucket, on a whole node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.routes.line_export import PAGE_BYTES, PAGE_KEYS, Lines
from sadik.api.http.routes.line_format import ELEMENTS
from sadik.client.replies import ErrorReply
from sadik.commands.execution.sibling_values import SiblingValues
from tests.api.resp_node import running
from tests.clocks import HandClock

VALUE_BYTES_MAX = 1 << 20
BYTES = st.one_of(st.text().map(str.encode), st.binary())


class LinesNode:
    """A node's JSON lines service, and a function that runs commands on it."""

    def __init__(self, lines: Lines, run: Any, clock: HandClock) -> None:
        self.lines = lines
        self.run = run
        self.clock = clock

    async def exported(self, bucket: bytes) -> bytes:
        body, cursor = await self.lines.page(bucket, 0)
        while cursor:
            page, cursor = await self.lines.page(bucket, cursor)
            body += page
        return body

    async def content(self, bucket: bytes) -> dict[str, Any]:
        """The exported content by key, however many lines a collection is split into."""
        by_key: dict[str, Any] = {}
        for text in (await self.exported(bucket)).splitlines():
            line = json.loads(text)
            del line["bucket"]
            key = line.pop("key"), line.pop("encoding", "text")
            known = by_key.setdefault(repr(key), {})
            for name, part in line.items():
                known[name] = sorted([*known.get(name, []), *part]) if name == "set" else part
        return by_key


@asynccontextmanager
async def serving() -> AsyncIterator[LinesNode]:
    async with running() as world:
        server = world.server
        lines = Lines(
            world.node.buckets,
            world.node.listing,
            server.values,
            server.run,
            server.find_refused,
            world.clock,
            VALUE_BYTES_MAX,
        )
        yield LinesNode(lines, server.run, world.clock)


def run(test: Callable[[LinesNode], Awaitable[None]]) -> None:
    async def main() -> None:
        async with serving() as host:
            await test(host)

    asyncio.run(main())


@given(
    st.dictionaries(BYTES, BYTES, max_size=5),
    st.dictionaries(BYTES, st.dictionaries(BYTES, BYTES, min_size=1, max_size=3), max_size=3),
    st.dictionaries(BYTES, st.sets(BYTES, min_size=1, max_size=3), max_size=3),
    st.dictionaries(
        BYTES, st.dictionaries(BYTES, st.floats(allow_nan=False), min_size=1, max_size=3), max_size=3
    ),
)
@settings(deadline=None)
def test_any_keys_and_values_round_trip(values: Any, hashes: Any, sets: Any, scores: Any) -> None:
    commands = [[b"SET", b"v" + key, value] for key, value in values.items()]
    commands += [
        [b"HSET", b"h" + key, *(word for pair in fields.items() for word in pair)]
        for key, fields in hashes.items()
    ]
    commands += [[b"SADD", b"s" + key, *members] for key, members in sets.items()]
    for key, member_scores in scores.items():
        words = [word for name, score in member_scores.items() for word in (repr(score).encode(), name)]
        commands.append([b"ZADD", b"z" + key, *words])

    async def test(host: LinesNode) -> None:
        assert not [reply for reply in await host.run(b"a", commands) if isinstance(reply, ErrorReply)]
        lines = await host.exported(b"a")
        for _ in range(2):
            assert (await host.lines.write(b"b", lines))["expired"] == 0
        assert await host.content(b"b") == await host.content(b"a")
        assert len(await host.content(b"a")) == len(commands)

    run(test)


def test_siblings_keep_their_order_metadata_and_expiry() -> None:
    async def test(host: LinesNode) -> None:
        at_ms = host.clock.wall_ms() + 5000
        line = {
            "key": "k",
            "siblings": [
                {"value": "new", "expires_at_ms": at_ms, "metadata": {"by": "me"}},
                {"value": "old", "content_type": "text/plain"},
            ],
        }
        for _ in range(3):
            await host.lines.write(b"a", json.dumps(line).encode())
        assert json.loads(await host.exported(b"a")) == {"bucket": "a", **line}

    run(test)


def test_expiry_is_imported_and_expired_keys_are_skipped() -> None:
    async def test(host: LinesNode) -> None:
        now_ms = host.clock.wall_ms()
        lines = [
            {"key": "a", "value": "x", "expires_at_ms": now_ms + 1000},
            {"key": "b", "set": ["x"], "expires_at_ms": now_ms + 2000},
            {"key": "c", "value": "x", "expires_at_ms": now_ms},
            {"key": "d", "hash": {"x": "y"}, "expires_at_ms": 5},
        ]
        counts = await host.lines.write(b"a", "\n".join(map(json.dumps, lines)).encode())
        assert counts == {"lines": 4, "expired": 2}
        replies = await host.run(b"a", [[b"PEXPIRETIME", key] for key in (b"a", b"b", b"c")])
        assert replies == [now_ms + 1000, now_ms + 2000, -2]

    run(test)


def test_numbers_need_no_quotes() -> None:
    """A number is stored as the text that was written; spreadsheets quote some numbers and not others."""

    async def test(host: LinesNode) -> None:
        body = (
            b'{"key":7,"value":42}\n{"key":"price","value":1.10,"expires_at_ms":"4e12"}\n'
            b'{"key":"long","value":12345678901234567890.5}\n{"key":"h","hash":{"a":1,"b":"01"}}\n'
            b'{"key":"s","set":[1,"1"]}\n{"key":"z","sorted_set":{"a":"1.5"}}'
        )
        for text in (body, body.decode().encode("utf-16")):
            assert await host.lines.write(b"a", text) == {"lines": 6, "expired": 0}
        commands = [b"GET 7", b"GET price", b"GET long", b"HGET h a", b"HGET h b", b"SCARD s", b"ZSCORE z a"]
        replies = await host.run(b"a", [command.split() for command in commands])
        values = [b"42", b"1.10", b"12345678901234567890.5", b"1", b"01", 1, 1.5]
        assert replies == values

    run(test)


def test_expiry_in_seconds_is_refused() -> None:
    """Read as milliseconds it is a day in 1970, so the key would be skipped as expired."""

    async def test(host: LinesNode) -> None:
        value = b'{"value":"x","expires_at_ms":%d}' % (host.clock.wall_ms() // 1000 + 3600)
        for line in (value.replace(b"{", b'{"key":"k",'), b'{"key":"k","siblings":[%b]}' % value):
            with pytest.raises(ProblemError, match="looks like seconds"):
                await host.lines.write(b"a", line)

    run(test)


def test_large_buckets_and_collections_have_several_pages_and_lines() -> None:
    async def test(host: LinesNode) -> None:
        await host.run(b"a", [[b"SET", b"%d" % number, b"x"] for number in range(3 * PAGE_KEYS)])
        await host.run(b"a", [[b"SADD", b"set", *(b"%d" % number for number in range(3 * ELEMENTS))]])
        lines = await host.exported(b"a")
        assert lines.count(b'"key":"set"') >= 3
        await host.lines.write(b"b", lines)
        assert await host.run(b"b", [[b"DBSIZE"], [b"SCARD", b"set"]]) == [3 * PAGE_KEYS + 1, 3 * ELEMENTS]

    run(test)


def test_one_binary_name_or_value_makes_the_whole_line_base64():
    async def test(host):
        at_ms = host.clock.wall_ms() + 60_000
        commands = {
            b"v": [[b"SET", b"k", b"\xff", b"PXAT", b"%d" % at_ms]],
            b"h": [
                [b"HSET", b"k", b"\xff", b"a"],
                [b"HPEXPIREAT", b"k", b"%d" % at_ms, b"FIELDS", b"1", b"\xff"],
            ],
            b"z": [[b"ZADD", b"\xff", b"inf", b"a"]],
        }
        for bucket, bucket_commands in commands.items():
            await host.run(bucket, bucket_commands)
        assert [await host.exported(bucket) for bucket in commands] == [
            b'{"encoding":"base64","bucket":%b}\n' % members
            for members in (
                b'"dg==","key":"aw==","value":"/w==","expires_at_ms":%d' % at_ms,
                b'"aA==","key":"aw==","hash":{"/w==":"YQ=="},"fields_expire_at_ms":{"/w==":%d}' % at_ms,
                b'"eg==","key":"/w==","sorted_set":{"YQ==":"inf"}',
            )
        ]

    run(test)


def test_short_lists_are_read_in_batches_and_long_ones_are_not_read_ahead(monkeypatch):
    batches, entries_after = [], SiblingValues.entries_after

    def counted(self, records, position):
        batches.append(len(records))
        return entries_after(self, records, position)

    monkeypatch.setattr(SiblingValues, "entries_after", counted)

    async def test(host):
        short = {str(number): [f"a{number}", "b"] for number in range(100)}
        long = {str(number): [letter * 500_000 for letter in "abcdefghij"] for number in range(4)}
        # A long list takes two requests, and each page may read one part that it does not use.
        for bucket, lists, requests_max, keys_max in ((b"short", short, 10, 100), (b"long", long, 12, 12)):
            for key, items in lists.items():
                await host.run(bucket, [[b"RPUSH", key.encode(), item.encode()] for item in items])
            batches.clear()
            body, cursor, within = await host.lines.part(bucket, 0, b"")
            while cursor or within:
                page, cursor, within = await host.lines.part(bucket, cursor, within)
                body += page
            exported = {}
            for line in map(json.loads, body.splitlines()):
                exported.setdefault(line["key"], []).extend(line["list"].values())
            assert exported == lists
            assert len(batches) <= requests_max
            assert sum(batches) <= keys_max

    run(test)


def test_large_values_are_read_a_few_at_a_time() -> None:
    async def test(host: LinesNode) -> None:
        count, value = 40, b"x" * (VALUE_BYTES_MAX - 1)
        for number in range(count):
            await host.run(b"a", [[b"SET", b"%d" % number, value]])
        page, cursor = await host.lines.page(b"a", 0)
        assert cursor
        assert PAGE_BYTES <= len(page) < 20 << 20
        assert len(await host.content(b"a")) == count

    run(test)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'{"key":"k"}', "exactly one of"),
        (b'{"key":"k","value":"a","set":["b"]}', "exactly one of"),
        (b'{"key":"k","value":"a","colour":"red"}', "unknown field `colour`"),
        (b'{"value":"a"}', "missing required field `key`"),
        (b'{"key":"k","set":[]}', "at least one element"),
        (b'{"key":"k","set":["a"],"metadata":{"a":"b"}}', "only with value"),
        (b'{"key":"k","siblings":[{"value":"a"}],"expires_at_ms":5}', "on each sibling"),
        (b'{"key":"k","value":"a","encoding":"hex"}', "hex"),
        (b'{"key":"?","value":"a","encoding":"base64"}', "valid base64"),
        (b'{"key":"k","sorted_set":{"a":"high"}}', "high"),
        (b'{"key":"k","value":"a","metadata":{"a b":"c"}}', "invalid metadata name"),
        (b'{"key":"k","value":"' + b"x" * (VALUE_BYTES_MAX + 1) + b'"}', "the limit is 1048576"),
        (b'{"key":"text","set":["a"]}', "wrong kind of value"),
        (b'{"key":"k","value":"\xff"}', "UTF-8"),
        (b'{"key":"k","val', "it ends too early"),
    ],
)
def test_invalid_line_is_reported_by_number_and_earlier_lines_are_written(line: bytes, reason: str) -> None:
    async def test(host: LinesNode) -> None:
        await host.run(b"a", [[b"SET", b"text", b"x"]])
        body = b'\xef\xbb\xbf{"key":"first","value":"1"}\r\n\r\n' + line
        with pytest.raises(ProblemError, match=reason) as refused:
            await host.lines.write(b"a", body)
        assert refused.value.members["line"] == 3
        assert await host.run(b"a", [[b"GET", b"first"]]) == [b"1"]

    run(test)


def test_a_list_keeps_its_order_and_a_second_import_adds_nothing():
    async def test(host):
        values = [b"%d" % (number % 7) for number in range(ELEMENTS + 5)]
        await host.run(
            b"a", [[b"RPUSH", b"l", *values], [b"LPUSH", b"l", b"\xff"], [b"EXPIRE", b"l", b"900"]]
        )
        lines = await host.exported(b"a")
        assert len(lines.splitlines()) == 2
        for _ in range(2):
            await host.lines.write(b"b", b"\n".join(reversed(lines.splitlines())))
        commands = [[b"RPUSH", b"l", b"last"], [b"LRANGE", b"l", b"0", b"-1"], [b"PEXPIRETIME", b"l"]]
        assert await host.run(b"b", commands) == await host.run(b"a", commands)
        for position in ("first", "00"):
            with pytest.raises(ProblemError, match="position"):
                await host.lines.write(b"b", json.dumps({"key": "l", "list": {position: "v"}}).encode())

    run(test)


def test_a_stream_keeps_its_entries_and_its_last_id():
    async def test(host):
        await host.run(b"a", [[b"XADD", b"s", b"%d-1" % ms, b"f", b"v\r\n"] for ms in (1, 2, 3)])
        await host.run(b"a", [[b"XDEL", b"s", b"3-1"]])
        for _ in range(2):
            await host.lines.write(b"b", await host.exported(b"a"))
        commands = [[b"XADD", b"s", b"3-*", b"f", b"new"], [b"XRANGE", b"s", b"-", b"+"]]
        assert await host.run(b"b", commands) == await host.run(b"a", commands)

    run(test)


def lines_of(*lines):
    return "\n".join(map(json.dumps, lines)).encode()


def test_minus_one_means_no_expiry():
    async def test(host):
        body = lines_of(
            {"key": "a", "value": "x", "expires_at_ms": -1},
            {"key": "b", "hash": {"f": "x"}, "expires_at_ms": -1, "fields_expire_at_ms": {"f": -1}},
            {"key": "c", "siblings": [{"value": "x", "expires_at_ms": -1}, {"value": "y"}]},
        )
        assert await host.lines.write(b"a", body) == {"lines": 3, "expired": 0}
        assert await host.run(b"a", [[b"TTL", key] for key in (b"a", b"b", b"c")]) == [-1] * 3

    run(test)


def test_an_array_is_the_whole_list():
    async def test(host):
        for _ in range(2):
            await host.lines.write(b"a", lines_of({"key": "l", "list": ["b", 2, "b"]}))
            commands = [b"LPUSH l a", b"RPUSH l z", b"LRANGE l 0 -1"]
            assert (await host.run(b"a", [command.split() for command in commands]))[
                2
            ] == b"a b 2 b z".split()

    run(test)


@pytest.mark.parametrize(
    "stream",
    [
        {"10-1": ["f", 2], "9": ["f", "1"]},
        {"9-0": {"f": 1}, "10-1": {"f": "2"}},
        [["9-0", ["f", "1"]], ["10-1", ["f", "2"]]],
    ],
)
def test_streams_accept_redis_entry_ids(stream):
    async def test(host):
        for _ in range(2):
            await host.lines.write(b"a", lines_of({"key": "s", "stream": stream}))
        replies = await host.run(b"a", [b"XRANGE s - +".split(), b"XADD s 10-* f 3".split()])
        assert replies == [[[b"9-0", [b"f", b"1"]], [b"10-1", [b"f", b"2"]]], b"10-2"]

    run(test)


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        ({"stream": {"0-0": ["f", "v"]}, "replace": True}, "greater than 0-0"),
        ({"stream": {"1-1": ["f"]}, "replace": True}, "field-value pairs"),
        ({"stream": {"*": ["f", "v"]}}, "ids such as"),
        ({"list": {"00": "v"}, "replace": True}, "position"),
        ({"stream": {"ff": ["f", "v"]}, "replace": True}, "position"),
        ({"sorted_set": {"a": "nan"}, "replace": True}, "nan"),
        ({"list": ["x" * (VALUE_BYTES_MAX + 1)]}, "a value has"),
        ({"set": ["x" * 65536], "replace": True}, "an element has 65536 bytes"),
        ({"hash": {"f": "v"}, "fields_expire_at_ms": {"g": -1}}, "not in the hash"),
        ({"stream": {"1-1": ["f", "v"]}, "expires_at_ms": 4 * 10**12}, "wrong kind"),
    ],
)
def test_refused_line_leaves_its_key_unchanged(members, reason):
    async def test(host):
        with pytest.raises(ProblemError, match=reason):
            await host.lines.write(b"a", lines_of({"key": "k", "value": "old"}, {"key": "k", **members}))
        assert await host.run(b"a", [[b"GET", b"k"], [b"TTL", b"k"]]) == [b"old", -1]

    run(test)


def test_consumer_groups_and_field_expiries_round_trip():
    async def test(host):
        setup = b"""HSET h a 1 b 2|HPEXPIREAT h 4000000000000 FIELDS 1 a|XADD s 1-1 f 1|XADD s 2-1 f 2
            |XGROUP CREATE s g 0|XREADGROUP GROUP g ann COUNT 1 STREAMS s >"""
        await host.run(b"a", [line.split() for line in setup.split(b"|")])
        for _ in range(2):
            await host.lines.write(b"b", await host.exported(b"a"))
        queries = b"HPEXPIRETIME h FIELDS 2 a b|XPENDING s g - + 9|XREADGROUP GROUP g bob STREAMS s >"
        expiries, pending, new = await host.run(b"b", [line.split() for line in queries.split(b"|")])
        assert (expiries, pending) == ([4 * 10**12, -1], [[b"1-1", b"ann", 0, 1]])
        assert dict(new) == {b"s": [[b"2-1", [b"f", b"2"]]]}

    run(test)
