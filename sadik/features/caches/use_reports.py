"""Reports accesses to a cache's keys to the other replicas of these keys.

Any replica may evict a key, but a read does not reach every replica. So ``evictor.py`` buffers the digests of
accessed keys here, and they are sent in bulk as ``AccessReport`` notices. The evictor calls ``flush``
whenever its table of access times advances, at least once per second. A lost notice only makes keys look less
used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.features.caches.messages import AccessReport
from sadik.ids import NodeId
from sadik.kernels.buffers import Buffer
from sadik.members.view import View
from sadik.node.buckets.registry import Bucket
from sadik.storage.engine import DIGEST_BYTES

_UNSENT_BYTES_MAX: Final = 4096 * DIGEST_BYTES


def other_replicas(
    view: View, bucket: Bucket, digests: Buffer
) -> Iterator[tuple[NodeId, npt.NDArray[np.intp]]]:
    """Yield each other node that is a replica of some of the keys, with the indexes of these keys."""
    targets = view.targets(bucket.properties.n, bucket.name)
    partitions = view.partitions_of(len(memoryview(digests)) // DIGEST_BYTES, digests)
    # One row of node numbers per key. During rebalancing, ``also`` adds the second set of replicas.
    replicas = np.hstack(
        [placement.primaries[partitions] for placement in (targets, targets.also) if placement]
    )
    for number in np.flatnonzero(np.bincount(replicas.ravel())).tolist():
        if number != view.me:
            yield view.nodes[number], np.flatnonzero((replicas == number).any(axis=1))


class AccessReporter:
    """Buffers the accesses to keys at this node, and sends them to the other replicas."""

    def __init__(
        self,
        caches: Mapping[bytes, Bucket],
        view: Callable[[], View],
        send: Callable[[NodeId, AccessReport], None],
    ) -> None:
        self._caches = caches
        self._view = view
        self._send = send
        self._unsent: dict[bytes, bytearray] = {}

    def note(self, bucket: Bucket, digests: Buffer) -> None:
        unsent = self._unsent.setdefault(bucket.name, bytearray())
        unsent += memoryview(digests)
        if len(unsent) >= _UNSENT_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Send the buffered accesses to the other replicas, and empty the buffer."""
        unsent, self._unsent = self._unsent, {}
        for name, digests in unsent.items():
            if digests and name in self._caches:
                rows = np.frombuffer(digests, np.uint8).reshape(-1, DIGEST_BYTES)
                for node, indexes in other_replicas(self._view(), self._caches[name], digests):
                    self._send(node, AccessReport(rows[indexes].tobytes()))
