"""Merkle trees of partitions, and the descent that finds where two of them differ.

``MerkleTree`` is the kernel's tree with Python lists in place of packed arrays. ``Descent`` is one side of an
anti-entropy exchange, without any I/O: it says what to ask the peer, and takes the answers. Its caller sends
the messages.

    descent = Descent(ours)                      peer
    while descent.wanted:
        send (descent.level, descent.wanted)  -> tree.children(level, wanted)
        descent.on_answer(hashes)             <-
    descent.leaves: what to compare key by key

Trees may change while a descent runs. It may then report a leaf too many or too few, which the comparison of
keys and the next exchange correct. Source: Dynamo 4.7.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import numpy as np

from sadik.arguments import as_bytes, several
from sadik.errors import InvalidRequest
from sadik.kernels import digest as digest_kernel
from sadik.kernels import merkle
from sadik.kernels.buffers import Buffer

DIGEST_BITS: Final = 128
_UINT32_BYTES: Final = 4


def fingerprint(digest: bytes, value: bytes | str) -> int:
    """The number that a key and its value add to their leaf: a hash of both, uint64 and never 0."""
    if isinstance(value, str):
        value = as_bytes(value, "a value")
    return int.from_bytes(digest_kernel.digest(digest + value)[:8], "little") or 1


class MerkleTree(merkle.Tree):
    """A Merkle tree. It adds convenient methods to ``sadik.kernels.merkle.Tree``, which has the rest.

    A leaf is the sum of its keys' fingerprints. So each must be a hash of both key and value, as
    ``fingerprint`` makes it. The tree cannot tell equal fingerprints apart, and small numbers soon give equal
    sums. Trees can be pickled, and a copy is independent of its original.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        # The reference kernel keeps its leaves in attributes, which a copy must not share.
        inherited = vars(MerkleTree(1))
        added = {name: value for name, value in vars(self).items() if name not in inherited}
        return type(self)._from_leaves, (self.leaf_bits, self.skip_bits, self.level(self.depth)), added

    @classmethod
    def _from_leaves(cls, leaf_bits: int, skip_bits: int, leaves: bytes) -> MerkleTree:
        tree = cls(leaf_bits, skip_bits)
        for leaf, total in enumerate(memoryview(leaves).cast("Q")):
            if total:
                tree.update(tree.leaf_range(leaf)[0], 0, total)
        return tree

    def add_many(self, keys: Iterable[Buffer | str], values: Iterable[Buffer | str]) -> None:
        """``add`` each key with its value. This is several times as fast, and changes nothing if it fails.

        Raises:
            InvalidRequest: The numbers of keys and values differ, or a text has a lone surrogate.
        """
        keys, values = tuple(several(keys, "keys")), tuple(several(values, "values"))
        if len(keys) != len(values):
            raise InvalidRequest(f"each key needs one value, but there are {len(keys)} and {len(values)}")
        digests = digest_kernel.digest_each(keys, "a key")
        hashes = np.frombuffer(digest_kernel.digest_each(values, "a value", digests), np.uint64)
        # As in ``fingerprint``: the first half of each hash, but never 0.
        self.update_many(len(keys), digests, None, np.maximum(hashes[::2], np.uint64(1)).data)

    def differences(self, other: MerkleTree) -> list[int]:
        """Leaves in which two local trees differ, ascending. Raises as ``differing_leaves``."""
        return memoryview(self.differing_leaves(other)).cast("I").tolist()

    def leaf_range(self, leaf: int, prefix: int = 0) -> tuple[bytes, bytes]:
        """First and last digest of a leaf; ``prefix`` is the number in the skipped bits (the partition).

        Raises:
            ValueError: ``leaf`` or ``prefix`` does not fit its bits.
        """
        if not 0 <= leaf < 1 << self.leaf_bits:
            raise ValueError(f"leaf {leaf} is out of range: it must be below {1 << self.leaf_bits}")
        if not 0 <= prefix < 1 << self.skip_bits:
            raise ValueError(f"prefix {prefix} is out of range: it must be below {1 << self.skip_bits}")
        rest_bits = DIGEST_BITS - self.skip_bits - self.leaf_bits
        first = ((prefix << self.leaf_bits) | leaf) << rest_bits
        last = first | ((1 << rest_bits) - 1)
        return first.to_bytes(DIGEST_BITS // 8, "big"), last.to_bytes(DIGEST_BITS // 8, "big")


class Descent:
    """Finds the leaves in which a local tree and a peer's differ, descending one level per round trip.

    Both trees must have the same shape.

    Attributes:
        level: The level of ``wanted``.
        wanted: Nodes whose children the peer is asked for next, uint32 each; empty when the descent is over.
        leaves: Differing leaves, ascending; complete once ``wanted`` is empty.
        truncated: Some differing nodes were left for a later exchange, because of ``nodes_max``.

    Args:
        nodes_max: Most nodes followed on a level, at least 1. It bounds every answer (``32 * 16`` bytes a
            node) and ``leaves``.
    """

    def __init__(self, tree: merkle.Tree, *, nodes_max: int = 1024) -> None:
        if nodes_max < 1:
            raise ValueError(f"nodes_max must be at least 1, not {nodes_max}")
        self._tree = tree
        self._nodes_max = nodes_max
        self.level = 0
        self.wanted = bytes(_UINT32_BYTES)
        self.leaves: list[int] = []
        self.truncated = False

    def on_answer(self, hashes: Buffer) -> None:
        """Take the peer's ``children(level, wanted)`` and go one level down.

        Raises:
            ValueError: The answer has the wrong length, or the descent is already over.
        """
        if not self.wanted:
            raise ValueError("the Merkle tree comparison has already finished")
        differing = self._tree.differing(self.level, self.wanted, hashes)
        if len(differing) > _UINT32_BYTES * self._nodes_max:
            differing = differing[: _UINT32_BYTES * self._nodes_max]
            self.truncated = True
        self.level += 1
        self.wanted = differing
        if self.level == self._tree.depth:
            self.leaves = memoryview(differing).cast("I").tolist()
            self.wanted = b""
