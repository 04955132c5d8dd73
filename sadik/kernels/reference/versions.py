"""Version sets: the siblings and the vector clock of one key, encoded as bytes (Dynamo 4.4).

A version set has *entries* and *values*. The entries are its vector clock: for each actor (writer), a
timestamp ``seen`` up to which all of that actor's writes are known. The values are the siblings that no known
write has replaced, each identified by its *dot* (actor, timestamp). This is DVVSet with sparse counters
(Almeida et al., "Scalable and accurate causality tracking for eventually consistent stores", and Garage's
K2V). ``event`` applies a write, and ``merge`` reconciles two replicas. Both work on the encoding itself.
Invariants of every encoded set:

* entries sorted by actor, one per actor; values sorted by (actor, timestamp), one per dot; each value's actor
  has an entry with ``seen`` >= its timestamp;
* equal states have equal bytes (the encoding is canonical);
* the empty set (nothing known) is ``b""``; anything else starts with the version byte 1 and has at least one
  entry.

The encoding is little-endian, and version 1 must never change (test vectors pin it). Each value has a
fixed-width *head* (unrelated to ``typed.HEAD``), and all heads precede the bodies. So everything but a
payload is found without decoding, and merging or comparing dots never touches a payload's page::

    header     0  version, 1          u8
               1  zero                u8
               2  E, entries          u16, 1 to 65535
               4  V, values           u16
    E entries     actor               u64     } 16 bytes each
                  seen                u64, >= 1
    V heads       actor               u64     } 32 bytes each
                  timestamp           u64, >= 1
                  expires_at_ms       i64, >= -1
                  payload bytes P     u32
                  metadata bytes M    u16
                  flags               u8, 0 or TOMBSTONE
                  kind                u8
    V bodies      metadata, M bytes, then payload, P bytes; in the order of the heads

A set of one actor and one value takes 54 bytes and its payload. A flag this version does not know makes a set
invalid: its meaning could change what is alive. New flags come with a new version byte.

Actors and timestamps are uint64; times are Unix milliseconds below 2**63. ``Entries`` (a causal context) is a
sequence of (actor, timestamp), strictly ascending by actor, with timestamps from 1. ``visible_after`` is a
bucket's flush timestamp (FLUSHDB): readers do not see values at or below it. A value is expired from the
millisecond ``expires_at_ms`` on.

Every function raises ``CorruptRecord`` for an invalid encoded set, without reading beyond its bytes, and
``InvalidRequest`` for numbers out of range and entries out of order. Each costs one pass over entries and
heads, plus a copy of its result. If ``merge``, ``keep_newest``, ``prune`` or ``forget`` changes nothing, it
returns the ``bytes`` object that it was given.

The reference decodes a set, applies the rule, and encodes the result.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from itertools import pairwise
from operator import index
from typing import Final, NamedTuple

from sadik.errors import CorruptRecord, InvalidRequest, LimitReached
from sadik.kernels.buffers import Buffer

__all__ = [
    "COUNT_MAX", "ENTRIES_MAX", "SIBLINGS_MAX", "TOMBSTONE", "Entries", "Value", "all_gone_at", "context",
    "decode", "discard", "due", "encode", "ephemeral", "event", "fingerprint", "fingerprints", "forget",
    "hidden_elements", "is_dead", "is_lasting_value", "keep_newest", "merge", "newest", "next_expiry",
    "prune", "replace", "siblings", "timestamp_max", "validate",
]  # fmt: skip

Entries = Sequence[tuple[int, int]]

TOMBSTONE: Final = 1
"""Flag of a value that records a delete; its payload is empty."""
SIBLINGS_MAX: Final = 64
"""The most siblings after a client's write: 64. A write beyond that is refused, but a merge never is."""
ENTRIES_MAX: Final = 64
"""The most actors after a write: 64. ``event`` drops further ones, and ``replica.apply`` gives LIMIT.

A merge may leave more.
"""
COUNT_MAX: Final = 65535
"""The format's limit on entries and on values, far above any real set."""
EPHEMERAL_MARK: Final = 0x5E9AE1
TYPED: Final = (2, 3)
"""The kinds of typed values: totals and heads (``typed``)."""

HEADER = struct.Struct("<BBHH")
ENTRY = struct.Struct("<QQ")
HEAD = struct.Struct("<QQqIHBB")
UINT64_MAX = 2**64 - 1


class Value(NamedTuple):
    """One sibling."""

    actor: int
    stamp: int
    flags: int
    """0 or TOMBSTONE."""
    kind: int
    """Data type of the payload: 0 is opaque bytes; 1 to 255 are reserved for CRDTs."""
    expires_at_ms: int
    """Absolute Unix milliseconds, or -1 for never."""
    metadata: bytes
    """Content type and user metadata as the API encodes them; empty for RESP. At most 65535 bytes."""
    payload: bytes


def check_uint64(*numbers: int) -> None:
    for number in numbers:
        if not 0 <= index(number) <= UINT64_MAX:
            raise InvalidRequest(f"actor or timestamp is out of range for a uint64: {number}")


def check_time(time_ms: int) -> None:
    if not -1 <= index(time_ms) < 2**63:
        raise InvalidRequest(f"invalid time {time_ms}: expected -1 or a Unix time in milliseconds")


def checked_entries(entries: Entries) -> list[tuple[int, int]]:
    pairs = [(actor, timestamp) for actor, timestamp in entries]
    for actor, timestamp in pairs:
        check_uint64(actor, timestamp)
    if any(left[0] >= right[0] for left, right in pairwise(pairs)) or any(
        timestamp == 0 for _, timestamp in pairs
    ):
        raise InvalidRequest("invalid version vector: unsorted or duplicate actors, or a zero timestamp")
    return pairs


def broken_rule(entries: list[tuple[int, int]], values: list[Value]) -> str | None:
    """The first invariant of a set that does not hold, or None."""
    seen = dict(entries)
    if any(left[0] >= right[0] for left, right in pairwise(entries)) or 0 in seen.values():
        return "entries are not in order"
    if any(left[:2] >= right[:2] for left, right in pairwise(values)):
        return "values are not in order"
    for value in values:
        if not 0 < value.stamp <= seen.get(value.actor, 0):
            return "value not covered by the version vector"
        odd_tombstone = value.flags == TOMBSTONE and value.payload
        if value.flags > TOMBSTONE or value.expires_at_ms < -1 or odd_tombstone:
            return "value with invalid fields"
    return None


def head_bytes(value: Value) -> bytes:
    return HEAD.pack(
        value.actor,
        value.stamp,
        value.expires_at_ms,
        len(value.payload),
        len(value.metadata),
        value.flags,
        value.kind,
    )


def packed(entries: list[tuple[int, int]], values: list[Value]) -> bytes:
    if not entries:
        return b""
    if len(entries) > COUNT_MAX or len(values) > COUNT_MAX:
        raise LimitReached(f"version set too large: more than {COUNT_MAX} entries or values")
    return b"".join(
        [
            HEADER.pack(1, 0, len(entries), len(values)),
            *(ENTRY.pack(*entry) for entry in entries),
            *(head_bytes(value) for value in values),
            *(value.metadata + value.payload for value in values),
        ]
    )


def encode(entries: Entries, values: Sequence[Value]) -> bytes:
    """The canonical bytes of a set.

    Raises:
        InvalidRequest: An invariant of the module does not hold, or a number is out of range.
    """
    pairs = checked_entries(entries)
    checked = []
    if len(pairs) > COUNT_MAX or len(values) > COUNT_MAX:
        raise InvalidRequest(f"version set too large: more than {COUNT_MAX} entries or values")
    for actor, timestamp, flags, kind, expires_at_ms, metadata, payload in values:
        check_fields(actor, timestamp, flags, kind, expires_at_ms, metadata, payload)
        checked.append(Value(actor, timestamp, flags, kind, expires_at_ms, bytes(metadata), bytes(payload)))
    if not pairs and checked:
        raise InvalidRequest("invalid version set: values without a version vector")
    if rule := broken_rule(pairs, checked):
        raise InvalidRequest(f"invalid version set: {rule}")
    return packed(pairs, checked)


def check_fields(
    actor: int, timestamp: int, flags: int, kind: int, expires_at_ms: int, metadata: bytes, payload: bytes
) -> None:
    check_uint64(actor, timestamp)
    check_time(expires_at_ms)
    if not 0 <= flags <= TOMBSTONE or not 0 <= kind <= 255:
        raise InvalidRequest(f"value flags or kind out of range: flags={flags}, kind={kind}")
    if len(metadata) > 65535 or len(payload) > 2**32 - 1:
        raise InvalidRequest("metadata or payload is too long")


def decode(data: Buffer) -> tuple[list[tuple[int, int]], list[Value]]:
    """Entries and values; ``decode(encode(e, v)) == (e, v)`` for sorted input."""
    raw = bytes(data)
    if not raw:
        return [], []
    try:
        version, zero, entry_count, value_count = HEADER.unpack_from(raw)
        if version != 1 or zero != 0 or entry_count == 0:
            raise CorruptRecord("invalid version set: unknown header format")
        at = HEADER.size
        entries = [ENTRY.unpack_from(raw, at + i * ENTRY.size) for i in range(entry_count)]
        at += entry_count * ENTRY.size
        heads = [HEAD.unpack_from(raw, at + i * HEAD.size) for i in range(value_count)]
        at += value_count * HEAD.size
    except struct.error:
        raise CorruptRecord("invalid version set: length does not match the header") from None
    values = []
    for actor, timestamp, expires_at_ms, payload_length, metadata_length, flags, kind in heads:
        metadata = raw[at : at + metadata_length]
        at += metadata_length
        payload = raw[at : at + payload_length]
        at += payload_length
        values.append(Value(actor, timestamp, flags, kind, expires_at_ms, metadata, payload))
    if at != len(raw):
        raise CorruptRecord("invalid version set: length does not match the header")
    if rule := broken_rule(entries, values):
        raise CorruptRecord(f"invalid version set: {rule}")
    return entries, values


def validate(data: Buffer) -> None:
    """Raise ``CorruptRecord`` unless ``data`` is a canonical set."""
    decode(data)


def union(left: Entries, right: Entries) -> list[tuple[int, int]]:
    seen = dict(left)
    for actor, timestamp in right:
        seen[actor] = max(timestamp, seen.get(actor, 0))
    return sorted(seen.items())


def uncovered(values: list[Value], covers: Entries) -> list[Value]:
    seen = dict(covers)
    return [value for value in values if value.stamp > seen.get(value.actor, 0)]


def without_oldest(entries: Entries, with_values: set[int]) -> list[tuple[int, int]]:
    """Truncate a clock to ENTRIES_MAX by dropping the oldest entries whose actors have no values."""
    others = sorted((-timestamp, actor) for actor, timestamp in entries if actor not in with_values)
    kept = with_values | {actor for _, actor in others[: max(0, ENTRIES_MAX - len(with_values))]}
    return [entry for entry in entries if entry[0] in kept]


def event(
    current: Buffer,
    covers: Entries | None,
    actor: int,
    timestamp: int,
    flags: int = 0,
    kind: int = 0,
    expires_at_ms: int = -1,
    metadata: Buffer = b"",
    payload: Buffer = b"",
) -> bytes:
    """Apply a write to ``current``: drop the values that ``covers`` has seen, and add the new value.

    ``covers`` is the writer's causal context, and is merged into the entries. ``None`` covers everything in
    ``current``. ``()`` covers nothing, so the new value becomes a sibling. Entries without values stay until
    ``forget`` or ``prune`` drops them. Beyond ENTRIES_MAX, the oldest entries that had no values are dropped
    (Dynamo 4.4). A replica may then bring an old value back as a sibling, but the key stays writable.

    Raises:
        InvalidRequest: ``timestamp`` is not greater than every timestamp in ``current`` and ``covers``, or a
            tombstone has a payload.
        LimitReached: More than SIBLINGS_MAX values would remain.
    """
    new = Value(actor, timestamp, flags, kind, expires_at_ms, bytes(metadata), bytes(payload))
    check_fields(*new)
    if flags == TOMBSTONE and payload:
        raise InvalidRequest("a tombstone must not have a payload")
    entries, values = decode(current)
    covered = [] if covers is None else checked_entries(covers)
    if any(timestamp <= known for _, known in [*entries, *covered]) or timestamp == 0:
        raise InvalidRequest("stale write timestamp: not newer than the version set and context")
    kept = [] if covers is None else uncovered(values, covered)
    entries = union(union(entries, covered), [(actor, timestamp)])
    if len(kept) + 1 > SIBLINGS_MAX:
        raise LimitReached(f"the write would leave more than {SIBLINGS_MAX} siblings")
    if len(entries) > ENTRIES_MAX:
        entries = without_oldest(entries, {actor, *(value.actor for value in values)})
    return packed(entries, sorted([*kept, new]))


def replace(
    current: bytes,
    actor: int,
    timestamp: int,
    flags: int,
    kind: int,
    expires_at_ms: int,
    metadata: Buffer,
    payload: Buffer,
) -> bytes:
    """An ``event`` that replaces all siblings. The actor and the timestamp must fit into 64 bits."""
    return event(current, None, actor, timestamp, flags, kind, expires_at_ms, metadata, payload)


def merge(left: Buffer, right: Buffer) -> bytes:
    """Least upper bound: a value stays if both have its dot, or one has it and the other has not seen it.

    The merge is commutative, associative and idempotent, byte for byte. If an actor ever used one dot for two
    values, which it must not, the value whose encoded head, metadata and payload compare greater stays, so
    that replicas still converge.
    Cost: one pass over both sets. Nothing is allocated in the common case that one side is the result.

    Source: Dotted Version Vector Sets, function ``sync``, with sparse counters as in Garage's K2V.
    Raises:
        LimitReached: More than COUNT_MAX entries or values.
    """
    left_entries, left_values = decode(left)
    right_entries, right_values = decode(right)
    left_dots = {value[:2]: value for value in left_values}
    right_dots = {value[:2]: value for value in right_values}
    kept = {value[:2]: value for value in uncovered(left_values, right_entries)}
    kept |= {value[:2]: value for value in uncovered(right_values, left_entries)}
    for dot in left_dots.keys() & right_dots.keys():
        kept[dot] = max(
            left_dots[dot],
            right_dots[dot],
            key=lambda value: head_bytes(value) + value.metadata + value.payload,
        )
    return packed(union(left_entries, right_entries), [kept[dot] for dot in sorted(kept)])


def discard(data: Buffer, covers: Entries) -> bytes:
    """Drop the values that ``covers`` has seen and raise ``seen`` to it.

    ``event(current, covers, ...)`` is ``discard(current, covers)`` followed by the new dot.
    """
    entries, values = decode(data)
    covered = checked_entries(covers)
    return packed(union(entries, covered), uncovered(values, covered))


def has_types(values: Iterable[Value]) -> bool:
    """Whether there is more than strings and tombstones (``typed``)."""
    return any(value.kind in TYPED for value in values)


def keep_newest(data: Buffer) -> bytes:
    """Keep only the newest value by (timestamp, actor), and all entries: last write wins (``lww``)."""
    entries, values = decode(data)
    if has_types(values):
        return bytes(data)
    return packed(entries, sorted(values, key=age)[-1:])


def prune(data: Buffer, horizon: int) -> bytes:
    """Purge tombstones older than ``horizon``, then drop entries as ``forget`` does.

    Returns ``b""`` if nothing is left. This is safe only if no replica can still return with a value that
    these tombstones replaced. The horizon is ten days by default.
    """
    check_uint64(horizon)
    entries, values = decode(data)
    kept = [value for value in values if value.flags != TOMBSTONE or value.stamp >= horizon]
    return packed(without_bare(entries, kept, horizon), kept)


def forget(data: Buffer, horizon: int) -> bytes:
    """Drop the entries without values, if the whole set is older than ``horizon``. Tombstones stay.

    Each restart of a node creates a new actor, so entries would accumulate without this. The whole set must
    be old, because an old entry may have lost its value to the newest write, and a replica that missed that
    write would bring the value back. This is safe only if no other copy holds a value below ``horizon``:
    always on a single node, and otherwise as for ``prune``.
    """
    check_uint64(horizon)
    entries, values = decode(data)
    return packed(without_bare(entries, values, horizon), values)


def without_bare(entries: Entries, values: Iterable[Value], horizon: int) -> list[tuple[int, int]]:
    """Drop the entries without values, if the whole set is older than ``horizon``."""
    if any(seen >= horizon for _, seen in entries):
        return list(entries)
    with_values = {value.actor for value in values}
    return [entry for entry in entries if entry[0] in with_values]


def ephemeral(actor: int) -> int:
    """An actor's second id, used for writes that can be purged without a trace once they expire.

    A write may use it if the write has an expiry, and everything that it replaces expires no later. A set
    whose actors are all ephemeral can be dropped when its last value has expired, because any older value
    that a replica still holds has expired too. Other sets must keep their entries, or an overwritten value
    might come back.

    Ephemeral ids begin with the 24 bits 5E 9A E1, and other actors must not.
    """
    check_uint64(actor)
    return EPHEMERAL_MARK << 40 | actor & (1 << 40) - 1


def all_gone_at(data: Buffer) -> int:
    """The expiry of the set's last value, in Unix milliseconds, if all its actors are ephemeral.

    It is 0 for a set without values, and -1 if an actor is not ephemeral or a value never expires.
    """
    entries, values = decode(data)
    if any(actor >> 40 != EPHEMERAL_MARK for actor, _ in entries):
        return -1
    times = [value.expires_at_ms for value in values]
    return -1 if -1 in times else max(times, default=0)


def next_expiry(data: Buffer, after_ms: int) -> int:
    """The earliest expiry after ``after_ms`` among the set's values; -1 for none."""
    return min(
        (value.expires_at_ms for value in decode(data)[1] if value.expires_at_ms > after_ms), default=-1
    )


def is_lasting_value(data: Buffer, visible_after: int) -> bool:
    """Whether a set is one untyped value above ``visible_after``, without expiry, and so holds no garbage."""
    check_uint64(visible_after)
    entries, values = decode(data)
    return len(entries) == 1 and [
        value.flags != TOMBSTONE
        and value.expires_at_ms < 0
        and value.stamp > visible_after
        and value.kind not in TYPED
        for value in values
    ] == [True]


def due(left: Buffer, met: Buffer, now_ms: int) -> int:
    """The expiry deadline to schedule for the newly written set ``left``: its earliest expiry, or -1.

    It is also -1 if a value of the previous set ``met`` expires between now and then, because that deadline
    is scheduled already.
    """
    first = min((value.expires_at_ms for value in decode(left)[1] if value.expires_at_ms >= 0), default=-1)
    known = [value.expires_at_ms for value in decode(met)[1] if value.expires_at_ms > now_ms]
    return -1 if min(known, default=first + 1) <= first else first


def context(data: Buffer) -> list[tuple[int, int]]:
    """The set's entries, which are the causal context of a reader."""
    return decode(data)[0]


def timestamp_max(data: Buffer) -> int:
    """The greatest timestamp in the entries, or 0 for the empty set."""
    return max((timestamp for _, timestamp in context(data)), default=0)


def age(value: Value) -> tuple[int, int]:
    """The sort key of last write wins. A greater key is a newer value."""
    return value.stamp, value.actor


def is_live(value: Value, now_ms: int) -> bool:
    return value.flags != TOMBSTONE and (value.expires_at_ms == -1 or value.expires_at_ms > now_ms)


def siblings(data: Buffer, visible_after: int, now_ms: int) -> list[Value]:
    """The live values above ``visible_after``, newest first by (timestamp, actor), without tombstones."""
    check_uint64(visible_after)
    check_time(now_ms)
    untyped = [value for value in decode(data)[1] if value.kind not in TYPED]
    live = [value for value in untyped if value.stamp > visible_after and is_live(value, now_ms)]
    return sorted(live, key=age, reverse=True)


def newest(data: Buffer, visible_after: int, now_ms: int) -> Value | None:
    """The value that a Redis GET returns: the newest above ``visible_after`` by (timestamp, actor).

    Returns None if that value is a tombstone or expired, or if there is none. So a tombstone that is newer
    than every value hides the older siblings.
    """
    check_uint64(visible_after)
    check_time(now_ms)
    above = [value for value in decode(data)[1] if value.stamp > visible_after and value.kind not in TYPED]
    value = max(above, key=age, default=None)
    return value if value is not None and is_live(value, now_ms) else None


def is_dead(data: Buffer) -> bool:
    """Whether a set holds no values other than tombstones. Expiry is ignored."""
    return all(value.flags == TOMBSTONE for value in decode(data)[1])


def mix(word: int) -> int:
    word ^= word >> 30
    word = word * 0xBF58476D1CE4E5B9 % 2**64
    word ^= word >> 27
    word = word * 0x94D049BB133111EB % 2**64
    return word ^ (word >> 31)


def fingerprint(digest: Buffer, data: Buffer) -> int:
    """Hash the key's digest and the dots of all values and tombstones to the uint64 that Merkle leaves sum.

    It is 0 exactly when there is no value, so a replica that has only entries equals one that has nothing.
    Nodes compare fingerprints, so the formula must not change. Start with ``h = 0``. For each word of
    digest[0:8], digest[8:16] (little-endian), then the actor and timestamp of each value in order, set ``h =
    mix((h ^ word) + 0x9E3779B97F4A7C15)``. A final 0 becomes 1. ``mix`` is the finaliser of splitmix64. It is
    not cryptographic, but starts from a digest that users cannot choose freely.

    Raises:
        ValueError: ``digest`` is shorter than 16 bytes.
    """
    raw = bytes(digest)
    if len(raw) < 16:
        raise ValueError(f"digest is too short: expected 16 bytes, got {len(raw)}")
    _, values = decode(data)
    if not values:
        return 0
    words = [int.from_bytes(raw[:8], "little"), int.from_bytes(raw[8:16], "little")]
    for value in values:
        words += [value.actor, value.stamp]
    state = 0
    for word in words:
        state = mix(((state ^ word) + 0x9E3779B97F4A7C15) % 2**64)
    return state or 1


def hidden_elements(
    digests: Buffer,
    name_lengths: Buffer,
    set_lengths: Buffer,
    names: bytes,
    sets: bytes,
    key: bytes,
    cleared_at: int,
) -> tuple[list[bytes], bytes]:
    """Return the digests and fingerprints (uint64 each) of a key's elements that ``cleared_at`` hides
    entirely.

    Args:
        digests, name_lengths, set_lengths, names, sets: The columns of a packed scan.
        key: The name of the key. The names of its elements begin with it.
    Raises:
        ValueError: The columns do not fit together.
        CorruptRecord: An element has no version set.
    """
    count = len(bytes(digests)) // 16
    if not len(bytes(name_lengths)) == len(bytes(set_lengths)) == 4 * count:
        raise ValueError("length arrays do not match the number of records")
    hidden, prints = [], b""
    lengths = zip(
        *(struct.unpack(f"<{count}I", column) for column in (name_lengths, set_lengths)), strict=True
    )
    for i, (name_bytes, set_bytes) in enumerate(lengths):
        if name_bytes > len(names) or set_bytes > len(sets):
            raise ValueError("declared record lengths exceed the buffer size")
        name, names, stored, sets = names[:name_bytes], names[name_bytes:], sets[:set_bytes], sets[set_bytes:]
        if stored and name != key and name.startswith(key) and timestamp_max(stored) <= cleared_at:
            hidden.append(bytes(digests)[16 * i : 16 * i + 16])
            prints += fingerprint(hidden[-1], stored).to_bytes(8, "little")
    return hidden, prints


def fingerprints(count: int, digests: Buffer, data: Buffer, offsets: Buffer) -> bytearray:
    """The fingerprint of each set ``data[offsets[i]:offsets[i + 1]]``, uint64 each; of no bytes it is 0.

    Args:
        offsets: int64, count + 1.
    Raises:
        ValueError: A buffer is short, or offsets do not ascend within ``data``.
        CorruptRecord: A version set is malformed.
    """
    names, sets, raw_offsets = bytes(digests), bytes(data), memoryview(offsets).cast("B")
    if count < 0 or len(names) < 16 * count or len(raw_offsets) < 8 * (count + 1):
        raise ValueError("digests and offsets do not match the number of version sets")
    at = struct.unpack_from(f"<{count + 1}q", raw_offsets)
    prints = bytearray()
    for i in range(count):
        if not 0 <= at[i] <= at[i + 1] <= len(sets):
            raise ValueError("offsets are unsorted or out of bounds")
        prints += fingerprint(names[16 * i : 16 * i + 16], sets[at[i] : at[i + 1]]).to_bytes(8, "little")
    return prints
