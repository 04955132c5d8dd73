"""Messages of a copy: whatever comes is one, or a protocol error; a page that does not advance is none."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.comms.messages import encode
from sadik.errors import ProtocolError
from sadik.node.rebalancing.copy_messages import CopyPage, CopyRequest, decode_page, decode_request

AFTER = b"\x05" * 16
REQUEST = CopyRequest(3, b"\x01\x00", AFTER)


def test_messages_come_back_as_they_were_sent() -> None:
    assert decode_request(encode(REQUEST)) == REQUEST
    for last in (b"", b"\x06" * 16):
        assert decode_page(encode(CopyPage(b"packet", last)), AFTER) == CopyPage(b"packet", last)


@given(st.binary(max_size=40) | st.builds(lambda at: encode(REQUEST)[:at], st.integers(0, 22)))
def test_garbage_is_a_protocol_error_and_nothing_else(payload: bytes) -> None:
    for decode in (decode_request, lambda payload: decode_page(payload, b"")):
        try:
            decode(payload)
        except ProtocolError:
            continue


@pytest.mark.parametrize("last", [AFTER, b"\x04" * 16, b"\x06", b"\x06" * 17])
def test_page_that_does_not_go_on_is_refused(last: bytes) -> None:
    """A node that always answered so would be asked for ever."""
    with pytest.raises(ProtocolError, match="does not advance"):
        decode_page(encode(CopyPage(b"", last)), AFTER)
