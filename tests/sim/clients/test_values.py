"""Test values that encode which client wrote them."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.sim.clients.values import ValueOrigin, decode_value, encode_value


@given(st.integers(0), st.integers(0), st.binary(min_size=1, max_size=40), st.integers(0, 200))
def test_a_value_names_its_writer(client: int, seq: int, key: bytes, bytes_min: int) -> None:
    value = encode_value(client, seq, key, bytes_min)
    assert decode_value(value) == ValueOrigin(client, seq, key)
    assert len(value) >= bytes_min


@given(st.data())
def test_damaged_value_does_not_decode(data: st.DataObject) -> None:
    """A checker must distinguish corruption from a valid value."""
    value = bytearray(encode_value(3, 4, b"a key", 40))
    value[data.draw(st.integers(0, len(value) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    assert decode_value(bytes(value)) is None
    assert decode_value(bytes(value[: data.draw(st.integers(0, len(value)))])) is None
