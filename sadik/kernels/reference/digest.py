"""Key hashing. The default hash is BLAKE3 truncated to 128 bits, a few tens of nanoseconds for short input.

An *address* is a bucket and a key. Its *name* is the encoding that is hashed and stored: ``bucket length (u8)
| bucket | key length (u16, big-endian) | key``. The encoding is injective, and must never change; test
vectors pin it.

A *digest* is the first 16 bytes of the hash of a name. Read as one big-endian number, its high 64 bits are
the ring token, so digests in byte order are in ring order.

A ``hasher`` replaces BLAKE3 unless it is None. It is called with each input as bytes, and the first 16 bytes
of its result are used. A result that is shorter, or not bytes, raises ``ValueError``.

Cost on an AMD Zen 5 with AVX-512: a name of up to 64 bytes takes 13 ns in a batch and 100 ns in a call of its
own. In a batch, an input of 100 bytes takes 20 ns, and one of 1000 bytes 120 ns. Long input is hashed at
5 GB/s. With AVX2, batches and long input take about twice as long.

The reference hashes with the ``blake3`` package, an independent implementation.
"""

from __future__ import annotations

import operator
import sys
from binascii import crc_hqx
from collections.abc import Iterable
from typing import Final

from blake3 import blake3

from sadik.arguments import as_bytes
from sadik.errors import InvalidRequest
from sadik.kernels.buffers import Buffer, Hasher

__all__ = [
    "DIGEST_BYTES", "PATHS", "SLOTS", "address_digest", "address_name", "apply_tags", "digest", "digest_each",
    "digest_many", "element_digest", "element_name", "key_digests", "key_slot", "name_digest", "name_digests",
    "name_under", "tokens", "use_path",
]  # fmt: skip

DIGEST_BYTES: Final = 16
_SLOT_BITS: Final = 14
SLOTS: Final = 1 << _SLOT_BITS
"""The number of slots in Redis Cluster: 16,384."""
PATHS: Final[tuple[str, ...]] = ("package",)
"""The code paths that this CPU can run, all with equal results. The first is fastest, and in use."""
_SHUFFLE: Final = 0x9E3779B97F4A7C16
_TAGGED_NAME_MAX: Final = 1024
"""The longest address name of a hash tag. A longer tag is ignored."""


def use_path(name: str) -> None:
    """Switch the whole process to one of ``PATHS``, to test or measure the code for other CPUs.

    Raises:
        ValueError: Not one of ``PATHS``.
    """
    if name not in PATHS:
        raise ValueError(f"unsupported BLAKE3 implementation {name!r}; available: {', '.join(PATHS)}")


def digest(data: Buffer, /) -> bytes:
    """The first 16 bytes of BLAKE3 of ``data``, of any length."""
    return blake3(bytes(memoryview(data))).digest(length=DIGEST_BYTES)


def digest_by(hasher: Hasher | None, data: Buffer) -> bytes:
    """Hash ``data`` with a cluster's hash function, or with BLAKE3 if ``hasher`` is None."""
    if hasher is None:
        return digest(data)
    hashed: object = hasher(bytes(memoryview(data)))
    if not isinstance(hashed, bytes) or len(hashed) < DIGEST_BYTES:
        raise ValueError("invalid hash function result: expected at least 16 bytes")
    return hashed[:DIGEST_BYTES]


def _view(source: Buffer, need: int, name: str, *, writable: bool = False) -> memoryview:
    view = memoryview(source)
    if writable and view.readonly:
        raise BufferError(f"{name} is read-only")
    # An empty array cannot be cast.
    view = view.cast("B") if view.nbytes else memoryview(b"")
    if len(view) < need:
        raise ValueError(f"{name} is too short: expected {need} bytes, got {len(view)}")
    return view


def _count(count: int) -> int:
    count = operator.index(count)
    if abs(count) > sys.maxsize:
        raise OverflowError(f"count must be at most {sys.maxsize}, not {count}")
    if not 0 <= count <= 1 << 48:
        raise ValueError(f"count {count} is out of range")
    return count


def _integer(view: memoryview, index: int) -> int:
    return int.from_bytes(view[8 * index : 8 * index + 8], "little", signed=True)


def digest_many(
    count: int, data: Buffer, starts: Buffer, lengths: Buffer, out: Buffer, hasher: Hasher | None = None
) -> None:
    """Digests of ``count`` slices of one buffer, written to ``out`` one after another.

    Slices may overlap and come in any order. If the CPU allows, inputs of at most 1024 bytes are hashed 4 to
    16 at a time, grouped by their number of 64-byte blocks.

    Args:
        data: Bytes that hold every slice.
        starts: int64, at least ``count`` long: offset of each slice in ``data``.
        lengths: int64, at least ``count`` long.
        out: Writable, at least ``16 * count`` bytes. Unspecified after an error.
    Raises:
        ValueError: A slice outside ``data``, a buffer that is too short, or ``count`` < 0.
    """
    count = _count(count)
    source = _view(data, 0, "data")
    start_items = _view(starts, 8 * count, "starts")
    length_items = _view(lengths, 8 * count, "lengths")
    target = _view(out, 16 * count, "out", writable=True)
    for i in range(count):
        start = _integer(start_items, i)
        length = _integer(length_items, i)
        if start < 0 or length < 0 or start + length > len(source):
            raise ValueError(f"slice {i} ({start}, {length}) is out of bounds for {len(source)} bytes")
        target[16 * i : 16 * i + 16] = digest_by(hasher, source[start : start + length])


def digest_each(items: Iterable[Buffer | str], what: str, prefixes: bytes | None = None) -> bytes:
    """The concatenated digests of Python objects, hashed as by ``digest_many``. Text stands for its UTF-8.

    Args:
        items: Buffers must be contiguous.
        what: Names an item in error messages, such as "a key".
        prefixes: 16 bytes for each item, which are hashed before it.
    Raises:
        InvalidRequest: A text has a lone surrogate.
        ValueError: ``prefixes`` has the wrong length.
    """
    items = tuple(items)
    if prefixes is not None and len(prefixes) != DIGEST_BYTES * len(items):
        raise ValueError(f"{len(prefixes)} bytes of prefixes (16 each) do not match {len(items)} items")
    digests = []
    for i, item in enumerate(items):
        data = as_bytes(item, what) if isinstance(item, str) else bytes(memoryview(item))
        digests.append(digest((prefixes or b"")[DIGEST_BYTES * i : DIGEST_BYTES * (i + 1)] + data))
    return b"".join(digests)


def tokens(count: int, digests: Buffer, out: Buffer) -> None:
    """Ring tokens of ``count`` digests: uint64 in the machine's order, as ``ring`` takes them.

    Args:
        digests: At least ``16 * count`` bytes.
        out: Writable uint64, at least ``count`` long; must not overlap ``digests``.
    Raises:
        ValueError: A buffer that is too short, or ``count`` < 0.
    """
    count = _count(count)
    source = _view(digests, 16 * count, "digests")
    target = _view(out, 8 * count, "out", writable=True)
    for i in range(count):
        token = int.from_bytes(source[16 * i : 16 * i + 8], "big")
        target[8 * i : 8 * i + 8] = token.to_bytes(8, "little")


def address_name(bucket: Buffer, key: Buffer, /) -> bytes:
    """The name of an address (see above).

    Raises:
        InvalidRequest: ``bucket`` not 1 to 255 bytes, or ``key`` more than 65535.
    """
    bucket = bytes(memoryview(bucket))
    key = bytes(memoryview(key))
    if not 1 <= len(bucket) <= 255:
        raise InvalidRequest(f"a bucket name must be 1 to 255 bytes, not {len(bucket)}")
    if len(key) > 65535:
        raise InvalidRequest(f"a key must be at most 65535 bytes, not {len(key)}")
    return bytes([len(bucket)]) + bucket + len(key).to_bytes(2, "big") + key


def address_digest(bucket: Buffer, key: Buffer, /) -> bytes:
    """``digest(address_name(bucket, key))`` without building the name. Raises as ``address_name``."""
    return digest(address_name(bucket, key))


def _key_bytes(name: bytes) -> int:
    """The length of the key's part of a name; -1 if the name is malformed."""
    if len(name) < 3 or not name[0] or len(name) < 3 + name[0]:
        return -1
    key_bytes = 3 + name[0] + int.from_bytes(name[1 + name[0] : 3 + name[0]], "big")
    return key_bytes if key_bytes <= len(name) else -1


def element_name(bucket: Buffer, key: Buffer, kind: int, element: Buffer, /) -> bytes:
    """The name of an element of a key: that of its address, ``kind`` (1 to 255), and the element's bytes.

    Raises as ``address_name``.
    """
    if not 1 <= kind <= 255:
        raise InvalidRequest(f"an element kind must be 1 to 255, not {kind}")
    return address_name(bucket, key) + bytes([kind]) + bytes(memoryview(element))


def name_under(key_name: bytes, kind: int, element: bytes) -> bytes:
    """``element_name`` of an element whose key has a known name."""
    return key_name + bytes([kind]) + element


def element_digest(name: bytes, key_digest: bytes, hasher: Hasher | None = None) -> bytes:
    """``name_digest`` of an element whose key has a known digest."""
    if len(key_digest) != DIGEST_BYTES:
        raise ValueError("invalid arguments: expected a record name and a 16-byte digest")
    return key_digest[:8] + digest_by(hasher, name)[:8]


def name_digest(name: Buffer, buckets: bytes = b"", hasher: Hasher | None = None, /) -> bytes:
    """The digest of an address or element by its name.

    An element's digest is the first half of its key's digest, followed by the first half of the hash of its
    own name. An element therefore lies in its key's partition, and all elements of a key form one range of
    digests.

    Args:
        buckets: The buckets with tags or slots, as for ``apply_tags``.
    Raises:
        InvalidRequest: ``name`` belongs to neither an address nor an element.
    """
    name = bytes(memoryview(name))
    key_bytes = _key_bytes(name)
    if key_bytes < 0:
        raise InvalidRequest("invalid record name: cannot decode the bucket and key")
    whole = digest_by(hasher, name)
    result = bytearray(
        whole if key_bytes == len(name) else digest_by(hasher, name[:key_bytes])[:8] + whole[:8]
    )
    if buckets:
        apply_tags(1, name, bytes(8), len(name).to_bytes(8, "little"), result, buckets, hasher)
    return bytes(result)


def key_digests(names: list[bytes], buckets: bytes = b"", hasher: Hasher | None = None) -> bytes:
    """``name_digest`` of the names of many keys, packed. Raises InvalidRequest for any other name."""
    if any(
        len(name) < 3 or len(name) != 3 + name[0] + int.from_bytes(name[1 + name[0] :][:2]) for name in names
    ):
        raise InvalidRequest("invalid record name: expected a top-level key")
    return b"".join([name_digest(name, buckets, hasher) for name in names])


def name_digests(
    count: int, data: Buffer, starts: Buffer, lengths: Buffer, out: Buffer, hasher: Hasher | None = None
) -> None:
    """Compute ``name_digest`` of each slice, like ``digest_many``. A malformed name is hashed as it is."""
    digest_many(count, data, starts, lengths, out, hasher)
    source, target = _view(data, 0, "data"), _view(out, 16 * count, "out", writable=True)
    start_items, length_items = _view(starts, 8 * count, "starts"), _view(lengths, 8 * count, "lengths")
    for i in range(count):
        start = _integer(start_items, i)
        name = bytes(source[start : start + _integer(length_items, i)])
        if _key_bytes(name) >= 0:
            target[16 * i : 16 * i + 16] = name_digest(name, b"", hasher)


def _tag_of(key: bytes) -> bytes:
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    return tag if closed else b""


def key_slot(key: bytes, /) -> int:
    """The slot of a key in Redis Cluster: the last 14 bits of the CRC-16/XMODEM of its tag, or of the key."""
    return crc_hqx(_tag_of(key) or key, 0) % SLOTS


def _read_buckets(buckets: bytes, at: int, number_bytes: int = 0) -> tuple[dict[bytes, int], int]:
    """Parse one section of the ``buckets`` of ``apply_tags``, from offset ``at`` to a zero byte or the end.

    Returns the bucket names, each with the number in the ``number_bytes`` bytes that follow it, and the
    offset after the last entry.
    """
    names: dict[bytes, int] = {}
    while at < len(buckets) and buckets[at]:
        stop = at + 1 + buckets[at]
        names.setdefault(buckets[at + 1 : stop], int.from_bytes(buckets[stop : stop + number_bytes], "big"))
        at = stop + number_bytes
    return names, at


def apply_tags(
    count: int,
    data: Buffer,
    starts: Buffer,
    lengths: Buffer,
    digests: Buffer,
    buckets: bytes,
    hasher: Hasher | None = None,
) -> None:
    """Rewrite the digests of keys in buckets that have a special key placement or a generation.

    Hash tags: a tag is the nonempty text between the first ``{`` of a key and the next ``}``. The first two
    bytes of the key's digest, which select its partition, are replaced by those of the key that equals the
    tag. The other bytes stay, so keys with the same tag are spread over their partition.

    Slots: the partition bits of the digest are replaced by the leading bits of the key's Redis Cluster slot.
    In a single-partition (``together``) bucket, they are replaced by the low bits of the number listed with
    the bucket. All other bits stay.

    Generations: a generation g first permutes the rest of the token, the bits x that follow the partition
    bits in the first eight bytes. They become ``x * (1 + g * 0x9E3779B97F4A7C16) + g``. The digests of a key
    in consecutive generations therefore differ in their eighth byte, and each generation orders its keys
    independently.

    Args:
        data, starts, lengths: Names, as for ``digest_many``.
        digests: The digests of the names, which are changed in place.
        buckets: ``length | bucket`` of each bucket with tags. If there are buckets with slots, three parts
            follow: a zero byte, a byte with log2 of the number of partitions, and ``length | bucket`` of each
            bucket with slots. If buckets are together, these parts are there, too. Then follow a zero byte,
            and ``length | bucket | partition (u16, big-endian)`` of each such bucket. Buckets with a
            generation follow after one more zero byte, as ``length | bucket | generation (u16, big-endian)``.
    Raises:
        ValueError: ``buckets`` has another form.
    """
    count = _count(count)
    source = bytes(_view(data, 0, "data"))
    start_items = _view(starts, 8 * count, "starts")
    length_items = _view(lengths, 8 * count, "lengths")
    target = _view(digests, 16 * count, "digests", writable=True)
    with_tags, at = _read_buckets(buckets, 0)
    with_slots: dict[bytes, int] = {}
    together: dict[bytes, int] = {}
    generations: dict[bytes, int] = {}
    bits = 0
    if at != len(buckets):
        with_slots, end = _read_buckets(buckets, at + 2)
        if end + 1 < len(buckets):
            together, end = _read_buckets(buckets, end + 1, 2)
        if end + 1 < len(buckets):
            generations, end = _read_buckets(buckets, end + 1, 2)
        if end != len(buckets) or buckets[at + 1] > _SLOT_BITS:
            raise ValueError("the list of bucket placement rules is malformed")
        bits = buckets[at + 1]
    for i in range(count):
        start = _integer(start_items, i)
        name = source[start : start + _integer(length_items, i)]
        if _key_bytes(name) < 0:
            continue
        bucket, key = name[1 : 1 + name[0]], name[3 + name[0] : _key_bytes(name)]
        tag = _tag_of(key)
        if generation := generations.get(bucket):
            token, size = int.from_bytes(target[16 * i : 16 * i + 8], "big"), 1 << (64 - bits)
            shuffled = (token * (1 + generation * _SHUFFLE) + generation) % size
            target[16 * i : 16 * i + 8] = (token - token % size + shuffled).to_bytes(8, "big")
        if bucket in together or bucket in with_slots:
            partition = together.get(bucket, key_slot(key) >> (_SLOT_BITS - bits)) % (1 << bits)
            kept = int.from_bytes(target[16 * i : 16 * i + 2], "big") % (1 << (16 - bits))
            target[16 * i : 16 * i + 2] = (partition << (16 - bits) | kept).to_bytes(2, "big")
        elif bucket in with_tags and tag and len(bucket) + len(tag) + 3 <= _TAGGED_NAME_MAX:
            target[16 * i : 16 * i + 2] = digest_by(hasher, address_name(bucket, tag))[:2]
