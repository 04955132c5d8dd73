"""Helpers for commands on a whole collection, which may have a million elements.

A long command runs in *parts* (``Partial``), one per commit, and other clients get a turn between them. Any
part may be rerun, so its handler must do the same in each run. A long computation is written as a generator
(``Steps``); the code between two yields is a *step*, and ``Computation`` runs one step per part.

This module is compiled (``whole_collections.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final, TypeVar

from sadik.commands.core.arguments import (
    INT64_MAX,
    INT64_MIN,
    SYNTAX_ERROR,
    default_expiry_ms,
    option_word,
    parse_integer,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Handler, Partial
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.glob import matcher
from sadik.commands.core.replies import encode, join
from sadik.commands.core.reply_limit import ReplyLimit
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Failure, Joined, Pairs, Reply, size_of
from sadik.commands.handlers.datatypes.scores import pack
from sadik.commands.handlers.keyspace.keys import SCAN_COUNT_DEFAULT, SCAN_COUNT_MAX, parse_cursor
from sadik.errors import LimitReached, SadikError
from sadik.features.collections.stream_records import in_copy_order
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.data.records import Record

PART_ELEMENTS: Final = 1024
"""The most elements that change in one commit. That blocks the event loop for a few milliseconds."""
PART_BYTES: Final = 1 << 20
"""The most bytes of names and values in one commit."""
WHOLE_ELEMENTS: Final = 100_000
"""The most elements that replace a key in one commit, so that readers see the old key or the new one."""
WHOLE_BYTES: Final = 16 << 20
"""The most bytes in such a commit. Each element counts with its key, name and value."""
STEP: Final = 5000
"""The number of elements that one step examines or encodes, which takes a few milliseconds."""
REPEATS_MAX: Final = 1 << 20
"""The most elements that a negative count may ask for."""
_SMALL_BYTES: Final = 128 << 10
"""Without COUNT, a scan returns a small collection of up to this size whole. Any listpack of Redis fits."""
_DRAWN_MAX: Final = 64
"""The most random names that are drawn before their size is checked. They take 4 MiB at most."""

T = TypeVar("T")
Steps = Generator[None, None, T]
"""A long computation on collections. Wherever it yields, other clients may run and change them."""


def last_reply(replies: Sequence[Reply]) -> Reply:
    """``Command.combine`` of a command whose last part gives the reply."""
    return replies[-1]


def sum_of_parts(replies: Sequence[Reply]) -> Reply:
    """``Command.combine`` of a command whose parts count elements."""
    return replies[-1] if isinstance(replies[-1], Failure) else sum(replies)  # type: ignore[arg-type]


def joined_or_error(replies: Sequence[Reply]) -> Reply:
    """``Command.combine`` of a command whose parts give arrays."""
    return replies[-1] if isinstance(replies[-1], Failure) else Joined(list(replies))


def all_popped(replies: Sequence[Reply]) -> Reply:
    """``Command.combine`` of a pop. A later error is dropped, because the client must get the elements."""
    return Joined([replies[0], *(reply for reply in replies[1:] if type(reply) is type(replies[0]))])


# Long computations.


class Computation:
    """A handler that runs a long computation, one step per part, and then the handler that it returns."""

    def __init__(self, steps: Steps[Handler]) -> None:
        self._steps = self._take(steps)
        self._rest: Handler | None = None

    def __call__(self, call: Call) -> Reply:
        if self._rest is None and next(self._steps, True) is None:
            return Partial(None, self)
        return self._rest(call)  # type: ignore[misc]

    def _take(self, steps: Steps[Handler]) -> Steps[None]:
        # Catching the result from a StopIteration would cost more than a short computation.
        try:
            self._rest = yield from steps
        except SadikError as failure:
            self._rest = error_handler(failure)


def reply_handler(reply: Reply) -> Handler:
    """The handler that ends a computation with a reply."""
    return lambda call: reply


def error_handler(failure: SadikError) -> Handler:
    """The handler that ends a computation with an error. It drops the traceback, which holds the data."""
    return reply_handler(refusal(failure.with_traceback(None)))


def encode_in_steps(items: Sequence[T], shape: Callable[[Any], Reply], protocol: int) -> Steps[Handler]:
    """Encode the reply of many items.

    Args:
        shape: Wraps a slice of the items as an array or set reply.
    """
    if len(items) <= STEP:
        return reply_handler(shape(items))
    parts = []
    for first in range(0, len(items), STEP):
        parts.append(encode(shape(items[first : first + STEP]), protocol))
        yield
    return reply_handler(Encoded(join(parts)))


def names_of(collection: kernel.CollectionIndex) -> Steps[list[bytes]]:
    """The names of all elements. An element that exists throughout is returned exactly once."""
    if len(collection) <= STEP:
        return collection.names()
    names: list[bytes] = []
    cursor, page = collection.page(0, STEP)
    while cursor:
        names += [name for name, _ in page]
        yield
        cursor, page = collection.page(cursor, STEP)
    return names + [name for name, _ in page]


def stored_items(
    collection: kernel.CollectionIndex, expiries: dict[bytes, int]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the names and payloads of a collection, in the form that ``Replacement`` takes.

    They are read page by page, and the collection may change meanwhile. An element that exists throughout is
    yielded exactly once.

    Args:
        expiries: Updated with the field expiries of each page.
    """
    if collection.kind == typed.STREAM:
        yield from in_copy_order(collection)
        return
    cursor = 0
    while True:
        cursor, page = stored_page(collection, cursor, PART_ELEMENTS)
        expiries.update(expiries_of(collection, page))
        yield from page
        if not cursor:
            return


def stored_page(
    collection: kernel.CollectionIndex, cursor: int, count: int
) -> tuple[int, list[tuple[bytes, bytes]]]:
    """The next cursor, and a page of elements with their payloads in stored form."""
    cursor, page = collection.page(cursor, count)
    if collection.kind == typed.SORTED:
        page = [(name, pack(float(text))) for name, text in page]
    return cursor, page


def expiries_of(collection: kernel.CollectionIndex, page: Sequence[tuple[bytes, bytes]]) -> dict[bytes, int]:
    """The expiries of those fields of a page that expire."""
    if collection.next_expiry() == -1:
        return {}
    return {name: collection.expiry(name) for name, _ in page if collection.expiry(name) != -1}


def stored_payload(collection: kernel.CollectionIndex, name: bytes) -> bytes | None:
    """The payload that ``stored_page`` gives for an element; None if there is no such element."""
    value = collection.get(name)
    return pack(float(value)) if value is not None and collection.kind == typed.SORTED else value


# Writes.


def take(call: Call, key_record: Record, names: list[bytes]) -> None:
    """Remove elements of a collection. Removing the last one also clears the key's expiry."""
    kind = key_record.kind
    for name in names:
        call.transaction.element(key_record, kind, name).delete()
    key_record.forget_expiry()


def fits_one_commit(key: bytes, count: int, size: int) -> bool:
    """Whether ``count`` elements with ``size`` bytes of names and values can replace a key atomically."""
    return count <= WHOLE_ELEMENTS and count * len(key) + size <= WHOLE_BYTES


class Replacement:
    """A handler that replaces a key by a collection. Without items it deletes the key.

    A collection that is too large for one commit (``fits_one_commit``) is written in parts.

    Args:
        items: Names and payloads.
        expires_at_ms: None uses the bucket's TTL.
        reply: Builds the reply from the number of elements written.
        done: The number of elements that earlier parts have written.
        expiries: By name, the expiries of the fields that expire.
    """

    def __init__(
        self,
        key: bytes,
        kind: int,
        items: Iterable[tuple[bytes, bytes]],
        expires_at_ms: int | None = None,
        reply: Callable[[int], Reply] = int,
        done: int = 0,
        expiries: dict[bytes, int] | None = None,
    ) -> None:
        self._key = key
        self._kind = kind
        self._items = iter(items)
        self._expires_at_ms = expires_at_ms
        self._reply = reply
        self._done = done
        self._expiries = expiries
        self._part: list[tuple[bytes, bytes]] | None = None
        self._is_last = False

    def __call__(self, call: Call) -> Reply:
        return self._write_part(call)

    def _write_part(self, call: Call) -> Reply:
        if self._part is None:
            self._part = self._next_part() if self._done else self._first_part()
        transaction, key_record = call.transaction, call.transaction.key(self._key)
        # The old elements are not read, so these writes need fresh timestamps. Backdated ones could be too
        # low.
        is_dependent, transaction.is_dependent = transaction.is_dependent, False
        if not self._done and key_record.encoded:
            key_record.delete()
        if self._part:
            key_record.open(
                self._kind, default_expiry_ms(call) if self._expires_at_ms is None else self._expires_at_ms
            )
            if self._expiries:
                key_record.expect_field_expiry()
        for count, (name, payload) in enumerate(self._part, 1):
            if not count % STEP:
                call.note_progress()
            when = self._expiries.get(name, -1) if self._expiries else -1
            transaction.new_element(key_record, self._kind, name).put(payload, when)
        transaction.is_dependent = is_dependent
        done = self._done + len(self._part)
        if self._is_last:
            return self._reply(done)
        rest = Replacement(
            self._key, self._kind, self._items, self._expires_at_ms, self._reply, done, self._expiries
        )
        return Partial(None, rest, f"{done} elements were written")

    def _first_part(self) -> list[tuple[bytes, bytes]]:
        part: list[tuple[bytes, bytes]] = []
        size = 0
        for item in self._items:
            part.append(item)
            size += len(item[0]) + len(item[1])
            if not fits_one_commit(self._key, len(part), size):
                self._items = chain(part, self._items)
                return self._next_part()
        self._is_last = True
        return part

    def _next_part(self) -> list[tuple[bytes, bytes]]:
        part: list[tuple[bytes, bytes]] = []
        size = 0
        for item in self._items:
            part.append(item)
            size += len(item[0]) + len(item[1])
            if len(part) == PART_ELEMENTS or size >= PART_BYTES:
                return part
        self._is_last = True
        return part


# Reads.


def scan(call: Call, kind: int, names_only: bytes = b"") -> Reply:
    """SSCAN, HSCAN and ZSCAN key cursor [MATCH pattern] [COUNT count]: names with their values, if any.

    Args:
        names_only: An option that leaves out the values.
    """
    cursor = parse_cursor(call.arguments[2])
    collection = call.members(kind)
    if collection is None:
        return [b"0", []]
    count, matches, with_values = SCAN_COUNT_DEFAULT, None, kind != typed.SET
    if len(collection) <= kernel.SMALL_MAX and collection.bytes_whole() <= _SMALL_BYTES:
        # Only a single page can have the order of HGETALL.
        count = kernel.SMALL_MAX
    rest = iter(call.arguments[3:])
    for option in rest:
        word = option_word(option)
        if names_only and word == names_only:
            with_values = False
            continue
        operand = next(rest, None)
        if operand is None or word not in (b"COUNT", b"MATCH"):
            raise CommandError(SYNTAX_ERROR)
        if word == b"MATCH":
            matches = matcher(operand)
            continue
        count = parse_integer(operand)
        if count < 1:
            raise CommandError(SYNTAX_ERROR)
    cursor, items = collection.page(cursor, min(count, SCAN_COUNT_MAX))
    matched: list[bytes] = []
    for name, value in items:
        if matches is None or matches(name):
            matched += (name, value) if with_values else (name,)
    return [b"%d" % cursor, matched]


def pick(
    call: Call, kind: int, with_values: bytes = b"", value_reply: Callable[[bytes], Reply] = bytes
) -> Reply:
    """SRANDMEMBER, HRANDFIELD and ZRANDMEMBER key [count [WITHVALUES]]: random elements.

    With a negative count, an element may be returned several times.

    Args:
        with_values: The option that asks for values.
        value_reply: Converts one value into its reply.
    """
    if len(call.arguments) == 2:
        collection = call.members(kind)
        return None if collection is None else collection.random(1, call.random())[0]
    options = call.arguments[2:]
    count = parse_integer(options[0])
    shows_values = len(options) == 2 and bool(with_values) and option_word(options[1]) == with_values
    if len(options) > 1 and not shows_values:
        raise CommandError(SYNTAX_ERROR)
    if count == INT64_MIN:
        raise CommandError(f"ERR value is out of range, value must between -{INT64_MAX} and {INT64_MAX}")
    if shows_values and abs(count) > INT64_MAX // 2:
        raise CommandError("ERR value is out of range")
    if count < -REPEATS_MAX:
        raise LimitReached(
            f"count is out of range: at most {REPEATS_MAX} random elements can be requested with a negative "
            "count"
        )
    collection = call.members(kind)
    if collection is None:
        return []
    if count < 0:
        draw = partial(_drawn, collection, -count, call.random(), value_reply if shows_values else None)
        new_limit = partial(ReplyLimit, call.server.limits.output_bytes_max, collection.bytes_whole())
        return Computation(_reply_with_repeats(draw, -count, new_limit, call.session.protocol))(call)
    names = collection.random(min(count, len(collection)), call.random())
    shape = partial(_with_values, collection, value_reply) if shows_values else list
    return Computation(encode_in_steps(names, shape, call.session.protocol))(call)


def _drawn(
    collection: kernel.CollectionIndex, count: int, seed: int, value_reply: Callable[[bytes], Reply] | None
) -> Iterator[tuple[int, Reply]]:
    """Draw random elements with repetition. Each step yields the count so far, and its elements."""
    items: list[Any] = []
    drawn = size = 0
    while drawn < count and len(collection):
        for name in collection.random(min(_DRAWN_MAX, count - drawn), seed ^ drawn, True):
            items.append(name if value_reply is None else (name, value_reply(collection.get(name) or b"")))
            drawn, size = drawn + 1, size + size_of(items[-1])
            if size >= PART_BYTES or len(items) == STEP or drawn == count:
                yield drawn, items if value_reply is None else Pairs(items)
                # After the yield, the other names of this draw may have been removed, so draw again.
                items, size = [], 0
                break


def _reply_with_repeats(
    draw: Callable[[], Iterator[tuple[int, Reply]]],
    count: int,
    new_limit: Callable[[], ReplyLimit],
    protocol: int,
) -> Steps[Handler]:
    """The reply for a negative count. A long reply is drawn twice: the first pass only measures it."""
    reply_limit = new_limit()
    for number, (drawn, part) in enumerate(draw()):
        reply_limit.take(size_of(part))
        if drawn == count and not number:
            return reply_handler(part)
        yield
    # Other clients may have changed the collection, so the second pass is measured too.
    reply_limit, parts = new_limit(), []
    for drawn, part in draw():
        reply_limit.take(size_of(part))
        parts.append(encode(part, protocol))
        if drawn == count:
            return reply_handler(Encoded(join(parts)))
        yield
    # Other clients have emptied the collection.
    return reply_handler([])


def _with_values(
    collection: kernel.CollectionIndex, value_reply: Callable[[bytes], Reply], names: Sequence[bytes]
) -> Reply:
    return Pairs([(name, value_reply(collection.get(name) or b"")) for name in names])
