"""The commands that add and remove stream entries: XADD, XTRIM, XDEL and SADIK.XPLACE.

``entry_ids.py`` describes how entries are stored. A long trim or delete runs in parts: the handler returns a
``Partial`` with the command that does the rest.

This module is compiled (``entry_writes.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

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
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.list_positions import mark_of
from sadik.commands.handlers.datatypes.list_writes import import_elements
from sadik.commands.handlers.datatypes.ordered import Entry, OrderedCollection
from sadik.commands.handlers.datatypes.range_removal import MANY, RemovalProgress, sweep
from sadik.commands.handlers.datatypes.whole_collections import PART_ELEMENTS, last_reply, sum_of_parts
from sadik.commands.handlers.streams.consumer_group import REFERENCE_OPTIONS
from sadik.commands.handlers.streams.entry_ids import (
    first_rank,
    id_text,
    id_text_in,
    in_own_range,
    last_id_of,
    last_id_record,
    last_name_of,
    next_name,
    parse_id,
)
from sadik.commands.handlers.streams.group_trims import GroupTrim
from sadik.commands.handlers.streams.stream_series import link, put_number
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import (
    ID_MAX,
    LAST_ID,
    ranks_of_ids,
)
from sadik.kernels import resp, typed

_STREAM: Final = typed.STREAM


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
    first = first_rank(stream)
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
    dot_source, last = call.record.dot_source, last_name_of(stream.members)
    name = next_name(given, last, call.now_ms, mark_of(dot_source.actor, dot_source.timestamp_above(0)))
    if given == b"*" and call.transaction.needs_quorum:
        name = in_own_range(call, name)
    stream.open()
    stream.add(link(call, stream.members, name, last), value)
    is_short = trim.by == b"MAXLEN" and stream.length < trim.threshold
    rest = _trim(call, trim, None)[1] if trim.by and not is_short else None
    return id_text_in(name) if rest is None else Partial(id_text_in(name), rest)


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


ROWS: Final = (
    _write_row("xadd", -5, "denyoom fast", "Adds an entry.", add),
    _write_row("xtrim", -4, "", "Removes the oldest entries.", trim_entries),
    _write_row("xdel", -3, "fast", "Removes entries by their ids.", delete),
    _write_row("sadik.xplace", -4, "denyoom", "Imports stream entries from an export.", import_records),
)
