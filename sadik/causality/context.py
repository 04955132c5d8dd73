"""Causal contexts: opaque tokens that tell which writes a reader has seen.

A context is an encoded vector clock (Dynamo 4.4). A client passes it back with its next write, and that write
replaces exactly the siblings that the read saw. A keyed hash (the MAC) binds the context to its address, that
is, its bucket and key, and to the cluster. So a context that is corrupt, or belongs to another key or
cluster, causes an error and not a silent loss. The MAC only guards against accidents: its key is derived from
the cluster's id, which is no secret, and a client that may write a key can at worst forge contexts for that
key.

The bytes, little-endian, before they become url-safe base64 without padding (pinned by test vectors)::

    0     version, 1
    1     flags: bit 0, a hint follows; bit 1, cleared_at follows; others are refused
    2     hint u64, only with bit 0: the replica that coordinated the read (Dynamo 5)
    ...   cleared_at u64, only with bit 1: a timestamp, explained below
    ...   entries: actor u64, timestamp u64; they fill the space before the MAC
    -8    first 8 bytes of BLAKE3, keyed, over the address digest and everything before

``cleared_at`` explains to a client session why a read lacks entries that an earlier read had
(``client/contexts.py``). It is one of two things, which ``is_flush`` tells apart:

* The timestamp of the bucket's last flush. All writes up to it are gone from the whole cluster.
* A purge cutoff, marked by a 16-bit logical counter of all ones. It hides no value. It says that all
  replicas have received the writes up to it, and may have purged their tombstones.

A write with a context supersedes only what the entries cover, but any coordinator gives it a timestamp above
``cleared_at``. Without entries and ``cleared_at`` the context is the empty string, which covers nothing.

This module is compiled (``context.pxd``).
"""

from __future__ import annotations

import binascii
import struct
from operator import itemgetter
from typing import Final, NoReturn

from blake3 import blake3

from sadik.arguments import several
from sadik.causality.vclock import VectorClock, clock_of_entries
from sadik.errors import InvalidContext
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.kernels import contexts, versions

VERSION: Final = 1
MAC_BYTES: Final = 8
KEY_BYTES: Final = 32
HEADER_BYTES: Final = 2
NUMBER_BYTES: Final = 8
"""The size of the hint, and of ``cleared_at``."""
ENTRY: Final = struct.Struct("<QQ")
ENTRIES_MAX: Final = 64
"""The maximum number of entries. It equals ``versions.ENTRIES_MAX``, the limit for clients' writes."""

BODY_BYTES_MAX: Final = HEADER_BYTES + 2 * NUMBER_BYTES + ENTRIES_MAX * ENTRY.size + MAC_BYTES
TEXT_BYTES_MAX: Final = (BODY_BYTES_MAX * 4 + 2) // 3

# This text must never change, or all contexts that clients hold become invalid.
KEY_PURPOSE: Final = "sadik 2025 causal context v1"

TO_STANDARD: Final = bytes.maketrans(b"-_", b"+/")
TO_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")


def is_flush(cleared_at: int) -> bool:
    """Whether a context's ``cleared_at`` is a flush timestamp, and not a purge cutoff."""
    return bool((cleared_at + 1) % (1 << TIMESTAMP_LOGIC_BITS))


def context_key(cluster_id: str) -> bytes:
    """The 32-byte key of a cluster's contexts."""
    return blake3(cluster_id.encode(), derive_key_context=KEY_PURPOSE).digest()


def encode_context(
    entries: versions.Entries, digest: bytes, key: bytes, *, hint: int | None = None, floor: int = 0
) -> bytes:
    """Encode a context as text; ``b""`` if there are no entries and no ``floor``.

    Only the ENTRIES_MAX newest entries are kept. A context that covers less may cause a sibling, but never
    loses a value. So no read fails because its context is too large.

    Args:
        entries: Sorted by actor, as ``versions.context`` gives them.
        digest: The digest of bucket and key, 16 bytes.
        key: From ``context_key``.
        hint: The replica that coordinated the read, 0 <= hint < 2**64.
        floor: The bucket's flush timestamp or purge cutoff, uint64.
    """
    if not (entries or floor):
        several(entries, "entries")
    return seal_context(entries, bytes(digest), bytes(key), hint, floor)


def seal_context(
    entries: versions.Entries, digest: bytes, key: bytes, hint: int | None, cleared_at: int
) -> bytes:
    """``encode_context``, for compiled callers."""
    if not (entries or cleared_at):
        return b""
    if len(entries) > ENTRIES_MAX:
        newest = sorted(entries, key=itemgetter(1))[-ENTRIES_MAX:]
        entries = sorted(newest)
    return contexts.encode(entries, digest, key, hint, cleared_at)


def decode_context(context: str | bytes, digest: bytes, key: bytes) -> list[tuple[int, int]]:
    """The entries of a context that ``encode_context`` made for the same address and key.

    Raises:
        InvalidContext: Too long, damaged, of another address or cluster, or of a newer format.
    """
    return decode_whole(context, digest, key)[0]


def decode_whole(context: str | bytes, digest: bytes, key: bytes) -> tuple[list[tuple[int, int]], int]:
    """Decode a context into its entries and its ``cleared_at``."""
    if not context:
        if not isinstance(context, str | bytes):
            raise InvalidContext(f"a context must be bytes or text, not {type(context).__name__}")
        return [], 0
    if len(context) > TEXT_BYTES_MAX:
        raise InvalidContext(f"the context is longer than {TEXT_BYTES_MAX} bytes")
    text = _as_ascii(context)
    return contexts.decode(text, bytes(digest), bytes(key)) or _refuse(text, digest, key)


def _refuse(text: bytes, digest: bytes, key: bytes) -> NoReturn:
    """Raise the reason why the kernel has refused a context."""
    raw = from_text(text)
    if len(raw) < HEADER_BYTES + NUMBER_BYTES + MAC_BYTES:
        raise InvalidContext("the context is damaged: it is too short")
    # The version is checked first, because another version may have another MAC.
    if raw[0] != VERSION:
        raise InvalidContext(
            f"the context is damaged, or has format {raw[0]}; only format {VERSION} is supported"
        )
    body, check = raw[:-MAC_BYTES], raw[-MAC_BYTES:]
    if check != mac(body, digest, key):
        raise InvalidContext("the context is damaged, or was made for another key or cluster")
    raise InvalidContext(
        "the context has an unsupported format, or its clock is not 1 to 64 sorted actors with positive "
        "timestamps"
    )


def context_clock(context: str | bytes) -> VectorClock:
    """The vector clock of the writes that a context covers.

    This needs neither the key nor the cluster, so it does not notice all damage.

    Raises:
        InvalidContext: It does not have the form of a context.
    """
    if not isinstance(context, str | bytes):
        raise InvalidContext(f"a context must be bytes or text, not {type(context).__name__}")
    if not context:
        return VectorClock()
    if (fields := contexts.peek(_as_ascii(context))) is None:
        raise InvalidContext("the context is damaged, or of a newer format")
    return clock_of_entries(fields[0].items())


def decode_hint(context: str | bytes) -> int | None:
    """The replica that a context names; None if it names none, or is damaged.

    The hint is only a preference, so the MAC is not checked.
    """
    fields = contexts.peek(_as_ascii(context))
    return None if fields is None else fields[2]


def decode_cleared_at(context: str | bytes) -> int:
    """The ``cleared_at`` of a context that ``decode_context`` has accepted; 0 if it has none."""
    fields = contexts.peek(_as_ascii(context))
    return 0 if fields is None else fields[1]


def _as_ascii(context: str | bytes) -> bytes:
    return context.encode("ascii", "replace") if isinstance(context, str) else bytes(context)


def mac(body: bytes, digest: bytes, key: bytes) -> bytes:
    """The keyed hash that binds a context's body to one address."""
    return blake3(digest + body, key=key).digest(MAC_BYTES)


def to_text(raw: bytes) -> bytes:
    return binascii.b2a_base64(raw, newline=False).translate(TO_URL_SAFE).rstrip(b"=")


def from_text(text: str | bytes) -> bytes:
    """The inverse of ``to_text``. It refuses padding, another alphabet, and spare bits."""
    try:
        encoded = text.encode("ascii") if isinstance(text, str) else bytes(text)
        padded = encoded.translate(TO_STANDARD) + b"=" * (-len(encoded) % 4)
        raw = binascii.a2b_base64(padded, strict_mode=True)
    except (UnicodeEncodeError, binascii.Error):
        raise InvalidContext("the context is damaged: it is not url-safe base64") from None
    if to_text(raw) != encoded:
        raise InvalidContext("the context is damaged: it is not url-safe base64")
    return raw
