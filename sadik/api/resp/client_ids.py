"""Generates client ids that are unique in the cluster and grow with time.

An id is a time in milliseconds, followed by the index of the process among the sorted names of all members.
It stays below 2**53 until 2094, so JavaScript and Lua represent it exactly. A cluster of one process counts
from 1.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from sadik.ids import NodeId
from sadik.members.records import MEMBERS_MAX

_EPOCH_MS: Final = 1_735_689_600_000
"""The epoch of client ids: the beginning of 2025."""


def next_id(last: int, me: NodeId, members: Collection[NodeId], wall_ms: int) -> int:
    """Return the id for a new connection of the process ``me``, whose previous id was ``last``."""
    if len(members) <= 1:
        return last + 1
    time_ms = max(wall_ms - _EPOCH_MS, last // MEMBERS_MAX + 1)
    return time_ms * MEMBERS_MAX + sum(member < me for member in members)
