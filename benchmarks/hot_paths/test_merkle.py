"""Hot path 3: Merkle hashing, from 16,384 entries of 24 bytes to the root of their tree.

Every contender hashes each entry. Sadik and its plain twin make the same tree, whose leaves are sums and
whose inner nodes have 32 children. pymerkle makes a binary tree by SHA-256, which has 31 times as many inner
nodes, and supports proofs of inclusion.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest
from blake3 import blake3

from sadik.kernels.native import merkle as native
from sadik.kernels.native.digest import digest as native_digest
from sadik.kernels.reference import merkle as reference

pytestmark = pytest.mark.benchmark(group="3. Merkle hashing: a tree of 16,384 keys")

LEAF_BITS = 14
COUNT = 1 << LEAF_BITS
_RNG = random.Random(3)
ENTRIES = [_RNG.randbytes(24) for _ in range(COUNT)]

CALLS = pytest.mark.parametrize("calls", ["single", "batch"])


def root_by(calls: str, kernel: Any, digest: Callable[[bytes], bytes]) -> bytes:
    """Hash each entry once. The digest chooses the leaf, and its first half is the fingerprint."""
    tree, digests = kernel.Tree(LEAF_BITS), [digest(entry) for entry in ENTRIES]
    if calls == "batch":
        tree.update_many(COUNT, b"".join(digests), None, b"".join([hashed[:8] for hashed in digests]))
    else:
        for hashed in digests:
            tree.update(hashed, 0, int.from_bytes(hashed[:8], "little"))
    return tree.root()


def plain_digest(entry: bytes) -> bytes:
    return blake3(entry).digest(16)


@CALLS
def test_sadik(benchmark: Any, calls: str) -> None:
    assert benchmark(root_by, calls, native, native_digest) == root_by("single", reference, plain_digest)


@CALLS
def test_plain_python(benchmark: Any, calls: str) -> None:
    assert benchmark(root_by, calls, reference, plain_digest) == root_by("single", native, native_digest)


@CALLS
def test_pymerkle(benchmark: Any, calls: str) -> None:
    pymerkle = pytest.importorskip("pymerkle")

    def root() -> bytes:
        tree = pymerkle.InmemoryTree()
        if calls == "batch":
            tree.append_entries(ENTRIES)
        else:
            for entry in ENTRIES:
                tree.append_entry(entry)
        return tree.get_root()

    assert len(benchmark(root)) == 32
