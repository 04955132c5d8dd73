"""Command dispatch: any input gets exactly one reply."""

from __future__ import annotations

from hypothesis import assume, given
from hypothesis import strategies as st

from tests.api.resp_harness import Harness, decode


@given(st.lists(st.binary(max_size=200), min_size=1, max_size=5))
def test_any_command_gets_one_well_formed_reply(arguments: list[bytes]) -> None:
    """Names and arguments of any bytes, echoed in errors or not, never break the protocol."""
    # These commands have one reply for each channel.
    assume(not arguments[0].lower().endswith(b"subscribe"))
    with Harness() as sadik:
        reply = sadik(*arguments)
    assert reply.endswith(b"\r\n")
    decode(reply)
