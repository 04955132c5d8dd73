"""Merkle trees for anti-entropy: two replicas compare a few hashes to find the keys in which they differ.

Each key belongs to the *leaf* that ``leaf_bits`` bits of its digest select. A leaf's value is the sum modulo
2**64 of its keys' fingerprints. The tree therefore does not depend on the order of writes, and an update is
one subtraction and one addition. XOR would be weaker: a key counted twice by mistake would vanish from it,
and anyone who can choose fingerprints could solve 64 linear equations to make two different sets look equal.

The root is level 0, and the leaves are level ``depth``. An inner node has 32 children (the root may have
fewer). Its value is the first 16 bytes of BLAKE3 over its concatenated children: 16 bytes each, or 8
(little-endian) if they are leaves. A node's input is thus at most half a BLAKE3 chunk, and 1024 leaves are
compared in two round trips. Inner nodes are hashed lazily when they are read, and only if a leaf below them
has changed.

Size: 8 bytes per leaf, plus half a byte per leaf for the inner nodes. About one key per leaf is a good
choice, because a differing leaf then identifies a differing key. The default of 1024 leaves suits 1 M keys on
1024 partitions; 1 M keys in one tree need ``leaf_bits=20``.

Node numbers are passed as uint32 arrays, in raw little-endian bytes. Source: Dynamo 4.7; the additive leaves
follow Riak's Tictac trees.

In the reference, a tree is a list of leaves, and each read hashes all inner nodes. A forest is a dict of such
trees.
"""

from __future__ import annotations

import struct
from typing import Final

from blake3 import blake3

from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.digest import digest_each

FANOUT: Final = 32
"""The number of children of an inner node."""
HASH_BYTES: Final = 16
"""The size of an inner node."""
LEAF_BYTES: Final = 8
"""The size of a leaf."""
LEAF_BITS_MAX: Final = 24
"""The largest tree has 16 M leaves, and takes 143 MB."""

_UINT64_SPAN = 1 << 64


class Tree:
    """The Merkle tree of one set of (digest, fingerprint) pairs.

    Args:
        leaf_bits: The tree has ``2**leaf_bits`` leaves; 1 to LEAF_BITS_MAX.
        skip_bits: Leading bits of a digest that the leaf's number leaves out, 0 to 128 - ``leaf_bits``. With
            the bits of the partition number here, a leaf is one unbroken range of digests, which engines scan
            cheaply. The default, 64, takes the low half, which spreads keys evenly whatever their tokens are.
    Raises:
        ValueError: A number out of range.
        MemoryError: The leaves could not be allocated.
    """

    def __init__(self, leaf_bits: int = 10, skip_bits: int = 64) -> None:
        if not 1 <= leaf_bits <= LEAF_BITS_MAX:
            raise ValueError("leaf_bits")
        if not 0 <= skip_bits <= 128 - leaf_bits:
            raise ValueError("skip_bits")
        self._leaf_bits = leaf_bits
        self._skip_bits = skip_bits
        self._leaves = [0] * 2**leaf_bits

    @property
    def leaf_bits(self) -> int:
        return self._leaf_bits

    @property
    def skip_bits(self) -> int:
        return self._skip_bits

    @property
    def depth(self) -> int:
        """Level of the leaves: ``leaf_bits / 5``, rounded up."""
        return len(self._levels()) - 1

    def width(self, level: int) -> int:
        """Number of nodes of a level.

        Raises:
            ValueError: Not 0 <= ``level`` <= ``depth``.
        """
        return len(self._nodes(level))

    def leaf_of(self, digest: Buffer) -> int:
        """The leaf of a 16-byte digest.

        Raises:
            ValueError: ``digest`` has another length.
        """
        raw = bytes(digest)
        if len(raw) != 16:
            raise ValueError("digest")
        bits = f"{int.from_bytes(raw, 'big'):0128b}"
        return int(bits[self._skip_bits : self._skip_bits + self._leaf_bits], 2)

    def leaf_sum(self, leaf: int) -> int:
        """The value of a leaf: the sum of its keys' fingerprints, uint64.

        Raises:
            ValueError: Not 0 <= ``leaf`` < ``2**leaf_bits``.
        """
        if not 0 <= leaf < len(self._leaves):
            raise ValueError("leaf")
        return self._leaves[leaf]

    def update(self, digest: Buffer, old: int, new: int) -> None:
        """Replace one key's fingerprint.

        A fingerprint is a uint64 that must hash both key and value, because the tree cannot tell equal ones
        apart. 0 means "no such key", so an insert has ``old`` 0 and a removal ``new`` 0.

        The tree cannot verify ``old``. The caller must pass the fingerprint of the version set that it
        overwrites.

        Raises:
            ValueError: ``digest`` is not 16 bytes long.
            OverflowError: A fingerprint outside 0 to 2**64 - 1.
        Cost: O(1), about 0.1 us; nothing is hashed.
        """
        for fingerprint in (old, new):
            if not 0 <= fingerprint < _UINT64_SPAN:
                raise OverflowError("fingerprint")
        leaf = self.leaf_of(digest)
        self._leaves[leaf] = (self._leaves[leaf] - old + new) % _UINT64_SPAN

    def add(self, key: Buffer | str, value: Buffer | str) -> None:
        """Insert a key that the tree does not have yet. Text stands for its UTF-8.

        The key's digest is its BLAKE3 hash. Its fingerprint hashes that digest followed by the value.
        A key that is added twice counts twice, so change its value with ``update``.

        Raises:
            InvalidRequest: A text has a lone surrogate.
        """
        digest = digest_each([key], "a key")
        self.update(digest, 0, int.from_bytes(digest_each([value], "a value", digest)[:8], "little") or 1)

    def update_many(self, count: int, digests: Buffer, olds: Buffer | None, news: Buffer) -> None:
        """Apply ``update`` to many keys. ``olds=None`` means that all keys are new.

        Args:
            digests: ``16 * count`` bytes.
            olds, news: uint64 each.
        Raises:
            ValueError: ``count`` < 0 or a buffer that is too short; nothing was changed.
        Cost: a few ns each while the leaves fit the cache.
        """
        if count < 0:
            raise ValueError("count")
        raw_digests = bytes(digests)
        raw_new_prints = bytes(news)
        raw_old_prints = bytes(8 * count) if olds is None else bytes(olds)
        if (
            len(raw_digests) < 16 * count
            or len(raw_old_prints) < 8 * count
            or len(raw_new_prints) < 8 * count
        ):
            raise ValueError(f"digest or fingerprint buffer is too short for {count} keys")
        for i in range(count):
            (old,) = struct.unpack_from("<Q", raw_old_prints, 8 * i)
            (new,) = struct.unpack_from("<Q", raw_new_prints, 8 * i)
            self.update(raw_digests[16 * i : 16 * i + 16], old, new)

    def clear(self) -> None:
        """Empty the tree."""
        self._leaves = [0] * 2**self._leaf_bits

    def root(self) -> bytes:
        """The 16-byte root hash. Stale inner nodes are hashed first.

        Cost: ``depth`` hashes of 256 or 512 bytes for each changed leaf, at most one for each node.
        """
        return self._nodes(0)[0]

    def level(self, level: int) -> bytes:
        """The concatenated nodes of a level: HASH_BYTES each, or LEAF_BYTES each at ``depth``.

        Raises ValueError as ``width`` does.
        """
        return b"".join(self._nodes(level))

    def children(self, level: int, nodes: Buffer) -> bytes:
        """The concatenated children of some nodes of a level, for a peer that found these nodes different.

        Args:
            nodes: uint32 each, below ``width(level)``; in any order.
        Raises:
            ValueError: Not 0 <= ``level`` < ``depth``, a node out of range, or ``nodes`` is not
                a whole number of uint32.
        """
        below = self._children_level(level)
        fan = len(below) // self.width(level)
        return b"".join(
            child for node in self._numbers(level, nodes) for child in below[node * fan : (node + 1) * fan]
        )

    def differing(self, level: int, nodes: Buffer, theirs: Buffer) -> bytes:
        """The children of ``nodes`` that differ from the peer's.

        They are node numbers on ``level + 1``, uint32 each, in the order of ``nodes``.

        Args:
            theirs: The peer's ``children(level, nodes)``.
        Raises:
            ValueError: As ``children``, or ``theirs`` has not exactly that length.
        """
        below = self._children_level(level)
        fan = len(below) // self.width(level)
        numbers = [node * fan + i for node in self._numbers(level, nodes) for i in range(fan)]
        size = len(below[0])
        their_bytes = bytes(theirs)
        if len(their_bytes) != size * len(numbers):
            raise ValueError("theirs")
        answer = [their_bytes[size * i : size * (i + 1)] for i in range(len(numbers))]
        differing = [
            number for number, their_hash in zip(numbers, answer, strict=True) if below[number] != their_hash
        ]
        return struct.pack(f"<{len(differing)}I", *differing)

    def differing_leaves(self, other: Tree) -> bytes:
        """Leaves in which two local trees differ: uint32 each, ascending.

        Raises:
            ValueError: The trees have different shapes.
            TypeError: ``other`` is no tree.
        Cost: hashing the stale nodes of both trees, and 32 comparisons at each differing node.
        """
        if not isinstance(other, Tree):
            raise TypeError("other")
        if (other.leaf_bits, other.skip_bits) != (self.leaf_bits, self.skip_bits):
            raise ValueError("trees of different shapes cannot be compared")
        differing = [i for i in range(len(self._leaves)) if self._leaves[i] != other._leaves[i]]
        return struct.pack(f"<{len(differing)}I", *differing)

    def _levels(self) -> list[list[bytes]]:
        """Every level, the root's first."""
        levels = [[struct.pack("<Q", leaf) for leaf in self._leaves]]
        while len(levels[0]) > 1:
            below = levels[0]
            blocks = [below[i : i + FANOUT] for i in range(0, len(below), FANOUT)]
            levels.insert(0, [blake3(b"".join(block)).digest(length=HASH_BYTES) for block in blocks])
        return levels

    def _nodes(self, level: int) -> list[bytes]:
        levels = self._levels()
        if not 0 <= level < len(levels):
            raise ValueError("level")
        return levels[level]

    def _children_level(self, level: int) -> list[bytes]:
        levels = self._levels()
        if not 0 <= level < len(levels) - 1:
            raise ValueError("level")
        return levels[level + 1]

    def _numbers(self, level: int, nodes: Buffer) -> list[int]:
        raw = bytes(nodes)
        if len(raw) % 4:
            raise ValueError("nodes")
        numbers = list(struct.unpack(f"<{len(raw) // 4}I", raw))
        if any(number >= self.width(level) for number in numbers):
            raise ValueError("nodes")
        return numbers


class Forest:
    """The trees of all partitions of a node.

    The first ``partition_bits`` bits of a digest select the partition, and the next ``leaf_bits`` bits the
    leaf. A partition's tree is allocated when its first key is added.

    Args:
        partition_bits: log2 of the number of partitions, 0 to 16.
        leaf_bits: As for ``Tree``.
    Raises:
        ValueError: A number out of range.
    """

    def __init__(self, partition_bits: int, leaf_bits: int = 10) -> None:
        if not 0 <= partition_bits <= 16:
            raise ValueError("partition_bits")
        self._empty = Tree(leaf_bits, partition_bits)
        self._partition_bits = partition_bits
        self._leaf_bits = leaf_bits
        self._trees: dict[int, Tree] = {}

    @property
    def partition_bits(self) -> int:
        return self._partition_bits

    @property
    def leaf_bits(self) -> int:
        return self._leaf_bits

    def update_many(self, count: int, digests: Buffer, befores: Buffer, afters: Buffer) -> None:
        """Apply ``Tree.update`` for a batch of writes.

        Args:
            digests: ``16 * count`` bytes. befores, afters: uint64 each.
        Raises:
            ValueError: ``count`` < 0 or a buffer that is too short; nothing was changed.
            MemoryError: A tree could not be allocated; nothing was changed.
        Cost: 30 to 50 ns each where the trees exceed the cache, as those of 1 M keys do; 2 ns where nothing
        changes.
        """
        for digest, before, after in zip(
            _split(count, digests, 16), _split(count, befores, 8), _split(count, afters, 8), strict=True
        ):
            if before != after:
                partition = int.from_bytes(digest, "big") >> (128 - self._partition_bits)
                if partition not in self._trees:
                    self._trees[partition] = Tree(self._leaf_bits, self._partition_bits)
                old, new = int.from_bytes(before, "little"), int.from_bytes(after, "little")
                self._trees[partition].update(digest, old, new)

    def tree(self, partition: int) -> Tree:
        """The tree of a partition. Do not change it: empty partitions share one.

        Raises:
            ValueError: Not 0 <= ``partition`` < ``2**partition_bits``.
        """
        if not 0 <= partition < 2**self._partition_bits:
            raise ValueError("partition")
        return self._trees.get(partition, self._empty)

    def roots(self, partitions: Buffer) -> bytes:
        """The root of each partition's tree, HASH_BYTES each.

        Args:
            partitions: uint32 each.
        Raises:
            ValueError: A partition out of range, or not a whole number of uint32.
        Cost: As ``Tree.root``; 0.1 us each where nothing changed.
        """
        raw = bytes(partitions)
        if len(raw) % 4:
            raise ValueError("partitions")
        return b"".join(self.tree(number).root() for number in struct.unpack(f"<{len(raw) // 4}I", raw))


def _split(count: int, packed: Buffer, size: int) -> list[bytes]:
    """The first ``count`` elements of a packed array."""
    raw = bytes(packed)
    if count < 0 or len(raw) < size * count:
        raise ValueError("count")
    return [raw[size * i : size * (i + 1)] for i in range(count)]
