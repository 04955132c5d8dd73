"""The buckets' routing modes, and the digest by which nodes check that they agree on them.

A ``RoutingMode`` holds the properties of a bucket that affect the choice of its coordinators: ``updates``,
``home`` and ``w=local``. Nodes that disagree on them could pick different coordinators for one key, so
``service.py`` puts the digest into the routing state that all nodes must confirm (``agreement.py``).
"""

from __future__ import annotations

import msgspec

from sadik.kernels import digest
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.routing_inputs import RoutingMode, mode_of


class BucketModes:
    """Tracks the buckets that do not choose their coordinators in the default way.

    Attributes:
        by_name: The mode of each such bucket. It is copied on each change, because earlier routing inputs
            still refer to the old dict.
        digest: The XOR of one hash per bucket in ``by_name``, sent as ``RoutingState.buckets``.
    """

    def __init__(self, buckets: BucketRegistry) -> None:
        self.by_name: dict[bytes, RoutingMode] = {}
        self.digest = 0
        self._buckets = buckets
        # By bucket, the timestamp of the last change of its properties.
        self._timestamps: dict[bytes, int] = {}
        for name in buckets.by_name:
            self.update(name)

    def update(self, name: bytes) -> bool:
        """Read a bucket's properties again. Returns True if its mode may have changed."""
        bucket = self._buckets.get(name)
        mode = mode_of(bucket)
        if mode == self.by_name.get(name) and (mode is None or bucket.stamp == self._timestamps[name]):
            return False
        self.digest ^= self._digest_of(name)
        self.by_name = {other: known for other, known in self.by_name.items() if other != name}
        if mode is not None:
            self.by_name[name], self._timestamps[name] = mode, bucket.stamp
        self.digest ^= self._digest_of(name)
        return True

    def _digest_of(self, name: bytes) -> int:
        if name not in self.by_name:
            return 0
        # Version 0.4.0 must compute the same digest, so every mode but "one" is hashed as "anywhere". The
        # bucket's timestamp covers the differences among them.
        mode = "one" if self.by_name[name].updates == "one" else "anywhere"
        packed = msgspec.msgpack.encode((name, mode, self._timestamps[name]))
        return int.from_bytes(digest.digest(packed)[:7], "big")
