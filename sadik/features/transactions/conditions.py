"""Conditional writes (compare-and-set) in strongly consistent buckets.

A ``Condition`` corresponds to HTTP's If-Match and If-None-Match. The leader checks it and writes atomically.
"""

from __future__ import annotations

from typing import Final

from sadik.comms.messages import Packed
from sadik.errors import ConditionFailed
from sadik.kernels import digest, versions
from sadik.node.data.records import Record

ANY: Final = b"*"
"""The version tag that matches every version, like ``*`` in HTTP's If-Match."""


class Condition(Packed, array_like=True, frozen=True):
    """The versions that a key must have, and those that it must not have.

    Attributes:
        one_of: The key must have a value with one of these versions. None means no such requirement.
        none_of: The key must not have a value with one of these versions.
    """

    one_of: tuple[bytes, ...] | None = None
    none_of: tuple[bytes, ...] = ()

    def check(self, record: Record) -> None:
        """Raise ``ConditionFailed`` unless the condition holds, and ``WrongType`` for a collection."""
        version = version_of(record)
        matching = {version, ANY} if version else set()
        if self.one_of is not None and matching.isdisjoint(self.one_of):
            raise failed("the value has changed" if version else "the key has no value")
        if not matching.isdisjoint(self.none_of):
            raise failed("the key has a value" if ANY in self.none_of else "the value has not changed")


def version_of(record: Record) -> bytes:
    """Return a version tag that changes with each write of a key; empty if the key has no value.

    The tag also covers the payload, because an increment does not change the dot of a counter's value.
    """
    value = record.value
    if value is None:
        return b""
    return digest.digest(
        versions.timestamp_max(record.encoded).to_bytes(8, "big") + digest.digest(value.payload)
    )


def failed(reason: str) -> ConditionFailed:
    return ConditionFailed(f"{reason}; nothing was done")
