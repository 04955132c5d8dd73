"""Exclusion: lets caches purge their tombstones while one node is unreachable.

The unreachable node holds values whose tombstones it will never receive, so it could resurrect them. The
other nodes therefore *exclude* it: they persist its name and the affected caches, and send it this record
before anything else when it reconnects. It then drops its copy of these caches, and is refilled like a node
with a new disk.

Only one node is excluded at a time, and the other nodes first run anti-entropy with each other. So each
acknowledged write keeps two copies.

``protocol.py`` sends the messages. It and ``purge_history.py`` call this module.
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from sadik.errors import SadikError, Unavailable
from sadik.features.caches.messages import Exclusion
from sadik.ids import NodeId, node_of
from sadik.members.persistence import reading
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.properties import evicts_only_volatile
from sadik.node.node import Node
from sadik.node.quorums.sizes import quorum_sizes_of

log = logging.getLogger("sadik.caches")

_RECORD: Final = b"caches:excluded"
_NO_EXCLUSION: Final = Exclusion(NodeId(""), 0, ())


class Exclusions:
    """Checks, persists and applies exclusions.

    Attributes:
        latest: The latest exclusion that this node knows. Its ``node`` is empty if none is in force. Its
            ``stamp`` is then the timestamp up to which all exclusions are applied or ended. These are the
            timestamps of purge rounds (``protocol.py``).
    """

    def __init__(self, core: Node) -> None:
        self.latest = _NO_EXCLUSION
        self._peers = core.peers
        self._core, self._engine = core, core.store.engine
        # The view number at the latest ``check``, and the last anti-entropy round that began before that view
        # was first checked.
        self._checked_view, self._rounds_before_view = -1, 0
        if stored := dict(self._engine.system_items()).get(_RECORD):
            with reading("the exclusion of a node from caches"):
                self.latest = msgspec.msgpack.decode(stored, type=Exclusion)

    def absent_node(self) -> NodeId:
        """Return the only node that is down, with all its processes; empty if there is no such node."""
        view = self._core.batches.view
        down = {*map(node_of, view.down)}
        # A new connection counts at once, because a node is told of its exclusion only when it connects.
        up = {node_of(name) for name in view.nodes if name == self._peers.node or self._peers.is_up(name)}
        return down.pop() if len(down) == 1 and down.isdisjoint(up) else NodeId("")

    def allows(self, bucket: Bucket) -> bool:
        """Whether a cache can afford to lose one replica's copy: N > 2, W > 1 and an ``allkeys`` policy.

        With W=1 the dropped copy could be the only one of a write. With N=2 no second copy would remain.
        """
        n = self._core.routing.effective_n(bucket.name)
        keeps_two_copies = n > 2 and quorum_sizes_of(bucket.properties, None, n).acknowledged_min > 1
        return keeps_two_copies and not evicts_only_volatile(bucket.properties)

    def check(self, exclusion: Exclusion) -> None:
        """Consent to an exclusion, or raise ``Unavailable``.

        This node consents if the named node is the only one that it cannot reach, it has no hints for other
        nodes, and it has run anti-entropy with the live nodes in the current view. If that round is missing,
        this call starts one.

        The excluded node may hold one of the only two copies of an acknowledged write, and will drop it. So
        the other copy must first have reached all remaining replicas, whether it is a record or a hint.
        """
        core = self._core
        # ``is_complete``: this replica is not known to lack any data. A node that has just applied its own
        # exclusion is not complete before its refill, and so consents to no other.
        if self.absent_node() != exclusion.node or not core.anti_entropy.is_complete:
            raise Unavailable(
                f"node {core.id} cannot exclude node {exclusion.node}: the set of down nodes differs or a "
                "repair is in progress"
            )
        if any(node_of(target) != exclusion.node for target in core.hints.waiting):
            raise Unavailable(f"node {core.id} still has hints to deliver")
        anti_entropy, number = core.anti_entropy, core.batches.view.number
        if number != self._checked_view:
            self._checked_view, self._rounds_before_view = number, anti_entropy.rounds_begun
        # Only a round that began in this view counts. An earlier one may have missed the last writes of the
        # absent node.
        if anti_entropy.last_round_with_live_peers <= self._rounds_before_view:
            if not anti_entropy.statistics().running:
                anti_entropy.repair(None)
            raise Unavailable(f"node {core.id} must first finish anti-entropy with the other nodes")

    def record(self, exclusion: Exclusion) -> int:
        """Store an exclusion that has passed ``check``; returns the ticket. Raises ``StorageError``.

        It may replace the exclusion of another node. That node is connected, and got its exclusion when it
        connected, before the round of anti-entropy that ``check`` requires.
        """
        if exclusion.node == self.latest.node:
            # A bucket may have stopped being a cache during the outage.
            buckets = tuple(sorted({*exclusion.buckets, *self.latest.buckets}))
            exclusion = Exclusion(exclusion.node, max(exclusion.stamp, self.latest.stamp), buckets)
        return self._store(exclusion)

    def end(self, timestamp: int) -> None:
        """End the exclusion if a later purge round has included all nodes, even the excluded one."""
        if self.latest.node and timestamp > self.latest.stamp:
            self._store(Exclusion(NodeId(""), timestamp, ()))

    def applies_to_this_node(self, exclusion: Exclusion) -> bool:
        """Whether an exclusion names this node, and this node has not applied it yet."""
        return exclusion.node == node_of(self._core.id) and exclusion.stamp > self.latest.stamp

    def apply(self, exclusion: Exclusion) -> None:
        """Apply an exclusion of this node by dropping its copies. Raises ``StorageError``."""
        self.drop_copies(list(exclusion.buckets))
        self._store(Exclusion(NodeId(""), exclusion.stamp, ()))
        log.warning(
            "other nodes evicted keys while this node was unreachable; refilling its caches from the replicas"
        )

    def _store(self, exclusion: Exclusion) -> int:
        ticket = self._engine.system_put(_RECORD, msgspec.msgpack.encode(exclusion))
        self.latest = exclusion
        return ticket

    def drop_copies(self, names: list[bytes]) -> None:
        """Drop this node's records and hints of some buckets, so that the other replicas refill them."""
        core = self._core
        # A bucket may have become strongly consistent since it was a cache, and then cannot be truncated.
        if not (names := [name for name in names if not core.buckets.get(name).is_strong]):
            return
        # Declare the data loss first, so that this replica does not count as complete until it is refilled.
        # ``is_empty`` makes anti-entropy fetch everything from all peers, as for a new disk.
        core.takeover.before_cache_drop(names)
        core.anti_entropy.is_empty = True
        for name in names:
            core.anti_entropy.note_gap(name)
        try:
            # A hint may hold an evicted value too, and its delivery would bring the key back.
            core.hints.discard_sets(names)
            core.hint_sync.sync_now()
            for name in names:
                # The timestamp 0 discards the records, but leaves the flush timestamp, which gossip would
                # spread to all nodes.
                core.buckets.truncate(name, 0)
            # Sync now. If a power cut lost the bucket's new entry but kept refilled records, the next start
            # would redo the truncation as a real flush, on all nodes (``node/buckets/lost_flushes.py``).
            core.sync.sync_now()
        except SadikError as error:
            core.members.on_fault(f"the outdated copy of a cache cannot be dropped: {error}")
            raise
        # Reset what was derived from the records: Merkle trees, cached collections and the actor id.
        core.trees.retire_all(core.engine)
        core.store.observer.clear()
        core.store.redraw_actor()
