"""The collection state that a node keeps only in memory, which all its transactions share.

It consists of the collection cache (``collection_cache.py``) and two tables for WATCH. A *mark* is the
version number of a watched key (``watch_marks.py``), and a *guard* is a short lease on it during an EXEC
(``watch_guards.py``).
"""

from __future__ import annotations

from typing import Final

from sadik.env.awaiting import until
from sadik.errors import Misrouted
from sadik.features.collections.collection_cache import CollectionCache
from sadik.features.collections.watch_guards import Guards
from sadik.features.collections.watch_marks import WatchMarks
from sadik.node.hooks import Feature
from sadik.node.node import Node

_GUARD_TIMEOUTS: Final = 2
"""A guard lasts this many request timeouts, as it spans the checks of an EXEC and then its commands."""


class LocalCollections(Feature):
    """The cached collections, and the guards and marks of WATCH."""

    def __init__(self, node: Node) -> None:
        self._node = node
        store, limits = node.store, node.config.limits
        self.cache = CollectionCache(
            store.engine,
            limits.collections_bytes_max,
            node.entropy,
            store.note_unreadable,
            store.buckets.hasher,
            store.memory,
        )
        self.cache.keep_alive = node.peers.keep_alive
        self.guards = Guards(
            node.clock.monotonic_ns, _GUARD_TIMEOUTS * limits.request_timeout_ms, run=store.actor
        )
        self.marks = WatchMarks(store.changes, self.cache, run=store.actor)
        store.set_observer(self.cache)
        # A guard stands for an EXEC in progress, so a drain of the node's requests waits for it too.
        node.barrier.track(self.guards.all)

    def on_tick(self, now_ns: int) -> None:
        """Expire guards, and adapt their lease to the request timeout, which grows on slow links."""
        self.guards.length_ms = _GUARD_TIMEOUTS * self._node.request_timeout_ms
        self.guards.expire(now_ns)

    async def drain(self, timeout_ms: int) -> None:
        """Refuse new guards, and wait for the current ones to end. It is called before a shutdown."""
        self.guards.check_new = self._refuse_guard
        await until(lambda: not self.guards.all(), timeout_ms)

    def _refuse_guard(self, bucket: bytes, key: bytes) -> None:
        """Reject a new guard during shutdown, so that the EXEC is retried at the key's next coordinator.

        A shutdown first calls ``drain``, and only then sets ``is_stopping``, which demotes this node
        (``node/takeover/graceful_shutdown.py``). Until then every guard is rejected, so that the drain ends.
        If the demoted node still coordinates a key, no other node can, and it grants the key's guards again.
        """
        node = self._node
        # ``single`` asks for the key's one coordinator, and None stands for this node.
        has_no_successor = node.health.is_stopping and node.routing.route(bucket, key, single=True) is None
        if not has_no_successor:
            raise Misrouted(f"node {node.id} is shutting down; nothing was done, try again")
