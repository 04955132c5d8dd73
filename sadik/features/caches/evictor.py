"""The eviction loop, which keeps each cache bucket within its limit of bytes.

Each node enforces its own *share* of the limit, which is proportional to the partitions that it holds, so no
node waits for a cluster-wide total. Writes wake the ``Evictor``, a background worker. For each cache above
its share, a step of the worker does the following:

1. It chooses cold keys (``clock_hand.py``), using the access times in ``recency.py``.

2. It deletes them on all replicas with tombstones (``protocol.py``). Under a ``volatile`` policy it
   instead nominates them to their coordinators, which check that they still have a TTL
   (``volatile_eviction.py``).

3. It starts a *purge round*, in which all nodes confirm the tombstones and then remove them.

If eviction falls behind, the writes of clients are paused (backpressure).

A replica cannot just drop a key, because repair would bring the key back. And a tombstone cannot be purged
while a replica is down, so tombstones then accumulate. Once they take ``_EXCLUDE_AT`` of a cache, the cache
purges them without the missing node if it can (``exclusion.py``). While such a purge is being prepared,
eviction stops and writes are throttled. As a last resort, at ``_FLUSH_AT``, an ``allkeys`` cache is flushed.

A node without caches runs none of this. ``protocol.py`` lists the messages and invariants.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sadik.env.awaiting import end, woken
from sadik.errors import SadikError
from sadik.features.caches.clock_hand import ClockHand, EvictionChoice
from sadik.features.caches.messages import DeleteKeys
from sadik.features.caches.protocol import EvictionProtocol
from sadik.features.caches.recency import Recency
from sadik.features.caches.use_reports import UseReporter
from sadik.features.transactions.interface import Replication
from sadik.ids import NodeId
from sadik.kernels.buffers import Buffer
from sadik.node.background import BackgroundWorker
from sadik.node.buckets.properties import evicts_only_volatile, policy_of
from sadik.node.buckets.registry import Bucket
from sadik.node.keyspace.pauses import WritePauses
from sadik.node.node import Node
from sadik.node.quorums.sizes import quorum_sizes_of
from sadik.storage.engine import DIGEST_BYTES

log = logging.getLogger("sadik.caches")

# These constants are fractions of a node's share.
_OVERSHOOT: Final = 0.004
"""A node evicts this much more than it must, so that not every write causes an eviction."""
_PURGE_AT: Final = 0.01
"""Tombstones of this total size are purged at once. Smaller amounts wait for the next second."""
_OUTAGE_EXCESS: Final = 0.05
"""The excess that a cache may have while a replica is down, so that a short outage evicts nothing."""
_PAUSE_AT: Final = 0.08
"""The excess over the share at which the writes of clients are paused."""
_HEADROOM: Final = 0.08
"""A node keeps this much free for a while after writes were paused, because more will come."""
_EXCLUDE_AT: Final = 0.1
"""An unreachable node is excluded once tombstones take this much. It then needs a refill."""
_THROTTLED_STEP: Final = 0.01
"""While eviction waits for a purge of tombstones, writes may add this much between two pauses."""
_THROTTLED_GROWTH: Final = 0.2
"""Eviction stops waiting for the purge, which may never succeed, once the cache has grown by this much."""
_FLUSH_AT: Final = 0.5
"""A cache is flushed when tombstones that cannot be purged take this much."""

# These constants are fractions of a node's memory limit.
_GROW_BELOW: Final = 0.75
"""Caches may grow again once the node uses less than this."""
_HOLD_AT: Final = 0.8
"""Caches stop growing here, because the index keeps an evicted key until compaction."""
_SHRINK_AT: Final = 0.92
_SHRINK_FACTOR: Final = 1.05
"""Above ``_SHRINK_AT``, the size of a cache is divided by this factor every second."""

_OVERSHOOT_BYTES_MAX: Final = 1 << 18
_MEMORY_CAP_MIN: Final = 1 << 20
_PAUSE_BYTES_MIN: Final = 1 << 14
_PAUSE_NS: Final = 2_000_000_000
"""Writes are paused for at most this long, because eviction may be waiting for a node that hangs."""
_HEADROOM_NS: Final = 5_000_000_000
_STEP_NS: Final = 5_000_000
"""The time, and below the number of pages, that one step spends on a cache."""
_STEP_PAGES: Final = 16
_REST_S: Final = 0.001
_FLUSH_RETRY_S: Final = 1.0
_REFUSED_S: Final = 0.1
"""A key that its coordinator has refused to evict is not nominated again for this long."""
_TASKS_MAX: Final = 64


@dataclass(slots=True)
class _CacheState:
    """The state of eviction for one cache on this node.

    Attributes:
        share_inputs: The inputs from which ``partition_fraction``, ``evicting_replicas`` and ``share`` were
            last computed.
        partition_fraction: The fraction of the bucket's partitions that this node holds.
        evicting_replicas: About how many replicas, including this one, evict the same keys. It is 0 if too
            few nodes are up for a write, and then this node evicts nothing.
        share: This node's part of the limit, in bytes.
        ceiling: Writes are paused while the cache has more bytes than this. After the limit was lowered, the
            ceiling follows the shrinking cache down.
        paused_ns: When the current pause of writes began.
        headroom_until_ns: Until this time, the node evicts an extra ``_HEADROOM``.
        written: The number of operations in batches with writes since the latest step. Each evicted record
            subtracts one, so it is positive while eviction is behind the writes.
        key_count: The number of keys at the latest step, which determines the size of the recency table.
        memory_cap: An upper bound on ``share``, in bytes, while the node is short of memory.
        excludes: The cache purges its tombstones without one unreachable node.
        throttled_at: The cache's bytes when eviction began to wait for a purge of tombstones; 0 if it is not
            waiting. Writes are throttled meanwhile.
        has_given_up: That wait has ended without a purge. There is no new wait before a purge succeeds.
        nominated, nominated_bytes: The digests and size of the keys whose coordinators have yet to decide.
        is_flushing: A flush is in flight, or has just failed.
    """

    bucket: Bucket
    hand: ClockHand
    share_inputs: object = None
    partition_fraction: float = 0.0
    evicting_replicas: int = 0
    share: float = 0.0
    ceiling: float = math.inf
    paused_ns: int = 0
    headroom_until_ns: int = 0
    written: int = 0
    key_count: int = 0
    memory_cap: float = math.inf
    excludes: bool = False
    throttled_at: int = 0
    has_given_up: bool = False
    nominated: set[bytes] = field(default_factory=set)
    nominated_bytes: int = 0
    is_flushing: bool = False


class Evictor(BackgroundWorker):
    """Evicts the cold keys of this node's caches.

    Args:
        replication_of: Returns the ``Replication`` of a bucket, for the quorum reads of ``volatile``
            policies.
        flush: Flushes some buckets on all nodes.

    Attributes:
        evicted: By bucket, the number of keys that this node has evicted.
    """

    def __init__(
        self,
        core: Node,
        replication_of: Callable[[bytes], Replication],
        pauses: WritePauses,
        flush: Callable[[Sequence[bytes]], Awaitable[None]],
    ) -> None:
        super().__init__("eviction")
        self._core = core
        self._store, self._buckets = core.store, core.store.buckets
        self._clock = core.store.clock
        self._pauses, self._flush_buckets = pauses, flush
        self._wake = asyncio.Event()
        self._protocol = EvictionProtocol(core, replication_of, self._wake.set)
        self._tombstones = self._protocol.tombstones
        self.evicted = self._tombstones.evicted_by_bucket
        self.exclusions = self._protocol.exclusions
        core.add_features(self._protocol)
        core.add_retention(self._protocol)
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._recency = Recency()
        self._caches: dict[bytes, _CacheState] = {}
        # The caches that the next step examines. Once per second, all caches are added again.
        self._active: dict[bytes, _CacheState] = {}
        self._has_changed = True
        self._key_count = 0
        self._purge_round: asyncio.Task[None] | None = None
        self._second = self._reported_tick = 0
        self._uses = UseReporter(self._buckets.caches, lambda: core.batches.view, self._protocol.send_notice)
        self._protocol.on_remote_delete.subscribe(self._on_remote_delete)
        self._protocol.on_used.subscribe(lambda digests: self._recency.note(digests))
        self._buckets.on_use.subscribe(self._on_use)
        self._is_started = False
        self._buckets.on_caches.subscribe(self._on_caches)

    def start(self) -> None:
        """Start the eviction. It runs while the node has a cache."""
        self._is_started = True
        self._on_caches()

    async def stop(self) -> None:
        self._is_started = False
        await super().stop()
        for task in (self._purge_round, *self._tasks):
            await end(task)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work, name="eviction request")
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    def _on_caches(self) -> None:
        self._has_changed = True
        if self._is_started and self._buckets.caches:
            super().start()
        self._wake.set()

    def _on_use(self, bucket: Bucket, digests: Buffer, writes: bool, is_merged: bool) -> None:
        """Record an access to some keys of a cache. A write also wakes the worker.

        ``is_merged`` says that the keys come from another replica, which has reported the access itself. The
        tombstones of an eviction also arrive here as writes, but do not count as accesses.
        """
        if not self._store.changes.is_evicting:
            self._recency.note(digests)
        if not is_merged:
            self._uses.note(bucket, digests)
        if writes:
            self._wake.set()
            if not self._store.changes.is_evicting and (cache := self._caches.get(bucket.name)) is not None:
                self._active[bucket.name] = cache
                cache.written += len(memoryview(digests)) // DIGEST_BYTES
                # Pause the writes at once, because a burst may go on for long before the next step.
                if not bucket.is_write_throttled:
                    self._apply_backpressure(cache)

    def _on_remote_delete(self, node: NodeId, request: DeleteKeys) -> None:
        """Move the clock hand away from another node's. Only the node with the smaller id jumps."""
        if node > self._core.id and (cache := self._caches.get(request.bucket)) is not None:
            # Keys that this node has nominated come from its own hand, although another node evicts them.
            cache.hand.jump_if_overlapping(
                digest for digest, _, _ in request.items if digest not in cache.nominated
            )

    async def _run(self) -> None:
        """Run a step after each write, and at least once per second, for as long as there is a cache."""
        while self._buckets.caches or self._caches or self._tombstones.awaiting_purge:
            self._wake.clear()
            await self._step()
            await asyncio.sleep(_REST_S)
            await woken(self._wake, 1 - self._clock.wall_ms() % 1000 / 1000)
        self._recency = Recency()

    def _on_error(self, error: Exception) -> float:
        """Resume paused writes after a failed step, because nothing is being evicted."""
        for cache in self._caches.values():
            cache.share_inputs, cache.evicting_replicas = None, 0
            self._apply_backpressure(cache)
        return super()._on_error(error)

    async def _step(self) -> None:
        """Evict from each active cache, and start a purge round in the background if one is due."""
        protocol, engine = self._protocol, self._store.engine
        # All nodes begin their purge rounds at the start of a wall-clock second, so they share their fsyncs.
        previous_second, self._second = self._second, self._clock.wall_ms() // 1000
        if (is_due := previous_second != self._second) or self._has_changed:
            self._refresh_caches()
        for cache in self._active.values():
            counted, cache.key_count = cache.key_count, engine.count(cache.bucket.space)
            self._key_count += cache.key_count - counted
        self._recency.fit(self._key_count)
        if is_due:
            self._recency.tick()
            self._tombstones.untrack_overdue()
        if self._reported_tick != self._recency.now:
            self._reported_tick = self._recency.now
            self._uses.flush()
        is_urgent = False
        for name, cache in list(self._active.items()):
            self._fit_memory(cache, is_due=is_due)
            self._compute_share(cache)
            cache.excludes = cache.excludes and protocol.can_exclude(cache.bucket)
            self._check_throttle(cache)
            # Elements that are being removed still count as stored, and would cause further evictions.
            if (
                cache.evicting_replicas
                and not cache.bucket.stops_writes
                and name not in protocol.removing_elements
            ):
                await self._evict(cache)
            cache.written = 0
            self._apply_backpressure(cache)
            is_urgent |= self._tombstones.awaiting_purge_bytes[name] > _PURGE_AT * cache.share
            if not self._needs_eviction(cache):
                del self._active[name]
        if self._purge_round is not None and not self._purge_round.done():
            return
        # After a failure, evictions create no lots, and only a successful round clears ``has_failed``. So try
        # a round without lots once per second, unless it must fail because a node is down.
        should_retry = is_due and protocol.has_failed
        if should_retry and not protocol.are_all_replicas_up:
            should_retry = any(cache.excludes for cache in self._caches.values())
        if should_retry or ((is_due or is_urgent or protocol.is_busy) and protocol.has_purgeable_lots):
            self._purge_round = asyncio.get_running_loop().create_task(
                protocol.run_purge_round(), name="purge round"
            )
            self._purge_round.add_done_callback(lambda task: self._wake.set())

    def _refresh_caches(self) -> None:
        """Add and remove states to match the current cache buckets, and mark all of them active."""
        buckets = self._buckets.caches
        for name in sorted(self._caches.keys() ^ buckets.keys()):
            if name in buckets:
                hand = ClockHand(self._store.engine, self._recency, buckets[name], self._core.entropy)
                self._caches[name] = _CacheState(buckets[name], hand)
            else:
                self._key_count -= self._caches[name].key_count
                self._pauses.throttle_writes(self._caches.pop(name).bucket, is_on=False)
        self._active, self._has_changed = dict(self._caches), False
        self._recency.keeps_frequent = any(
            policy_of(bucket.properties).endswith("lfu") for bucket in buckets.values()
        )

    def _needs_eviction(self, cache: _CacheState) -> bool:
        """Whether a cache must stay active. Otherwise there is nothing to do until its next write."""
        keeps_headroom = self._clock.monotonic_ns() < cache.headroom_until_ns
        is_awaiting_purge = self._tombstones.awaiting_purge_bytes[cache.bucket.name] > 0
        return keeps_headroom or is_awaiting_purge or self._protocol.bytes_of(cache.bucket) > cache.share

    def _fit_memory(self, cache: _CacheState, *, is_due: bool) -> None:
        """Cap a cache before the node's memory is full, and shrink it if memory stays short."""
        memory, stored = self._store.memory, self._protocol.bytes_of(cache.bucket)
        used = memory.used_bytes / (memory.bytes_max or math.inf)
        if used >= _HOLD_AT and cache.memory_cap == math.inf:
            cache.memory_cap = max(stored, _MEMORY_CAP_MIN)
        elif is_due and used >= _SHRINK_AT:
            cache.memory_cap = max(min(cache.memory_cap, stored) / _SHRINK_FACTOR, _MEMORY_CAP_MIN)
        elif is_due and used < _GROW_BELOW:
            cache.memory_cap = math.inf

    def _compute_share(self, cache: _CacheState) -> None:
        """Compute this node's share of a cache."""
        view, bucket, is_rebalanced = self._core.batches.view, cache.bucket, self._core.rebalancing.is_over()
        properties = bucket.properties
        if cache.share_inputs == (
            share_inputs := (view.number, properties, is_rebalanced, bucket.flushed_at, cache.memory_cap)
        ):
            return
        targets = view.targets(properties.n, bucket.name)
        # By partition, whether this node is a replica. During rebalancing, ``also`` has the second set.
        held = ((targets.also or targets).primaries == view.me).any(1) | (targets.primaries == view.me).any(1)
        # All keys of this bucket are in one partition.
        if isinstance(properties.partition, int):
            held = held[[properties.partition % len(held)]]
        # A former replica keeps its keys until rebalancing is complete.
        cache.partition_fraction = max(float(held.mean()), 0.0 if is_rebalanced else cache.partition_fraction)
        # A node on the minority side of a network partition would evict keys that are hot on the other side.
        takes_writes = held.any() and sum(view.up) >= quorum_sizes_of(properties, None, targets.n).write
        cache.evicting_replicas = min(targets.n, sum(view.up)) if takes_writes else 0
        share = min(
            cache.memory_cap,
            cache.partition_fraction * properties.bytes_max if properties.bytes_max else math.inf,
        )
        if share != cache.share:
            cache.share, cache.ceiling = share, math.inf
        cache.share_inputs, cache.hand.dead_share = share_inputs, 0.0

    def _may_purge(self, cache: _CacheState) -> bool:
        """Return True if enough nodes are up to purge a cache's tombstones."""
        return self._protocol.are_all_replicas_up or cache.excludes

    def _check_throttle(self, cache: _CacheState) -> None:
        """Stop waiting for a purge once one has succeeded, is impossible, or takes too long."""
        has_failed = self._protocol.has_failed
        # ``has_failed`` stays set until a purge round succeeds.
        cache.has_given_up &= has_failed
        if not cache.throttled_at:
            return
        growth = self._protocol.bytes_of(cache.bucket) - cache.throttled_at
        cache.has_given_up = has_failed and growth > _THROTTLED_GROWTH * cache.share
        if cache.has_given_up or not (has_failed and self._may_purge(cache)):
            cache.throttled_at, cache.ceiling = 0, math.inf

    async def _evict(self, cache: _CacheState) -> None:
        """Evict this node's part of a cache's excess, or as much as a step has time for."""
        protocol, tombstones, bucket = self._protocol, self._tombstones, cache.bucket
        # Tombstones that are about to be purged count as free space already.
        excess = protocol.bytes_of(bucket) - tombstones.awaiting_purge_bytes[bucket.name] - cache.share
        # Assume that each of the other replicas has nominated about as much as this node.
        excess -= cache.nominated_bytes * cache.evicting_replicas
        headroom = _HEADROOM * cache.share if self._clock.monotonic_ns() < cache.headroom_until_ns else 0
        properties, is_volatile = bucket.properties, evicts_only_volatile(bucket.properties)
        if cache.share == math.inf or cache.throttled_at or excess + headroom <= 0:
            return
        can_purge = self._may_purge(cache) and not protocol.has_failed
        excess += headroom if can_purge else -_OUTAGE_EXCESS * cache.share
        if excess <= 0:
            return
        # The other replicas evict too, and each eviction frees space on all of them.
        wanted_bytes, overshoot = (
            math.ceil(excess / cache.evicting_replicas),
            int(min(_OVERSHOOT * cache.share, _OVERSHOOT_BYTES_MAX)),
        )
        until_ns = self._clock.monotonic_ns() + _STEP_NS
        for _ in range(_STEP_PAGES):
            # A step may exceed its time until it has evicted as many records as were written before it, or
            # eviction would fall behind. The policy may have changed while ``delete_keys`` was awaited.
            if (
                wanted_bytes <= 0
                or protocol.is_busy
                or len(self._tasks) >= _TASKS_MAX
                or bucket.properties is not properties
                or (cache.written <= 0 and self._clock.monotonic_ns() > until_ns)
            ):
                return
            choice = cache.hand.choose(
                wanted_bytes + overshoot,
                tombstones.awaiting_purge,
                cache.nominated,
                self._clock.wall_ms(),
                takes_tombstones=can_purge,
            )
            # While tombstones cannot be purged, escalate as they grow: exclude the missing node, throttle
            # writes until a purge succeeds, and finally flush the cache.
            dead_bytes = cache.hand.dead_share * self._store.engine.count_bytes(bucket.space)
            if not can_purge and dead_bytes > _EXCLUDE_AT * protocol.bytes_of(bucket):
                if not cache.excludes and protocol.can_exclude(bucket):
                    # Clearing the failure lets the next step form lots, whose round excludes the node.
                    cache.excludes, protocol.has_failed = True, False
                    return
                if self._may_purge(cache) and not (is_volatile or cache.has_given_up):
                    # Before a purge, the nodes must run anti-entropy or deliver hints. Meanwhile, a burst of
                    # writes could turn the whole cache into tombstones.
                    cache.throttled_at = protocol.bytes_of(bucket)
                    return
            is_full_of_tombstones = dead_bytes > _FLUSH_AT * protocol.bytes_of(bucket)
            if is_full_of_tombstones and not (can_purge or is_volatile or cache.is_flushing):
                cache.is_flushing = True
                self._spawn(self._flush(cache))
                return
            self._store.remove(choice.flushed)
            if choice.flushed or cache.hand.is_sampling:
                self._wake.set()
            if is_volatile:
                self._nominate(cache, choice)
            else:
                await protocol.delete_keys(bucket, tombstones.make(bucket, choice), purges=can_purge)
            wanted_bytes -= choice.size
            cache.written -= choice.records

    def _nominate(self, cache: _CacheState, choice: EvictionChoice) -> None:
        """Ask the coordinators of the chosen keys to evict them (``volatile_eviction.py``)."""
        core, bucket = self._core, cache.bucket
        by_node: dict[NodeId, dict[bytes, bytes]] = {}
        for entry in choice.cold:
            # The key follows the bucket's prefix and its own 2-byte length. None routes to this node.
            key = entry.name[len(bucket.prefix) + 2 :]
            node = core.routing.route(bucket.name, key, single=True) or core.id
            by_node.setdefault(node, {})[entry.digest] = key

        async def ask(node: NodeId, keys: dict[bytes, bytes], size: int) -> None:
            try:
                await self._protocol.nominate(node, bucket, tuple(keys.values()))
                self._wake.set()
            except SadikError:
                # Let other keys be evicted meanwhile. The next write or the next second causes a retry.
                cache.nominated_bytes, size = cache.nominated_bytes - size, 0
                await asyncio.sleep(_REFUSED_S)
            finally:
                cache.nominated.difference_update(keys)
                cache.nominated_bytes -= size

        for node, keys in by_node.items():
            size = choice.size * len(keys) // len(choice.cold)
            cache.nominated.update(keys)
            cache.nominated_bytes += size
            self._spawn(ask(node, keys, size))

    async def _flush(self, cache: _CacheState) -> None:
        """Flush a cache with a quorum, like FLUSHDB. The flush timestamp replaces all tombstones."""
        bucket = cache.bucket
        keys = self._store.engine.count(bucket.space)
        try:
            await self._flush_buckets([bucket.name])
        except SadikError:
            await asyncio.sleep(_FLUSH_RETRY_S)
        else:
            self._tombstones.count_evicted(bucket, keys)
            log.warning(
                "flushed cache %s: it was full of tombstones that cannot be purged until all nodes "
                "acknowledge them",
                repr(bucket.name)[1:],
            )
        finally:
            cache.is_flushing = False

    def _apply_backpressure(self, cache: _CacheState) -> None:
        """Pause the writes of clients while a cache is far above its share, and resume them afterwards.

        The ceiling only falls, to a margin above the cache's size or share. Setting it to infinity makes it
        start again from the current size. So after ``_PAUSE_NS`` writes may add one more margin, and then
        pause again.
        """
        bucket, now_ns = cache.bucket, self._clock.monotonic_ns()
        stored, margin = self._protocol.bytes_of(bucket), max(_PAUSE_AT * cache.share, _PAUSE_BYTES_MIN)
        if cache.throttled_at:
            margin = _THROTTLED_STEP * cache.share
        if not bucket.is_write_throttled:
            cache.paused_ns = now_ns
        elif now_ns - cache.paused_ns > _PAUSE_NS:
            cache.ceiling = math.inf
        cache.ceiling = min(cache.ceiling, max(stored, cache.share) + margin)
        # A node that cannot evict does not pause writes, because the wait would free nothing.
        self._pauses.throttle_writes(bucket, is_on=cache.evicting_replicas > 0 and stored > cache.ceiling)
        if bucket.is_write_throttled:
            cache.headroom_until_ns = now_ns + _HEADROOM_NS
