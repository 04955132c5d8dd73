"""The commands that read a stream without a consumer group: XLEN, XRANGE, XREVRANGE and XREAD.

``entry_ids.py`` describes how entries are stored. XREADGROUP (``group_reads.py``) shares the parsing of
arguments and the format of replies.

This module is compiled (``entry_reads.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from sadik.commands.core.arguments import (
    SYNTAX_ERROR,
    option_word,
    parse_integer,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.reply_limit import ReplyLimit
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, Encoded, Reply, size_of
from sadik.commands.handlers.datatypes.ordered import OrderedCollection
from sadik.commands.handlers.keyspace.copying import reply_to, run
from sadik.commands.handlers.streams.entry_ids import (
    first_rank,
    id_text,
    id_text_in,
    name_above,
    parse_bound,
    parse_id,
)
from sadik.features.collections.stream_records import (
    ID_MAX,
    ranks_of_ids,
)
from sadik.features.collections.wakeups import Watched
from sadik.features.transactions.interface import REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import resp, typed

_STREAM: Final = typed.STREAM
_READ_OPTIONS: Final = {b"COUNT": 1, b"BLOCK": 1, b"GROUP": 2, b"NOACK": 0}
"""The options of XREAD and XREADGROUP, with the number of their operands."""
_NO_ENTRIES: Final[tuple[Reply, ...]] = ([], Encoded(resp.bulk_array([])))


def length(call: Call) -> Reply:
    """XLEN key."""
    stream = OrderedCollection(call, call.record, _STREAM)
    return stream.length - first_rank(stream)


def entries(reverse: bool, call: Call) -> Reply:
    """XRANGE key start end [COUNT count], and XREVRANGE with the end first."""
    low, high = call.arguments[3:1:-1] if reverse else call.arguments[2:4]
    ends, count = (parse_bound(low, is_end=False), parse_bound(high, is_end=True)), None
    rest = iter(call.arguments[4:])
    for option in rest:
        if option_word(option) != b"COUNT" or (operand := next(rest, None)) is None:
            raise CommandError(SYNTAX_ERROR)
        count = max(0, parse_integer(operand))
    collection = call.members(typed.STREAM)
    if collection is None:
        return []
    return NO_ARRAY if count == 0 else _range(collection, ends[0], ends[1], count, reverse)


def _range(
    collection: kernel.CollectionIndex, low: int, high: int, count: int | None, reverse: bool = False
) -> Reply:
    """The entries from one id to another, each as its id and its fields."""
    first, stop = ranks_of_ids(collection, low, high)
    if count is not None:
        first, stop = (max(first, stop - count), stop) if reverse else (first, min(stop, first + count))
    selected = collection.entries(first, stop)
    if reverse:
        selected.reverse()
    if not selected:
        return []
    return Encoded(resp.array([b"*2\r\n" + resp.bulk(id_text_in(name)) + value for name, value in selected]))


def entry_reply(name: bytes, value: bytes) -> Reply:
    """An entry as its id and its fields. An empty value stands for a deleted entry."""
    return Encoded(b"*2\r\n" + resp.bulk(id_text_in(name)) + value) if value else [id_text_in(name), NO_ARRAY]


class StreamRead(msgspec.Struct, frozen=True, gc=False):
    """The arguments of XREAD and XREADGROUP. ``after`` pairs each key with the id to read after."""

    after: list[tuple[bytes, bytes]]
    count_max: int | None
    block_ms: int | None
    group: bytes
    consumer: bytes
    no_ack: bool


def _read_options(arguments: Sequence[bytes]) -> tuple[dict[bytes, int], int]:
    """The position of each option's first operand, and the position after all options."""
    positions, at = {}, 1
    while at < len(arguments):
        word = option_word(arguments[at])
        if word not in _READ_OPTIONS or at + _READ_OPTIONS[word] >= len(arguments):
            break
        positions[word] = at + 1
        at += 1 + _READ_OPTIONS[word]
    return positions, at


def parse_read(arguments: Sequence[bytes], has_group: bool = False) -> StreamRead:
    (options, stop), count, block_ms = _read_options(arguments), None, None
    for word, at in options.items():
        if word == b"COUNT":
            count = max(parse_integer(arguments[at]), 0) or None
        elif word == b"BLOCK":
            if (
                block_ms := parse_integer(arguments[at], "ERR timeout is not an integer or out of range")
            ) < 0:
                raise CommandError("ERR timeout is negative")
        elif not has_group:
            raise CommandError(
                f"ERR The {word.decode()} option is only supported by XREADGROUP. You called XREAD instead."
            )
    words = arguments[stop:]
    if len(words) < 2 or option_word(words[0]) != b"STREAMS":
        raise CommandError(SYNTAX_ERROR)
    half, is_odd = divmod(len(words) - 1, 2)
    if is_odd:
        name, sign = ("xreadgroup", ">") if has_group else ("xread", "$")
        text = f"for each stream key an ID or '{sign}' must be specified."
        raise CommandError(f"ERR Unbalanced '{name}' list of streams: {text}")
    if has_group and b"GROUP" not in options:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    group, consumer = arguments[options[b"GROUP"] : options[b"GROUP"] + 2] if has_group else (b"", b"")
    after = list(zip(words[1:], words[1 + half :], strict=False))
    return StreamRead(after, count, block_ms, group, consumer, b"NOACK" in options)


def read_positions(arguments: Sequence[bytes]) -> range:
    """The positions of the keys of XREAD and XREADGROUP."""
    first = _read_options(arguments)[1] + 1
    return range(first, first + (len(arguments) - first) // 2)


def may_block(arguments: Sequence[bytes]) -> bool:
    return b"BLOCK" in _read_options(arguments)[0]


def check_may_block(call: Call, wanted: StreamRead) -> None:
    if wanted.block_ms is not None and call.session is call.server.scripts.session:
        raise CommandError(
            f"ERR {call.arguments[0].decode('latin-1')} command is not allowed with BLOCK option from scripts"
        )


def _parse_after(text: bytes) -> int:
    if text == b">":
        raise CommandError(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> "
            "option."
        )
    return parse_id(text)


def _entries_after(collection: kernel.CollectionIndex | None, text: bytes, count: int | None) -> Reply:
    """The entries after an id of XREAD. ``+`` asks for the newest entry."""
    if text == b"+":
        return [] if collection is None else _range(collection, 0, ID_MAX, 1, True)
    seen = ID_MAX if text == b"$" else _parse_after(text)
    return [] if collection is None else _range(collection, seen + 1, ID_MAX, count)


def read(call: Call) -> Reply:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]: newer entries by key."""
    wanted, found = parse_read(call.arguments), []
    check_may_block(call, wanted)
    # Each stream may be returned in full once, so only repeated keys count towards the output limit.
    limit, keys = ReplyLimit(call.server.limits.output_bytes_max), set()
    for key, text in wanted.after:
        if newer := _entries_after(call.members_of(key, typed.STREAM), text, wanted.count_max):
            if key in keys:
                limit.take(size_of(newer))
            keys.add(key)
            found.append((key, newer))
    return by_key(call, found)


def by_key(call: Call, found: Sequence[tuple[bytes, Reply]]) -> Reply:
    if not found:
        return NO_ARRAY
    return dict(found) if call.session.protocol == 3 else found


async def wait_for_entries(call: Call) -> Reply:
    """XREAD with BLOCK."""
    wanted = parse_read(call.arguments)
    counted = [] if wanted.count_max is None else [b"COUNT", b"%d" % wanted.count_max]
    seen = {key: await _start_id(call, key, text) for key, text in wanted.after}

    async def newer(*keys: bytes) -> list[tuple[bytes, Reply]]:
        ranges = [(key, b"(" + id_text(seen[key]), b"+", *counted) for key in keys if seen[key] < ID_MAX]
        found = [(words[0], await reply_to(call, b"XRANGE", *words, is_lookup=True)) for words in ranges]
        return [pair for pair in found if pair[1] not in _NO_ENTRIES]

    found: Sequence[tuple[bytes, Reply]] = await newer(*seen)
    if not found and wanted.block_ms is not None:
        watched = [
            Watched(call.session.bucket, key, typed.STREAM, name_above(last)) for key, last in seen.items()
        ]
        _, found = await call.server.waiting.first(call.session, watched, wanted.block_ms / 1000, newer) or (
            b"",
            [],
        )
    return by_key(call, found)


async def _start_id(call: Call, key: bytes, text: bytes) -> int:
    """The id after which XREAD starts. ``$`` is the id of the newest entry, and ``+`` the id before."""
    if text not in (b"$", b"+"):
        return _parse_after(text)
    newest = await run(call, b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1")
    return parse_id(newest[0][0]) - (text == b"+") if newest else 0


def _read_row(name: str, arity: int, flags: str, summary: str, handler: Handler) -> Command:
    return Command(
        *(name, arity, ("readonly", *flags.split()), 1, 1, 1, "stream", "5.0.0", summary),
        handler,
        need=REPLICA,
    )


ROWS: Final = (
    _read_row("xlen", 2, "fast", "Number of entries.", length),
    _read_row("xrange", -4, "", "Returns a range of entries.", partial(entries, False)),
    _read_row("xrevrange", -4, "", "Returns a range of entries, newest first.", partial(entries, True)),
    Command(
        *("xread", -4, ("readonly", "blocking", "movablekeys"), 0, 0, 0, "stream", "5.0.0"),
        "Reads new entries from streams, optionally blocking.",
        read,
        awaited=wait_for_entries,
        waits=may_block,
        positions=read_positions,
        need=REPLICA,
    ),
)
