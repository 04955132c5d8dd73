"""Arguments that Python would silently accept as a list, bytes or a mapping are rejected."""

from __future__ import annotations

import pytest

from sadik.arguments import as_bytes, by_key, several
from sadik.causality import VectorClock, VersionSet, decode_context, encode_context
from sadik.errors import InvalidRequest
from sadik.hashing import Node, Ring, hash_function
from sadik.storage import LmdbEngine, LogEngine, MemoryEngine

DIGEST = hash_function("blake3").digest(b"key")
RING = Ring.from_nodes(["node1", "node2"])


@pytest.mark.parametrize("value", ["node1", b"node1", bytearray(b"n"), memoryview(b"n"), "", None, 3])
def test_a_single_value_is_not_accepted_as_a_list(value):
    with pytest.raises(InvalidRequest, match=r"^names must be a list, not \w+$"):
        several(value, "names")


@pytest.mark.parametrize("many", [[], ["a"], ("a",), {"a"}, {"a": 1}, iter("ab")])
def test_iterables_of_every_kind_are_returned_unchanged(many):
    assert several(many, "names") is many


def test_lookalikes_of_mappings_and_bytes_are_rejected():
    assert by_key({"a": 1}, "values") == {"a": 1}
    for other in (["ab"], "ab", None):
        with pytest.raises(InvalidRequest, match=r"^values must be a dict"):
            by_key(other, "values")
    assert as_bytes("é", "a key") == as_bytes("é".encode(), "a key") == b"\xc3\xa9"
    for other in (None, 3, bytearray(b"x"), "\udc80"):
        with pytest.raises(InvalidRequest, match=r"^a key "):
            as_bytes(other, "a key")


@pytest.mark.parametrize(
    "call",
    [
        lambda: Ring.from_nodes("node1"),
        lambda: Ring.partitioned("node1"),
        lambda: Ring("ab", [1, 2], [0, 1]),
        lambda: Ring.from_nodes(Node("node1")),
        lambda: Ring.from_nodes([b"node1"]),
        lambda: Ring.from_nodes([("node1", "host")]),
        lambda: RING.preference_list(b"key", 2, up="node1"),
        lambda: RING.preference_lists("key", 2),
        lambda: RING.preference_lists(b"key", 2),
        lambda: VectorClock("ab"),
        lambda: VectorClock(""),
        lambda: VectorClock(None),
        lambda: VectorClock(["ab"]),
        lambda: VectorClock.from_pairs("abc"),
        lambda: VersionSet.of("ab"),
        lambda: VersionSet().event(actor=1, stamp=1, covers=""),
        lambda: VersionSet().discard(None),
        lambda: encode_context(None, DIGEST, bytes(32)),
        lambda: decode_context(None, DIGEST, bytes(32)),
    ],
)
def test_libraries_reject_text_and_none_in_place_of_a_list(call):
    """Regression: "node1" gave a ring of its five characters, and None an empty clock. All share one
    check."""
    with pytest.raises(InvalidRequest):
        call()


def test_no_host_name_collides_with_a_node_without_a_host():
    """Each node without a host counts as its own machine, whatever the other hosts are called."""
    ring = Ring.from_nodes([Node("a"), Node("b", host="\0a"), Node("c", host="\0a")])
    for number in range(50):
        assert "a" in ring.preference_list(b"%d" % number, 2)


@pytest.mark.parametrize("engine", [MemoryEngine, LogEngine, LmdbEngine])
def test_engines_store_only_bytes(engine, tmp_path):
    """Regression: bytes(5) is five zero bytes, and a digest iterates as a list of numbers. Both are
    rejected."""
    opened = engine() if engine is MemoryEngine else engine.open(tmp_path / "data")
    try:
        for value in (None, 5, "text"):
            with pytest.raises(TypeError):
                opened.put(DIGEST, b"key", value)
            with pytest.raises(TypeError):
                opened.put_many([(DIGEST, b"key", value)])
        with pytest.raises(TypeError):
            opened.remove(16)
        for call in (opened.get_many, opened.put_many, opened.remove_many, opened.declare_spaces):
            with pytest.raises(InvalidRequest, match="must be a list, not bytes"):
                call(DIGEST)
        assert opened.get(DIGEST) is None
        opened.put(DIGEST, b"key", memoryview(b"value"))
        assert opened.get_many([DIGEST]) == [b"value"]
    finally:
        opened.close()
