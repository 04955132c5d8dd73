"""A hash for Sadik: BLAKE2b. ``sadik-node --hash blake2b`` founds a cluster with it."""

import hashlib


def blake2b(data: bytes) -> bytes:
    """The digest of a key's name. Sadik uses the first 16 bytes."""
    return hashlib.blake2b(data, digest_size=16).digest()
