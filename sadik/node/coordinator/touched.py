"""Conflict detection after a takeover: logs the keys that this node uses while a peer lags behind.

Nodes exchange *takeover views*, which say who is demoted (``node/takeover``). A peer *lags* while it has not
confirmed this node's current view. It may have been demoted without knowing it, and may still be coordinating
updates. Once it learns of its demotion, it sends CONFLICTS with the keys of its updates in flight, and
acknowledges only those that no other primary has used meanwhile (``node/takeover/conflicts.py``).
``TouchedKeys`` provides the answer. It logs the keys of updates, and of batches with writes. Plain reads are
no conflict, because an update that is not acknowledged yet can be ordered after them.

This module is compiled (``touched.pxd``).
"""

from __future__ import annotations

from array import array
from collections.abc import Collection
from itertools import compress
from typing import Final

import numpy as np

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId
from sadik.kernels import batch as columns

_BYTES_MAX: Final = 8 << 20
"""The size limit of the log. Once it is exceeded, every key counts as touched for the lagging peers."""
_IS_COORDINATED: Final = bytes(place not in (columns.OTHER, columns.END) for place in range(256))
"""A table for ``bytes.translate``, which maps ``Batch.routing`` to 1 where this node coordinates."""


def keys_of(batch: columns.Batch) -> np.ndarray[tuple[int], np.dtype[np.uint64]]:
    """Return the first 8 bytes of each operation's digest, which a key shares with its elements."""
    return np.frombuffer(batch.digests, np.uint64, 2 * batch.count)[::2]


class ConflictsRequest(Packed, frozen=True):
    """CONFLICTS: the keys of updates that have reached their quorum. The reply lists those in conflict.

    Attributes:
        keys: The first 8 bytes of each key's digest.
        layout: ``Layout.mark`` of the layout under which the updates ran.
    """

    keys: bytes
    layout: Unsigned


class TouchedKeys:
    """A log of the keys that this node may have used without seeing a former coordinator's last updates.

    Attributes:
        is_recording: The request path must log its keys, because some peer lags. It is also False once the
            log has overflowed. Such a peer is then told that all its keys conflict, and acknowledges none.
    """

    def __init__(self) -> None:
        self.is_recording = False
        self._keys = bytearray()
        self._agreeing: Collection[NodeId] = ()
        # By lagging peer, the length that the log had when the peer began to lag.
        self._since: dict[NodeId, int] = {}

    def update_peers(self, agreeing: Collection[NodeId], linked: Collection[NodeId]) -> None:
        """Log keys for each connected peer that has confirmed an earlier view, but not the current one.

        Args:
            agreeing: The peers that have confirmed the current view. It is kept, so the caller must not
                change it afterwards.
        """
        # A peer that agreed until now lags from the current end of the log on. One that lagged already keeps
        # its earlier position.
        since = {**dict.fromkeys(self._agreeing, len(self._keys)), **self._since}
        self._since = {
            node: offset for node, offset in since.items() if node in linked and node not in agreeing
        }
        self._agreeing, self.is_recording = agreeing, bool(self._since)
        if not self._since:
            self._keys = bytearray()

    def log_keys(self, keys: bytes) -> None:
        """Append keys to the log, 8 bytes each."""
        self._keys += keys
        if len(self._keys) > _BYTES_MAX:
            # This is safe, because all keys count as touched for a lagging peer that has no position.
            self._since, self._keys, self.is_recording = {}, bytearray(), False

    def log_batch(self, batch: columns.Batch) -> None:
        """Log the keys that this node coordinates in a routed batch."""
        keys = memoryview(batch.digests).cast("Q")[: 2 * batch.count : 2]
        self.log_keys(array("Q", compress(keys, batch.routing.translate(_IS_COORDINATED))).tobytes())

    def possible_conflicts(self, node: NodeId, keys: bytes) -> bytes:
        """Return those of ``keys`` that this node may have used since a peer last confirmed its view."""
        if node not in self._since:
            # Without a log for a peer that disagrees, any key may have been used.
            return b"" if node in self._agreeing else keys
        asked = set(np.frombuffer(keys, np.uint64, len(keys) // 8).tolist())
        touched = np.frombuffer(self._keys[self._since[node] :], np.uint64).tolist()
        return np.array(sorted(asked.intersection(touched)), np.uint64).tobytes()
