"""Segment files: names, headers, marks and footers, whose bytes may never change."""

from __future__ import annotations

import pytest

from sadik.kernels import segment
from sadik.sim.runtime.files import SimFiles
from sadik.storage import snapshot
from sadik.storage.segment_file import (
    DATA_START,
    LOG,
    Footer,
    SegmentHeader,
    decode_footer,
    encode_footer,
    encode_mark,
    segment_number,
)
from tests.storage.log_scenario import DIRECTORY, digest, open_log

FIRST = f"{DIRECTORY}/0000000001.segment"
LAST = b"\xff" * 16


def test_bytes_of_header_mark_and_footer_never_change() -> None:
    header = SegmentHeader(7, bytes(range(16)), 1_700_000_000_000, 42, LOG, 0x01020304, 6, 4096)
    assert header.encode().hex() == (
        "534144494b5345470100000007000000000102030405060708090a0b0c0d0e0f"
        "0068e5cf8b0100002a0000000000000004030201060000000010000027d5d7d3"
    )
    assert SegmentHeader.decode(header.encode()) == header
    codec = segment.Codec(header.salt)
    assert encode_mark(codec, 128, 43, 128).hex() == (
        "0c0d0e0f8b671aa5ee2429b8080000002b00000000000000"
        "000000000000000000000000000000000000000000000040"
        "8000000000000000"
    )
    footer = Footer(header, 3, 42, 44)
    record = codec.decode(encode_footer(codec, 300, 45, footer), 300, 300)
    assert (record.seq, record.flags) == (45, segment.FLAG_FOOTER)
    assert record.value == header.encode() + bytes.fromhex("03000000000000002a000000000000002c00000000000000")
    assert decode_footer(record.value) == footer


def test_file_is_two_headers_then_records_then_a_footer() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"name", b"value", 3, segment.FLAG_DEAD)
    engine.close()
    data = files.content(FIRST)
    header = SegmentHeader.decode(data[:64])
    assert data[64:128] == data[:64]
    codec = segment.Codec(header.salt)
    scan = codec.scan(data[DATA_START:], DATA_START, len(data))
    assert (scan.stop, scan.footer) == (len(data), len(data) - 136)
    assert codec.decode(data, 0, DATA_START)[1:] == (digest(1), 3, segment.FLAG_DEAD, b"name", b"value")
    assert files.content(f"{DIRECTORY}/FORMAT") == b"sadik log engine 3\n"
    assert files.content(f"{DIRECTORY}/0000000001.keydir")[snapshot.HEAD_BYTES :] == scan.entries


@pytest.mark.parametrize(
    "name",
    ["0000000001.keydir", "1.segment", "00000000x1.segment", "0000000001.segment.tmp", "٠٠٠٠٠٠٠٠٠١.segment"],
)
def test_other_names_are_not_segments(name: str) -> None:
    assert segment_number(name) is None
