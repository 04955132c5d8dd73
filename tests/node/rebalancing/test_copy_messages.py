"""Partition copy messages: any input decodes or raises a protocol error, and each page must advance."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.comms.messages import encode
from sadik.errors import ProtocolError
from sadik.node.rebalancing.copy_messages import CopyPage, CopyRequest, decode_page, decode_request

AFTER = b"\x05" * 16
REQUEST = CopyRequest(3, b"\x01\x00", AFTER)


def test_messages_round_trip() -> None:
    assert decode_request(encode(REQUEST)) == REQUEST
    for last in (b"", b"\x06" * 16):
        assert decode_page(encode(CopyPage(b"packet", last)), AFTER) == CopyPage(b"packet", last)


@given(st.binary(max_size=40) | st.builds(lambda at: encode(REQUEST)[:at], st.integers(0, 22)))
def test_garbage_raises_only_protocol_errors(payload: bytes) -> None:
    for decode in (decode_request, lambda payload: decode_page(payload, b"")):
        try:
            decode(payload)
        except ProtocolError:
            continue


@pytest.mark.parametrize("last", [AFTER, b"\x04" * 16, b"\x06", b"\x06" * 17])
def test_page_that_does_not_advance_is_refused(last: bytes) -> None:
    """Otherwise a node that always replied this way would be queried forever."""
    with pytest.raises(ProtocolError, match="does not advance"):
        decode_page(encode(CopyPage(b"", last)), AFTER)
