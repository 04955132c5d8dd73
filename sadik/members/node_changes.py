"""Adds and removes nodes in one call each, for programs that have no operator to stage and commit a plan.

The calls are idempotent, and any number of nodes may make them at once. A call compares the layout with its
goal, and commits the difference. If another commit wins, it waits for that rebalancing and compares again.
Nothing is staged, so a call that fails or is cancelled leaves nothing behind.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final

from sadik.env.awaiting import until
from sadik.errors import InvalidRequest, Unavailable
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.layout_change import Action, LayoutChange
from sadik.members.membership import Membership
from sadik.members.move_reports import changes_of, missing_majority, waits_for

_RETRY_S: Final = 0.2
_REMEDY: Final = "if they are lost for good, remove them with force=True"


class NodeChanges:
    """Changes the nodes of the layout. ``timeout_ms`` limits each wait of a call.

    Args:
        copies: Gives the numbers of replicas of all buckets.
        sync_layout: Makes this node's layout durable.
    """

    def __init__(
        self,
        members: Membership,
        copies: Callable[[], Collection[Copies]],
        sync_layout: Callable[[], Awaitable[None]],
    ) -> None:
        self._members, self._state = members, members.state
        self._copies, self._sync_layout = copies, sync_layout
        self._committing = asyncio.Lock()
        members.commits.takes_turns = True

    async def add(self, names: set[NodeId], timeout_ms: int) -> None:
        """Return once the layout has these members, and they have their data."""
        members = self._members
        # A stale layout could look as if nothing were left to do.
        await members.gossip_with_all()
        if not await until(lambda: names <= members.present(), timeout_ms):
            missing = ", ".join(sorted(names - members.present()))
            raise Unavailable(
                f"not in the cluster of node {members.me}: {missing}; open new nodes with seeds"
            )
        await self._change("join", names, timeout_ms, force=False)

    async def remove(self, names: set[NodeId], timeout_ms: int, *, force: bool) -> None:
        """Return once other nodes have the data of these. Those that are down also cease to be members."""
        await self._members.gossip_with_all()
        if unknown := sorted(name for name in names if self._members.member(name) is None):
            raise InvalidRequest(f"not in the cluster of node {self._members.me}: {', '.join(unknown)}")
        await self._change("leave", names, timeout_ms, force=force)

    async def retry(self, commit: Callable[[], Awaitable[None]], timeout_ms: int) -> None:
        """Run a commit between two rebalancings. Repeat it if it loses to another, or nodes are missing."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_ms / 1000
        while True:
            await self.wait_for_rebalancing(timeout_ms)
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

    async def wait_for_rebalancing(self, timeout_ms: int) -> None:
        """Return once no data is moving. Raises ``Unavailable`` with the reason for the delay."""
        if not await until(lambda: self._state.layout.is_settled, timeout_ms):
            layout, members = self._state.layout, self._members
            reason = waits_for(layout, members.reports, members.present(), changes_of(layout, self._copies()))
            raise Unavailable(f"rebalancing has not finished after {timeout_ms} ms{reason and f': {reason}'}")

    async def _change(self, action: Action, names: set[NodeId], timeout_ms: int, *, force: bool) -> None:
        while True:
            if force:
                # A rebalancing waits for the data of former replicas as long as they are members.
                self._forget(names)
            await self.wait_for_rebalancing(timeout_ms)
            if not self._missing(action, names):
                break
            await self.retry(partial(self._commit, action, names, force=force), timeout_ms)
        self._forget(names)
        await self._members.gossip_with_all()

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
        plan = await members.plan_of(changes)
        if plan.refusal:
            raise InvalidRequest(plan.refusal)
        # A rebalancing that cannot finish would block all later changes, even the removal of its cause.
        down = members.absent() - (names if force else set())
        if reason := missing_majority(plan.after, down, changes_of(plan.after, self._copies())):
            raise Unavailable(f"{reason}; {_REMEDY}")
        if not force and len({*plan.before.processes} - down) < plan.before.majority and plan.before.names:
            raise Unavailable(
                f"a majority must agree, but these nodes are down: {', '.join(sorted(down))}; {_REMEDY}"
            )
        await members.commit(plan, force)
        await self._sync_layout()

    def _forget(self, names: set[NodeId]) -> None:
        """End the membership of those nodes that are down and outside the layout."""
        for name in sorted((names & self._members.absent()) - {*self._state.layout.names}):
            self._members.remove(name)
