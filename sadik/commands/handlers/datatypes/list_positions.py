"""Position identifiers of list elements, as in a sequence CRDT.

A position is the name of the element's record, and never changes. A list is ordered by its positions,
compared as bytes. A position consists of one or more *steps* of 13 bytes:

    side (1)    1 grows to the left, 2 to the right
    time (8)    the timestamp of the write; its complement on the left side
    mark (4)    a tiebreaker for writes of two nodes with the same timestamp

A push creates a position of one step. After a network partition, the pushes from both sides therefore all
survive, ordered by their timestamps. An insertion appends a step to the position of its left neighbour.

This module is compiled (``list_positions.pxd``).
"""

from __future__ import annotations

import struct
from typing import Final

STEP_BYTES: Final = 13
POSITION_BYTES_MAX: Final = 65535
_LEFT: Final = 1
_RIGHT: Final = 2
_TIMESTAMP_MAX: Final = (1 << 64) - 1
_PRIME: Final = 4_294_967_291
"""The greatest prime of 32 bits."""
_pack_start: Final = struct.Struct(">BQ").pack
_pack_step: Final = struct.Struct(">BQI").pack
_pack_mark: Final = struct.Struct(">I").pack


def between(low: bytes, high: bytes, actor: int, timestamp: int) -> bytes:
    """A new position between two neighbours. ``b""`` stands for an end of the list.

    Args:
        actor, timestamp: The dot of the write, which no other write uses.
    """
    tiebreak = _pack_mark(mark_of(actor, timestamp))
    if not high:
        return _right_of(low, timestamp) + tiebreak
    shared = 0
    while shared < len(low) and low[shared : shared + STEP_BYTES] == high[shared : shared + STEP_BYTES]:
        shared += STEP_BYTES
    if shared == len(low):
        return low + _left_of(high[shared:], timestamp) + tiebreak
    shared += STEP_BYTES
    return low[:shared] + _right_of(low[shared:], timestamp) + tiebreak


def pushed(end: bytes, count: int, actor: int, timestamp: int, left: bool) -> list[bytes]:
    """New positions beyond one end of a list, from the inside out.

    Args:
        end: The position at that end; ``b""`` if the list is empty.
        actor, timestamp: See ``between``.
    """
    side, mark, positions = _LEFT if left and end else _RIGHT, mark_of(actor, timestamp), []
    time = max(timestamp, _timestamp_of(end) + 1) if end and end[0] == side else timestamp
    for _ in range(count):
        positions.append(_pack_step(side, _TIMESTAMP_MAX - time if side == _LEFT else time, mark))
        # The first element of a list is on the right side.
        time, side = time + 1, _LEFT if left else _RIGHT
    return positions


def mark_of(actor: int, timestamp: int) -> int:
    """The 32-bit tiebreaker of a write. It almost always differs between writes."""
    return (actor ^ timestamp) % _PRIME


def is_position(name: bytes) -> bool:
    """True if an imported name is a valid position. Its timestamps must leave space for later pushes."""
    steps = [name[at : at + STEP_BYTES] for at in range(0, len(name), STEP_BYTES)]
    return bool(steps) and all(
        len(step) == STEP_BYTES and step[0] in (_LEFT, _RIGHT) and _timestamp_of(step) < 1 << 63
        for step in steps
    )


def _timestamp_of(step: bytes) -> int:
    time = 0
    for at in range(1, 9):
        time = time << 8 | step[at]
    return _TIMESTAMP_MAX - time if step[0] == _LEFT else time


def _right_of(step: bytes, timestamp: int) -> bytes:
    """The side and time of a step to the right of ``step``, whose writer's clock may have been ahead."""
    if step and step[0] == _RIGHT:
        timestamp = max(timestamp, _timestamp_of(step) + 1)
    return _pack_start(_RIGHT, timestamp)


def _left_of(step: bytes, timestamp: int) -> bytes:
    if step and step[0] == _LEFT:
        timestamp = max(timestamp, _timestamp_of(step) + 1)
    return _pack_start(_LEFT, _TIMESTAMP_MAX - timestamp)
