"""The rules that choose a write's timestamp, which decides which of two concurrent writes clients see.

Each write first draws a ``fresh`` timestamp from the clock, above ``known``: the greatest timestamp that the
write must supersede. An update (read-modify-write) is then *backdated*, to just above ``known``. Otherwise an
APPEND could beat a concurrent SET that it has missed, and the key would end as if that SET had never
happened. The result lies above ``known``, and at or above a lower limit. ``fresh`` caps it, and wins over
that limit:

    write                             lower limit                      chosen by
    blind, such as SET or HSET        the first of its command or EXEC ``timestamp_of_write``
    update of a string or field       ``Backdating.earliest``          ``timestamp_of_write``
    the same at a fallback            also ``fallback_earliest``       ``timestamp_of_write``
    dot of an increment               ``Backdating.earliest``          ``typed.increment``
    start of a series of increments   ``series_earliest`` (fence.py)   ``typed.increment``
    TTL of a counter or field         ``series_earliest``              ``ttl_timestamp``
    EXPIRE or PERSIST of a string     an hour below ``fresh``          ``expiry_change_timestamp``
    head or delete of a collection    ``fresh``, above its elements    ``fresh_timestamp``

A *series* is one actor's run of increments of a counter. A *head* is the special value that holds the TTL of
a counter, field or collection. A *cache* is a bucket with eviction.

On a single node and in a strongly consistent bucket no writes are concurrent, so only the expiry change of a
string is backdated there. ``records.py`` applies these rules for command handlers, and
``kernels/reference/replica.py`` has their twin for the fast path. A transaction's ``timestamp_of_write`` is
in ``features/transactions/write_timestamps.py``. After a change of coordinators, ``fence.py`` raises the
backdated timestamps a little. It also has ``fallback_earliest``.

This module is compiled (``timestamps.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.causality.clock import TIMESTAMP_MAX
from sadik.errors import ClockError
from sadik.ids import TIMESTAMP_LOGIC_BITS, stamp_ms
from sadik.node.data.dot_source import DotSource

BACKDATING_GAP: Final = 256
"""The number of timestamps left unused below each batch of writes.

Another node backdates an update to just above the key's previous write. This gap keeps that update below a
SET of the batch, even within one millisecond.
"""
EXPIRY_CHANGE_REACH: Final = 3_600_000 << TIMESTAMP_LOGIC_BITS
"""The most by which EXPIRE backdates a string: an hour, which is far less than the shortest horizon."""
# Module-level copies, which the compiled module reads without an attribute lookup.
_LOGIC_BITS: Final = TIMESTAMP_LOGIC_BITS
_TIMESTAMP_MAX: Final = TIMESTAMP_MAX
_EXPIRY_CHANGE_REACH: Final = EXPIRY_CHANGE_REACH


def fresh_timestamp(source: DotSource, key_max: int, context_max: int = 0) -> int:
    """Return a new timestamp above the greatest one of the key, and that of the write's causal context.

    Raises:
        ClockError: The context lies in the future, or this node's clock is wrong.
    """
    try:
        return source.timestamp_above(max(key_max, context_max))
    except ClockError:
        is_context_ahead = key_max < context_max
        if is_context_ahead or key_max == _TIMESTAMP_MAX:
            raise
        # The key was written by a clock that was ahead. Continue from its timestamp, unless this node's
        # own clock is wrong, in which case the next call raises.
        source.timestamp_above(0)
        # A dot need be unique only within its record, so this timestamp can bypass the source.
        return key_max + 1


def expiry_change_timestamp(known: int, fresh: int) -> int:
    """Return the timestamp of a string that is rewritten only to change its expiry.

    It loses to any concurrent write of the last hour, even across a network partition. So EXPIRE never
    replaces a client's new value by the old one.
    """
    return max(known + 1, fresh - min(fresh, _EXPIRY_CHANGE_REACH))


def ttl_timestamp(known: int, fresh: int, series_earliest: int) -> int:
    """Return the timestamp of the head that holds the TTL of a counter or hash field.

    Suppose that EXPIRE and then APPEND both miss a SET that is in flight. APPEND must rank above the head
    that it has read, so a head with the current time would make it beat the SET. The head is backdated
    only as far as a series of increments, because its timestamp also decides between concurrent TTLs.

    Args:
        series_earliest: The lower limit. With 0, or a limit that is not below ``fresh``, ``fresh`` is kept.
    """
    if 0 < series_earliest < fresh:
        return max(known, series_earliest) + 1
    return fresh


class Backdating:
    """Limits how far back an update's timestamp may lie.

    An update must stay above each write that some replicas have purged, because another replica may still
    have that write, which would hide the update. Three rules ensure this:

    * ``earliest`` lies above the horizon and above the purged evictions.
    * A proof's timestamp stays ``reach_ms`` behind the clocks (``purging/leader.py``).
    * The dot of a value that expires without a tombstone is kept until ``kept_until_ms``
      (``garbage_collection/collector.py``).

    Attributes:
        reach_ms: The most by which an update is backdated: the request timeout plus the allowed clock offset.
            An older blind write is no longer in flight, so the update need not stay below it.
        evicted: The tombstones of evicted keys may be purged up to this timestamp.
    """

    def __init__(self, reach_ms: int) -> None:
        self.reach_ms = reach_ms
        self.evicted = 0

    def earliest(self, now_ms: int, horizon: int, is_cache: bool) -> int:
        """Return the lowest timestamp that an update may get if it runs now."""
        # A single node has the horizon ``HORIZON_ALONE``, so ``min`` keeps the result within 64 bits.
        purged = max(horizon, self.evicted) if is_cache else horizon
        oldest_ms = max(0, now_ms - self.reach_ms)
        return max(oldest_ms << _LOGIC_BITS, min(purged, _TIMESTAMP_MAX - 1) + 1)

    def kept_until_ms(self, timestamp: int) -> int:
        """Return the wall clock time from which no update below this timestamp can still arrive.

        That takes twice ``reach_ms``, because a backdated update may itself be in flight.
        """
        return stamp_ms(timestamp) + 2 * self.reach_ms
