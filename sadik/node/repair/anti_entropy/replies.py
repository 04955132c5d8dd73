"""Validates and unpacks the responder's replies to ``Keys`` and ``Sets`` (``messages.py``).

Each function raises ``ProtocolError`` for a reply that is malformed, or has keys that were not requested.
Keys are named by their digests here.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from sadik.errors import CorruptRecord, InvalidRequest, ProtocolError
from sadik.kernels import digest, versions
from sadik.kernels.buffers import Hasher
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.local_replica import UNREADABLE_KEY, KeyState, LocalReplica
from sadik.node.repair.anti_entropy.messages import UINT64
from sadik.storage.engine import DIGEST_BYTES


def read_listing(listing: messages.Listing) -> dict[bytes, int]:
    """Check a listing, and return its fingerprints by digest."""
    digests = messages.split(listing.digests, DIGEST_BYTES)
    fingerprints = messages.unpack(listing.fingerprints, UINT64)
    if len(digests) != len(fingerprints) or len(digests) > messages.PAGE_KEYS_MAX:
        raise ProtocolError(f"invalid key listing: {len(digests)} keys and {len(fingerprints)} fingerprints")
    return dict(zip(digests, fingerprints, strict=True))


def read_page(reply: messages.Listing, leaves: Sequence[int], after: bytes, bits: int) -> dict[bytes, int]:
    """Validate a peer's reply to ``Keys``, and return its fingerprints by digest.

    ``bits`` is the number of leading bits of a digest that form its global leaf number.
    """
    fingerprints = read_listing(reply)
    if reply.last and (len(reply.last) != DIGEST_BYTES or reply.last <= after):
        raise ProtocolError("invalid key listing: its cursor is malformed or does not advance")
    wanted = frozenset(leaves)
    shift = 8 * DIGEST_BYTES - bits
    for before, key in pairwise([after, *fingerprints]):
        if key <= before or int.from_bytes(key, "big") >> shift not in wanted:
            raise ProtocolError("invalid key listing: unsorted or unrequested keys")
    return fingerprints


def read_items(
    keys: Sequence[bytes], reply: messages.Items, local_replica: LocalReplica
) -> list[KeyState | None]:
    """Check the reply to ``Sets``, and return the peer's keys. None stands for an equal key.

    Like the reply, the result may cover only a prefix of ``keys``, even an empty one.
    """
    version_sets = iter(reply.sets)
    peer_keys: list[KeyState | None] = []
    for key, status in zip(keys, reply.status, strict=False):
        if status == messages.EQUAL:
            peer_keys.append(None)
        elif status == messages.UNREADABLE:
            peer_keys.append(UNREADABLE_KEY)
        elif (
            status in (messages.DIFFERENT, messages.CHANGED)
            and (named_set := next(version_sets, None)) is not None
        ):
            name, full = named_set
            pruned = b""
            if full:
                _check_set(key, name, full, local_replica.hasher)
                pruned = local_replica.prune(name, full)
            peer_keys.append(KeyState(name, pruned, full, has_changed=status == messages.CHANGED))
        else:
            raise ProtocolError(
                f"invalid key in the peer's reply: unknown status or missing version set (status {status})"
            )
    if next(version_sets, None) is not None:
        raise ProtocolError("the peer sent more version sets than expected")
    return peer_keys


def _check_set(key: bytes, name: bytes, version_set: bytes, hasher: Hasher | None) -> None:
    """Raise ``ProtocolError`` unless a peer's version set is valid, and belongs to the requested key."""
    try:
        # The first half of a digest depends on the bucket's key placement, so check only the second.
        if digest.name_digest(name, b"", hasher)[8:] != key[8:]:
            raise ProtocolError("the peer sent the version set of a key that was not requested")
        versions.validate(version_set)
    except (InvalidRequest, CorruptRecord) as error:
        raise ProtocolError(f"the peer sent an invalid version set: {error}") from error
