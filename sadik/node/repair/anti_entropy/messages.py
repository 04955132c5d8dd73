"""The messages of an anti-entropy exchange (the payloads of EXCHANGE calls), and their size limits.

The *initiator* (``comparison.py``) sends requests, and the *responder* (``responder.py``) replies without
keeping state. ``Same`` is no part of an exchange: hinted handoff (``../pushes.py``) and the cleanup after
rebalancing send it, to learn which keys they need not push.

A request is MessagePack ``[tag, fields...]``. Numbers in packed fields are little-endian, digests have 16
bytes, and fingerprints (hashes of version sets) are uint64. Tree nodes and leaves are numbered over all
partitions, as ``partition * width(level) + node``, so a leaf's number is the leading bits of its keys'
digests.

=========  ===========================================  =====================================================
request    asks                                         reply
=========  ===========================================  =====================================================
Begin      can the two nodes be compared?               Begun: why not, or each N that has keys
Roots      does the responder have these roots?         Flags: for each partition equal, different, unbuilt
Nodes      the children of these nodes of the trees     Children
Keys       the keys in these leaves                     Listing: a page of digests and fingerprints
Sets       have these keys changed? what are they now?  Items: for each key its status, and its version set
Same       do these keys have these fingerprints?       Flags: for each key
=========  ===========================================  =====================================================
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated, Final

import msgspec
import numpy as np

from sadik.comms.messages import Packed, Unsigned, decoded, encode
from sadik.decoding import DECODE_ERRORS
from sadik.errors import ProtocolError, Unavailable
from sadik.kernels.buffers import Buffer
from sadik.members.copies import COPIES_MAX

# Size limits. They bound the time for which one request can block the responder's event loop.
PARTITIONS_MAX: Final = 128
"""The most roots in a request. Under load all roots are stale, and rehashing 128 trees takes 2 ms."""
GROUP_PARTITIONS_MAX: Final = 32
"""The most partitions whose trees are descended together."""
NODES_MAX: Final = 1024
"""The most inner tree nodes in a request. That covers a group of partitions, in replies of 512 KiB."""
LEAVES_MAX: Final = 1024
PAGE_KEYS_MAX: Final = 256
"""The most keys in a listing, which takes 1 to 2 ms. Each engine scan counts as one more key."""
PAGE_BYTES_MAX: Final = 1 << 20
"""The most bytes of version sets read for a listing or sent in a reply. A larger set is sent alone."""
SETS_KEYS_MAX: Final = 64
SAME_KEYS_MAX: Final = 1024

# The widths of packed numbers in bytes, for `pack` and `unpack`.
UINT16: Final = 2
UINT32: Final = 4
UINT64: Final = 8

# The statuses of a partition or key at the responder. These two apply to both.
EQUAL: Final = 0
DIFFERENT: Final = 1
# Only for a partition (`Flags`).
UNBUILT: Final = 2  # Its trees are still being built.
# Only for a key (`Items`).
CHANGED: Final = 2  # It differs, and has changed since it was listed.
UNREADABLE: Final = 3  # Its record cannot be read.

BucketCopies = (
    Annotated[int, msgspec.Meta(ge=1, le=COPIES_MAX)] | Annotated[str, msgspec.Meta(max_length=2048)]
)
"""A bucket's N (``Copies``) in messages: a number, or the replicas per site, such as ``ams=2,fra=1``."""
BUCKETS_DIFFER: Final = "the two nodes know different buckets at the moment"
"""A refusal of ``Begin``. Peers compare this text to decide on a retry, so it must not change."""


class Begin(Packed, tag=1, frozen=True):
    """Opens an exchange. The responder refuses unless both fields equal its own.

    Attributes:
        layout: The initiator's ``Layout.mark``.
        buckets: A digest of the bucket metadata: all buckets with their properties and flush timestamps.
    """

    layout: int
    buckets: bytes


class Roots(Packed, tag=2, frozen=True):
    """Asks whether the responder has these roots, 16 bytes each. Partitions are uint16, ascending."""

    layout: int
    n: BucketCopies
    partitions: bytes
    roots: bytes


class Nodes(Packed, tag=3, frozen=True):
    """Asks for the children of some tree nodes of one level, uint32 each, ascending."""

    n: BucketCopies
    level: int
    nodes: bytes


class Keys(Packed, tag=4, frozen=True):
    """Asks for the keys after the digest ``after`` in some leaves, uint32 each, ascending."""

    n: BucketCopies
    leaves: bytes
    after: bytes


class Sets(Packed, tag=5, frozen=True):
    """Asks for the responder's version sets of those ``digests`` on which the two nodes differ.

    Attributes:
        fingerprints: The initiator's current fingerprint of each key, without purgeable tombstones.
        listed: The responder's fingerprint of each key in its earlier ``Listing``. A key that has changed
            since then is reported as CHANGED.
    """

    digests: bytes
    fingerprints: bytes
    listed: bytes


class Same(Packed, tag=6, frozen=True):
    """Asks whether the responder's version sets of some keys have these fingerprints, uint64 each."""

    layout: int
    digests: bytes
    fingerprints: bytes


ExchangeRequest = Begin | Roots | Nodes | Keys | Sets | Same


class Begun(Packed, frozen=True):
    """The reply to ``Begin``: each N for which the responder has trees, or a refusal."""

    refusal: str
    replication_factors: list[BucketCopies]


class Flags(Packed, frozen=True):
    """The reply to ``Roots`` or ``Same``: a status byte for each partition or key, or a refusal.

    A partition is EQUAL, DIFFERENT or UNBUILT. A key is EQUAL or not, and the reply may cover only a
    prefix of the keys.

    ``unreadable`` lists the partitions (uint16 each) in which the responder has unreadable records. It may
    have held more there than its trees show.
    """

    refusal: str
    flags: bytes
    unreadable: bytes = b""


class Children(Packed, frozen=True):
    """The reply to ``Nodes``: the children's hashes, except in ``unbuilt`` partitions (uint16 each)."""

    hashes: bytes
    unbuilt: bytes


class Listing(Packed, frozen=True):
    """The reply to ``Keys``: the keys up to the digest ``last``, or all of them if that is empty.

    ``digests`` ascend, and ``fingerprints`` has their fingerprints, none of which is 0. An unreadable record
    is not listed, so it differs from any record of the other side.
    """

    digests: bytes
    fingerprints: bytes
    last: bytes


class Items(Packed, frozen=True):
    """The reply to ``Sets``. It covers a prefix of the requested keys, and at least one.

    Attributes:
        status: uint8 each: EQUAL, DIFFERENT, CHANGED or UNREADABLE.
        sets: (name, version set) of each DIFFERENT or CHANGED key; both empty if nothing is stored.
        oversized: The number of keys that are UNREADABLE only because their sets exceed a message.
    """

    status: bytes
    sets: list[tuple[bytes, bytes]]
    oversized: Unsigned = 0


Call = Callable[[bytes], Awaitable[bytes]]
"""Sends a node an EXCHANGE call, and returns the reply's payload."""


async def ask[Reply: (Begun, Flags, Children, Listing, Items)](
    call: Call, request: ExchangeRequest, kind: type[Reply]
) -> Reply:
    """Send a request, and decode its reply.

    Raises:
        Unavailable: The peer refuses the comparison for now, or does not respond.
        ProtocolError: The reply is malformed. The caller checks the values of its fields.
    """
    reply = decoded(await call(encode(request)), kind)
    if isinstance(reply, Begun | Flags) and reply.refusal:
        raise Unavailable(reply.refusal)
    return reply


def decode_exchange_request(payload: Buffer) -> ExchangeRequest:
    """Decode a request, or raise ``ProtocolError``. The caller checks the values of its fields."""
    try:
        request: ExchangeRequest = _REQUEST_DECODER.decode(payload)
    except DECODE_ERRORS as error:
        raise ProtocolError(f"invalid anti-entropy request: {error}") from error
    return request


def split(packed: bytes, size: int) -> list[bytes]:
    """Split a packed array into its items. Raises ``ProtocolError`` if bytes are left over."""
    if len(packed) % size:
        raise ProtocolError(f"invalid array length: {len(packed)} bytes is not a multiple of {size}")
    return [packed[at : at + size] for at in range(0, len(packed), size)]


def unpack(packed: bytes, size: int) -> list[int]:
    """The numbers of a packed array, of ``size`` bytes each. Raises as ``split``."""
    if len(packed) % size:
        raise ProtocolError(f"invalid array length: {len(packed)} bytes is not a multiple of {size}")
    numbers: list[int] = np.frombuffer(packed, dtype=f"<u{size}").tolist()
    return numbers


def pack(numbers: Sequence[int], size: int) -> bytes:
    return np.array(numbers, dtype=f"<u{size}").tobytes()


_REQUEST_DECODER: Final = msgspec.msgpack.Decoder(ExchangeRequest)
