"""The digest kernel against its twin, on every code path that this CPU supports."""

from __future__ import annotations

import array
import ctypes
import hashlib
import mmap
import platform
from collections.abc import Iterator
from functools import partial
from itertools import product
from random import Random
from types import ModuleType

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import InvalidRequest
from sadik.kernels.native import digest as native
from sadik.kernels.reference import digest as reference
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.properties import BucketProperties
from tests import strategies

TWINS = [*((native, path) for path in native.PATHS), (reference, reference.PATHS[0])]


@pytest.fixture(params=TWINS, ids=lambda twin: twin[1])
def twin(request: pytest.FixtureRequest) -> Iterator[ModuleType]:
    module, path = request.param
    module.use_path(path)
    yield module
    module.use_path(module.PATHS[0])


def pattern(length: int) -> bytes:
    """Bytes with a period of 251, so that no block equals its neighbour."""
    return bytes(i % 251 for i in range(min(length, 251))) * (length // 251 + 1)


# Names and digests of addresses, as stored on disk and sent in messages. They must never change.
VECTORS = [
    (b"0", b"k", "0130" + "0001" + "6b", "26566b229db5ecfaacdb285c05253f06"),
    (b"users", b"alice", "057573657273" + "0005" + "616c696365", "5416a1919cdc967283823b6761187325"),
    (b"\x00", b"\xff\x00\r\n", "0100" + "0004" + "ff000d0a", "2af0a17b6552680d5aa386a1d5264258"),
    (b"b" * 255, b"k" * 256, "ff" + "62" * 255 + "0100" + "6b" * 256, "fcff5fc65c0174b201680ae9adcc8f52"),
    (b"bucket", b"k" * 65535, "066275636b6574" + "ffff" + "6b" * 65535, "804239b40317b7e3843269509511342c"),
]
# The first 16 bytes of BLAKE3 of ``pattern(length)``, as published with the function for its test input.
PUBLISHED = {
    0: "af1349b9f5f9a1a6a0404dea36dcc949",
    1: "2d3adedff11b61f14c886e35afa03673",
    1023: "10108970eeda3eb932baac1428c7a216",
    1024: "42214739f095a406f3fc83deb889744a",
    1025: "d00278ae47eb27b34faecf67b4fe263f",
    2048: "e776b6028c7cd22a4d0ba182a8bf6220",
    2049: "5f4d72f40d7a5f82b15ca2b2e44b1de3",
    31744: "62b6960e1a44bcc1eb1a611a8d6235b6",
    102400: "bc3e3d41a1146b069abffad3c0d44860",
}


@pytest.mark.parametrize(("bucket", "key", "name", "digest"), VECTORS, ids=range(len(VECTORS)))
def test_names_and_digests_of_addresses_never_change(
    twin: ModuleType, bucket: bytes, key: bytes, name: str, digest: str
) -> None:
    """They locate stored data, and determine its partition."""
    assert twin.address_name(bucket, key).hex() == name
    assert twin.address_digest(bucket, key).hex() == digest


@pytest.mark.parametrize("length", PUBLISHED)
def test_digest_of_the_published_input(twin: ModuleType, length: int) -> None:
    assert twin.digest(pattern(length)[:length]).hex() == PUBLISHED[length]


# Around a block, a chunk, 4, 8 and 16 chunks side by side, and wherever the tree gains a level.
BORDERS = sorted(
    {
        max(0, edge + step)
        for edge in (
            0,
            64,
            128,
            960,
            *(1024 * count for count in (1, 2, 3, 4, 5, 7, 8, 9, 16, 17, 31, 32, 33)),
        )
        for step in (-1, 0, 1)
    }
)


@pytest.mark.parametrize("path", native.PATHS)
def test_every_path_agrees_with_the_package_around_block_chunk_and_tree_borders(path: str) -> None:
    data = pattern(max(BORDERS))
    native.use_path(path)
    try:
        for length in BORDERS:
            assert native.digest(data[:length]) == reference.digest(data[:length]), length
    finally:
        native.use_path(native.PATHS[0])


@pytest.mark.parametrize("path", native.PATHS)
@given(data=st.binary(max_size=5000), repeats=st.integers(1, 12))
@settings(max_examples=60)
def test_every_path_agrees_with_the_package_on_any_input(path: str, data: bytes, repeats: int) -> None:
    native.use_path(path)
    try:
        assert native.digest(data * repeats) == reference.digest(data * repeats)
    finally:
        native.use_path(native.PATHS[0])


@pytest.mark.parametrize("path", native.PATHS)
@given(
    data=st.binary(max_size=1500),
    cuts=st.lists(st.tuples(st.integers(0, 1500), st.integers(0, 1200)), max_size=40),
)
@settings(max_examples=60)
def test_batch_hashing_equals_hashing_each_slice(path: str, data: bytes, cuts: list[tuple[int, int]]) -> None:
    """Short slices are hashed side by side and long ones singly. The last must not overrun the buffer."""
    starts = array.array("q", [min(start, len(data)) for start, _ in cuts])
    lengths = array.array(
        "q", [min(length, len(data) - start) for start, (_, length) in zip(starts, cuts, strict=True)]
    )
    out = bytearray(16 * len(cuts))
    native.use_path(path)
    try:
        native.digest_many(len(cuts), data, starts, lengths, out)
    finally:
        native.use_path(native.PATHS[0])
    expected = [
        reference.digest(data[start : start + length]) for start, length in zip(starts, lengths, strict=True)
    ]
    assert bytes(out) == b"".join(expected)


@pytest.mark.parametrize("path", native.PATHS)
@pytest.mark.parametrize("blocks", [1, 2, 3, 16])
def test_every_lane_agrees_with_the_package_in_full_and_partial_vectors(path: str, blocks: int) -> None:
    """Each lane has other bytes and another length. The last input ends at an unreadable page."""
    random, size = Random(blocks), 16 * mmap.PAGESIZE
    with mmap.mmap(-1, size + mmap.PAGESIZE) as memory, memoryview(memory)[:size] as data:
        data[:] = random.randbytes(size)
        guard_page = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory, size)))
        assert ctypes.CDLL(None).mprotect(guard_page, ctypes.c_size_t(mmap.PAGESIZE), 0) == 0
        native.use_path(path)
        try:
            for count in range(1, 65):
                lengths = random.sample(range(64 * blocks - 63, 64 * blocks + 1), count)
                starts = [size - sum(lengths[i:]) for i in range(count)]
                out = bytearray(16 * count)
                native.digest_many(count, data, integers(*starts), integers(*lengths), out)
                assert out == b"".join(
                    reference.digest(bytes(data[start : start + length]))
                    for start, length in zip(starts, lengths, strict=True)
                )
        finally:
            native.use_path(native.PATHS[0])


@pytest.mark.skipif(platform.machine() not in ("x86_64", "aarch64"), reason="the CPU has no vector path")
def test_vector_lanes_are_in_use() -> None:
    assert native.PATHS[-2] == {"x86_64": "sse4.1", "aarch64": "neon"}[platform.machine()]


@given(address=strategies.addresses)
def test_twins_agree_on_names(address: tuple[bytes, bytes]) -> None:
    assert native.address_name(*address) == reference.address_name(*address)
    assert native.address_digest(*address) == reference.address_digest(*address)


@given(left=strategies.addresses, right=strategies.addresses)
def test_name_is_injective(left: tuple[bytes, bytes], right: tuple[bytes, bytes]) -> None:
    """Otherwise two addresses would share one stored key."""
    assert (native.address_name(*left) == native.address_name(*right)) == (left == right)


def test_moving_a_byte_from_bucket_to_key_gives_another_name(twin: ModuleType) -> None:
    assert twin.address_name(b"ab", b"c") != twin.address_name(b"a", b"bc")
    assert twin.address_digest(b"ab", b"c") != twin.address_digest(b"a", b"bc")


@pytest.mark.parametrize("length", [1020, 1021, 1022, 1023, 4096, 65535])
def test_digest_of_a_long_address_is_that_of_its_name(twin: ModuleType, length: int) -> None:
    """Long names are assembled in a different buffer than short ones."""
    key = pattern(length)[:length]
    assert twin.address_digest(b"a", key) == reference.digest(twin.address_name(b"a", key))


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview, lambda data: array.array("B", data)])
def test_any_buffer_type_is_accepted(twin: ModuleType, kind: type) -> None:
    assert twin.digest(kind(b"abc")) == twin.digest(b"abc")
    assert (
        twin.address_name(kind(b"abc"), b"d") == twin.address_name(b"abc", kind(b"d")) == b"\x03abc\x00\x01d"
    )
    assert twin.address_digest(kind(b"abc"), kind(b"d")) == twin.address_digest(b"abc", b"d")


@pytest.mark.parametrize(("bucket", "key"), [(b"", b"k"), (b"b" * 256, b"k"), (b"b", b"k" * 65536)])
def test_address_out_of_range_is_refused(twin: ModuleType, bucket: bytes, key: bytes) -> None:
    for function in (twin.address_name, twin.address_digest):
        with pytest.raises(InvalidRequest):
            function(bucket, key)
        with pytest.raises(InvalidRequest):
            function(bytearray(bucket), memoryview(key))


@given(digests=st.lists(strategies.digests, max_size=20))
def test_tokens_are_the_high_halves_in_ring_order(digests: list[bytes]) -> None:
    for module in (native, reference):
        out = array.array("Q", bytes(8 * len(digests)))
        module.tokens(len(digests), b"".join(digests), out)
        assert list(out) == [int.from_bytes(digest[:8], "big") for digest in digests]
        assert sorted(out) == [int.from_bytes(digest[:8], "big") for digest in sorted(digests)]


def integers(*values: int) -> bytes:
    return array.array("q", values).tobytes()


BAD_BATCHES = {
    "negative start": (1, b"abc", integers(-1), integers(1), bytearray(16), ValueError),
    "negative length": (1, b"abc", integers(1), integers(-1), bytearray(16), ValueError),
    "end beyond data": (1, b"abc", integers(1), integers(3), bytearray(16), ValueError),
    "sum overflows": (1, b"abc", integers(2**63 - 1), integers(2**63 - 1), bytearray(16), ValueError),
    "last of many": (9, b"abc", integers(*[0] * 9), integers(*[3] * 8, 4), bytearray(144), ValueError),
    "starts too short": (2, b"abc", integers(0), integers(0, 0), bytearray(32), ValueError),
    "lengths too short": (2, b"abc", integers(0, 0), integers(0), bytearray(32), ValueError),
    "out too short": (2, b"abc", integers(0, 0), integers(0, 0), bytearray(31), ValueError),
    "out read-only": (1, b"abc", integers(0), integers(0), bytes(16), BufferError),
    "negative count": (-1, b"abc", b"", b"", bytearray(), ValueError),
    "count times item overflows": (2**61, b"abc", integers(0), integers(0), bytearray(16), ValueError),
    "count beyond the machine": (2**70, b"abc", integers(0), integers(0), bytearray(16), OverflowError),
    "count no integer": ("1", b"abc", integers(0), integers(0), bytearray(16), TypeError),
    "data no buffer": (1, "abc", integers(0), integers(0), bytearray(16), TypeError),
}


@pytest.mark.parametrize("case", BAD_BATCHES)
def test_malformed_batch_is_refused(twin: ModuleType, case: str) -> None:
    count, data, starts, lengths, out, error = BAD_BATCHES[case]
    with pytest.raises(error):
        twin.digest_many(count, data, starts, lengths, out)


def test_output_that_overlaps_the_offsets_stays_within_bounds(twin: ModuleType) -> None:
    """A digest written over later offsets corrupts them, so each offset is checked when it is used."""
    shared = bytearray(integers(*[0] * 64))
    with pytest.raises(ValueError, match="out of bounds for"):
        twin.digest_many(32, b"abc", shared, bytes(512), shared)


def test_malformed_token_batches_are_refused(twin: ModuleType) -> None:
    for count, digests, out in [
        (2, bytes(31), bytearray(16)),
        (2, bytes(32), bytearray(15)),
        (-1, b"", bytearray()),
    ]:
        with pytest.raises(ValueError, match=r"bytes|count"):
            twin.tokens(count, digests, out)


def test_unknown_path_is_refused(twin: ModuleType) -> None:
    with pytest.raises(ValueError, match="mmx"):
        twin.use_path("mmx")


def test_str_arguments_are_refused(twin: ModuleType) -> None:
    with pytest.raises(TypeError):
        twin.digest("abc")
    with pytest.raises(TypeError):
        twin.address_digest("b", b"k")


TAGGED_KEYS = st.lists(st.sampled_from([b"{", b"}", b"a", b"b", b"x" * 600, b""]), max_size=6).map(b"".join)


@given(st.lists(st.tuples(st.sampled_from([b"t", b"u", b"tt"]), TAGGED_KEYS), max_size=20))
def test_tags_decide_the_first_bytes(addresses: list[tuple[bytes, bytes]]) -> None:
    """This applies only to the listed buckets. Elements, whose names are longer, stay with their key."""
    names = [reference.address_name(bucket, key) + b"\x01m" * (len(key) % 2) for bucket, key in addresses]
    lengths = array.array("q", map(len, names))
    starts = array.array("q", (sum(lengths[:i]) for i in range(len(names))))
    results = []
    for twin in (native, reference):
        digests = bytearray(16 * len(names))
        twin.digest_many(len(names), b"".join(names), starts, lengths, digests)
        before = bytes(digests)
        twin.apply_tags(len(names), b"".join(names), starts, lengths, digests, b"\x01t\x02tt")
        results.append(digests)
        for i, (bucket, key) in enumerate(addresses):
            tag = key.partition(b"{")[2].partition(b"}")[0] if b"}" in key.partition(b"{")[2] else b""
            is_tagged = bucket != b"u" and 0 < len(tag) < 1000
            tag_digest = reference.address_digest(bucket, tag) if is_tagged else before[16 * i :]
            assert digests[16 * i : 16 * i + 16] == tag_digest[:2] + before[16 * i + 2 : 16 * i + 16]
    assert results[0] == results[1]


@pytest.mark.parametrize(
    ("key", "slot"),
    [
        (b"", 0),
        (b"123456789", 0x31C3),
        (b"foo", 12182),
        (b"{foo}bar", 12182),
        (b"x{foo}{bar}", 12182),
        (b"foo{}{bar}", 8363),
        (b"foo{{bar}}zap", 4015),
        (b"foo{bar", 15278),
    ],
)
def test_slots_are_those_of_redis(twin: ModuleType, key: bytes, slot: int) -> None:
    assert twin.key_slot(key) == slot


@given(
    st.lists(st.tuples(st.sampled_from([b"s", b"t", b"ss"]), TAGGED_KEYS), max_size=20), st.integers(0, 14)
)
def test_slots_decide_the_partition_and_nothing_else(addresses: list[tuple[bytes, bytes]], bits: int) -> None:
    """The other bits stay random, so that keys with one tag do not cluster in a hash table or a tree."""
    names = [reference.address_name(bucket, key) + b"\x01m" * (len(key) % 2) for bucket, key in addresses]
    lengths = array.array("q", map(len, names))
    starts = array.array("q", (sum(lengths[:i]) for i in range(len(names))))
    results = []
    for twin in (native, reference):
        digests = bytearray(b"".join(map(twin.name_digest, names)))
        twin.apply_tags(len(names), b"".join(names), starts, lengths, digests, b"\x01t\x00%c\x01s" % bits)
        results.append(digests)
        for i, (bucket, key) in enumerate(addresses):
            before, after = map(int.from_bytes, (twin.name_digest(names[i]), digests[16 * i : 16 * i + 16]))
            if bucket == b"s":
                assert divmod(after, 1 << 128 - bits) == (
                    twin.key_slot(key) >> 14 - bits,
                    before % (1 << 128 - bits),
                )
            elif bucket == b"ss":
                assert after == before
    assert results[0] == results[1]


@given(
    st.sampled_from([b"s", b"t", b"ss"]), TAGGED_KEYS, st.sampled_from([b"", b"\x02f"]), st.integers(0, 14)
)
def test_one_name_is_placed_like_the_names_of_a_batch(
    bucket: bytes, key: bytes, element: bytes, bits: int
) -> None:
    name, buckets = reference.address_name(bucket, key) + element, b"\x01t\x00%c\x01s" % bits
    placed = bytearray(reference.name_digest(name))
    reference.apply_tags(1, name, array.array("q", [0]), array.array("q", [len(name)]), placed, buckets)
    for twin in (native, reference):
        assert twin.name_digest(name, buckets) == placed
        assert twin.name_digest(name, b"") == twin.name_digest(name)


@pytest.mark.parametrize("buckets", [b"\x05t", b"\x00", b"\x00\x0f\x01s", b"\x00\x0a\x02s", b"\x00\x0a\x00"])
def test_malformed_list_of_buckets_is_refused(twin: ModuleType, buckets: bytes) -> None:
    with pytest.raises(ValueError, match="placement rules is malformed"):
        twin.apply_tags(0, b"", b"", b"", bytearray(), buckets)
    with pytest.raises(ValueError, match="placement rules is malformed"):
        twin.name_digest(twin.address_name(b"t", b"k"), buckets)


@pytest.mark.parametrize("element", [b"", b"field", pattern(3000)], ids=len)
def test_the_digest_of_an_element_follows_from_that_of_its_key(twin: ModuleType, element: bytes) -> None:
    name = twin.element_name(b"0", b"key", 2, element)
    assert twin.name_under(twin.address_name(b"0", b"key"), 2, element) == name
    assert twin.element_digest(name, twin.address_digest(b"0", b"key")) == twin.name_digest(name)
    with pytest.raises(ValueError, match="16-byte digest"):
        twin.element_digest(name, b"short")


@pytest.mark.parametrize("bits", [0, 10, 14])
@pytest.mark.parametrize("generation", [1, 2, 65535, 65536])
def test_a_new_generation_keeps_the_partition_and_changes_the_digest(bits: int, generation: int) -> None:
    placements = [{}, {"tags": True}, {"slots": True}, {"together": True, "partition": 0}]
    for placement, number in product(placements, range(20)):
        name = native.address_name(b"0", b"{t}%d" % number) + b"\1e" * (number % 2)
        rule = partial(KeyPlacement(1 << bits).rule, b"\x010", BucketProperties(**placement))
        old, new = (
            native.name_digest(name, rule(each_generation))
            for each_generation in (generation - 1, generation)
        )
        assert new == reference.name_digest(name, rule(generation))
        assert int.from_bytes(old) >> (128 - bits) == int.from_bytes(new) >> (128 - bits)
        assert (old[7] != new[7], old[8:]) == (True, new[8:])


@pytest.mark.parametrize("hasher", [None, lambda name: hashlib.sha256(name).digest()[:16]])
def test_key_digests_of_a_batch_equal_those_of_single_keys(twin, hasher):
    names = [twin.address_name(b"b", pattern(length)[:length]) for length in (*range(140), 2000)]
    assert twin.key_digests(names, b"", hasher) == b"".join(
        twin.name_digest(name, b"", hasher) for name in names
    )
    assert twin.key_digests([]) == b""
    for wrong in (b"", names[5][:-1], names[5] + b"\1element"):
        with pytest.raises(InvalidRequest):
            twin.key_digests([names[0], wrong])


def test_objects_of_any_kind_and_size_are_hashed_as_their_bytes(twin: ModuleType) -> None:
    """The sizes cross the limits of a block, a chunk, and a group of inputs."""
    sizes = [*range(600), 1007, 1008, 1009, 1025, 20_000, 20_000, 32_752, 32_753, 32_768, 32_769, 5]
    items = [*map(pattern, sizes), "text", "größe", bytearray(b"array"), array.array("I", [1, 2])]
    plain = [item.encode() if isinstance(item, str) else bytes(item) for item in items]
    digests = [reference.digest(data) for data in plain]
    assert twin.digest_each(iter(items), "a key") == b"".join(digests)
    assert twin.digest_each(items, "a value", b"".join(digests)) == b"".join(
        reference.digest(prefix + data) for prefix, data in zip(digests, plain, strict=True)
    )
    assert twin.digest_each([], "a key", b"") == b""
    with pytest.raises(ValueError, match="do not match 1 items"):
        twin.digest_each([b"key"], "a key", bytes(15))
