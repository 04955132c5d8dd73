"""Feature levels: the protocol version that each member understands, for rolling upgrades.

Gossip carries the sender's level, and a feature is used only once all members have its level. A node stores
the levels that it has heard, so it still knows that of a dead member after its own restart.

A level holds for one run of a member, because the next run may be a downgrade. So a member's level is unknown
if it has restarted since this node last heard from it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from sadik.comms.messages import Packed, Unsigned, decoded, encode
from sadik.ids import NodeId
from sadik.members.persistence import reading

OLDEST: Final = 9
"""The level of version 0.4.0. Peers below it are refused."""
HOMES: Final = 10
"""Buckets may have the property ``home``."""
ABSENCES: Final = 10
"""Tombstones are purged, and buckets changed, without the members that are down."""
CONTEXT_OPERATIONS: Final = 11
"""Forwarded batches may have operations with a context, and quorums of their own."""
LEVEL: Final = 12
"""The level of this version."""

_PREFIX: Final = "level:"
"""The name of a stored level begins with this prefix, and ends with the member's id."""


class _Report(Packed, frozen=True):
    actor: Unsigned
    level: Unsigned


class MemberLevels:
    """The level that each member has last reported, with the run (actor) that reported it.

    Args:
        stored: The last values given to ``store``, by name.
    Raises:
        CorruptRecord: A stored level cannot be read.
    """

    def __init__(self, stored: Mapping[str, bytes], store: Callable[[str, bytes], None]) -> None:
        self._store = store
        self._unsaved: set[NodeId] = set()
        with reading("feature levels"):
            self._reports = {
                NodeId(name.removeprefix(_PREFIX)): decoded(data, _Report)
                for name, data in stored.items()
                if name.startswith(_PREFIX)
            }

    def of(self, node: NodeId, actor: int) -> int | None:
        """Return the level of one run of a node, or None if that run has not reported it."""
        report = self._reports.get(node)
        return report.level if report is not None and report.actor == actor else None

    def note(self, node: NodeId, actor: int, level: int) -> bool:
        """Record a reported level. Returns True if it is new, and ``save`` should follow."""
        if self.of(node, actor) == level:
            return False
        self._reports[node] = _Report(actor, level)
        self._unsaved.add(node)
        return True

    def save(self) -> None:
        """Store the new levels. After an error of ``store``, the next call continues."""
        for node in sorted(self._unsaved):
            self._store(_PREFIX + node, encode(self._reports[node]))
            self._unsaved.remove(node)


def version_refusal(node: NodeId, level: int, needed: int) -> str:
    """Return why a node of some level is refused by a cluster whose buckets need another one, or ``""``."""
    if level < OLDEST:
        return (
            f"node {node} runs a version of Sadik before 0.4.0, which cannot share a cluster with 0.6.0 or "
            "later: stop all nodes and upgrade them together, or do a rolling upgrade to 0.5.0 first"
        )
    if level < needed:
        return f"node {node} needs a newer version of Sadik, because it cannot read all buckets"
    return ""
