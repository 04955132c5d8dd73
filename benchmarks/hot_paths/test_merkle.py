"""Hot path 3: Merkle hashing, from 16,384 keys of 24 bytes with values of 100 to the root of their tree.

Sadik and plain Python make the same tree, whose leaves are sums and whose inner nodes have 32 children.
pymerkle makes a binary tree by SHA-256, which has 31 times as many inner nodes, and supports proofs of
inclusion. The floor only hashes the keys and values.
"""

from __future__ import annotations

import array
import random
from typing import Any

import pytest
from blake3 import blake3

from sadik.hashing import MerkleTree
from sadik.kernels.native.digest import digest, digest_each

pytestmark = pytest.mark.benchmark(group="3. Merkle hashing: a tree of 16,384 keys")

LEAF_BITS = 14
COUNT = 1 << LEAF_BITS
_RNG = random.Random(3)
KEYS, VALUE = [_RNG.randbytes(24) for _ in range(COUNT)], bytes(range(100))
VALUES = [VALUE] * COUNT

CALLS = pytest.mark.parametrize("calls", ["single", "batch"])


def sadik_root(calls: str) -> bytes:
    tree = MerkleTree(LEAF_BITS)
    if calls == "batch":
        tree.add_many(KEYS, VALUES)
    else:
        for key in KEYS:
            tree.add(key, VALUE)
    return tree.root()


def plain_root() -> bytes:
    leaves = [0] * COUNT
    for key in KEYS:
        hashed = blake3(key).digest(16)
        leaf = (hashed[8] << 8 | hashed[9]) >> (16 - LEAF_BITS)
        leaves[leaf] += int.from_bytes(blake3(hashed + VALUE).digest(8), "little")
    level = array.array("Q", [total % 2**64 for total in leaves]).tobytes()
    # A node hashes 32 leaves of 8 bytes, or up to 32 inner nodes of 16.
    for size in (256, 512, 512):
        level = b"".join([blake3(level[at : at + size]).digest(16) for at in range(0, len(level), size)])
    return level


@CALLS
def test_sadik(benchmark: Any, calls: str) -> None:
    assert benchmark(sadik_root, calls) == plain_root()


def test_plain_python(benchmark: Any) -> None:
    assert benchmark(plain_root) == sadik_root("single")


@CALLS
def test_pymerkle(benchmark: Any, calls: str) -> None:
    pymerkle, entries = pytest.importorskip("pymerkle"), [key + VALUE for key in KEYS]

    def root() -> bytes:
        tree = pymerkle.InmemoryTree()
        if calls == "batch":
            tree.append_entries(entries)
        else:
            for entry in entries:
                tree.append_entry(entry)
        return tree.get_root()

    assert len(benchmark(root)) == 32


@CALLS
def test_floor(benchmark: Any, calls: str) -> None:
    def hash_singly() -> None:
        digest_and_value = bytes(16) + VALUE
        for key in KEYS:
            digest(key)
            digest(digest_and_value)

    if calls == "batch":
        assert (
            len(benchmark(lambda: digest_each(VALUES, "a value", digest_each(KEYS, "a key")))) == 16 * COUNT
        )
    else:
        benchmark(hash_singly)
