"""The keys and values of an RDB file, without their encodings. All times are Unix times in milliseconds."""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct, field

from sadik.errors import SadikError

EntryId: TypeAlias = tuple[int, int]
"""The milliseconds and the sequence number of a stream's entry."""
NO_CONSUMER: Final = b""
"""The name of the consumer that gets the pending entries which XNACK has released."""


class RdbError(SadikError):
    """The input is damaged or has an unknown format, or a format cannot hold a value."""


class UnreadableRdbError(RdbError):
    """The input cannot be read beyond ``offset``. ``db_and_key`` names the key at that offset, if any."""

    db_and_key: tuple[int, bytes] | None = None

    def __init__(self, reason: str, offset: int) -> None:
        super().__init__(f"at offset {offset}: {reason}")
        self.reason = reason
        self.offset = offset


class OversizedRdbError(UnreadableRdbError):
    """A value would take more memory than the caller allows."""


class RdbList(Struct, gc=False):
    items: list[bytes]


class RdbSet(Struct, gc=False):
    members: list[bytes]


class RdbSortedSet(Struct, gc=False):
    scores: dict[bytes, float]


class RdbHash(Struct, gc=False):
    """A hash. ``expiries`` has only the fields that expire."""

    fields: dict[bytes, bytes]
    expiries: dict[bytes, int] = field(default_factory=dict)


class RdbPending(Struct, gc=False):
    """An entry that is delivered and not acknowledged."""

    id: EntryId
    consumer: bytes
    delivered_at_ms: int
    deliveries: int


class RdbConsumer(Struct, gc=False):
    """A consumer of a group. ``active_at_ms`` is -1 if it has never got an entry."""

    name: bytes
    seen_at_ms: int
    active_at_ms: int


class RdbGroup(Struct, gc=False):
    """A consumer group. ``entries_read`` is -1 if it is unknown, and ``pending`` is sorted by id."""

    name: bytes
    last_id: EntryId
    entries_read: int = -1
    consumers: list[RdbConsumer] = field(default_factory=list)
    pending: list[RdbPending] = field(default_factory=list)


class RdbStream(Struct, gc=False):
    """A stream, which may be empty. Each entry has its id, and alternating fields and values."""

    entries: list[tuple[EntryId, list[bytes]]]
    last_id: EntryId
    entries_added: int
    max_deleted_id: EntryId = (0, 0)
    groups: list[RdbGroup] = field(default_factory=list)


RdbValue: TypeAlias = bytes | RdbList | RdbSet | RdbSortedSet | RdbHash | RdbStream
"""Any value of a key. Counters, bitmaps and HyperLogLogs are strings, as in Redis."""


def is_empty(value: RdbValue) -> bool:
    """True for a collection that does not exist, because it has no element."""
    if isinstance(value, (bytes, RdbStream)):
        return False
    if isinstance(value, RdbList):
        return not value.items
    if isinstance(value, RdbSet):
        return not value.members
    return not (value.fields if isinstance(value, RdbHash) else value.scores)


class RdbKey(Struct, gc=False):
    """A key of a file. Its expiry may have passed."""

    db: int
    key: bytes
    value: RdbValue
    expires_at_ms: int | None = None


class RdbSkipped(Struct, gc=False):
    """A part of an RDB file that the reader skips, such as a value of a module.

    Attributes:
        what: Printable text without the key, such as "a value of the module type ReJSON-RL".
        key: The key that the part belongs to, if any.
    """

    what: str
    db: int = 0
    key: bytes | None = None
