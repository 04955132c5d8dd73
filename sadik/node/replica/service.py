"""The replica side of the quorum protocol (Dynamo 4.4, 4.5): merge writes, compare reads, and reply.

``coordinator/quorum_tracker.py`` is the other side. This service handles these messages:

| message | action | reply |
|---|---|---|
| SETS | merge version sets into the local replica | empty if all were accepted, or a status for each |
| REPAIRS | the same, for background traffic | the same, on the bulk lane |
| HINTED | store version sets as hints for another node | empty if all were stored, or a status for each |
| READS | compare fingerprints with the local sets | the version sets that differ |

All SETS that arrive in one turn are merged as one batch, and likewise for REPAIRS and READS. ``stops`` then
holds the end of each message in the batch. A merge gives each version set a status: MERGED if it was new,
KNOWN if the replica already had it, and a greater number if it was rejected. A *ticket* identifies the
engine's write, and ``ticket_last`` is that of its latest one. Each message also carries its *reason*, such as
a client's write, a delivered hint or a refill (``data/items.py``).

Within a turn, READS are handled before SETS (``comms/mailbox.py``). A coordinator sends the reads and writes
of a batch together, and its fingerprints are those from before the writes.

An acknowledgement means that a version set is as durable as the node's ``--sync`` mode promises, so in mode
``always`` it waits for the fsync. The acknowledgement of a delivered hint also waits in mode ``interval``,
because the sender then removes a copy that is on its disk.

This module is compiled (``service.pxd``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sadik.comms.messages import BULK, DATA, REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.errors import InvalidRequest, MemoryFull, ProtocolError, StorageError, StorageFailed
from sadik.ids import NodeId
from sadik.kernels import packets, replica
from sadik.members.view import View
from sadik.node.coordinator.relays import Relays
from sadik.node.data import items
from sadik.node.data.batch_store import NO_MEMORY, NOT_STORED
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.repair.hints.store import HintStore
from sadik.node.replica.hinted_reads import compare_with_hints
from sadik.storage.cold_reads import ColdRead
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.replica")

Messages = Sequence[tuple[NodeId, Frame]]
Replies = list[tuple[NodeId, int, bytes]]
"""The node, request id and payload of each reply."""

_MERGED: Final = replica.MERGED
_KNOWN: Final = replica.KNOWN
_HINT: Final = items.HINT
_REFILL: Final = items.REFILL
_EXCHANGE: Final = items.EXCHANGE
_DATA: Final = DATA
_READS_REPLY: Final = Kind.READS | REPLY
_REPAIRS_REPLY: Final = Kind.REPAIRS | REPLY


class ReplicaService:
    """Answers SETS, REPAIRS, HINTED and READS, including the writes that arrive through a relay."""

    def __init__(
        self,
        *,
        peers: Peers,
        store: Store,
        sync: SyncService,
        hints: HintStore,
        hint_sync: SyncService,
        instruments: CoordinatorInstruments,
        view: Callable[[], View],
    ) -> None:
        self._peers = peers
        self._store = store
        self._sync = sync
        self._hint_sync = hint_sync
        self._hints = hints
        self._received, self._reads_served = instruments.received, instruments.reads_served
        peers.on_batch(Kind.SETS, self._on_sets)
        peers.on_batch(Kind.REPAIRS, partial(self._on_sets, kind=_REPAIRS_REPLY))
        peers.on_batch(Kind.READS, self._on_reads)
        peers.on_batch(Kind.HINTED, self._on_hinted)
        self._relays = Relays(peers, self._on_sets, view)

    def _on_sets(self, messages: Messages, kind: int = Kind.SETS | REPLY) -> None:
        """Merge the version sets of some messages, and acknowledge each with a reply of this ``kind``."""
        try:
            batch, stops, reasons, _ = packets.decode_sets([frame.payload for _, frame in messages])
        except ProtocolError as error:
            self._on_malformed_sets(kind, messages, error)
            return
        ticket = 0
        try:
            ticket = self._store.merge(batch)
        except MemoryFull:
            # The version sets that need no more memory, such as deletes, were still stored.
            ticket = self._store.ticket_last
        except StorageError as error:
            # The merge has given all version sets the status NOT_STORED, which the replies report.
            log.warning("cannot store writes from other nodes: %s", error)
        replies: Replies = []
        hint_replies: Replies = []
        status, first = batch.status, 0
        for number, (node, frame) in enumerate(messages):
            stop, reason, worst = stops[number], reasons[number], _MERGED
            for index in range(first, stop):
                worst = max(worst, status[index])
                if status[index] == _KNOWN:
                    # The replica already has this version set, but perhaps from a write whose fsync is still
                    # to come. The acknowledgement must wait for that, and the latest ticket covers it.
                    ticket = self._store.ticket_last
            # The metric counts the reasons above EXCHANGE, such as a refill, as anti-entropy exchanges.
            received = self._received[min(reason, _EXCHANGE)]
            received.value += stop - first
            # A refill always gets the statuses, because its sender counts the version sets that were new.
            statuses = bytes(status[first:stop]) if worst > _KNOWN or reason == _REFILL else b""
            reply = node, frame.request, statuses
            if reason == _HINT:
                hint_replies.append(reply)
            else:
                replies.append(reply)
            first = stop
        if hint_replies:
            # A fallback may have written elements to a collection whose delete it never saw. If they are
            # newer than the delete, the collection must be revived (``features/collections/revival.py``).
            # The list has all new records of the batch, also those of other messages.
            self._store.note_hinted(
                [batch.name(position) for position in range(batch.count) if status[position] == _MERGED]
            )
            self._relays.share_hints([node for node, _ in messages], batch, stops, reasons)
        # A write is ``pending`` until its fsync only if clients wait for that (``is_awaited``, tested first
        # to save a call). It is ``at_risk`` until then in mode ``interval``, too.
        sync = self._sync
        if replies:
            self._reply(kind, replies, sync, ticket if sync.is_awaited and sync.pending(ticket) else 0)
        if hint_replies:
            self._reply(kind, hint_replies, sync, ticket if sync.at_risk(ticket) else 0)

    def _on_malformed_sets(self, kind: int, messages: Messages, error: ProtocolError) -> None:
        if len(messages) > 1:
            # Retry each message separately, because the others may be intact.
            for message in messages:
                self._on_sets([message], kind)
            return
        node, frame = messages[0]
        log.warning("node %s sent a malformed packet of version sets: %s", node, error)
        # The number of version sets is unknown, so one status rejects them all, always on the data lane.
        self._peers.send(node, kind, frame.request, (bytes((replica.INVALID,)),))

    def _on_hinted(self, messages: Messages) -> None:
        """Store version sets as hints for a primary that is down, as its fallback (Dynamo 4.6)."""
        for node, frame in messages:
            try:
                batch, _, _, (owner,) = packets.decode_sets([frame.payload])
            except ProtocolError as error:
                log.warning("node %s sent a malformed packet of hints: %s", node, error)
                self._peers.send(node, Kind.HINTED | REPLY, frame.request, (bytes((replica.INVALID,)),))
                continue
            self._received[_HINT].value += batch.count
            if self._store.memory.is_overfull:
                refusal = bytes((NO_MEMORY,)) * batch.count
                self._peers.send(node, Kind.HINTED | REPLY, frame.request, (refusal,))
                continue
            payload, ticket = b"", 0
            try:
                sets = [(batch.digest(i), batch.name(i), batch.payload(i)) for i in range(batch.count)]
                ticket = self._hints.add_sets(NodeId(owner.decode()), sets)
            except (InvalidRequest, StorageError, UnicodeDecodeError) as error:
                log.warning("cannot store hints from node %s: %s", node, error)
                payload = bytes((NOT_STORED,)) * batch.count
            awaited_ticket = ticket if self._hint_sync.pending(ticket) else 0
            self._reply(
                Kind.HINTED | REPLY, [(node, frame.request, payload)], self._hint_sync, awaited_ticket
            )

    def _on_reads(self, messages: Messages) -> None:
        """Compare local version sets with coordinators' fingerprints, and reply with those that differ."""
        try:
            count, digests, fingerprints, stops = packets.decode_reads(
                [frame.payload for _, frame in messages]
            )
        except ProtocolError as error:
            self._on_malformed_reads(messages, error)
            return
        cold_reads = self._store.cold_reads
        # Do not block on the disk. While ``defers`` is set, a record outside the page cache raises, and its
        # message is retried after a thread has loaded it.
        cold_reads.defers = True
        try:
            # As a fallback, this node holds the writes to a key in its hints, and not in its store.
            if self._hints.has_sets and self._hints.may_have_sets(digests):
                compared = compare_with_hints(self._store, self._hints, digests, fingerprints)
            else:
                compared = self._store.compare(count, digests, fingerprints)
        except ColdRead as cold:
            cold_reads.defers = False
            cold_reads.defer_messages(cold, messages, self._on_reads)
            return
        finally:
            cold_reads.defers = False
        self._reads_served.value += count
        first = 0
        for number, (node, frame) in enumerate(messages):
            stop = stops[number]
            payload = packets.encode_differences(compared, first, stop)
            self._peers.send(node, _READS_REPLY, frame.request, (payload,))
            first = stop

    def _on_malformed_reads(self, messages: Messages, error: ProtocolError) -> None:
        if len(messages) > 1:
            for message in messages:
                self._on_reads([message])
            return
        # Send nothing, because any reply could be mistaken for a valid one. The coordinator reaches its
        # quorum with other replicas, or times out.
        log.warning("node %s sent a malformed read request: %s", messages[0][0], error)

    def _reply(self, kind: int, replies: Replies, sync: SyncService, ticket: int) -> None:
        """Reply once ``ticket`` is durable, or now if it is 0."""
        if ticket:
            sync.wait(ticket, partial(self._on_synced, kind, replies))
        else:
            self._on_synced(kind, replies, None)

    def _on_synced(self, kind: int, replies: Replies, error: StorageFailed | None) -> None:
        # After a failed fsync it is unknown whether the version sets are stored. Sending no reply conveys
        # that.
        if error is None:
            lane = BULK if kind == _REPAIRS_REPLY else _DATA
            for node, request, payload in replies:
                # A reply is lost if its link breaks. The coordinator notices that, and also has a deadline.
                self._peers.send(node, kind, request, (payload,), lane)
