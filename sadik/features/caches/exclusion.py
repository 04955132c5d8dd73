"""Lets caches forget their tombstones while one node is away.

That node has values whose tombstones it will never get. So the others *exclude* it: they record its name, and
tell it before anything else when it returns. It then drops its copy of these caches, and is refilled like a
node with a new disk. Only one node is excluded at a time, and the others first run anti-entropy. So each
acknowledged write keeps two copies.
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from sadik.errors import SadikError, Unavailable
from sadik.features.caches.messages import Exclusion
from sadik.ids import NodeId, node_of
from sadik.members.persistence import reading
from sadik.node.buckets.facts import Bucket
from sadik.node.buckets.properties import keeps_some_keys
from sadik.node.node import Node
from sadik.node.quorums.sizes import quorum_sizes_of

log = logging.getLogger("sadik.caches")

_RECORD: Final = b"caches:excluded"
_NOBODY: Final = Exclusion(NodeId(""), 0, ())


class Exclusions:
    """The latest exclusion that this node knows."""

    def __init__(self, core: Node) -> None:
        self.latest = _NOBODY
        self._peers = core.peers
        self._core, self._engine = core, core.store.engine
        # The view of the latest check, and the last round of anti-entropy that began before it.
        self._checked_view, self._earlier_round = -1, 0
        if stored := dict(self._engine.system_items()).get(_RECORD):
            with reading("the exclusion of a node from caches"):
                self.latest = msgspec.msgpack.decode(stored, type=Exclusion)

    def absent(self) -> NodeId:
        """The one node of which all processes are down while all others are up; otherwise empty."""
        view = self._core.batches.view
        down = {*map(node_of, view.down)}
        # A new link counts at once, because the node hears of an exclusion only when its link comes up.
        up = {node_of(name) for name in view.nodes if name == self._peers.node or self._peers.is_up(name)}
        return down.pop() if len(down) == 1 and down.isdisjoint(up) else NodeId("")

    def allows(self, bucket: Bucket) -> bool:
        """Whether a cache can do without one replica's copy."""
        n = self._core.routing.effective_n(bucket.name)
        has_two = n > 2 and quorum_sizes_of(bucket.properties, None, n).write > 1
        return has_two and not keeps_some_keys(bucket.properties)

    def check(self, exclusion: Exclusion) -> None:
        """Raise ``Unavailable`` unless this node misses just that node, and is in sync with the others."""
        core = self._core
        if self.absent() != exclusion.node or not core.exchange.is_complete:
            raise Unavailable(f"node {core.id} cannot do without node {exclusion.node}")
        if any(node_of(owner) != exclusion.node for owner in core.hints.waiting):
            raise Unavailable(f"node {core.id} has hints to deliver")
        exchange, number = core.exchange, core.batches.view.number
        if number != self._checked_view:
            self._checked_view, self._earlier_round = number, exchange.rounds_begun
        if exchange.last_with_live <= self._earlier_round:
            if not exchange.statistics().running:
                exchange.repair(None)
            raise Unavailable(f"node {core.id} is comparing its data with the other nodes")

    def record(self, exclusion: Exclusion) -> int:
        """Store an exclusion; returns the engine's ticket. Raises ``StorageError``."""
        if exclusion.node == self.latest.node:
            # A bucket may have stopped being a cache during the outage.
            buckets = tuple(sorted({*exclusion.buckets, *self.latest.buckets}))
            exclusion = Exclusion(exclusion.node, max(exclusion.stamp, self.latest.stamp), buckets)
        return self._store(exclusion)

    def end(self, stamp: int) -> None:
        """All nodes have settled at this stamp, so the excluded one has dropped its copies."""
        if self.latest.node and stamp > self.latest.stamp:
            self._store(Exclusion(NodeId(""), stamp, ()))

    def is_news(self, exclusion: Exclusion) -> bool:
        """Whether an exclusion names this node, which has not acted on it yet."""
        return exclusion.node == node_of(self._core.id) and exclusion.stamp > self.latest.stamp

    def take(self, exclusion: Exclusion) -> None:
        """Drop this node's copies. Raises ``StorageError``."""
        self.drop_copies(list(exclusion.buckets))
        self._store(Exclusion(NodeId(""), exclusion.stamp, ()))
        log.warning("the other nodes have evicted keys without this node, so its caches are refilled")

    def _store(self, exclusion: Exclusion) -> int:
        ticket = self._engine.system_put(_RECORD, msgspec.msgpack.encode(exclusion))
        self.latest = exclusion
        return ticket

    def drop_copies(self, names: list[bytes]) -> None:
        """Drop this node's records and hints of some buckets, and have the other replicas refill them."""
        core = self._core
        if not (names := [name for name in names if not core.buckets.get(name).is_exact]):
            return
        core.takeover.before_drop(names)
        core.exchange.is_empty = True
        for name in names:
            core.exchange.note_gap(name)
        try:
            core.hints.discard_sets(names)
            core.hint_sync.sync_now()
            for name in names:
                core.buckets.truncate(name, 0)
            # A power cut would turn a lost entry into a flush on all nodes.
            core.sync.sync_now()
        except SadikError as error:
            core.members.on_fault(f"the outdated copy of a cache cannot be dropped: {error}")
            raise
        core.trees.drop_leaving(core.engine)
        core.store.observer.clear()
        core.store.redraw_actor()
