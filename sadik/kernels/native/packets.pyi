"""Payloads of the data path's messages, packed: operations, version sets, reads, and what answers them.

Little-endian throughout. A *name* is that of an address (``digest``); digests are 16 bytes each.

Sets (SETS, REPAIRS, HINTED)::

    0   count             u32, at least 1
    4   reason            u8: why they are sent, for metrics
    5   owner length      u8
    6   zero              u16
    8   owner             of HINTED: the node they are kept for
    ..  digests
    ..  name lengths      u32 each
    ..  set lengths       u32 each
    ..  names, then sets

Operations (FORWARD)::

    0   count             u32, at least 1
    4   timeout_ms        u32: what is left of the request's time
    8   layout            u64: mark of the layout that the sender chose the receiver by
    16  kinds             u8 each: GET 0, SET 1, LOOK 4, DELETE 5 (``batch``)
    ..  digests
    ..  ttl_ms            i64 each, -1 for none
    ..  name lengths      u32 each
    ..  payload lengths   u32 each
    ..  names, then payloads

Answers (FORWARD's reply)::

    0   count             u32
    4   failure bytes     u32
    8   value bytes       u64
    16  statuses          u8 each (``batch``)
    ..  value lengths     u32 each
    ..  failures          why operations with status FAILED have failed
    ..  values

Reads (READS)::

    0   count             u32, at least 1
    4   zero              u32
    8   digests
    ..  fingerprints      u64 each, 0 for nothing

Differences (READS' reply): empty where all are the same, else::

    0   statuses          u8 each (``replica``: SAME, DIFFERENT, UNREADABLE)
    ..  set lengths       u32 each
    ..  sets

Decoding checks a packet whole, bounded by the bytes that came, and raises ``ProtocolError``. Digests are
taken as they are: who sends them has the cluster's secret, and the frame has a checksum.
"""

from collections.abc import Sequence
from typing import Final

from sadik.kernels.buffers import Buffer
from sadik.kernels.native.batch import Batch
from sadik.kernels.native.replica import Compared

Columns = bytes | bytearray
Scan = tuple[int, Columns, Columns, Columns, bytes, bytes, bytes, int]
"""Count, digests, lengths of names, lengths of sets (uint32 each), names, sets, and what no packet has."""

COUNT_MAX: Final[int]
"""2**24 operations in a packet, far above any batch."""

def encode_sets(batch: Batch, index: Buffer, reason: int, owner: bytes = b"") -> bytes:
    """The sets that some operations of a batch have made.

    Args:
        index: int32 each, as everywhere here; at least one.
    Raises:
        ValueError: An operation that there is not, or that has no set.
    """

def pass_sets(batch: Batch, index: Buffer, reason: int) -> bytes:
    """The sets that some MERGE operations of a batch have brought, to be passed on. Raises as
    ``encode_sets``.
    """

def join_sets(scans: Sequence[Scan], reason: int) -> bytes:
    """The packet of version sets that an engine has packed (``scan_packed``); ``b""`` for none."""

def decode_sets(packets: list[bytes]) -> tuple[Batch, list[int], list[int], list[bytes]]:
    """One linked batch of MERGE operations of all packets; behind the last operation of each packet; their
    reasons; their owners.
    """

def encode_operations(batch: Batch, index: Buffer, timeout_ms: int, layout: int) -> bytes:
    """Some operations of a batch, for another coordinator."""

def decode_operations(packets: list[bytes]) -> tuple[Batch, list[int], list[int], list[int]]:
    """One linked batch of all packets; behind the last operation of each; their ``timeout_ms``; their
    ``layout``.
    """

def encode_answers(batch: Batch, first: int, stop: int, failures: bytes = b"") -> bytes:
    """Statuses of operations ``first`` <= i < ``stop``, and values of those that are done."""

def take_answers(batch: Batch, index: Buffer, packet: bytes, wanted: Buffer | None = None) -> bytes:
    """Take over the answers to some operations; returns the failures.

    Args:
        wanted: uint8 for each of them; 0 leaves an operation as it is.
    """

def encode_reads(batch: Batch, index: Buffer) -> bytes:
    """Reads of a batch, each with the fingerprint of the set that its address had before the batch."""

def decode_reads(packets: list[bytes]) -> tuple[int, bytearray, bytearray, list[int]]:
    """Count, digests and fingerprints of all packets, and behind the last read of each."""

def encode_differences(compared: Compared, first: int, stop: int) -> bytes:
    """The answer to reads ``first`` <= i < ``stop``; ``b""`` where all are the same."""

def decode_differences(packet: bytes, count: int) -> list[tuple[int, int, bytes]]:
    """(place, status, set) of each read that is not the same."""
