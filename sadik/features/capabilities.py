"""The commands and messages that all members understand during a rolling upgrade.

A member that has not reported its version does not count, or one that is down would stop queues and cost
transactions their isolation. It gets no command before it has reported.
"""

from __future__ import annotations

from typing import Final

from sadik.env.clock import Clock
from sadik.members.membership import Membership
from sadik.members.view import View
from sadik.node import levels
from sadik.node.hooks import Feature

_REPORTED_NS: Final = 3_000_000_000
"""Live members report their levels within this time after a start."""


class Capabilities(Feature):
    """Each ``check_`` method raises ``Unavailable`` if a member's version lacks the capability.

    Attributes:
        takes_calls: One message may carry several commands.
        takes_transactions: Members run the commands of a message in order, and MULTI as one step.
        keeps_message_order: Members number the messages that they publish.
    """

    def __init__(self, members: Membership, clock: Clock) -> None:
        self._members, self._clock, self._made_ns = members, clock, clock.monotonic_ns()
        self.takes_calls = self.takes_transactions = self.keeps_message_order = False

    def on_view(self, view: View) -> None:
        self.takes_transactions = self._members.has_level(levels.TRANSACTIONS)
        self.takes_calls = self.takes_transactions or self._members.has_level(levels.FORWARDED_UPDATES)

    def on_tick(self, now_ns: int) -> None:
        self.on_view(self._members.view)
        self.keeps_message_order = self._members.has_level(levels.MESSAGE_ORDER)

    def takes_dumps(self) -> bool:
        return self._members.has_level(levels.PAUSES)

    def takes_entries(self) -> bool:
        return self._members.has_level(levels.ENTRIES)

    def takes_groups(self) -> bool:
        """Return True if streams may get state records before they have a group.

        A member with an unknown level prevents that only in the first seconds after this node's start.
        """
        members, is_early = self._members, self._clock.monotonic_ns() - self._made_ns < _REPORTED_NS
        if is_early and members.present() - {members.me, *members.levels}:
            return False
        return members.has_level(levels.CONSUMER_GROUPS)

    def check_lists(self) -> None:
        if not self.takes_calls:
            self._check(levels.FORWARDED_UPDATES, "lists, streams and blocking pops")

    def check_groups(self) -> None:
        self._check(levels.CONSUMER_GROUPS, "consumer groups")

    def check_field_expiries(self) -> None:
        self._check(levels.FIELD_EXPIRY, "fields that expire")

    def check_transfers(self) -> None:
        self._check(levels.TRANSFERS, "MOVE and COPY into another database")

    def check_notices(self, what: str) -> None:
        self._check(levels.NOTICES, what)

    def _check(self, level: int, what: str) -> None:
        if not self._members.has_level(level):
            self._members.check_level(level, what, told_only=True)
