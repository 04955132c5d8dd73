"""This node's own member record, and the admission of other nodes.

The node writes its record at every start. While it runs, it refutes any other record with its id by a higher
incarnation number, as in SWIM (``state.py``). ``membership.py`` calls this after every change.

Such a record has two possible sources. It may be from an earlier run of this node, which other nodes remember
and this node does not. Then one refutation is enough. Or a second process runs under the same id, and refutes
this one in turn. If that continues, the process with the greater actor id stops. Both processes reach that
decision without communicating.
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from sadik.comms.transport import Identity
from sadik.env.clock import Clock
from sadik.errors import WrongFormat
from sadik.members.bootstrap import NodeInfo
from sadik.members.state import Member, MemberTable, departed, final_refusals, raised, refusal

log = logging.getLogger("sadik.members")

RIVALS_MAX: Final = 3
"""A process that overwrites this node's record more often than this counts as a running duplicate."""


class OwnRecord:
    """The record of this node in the table; others write it only to remove a node that is down.

    Attributes:
        record: The present record.
        fault: Why this node must stop, or empty.
        rivals: Number of times that another process had written the record.
    Raises:
        WrongFormat: The node left the cluster with this directory, or has lived on another one since.
    """

    def __init__(self, node_info: NodeInfo, table: MemberTable, clock: Clock) -> None:
        self.fault = ""
        self.rivals = 0
        self._node_info = node_info
        self._table = table
        self._clock = clock
        self._overwrites: dict[int, int] = {}
        self.record = Member(
            node_info.node,
            node_info.directory,
            1,
            node_info.actor,
            host=node_info.host,
            zone=node_info.zone,
            capacity=node_info.capacity,
            changed_ms=self._now_ms(),
            shared=node_info.shared,
        )
        if known := table.get(node_info.node):
            if reason := refusal(known, node_info.directory):
                raise WrongFormat(reason)
            self.record = raised(self.record, known)
        table.put(self.record)

    def move(self, *, peer: str, resp: str, http: str) -> None:
        """Publish the addresses of the node; unchanged ones change nothing."""
        moved = msgspec.structs.replace(self.record, peer=peer, resp=resp, http=http)
        if moved != self.record:
            self._write(
                msgspec.structs.replace(
                    moved, incarnation=self.record.incarnation + 1, changed_ms=self._now_ms()
                )
            )

    def depart(self) -> None:
        """Publish that the node leaves the cluster permanently."""
        if self.record.state != "left":
            self._write(departed(self.record, self._now_ms()))

    def defend(self) -> None:
        """Refute another record with this node's id by a higher incarnation, or set ``fault``."""
        known = self._table.get(self._node_info.node)
        if known is None or known == self.record or self.fault:
            return
        self.rivals += 1
        self.fault = refusal(known, self._node_info.directory) or self._duplicate(known.actor)
        if not self.fault:
            self._write(raised(self.record, known))
            log.warning(
                "gossip had another membership record for this node; raising its incarnation to %d",
                known.incarnation + 1,
            )

    def on_refused(self, reason: str) -> None:
        """Note that a peer has refused this node's handshake, and set ``fault`` if the refusal is final."""
        if reason in final_refusals(self._node_info.node) and not self.fault:
            self.fault = reason

    def fail(self, reason: str) -> None:
        """Set the reason why this node must stop, unless one is set already."""
        self.fault = self.fault or reason

    def _duplicate(self, actor: int) -> str:
        # An earlier run overwrites this run's record repeatedly only if other nodes deliver several of its
        # records, one after another.
        self._overwrites[actor] = self._overwrites.get(actor, 0) + 1
        if self._overwrites[actor] > RIVALS_MAX and actor < self._node_info.actor:
            return f"duplicate: another process runs as node {self._node_info.node}"
        return ""

    def _write(self, record: Member) -> None:
        self.record = record
        self._table.put(record)

    def _now_ms(self) -> int:
        return max(0, self._clock.wall_ms())


def admission(identity: Identity, node_info: NodeInfo, table: MemberTable, linked: Identity | None) -> str:
    """Return why a peer's handshake is refused, or ``""``.

    Args:
        identity: Identity of a node of this cluster, or of a joining node, which has no cluster id.
        linked: The node that already has a link under this id.
    """
    node = identity.node
    if identity.cluster_id not in ("", node_info.cluster_id):
        return (
            f"this is cluster {node_info.cluster} with id {node_info.cluster_id}, not {identity.cluster_id}"
        )
    if identity.cluster not in ("", node_info.cluster):
        return f"this is cluster {node_info.cluster}, not {identity.cluster}"
    if node == node_info.node:
        return f"duplicate: {node} is this node's own id"
    if linked is not None and linked.actor != identity.actor:
        return f"duplicate: node {node} is already connected, as another process"
    if not identity.cluster_id:
        return ""
    known = table.get(node)
    if known is None and table.is_full:
        return "the cluster has reached its maximum number of members"
    return refusal(known, identity.directory)
