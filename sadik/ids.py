"""Types for ids, timestamps and tokens. At run time they are str and int, which kernels accept."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NewType

NodeId = NewType("NodeId", str)
"""Name of a physical node, chosen by its operator; unique in the cluster, 1 to 64 of ``[A-Za-z0-9._-]``.

Each process of a node is a member of the cluster. The first has the name of the node, such as ``amber``. The
further ones are ``amber~2``, ``amber~3`` and so on.
"""

PROCESSES_MAX: Final = 64
"""The most processes of one node."""
MEMBER_PATTERN: Final = r"(?=.{1,64}\Z)[A-Za-z0-9._-]+(?:~(?:[2-9]|[1-5][0-9]|6[0-4]))?"
"""The pattern of a member's name: a node name, optionally followed by ``~`` and a process number."""

ActorId = NewType("ActorId", int)
"""The id of one run of a node, and the first half of a dot: a random uint64 drawn at every start."""

Timestamp = NewType("Timestamp", int)
"""A hybrid logical timestamp: 48 bits of Unix milliseconds and a 16-bit counter.

It is the second half of a dot, the (actor, timestamp) pair that identifies a write.
"""

Token = NewType("Token", int)
"""A position on the ring, uint64: the high half of an address digest."""

TIMESTAMP_LOGIC_BITS = 16


def process_name(node: str, number: int) -> NodeId:
    """The name of a node's process; the first has number 1."""
    return NodeId(node if number == 1 else f"{node}~{number}")


def node_of(member: str) -> NodeId:
    """The node to which a process belongs."""
    return NodeId(member.partition("~")[0])


def is_node_majority(some: Iterable[str], members: Iterable[str]) -> bool:
    """Whether some processes belong to a majority of the members' nodes. Each node counts once."""
    nodes = {*map(node_of, members)}
    return 2 * len(nodes.intersection(map(node_of, some))) > len(nodes)


def process_number(member: str) -> int:
    """The number of a process within its node."""
    return int(member.partition("~")[2] or 1)


def stamp_ms(timestamp: int) -> int:
    """The Unix milliseconds of a hybrid logical timestamp."""
    return timestamp >> TIMESTAMP_LOGIC_BITS


def timestamp_at(wall_ms: int) -> Timestamp:
    """The lowest hybrid logical timestamp of a millisecond."""
    return Timestamp(wall_ms << TIMESTAMP_LOGIC_BITS)
