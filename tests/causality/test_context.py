"""Contexts are bound to their key and cluster, are limited in size, and are refused if damaged."""

from __future__ import annotations

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.causality import VectorClock, context_clock
from sadik.causality import context as module
from sadik.causality.context import (
    ENTRIES_MAX,
    TEXT_BYTES_MAX,
    context_key,
    decode_context,
    decode_hint,
    encode_context,
)
from sadik.errors import InvalidContext
from sadik.kernels import versions

KEY = context_key("0123456789abcdef0123456789abcdef")
DIGEST = bytes(range(16))
ENTRIES = [(7, 3), (2**64 - 1, 2**63)]

numbers = st.integers(1, 2**64 - 1)
histories = st.dictionaries(numbers, numbers, min_size=1, max_size=8).map(lambda seen: sorted(seen.items()))


def test_bytes_are_pinned() -> None:
    """Clients keep contexts across our restarts and upgrades."""
    assert KEY.hex() == "7cbe395694c122597e1364b2c3cfa931ba01ad9379d70b6cc2c2c6545d9ce837"
    assert encode_context([(7, 3)], DIGEST, KEY) == b"AQAHAAAAAAAAAAMAAAAAAAAASUw2KVt5Hjo"
    assert (
        encode_context(ENTRIES, DIGEST, KEY, hint=9)
        == b"AQEJAAAAAAAAAAcAAAAAAAAAAwAAAAAAAAD__________wAAAAAAAACAmelyuRve9BY"
    )
    assert encode_context([(7, 3)], DIGEST, KEY, hint=9, floor=5) == (
        b"AQMJAAAAAAAAAAUAAAAAAAAABwAAAAAAAAADAAAAAAAAADemGuM3cUCM"
    )
    assert ENTRIES_MAX == versions.ENTRIES_MAX


@given(
    histories,
    st.binary(min_size=16, max_size=16),
    st.one_of(st.none(), st.integers(0, 2**64 - 1)),
    st.one_of(st.just(0), numbers),
)
def test_decode_inverts_encode(
    entries: list[tuple[int, int]], digest: bytes, hint: int | None, cleared_at: int
) -> None:
    """As bytes (RESP) and as text (HTTP), with or without a hint and ``cleared_at``."""
    text = encode_context(entries, digest, KEY, hint=hint, floor=cleared_at)
    assert decode_context(text, digest, KEY) == entries
    assert decode_hint(text) == hint
    assert decode_context(text.decode(), digest, KEY) == entries
    assert len(text) <= TEXT_BYTES_MAX


def test_empty_history_encodes_as_the_empty_string() -> None:
    """An empty context means no context, in both encoding and decoding."""
    assert encode_context([], DIGEST, KEY) == b""
    assert decode_context(b"", DIGEST, KEY) == []
    assert decode_context("", DIGEST, KEY) == []


def test_context_with_only_cleared_at_is_not_empty_and_covers_nothing() -> None:
    """It tells a client that the value was flushed, and a write with this context replaces nothing."""
    text = encode_context([], DIGEST, KEY, floor=5)
    assert text
    assert decode_context(text, DIGEST, KEY) == []


def test_context_of_another_key_or_cluster_is_refused() -> None:
    """If accepted, it would cover values that its client never saw."""
    text = encode_context(ENTRIES, DIGEST, KEY)
    for digest, key in ((bytes(16), KEY), (DIGEST, context_key("another"))):
        with pytest.raises(InvalidContext, match="another key or cluster"):
            decode_context(text, digest, key)


def test_every_flipped_bit_and_every_truncation_is_refused() -> None:
    """The MAC covers all bytes, its own included, and each context has only one encoding."""
    for hint, cleared_at in ((None, 0), (5, 0), (None, 6), (5, 6)):
        text = encode_context(ENTRIES, DIGEST, KEY, hint=hint, floor=cleared_at)
        for length in range(1, len(text)):
            with pytest.raises(InvalidContext):
                decode_context(text[:length], DIGEST, KEY)
        for bit in range(8 * len(text)):
            damaged = bytearray(text)
            damaged[bit // 8] ^= 1 << bit % 8
            with pytest.raises(InvalidContext):
                decode_context(bytes(damaged), DIGEST, KEY)


@given(st.one_of(st.binary(max_size=80), st.text(max_size=80)))
def test_random_input_is_refused(noise: bytes | str) -> None:
    """Any invalid input raises ``InvalidContext`` and no other error."""
    if noise:
        with pytest.raises(InvalidContext):
            decode_context(noise, DIGEST, KEY)


def test_other_spellings_of_base64_are_refused() -> None:
    """A context must have exactly one encoding, because it also serves as an ETag."""
    text = encode_context([(2**64 - 1, 2**64 - 1)], DIGEST, KEY)
    raw = base64.urlsafe_b64decode(text + b"=" * (-len(text) % 4))
    for other in (base64.b64encode(raw), text + b"=", text + b"\n", b" " + text, text.replace(b"_", b"/")):
        if other != text:
            with pytest.raises(InvalidContext):
                decode_context(other, DIGEST, KEY)


def test_newer_format_is_named_in_the_error() -> None:
    """After a downgrade, the message must explain what happened."""
    raw = bytes([2]) + bytes(40)
    with pytest.raises(InvalidContext, match="format 2"):
        decode_context(module.to_text(raw), DIGEST, KEY)


@pytest.mark.parametrize(
    "body",
    [
        b"\x01\x04" + bytes(15) + b"\x01" + bytes(7) + b"\x01",
        b"\x01\x02" + bytes(15) + b"\x01" + bytes(7) + b"\x01",
        b"\x01\x01" + bytes(8) + bytes(8),
        b"\x01\x00" + bytes(17),
        b"\x01\x00" + (7).to_bytes(8, "little") + bytes(8),
        b"\x01\x00" + b"".join(module.ENTRY.pack(actor, 1) for actor in (2, 1)),
        b"\x01\x00" + b"".join(module.ENTRY.pack(actor, 1) for actor in (1, 1)),
    ],
    ids=["unknown flag", "floor 0", "hint alone", "broken entry", "stamp 0", "unsorted", "twice"],
)
def test_forged_context_with_a_valid_mac_is_still_validated(body: bytes) -> None:
    """The key is derived from a public id, so a forger can pass the MAC check, but not the validation."""
    forged = module.to_text(body + module.mac(body, DIGEST, KEY))
    with pytest.raises(InvalidContext):
        decode_context(forged, DIGEST, KEY)


def test_oversized_history_is_truncated_so_that_reads_never_fail() -> None:
    """Beyond the limit a context covers less, which is safe, instead of growing or failing."""
    many = [(actor, 1000 - actor) for actor in range(1, 200)]
    text = encode_context(many, DIGEST, KEY, hint=1, floor=1)
    assert len(text) == TEXT_BYTES_MAX
    assert decode_context(text, DIGEST, KEY) == many[:ENTRIES_MAX]
    with pytest.raises(InvalidContext, match="longer"):
        decode_context(text + b"A", DIGEST, KEY)


@pytest.mark.parametrize("extras", [{}, {"hint": 5}, {"hint": 5, "floor": 2}])
def test_context_clock_returns_the_vector_clock(extras: dict[str, int]) -> None:
    context = encode_context(ENTRIES, DIGEST, KEY, **extras)
    assert context_clock(context) == context_clock(context.decode()) == VectorClock(dict(ENTRIES))
    assert context_clock(encode_context([], DIGEST, KEY, **extras)) == VectorClock()


@pytest.mark.parametrize(
    "context",
    [None, "AQ", "not a context", "A" * 40, "A" * 4000, encode_context([(1, 1), (1, 2)], DIGEST, KEY)],
)
def test_context_clock_refuses_invalid_contexts(context: str) -> None:
    with pytest.raises(InvalidContext):
        context_clock(context)
