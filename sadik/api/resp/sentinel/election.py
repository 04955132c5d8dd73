"""The rules by which nodes agree on the master that they name to Redis Sentinel clients.

Any node serves all keys, so the master has no special duties, and two masters cannot harm the data. But the
nodes should agree, because a client drops its connections whenever it hears of another master.

Nodes send each other their ``MasterVote`` (``service.py``), and the highest epoch wins. A master stays until
a majority of the other nodes vote that it is lost, or until it steps down itself. So neither a node that
returns nor a single broken link causes a switch.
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
LINK_WAIT_NS: Final = 3_000_000_000
"""How long a node waits for a link to a master that it knows only from another node's choice.

After a network partition, the links return one by one. Without the wait, each side would vote the other's
master out.
"""


class MasterVote(Packed, frozen=True):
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
        self.choice: MasterVote | None = None
        self._node = node_of(me)
        self._held_until_ns = 0
        self._awaited_until_ns = 0

    def learn(self, remote: MasterVote, now_ns: int) -> None:
        """Adopt the choice of another node if it ranks higher than the current one."""
        if self.choice is None or remote.rank > self.choice.rank:
            self._choose(MasterVote(remote.epoch, remote.node, remote.address), now_ns)
            self._awaited_until_ns = now_ns + LINK_WAIT_NS

    def decide(
        self, candidates: Mapping[NodeId, Candidate], others: Mapping[NodeId, MasterVote | None], now_ns: int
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
            voters = {process: vote for process, vote in others.items() if node_of(process) != choice.node}
            agreed = [
                process
                for process, vote in voters.items()
                if vote and vote.is_lost and vote.rank == choice.rank
            ]
            is_agreed = is_node_majority([self._node, *agreed], [self._node, *voters])
            if not (is_lost and (choice.node == self._node or is_agreed)):
                return
        epoch = 1 if choice is None else choice.epoch + 1
        self._choose(MasterVote(epoch, successor, candidates[successor].address), now_ns)

    def _is_lost(
        self, choice: MasterVote, candidates: Mapping[NodeId, Candidate], successor: NodeId, now_ns: int
    ) -> bool:
        master = candidates.get(NodeId(choice.node))
        if master is None or master.address != choice.address:
            return choice.node == self._node or now_ns >= self._awaited_until_ns
        self._awaited_until_ns = 0
        return master.has_failed and candidates[successor].is_healthy and now_ns >= self._held_until_ns

    def _choose(self, choice: MasterVote, now_ns: int) -> None:
        if self.choice is not None:
            self._held_until_ns = now_ns + HOLD_NS
        self.choice = choice


def _successor(candidates: Mapping[NodeId, Candidate], master: str) -> NodeId | None:
    """The next node after the master in the circle of names. Healthy nodes come first."""
    return min(
        candidates, key=lambda node: (not candidates[node].is_healthy, node <= master, node), default=None
    )
