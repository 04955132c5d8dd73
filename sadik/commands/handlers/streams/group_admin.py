"""XGROUP, XINFO and XSETID: commands that set up streams and their groups, and describe them.

This module is compiled (``group_admin.pxd``).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, as_text, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Partial
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply
from sadik.commands.handlers.datatypes.ordered import OrderedCollection
from sadik.commands.handlers.datatypes.whole_collections import PART_ELEMENTS
from sadik.commands.handlers.streams.consumer_group import ConsumerGroup, find_group, group_row, groups_in
from sadik.commands.handlers.streams.entry_ids import (
    id_text,
    last_id_of,
    last_id_record,
    parse_bound,
    parse_id,
)
from sadik.commands.handlers.streams.entry_reads import entry_reply
from sadik.commands.handlers.streams.group_cursor import StreamCounts, lag_of
from sadik.commands.handlers.streams.stream_series import put_number, set_entries_added
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import (
    GroupProgress,
    PendingEntry,
    count_of,
    id_in,
    ranks_of_ids,
)
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed

_NO_KEY: Final = "ERR no such key"
_NO_STREAM: Final = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the "
    "MKSTREAM option to create an empty stream automatically."
)
_SHOWN_DEFAULT: Final = 10


def _stream(call: Call, refusal: str) -> kernel.CollectionIndex:
    if (collection := call.members(typed.STREAM)) is None:
        raise CommandError(refusal)
    return collection


def _group(call: Call, refusal: str = _NO_STREAM) -> ConsumerGroup:
    _stream(call, refusal)
    if (group := find_group(call, call.record, call.arguments[3])) is None:
        key, name = map(as_text, call.arguments[2:4])
        raise CommandError(f"NOGROUP No such consumer group '{name}' for key name '{key}'")
    return group


def _syntax_error(call: Call) -> CommandError:
    name, subcommand = map(as_text, call.arguments[:2])
    return CommandError(
        f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {name.upper()} HELP."
    )


# XGROUP.


def _parse_options(call: Call, creates: bool) -> tuple[bool, int]:
    """Parse the options: whether MKSTREAM is given, and the operand of ENTRIESREAD (-1 without it)."""
    makes_stream, entries_read, rest = False, -1, iter(call.arguments[5:])
    for option in rest:
        word = option_word(option)
        if word == b"MKSTREAM" and creates:
            makes_stream = True
        elif word != b"ENTRIESREAD" or (operand := next(rest, None)) is None:
            raise _syntax_error(call)
        elif (entries_read := parse_integer(operand)) < -1:
            raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
    return makes_stream, entries_read


def create(call: Call) -> Reply:
    """XGROUP CREATE key group {id | $} [MKSTREAM] [ENTRIESREAD count]."""
    makes_stream, entries_read = _parse_options(call, True)
    stream, (name, text) = OrderedCollection(call, call.record, typed.STREAM), call.arguments[3:5]
    if stream.members is None and not makes_stream:
        raise CommandError(_NO_STREAM)
    start = last_id_of(stream.members) if text == b"$" else parse_id(text)
    if find_group(call, call.record, name) is not None:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    if stream.members is None:
        stream.open()
        stream.write([last_id_record(0)])
    stream.write([(records.GROUPS + name, GroupProgress(start, entries_read, start, call.now_ms).encode())])
    return OK


def set_cursor(call: Call) -> Reply:
    """XGROUP SETID key group {id | $} [ENTRIESREAD count]."""
    _, entries_read = _parse_options(call, False)
    group, text = _group(call), call.arguments[4]
    if text == b"$":
        start = last_id_of(group.members)
    else:
        start = parse_bound(text, False) if text in (b"-", b"+") else parse_id(text)
    epoch = max(group.progress.epoch + 1, call.now_ms)
    group.progress = GroupProgress(start, entries_read, start, group.progress.created_ms, epoch)
    group.save()
    return OK


def destroy(call: Call) -> Reply:
    """XGROUP DESTROY key group: 1 if the group existed.

    The group's own record is deleted last. Otherwise a new group of that name would inherit pending entries.
    """
    collection, group = _stream(call, _NO_STREAM), ConsumerGroup(call, call.record, call.arguments[3])
    first, stop = records.ranks_under(collection, group.prefix)
    for name, _ in collection.entries(max(first, stop - PART_ELEMENTS), stop):
        group.record(name).delete()
    if stop - first > PART_ELEMENTS:
        return Partial(0, call.arguments)
    if records.GROUPS + group.name not in collection:
        return 0
    group.record(records.GROUPS + group.name).delete()
    return 1


def create_consumer(call: Call) -> Reply:
    """XGROUP CREATECONSUMER key group consumer: 1 if the consumer is new."""
    group, consumer = _group(call), call.arguments[4]
    if group.consumer_name(consumer) in group.members:
        return 0
    group.touch(consumer, False)
    return 1


def delete_consumer(call: Call) -> Reply:
    """XGROUP DELCONSUMER key group consumer: the number of its pending entries, which go with it."""
    group, consumer = _group(call), call.arguments[4]
    first, stop = group.pending_ranks(consumer=consumer)
    for unacknowledged in list(group.pending_at(first, min(stop, first + PART_ELEMENTS))):
        group.remove_pending(unacknowledged)
    if stop - first > PART_ELEMENTS:
        return Partial(PART_ELEMENTS, call.arguments)
    if group.consumer_name(consumer) in group.members:
        group.record(group.consumer_name(consumer)).delete()
    return stop - first


# XSETID.


def set_last_id(call: Call) -> Reply:
    """XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]."""
    last, added, deleted, rest = parse_id(call.arguments[2]), -1, 0, iter(call.arguments[3:])
    too_small = "ERR The ID specified in XSETID is smaller than"
    for option in rest:
        word = option_word(option)
        if word not in (b"ENTRIESADDED", b"MAXDELETEDID") or (operand := next(rest, None)) is None:
            raise CommandError(SYNTAX_ERROR)
        if word == b"ENTRIESADDED" and (added := parse_integer(operand)) < 0:
            raise CommandError("ERR entries_added must be positive")
        if word == b"MAXDELETEDID" and (deleted := parse_id(operand)) > last:
            raise CommandError(f"{too_small} the provided max_deleted_entry_id")
    collection = _stream(call, _NO_KEY)
    if last < records.number_under(collection, records.MAX_DELETED):
        raise CommandError(f"{too_small} current max_deleted_entry_id")
    if count_of(ranks_of_ids(collection, last + 1)):
        raise CommandError(f"{too_small} the target stream top item")
    if 0 <= added < count_of(ranks_of_ids(collection)):
        raise CommandError(
            "ERR The entries_added specified in XSETID is smaller than the target stream length"
        )
    if added >= 0:
        set_entries_added(call, collection, added)
    if deleted:
        put_number(call, records.MAX_DELETED, deleted)
    OrderedCollection(call, call.record, typed.STREAM).write([last_id_record(last)])
    return OK


# XINFO.


def _position(group: ConsumerGroup, counts: StreamCounts) -> dict[str, Reply]:
    read = group.progress.entries_read
    return {
        "last-delivered-id": id_text(group.progress.cursor),
        "entries-read": None if read < 0 else read,
        "lag": lag_of(group, counts),
    }


def describe_groups(call: Call) -> Reply:
    """XINFO GROUPS key."""
    collection = _stream(call, _NO_KEY)
    counts = StreamCounts(collection)
    return [
        {
            "name": group.name,
            "consumers": count_of(records.ranks_under(collection, group.prefix + records.CONSUMERS)),
            "pending": count_of(group.pending_ranks()),
            **_position(group, counts),
        }
        for group in groups_in(call, collection)
    ]


def describe_consumers(call: Call) -> Reply:
    """XINFO CONSUMERS key group."""
    group = _group(call, _NO_KEY)
    return [
        {
            "name": consumer.name,
            "pending": consumer.pending,
            "idle": max(0, call.now_ms - consumer.seen_ms),
            "inactive": -1 if consumer.active_ms < 0 else max(0, call.now_ms - consumer.active_ms),
        }
        for consumer in records.consumers_in(group.members, group.prefix)
    ]


def describe_stream(call: Call) -> Reply:
    """XINFO STREAM key [FULL [COUNT count]]. Sadik has no radix tree, but clients expect its two fields."""
    collection, words = _stream(call, _NO_KEY), call.arguments[3:]
    if len(words) not in (0, 1, 3) or [*map(option_word, words[:2])] != [b"FULL", b"COUNT"][: len(words)]:
        raise _syntax_error(call)
    counts, (first, stop) = StreamCounts(collection), ranks_of_ids(collection)
    info: dict[str, Reply] = {
        "length": counts.length,
        "radix-tree-keys": min(counts.length, 1),
        "radix-tree-nodes": min(counts.length, 1) + 1,
        "last-generated-id": id_text(counts.last_id),
        "max-deleted-entry-id": id_text(counts.max_deleted),
        "entries-added": counts.added,
        "recorded-first-entry-id": id_text(counts.first_id),
    }
    if not words:
        info["groups"] = count_of(records.ranks_under(collection, records.GROUPS))
        for field, rank in (("first-entry", first), ("last-entry", stop - 1)):
            info[field] = entry_reply(*collection.entries(rank, rank + 1)[0]) if counts.length else None
        return info
    count = parse_integer(words[2]) if len(words) == 3 else -1
    count = _SHOWN_DEFAULT if count < 0 else count or len(collection)
    info["entries"] = [entry_reply(*entry) for entry in collection.entries(first, min(stop, first + count))]
    info["groups"] = [_whole_group(group, counts, count) for group in groups_in(call, collection)]
    return info


def _whole_group(group: ConsumerGroup, counts: StreamCounts, count: int) -> Reply:
    def pending(consumer: bytes | None) -> Iterator[tuple[bytes, PendingEntry]]:
        for delivery in islice(group.pending_at(*group.pending_ranks(consumer=consumer)), count):
            yield id_text(id_in(delivery.entry)), delivery

    consumers: list[Reply] = [
        {
            "name": consumer.name,
            "seen-time": consumer.seen_ms,
            "active-time": consumer.active_ms,
            "pel-count": consumer.pending,
            "pending": [
                [text, delivery.delivered_ms, delivery.deliveries]
                for text, delivery in pending(consumer.name)
            ],
        }
        for consumer in records.consumers_in(group.members, group.prefix)
    ]
    return {
        "name": group.name,
        **_position(group, counts),
        "pel-count": count_of(group.pending_ranks()),
        "pending": [
            [text, delivery.consumer, delivery.delivered_ms, delivery.deliveries]
            for text, delivery in pending(None)
        ],
        "consumers": consumers,
    }


_XGROUP: Final = (
    group_row("xgroup|create", -5, "write denyoom", "Creates a consumer group.", create),
    group_row("xgroup|createconsumer", 5, "write denyoom", "Creates a consumer.", create_consumer, "6.2.0"),
    group_row(
        "xgroup|delconsumer", 5, "write", "Removes a consumer and its pending entries.", delete_consumer
    ),
    group_row("xgroup|destroy", 4, "write", "Removes a consumer group.", destroy),
    group_row("xgroup|setid", -5, "write", "Sets a group's last delivered ID.", set_cursor),
)
_XINFO: Final = (
    group_row("xinfo|consumers", 4, "readonly", "The consumers of a group.", describe_consumers),
    group_row("xinfo|groups", 3, "readonly", "The consumer groups of a stream.", describe_groups),
    group_row(
        "xinfo|stream",
        -3,
        "readonly",
        "Shows a stream's IDs, counters, and first and last entries.",
        describe_stream,
    ),
)

ROWS: Final = (
    container("xgroup", "stream", "5.0.0", "Manages consumer groups.", _XGROUP),
    container("xinfo", "stream", "5.0.0", "Describes streams and their groups.", _XINFO),
    group_row("xsetid", -3, "write denyoom fast", "Sets the last id of a stream.", set_last_id),
)
