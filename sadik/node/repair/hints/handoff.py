"""Hinted handoff (Dynamo 4.6): delivers the stored hints (``store.py``) to the replicas that missed writes.

**Purpose.** A replica that was down should catch up without waiting for anti-entropy. A hint's *owner* is its
target node. If the owner has left the layout, or is no longer a replica of the key, the key's current
primaries get the hint instead. A hint holds a version set, or is *key-only* (``Hint.local``): it names a key
of which this node is itself a replica. A hint that merges one of each kind is both.

**Messages.** This node pushes packets of version sets (REPAIRS calls, ``../pushes.py``). The receiver
merges them, and returns a status for each once they are on disk.

**States.** A delivery to an owner is idle, running a *round* (one scan of the owner's hints), or backing off
after a round. A round begins as soon as the owner is up or has left the layout, and waits for no other
repair. A few packets are in flight per owner, throttled in favour of clients.

**Invariants.**

* A hint counts as delivered only after a node of the layout has it on disk. A lost reply causes a second
  delivery, which is idempotent.
* A failed hint is retried with backoff, until it is delivered or expires.
* A key-only hint is delivered as this node's current version set, which covers the missed writes. If that set
  is unreadable, the hint stays. If the key is gone, the hint is removed.
* If the local set exceeds a message, the hint is removed without sending that set. Such a hint could never be
  delivered, and while it waited, periodic anti-entropy would skip its owner for all other keys too.
* A *void* hint is removed unsent too. Its version set could resurrect a key that a cache has evicted while
  the owner was absent (``features/caches/exclusion.py``). That owner will be refilled anyway.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from sadik.env.awaiting import woken
from sadik.env.backoff import Backoff
from sadik.env.clock import Clock
from sadik.errors import CorruptRecord, LimitReached, SadikError, StorageError
from sadik.ids import NodeId
from sadik.kernels import digest, versions
from sadik.members.view import View
from sadik.node.background import BackgroundWorker
from sadik.node.data.items import Item
from sadik.node.repair.hints.records import Hint
from sadik.node.repair.hints.store import HintStore
from sadik.node.repair.oversized import OversizedSets
from sadik.node.throttle import Throttle

log = logging.getLogger("sadik.replay")

Push = Callable[[NodeId, Sequence[Item]], Awaitable[bytes]]
"""Merges items at a node, which may be this one. Returns a status for each: 0 if it is durable there."""
LocalSets = Callable[[Sequence[bytes], int], list[bytes | None]]
"""Takes digests and a limit of bytes, and returns this node's version sets (``Store.sets``)."""
Primaries = Callable[[bytes, bytes], Sequence[NodeId]]
"""Takes the digest and the name of a key, and returns its primaries."""

PAGE_HINTS: Final = 256
"""The number of hints that are read or removed in one step of some 2 ms."""
PACKET_BYTES_MAX: Final = 1024 * 1024
PACKETS_MAX: Final = 4
"""The most packets in flight to one owner. They hide the owner's fsync of some ten milliseconds."""
OWNERS_MAX: Final = 4
"""The most owners that get hints concurrently. So about 16 MiB are in flight at most."""
PUSH_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.25
"""The interval between two checks for owners with hints. A node that returns is served at once."""
_PAUSES: Final = Backoff(100, 30_000)
"""The wait between two rounds for one owner, in milliseconds. After a success it is the shortest one."""
_NOTHING_TO_SEND: Final = b""
"""In place of a version set: the hint is removed unsent. None in that place means that the hint stays."""


@dataclass(slots=True)
class HandoffStatistics:
    """The counts of hint delivery since the start of the process."""

    delivering: tuple[NodeId, ...] = ()  # Owners that hints are being sent for now.
    rounds: int = 0  # Scans of all hints of an owner.
    items: int = 0  # Version sets sent, and their bytes.
    bytes: int = 0
    failures: int = 0  # Packets without a reply.
    refused: int = 0  # Items with any status other than "durable".
    unreadable: int = 0  # Times that a hint stayed because the local set was unreadable.


@dataclass(slots=True)
class _HintDelivery:
    """The state of the delivery to one owner. Each round is one scan of its hints."""

    owner: NodeId
    running: bool = False
    rounds_begun: int = 0
    last_clean_round: int = 0  # The number of the last round that has delivered all of its hints.
    backoff_step: int = 0  # 1 after a round with progress, and one more after each round without.
    due_ns: int = 0  # Earliest begin of the next round, monotonic.
    # The state of the current or last round.
    owner_has_left: bool = False  # The owner is not in the layout, so the primaries get its hints.
    after: bytes | None = None  # The scan's cursor; None once all hints were read.
    wraps_around: bool = False  # The scan began in the middle. A whole scan of the remaining hints follows.
    delivered: int = 0
    kept: int = 0  # Hints that were read, but not delivered.
    error: str = ""  # Why the round ends early.


def sets_to_send(hints: Sequence[Hint], local_sets: LocalSets, bytes_max: int) -> list[bytes | None]:
    """Return the version sets to send for a prefix of ``hints``, up to ``bytes_max`` but at least one.

    Each is the merge of the hinted set with the local one, if the hint refers to that. It is
    ``_NOTHING_TO_SEND`` for a key that is gone, and None for a set that cannot be read now.
    """
    wanted = [hint.digest for hint in hints if hint.local]
    # These may be fewer than wanted, because of the byte limit.
    stored_sets = deque(local_sets(wanted, bytes_max) if wanted else ())
    sets: list[bytes | None] = []
    for hint in hints:
        if bytes_max <= 0 or (hint.local and not stored_sets):
            break
        local_set = stored_sets.popleft() if hint.local else b""
        try:
            sets.append(None if local_set is None else versions.merge(local_set, hint.set))
        except (CorruptRecord, LimitReached) as error:
            log.warning("cannot merge a hint with the local record, so the hint is kept: %s", error)
            sets.append(None)
        bytes_max -= len(sets[-1] or b"")
    return sets


class HintedHandoff(BackgroundWorker):
    """Delivers this node's hints in the background, from ``start`` to ``stop``.

    ``node/repair/delivery.py`` provides ``push``, ``local_sets`` and ``primaries_of``.
    """

    def __init__(
        self,
        hint_store: HintStore,
        *,
        oversized: OversizedSets,
        push: Push,
        local_sets: LocalSets,
        primaries_of: Primaries,
        clock: Clock,
        throttle: Throttle,
    ) -> None:
        super().__init__("hint delivery")
        self._hint_store = hint_store
        self._oversized = oversized
        self._push = push
        self._local_sets = local_sets
        self._primaries_of = primaries_of
        self._clock = clock
        self._throttle = throttle
        self._layout: frozenset[NodeId] = frozenset()
        self._up: frozenset[NodeId] = frozenset()
        # Each node's site number. 0 is this node's site, and greater numbers are remote sites.
        self._sites: dict[NodeId, int] = {}
        self._deliveries: dict[NodeId, _HintDelivery] = {}
        self._counts = HandoffStatistics()
        self._wake = asyncio.Event()

    def on_view(self, view: View) -> None:
        """Adopt a new view of the cluster, and retry at once for owners that are up again.

        No hint is delivered before the first view.
        """
        before = self._up
        self._layout = frozenset(view.nodes)
        self._sites = dict(zip(view.nodes, view.sites, strict=True))
        self._up = frozenset(node for node, up in zip(view.nodes, view.up, strict=True) if up)
        for owner, delivery in self._deliveries.items():
            if owner in self._up and owner not in before:
                # It is back: earlier failures are no reason to wait.
                delivery.due_ns = 0
                delivery.backoff_step = 0
        self._wake.set()

    async def wait(self, timeout_s: float) -> bool:
        """Wait until every present hint is delivered, expired or dropped; False after the time-out.

        Hints that are added meanwhile do not count.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        # The next round to begin will see every current hint.
        wanted = [
            (delivery, delivery.rounds_begun + 1)
            for delivery in map(self._delivery_to, self._hint_store.waiting)
        ]
        while True:
            # `_due` discards a delivery once its owner has no hints. Later hints get a new one.
            left = [
                delivery
                for delivery, number in wanted
                if delivery.owner in self._hint_store.waiting
                and self._deliveries.get(delivery.owner) is delivery
                and delivery.last_clean_round < number
            ]
            left_s = deadline - loop.time()
            if not left or left_s <= 0:
                return not left
            for delivery in left:
                delivery.due_ns = 0  # A caller is waiting, so skip the backoff.
            await asyncio.sleep(min(left_s, _POLL_S))

    def statistics(self) -> HandoffStatistics:
        running = tuple(owner for owner, delivery in self._deliveries.items() if delivery.running)
        return replace(self._counts, delivering=running)

    # Scheduling of rounds

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                self._wake.clear()
                for delivery in self._due():
                    delivery.running = True
                    group.create_task(self._run_round(delivery), name=f"hints for {delivery.owner}")
                await woken(self._wake, _POLL_S)

    def _delivery_to(self, owner: NodeId) -> _HintDelivery:
        return self._deliveries.setdefault(owner, _HintDelivery(owner))

    def _due(self) -> list[_HintDelivery]:
        """The deliveries whose next round should begin now."""
        now_ns = self._clock.monotonic_ns()
        for owner, delivery in list(self._deliveries.items()):
            if owner not in self._hint_store.waiting and not delivery.running:
                del self._deliveries[owner]
        idle = [
            delivery for delivery in map(self._delivery_to, self._hint_store.waiting) if not delivery.running
        ]
        # At most one delivery per local node (by its id), and one per remote site (by its number).
        due: dict[NodeId | int, _HintDelivery] = {}
        for candidate in idle:
            # Serve one node of a remote site at a time. It forwards the hints within its site.
            site = self._sites.get(candidate.owner, 0)
            is_busy = any(
                site and site == self._sites.get(other.owner)
                for other in self._deliveries.values()
                if other.running
            )
            if candidate.due_ns <= now_ns and self._is_reachable(candidate.owner) and not is_busy:
                due.setdefault(site or candidate.owner, candidate)
        running_count = len(self._deliveries) - len(idle)
        return [*due.values()][: OWNERS_MAX - running_count]

    def _is_reachable(self, owner: NodeId) -> bool:
        """Return True if an owner's hints can be delivered: the owner is up, or has left the layout."""
        return bool(self._layout) and (owner in self._up or owner not in self._layout)

    async def _run_round(self, delivery: _HintDelivery) -> None:
        """Run one round of delivery for an owner, and schedule the next one."""
        delivery.rounds_begun += 1
        self._counts.rounds += 1
        number = delivery.rounds_begun
        delivery.owner_has_left = delivery.owner not in self._layout
        delivery.after = b""
        delivery.delivered = delivery.kept = 0
        delivery.error = ""
        delivery.wraps_around = self._sites.get(delivery.owner, 0) > 0
        if delivery.wraps_around:
            # The receiver passes new hints on within its site, and a push to a remote node omits what that
            # node has. Deliveries to different nodes of the site start at different digests, so that they do
            # not send the same keys across the WAN at the same time.
            delivery.after = digest.digest(delivery.owner.encode())
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(PACKETS_MAX):
                    group.create_task(self._deliver_pages(delivery))
        except Exception as error:
            # Catch everything, because an error here would cancel the deliveries to all other owners.
            delivery.error = f"{type(error).__name__}: {error}"
            log.exception("hinted handoff to node %s failed with an internal error", delivery.owner)
        finally:
            delivery.running = False
        is_clean = not delivery.error and not delivery.kept and delivery.after is None
        if delivery.delivered or is_clean:
            delivery.backoff_step = 1
        else:
            delivery.backoff_step += 1
        pause_ms = _PAUSES.after(delivery.backoff_step)
        if is_clean:
            delivery.last_clean_round = number
            if delivery.delivered:
                log.info("%d hints for node %s are delivered", delivery.delivered, delivery.owner)
        else:
            why = delivery.error or (
                f"{delivery.kept} hints were rejected or unreadable"
                if delivery.kept
                else "the layout or the set of live nodes has changed"
            )
            log.info(
                "hinted handoff to node %s will be retried in %.1f s: %s",
                delivery.owner,
                pause_ms / 1000,
                why,
            )
        delivery.due_ns = self._clock.monotonic_ns() + pause_ms * 1_000_000

    # Delivery to a single owner

    async def _deliver_pages(self, delivery: _HintDelivery) -> None:
        """Deliver pages of hints until the round ends.

        Several of these tasks share the cursor ``delivery.after``. Each advances it before its first
        ``await``, so no two get the same page.
        """
        while delivery.after is not None and self._may_continue(delivery):
            began_ns = self._clock.monotonic_ns()
            hints: list[Hint] = []
            try:
                hints, delivery.after = self._hint_store.take(
                    delivery.owner, delivery.after, PAGE_HINTS, PACKET_BYTES_MAX
                )
                if delivery.after is None and delivery.wraps_around:
                    delivery.after, delivery.wraps_around = b"", False
                await self._throttle.rest(self._clock.monotonic_ns() - began_ns)
                await self._deliver(delivery, hints)
            except StorageError as error:
                delivery.error = str(error)
            finally:
                self._hint_store.release(hints)

    def _may_continue(self, delivery: _HintDelivery) -> bool:
        return (
            not delivery.error
            and not self._has_left_or_rejoined(delivery)
            and self._is_reachable(delivery.owner)
        )

    def _has_left_or_rejoined(self, delivery: _HintDelivery) -> bool:
        """Return True if the owner has left or rejoined the layout since the round began."""
        return delivery.owner_has_left != (delivery.owner not in self._layout)

    async def _deliver(self, delivery: _HintDelivery, hints: list[Hint]) -> None:
        """Send some hints, and remove those that their recipients have stored."""
        while hints and self._may_continue(delivery):
            began_ns = self._clock.monotonic_ns()
            sets = sets_to_send(hints, self._local_sets, PACKET_BYTES_MAX)
            part, hints = hints[: len(sets)], hints[len(sets) :]
            sets = [self._within_message(hint, merged) for hint, merged in zip(part, sets, strict=True)]
            await self._throttle.rest(self._clock.monotonic_ns() - began_ns)
            to_send: list[tuple[Hint, bytes]] = []
            obsolete: list[Hint] = []
            for hint, version_set in zip(part, sets, strict=True):
                # Check this after the wait, during which a hint may have become void.
                is_void = bool(hint.set) and self._hint_store.is_void(hint.owner, hint.name)
                if is_void or version_set == _NOTHING_TO_SEND:
                    obsolete.append(hint)
                elif version_set is None:
                    self._counts.unreadable += 1
                else:
                    to_send.append((hint, version_set))
            delivered = await self._send(delivery, to_send)
            if self._has_left_or_rejoined(delivery):
                # The recipients were chosen for another layout. If the owner has left meanwhile, its copy may
                # never reach the replicas, so keep the hints for the next round.
                delivered = []
            delivered += obsolete
            delivery.kept += len(part) - len(delivered)
            began_ns = self._clock.monotonic_ns()
            delivery.delivered += self._hint_store.delivered(delivered)
            await self._throttle.rest(self._clock.monotonic_ns() - began_ns)
        delivery.kept += len(hints)

    def _within_message(self, hint: Hint, merged: bytes | None) -> bytes | None:
        """Return a result of ``sets_to_send``, or only the hinted set if that result exceeds a message."""
        if merged and not self._oversized.fits((hint.digest, hint.name, merged)):
            return hint.set or _NOTHING_TO_SEND
        return merged

    async def _send(self, delivery: _HintDelivery, packet: list[tuple[Hint, bytes]]) -> list[Hint]:
        """Send version sets, and return the hints that all of their recipients have stored."""
        groups: dict[tuple[NodeId, ...], list[tuple[Hint, bytes]]] = {}
        began_ns = self._clock.monotonic_ns()
        for hint, version_set in packet:
            # The layout or the bucket's N may have changed. If the owner is no replica any more, the key's
            # primaries get the hint.
            nodes = tuple(self._primaries_of(hint.digest, hint.name))
            groups.setdefault((delivery.owner,) if delivery.owner in nodes else nodes, []).append(
                (hint, version_set)
            )
        self._throttle.count(self._clock.monotonic_ns() - began_ns)
        delivered: list[Hint] = []
        for nodes, left in groups.items():
            for node in nodes:
                if left:
                    status = await self._push_to(
                        delivery, node, [(hint.digest, hint.name, version_set) for hint, version_set in left]
                    )
                    left = [pair for pair, refused in zip(left, status, strict=True) if not refused]
            # `left` has the hints that no recipient has refused. Without recipients, none was stored.
            delivered += [hint for hint, _ in left if nodes]
        return delivered

    async def _push_to(self, delivery: _HintDelivery, node: NodeId, items: list[Item]) -> bytes:
        """Push items to a node, and return their statuses. Without an answer all count as refused."""
        try:
            async with asyncio.timeout(PUSH_TIMEOUT_S):
                status = await self._oversized.send(partial(self._push, node), items)
        except (SadikError, TimeoutError) as error:
            self._counts.failures += 1
            # The failure of another node must not stop the delivery to the owner.
            if node == delivery.owner or delivery.owner_has_left:
                delivery.error = f"{node}: {str(error) or 'no answer'}"
            return b"\xff" * len(items)
        self._counts.items += len(items)
        self._counts.bytes += sum(len(version_set) for _, _, version_set in items)
        self._counts.refused += len(items) - status.count(0)
        return status
