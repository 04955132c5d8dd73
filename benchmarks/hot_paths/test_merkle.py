"""Hot path 3: Merkle hashing, from the digests and fingerprints of 16,384 keys to the root of their tree.

Sadik and its plain twin make the same tree, with a leaf for each key on average. Their leaves are sums, and
their inner nodes have 32 children. pymerkle hashes each key into a leaf, and makes a binary tree by SHA-256.
So it computes some 60 times as many hashes.
"""

from __future__ import annotations

import random
from typing import Any

import pytest

from sadik.kernels.native import merkle as native
from sadik.kernels.reference import merkle as reference

pytestmark = pytest.mark.benchmark(group="3. Merkle hashing: a tree of 16,384 keys")

LEAF_BITS = 14
COUNT = 1 << LEAF_BITS
DIGESTS, FINGERPRINTS = random.Random(3).randbytes(16 * COUNT), random.Random(4).randbytes(8 * COUNT)


def root_by(kernel: Any) -> bytes:
    tree = kernel.Tree(LEAF_BITS)
    tree.update_many(COUNT, DIGESTS, None, FINGERPRINTS)
    return tree.root()


def test_sadik(benchmark: Any) -> None:
    assert benchmark(root_by, native) == root_by(reference)


def test_plain_python(benchmark: Any) -> None:
    assert benchmark(root_by, reference) == root_by(native)


def test_pymerkle(benchmark: Any) -> None:
    pymerkle = pytest.importorskip("pymerkle")
    entries = [DIGESTS[16 * i : 16 * i + 16] + FINGERPRINTS[8 * i : 8 * i + 8] for i in range(COUNT)]

    def root() -> bytes:
        tree = pymerkle.InmemoryTree()
        tree.append_entries(entries)
        return tree.get_root()

    assert len(benchmark(root)) == 32
