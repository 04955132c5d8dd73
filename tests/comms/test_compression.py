"""Frames between sites are compressed where that pays, and arrive as they were."""

from __future__ import annotations

import random

import pytest
import zstandard

from sadik.comms.compression import LEAST_BYTES, Compression, unpacked
from sadik.comms.messages import Kind
from sadik.errors import ProtocolError
from sadik.kernels import frames

LIMIT = 1 << 20


def frame(payload: bytes) -> bytes:
    return frames.encode(Kind.SETS, 7, (payload,))


def read(data: bytes) -> list[frames.Frame]:
    return [one for message in frames.Reader(LIMIT).feed(data) for one in unpacked(message, LIMIT)]


def test_text_leaves_smaller_and_arrives_as_it_was() -> None:
    payloads = [b"%d: a value like many others; " % number * 20 for number in range(5)]
    data = b"".join(map(frame, payloads))
    packed = Compression().pack(data, LIMIT)
    assert len(packed) < len(data) / 5
    assert [(one.kind, one.request, one.payload) for one in read(packed)] == [
        (Kind.SETS, 7, payload) for payload in payloads
    ]


def test_what_does_not_get_smaller_is_tried_less_and_less() -> None:
    """And again at once, when something has."""
    compression, noise = Compression(), frame(random.Random(1).randbytes(2000))
    text, tried = frame(b"text " * 400), []
    for number in range(40):
        data = text if number in (7, 10, 30) else noise
        packed = compression.pack(data, LIMIT)
        assert read(packed) == read(data)
        if len(packed) < len(data):
            tried.append(number)
    assert tried == [10, 30]


@pytest.mark.parametrize("size", [LEAST_BYTES - 1, LIMIT + 1])
def test_short_turns_and_very_long_ones_are_sent_as_they_are(size: int) -> None:
    data = b"a" * size
    assert Compression().pack(data, LIMIT) is data


def test_a_compressed_frame_that_is_none_ends_the_link() -> None:
    """Also one that would take all memory."""
    compressor = zstandard.ZstdCompressor()
    inner = frames.encode(Kind.COMPRESSED, 0, (compressor.compress(frame(b"x")),))
    for payload, said in (
        (b"no zstd", "cannot decompress"),
        (compressor.compress(bytes(LIMIT + 1)), "bytes, but the limit is"),
        (compressor.compress(frame(b"x" * 100)[:-1]), "truncated or nested frame"),
        (compressor.compress(inner), "truncated or nested frame"),
    ):
        with pytest.raises(ProtocolError, match=said):
            read(frames.encode(Kind.COMPRESSED, 0, (payload,)))
