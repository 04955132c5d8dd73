"""Stored hints round-trip or are reported as corrupt, and their digests lie in their owner's range."""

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
def test_hint_round_trips(owner: NodeId, key: bytes, encoded: bytes, local: bool, stored_ms: int) -> None:
    hint = Hint(owner, key, b"name", encoded, local or not encoded, stored_ms, b"place")
    assert decode(hint.encode(), b"name", b"place") == hint


@given(OWNERS, KEYS, st.data())
def test_damaged_hint_decodes_or_raises_corrupt_record(
    owner: NodeId, key: bytes, data: st.DataObject
) -> None:
    """No other error is raised, so that a scan of the hints can continue after it."""
    value = bytearray(Hint(owner, key, b"", b"", True, 1).encode())
    for _ in range(data.draw(st.integers(1, 3))):
        value[data.draw(st.integers(0, len(value) - 1))] = data.draw(st.integers(0, 255))
    try:
        decode(value[: data.draw(st.integers(0, len(value)))])
    except CorruptRecord:
        return


@pytest.mark.parametrize("value", [b"", bytes(28), b"\x02\x01\x01" + bytes(26), b"\x01\x00\x01" + bytes(26)])
def test_malformed_hint_is_corrupt(value: bytes) -> None:
    with pytest.raises(CorruptRecord):
        decode(value)


@given(OWNERS, KEYS)
def test_owners_range_contains_its_hints(owner: NodeId, key: bytes) -> None:
    owner_range = OwnerRange(owner)
    assert owner_range.first < owner_range.hint_digest(key) <= owner_range.last
    assert (owner_range.key_space, owner_range.set_space) == (
        owner_range.set_space - 1,
        owner_range.key_space + 1,
    )


@pytest.mark.parametrize("name", ["", "n" * 256])
def test_empty_or_overlong_node_id_is_refused(name: str) -> None:
    with pytest.raises(InvalidRequest, match="1 to 255 bytes"):
        OwnerRange(NodeId(name))
