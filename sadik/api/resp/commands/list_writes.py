"""Commands that change lists. Each element is a record, named by its position (``list_positions.py``).

A handler sees the list as R replicas know it, with the changes of the commands before it. It changes one part
of the elements at most, and leaves the rest to a further command (``Partial``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import accumulate
from typing import Final

from sadik.api.resp.commands.arguments import (
    SYNTAX_ERROR,
    check_value_bytes,
    default_expiry_ms,
    option_word,
    parse_integer,
    wrong_arity_error,
)
from sadik.api.resp.commands.call import Call, Command, CommandError, Handler, Partial
from sadik.api.resp.commands.keys import sum_replies
from sadik.api.resp.commands.list_positions import between, beyond, is_position
from sadik.api.resp.commands.members import PART_BYTES, PART_ELEMENTS
from sadik.api.resp.commands.sorted_set_ranges import by_rank
from sadik.api.resp.values import NO_ARRAY, OK, Failure, Joined, Reply
from sadik.errors import LimitReached
from sadik.kernels import members as kernel
from sadik.kernels import typed
from sadik.node.records import Mint, Record

Entry = tuple[bytes, bytes]
"""Position and value of an element."""

SCATTERED: Final = (
    "CROSSSLOT both lists must be in one partition, because not every node holds all keys: "
    "give them the same {tag}, in a bucket with the property tags or slots"
)
_POSITION_BYTES_MAX: Final = 65535


class Ordered:
    """The list, or stream, of one key of a command. Raises ``WrongType`` if the key holds something else."""

    def __init__(self, call: Call, number: int = 0, kind: int = typed.LIST) -> None:
        assert call.data is not None, "the row of the command says that it changes lists"
        self._call = call
        self._data = call.data
        self._owner: Record = call.records[number]
        self._kind = kind
        self.members = call.data.whole_of(self._owner, kind)
        self.length = len(self.members or ())

    def entries(self, first: int, stop: int) -> list[Entry]:
        return [] if self.members is None else self.members.entries(first, stop)

    def at_end(self, count: int, *, left: bool) -> list[Entry]:
        """The elements that pops at one end take, in their order. Lent elements are passed over."""
        lent = self._call.server.coordinator.loans.of(self._owner.digest)
        return [] if self.members is None else entries_at_end(self.members, count, lent, left=left)

    def insert(self, rank: int, value: bytes) -> None:
        """Put a value before the element of a rank."""
        low = self.entries(rank - 1, rank)[0][0] if rank else b""
        high = self.entries(rank, rank + 1)[0][0] if rank < self.length else b""
        self.open([value])
        position = between(low, high, self._owner.mint.actor, self._owner.mint.stamp_above(0))
        if len(position) > _POSITION_BYTES_MAX:
            raise LimitReached("there were too many insertions at this place of the list")
        self.add(position, value)

    def push(self, values: Sequence[bytes], *, left: bool) -> None:
        """Put values at one end, one after the other."""
        self.open(values)
        positions = new_positions(end_of(self.members, left=left), len(values), self._owner.mint, left=left)
        for position, value in zip(positions, values, strict=True):
            self.add(position, value)

    def add(self, position: bytes, value: bytes) -> None:
        """Write an element at a position that was never used."""
        self._data.new_element(self._owner, position).put(value)

    def open(self, values: Sequence[bytes]) -> None:
        """Make the key a collection that has room for some more values."""
        coordinator = self._call.server.coordinator
        coordinator.vnodes.member_index.check_room(self.members, sum(map(len, values)))
        if self.members is None:
            coordinator.check_lists()
            self._owner.open(self._kind, default_expiry_ms(self._call))

    def write(self, entries: Sequence[Entry]) -> None:
        records = self._data.elements_of(self._owner, [position for position, _ in entries])
        for record, (_, value) in zip(records, entries, strict=True):
            record.put(value)

    def remove(self, entries: Sequence[Entry], *, keeps_key: bool = False) -> None:
        """Remove elements. The expiry goes with the last one, unless the key stays."""
        for record in self._data.elements_of(self._owner, [position for position, _ in entries]):
            record.delete()
        if entries and len(entries) == self.length and self._owner.expires_at_ms != -1 and not keeps_key:
            self._owner.expire(-1)


def entries_at_end(
    members: kernel.Members, count: int, passed: Collection[bytes], *, left: bool
) -> list[Entry]:
    """As many elements at one end as one commit takes, from the outside in, without some positions."""
    wanted, length = min(count, PART_ELEMENTS), len(members)
    reach = wanted + len(passed)
    found = members.entries(0, reach) if left else members.entries(length - reach, length)[::-1]
    if passed:
        found = [entry for entry in found if entry[0] not in passed][:wanted]
    return found[: _part([value for _, value in found])]


def end_of(members: kernel.Members | None, *, left: bool) -> bytes:
    """The position at one end of a list; ``b""`` if the list is empty."""
    if not members:
        return b""
    rank = 0 if left else len(members) - 1
    return members.entries(rank, rank + 1)[0][0]


def new_positions(end: bytes, count: int, mint: Mint, *, left: bool) -> list[bytes]:
    """The positions of the values of one push, which go beyond the position ``end``."""
    actor, stamp = mint.actor, mint.stamp_above(0)
    first = between(b"", end, actor, stamp) if left else between(end, b"", actor, stamp)
    return [first, *beyond(first, count - 1, actor, stamp, left=left)] if count > 1 else [first]


def part_reply(values: Sequence[bytes], count: int) -> Reply:
    """The reply of SADIK.POP. A null behind the values says that the other pops find no element."""
    is_full = len(values) >= min(count, PART_ELEMENTS) or sum(map(len, values)) >= PART_BYTES
    return values if is_full else [*values, None]


def _part(values: Sequence[bytes]) -> int:
    """How many of some values one commit takes."""
    if sum(map(len, values[:PART_ELEMENTS])) < PART_BYTES:
        return min(len(values), PART_ELEMENTS)
    sizes = accumulate(map(len, values))
    return next(count for count, size in enumerate(sizes, 1) if size >= PART_BYTES)


def is_left(word: bytes) -> bool:
    """Parse LEFT as True and RIGHT as False. Any other word is a syntax error."""
    if option_word(word) not in (b"LEFT", b"RIGHT"):
        raise CommandError(SYNTAX_ERROR)
    return option_word(word) == b"LEFT"


# Pushes and pops.


def push(call: Call, *, left: bool, creates: bool) -> Reply:
    """LPUSH, RPUSH, LPUSHX and RPUSHX key element [element ...]: the length of the list."""
    name, key, *values = call.arguments
    check_value_bytes(call.server, max(map(len, values)))
    found = Ordered(call)
    if not (creates or found.length):
        return 0
    count = _part(values)
    found.push(values[:count], left=left)
    reply = found.length + count
    return reply if count == len(values) else Partial(reply, [name, key, *values[count:]])


def pop(call: Call, *, left: bool) -> Reply:
    """LPOP and RPOP key [count]: one element, or an array of them."""
    name, key, *options = call.arguments
    if len(options) > 1:
        raise wrong_arity_error(name.decode().lower())
    refusal = "ERR value is out of range, must be positive"
    count = parse_integer(options[0], refusal) if options else 1
    if count < 0:
        raise CommandError(refusal)
    found = Ordered(call)
    taken = found.at_end(count, left=left)
    if not found.length or (count and not taken):
        return NO_ARRAY if options else None
    found.remove(taken)
    if not options:
        return taken[0][1]
    reply = [value for _, value in taken]
    if len(taken) in (count, found.length):
        return reply
    return Partial(reply, [name, key, b"%d" % (count - len(taken))])


def _popped(replies: Sequence[Reply]) -> Reply:
    """The elements of all parts of a pop. A later error is dropped, because the client must get them."""
    return Joined([reply for reply in replies if isinstance(reply, list)])


def move(call: Call) -> Reply:
    """LMOVE source destination {LEFT | RIGHT} {LEFT | RIGHT}, and RPOPLPUSH: the element. The pop and the
    push are one commit.
    """
    from_left, to_left = map(is_left, call.arguments[3:] or (b"RIGHT", b"LEFT"))
    group_of = partial(call.server.coordinator.commit_group, call.session.bucket)
    if group_of(call.arguments[1]) != group_of(call.arguments[2]):
        raise CommandError(SCATTERED)
    source = Ordered(call)
    taken = source.at_end(1, left=from_left)
    if not taken:
        return None
    Ordered(call, 1).push([taken[0][1]], left=to_left)
    # The source is seen anew, because it may be the destination.
    Ordered(call).remove(taken)
    return taken[0][1]


def end_and_count(arguments: Sequence[bytes]) -> tuple[bool, int]:
    """Parse ``key {LEFT | RIGHT} count``. True stands for LEFT."""
    left, count = is_left(arguments[2]), parse_integer(arguments[3])
    if count < 1:
        raise CommandError("ERR count should be greater than 0")
    return left, count


def pop_part(call: Call) -> Reply:
    """SADIK.POP key {LEFT | RIGHT} count: the elements of one commit, for several pops (``list_ends.py``)."""
    (left, count), found = end_and_count(call.arguments), Ordered(call)
    entries = found.at_end(count, left=left)
    found.remove(entries)
    return part_reply([value for _, value in entries], count)


def lend(call: Call) -> Reply:
    """SADIK.LEND key {LEFT | RIGHT} count: position and value of elements that no pop gets for a while."""
    left, count = end_and_count(call.arguments)
    entries = Ordered(call).at_end(count, left=left)
    call.server.coordinator.loans.add(call.records[0].digest, [position for position, _ in entries])
    return [part for entry in entries for part in entry]


def take(call: Call) -> Reply:
    """SADIK.TAKE key position [position ...]: removes elements, and answers how many there were."""
    name, key, *positions = call.arguments
    found, part = Ordered(call), dict.fromkeys(positions[:PART_ELEMENTS])
    entries = [(position, b"") for position in part if position in (found.members or ())]
    found.remove(entries)
    call.server.coordinator.loans.end(call.records[0].digest, positions[:PART_ELEMENTS])
    reply, rest = len(entries), positions[PART_ELEMENTS:]
    return Partial(reply, [name, key, *rest]) if rest else reply


# The middle of a list.


def insert(call: Call) -> Reply:
    """LINSERT key {BEFORE | AFTER} pivot element: the length; -1 without the pivot, 0 without the list."""
    _, _, where, pivot, value = call.arguments
    if option_word(where) not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX_ERROR)
    check_value_bytes(call.server, len(value))
    found = Ordered(call)
    if found.members is None:
        return 0
    ranks = found.members.ranks_of(pivot, 1, found.length)
    if not ranks:
        return -1
    found.insert(ranks[0] + (option_word(where) == b"AFTER"), value)
    return found.length + 1


def replace(call: Call) -> Reply:
    """LSET key index element."""
    _, _, index, value = call.arguments
    check_value_bytes(call.server, len(value))
    found = Ordered(call)
    if not found.length:
        raise CommandError("ERR no such key")
    rank = parse_integer(index)
    if not -found.length <= rank < found.length:
        raise CommandError("ERR index out of range")
    ((position, old),) = found.entries(rank % found.length, rank % found.length + 1)
    found.open([value[len(old) :]])
    found.write([(position, value)])
    return OK


def _is_element(position: bytes, value: bytes) -> bool:
    return len(position) <= _POSITION_BYTES_MAX and is_position(position)


def place(
    call: Call, kind: int = typed.LIST, is_element: Callable[[bytes, bytes], bool] = _is_element
) -> Reply:
    """SADIK.PLACE key position element [position element ...]: writes the elements of an export. They keep
    their positions, so a second import adds nothing.
    """
    name, key, *pairs = call.arguments
    positions, values = pairs[::2], pairs[1::2]
    if len(positions) != len(values):
        raise wrong_arity_error(name.decode().lower())
    if not all(map(is_element, positions, values)):
        raise CommandError("ERR a position or a value is none that an export has")
    check_value_bytes(call.server, max(map(len, values)))
    found, count = Ordered(call, kind=kind), _part(values)
    found.open(values[:count])
    found.write(list(zip(positions[:count], values, strict=False)))
    return OK if count == len(values) else Partial(OK, [name, key, *pairs[2 * count :]])


def remove(call: Call) -> Reply:
    """LREM key count element: how many were removed. A negative count searches from the right."""
    name, key, number, value = call.arguments
    count, found = parse_integer(number), Ordered(call)
    if found.members is None:
        return 0
    most = min(abs(count) or PART_ELEMENTS, PART_ELEMENTS)
    ranks = found.members.ranks_of(value, most, found.length, count < 0)
    found.remove([found.entries(rank, rank + 1)[0] for rank in ranks])
    reply = len(ranks)
    if len(ranks) < PART_ELEMENTS or len(ranks) == abs(count):
        return reply
    rest = count and count - len(ranks) * (1 if count > 0 else -1)
    return Partial(reply, [name, key, b"%d" % rest, value])


def trim(call: Call) -> Reply:
    """LTRIM key start stop: removes the elements outside of a range."""
    name, key, low, high = call.arguments
    span, found = by_rank(low, high), Ordered(call)
    if found.members is None:
        return OK
    first, stop = span(found.members)
    if first == stop:
        # The elements go one by one, because DEL would also end pushes that this node has not seen.
        low, high, first, stop = b"1", b"0", 0, 0
    head = min(first, PART_ELEMENTS)
    tail = min(found.length - stop, PART_ELEMENTS - head)
    found.remove(found.entries(0, head) + found.entries(found.length - tail, found.length))
    if head + tail == first + found.length - stop:
        return OK
    if first < stop:
        # The range is counted from the ends that have moved.
        low, high = (b"%d" % _moved(int(end), head, tail) for end in (low, high))
    return Partial(OK, [name, key, low, high])


def _moved(index: int, head: int, tail: int) -> int:
    """An index after elements have gone at both ends."""
    return index - head if index >= 0 else index + tail


def last_reply(replies: Sequence[Reply]) -> Reply:
    return replies[-1]


def sum_of_parts(replies: Sequence[Reply]) -> Reply:
    return replies[-1] if isinstance(replies[-1], Failure) else sum_replies(replies)


def _row(name: str, arity: int, flags: str, since: str, summary: str, handler: Handler) -> Command:
    """The row of a command on one list, or of a move between two lists."""
    moves = handler is move
    return Command(
        *(name, arity, ("write", *flags.split()), 1, 1 + moves, 1),
        *("sadik" if name.startswith("sadik.") else "list", since, summary, handler),
        combine={"lpop": _popped, "rpop": _popped, "lrem": sum_of_parts, "sadik.take": sum_of_parts}.get(
            name, last_reply
        ),
        target=0 if moves else None,
        kind=typed.LIST,
    )


_ADDS: Final = "denyoom fast"

ROWS: Final = (
    _row("lpush", -3, _ADDS, "1.0.0", "Adds at the left end.", partial(push, left=True, creates=True)),
    _row("rpush", -3, _ADDS, "1.0.0", "Adds at the right end.", partial(push, left=False, creates=True)),
    _row("lpushx", -3, _ADDS, "2.2.0", "LPUSH if the list exists.", partial(push, left=True, creates=False)),
    _row("rpushx", -3, _ADDS, "2.2.0", "RPUSH if the list exists.", partial(push, left=False, creates=False)),
    _row("lpop", -2, "fast", "1.0.0", "Takes from the left end.", partial(pop, left=True)),
    _row("rpop", -2, "fast", "1.0.0", "Takes from the right end.", partial(pop, left=False)),
    _row("lmove", 5, "denyoom", "6.2.0", "Moves an element to another list.", move),
    _row("rpoplpush", 3, "denyoom", "1.2.0", "LMOVE from the right end to the left end.", move),
    _row("linsert", 5, "denyoom", "2.2.0", "Adds beside an element.", insert),
    _row("lset", 4, "denyoom", "1.0.0", "Replaces the element at an index.", replace),
    _row("lrem", 4, "", "1.0.0", "Removes elements by their value.", remove),
    _row("ltrim", 4, "", "1.0.0", "Keeps only a range.", trim),
    _row("sadik.pop", 4, "", "0.3.0", "Takes as many elements as one commit holds.", pop_part),
    _row("sadik.lend", 4, "noscript", "0.3.0", "Hides elements from pops for some seconds.", lend),
    _row("sadik.take", -3, "", "0.3.0", "Removes elements by their positions.", take),
    _row("sadik.place", -4, "denyoom", "0.3.0", "Writes elements at their positions.", place),
)
