"""XREADGROUP: new entries for a consumer, or the entries that it has not acknowledged.

This module is compiled (``group_reads.pxd``).
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial
from typing import Any, Final

from sadik.commands.core.arguments import INT64_MAX
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Partial
from sadik.commands.core.lookups import uncounted
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, Failure, Reply, size_of
from sadik.commands.handlers.datatypes.whole_collections import PART_BYTES, PART_ELEMENTS
from sadik.commands.handlers.keyspace.copying import reply_to
from sadik.commands.handlers.streams.consumer_group import ConsumerGroup, require_group
from sadik.commands.handlers.streams.entry_ids import parse_id
from sadik.commands.handlers.streams.entry_reads import (
    StreamRead,
    by_key,
    check_may_block,
    entry_reply,
    may_block,
    parse_read,
    read_positions,
)
from sadik.commands.handlers.streams.group_cursor import EntryPortion, take_undelivered
from sadik.errors import SadikError
from sadik.features.collections.stream_records import GROUPS, PendingEntry, count_of, id_in
from sadik.features.collections.wakeups import Watched
from sadik.features.transactions.interface import ONE_NODE
from sadik.kernels import typed

_REPLY_BYTES: Final = 4 * PART_BYTES
"""The size at which a reply is cut off. One beyond the output limit would leave entries pending."""
_NOGROUP_SUFFIX: Final = " in XREADGROUP with GROUP option"
_NEW: Final = -1


_UnreadStream = tuple[bytes, int, int]
"""A stream that remains to be read: its key, the id to continue after or ``_NEW``, and the count."""


def _parse_after(text: bytes) -> int:
    if text == b"$":
        raise CommandError(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this "
            "consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just "
            "return an empty result set."
        )
    return _NEW if text == b">" else parse_id(text)


def read(call: Call) -> Reply:
    """XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key ... id ..."""
    wanted, sources = parse_read(call.arguments, True), []
    check_may_block(call, wanted)
    for key, text in wanted.after:
        require_group(call, call.transaction.key(key), wanted.group, _NOGROUP_SUFFIX)
        sources.append((key, _parse_after(text), wanted.count_max or INT64_MAX))
    return _read_part(wanted, sources, min(_REPLY_BYTES, call.server.limits.output_bytes_max // 4), call)


def _read_part(wanted: StreamRead, sources: list[_UnreadStream], bytes_left: int, call: Call) -> Reply:
    found: list[tuple[bytes, Reply]] = []
    taken = 0
    for at, (key, after, left) in enumerate(sources):
        group, portion = (
            require_group(call, call.transaction.key(key), wanted.group, _NOGROUP_SUFFIX),
            EntryPortion(left),
        )
        if after == _NEW:
            _deliver(group, wanted, portion)
        else:
            after = _deliver_again(group, wanted.consumer, after, portion)
        if portion.entries or after != _NEW:
            found.append((key, [entry_reply(*entry) for entry in portion.entries]))
        count = len(portion.entries)
        # The id and the framing take some 40 bytes for each entry.
        bytes_left, taken = bytes_left - portion.size - 40 * count, taken + count
        if bytes_left <= 0:
            break
        rest = [(key, after, left - count)] if count < left and not portion.left else []
        if rest or (taken >= PART_ELEMENTS and at + 1 < len(sources)):
            return Partial(
                by_key(call, found), partial(_read_part, wanted, rest + sources[at + 1 :], bytes_left)
            )
    return by_key(call, found)


def _deliver(group: ConsumerGroup, wanted: StreamRead, portion: EntryPortion) -> None:
    take_undelivered(group, portion)
    names = [] if wanted.no_ack else [name for name, _ in portion.entries]
    group.touch(wanted.consumer, bool(names))
    if names:
        may_be_pending = count_of(group.pending_ranks(id_in(names[0]), id_in(names[-1])))
        for name in names:
            delivery = PendingEntry(name, wanted.consumer, group.call.now_ms, 1)
            if may_be_pending:
                group.assign(delivery)
            else:
                group.put_pending(delivery)


def _deliver_again(group: ConsumerGroup, consumer: bytes, after: int, portion: EntryPortion) -> int:
    """Take a consumer's pending entries above an id, and return the id of the last one."""
    first, stop = group.pending_ranks(after + 1, consumer=consumer)
    pending, collection = list(group.pending_at(first, min(stop, first + portion.left))), group.members
    taken = portion.fill((delivery.entry, collection.get(delivery.entry) or b"") for delivery in pending)
    for previous, (name, value) in zip(pending, taken, strict=False):
        if value:
            group.put_pending(
                PendingEntry(name, consumer, group.call.now_ms, min(previous.deliveries + 1, INT64_MAX))
            )
    group.touch(consumer, False)
    return id_in(taken[-1][0]) if taken else after


def _join(replies: Sequence[Any]) -> Reply:
    """The entries of all parts. A later error is dropped, because the client must get the entries."""
    found: dict[bytes, list[Reply]] = {}
    for reply in replies:
        if reply != NO_ARRAY and not isinstance(reply, Failure):
            for key, entries in reply.items() if isinstance(reply, dict) else reply:
                found.setdefault(key, []).extend(entries)
    return found if isinstance(replies[0], dict) else list(found.items())


async def wait_for_entries(call: Call) -> Reply:
    """XREADGROUP that blocks, or whose streams have several coordinators.

    A consumer of many streams keeps its watches (``commands/handlers/waiting.py``) active between calls, and
    skips the streams whose watches have not fired.
    """
    wanted, waiting = parse_read(call.arguments, True), call.server.waiting
    bucket, name, streams = call.session.bucket, GROUPS + wanted.group, wanted.after
    watched_keys = {key: Watched(bucket, key, typed.STREAM, name) for key, _ in streams}
    block_ms = wanted.block_ms if call.pipeline.may_wait else None
    if block_ms is not None and not call.job.has_tried and all(text == b">" for _, text in streams):
        streams = [
            stream for stream in streams if not waiting.is_kept(watched_keys[stream[0]], wanted.consumer)
        ]
    found = [] if call.job.has_tried else await _read_streams(call, wanted, streams)
    if found or block_ms is None:
        return by_key(call, found)
    if not call.job.has_tried and not call.session.has_ended:
        waiting.keep([watched_keys[key] for key, _ in streams], wanted.consumer)
    woken = await waiting.first(
        call.session,
        list(watched_keys.values()),
        block_ms / 1000,
        lambda key: _read_streams(call, wanted, [(key, b">")]),
        True,
    )
    if woken is None and len(streams) < len(wanted.after) and not call.session.has_ended:
        # The notification for a skipped stream may still be in flight.
        return by_key(call, await _read_streams(call, wanted, wanted.after))
    return by_key(call, list(woken[1]) if woken else [])


async def _read_streams(
    call: Call, wanted: StreamRead, streams: Sequence[tuple[bytes, bytes]]
) -> list[tuple[bytes, Reply]]:
    """Read some streams with one command for each coordinator."""
    bucket, group_of = call.server.node.buckets.get(call.session.bucket), call.replication.update_group
    parts: dict[Hashable, list[tuple[bytes, bytes]]] = {}
    for key, text in streams:
        # A subcommand is split into single streams, in case the coordinators keep changing.
        parts.setdefault(key if call.pipeline.is_part else group_of(bucket, key), []).append((key, text))
    if len(parts) > 1:
        await _check_groups(call, wanted.group, streams)
    words = [
        b"XREADGROUP",
        b"GROUP",
        wanted.group,
        wanted.consumer,
        b"COUNT",
        b"%d" % (wanted.count_max or 0),
    ]
    words += [b"NOACK"] * wanted.no_ack
    found: dict[bytes, Reply] = {}
    try:
        for part in parts.values():
            if size_of(list(found.values())) < _REPLY_BYTES:
                keys, texts = zip(*part, strict=True)
                reply = await reply_to(call, *words, b"STREAMS", *keys, *texts)
                found |= reply if isinstance(reply, dict) else {}
    except SadikError:
        # The entries of the earlier streams are delivered, so the client must get them.
        if not any(found.values()):
            raise
    return [(key, found[key]) for key in dict(streams) if key in found]


async def _check_groups(call: Call, group: bytes, streams: Sequence[tuple[bytes, bytes]]) -> None:
    """Raise the error of any stream before the first one delivers entries."""
    executor, session = call.server.executor, uncounted(call.session.for_parts())
    jobs = [executor.admit(session, [b"XPENDING", key, group, b"-", b"+", b"0"]) for key, _ in streams]
    for (_, text), reply in zip(streams, await executor.run_jobs(session, jobs), strict=True):
        if isinstance(reply, Failure):
            raise CommandError(reply.value + _NOGROUP_SUFFIX * reply.value.startswith("NOGROUP"))
        _parse_after(text)


ROWS: Final = (
    Command(
        *("xreadgroup", -7, ("write", "blocking", "movablekeys"), 0, 0, 0, "stream", "5.0.0"),
        "Reads entries as a consumer of a group, optionally blocking.",
        read,
        awaited=wait_for_entries,
        waits=may_block,
        tries_first=True,
        combine=_join,
        positions=read_positions,
        need=ONE_NODE,
    ),
)
