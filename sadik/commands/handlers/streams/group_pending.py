"""Commands on the pending entries of consumer groups: to list, acknowledge, claim and delete them.

This module is compiled (``group_pending.pxd``).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from sadik.commands.core.arguments import INT64_MAX, SYNTAX_ERROR, as_text, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Partial
from sadik.commands.core.reply_limit import ReplyLimit
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, Reply
from sadik.commands.handlers.datatypes.whole_collections import (
    PART_BYTES,
    PART_ELEMENTS,
    all_popped,
    joined_or_error,
)
from sadik.commands.handlers.streams.consumer_group import (
    REFERENCE_OPTIONS,
    ConsumerGroup,
    find_group,
    group_row,
    groups_in,
    require_group,
)
from sadik.commands.handlers.streams.entry_ids import id_text, parse_bound, parse_id
from sadik.commands.handlers.streams.entry_reads import entry_reply
from sadik.commands.handlers.streams.entry_writes import delete_ids
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import PendingEntry, id_in, ranks_of_ids
from sadik.kernels import typed

_CLAIMED_DEFAULT: Final = 100
_LOOKS_PER_CLAIM: Final = 10
_MISSING, _DELETED, _KEPT = -1, 1, 2
"""The replies of XDELEX and XACKDEL for one id."""


def acknowledge(call: Call) -> Reply:
    """XACK key group id [id ...]: how many entries were pending."""
    if find_group(call, call.record, call.arguments[2]) is None:
        return 0
    return _acknowledge_part([parse_id(text) for text in call.arguments[3:]], 0, call)


def _acknowledge_part(numbers: list[int], first: int, call: Call) -> Reply:
    group, stop = find_group(call, call.record, call.arguments[2]), first + PART_ELEMENTS
    count = 0 if group is None else sum([group.acknowledge(number) for number in numbers[first:stop]])
    return Partial(count, partial(_acknowledge_part, numbers, stop)) if stop < len(numbers) else count


def pending(call: Call) -> Reply:
    """XPENDING key group [[IDLE milliseconds] start end count [consumer]]."""
    words, idle_ms = call.arguments[3:], 0
    if not words:
        return _summary(require_group(call, call.record, call.arguments[2]))
    if 3 <= len(words) <= 6 and option_word(words[0]) == b"IDLE":
        idle_ms, words = parse_integer(words[1]), words[2:]
    if not 3 <= len(words) <= 6:
        raise CommandError(SYNTAX_ERROR)
    count = max(0, parse_integer(words[2]))
    low, high = parse_bound(words[0], False), parse_bound(words[1], True)
    group = require_group(call, call.record, call.arguments[2])
    deliveries = group.pending_at(*group.pending_ranks(low, high, words[3] if len(words) > 3 else None))
    return [
        [id_text(id_in(delivery.entry)), delivery.consumer, _idle_ms(call, delivery), delivery.deliveries]
        for delivery in islice(
            (delivery for delivery in deliveries if _idle_ms(call, delivery) >= idle_ms), count
        )
    ]


def _idle_ms(call: Call, delivery: PendingEntry) -> int:
    return max(0, call.now_ms - delivery.delivered_ms)


def _summary(group: ConsumerGroup) -> Reply:
    first, stop = group.pending_ranks()
    if first == stop:
        return [0, None, None, NO_ARRAY]
    collection, at = group.members, len(group.prefix + records.BY_ID)
    ends = [id_text(id_in(collection.name_at(rank)[at:])) for rank in (first, stop - 1)]
    owners = sorted(records.pending_by_owner(collection, group.prefix).items())
    return [stop - first, *ends, [[name, b"%d" % records.count_of(ranks)] for name, ranks in owners]]


# Claims.


@dataclass
class _ClaimOptions:
    """The options of XCLAIM and XAUTOCLAIM. A negative ``deliveries`` increments the delivery count."""

    consumer: bytes
    idle_ms: int
    delivered_ms: int
    deliveries: int = -1
    last_id: int = 0
    is_forced: bool = False
    ids_only: bool = False


def _claim_id(group: ConsumerGroup, number: int, terms: _ClaimOptions) -> tuple[list[Reply], bool]:
    """Claim the entries with an id. Returns their replies, and whether a deleted entry was pending."""
    with_id = group.pending_with(number)
    # Both sides of a network partition may have delivered an entry. The later delivery wins.
    latest = {
        delivery.entry: delivery for delivery in sorted(with_id, key=lambda candidate: candidate.delivered_ms)
    }
    claimed: list[Reply] = []
    for name, value in group.members.entries(*ranks_of_ids(group.members, number, number)):
        old = latest.pop(name, None)
        if terms.is_forced if old is None else _idle_ms(group.call, old) >= terms.idle_ms:
            risen = min((1 if old is None else old.deliveries) + (not terms.ids_only), INT64_MAX)
            deliveries = risen if terms.deliveries < 0 else terms.deliveries
            group.assign(PendingEntry(name, terms.consumer, terms.delivered_ms, deliveries))
            claimed.append(id_text(number) if terms.ids_only else entry_reply(name, value))
    for held in with_id:
        if held.entry in latest:
            group.release(held)
    return claimed, bool(latest)


def _parse_claim(call: Call) -> tuple[list[int], _ClaimOptions]:
    idle_ms = parse_integer(call.arguments[4], "ERR Invalid min-idle-time argument for XCLAIM")
    terms, numbers = _ClaimOptions(call.arguments[3], idle_ms, call.now_ms), []
    for text in call.arguments[5:]:
        try:
            numbers.append(parse_id(text))
        except CommandError:
            break
    rest = iter(call.arguments[5 + len(numbers) :])
    for option in rest:
        word = option_word(option)
        if word == b"FORCE":
            terms.is_forced = True
        elif word == b"JUSTID":
            terms.ids_only = True
        elif (
            word not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") or (operand := next(rest, None)) is None
        ):
            raise CommandError(f"ERR Unrecognized XCLAIM option '{as_text(option)}'")
        elif word == b"LASTID":
            terms.last_id = parse_id(operand)
        else:
            number = parse_integer(operand, f"ERR Invalid {word.decode()} option argument for XCLAIM")
            if word == b"RETRYCOUNT":
                terms.deliveries = number
            else:
                at_ms = number if word == b"TIME" else call.now_ms - number
                terms.delivered_ms = at_ms if 0 <= at_ms <= call.now_ms else call.now_ms
    return numbers, terms


def claim(call: Call) -> Reply:
    """XCLAIM key group consumer min-idle-time id [id ...] [options]: the claimed entries."""
    group = require_group(call, call.record, call.arguments[2])
    numbers, terms = _parse_claim(call)
    collection, reply_limit = group.members, ReplyLimit(call.server.limits.output_bytes_max)
    for number in () if terms.ids_only else numbers:
        reply_limit.take(
            sum(len(value) for _, value in collection.entries(*ranks_of_ids(collection, number, number)))
        )
    if terms.last_id and terms.last_id > group.progress.cursor:
        group.progress.cursor = group.progress.start = terms.last_id
        group.save()
    return _claim_part(numbers, 0, terms, call)


def _claim_part(numbers: list[int], first: int, terms: _ClaimOptions, call: Call) -> Reply:
    group, stop = require_group(call, call.record, call.arguments[2]), first + PART_ELEMENTS
    claimed = [reply for number in numbers[first:stop] for reply in _claim_id(group, number, terms)[0]]
    group.touch(terms.consumer, bool(claimed))
    return Partial(claimed, partial(_claim_part, numbers, stop, terms)) if stop < len(numbers) else claimed


def _parse_auto_claim(call: Call) -> tuple[int, int, _ClaimOptions]:
    """The first id, the count and the other options."""
    idle_ms = parse_integer(call.arguments[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")
    terms, count = _ClaimOptions(call.arguments[3], idle_ms, call.now_ms), _CLAIMED_DEFAULT
    low, rest = parse_bound(call.arguments[5], False), iter(call.arguments[6:])
    for word in map(option_word, rest):
        if word == b"JUSTID":
            terms.ids_only = True
        elif word != b"COUNT" or (operand := next(rest, None)) is None:
            raise CommandError(SYNTAX_ERROR)
        elif not 0 < (count := parse_integer(operand, "ERR COUNT must be > 0")) <= INT64_MAX // 16:
            raise CommandError("ERR COUNT must be > 0")
    return low, min(count, PART_ELEMENTS), terms


def auto_claim(call: Call) -> Reply:
    """XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]: claims idle entries.

    The reply has the next start, the claimed entries, and the ids of pending entries that were deleted. One
    call does one part at most.
    """
    low, count, terms = _parse_auto_claim(call)
    group = require_group(call, call.record, call.arguments[2])
    collection, size, following = group.members, 0, 0
    due: dict[int, None] = {}
    for looked, delivery in enumerate(group.pending_at(*group.pending_ranks(low))):
        number = id_in(delivery.entry)
        if number not in due and (
            len(due) == count or looked >= count * _LOOKS_PER_CLAIM or size >= PART_BYTES
        ):
            following = number
            break
        if _idle_ms(call, delivery) >= terms.idle_ms or delivery.entry not in collection:
            due[number] = None
            size += 0 if terms.ids_only else len(collection.get(delivery.entry) or b"")
    results = {number: _claim_id(group, number, terms) for number in due}
    claimed = [entry for entries, _ in results.values() for entry in entries]
    group.touch(terms.consumer, bool(claimed))
    return [
        id_text(following),
        claimed,
        [id_text(claimed_id) for claimed_id, (_, is_gone) in results.items() if is_gone],
    ]


# Deletes that take the consumer groups into account.


def _parse_delete(words: list[bytes]) -> tuple[bytes, list[bytes]]:
    """The option, and the texts of the ids."""
    option, texts, at = b"", list[bytes](), 0
    while at < len(words):
        word, at = option_word(words[at]), at + 1
        if word in REFERENCE_OPTIONS and not option:
            option = word
        elif word == b"IDS" and at < len(words):
            refusal = "ERR Number of IDs must be a positive integer"
            if (count := parse_integer(words[at], refusal)) <= 0:
                raise CommandError(refusal)
            texts, at = words[at + 1 : at + 1 + count], at + 1 + count
            if len(texts) < count:
                raise CommandError("ERR The `numids` parameter must match the number of arguments")
        else:
            raise CommandError(SYNTAX_ERROR)
    if not texts:
        raise CommandError("ERR IDS option is required")
    return option, texts


def delete(acknowledges: bool, call: Call) -> Reply:
    """XDELEX key [KEEPREF | DELREF | ACKED] IDS count id [id ...], and XACKDEL with a group, too."""
    collection, name = call.members(typed.STREAM), call.arguments[2] if acknowledges else None
    option, texts = _parse_delete(call.arguments[2 + acknowledges :])
    if collection is None or (name is not None and records.GROUPS + name not in collection):
        return [_MISSING] * len(texts)
    return _delete_part(name, option, [parse_id(text) for text in texts], 0, call)


def _delete_part(name: bytes | None, option: bytes, numbers: list[int], first: int, call: Call) -> Reply:
    if (collection := call.members(typed.STREAM)) is None:
        return [_MISSING] * (len(numbers) - first)
    groups = groups_in(call, collection) if option in (b"DELREF", b"ACKED") else []
    acking_group = None if name is None else require_group(call, call.record, name)
    codes, stop = [], first + 1 + PART_ELEMENTS // (1 + len(groups))
    for number in numbers[first:stop]:
        if acking_group is not None and not acking_group.acknowledge(number):
            codes.append(_MISSING)
        elif option == b"ACKED" and any(group.needs(number) for group in groups):
            codes.append(_KEPT)
        else:
            for group in groups:
                group.release_all(number)
            codes.append(_DELETED if delete_ids(call, [number]) or acking_group is not None else _MISSING)
    return (
        Partial(codes, partial(_delete_part, name, option, numbers, stop)) if stop < len(numbers) else codes
    )


_WRITE: Final = "write fast"

ROWS: Final = (
    group_row("xack", -4, _WRITE, "Acknowledges pending entries.", acknowledge),
    group_row("xpending", -3, "readonly", "The entries that a group has not acknowledged.", pending),
    group_row("xclaim", -6, _WRITE, "Transfers pending entries to a consumer.", claim, combine=all_popped),
    group_row("xautoclaim", -6, _WRITE, "Transfers idle pending entries to a consumer.", auto_claim, "6.2.0"),
    group_row(
        *("xdelex", -5, _WRITE, "Removes entries, with options for consumer groups."),
        *(partial(delete, False), "8.2.0", joined_or_error),
    ),
    group_row(
        *("xackdel", -6, _WRITE, "Acknowledges entries, and removes them."),
        *(partial(delete, True), "8.2.0", joined_or_error),
    ),
)
