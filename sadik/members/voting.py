"""Voting on a commit of the layout, for ``commits.py``.

A majority of the nodes of the current layout confirms that this layout is still the one they know.

If there were two commits of one version, all nodes would choose the same one. But the work of one operator
would be lost, and with it all writes that only the losing layout can find. So a node that has agreed to one
commit holds its vote for a while.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sadik.comms.messages import Packed
from sadik.env.clock import Clock
from sadik.errors import QuorumMissed
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.staging import LayoutState, vote

VOTE_HOLD_MS: Final = 10_000
"""Time in which a node that has agreed to a commit agrees to no other node's commit of the same version."""


class VoteRequest(Packed, frozen=True):
    """VOTE: asks whether ``version`` may be made out of the layout with digest ``base``.

    Attributes:
        layout: The sender's state of the layout. So no node refuses only because it has not heard of the
            layout.
    """

    version: int
    base: bytes
    layout: bytes


class VoteAnswer(Packed, frozen=True):
    """Answer to VOTE: ``reason`` for a refusal, or empty for agreement."""

    reason: str


class LayoutVoter:
    """Casts this node's votes on commits of the layout, and holds each vote for a while."""

    def __init__(self, state: LayoutState, clock: Clock) -> None:
        self._state = state
        self._clock = clock
        self._version = 0
        self._holder = NodeId("")
        self._until_ns = 0

    def vote(self, asker: NodeId, version: int, base: bytes) -> str:
        """The reason why this node does not agree, or ``""``."""
        if reason := vote(self._state, version, base):
            return reason
        now_ns = self._clock.monotonic_ns()
        if version == self._version and asker != self._holder and now_ns < self._until_ns:
            return f"node {self._holder} is about to commit version {version}"
        if (version, asker) != (self._version, self._holder) or now_ns >= self._until_ns:
            # A repeated request of the same node does not prolong the hold. Otherwise a node that asks the
            # others one after another would wait forever.
            self._until_ns = now_ns + VOTE_HOLD_MS * 1_000_000
        self._version, self._holder = version, asker
        return ""


def missed(layout: Layout, version: int, reasons: Mapping[NodeId, str]) -> QuorumMissed | None:
    """Return the error of a commit, given each node's objection or ``""``; None if a majority agrees."""
    against = tuple((node, reason) for node, reason in reasons.items() if reason)
    agreed = len(reasons) - len(against)
    if agreed >= layout.majority:
        return None
    spelled = "; ".join(f"{node}: {reason}" for node, reason in against)
    return QuorumMissed(
        f"{agreed} of {len(reasons)} nodes agree to layout {version}, but {layout.majority} must: {spelled}",
        required=layout.majority,
        received=agreed,
        reasons=against,
    )
