"""Token assignment strategies, and what each guarantees when nodes join and leave."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.hashing import EqualPartitions, Node, RandomTokens, Ring, hash_function
from tests.hashing.rings import NAMES, STRATEGIES, moved, owner_names

names = st.lists(st.text(min_size=1, max_size=5), min_size=1, max_size=12, unique=True)


@given(
    names=names,
    seed=st.binary(max_size=4),
    strategy=st.sampled_from(list(STRATEGIES.values())),
    data=st.data(),
)
@settings(max_examples=40)
def test_ring_does_not_depend_on_the_order_nodes_were_learned_in(
    names: list[str], seed: bytes, strategy: RandomTokens | EqualPartitions, data: st.DataObject
) -> None:
    other = data.draw(st.permutations(names))
    left = Ring.build(names, strategy)
    right = Ring.build(other, strategy)
    assert left.tokens.tolist() == right.tokens.tolist()
    assert owner_names(left) == owner_names(right)
    assert left.preference_list(seed, 20) == right.preference_list(seed, 20)


@pytest.mark.parametrize("strategy", STRATEGIES.values(), ids=STRATEGIES)
def test_another_seed_or_hash_gives_another_ring(strategy: RandomTokens | EqualPartitions) -> None:
    ring = Ring.build(NAMES, strategy)
    other = Ring.build(NAMES, strategy, function=hash_function("blake2b-128"))
    assert owner_names(ring) != owner_names(other)
    seeded = type(strategy)(seed=b"x")
    assert owner_names(Ring.build(NAMES, seeded)) != owner_names(Ring.build(NAMES, type(strategy)()))


@pytest.mark.parametrize("weight", [2, 5])
def test_share_is_proportional_to_weight(weight: int) -> None:
    """Dynamo 4.2: the number of virtual nodes follows from capacity."""
    nodes = [Node("big", weight=weight), *(Node(name) for name in NAMES)]
    for strategy, tolerance in ((RandomTokens(512), 0.15), (EqualPartitions(4096), 0.01)):
        shares = Ring.build(nodes, strategy).shares()
        assert sum(shares.values()) == pytest.approx(1)
        assert shares["big"] == pytest.approx(weight / (len(NAMES) + weight), rel=tolerance)


@pytest.mark.parametrize("strategy", STRATEGIES.values(), ids=STRATEGIES)
def test_node_of_weight_zero_owns_nothing(strategy: RandomTokens | EqualPartitions) -> None:
    """A node that drains stays known, and gets no data."""
    ring = Ring.build([*NAMES, Node("draining", weight=0)], strategy)
    assert ring.shares()["draining"] == 0
    assert "draining" not in ring.preference_list(b"key", 20)


def test_random_tokens_are_stable_when_other_nodes_join_and_leave() -> None:
    ring = Ring.from_nodes(NAMES, vnodes=16)
    assert set(ring.tokens.tolist()) < set(ring.join("late").tokens.tolist())
    back = ring.join("late").leave("late")
    assert back.tokens.tolist() == ring.tokens.tolist()
    assert owner_names(back) == owner_names(ring)


class FewTokens:
    """A hash with only sixteen possible tokens, so that the nodes' tokens collide."""

    name = "few"

    def digest(self, data: bytes) -> bytes:
        return bytes([sum(data) % 16]) + bytes(15)

    def hash_many(self, count, data, starts, lengths, out):  # type: ignore[no-untyped-def]
        for i, (start, length) in enumerate(zip(starts, lengths, strict=True)):
            out[16 * i : 16 * i + 16] = self.digest(data[start : start + length])


def test_colliding_token_belongs_to_the_first_node_by_name() -> None:
    """The ring must be the same wherever it is computed, however unlikely the case."""
    ring = Ring.from_nodes(["b", "a"], vnodes=16, function=FewTokens())
    reordered = Ring.from_nodes(["a", "b"], vnodes=16, function=FewTokens())
    assert len(ring.tokens) == 16
    assert set(owner_names(ring)) == set(owner_names(reordered)) == {"a"}


@given(
    count=st.integers(1, 20),
    bits=st.integers(5, 9),
    seed=st.binary(max_size=3),
    changes=st.lists(st.integers(-20, 20), max_size=6),
)
@settings(max_examples=40)
def test_equal_partitions_stay_balanced_through_any_joins_and_leaves(
    count: int, bits: int, seed: bytes, changes: list[int]
) -> None:
    """Dynamo 6.2, strategy 3: Q/S tokens per node after every join and leave, and minimal reassignment."""
    partitions = 1 << bits
    ring = Ring.partitioned([f"n{index}" for index in range(count)], partitions, seed=seed)
    for step, change in enumerate([0, *changes]):
        before = ring
        if change > 0:
            ring = ring.join(f"new{step}")
        elif change < 0 and len(ring.nodes) > 1:
            ring = ring.leave(ring.nodes[change % len(ring.nodes)].name)
        counts = Counter(owner_names(ring))
        share = partitions // len(ring.nodes)
        assert set(counts.values()) <= {share, share + 1}
        assert len(counts) == len(ring.nodes)
        joined = {node.name for node in ring.nodes} - {node.name for node in before.nodes}
        left = {node.name for node in before.nodes} - {node.name for node in ring.nodes}
        counts_before = Counter(owner_names(before))
        reassigned = moved(before, ring)
        if joined:
            assert len(reassigned) == share
            assert {new for _, new in reassigned} == joined
        if left:
            assert len(reassigned) == sum(counts_before[name] for name in left)
            assert {old for old, _ in reassigned} == left


def test_partitions_are_equal_ranges_of_the_token_space() -> None:
    for partitions in (1, 2, 1024):
        ring = Ring.partitioned(["a"], partitions)
        width = 2**64 // partitions
        assert ring.tokens.tolist() == [(index + 1) * width - 1 for index in range(partitions)]
        assert ring.shares() == {"a": 1.0}
