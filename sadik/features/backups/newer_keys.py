"""Counts the keys of a backup that the cluster has changed or deleted since the backup.

A restore (``restoring.py``) reports this number. A replica's reply to a merge does not tell whether the
merged version has won, so the restoring node then sends each key's timestamp to one of its replicas, in a
NEWER request. A replica replies with the number of keys for which it stores a greater timestamp.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sadik.comms.endpoint import Endpoint, replies_in
from sadik.comms.messages import BULK, Kind, Packed, Unsigned
from sadik.comms.peers import Peers
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.node.data.pages import split_digests
from sadik.node.data.store import Store
from sadik.storage.engine import DIGEST_BYTES

_TIMEOUT_MS: Final = 10_000
_READ_BYTES: Final = 4 << 20


class BackedUpKeys(Packed, frozen=True):
    """NEWER: the packed digests of some keys, and the greatest timestamp that a backup has of each."""

    digests: bytes
    stamps: list[Unsigned]

    def __post_init__(self) -> None:
        if len(self.digests) != DIGEST_BYTES * len(self.stamps):
            raise ValueError("the numbers of digests and timestamps do not match")


class NewerKeys:
    """Sends NEWER requests to replicas, and answers those for the local replica."""

    def __init__(self, store: Store, peers: Peers) -> None:
        self._store = store
        self._endpoint = Endpoint(peers, Kind.NEWER, BackedUpKeys, int, self._answer, timeout_ms=_TIMEOUT_MS)

    async def count(self, keys_by_node: Mapping[NodeId, BackedUpKeys]) -> int:
        """Return how many keys have a newer version. The replies are summed, so each key must go to one node.

        A replica that fails, or runs an older release, counts as 0.
        """
        return sum(replies_in(await self._endpoint.ask_each(keys_by_node, lane=BULK)).values())

    def _answer(self, sender: NodeId, keys: BackedUpKeys) -> int:
        digests, timestamps = split_digests(keys.digests), list[int]()
        # `sets` may return fewer than it was asked for, to stay within `_READ_BYTES`.
        while len(timestamps) < len(digests):
            version_sets = self._store.sets(digests[len(timestamps) :], _READ_BYTES)
            timestamps += [versions.timestamp_max(stored) if stored else 0 for stored in version_sets]
        return sum(map(int.__gt__, timestamps, keys.stamps, strict=False))
