"""A node as layouts and placements see it: its name, its failure domains and its capacity."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from sadik.errors import InvalidRequest
from sadik.ids import MEMBER_PATTERN, NodeId

CAPACITY_DEFAULT: Final = 100
CAPACITY_MAX: Final = 1_000_000
LABEL: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
"""The form of the name of a node, a host or a zone."""
MEMBER_NAME: Final = re.compile(MEMBER_PATTERN)
"""The form of the name of a node, or of one of its processes."""


class LayoutNode(msgspec.Struct, frozen=True, array_like=True):
    """A node as placement sees it.

    Attributes:
        host: Replicas of a partition go to distinct hosts while there are enough. Empty means that the node
            has a host of its own.
        zone: Replicas are spread over zones in the same way, with lower priority than hosts.
        capacity: The node's weight. Its share of the replicas is proportional to it.
    """

    node: NodeId
    host: str = ""
    zone: str = ""
    capacity: int = CAPACITY_DEFAULT


def check_node(node: LayoutNode) -> None:
    """Raise ``InvalidRequest`` that names the fault of a node, if it has one."""
    if not MEMBER_NAME.fullmatch(node.node):
        raise InvalidRequest(f"a node's name must match {LABEL.pattern}, not {node.node[:80]!r}")
    for name, label in (("host", node.host), ("zone", node.zone)):
        if label and not LABEL.fullmatch(label):
            raise InvalidRequest(f"{name} of {node.node} must match {LABEL.pattern}, not {label[:80]!r}")
    if not 1 <= node.capacity <= CAPACITY_MAX:
        raise InvalidRequest(f"capacity of {node.node} must be 1 to {CAPACITY_MAX}, not {node.capacity}")
