"""LCS: the longest common subsequence of two strings.

This is the bit-parallel form of the usual dynamic programming table, which holds the LCS length for each pair
of prefixes. Along a row the length grows by 0 or 1, so a row fits into the bits of one integer, and one
addition gives the next row. There is one row for each byte of the shorter string. A bit is 0 if the length
grows at that byte of the longer string.

The rows are computed in blocks, and other clients get a turn between blocks. Only the first row of each block
is kept. The backtrace recomputes the other rows.

This module is compiled (``subsequences.pxd``).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.commands.core.arguments import STRING_BYTES_MAX, SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.whole_collections import Computation, Steps, last_reply, reply_handler
from sadik.env.on_demand import OnDemand
from sadik.errors import WrongType

_CELLS_MAX: Final = STRING_BYTES_MAX // 4
"""The largest table that Redis takes: two strings of 11,584 bytes, for example."""
_BLOCK_CELLS: Final = 1 << 21

CommonRun = tuple[int, int, int]
"""A run of bytes that both strings share: its offset in each string, and its length."""


class LengthTable:
    """The table of LCS lengths for all pairs of prefixes of two strings."""

    def __init__(self, first: bytes, second: bytes) -> None:
        self._is_swapped = len(first) > len(second)
        self._short, self._long = (second, first) if self._is_swapped else (first, second)
        self._match_masks = OnDemand(partial(_match_mask, self._long))
        self._block_rows = max(_BLOCK_CELLS // (len(self._long) + 1), 1)
        self._ones = _ones(len(self._long))
        self._first_rows = [self._ones]
        self._last_block: list[int] = []

    def fill(self) -> Steps[int]:
        """Make all rows, and return the length of the subsequence."""
        for block in range(-(-len(self._short) // self._block_rows)):
            if block:
                yield
            self._last_block = self._rows(block)
            self._first_rows.append(self._last_block[-1])
        return len(self._long) - self._first_rows.pop().bit_count()

    def _rows(self, block: int) -> list[int]:
        """The rows of a block, and the first row of the next one."""
        row, start = self._first_rows[block], block * self._block_rows
        rows = [row]
        for byte in self._short[start : start + self._block_rows]:
            matches = row & self._match_masks[byte]
            row = ((row + matches) | (row ^ matches)) & self._ones
            rows.append(row)
        return rows

    def common_runs(self) -> Steps[list[CommonRun]]:
        """Backtrace the runs of the subsequence, last one first. The table must be filled."""
        runs: list[CommonRun] = []
        end = len(self._long)
        for block in reversed(range(len(self._first_rows))):
            rows = self._last_block if block == len(self._first_rows) - 1 else self._rows(block)
            start = block * self._block_rows
            for at in reversed(range(start, start + len(rows) - 1)):
                is_match, end = self._leave_row(self._short[at], rows[at - start], rows[at - start + 1], end)
                if is_match:
                    first, second = (end, at) if self._is_swapped else (at, end)
                    goes_on = runs and runs[-1][0] == first + 1 and runs[-1][1] == second + 1
                    runs.append((first, second, runs.pop()[2] + 1 if goes_on else 1))
            if block:
                yield
        return runs

    def _leave_row(self, byte: int, above: int, row: int, end: int) -> tuple[bool, int]:
        """Backtrace from column ``end`` into the row above. Returns (``byte`` matched, new column).

        Several subsequences may be longest. Redis takes equal bytes at once. Otherwise it drops the last byte
        of the second string, unless that would shorten the result.
        """
        if end and self._long[end - 1] == byte:
            return True, end - 1
        match, prefix = self._long.rfind(byte, 0, end), _ones(end)
        if not self._is_swapped:
            end = (~row & prefix).bit_length()
        elif (row & prefix).bit_count() != (above & prefix).bit_count():
            return True, match
        return (True, match) if match >= max(end - 1, 0) else (False, end)


def _ones(count: int) -> int:
    """Make a mask of ``count`` bits. The shift uses Python integers, because C integers would overflow."""
    return (1 << count) - 1


def _match_mask(text: bytes, byte: int) -> int:
    """An integer whose bit i is set if ``text[i]`` is that byte."""
    return int(text.translate(b"0" * byte + b"1" + b"0" * (255 - byte))[::-1], 2)


def lcs(call: Call) -> Reply:
    """LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]. A missing key is an empty string."""
    try:
        first, second = call.record.payload, call.others[0].payload
    except WrongType:
        raise CommandError("ERR The specified keys must contain string values") from None
    words, shortest, rest = set(), 0, iter(call.arguments[3:])
    for word in map(option_word, rest):
        if word in (b"LEN", b"IDX", b"WITHMATCHLEN"):
            words.add(word)
        elif word == b"MINMATCHLEN" and (operand := next(rest, None)) is not None:
            shortest = parse_integer(operand)
        else:
            raise CommandError(SYNTAX_ERROR)
    if {b"LEN", b"IDX"} <= words:
        raise CommandError("ERR If you want both the length and indexes, please just use IDX.")
    if (len(first) + 1) * (len(second) + 1) > _CELLS_MAX:
        raise CommandError("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
    return Computation(_compare(first, second, words, shortest))(call)


def _compare(first: bytes, second: bytes, words: set[bytes], shortest: int) -> Steps[Handler]:
    table = LengthTable(first, second)
    length = yield from table.fill()
    if b"LEN" in words:
        return reply_handler(length)
    runs = yield from table.common_runs()
    if b"IDX" not in words:
        return reply_handler(b"".join([first[at : at + count] for at, _, count in reversed(runs)]))
    matches: list[Reply] = []
    for first_at, second_at, count in runs:
        if count >= shortest:
            ends: list[Reply] = [[first_at, first_at + count - 1], [second_at, second_at + count - 1]]
            matches.append([*ends, count] if b"WITHMATCHLEN" in words else ends)
    return reply_handler({"matches": matches, "len": length})


ROWS: Final = (
    Command(
        *("lcs", -3, ("readonly",), 1, 2, 1, "string", "7.0.0", "The longest common subsequence.", lcs),
        combine=last_reply,
    ),
)
