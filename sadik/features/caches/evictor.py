"""The eviction loop, which keeps each cache bucket within its limit of bytes.

Each node enforces its own *share* of the limit, which is proportional to the partitions that it holds, so no
node waits for a cluster-wide total. Writes wake the ``Evictor``, a background worker. For each cache above
its share, a step of the worker does the following:

1. It chooses seldom used keys (``clock_hand.py``), using the access times in ``recency.py``.

2. It deletes them on all replicas with tombstones (``protocol.py``). Under a ``volatile`` policy it
   instead nominates them to their coordinators, which check that they still have a TTL
   (``volatile_eviction.py``).

3. It starts a *purge round*, in which all nodes confirm the tombstones and then remove them.

If eviction falls behind, the writes of clients are *throttled*: they wait until it has caught up
(``_apply_backpressure`` sets ``Bucket.is_write_throttled``).

A replica cannot just drop a key, because repair would bring the key back. So while tombstones cannot be
purged, they accumulate, and the cache excludes a node, *stalls* its eviction, or is flushed
(``escalation.py``).

The tombstones of one eviction form a *lot*, and are purged together. These states of the protocol, which only
it changes, steer the loop:

state               holds while                                 the loop
has_backlog         too many tombstones await their purge, or   evicts nothing, and starts a purge round
                    too many requests their reply
has_purgeable_lots  a lot has reached all its replicas          starts a purge round within a second
has_failed          a lot or round has failed, and no round     forms no lots, tries a round each second, and
                    has succeeded or exclusion begun since      may escalate
removing_elements   elements of evicted collections are being   evicts nothing from those buckets
                    removed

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
from sadik.features.caches.escalation import Escalation, Measure
from sadik.features.caches.messages import DeleteKeys
from sadik.features.caches.protocol import EvictionProtocol
from sadik.features.caches.recency import Recency
from sadik.features.caches.use_reports import AccessReporter
from sadik.features.transactions.interface import Replication
from sadik.ids import NodeId
from sadik.kernels.buffers import Buffer
from sadik.node.background import BackgroundWorker
from sadik.node.buckets.properties import evicts_only_volatile, policy_of
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import key_of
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
_THROTTLE_AT: Final = 0.08
"""The excess over the share at which the writes of clients are throttled."""
_HEADROOM: Final = 0.08
"""A node keeps this much free for a while after writes were throttled, because more will come."""
_STALLED_MARGIN: Final = 0.01
"""While eviction is stalled, writes may add this much before they are throttled again."""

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
_THROTTLE_BYTES_MIN: Final = 1 << 14
_THROTTLE_NS: Final = 2_000_000_000
"""Writes are throttled for at most this long, because eviction may be waiting for a node that hangs."""
_HEADROOM_NS: Final = 5_000_000_000
_STEP_NS: Final = 5_000_000
"""The time that one step spends on a cache."""
_STEP_PAGES: Final = 16
"""One step reads at most this many pages of a cache."""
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
        ceiling: Writes are throttled while the cache has more bytes than this. After the limit was lowered,
            the ceiling follows the shrinking cache down.
        throttled_ns: When the current throttling of writes began.
        headroom_until_ns: Until this time, the node evicts an extra ``_HEADROOM``.
        written: The number of operations in batches with writes since the latest step. Each evicted record
            subtracts one, and a step may exceed its time while it is positive. Each step ends by
            zeroing it. That loses no work: the excess in bytes decides how much is evicted.
        key_count: The number of keys at the latest step, which determines the size of the recency table.
        memory_cap: An upper bound on ``share``, in bytes, while the node is short of memory.
        nominated, nominated_bytes: The digests and size of the keys whose coordinators have yet to decide.
    """

    bucket: Bucket
    hand: ClockHand
    escalation: Escalation
    share_inputs: object = None
    partition_fraction: float = 0.0
    evicting_replicas: int = 0
    share: float = 0.0
    ceiling: float = math.inf
    throttled_ns: int = 0
    headroom_until_ns: int = 0
    written: int = 0
    key_count: int = 0
    memory_cap: float = math.inf
    nominated: set[bytes] = field(default_factory=set)
    nominated_bytes: int = 0

    def reset_ceiling(self) -> None:
        """Let the next ``_apply_backpressure`` set the ceiling afresh, from the cache's current size."""
        self.ceiling = math.inf


class Evictor(BackgroundWorker):
    """Evicts the least used keys of this node's caches.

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
        self._throttle_writes, self._flush_buckets = pauses.throttle_writes, flush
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
        # The sum of ``key_count`` over all caches.
        self._key_count = 0
        self._purge_round: asyncio.Task[None] | None = None
        self._second = self._reported_tick = 0
        self._uses = AccessReporter(
            self._buckets.caches, lambda: core.batches.view, self._protocol.send_notice
        )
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
        tombstones of an eviction arrive here too, always as merged writes and with ``is_evicting`` set
        (``EvictionTombstones.store``). So they are neither recorded nor reported as accesses.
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
                # Throttle the writes at once, because a burst can add much data before the next step.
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
            # Wake at the next full wall-clock second at the latest.
            await woken(self._wake, 1 - self._clock.wall_ms() % 1000 / 1000)
        self._recency = Recency()

    def _on_error(self, error: Exception) -> float:
        """Resume throttled writes after a failed step, because nothing is being evicted."""
        for cache in self._caches.values():
            cache.share_inputs, cache.evicting_replicas = None, 0
            self._apply_backpressure(cache)
        return super()._on_error(error)

    async def _step(self) -> None:
        """Evict from each active cache, and start a purge round in the background if one is due."""
        protocol = self._protocol
        # All nodes begin their purge rounds at the start of a wall-clock second, so they share their fsyncs.
        second = self._clock.wall_ms() // 1000
        is_new_second = second != self._second
        self._second = second
        if is_new_second or self._has_changed:
            self._refresh_caches()
        self._fit_recency()
        if is_new_second:
            self._recency.tick()
            # Another node's lot gets no ``Purge`` if that node has failed.
            self._tombstones.untrack_overdue()
        if self._reported_tick != self._recency.now:
            self._reported_tick = self._recency.now
            self._uses.flush()
        has_many_tombstones = False
        for name, cache in list(self._active.items()):
            self._fit_memory(cache, is_new_second=is_new_second)
            self._compute_share(cache)
            has_stall_ended = cache.escalation.update(cache.share)
            if has_stall_ended:
                cache.reset_ceiling()
            is_paused_by_conversion = cache.bucket.stops_writes
            # Elements that are being removed still count as stored, and would cause further evictions.
            is_size_outdated = name in protocol.removing_elements
            if cache.evicting_replicas and not is_paused_by_conversion and not is_size_outdated:
                await self._evict(cache)
            cache.written = 0
            self._apply_backpressure(cache)
            if self._tombstones.awaiting_purge_bytes[name] > _PURGE_AT * cache.share:
                has_many_tombstones = True
            if not self._stays_active(cache):
                del self._active[name]
        if self._needs_purge_round(is_new_second=is_new_second, has_many_tombstones=has_many_tombstones):
            self._purge_round = asyncio.get_running_loop().create_task(
                protocol.run_purge_round(), name="purge round"
            )
            self._purge_round.add_done_callback(lambda task: self._wake.set())

    def _needs_purge_round(self, *, is_new_second: bool, has_many_tombstones: bool) -> bool:
        """Return True if a purge round should start now. Only one runs at a time."""
        protocol = self._protocol
        if self._purge_round is not None and not self._purge_round.done():
            return False
        # After a failure, evictions form no lots until a round succeeds. So try a round without lots once per
        # second, unless it must fail because a node is down.
        if is_new_second and protocol.has_failed:
            excludes = any(cache.escalation.excludes for cache in self._caches.values())
            if excludes or protocol.are_all_replicas_up:
                return True
        # A backlog of tombstones stops eviction until they are purged, so it cannot wait for the next second.
        return (is_new_second or has_many_tombstones or protocol.has_backlog) and protocol.has_purgeable_lots

    def _fit_recency(self) -> None:
        """Count the keys of the active caches again, and size the table of access times for all caches."""
        for cache in self._active.values():
            key_count = self._store.engine.count(cache.bucket.space)
            self._key_count += key_count - cache.key_count
            cache.key_count = key_count
        self._recency.fit(self._key_count)

    def _refresh_caches(self) -> None:
        """Add and remove states to match the current cache buckets, and mark all of them active."""
        buckets = self._buckets.caches
        for name in sorted(self._caches.keys() ^ buckets.keys()):
            if name in buckets:
                bucket = buckets[name]
                hand = ClockHand(self._store.engine, self._recency, bucket, self._core.entropy)
                self._caches[name] = _CacheState(bucket, hand, Escalation(self._protocol, bucket))
            else:
                self._key_count -= self._caches[name].key_count
                self._throttle_writes(self._caches.pop(name).bucket, is_on=False)
        self._active = dict(self._caches)
        self._has_changed = False
        self._recency.keeps_frequent = any(
            policy_of(bucket.properties).endswith("lfu") for bucket in buckets.values()
        )

    def _stays_active(self, cache: _CacheState) -> bool:
        """Return False if a cache needs no work until its next write."""
        keeps_headroom = self._clock.monotonic_ns() < cache.headroom_until_ns
        is_awaiting_purge = self._tombstones.awaiting_purge_bytes[cache.bucket.name] > 0
        return keeps_headroom or is_awaiting_purge or self._protocol.bytes_of(cache.bucket) > cache.share

    def _fit_memory(self, cache: _CacheState, *, is_new_second: bool) -> None:
        """Cap a cache before the node's memory is full, and shrink it if memory stays short."""
        memory, stored = self._store.memory, self._protocol.bytes_of(cache.bucket)
        used = memory.used_bytes / (memory.bytes_max or math.inf)
        if used >= _HOLD_AT and cache.memory_cap == math.inf:
            cache.memory_cap = max(stored, _MEMORY_CAP_MIN)
        elif is_new_second and used >= _SHRINK_AT:
            cache.memory_cap = max(min(cache.memory_cap, stored) / _SHRINK_FACTOR, _MEMORY_CAP_MIN)
        elif is_new_second and used < _GROW_BELOW:
            cache.memory_cap = math.inf

    def _compute_share(self, cache: _CacheState) -> None:
        """Compute this node's share of a cache."""
        view, bucket, properties = self._core.batches.view, cache.bucket, cache.bucket.properties
        is_rebalanced = self._core.rebalancing.is_over()
        share_inputs = view.number, properties, is_rebalanced, bucket.flushed_at, cache.memory_cap
        if share_inputs == cache.share_inputs:
            return
        targets = view.targets(properties.n, bucket.name)
        # By partition, whether this node is a replica. During rebalancing, ``also`` has the second set.
        is_replica = ((targets.also or targets).primaries == view.me).any(1) | (
            targets.primaries == view.me
        ).any(1)
        # All keys of this bucket are in one partition.
        if properties.together:
            is_replica = is_replica[[(properties.partition or 0) % len(is_replica)]]
        # A former replica keeps its keys until rebalancing is complete.
        cache.partition_fraction = max(
            float(is_replica.mean()), 0.0 if is_rebalanced else cache.partition_fraction
        )
        # A node on the minority side of a network partition would evict keys that are hot on the other side.
        takes_writes = (
            is_replica.any() and sum(view.up) >= quorum_sizes_of(properties, None, targets.n).acknowledged_min
        )
        cache.evicting_replicas = min(targets.n, sum(view.up)) if takes_writes else 0
        share = min(
            cache.memory_cap,
            cache.partition_fraction * properties.bytes_max if properties.bytes_max else math.inf,
        )
        if share != cache.share:
            cache.share = share
            cache.reset_ceiling()
        cache.share_inputs = share_inputs
        # A flush or a returning node makes the estimate obsolete, and it must not cause another escalation.
        # The other inputs reset it too, which only delays an escalation until the hand has read more pages.
        cache.hand.tombstone_fraction = 0.0

    def _excess_bytes(self, cache: _CacheState, *, can_purge: bool) -> float:
        """Return the bytes that all replicas together should evict now. It may be negative."""
        stored = self._protocol.bytes_of(cache.bucket)
        # Tombstones that are about to be purged count as free space already.
        excess = stored - self._tombstones.awaiting_purge_bytes[cache.bucket.name] - cache.share
        # Assume that each of the other replicas has nominated about as much as this node.
        excess -= cache.nominated_bytes * cache.evicting_replicas
        if not can_purge:
            return excess - _OUTAGE_EXCESS * cache.share
        if self._clock.monotonic_ns() < cache.headroom_until_ns:
            return excess + _HEADROOM * cache.share
        return excess

    async def _evict(self, cache: _CacheState) -> None:
        """Evict this node's part of a cache's excess, or as much as a step has time for."""
        if cache.share == math.inf or cache.escalation.is_stalled:
            return
        protocol, tombstones, bucket = self._protocol, self._tombstones, cache.bucket
        properties = bucket.properties
        can_purge = cache.escalation.can_purge
        excess = self._excess_bytes(cache, can_purge=can_purge)
        if excess <= 0:
            return
        # The other replicas evict too, and each eviction frees space on all of them.
        wanted_bytes = math.ceil(excess / cache.evicting_replicas)
        overshoot = int(min(_OVERSHOOT * cache.share, _OVERSHOOT_BYTES_MAX))
        until_ns = self._clock.monotonic_ns() + _STEP_NS
        for _ in range(_STEP_PAGES):
            must_wait = protocol.has_backlog or len(self._tasks) >= _TASKS_MAX
            # A step may exceed its time until it has evicted as many records as were written before it, or
            # eviction would fall behind.
            is_time_up = cache.written <= 0 and self._clock.monotonic_ns() > until_ns
            # The policy may have changed while ``delete_keys`` was awaited.
            if wanted_bytes <= 0 or must_wait or is_time_up or bucket.properties is not properties:
                return
            choice = cache.hand.choose(
                wanted_bytes + overshoot,
                tombstones.awaiting_purge,
                cache.nominated,
                self._clock.wall_ms(),
                takes_tombstones=can_purge,
            )
            if not can_purge:
                has_escalated = self._escalate(cache)
                if has_escalated:
                    return
            # Records that a flush hides need no tombstone.
            self._store.remove(choice.flushed)
            # Their removal, or a page that only extends the hand's sample of keys with a TTL, sends no
            # request whose reply would wake the worker for the next step.
            if choice.flushed or cache.hand.is_sampling:
                self._wake.set()
            if evicts_only_volatile(properties):
                self._nominate(cache, choice)
            else:
                await protocol.delete_keys(bucket, tombstones.make(bucket, choice), forms_lot=can_purge)
            wanted_bytes -= choice.size
            cache.written -= choice.records

    def _escalate(self, cache: _CacheState) -> bool:
        """Exclude a node, stall or flush if too many tombstones cannot be purged. Returns True if it did."""
        # The hand estimates the fraction from the pages of keys that it reads, which have no elements.
        tombstone_bytes = cache.hand.tombstone_fraction * self._store.engine.count_bytes(cache.bucket.space)
        measure = cache.escalation.escalate(tombstone_bytes)
        if measure is Measure.FLUSH:
            self._spawn(self._flush(cache))
        return measure is not None

    def _nominate(self, cache: _CacheState, choice: EvictionChoice) -> None:
        """Ask the coordinators of the chosen keys to evict them (``volatile_eviction.py``)."""
        core, bucket = self._core, cache.bucket
        by_node: dict[NodeId, dict[bytes, bytes]] = {}
        for entry in choice.victims:
            key = key_of(entry.name)
            # The route None stands for this node.
            node = core.routing.route(bucket.name, key, single=True) or core.id
            by_node.setdefault(node, {})[entry.digest] = key

        async def ask(node: NodeId, keys: dict[bytes, bytes], size: int) -> None:
            try:
                await self._protocol.nominate(node, bucket, tuple(keys.values()))
                self._wake.set()
            except SadikError:
                # Let other keys be evicted meanwhile. The next write or the next second causes a retry.
                cache.nominated_bytes -= size
                size = 0
                await asyncio.sleep(_REFUSED_S)
            finally:
                cache.nominated.difference_update(keys)
                cache.nominated_bytes -= size

        for node, keys in by_node.items():
            size = choice.size * len(keys) // len(choice.victims)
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
            cache.escalation.end_flush()

    def _apply_backpressure(self, cache: _CacheState) -> None:
        """Throttle the writes of clients while a cache is far above its share, and resume them afterwards.

        Between two resets, the ceiling only falls, to a margin above the cache's size or share. It is reset
        after ``_THROTTLE_NS``, so that writes may add one more margin before they are throttled again.
        """
        bucket, now_ns = cache.bucket, self._clock.monotonic_ns()
        stored = self._protocol.bytes_of(bucket)
        if cache.escalation.is_stalled:
            margin = _STALLED_MARGIN * cache.share
        else:
            margin = max(_THROTTLE_AT * cache.share, _THROTTLE_BYTES_MIN)
        if not bucket.is_write_throttled:
            cache.throttled_ns = now_ns
        elif now_ns - cache.throttled_ns > _THROTTLE_NS:
            cache.reset_ceiling()
        cache.ceiling = min(cache.ceiling, max(stored, cache.share) + margin)
        # A node that cannot evict does not throttle writes, because the wait would free nothing.
        self._throttle_writes(bucket, is_on=cache.evicting_replicas > 0 and stored > cache.ceiling)
        if bucket.is_write_throttled:
            cache.headroom_until_ns = now_ns + _HEADROOM_NS
