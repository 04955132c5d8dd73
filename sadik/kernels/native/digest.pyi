"""BLAKE3 truncated to 128 bits: the default hash of an address, a few tens of nanoseconds for short input.

Layout of a digest: 16 bytes as BLAKE3 gives them; read as one big-endian number, the high 64 bits are the
ring token. Digests in byte order are therefore in ring order.

A *name* is what is hashed and stored for an address: ``bucket length (u8) | bucket | key length (u16,
big-endian) | key``. It is injective, and pinned by test vectors for ever.

A ``hasher`` takes the place of BLAKE3 where it is not None. It is called with each input as bytes, and the
first 16 bytes of its result count. Any other result than 16 bytes or more raises ``ValueError``.

Cost with AVX2: a name of at most 64 bytes 25 ns in a batch and 130 ns in a call of its own; a batch of
inputs of 100 bytes 45 ns and of 1000 bytes 0.3 us each; long input 2.4 GB/s.
"""

from typing import Final

from sadik.kernels.buffers import Buffer, Hasher

DIGEST_BYTES: Final = 16

PATHS: Final[tuple[str, ...]]
"""The code paths that this processor can run, all with equal results. The first is fastest, and in use."""

def use_path(name: str) -> None:
    """Switch the whole process to one of ``PATHS``, to test or measure the code for other processors.

    Raises:
        ValueError: Not one of ``PATHS``.
    """

def digest(data: Buffer, /) -> bytes:
    """The first 16 bytes of BLAKE3 of ``data``, of any length."""

def digest_many(
    count: int, data: Buffer, starts: Buffer, lengths: Buffer, out: Buffer, hasher: Hasher | None = None
) -> None:
    """Digests of ``count`` slices of one buffer, written to ``out`` one after another.

    Slices may overlap and come in any order. Inputs of at most 1024 bytes are hashed eight at a time where
    the processor can, those of equally many 64-byte blocks together.

    Args:
        data: Bytes that hold every slice.
        starts: int64, at least ``count`` long: offset of each slice in ``data``.
        lengths: int64, at least ``count`` long.
        out: Writable, at least ``16 * count`` bytes. Unspecified after an error.
    Raises:
        ValueError: A slice outside ``data``, a buffer that is too short, or ``count`` < 0.
    """

def tokens(count: int, digests: Buffer, out: Buffer) -> None:
    """Ring tokens of ``count`` digests: uint64 in the machine's order, as ``ring`` takes them.

    Args:
        digests: At least ``16 * count`` bytes.
        out: Writable uint64, at least ``count`` long; must not overlap ``digests``.
    Raises:
        ValueError: A buffer that is too short, or ``count`` < 0.
    """

def address_name(bucket: Buffer, key: Buffer, /) -> bytes:
    """The name of an address (see above).

    Raises:
        InvalidRequest: ``bucket`` not 1 to 255 bytes, or ``key`` more than 65535.
    """

def address_digest(bucket: Buffer, key: Buffer, /) -> bytes:
    """``digest(address_name(bucket, key))`` without building the name. Raises as ``address_name``."""

def element_name(bucket: Buffer, key: Buffer, kind: int, element: Buffer, /) -> bytes:
    """The name of an element of a key: that of its address, ``kind`` (1 to 255), and the element's bytes.

    Raises as ``address_name``.
    """

def name_under(key_name: bytes, kind: int, element: bytes) -> bytes:
    """``element_name`` of an element whose key has a known name."""

def element_digest(name: bytes, key_digest: bytes, hasher: Hasher | None = None) -> bytes:
    """``name_digest`` of an element whose key has a known digest."""

def name_digest(name: Buffer, buckets: bytes = b"", hasher: Hasher | None = None, /) -> bytes:
    """The digest of an address or element by its name.

    That of an element is the first half of its key's digest, then the first half of the digest of its own
    name: it lies in its key's partition, and all elements of a key are one range.

    Args:
        buckets: The buckets with tags or slots, as for ``apply_tags``.
    Raises:
        InvalidRequest: It is not such a name.
    """

def key_digests(names: list[bytes], buckets: bytes = b"", hasher: Hasher | None = None) -> bytes:
    """``name_digest`` of the names of many keys, packed. Raises InvalidRequest for any other name."""

def name_digests(
    count: int, data: Buffer, starts: Buffer, lengths: Buffer, out: Buffer, hasher: Hasher | None = None
) -> None:
    """Compute ``name_digest`` of each slice, like ``digest_many``. A malformed name is hashed as it is."""

SLOTS: Final[int]
"""The number of slots in Redis Cluster: 16,384."""

def key_slot(key: bytes, /) -> int:
    """The slot of a key in Redis Cluster: the last 14 bits of the CRC-16/XMODEM of its tag, or of the key."""

def apply_tags(
    count: int,
    data: Buffer,
    starts: Buffer,
    lengths: Buffer,
    digests: Buffer,
    buckets: bytes,
    hasher: Hasher | None = None,
) -> None:
    """Let the tags or the slots of keys decide their partitions, in some buckets.

    A tag stands between the first ``{`` of a key and the next ``}``, and has a byte or more. The first two
    bytes of the key's digest, which tell its partition, become those of the key that is named as the tag. The
    others stay, so keys with one tag are spread over their partition.

    In a bucket with slots, the bits of the digest that tell the partition become the first bits of the key's
    slot. In a bucket that is together, they become the last bits of the bucket's number. All other bits stay.

    A generation g first shuffles the rest of the token, the bits x after the partition in the first eight
    bytes. They become ``x * (1 + g * 0x9E3779B97F4A7C16) + g``. So the digests of a key in neighbouring
    generations differ in their eighth byte, and the generations order their keys independently.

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
