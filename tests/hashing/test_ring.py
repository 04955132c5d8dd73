"""Rings of named nodes: standalone use, and what each strategy guarantees when nodes join and leave."""

from __future__ import annotations

import subprocess
import sys

import numpy as np
import pytest

from sadik.errors import InvalidRequest
from sadik.hashing import EqualPartitions, Node, RandomTokens, Ring, hash_function
from tests.hashing.rings import NAMES, STRATEGIES, moved, owner_names


@pytest.fixture(params=list(STRATEGIES))
def strategy(request: pytest.FixtureRequest) -> RandomTokens | EqualPartitions:
    return STRATEGIES[request.param]


def test_hashing_imports_no_server_code() -> None:
    """The ring is usable as a standalone library."""
    code = (
        "import sys, sadik.hashing as hashing; [getattr(hashing, name) for name in hashing.__all__]; "
        "sys.exit(any(name in sys.modules for name in ('asyncio', 'aiohttp', 'uvloop')))"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=30)


def test_preference_list_of_a_key_never_changes() -> None:
    """Every node and every version must compute the same ring, or they look for a key on different nodes."""
    ring = Ring.from_nodes(["amber", "birch", "cedar", "dogwood"], vnodes=8, seed=b"s")
    assert [hex(token) for token in ring.tokens[:3].tolist()] == [
        "0x33c4b050accb921",
        "0x5e1e60ed8a03718",
        "0x8d12b8597234bbf",
    ]
    assert [ring.preference_list(key, 4) for key in (b"one", b"two", b"three")] == [
        ("dogwood", "birch", "cedar", "amber"),
        ("dogwood", "birch", "cedar", "amber"),
        ("dogwood", "birch", "cedar", "amber"),
    ]
    equal = Ring.partitioned(["amber", "birch", "cedar"], partitions=8)
    assert owner_names(equal) == ["amber", "amber", "birch", "amber", "cedar", "birch", "cedar", "cedar"]
    assert owner_names(equal.join("dogwood")) == [
        "amber",
        "amber",
        "birch",
        "dogwood",
        "dogwood",
        "birch",
        "cedar",
        "cedar",
    ]


def test_owner_is_the_first_of_the_preference_list(strategy: RandomTokens | EqualPartitions) -> None:
    ring = Ring.build(NAMES, strategy)
    for number in range(50):
        key = b"key %d" % number
        nodes = ring.preference_list(key, 10)
        assert nodes[0] == ring.owner(key)
        assert sorted(nodes) == sorted(NAMES)


def test_batch_equals_single_lists(strategy: RandomTokens | EqualPartitions) -> None:
    ring = Ring.build(NAMES, strategy)
    keys = [b"key %d" % number for number in range(100)]
    lists = ring.preference_lists(keys, 3)
    assert [tuple(ring.nodes[index].name for index in row) for row in lists.tolist()] == [
        ring.preference_list(key, 3) for key in keys
    ]
    assert ring.preference_lists([], 3).shape == (0, 3)


def test_nodes_that_are_down_are_left_out() -> None:
    ring = Ring.from_nodes(NAMES, vnodes=8)
    full = ring.preference_list(b"key", 10)
    up = set(full[1:])
    assert ring.preference_list(b"key", 3, up=up) == full[1:4]
    assert ring.preference_list(b"key", 3, up=()) == ()


def test_joining_again_with_another_weight_changes_the_share() -> None:
    ring = Ring.partitioned(NAMES, 1024)
    grown = ring.join(Node(NAMES[0], weight=3))
    assert [node.name for node in grown.nodes] == NAMES
    assert grown.shares()[NAMES[0]] == pytest.approx(3 / 12, abs=1 / 1024)
    assert {new for _, new in moved(ring, grown)} == {NAMES[0]}


def test_given_tokens_keep_all_64_bits() -> None:
    """Converted to float64, which has 53 bits of precision, the last two would be one token."""
    last = 2**64 - 1
    ring = Ring(["a", "b", "c"], [5, last - 1, last], [0, 1, 2])
    assert ring.tokens.tolist() == [5, last - 1, last]
    assert ring.kernel.owner(last - 1) == 1
    same = Ring(["a", "b", "c"], np.array([5, last - 1, last], dtype=np.uint64), np.array([0, 1, 2]))
    assert same.tokens.tolist() == [5, last - 1, last]


def test_ring_copies_its_input_arrays_and_is_read_only() -> None:
    tokens = np.array([5, 9], dtype=np.uint64)
    ring = Ring(["a", "b"], tokens, [0, 1])
    tokens[1] = 6
    assert ring.tokens.tolist() == [5, 9]
    with pytest.raises(ValueError, match="read-only"):
        ring.tokens[0] = 1


REFUSED = {
    "no node": lambda: Ring.from_nodes([]),
    "two of one name": lambda: Ring.from_nodes(["a", "a"]),
    "empty name": lambda: Ring.from_nodes([""]),
    "negative weight": lambda: Ring.from_nodes([Node("a", weight=-1)]),
    "all of weight zero": lambda: Ring.from_nodes([Node("a", weight=0)]),
    "no vnodes": lambda: Ring.from_nodes(["a"], vnodes=0),
    "partitions no power of two": lambda: Ring.partitioned(["a"], 100),
    "no partitions": lambda: Ring.partitioned(["a"], 0),
    "too many partitions": lambda: Ring.partitioned(["a"], 2**25),
    "fewer partitions than nodes": lambda: Ring.partitioned(NAMES, 8),
    "strategy 2, no power of two": lambda: RandomTokens(8, partitions=6),
    "tokens falling": lambda: Ring(["a"], [2, 1], [0, 0]),
    "token too large": lambda: Ring(["a"], [2**64], [0]),
    "token negative": lambda: Ring(["a"], np.array([-1]), [0]),
    "token no integer": lambda: Ring(["a"], [1.5], [0]),
    "token array of floats": lambda: Ring(["a"], np.array([1.0]), [0]),
    "owner unknown": lambda: Ring(["a"], [1], [1]),
    "owner too large": lambda: Ring(["a"], [1], np.array([2**32])),
    "empty list": lambda: Ring.from_nodes(["a"]).preference_list(b"k", 0),
    "empty lists": lambda: Ring.from_nodes(["a"]).preference_lists([b"k"], 0),
    "unknown node leaves": lambda: Ring.from_nodes(["a"]).leave("b"),
    "last node leaves": lambda: Ring.from_nodes(["a"]).leave("a"),
    "join without strategy": lambda: Ring(["a"], [1], [0]).join("b"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_impossible_ring_is_refused(case: str) -> None:
    with pytest.raises(InvalidRequest):
        REFUSED[case]()


def test_only_the_nodes_along_the_preference_list_are_tested_for_being_up() -> None:
    ring, tested = Ring.from_nodes([f"n{number}" for number in range(100)], 4), []

    class Up:
        def __contains__(self, name: str) -> bool:
            tested.append(name)
            # A lookup within a lookup must not disturb it.
            ring.preference_list(name, 50)
            return len(tested) > 9

    assert ring.preference_list("key", 3, up=Up()) == ring.preference_list("key", 12)[9:]
    assert tuple(tested) == ring.preference_list("key", 12)


def test_a_subclass_may_define_the_tokens_of_keys() -> None:
    class ByPrefix(Ring):
        def token(self, key: str) -> int:
            return super().token(key.partition(":")[0])

    ring, plain = ByPrefix.from_nodes(NAMES), Ring.from_nodes(NAMES)
    for number in range(20):
        assert ring.preference_list(f"cart:{number}", 3) == plain.preference_list("cart", 3)
        assert ring.owner(f"cart:{number}") == plain.owner("cart")


def test_a_batch_goes_through_the_batch_call_of_a_custom_hash() -> None:
    md5, counts = hash_function("md5"), []

    class Counting:
        name, digest = "counting", staticmethod(md5.digest)

        def hash_many(self, count: int, *buffers: bytes) -> None:
            counts.append(count)
            md5.hash_many(count, *buffers)

    ring, keys = Ring.from_nodes(NAMES, 8, function=Counting()), ["a", b"key", "größe"]
    counts.clear()
    assert [ring.nodes[node].name for (node,) in ring.preference_lists(keys, 1)] == [*map(ring.owner, keys)]
    assert counts == [3]
    assert ring.preference_lists([], 1).shape == (0, 1)


def test_a_rebuilt_partitioned_ring_moves_ten_times_as_many_keys_as_a_join() -> None:
    names, keys = [f"node{number}" for number in range(11)], [f"key{number}" for number in range(5000)]
    ring = Ring.partitioned(names[:10])
    for larger, share in (ring.join(names[10]), 0.09), (Ring.partitioned(names), 0.91):
        changed = sum(ring.owner(key) != larger.owner(key) for key in keys)
        assert changed / len(keys) == pytest.approx(share, abs=0.02)
