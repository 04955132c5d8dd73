"""Shares subscriptions among the processes of a node, so that PUBLISH counts the subscribers of all."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Final

from sadik.commands.core.glob import matcher
from sadik.env.awaiting import woken
from sadik.ids import NodeId

CHANNEL, PATTERN, SHARDED = range(3)

Subscription = tuple[int, bytes, int]
"""The kind, the name, and the id of the client."""
Change = tuple[Subscription, str]
"""A subscription and the name of its user. An empty name ends the subscription."""

_CHANGES_MAX: Final = 256
_PAUSE_S: Final = 0.25


class ProcessSubscriptions:
    """Sends this process's subscription changes to the node's other processes, and stores theirs.

    Args:
        send: Sends changes to a process, and calls back with None or an error.
    """

    def __init__(
        self, send: Callable[[NodeId, tuple[Change, ...], Callable[[Exception | None], None]], None]
    ) -> None:
        self._send = send
        self._unsent: dict[NodeId, dict[Subscription, str]] = {}
        self._calling: set[NodeId] = set()
        # By process, an event that is set once the call with the latest change has ended.
        self._synced: dict[NodeId, asyncio.Event] = {}
        self._next: dict[NodeId, asyncio.Event] = {}
        self._remote_subscriptions: dict[NodeId, dict[Subscription, str]] = {}
        self._users: dict[tuple[int, bytes], Counter[str]] = {}
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}

    def add_process(self, process: NodeId, own: Iterable[Change]) -> None:
        self._unsent[process] = {}
        for subscription, user in own:
            self._queue(process, subscription, user)

    def remove_process(self, process: NodeId) -> None:
        self.apply_changes(
            process, [(subscription, "") for subscription in self._remote_subscriptions.get(process, ())]
        )
        self._unsent.pop(process, None)
        self._next.pop(process, None)
        if synced := self._synced.pop(process, None):
            synced.set()

    # This process's subscriptions.

    def announce(self, subscription: Subscription, user: str) -> None:
        """Queue a subscription change for all other processes. An empty ``user`` ends the subscription."""
        for process in self._unsent:
            self._queue(process, subscription, user)

    @property
    def is_announced(self) -> bool:
        return all(synced.is_set() for synced in self._synced.values())

    async def until_announced(self, timeout_s: float) -> None:
        """Wait until all processes have the changes so far."""
        for synced in list(self._synced.values()):
            await woken(synced, timeout_s)

    def _queue(self, process: NodeId, subscription: Subscription, user: str) -> None:
        self._unsent[process][subscription] = user
        if process not in self._next:
            self._synced[process] = self._next[process] = asyncio.Event()
        if process not in self._calling:
            self._calling.add(process)
            asyncio.get_running_loop().call_soon(self._flush, process)

    def _flush(self, process: NodeId) -> None:
        if not (unsent := self._unsent.get(process)):
            self._calling.discard(process)
            return
        changes = tuple(
            [(subscription, unsent.pop(subscription)) for subscription in list(islice(unsent, _CHANGES_MAX))]
        )
        synced = None if unsent else self._next.pop(process, None)

        def done(error: Exception | None) -> None:
            if synced is not None:
                synced.set()
            for subscription, user in changes if error else ():
                unsent.setdefault(subscription, user)
            asyncio.get_running_loop().call_later(_PAUSE_S * bool(error), partial(self._flush, process))

        self._send(process, changes, done)

    # The subscriptions of the others.

    def apply_changes(self, process: NodeId, changes: Iterable[Change]) -> None:
        """Apply the subscription changes that another process has sent."""
        remote = self._remote_subscriptions.setdefault(process, {})
        for subscription, user in changes:
            kind, name, _ = subscription
            users = self._users.setdefault((kind, name), Counter())
            if before := remote.pop(subscription, ""):
                users[before] -= 1
            if user:
                remote[subscription] = user
                users[user] += 1
            if not users.total():
                del self._users[kind, name]
                if kind == PATTERN:
                    self._matchers.pop(name, None)
            elif kind == PATTERN and name not in self._matchers:
                self._matchers[name] = matcher(name)

    def count(self, channel: bytes, may_read: Callable[[str], bool], *, is_sharded: bool) -> int:
        """Count the subscriptions at the other processes that would receive a message on ``channel``."""
        names = [(SHARDED if is_sharded else CHANNEL, channel)]
        if not is_sharded:
            names += [(PATTERN, name) for name, matches in self._matchers.items() if matches(channel)]
        user_counts = (self._users[name] for name in names if name in self._users)
        return sum(count for users in user_counts for user, count in users.items() if may_read(user))
