"""Changes of whole buckets that clients ask for: flushes, new properties, and removals.

``BucketChanges`` extends the core's ``PropertyChanges`` with the cases that need features. A flush goes to
``keyspace/flushing.py``, or to the leaders of a strongly consistent bucket. A change of key placement or
consistency mode, and a removal, run as a conversion (``features/conversions``). A change of N is first
checked against the capacity of the new replicas (``capacity.py``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

import msgspec
import numpy as np

from sadik.causality.resolvers import load_resolver
from sadik.errors import NOTHING_DONE, InvalidRequest, LimitReached, SadikError, Unavailable, without_refusal
from sadik.features.access.permissions import refuse_spare
from sadik.features.capacity import bucket_shortages
from sadik.features.consistent.leader_requests import LeaderRequests
from sadik.features.consistent.service import BUCKETS_MAX
from sadik.features.conversions.service import Conversions
from sadik.features.keyspace.bucket_requests import BucketRequests
from sadik.features.keyspace.flushing import BucketFlusher
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.membership import Membership
from sadik.members.view import View
from sadik.node.buckets.bucket import SPARE_PREFIX
from sadik.node.buckets.key_placement import are_placed_alike
from sadik.node.buckets.registry import Bucket, BucketProperties, check_properties
from sadik.node.data.store import Store
from sadik.node.keyspace import pauses
from sadik.node.keyspace.pauses import WritePauses, being_converted
from sadik.node.keyspace.property_changes import PropertyChange, PropertyChanges
from sadik.node.quorums.options import RequestOptions
from sadik.node.usage import Usage
from sadik.storage.service import SyncService

_SHARE_STEPS: Final = 8
"""Shares of the partitions are rounded to eighths of the largest, so that similar nodes mostly tie."""


class BucketChanges(PropertyChanges):
    """Checks and carries out flushes, changes of properties, and removals of buckets."""

    def __init__(
        self,
        members: Membership,
        store: Store,
        sync: SyncService,
        requests: BucketRequests,
        flusher: BucketFlusher,
        strong: LeaderRequests,
        paused: WritePauses,
        conversions: Conversions,
        usages_of: Callable[[bytes], Awaitable[Mapping[NodeId, Usage]]],
    ) -> None:
        super().__init__(members, store, sync, paused, requests.count)
        self._requests = requests
        self._flusher = flusher
        self._strong = strong
        self._conversions = conversions
        self._usages_of = usages_of

    async def flush(self, buckets: Sequence[bytes]) -> None:
        """Hide everything that is in the buckets now, or delete it if they are strongly consistent.

        The buckets are flushed concurrently, so they share their fsyncs.
        """
        for name in buckets:
            await pauses.wait_for_switch(self._buckets, name)
        # If one bucket would be refused, none is flushed. ``writing`` raises if a conversion has paused one.
        with self._pauses.writing(buckets):
            for bucket in buckets:
                self._flusher.check_quorum(bucket)
        outcomes = await asyncio.gather(*map(self._flush_one, buckets), return_exceptions=True)
        failures = [outcome for outcome in outcomes if outcome is not None]
        if not failures:
            return
        done = len(buckets) - len(failures)
        # Prefer to report a failure whose flush may have been applied, because the other errors tell the
        # client that nothing has happened.
        worst = max(
            failures, key=lambda failure: not isinstance(failure, SadikError) or _may_have_applied(failure)
        )
        if done and isinstance(worst, SadikError):
            reason = without_refusal(worst)
            text = f"{reason}; {done} of {len(buckets)} buckets are flushed"
            raise Unavailable(text, maybe_applied=True) from worst
        raise worst

    async def _flush_one(self, bucket: bytes) -> None:
        if self._buckets.get(bucket).is_strong:
            # A conversion must wait for these deletes, or its copy could keep keys that they remove.
            with self._pauses.writing([bucket]):
                await self._strong.clear(bucket, RequestOptions())
        else:
            await self._flusher.flush(bucket)

    async def _apply(self, bucket: bytes, change: PropertyChange) -> None:
        """Apply a change of properties, like the base class.

        If the change gives the keys other digests or another consistency mode, the bucket is converted before
        this returns (``features/conversions``).

        Raises:
            InvalidRequest: This node lacks the resolver.
            Unavailable: A conversion has failed.
        """
        known = self._buckets.get(bucket)
        if known.is_converting:
            raise being_converted(bucket)
        properties = self._with_partition(bucket, change.properties)
        if properties.resolver and properties.resolver != known.properties.resolver:
            check_properties(properties)
            load_resolver(properties.resolver)
        if not _needs_conversion(known.properties, properties):
            await super()._apply(bucket, change._replace(properties=properties))
            return
        self._check(known, properties)
        self._check_conversion(bucket, becomes_strong=bool(properties.consistent) and not known.is_strong)
        # If N changes too, that comes first, and the conversion waits until the new replicas have their data.
        # A new home needs no pause of its own, because the conversion pauses writes and merges all replicas.
        async with self._resizing(known, properties.n) as is_resized:
            if is_resized:
                await self._conversions.wait_for_rebalancing()
            await self._conversions.run(bucket, properties, change.named)

    async def _resize(self, bucket: Bucket, n: Copies) -> bool:
        """Change N like the base class. Raises ``LimitReached`` if a new replica lacks the capacity."""
        name, before = bucket.name, bucket.properties
        if n != before.n and self._members.view.layout.is_settled:
            usages, after = await self._usages_of(name), msgspec.structs.replace(before, n=n)
            if shortages := bucket_shortages(self._members.view, usages, before, after, is_copy=False):
                raise LimitReached(f"cannot set n={n}: {shortages[0]}; {NOTHING_DONE}")
        return await super()._resize(bucket, n)

    def _store_change(self, bucket: bytes, change: PropertyChange) -> int:
        """Store new properties, unless a conversion has begun or ended since they were checked."""
        known = self._buckets.get(bucket)
        if known.is_converting:
            raise being_converted(bucket)
        if _needs_conversion(known.properties, change.properties):
            raise Unavailable(f"bucket {repr(bucket)[1:]} was converted concurrently; try again")
        return super()._store_change(bucket, change)

    async def remove(self, bucket: bytes) -> bool:
        """Remove a bucket with its keys and properties; False if there is none. Raises like a conversion."""
        async with self._members.changing(self._buckets, bucket):
            return await self._remove(bucket)

    async def _remove(self, bucket: bytes) -> bool:
        known = self._buckets.get(bucket)
        # A bucket that this node does not list may still have keys at other nodes.
        if bucket not in self._buckets.listed() and not await self._requests.count(bucket):
            return False
        # A spare bucket is the temporary copy that an older version makes in a conversion.
        if bucket.startswith(SPARE_PREFIX):
            await self._conversions.remove_unused(bucket)
            return True
        if any(resized.bucket == bucket for resized in self._members.view.layout.resized):
            raise InvalidRequest(
                f"the bucket is being rebalanced to n={known.properties.n}: wait for rebalancing to finish"
            )
        self._check_conversion(bucket, removes=True)
        await self._conversions.run(bucket, None)
        return True

    def _with_partition(self, bucket: bytes, properties: BucketProperties) -> BucketProperties:
        """Choose or check the partition of a bucket with ``together``, and return its properties."""
        view = self._members.view
        if not properties.together:
            return properties
        if isinstance(properties.partition, int):
            if not 0 <= properties.partition < (count := 1 << view.partition_bits):
                raise InvalidRequest(f"partition must be 0 to {count - 1}, not {properties.partition}")
            return properties
        others = [other.properties for name, other in self._buckets.together.items() if name != bucket]
        partition = _least_used(view, properties, others)
        return msgspec.structs.replace(properties, partition=partition)

    def _check_conversion(
        self, bucket: bytes, *, becomes_strong: bool = False, removes: bool = False
    ) -> None:
        """Raise if a bucket cannot be converted now, or would exceed the limit of strong buckets."""
        refuse_spare(bucket)
        self._conversions.check(bucket, removes=removes)
        if becomes_strong and sum(other.is_strong for other in self._buckets.by_name.values()) >= BUCKETS_MAX:
            raise LimitReached(f"too many strongly consistent buckets: the limit is {BUCKETS_MAX}")


def _needs_conversion(before: BucketProperties, after: BucketProperties) -> bool:
    """Return True if a change of properties alters the consistency mode or the digests of the keys."""
    return bool(before.consistent) != bool(after.consistent) or not are_placed_alike(before, after)


def _may_have_applied(failure: BaseException) -> bool:
    return bool(getattr(failure, "maybe_applied", False))


def _least_used(view: View, properties: BucketProperties, others: Iterable[BucketProperties]) -> int:
    """Choose the partition for a ``together`` bucket, given the other buckets with that property.

    Prefers the partition whose first replica coordinates the fewest of these buckets, and then the one whose
    replicas hold the fewest. Both counts are relative to a node's share of the partitions, so a larger node
    gets more buckets. Among equals, it prefers the partition that has the fewest of these buckets itself.
    """
    nodes, primaries = len(view.nodes), view.targets(properties.n).primaries
    if not primaries.size:
        return 0
    leads, holds, taken = np.zeros(nodes), np.zeros(nodes), np.zeros(len(primaries))
    for other in others:
        partition = (other.partition or 0) % len(primaries)
        replicas = view.targets(other.n).primaries[partition]
        leads[replicas[:1]] += 1
        holds[replicas] += 1
        taken[partition] += 1
    shares = np.maximum(np.bincount(primaries[:, 0], minlength=nodes), 1)
    shares = np.maximum(np.round(_SHARE_STEPS * shares / shares.max()), 1)
    by_holds = ((holds + 1) / shares)[primaries].sum(axis=1)
    by_leads = ((leads + 1) / shares)[primaries[:, 0]]
    # The last array is the primary sort key.
    return int(np.lexsort((taken, by_holds, by_leads))[0])
