"""A reply value reaches another node unchanged. A client reads the same value from the encoded reply."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.client.replies import Parser
from sadik.commands.core.replies import encode
from sadik.commands.core.values import (
    NO_ARRAY,
    NOT_RUN,
    Encoded,
    Failure,
    Joined,
    Pairs,
    Status,
    Unordered,
    Verbatim,
    pack,
    size_of,
    unpack,
    unwrapped,
)
from sadik.errors import ProtocolError

WORDS = st.text("ABC xyz", max_size=8)
SINGLE = st.one_of(
    st.sampled_from([None, NO_ARRAY]),
    st.integers(-(2**63), 2**63 - 1),
    st.floats(allow_nan=False),
    st.binary(max_size=8),
    st.text(max_size=4),
    WORDS.map(Status) | WORDS.map(Failure) | st.text(max_size=4).map(Verbatim),
)


def aggregates(inner):
    items = st.lists(inner, max_size=3)
    return st.one_of(
        items,
        items.map(Unordered),
        st.lists(st.lists(inner, min_size=2, max_size=2), max_size=2).map(Pairs),
        st.lists(items, min_size=1, max_size=2).map(Joined),
        st.dictionaries(st.binary(max_size=3), inner, max_size=2),
        inner.map(lambda reply: Encoded(encode(reply, 3))),
    )


REPLIES = st.recursive(SINGLE, aggregates, max_leaves=8)


@given(st.lists(REPLIES | st.just(NOT_RUN), max_size=3))
def test_replies_reach_another_node_as_they_are(replies) -> None:
    assert unpack(pack(replies)) == replies


@given(REPLIES)
def test_the_plain_value_is_what_a_client_reads(reply) -> None:
    assert [unwrapped(reply)] == Parser(1 << 20).feed(encode(reply, 3))


@given(st.lists(st.binary(min_size=10, max_size=300), max_size=20))
def test_the_size_of_values_is_about_that_of_their_resp(values) -> None:
    for reply in (values, Joined([values]), Encoded(encode(values, 2))):
        assert abs(size_of(reply) - len(encode(reply, 2))) <= 16 + len(values)


@pytest.mark.parametrize(
    "payload", [b"", b"\x01", b"\x91\xd4\x00\x01", b"\x91\xd4\x63\xc0", b"\x91" * 100_000]
)
def test_a_payload_without_replies_is_a_protocol_error(payload: bytes) -> None:
    with pytest.raises(ProtocolError, match="cannot decode replies"):
        unpack(payload)


def test_an_error_has_one_character_for_each_byte() -> None:
    failure = Failure("ERR caf\xe9 \u20ac \udcff")
    assert unpack(pack([failure])) == [failure]
    assert (failure.code, encode(failure, 2)) == ("ERR", b"-ERR caf\xe9 \\u20ac \\udcff\r\n")
