"""Tells the replicas of a cache's keys that clients have used these keys.

Any replica may evict a key, but a read does not reach every replica. A lost message only makes keys colder.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.features.caches.messages import Used
from sadik.ids import NodeId
from sadik.kernels.buffers import Buffer
from sadik.members.view import View
from sadik.node.buckets.registry import Bucket
from sadik.storage.engine import DIGEST_BYTES

_UNTOLD_BYTES_MAX: Final = 4096 * DIGEST_BYTES


def other_replicas(
    view: View, bucket: Bucket, digests: Buffer
) -> Iterator[tuple[NodeId, npt.NDArray[np.intp]]]:
    """Each other node that holds some of the keys, with the positions of these."""
    targets = view.targets(bucket.properties.n, bucket.name)
    partitions = view.partitions_of(len(memoryview(digests)) // DIGEST_BYTES, digests)
    owners = np.hstack([one.primaries[partitions] for one in (targets, targets.also) if one])
    for number in np.flatnonzero(np.bincount(owners.ravel())).tolist():
        if number != view.me:
            yield view.nodes[number], np.flatnonzero((owners == number).any(axis=1))


class UseReporter:
    """Buffers the uses of keys at this node, and sends them to the other replicas."""

    def __init__(
        self, caches: Mapping[bytes, Bucket], view: Callable[[], View], send: Callable[[NodeId, Used], None]
    ) -> None:
        self._caches = caches
        self._view = view
        self._send = send
        self._untold: dict[bytes, bytearray] = {}

    def note(self, bucket: Bucket, digests: Buffer) -> None:
        untold = self._untold.setdefault(bucket.name, bytearray())
        untold += memoryview(digests)
        if len(untold) >= _UNTOLD_BYTES_MAX:
            self.tell()

    def tell(self) -> None:
        untold, self._untold = self._untold, {}
        for name, digests in untold.items():
            if digests and name in self._caches:
                rows = np.frombuffer(digests, np.uint8).reshape(-1, DIGEST_BYTES)
                for node, theirs in other_replicas(self._view(), self._caches[name], digests):
                    self._send(node, Used(rows[theirs].tobytes()))
