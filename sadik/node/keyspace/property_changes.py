"""Changes a bucket's properties, such as N, quorums and home site, without hiding acknowledged writes.

Most changes only update the gossiped metadata. A new N first commits a layout that rebalances the bucket. A
new home with ``w=local``, or a switch to or from local quorums, first pauses the writes until all sites have
them (``pauses.py``).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, NamedTuple

from sadik.errors import InvalidRequest, SadikError, Unavailable, cause_of
from sadik.members import levels
from sadik.members.copies import Copies, by_site, sites_of
from sadik.members.layout import Layout
from sadik.members.membership import Membership
from sadik.members.rebalancing_reports import CopiesChange, changing_partitions
from sadik.members.view import order_by
from sadik.node.buckets.merging import named_properties, timestamp_of
from sadik.node.buckets.property_documents import with_changes
from sadik.node.buckets.registry import Bucket, BucketProperties, check_properties
from sadik.node.data.store import Store
from sadik.node.keyspace.messages import PauseRequest
from sadik.node.keyspace.pauses import WritePauses
from sadik.storage.service import SyncService


class PropertyChange(NamedTuple):
    """One change of a bucket.

    Attributes:
        properties: All properties, as they will be unless another change comes in between.
        named: The properties that this change sets.
        has_lowest_timestamp: The change is stored with timestamp 0, so any concurrent change wins over it. A
            conversion ignores this.
    """

    properties: BucketProperties
    named: tuple[str, ...]
    has_lowest_timestamp: bool = False


class PropertyChanges:
    """Checks and stores new properties of buckets.

    The subclass ``BucketChanges`` (``features/operations``) extends ``_apply``, ``_resize`` and
    ``_store_change``, and calls ``_check`` and ``_resizing``.

    Args:
        has_keys: Returns a true value if any node has a key of a bucket.
    """

    def __init__(
        self,
        members: Membership,
        store: Store,
        sync: SyncService,
        pauses: WritePauses,
        has_keys: Callable[[bytes], Awaitable[object]],
    ) -> None:
        self._members, self._store, self._buckets = members, store, store.buckets
        self._sync, self._pauses, self._has_keys = sync, pauses, has_keys

    async def change(self, bucket: bytes, changes: Mapping[str, Any], *, only_unset: bool = False) -> None:
        """Change the named properties of a bucket, on this node's disk and at all linked nodes.

        If N changes, the bucket's data begins to move.

        Args:
            changes: The new values, as in a JSON document.
            only_unset: Skip the properties that were ever set, and lose to concurrent changes.
        Raises:
            InvalidRequest: A property is out of range, or N changes during a rebalancing.
            QuorumMissed, Unavailable: Too few nodes agree to another N, or a new home lacks some writes.
        """
        # `changing` exchanges the metadata with all linked nodes before and after the block, so that this
        # change starts from the latest properties.
        async with self._members.changing(self._buckets, bucket):
            known = self._buckets.get(bucket)
            if only_unset:
                changes = {
                    name: value for name, value in changes.items() if not timestamp_of(known.timestamps, name)
                }
                if not changes:
                    return
            properties = self._buckets.with_sticky_properties(bucket, with_changes(known.properties, changes))
            named = named_properties(known.properties, properties, changes)
            await self._apply(bucket, PropertyChange(properties, named, only_unset))

    async def set_properties(self, bucket: bytes, properties: BucketProperties) -> None:
        """Replace all properties of a bucket. Raises as ``change``.

        Some properties keep their value if left unset (``with_sticky_properties``).
        """
        async with self._members.changing(self._buckets, bucket):
            properties = self._buckets.with_sticky_properties(bucket, properties)
            named = named_properties(self._buckets.properties(bucket), properties)
            await self._apply(bucket, PropertyChange(properties, named))

    async def _apply(self, bucket: bytes, change: PropertyChange) -> None:
        known, properties = self._buckets.get(bucket), change.properties
        self._check(known, properties)
        async with self._resizing(known, properties.n):
            async with self._pausing_for_sites(known, properties):
                ticket = self._store_change(bucket, change)
            # Wait for the disk only now. A slow sync would outlast the pause, and other nodes would resume
            # their writes before they have the new properties.
            await self._sync.durable(ticket)

    def _check(self, bucket: Bucket, properties: BucketProperties) -> None:
        check_properties(properties)
        self._check_sites(bucket.name, properties.n)
        if properties.home and properties.home != bucket.properties.home:
            self._check_sites(bucket.name, by_site({properties.home: 1}))
            self._members.check_level(levels.HOMES, "buckets with a home")

    def _check_sites(self, bucket: bytes, copies: Copies) -> None:
        """Refuse an N with replicas in a site without nodes, or only on joining or leaving nodes."""
        if isinstance(copies, int):
            return
        layout = self._members.view.layout
        existing = set(layout.zones.values())
        for site in sites_of(copies):
            if site not in existing:
                names = ", ".join(sorted(existing - {""})) or "none: start nodes with --zone"
                raise InvalidRequest(f"unknown zone {site!r}; known zones: {names}")
        _, primaries_now = order_by(layout, copies)
        _, primaries_after_rebalancing = order_by(layout, copies, then=True)
        if not primaries_now or not primaries_after_rebalancing:
            raise InvalidRequest(
                f"bucket {repr(bucket)[1:]} would have no replicas with n={copies}, because all eligible "
                "nodes are joining or leaving"
            )

    @asynccontextmanager
    async def _resizing(self, bucket: Bucket, n: Copies) -> AsyncIterator[bool]:
        """Change N, then run the block. Yields True if a rebalancing has begun for that.

        If the block then fails, the error says that N has changed.
        """
        is_resized = await self._resize(bucket, n)
        try:
            yield is_resized
        except SadikError as error:
            if not is_resized:
                raise
            reason = cause_of(error)
            text = f"n has changed to {n}, but the other changes failed: {reason}; retry after rebalancing"
            raise Unavailable(text, maybe_applied=True) from error

    async def _resize(self, bucket: Bucket, n: Copies) -> bool:
        """Commit a layout that copies the bucket's keys to ``n`` replicas. Returns False if none move.

        The caller stores the new N in either case. That is safe without a rebalancing only if the new
        replicas have the bucket's keys already. Otherwise a read could ask only replicas that lack a key.
        """
        layout, name = self._members.view.layout, bucket.name
        # The buckets whose N the current rebalancing changes, each with its new N.
        changing = {resized.bucket: resized.after for resized in layout.resized}
        if changing.get(name, n) != n:
            raise InvalidRequest(
                f"the bucket's n is already changing to {changing[name]}: wait for rebalancing to finish"
            )
        old_n = bucket.properties.n
        if name in changing or n == old_n or _keeps_replicas(layout, old_n=old_n, new_n=n):
            return False
        # A bucket that is unknown here may have been created at another node just now.
        if not bucket.stored and not await self._has_keys(name):
            return False
        # This raises `InvalidRequest` during a rebalancing.
        await self._members.commits.resize(name, before=old_n, after=n)
        return True

    @asynccontextmanager
    async def _pausing_for_sites(self, bucket: Bucket, after: BucketProperties) -> AsyncIterator[None]:
        """Pause a bucket until all sites have its writes, if a new local quorum or home could miss some.

        A ``local`` write is acknowledged before other sites have it. If reads moved to another site at once,
        they could miss that write. A new home therefore fails if the pause fails. A switch to or from
        ``local`` only attempts the pause.
        """
        members = self._members
        before = bucket.properties
        home = after.home or None
        changes_home = home != (before.home or None)
        switches_local = any(
            (old == "local") != (new == "local") for old, new in ((before.r, after.r), (before.w, after.w))
        )
        async with AsyncExitStack() as stack:
            if changes_home and bucket.stored and "local" in (before.w, after.w):
                zones = members.view.layout.zones
                # The nodes that will serve the bucket run anti-entropy first: those of the new home, or all
                # if it has none.
                serving = [
                    node for node in (members.me, *members.linked()) if home in (None, zones.get(node))
                ]
                await stack.enter_async_context(
                    self._pauses.pause_and_replicate(PauseRequest(bucket.name), serving)
                )
            elif switches_local and len(members.view.site_names) > 1:
                # A site that is being cut off must be able to switch, to keep serving.
                with suppress(Unavailable):
                    await stack.enter_async_context(
                        self._pauses.pause_and_replicate(PauseRequest(bucket.name), ())
                    )
            yield

    def _store_change(self, bucket: bytes, change: PropertyChange) -> int:
        """Store the new properties, and return the ticket of that write. Gossip spreads them."""
        timestamp = 0 if change.has_lowest_timestamp else self._store.timestamp_above(0)
        return self._buckets.set_properties(bucket, change.properties, timestamp, change.named)


def _keeps_replicas(layout: Layout, *, old_n: Copies, new_n: Copies) -> bool:
    """Return True if another N gives each partition the same replicas, as when both exceed the node count."""
    # A rebalancing copies buckets in groups by their N, and could miss one that changes its group. So while
    # replicas change, the answer is False even if both values of N give the same ones at present.
    if changing_partitions(layout, CopiesChange(copies=new_n, before=old_n)):
        return False
    old_table, old_primary_count = order_by(layout, old_n)
    new_table, new_primary_count = order_by(layout, new_n)
    # The tables of preference lists are cached, so identity serves as equality. Equal tables that are
    # different objects only cause a rebalancing in which nothing moves.
    return old_table is new_table and old_primary_count == new_primary_count
