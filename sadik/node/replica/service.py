"""The replica's part in other nodes' requests: merge their version sets, compare their reads, and reply.

All messages of one kind that a turn of the event loop has brought are one batch. A reply says that a set is
as durable as the node's mode promises, so in mode ``always`` it waits for the sync. The reply to a hint waits
in mode ``interval``, too, because the sender then removes a copy that is on its disk.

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
from sadik.node.repair.hints import HintStore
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
_LAST_REASON: Final = items.EXCHANGE
_DATA: Final = DATA
_READS_REPLY: Final = Kind.READS | REPLY
_REPAIRS_REPLY: Final = Kind.REPAIRS | REPLY


class ReplicaService:
    """Answers SETS, REPAIRS, HINTED and READS, also if they come by way of a relay."""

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
        """Merge version sets, and send replies of this ``kind``."""
        try:
            batch, stops, reasons, _ = packets.decode_sets([frame.payload for _, frame in messages])
        except ProtocolError as error:
            self._on_malformed_sets(kind, messages, error)
            return
        ticket = 0
        try:
            ticket = self._store.merge(batch)
        except MemoryFull:
            # The deletes among the sets are stored.
            ticket = self._store.ticket_last
        except StorageError as error:
            log.warning("version sets from other nodes are not stored: %s", error)
        replies: Replies = []
        handed_over: Replies = []
        status, first = batch.status, 0
        for number, (node, frame) in enumerate(messages):
            stop, reason, worst = stops[number], reasons[number], _MERGED
            for index in range(first, stop):
                worst = max(worst, status[index])
                if status[index] == _KNOWN:
                    # A set that is known here may not be durable yet.
                    ticket = self._store.ticket_last
            received = self._received[min(reason, _LAST_REASON)]
            received.value += stop - first
            # The sender of a refill counts the sets that were new here.
            statuses = bytes(status[first:stop]) if worst > _KNOWN or reason == _REFILL else b""
            reply = node, frame.request, statuses
            if reason == _HINT:
                handed_over.append(reply)
            else:
                replies.append(reply)
            first = stop
        if handed_over:
            self._store.note_hinted([batch.name(at) for at in range(batch.count) if status[at] == _MERGED])
            self._relays.share_hints([node for node, _ in messages], batch, stops, reasons)
        sync = self._sync
        if replies:
            self._reply(kind, replies, sync, ticket if sync.is_awaited and sync.pending(ticket) else 0)
        if handed_over:
            self._reply(kind, handed_over, sync, ticket if sync.at_risk(ticket) else 0)

    def _on_malformed_sets(self, kind: int, messages: Messages, error: ProtocolError) -> None:
        if len(messages) > 1:
            # The packets of the other nodes may be sound.
            for one in messages:
                self._on_sets([one], kind)
            return
        node, frame = messages[0]
        log.warning("node %s sent a malformed packet of version sets: %s", node, error)
        self._peers.send(node, kind, frame.request, (bytes((replica.INVALID,)),))

    def _on_hinted(self, messages: Messages) -> None:
        """Keep version sets for nodes that are down."""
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
                log.warning("hints from node %s are not kept: %s", node, error)
                payload = bytes((NOT_STORED,)) * batch.count
            waits = ticket if self._hint_sync.pending(ticket) else 0
            self._reply(Kind.HINTED | REPLY, [(node, frame.request, payload)], self._hint_sync, waits)

    def _on_reads(self, messages: Messages) -> None:
        """Compare the stored sets with the fingerprints that coordinators have sent."""
        try:
            count, digests, fingerprints, stops = packets.decode_reads(
                [frame.payload for _, frame in messages]
            )
        except ProtocolError as error:
            self._on_malformed_reads(messages, error)
            return
        cold_reads = self._store.cold_reads
        cold_reads.defers = True
        try:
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
            for one in messages:
                self._on_reads([one])
            return
        # Any reply could be mistaken for an answer. The reader's deadline or its other replicas decide.
        log.warning("node %s sent a malformed read: %s", messages[0][0], error)

    def _reply(self, kind: int, replies: Replies, sync: SyncService, ticket: int) -> None:
        """Reply once ``ticket`` is durable, or now if it is 0."""
        if ticket:
            sync.wait(ticket, partial(self._on_synced, kind, replies))
        else:
            self._on_synced(kind, replies, None)

    def _on_synced(self, kind: int, replies: Replies, error: StorageFailed | None) -> None:
        # After a failed sync nobody knows whether the sets are stored. Silence says just that.
        if error is None:
            lane = BULK if kind == _REPAIRS_REPLY else _DATA
            for node, request, payload in replies:
                # A reply may be lost with its link. The coordinator has a deadline, and hears of the link.
                self._peers.send(node, kind, request, (payload,), lane)
