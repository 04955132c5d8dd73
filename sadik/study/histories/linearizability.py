"""Checks whether the accesses of one key are linearizable.

If all written values are distinct, a write and the reads that return its value must be adjacent in the
linearization, and the check compares these groups in O(n log n). Otherwise the problem is NP-complete, and a
depth-first search with a step limit decides it. ``verdicts.py`` is the caller.

A key is a register here, which allows shortcuts that the general search over Redis commands
(``sim/checkers/linearizability.py``) cannot take.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from math import inf
from typing import Final

from sadik.study.histories.accesses import Access, is_distinct
from sadik.study.histories.reads import unwritten

STEPS_MAX: Final = 300_000
"""The most states that a search may try."""


def is_linearizable(accesses: Sequence[Access], steps_max: int = STEPS_MAX) -> bool | None:
    """Whether the accesses of one key are linearizable; None if the search reaches its limit.

    A read that shows siblings is never linearizable.
    """
    if any(len(access.seen) > 1 for access in accesses):
        return False
    if is_distinct(accesses):
        return _check_by_groups(accesses)
    return False if unwritten(accesses) else _check_by_search(accesses, steps_max)


def _check_by_groups(accesses: Sequence[Access]) -> bool:
    """Check a key with distinct values, where each write and its reads form a group.

    Two groups conflict if each has an access that precedes an access of the other.
    """
    writes = {(access.value,): access for access in accesses if access.kind == "write"}
    # Each group's earliest end and latest start. The initial absence counts as a write before all others.
    groups: dict[tuple[bytes | None, ...], tuple[float, float]] = {(): (-inf, -inf)}
    groups.update({value: (write.end, write.start) for value, write in writes.items()})
    for access in accesses:
        if access.kind == "read":
            if access.seen and (access.seen not in groups or access.end <= writes[access.seen[0],].start):
                return False
            end, start = groups[access.seen]
            groups[access.seen] = min(end, access.end), max(start, access.start)
    ends, starts = zip(*sorted(groups.values()), strict=True)
    latest = list(accumulate(starts, max))
    for index, (end, start) in enumerate(zip(ends, starts, strict=True)):
        before = min(index, bisect_right(ends, start))
        if before and latest[before - 1] >= end:
            return False
    return True


def _check_by_search(accesses: Sequence[Access], steps_max: int) -> bool | None:
    """Search depth first for an order. A state is the set of placed accesses, and the value after them."""
    ordered = sorted(accesses, key=lambda access: access.start)
    needed = sum(1 << index for index, access in enumerate(ordered) if access.end < inf)
    stack: list[tuple[int, bytes | None]] = [(0, None)]
    visited = set(stack)
    while stack:
        placed, value = stack.pop()
        if placed & needed == needed:
            return True
        if len(visited) > steps_max:
            return None
        for state in _next_states(ordered, placed, value):
            if state not in visited:
                visited.add(state)
                stack.append(state)
    return False


def _next_states(
    ordered: Sequence[Access], placed: int, value: bytes | None
) -> list[tuple[int, bytes | None]]:
    """The states after each access that may come next. The access that ends first is last in the list."""
    successors: list[tuple[float, int, bytes | None]] = []
    # Equal writes with an unknown outcome are interchangeable, so only one of them is tried.
    indeterminate: dict[tuple[bytes | None, ...], tuple[float, int, bytes | None]] = {}
    wanted: set[tuple[bytes, ...]] = set()
    has_appends = False
    first_end, left = inf, ~placed & ((1 << len(ordered)) - 1)
    while left:
        bit = left & -left
        left ^= bit
        access = ordered[bit.bit_length() - 1]
        if access.start >= first_end:
            break
        first_end = min(first_end, access.end)
        fits = access.seen == (() if value is None else (value,))
        if access.kind == "read" and fits:
            # A read does not change the value, so it is always safe to linearize it now.
            return [(placed | bit, value)]
        if access.kind in ("read", "cas"):
            wanted.add(access.seen)
        if access.kind == "append":
            has_appends = True
            successors.append((access.end, placed | bit, (value or b"") + (access.value or b"") or None))
        elif access.kind == "write" or (access.kind == "cas" and fits):
            if access.end < inf:
                successors.append((access.end, placed | bit, access.value))
            elif access.value != value:
                indeterminate.setdefault(
                    (access.value, *[value] * (access.kind == "cas")), (inf, placed | bit, access.value)
                )
    # An order needs a write of unknown outcome only right before an access that depends on its value.
    successors += [
        guess
        for guess in indeterminate.values()
        if has_appends or (() if guess[2] is None else (guess[2],)) in wanted
    ]
    return [state[1:] for state in sorted(successors, key=lambda state: -state[0])]
