"""A member's part in a conversion: it executes the driver's steps, and stores the staged copy.

The *source* is the bucket as it is. The *staged copy* has the digests of the bucket's next generation, and
its own storage spaces. So no read, repair or garbage collection sees it before the switch. The list of
changed records is kept only in memory, so a restart before PREPARE cancels the conversion.

The driver (``driver.py``) sends these steps in this order, each when all members have answered the last:

phase     step      this member
COPYING   STAGE     allocates the copy's space, and begins to track the records that change in the source
          COPY      sends and verifies its pages (``sender.py``); repeated until all members are done
          CATCH_UP  sends the changed records; repeated until few are left
PAUSED    SEAL      runs no more commands on the bucket, and sends the changed records
          FINISH    sends the last changed records, including those that other replicas pushed during SEAL
PREPARED  PREPARE   makes the copy durable, and keeps it until the driver has decided

The switch is no step. It arrives with the bucket's metadata, like a cancellation (``on_bucket``). Between the
steps, the members send each other ``Records`` to store, ``Check`` to verify them, and ``Fetch`` for a page of
the source.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, Unavailable
from sadik.features.consistent.hard_state import TIMESTAMP_LIMIT
from sadik.features.consistent.service import StrongService
from sadik.features.conversions.messages import (
    Action,
    Check,
    ConvertMessage,
    ConvertReply,
    ConvertRequest,
    Fetch,
    Records,
    Step,
)
from sadik.features.conversions.sender import SHARE_MIN, CopySender
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica
from sadik.members.view import View
from sadik.node.buckets.bucket import Bucket, ConversionPhase, StagedCopy, spare_of
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data import pages
from sadik.node.data.store import Store
from sadik.node.throttle import Throttle
from sadik.storage.engine import DIGEST_BYTES
from sadik.storage.service import SyncService

_TIMEOUT_MS: Final = 60_000
"""The timeout of a call that no client waits for. It is long, as the receiver serves its clients first."""
_PROGRESS_S: Final = 0.5
"""A COPY step replies with its progress after this long."""


@dataclass(slots=True)
class _ActiveCopy:
    """A copy in progress.

    Attributes:
        conversion_id: The timestamp that identifies its conversion (``Conversion.stamp``).
        losses: ``Engine.losses`` when the copy began. If that count rises, the source or the copy may lack
            records.
    """

    conversion_id: int
    source: Bucket
    target: Bucket
    sender: CopySender
    losses: int


class ConversionParticipant:
    """Answers CONVERT calls.

    Attributes:
        on_cancel: Cancels a conversion that this node drives, given its bucket and its ID.
    """

    def __init__(
        self,
        view: Callable[[], View],
        store: Store,
        sync: SyncService,
        peers: Peers,
        strong: StrongService,
        throttle: Throttle,
    ) -> None:
        self.on_cancel: Listeners[[bytes, int]] = Listeners()
        self._view = view
        self._store, self._buckets = store, store.buckets
        self._sync = sync
        self._peers = peers
        self._strong = strong
        self._throttle = throttle
        self._copies: dict[bytes, _ActiveCopy] = {}
        self.endpoint = Endpoint(
            peers,
            Kind.CONVERT,
            ConvertRequest,
            ConvertReply,
            self._answer,
            timeout_ms=_TIMEOUT_MS,
            round_trips=4,
        )

    def stop(self) -> None:
        for copy in self._copies.values():
            copy.sender.stop()

    def on_bucket(self, name: bytes) -> None:
        """Stop the work on a copy that has become the bucket, or was cancelled."""
        if name in self._copies and not self._buckets.get(name).has_staged(self._copies[name].conversion_id):
            self._copies.pop(name).sender.stop()

    def _answer(
        self, sender: NodeId, request: ConvertRequest
    ) -> ConvertReply | Coroutine[Any, Any, ConvertReply]:
        """Handle a CONVERT request: a step of the driver, or a message of another member's sender."""
        message = request.order
        if isinstance(message, Step):
            return self._run_step(request, message)
        began_ns = self._store.clock.monotonic_ns()
        copy = self._copy_of(request)
        match message:
            case Fetch():
                reply = copy.sender.page_for(message)
                # Never delay records of the source. A barrier waits only for values that were sent, so a
                # tombstone could be purged meanwhile, and the page would bring the deleted value back.
                may_throttle = not reply.packet
            case Check():
                reply = self._check(message)
                may_throttle = True
            case Records():
                # They are stored before any await, so in the order in which the sender has sent them.
                reply = self._save(copy, message)
                # Pages may be throttled, but not changed records, because clients may be waiting for those.
                may_throttle = message.is_paced
        if not may_throttle:
            return reply
        self._throttle.count(self._store.clock.monotonic_ns() - began_ns, share_min=SHARE_MIN)
        return self._throttled(reply)

    async def _throttled(self, reply: ConvertReply) -> ConvertReply:
        await self._throttle.rest_before_reply()
        return reply

    def _copy_of(self, request: ConvertRequest) -> _ActiveCopy:
        """Return a request's copy. Raises ``Unavailable`` if it is gone, or the disk has lost data since."""
        copy, engine = self._copies.get(request.bucket), self._store.engine
        if copy is None or copy.conversion_id != request.stamp:
            raise Unavailable(f"node {self._peers.node} has restarted or cancelled the conversion")
        if engine.losses != copy.losses or engine.in_doubt:
            raise Unavailable(f"node {self._peers.node} has lost data that is not repaired yet")
        return copy

    # The driver's steps.

    async def _run_step(self, request: ConvertRequest, step: Step) -> ConvertReply:
        """Execute one step of the driver (``Action``), and report this node's progress."""
        name = request.bucket
        if step.action == Action.CANCEL:
            self.on_cancel(name, request.stamp)
            return ConvertReply()
        if step.action == Action.STAGE:
            self._check_layout(step)
            # Persist the new space first: after a power cut, records in an unknown space look like the result
            # of a lost flush, and the bucket would move to them.
            await self._sync.on_disk(self._stage(name, conversion_id=request.stamp))
        copy = self._copy_of(request)
        sender = copy.sender
        self._check_layout(step)
        # A flush hides records without changing them, so no change would take them out of the copy. The
        # driver starts again.
        if copy.source.flushed_at != step.flushed_at:
            raise Unavailable("the bucket was flushed during the copy")
        is_copied = False
        match step.action:
            case Action.COPY:
                is_copied = await sender.copy(_PROGRESS_S)
            case Action.CATCH_UP:
                await sender.catch_up()
                # Sync while clients still write, so that little is left for the sync of PREPARE.
                await self._sync.on_disk(self._store.ticket_last)
            case Action.SEAL:
                self._buckets.get(name).is_sealed = True
                await sender.catch_up()
            case Action.FINISH:
                await self._finish(copy)
            case Action.PREPARE:
                if copy.target.is_strong:
                    # The leaders continue above `step.stamp`, the greatest timestamp in any member's copy.
                    self._strong.prepare(copy.target, incarnation=copy.conversion_id, timestamp=step.stamp)
                await self._sync.on_disk(self._prepare(self._buckets.get(name)))
        return ConvertReply(
            sent=sender.sent, checked=sender.checked, is_copied=is_copied, stamp=sender.timestamp_max
        )

    def _check_layout(self, step: Step) -> None:
        if self._view().layout.mark != step.layout:
            raise Unavailable("the layout changed during the copy")

    def _stage(self, name: bytes, conversion_id: int) -> int:
        """Begin a copy; returns the engine's ticket."""
        conversion = self._buckets.get(name).conversion
        if (
            conversion is None
            or (conversion.stamp, conversion.phase) != (conversion_id, ConversionPhase.COPYING)
            or name in self._copies
        ):
            raise Unavailable(f"node {self._peers.node} has cancelled the conversion")
        ticket = self._buckets.update(
            self._buckets.get(name), staged=StagedCopy(self._buckets.next_space(), conversion_id)
        )
        source, target = source_of(self._buckets, name), self._buckets.staged_form(name)
        sender = CopySender(
            source,
            target,
            view=self._view(),
            store=self._store,
            peers=self._peers,
            throttle=self._throttle,
            call=partial(self._call, name, conversion_id),
        )
        self._copies[name] = _ActiveCopy(conversion_id, source, target, sender, self._store.engine.losses)
        return ticket

    def _prepare(self, bucket: Bucket) -> int:
        """Record that the staged copy is complete; returns the engine's ticket."""
        assert bucket.conversion is not None
        conversion = replace(bucket.conversion, phase=ConversionPhase.PREPARED)
        staged = None if bucket.staged is None else bucket.staged._replace(is_prepared=True)
        return self._buckets.update(bucket, conversion=conversion, staged=staged)

    async def _call(
        self, name: bytes, conversion_id: int, node: NodeId, message: ConvertMessage
    ) -> ConvertReply:
        return await self.endpoint.call(node, ConvertRequest(name, conversion_id, message), lane=BULK)

    async def _finish(self, copy: _ActiveCopy) -> None:
        """Send the last changes. A strongly consistent source must first have all confirmed writes here."""
        name = copy.source.name
        strong_partitions = copy.sender.partitions if copy.source.is_strong else []
        # The sender may be a follower that lags behind its leader. It must catch up before the last changes
        # are sent, or the copy would lack acknowledged writes. `is_intact` then rules out that it has lost
        # any.
        is_current = True
        if strong_partitions:
            is_current = await self._strong.wait_until_current(name, strong_partitions)
        await copy.sender.catch_up(is_last=True)
        if strong_partitions and not (is_current and self._strong.is_intact(name, strong_partitions)):
            raise Unavailable(f"node {self._peers.node} is missing writes to the strongly consistent bucket")

    # The staged copy.

    def _save(self, copy: _ActiveCopy, records: Records) -> ConvertReply:
        """Store a sender's records in the staged copy, and reply with their greatest timestamp."""
        batch, timestamp_max = self._decode(copy, records.packet) if records.packet else (None, 0)
        # A message has either a packet or removals (`CopySender._send_items`).
        removed = pages.split_digests(records.removed)
        _store_staged(self._store, copy.target, batch, removed, timestamp_max)
        return ConvertReply(stamp=timestamp_max)

    def _decode(self, copy: _ActiveCopy, packet: bytes) -> tuple[columns.Batch, int]:
        """Return a packet as writes that overwrite the copy's records, and their greatest timestamp."""
        if self._store.memory.is_full:
            raise LimitReached(f"node {self._peers.node} does not have enough memory to copy the bucket")
        batch, _, _, _ = packets.decode_sets([packet])
        # A strongly consistent bucket may have timestamps ahead of any clock. Eventually consistent replicas
        # would never repair or rebalance such a record, because they accept only timestamps up to
        # `hybrid.limit()`: the wall clock plus the allowed clock offset.
        becomes_eventual = copy.source.is_strong and not copy.target.is_strong
        timestamp_limit = self._store.hybrid.limit() if becomes_eventual else TIMESTAMP_LIMIT
        timestamp_max = pages.as_replacements(batch, copy.target.space, timestamp_limit)
        # The status of a record is CLOCK if it exceeds that limit, and MERGED if it can be stored.
        if replica.CLOCK in batch.status[: batch.count]:
            raise InvalidRequest(
                "some keys have timestamps in the future, so the bucket cannot become eventually consistent "
                "yet: use `sadik export` and `sadik import`"
            )
        if batch.status.count(replica.MERGED, 0, batch.count) < batch.count:
            raise ProtocolError("invalid version set in the records copied for a conversion")
        return batch, timestamp_max

    def _check(self, check: Check) -> ConvertReply:
        """Compare the staged copy with a sender's fingerprints, and report the first record that differs."""
        status = self._store.compare(
            len(check.digests) // DIGEST_BYTES, check.digests, check.fingerprints
        ).status
        # There is one status byte per record. Count the leading ones that are SAME.
        same = len(status) - len(status.lstrip(bytes((replica.SAME,))))
        return ConvertReply(differing=same if same < len(status) else None)


def source_of(buckets: BucketRegistry, name: bytes) -> Bucket:
    """Return the bucket from which a conversion copies the keys.

    That is the bucket itself, except after an upgrade in the middle of a conversion. Older releases moved the
    keys to a hidden *spare* bucket, which may then be the only one that has them all.
    """
    conversion = buckets.get(name).conversion
    return buckets.get(spare_of(name) if conversion and conversion.are_keys_in_spare else name)


def _store_staged(
    store: Store, target: Bucket, batch: columns.Batch | None, removed: Sequence[bytes], timestamp: int
) -> None:
    """Write to the staged copy of a bucket. ``timestamp`` is the greatest timestamp in the batch.

    This bypasses the store's write path (``node/data/batch_store.py``), because the Merkle trees, the change
    listeners and the cached collections must not see the copy. For an eventually consistent target it
    keeps the rest of what that path does: the three upper bounds of stored timestamps, and the schedule of
    expiry. The leaders of a strongly consistent one get its greatest timestamp with PREPARE instead.
    """
    if target.is_strong:
        # The engine requires that the keys of a strongly consistent bucket are written only by `write_step`.
        store.ticket_last = store.engine.write_step(batch, removed, ())
    elif batch is None:
        store.ticket_last = store.engine.remove_many(removed)
    else:
        # 1. The hybrid clock, so that later writes win. Like any write, a batch with a timestamp from a clock
        # that is too far ahead leaves it unchanged.
        if timestamp <= store.hybrid.limit():
            store.hybrid.advance(timestamp)
        # 2. The persisted bound, from which the next start learns how high the stored timestamps may be.
        if timestamp >= store.bound.ceiling:
            store.bound.cover(timestamp)
        # 3. The bucket's bound, below which a flush may not discard the bucket's whole space. `target` is a
        # temporary object, so use the real bucket, which gets these records at the switch.
        bucket = store.bucket(target.name)
        bucket.newest = max(bucket.newest, timestamp)
        names = batch.count, batch.digests, batch.data, batch.name_starts, batch.name_lengths
        store.ticket_last = store.engine.write_batch(
            *names, batch.sets, batch.set_offsets, batch.spaces, batch.flags
        )
    if batch is not None:
        # Schedule the expiry of the records that have a TTL.
        store.deadlines.add(batch.count, batch.digests, batch.due)
