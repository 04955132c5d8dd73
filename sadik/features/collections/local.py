"""The collection state that a node keeps only in memory, which all its transactions share.

It consists of the collection cache (``collection_cache.py``) and two tables for WATCH. A *mark* is the
version number of a watched key (``watch_marks.py``), and a *guard* is a short lease on it during an EXEC
(``watch_guards.py``).
"""

from __future__ import annotations

from sadik.env.awaiting import until
from sadik.errors import Misrouted
from sadik.features.collections.collection_cache import CollectionCache
from sadik.features.collections.watch_guards import Guards
from sadik.features.collections.watch_marks import WatchMarks
from sadik.node.hooks import Feature
from sadik.node.node import Node


class LocalCollections(Feature):
    """The cached collections, and the guards and marks of WATCH."""

    def __init__(self, node: Node) -> None:
        self._node, store, limits = node, node.store, node.config.limits
        self.cache = CollectionCache(
            store.engine,
            limits.collections_bytes_max,
            node.entropy,
            store.note_unreadable,
            store.buckets.hasher,
            store.memory,
        )
        self.cache.keep_alive = node.peers.keep_alive
        self.guards = Guards(node.clock.monotonic_ns, 2 * limits.request_timeout_ms)
        self.marks = WatchMarks(store.changes, self.cache, store.actor)
        store.set_observer(self.cache)
        # A guard stands for an EXEC in progress, so a drain of the node's requests waits for it too.
        node.barrier.track(self.guards.all)

    def on_tick(self, now_ns: int) -> None:
        """Expire guards, and adapt their lease to the request timeout, which grows on slow links."""
        self.guards.length_ms = 2 * self._node.request_timeout_ms
        self.guards.expire(now_ns)

    async def drain(self, timeout_ms: int) -> None:
        """Refuse new guards, and wait for the current ones to end. It is called before a shutdown."""
        self.guards.check_new = self._refuse_guard
        await until(lambda: not self.guards.all(), timeout_ms)

    def _refuse_guard(self, bucket: bytes, key: bytes) -> None:
        """Reject a new guard during shutdown, unless the key has no other coordinator."""
        node = self._node
        # ``route`` returns None if this node is still the key's coordinator.
        if not node.health.is_stopping or node.routing.route(bucket, key, single=True) is not None:
            raise Misrouted(f"node {node.id} is shutting down; nothing was done, try again")
