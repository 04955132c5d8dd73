"""Gossip: pairs of nodes merge their shared tables, with push and pull in one exchange.

    asks      digests of all tables; what has changed since the other one was last told
    answers   digests after merging that; what the asker was not told yet, or the slots of what differs
    asks      only if needed: the records in slots that differ, and its own slots for what is left

Each table is a join-semilattice whose ``merge`` takes any records of another node's, so messages may be lost,
repeated or overlap. A change costs the same in a table of any length; equal nodes exchange digests only, some
100 bytes; and a node that was down gets what it lacks in messages of bounded length. This module defines the
messages; ``membership.py`` chooses the nodes and the time.

Each message has the feature level of its sender, so a table takes a new format only when all can read it.

Source: Dynamo 4.8.1; Demers et al., "Epidemic algorithms" (1987): rumor mongering, backed up by anti-entropy.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple, Protocol

import msgspec

from sadik.comms.messages import Packed, Unsigned, encode
from sadik.errors import ProtocolError, StorageError
from sadik.ids import NodeId
from sadik.members.levels import LEVEL
from sadik.members.proof_record import GossipedProofs
from sadik.members.summary import RECORDS_MAX, TableSummary


class SharedTable(Protocol):
    """A table on which all nodes of the cluster come to agree.

    Attributes:
        summary: Kept up to date with every change.
    """

    summary: TableSummary

    @property
    def name(self) -> str:
        """Name in messages; it never changes."""
        ...

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        """Encode some records, by default all, for ``merge`` on another node."""
        ...

    def merge(self, data: bytes) -> bool:
        """Join with another node's export; returns True if that changed anything.

        Raises:
            ProtocolError: The data is malformed; nothing is changed.
            StorageError: A record cannot be stored. The records before it stay merged.
        """
        ...


class GossipMessage(Packed, frozen=True):
    """Request and reply of GOSSIP. The keys of the dictionaries are the names of tables.

    Attributes:
        unused: Empty.
        exports: Records that the receiver seems to lack.
        sums: Digests of the sender's summaries.
        slots: The sums of the slots, for tables that seem to differ.
        level: The sender's ``LEVEL``.
        wall_ms: The sender's wall clock.
        retired: Always false.
        proofs: ``ProofRecord.told``.
        wanted: The key of a record that the reply must include, because the sender is changing it.
    """

    unused: dict[str, bytes]
    exports: dict[str, bytes]
    sums: dict[str, bytes]
    slots: dict[str, bytes]
    level: Unsigned = 0
    wall_ms: Unsigned = 0
    retired: bool = False
    proofs: GossipedProofs | None = None
    wanted: dict[str, bytes] = msgspec.field(default_factory=dict)


class GossipResult(NamedTuple):
    """Result of merging a message.

    Attributes:
        changed: Names of the tables that are not as before.
        rejected: Exports that could not be merged, with the reasons.
        agrees: The sender knows everything that this node knows, and the other way round.
        is_news: Something has changed here, or there since the sender's last message.
    """

    changed: tuple[str, ...]
    rejected: tuple[str, ...]
    agrees: bool
    is_news: bool


@dataclass(slots=True)
class _PeerTables:
    """The state of gossip with one peer: its last summaries, and the changes that were sent to it.

    Attributes:
        digests: The digests of its summaries, by table.
        told: ``TableSummary.number`` up to which it has been told.
        wanted: The records that its last request asks for.
    """

    digests: Mapping[str, bytes] = field(default_factory=dict)
    slots: dict[str, bytes] = field(default_factory=dict)
    told: dict[str, int] = field(default_factory=dict)
    wanted: dict[str, bytes] = field(default_factory=dict)


class Gossip:
    """Makes and merges messages. Request and reply are alike, so both sides do the same.

    Args:
        shared: The tables, in the order in which they are sent and merged. Urgent ones come first.
    """

    def __init__(self, shared: Sequence[SharedTable]) -> None:
        self._shared: list[SharedTable] = []
        for table in shared:
            self.add(table)
        self._known: dict[NodeId, _PeerTables] = {}

    def add(self, table: SharedTable) -> None:
        assert all(table.name != known.name for known in self._shared), "each table is shared once"
        self._shared.append(table)

    def forget(self, node: NodeId) -> None:
        """Drop the state of gossip with a node, because it may have restarted and lost records."""
        self._known.pop(node, None)

    def message(
        self,
        node: NodeId,
        wall_ms: int = 0,
        proofs: GossipedProofs | None = None,
        wanted: Mapping[str, bytes] | None = None,
    ) -> bytes:
        """Encode a request or reply, with what the node seems to lack.

        Args:
            wanted: By table, the key of a record that both nodes send, even if their digests agree.
        """
        known = self._known.setdefault(node, _PeerTables())
        sent: dict[str, list[bytes]] = {}
        slots = {}
        for item in self._differing(known):
            name, summary = item.name, item.summary
            if (theirs := known.slots.pop(name, None)) is not None:
                keys = summary.differing(theirs)
            else:
                keys = list(islice(summary.since(known.told.get(name, summary.number)), RECORDS_MAX))
            sent[name] = keys
            if theirs is not None or not keys:
                slots[name] = summary.slots()
            known.told[name] = summary.number
        wanted = dict(wanted or {})
        required, known.wanted = known.wanted | wanted, {}
        exports = {}
        for item in self._shared:
            keys, key = sent.get(item.name, []), required.get(item.name)
            if key is not None and key in item.summary and key not in keys:
                keys.append(key)
            if keys:
                exports[item.name] = item.export(keys)
        sums = {item.name: item.summary.digest() for item in self._shared}
        return encode(GossipMessage({}, exports, sums, slots, LEVEL, wall_ms, False, proofs, wanted))

    def learn(self, node: NodeId, received: GossipMessage) -> GossipResult:
        """Merge a message of another node."""
        changed, rejected = [], []
        for item in self._shared:
            if (data := received.exports.get(item.name)) is None:
                continue
            try:
                if item.merge(data):
                    changed.append(item.name)
            except (ProtocolError, StorageError) as error:
                # One faulty table must not keep the other tables from converging.
                rejected.append(f"{item.name}: {error}")
        known = self._known.setdefault(node, _PeerTables())
        is_news = bool(changed) or received.sums != known.digests
        known.digests, known.slots, known.wanted = received.sums, received.slots, received.wanted
        differing = self._differing(known)
        for item in self._shared:
            if item not in differing:
                known.told[item.name] = item.summary.number
        return GossipResult(tuple(changed), tuple(rejected), not differing, is_news)

    def has_same(self, node: NodeId, table: SharedTable) -> bool:
        """Whether a node's last message has shown that it has all of a table."""
        return node in self._known and self._known[node].digests.get(table.name) == table.summary.digest()

    def _differing(self, known: _PeerTables) -> list[SharedTable]:
        """The tables whose digests differ from the last ones that a peer has sent.

        A table without a digest from the peer is left out: the peer lacks it, or has not answered yet.
        """
        said = known.digests
        return [item for item in self._shared if said.get(item.name) not in (None, item.summary.digest())]
