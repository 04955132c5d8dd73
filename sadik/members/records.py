"""The base class of gossiped tables with one record per node: the members, and the rebalancing reports.

Every node writes its own record. A merge keeps each node's record with the highest rank.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Protocol

import msgspec

from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.members.summary import TableSummary

MEMBERS_MAX: Final = 4096
"""The most records of a table. Records of nodes that have left stay for ever. A record takes some 150 bytes.
"""


class NodeRecord(Protocol):
    """A record of any kind, which names its node."""

    @property
    def node(self) -> NodeId: ...


class NodeRecordTable[Record: NodeRecord]:
    """A table that keeps the greatest record of each node. A subclass adds ``name`` and ``merge``.

    Args:
        rank: Order of the records of one node.
        packed: Gives the form in which a record is encoded.
    """

    def __init__(
        self, rank: Callable[[Record], Any], packed: Callable[[Record], object] = lambda record: record
    ) -> None:
        self.summary = TableSummary()
        self._rank = rank
        self._packed = packed
        self._records: dict[NodeId, Record] = {}
        self._export = b""

    def __len__(self) -> int:
        return len(self._records)

    def get(self, node: NodeId) -> Record | None:
        return self._records.get(node)

    def records(self) -> list[Record]:
        """Records sorted by node id."""
        return [self._records[node] for node in sorted(self._records)]

    def digest(self) -> bytes:
        """A digest of 16 bytes. Tables with equal records have equal digests."""
        return self.summary.digest()

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        """Encode all records, or those of some node ids, for ``merge`` on another node or after a restart."""
        if keys is not None:
            return msgspec.msgpack.encode(
                [self._packed(self._records[NodeId(key.decode())]) for key in sorted(keys)]
            )
        if not self._export:
            self._export = msgspec.msgpack.encode([*map(self._packed, self.records())])
        return self._export

    def _merge(self, records: Sequence[Record], what: str) -> bool:
        """Join with another node's records; returns True if that was anything new.

        Raises:
            ProtocolError: Too many of ``what``; nothing is changed.
        """
        new = {record.node for record in records if record.node not in self._records}
        if len(self._records) + len(new) > MEMBERS_MAX:
            raise ProtocolError(f"gossip contains more than {MEMBERS_MAX} {what}")
        return self._join(records)

    def _join(self, records: Iterable[Record]) -> bool:
        changed = False
        for record in records:
            known = self._records.get(record.node)
            if known is None or self._rank(record) > self._rank(known):
                self._records[record.node] = record
                self.summary.put(record.node.encode(), msgspec.msgpack.encode(self._packed(record)))
                changed = True
        if changed:
            self._export = b""
        return changed
