"""Commands that change lists. Each element is a record, named by its position (``list_positions.py``).

A handler sees the list as R replicas know it, including the changes of earlier commands in its transaction.
It changes at most one commit's worth of elements, and returns a ``Partial`` for the rest.

This module is compiled (``list_writes.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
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
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, OK, Reply
from sadik.commands.handlers.cross_partition import cross_slot_error
from sadik.commands.handlers.datatypes.list_positions import POSITION_BYTES_MAX, is_position
from sadik.commands.handlers.datatypes.ordered import OrderedCollection, part_of
from sadik.commands.handlers.datatypes.range_removal import MANY, RemovalProgress, sweep
from sadik.commands.handlers.datatypes.sorted_set_ranges import ByRank
from sadik.commands.handlers.datatypes.whole_collections import (
    PART_BYTES,
    PART_ELEMENTS,
    all_popped,
    last_reply,
    sum_of_parts,
)
from sadik.kernels import typed


def part_reply(values: Sequence[bytes], count: int) -> Reply:
    """The reply of SADIK.POP. A null after the values means that further pops would find no element."""
    is_full = len(values) >= min(count, PART_ELEMENTS) or sum(map(len, values)) >= PART_BYTES
    return values if is_full else [*values, None]


def is_left(word: bytes) -> bool:
    """Parse LEFT as True and RIGHT as False. Any other word is a syntax error."""
    end = option_word(word)
    if end not in (b"LEFT", b"RIGHT"):
        raise CommandError(SYNTAX_ERROR)
    return end == b"LEFT"


# Pushes and pops.


def push(left: bool, creates: bool, call: Call) -> Reply:
    """LPUSH, RPUSH, LPUSHX and RPUSHX key element [element ...]: the length of the list."""
    words = call.arguments
    values = words[2:]
    for value in values:
        check_value_bytes(call.server, len(value))
    target = OrderedCollection(call, call.record)
    if not (creates or target.length):
        return 0
    count = part_of(values)
    target.push(values if count == len(values) else values[:count], left)
    reply = target.length + count
    return reply if count == len(values) else Partial(reply, words[:2] + values[count:])


def pop(left: bool, call: Call) -> Reply:
    """LPOP and RPOP key [count]: one element, or an array of them."""
    name, key, options = call.arguments[0], call.arguments[1], call.arguments[2:]
    if len(options) > 1:
        raise wrong_arity_error(name.decode().lower())
    refusal = "ERR value is out of range, must be positive"
    count = parse_integer(options[0], refusal) if options else 1
    if count < 0:
        raise CommandError(refusal)
    target = OrderedCollection(call, call.record)
    if not target.length:
        return NO_ARRAY if options else None
    reply = target.pop(count, left)
    if not options:
        return reply[0]
    if len(reply) in (count, target.length):
        return reply
    return Partial(reply, [name, key, b"%d" % (count - len(reply))])


def move(call: Call) -> Reply:
    """LMOVE source destination {LEFT | RIGHT} {LEFT | RIGHT}, and RPOPLPUSH: the element.

    The pop and the push are one commit.
    """
    if len(call.arguments) == 3:
        return move_between(call, False, True)
    return move_between(call, is_left(call.arguments[3]), is_left(call.arguments[4]))


def move_between(call: Call, from_left: bool, to_left: bool) -> bytes | None:
    """Move an element from the first key of a command to its second key."""
    source, destination = call.record, call.others[0]
    if not call.is_one_commit():
        raise cross_slot_error(call, "both lists")
    taken = OrderedCollection(call, source).at_end(1, from_left)
    if not taken:
        return None
    call.let_waiters_go_first(source)
    OrderedCollection(call, destination).push([taken[0][1]], to_left)
    # Reopen the source, because it may also be the destination.
    OrderedCollection(call, source).remove(taken)
    return taken[0][1]


def end_and_count(arguments: Sequence[bytes]) -> tuple[bool, int]:
    """Parse ``key {LEFT | RIGHT} count``. True stands for LEFT."""
    left, count = is_left(arguments[2]), parse_integer(arguments[3])
    if count < 1:
        raise CommandError("ERR count should be greater than 0")
    return left, count


def pop_part(call: Call) -> Reply:
    """SADIK.POP key {LEFT | RIGHT} count: the elements of one commit."""
    left, count = end_and_count(call.arguments)
    return part_reply(OrderedCollection(call, call.record).pop(count, left), count)


# The middle of a list.


def insert(call: Call) -> Reply:
    """LINSERT key {BEFORE | AFTER} pivot element: the length; -1 without the pivot, 0 without the list."""
    _, _, where, pivot, value = call.arguments
    if option_word(where) not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX_ERROR)
    check_value_bytes(call.server, len(value))
    target = OrderedCollection(call, call.record)
    if target.members is None:
        return 0
    ranks = target.members.ranks_of(pivot, 1, target.length)
    if not ranks:
        return -1
    target.insert(ranks[0] + (option_word(where) == b"AFTER"), value)
    return target.length + 1


def replace(call: Call) -> Reply:
    """LSET key index element."""
    _, _, index, value = call.arguments
    check_value_bytes(call.server, len(value))
    target = OrderedCollection(call, call.record)
    if not target.length:
        raise CommandError("ERR no such key")
    rank = parse_integer(index)
    if not -target.length <= rank < target.length:
        raise CommandError("ERR index out of range")
    ((position, _),) = target.entries(rank % target.length, rank % target.length + 1)
    target.write([(position, value)])
    return OK


def is_element(position: bytes, value: bytes) -> bool:
    return len(position) <= POSITION_BYTES_MAX and is_position(position)


def import_elements(
    call: Call, kind: int = typed.LIST, is_valid: Callable[[bytes, bytes], bool] = is_element
) -> Reply:
    """SADIK.PLACE key position element [position element ...]: writes the elements of an export.

    They keep their positions, so a second import adds nothing.
    """
    name, key, *pairs = call.arguments
    positions, values = pairs[::2], pairs[1::2]
    if len(positions) != len(values):
        raise wrong_arity_error(name.decode().lower())
    if not all(map(is_valid, positions, values, strict=False)):
        raise CommandError("ERR invalid element position or value")
    check_value_bytes(call.server, max(map(len, values)))
    target, count = OrderedCollection(call, call.record, kind), part_of(values)
    target.open()
    target.write(list(zip(positions[:count], values, strict=False)))
    return OK if count == len(values) else Partial(OK, [name, key, *pairs[2 * count :]])


def remove(call: Call) -> Reply:
    """LREM key count element: how many were removed. A negative count searches from the right."""
    name, key, number, value = call.arguments
    count, target = parse_integer(number), OrderedCollection(call, call.record)
    if target.members is None:
        return 0
    most = min(abs(count) or PART_ELEMENTS, PART_ELEMENTS)
    ranks = target.members.ranks_of(value, most, target.length, count < 0)
    target.remove([target.entries(rank, rank + 1)[0] for rank in ranks])
    reply = len(ranks)
    if len(ranks) < PART_ELEMENTS or len(ranks) == abs(count):
        return reply
    rest = count and count - len(ranks) * (1 if count > 0 else -1)
    return Partial(reply, [name, key, b"%d" % rest, value])


def trim(call: Call) -> Reply:
    """LTRIM key start stop: removes the elements outside of a range."""
    return _trim(call.arguments[2], call.arguments[3], None, call)


def _trim(low: bytes, high: bytes, stage: RemovalProgress | None, call: Call) -> Reply:
    """Remove one part of an LTRIM. ``stage`` is None until a range removal has begun."""
    span, target = ByRank(low, high), OrderedCollection(call, call.record)
    if target.members is None:
        return OK
    first, stop = span.ranks(target.members)
    if first == stop:
        # Remove the elements as a range, because DEL would also remove pushes that this node has not seen.
        low, high, first, stop = b"1", b"0", 0, 0
    swept = None
    if first + target.length - stop > MANY:
        swept, stage = sweep(
            call, target.members, [(0, first), (stop, target.length)], stage or RemovalProgress.NEW, MANY
        )
    if swept is None:
        head = min(first, PART_ELEMENTS)
        tail = min(target.length - stop, PART_ELEMENTS - head)
        target.remove(target.entries(0, head) + target.entries(target.length - tail, target.length))
    else:
        head, tail = swept
    if head + tail == first + target.length - stop:
        return OK
    if first < stop:
        # The indexes are relative to the ends of the list, which have just moved.
        low, high = (b"%d" % _shifted_index(int(end), head, tail) for end in (low, high))
    return Partial(
        OK, [*call.arguments[:2], low, high] if stage is None else partial(_trim, low, high, stage)
    )


def _shifted_index(index: int, head: int, tail: int) -> int:
    """Adjust an index after the removal of ``head`` elements on the left and ``tail`` on the right."""
    return index - head if index >= 0 else index + tail


def _row(name: str, arity: int, flags: str, since: str, summary: str, handler: Handler) -> Command:
    """The row of a command on one list, or of a move between two lists."""
    moves = handler is move
    return Command(
        *(name, arity, ("write", *flags.split()), 1, 1 + moves, 1),
        *("sadik" if name.startswith("sadik.") else "list", since, summary, handler),
        combine={"lpop": all_popped, "rpop": all_popped, "lrem": sum_of_parts}.get(name, last_reply),
        target=0 if moves else None,
    )


_ADDS: Final = "denyoom fast"

ROWS: Final = (
    _row("lpush", -3, _ADDS, "1.0.0", "Pushes elements onto the head.", partial(push, True, True)),
    _row("rpush", -3, _ADDS, "1.0.0", "Pushes elements onto the tail.", partial(push, False, True)),
    _row("lpushx", -3, _ADDS, "2.2.0", "LPUSH if the list exists.", partial(push, True, False)),
    _row("rpushx", -3, _ADDS, "2.2.0", "RPUSH if the list exists.", partial(push, False, False)),
    _row("lpop", -2, "fast", "1.0.0", "Pops elements from the head.", partial(pop, True)),
    _row("rpop", -2, "fast", "1.0.0", "Pops elements from the tail.", partial(pop, False)),
    _row("lmove", 5, "denyoom", "6.2.0", "Moves an element to another list.", move),
    _row("rpoplpush", 3, "denyoom", "1.2.0", "LMOVE from the right end to the left end.", move),
    _row("linsert", 5, "denyoom", "2.2.0", "Inserts before or after an element.", insert),
    _row("lset", 4, "denyoom", "1.0.0", "Replaces the element at an index.", replace),
    _row("lrem", 4, "", "1.0.0", "Removes elements by their value.", remove),
    _row("ltrim", 4, "", "1.0.0", "Trims a list to a range.", trim),
    _row("sadik.pop", 4, "", "0.3.0", "Pops as many elements as fit in one commit.", pop_part),
    _row(
        "sadik.place",
        -4,
        "denyoom",
        "0.3.0",
        "Imports list elements at their exported positions.",
        import_elements,
    ),
)
