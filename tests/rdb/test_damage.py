"""Damaged and hostile input, and parts that no installed server writes."""

from __future__ import annotations

import gzip
import io
import tracemalloc

import pytest

from sadik import rdb
from sadik.rdb import RdbKey, RdbReader, RdbSkipped, UnreadableRdbError, decode_payload
from sadik.rdb.format import encode_length, encode_string
from tests.rdb.samples import file_of, signed

END = b"\xff" + bytes(8)
GROUP = rdb.RdbGroup(b"g", (1, 1), 1, [rdb.RdbConsumer(b"c", 5, 4)], [rdb.RdbPending((1, 1), b"c", 4, 2)])
KEYS = [
    RdbKey(0, b"text", b"value", 17),
    RdbKey(3, b"trimmed", rdb.RdbStream([], (1, 1), 1)),
    RdbKey(3, b"read", rdb.RdbStream([((1, 1), [b"a", b"b"])], (1, 1), 1, groups=[GROUP])),
    RdbKey(70, b"hash", rdb.RdbHash({b"a": b"1", b"b": b"2"}, {b"b": 99})),
]


def read(data: bytes) -> list:
    return list(RdbReader(io.BytesIO(data)))


def bomb(head: bytes, runs: int, tail: bytes) -> bytes:
    """A compressed string in which each run repeats the last byte of the head 264 times."""
    packed = bytes([len(head) - 1]) + head + b"\xe0\xff\x00" * runs + b"\x00" + tail
    return b"\xc3" + encode_length(len(packed)) + encode_length(len(head) + 264 * runs + 1) + packed


def test_the_version_rises_with_the_data():
    files = [file_of(KEYS[:count]) for count in (1, 2, 3, 4)] + [file_of(KEYS, valkey=True)]
    assert b" ".join(file[:9] for file in files) == b"REDIS0009 REDIS0010 REDIS0011 REDIS0012 VALKEY080"
    assert read(files[-1]) == read(files[-2]) == KEYS


def test_every_truncation_and_a_bit_flip_in_every_byte_are_detected():
    file = file_of(KEYS)
    for at in range(len(file)):
        with pytest.raises(UnreadableRdbError, match="ends too early") as caught:
            read(file[:at])
        assert at - 40 <= caught.value.offset <= at
        with pytest.raises(UnreadableRdbError):
            read(file[:at] + bytes([file[at] ^ 1]) + file[at + 1 :])


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b'{"key": "a"}', "offset 0: invalid RDB header"),
        (b"REDIS0015\x1d\x01k", "offset 9: the type 29 is unknown; RDB version 15 is newer"),
        (b"VALKEY080\x18\x01k", "offset 9: the type 24 is unknown$"),
        (b"REDIS0009\x02\x01k\x02\x01a\x01a", "offset 17: a collection has a duplicate element"),
        (b"REDIS0009\x03\x01k\x01\x01a\xfd", "offset 16: a score is not a number"),
        (b"REDIS0011\x14\x01k\x03abc", "offset 12: a listpack is damaged"),
    ],
)
def test_an_error_has_the_offset_and_the_cause(data, text):
    with pytest.raises(UnreadableRdbError, match=text):
        read(data + END)


@pytest.mark.parametrize("is_piped", [False, True])
@pytest.mark.parametrize(
    ("value", "bytes_max"),
    [
        (b"\x00\x01k" + encode_length(400 << 20), 1 << 30),
        (b"\x01\x01k" + encode_length(1 << 63), 1 << 30),
        (b"\x00\x01k\xc3\x02" + encode_length(400 << 20) + b"\x00a", 1 << 30),
        (b"\x00\x01k" + bomb(b"a", 40_000, b"a"), 1 << 20),
        (b"\x14\x01k" + bomb((792_009).to_bytes(4, "little") + b"\xff\xff!!", 3000, b"\xff"), 1 << 20),
    ],
    ids=["string", "count", "false length", "compressed string", "compressed listpack"],
)
def test_no_memory_is_allocated_for_an_unchecked_length(value, bytes_max, is_piped):
    data = b"REDIS0011" + value + END
    file = gzip.GzipFile(fileobj=io.BytesIO(gzip.compress(data))) if is_piped else io.BytesIO(data)
    tracemalloc.start()
    try:
        with pytest.raises(rdb.OversizedRdbError if bytes_max == 1 << 20 else UnreadableRdbError):
            list(RdbReader(file, bytes_max))
        assert tracemalloc.get_traced_memory()[1] < 3 << 20
    finally:
        tracemalloc.stop()


def test_encodings_of_old_versions():
    zipmap = b"\x02\x01a\x01\x02x..\x01b\xfe\x2c\x01\x00\x00\x00" + b"y" * 300 + b"\xff"
    ziplist = b"\x10\x00\x00\x00\x0d\x00\x00\x00\x02\x00\x00\x01a\x03\xf3\xff"
    assert decode_payload(signed(b"\x09" + encode_string(zipmap))).fields == {b"a": b"x", b"b": b"y" * 300}
    assert decode_payload(signed(b"\x0a" + encode_string(ziplist))).items == [b"a", b"2"]
    assert decode_payload(signed(b"\x03\x02\x01a\x031.5\x01b\xff")).scores == {b"a": 1.5, b"b": -1e999}
    assert read(b"REDIS0004\xfd\x02\x00\x00\x00\x00\x01k\x01v\xff") == [RdbKey(0, b"k", b"v", 2000)]


def test_data_of_modules_and_clusters_is_skipped():
    module = b"\xf7\x00\x02\x02\x03ffff\x04dddddddd\x05\x01s\x00"
    key = b"\xf4\x07\x01\x00\xf3\x01name\x02\x07\x00\x00\x01k\x01v"
    assert read(b"REDIS0013" + module + key + END + b"*1\r\n") == [
        RdbSkipped("the global data of the module type AAAAAAAAA"),
        RdbKey(0, b"k", b"v"),
        RdbSkipped("the metadata that a module has attached to a key", 0, b"k"),
        RdbSkipped("the bytes from offset 58 on, such as the commands of an AOF file"),
    ]
    (found,) = read(b"VALKEY080\xf3\x03job\x01\x00\x09" + END)
    assert "migration of slots" in found.what
