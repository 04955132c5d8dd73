"""Changes of whole buckets that clients ask for: flushes, and new properties."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from sadik.errors import InvalidRequest, LimitReached, SadikError, Unavailable
from sadik.members.copies import Copies, sites_of
from sadik.members.view import View, order_by
from sadik.node.buckets import BucketProperties, check_properties
from sadik.node.exact.records import ExactRecords
from sadik.node.exact.service import BUCKETS_MAX
from sadik.node.key_placement import SLOTS_LEVEL
from sadik.node.options import Options
from sadik.node.vnode import Vnodes
from sadik.node.whole_buckets.requests import NOTHING_DONE, BucketRequests
from sadik.storage.service import SyncService

LEVEL: Final = 3
"""Feature level of nodes that know ``updates``, updates in a batch, CALLS, lists and exact buckets."""


class BucketChanges:
    """Checks a change, and has it made in the way that it needs.

    Attributes:
        resize: Begins to move data when the N of a bucket changes (``Commits.resize``).
        check_level: ``Members.check_level``.
    """

    def __init__(
        self,
        view: Callable[[], View],
        vnodes: Vnodes,
        sync: SyncService,
        whole: BucketRequests,
        exact: ExactRecords,
    ) -> None:
        self.resize: Callable[[bytes, Copies, Copies], Awaitable[object]] = _refuse_resize
        self.check_level: Callable[[int, str], None] = lambda level, what: None
        self._view = view
        self._vnodes = vnodes
        self._buckets = vnodes.buckets
        self._sync = sync
        self._whole = whole
        self._exact = exact

    def level_needed(self) -> int:
        """The feature level of nodes that can read the properties of all buckets."""
        kinds = self._buckets.kinds()
        return LEVEL if any(one.consistent or one.slots or one.updates for one in kinds) else 0

    async def flush(self, buckets: Sequence[bytes]) -> None:
        """Hide everything that is in the buckets now, on every live node.

        The buckets are flushed at the same time, so they share the syncs of the disks.
        """
        flushes = (
            self._exact.clear(one, Options()) if self._buckets.get(one).is_exact else self._whole.flush(one)
            for one in buckets
        )
        outcomes = await asyncio.gather(*flushes, return_exceptions=True)
        failures = [outcome for outcome in outcomes if outcome is not None]
        if not failures:
            return
        done = len(buckets) - len(failures)
        # A failure that may have hidden something is reported first, because other errors say that nothing
        # has happened.
        worst = max(failures, key=lambda one: not isinstance(one, SadikError) or _may_be_done(one))
        if done and isinstance(worst, SadikError):
            why = str(worst).removesuffix(f"; {NOTHING_DONE}")
            text = f"{why}; {done} of {len(buckets)} buckets are flushed"
            raise Unavailable(text, maybe_applied=True) from worst
        raise worst

    async def set_properties(self, bucket: bytes, properties: BucketProperties) -> None:
        """Replace a bucket's properties on this node's disk. Gossip spreads them.

        If N changes, the bucket's data begins to move. Tags, slots and consistent change only in an
        empty bucket.

        Raises:
            InvalidRequest: A property is out of range, N changes while data moves, or the bucket has keys
                that the change would misplace.
            QuorumMissed, Unavailable: Too few nodes agree to another N.
        """
        properties = self._buckets.completed(bucket, properties)
        check_properties(properties)
        self._check_sites(properties)
        if properties.updates:
            self.check_level(LEVEL, "updates anywhere")
        if (moved_by := self._buckets.moves_keys(bucket, properties)) == "slots":
            self.check_level(SLOTS_LEVEL, "slots")
        known, layout = self._buckets.get(bucket), self._view().layout
        if moved_by:
            self._check_exact(known.is_exact, moved_by)
        changing = {one.bucket: one.after for one in layout.resized}
        if changing.get(bucket, properties.n) != properties.n:
            raise InvalidRequest(f"n of this bucket is becoming {changing[bucket]}: wait until that is done")
        before, after = (order_by(layout, one) for one in (known.properties.n, properties.n))
        is_same = bucket in changing or (before[0] is after[0] and before[1] == after[1])
        # A bucket that is unknown here may have been made at another node just now.
        if not is_same and (known.stored or await self._whole.count(bucket)):
            if moved_by:
                await self._whole.check_placement(bucket, moved_by)
            await self.resize(bucket, known.properties.n, properties.n)
        if moved_by:
            await self._whole.change_placement(bucket, properties, moved_by)
        else:
            stamp = self._vnodes.stamp_above(0)
            await self._sync.durable(self._buckets.set_properties(bucket, properties, stamp))
        if moved_by == "consistent":
            try:
                await self._exact.wait_until_open(bucket, Options())
            except Unavailable as error:
                text = (
                    f"the bucket is exact, and opens once all nodes are up ({str(error).partition(';')[0]})"
                )
                raise Unavailable(text, maybe_applied=True) from error

    def _check_exact(self, is_exact: bool, changed: str) -> None:
        """Refuse a change of the property ``changed`` that an exact bucket cannot take."""
        if is_exact:
            raise InvalidRequest(
                f"{changed} cannot be changed in an exact bucket; copy the keys into a new one"
            )
        if changed == "consistent":
            self.check_level(LEVEL, "exact buckets")
            if sum(one.is_exact for one in self._buckets.by_name.values()) >= BUCKETS_MAX:
                raise LimitReached(f"a cluster has at most {BUCKETS_MAX} exact buckets")

    def _check_sites(self, properties: BucketProperties) -> None:
        """Raise ``InvalidRequest`` if copies are wanted in a site without nodes."""
        there = set(self._view().site_names)
        for site in sites_of(properties.n) if isinstance(properties.n, str) else ():
            if site not in there:
                names = ", ".join(sorted(there - {""})) or "none: start nodes with --zone"
                raise InvalidRequest(f"no node of the layout is in zone {site}; there are {names}")


async def _refuse_resize(bucket: bytes, before: Copies, after: Copies) -> None:
    """Default of ``Coordinator.resize``."""
    raise InvalidRequest(f"this node cannot change n from {before} to {after}")


def _may_be_done(failure: BaseException) -> bool:
    return bool(getattr(failure, "maybe_applied", False))
