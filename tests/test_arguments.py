"""What Python takes for a list, bytes or a mapping although nobody means it."""

from __future__ import annotations

import pytest

from sadik.arguments import as_bytes, by_key, several
from sadik.causality import VectorClock, VersionSet, decode_context, encode_context
from sadik.errors import InvalidRequest
from sadik.hashing import Node, Ring, hash_function
from sadik.storage import LmdbEngine, LogEngine, MemoryEngine

DIGEST = hash_function("blake3").digest(b"key")
RING = Ring.from_nodes(["node1", "node2"])


@pytest.mark.parametrize("one", ["node1", b"node1", bytearray(b"n"), memoryview(b"n"), "", None, 3])
def test_one_thing_is_no_list(one):
    with pytest.raises(InvalidRequest, match=r"^names must be a list, not \w+$"):
        several(one, "names")


@pytest.mark.parametrize("many", [[], ["a"], ("a",), {"a"}, {"a": 1}, iter("ab")])
def test_lists_of_every_kind_are_given_back(many):
    assert several(many, "names") is many


def test_mappings_and_bytes_are_told_from_their_likes():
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
def test_libraries_take_no_text_and_nothing_for_a_list(call):
    """Cause: a ring of the letters n, o, d, e and 1; an empty clock for None. Cure: one check for all."""
    with pytest.raises(InvalidRequest):
        call()


def test_host_of_any_name_is_no_mark_of_a_node_without_one():
    """Nodes without a host are each a machine of its own, whatever others call theirs."""
    ring = Ring.from_nodes([Node("a"), Node("b", host="\0a"), Node("c", host="\0a")])
    for number in range(50):
        assert "a" in ring.preference_list(b"%d" % number, 2)


@pytest.mark.parametrize("engine", [MemoryEngine, LogEngine, LmdbEngine])
def test_engines_store_bytes_and_nothing_else(engine, tmp_path):
    """Cause: bytes(5) is five zeros, and a digest is a list of numbers. Cure: neither is taken."""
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
