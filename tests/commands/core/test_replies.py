"""Reply encoding: RESP3 types fall back to RESP2 as in Redis, and no text can end its line early."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.commands.core import replies
from sadik.commands.core.values import NO_ARRAY, OK, Encoded, Failure, Joined, Pairs, Unordered, Verbatim
from tests.api.resp_harness import decode

ITEMS = [b"$1\r\na\r\n", b":-1\r\n"]


@given(st.binary(max_size=40))
def test_error_that_echoes_client_input_stays_on_one_line(text: bytes) -> None:
    """Otherwise the rest would be parsed as a separate reply."""
    found = replies.error(f"ERR unknown '{text.decode('latin-1')}'")
    assert found.index(b"\r\n") == len(found) - 2
    assert found[1:-2] == b"ERR unknown '%b'" % text.replace(b"\r", b" ").replace(b"\n", b" ")


def test_resp3_types_are_encoded_for_both_protocols() -> None:
    items = b"".join(ITEMS)
    for reply, resp2, resp3 in (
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
        assert [replies.encode(reply, protocol) for protocol in (2, 3)] == [resp2, resp3]
    assert [replies.push([b"a", -1], protocol) for protocol in (2, 3)] == [
        b"*2\r\n" + items,
        b">2\r\n" + items,
    ]


def test_from_resp_recognizes_an_encoded_error() -> None:
    assert replies.from_resp(b"-ERR caf\xe9\r\n") == Failure("ERR caf\xe9")
    assert replies.from_resp(b":-1\r\n") == Encoded(b":-1\r\n")


@pytest.mark.parametrize("protocol", [2, 3])
def test_length_of_a_verbatim_string_is_counted_in_bytes(protocol: int) -> None:
    assert decode(replies.encode(Verbatim("caf\u00e9\r\n"), protocol)) == "caf\u00e9\r\n".encode()


@given(
    st.recursive(st.binary(max_size=8) | st.none() | st.integers(), lambda inner: st.lists(inner, max_size=4))
)
def test_texts_of_finds_strings_at_any_depth(tree) -> None:
    """No integer or length is mistaken for a string."""

    def texts(reply) -> list[bytes]:
        if isinstance(reply, list):
            return [text for item in reply for text in texts(item)]
        return [reply] if isinstance(reply, bytes) else []

    assert list(replies.texts_of(replies.encode(tree, 2))) == texts(tree)


VALUES = [OK, [], b"", b"a\r\nb", 1.5, Failure("ERR no"), -5, [b"a", 1], Unordered([1]), {1: 2}]
VALUES += [Verbatim("text"), None, NO_ARRAY]
SEVERAL = [*{replies.encode(value, protocol): None for value in VALUES for protocol in (2, 3)}, b"#t\r\n"]


@pytest.mark.parametrize("reply", SEVERAL)
def test_is_reply_rejects_truncated_and_padded_replies(reply: bytes) -> None:
    """Clients match replies to commands by order, so a bad reply from another node would shift the rest."""
    assert replies.is_reply(reply)
    prefixes = (reply[:end] for end in range(len(reply)))
    assert not any(replies.is_reply(prefix) for prefix in prefixes if not prefix.endswith(b"\r\n"))
    assert not replies.is_reply(b"x" + reply)
    assert not replies.is_reply(reply + b"x")
