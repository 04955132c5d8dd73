"""Streams: entries in the order of their ids. The modules ``group_*.py`` have the consumer groups.

Each entry is a separate record (``features/collections/stream_records.py``). Its name begins with its id, and
also identifies its writer. So if the two sides of a network partition assign the same id to two entries, both
survive. The value is the RESP array of the fields.

When a stream's newest entry is deleted, a record with an empty name keeps that entry's id. The stream
therefore still exists, and its ids keep increasing.

This module is compiled (``entries.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from sadik.commands.core.arguments import (
    SYNTAX_ERROR,
    check_value_bytes,
    option_word,
    parse_integer,
    wrong_arity_error,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler, Partial
from sadik.commands.core.replies import texts_of
from sadik.commands.core.reply_limit import ReplyLimit
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, Encoded, Reply, size_of
from sadik.commands.handlers.datatypes.list_positions import mark_of
from sadik.commands.handlers.datatypes.list_writes import import_elements
from sadik.commands.handlers.datatypes.ordered import Entry, OrderedCollection
from sadik.commands.handlers.datatypes.range_removal import MANY, RemovalProgress, sweep
from sadik.commands.handlers.datatypes.whole_collections import PART_ELEMENTS, last_reply, sum_of_parts
from sadik.commands.handlers.keyspace.copying import reply_to, run
from sadik.commands.handlers.streams.consumer_group import REFERENCE_OPTIONS
from sadik.commands.handlers.streams.group_trims import GroupTrim
from sadik.commands.handlers.streams.stream_series import link, put_number
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import (
    FIRST_ENTRY,
    ID_BYTES,
    ID_MAX,
    LAST_ID,
    NAME_BYTES,
    ranks_of_ids,
)
from sadik.features.collections.wakeups import Watched
from sadik.features.transactions.interface import REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import resp, typed
from sadik.node.buckets.properties import has_several_coordinators

_PART_MAX: Final = (1 << 64) - 1
_SEQUENCES: Final = 1 << 64
_STREAM: Final = typed.STREAM
_NO_NAME: Final = bytes(NAME_BYTES)
_SEQUENCES_OF_NODE: Final = 1_000_000
_READ_OPTIONS: Final = {b"COUNT": 1, b"BLOCK": 1, b"GROUP": 2, b"NOACK": 0}
"""The options of XREAD and XREADGROUP, with the number of their operands."""
_NO_ENTRIES: Final[tuple[Reply, ...]] = ([], Encoded(resp.bulk_array([])))
_BAD_ID: Final = "ERR Invalid stream ID specified as stream command argument"


# Ids. An id is one number here: its milliseconds times 2**64, plus its sequence number.


def parse_id(text: bytes, sequence: int = 0) -> int:
    """An id. ``sequence`` stands for a sequence number that is left out."""
    first, dash, second = text.partition(b"-")
    return _part_of(first) << 64 | (_part_of(second) if dash else sequence)


def _part_of(text: bytes) -> int:
    number = int(text) if text.isdigit() and len(text) <= 20 else -1
    if not 0 <= number <= _PART_MAX:
        raise CommandError(_BAD_ID)
    return number


def id_text(number: int) -> bytes:
    return resp.stream_id(number >> 64, number & _PART_MAX)


def _number_at(name: bytes, first: int) -> int:
    """One of the two numbers of the id in an entry's name."""
    if len(name) < first + 8:
        raise IndexError("the element name is not a stream entry ID")
    number, text = 0, name
    for at in range(first, first + 8):
        number = number << 8 | text[at]
    return number


def _text_in(name: bytes) -> bytes:
    """The text of the id in an entry's name."""
    return resp.stream_id(_number_at(name, 0), _number_at(name, 8))


def _name_above(number: int) -> bytes:
    """Bytes above the names of all entries with this id, and below those of later entries."""
    return number.to_bytes(ID_BYTES, "big") + b"\xff" * (NAME_BYTES + 1)


def _first_rank(stream: OrderedCollection) -> int:
    """The rank of the oldest entry. The state records sort before it."""
    return 0 if stream.members is None else stream.members.by_name(FIRST_ENTRY, None)[0]


def _last_name(collection: kernel.CollectionIndex | None) -> bytes:
    """A name with the greatest id that the stream has had; with 0-0 for a new stream."""
    if collection is None:
        return _NO_NAME
    last = collection.name_at(len(collection) - 1) or _NO_NAME
    if collection.name_at(0) == LAST_ID:
        last = max(last, _name_above(parse_id(collection.entries(0, 1)[0][1].split()[2])))
    return last


def last_id_of(collection: kernel.CollectionIndex | None) -> int:
    return records.id_in(_last_name(collection))


def last_id_record(number: int) -> Entry:
    return LAST_ID, resp.bulk_array([id_text(number)])


def _own_id(call: Call, name: bytes) -> bytes:
    """Move a new id into this node's range of sequence numbers, if another node may assign ids too.

    XACK and XDEL name an entry by its id alone, so two entries should not share one.
    """
    services = call.server.node
    view, properties = services.batches.view, call.transaction.bucket.properties
    if all(view.up) and not (services.health.degraded_nodes or has_several_coordinators(properties)):
        return name
    # Ranges are assigned round-robin. The first is reserved for a coordinator that sees a healthy cluster.
    number = int.from_bytes(name[8:ID_BYTES]) // _SEQUENCES_OF_NODE
    steps = (view.me + 1 - number) % (len(view.up) + 1)
    sequence = (number + steps) * _SEQUENCES_OF_NODE
    return name[:8] + sequence.to_bytes(8) + name[ID_BYTES:] if steps and sequence <= _PART_MAX else name


def _new_name(wanted: bytes, last: bytes, now_ms: int, mark: int) -> bytes:
    """The name of the entry that follows the name ``last``. ``wanted`` is the id argument of XADD."""
    time_ms, sequence = _number_at(last, 0), _number_at(last, 8)
    if wanted == b"*" and now_ms > time_ms:
        return resp.stream_name(now_ms, 0, mark)
    if sequence < _PART_MAX:
        sequence += 1
    elif time_ms < _PART_MAX:
        time_ms, sequence = time_ms + 1, 0
    else:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if wanted == b"*":
        return resp.stream_name(time_ms, sequence, mark)
    given = divmod(parse_id(wanted.removesuffix(b"-*")), _SEQUENCES)
    if wanted.endswith(b"-*") and given[0] == time_ms:
        given = time_ms, sequence
    if given < (time_ms, sequence):
        raise CommandError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    return resp.stream_name(given[0], given[1], mark)


# Writes.


class Trim:
    """The options of XADD and XTRIM. Trimming is never approximate, even with ``~``.

    Attributes:
        by: ``MAXLEN``, ``MINID``, or empty for no trimming.
        references: One of ``REFERENCE_OPTIONS``, or empty.
        limit: The most entries to remove; 0 for all.
        stop: The position of the first argument after the options.
    """

    def __init__(self) -> None:
        self.by = self.references = b""
        self.threshold = self.limit = 0
        self.creates = True
        self.stop = 2


def _parse_trim(words: list[bytes], adds: bool) -> Trim:
    """Parse the options that follow the key of XADD (``adds``) or XTRIM."""
    trim, is_rough, has_limit, at = Trim(), False, False, 2
    while at < len(words) and not (adds and words[at] == b"*"):
        word, has_more = option_word(words[at]), at + 1 < len(words)
        if word in (b"MAXLEN", b"MINID") and has_more:
            if trim.by:
                raise CommandError(
                    f"{SYNTAX_ERROR}, MAXLEN and MINID options at the same time are not compatible"
                )
            is_rough = words[at + 1] == b"~"
            at += 1 + (words[at + 1] in (b"~", b"=") and at + 2 < len(words))
            trim.by = word
            trim.threshold = _not_negative(word, words[at]) if word == b"MAXLEN" else parse_id(words[at])
        elif word == b"LIMIT" and has_more:
            at, has_limit = at + 1, True
            trim.limit = _not_negative(word, words[at])
        elif word in REFERENCE_OPTIONS and not trim.references:
            trim.references = word
        elif word == b"NOMKSTREAM" and adds:
            trim.creates = False
        elif adds:
            break
        else:
            raise CommandError(SYNTAX_ERROR)
        at += 1
    if trim.limit and not trim.by:
        raise CommandError(f"{SYNTAX_ERROR}, LIMIT cannot be used without specifying a trimming strategy")
    if not (adds or trim.by):
        raise CommandError(f"{SYNTAX_ERROR}, XTRIM must be called with a trimming strategy")
    if has_limit and not is_rough:
        raise CommandError(f"{SYNTAX_ERROR}, LIMIT cannot be used without the special ~ option")
    trim.stop = at
    return trim


def _not_negative(word: bytes, text: bytes) -> int:
    number = parse_integer(text)
    if number < 0:
        raise CommandError(f"ERR The {word.decode()} argument must be >= 0.")
    return number


def _remove(stream: OrderedCollection, entries: Sequence[Entry]) -> None:
    newest = stream.end(False) if entries else None
    for entry in entries:
        if entry[0] == newest:
            stream.write([last_id_record(last_id_of(stream.members))])
    stream.remove(entries, True)


def _trim(call: Call, trim: Trim, stage: RemovalProgress | None) -> tuple[int, list[bytes] | Handler | None]:
    """Remove one part of the oldest entries. Returns their number, and the XTRIM that does the rest.

    Args:
        stage: None until a range removal has begun.
    """
    stream = OrderedCollection(call, call.record, _STREAM)
    first = _first_rank(stream)
    if trim.by == b"MAXLEN":
        count = stream.length - first - trim.threshold
    else:
        count = 0 if stream.members is None else ranks_of_ids(stream.members, trim.threshold)[0] - first
    count = max(0, min(count, trim.limit or count))
    if count and trim.references in (b"DELREF", b"ACKED"):
        kept, high = (trim.threshold, ID_MAX) if trim.by == b"MAXLEN" else (0, trim.threshold - 1)
        return GroupTrim(_remove, trim.references == b"ACKED", count, kept, high).remove_part(call)
    swept = None
    if count > MANY and stream.members is not None:
        # The newest entry is removed separately, because its id must be kept.
        span = first, min(first + count, stream.length - 1)
        swept, stage = sweep(call, stream.members, [span], stage or RemovalProgress.NEW, MANY)
    part = min(count, PART_ELEMENTS) if swept is None else swept[0]
    if swept is None:
        _remove(stream, stream.entries(first, first + part))
    if part == count:
        return part, None
    threshold = b"%d" % trim.threshold if trim.by == b"MAXLEN" else id_text(trim.threshold)
    rest = [b"XTRIM", call.arguments[1], trim.by, b"~", threshold, b"LIMIT", b"%d" % (count - part)]
    return part, rest if stage is None else partial(_trim_by, rest, stage)


def _trim_by(words: list[bytes], stage: RemovalProgress | None, call: Call) -> Reply:
    removed, rest = _trim(call, _parse_trim(words, False), stage)
    return removed if rest is None else Partial(removed, rest)


def trim_entries(call: Call) -> Reply:
    """XTRIM key {MAXLEN | MINID} [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]: the number."""
    return _trim_by(call.arguments, None, call)


def add(call: Call) -> Reply:
    """XADD key [NOMKSTREAM] [options of XTRIM] {* | id} field value [field value ...]: the id."""
    if call.arguments[0] == b"XTRIM":
        # This is the rest of a long trim.
        return trim_entries(call)
    trim = _parse_trim(call.arguments, True)
    given = call.arguments[trim.stop] if trim.stop < len(call.arguments) else b"*"
    fields, is_zero = call.arguments[trim.stop + 1 :], False
    if given != b"*":
        is_open = given.endswith(b"-*") and given.count(b"-") == 1
        is_zero = not parse_id(given[:-2] if is_open else given, sequence=is_open)
    if not fields or len(fields) % 2:
        raise wrong_arity_error("xadd")
    if is_zero:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    value = resp.bulk_array(fields)
    check_value_bytes(call.server, len(value))
    stream = OrderedCollection(call, call.record, _STREAM)
    if not (trim.creates or stream.length):
        return None
    dot_source, last = call.record.dot_source, _last_name(stream.members)
    name = _new_name(given, last, call.now_ms, mark_of(dot_source.actor, dot_source.timestamp_above(0)))
    if given == b"*" and call.transaction.needs_quorum:
        name = _own_id(call, name)
    stream.open()
    stream.add(link(call, stream.members, name, last), value)
    is_short = trim.by == b"MAXLEN" and stream.length < trim.threshold
    rest = _trim(call, trim, None)[1] if trim.by and not is_short else None
    return _text_in(name) if rest is None else Partial(_text_in(name), rest)


def delete(call: Call) -> Reply:
    """XDEL key id [id ...]: how many entries were removed."""
    name, key, *texts = call.arguments
    if call.members(_STREAM) is None:
        return 0
    reply, rest = delete_ids(call, [parse_id(text) for text in texts][:PART_ELEMENTS]), texts[PART_ELEMENTS:]
    return Partial(reply, [name, key, *rest]) if rest else reply


def delete_ids(call: Call, numbers: list[int]) -> int:
    """Remove the entries with some ids from a stream that exists, and return how many there were."""
    stream = OrderedCollection(call, call.record, _STREAM)
    collection = stream.members
    assert collection is not None
    spans = [ranks_of_ids(collection, number, number) for number in sorted(set(numbers))]
    doomed = [entry for first, stop in spans for entry in collection.entries(first, stop)]
    greatest = records.id_in(doomed[-1][0]) if doomed else 0
    if greatest > records.number_under(collection, records.MAX_DELETED):
        put_number(call, records.MAX_DELETED, greatest)
    _remove(stream, doomed)
    return len(doomed)


def import_records(call: Call) -> Reply:
    """SADIK.XPLACE key name value [name value ...]: writes the records of an export."""
    return import_elements(call, _STREAM, is_record)


def is_record(name: bytes, value: bytes) -> bool:
    """True if an imported record is valid in a stream. Replies carry its value unchecked."""
    if name.startswith(records.STATE):
        return records.is_state(name, value)
    try:
        texts = list(texts_of(value))
    except ValueError:
        return False
    if name == LAST_ID:
        return len(texts) == 1 and resp.bulk_array(texts) == value and parse_id(texts[0]) >= 0
    return records.is_entry_name(name) and len(texts) % 2 == 0 and resp.bulk_array(texts) == value


# Reads.


def length(call: Call) -> Reply:
    """XLEN key."""
    stream = OrderedCollection(call, call.record, _STREAM)
    return stream.length - _first_rank(stream)


def parse_bound(text: bytes, is_end: bool) -> int:
    """One end of a range, included. ``(`` before an id excludes the id."""
    if text in (b"-", b"+"):
        return ID_MAX * (text == b"+")
    number = parse_id(text.removeprefix(b"("), _PART_MAX * is_end)
    number += text.startswith(b"(") * (-1 if is_end else 1)
    if not 0 <= number <= ID_MAX:
        raise CommandError(f"ERR invalid {'end' if is_end else 'start'} ID for the interval")
    return number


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
    return Encoded(resp.array([b"*2\r\n" + resp.bulk(_text_in(name)) + value for name, value in selected]))


def entry_reply(name: bytes, value: bytes) -> Reply:
    """An entry as its id and its fields. An empty value stands for a deleted entry."""
    return Encoded(b"*2\r\n" + resp.bulk(_text_in(name)) + value) if value else [_text_in(name), NO_ARRAY]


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
            Watched(call.session.bucket, key, typed.STREAM, _name_above(last)) for key, last in seen.items()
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


def _first_reply(replies: Sequence[Reply]) -> Reply:
    """The reply of XADD's first part, the id. The entry stays even if a later part of the trim fails."""
    return replies[0]


def _write_row(name: str, arity: int, flags: str, summary: str, handler: Handler) -> Command:
    is_own = name.startswith("sadik.")
    return Command(
        *(name, arity, ("write", *flags.split()), 1, 1, 1),
        *("sadik" if is_own else "stream", "0.3.0" if is_own else "5.0.0", summary, handler),
        combine=last_reply if is_own else _first_reply if handler is add else sum_of_parts,
    )


def _read_row(name: str, arity: int, flags: str, summary: str, handler: Handler) -> Command:
    return Command(
        *(name, arity, ("readonly", *flags.split()), 1, 1, 1, "stream", "5.0.0", summary),
        handler,
        need=REPLICA,
    )


ROWS: Final = (
    _write_row("xadd", -5, "denyoom fast", "Adds an entry.", add),
    _write_row("xtrim", -4, "", "Removes the oldest entries.", trim_entries),
    _write_row("xdel", -3, "fast", "Removes entries by their ids.", delete),
    _write_row("sadik.xplace", -4, "denyoom", "Imports stream entries from an export.", import_records),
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
