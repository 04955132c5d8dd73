"""Starts and cancels bucket conversions, and recovers those that a failure has interrupted.

``operations/bucket_changes.py`` calls ``Conversions.run``, which makes this node the *driver* (coordinator)
of a conversion. ``driver.py`` describes the protocol and its phases. A node runs at most one task per bucket.

The phase is part of the bucket's metadata, so it survives restarts. Once per second, each node examines the
unfinished conversions for which it has no task (``_resume``):

phase               this node is the driver  the driver is down  the driver has left the cluster
COPYING, PAUSED     cancel                   cancel (see below)  cancel (see below)
PREPARED            cancel                   wait                the lowest member name becomes the driver
FILLING             finish                   wait                the lowest member name becomes the driver
SWITCHED, no copy   finish                   wait                the lowest member name becomes the driver
SWITCHED to a copy  finish                   finish              finish
OVER                remove a leftover spare  nothing             nothing

Only an older release leaves a conversion in SWITCHED without a copy. ``Conversion.is_switching`` is the other
row of that phase.

A member cancels at once only if the driver cannot have switched without it. One that has joined since the
copy began asks the others first, and one that the conversion has left out as absent never cancels.

As in any two-phase commit, a member in PREPARED must wait, because the driver may already have switched. A
driver that finds itself in PREPARED may cancel, once all members confirm that they have seen no switch. In
FILLING only the driver applies the new properties. In SWITCHED they are already part of the metadata, which
any member can announce.

A *spare* is a hidden bucket in which older releases kept the keys during a conversion. If an upgrade has
interrupted one, the driver copies the keys back from the spare (``driver.py``). Writes then wait even in
COPYING. Cancelling that copy leads to FILLING instead of OVER (``Conversion.cancelled``), where the driver
begins it again. So OVER, which removes the spare, is reached only once the bucket has all keys.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from sadik.comms.peers import Peers
from sadik.env.awaiting import until
from sadik.errors import (
    NOTHING_DONE,
    InvalidRequest,
    LimitReached,
    SadikError,
    StorageError,
    Unavailable,
    cause_of,
)
from sadik.features.consistent.leader_requests import LeaderRequests
from sadik.features.conversions.driver import NO_PROGRESS, PAUSED_MS, ConversionDriver
from sadik.features.conversions.messages import Action, ConvertRequest, Step
from sadik.features.conversions.participant import ConversionParticipant
from sadik.features.keyspace.flushing import BucketFlusher
from sadik.members.membership import Membership
from sadik.members.metadata import checked_increment
from sadik.node.background import WorkProgress
from sadik.node.buckets.bucket import Conversion, ConversionPhase, spare_of
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.store import Store
from sadik.node.hooks import Feature
from sadik.node.keyspace.pauses import WritePauses, being_converted

log = logging.getLogger("sadik.buckets")

_RETRY_NS: Final = 1_000_000_000
_REBALANCING_MS: Final = 10_000
_REBALANCING_ROUND_TRIPS: Final = 20


class ConversionProgress(NamedTuple):
    """The state of a conversion at its driver.

    Attributes:
        work: The progress of the copy and its comparison.
        blocked_reason: The reason why a paused conversion cannot continue, or empty.
    """

    bucket: bytes
    work: WorkProgress = NO_PROGRESS
    blocked_reason: str = ""


class Conversions(Feature):
    """Drives conversions, and resumes or cancels them after a failure.

    Attributes:
        blocked_reasons: By bucket, the reason why a conversion that this node drives cannot continue.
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
        self.blocked_reasons: dict[bytes, str] = {}
        self._me = peers.node
        self._members = members
        self._buckets = store.buckets
        self._pauses = pauses
        self._participant = participant
        self._driver = ConversionDriver(members, store, pauses, participant, flusher, strong, peers)
        self._is_up, self._limits = peers.is_up, peers.limits
        self._tasks: dict[bytes, asyncio.Task[None]] = {}
        # An ordered set. It starts with finished conversions too, because a spare bucket may remain to be
        # removed.
        self._unfinished = {name: None for name, bucket in self._buckets.by_name.items() if bucket.conversion}
        self._retry_ns = 0
        self._is_stopping = False
        participant.on_cancel.subscribe(self._cancel_here)

    def work_in_progress(self) -> list[WorkProgress]:
        return [conversion.work for conversion in self.progress()]

    def stop(self) -> None:
        self._is_stopping = True
        self._participant.stop()
        for task in self._tasks.values():
            task.cancel()

    def progress(self) -> list[ConversionProgress]:
        """The conversions that this node drives."""
        return [
            ConversionProgress(
                name, self._driver.progress.get(name, NO_PROGRESS), self.blocked_reasons.get(name, "")
            )
            for name in self._buckets.converting
            if self._driver.conversion_of(name).driver == self._me
        ]

    def check(self, name: bytes, *, removes: bool = False) -> None:
        """Raise ``Unavailable`` if a conversion of a bucket cannot begin now."""
        if self._buckets.get(name).is_converting:
            raise being_converted(name)
        try:
            self._driver.require_members_up(excluding=self._driver.skippable_members(name, removes=removes))
        except Unavailable as error:
            raise Unavailable(f"{error}; {NOTHING_DONE}") from None

    async def run(self, name: bytes, target: BucketProperties | None, changed: tuple[str, ...] = ()) -> None:
        """Convert a bucket to ``target``, or remove it if None. Cancelling the caller does not stop it.

        Args:
            changed: The names of the properties that the operator has set. The others keep their values.
        Raises:
            InvalidRequest, LimitReached: The keys cannot be copied now. The bucket is unchanged.
            Unavailable: A node has failed. The error says whether the conversion will continue later.
        """
        # An earlier task may be about to publish its conversion, or still be cleaning up after one. Wait for
        # it, because a bucket has only one task. If its conversion is in progress, `check` refuses.
        while (earlier := self._tasks.get(name)) is not None and not self._buckets.get(name).is_converting:
            await asyncio.wait([earlier])
        self.check(name, removes=target is None)
        self._buckets.check_bucket_limit(name)
        encoded = b"" if target is None else msgspec.json.encode(target)
        task = self._spawn(name, self._driver.begin(name, encoded, changed))
        await asyncio.wait([task])
        # `stop` or `yield_to_driver` may have cancelled it. The outcome is unknown either way.
        if task.cancelled() and self._is_stopping:
            text = f"node {self._me} is stopping; the conversion is cancelled or finished automatically"
            raise Unavailable(text, maybe_applied=True)
        if task.cancelled():
            raise Unavailable("the bucket was changed concurrently by another node", maybe_applied=True)
        task.result()

    async def cancel(self, name: bytes) -> bool:
        """Cancel the conversion of a bucket; False if there is none.

        Raises:
            InvalidRequest: It is too late: the copy is complete, or another conversion has begun.
            Unavailable: The driver does not answer.
        """
        if not self._buckets.get(name).is_converting:
            return False
        conversion = self._driver.conversion_of(name)
        request = ConvertRequest(name, conversion.stamp, Step(Action.CANCEL))
        await self._participant.endpoint.call(conversion.driver, request, timeout_ms=PAUSED_MS)
        await self._driver.announce(name)
        return True

    def _cancel_here(self, name: bytes, conversion_id: int) -> None:
        """Handle an operator's CANCEL step, as the driver, which is never replaced in COPYING."""
        conversion = self._buckets.get(name).conversion
        if conversion is not None and conversion.stamp != conversion_id:
            raise InvalidRequest("cannot cancel the conversion: it has ended or started again")
        # Keys that are in the spare must be copied back, so a cancellation would only repeat that copy.
        if conversion is None or conversion.phase != ConversionPhase.COPYING or conversion.are_keys_in_spare:
            raise InvalidRequest("cannot cancel the conversion: the copy phase has already finished")
        self._buckets.convert(name, conversion.cancelled())

    async def wait_for_rebalancing(self) -> None:
        """Wait a while for the rebalancing that a change of N has started, as it blocks copying keys."""
        await until(
            lambda: self._members.view.layout.is_settled,
            _REBALANCING_MS + self._limits.extra_ms(_REBALANCING_ROUND_TRIPS),
        )

    async def remove_unused(self, spare: bytes) -> None:
        """Remove a spare bucket that no conversion uses. Raises ``Unavailable``."""
        self._driver.require_members_up()
        # This raises if a conversion has paused the bucket that the spare belongs to, and so may still need
        # its keys.
        with self._pauses.writing([name for name in self._buckets.paused if spare_of(name) == spare]):
            await self._driver.remove_spare(spare)

    # Recovery from failures.

    def on_bucket(self, name: bytes) -> None:
        """Handle a change of a bucket's metadata."""
        self._participant.on_bucket(name)
        if self._buckets.get(name).conversion is not None:
            self._unfinished[name] = None

    def on_tick(self, now_ns: int) -> None:
        """Resume or cancel the unfinished conversions for which this node has no running task."""
        if self._unfinished and now_ns >= self._retry_ns:
            self._retry_ns = now_ns + _RETRY_NS
            for name in [name for name in self._unfinished if name not in self._tasks]:
                try:
                    self._resume(name)
                except (StorageError, LimitReached) as error:
                    self.blocked_reasons[name] = str(error)

    def _resume(self, name: bytes) -> None:
        """Decide what this node does about an unfinished conversion, by the table at the top."""
        conversion = self._driver.conversion_of(name)
        is_driver = conversion.driver == self._me
        match conversion.phase:
            case ConversionPhase.COPYING | ConversionPhase.PAUSED:
                if is_driver:
                    self._buckets.convert(name, conversion.cancelled())
                elif not self._is_up(conversion.driver):
                    self._cancel_without_driver(name, conversion)
            case ConversionPhase.PREPARED | ConversionPhase.FILLING | ConversionPhase.SWITCHED:
                if is_driver:
                    # This cancels in PREPARED, and finishes in the other two phases.
                    self._spawn(name, self._driver.resume(name, conversion))
                elif conversion.is_switching and not self._is_up(conversion.driver):
                    self._spawn(name, self._driver.announce_outcome(name, conversion))
                else:
                    self._replace_departed_driver(name, conversion)
            case ConversionPhase.OVER:
                self.blocked_reasons.pop(name, None)
                spare = self._buckets.get(spare_of(name))
                if is_driver and spare.stored and not spare.is_removed:
                    self._spawn(name, self._driver.remove_spare(spare.name))
                else:
                    del self._unfinished[name]

    def _cancel_without_driver(self, name: bytes, conversion: Conversion) -> None:
        """Cancel a conversion in COPYING or PAUSED whose driver is down, unless the driver may have switched.

        That is ruled out if the driver needs this node to confirm a later phase first.
        """
        if self._me in conversion.absent:
            return
        # Without a copy, the driver asks all members. With one, it asks only those that have staged it.
        driver_needs_this_node = not conversion.has_copy or self._buckets.get(name).has_staged(
            conversion.stamp
        )
        if driver_needs_this_node:
            self._buckets.convert(name, conversion.cancelled())
        else:
            self._spawn(name, self._driver.cancel_orphan(name, conversion))

    def _replace_departed_driver(self, name: bytes, conversion: Conversion) -> None:
        """Become the driver if it has left the cluster, and this node is its successor."""
        # `present` includes the members that are down, so all nodes choose the same successor.
        members = self._members.present()
        participants = members - set(conversion.absent)
        successor = min(participants or members, default=None)
        if conversion.driver not in members and successor == self._me:
            # `takeovers` counts the changes of driver. The higher count wins in gossip.
            takeovers = checked_increment(conversion.takeovers)
            self._buckets.convert(name, replace(conversion, takeovers=takeovers, driver=self._me))

    def _spawn(self, name: bytes, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._tasks[name] = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(partial(self._on_end, name))
        return task

    def _on_end(self, name: bytes, task: asyncio.Task[None]) -> None:
        """Clean up after a task. If it has failed, note the reason; ``on_tick`` retries it."""
        del self._tasks[name]
        self._driver.progress.pop(name, None)
        if task.cancelled() or (error := task.exception()) is None:
            return
        if not isinstance(error, SadikError):
            log.error("conversion of bucket %r failed", name, exc_info=error)
        reason = cause_of(error)
        if self._buckets.get(name).is_converting and reason != self.blocked_reasons.get(name):
            self.blocked_reasons[name] = reason
            log.warning("the conversion of bucket %s is blocked: %s", repr(name)[1:], reason)

    async def yield_to_driver(self, name: bytes) -> None:
        """End this node's work on a bucket before another driver begins.

        ``WritePauses`` awaits this before it confirms a phase. If two nodes begin a conversion at the same
        time, gossip keeps one of them, and the other node's task must stop changing the bucket. A task
        that only announces a switch may continue, because any member may do that.
        """
        conversion = self._driver.conversion_of(name)
        if conversion.driver != self._me and not conversion.is_switching and (task := self._tasks.get(name)):
            task.cancel()
            await asyncio.wait([task])
