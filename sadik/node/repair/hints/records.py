"""The storage format of hints, used by ``store.py``: their digests, spaces and bytes (``kernels.hints``).

A hint's *owner* is its target, the replica that has missed the write.

**Hint digests.** The engine stores a hint under a digest that is derived from its owner and its key's digest
(``kernel.places``)::

    byte 0       from the owner's hash, so that an owner's hints are one range
    bytes 1-7    the first 7 bytes of the key's digest, which begin with its partition
    bytes 8-15   the next 8 bytes of the key's digest, XORed with the owner's hash

Owners may share byte 0, so a scan skips the hints of other owners. Two keys get the same hint digest if their
own digests differ only in the last byte, which takes 2**60 hashes to arrange. The stored value names its key,
so the second hint is refused.

**Spaces.** A space is a label by which the engine counts records. Each owner has two: ``2 * number`` for
key-only hints, and the next one for hints with a version set. The number is 30 bits of the owner's hash. The
space therefore identifies the owner even if the record is corrupt.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from sadik.errors import CorruptRecord, InvalidRequest
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.kernels import hints as kernel
from sadik.node.ranges import digest_range

_VERSION: Final = 1
_HEADER: Final = struct.Struct("<BBBBQ16s")
"""Version, flags, length of the owner's id, padding, ``stored_ms`` and the key's digest.

The owner's id and the version set follow. These bytes are on disk, so a change needs a new version.
"""


class Hint(NamedTuple):
    """A write that is kept for a replica which has missed it.

    Attributes:
        owner: The target node, which has missed the write.
        digest, name: The key's digest and name.
        set: The version set that the owner lacks; empty in a key-only hint.
        local: The delivery includes this node's own version set. It always does if ``set`` is empty. It is
            stored as the flag ``kernel.KEY``.
        stored_ms: Unix time of the first write, or of the last one that changed ``set``.
        hint_digest: The hint digest, under which the engine stores this hint.
    """

    owner: NodeId
    digest: bytes
    name: bytes
    set: bytes
    local: bool
    stored_ms: int
    hint_digest: bytes = b""

    def encode(self) -> bytes:
        """Encode the hint as a value for the engine, which stores the name separately."""
        flags = (kernel.SET if self.set else 0) | (kernel.KEY if self.local else 0)
        return _encode(flags, self.stored_ms, self.digest, self.owner.encode()) + self.set


def _encode(flags: int, stored_ms: int, key: bytes, owner: bytes) -> bytes:
    return _HEADER.pack(_VERSION, flags, len(owner), 0, stored_ms, key) + owner


def decode(value: bytes | bytearray, name: bytes = b"", hint_digest: bytes = b"") -> Hint:
    """Decode a stored hint. The flag SET is redundant: the version set is whatever follows the owner's id.

    Raises:
        CorruptRecord: The value is no hint of version 1.
    """
    data = bytes(value)
    if len(data) < kernel.HEADER_BYTES:
        raise CorruptRecord(f"the hint is truncated: it has only {len(data)} bytes")
    version, flags, length, _, stored_ms, key = _HEADER.unpack_from(data)
    stop = kernel.HEADER_BYTES + length
    version_set = data[stop:]
    if version != _VERSION or not 1 <= flags <= (kernel.KEY | kernel.SET) or len(data) < stop or not length:
        raise CorruptRecord(f"invalid hint header: version {version}, flags {flags}, {len(data)} bytes")
    try:
        owner = NodeId(data[kernel.HEADER_BYTES : stop].decode())
    except UnicodeDecodeError as error:
        raise CorruptRecord(f"the node id in a hint is not valid UTF-8: {error}") from error
    return Hint(owner, key, name, version_set, bool(flags & kernel.KEY), stored_ms, hint_digest)


class OwnerRange:
    """The range of digests, and the two spaces, in which the engine stores one owner's hints.

    Attributes:
        hash: The hash of the owner's id, which is mixed into the hint digests.
        key_space, set_space: The engine's spaces for hints without and with a version set. If two owners had
            the same spaces, only their counts would be shared.
        first, last: The range of the hint digests. ``first`` is exclusive (``b""`` for the lowest range), and
            ``last`` is inclusive.
    """

    def __init__(self, owner: NodeId) -> None:
        """Derive the range from a node id. Raises ``InvalidRequest`` unless the id has 1 to 255 bytes."""
        self._name = owner.encode()
        if not 1 <= len(self._name) <= 255:
            raise InvalidRequest(f"invalid node id: expected 1 to 255 bytes, got {len(self._name)}")
        self.owner = owner
        self.hash = digest.digest(self._name)
        # The number is never 0, because a scan takes space 0 to mean all spaces.
        number = 1 + int.from_bytes(self.hash[9:13], "big") % ((1 << 30) - 1)
        self.key_space, self.set_space = 2 * number, 2 * number + 1
        self.first, self.last = digest_range(self.hash[0], 8)

    def hint_digest(self, key: bytes) -> bytes:
        """Return the hint digest for the digest of a key."""
        return bytes(kernel.places(1, key, self.hash))

    def key_only_template(self, stored_ms: int) -> bytes:
        """Encode a key-only hint, leaving the key's digest for the kernel to fill in."""
        return _encode(kernel.KEY, stored_ms, b"", self._name)
