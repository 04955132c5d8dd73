"""A replica's loops over version sets: apply a batch, merge other nodes' writes, and answer their reads.

Version sets, their bytes and their fingerprints are ``versions``'. ``stored`` is what an engine's
``read_batch`` has given for the first operations of a batch. All cost tens of nanoseconds an operation
and the copy of what they return; no Python object per operation.
"""

from typing import Final, NamedTuple, TypeAlias

from sadik.kernels.buffers import Buffer
from sadik.kernels.native.batch import Batch

Stored: TypeAlias = tuple[int, Buffer, Buffer, Buffer]
"""An engine's read: count, statuses (uint8: STORED, ABSENT, ERROR), sets, offsets (int64, count + 1)."""

# Statuses of ``compare_batch``.
SAME: Final[int]
"""The set stored here has the fingerprint that was given."""
DIFFERENT: Final[int]
"""The stored version set has another fingerprint. The answer has that set, or ``b""`` for none."""
UNREADABLE: Final[int]
"""The stored version set cannot be read. This differs from an absent key."""

# Statuses of ``merge``.
MERGED: Final[int]
"""The merged set differs from what was there and is to be stored."""
KNOWN: Final[int]
"""Everything in the incoming set was known; nothing is to be stored."""
INVALID: Final[int]
"""The incoming bytes are no version set."""
LIMIT: Final[int]
"""The merged set would exceed what the format holds."""
CLOCK: Final[int]
"""The incoming version set has a stamp beyond ``stamp_limit``.

If the stored set is beyond that limit already, stamps up to 2**32 above it are accepted.
"""

class Compared(NamedTuple):
    """Answers to a read: ``sets[set_offsets[i]:set_offsets[i + 1]]`` (int64, count + 1) where status is
    DIFFERENT."""

    status: bytearray
    sets: bytearray
    set_offsets: bytearray

def apply(
    batch: Batch,
    stored: Stored,
    actor: int,
    stamp_first: int,
    stamp_limit: int,
    now_ms: int,
    value_bytes_max: int = 0xFFFFFFFF,
    asks: bool = False,
    stamp_earliest: int = 0,
) -> int:
    """Run a batch's reads and writes on version sets in arrival order: the one loop of the data path.

    A read finds the newest live value as ``versions.newest`` does; a SET is ``event(current, None, ...)`` of
    a string, a DELETE of a tombstone. An operation sees the set that the latest write before it on its
    address has made, else what is stored. The stamp of a write is the least that is >= stamp_first + i and
    greater than all it knows and its floor. A SET takes the last operation's i, unless the next write of its
    address is a SET, too. A write is minted under ``versions.ephemeral(actor)`` where all that
    it replaces expires no later than it does, as a tombstone then does, too. Behind an operation
    that was refused (LIMIT before CLOCK) or is AGAIN, those on its key and on the elements of that are AGAIN.
    Operations with another place than HERE are left alone.

    An ADD goes on with the actor's total (``typed.increment``), and GET finds the sum as text. Operations on
    elements stand behind the KEY of their key: they see what is above its bottom. AGAIN is the status of what
    needs more: a key of another type, a sum that is no whole number of 64 bits.

    An update runs on the set that is here, so the other replicas must have been asked before. An APPEND keeps
    the expiry and metadata of the value. It is AGAIN for a counter, for a result above ``value_bytes_max``,
    and once the APPENDs before it have made 4 MiB of sets. A SCORE goes on with the actor's total.

    Args:
        stamp_first: First of ``batch.count`` stamps reserved for this batch.
        stamp_limit: Greatest stamp that may be minted now. Where a key, or its floor, is beyond it, the key
            goes on from there: its writes get the next stamp.
        asks: Other replicas may know more. A KEY that finds nothing and has a MAKE behind it then gets the
            place ASKING. So do the later operations on its key, and on a few other keys, unless they are
            AGAIN.
        stamp_earliest: If it is not 0, a CLAIM or APPEND is backdated. It gets the least stamp from this one
            on that is above all it knows, its floor, and the expiry of a counter or collection.
    Returns:
        The greatest stamp minted, 0 when none was: the clock must not fall behind it.
    Raises:
        ValueError: ``stored`` does not fit, or a column does not hold what it should. Nothing was done.
    """

def merge(batch: Batch, stored: Stored, stamp_limit: int, now_ms: int = 0) -> tuple[int, int]:
    """Merge the payloads of a batch, which are version sets, into what is stored, in order.

    ``sets`` are those to be stored, of operations with status MERGED; ``flags`` say which have nothing but
    tombstones.

    Returns:
        The greatest stamp among the sets that were merged, 0 for none; and how many stored sets could not be
        read: the incoming set took their place.
    """

def describe(batch: Batch, met: list[bytes], now_ms: int) -> None:
    """Fill ``before``, ``after``, ``due`` and ``flags`` of a batch of finished sets (``Batch.of_sets``).

    Args:
        met: For each operation, the stored set that it replaces.
    Raises:
        CorruptRecord: One is no version set.
    """

def look(batch: Batch, stored: Stored) -> None:
    """Record the fingerprints of the stored version sets, for reads that are answered later.

    An operation whose set is unreadable gets the place HERE_BLIND.
    """

def compare_batch(
    count: int,
    digests: Buffer,
    fingerprints: Buffer,
    stored_status: Buffer,
    stored: Buffer,
    stored_offsets: Buffer,
) -> Compared:
    """A replica's answer to a coordinator that sent the fingerprints of its own sets (uint64 each).

    Raises:
        ValueError: As ``fingerprints``.
    """
