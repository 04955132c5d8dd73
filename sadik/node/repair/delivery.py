"""Sends records to their replicas in the background, for hinted handoff and garbage collection.

``RecordDelivery`` connects ``hints/handoff.py`` to this node's data and its peers: it reads the version sets
of key-only hints, finds a key's primaries, and pushes items to them.

An ``Item`` is a record as nodes exchange it: its digest, its name and its version set.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from sadik.comms.peers import Peers
from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.kernels import replica
from sadik.members.membership import Membership
from sadik.node.data.items import Item, bucket_of, digest_of_name
from sadik.node.data.store import Store
from sadik.node.repair.hints.store import HintStore
from sadik.node.repair.pushes import as_push_statuses, push_hints, send_without_reply
from sadik.storage.service import SyncService


class RecordDelivery:
    """Reads and sends records for hinted handoff and garbage collection.

    Args:
        repair_record: Requests an unreadable record from the other replicas.
    """

    def __init__(
        self,
        store: Store,
        sync: SyncService,
        hints: HintStore,
        members: Membership,
        peers: Peers,
        repair_record: Callable[[bytes], None],
    ) -> None:
        self._store, self._sync, self._hints = store, sync, hints
        self._members, self._peers, self._repair_record = members, peers, repair_record

    def local_sets(self, digests: Sequence[bytes], bytes_max: int) -> list[bytes | None]:
        """Read the local version sets that key-only hints refer to.

        An unreadable record yields None, and is requested from the other replicas. Its hint stays until the
        record is repaired. Because of ``bytes_max``, the result may cover only a prefix of ``digests``.
        """
        version_sets = self._store.sets(digests, bytes_max)
        for digest in [key for key, stored in zip(digests, version_sets, strict=False) if stored is None]:
            self._repair_record(digest)
        return version_sets

    async def push_hints(self, node: NodeId, items: Sequence[Item]) -> bytes:
        """Deliver hints to ``node``. Returns a status for each: 0 if the hint may be removed."""
        statuses = await self._store_at(node, items)
        if not any(statuses):
            return statuses
        # Obsolete hints would block tombstone purging until they expire, so report them as delivered.
        return bytes(
            0 if self._is_obsolete(digest, name) else status
            for (digest, name, _), status in zip(items, statuses, strict=True)
        )

    def _is_obsolete(self, digest: bytes, name: bytes) -> bool:
        """Return True for a hint from before a bucket conversion, which replicas will always reject.

        An old disk may have such hints. Either the bucket has become strongly consistent, or a new
        ``generation`` has given the key another digest.
        """
        bucket = self._store.buckets.of_record(name)
        if bucket.is_strong:
            return True
        # A sealed bucket is about to switch generations, so a mismatch is not final yet.
        return bucket.generation != 0 and not bucket.is_sealed and digest_of_name(bucket, name) != digest

    async def _store_at(self, node: NodeId, items: Sequence[Item]) -> bytes:
        """Merge items durably at a node, which may be this one. Returns a status for each: 0 if stored."""
        if node != self._members.me:
            return await push_hints(self._peers, self._members.view, node, items)
        statuses = self._store.merge_items(items)
        # A hinted element may belong to a collection that was deleted meanwhile, so have its key checked.
        self._store.note_hinted(
            name for (_, name, _), status in zip(items, statuses, strict=True) if status == replica.MERGED
        )
        # A set that was known already may not be durable yet, and its hint is removed after this.
        await self._sync.secure(self._store.ticket_last)
        return as_push_statuses(statuses)

    def replicate(self, item: Item) -> None:
        """Send a record that this node has rewritten to the key's other primaries, without waiting.

        ``features/collections/revival.py`` uses this to restore the head record of a collection. A primary
        that is down gets a key-only hint.
        """
        digest, name, _ = item
        others = [node for node in self.primaries_of(digest, name) if node != self._members.me]
        send_without_reply(self._peers, others, item)
        for node in others:
            if not self._peers.is_up(node):
                try:
                    self._hints.add_key(node, digest, name)
                except SadikError:
                    # This count starts anti-entropy, which brings the record instead.
                    self._hints.given_up += 1

    def primaries_of(self, digest: bytes, name: bytes) -> list[NodeId]:
        """Return the current primaries of the key with this digest and name."""
        view = self._members.view
        bucket = bucket_of(name)
        return list(
            view.owners(view.partition_of(digest), self._store.buckets.get(bucket).properties.n, bucket)
        )
