"""Merkle trees as anti-entropy uses them: local differences, leaf ranges, and a descent against a peer."""

from __future__ import annotations

import random

import pytest

from sadik.errors import InvalidRequest
from sadik.hashing import hash_function
from sadik.hashing.merkle import Descent, MerkleTree, fingerprint
from sadik.kernels.reference import merkle as reference


def random_items(count: int, seed: int) -> dict[bytes, int]:
    rng = random.Random(seed)
    return {rng.randbytes(16): rng.getrandbits(64) for _ in range(count)}


def tree_of(items: dict[bytes, int], leaf_bits: int = 10, skip_bits: int = 64) -> MerkleTree:
    tree = MerkleTree(leaf_bits, skip_bits)
    for digest, item_fingerprint in items.items():
        tree.update(digest, 0, item_fingerprint)
    return tree


def descend(ours: MerkleTree, theirs: MerkleTree, nodes_max: int = 1024) -> tuple[Descent, int]:
    """Run a descent to its end. Return it and the number of round trips."""
    descent, trips = Descent(ours, nodes_max=nodes_max), 0
    while descent.wanted:
        descent.on_answer(theirs.children(descent.level, descent.wanted))
        trips += 1
    return descent, trips


@pytest.mark.parametrize("leaf_bits", [1, 5, 6, 10, 15])
def test_descent_finds_what_a_local_comparison_finds(leaf_bits: int) -> None:
    """Exchanging one level at a time finds the same leaves as comparing both trees locally."""
    items = random_items(2000, seed=leaf_bits)
    ours, theirs = tree_of(items, leaf_bits), tree_of(items, leaf_bits)
    changed = sorted(items)[::200]
    for digest in changed:
        theirs.update(digest, items[digest], items[digest] ^ 1)
    descent, trips = descend(ours, theirs)
    assert descent.leaves == ours.differences(theirs) == sorted({ours.leaf_of(digest) for digest in changed})
    assert not descent.truncated
    assert trips == ours.depth


def test_descent_between_equal_trees_ends_after_one_answer() -> None:
    """An exchange without differences costs one small message each way."""
    items = random_items(100, seed=1)
    descent, trips = descend(tree_of(items), tree_of(dict(reversed(items.items()))))
    assert (descent.leaves, trips) == ([], 1)


def test_descent_is_bounded_and_reports_truncation() -> None:
    """A replica that lost everything differs everywhere: the rest waits for the next exchange."""
    ours, theirs = tree_of(random_items(5000, seed=2)), MerkleTree()
    descent, _ = descend(ours, theirs, nodes_max=8)
    assert descent.truncated
    assert len(descent.leaves) == 8
    assert set(descent.leaves) <= set(ours.differences(theirs))


def test_descent_refuses_answers_of_the_wrong_length_and_after_its_end() -> None:
    descent = Descent(MerkleTree())
    with pytest.raises(ValueError, match="theirs"):
        descent.on_answer(bytes(511))
    descent.on_answer(MerkleTree().children(0, descent.wanted))
    with pytest.raises(ValueError, match="already finished"):
        descent.on_answer(b"")
    with pytest.raises(ValueError, match="nodes_max"):
        Descent(MerkleTree(), nodes_max=0)


def test_leaf_range_holds_exactly_the_digests_of_the_leaf() -> None:
    """With the partition's bits skipped, a leaf is one range, which a scan can walk."""
    tree = MerkleTree(8, 4)
    for leaf in (0, 1, 77, 255):
        first, last = tree.leaf_range(leaf, prefix=9)
        assert first[0] >> 4 == last[0] >> 4 == 9
        assert tree.leaf_of(first) == tree.leaf_of(last) == leaf
        span = int.from_bytes(last, "big") - int.from_bytes(first, "big") + 1
        assert span == 2 ** (128 - 12)
    assert MerkleTree(8, 0).leaf_range(255)[1] == b"\xff" * 16
    for leaf, prefix in ((256, 0), (-1, 0), (0, 16), (0, -1)):
        with pytest.raises(ValueError, match="must be below"):
            tree.leaf_range(leaf, prefix)


def test_trees_of_different_shapes_cannot_be_compared() -> None:
    with pytest.raises(ValueError, match="cannot be compared"):
        MerkleTree(10).differences(MerkleTree(11))


def test_fingerprints_distinguish_keys_with_the_same_value():
    """A leaf is a sum, so it cannot distinguish keys with equal fingerprints. A fingerprint therefore covers
    both key and value."""
    first, second = (bytes(15) + bytes((last,)) for last in range(2))
    ours, theirs = MerkleTree(), MerkleTree()
    assert ours.leaf_of(first) == ours.leaf_of(second)
    ours.update(first, 0, fingerprint(first, b"value"))
    theirs.update(second, 0, fingerprint(second, b"value"))
    assert ours.differences(theirs) == [ours.leaf_of(first)]
    assert fingerprint(first, b"value") != fingerprint(first, b"other")
    assert 0 < fingerprint(first, b"") < 1 << 64


def test_added_keys_give_the_root_of_their_digests_and_fingerprints() -> None:
    rng, digest = random.Random(1), hash_function("blake3").digest
    items = {rng.randbytes(24): rng.randbytes(size) for size in (*range(300), 1008, 1009, 40_000)}
    items |= {"größe".encode(): b"text", b"text": "größe".encode()}
    expected = tree_of({digest(key): fingerprint(digest(key), value) for key, value in items.items()})
    keys, values = [*list(items)[:-2], "größe", "text"], [*list(items.values())[:-2], "text", "größe"]
    single, batch, twin = MerkleTree(), MerkleTree(), reference.Tree()
    for key, value in zip(keys, values, strict=True):
        single.add(key, value)
        twin.add(key, value)
    batch.add_many(keys, iter(values))
    batch.add_many([], [])
    assert single.root() == batch.root() == twin.root() == expected.root()


@pytest.mark.parametrize(
    ("keys", "values", "text"),
    [
        (["a", "b"], ["x"], "there are 2 and 1"),
        ("ab", ["x", "y"], "keys must be a list"),
        (["a", "b"], ["x", "\ud800"], "a value contains a lone surrogate"),
    ],
)
def test_a_refused_batch_adds_nothing(keys: list[str], values: list[str], text: str) -> None:
    tree = MerkleTree()
    with pytest.raises(InvalidRequest, match=text):
        tree.add_many(keys, values)
    assert tree.root() == MerkleTree().root()
