"""``DotSource``: issues the dots of writes. A *dot* is the pair (actor ID, timestamp) of one write.

The store issues most dots. A fallback coordinator and the leader of a strongly consistent partition have
sources of their own. ``timestamps.py`` has the rules by which a write's timestamp is then backdated.

This module is compiled (``dot_source.pxd``).
"""

from __future__ import annotations

from typing import Any, Final

from sadik.env.entropy import Entropy, random_uint64
from sadik.kernels import collection_index as kernel
from sadik.kernels import versions

STRONG_ACTOR: Final = 1
"""The actor ID in all strongly consistent buckets.

Their leaders succeed each other, so no two writes are concurrent.
"""


class DotSource:
    """The base class of everything that issues dots: an actor ID, and strictly increasing timestamps.

    Attributes:
        horizon: Vector clock entries without values may be pruned below this timestamp, because no replica
            still holds a value that they cover. It is the horizon of purging by age (``Store.horizon``).
    """

    def __init__(self, actor: int, horizon: int) -> None:
        self.actor = actor
        self.horizon = horizon

    def timestamp_above(self, timestamp: int) -> int:
        """Return a timestamp greater than ``timestamp``, and than every timestamp issued before.

        Raises:
            ClockError: It would lie further ahead of the wall clock than allowed.
        """
        raise NotImplementedError

    def expire_fields(self, digest: bytes, collection: kernel.CollectionIndex, now_ms: int) -> None:
        """Remove the expired fields from the index of the hash ``digest``, before a command reads it."""
        collection.expire(now_ms)

    def is_unchanged(self, record: Any) -> bool:
        """Return True if a ``Record`` of which this node is no replica would load the same set now.

        Such a record is read from the hints, so a transaction cannot validate it against the engine. Only
        ``FallbackCoordinator``, which issues its dots, can tell.
        """
        return False


def draw_actor(entropy: Entropy) -> int:
    """Return a random actor ID that is not one of the ephemeral IDs (``versions.ephemeral``)."""
    actor = random_uint64(entropy)
    while actor == versions.ephemeral(actor):
        actor = random_uint64(entropy)
    return actor
