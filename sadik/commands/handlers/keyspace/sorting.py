"""SORT of a list, a set or a sorted set.

A long SORT is a generator that runs one step per part (``whole_collections.py``). The keys of BY and GET can
be read only through the transaction of a part. The generator therefore yields the lookups that it needs, and
is sent their values once the replicas have validated that part.

This module is compiled (``sorting.pxd``).
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, TypeAlias, TypeVar

from sadik.commands.core.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler, Partial
from sadik.commands.core.replies import encode, join
from sadik.commands.core.reply_limit import ReplyLimit
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Reply, size_of
from sadik.commands.execution.admission import KEY_BYTES_MAX
from sadik.commands.handlers.datatypes.ordered import OrderedCollection, part_of
from sadik.commands.handlers.datatypes.scores import parse_score
from sadik.commands.handlers.datatypes.whole_collections import (
    PART_BYTES,
    PART_ELEMENTS,
    WHOLE_ELEMENTS,
    error_handler,
    fits_one_commit,
    last_reply,
    reply_handler,
)
from sadik.errors import SadikError
from sadik.features.transactions.interface import LIST_READER
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed

STEP: Final = 2048
"""Elements that are sorted, or values that are looked up, in a step of a few milliseconds."""

T = TypeVar("T")
Values: TypeAlias = "list[bytes | None]"
Lookups = list[tuple[bytes, bytes]]
"""The lookups of BY and GET, as pairs of pattern and element."""
Steps: TypeAlias = "Generator[Lookups | None, Values, T]"
"""A sort in steps. It yields None to pause, or lookups, and is sent at least the first one's value."""
SortedRun = list[tuple[Any, ...]]
"""A sorted run of tuples, each with weights and an element. It is reversed, so ``pop`` gives the first."""


class _SortOptions:
    """The options of SORT. A negative ``count`` takes all elements."""

    def __init__(self) -> None:
        self.by, self.offset, self.count = b"#", 0, -1
        self.sorts, self.descending, self.alpha = True, False, False
        self.gets: list[bytes] = []
        self.store: bytes | None = None


def _parse(words: Sequence[bytes], may_store: bool) -> _SortOptions:
    options, at = _SortOptions(), 0
    while at < len(words):
        word, operands = option_word(words[at]), words[at + 1 : at + 3]
        at += 1
        if word in (b"ASC", b"DESC"):
            options.descending = word == b"DESC"
        elif word == b"ALPHA":
            options.alpha = True
        elif word == b"LIMIT" and len(operands) == 2:
            options.offset, options.count = max(0, parse_integer(operands[0])), parse_integer(operands[1])
            at += 2
        elif operands and (word in (b"BY", b"GET") or (word == b"STORE" and may_store)):
            if word == b"BY":
                options.by, options.sorts = operands[0], options.sorts and b"*" in operands[0]
            elif word == b"GET":
                options.gets.append(operands[0])
            else:
                options.store = operands[0]
            at += 1
        else:
            raise CommandError(SYNTAX_ERROR)
    return options


def stored_key(arguments: Sequence[bytes]) -> bytes | None:
    """The destination of a SORT; None without one, and if the arguments are wrong."""
    try:
        return _parse(arguments[2:], True).store
    except CommandError:
        return None


def _look_up(call: Call, wanted: Lookups) -> Values:
    """The values of the first lookups, as many as fit into one part."""
    values: Values = []
    size = -call.transaction.size
    for pattern, element in wanted:
        value = _value(call, pattern, element)
        values.append(value)
        size += len(pattern) + len(element) + (0 if value is None else len(value))
        if size + call.transaction.size > 4 * PART_BYTES:
            break
    return values


def _value(call: Call, pattern: bytes, element: bytes) -> bytes | None:
    """Look up a BY or GET pattern for an element. ``*`` stands for the element, and ``->`` names a field."""
    if pattern == b"#":
        return element
    before, star, after = pattern.partition(b"*")
    end, _, name = after.partition(b"->")
    key = before + element + (end if name else after)
    if not star or len(key) > KEY_BYTES_MAX:
        return None
    record = call.transaction.key(key)
    if record.kind != (typed.HASH if name else 0):
        return None
    return (call.transaction.element(record, typed.HASH, name) if name else record).shown


def _values(wanted: Lookups, reply_limit: ReplyLimit) -> Steps[Values]:
    """Yield lookups until all of ``wanted`` have their values, and return those."""
    values: Values = []
    while len(values) < len(wanted):
        if values:
            yield None
        part = yield wanted[len(values) :]
        reply_limit.take(size_of(part))
        values += part
    return values


def _number(weight: bytes | None) -> float:
    try:
        return parse_score(weight.lstrip()) if weight else 0.0
    except CommandError:
        raise CommandError("ERR One or more scores can't be converted into double") from None


def _with_weights(
    options: _SortOptions, kind: int, page: list[tuple[bytes, bytes]], reply_limit: ReplyLimit
) -> Steps[SortedRun]:
    """The sort weights for a page of a collection (``CollectionIndex.page``)."""
    if not options.sorts:
        # A set has no order of its own, and a stored result should not depend on the node.
        return list(page) if kind == typed.LIST else [(float(text or 0), name) for name, text in page]
    at = 1 if kind == typed.LIST else 0
    elements = [item[at] for item in page]
    if options.by == b"#":
        return (
            [(element,) for element in elements]
            if options.alpha
            else [(_number(element), element) for element in elements]
        )
    weights = yield from _values([(options.by, element) for element in elements], reply_limit)
    if options.alpha:
        return [(weights[at] is not None, weights[at] or b"", element) for at, element in enumerate(elements)]
    return [(_number(weights[at]), element) for at, element in enumerate(elements)]


def _runs(
    options: _SortOptions, collection: kernel.CollectionIndex, reply_limit: ReplyLimit
) -> Steps[list[SortedRun]]:
    """Sort each page of a collection into a run. With a small LIMIT, keep only the top elements so far."""
    runs: list[SortedRun] = []
    cursor, stop = 0, options.offset + options.count
    is_short = options.count >= 0 and stop <= STEP
    while True:
        cursor, page = collection.page(cursor, STEP)
        run = yield from _with_weights(options, collection.kind, page, reply_limit)
        if is_short and runs:
            best = runs.pop()
            if best and len(best) == stop:
                run = [candidate for candidate in run if (candidate > best[0]) == options.descending]
            run += best
        run.sort(reverse=not options.descending)
        runs.append(run[max(0, len(run) - stop) :] if is_short else run)
        if not cursor:
            return runs
        yield None


def _drained(run: SortedRun) -> Iterator[tuple[Any, ...]]:
    """Yield the items of a run, and empty it. Freeing a million items at once would take long."""
    while run:
        yield run.pop()


def _lookups(patterns: list[bytes], items: Iterable[tuple[Any, ...]]) -> Iterator[tuple[bytes, bytes]]:
    """The lookups of GET."""
    for item in items:
        for pattern in patterns:
            yield pattern, item[-1]


def _window(options: _SortOptions, collection: kernel.CollectionIndex) -> SortedRun:
    """The elements of LIMIT in the collection's own order."""
    first, stop = min(options.offset, len(collection)), min(options.offset + options.count, len(collection))
    if options.descending:
        first, stop = len(collection) - stop, len(collection) - first
    run: SortedRun = [
        (value if collection.kind == typed.LIST else name,) for name, value in collection.entries(first, stop)
    ]
    return run if options.descending else run[::-1]


def _sorting(
    options: _SortOptions,
    collection: kernel.CollectionIndex,
    bytes_max: int,
    protocol: int,
) -> Steps[Handler]:
    """All steps of a SORT. Returns the handler that replies, or that stores the result."""
    reply_limit, skipped = ReplyLimit(bytes_max, collection.bytes_whole()), options.offset
    if not options.sorts and collection.kind != typed.SET and 0 <= options.count <= STEP:
        runs, skipped = [_window(options, collection)], 0
    else:
        runs = yield from _runs(options, collection, ReplyLimit(bytes_max, collection.bytes_whole()))
    count = max(0, sum(map(len, runs)) - skipped)
    left = (count if options.count < 0 else min(count, options.count)) * (len(options.gets) or 1)
    reply_limit.check(left * size_of(None))
    merged: Iterable[tuple[Any, ...]] = (
        reversed(runs[0]) if len(runs) == 1 else heapq.merge(*map(_drained, runs), reverse=options.descending)
    )
    while left and skipped:
        skipped -= len(list(islice(merged, min(skipped, STEP))))
        if skipped:
            yield None
    wanted = _lookups(options.gets, merged)
    parts: list[Any] = []
    is_encoded = options.store is None and left > STEP
    while left:
        if options.gets:
            values = yield from _values(list(islice(wanted, min(left, STEP))), reply_limit)
        else:
            values = [item[-1] for item in islice(merged, min(left, STEP))]
        parts.append(encode(values, protocol) if is_encoded else values)
        left -= len(values)
        if left:
            yield None
    for run in runs[1:]:
        if run:
            run.clear()
            yield None
    if options.store is not None:
        return partial(_store, options.store, parts, 0)
    return reply_handler(Encoded(join(parts)) if is_encoded else parts[0] if parts else [])


def _advance(steps: Steps[Handler], values: Values | None) -> Lookups | Handler | None:
    """Run one step. Returns what the generator yields, or its final handler."""
    try:
        return next(steps) if values is None else steps.send(values)
    except StopIteration as end:
        handler: Handler = end.value
        return handler
    except SadikError as failure:
        return error_handler(failure)


class _SortStep:
    """The handler of a later part of a SORT. It may be rerun, but advances the generator only once.

    Args:
        values: The results of the previous part's lookups, if it had any.
    """

    def __init__(self, steps: Steps[Handler], values: Values | None) -> None:
        self._steps, self._values = steps, values
        self._is_taken = False
        self._outcome: Lookups | Handler | None = None

    def __call__(self, call: Call) -> Reply:
        if not self._is_taken:
            self._is_taken, self._outcome = True, _advance(self._steps, self._values)
        if callable(self._outcome):
            return self._outcome(call)
        values = None if self._outcome is None else _look_up(call, self._outcome)
        return Partial(None, _SortStep(self._steps, values))


def sort(call: Call) -> Reply:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination].

    SORT_RO has no STORE.
    """
    options, kind = _parse(call.arguments[2:], option_word(call.arguments[0]) == b"SORT"), call.record.kind
    collection = call.members(kind if kind in (typed.SET, typed.SORTED) else typed.LIST)
    if collection is None:
        return [] if options.store is None else _store(options.store, [], 0, call)
    steps = _sorting(options, collection, call.server.limits.output_bytes_max, call.session.protocol)
    # Every rerun of the first part creates a new generator, so it may be sent values that are not validated.
    outcome = _advance(steps, None)
    while isinstance(outcome, list):
        outcome = _advance(steps, _look_up(call, outcome))
    return Partial(None, _SortStep(steps, None)) if outcome is None else outcome(call)


def _store(key: bytes, parts: list[Values], done: int, call: Call) -> Reply:
    """Write as many values as one commit takes."""
    key_record = call.transaction.key(key)
    if not done and key_record.exists:
        key_record.delete()
    if not parts:
        return 0
    if not done and (count := sum(map(len, parts))) <= WHOLE_ELEMENTS:
        values = [value or b"" for part in parts for value in part]
        if fits_one_commit(key, count, sum(map(len, values))):
            OrderedCollection(call, key_record).push(values, left=False)
            return count
    values = [value or b"" for value in parts[0][:PART_ELEMENTS]]
    count = part_of(values)
    OrderedCollection(call, key_record).push(values[:count], left=False)
    rest, done = [parts[0][count:], *parts[1:]] if count < len(parts[0]) else parts[1:], done + count
    return Partial(None, partial(_store, key, rest, done), f"{done} elements were written") if rest else done


def _row(name: str, flags: str, since: str, summary: str) -> Command:
    return Command(
        *(name, -2, (*flags.split(), "movablekeys"), 1, 1, 1, "generic", since, summary, sort),
        combine=last_reply,
        destination=stored_key if name == "sort" else None,
        need=-1 if name == "sort" else LIST_READER,
    )


ROWS: Final = (
    _row(
        "sort", "write denyoom", "1.0.0", "Sorts the elements of a collection, and may store them as a list."
    ),
    _row("sort_ro", "readonly", "7.0.0", "Sorts the elements of a collection."),
)
