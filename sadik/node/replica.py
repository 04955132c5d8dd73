"""The replica's part in other nodes' requests, with hints for nodes that are down and relays between sites.

``serving.py`` has the ordinary way.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

import numpy as np

from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.errors import InvalidRequest, ProtocolError, StorageError
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica, versions
from sadik.members.view import View
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.items import HINT
from sadik.node.relays import Relays
from sadik.node.repair.hints import HintStore
from sadik.node.serving import Messages, Serving
from sadik.node.store import NOT_STORED
from sadik.node.vnode import Vnodes
from sadik.storage.engine import DIGEST_BYTES
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.replica")


class Replica(Serving):
    """Also answers HINTED, SPREAD and PASSED."""

    def __init__(
        self,
        *,
        peers: Peers,
        vnodes: Vnodes,
        sync: SyncService,
        hints: HintStore,
        hint_sync: SyncService,
        instruments: CoordinatorInstruments,
        view: Callable[[], View],
    ) -> None:
        super().__init__(peers, vnodes, sync, hints, instruments)
        self._vnodes = vnodes
        self._hint_sync = hint_sync
        self._relays = Relays(peers, partial(self._on_sets, Kind.SETS | REPLY), view)
        peers.on_batch(Kind.HINTED, self._on_hinted)

    def _share_hints(
        self, messages: Messages, batch: columns.Batch, stops: list[int], reasons: list[int]
    ) -> None:
        self._relays.share_hints([node for node, _ in messages], batch, stops, reasons)

    def _on_hinted(self, messages: Messages) -> None:
        """Keep version sets for nodes that are down."""
        for node, frame in messages:
            try:
                batch, _, _, (owner,) = packets.decode_sets([frame[2]])
            except ProtocolError as error:
                log.warning("node %s sent a malformed packet of hints: %s", node, error)
                self._peers.send(node, Kind.HINTED | REPLY, frame[1], (bytes((replica.INVALID,)),))
                continue
            self._instruments.received[HINT].value += batch.count
            payload, ticket = b"", 0
            try:
                items = [(batch.digest(i), batch.name(i), batch.payload(i)) for i in range(batch.count)]
                ticket = self._hints.add_sets(NodeId(owner.decode()), items)
            except (InvalidRequest, StorageError, UnicodeDecodeError) as error:
                log.warning("hints from node %s are not kept: %s", node, error)
                payload = bytes((NOT_STORED,)) * batch.count
            waits = ticket if self._hint_sync.pending(ticket) else 0
            self._reply(Kind.HINTED | REPLY, [(node, frame[1], payload)], self._hint_sync, waits)

    def _compare_with_hints(self, digests: bytearray, prints: bytearray) -> replica.Compared:
        """Compare with the merge of the stored sets and those that this node keeps for others.

        A hint beside an unreadable record is sent, but is no vote, because the record may be newer. Reads
        beyond the read limit get the status UNREADABLE, too.
        """
        keys = [bytes(digests[at : at + DIGEST_BYTES]) for at in range(0, len(digests), DIGEST_BYTES)]
        theirs = np.frombuffer(prints, np.uint64).tolist()
        limit = self._vnodes.read_bytes_max
        status, sets, lengths = bytearray(), bytearray(), []
        while len(status) < len(keys) and len(sets) < limit:
            rest = keys[len(status) :]
            stored = self._vnodes.sets(rest, limit)
            hinted = self._hints.sets_for(rest[: len(stored)], limit)
            for key, mine, kept, wanted in zip(rest, stored, hinted, theirs[len(status) :], strict=False):
                held = versions.merge(mine or b"", kept)
                is_same = versions.fingerprint(key, held) == wanted
                if mine is None:
                    status.append(replica.UNREADABLE)
                else:
                    status.append(replica.SAME if is_same else replica.DIFFERENT)
                if is_same:
                    held = b""
                sets += held
                lengths.append(len(held))
        left = len(keys) - len(status)
        status += bytes((replica.UNREADABLE,)) * left
        offsets = np.concatenate(([0], np.cumsum(lengths + [0] * left, dtype=np.int64)))
        return replica.Compared(status, sets, bytearray(offsets.astype(np.int64).tobytes()))
