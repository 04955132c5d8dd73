"""Vector clocks as Dynamo 4.4 describes them.

    >>> from sadik.causality import VectorClock
    >>> first = VectorClock().increment("Sx")
    >>> left, right = first.increment("Sy"), first.increment("Sz")
    >>> left.compare(right)
    'concurrent'
    >>> left.merge(right).increment("Sx")
    VectorClock({'Sx': 2, 'Sy': 1, 'Sz': 1})

The class is the kernel's own, so a merge has no wrapper overhead. Nodes merge and compare their clocks with
the same native code. A clock alone cannot distinguish two clients that write concurrently through one node,
so a node stores it in a ``VersionSet``.

``help("sadik.kernels.reference.vclock")`` describes each method.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Literal, TypeAlias

from sadik.ids import stamp_ms
from sadik.kernels import vclock

Actor: TypeAlias = int | str
Order: TypeAlias = Literal["before", "after", "equal", "concurrent"]

if TYPE_CHECKING:
    from sadik.kernels.reference.vclock import VectorClock
else:
    VectorClock = vclock.VectorClock

PAIRS_MAX = vclock.PAIRS_MAX

__all__ = ["PAIRS_MAX", "Actor", "Order", "VectorClock", "clock_of_entries"]


def clock_of_entries(entries: Iterable[tuple[int, int]]) -> VectorClock:
    """Build a vector clock from pairs of actor and timestamp. Timestamps serve as the counters."""
    return VectorClock.from_pairs([(actor, timestamp, stamp_ms(timestamp)) for actor, timestamp in entries])
