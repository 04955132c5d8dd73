"""The keys that this node has asked for or updated while another node had not confirmed its view yet.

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
"""The limit of the record. Beyond it every key counts as touched."""
_IS_COORDINATED: Final = bytes(place not in (columns.OTHER, columns.END) for place in range(256))


def keys_of(batch: columns.Batch) -> np.ndarray[tuple[int], np.dtype[np.uint64]]:
    """The first 8 bytes of each operation's digest, which a key and its elements share."""
    return np.frombuffer(batch.digests, np.uint64, 2 * batch.count)[::2]


class ConflictsRequest(Packed, frozen=True):
    """CONFLICTS: the keys of some updates that have their quorum. The reply has those that are in conflict.

    Attributes:
        keys: The first 8 bytes of each key's digest.
        layout: ``Layout.mark`` of the layout in which the updates have run.
    """

    keys: bytes
    layout: Unsigned


class TouchedKeys:
    """Tells a former coordinator which keys were used without its last updates (``node/takeover``).

    Attributes:
        is_recording: Some node lags, so the data path must note its keys.
    """

    def __init__(self) -> None:
        self.is_recording = False
        self._keys = bytearray()
        self._agreeing: Collection[NodeId] = ()
        # By lagging node, the length of the record when the node began to lag.
        self._since: dict[NodeId, int] = {}

    def follow(self, agreeing: Collection[NodeId], linked: Collection[NodeId]) -> None:
        """Record for each linked node that has agreed before, and does not agree now."""
        since = {**dict.fromkeys(self._agreeing, len(self._keys)), **self._since}
        self._since = {node: at for node, at in since.items() if node in linked and node not in agreeing}
        self._agreeing, self.is_recording = agreeing, bool(self._since)
        if not self._since:
            self._keys = bytearray()

    def note(self, keys: bytes) -> None:
        """Record some keys, 8 bytes each."""
        self._keys += keys
        if len(self._keys) > _BYTES_MAX:
            self._since, self._keys, self.is_recording = {}, bytearray(), False

    def note_batch(self, batch: columns.Batch) -> None:
        """Record the keys that this node coordinates in a routed batch."""
        keys = memoryview(batch.digests).cast("Q")[: 2 * batch.count : 2]
        self.note(array("Q", compress(keys, batch.places.translate(_IS_COORDINATED))).tobytes())

    def among(self, node: NodeId, keys: bytes) -> bytes:
        """Those of some keys that may have been touched since a node has last agreed."""
        if node not in self._since:
            return b"" if node in self._agreeing else keys
        asked = set(np.frombuffer(keys, np.uint64, len(keys) // 8).tolist())
        touched = np.frombuffer(self._keys[self._since[node] :], np.uint64).tolist()
        return np.array(sorted(asked.intersection(touched)), np.uint64).tobytes()
