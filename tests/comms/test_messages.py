"""Decoding of control messages."""

from __future__ import annotations

import msgspec
import pytest

from sadik.comms.messages import Packed, Refuse, Unsigned, decoded, encode
from sadik.errors import ProtocolError

INTACT = encode(Refuse(0, "why", "b"))


class Numbered(Packed, frozen=True):
    number: Unsigned


@pytest.mark.parametrize(
    "payload",
    [b"", INTACT[:-1], INTACT + b"\0", b"\x93\0\xa1\xff\xa0", b"\x94\0\xa0\xa0" + b"\x91" * 5000],
    ids=["nothing", "cut", "more behind it", "no UTF-8", "nested too deeply where it is skipped"],
)
def test_malformed_payload_is_a_protocol_error(payload: bytes) -> None:
    """This holds whichever exception msgspec raises."""
    assert decoded(INTACT, Refuse).node == "b"
    with pytest.raises(ProtocolError, match="cannot decode Refuse"):
        decoded(payload, Refuse)


def test_a_malformed_member_of_a_union_is_a_protocol_error() -> None:
    with pytest.raises(ProtocolError, match="cannot decode"):
        decoded(b"", Numbered | None)


def test_numbers_of_the_protocol_are_unsigned() -> None:
    """A negative number would otherwise fail only when it is packed, together with unrelated messages."""
    assert decoded(msgspec.msgpack.encode([2**64 - 1]), Numbered).number == 2**64 - 1
    with pytest.raises(ProtocolError):
        decoded(msgspec.msgpack.encode([-1]), Numbered)
