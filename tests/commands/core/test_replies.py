"""Encoded replies: what RESP2 lacks becomes what Redis sends instead, and no text ends its line early."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.commands.core import replies
from sadik.commands.core.values import NO_ARRAY, OK, Encoded, Failure, Joined, Pairs, Unordered, Verbatim
from tests.api.resp_harness import decode

ITEMS = [b"$1\r\na\r\n", b":-1\r\n"]


@given(st.binary(max_size=40))
def test_any_text_of_a_client_makes_one_line_of_error(text: bytes) -> None:
    """Else the rest of it would be taken for a reply of its own."""
    found = replies.error(f"ERR unknown '{text.decode('latin-1')}'")
    assert found.index(b"\r\n") == len(found) - 2
    assert found[1:-2] == b"ERR unknown '%b'" % text.replace(b"\r", b" ").replace(b"\n", b" ")


def test_newer_types_have_the_forms_of_both_protocols() -> None:
    items = b"".join(ITEMS)
    for reply, older, newer in (
        ({"a": -1}, b"*2\r\n" + items, b"%1\r\n" + items),
        (Unordered([b"a", -1]), b"*2\r\n" + items, b"~2\r\n" + items),
        (Pairs([(b"a", -1)]), b"*2\r\n" + items, b"*1\r\n*2\r\n" + items),
        (Joined([[b"a"], Encoded(b"*1\r\n:-1\r\n")]), b"*2\r\n" + items, b"*2\r\n" + items),
        (0.1, b"$3\r\n0.1\r\n", b",0.1\r\n"),
        (float("-inf"), b"$4\r\n-inf\r\n", b",-inf\r\n"),
        (True, b":1\r\n", b":1\r\n"),
        (None, b"$-1\r\n", b"_\r\n"),
        (NO_ARRAY, b"*-1\r\n", b"_\r\n"),
    ):
        assert [replies.encode(reply, protocol) for protocol in (2, 3)] == [older, newer]
    assert [replies.push([b"a", -1], one) for one in (2, 3)] == [b"*2\r\n" + items, b">2\r\n" + items]


def test_an_encoded_error_is_known_as_one() -> None:
    assert replies.from_resp(b"-ERR caf\xe9\r\n") == Failure("ERR caf\xe9")
    assert replies.from_resp(b":-1\r\n") == Encoded(b":-1\r\n")


@pytest.mark.parametrize("protocol", [2, 3])
def test_text_for_people_is_counted_in_bytes(protocol: int) -> None:
    assert decode(replies.encode(Verbatim("caf\u00e9\r\n"), protocol)) == "caf\u00e9\r\n".encode()


@given(
    st.recursive(st.binary(max_size=8) | st.none() | st.integers(), lambda inner: st.lists(inner, max_size=4))
)
def test_texts_are_found_however_deep_they_are(tree) -> None:
    """And no number or length is taken for one."""

    def texts(one) -> list[bytes]:
        if isinstance(one, list):
            return [text for item in one for text in texts(item)]
        return [one] if isinstance(one, bytes) else []

    assert list(replies.texts_of(replies.encode(tree, 2))) == texts(tree)


VALUES = [OK, [], b"", b"a\r\nb", 1.5, Failure("ERR no"), -5, [b"a", 1], Unordered([1]), {1: 2}]
VALUES += [Verbatim("text"), None, NO_ARRAY]
SEVERAL = [*{replies.encode(value, protocol): None for value in VALUES for protocol in (2, 3)}, b"#t\r\n"]


@pytest.mark.parametrize("reply", SEVERAL)
def test_one_reply_of_another_node_is_told_from_what_would_shift_the_next_ones(reply: bytes) -> None:
    """Its client reads replies in the order of its commands."""
    assert replies.is_reply(reply)
    cut = (reply[:end] for end in range(len(reply)))
    assert not any(replies.is_reply(one) for one in cut if not one.endswith(b"\r\n"))
    assert not replies.is_reply(b"x" + reply)
    assert not replies.is_reply(reply + b"x")
