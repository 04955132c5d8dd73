"""Collections in memory: the elements of one collection, and the collections of a node.

An element is visible while its record has a value above the collection's floor (``typed``). Its *position* is
the first 52 bits of the second half of its digest. Cursors are positions, so they stay valid when the
collection changes. An element of a sorted set also has a *rank*, counted from 0 in the order of scores and
then of names. Lists and streams are ordered by name, and each name has a value.

Memory: some 90 bytes an element, its name and its value; 16 to 64 more in a sorted set, and 4 KiB at least.
"""

from collections.abc import Callable
from typing import Any, Final

from sadik.kernels.buffers import Buffer, Hasher
from sadik.kernels.native.batch import Batch

# Kinds of collections.
SET: Final[int]
HASH: Final[int]
SORTED: Final[int]
LIST: Final[int]
STREAM: Final[int]

# The parts that ``encode`` can give.
NAMES: Final[int]
VALUES: Final[int]
BOTH: Final[int]

POSITION_BITS: Final[int]

class CollectionIndex:
    """One collection.

    Args:
        key: The name of the key (``digest.address_name``).
        kind: SET, HASH, SORTED, LIST or STREAM.
        floor: Stamp at or below which elements are gone.
        add_up: Gives the value of an element that has totals: from its kind, its plain payload or None, and
            the sum of the totals.
        hasher: The hash that has made the digests of the elements, as in ``digest``.
    Attributes:
        fingerprint: The xor of ``versions.fingerprint`` over all visible elements. It is equal on replicas
            that show the same versions.
        record: The key's own version set, as ``Index.update`` has met it last; None: it is not known.
        record_print: The fingerprint of ``record``; 0 if that is not known.
        is_whole: False while the collection is being loaded from disk. The loader sets it.
        holder: Any object that the owner of the collection attaches; None at first.
    """

    key: bytes
    kind: int
    record: bytes | None
    is_whole: bool
    holder: Any
    hasher: Hasher | None

    def __init__(
        self,
        key: bytes,
        kind: int,
        floor: int,
        add_up: Callable[[int, bytes | None, int], bytes],
        hasher: Hasher | None = None,
    ) -> None: ...
    @property
    def floor(self) -> int: ...
    @property
    def fingerprint(self) -> int: ...
    @property
    def record_print(self) -> int: ...
    def bytes_used(self) -> int: ...
    def __len__(self) -> int:
        """Number of elements."""

    def __contains__(self, name: Buffer) -> bool: ...
    def use_disk(
        self,
        read: Callable[[bytes], tuple[bytes, bytes] | None],
        long_bytes: int,
        spare_bytes_max: int,
        read_bytes_max: int,
    ) -> None:
        """Allow the collection to leave long values, and long names without a value, on disk.

        This holds for the elements of ``load`` and ``Index.update``, which the engine has. A read of such an
        element raises ``Misrouted`` if the engine has another version by then.

        Args:
            read: Takes the second half of a digest. Gives the name and the version set, or None. If it has
                a method ``expect``, that gets all halves before a read of over 2,048 elements, and may raise.
            long_bytes: An element is long if it would save this many bytes, one at least.
            spare_bytes_max: Long elements stay in memory until ``spare_bytes`` reaches this.
            read_bytes_max: A call that would read more from disk raises ``LimitReached``.
        """

    @property
    def spare_bytes(self) -> int:
        """The part of ``bytes_used`` that ``free_spare`` would free."""

    @property
    def is_outdated(self) -> bool:
        """Whether the disk has failed to give an element. The collection must then be loaded again."""

    def free_spare(self) -> None:
        """Leave all long elements on disk, from now on."""

    def bytes_whole(self) -> int:
        """``bytes_used`` with the bytes that are on disk only."""

    # Fields that expire. A hash shows such a field until ``expire`` removes it.
    @property
    def expired_at_ms(self) -> int:
        """The expiry of the last field that ``expire`` has removed, or 0. ``put`` reads sets at this time."""

    def next_expiry(self) -> int:
        """The earliest expiry of a field; -1 for none."""

    def expiry(self, name: Buffer) -> int:
        """The expiry of a field; -1 if it has none, or is missing."""

    def count_expired(self, now_ms: int) -> int:
        """The number of fields that ``expire`` would remove."""

    def expired(self, now_ms: int, most: int) -> list[tuple[bytes, bytes]]:
        """The earliest expired fields, each as the second half of its digest and its name."""

    def expire(self, now_ms: int) -> None:
        """Remove the fields that have expired. The other fields cost nothing."""

    # Changes.
    def put(self, digest: Buffer, name: Buffer, stored: Buffer) -> bool:
        """Update an element from its version set; False if the record is not of this collection.

        An empty version set removes the element.

        Args:
            name: As it is stored (``digest.element_name``).
        Raises:
            CorruptRecord: ``stored`` is no version set.
        """

    def load(
        self,
        count: int,
        digests: Buffer,
        names: Buffer,
        name_lengths: Buffer,
        values: Buffer,
        value_lengths: Buffer,
    ) -> None:
        """``put`` of many, in columns as ``Engine.scan_packed`` gives them; lengths are uint32 each.

        Raises:
            ValueError: A column is too short. CorruptRecord as ``put``. Those in front were taken.
        Cost: 0.3 us each.
        """

    def remove(self, digest: Buffer) -> bool:
        """Remove the element of a deleted record; False if the element was not visible."""

    def raise_floor(self, floor: int) -> bool:
        """Remove the elements at or below a floor.

        Returns False and changes nothing if the records must be read again for that.
        """

    def clearance(self, first: int, stop: int, latest: int) -> tuple[int, int]:
        """Find a floor that hides only elements of the ranks ``first`` <= rank < ``stop``.

        Returns the floor and the number of elements that it hides. The floor is as low as these elements
        allow, and not above ``latest``. It must not fall between the oldest and the newest stamp of one
        element, so it may hide none.

        Cost: a few nanoseconds for each element of the sorted set.
        """

    def above(self, floor: int, in_memory: bool = False) -> CollectionIndex:
        """A copy with the elements whose newest part is above a floor. Cost: 0.3 us for each of them."""

    def mark(self) -> int:
        """The current position in the history of changes, for ``since``. The last 128 changes are kept."""

    def since(self, mark: int) -> list[bytes] | None:
        """Second halves of the digests of all elements that were written since a mark; None: not known."""

    def fingerprints(self, bits: int) -> bytearray:
        """``fingerprint`` of each of ``2**bits`` (0 to 16) parts by position: uint64 each."""

    def prints(self, bits: int, part: int) -> list[tuple[bytes, int]]:
        """(digest's second half, fingerprint) of the elements in one part."""

    # All kinds.

    def get(self, name: Buffer) -> bytes | None:
        """The value of an element, or None if it is missing.

        An element of a set has the value ``b""``, and one of a sorted set has its score as text.
        """

    def names(self) -> list[bytes]: ...
    def values(self) -> list[bytes]: ...
    def items(self) -> list[tuple[bytes, bytes]]:
        """Names with their values, as ``get`` gives them."""

    def page(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, bytes]]]:
        """The next cursor, and about ``count`` >= 1 items from ``cursor`` on. A scan begins and ends at 0.

        An element that is there all the time is in exactly one page. More than ``count`` come where positions
        are equal.
        """

    def random(self, count: int, seed: int, repeats: bool = False) -> list[bytes]:
        """The names of up to ``count`` distinct random elements, drawn from the uint64 ``seed``.

        With ``repeats`` there are ``count`` independent draws. The cost is linear in the result.
        """

    def encode(self, part: int, protocol: int) -> bytes:
        """The Redis reply of NAMES (SMEMBERS, HKEYS), VALUES (HVALS) or BOTH (HGETALL) in protocol 2 or 3.

        The elements are in the order of their digests, so all nodes give the same reply.
        """

    # Kinds with an order. Ranks ascend: the last of n has n - 1.

    def score(self, name: Buffer) -> float | None: ...
    def rank(self, name: Buffer) -> int | None: ...
    def by_score(
        self, low: float, high: float, low_open: bool = False, high_open: bool = False
    ) -> tuple[int, int]:
        """The range of ranks (first, stop) with scores from ``low`` to ``high``. An open end is excluded."""

    def by_name(
        self,
        low: Buffer | None,
        high: Buffer | None,
        low_open: bool = False,
        high_open: bool = False,
        reverse: bool = False,
    ) -> tuple[int, int]:
        """The range of ranks (first, stop) between two names, as for ZRANGEBYLEX. None means no bound.

        Where scores differ, names have no order, and the result is that of Redis: from the first name within
        one bound up to the next one beyond the other bound; with ``reverse`` from the highest rank down. In
        more than 128 members the begin is found by bisection.
        """

    def range(self, first: int, stop: int, reverse: bool = False) -> list[tuple[bytes, float]]:
        """Names and scores of the ranks ``first`` <= rank < ``stop``, the highest first with ``reverse``."""

    def encode_range(self, first: int, stop: int, reverse: bool, scores: bool, protocol: int) -> bytes:
        """The Redis reply of ``range`` in protocol 2 or 3, with or without scores.

        A list gives its values, and takes neither ``reverse`` nor ``scores``.
        """

    def entries(self, first: int, stop: int) -> list[tuple[bytes, bytes]]:
        """Names and values of the ranks ``first`` <= rank < ``stop``."""

    def name_at(self, rank: int) -> bytes:
        """The name of the element with a rank. Raises ``IndexError`` if there is none."""

    def ranks_of(self, value: bytes, most: int, looked_max: int, reverse: bool = False) -> list[int]:
        """The ranks of up to ``most`` elements of a list that have a value, in the order of the search.

        The search looks at ``looked_max`` elements at most, from the last one on with ``reverse``.
        """

def score_text(score: float) -> bytes:
    """A score as Redis writes it: the shortest text that gives the same number."""

class Index:
    """The collections that a node has in memory, by their keys. They are kept up to date by its writes."""

    def __init__(self) -> None: ...
    def __len__(self) -> int: ...
    def add(self, digest: Buffer, members: CollectionIndex) -> None:
        """Keep a collection up to date from now on. It replaces any other one with this key's digest."""

    def get(self, digest: Buffer) -> CollectionIndex | None: ...
    def prefetch(self, digests: bytes) -> None:
        """Bring the collections of some packed digests into the processor's cache."""
    def discard(self, digest: Buffer) -> None: ...
    def update(self, batch: Batch) -> None:
        """Apply the version sets that a batch has written to the collections in memory.

        Cost: a few nanoseconds an operation, and 0.3 us for each in a collection that is here.
        """
