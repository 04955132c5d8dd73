"""Key placement: buckets whose keys get their partition from something other than the hash of the key.

The partition may follow from a key's hash tag or its Redis Cluster slot, or all keys may share one partition
(``together``). A converted bucket also mixes its generation into the digests. The registry encodes these
choices as *rules*, which the digest kernel applies to each batch.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Final

from sadik.kernels.buffers import Hasher
from sadik.node.buckets.properties import BucketProperties

DATABASES: Final = tuple(b"%d" % number for number in range(16))
"""The buckets that are the numbered databases of Redis."""

_BY_DIGESTS, _BY_TAGS, _BY_SLOTS, _TOGETHER, _SHUFFLED = range(5)
"""The placement methods. ``_SHUFFLED`` mixes in the generation, and applies on top of any other method."""


class KeyPlacement:
    """The rules by which buckets place their keys, encoded for ``kernels.digest.apply_tags``.

    Args:
        partitions: The number of partitions in the cluster (Q).
        has_slots: The numbered databases use slots unless an operator has switched them off.
        hasher: The cluster's hash function; None for BLAKE3.
    Attributes:
        slots_by_default: The buckets that use slots before any of their properties are stored.
    """

    def __init__(self, partitions: int = 1, *, has_slots: bool = False, hasher: Hasher | None = None) -> None:
        self.hasher: Final = hasher
        self.slots_by_default: Final = frozenset(DATABASES if has_slots else ())
        # The separator after the section for tags: a zero byte, and log2 of the number of partitions.
        self._tags_end = bytes((0, partitions.bit_length() - 1))
        prefixes = [bytes([len(name)]) + name for name in DATABASES if has_slots]
        # By a bucket's prefix (its name after a length byte), its methods with their encoded entries.
        self._entries_by_prefix = {prefix: [(_BY_SLOTS, prefix)] for prefix in prefixes}

    def rule(self, prefix: bytes, properties: BucketProperties, generation: int = 0) -> bytes:
        """Return the encoded rule of one bucket; empty if the plain hash places its keys."""
        return self._joined(_entries_of(prefix, properties, generation))

    def note(self, prefix: bytes, properties: BucketProperties, generation: int = 0) -> bool:
        """Update the rule of a bucket from its properties; returns True if ``rules`` has changed."""
        if not (entries := _entries_of(prefix, properties, generation)):
            return self._entries_by_prefix.pop(prefix, None) is not None
        has_changed = self._entries_by_prefix.get(prefix) != entries
        self._entries_by_prefix[prefix] = entries
        return has_changed

    def rules(self) -> bytes:
        """The rules of all buckets; empty if there are none."""
        return self._joined(chain.from_iterable(self._entries_by_prefix.values()))

    def _joined(self, entries: Iterable[tuple[int, bytes]]) -> bytes:
        r"""Encode entries in sections: ``tags, _tags_end, slots, 0, together, 0, generations``.

        Empty sections at the end are left out with their separators. With 16 partitions, a bucket ``a`` with
        tags and a bucket ``b`` with slots give ``\x01a \x00\x04 \x01b``, and the first alone ``\x01a``.
        """
        by_method: list[list[bytes]] = [[], [], [], [], []]
        for method, entry in entries:
            by_method[method].append(entry)
        _, tags, slots, together, generations = map(b"".join, by_method)
        if generations:
            return tags + self._tags_end + slots + b"\0" + together + b"\0" + generations
        if together:
            return tags + self._tags_end + slots + b"\0" + together
        if slots:
            return tags + self._tags_end + slots
        return tags


def _entries_of(prefix: bytes, properties: BucketProperties, generation: int) -> list[tuple[int, bytes]]:
    """Return a bucket's entries for its placement and its generation, unless these are the defaults."""
    method, entry = _placement_entry(prefix, properties)
    entries = [] if method == _BY_DIGESTS else [(method, entry)]
    if generation:
        # The rule has two bytes for it, so the digests repeat after 65,536 conversions.
        entries.append((_SHUFFLED, prefix + (generation & 0xFFFF).to_bytes(2, "big")))
    return entries


def _placement_entry(prefix: bytes, properties: BucketProperties) -> tuple[int, bytes]:
    """Return a bucket's placement method, and its entry in the rules. Slots also honour hash tags."""
    if properties.together:
        return _TOGETHER, prefix + (properties.partition or 0).to_bytes(2, "big")
    if properties.slots:
        return _BY_SLOTS, prefix
    return (_BY_TAGS, prefix) if properties.tags else (_BY_DIGESTS, b"")


def are_placed_alike(first: BucketProperties, second: BucketProperties) -> bool:
    """Return True if each key has the same digest under two sets of properties, in the same generation."""
    return _placement_entry(b"", first) == _placement_entry(b"", second)
