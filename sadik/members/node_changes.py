"""Adds and removes nodes in one call each, for programs that have no operator to stage and commit a plan.

The calls are idempotent, and any number of nodes may make them at once. A call compares the layout with its
goal, and commits the difference. If another commit wins, it waits for that rebalancing and compares again.
Nothing is staged, so a call that fails or is cancelled leaves nothing behind.

A rebalancing that cannot finish would block all later changes, even the removal of its cause. So a change is
refused while its rebalancing needs a node that is down. If such a node goes down after the commit, its
removal first abandons the rebalancing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

from sadik.env.awaiting import until
from sadik.errors import InvalidRequest, Unavailable
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.layout import COPYING, SWITCHED, Layout
from sadik.members.layout_change import Action, LayoutChange
from sadik.members.membership import Membership
from sadik.members.rebalancing_reports import changes_of, waits_for

log = logging.getLogger("sadik.members")

_RETRY_S: Final = 0.2
_UNBLOCK_MS: Final = 50
_REMEDY: Final = "start them, or remove all lost nodes in one call, if necessary with force=True"


async def abandon_rebalancing(
    members: Membership, copies: Collection[Copies], lost: Collection[NodeId] = (), wait_ms: int = 0
) -> None:
    """Restore the previous layout if data is still being copied, and complete the switch without lost nodes.

    After reads have switched it is too late to go back, because the old replicas may lack writes.

    Args:
        lost: If there are any, no majority is needed, and writes that they still acknowledge are given up.
        wait_ms: The time for the other nodes to confirm the switch.
    Raises:
        InvalidRequest, Unavailable: As ``Commits.take_back``, or another node has not confirmed the switch.
    """
    if members.state.layout.step == COPYING:
        await members.commits.take_back(force=bool(lost))
    layout = members.state.layout
    if layout.is_settled or not lost:
        return

    def reason() -> str:
        return waits_for(layout, members.reports, members.present() - {*lost}, changes_of(layout, copies))

    if layout.step != SWITCHED or not await until(lambda: not reason(), wait_ms):
        raise Unavailable(f"rebalancing is still blocked: {reason()}; try again", maybe_applied=True)
    log.warning(
        "completing layout %d by force, without the nodes %s", layout.version, ", ".join(sorted(lost))
    )
    members.advance(layout)


class NodeChanges:
    """Changes the nodes of the layout. ``timeout_ms`` limits each wait of a call.

    Args:
        copies: Gives the numbers of replicas of all buckets.
        sync_layout: Makes this node's layout durable.
        obstacle: ``RebalancingService.obstacle``.
    """

    def __init__(
        self,
        members: Membership,
        copies: Callable[[], Collection[Copies]],
        sync_layout: Callable[[], Awaitable[None]],
        obstacle: Callable[[Layout, Collection[NodeId]], str],
    ) -> None:
        self._members, self._state = members, members.state
        self._copies, self._sync_layout, self._obstacle = copies, sync_layout, obstacle
        self._committing = asyncio.Lock()
        members.commits.takes_turns = True
        members.commits.check_resize = self._check

    async def add(self, names: set[NodeId], timeout_ms: int) -> None:
        """Return once the layout has these members, and they have their data."""
        members = self._members
        # A stale layout could look as if nothing were left to do.
        await members.gossip_with_all()
        if not await until(lambda: names <= members.present(), timeout_ms):
            missing = ", ".join(sorted(names - members.present()))
            raise Unavailable(
                f"timed out waiting for {missing} to join the cluster of node {members.me}; start new nodes "
                "with a seed"
            )
        await self._change("join", names, timeout_ms, force=False)

    async def remove(self, names: set[NodeId], timeout_ms: int, *, force: bool) -> None:
        """Return once other nodes have the data of these. Those that are down also cease to be members."""
        await self._members.gossip_with_all()
        if unknown := sorted(name for name in names if self._members.member(name) is None):
            raise InvalidRequest(
                f"unknown nodes in the cluster of node {self._members.me}: {', '.join(unknown)}"
            )
        await self._change("leave", names, timeout_ms, force=force)

    async def retry(
        self,
        commit: Callable[[], Awaitable[None]],
        timeout_ms: int,
        unblock: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Run a commit between two rebalancings. Repeat it if it loses to another, or nodes are missing."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_ms / 1000
        while True:
            await self.wait_for_rebalancing(timeout_ms, unblock)
            layout = self._state.layout
            try:
                async with self._committing:
                    return await commit()
            except InvalidRequest:
                if self._state.layout == layout:
                    raise
            except Unavailable:
                if loop.time() >= deadline_s:
                    raise
                await asyncio.sleep(_RETRY_S)

    async def wait_for_rebalancing(
        self, timeout_ms: int, unblock: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Return once no data is moving. Raises ``Unavailable`` with the reason for the delay.

        Args:
            unblock: Called repeatedly during the wait.
        """
        loop, members = asyncio.get_running_loop(), self._members
        deadline_s = loop.time() + timeout_ms / 1000
        while not (layout := self._state.layout).is_settled:
            if loop.time() >= deadline_s:
                reason = waits_for(
                    layout, members.reports, members.present(), changes_of(layout, self._copies())
                )
                if obstacle := self._obstacle(layout, ()):
                    reason = f"{obstacle}; {_REMEDY}"
                text = f"rebalancing has not finished after {timeout_ms} ms"
                raise Unavailable(f"{text}{reason and f': {reason}'}")
            if unblock is not None:
                await unblock()
            await until(lambda: self._state.layout.is_settled, _UNBLOCK_MS)

    async def _change(self, action: Action, names: set[NodeId], timeout_ms: int, *, force: bool) -> None:
        unblock = partial(self._unblock, names, force=force) if action == "leave" else None
        while True:
            await self.wait_for_rebalancing(timeout_ms, unblock)
            if not self._missing(action, names):
                break
            await self.retry(partial(self._commit, action, names, force=force), timeout_ms, unblock)
        self._end_membership(names)
        await self._members.gossip_with_all()

    async def _unblock(self, leaving: set[NodeId], *, force: bool) -> None:
        """End the current rebalancing's wait for nodes that are down and are being removed."""
        if force:
            # A rebalancing waits for the data of former replicas as long as they are members.
            self._end_membership(leaving)
        async with self._committing:
            members, layout = self._members, self._state.layout
            down = leaving - {members.me, *members.linked()}
            if down.intersection(layout.names) and self._obstacle(layout, ()):
                # The caller's wait repeats this, and ends with the obstacle.
                with suppress(InvalidRequest, Unavailable):
                    await abandon_rebalancing(members, self._copies(), down if force else ())

    def _check(self, planned: Layout, given_up: Collection[NodeId] = ()) -> None:
        """Raise ``Unavailable`` if the rebalancing to a layout could not finish."""
        if reason := self._obstacle(planned, given_up):
            raise Unavailable(f"{reason}; {_REMEDY}")

    def _missing(self, action: Action, names: set[NodeId]) -> list[LayoutChange]:
        present = {*self._state.layout.names}
        return [
            LayoutChange(action, name)
            for name in sorted(names - present if action == "join" else names & present)
        ]

    async def _commit(self, action: Action, names: set[NodeId], *, force: bool) -> None:
        if not (changes := self._missing(action, names)):
            return
        members = self._members
        # An abandoned rebalancing may have brought back nodes whose membership had ended.
        gone = {*self._state.layout.names} - members.present() - names
        plan = await members.plan_of([*changes, *self._missing("leave", gone)])
        if plan.refusal:
            raise InvalidRequest(plan.refusal)
        self._check(plan.after, names if force else ())
        down = members.absent() | gone
        if not force and len({*plan.before.processes} - down) < plan.before.majority and plan.before.names:
            raise Unavailable(f"cannot reach a majority; nodes down: {', '.join(sorted(down))}; {_REMEDY}")
        await members.commit(plan, force)
        await self._sync_layout()

    def _end_membership(self, names: set[NodeId]) -> None:
        """End the membership of those nodes that are down and outside the layout."""
        for name in sorted((names & self._members.absent()) - {*self._state.layout.names}):
            self._members.remove(name)
