"""The payloads of COPY calls, by which a node fetches whole partitions from a peer, page by page.

``copying.py`` sends the requests, and ``copy_source.py`` answers them.
"""

from __future__ import annotations

from typing import Final

from sadik.comms.messages import Packed, decoded
from sadik.errors import ProtocolError
from sadik.kernels.buffers import Buffer
from sadik.node.repair.anti_entropy.messages import BucketCopies
from sadik.storage.engine import DIGEST_BYTES

PARTITIONS_MAX: Final = 64
"""The most partitions in one request. One page may hold many nearly empty partitions."""


class CopyRequest(Packed, frozen=True):
    """Asks for a page of records after the digest ``after``, in the buckets with replication factor ``n``.

    ``n`` is a number, or the replicas per site, such as ``ams=2,fra=1``. ``partitions`` are uint16 each,
    ascending.
    """

    n: BucketCopies
    partitions: bytes
    after: bytes


class CopyPage(Packed, frozen=True):
    """A page of version sets in digest order, with tombstones and without unreadable records.

    ``packet`` is encoded as in REPAIRS, or empty. The page is complete up to the digest ``last``, which is
    empty in the last page.
    """

    packet: bytes
    last: bytes


def decode_request(payload: Buffer) -> CopyRequest:
    """Decode a request, or raise ``ProtocolError``. The caller checks its partitions."""
    request = decoded(payload, CopyRequest)
    if len(request.after) not in (0, DIGEST_BYTES):
        raise ProtocolError(f"the cursor has {len(request.after)} bytes, expected {DIGEST_BYTES}")
    return request


def decode_page(payload: Buffer, after: bytes) -> CopyPage:
    """Decode a page. Raises ``ProtocolError`` if it is malformed, or does not go beyond ``after``."""
    page = decoded(payload, CopyPage)
    if page.last and (len(page.last) != DIGEST_BYTES or page.last <= after):
        raise ProtocolError("invalid page of records: its cursor is malformed or does not advance")
    return page
