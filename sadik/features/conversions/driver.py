"""The conversion protocol, as run by its coordinator, which is called the *driver*.

Purpose: a conversion changes a bucket's key placement or consistency mode while it is in use, or removes the
bucket. The first two give the keys new digests, so the members build a *staged copy* of the bucket while
clients write. A short pause follows, for the last changes and a two-phase commit.

Messages: the driver sends all members CONVERT steps (``messages.py``), which ``participant.py`` executes. It
sends them the phase in PAUSE calls (``node/keyspace/pauses.py``). Their replies say whether they have records
of the bucket, or hints of any bucket, and bring any later phase that they know. Gossip also spreads the
phase. It keeps the greater of two states, so a member cancels a conversion by storing the phase OVER.

States: the phase is stored in the bucket's metadata (``Conversion``). ``service.py`` recovers from each.

phase     steps                  what happens                                   who may cancel
COPYING   STAGE, COPY, CATCH_UP  members copy the keys; clients continue        an operator, or any member
PAUSED    SEAL, FINISH           requests drain; the last changes are sent      any member
PREPARED  PREPARE                members make the complete copy durable         the driver
FILLING                          without a copy: the driver changes the bucket  no one
SWITCHED                         with a copy: the copy has become the bucket    no one
OVER                             the conversion has ended or was cancelled

Invariants:

- Until the driver switches, the bucket is untouched, and any failure only cancels the conversion.
- The driver switches only after every participating member has confirmed PREPARED.
- No hint holds a write of the bucket when the copy is sealed, because the copy would lack that write.

An empty bucket needs no copy, and neither does a removal. They go through PAUSED, PREPARED, FILLING and OVER,
without any steps. Only these two can proceed while members are down. Such a member may have *late writes*,
which no other node has, and saves them when it returns (``late_writes.py``).

A bucket's *generation* is an input to its digests. The kind of conversion decides whether it rises by one,
and what becomes of ``Conversion.missed``:

kind                     the new generation is in  ``missed``
copy                     ``generation``            inherited
empty, members absent    ``next_generation``       inherited, and extended to the new generation
removal, members absent  ``next_generation``       inherited
no copy, no one absent   (it does not rise)        inherited

``missed`` holds the first and last generation of an unbroken series of the second kind, the latest flush
timestamp before any of them, and their absent members. A returning member keeps its late writes only if both
its own generation and the current one lie in that series. A copy or a removal takes the generation beyond it,
and so has them discarded.

Older releases converted a bucket by moving its keys to a hidden *spare* bucket, and then, in FILLING, back
into the emptied original. If an upgrade interrupts that, only the spare has all keys (``are_keys_in_spare``).
``resume`` then runs a second conversion that copies from the spare. Clients wait throughout, and cancelling
it leads back to FILLING.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final, NamedTuple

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
from sadik.members.metadata import checked_increment
from sadik.members.state import absence_advice
from sadik.node.background import WorkProgress
from sadik.node.buckets.bucket import Conversion, ConversionPhase, MissedConversions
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


class _CopyPlan(NamedTuple):
    """The fixed inputs of one copy. A member fails each step if its layout or flush timestamp differs."""

    bucket: bytes
    members: list[NodeId]
    layout_mark: int
    flushed_at: int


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
"""The number of polls for undelivered hints before the driver gives up; fewer while clients wait."""
_PAUSED_HINTS_ROUNDS: Final = 4
_HINTS_PAUSE_S: Final = 0.25
_ELECTION_MS: Final = 10_000
_ELECTION_ROUND_TRIPS: Final = 12
"""The wait for the leaders of a new strongly consistent bucket. It allows for one failed election."""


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

    async def begin(self, name: bytes, target_json: bytes, changed: tuple[str, ...]) -> None:
        """Run a new conversion to its end.

        Args:
            target_json: The new properties; empty for a removal.
            changed: The names of the properties that the operator has set. The others keep the values that
                they have at the switch, so a concurrent change of those is not undone. Only a removal names
                none, because any other conversion changes the placement or the consistency mode.
        """
        try:
            conversion = await self._run_to_commit_point(name, target_json, changed)
        except SadikError as error:
            await self.announce(name)
            kind = type(error) if isinstance(error, InvalidRequest) else Unavailable
            raise kind(f"{cause_of(error)}; {NOTHING_DONE}") from error
        try:
            await self._finish(name, conversion)
        except SadikError as error:
            text = f"{cause_of(error)}; requests to the bucket wait until the conversion resumes"
            raise Unavailable(f"{text} automatically", maybe_applied=True) from error

    async def _run_to_commit_point(
        self, name: bytes, target_json: bytes, changed: tuple[str, ...]
    ) -> Conversion:
        """Bring a conversion to FILLING or SWITCHED, after which it can no longer be cancelled."""
        removes = not target_json
        needs_copy = False
        attempts = 0
        while True:
            absent = self.skippable_members(name, removes=removes)
            # Hold first, so that multi-step commands can finish. The conversion would interrupt them.
            replies = await self._pauses.hold(name, self.require_members_up(excluding=absent))
            if self._buckets.get(name).is_converting:
                raise being_converted(name)
            # Once an attempt has found keys, all later ones copy.
            if not removes and any(reply.has_records for reply in replies.values()):
                needs_copy = True
            try:
                conversion = self._new_conversion(
                    name, target_json, changed, copies=needs_copy, absent=absent
                )
                return await self._attempt(name, conversion)
            except _Outdated:
                needs_copy = True
                attempts += 1
                if attempts == _ATTEMPTS:
                    raise

    def _new_conversion(
        self,
        name: bytes,
        target_json: bytes,
        changed: tuple[str, ...],
        *,
        copies: bool,
        has_spare: bool = False,
        absent: tuple[NodeId, ...] = (),
    ) -> Conversion:
        """Return the first state of a conversion. Raises ``Unavailable`` if a copy lacks a member.

        Args:
            copies: The bucket has keys, which must be copied.
            has_spare: The keys are in the bucket's spare.
            absent: The members that are down, and are left out unless the conversion copies.
        """
        bucket = self._buckets.get(name)
        # Refuse now what would fail after the commit point. A removal may raise each number twice.
        timestamps = bucket.stamp, bucket.timestamps.base, *bucket.timestamps.changed.values()
        checked_increment(max(bucket.life, bucket.generation, *timestamps) + 1)
        previous = bucket.conversion
        conversion = Conversion(
            # Gossip keeps the conversion with the greater timestamp, so this one must exceed its predecessor,
            # even if that came from a faster clock.
            stamp=max(self._store.timestamp_above(0), checked_increment(previous.stamp) if previous else 0),
            phase=ConversionPhase.PAUSED,
            # A member raises this when it replaces a driver that has left (`service.py`), so that it wins in
            # gossip within the same phase. It is unrelated to the takeover of a key's coordinator.
            takeovers=0,
            driver=self._me,
            has_spare=has_spare,
            target=target_json,
            # A member may miss several conversions, and sees only the latest state when it returns.
            missed=previous.missed if previous else MissedConversions(),
            named=changed,
        )
        if copies:
            self.require_members_up()
            return replace(conversion, phase=ConversionPhase.COPYING, generation=bucket.generation + 1)
        if absent:
            # The generation rises although nothing is copied, so that replicas reject what the absent members
            # later send under the old digests.
            return replace(conversion, absent=absent, next_generation=bucket.generation + 1)
        return conversion

    async def _attempt(self, name: bytes, conversion: Conversion) -> Conversion:
        """Publish a new conversion, and run it to its commit point. A failure cancels it.

        Raises:
            _Outdated: The caller should make another attempt, with a copy.
        """
        copies = conversion.has_copy
        self._buckets.convert(name, conversion)
        flushed_at = source_of(self._buckets, name).flushed_at
        try:
            if copies:
                return await self._copy_and_switch(name, conversion, flushed_at)
            return await self._pause_empty(name, conversion)
        except SadikError as error:
            # Leave the state alone if a rival conversion has replaced this one, or it is already cancelled.
            known = self.conversion_of(name)
            if known.stamp != conversion.stamp or known.phase > ConversionPhase.PREPARED:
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
        # A removal, which has no target, does not extend `missed`, so that late writes are discarded.
        if conversion.target and conversion.absent:
            missed = missed.extended(bucket.generation, bucket.flushed_at, conversion.absent)
        return self._advance(name, conversion, ConversionPhase.FILLING, missed=missed)

    async def _copy_and_switch(self, name: bytes, conversion: Conversion, flushed_at: int) -> Conversion:
        """Have all members stage a complete copy of a bucket, and switch this node to it."""
        bucket, target = self._buckets.get(name), conversion.properties
        assert target is not None
        replies = await self._wait_for_hints(name, conversion, _HINTS_ROUNDS)
        # The senders and the new replicas are chosen once, from one layout. So it must be settled, and each
        # step fails if it has changed.
        if not await until(lambda: self._members.view.layout.is_settled, 1000 + self._limits.extra_ms(2)):
            raise InvalidRequest("rebalancing is still in progress: check it with `sadik moves`")
        self._check_capacity(name, target, replies)
        plan = _CopyPlan(name, list(replies), self._members.view.layout.mark, flushed_at)

        # COPYING: send all pages, and then the changes, until little is left for the pause.
        await self._run_step(plan, conversion, Action.STAGE)
        replica_records = sum(reply.usage.data.records for reply in replies.values() if reply.usage)
        records = replica_records / self._members.view.effective_n(bucket.properties.n)
        await self._copy_pages(plan, conversion, records)
        await self._wait_for_hints(name, conversion, _HINTS_ROUNDS)
        await self._catch_up(plan, conversion)

        # PAUSED: stop the clients' requests, and send the last changes. The hold comes first, so that
        # multi-step commands can finish.
        await self._pauses.hold(name, self.require_members_up())
        conversion = self._advance(name, conversion, ConversionPhase.PAUSED)
        await self._propose_phase(name, conversion)
        await self._wait_for_hints(name, conversion, _PAUSED_HINTS_ROUNDS)
        # These are two rounds, because a sender's last changes must include what the other replicas push to
        # it during SEAL.
        await self._run_step(plan, conversion, Action.SEAL)
        finished = await self._run_step(plan, conversion, Action.FINISH)

        # PREPARED. The leaders of a new strongly consistent bucket continue above all timestamps in the copy.
        copy_timestamp_max = max(reply.stamp for reply in finished)
        conversion = self._advance(name, conversion, ConversionPhase.PREPARED)
        await self._run_step(plan, conversion, Action.PREPARE, copy_timestamp_max)

        # The commit point: this node stores the new properties together with the phase SWITCHED. A strongly
        # consistent bucket has no flush timestamp, so the senders have left the flushed values out.
        conversion = replace(conversion, phase=ConversionPhase.SWITCHED)
        self._buckets.set_properties(
            name,
            target,
            self._store.timestamp_above(0),
            _changed_properties(conversion),
            conversion=conversion,
            generation=conversion.generation,
            flushed_at=0 if target.consistent else flushed_at,
        )
        return conversion

    async def _run_step(
        self, plan: _CopyPlan, conversion: Conversion, action: Action, copy_timestamp_max: int = 0
    ) -> list[ConvertReply]:
        """Have all members execute a step. Raises if one fails, or ``conversion`` is no longer the state."""
        step = Step(action, plan.layout_mark, plan.flushed_at, copy_timestamp_max)
        request = ConvertRequest(plan.bucket, conversion.stamp, step)
        timeout_ms = None if conversion.phase == ConversionPhase.COPYING else PAUSED_MS
        outcomes = await self._participant.endpoint.ask_all(plan.members, request, timeout_ms=timeout_ms)
        self._check_unchanged(plan.bucket, conversion)
        return list(all_replies(outcomes).values())

    async def _copy_pages(self, plan: _CopyPlan, conversion: Conversion, records: float) -> None:
        """Wait until all pages are sent and compared. The estimate ``records`` only serves the progress."""
        began_ns = self._now_ns()
        replies = await self._run_step(plan, conversion, Action.COPY)
        while not all(reply.is_copied for reply in replies):
            done = sum(_SEND_WEIGHT * reply.sent + reply.checked for reply in replies)
            part = done / (_SEND_WEIGHT + 1) / max(1, records)
            self.progress[plan.bucket] = WorkProgress.of(NO_PROGRESS.name, part, self._now_ns() - began_ns)
            replies = await self._run_step(plan, conversion, Action.COPY)
        self.progress[plan.bucket] = WorkProgress.of(NO_PROGRESS.name, 1, 0)

    async def _catch_up(self, plan: _CopyPlan, conversion: Conversion) -> None:
        """Send the changed records until a round is short, so that the pause will be short too."""
        for _ in range(_CATCH_UPS_MAX):
            began_ns = self._now_ns()
            await self._run_step(plan, conversion, Action.CATCH_UP)
            if self._now_ns() - began_ns < _CAUGHT_UP_NS + self._limits.extra_ns(2):
                return

    async def _wait_for_hints(
        self, name: bytes, conversion: Conversion, rounds: int
    ) -> dict[NodeId, PauseReply]:
        """Poll the members until none has a hint with a value, of any bucket. Returns their replies.

        Such a hint may hold a write that all replicas lack, and that the copy would then lack too.
        """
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
        usages = {node: reply.usage for node, reply in replies.items() if reply.usage}
        current = self._buckets.get(name).properties
        if shortages := bucket_shortages(self._members.view, usages, current, target, is_copy=True):
            raise LimitReached(f"cannot copy the bucket: {shortages[0]}")

    async def cancel_orphan(self, name: bytes, conversion: Conversion) -> None:
        """Cancel a copy whose driver is down, on a node that has staged no part of it.

        The driver may have continued without this node. In that case the other members report a later phase,
        and nothing is cancelled.
        """
        others = self._all_members() - {conversion.driver, self._me}
        # A node that has just joined, and is not in the layout yet (`me` is negative), may only lack its link
        # to the driver. It waits unless the driver has left the cluster.
        if self._members.view.me >= 0 or conversion.driver not in self._all_members():
            await self._pauses.sync_metadata(name, others)
            if self.conversion_of(name) == conversion:
                self._buckets.convert(name, conversion.cancelled())

    async def resume(self, name: bytes, conversion: Conversion) -> None:
        """End a conversion that this node drives, after a failure, a restart or a change of driver.

        - PREPARED: cancel it.
        - FILLING with the keys in the spare: copy them back, in a new conversion.
        - Otherwise FILLING, or SWITCHED: finish it.
        """
        if conversion.phase == ConversionPhase.PREPARED:
            # This fails if a member has seen a switch that this node has lost, which prevents the
            # cancellation.
            await self._propose_phase(name, conversion)
            self._buckets.convert(name, conversion.cancelled())
            await self.announce(name)
            return
        if conversion.are_keys_in_spare:
            await self._propose_phase(name, conversion)
            second = self._new_conversion(
                name, conversion.target, conversion.named, copies=True, has_spare=True
            )
            conversion = await self._attempt(name, second)
        await self._finish(name, conversion)

    async def _finish(self, name: bytes, conversion: Conversion) -> None:
        """Take a conversion from FILLING or SWITCHED to OVER, and wait until the bucket serves requests."""
        if conversion.phase == ConversionPhase.FILLING:
            await self._change_empty(name, conversion)
        await self.announce_outcome(name, conversion)
        if self._buckets.get(name).is_strong:
            election_ms = _ELECTION_MS + self._limits.extra_ms(_ELECTION_ROUND_TRIPS)
            await self._strong.wait_until_open(name, RequestOptions(timeout_ms=election_ms))

    async def _change_empty(self, name: bytes, conversion: Conversion) -> None:
        """Give a bucket without records its new properties, or empty and remove a bucket."""
        # For the registry, a `generation` or `flushed_at` of None keeps the current value.
        generation = conversion.next_generation if conversion.absent else None
        if (target := conversion.properties) is not None:
            # A strongly consistent bucket has no flush timestamp. The registry resets it on a change of
            # consistency, but not if the generation changes too.
            flushed_at = 0 if conversion.absent and target.consistent else None
            self._buckets.set_properties(
                name,
                target,
                self._store.timestamp_above(0),
                _changed_properties(conversion),
                generation=generation,
                flushed_at=flushed_at,
            )
        else:
            await self._empty_for_removal(name, conversion)
            self._buckets.remove(name, self._store.timestamp_above(0), generation=generation)
        await self._propose_phase(name, conversion)

    async def _empty_for_removal(self, name: bytes, conversion: Conversion) -> None:
        bucket = self._buckets.get(name)
        if bucket.is_strong:
            # Leaving the strong mode makes a replica drop its records. All must have done so before the
            # bucket is removed, after which clients may write to it again.
            eventual = replace(bucket.properties, consistent=False)
            self._buckets.set_properties(name, eventual, self._store.timestamp_above(0))
        replies = await self._propose_phase(name, conversion)
        if any(reply.has_records for reply in replies.values()):
            await self._flusher.flush_paused(name)

    async def announce_outcome(self, name: bytes, conversion: Conversion) -> None:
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

    def _all_members(self) -> set[NodeId]:
        """Return the members that have not left the cluster, including the absent ones."""
        return self._members.present()

    def skippable_members(self, name: bytes, *, removes: bool) -> tuple[NodeId, ...]:
        """Return the members that are down, if a change without a copy can do without them; else ``()``."""
        members, bucket = self._members, self._buckets.get(name)
        absent = tuple(sorted(members.absent()))
        if not absent or not members.view.layout.is_settled or not members.has_level(levels.ABSENCES):
            return ()
        # `node_of` counts the processes of a multi-process node once.
        down_count = len({node_of(member) for member in absent})
        node_count = len({node_of(member) for member in self._all_members()})
        targets = members.view.targets(bucket.properties.n, name)
        has_node_majority = 2 * down_count < node_count
        has_majority_in_each_partition = 2 * targets.live_primaries.min() > targets.n
        if not (has_node_majority and has_majority_in_each_partition):
            return ()
        # W absent nodes could hold acknowledged writes of a bucket that looks empty.
        may_hide_writes = down_count >= quorum_sizes_of(bucket.properties, None, targets.n).acknowledged_min
        return absent if removes or not may_hide_writes else ()

    def require_members_up(self, excluding: tuple[NodeId, ...] = ()) -> set[NodeId]:
        """Return all but the excluded members, as any may have clients. ``Unavailable`` if one is down."""
        members = self._all_members().difference(excluding) | {self._me}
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
        replies = await self._pauses.sync_metadata(name, self.require_members_up(excluding=conversion.absent))
        self._check_unchanged(name, conversion)
        return replies

    async def announce(self, name: bytes) -> None:
        """Send the phase to the nodes that are up. Gossip reaches any node that does not reply."""
        nodes = [node for node in self._all_members() | {self._me} if node == self._me or self._is_up(node)]
        try:
            await self._pauses.sync_metadata(name, nodes)
        except Unavailable as error:
            log.info("cannot announce the conversion phase to all nodes; relying on gossip: %s", error)


def _changed_properties(conversion: Conversion) -> tuple[str, ...] | None:
    """Return the names of the properties to set. An older release names none, and sets all (None)."""
    return conversion.named or None
