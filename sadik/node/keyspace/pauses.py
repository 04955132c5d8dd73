"""Cluster-wide pauses of a bucket's writes, for flushes, conversions and hand-overs between sites.

The initiator sends PAUSE calls (``messages.py``). Each receiver holds back the new writes of its own clients
(``commands/execution/paused.py``), but lets forwarded ones pass. It then waits for the requests that it has
begun. So no write is in flight once all nodes have replied.

Writes are paused in three ways:

* A *hold* is a short lease, which ends by itself if the initiator dies. Flushes and hand-overs use it.
* The pause of a conversion (``features/conversions``) is part of the bucket's metadata, and lasts until that
  changes.
* A cache whose eviction falls behind pauses its writes on one node only (``throttle_writes``).

A *hand-over* (``pause_and_replicate``) moves a bucket's coordinators to another site. It is either planned,
or a *failback* (``failback.py``). A failback's requests name two groups of nodes:

* The ``returning`` nodes have missed writes while another site served their keys. Other nodes have *marked*
  them as stale, and the failback removes these marks.
* The ``unpaused`` nodes are in sites whose clients keep their coordinators. They get no hold, and only wait
  for their requests. None of them had marked any node when the failback began (``Failback._due``).

A receiver first merges the bucket's metadata, if the request has any. Its reply carries its own metadata, so
a call also synchronizes it. In between it performs the request's ``PauseAction``::

    action    metadata   the receiver
    REPAIR    no         runs anti-entropy with all live nodes, and leaves the holds as they are
    HOLD      no         starts or renews the hold, and waits briefly for the requests in flight
    HOLD      yes        does the same, and in a failback removes its marks (``ends_failback``)
    RELEASE   yes        ends the hold, if there is one

While a conversion has paused the bucket, the reply to anything but HOLD also *confirms* that pause. The node
that runs the conversion, its *driver*, sends RELEASE for that purpose (``sync_metadata``).

A flush sends its own messages, whose receivers call ``hold_here`` and ``release_here``.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

from msgspec.structs import replace

from sadik.comms.endpoint import Endpoint, all_replies, replies_in
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.env.awaiting import until
from sadik.errors import SadikError, Unavailable, cause_of
from sadik.ids import NodeId
from sadik.node.barrier import Barrier
from sadik.node.buckets.bucket import Conversion, ConversionPhase
from sadik.node.buckets.registry import ELEMENTS, Bucket, BucketRegistry
from sadik.node.data.store import Store
from sadik.node.hooks import Feature
from sadik.node.keyspace.messages import PauseAction, PauseReply, PauseRequest
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.repair.hints.store import HintStore
from sadik.node.usage import UsageMeter
from sadik.storage.service import SyncService

TIMEOUT_MS: Final = 30_000
"""The longest time that a request without a timeout of its own waits for a pause to end."""
_HOLD_WAIT_MS: Final = 250
"""A hold waits this long for the requests in flight. One of them may be waiting for the hold itself."""
_LEASE_MS: Final = 1000
"""A hold expires after this time, because its initiator may die."""
_REQUEST_ROUND_TRIPS: Final = 2
"""The round trips of a request in flight. On slow links they extend ``_HOLD_WAIT_MS``."""
_CALL_ROUND_TRIPS: Final = 1 + _REQUEST_ROUND_TRIPS
"""The round trips of a PAUSE call: its own, and those of the requests that its receiver waits for."""
_LEASE_ROUND_TRIPS: Final = 2 * (_CALL_ROUND_TRIPS + 1)
"""On slow links a lease outlasts two calls in a row, with a round trip to spare for each."""
_REPLICATION_ATTEMPTS: Final = 3
_REPAIR_TIMEOUT_MS: Final = 600_000


class WritePauses(Feature):
    """Asks other nodes to pause the writes to a bucket, and answers their requests.

    Attributes:
        before_reply: Awaited with a bucket's name before this node confirms a conversion's pause.
    Args:
        running: Returns this node and all nodes that any path of links leads to.
        finish_failback: Removes this node's marks on some nodes in a bucket, and waits until its peers know.
    """

    def __init__(
        self,
        barrier: Barrier,
        store: Store,
        sync: SyncService,
        peers: Peers,
        hints: HintStore,
        anti_entropy: AntiEntropy,
        meter: UsageMeter,
        timeout_ms: int,
        running: Callable[[], set[NodeId]],
        finish_failback: Callable[[bytes, Collection[NodeId]], Awaitable[None]],
    ) -> None:
        self.before_reply: Callable[[bytes], Awaitable[None]] = lambda name: asyncio.sleep(0)
        self._running, self._finish_failback = running, finish_failback
        self._barrier = barrier
        self._store, self._buckets = store, store.buckets
        self._sync = sync
        self._peers = peers
        self._hints, self._anti_entropy = hints, anti_entropy
        self._meter = meter
        self._timeout_ms = timeout_ms
        # The expiry timer of each hold, by bucket and holder. The holder names the initiator of a PAUSE call,
        # or identifies a flush, so that one initiator does not end the hold of another.
        self._leases: dict[tuple[bytes, str], asyncio.TimerHandle] = {}
        self._changed: dict[bytes, asyncio.Event] = {}
        self._endpoint = Endpoint(
            peers,
            Kind.PAUSE,
            PauseRequest,
            PauseReply,
            self._answer,
            timeout_ms=_LEASE_MS // 2,
            round_trips=_CALL_ROUND_TRIPS,
        )

    @property
    def _drain_ms(self) -> int:
        """The time within which all requests end: two request timeouts for the longest, and one to spare."""
        return 3 * (self._timeout_ms + self._peers.limits.request_extra_ms)

    @property
    def lease_ms(self) -> int:
        """The length of a hold. It covers the slowest node's answer, and the following rounds of a flush."""
        return _LEASE_MS + self._peers.limits.extra_ms(_LEASE_ROUND_TRIPS)

    def stop(self) -> None:
        for lease in self._leases.values():
            lease.cancel()

    # For the requests of clients.

    def on_bucket(self, name: bytes) -> None:
        """Wake the requests that wait for a bucket, because its metadata or its pause has changed."""
        if (event := self._changed.pop(name, None)) is not None:
            event.set()

    async def next_change(self, name: bytes) -> None:
        """Return when a paused bucket has changed."""
        await self._changed.setdefault(name, asyncio.Event()).wait()

    def throttle_writes(self, bucket: Bucket, *, is_on: bool) -> None:
        """Pause the writes of this node's own clients to a cache, or end that pause."""
        if is_on != bucket.is_write_throttled:
            bucket.is_write_throttled = is_on
            self._buckets.update_pause(bucket)
            self.on_bucket(bucket.name)

    def conversion_tag(self) -> str:
        """Return a tag that changes with each conversion, so that a backup can detect one.

        Raises:
            Unavailable: A conversion is pausing writes.
        """
        self._refuse_during_conversion(self._buckets.paused)
        buckets = self._buckets.by_name.values()
        return str(
            sum(bucket.generation + bucket.conversion.stamp for bucket in buckets if bucket.conversion)
        )

    @contextmanager
    def writing(self, names: Collection[bytes]) -> Iterator[None]:
        """Register work that writes without commands, such as a restore, so that pauses wait for it.

        Raises:
            Unavailable: A conversion has paused one of the buckets.
        """
        self._refuse_during_conversion(names)
        with self._barrier.in_flight():
            yield

    def _refuse_during_conversion(self, names: Collection[bytes]) -> None:
        for name in names:
            if self._buckets.get(name).stops_writes:
                raise being_converted(name)

    # For the node that changes a bucket.

    async def hold(self, name: bytes, nodes: Collection[NodeId]) -> dict[NodeId, PauseReply]:
        """Hold a bucket's writes on some nodes, until ``sync_metadata`` or until the lease expires.

        Commands that are already running continue.

        Raises:
            Unavailable: A node does not answer. The other nodes have answered.
        """
        return await self._ask_all(nodes, PauseRequest(name).with_action(PauseAction.HOLD))

    async def sync_metadata(self, name: bytes, nodes: Collection[NodeId]) -> dict[NodeId, PauseReply]:
        """Exchange a bucket's metadata with some nodes, and end this node's holds there.

        During the pause of a conversion, each node replies only when its requests have ended. Raises as
        ``hold``.
        """
        release = PauseRequest(name).with_action(PauseAction.RELEASE)
        return await self._ask_all(nodes, self._with_metadata(release))

    def _with_metadata(self, request: PauseRequest) -> PauseRequest:
        # Only a stored bucket can be exported. A full disk may have kept this node from storing a new one.
        names = [request.bucket] if request.bucket in self._buckets.by_name else []
        return replace(request, metadata=self._buckets.export(names))

    @asynccontextmanager
    async def pause_and_replicate(
        self, request: PauseRequest, repairing: Collection[NodeId]
    ) -> AsyncIterator[None]:
        """Run a block while a bucket is paused, and all running nodes have replicated its writes.

        This is the hand-over between sites. The nodes get the bucket's new metadata before writes resume.

        The block must not wait for anything slow, because nothing renews the holds while it runs. After
        ``lease_ms`` clients write again, under the old metadata.

        Args:
            request: Names the bucket, and in a failback the nodes. This method sets the other fields.
            repairing: These nodes run anti-entropy first, because a node that has crashed leaves no hints.
        Raises:
            Unavailable: A node does not answer, or still has writes to send. The block has not run.
        """
        # This hold must carry no metadata, or a failback would remove the marks before the nodes are drained.
        hold = request.with_action(PauseAction.HOLD)
        running_at_repair = self._running()
        outcomes = await self._endpoint.ask_all(
            repairing, request.with_action(PauseAction.REPAIR), timeout_ms=_REPAIR_TIMEOUT_MS
        )
        all_replies(outcomes, _unconfirmed)
        nodes = self._running()
        try:
            for attempt in range(_REPLICATION_ATTEMPTS):
                if attempt > 0:
                    # Some node was not drained. Let clients write while it delivers its hints, and try again.
                    await self._resume(nodes, request)
                    await asyncio.sleep(_LEASE_MS / 1000)
                    nodes = self._running()
                # A node that was unreachable during anti-entropy may have writes that the returning nodes
                # lack.
                if request.is_failback and (new := nodes - running_at_repair):
                    raise Unavailable(f"node {min(new)} came back up after anti-entropy started")
                undrained = await self._hold_and_drain(nodes, hold)
                if not undrained:
                    break
            if undrained:
                raise Unavailable(
                    f"node {undrained[0]} still has writes to replicate, as `sadik hints` shows; "
                    "nothing was done"
                )
            yield
            # Renew the holds with the new metadata. In a failback, this removes the stale marks. Gossip
            # brings the metadata to a node that does not respond now.
            with suppress(Unavailable):
                await self._ask_all(nodes, self._with_metadata(hold))
        except SadikError:
            # This is no `finally`, because a cancelled task must send nothing more. Its holds expire.
            await self._resume(nodes, request)
            raise
        await self._resume(nodes, request)

    async def _hold_and_drain(self, nodes: Collection[NodeId], hold: PauseRequest) -> list[NodeId]:
        """Hold the writes on some nodes. Returns the nodes that still have writes to replicate."""
        # The first round drains the clients' requests, and the second the writes that these forwarded.
        await self._ask_all(nodes, hold)
        replies = await self._ask_all(nodes, hold)
        return [node for node, reply in replies.items() if not reply.is_drained]

    async def _resume(self, nodes: Collection[NodeId], request: PauseRequest) -> None:
        """End the holds before their leases do."""
        with suppress(Unavailable):
            await self._ask_all(nodes, self._with_metadata(request.with_action(PauseAction.RELEASE)))

    async def _ask_all(self, nodes: Collection[NodeId], request: PauseRequest) -> dict[NodeId, PauseReply]:
        # During a conversion, the receiver may wait `_drain_ms` for its requests before it replies.
        timeout_ms = 2 * self._drain_ms if self._buckets.get(request.bucket).is_converting else None
        outcomes = await self._endpoint.ask_all(sorted(nodes), request, timeout_ms=timeout_ms)
        for node, reply in replies_in(outcomes).items():
            if node != self._peers.node:
                self._buckets.merge(reply.metadata)
        return all_replies(outcomes, _unconfirmed)

    # For all nodes.

    async def _answer(self, sender: NodeId, request: PauseRequest) -> PauseReply:
        """Serve a PAUSE call: merge its metadata, do what it asks, and report this node's state."""
        name = request.bucket
        # This stores the bucket if it is new here.
        bucket = self._buckets.for_merge(name)
        if request.metadata:
            self._buckets.merge(request.metadata)
        holder = f"{sender} failback" if request.is_failback else sender
        is_drained = False
        match request.action:
            case PauseAction.REPAIR:
                if not await self._anti_entropy.compare_with_live(_REPAIR_TIMEOUT_MS):
                    raise Unavailable("anti-entropy with the live nodes did not complete")
            case PauseAction.HOLD:
                is_drained = await self._serve_hold(request, holder)
            case PauseAction.RELEASE:
                self.release_here(name, holder)
        conversion = bucket.conversion
        # The members that were down when the conversion began. Only a conversion that copies no keys can
        # leave any out.
        absent = {*conversion.absent} if conversion and bucket.is_converting else set()
        if conversion and conversion.stops_writes and request.action is not PauseAction.HOLD:
            await self._confirm_conversion_pause(bucket, conversion, absent)
        # The driver waits until no node has hints. Those for absent members cannot be delivered meanwhile.
        has_hints_only_for_absent = bool(absent) and absent.issuperset(self._hints.waiting)
        spaces = bucket.space, bucket.space | ELEMENTS
        return PauseReply(
            metadata=self._buckets.export([name]),
            actor=self._store.actor,
            has_records=any(map(self._store.engine.count_bytes, spaces)),
            has_hints=self._hints.has_sets and not has_hints_only_for_absent,
            usage=self._meter.usage(bucket),
            is_drained=is_drained,
        )

    async def _confirm_conversion_pause(
        self, bucket: Bucket, conversion: Conversion, absent: set[NodeId]
    ) -> None:
        """Return once no write is in flight on this node, and a power failure cannot undo the pause.

        The steps depend on the phase, and on whether the conversion copies keys::

            phase                       copy   refuses if an absent member is up   drains   syncs
            PAUSED, PREPARED            yes    (none is absent)                    yes      no
            SWITCHED (`is_switching`)   yes    (none is absent)                    no       yes
            PAUSED, PREPARED            no     yes                                 yes      yes
            FILLING                     no     no                                  yes      yes

        Raises:
            Unavailable: The pause cannot be confirmed.
        """
        # An absent member that is linked again does not know of the pause, and could write to a bucket that
        # the driver takes for empty. So refuse, which cancels the conversion. A member that gets its link
        # later learns of the pause before it can reach a quorum.
        can_be_cancelled = conversion.phase <= ConversionPhase.PREPARED
        if can_be_cancelled and (returned := [node for node in absent if self._peers.is_up(node)]):
            raise Unavailable(f"node {min(returned)} is reachable and must take part in the conversion")
        await self.before_reply(bucket.name)
        # At the switch to a staged copy there is nothing to wait for, because the bucket was drained in the
        # phase PAUSED.
        if not conversion.is_switching and not await self._barrier.requests_ended(self._drain_ms):
            raise Unavailable("timed out waiting for in-flight requests")
        # With a copy, each member syncs when it prepares that copy (`features/conversions/participant.py`),
        # so only the switch needs a sync here.
        has_copy = conversion.generation != 0
        if conversion.is_switching or not has_copy:
            # The log is ordered, so syncing this record makes all earlier ones durable too.
            await self._sync.on_disk(self._buckets.store(bucket))

    async def _serve_hold(self, request: PauseRequest, holder: str) -> bool:
        """Start or renew a hold. Returns True if this node's writes have reached the nodes that need them."""
        name, me = request.bucket, self._peers.node
        # Once the lease has run out, clients may have written again. An unpaused node never has a lease, so
        # it removes no marks. If it has gained some meanwhile, the next failback includes it.
        is_hold_unbroken = (name, holder) in self._leases
        if me in request.unpaused:
            have_requests_ended = await self._requests_ended()
        else:
            have_requests_ended = await self.hold_here(name, holder)
        recipients = {*request.returning} if request.is_failback else self._running()
        are_hints_delivered = (recipients - {me}).isdisjoint(self._hints.waiting)
        # Removing the stale marks lets the returning nodes serve again. After a broken hold, or while hints
        # wait for them, they could lack a write that the fallback site has acknowledged. The marks then stay,
        # and the failback is repeated.
        if request.ends_failback and is_hold_unbroken and are_hints_delivered:
            await self._finish_failback(name, request.returning)
        return have_requests_ended and are_hints_delivered

    async def hold_here(self, name: bytes, holder: str = "") -> bool:
        """Hold back the writes of this node's clients for one lease. True once the requests in flight end."""
        # Store the bucket if it is new here, because only a stored bucket keeps `is_held`.
        self._buckets.for_merge(name)
        if (lease := self._leases.get((name, holder))) is not None:
            lease.cancel()
        loop = asyncio.get_running_loop()
        self._leases[name, holder] = loop.call_later(self.lease_ms / 1000, self.release_here, name, holder)
        self._update_hold(name)
        return await self._requests_ended()

    async def _requests_ended(self) -> bool:
        return await self._barrier.requests_ended(
            _HOLD_WAIT_MS + self._peers.limits.extra_ms(_REQUEST_ROUND_TRIPS)
        )

    def release_here(self, name: bytes, holder: str = "") -> None:
        """End one hold. Writes resume when the bucket has no other holder."""
        if (lease := self._leases.pop((name, holder), None)) is not None:
            lease.cancel()
            self._update_hold(name)
        self.on_bucket(name)

    def _update_hold(self, name: bytes) -> None:
        bucket = self._buckets.by_name[name]
        bucket.is_held = any(held == name for held, _ in self._leases)
        self._buckets.update_pause(bucket)


def _unconfirmed(node: NodeId, error: SadikError) -> Unavailable:
    """Name the node in its error, and drop the part after ";", which states the outcome at that node."""
    return Unavailable(f"node {node} did not confirm the write pause: {cause_of(error)}")


async def wait_for_switch(buckets: BucketRegistry, name: bytes) -> None:
    """Wait until a conversion has switched to the bucket's new key digests on all nodes.

    Raises ``Unavailable`` after ``TIMEOUT_MS``.
    """
    if buckets.get(name).stops_reads and not await until(
        lambda: not buckets.get(name).stops_reads, TIMEOUT_MS
    ):
        raise being_converted(name)


def being_converted(name: bytes) -> Unavailable:
    """The refusal of a request that a conversion keeps from running."""
    return Unavailable(
        f"bucket {repr(name)[1:]} is being converted, as `sadik doctor` shows; nothing was done"
    )
