"""The native and the reference Merkle forest both hold the trees of the stored keys."""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import merkle as native
from sadik.kernels.reference import merkle as reference

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])

# Few digests, so that writes hit the same keys. Some are at partition boundaries.
EDGES = [bytes(16), b"\xff" * 16, b"\x3f" + b"\xff" * 15, b"\x40" + bytes(15), b"\x80" + bytes(14) + b"\1"]
digests = st.sampled_from(EDGES) | st.binary(min_size=1, max_size=1).map(lambda first: first * 16)
fingerprints = st.integers(0, 3) | st.integers(0, 2**64 - 1)


def words(*values: int) -> bytes:
    return struct.pack(f"<{len(values)}Q", *values)


def numbers(*values: int) -> bytes:
    return struct.pack(f"<{len(values)}I", *values)


def outcome(call: Callable[[], Any]) -> Any:
    """The result of a call, or the class of its exception."""
    try:
        return call()
    except (ValueError, TypeError, OverflowError) as error:
        return type(error)


def partition_of(digest: bytes, bits: int) -> int:
    return int.from_bytes(digest, "big") >> (128 - bits)


def built(twin: Any, partition_bits: int = 2, leaf_bits: int = 6) -> Any:
    return twin.Forest(partition_bits, leaf_bits)


def update(forest: Any, digest: bytes, before: int, after: int) -> None:
    forest.update_many(1, digest, words(before), words(after))


@TWINS
def test_trees_are_those_of_their_partitions(twin: Any) -> None:
    """A leaf is one range of digests: the bits of the partition, then those of the leaf."""
    forest = built(twin)
    single = twin.Tree(6, 2)
    for digest, fingerprint in ((b"\x40" * 16, 5), (b"\x7f" * 16, 6)):
        update(forest, digest, 0, fingerprint)
        single.update(digest, 0, fingerprint)
    empty = twin.Tree(6, 2).root()
    assert forest.roots(numbers(0, 1, 2, 3)) == empty + single.root() + empty * 2
    assert forest.tree(1).level(2) == single.level(2)
    assert (forest.partition_bits, forest.leaf_bits) == (2, 6)


@TWINS
def test_emptied_partition_equals_one_that_never_had_a_key(twin: Any) -> None:
    forest = built(twin)
    update(forest, b"\1" * 16, 0, 9)
    update(forest, b"\1" * 16, 9, 0)
    assert forest.roots(numbers(0)) == built(twin).roots(numbers(0))


@TWINS
def test_leaf_sum_is_the_sum_of_its_keys_fingerprints(twin: Any) -> None:
    tree = twin.Tree(6, 2)
    tree.update(b"\x41" * 16, 0, 2**64 - 1)
    tree.update(b"\x41" * 15 + b"\0", 0, 3)
    assert tree.leaf_sum(tree.leaf_of(b"\x41" * 16)) == 2
    assert [outcome(lambda: tree.leaf_sum(-1)), outcome(lambda: tree.leaf_sum(64))] == [ValueError] * 2


@TWINS
@pytest.mark.parametrize(
    "call",
    [
        lambda twin, forest: twin.Forest(-1),
        lambda twin, forest: twin.Forest(17),
        lambda twin, forest: twin.Forest(2, 0),
        lambda twin, forest: forest.tree(4),
        lambda twin, forest: forest.tree(-1),
        lambda twin, forest: forest.update_many(-1, b"", b"", b""),
        lambda twin, forest: forest.update_many(1, bytes(15), bytes(8), bytes(8)),
        lambda twin, forest: forest.update_many(1, bytes(16), bytes(7), bytes(8)),
        lambda twin, forest: forest.update_many(1, bytes(16), bytes(8), bytes(7)),
        lambda twin, forest: forest.roots(bytes(3)),
        lambda twin, forest: forest.roots(numbers(0, 4)),
    ],
)
def test_arguments_out_of_range_change_nothing(twin: Any, call: Callable[[Any, Any], Any]) -> None:
    forest = twin.Forest(2, 6)
    update(forest, b"\x90" * 16, 0, 5)
    before = forest.roots(numbers(0, 1, 2, 3))
    assert outcome(lambda: call(twin, forest)) is ValueError
    assert forest.roots(numbers(0, 1, 2, 3)) == before


writes = st.lists(st.tuples(digests, fingerprints), min_size=1, max_size=4)


@given(st.sampled_from([0, 1, 2]), st.integers(1, 7), st.lists(writes, max_size=25))
def test_roots_match_trees_built_from_the_stored_keys(
    partition_bits: int, leaf_bits: int, history: list[Any]
) -> None:
    forests = [twin.Forest(partition_bits, leaf_bits) for twin in (native, reference)]
    stored: dict[bytes, int] = {}
    for batch in history:
        before = []
        for digest, fingerprint in batch:
            before.append(stored.get(digest, 0))
            stored[digest] = fingerprint
        for forest in forests:
            keys = b"".join(digest for digest, _ in batch)
            forest.update_many(len(batch), keys, words(*before), words(*(new for _, new in batch)))
        assert forests[0].roots(numbers(0)) == forests[1].roots(numbers(0))
    for partition in range(1 << partition_bits):
        expected = reference.Tree(leaf_bits, partition_bits)
        for digest, fingerprint in stored.items():
            if partition_of(digest, partition_bits) == partition:
                expected.update(digest, 0, fingerprint)
        assert [forest.roots(numbers(partition)) for forest in forests] == [expected.root()] * 2


@given(st.integers(-1, 2), st.binary(max_size=33))
def test_twins_refuse_the_same_calls(count: int, packed: bytes) -> None:
    native_forest, reference_forest = built(native), built(reference)
    for call, arguments in (("update_many", (count, packed, packed, packed[8:])), ("roots", (packed,))):
        native_call, reference_call = getattr(native_forest, call), getattr(reference_forest, call)
        assert outcome(partial(native_call, *arguments)) == outcome(partial(reference_call, *arguments))
