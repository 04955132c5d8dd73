"""The flush protocol (FLUSHDB) for eventually consistent buckets.

A flush deletes no records one by one. It sets the bucket's *flush timestamp* (``Bucket.flushed_at``), which
hides every value at or below it. A node that writes above the flush timestamp before it has learned of it
would build on flushed data: an INCR would return the flushed number plus one. So the flushing node runs four
rounds of ``TruncateRequest`` (``messages.py``) with all reachable nodes:

1. Hold: each node pauses its clients' writes to the bucket, and waits for those in flight. The pause is a
   lease, which expires if the flushing node fails.

2. Query: each node reports the highest timestamp that it may have in the bucket. The flushing node picks a
   flush timestamp above all of them.

3. Apply: each node durably stores the flush timestamp. The flushing node does so last.

4. Release: each node resumes writes.

Invariant: every write that was acknowledged before the flush began is hidden, and no write that begins after
its reply is. The query gives the first half. The second holds because a node gives each write a timestamp
above its bucket's flush timestamp, or else fails it (``node/data/records.py``). Neither half needs the holds,
which affect only the writes that are concurrent with the flush.

A flush needs a majority of the primaries of every partition. A node that is reachable only through another
node gets its requests relayed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from sadik.causality.clock import TIMESTAMP_MAX
from sadik.comms.endpoint import Endpoint, all_replies, replies_in
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.errors import NOTHING_DONE, QuorumMissed, SadikError, Unavailable, cause_of
from sadik.features.keyspace.messages import FlushRound, TruncateReply, TruncateRequest
from sadik.ids import NodeId, timestamp_at
from sadik.kernels import versions
from sadik.members.membership import Membership
from sadik.node.buckets.bucket import ELEMENTS, Bucket
from sadik.node.data.items import digest_of_key
from sadik.node.data.store import Store
from sadik.node.keyspace.pauses import WritePauses, being_converted
from sadik.node.ranges import LAST_DIGEST
from sadik.storage.engine import Engine
from sadik.storage.service import SyncService

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024
_HOLD_ATTEMPTS: Final = 5


class BucketFlusher:
    """Flushes buckets on all nodes, and takes part in the flushes of other nodes."""

    def __init__(
        self,
        members: Membership,
        store: Store,
        sync: SyncService,
        peers: Peers,
        pauses: WritePauses,
        timeout_ms: int,
    ) -> None:
        self._me = peers.node
        self._members = members
        self._store, self._buckets = store, store.buckets
        self._sync = sync
        self._pauses = pauses
        self._count = 0
        # Allow four round trips, because a hold waits for the requests in flight, and may be relayed.
        self._endpoint = Endpoint(
            peers,
            Kind.TRUNCATE,
            TruncateRequest,
            TruncateReply,
            self._answer,
            timeout_ms=timeout_ms,
            round_trips=4,
        )

    def check_quorum(self, name: bytes) -> None:
        """Raise ``QuorumMissed`` unless a majority of the primaries of each key is up.

        Fallbacks and a lower W do not count: the other primaries could still acknowledge writes.
        """
        view, bucket = self._members.view, self._buckets.get(name)
        reading = view.targets(bucket.properties.n, name)
        for targets in filter(None, (reading, reading.also)):
            partition = int(targets.live_primaries.argmin())
            if bucket.properties.together:
                partition = view.partition_of(digest_of_key(bucket, b""))
            live, required = int(targets.live_primaries[partition]), targets.n // 2 + 1
            if live < required:
                text = f"a flush needs {required} replicas of partition {partition}, but reaches only {live}"
                raise QuorumMissed(f"{text}; {NOTHING_DONE}", required=required, received=live)

    async def flush(self, name: bytes) -> None:
        """Hide everything that is in a bucket now, on every live node, before this returns.

        A flush is O(1), except in the first moments after a restart. A node that is down gets the flush
        timestamp with the bucket's metadata, from the gossip that must precede its counting as up.

        Raises:
            ClockError: No timestamp can be issued above all stored ones, because a wall clock went back.
            Unavailable: Nothing was done, because there is no quorum, a live node did not answer, or its
                clock is too far behind. Or the outcome is unknown, because a node did not confirm.
        """
        # A single node needs no holds. A linked node outside the layout, such as a joining one, may have
        # clients, and so must take part.
        if self._members.view.alone and not self._members.linked():
            if self._buckets.get(name).stored:
                with self._pauses.writing([name]):
                    await self.flush_paused(name)
            return
        self._count += 1
        holder = f"{self._me} {self._count}"
        hold, release = TruncateRequest.hold(name, holder), TruncateRequest.release(name, holder)
        held: dict[NodeId, TruncateReply] = {}
        try:
            for attempts_left in reversed(range(_HOLD_ATTEMPTS)):
                began_ns = self._store.clock.monotonic_ns()
                outcomes = await self._ask([self._me, *self._members.linked()], hold)
                held = replies_in(outcomes)
                failed = outcomes.keys() - {*held}
                if attempts_left and failed and failed <= self._members.absent():
                    # These nodes have disconnected meanwhile, so the next attempt leaves them out.
                    continue
                all_replies(outcomes, _no_answer)
                # After a slow reply, the first holds might expire before the flush timestamp arrives. So
                # repeat the round in that case. After the last attempt the flush goes ahead, because the
                # invariant does not depend on the holds.
                if self._store.clock.monotonic_ns() - began_ns < self._pauses.lease_ms * 1_000_000 // 2:
                    break
            self.check_quorum(name)
            # A conversion has finished since the caller chose this protocol.
            if self._buckets.get(name).is_strong:
                raise being_converted(name)
            with self._pauses.writing([name]):
                await self.flush_paused(name)
        except SadikError:
            self._release_without_waiting(held, release)
            raise
        await self._ask([self._me, *self._members.linked()], release)

    def _release_without_waiting(self, held: dict[NodeId, TruncateReply], release: TruncateRequest) -> None:
        """End the holds of a failed flush, so that the client does not wait twice for a node that hangs."""
        self._pauses.release_here(release.bucket, release.holder)
        linked = self._members.linked()
        for node in sorted(held.keys() - {self._me}):
            relays = [relay for relay, reply in held.items() if relay in linked and node in reply.linked]
            if node in linked:
                self._endpoint.begin(node, release, lambda outcome: None)
            elif relays:
                self._endpoint.begin(relays[0], replace(release, relay_to=node), lambda outcome: None)

    async def flush_paused(self, name: bytes) -> None:
        """Run the query and apply rounds of a flush. Raises like ``flush``.

        The caller has checked the quorum and paused writes.
        """
        store, others = self._store, self._members.linked()
        asked_ns = store.clock.monotonic_ns()
        replies = all_replies(await self._ask(others, TruncateRequest.query(name)), _no_answer)
        local_reply = TruncateReply(await self._highest_timestamp(name), store.hybrid.limit())
        flushed_at = self._choose_flush_timestamp(local_reply, replies, asked_ns)
        if others:
            # Include the nodes that have connected since the query.
            await self._send_flush_timestamp(
                sorted({*others, *self._members.linked()}), TruncateRequest.apply(name, flushed_at)
            )
        else:
            # No other node writes, so no value is newer, and `truncate` may discard the bucket's whole space.
            store.ticket_last = self._buckets.truncate(name, flushed_at)
            await self._sync.durable(store.ticket_last)

    def _choose_flush_timestamp(
        self, local_reply: TruncateReply, replies: dict[NodeId, TruncateReply], asked_ns: int
    ) -> int:
        """Return a timestamp above all that the query has reported. Raises like ``flush``.

        A node's ``limit`` is the highest timestamp that its clock accepts. An older release reports 0 for
        none. The result could exceed a limit for two reasons:

        - The nodes' clocks are too far apart now. The flush is refused, and the operator can correct them.
        - A node stores a timestamp beyond its own limit, from a clock that *was* too far ahead. The flush
          must hide that value too, so it goes ahead. Such a flush timestamp advances no clock, and so affects
          no other bucket.
        """
        store = self._store
        reported = [(reply.stamp, reply.limit or TIMESTAMP_MAX) for reply in (local_reply, *replies.values())]
        within_limits = [timestamp for timestamp, limit in reported if timestamp <= limit]
        fresh = store.timestamp_above(max(within_limits, default=0))
        # A limit rises with its node's clock, so add the time since the query.
        elapsed = timestamp_at((store.clock.monotonic_ns() - asked_ns) // 1_000_000 + 1)
        for node, reply in replies.items():
            # That node would be unable to write until its clock has reached the flush timestamp.
            if reply.limit and fresh > reply.limit + elapsed:
                raise Unavailable(
                    f"the clocks of node {self._me} and node {node} are too far apart; {NOTHING_DONE}"
                )
        return max(fresh, *(timestamp + 1 for timestamp, _ in reported))

    async def _send_flush_timestamp(self, others: list[NodeId], request: TruncateRequest) -> None:
        """Run the apply round: have the other nodes and then this one store the flush timestamp."""
        outcomes = await self._ask(others, request)
        # This node comes last. If it were cut off with the only copy of the flush timestamp, its return would
        # hide the writes that the others have acknowledged meanwhile.
        if replies_in(outcomes):
            outcomes |= await self._endpoint.ask_all([self._me], request)
        all_replies(outcomes, _unconfirmed)

    async def _ask(
        self, nodes: Collection[NodeId], request: TruncateRequest
    ) -> dict[NodeId, TruncateReply | SadikError]:
        """Ask some nodes, and relay through them to nodes that only they reach.

        Those nodes must take part, because they could still get a write quorum.
        """
        outcomes = await self._endpoint.ask_all(nodes, request)
        for relay, reply in replies_in(outcomes).items():
            for node in sorted({*reply.linked} - {*outcomes, self._me}):
                relayed = await self._endpoint.ask_all([relay], replace(request, relay_to=node))
                outcomes[node] = relayed[relay]
        return outcomes

    async def _highest_timestamp(self, name: bytes) -> int:
        """Return an upper bound of the timestamps that this node has in a bucket.

        ``bound.at_start`` bounds all that it has stored before its start (``node/data/timestamp_bound.py``).
        ``Bucket.newest`` bounds what it has stored since, even timestamps too high to advance its clock.
        """
        store = self._store
        fresh = store.timestamp_above(0)
        if fresh <= store.bound.at_start:
            # An earlier run of this node may have issued higher timestamps, if it has just restarted or the
            # wall clock went back. So scan the stored timestamps. Jumping ahead to the bound instead would
            # drive the hybrid clock away from the wall clock. The scan covers this run's values too.
            greatest = 0
            for timestamp in highest_timestamps(store.engine, self._buckets.get(name)):
                greatest = max(greatest, timestamp)
                await asyncio.sleep(0)
            return max(store.hybrid.last, greatest)
        # `hybrid.last` is at least `fresh`, and so covers the earlier runs.
        return max(store.hybrid.last, self._buckets.get(name).newest)

    async def _answer(self, sender: NodeId, request: TruncateRequest) -> TruncateReply:
        """Handle one round of a flush: relay, hold, release, query or apply."""
        if request.relay_to:
            return await self._endpoint.call(request.relay_to, replace(request, relay_to=None))
        store, name, timestamp = self._store, request.bucket, request.stamp
        match request.round:
            case FlushRound.HOLD:
                await self._pauses.hold_here(name, request.holder)
            case FlushRound.QUERY:
                timestamp = await self._highest_timestamp(name)
            case FlushRound.APPLY:
                await self._apply(name, timestamp)
            case FlushRound.RELEASE:
                self._pauses.release_here(name, request.holder)
        return TruncateReply(timestamp, store.hybrid.limit(), tuple(self._members.linked()))

    async def _apply(self, name: bytes, flushed_at: int) -> None:
        """Store a flush timestamp durably."""
        store, buckets = self._store, self._buckets
        # One beyond the limit must not advance the clock (`_choose_flush_timestamp`).
        if flushed_at <= store.hybrid.limit():
            store.hybrid.observe(flushed_at)
        # Unlike `truncate`, this keeps any newer values, which a node may have written after its hold
        # expired.
        ticket = buckets.advance_flushed_at(name, flushed_at)
        if not ticket:
            # Gossip has brought the flush timestamp already, without waiting for fsync. Store the bucket
            # again to get a ticket.
            ticket = buckets.store(buckets.get(name))
        store.ticket_last = ticket
        await self._sync.durable(ticket)


def _no_answer(node: NodeId, error: SadikError) -> Unavailable:
    return Unavailable(f"node {node} is not ready to flush: {cause_of(error)}; {NOTHING_DONE}")


def _unconfirmed(node: NodeId, error: SadikError) -> Unavailable:
    text = f"node {node} did not confirm the flush: {cause_of(error)}"
    return Unavailable(text, maybe_applied=True)


def highest_timestamps(engine: Engine, bucket: Bucket) -> Iterator[int]:
    """Scan the keys and the elements of a bucket, and yield the highest timestamp of each page.

    An element may be newer than its key. If the flush timestamp missed it, it would revive its collection.
    """
    for part in (0, ELEMENTS):
        after = b""
        while bucket.stored and (
            page := engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES, bucket.space | part)
        ):
            after = page[-1].digest
            yield max(
                [versions.timestamp_max(entry.value) for entry in page if entry.value is not None], default=0
            )
