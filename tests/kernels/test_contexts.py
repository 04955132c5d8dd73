"""The native and reference kernels encode the same contexts, and refuse the same ones."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.causality.context import mac, to_text
from sadik.kernels import versions
from sadik.kernels.native import contexts as native
from sadik.kernels.reference import contexts as reference
from sadik.node.coordinator.context_operations import decode_siblings
from sadik.node.coordinator.writes import encode_put
from tests.kernels.version_cases import sets

DIGEST, KEY = bytes(range(16)), bytes(range(32))


def test_contexts_of_every_length_round_trip():
    for count in range(1, 65):
        entries = [(actor, 2**64 - 1 - actor) for actor in range(count)]
        for hint, flushed_at in [(None, 0), (0, 0), (None, 7), (2**64 - 1, 2**64 - 1)]:
            text = native.encode(entries, DIGEST, KEY, hint, flushed_at)
            assert text == reference.encode(entries, DIGEST, KEY, hint, flushed_at)
            for twin in native, reference:
                assert twin.decode(text, DIGEST, KEY) == (entries, flushed_at)
                assert twin.peek(text) == (dict(entries), flushed_at, hint)
                for damaged in text[:-1], text + b"A", text + b"=", text[:-1] + bytes([text[-1] + 1]):
                    assert twin.decode(damaged, DIGEST, KEY) is None


@given(st.integers(0, 4), st.lists(st.integers(0, 3), max_size=6), st.binary(max_size=1))
def test_twins_agree_on_malformed_bodies_with_a_valid_mac(flags, numbers, tail):
    body = bytes([1, flags]) + b"".join(number.to_bytes(8, "little") for number in numbers) + tail
    text = to_text(body + mac(body, DIGEST, KEY))
    assert native.decode(text, DIGEST, KEY) == reference.decode(text, DIGEST, KEY)
    for variant in text, text[:-1], text + b"=", text.replace(b"A", b"+"):
        assert native.peek(variant) == reference.peek(variant)


@given(st.binary(), st.none() | st.binary(), st.binary(), sets)
def test_puts_and_answers_round_trip(context, value, metadata, stored):
    siblings = [sibling._replace(kind=2) for sibling in versions.siblings(stored, 0, 0)]
    for twin in native, reference:
        assert twin.decode_put(encode_put(context, value, metadata)) == (context, value, metadata)
        assert decode_siblings(twin.encode_siblings(siblings, context, 2)) == (siblings, context)
