"""Version sets as immutable Python values. They wrap the ``versions`` kernel, which nodes call directly.

    >>> from sadik.causality import VersionSet
    >>> blind = VersionSet().event(actor=1, stamp=10, payload=b"milk")
    >>> read = blind.context
    >>> both = blind.event(actor=1, stamp=11, payload=b"eggs", covers=())
    >>> [value.payload for value in both.values]
    [b'milk', b'eggs']
    >>> after = both.event(actor=1, stamp=12, payload=b"milk, bread", covers=read)
    >>> [value.payload for value in after.values]
    [b'eggs', b'milk, bread']

A version set is a dotted version vector set. In the example, two concurrent writes went through one server,
and both are kept as siblings. A plain vector clock of server ids would lose one of them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeAlias

from sadik.arguments import several
from sadik.causality.vclock import VectorClock, clock_of_entries
from sadik.kernels import versions

if TYPE_CHECKING:
    from sadik.kernels.reference.versions import Value
else:
    Value = versions.Value

Entries: TypeAlias = "versions.Entries"

__all__ = ["Entries", "Value", "VersionSet"]


@dataclass(frozen=True, slots=True)
class VersionSet:
    """One replica's state of one key: the writes that it has seen, and the values that are not replaced.

    Equal sets have equal bytes. Rules and errors are those of ``sadik.kernels.versions``.

    Args:
        encoded: The set's bytes; ``b""`` for nothing known.
    Raises:
        CorruptRecord: The bytes are no version set.
    """

    encoded: bytes = b""

    def __post_init__(self) -> None:
        versions.validate(self.encoded)

    @classmethod
    def of(cls, entries: Entries, values: list[Value] | tuple[Value, ...] = ()) -> VersionSet:
        """Make a version set from sorted entries and values."""
        return cls(versions.encode(several(entries, "entries"), several(values, "values")))

    @property
    def entries(self) -> list[tuple[int, int]]:
        """The version vector: each actor with the latest timestamp seen from it, sorted by actor."""
        return versions.context(self.encoded)

    @property
    def context(self) -> list[tuple[int, int]]:
        """The writes that a reader of this set has seen. Pass them to ``event`` as ``covers``."""
        return versions.context(self.encoded)

    @property
    def clock(self) -> VectorClock:
        """The entries as a vector clock. An actor's counter is the timestamp of its latest known write."""
        return clock_of_entries(self.entries)

    @property
    def values(self) -> list[Value]:
        """All values, including tombstones and expired ones, sorted by actor and timestamp."""
        return versions.decode(self.encoded)[1]

    def event(
        self,
        *,
        actor: int,
        stamp: int,
        payload: bytes = b"",
        covers: Entries | None = None,
        deleted: bool = False,
        expires_at_ms: int = -1,
    ) -> VersionSet:
        """This set after a write or a delete.

        ``covers=None`` replaces all values, and ``()`` replaces none.
        """
        if covers is not None:
            several(covers, "covered entries")
        flags = versions.TOMBSTONE if deleted else 0
        return VersionSet(
            versions.event(
                self.encoded, covers, actor, stamp, flags=flags, expires_at_ms=expires_at_ms, payload=payload
            )
        )

    def merge(self, other: VersionSet) -> VersionSet:
        """The merge of both sets: all their entries, and the values that neither has replaced."""
        return VersionSet(versions.merge(self.encoded, other.encoded))

    def discard(self, covers: Entries) -> VersionSet:
        """This set after learning that everything in ``covers`` is obsolete."""
        return VersionSet(versions.discard(self.encoded, several(covers, "covered entries")))

    def keep_newest(self) -> VersionSet:
        """This set with only its newest value: the last writer wins."""
        return VersionSet(versions.keep_newest(self.encoded))

    def prune(self, horizon: int) -> VersionSet:
        """This set without entries and tombstones older than ``horizon``."""
        return VersionSet(versions.prune(self.encoded, horizon))

    def siblings(self, now_ms: int, floor: int = 0) -> list[Value]:
        """Return the live values above the flush timestamp ``floor``, the newest first."""
        return versions.siblings(self.encoded, floor, now_ms)

    def newest(self, now_ms: int, floor: int = 0) -> Value | None:
        """The newest live value, or None."""
        return versions.newest(self.encoded, floor, now_ms)

    def descends(self, other: VersionSet) -> bool:
        """True when this set has seen all that ``other`` has: merging ``other`` changes nothing."""
        return versions.merge(self.encoded, other.encoded) == self.encoded

    def __or__(self, other: VersionSet) -> VersionSet:
        return self.merge(other)

    def __repr__(self) -> str:
        return f"VersionSet.of({self.entries!r}, {[tuple(value) for value in self.values]!r})"
