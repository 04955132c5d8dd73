"""Rings, trees and clocks work with dicts, text, pickle and copy like other Python objects."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Mapping

import numpy as np
import pytest

from sadik.causality import VectorClock, VersionSet
from sadik.errors import InvalidRequest
from sadik.hashing import HASHES, Descent, MerkleTree, Node, RandomTokens, Ring, fingerprint, moves, spread
from sadik.kernels.native import vclock as native
from sadik.kernels.reference import vclock as reference

RING = Ring.from_nodes(["a", "b", Node("c", zone="north", weight=2)], 8)
KEYS = ["cart:17", "", "größe"]
BUILDERS = pytest.mark.parametrize("build", [Ring.from_nodes, Ring.partitioned])
COPIES = pytest.mark.parametrize(
    "duplicate", [copy.copy, copy.deepcopy, lambda original: pickle.loads(pickle.dumps(original))]
)


class LabelledRing(Ring):
    def __init__(self, label):
        super().__init__(["a", "b"], [1, 2**63], [0, 1])
        self.label = label


@BUILDERS
@pytest.mark.parametrize("value", [3, 3.0, {"weight": 3, "port": 6379}, Node("large", weight=3)])
def test_a_mapping_gives_the_weights(build, value):
    assert build({"small": 1, "large": value}).nodes == (Node("small"), Node("large", weight=3))


@pytest.mark.parametrize("value", [None, False, "10.0.0.1:7379", object(), {"host": "x"}])
def test_a_mapping_to_other_objects_gives_only_names(value):
    """Programs pass their dict of connections."""
    assert Ring.from_nodes({"a": value, Node("b", weight=2): 5}).nodes == (Node("a"), Node("b", weight=2))


@BUILDERS
@pytest.mark.parametrize("weight", [1.5, -1, float("nan"), {"weight": "3"}])
def test_a_wrong_weight_is_refused(build, weight):
    with pytest.raises(InvalidRequest, match="weight"):
        build({"a": 1, "b": weight})


def test_str_is_treated_as_its_utf8_encoding():
    encoded = [key.encode() for key in KEYS]
    for look_up in RING.token, RING.owner, lambda key: RING.preference_list(key, 2):
        assert [*map(look_up, KEYS)] == [*map(look_up, encoded)] == [*map(look_up, map(memoryview, encoded))]
    assert (
        RING.preference_lists([*KEYS, b"k"], 2).tolist()
        == RING.preference_lists([*encoded, b"k"], 2).tolist()
    )
    assert fingerprint(bytes(16), "ö") == fingerprint(bytes(16), "ö".encode())
    for build in Ring.from_nodes, Ring.partitioned:
        assert build(["a", "b"], seed="s") == build(["a", "b"], seed=b"s") != build(["a", "b"])


def test_a_ring_is_a_collection_of_names():
    assert (list(RING), len(RING), "a" in RING, "d" in RING) == (["a", "b", "c"], 3, True, False)
    assert repr(RING) == "<Ring of ['a', 'b', 'c'] with 32 tokens>"
    assert Ring.from_nodes(RING, 8) == RING
    assert sorted(RING.preference_list("k", 3, up=iter(["c", "b"]))) == ["b", "c"]


@COPIES
@pytest.mark.parametrize("name", list(HASHES))
def test_a_copy_of_a_ring_places_keys_alike(duplicate, name):
    for ring in (
        Ring.build(RING.nodes, RandomTokens(8, 16), function=HASHES[name]),
        Ring.partitioned(RING.nodes, 16, function=HASHES[name]).join("d").leave("a"),
    ):
        other = duplicate(ring)
        assert {other, other.join("e")} == {ring, ring.join("e")}
        assert other.preference_lists(KEYS, 3).tolist() == ring.preference_lists(KEYS, 3).tolist()
        assert not other.tokens.flags.writeable


@COPIES
def test_a_copy_keeps_a_subclass_and_its_attributes(duplicate):
    other = duplicate(LabelledRing("mine"))
    assert (type(other), other.label, other.owner("k")) == (LabelledRing, "mine", LabelledRing("").owner("k"))


@COPIES
@pytest.mark.parametrize("shape", [(), (1, 0), (7, 121)])
def test_a_copy_of_a_tree_is_equal_and_independent(duplicate, shape):
    tree = MerkleTree(*shape)
    tree.label = "mine"
    for number in range(50):
        key = HASHES["blake3"].digest(b"%d" % number)
        tree.update(key, 0, fingerprint(key, b"value"))
    other = duplicate(tree)
    assert (other.root(), other.label) == (tree.root(), "mine")
    other.update(key, fingerprint(key, b"value"), 0)
    descent = duplicate(Descent(tree))
    while descent.wanted:
        descent.on_answer(other.children(descent.level, descent.wanted))
    assert descent.leaves == [tree.leaf_of(key)]


@COPIES
def test_values_equal_their_copies(duplicate):
    versions = VersionSet().event(actor=1, stamp=10, payload=b"milk")
    changes = moves(RING, RING.join("d"), 2)
    for value in versions, *versions.values, VectorClock({"a": 1}), changes[0], spread(RING, 2):
        assert duplicate(value) == value


def test_numpy_treats_a_clock_as_a_single_object():
    clocks = [native.VectorClock({"a": 1}), native.VectorClock({"b": 1})]
    assert np.array(clocks).tolist() == clocks


@pytest.mark.parametrize("kernel", [native, reference])
def test_a_clock_is_a_read_only_mapping(kernel):
    counters = {7: 3, "n1": 1, "n2": 2}
    clock = kernel.VectorClock(counters)
    assert isinstance(clock, Mapping)
    assert dict(clock) == {**clock} == counters
    assert kernel.VectorClock(clock) == clock
    assert (clock["n2"], clock.get("n2"), list(clock.values())) == (2, 2, [3, 1, 2])
    assert clock.keys() - {7} == {"n1", "n2"}
    assert list(reversed(clock)) == ["n2", "n1", 7]
    assert clock.items() == ((7, 3), ("n1", 1), ("n2", 2))
    for absent in "n3", 0, -1, 2**64, None, "\ud800":
        assert (absent in clock, clock.get(absent), clock.get(absent, 0)) == (False, None, 0)
        with pytest.raises(KeyError):
            clock[absent]
    with pytest.raises(TypeError):
        clock["n1"] = 2
    match clock:
        case {"n2": 2}:
            pass
        case _:
            pytest.fail("no mapping pattern matches")
