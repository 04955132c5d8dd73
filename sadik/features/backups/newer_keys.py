"""Counts the keys of a backup that the cluster has changed or deleted since.

A restore reports them, and the reply to a merge does not tell whether the merged version has won.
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
            raise ValueError("each digest needs one timestamp")


class NewerKeys:
    """Asks replicas for their counts, and answers for this one."""

    def __init__(self, store: Store, peers: Peers) -> None:
        self._store = store
        self._endpoint = Endpoint(peers, Kind.NEWER, BackedUpKeys, int, self._answer, timeout_ms=_TIMEOUT_MS)

    async def count(self, shares: Mapping[NodeId, BackedUpKeys]) -> int:
        """The number of keys that have a later version. A replica that fails, or is too old, counts none."""
        return sum(replies_in(await self._endpoint.ask_each(shares, lane=BULK)).values())

    def _answer(self, sender: NodeId, keys: BackedUpKeys) -> int:
        digests, stamps = split_digests(keys.digests), list[int]()
        while len(stamps) < len(digests):
            found = self._store.sets(digests[len(stamps) :], _READ_BYTES)
            stamps += [versions.stamp_max(stored) if stored else 0 for stored in found]
        return sum(map(int.__gt__, stamps, keys.stamps))
