"""The rules by which nodes agree on the master that they name to clients of Redis Sentinel.

Any node serves all keys, so the master has no special work, and two masters harm no data. But the nodes
should agree: a client drops its connections whenever it hears of another master.

Nodes tell each other their choice, and the greatest epoch wins. A master stays until most other nodes have
lost it, or until it gives up by itself. So neither a node that returns nor one broken link changes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final, NamedTuple

import msgspec

from sadik.comms.messages import Name, Packed
from sadik.ids import NodeId, is_node_majority, node_of

HOLD_NS: Final = 10_000_000_000
"""The time after a switch in which a master stays although it is degraded.

Otherwise the clients of an overloaded cluster would go from node to node.
"""
MEET_NS: Final = 3_000_000_000
"""The time that a node waits for a link to a master of which it has only heard.

After a split the links return one by one. Without the wait, each side would vote the other's master out.
"""


class Choice(Packed, frozen=True):
    """The master of one name, as one node sees it.

    Attributes:
        epoch: Rises with each switch.
        address: Where clients reach the master, as ``HOST:PORT``.
        is_lost: This node votes for a switch.
    """

    epoch: Annotated[int, msgspec.Meta(ge=1, lt=1 << 53)]
    node: Name
    address: str
    is_lost: bool = False

    @property
    def rank(self) -> tuple[int, str, str]:
        return self.epoch, self.node, self.address


class Candidate(NamedTuple):
    """A node that takes clients.

    Attributes:
        is_healthy: All its processes are up, and none is demoted.
        has_failed: It should not stay the master. A short stall demotes a node, but is not worth a switch.
    """

    address: str
    is_healthy: bool
    has_failed: bool = False


class Election:
    """One node's choice of the master of one name.

    Attributes:
        choice: None until a master is known.
    """

    def __init__(self, me: NodeId) -> None:
        self.choice: Choice | None = None
        self._node = node_of(me)
        self._held_until_ns = 0
        self._awaited_until_ns = 0

    def learn(self, told: Choice, now_ns: int) -> None:
        """Take over the choice of another node, if it is the later one."""
        if self.choice is None or told.rank > self.choice.rank:
            self._choose(Choice(told.epoch, told.node, told.address), now_ns)
            self._awaited_until_ns = now_ns + MEET_NS

    def decide(
        self, candidates: Mapping[NodeId, Candidate], others: Mapping[NodeId, Choice | None], now_ns: int
    ) -> None:
        """Vote, and switch if the votes suffice.

        Args:
            others: The choices of the other processes that take clients.
        """
        choice = self.choice
        successor = _successor(candidates, "" if choice is None else choice.node)
        if successor is None:
            return
        if choice is not None:
            is_lost = self._is_lost(choice, candidates, successor, now_ns)
            self.choice = msgspec.structs.replace(choice, is_lost=is_lost)
            voters = {process: told for process, told in others.items() if node_of(process) != choice.node}
            agreed = [
                process
                for process, told in voters.items()
                if told and told.is_lost and told.rank == choice.rank
            ]
            is_agreed = is_node_majority([self._node, *agreed], [self._node, *voters])
            if not (is_lost and (choice.node == self._node or is_agreed)):
                return
        epoch = 1 if choice is None else choice.epoch + 1
        self._choose(Choice(epoch, successor, candidates[successor].address), now_ns)

    def _is_lost(
        self, choice: Choice, candidates: Mapping[NodeId, Candidate], successor: NodeId, now_ns: int
    ) -> bool:
        master = candidates.get(NodeId(choice.node))
        if master is None or master.address != choice.address:
            return choice.node == self._node or now_ns >= self._awaited_until_ns
        self._awaited_until_ns = 0
        return master.has_failed and candidates[successor].is_healthy and now_ns >= self._held_until_ns

    def _choose(self, choice: Choice, now_ns: int) -> None:
        if self.choice is not None:
            self._held_until_ns = now_ns + HOLD_NS
        self.choice = choice


def _successor(candidates: Mapping[NodeId, Candidate], master: str) -> NodeId | None:
    """The next node after the master in the circle of names. Healthy nodes come first."""
    return min(
        candidates, key=lambda node: (not candidates[node].is_healthy, node <= master, node), default=None
    )
