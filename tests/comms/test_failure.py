"""Errors on the wire: every error class survives encoding and decoding."""

from __future__ import annotations

import pytest

from sadik import errors
from sadik.comms.failure import REASON_CHARACTERS_MAX, REASONS_MAX, decode_failure, encode_failure
from sadik.comms.messages import ErrorMessage, encode
from sadik.errors import ProtocolError, QuorumMissed, SadikError, Unavailable
from sadik.ids import NodeId

CLASSES = [item for item in vars(errors).values() if isinstance(item, type) and issubclass(item, SadikError)]
B = NodeId("b")


@pytest.mark.parametrize("kind", CLASSES, ids=lambda kind: kind.__name__)
def test_every_error_comes_back_as_its_class(kind: type[SadikError]) -> None:
    """A new error class needs no change here, unless it has fields besides its text."""
    decoded = decode_failure(encode_failure(kind("text")), B)
    assert type(decoded) is kind
    assert str(decoded) == "text"
    assert vars(decoded) == vars(kind("text"))


def test_unknown_error_class_is_decoded_by_its_code() -> None:
    decoded = decode_failure(encode(ErrorMessage("UNAVAILABLE", "TooWindy", "text", True)), B)
    assert type(decoded) is Unavailable
    assert decoded.maybe_applied
    assert type(decode_failure(encode(ErrorMessage("WINDY", "TooWindy", "text")), B)) is SadikError


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x90", encode(ErrorMessage("A", "B", "x" * 1001))])
def test_malformed_error_payload_is_a_protocol_error(payload: bytes) -> None:
    assert type(decode_failure(payload, B)) is ProtocolError


def test_reasons_of_a_quorum_are_bounded() -> None:
    error = QuorumMissed("text", reasons=tuple((f"n{number}", "x" * 5000) for number in range(100)))
    decoded = decode_failure(encode_failure(error), B)
    assert isinstance(decoded, QuorumMissed)
    assert len(decoded.reasons) == REASONS_MAX
    assert decoded.reasons[0] == ("n0", "x" * REASON_CHARACTERS_MAX)
