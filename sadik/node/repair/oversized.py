"""Handling of version sets that exceed the size limit of an internode message.

Each side of a network partition may give a key siblings up to the limit, so their merge may exceed a message.
Hinted handoff, anti-entropy and rebalancing skip such a key, so that it blocks no other key. ``sadik doctor``
reports it.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from sadik.kernels import replica
from sadik.node.data.items import Item, bucket_of, key_of
from sadik.storage.engine import Engine

log = logging.getLogger("sadik.exchange")

_HEADER_BYTES: Final = 128 << 10
"""The bytes of a message that are reserved for a name of 64 KiB and the headers of all items."""
_NOTED_MAX: Final = 16
"""The most oversized keys that are remembered for ``sadik doctor``."""


class OversizedKey(NamedTuple):
    """A key whose siblings take ``size`` bytes. The key is truncated to 200 bytes."""

    bucket: bytes
    key: bytes
    size: int


class OversizedSets:
    """Keeps version sets that are too large out of messages, and remembers a few of their keys.

    Attributes:
        bytes_max: The bytes of version sets that one message can carry.
    """

    def __init__(self, engine: Engine, message_bytes_max: int) -> None:
        self.bytes_max = message_bytes_max - _HEADER_BYTES
        self._engine = engine
        self._noted: dict[bytes, OversizedKey] = {}

    def fits(self, item: Item) -> bool:
        """Whether an item fits into a message of its own. The key of a larger one is remembered."""
        digest, name, stored = item
        if len(stored) <= self.bytes_max:
            return True
        if digest not in self._noted and len(self.keys()) < _NOTED_MAX:
            bucket, key = bucket_of(name), key_of(name)[:200]
            self._noted[digest] = OversizedKey(bucket, key, len(stored))
            log.warning(
                "cannot replicate key %r of bucket %r: its siblings exceed the size limit of a message",
                key,
                bucket,
            )
        return False

    def keys(self) -> list[OversizedKey]:
        """The remembered keys that are still too large."""
        for digest in list(self._noted):
            if not any(len(entry.value or b"") > self.bytes_max for entry in self._engine.entries(digest)):
                del self._noted[digest]
        return list(self._noted.values())

    async def send(self, push: Callable[[list[Item]], Awaitable[bytes]], items: Sequence[Item]) -> bytes:
        """Push items in one message, or else one by one. Returns a status byte each, LIMIT if oversized."""
        if sum([len(name) + len(stored) for _, name, stored in items]) <= self.bytes_max:
            return await push(list(items))
        return bytes([(await push([item]))[0] if self.fits(item) else replica.LIMIT for item in items])
