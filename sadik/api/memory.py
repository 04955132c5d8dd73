"""Determines a node's memory limit, measures its memory use, and frees caches near the limit.

The use is the private memory that the operating system has given to the node, without mapped files.
``node/data/memory.py`` decides what happens at the limit.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import mmap
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from sadik.api.full_node import FullNode
from sadik.config import MIB, NodeConfig
from sadik.env import platforms
from sadik.errors import InvalidRequest, cause_of
from sadik.features.collections.collection_cache import ELEMENT_INDEX_BYTES
from sadik.ids import PROCESSES_MAX
from sadik.node.buckets.bucket import ELEMENTS
from sadik.node.data.memory import OVERFULL_FACTOR

log = logging.getLogger("sadik.memory")

_DEFAULT_SHARE: Final = 0.7
"""The default limit as a share of the available memory.

The rest is for the writes of other nodes, for requests, for whole collections, and for the page cache.
"""
_COLLECTIONS_SHARE: Final = 0.25
_TIGHT_SHARE: Final = 0.9
"""Above this part of the limit the node frees what it can."""
_THREADS: Final = 4
"""Threads that a node may start later. Resource limits count their whole stacks."""
_OPENING_BYTES: Final = 32 * MIB
"""Address space that a node reserves when it opens, and hardly touches."""
_ADDRESS_RESERVE_BYTES: Final = 4 * MIB
"""A node with less free address space counts as full, whatever memory it uses."""
_GROWTH_PER_S: Final = 1 << 30
"""The assumed maximum growth of a node, in bytes per second. It sets the time until the next measurement."""
_PAUSE_MIN_S: Final = 0.01
_PAUSE_MAX_S: Final = 0.5
_ALLOWED_NS: Final = 2_000_000_000
_FREEING_NS: Final = 50_000_000
_FREEING_REST: Final = 20
"""The pause after freeing memory, as a multiple of its duration. It is at least ``_FREEING_NS``."""
_COLD_NS: Final = 3_000_000_000
"""Near the memory limit, a collection is dropped from the cache after this idle time."""


class MemoryBudget(NamedTuple):
    """Limits in bytes for all processes of a node together, and for this process; 0 stands for none."""

    node: int = 0
    process: int = 0

    def effective_limit(self, others: int) -> int:
        """The node's effective limit while its other processes use ``others`` bytes."""
        return min(filter(None, (self.node, self.process and self.process + others)), default=0)


def budget_of(requested: int | None) -> MemoryBudget:
    """The memory limits from ``--memory-max`` and the system. Raises InvalidRequest if they cannot work."""
    if requested == 0:
        return MemoryBudget()
    if (used := platforms.private_bytes()) is None:
        if requested:
            raise InvalidRequest("--memory-max requires Linux with /proc mounted, to measure memory usage")
        return MemoryBudget()
    node = _limit_within(platforms.allowed_bytes(), requested)
    limited = platforms.resource_limit_bytes(_THREADS)
    if limited is None:
        return MemoryBudget(node)
    # The heap keeps the address space of deleted data, and large tables of later data need new space.
    return MemoryBudget(node, used + max(0, limited - _OPENING_BYTES - used) // 2)


def _limit_within(allowed: int, requested: int | None) -> int:
    node = int(_DEFAULT_SHARE * allowed)
    if requested and 0 < allowed < requested * OVERFULL_FACTOR:
        log.warning(
            "--memory-max is too high for the system's memory limit of %d MiB; using %d MiB instead",
            allowed // MIB,
            node // MIB,
        )
        return node
    return requested or node


def fit(config: NodeConfig, budget: MemoryBudget) -> NodeConfig:
    """``config`` with the cache of collections cut to the budget, unless the operator has set its size."""
    limits, bytes_max = config.limits, budget.effective_limit(0)
    cache_bytes = max(MIB, int(_COLLECTIONS_SHARE * bytes_max))
    if not bytes_max or limits.has_collections_bytes or limits.collections_bytes_max <= cache_bytes:
        return config
    return replace(config, limits=replace(limits, collections_bytes_max=cache_bytes))


class SharedMemoryUsage:
    """The memory that each process of a node uses. Processes that are forked later share this table."""

    def __init__(self) -> None:
        self._bytes = memoryview(mmap.mmap(-1, 8 * (PROCESSES_MAX + 1))).cast("q")

    def report(self, process: int, used_bytes: int) -> int:
        """Record the memory use of one process, and return that of all others."""
        self._bytes[process] = used_bytes
        return sum(self._bytes) - used_bytes


class MemoryWatch:
    """Keeps the ``MemoryLimit`` of a node up to date.

    Args:
        shared: None for a node of one process.
        measure: Gives the memory of this process, or None if the system does not tell now.
    """

    def __init__(
        self,
        node: FullNode,
        budget: MemoryBudget,
        shared: SharedMemoryUsage | None = None,
        measure: Callable[[], int | None] = platforms.private_bytes,
    ) -> None:
        self._node, self._budget, self._shared, self._measure = node, budget, shared, measure
        self._own_bytes = self._freeing_ns = self._ageing_ns = 0
        self._allowed, self._allowed_ns = platforms.allowed_bytes(), 0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Begin to measure. The less memory is left, the more often the node measures."""
        if self._budget.process:
            platforms.keep_large_blocks_apart()
        if self._budget.effective_limit(0):
            self._measure_and_apply()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _measure_and_apply(self) -> None:
        limit, pause_s = self._node.store.memory, _PAUSE_MAX_S
        try:
            self._follow_system()
            used, bytes_max = self._usage_and_limit()
            if (excess := used - int(_TIGHT_SHARE * bytes_max)) > 0 and self._free(excess):
                used, bytes_max = self._usage_and_limit()
            was_full = limit.is_full
            limit.note(used, bytes_max)
            if limit.is_full != was_full:
                self._node.health.check()
                if was_full:
                    log.info("memory usage is below the limit again; accepting all writes")
                else:
                    log.warning("rejecting writes that add data: %s", cause_of(limit.error()))
            pause_s = min(max((bytes_max - used) / _GROWTH_PER_S, _PAUSE_MIN_S), _PAUSE_MAX_S)
        finally:
            self._timer = asyncio.get_running_loop().call_later(pause_s, self._measure_and_apply)

    def _follow_system(self) -> None:
        """Take over a new limit of the control group, because containers are resized while they run."""
        if (now_ns := self._node.clock.monotonic_ns()) < self._allowed_ns:
            return
        self._allowed_ns = now_ns + _ALLOWED_NS
        if (allowed := platforms.allowed_bytes()) not in (0, self._allowed):
            node = _limit_within(allowed, self._node.config.limits.memory_max)
            self._allowed, self._budget = allowed, self._budget._replace(node=node)
            log.info(
                "the system's memory limit changed to %d MiB; the node's limit is now %d MiB",
                allowed // MIB,
                node // MIB,
            )

    def _usage_and_limit(self) -> tuple[int, int]:
        """The memory that the node needs, and its limit."""
        self._own_bytes = self._measure() or self._own_bytes
        own = self._own_bytes
        if self._node.config.storage.engine == "log":
            # A hash table of the index is copied when it grows. A single-partition bucket has only one table.
            statistics, limit = self._node.engine.statistics(), self._node.store.memory
            limit.reserved_bytes = self._order_reserve(max(statistics.large_collections.values(), default=0))
            limit.unallocated_bytes = int(statistics.details["index_growth_bytes"]) + limit.reserved_bytes
            own += limit.unallocated_bytes
        others = self._shared.report(self._node.config.process, own) if self._shared else 0
        bytes_max = self._budget.effective_limit(others)
        if self._budget.process and (limited := platforms.resource_limit_bytes(0)) is not None:
            # Heap fragmentation, and memory maps under ``ulimit -v``, may have used up address space since
            # the start.
            bytes_max = min(bytes_max, others + max(1, limited - _ADDRESS_RESERVE_BYTES))
        return own + others, bytes_max

    def _order_reserve(self, records: int) -> int:
        """The memory to reserve for the element order of the largest collection, until it is loaded."""
        cache = self._node.collections.cache
        if ELEMENT_INDEX_BYTES * records <= cache.bytes_max:
            # The node loads such an order even if it is overfull.
            return 0
        # The records include tombstones.
        spaces = [space for space in self._node.engine.spaces() if space & ELEMENTS]
        elements = min(records, max(map(self._node.engine.count, spaces), default=0))
        return max(0, ELEMENT_INDEX_BYTES * elements - max(cache.bytes_max, cache.large_bytes_now()))

    def _free(self, wanted_bytes: int) -> bool:
        """Evict collections from their cache, and return free pages to the operating system.

        Returns False, and does nothing, if the previous call was too recent.
        """
        now_ns = self._node.clock.monotonic_ns
        if (began_ns := now_ns()) < self._freeing_ns:
            return False
        if ages := began_ns >= self._ageing_ns:
            self._ageing_ns = began_ns + _COLD_NS
        self._node.collections.cache.shed(wanted_bytes, evicts_unused=ages)
        # Python's garbage collector counts objects, so a few cycles with large values would not trigger it.
        gc.collect(2 if ages and self._node.store.memory.is_full else 1)
        platforms.release_free_memory()
        self._freeing_ns = began_ns + max(_FREEING_NS, _FREEING_REST * (now_ns() - began_ns))
        return True
