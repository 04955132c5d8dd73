"""Commits a new version of the layout, which needs the votes of a majority of the current layout's nodes.

The committing node first sends VOTE to these nodes (``voting.py``). It then installs the layout, and gossips
it until a majority knows it. The first process of a multi-process node votes for that node. ``staging.py``
computes the layout, and ``node/rebalancing`` then moves the data.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any

from sadik.comms.messages import Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.env.clock import Clock
from sadik.errors import InvalidRequest, QuorumMissed, SadikError, StorageError, Unavailable
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.layout import COPYING, Layout, ResizedBucket
from sadik.members.plan import LayoutPlan
from sadik.members.staging import LayoutState, vote
from sadik.members.voting import LayoutVoter, VoteAnswer, VoteRequest, missed

log = logging.getLogger("sadik.members")

CALL_TIMEOUT_MS = 2000


class Commits:
    """Commits layouts from this node, and votes on the commits of other nodes.

    Args:
        may_found: Whether this node founded the cluster, and so commits the first layout.
        spread: Stores the layout state, and gossips it to some nodes.
        gossip_with: Gossips with one node; returns False if the node does not respond.
        is_stored: Returns whether this node has stored the layout state for its next start.
    Attributes:
        takes_turns: A commit first needs the vote of the first live node. So programs that commit at all
            nodes at once cannot divide the votes, which would block them all until the votes expire.
        check_resize: Gets the layout that a change of N would commit, and may refuse it with an exception.
    """

    def __init__(
        self,
        me: NodeId,
        state: LayoutState,
        *,
        may_found: bool,
        peers: Peers,
        clock: Clock,
        spread: Callable[[], None],
        gossip_with: Callable[[NodeId], Coroutine[Any, Any, bool]],
        is_stored: Callable[[], bool],
    ) -> None:
        self.takes_turns = False
        self.check_resize: Callable[[Layout], None] = lambda layout: None
        self._me = me
        self._state = state
        self._may_found = may_found
        self._peers = peers
        self._spread = spread
        self._gossip_with = gossip_with
        self._is_stored = is_stored
        self._voter = LayoutVoter(state, clock)

    async def commit(self, plan: LayoutPlan, force: bool = False) -> Layout:
        """Make the plan's layout the cluster's, once a majority of the current layout's nodes agrees.

        A layout without nodes has no node that could vote, so only the founder of the cluster makes the first
        layout. Otherwise two nodes that do not hear of each other could each make one, and take writes.

        Args:
            force: Commit without a majority. If there are two layouts of one version then, all nodes agree on
                one of them.
        Raises:
            InvalidRequest: The plan carries a refusal, or was made on another layout than the current one.
            QuorumMissed: Too few agreed; nothing was changed.
            Unavailable: The layout is committed on this node, but too few nodes have heard of it. Another one
                may still win.
            StorageError: The layout is committed, but this node could not store it.
        """
        if reason := plan.refusal or vote(self._state, plan.version, plan.before.digest):
            raise InvalidRequest(reason)
        await self._win_vote(plan.version, plan.before, force)
        return await self._publish(plan.before, self._state.committed(plan), force)

    async def take_back(self, force: bool = False) -> Layout:
        """Revert to the previous layout, while the current one's data is still being copied.

        Raises:
            InvalidRequest: Nothing is being copied.
            QuorumMissed, Unavailable, StorageError: As ``commit``.
        """
        current = self._state.layout
        if current.step != COPYING:
            raise InvalidRequest(
                "cannot revert: no data transfer is in progress; plan and commit the opposite changes instead"
            )
        await self._win_vote(current.version + 1, current, force)
        if self._state.layout != current:
            raise InvalidRequest(
                "cannot revert: the data transfer already finished; plan and commit the opposite changes "
                "instead"
            )
        self._state.take_back()
        return await self._publish(current, self._state.layout, force)

    async def resize(self, bucket: bytes, before: Copies, after: Copies) -> Layout:
        """Give a bucket's keys another number of replicas, by a version of the layout with the same nodes.

        Raises:
            InvalidRequest: Data is moving already.
            QuorumMissed, Unavailable, StorageError: As ``commit``.
        """
        current = self._settled_layout()
        resized, planned = ResizedBucket(bucket, before, after), LayoutState(current)
        planned.resize(resized)
        self.check_resize(planned.layout)
        return await self._amend(current, partial(self._state.resize, resized))

    async def divide(self, node: NodeId, processes: int) -> Layout:
        """Give a node of the layout another number of processes. The staged changes stay staged.

        Raises:
            InvalidRequest: Data is moving already.
            LimitReached: The layout would have too many processes.
            QuorumMissed, Unavailable, StorageError: As ``commit``.
        """
        current = self._settled_layout()
        after = current.with_processes({node: processes})
        return await self._amend(current, partial(self._state.divide, after))

    def _settled_layout(self) -> Layout:
        current = self._state.layout
        if not current.is_settled:
            raise InvalidRequest(
                f"layout {current.version} is still rebalancing: try again when that has finished"
            )
        return current

    async def _amend(self, current: Layout, change: Callable[[], None]) -> Layout:
        """Commit a change that needs no plan."""
        await self._win_vote(current.version + 1, current, False)
        if self._state.layout != current:
            raise InvalidRequest("the layout was changed concurrently: try again")
        change()
        return await self._publish(current, self._state.layout, False)

    async def _win_vote(self, version: int, before: Layout, force: bool) -> None:
        """Return once a majority agrees that ``version`` replaces the layout ``before``."""
        request = VoteRequest(version, before.digest, self._state.export())
        live = [node for node in before.processes if node == self._me or self._peers.is_up(node)]
        if self.takes_turns and live and not force and (reason := await self._ask(live[0], request)):
            raise QuorumMissed(f"node {live[0]} rejected layout {version}: {reason}")
        votes = await _gather_staggered(self._ask(node, request) for node in before.processes)
        error = missed(before, version, dict(zip(before.processes, votes, strict=True)))
        if not before.names and not self._may_found:
            error = QuorumMissed("the first layout must be committed at the node that founded the cluster")
        if error is not None:
            if not force:
                raise error
            log.warning("committing a layout by force, without a majority: %s", error)

    async def _publish(self, before: Layout, layout: Layout, force: bool) -> Layout:
        """Spread this node's current layout, and return it once a majority knows it.

        The votes alone would not be enough, because nodes hold them only for a while, and forget them at a
        restart.
        """
        self._spread()
        is_stored = self._is_stored()
        if not force:
            await self._gossip_to_majority(before, layout)
        if not is_stored:
            raise StorageError(
                f"layout {layout.version} is committed, but {self._me} cannot store it yet",
                maybe_applied=True,
            )
        return layout

    async def _gossip_to_majority(self, before: Layout, layout: Layout) -> None:
        answered = await _gather_staggered(
            self._gossip_with(node) for node in before.processes if node != self._me
        )
        known = sum(answered) + (self._me in before.processes)
        current = self._state.layout
        is_lost = current.version < layout.version or (
            current.version == layout.version and current.target != layout.target
        )
        if known < before.majority or is_lost:
            raise Unavailable(
                f"layout {layout.version} was committed locally but not confirmed by a majority ({known} "
                "nodes responded); a concurrent commit may still replace it",
                maybe_applied=True,
            )

    async def _ask(self, node: NodeId, request: VoteRequest) -> str:
        if node == self._me:
            return self._voter.vote(node, request.version, request.base)
        try:
            answer = await self._peers.call(node, Kind.VOTE, encode(request), timeout_ms=CALL_TIMEOUT_MS)
            return decoded(answer, VoteAnswer).reason
        except SadikError as error:
            return str(error)

    def answer(self, sender: NodeId, payload: bytes) -> bytes:
        """Vote on another node's commit. Raises ProtocolError."""
        request = decoded(payload, VoteRequest)
        if self._state.merge(request.layout):
            self._spread()
        return encode(VoteAnswer(self._voter.vote(sender, request.version, request.base)))


async def _gather_staggered[Result](calls: Iterable[Coroutine[Any, Any, Result]]) -> list[Result]:
    """Run calls concurrently, and return their results.

    Each starts in its own turn of the event loop, because a layout is large and may go to hundreds of nodes.
    """
    begun = []
    async with asyncio.TaskGroup() as group:
        for call in calls:
            begun.append(group.create_task(call))
            await asyncio.sleep(0)
    return [task.result() for task in begun]
