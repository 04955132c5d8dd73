"""Gossip: pairs of nodes merge their shared tables, with push and pull in one exchange.

**Purpose.** Gossip spreads the members, the layout, rebalancing reports, buckets, users and settings. It does
not carry liveness. This module builds and merges the messages; ``membership.py`` chooses the peers and the
time.

**Messages.** The request and reply of GOSSIP are both a ``GossipMessage``. Each table has a summary
(``summary.py``): one digest of all records, and a checksum for each of 256 *slots*, into which keys hash::

    request   the digests of all tables, and the records changed since the last message to this peer
    reply     the digests after merging those; for a table that still differs, its unsent changes,
              or else its slot checksums
    request   only if needed: the records in the slots that differ, and the sender's own checksums

**State.** For each peer a node remembers the last digests, and up to which change it has sent each table.
This only saves traffic, and is dropped when the peer reconnects.

**Invariants.**

* Each table is a join-semilattice whose ``merge`` accepts any records of another node's table, so messages
  may be lost, repeated or overlap.
* A change costs the same in a table of any size. Equal nodes exchange only digests, some 100 bytes. A node
  that was down gets what it lacks in messages of bounded size.
* Each message has the feature level of its sender (``levels.py``), so a table adopts a new format only when
  all nodes can read it.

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
        sums: The digest of each of the sender's tables.
        slots: The slot checksums, for tables that seem to differ.
        level: The sender's ``LEVEL``.
        wall_ms: The sender's wall clock.
        retired: Always false.
        proofs: The sender's tombstone purge proofs (``GossipedProofs``).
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
        changed: The names of the tables that the message has changed.
        rejected: Exports that could not be merged, with the reasons.
        agrees: Both nodes now have the same tables.
        has_progress: A table has changed here, or at the sender since its previous message.
    """

    changed: tuple[str, ...]
    rejected: tuple[str, ...]
    agrees: bool
    has_progress: bool


@dataclass(slots=True)
class _PeerTables:
    """The state of gossip with one peer: its last summaries, and the changes that were sent to it.

    Attributes:
        digests: The digests in its last message, by table.
        slots: The slot checksums in its last message, by table, until they are answered.
        sent_up_to: By table, the ``TableSummary.number`` up to which changes were sent to it.
        wanted: The records that its last request asks for.
    """

    digests: Mapping[str, bytes] = field(default_factory=dict)
    slots: dict[str, bytes] = field(default_factory=dict)
    sent_up_to: dict[str, int] = field(default_factory=dict)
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
        assert all(table.name != known.name for known in self._shared), (
            "a gossip table must be registered only once"
        )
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
        peer = self._known.setdefault(node, _PeerTables())
        sent: dict[str, list[bytes]] = {}
        slots = {}
        for table in self._differing(peer):
            name, summary = table.name, table.summary
            if (peer_slots := peer.slots.pop(name, None)) is not None:
                keys = summary.differing(peer_slots)
            else:
                keys = list(islice(summary.since(peer.sent_up_to.get(name, summary.number)), RECORDS_MAX))
            sent[name] = keys
            if peer_slots is not None or not keys:
                slots[name] = summary.slots()
            peer.sent_up_to[name] = summary.number
        wanted = dict(wanted or {})
        required, peer.wanted = peer.wanted | wanted, {}
        exports = {}
        for table in self._shared:
            keys, key = sent.get(table.name, []), required.get(table.name)
            if key is not None and key in table.summary and key not in keys:
                keys.append(key)
            if keys:
                exports[table.name] = table.export(keys)
        sums = {table.name: table.summary.digest() for table in self._shared}
        return encode(GossipMessage({}, exports, sums, slots, LEVEL, wall_ms, False, proofs, wanted))

    def learn(self, node: NodeId, received: GossipMessage) -> GossipResult:
        """Merge a message of another node."""
        changed, rejected = [], []
        for table in self._shared:
            if (data := received.exports.get(table.name)) is None:
                continue
            try:
                if table.merge(data):
                    changed.append(table.name)
            except (ProtocolError, StorageError) as error:
                # One faulty table must not keep the other tables from converging.
                rejected.append(f"{table.name}: {error}")
        peer = self._known.setdefault(node, _PeerTables())
        has_progress = bool(changed) or received.sums != peer.digests
        peer.digests, peer.slots, peer.wanted = received.sums, received.slots, received.wanted
        differing = self._differing(peer)
        for table in self._shared:
            if table not in differing:
                peer.sent_up_to[table.name] = table.summary.number
        return GossipResult(tuple(changed), tuple(rejected), not differing, has_progress)

    def has_same(self, node: NodeId, table: SharedTable) -> bool:
        """Whether a node's last message has shown that it has all of a table."""
        return node in self._known and self._known[node].digests.get(table.name) == table.summary.digest()

    def _differing(self, peer: _PeerTables) -> list[SharedTable]:
        """The tables whose digests differ from the last ones that a peer has sent.

        A table without a digest from the peer is left out: the peer lacks it, or has not answered yet.
        """
        digests = peer.digests
        return [
            table for table in self._shared if digests.get(table.name) not in (None, table.summary.digest())
        ]
