"""Conversions: changes that give the keys of a bucket other digests or another protocol, and its removal.

One node, the *driver*, takes the bucket through the phases of ``ConversionPhase``. Each phase is on the disks
of all members before the next one begins. So the keys are always whole in the bucket or in its spare bucket,
and a driver that restarts repeats the phase. Each copy is compared with its source before the source goes.

The keys are written anew, because a flush is the one sure end of their old records. A hint or a repair that
comes late would bring back a record that was only removed. A bucket without records needs no copy.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import aclosing
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple, NoReturn, TypeAlias

import msgspec
from msgspec.structs import replace

from sadik.comms.peers import Peers
from sadik.env.awaiting import until
from sadik.errors import InvalidRequest, LimitReached, SadikError, StorageError, Unavailable
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.buckets.facts import DEFAULTS, Conversion, ConversionPhase
from sadik.node.buckets.properties import SIBLINGS_CEILING
from sadik.node.buckets.registry import BucketProperties, spare_of
from sadik.node.data.vnode import Vnodes
from sadik.node.exact.records import ExactRecords
from sadik.node.quorums.options import RequestOptions
from sadik.node.room import shortages
from sadik.node.whole_buckets.messages import PauseReply
from sadik.node.whole_buckets.pauses import WritePauses, being_converted
from sadik.node.whole_buckets.requests import NOTHING_DONE, BucketRequests

log = logging.getLogger("sadik.buckets")


class BucketCopy(NamedTuple):
    """A copy of all keys of a bucket into an empty one.

    Attributes:
        pages: Lists the keys of the source.
        keeps_siblings: False if the keys are on their way into an exact bucket.
    """

    source: bytes
    destination: bytes
    pages: Callable[[], AsyncGenerator[list[bytes], None]]
    keeps_siblings: bool


class ConversionProgress(NamedTuple):
    """The state of a conversion at its driver.

    Attributes:
        step: From 1 to ``STEPS``. keys: The keys that this step has done.
        waits: The reason why the last attempt has failed, or empty.
    """

    bucket: bytes
    step: int = 1
    keys: int = 0
    waits: str = ""


STEPS: Final = 4
"""A conversion goes through all keys to copy them, compare them, copy them back, and compare again."""

CopyKeys: TypeAlias = Callable[[BucketCopy], Awaitable[None]]
"""Makes a copy with all replicas of both buckets, and compares it with its source."""

_RETRY_NS: Final = 1_000_000_000
_ONE_TABLE: Final = 1.75
"""A bucket that is together has one table in the index. A node keeps memory free for a larger copy of it."""
_HINTS_ROUNDS: Final = 40
_HINTS_PAUSE_S: Final = 0.25
_MOVE_MS: Final = 10_000
_MOVE_ROUND_TRIPS: Final = 20
_OPEN_MS: Final = 10_000
_OPEN_ROUND_TRIPS: Final = 12
"""Enough for two elections, because the first one may fail."""


def _no_server(*arguments: object) -> NoReturn:
    raise Unavailable("this node does not serve commands yet")


def _replicas(view: View, properties: BucketProperties) -> Counter[NodeId]:
    """Each node's share of a bucket, in partitions. The one partition of ``together`` counts for all."""
    primaries = view.targets(properties.n).primaries
    if properties.together:
        primaries = primaries[[properties.partition or 0] * len(primaries)]
    return Counter([view.nodes[number] for number in primaries.ravel().tolist()])


class Conversions:
    """Drives conversions, and takes them up again after a failure.

    Attributes:
        copy_keys: The executor of commands sets it.
        members: Gives all nodes of the cluster that have not left for good.
        waits: By bucket, the reason why a conversion that this node drives does not go on.
    """

    def __init__(
        self,
        me: NodeId,
        view: Callable[[], View],
        vnodes: Vnodes,
        pauses: WritePauses,
        whole: BucketRequests,
        exact: ExactRecords,
        peers: Peers,
    ) -> None:
        self.copy_keys: CopyKeys = _no_server
        self.members: Callable[[], set[NodeId]] = lambda: {*view().nodes}
        self.waits: dict[bytes, str] = {}
        self._me = me
        self._view = view
        self._vnodes, self._buckets = vnodes, vnodes.buckets
        self._pauses = pauses
        self._whole = whole
        self._exact = exact
        self._is_up, self._limits = peers.is_up, peers.limits
        self._tasks: dict[bytes, asyncio.Task[None]] = {}
        self._unfinished = {name: None for name, one in self._buckets.by_name.items() if one.conversion}
        self._retry_ns = 0
        self._steps: dict[bytes, tuple[int, int]] = {}
        pauses.on_told = self._yield_to_driver

    def stop(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    def progress(self) -> list[ConversionProgress]:
        """The conversions that this node drives."""
        return [
            ConversionProgress(name, *self._steps.get(name, (1, 0)), self.waits.get(name, ""))
            for name, bucket in self._buckets.paused.items()
            if bucket.is_converted and self._record(name).driver == self._me
        ]

    def check(self, name: bytes) -> None:
        """Raise ``Unavailable`` if a conversion of a bucket cannot begin now."""
        if self._buckets.get(name).is_converted:
            raise being_converted(name)
        try:
            self._require_all_members()
        except Unavailable as error:
            raise Unavailable(f"{error}; {NOTHING_DONE}") from None

    async def run(self, name: bytes, target: BucketProperties | None) -> None:
        """Give a bucket other properties, or remove it. The work goes on if the caller is cancelled.

        Raises:
            InvalidRequest, LimitReached: The keys cannot be copied now. The bucket is as it was.
            Unavailable: A node has failed. The error says whether the conversion goes on later.
        """
        while (earlier := self._tasks.get(name)) is not None and not self._buckets.get(name).is_converted:
            await asyncio.wait([earlier])
        self.check(name)
        self._buckets.check_room(name)
        task = self._spawn(name, self._begin(name, b"" if target is None else msgspec.json.encode(target)))
        await asyncio.wait([task])
        if task.cancelled():
            raise Unavailable("another node has changed the bucket at the same time", maybe_applied=True)
        task.result()

    async def wait_for_move(self) -> None:
        """Wait some time for the move that another N has begun, because no keys are copied during it."""
        await until(
            lambda: self._view().layout.is_settled, _MOVE_MS + self._limits.extra_ms(_MOVE_ROUND_TRIPS)
        )

    async def remove_unused(self, spare: bytes) -> None:
        """Remove a spare bucket that no conversion uses. Raises ``Unavailable``."""
        self._require_all_members()
        with self._pauses.writing([name for name in self._buckets.paused if spare_of(name) == spare]):
            await self._remove_spare(spare)

    # Failures.

    def on_bucket(self, name: bytes) -> None:
        """A fact of a bucket has changed."""
        if self._buckets.get(name).conversion is not None:
            self._unfinished[name] = None

    def on_tick(self, now_ns: int) -> None:
        """Go on with conversions that nobody drives."""
        if self._unfinished and now_ns >= self._retry_ns:
            self._retry_ns = now_ns + _RETRY_NS
            for name in [name for name in self._unfinished if name not in self._tasks]:
                try:
                    self._resume(name)
                except StorageError as error:
                    self.waits[name] = str(error)

    def _resume(self, name: bytes) -> None:
        known, spare = self._record(name), self._buckets.get(spare_of(name))
        is_own, members = known.driver == self._me, self.members()
        if known.phase == ConversionPhase.OVER:
            self.waits.pop(name, None)
            if is_own and spare.stored and not spare.is_removed:
                self._spawn(name, self._remove_spare(spare.name))
            else:
                del self._unfinished[name]
        elif known.phase == ConversionPhase.SAVING:
            # The driver empties the bucket only after this node has confirmed a later phase.
            if is_own or not self._is_up(known.driver):
                self._buckets.convert(name, replace(known, phase=ConversionPhase.OVER))
        elif is_own:
            self._spawn(name, self._finish(name, known))
        elif known.driver not in members and self._me == min(members, default=None):
            self._buckets.convert(name, replace(known, takeovers=known.takeovers + 1, driver=self._me))

    def _spawn(self, name: bytes, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._tasks[name] = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(partial(self._on_end, name))
        return task

    def _on_end(self, name: bytes, task: asyncio.Task[None]) -> None:
        del self._tasks[name]
        self._steps.pop(name, None)
        if task.cancelled() or (error := task.exception()) is None:
            return
        if not isinstance(error, SadikError):
            log.error("the conversion of bucket %r has failed", name, exc_info=error)
        reason = str(error).partition(";")[0]
        if self._buckets.get(name).is_converted and reason != self.waits.get(name):
            self.waits[name] = reason
            log.warning("the conversion of bucket %s waits: %s", repr(name)[1:], reason)

    async def _yield_to_driver(self, name: bytes) -> None:
        """End this node's work on a bucket before another driver begins."""
        if self._record(name).driver != self._me and (task := self._tasks.get(name)) is not None:
            task.cancel()
            await asyncio.wait([task])

    # The phases.

    async def _begin(self, name: bytes, target: bytes) -> None:
        own = None
        try:
            # Commands of several steps can end during the hold. The conversion would stop them half way.
            await self._pauses.hold(name, self._require_all_members())
            bucket = self._buckets.get(name)
            if bucket.is_converted:
                raise being_converted(name)
            stamp = max(self._vnodes.stamp_above(0), bucket.conversion.stamp + 1 if bucket.conversion else 0)
            own = Conversion(stamp, ConversionPhase.SAVING, 0, self._me, False, target)
            self._buckets.convert(name, own)
            replies = await self._without_hints(name, own)
            has_records = any(reply.has_records for reply in replies.values())
            if has_records and (properties := own.properties) is not None:
                self._check_room(name, properties, replies)
                await self._whole.flush(spare_of(name))
                await self._copy(name, own, name, spare_of(name))
            own = self._advance(name, own, ConversionPhase.SAVED, has_records=has_records)
        except SadikError as error:
            if own is not None and self._buckets.get(name).conversion == own:
                self._advance(name, own, ConversionPhase.OVER)
            await self._announce(name)
            kind = type(error) if isinstance(error, InvalidRequest) else Unavailable
            raise kind(f"{str(error).partition(';')[0]}; {NOTHING_DONE}") from error
        try:
            await self._finish(name, own)
        except SadikError as error:
            text = f"{str(error).partition(';')[0]}; writes to the bucket wait until the change has gone on"
            raise Unavailable(f"{text}, which it does by itself", maybe_applied=True) from error

    async def _without_hints(self, name: bytes, own: Conversion) -> dict[NodeId, PauseReply]:
        """The state of a paused bucket at each node, once all hints are delivered."""
        await self._tell(name, own)
        for _ in range(_HINTS_ROUNDS):
            replies = await self._tell(name, own)
            if not (keepers := [node for node, reply in replies.items() if reply.has_hints]):
                # A hint may have gone from a node that was asked late to one that was asked early.
                return await self._tell(name, own)
            await asyncio.sleep(_HINTS_PAUSE_S)
        raise Unavailable(f"node {keepers[0]} has hints to deliver, as `sadik hints --wait` shows")

    def _check_room(self, name: bytes, target: BucketProperties, replies: dict[NodeId, PauseReply]) -> None:
        """Raise ``LimitReached`` unless both copies fit, because nobody can call the second one off."""
        view, usages = self._view(), {node: one.usage for node, one in replies.items() if one.usage}
        gained = _replicas(view, DEFAULTS) + _replicas(view, target)
        held = _replicas(view, self._buckets.get(name).properties)
        if found := shortages(usages, held, gained, _ONE_TABLE if target.together else 1):
            raise LimitReached(f"for two more copies of the bucket, {found[0]}")

    async def _finish(self, name: bytes, own: Conversion) -> None:
        if own.phase == ConversionPhase.SAVED:
            await self._tell(name, own)
            own = self._advance(name, own, ConversionPhase.FILLING)
        if own.phase == ConversionPhase.FILLING:
            await self._tell(name, own)
            await self._fill(name, own)
            own = self._advance(name, own, ConversionPhase.FILLED)
        await self._tell(name, own)
        if own.has_records and own.target:
            await self._remove_spare(spare_of(name))
        self._advance(name, own, ConversionPhase.OVER)
        await self._announce(name)

    async def _fill(self, name: bytes, own: Conversion) -> None:
        """Empty a bucket, give it its new properties, and copy its keys back."""
        buckets, target, stamp = self._buckets, own.properties, partial(self._vnodes.stamp_above, 0)
        if buckets.get(name).is_exact and (own.has_records or target is None):
            # All replicas give their records up before any replica begins anew.
            buckets.set_properties(name, replace(buckets.get(name).properties, consistent=False), stamp())
            await self._tell(name, own)
        if own.has_records:
            await self._whole.flush(name)
        if target is None:
            buckets.remove(name, stamp())
        else:
            # A limit on siblings must not refuse or drop values that the bucket has had.
            lenient = replace(target, siblings_max=SIBLINGS_CEILING, lww=False)
            buckets.set_properties(name, lenient if own.has_records else target, stamp())
        await self._tell(name, own)
        if target is not None and target.consistent:
            open_ms = _OPEN_MS + self._limits.extra_ms(_OPEN_ROUND_TRIPS)
            await self._exact.wait_until_open(name, RequestOptions(timeout_ms=open_ms))
        if target is not None and own.has_records:
            await self._copy(name, own, spare_of(name), name)
            if lenient != target:
                buckets.set_properties(name, target, stamp())

    async def _copy(self, name: bytes, own: Conversion, source: bytes, destination: bytes) -> None:
        """Copy all keys, and have them on the disks."""
        if not await until(lambda: self._view().layout.is_settled, 1000 + self._limits.extra_ms(2)):
            raise InvalidRequest("the data of the last layout is still moving, as `sadik moves` shows")
        layout, before = self._view().layout.mark, await self._tell(name, own)
        steps = count(1 if source == name else 1 + STEPS // 2)
        pages, target = partial(self._counted_pages, name, source, steps), own.properties
        await self.copy_keys(BucketCopy(source, destination, pages, not (target and target.consistent)))
        after = await self._tell(name, own)
        if layout != self._view().layout.mark:
            raise Unavailable("the layout has changed during the copy")
        for node, reply in after.items():
            if node in before and reply.actor != before[node].actor:
                raise Unavailable(f"node {node} has restarted or lost data during the copy")

    async def _counted_pages(
        self, name: bytes, source: bytes, steps: Iterator[int]
    ) -> AsyncGenerator[list[bytes], None]:
        """List all keys for the next step, and note the progress."""
        step, done = next(steps), 0
        async with aclosing(self._whole.listing.all_keys(source)) as pages:
            async for keys in pages:
                self._steps[name] = step, done
                yield keys
                done += len(keys)

    async def _remove_spare(self, spare: bytes) -> None:
        await self._whole.flush(spare)
        self._buckets.remove(spare, self._vnodes.stamp_above(0))

    # Agreement.

    def _record(self, name: bytes) -> Conversion:
        known = self._buckets.get(name).conversion
        assert known is not None, "the bucket was never converted"
        return known

    def _require_all_members(self) -> set[NodeId]:
        """All members, because each of them may have clients. Raises ``Unavailable`` if one is down."""
        members = self.members() | {self._me}
        if down := sorted(node for node in members if node != self._me and not self._is_up(node)):
            raise Unavailable(f"all nodes must take part, and {down[0]} cannot be reached")
        return members

    def _check_own(self, name: bytes, own: Conversion) -> None:
        if self._record(name) != own:
            raise Unavailable("another node has called the change off, or has changed the bucket itself")

    def _advance(self, name: bytes, own: Conversion, phase: ConversionPhase, **facts: bool) -> Conversion:
        self._check_own(name, own)
        own = replace(own, phase=phase, **facts)
        self._buckets.convert(name, own)
        return own

    async def _tell(self, name: bytes, own: Conversion) -> dict[NodeId, PauseReply]:
        """Have all members agree to a phase."""
        replies = await self._pauses.tell(name, self._require_all_members())
        self._check_own(name, own)
        return replies

    async def _announce(self, name: bytes) -> None:
        """End the pause on the nodes that are up. Gossip tells any node that does not answer."""
        nodes = [node for node in self.members() | {self._me} if node == self._me or self._is_up(node)]
        try:
            await self._pauses.tell(name, nodes)
        except Unavailable as error:
            log.info("the end of a conversion spreads by gossip: %s", error)
