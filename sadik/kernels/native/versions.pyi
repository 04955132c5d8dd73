"""Version sets: the state of one key, as bytes. Event, merge, discard and views work on the encoding itself.

A version set holds, for each actor, ``seen`` (every event of that actor with stamp <= seen is known here),
and the values still alive, each with its dot (actor, stamp). It is DVVSet with sparse counters (Almeida et
al., "Scalable and accurate causality tracking for eventually consistent stores", and Garage's K2V).
Invariants of every encoded set:

* entries sorted by actor, one per actor; values sorted by (actor, stamp), one per dot; each value's actor has
  an entry with ``seen`` >= its stamp;
* equal states have equal bytes (the encoding is canonical);
* the empty set (nothing known) is ``b""``; anything else starts with the version byte 1 and has at least one
  entry.

The bytes, little-endian, fixed for version 1 for ever (pinned by test vectors). Fixed widths, heads before
bodies: everything but the payload is found without decoding, and merge and comparison of dots never touch a
payload's page::

    header     0  version, 1          u8
               1  zero                u8
               2  E, entries          u16, 1 to 65535
               4  V, values           u16
    E entries     actor               u64     } 16 bytes each
                  seen                u64, >= 1
    V heads       actor               u64     } 32 bytes each
                  stamp               u64, >= 1
                  expires_at_ms       i64, >= -1
                  payload bytes P     u32
                  metadata bytes M    u16
                  flags               u8, 0 or TOMBSTONE
                  kind                u8
    V bodies      metadata, M bytes, then payload, P bytes; in the order of the heads

A set of one actor and one value takes 54 bytes and its payload. A flag this version does not know makes a set
invalid: its meaning could change what is alive. New flags come with a new version byte.

Ids and stamps are uint64; times are Unix milliseconds below 2**63. ``Entries`` (a causal context) is a
sequence of (actor, stamp), strictly ascending by actor, stamps from 1. A truncation *floor* is a stamp:
values with stamp <= floor do not exist for a reader (FLUSHDB). A value is expired from the millisecond
``expires_at_ms`` on. Every function that takes encoded sets raises ``CorruptRecord`` when the bytes are not a
valid set, before reading beyond them, and ``InvalidRequest`` for numbers out of range and entries out of
order. All cost one pass over entries and heads, plus the copy of what they return; what ``merge``,
``keep_newest``, ``prune`` and ``forget`` leave as it is comes back as the object that was given, if that is
``bytes``.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from sadik.kernels.buffers import Buffer

Entries = Sequence[tuple[int, int]]

TOMBSTONE: Final[int]
"""Flag of a value that records a delete; its payload is empty."""

SIBLINGS_MAX: Final[int]
"""The most siblings after a client's write: 64. A write beyond that is refused, but a merge never is."""
ENTRIES_MAX: Final[int]
"""The most actors after a write: 64. ``event`` drops further ones, and ``replica.apply`` gives LIMIT.

A merge may leave more.
"""
COUNT_MAX: Final[int]
"""65535 entries and as many values are what the format can hold, far above any real set."""

class Value(NamedTuple):
    """One sibling."""

    actor: int
    stamp: int
    flags: int
    """0 or TOMBSTONE."""
    kind: int
    """Data type of the payload: 0 is opaque bytes; 1 to 255 are kept for converging types."""
    expires_at_ms: int
    """Absolute Unix milliseconds, or -1 for never."""
    metadata: bytes
    """Content type and user metadata as the API encodes them; empty for RESP. At most 65535 bytes."""
    payload: bytes

def encode(entries: Entries, values: Sequence[Value]) -> bytes:
    """The canonical bytes of a set.

    Raises:
        InvalidRequest: An invariant of the module does not hold, or a number is out of range.
    """

def decode(data: Buffer) -> tuple[list[tuple[int, int]], list[Value]]:
    """Entries and values; ``decode(encode(e, v)) == (e, v)`` for sorted input."""

def validate(data: Buffer) -> None:
    """Raise ``CorruptRecord`` unless ``data`` is a canonical set."""

def event(
    current: Buffer,
    covers: Entries | None,
    actor: int,
    stamp: int,
    flags: int = 0,
    kind: int = 0,
    expires_at_ms: int = -1,
    metadata: Buffer = b"",
    payload: Buffer = b"",
) -> bytes:
    """Apply a write to ``current``: drop the values that ``covers`` has seen, and add the new value.

    ``seen`` rises to ``covers``. ``covers=None`` covers everything in ``current``. ``()`` covers nothing, so
    the new value becomes a sibling. Entries without values stay until ``forget`` or ``prune`` drops them.
    Beyond ENTRIES_MAX, the oldest entries that had no values are dropped (Dynamo 4.4). A replica may then
    bring an old value back as a sibling, but the key stays writable.

    Raises:
        InvalidRequest: ``stamp`` is not greater than every stamp in ``current`` and ``covers``, or a
            tombstone has a payload.
        LimitReached: More than SIBLINGS_MAX values would remain.
    """

def replace(
    current: bytes,
    actor: int,
    stamp: int,
    flags: int,
    kind: int,
    expires_at_ms: int,
    metadata: Buffer,
    payload: Buffer,
) -> bytes:
    """``event`` that covers everything in ``current``. The actor and the stamp must have 64 bits."""

def merge(left: Buffer, right: Buffer) -> bytes:
    """Least upper bound: a value stays if both have its dot, or one has it and the other has not seen it.

    Commutative, associative, idempotent, byte for byte. Should one dot ever stand for two values (a broken
    promise of the actors), the one whose encoded head, metadata and payload compare greater stays, so that
    replicas still converge.
    Cost: one pass over both; nothing is built in the common case that one side already is the result.

    Source: Dotted Version Vector Sets, function ``sync``, with sparse counters as in Garage's K2V.
    Raises:
        LimitReached: More than COUNT_MAX entries or values.
    """

def discard(data: Buffer, covers: Entries) -> bytes:
    """Drop the values that ``covers`` has seen and raise ``seen`` to it.

    ``event(current, covers, ...)`` is ``discard(current, covers)`` followed by the new dot.
    """

def keep_newest(data: Buffer) -> bytes:
    """Keep only the newest value by (stamp, actor), and all entries. ``lww`` buckets merge by this rule."""

def prune(data: Buffer, horizon: int) -> bytes:
    """Drop tombstones with stamp < ``horizon``, then entries as ``forget`` does.

    ``b""`` when nothing is left.
    Safe only when no replica can still come back with what is forgotten here; ten days by default.
    """

def forget(data: Buffer, horizon: int) -> bytes:
    """Drop the entries without values, if the whole set is older than ``horizon``. Tombstones stay.

    Each start of a node is a new actor, so entries would pile up without this. The age of the whole set
    counts, because an old entry may have lost its value to the newest write. A replica that missed that write
    would bring the value back. This is safe only if no other copy holds a value below ``horizon``: always on
    a single node, and otherwise as for ``prune``.
    """

def context(data: Buffer) -> list[tuple[int, int]]:
    """The entries: what a reader of this set has seen."""

def stamp_max(data: Buffer) -> int:
    """The greatest stamp in entries, 0 for the empty set."""

def siblings(data: Buffer, floor: int, now_ms: int) -> list[Value]:
    """Live values above ``floor``, newest first by (stamp, actor): no tombstones, nothing expired."""

def newest(data: Buffer, floor: int, now_ms: int) -> Value | None:
    """The value that RESP GET shows: the newest above ``floor`` by (stamp, actor).

    None when that one is a tombstone, expired, or absent. A tombstone competes: a delete newer than every
    value hides older siblings from this view.
    """

def ephemeral(actor: int) -> int:
    """The second id of an actor, for writes that can be forgotten completely once they expire.

    A write may use it where it expires, and everything that it covers does so no later. A set that has
    heard of such actors alone can be forgotten whole when its last value has expired: what a replica still
    holds of its past has expired, too. Of other sets the entries must stay, or an overwritten value might
    come back.

    These names begin with the 24 bits 5E 9A E1; an actor of another kind must not.
    """

def all_gone_at(data: Buffer) -> int:
    """The expiry of the set's last value, in Unix milliseconds, if all its actors are ephemeral.

    It is 0 for a set without values, and -1 for a set with another actor.
    """

def next_expiry(data: Buffer, after_ms: int) -> int:
    """The earliest expiry after ``after_ms`` among the set's values; -1 for none."""

def is_lasting_value(data: Buffer, floor: int) -> bool:
    """Whether a set is just one value above the floor, without expiry. It needs no garbage collection."""

def due(left: Buffer, met: Buffer, now_ms: int) -> int:
    """The deadline to add for the written set ``left``: its earliest expiry, or -1 for none.

    It is also -1 if a value of the previous set ``met`` expires between now and then.
    """

def is_dead(data: Buffer) -> bool:
    """True when no value but tombstones is left (expiry is not looked at)."""

def fingerprint(digest: Buffer, data: Buffer) -> int:
    """uint64 over the 16-byte digest and the dots of values and tombstones: what Merkle leaves sum up.

    0 exactly when there is no value: a replica that only remembers what it saw equals one that holds nothing.
    Nodes compare it, so it is pinned: ``h = 0``; for each word of digest[0:8], digest[8:16]
    (little-endian), then actor and stamp of each value in order: ``h = mix((h ^ word) +
    0x9E3779B97F4A7C15)``; at last 0 becomes 1. ``mix`` is the finaliser of splitmix64. Not cryptographic: a
    digest that users cannot choose freely goes in first.

    Raises:
        ValueError: ``digest`` is shorter than 16 bytes.
    """

def hidden_elements(
    digests: Buffer,
    name_lengths: Buffer,
    set_lengths: Buffer,
    names: bytes,
    sets: bytes,
    key: bytes,
    bottom: int,
) -> tuple[list[bytes], bytes]:
    """The digests and the fingerprints (uint64 each) of a key's elements with no stamp above ``bottom``.

    Args:
        digests, name_lengths, set_lengths, names, sets: The columns of a packed scan.
        key: The name of the key. The names of its elements begin with it.
    Raises:
        ValueError: The columns do not fit together.
        CorruptRecord: An element has no version set.
    """

def fingerprints(count: int, digests: Buffer, data: Buffer, offsets: Buffer) -> bytearray:
    """The fingerprint of each set ``data[offsets[i]:offsets[i + 1]]``, uint64 each; of no bytes it is 0.

    Args:
        offsets: int64, count + 1.
    Raises:
        ValueError: A buffer is short, or offsets do not ascend within ``data``.
        CorruptRecord: One is no version set.
    """
