"""The conversion protocol, as run by its coordinator, which is called the *driver*.

Purpose: a conversion changes a bucket's key placement or consistency mode while it is in use, or removes the
bucket. Either change gives the keys new digests, so the members build a *staged copy* of the bucket while
clients write. A short pause follows, for the last changes and a two-phase commit.

Messages: the driver sends all members CONVERT steps (``messages.py``), which ``participant.py`` executes. It
sends them the phase in PAUSE calls (``node/keyspace/pauses.py``). Their replies say whether they have records
of the bucket, or hints of any bucket, and bring any later phase that they know. Gossip also spreads the
phase. It keeps the greater of two states, so a member cancels a conversion by storing the phase OVER.

States: the phase is stored in the bucket's metadata (``Conversion``). ``service.py`` recovers from each.

phase     steps                   what happens                               who may cancel
COPYING   STAGE, COPY, CATCH_UP   members copy the keys; clients continue    an operator, or any member
PAUSED    SEAL, FINISH            requests drain; the last changes are sent  any member
PREPARED  PREPARE                 the copy is on all disks                   the driver
SWITCHED                          the copy has become the bucket             no one
FILLING                           replaces SWITCHED if no keys are copied    no one
OVER                              the conversion has ended or was cancelled

Invariants:

- Until the driver switches, the bucket is untouched, and any failure only cancels the conversion.
- The driver switches only after every participating member has confirmed PREPARED.
- No hint holds a write of the bucket when the copy is sealed, because the copy would lack that write.

An empty bucket needs no copy, and neither does a removal. They go through PAUSED, PREPARED, FILLING and OVER,
without any steps. Only these two can proceed while members are down (``late_writes.py``). A *spare* bucket
holds the keys of a conversion that an earlier version of Sadik began.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from sadik.comms.endpoint import all_replies
from sadik.comms.peers import Peers
from sadik.env.awaiting import until
from sadik.errors import NOTHING_DONE, InvalidRequest, LimitReached, SadikError, Unavailable, cause_of
from sadik.features.capacity import bucket_shortages
from sadik.features.consistent.leader_requests import LeaderRequests
from sadik.features.conversions.messages import Action, ConvertReply, ConvertRequest, Step
from sadik.features.conversions.participant import ConversionParticipant, source_of
from sadik.features.keyspace.flushing import BucketFlusher
from sadik.ids import NodeId, node_of
from sadik.members import levels
from sadik.members.membership import Membership
from sadik.members.state import absence_advice
from sadik.node.background import WorkProgress
from sadik.node.buckets.bucket import Conversion, ConversionPhase
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.store import Store
from sadik.node.keyspace.messages import PauseReply
from sadik.node.keyspace.pauses import WritePauses, being_converted
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import quorum_sizes_of

log = logging.getLogger("sadik.buckets")

NO_PROGRESS: Final = WorkProgress("conversion")


class _Outdated(Unavailable):
    """Clients have changed the bucket in a way that requires another attempt."""


_CANCELLED: Final = "an operator or another node has cancelled the conversion"
_ATTEMPTS: Final = 5
_CATCH_UPS_MAX: Final = 8
_CAUGHT_UP_NS: Final = 50_000_000
"""The pause begins once a round of catching up with the changes takes less than this."""
PAUSED_MS: Final = 10_000
"""The timeout of a step that clients wait for."""
_SEND_WEIGHT: Final = 2
"""Sending a record takes about this many times as long as comparing it."""
_HINTS_ROUNDS: Final = 40
"""How often the driver polls for undelivered hints before it gives up. It polls less while clients wait."""
_PAUSED_HINTS_ROUNDS: Final = 4
_HINTS_PAUSE_S: Final = 0.25
_OPEN_MS: Final = 10_000
_OPEN_ROUND_TRIPS: Final = 12
"""Enough for two elections, because the first one may fail."""


class ConversionDriver:
    """Takes all members through the phases of a conversion. ``service.py`` runs its coroutines as tasks.

    Attributes:
        progress: By bucket, the progress of the copy.
    """

    def __init__(
        self,
        members: Membership,
        store: Store,
        pauses: WritePauses,
        participant: ConversionParticipant,
        flusher: BucketFlusher,
        strong: LeaderRequests,
        peers: Peers,
    ) -> None:
        self.progress: dict[bytes, WorkProgress] = {}
        self._me = peers.node
        self._members = members
        self._store, self._buckets = store, store.buckets
        self._pauses = pauses
        self._participant = participant
        self._now_ns = store.clock.monotonic_ns
        self._flusher = flusher
        self._strong = strong
        self._is_up, self._limits = peers.is_up, peers.limits

    async def begin(self, name: bytes, target: bytes, named: tuple[str, ...]) -> None:
        """Run a new conversion to its end. ``target`` is the properties as JSON; empty for a removal."""
        try:
            conversion = await self._run_to_commit_point(name, target, named)
        except SadikError as error:
            await self.announce(name)
            kind = type(error) if isinstance(error, InvalidRequest) else Unavailable
            raise kind(f"{cause_of(error)}; {NOTHING_DONE}") from error
        try:
            await self.complete(name, conversion)
        except SadikError as error:
            text = f"{cause_of(error)}; requests to the bucket wait until the conversion resumes"
            raise Unavailable(f"{text} automatically", maybe_applied=True) from error

    async def _run_to_commit_point(self, name: bytes, target: bytes, named: tuple[str, ...]) -> Conversion:
        """Bring a conversion to its commit point, after which it can no longer be cancelled."""
        copies, attempts = False, 0
        while True:
            absent = self.skippable_members(name, removes=not target)
            # Hold first, so that multi-step commands can finish. The conversion would interrupt them.
            replies = await self._pauses.hold(name, self.require_all_members(absent))
            if self._buckets.get(name).is_converting:
                raise being_converted(name)
            # A removal has no `target`, and copies nothing. Once an attempt has found keys, all later ones
            # copy.
            copies |= bool(target) and any(reply.has_records for reply in replies.values())
            try:
                return await self._attempt(name, target, named, copies=copies, absent=absent)
            except _Outdated:
                copies, attempts = True, attempts + 1
                if attempts == _ATTEMPTS:
                    raise

    async def _attempt(
        self,
        name: bytes,
        target: bytes,
        named: tuple[str, ...],
        *,
        copies: bool,
        has_spare: bool = False,
        absent: tuple[NodeId, ...] = (),
    ) -> Conversion:
        """Publish a new conversion, and run it to its commit point. A failure cancels it.

        Args:
            copies: The bucket has keys, which must be copied.
            has_spare: The keys are in the bucket's spare.
            absent: The members that are down, and are left out.
        Raises:
            _Outdated: The caller should make another attempt, with a copy.
        """
        bucket = self._buckets.get(name)
        # Gossip keeps the conversion with the greater timestamp, so this one must exceed its predecessor,
        # even if that came from a faster clock.
        timestamp = max(
            self._store.timestamp_above(0), bucket.conversion.stamp + 1 if bucket.conversion else 0
        )
        conversion = Conversion(
            timestamp, ConversionPhase.PAUSED, 0, self._me, has_spare, target, named=named
        )
        if bucket.conversion:
            conversion = replace(conversion, missed=bucket.conversion.missed)
        # The generation rises although nothing is copied, so that replicas reject what the absent members
        # later send under the old digests.
        if absent and not copies:
            conversion = replace(conversion, absent=absent, next_generation=bucket.generation + 1)
        if copies:
            self.require_all_members()
            conversion = replace(conversion, phase=ConversionPhase.COPYING, generation=bucket.generation + 1)
        self._buckets.convert(name, conversion)
        flushed_at = source_of(self._buckets, name).flushed_at
        try:
            return await (
                self._copy(name, conversion, flushed_at) if copies else self._pause_empty(name, conversion)
            )
        except SadikError as error:
            # Leave the state alone if a rival conversion has replaced this one, or it is already cancelled.
            if (
                known := self.conversion_of(name)
            ).stamp != timestamp or known.phase > ConversionPhase.PREPARED:
                raise Unavailable(_CANCELLED) from error
            self._buckets.convert(name, known.cancelled())
            if copies:
                # The replies also bring any flush that this node has not learned of yet.
                await self.announce(name)
                if source_of(self._buckets, name).flushed_at != flushed_at:
                    raise _Outdated("the bucket was flushed during every conversion attempt") from error
            raise

    async def _pause_empty(self, name: bytes, conversion: Conversion) -> Conversion:
        """Bring a conversion without a copy to FILLING. Raises ``_Outdated`` if the bucket has got keys."""
        await self._propose_phase(name, conversion)
        await self._wait_for_hints(name, conversion, _HINTS_ROUNDS)
        conversion = self._advance(name, conversion, ConversionPhase.PREPARED)
        replies = await self._propose_phase(name, conversion)
        # A write may have arrived before the pause, or as a hint during it. Only now have all members drained
        # both, so only these replies prove that the bucket is empty.
        if conversion.target and any(reply.has_records for reply in replies.values()):
            raise _Outdated("the bucket was written to during the conversion and is no longer empty")
        bucket, missed = self._buckets.get(name), conversion.missed
        # Tell the absent members to keep their late writes (`late_writes.py`). A removal does not, so that
        # they discard them.
        if conversion.target and conversion.absent:
            missed = missed.extended(bucket.generation, bucket.flushed_at, conversion.absent)
        return self._advance(name, conversion, ConversionPhase.FILLING, missed=missed)

    async def _copy(self, name: bytes, conversion: Conversion, flushed_at: int) -> Conversion:
        """Have all members stage a complete copy of a bucket, and switch this node to it."""
        bucket, target = self._buckets.get(name), conversion.properties
        assert target is not None
        replies = await self._wait_for_hints(name, conversion, _HINTS_ROUNDS)
        # The senders and the new replicas are chosen once, from one layout. So it must be settled, and each
        # step fails if it has changed.
        if not await until(lambda: self._members.view.layout.is_settled, 1000 + self._limits.extra_ms(2)):
            raise InvalidRequest("rebalancing is still in progress: check it with `sadik moves`")
        self._check_capacity(name, target, replies)
        layout = self._members.view.layout.mark

        async def ask(action: Action, timestamp: int = 0) -> list[ConvertReply]:
            request = ConvertRequest(name, conversion.stamp, Step(action, layout, flushed_at, timestamp))
            timeout_ms = None if conversion.phase == ConversionPhase.COPYING else PAUSED_MS
            outcomes = await self._participant.endpoint.ask_all(replies, request, timeout_ms=timeout_ms)
            self._check_unchanged(name, conversion)
            return list(all_replies(outcomes).values())

        # COPYING: send all pages, and then the changes, until little is left for the pause.
        await ask(Action.STAGE)
        # The number of records on all replicas. It serves only for the progress report.
        held = sum(reply.usage.data.records for reply in replies.values() if reply.usage)
        await self._copy_pages(name, ask, held / self._members.view.effective_n(bucket.properties.n))
        await self._wait_for_hints(name, conversion, _HINTS_ROUNDS)
        for _ in range(_CATCH_UPS_MAX):
            began_ns = self._now_ns()
            await ask(Action.CATCH_UP)
            if self._now_ns() - began_ns < _CAUGHT_UP_NS + self._limits.extra_ns(2):
                break

        # PAUSED: stop the clients' requests, and send the last changes. The hold comes first, so that
        # multi-step commands can finish.
        await self._pauses.hold(name, self.require_all_members())
        conversion = self._advance(name, conversion, ConversionPhase.PAUSED)
        await self._propose_phase(name, conversion)
        await self._wait_for_hints(name, conversion, _PAUSED_HINTS_ROUNDS)
        # These are two rounds, because a sender's last changes must include what the other replicas push to
        # it during SEAL.
        await ask(Action.SEAL)
        timestamp = max(reply.stamp for reply in await ask(Action.FINISH))
        conversion = self._advance(name, conversion, ConversionPhase.PREPARED)
        await ask(Action.PREPARE, timestamp)

        # The commit point: this node stores the new properties together with the phase SWITCHED. A strongly
        # consistent bucket has no flush timestamp, so the senders have left the flushed values out.
        conversion, flushed_at = (
            replace(conversion, phase=ConversionPhase.SWITCHED),
            0 if target.consistent else flushed_at,
        )
        self._buckets.set_properties(
            name,
            target,
            self._store.timestamp_above(0),
            conversion.named or None,
            conversion=conversion,
            generation=conversion.generation,
            flushed_at=flushed_at,
        )
        return conversion

    async def _copy_pages(
        self, name: bytes, ask: Callable[[Action], Awaitable[list[ConvertReply]]], records: float
    ) -> None:
        """Wait until all pages are sent and compared, and note the progress."""
        began_ns, replies = self._now_ns(), await ask(Action.COPY)
        while not all(reply.is_copied for reply in replies):
            done = sum(_SEND_WEIGHT * reply.sent + reply.checked for reply in replies)
            part = done / (_SEND_WEIGHT + 1) / max(1, records)
            self.progress[name] = WorkProgress.of(NO_PROGRESS.name, part, self._now_ns() - began_ns)
            replies = await ask(Action.COPY)
        self.progress[name] = WorkProgress.of(NO_PROGRESS.name, 1, 0)

    async def _wait_for_hints(
        self, name: bytes, conversion: Conversion, rounds: int
    ) -> dict[NodeId, PauseReply]:
        """Poll the members until no hint holds a write that all replicas may lack; return their replies."""
        for _ in range(rounds):
            replies = await self._propose_phase(name, conversion)
            if not (keepers := [node for node, reply in replies.items() if reply.has_hints]):
                return replies
            await asyncio.sleep(_HINTS_PAUSE_S)
        raise Unavailable(f"node {keepers[0]} has hints to deliver: wait for them with `sadik hints --wait`")

    def _check_capacity(
        self, name: bytes, target: BucketProperties, replies: dict[NodeId, PauseReply]
    ) -> None:
        """Raise ``LimitReached`` unless the copy fits."""
        view, usages = (
            self._members.view,
            {node: reply.usage for node, reply in replies.items() if reply.usage},
        )
        if shortages := bucket_shortages(
            view, usages, self._buckets.get(name).properties, target, is_copy=True
        ):
            raise LimitReached(f"cannot copy the bucket: {shortages[0]}")

    async def cancel_orphan(self, name: bytes, conversion: Conversion) -> None:
        """Cancel a copy whose driver is down, on a node that has staged no part of it.

        The driver may have continued without this node. In that case the other members report a later phase,
        and nothing is cancelled.
        """
        others = self._members.present() - {conversion.driver, self._me}
        # A node that has just joined, and is not in the layout yet (`me` is negative), may only lack its link
        # to the driver. It waits unless the driver has left the cluster.
        if self._members.view.me >= 0 or conversion.driver not in self._members.present():
            await self._pauses.sync_metadata(name, others)
            if self.conversion_of(name) == conversion:
                self._buckets.convert(name, conversion.cancelled())

    async def complete(self, name: bytes, conversion: Conversion) -> None:
        """Complete or abort a conversion that only its driver can end, even after a restart or takeover."""
        if conversion.phase == ConversionPhase.PREPARED:
            # This fails if a member has seen a switch that this node has lost, which prevents the abort.
            await self._propose_phase(name, conversion)
            self._buckets.convert(name, conversion.cancelled())
            await self.announce(name)
            return
        if conversion.are_keys_in_spare:
            await self._propose_phase(name, conversion)
            conversion = await self._attempt(
                name, conversion.target, conversion.named, copies=True, has_spare=True
            )
        elif conversion.phase == ConversionPhase.FILLING:
            await self._change_empty(name, conversion)
        await self.end(name, conversion)
        if self._buckets.get(name).is_strong:
            open_ms = _OPEN_MS + self._limits.extra_ms(_OPEN_ROUND_TRIPS)
            await self._strong.wait_until_open(name, RequestOptions(timeout_ms=open_ms))

    async def _change_empty(self, name: bytes, conversion: Conversion) -> None:
        """Give a bucket without records its new properties, or empty and remove a bucket."""
        buckets, timestamp = self._buckets, partial(self._store.timestamp_above, 0)
        generation = conversion.next_generation if conversion.absent else None
        if (target := conversion.properties) is not None:
            # A strongly consistent bucket has no flush timestamp. The registry resets it on a change of
            # consistency, but not if the generation changes too.
            flushed_at = 0 if conversion.absent and target.consistent else None
            buckets.set_properties(
                name,
                target,
                timestamp(),
                conversion.named or None,
                generation=generation,
                flushed_at=flushed_at,
            )
        else:
            if buckets.get(name).is_strong:
                # All replicas must drop their records before any replica starts afresh.
                buckets.set_properties(
                    name, replace(buckets.get(name).properties, consistent=False), timestamp()
                )
            if any(reply.has_records for reply in (await self._propose_phase(name, conversion)).values()):
                await self._flusher.flush_paused(name)
            buckets.remove(name, timestamp(), generation=generation)
        await self._propose_phase(name, conversion)

    async def end(self, name: bytes, conversion: Conversion) -> None:
        """Announce the switch, if there is one, and then the phase OVER, which resumes all requests."""
        if conversion.is_switching:
            # A member that misses the switch is sealed and runs no commands, so the others can continue.
            await self.announce(name)
        # Another member may have ended the conversion meanwhile, or begun a new one.
        if self.conversion_of(name) == conversion:
            self._advance(name, conversion, ConversionPhase.OVER)
        await self.announce(name)

    async def remove_spare(self, spare: bytes) -> None:
        """Flush and remove a spare bucket."""
        await self._flusher.flush_paused(spare)
        self._buckets.remove(spare, self._store.timestamp_above(0))

    # Agreement between the members.

    def conversion_of(self, name: bytes) -> Conversion:
        conversion = self._buckets.get(name).conversion
        assert conversion is not None, "the bucket was never converted"
        return conversion

    def skippable_members(self, name: bytes, *, removes: bool) -> tuple[NodeId, ...]:
        """Return the members that are down, if a change without a copy can do without them; else ``()``."""
        members, bucket = self._members, self._buckets.get(name)
        absent = tuple(sorted(members.absent()))
        if not absent or not members.view.layout.is_settled or not members.has_level(levels.ABSENCES):
            return ()
        # `node_of` counts the processes of a multi-process node once.
        down, targets = len({*map(node_of, absent)}), members.view.targets(bucket.properties.n, name)
        # A majority of the nodes, and of each partition's primaries, must be up.
        if (
            2 * down >= len({*map(node_of, members.present())})
            or 2 * targets.live_primaries.min() <= targets.n
        ):
            return ()
        # W absent nodes could hold acknowledged writes of a bucket that looks empty.
        return (
            absent
            if removes or down < quorum_sizes_of(bucket.properties, None, targets.n).acknowledged_min
            else ()
        )

    def require_all_members(self, but: tuple[NodeId, ...] = ()) -> set[NodeId]:
        """Return all members except ``but``, as any may have clients. ``Unavailable`` if one is down."""
        members = self._members.present().difference(but) | {self._me}
        if down := sorted(node for node in members if node != self._me and not self._is_up(node)):
            advice = absence_advice(down, self._members.view.layout.names)
            raise Unavailable(
                f"conversion requires all nodes, but {', '.join(down)} cannot be reached: {advice}"
            )
        return members

    def _check_unchanged(self, name: bytes, conversion: Conversion) -> None:
        """Raise ``Unavailable`` if the conversion was cancelled or replaced meanwhile."""
        if self.conversion_of(name) != conversion:
            raise Unavailable(_CANCELLED)

    def _advance(
        self, name: bytes, conversion: Conversion, phase: ConversionPhase, **fields: Any
    ) -> Conversion:
        """Store the next phase in this node's metadata of the bucket, and return the new state."""
        self._check_unchanged(name, conversion)
        conversion = replace(conversion, phase=phase, **fields)
        self._buckets.convert(name, conversion)
        return conversion

    async def _propose_phase(self, name: bytes, conversion: Conversion) -> dict[NodeId, PauseReply]:
        """Have all members confirm a phase. Raises ``Unavailable`` if one is down or has cancelled."""
        replies = await self._pauses.sync_metadata(name, self.require_all_members(conversion.absent))
        self._check_unchanged(name, conversion)
        return replies

    async def announce(self, name: bytes) -> None:
        """Send the phase to the nodes that are up. Gossip reaches any node that does not reply."""
        nodes = [
            node for node in self._members.present() | {self._me} if node == self._me or self._is_up(node)
        ]
        try:
            await self._pauses.sync_metadata(name, nodes)
        except Unavailable as error:
            log.info("cannot announce the conversion phase to all nodes; relying on gossip: %s", error)
