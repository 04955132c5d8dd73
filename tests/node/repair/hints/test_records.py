"""Stored hints: they come back whole or are called corrupt, and lie in the range of their owner."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import CorruptRecord, InvalidRequest
from sadik.ids import NodeId
from sadik.node.repair.hints.records import Hint, OwnerRange, decode

OWNERS = st.text("abc-\u00e9", min_size=1, max_size=64).map(NodeId)
KEYS = st.binary(min_size=16, max_size=16)


@given(OWNERS, KEYS, st.binary(max_size=20), st.booleans(), st.integers(0, 2**48))
def test_hint_comes_back_whole(owner: NodeId, key: bytes, one: bytes, local: bool, stored_ms: int) -> None:
    hint = Hint(owner, key, b"name", one, local or not one, stored_ms, b"place")
    assert decode(hint.encode(), b"name", b"place") == hint


@given(OWNERS, KEYS, st.data())
def test_damaged_hint_is_corrupt_or_another_one(owner: NodeId, key: bytes, data: st.DataObject) -> None:
    """Never another error: whoever walks over hints goes on behind it."""
    value = bytearray(Hint(owner, key, b"", b"", True, 1).encode())
    for _ in range(data.draw(st.integers(1, 3))):
        value[data.draw(st.integers(0, len(value) - 1))] = data.draw(st.integers(0, 255))
    try:
        decode(value[: data.draw(st.integers(0, len(value)))])
    except CorruptRecord:
        return


@pytest.mark.parametrize("value", [b"", bytes(28), b"\x02\x01\x01" + bytes(26), b"\x01\x00\x01" + bytes(26)])
def test_what_is_no_hint_is_corrupt(value: bytes) -> None:
    with pytest.raises(CorruptRecord):
        decode(value)


@given(OWNERS, KEYS)
def test_scan_of_an_owners_range_meets_its_hints(owner: NodeId, key: bytes) -> None:
    found = OwnerRange(owner)
    assert found.first < found.hint_digest(key) <= found.last
    assert (found.key_space, found.set_space) == (found.set_space - 1, found.key_space + 1)


@pytest.mark.parametrize("name", ["", "n" * 256])
def test_node_that_cannot_be_named_is_refused(name: str) -> None:
    with pytest.raises(InvalidRequest, match="1 to 255 bytes"):
        OwnerRange(NodeId(name))
