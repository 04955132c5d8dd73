"""Frames between sites are compressed where that saves bytes, and arrive unchanged."""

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
    return [inner for message in frames.Reader(LIMIT).feed(data) for inner in unpacked(message, LIMIT)]


def test_text_is_compressed_and_arrives_unchanged() -> None:
    payloads = [b"%d: a value like many others; " % number * 20 for number in range(5)]
    data = b"".join(map(frame, payloads))
    packed = Compression().pack(data, LIMIT)
    assert len(packed) < len(data) / 5
    assert [(decoded.kind, decoded.request, decoded.payload) for decoded in read(packed)] == [
        (Kind.SETS, 7, payload) for payload in payloads
    ]


def test_compression_backs_off_on_incompressible_data() -> None:
    """The backoff resets as soon as something compresses."""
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
def test_very_short_and_very_long_writes_are_not_compressed(size: int) -> None:
    data = b"a" * size
    assert Compression().pack(data, LIMIT) is data


def test_an_invalid_compressed_frame_is_a_protocol_error() -> None:
    """This includes a decompression bomb."""
    compressor = zstandard.ZstdCompressor()
    inner = frames.encode(Kind.COMPRESSED, 0, (compressor.compress(frame(b"x")),))
    for payload, message in (
        (b"no zstd", "cannot decompress"),
        (compressor.compress(bytes(LIMIT + 1)), "bytes, but the limit is"),
        (compressor.compress(frame(b"x" * 100)[:-1]), "truncated or nested frame"),
        (compressor.compress(inner), "truncated or nested frame"),
    ):
        with pytest.raises(ProtocolError, match=message):
            read(frames.encode(Kind.COMPRESSED, 0, (payload,)))
