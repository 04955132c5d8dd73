"""The tombstone purge proofs that a data directory has stored, which expose an old copy of a disk.

Every member stores a proof before any member purges tombstones by it (``node/purging/leader.py``). So a
directory that lacks such a proof is an old copy, such as a disk snapshot. It may hold values whose tombstones
are purged everywhere. Gossip carries the proofs, and ``membership.py`` refuses an old copy. A *partial*
proof, made while some members were absent, binds only the directories that took part in it.

Version 0.4.0 neither gossips nor preserves partial proofs. It does both for the last full proof, whose
timestamp no version needs after a restart. That timestamp is therefore overwritten on disk with the number of
any later partial proof, so that a downgraded node can still be distinguished from an old copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from msgspec import field

from sadik.comms.messages import Packed, Unsigned, decoded, encode
from sadik.members.persistence import reading

PROOFS: Final = "proofs"
"""The name of the stored value."""
OLD_COPY: Final = (
    "the data directory is an old copy: the other nodes have purged tombstones that it lacks, so it would "
    "bring deleted data back. Move the directory away, and start with the same --node-id and a seed node. "
    "If you want the old data back, start once with --accept-old-copy"
)


class Proof(Packed, frozen=True, order=True):
    """A proof that every replica has every write that was made before ``timestamp``.

    Proofs are ordered by their numbers, because clocks may be set back.
    """

    number: Unsigned
    stamp: Unsigned


NO_PROOF: Final = Proof(0, 0)
_PARTIAL_BASE: Final = 1 << 62
"""This plus a partial proof's number replaces a timestamp. It exceeds all real ones, and must not change."""


def _last_number(recorded: Proof, partial: Proof) -> int:
    """Return the number of the last proof of either kind that a directory has stored."""
    return max(recorded.number, recorded.stamp - _PARTIAL_BASE, partial.number)


class GossipedProofs(Packed, frozen=True):
    """The part of a ``ProofRecord`` that gossip carries."""

    recorded: Proof
    forgotten: Proof
    partial: Proof = NO_PROOF
    purged_with: dict[Unsigned, Proof] = field(default_factory=dict)
    horizon: Unsigned = 0

    def __post_init__(self) -> None:
        if self.recorded < self.forgotten:
            raise ValueError(
                "invalid tombstone purge record: the purged position is ahead of the stored position"
            )


class _StoredProofs(Packed, frozen=True):
    recorded: Proof | None
    forgotten: Proof
    lost_ms: Unsigned
    partial: Proof = NO_PROOF
    purged_with: dict[Unsigned, Proof] = field(default_factory=dict)
    horizon: Unsigned = 0
    is_alone: bool = False


class ProofRecord:
    """The proofs of this node, kept over restarts.

    Args:
        stored: The last values given to ``store``, by name.
        store: Keeps a small value. Its StorageError ends ``record``, ``note_purge`` and ``save``.
        directory: The id of this data directory.
    Attributes:
        recorded: The last full proof that holds for this directory. A node that joins on an empty directory
            has None, and adopts the proof of the first member that it gossips with.
        forgotten: The last full proof by which some member purges tombstones.
        partial: The last partial proof that this directory has stored.
        purged_with: By directory, the last partial proof in which it took part, and by which some member
            purges. A later full proof removes the entry.
        horizon: Some member has purged below this timestamp without a proof: by age, or as a single node.
        is_alone: This node is the only replica of its keys, and purges at once. The flag is stored, so that
            ``horizon`` is raised even if the node crashes while others join it.
        lost_ms: The last time at which this node may have lost data; 0 for never.
        accepts_old_copy: The operator wants this directory in the cluster even if it is an old copy.
    Raises:
        CorruptRecord: The stored value cannot be read.
    """

    def __init__(
        self,
        stored: Mapping[str, bytes],
        store: Callable[[str, bytes], None],
        *,
        is_founder: bool,
        directory: int = 0,
    ) -> None:
        self._store, self._directory = store, directory
        self._saved = _StoredProofs(NO_PROOF, NO_PROOF, 0)
        if PROOFS in stored:
            with reading(PROOFS):
                self._saved = decoded(stored[PROOFS], _StoredProofs)
        self.recorded = self._saved.recorded if stored or is_founder else None
        self.forgotten = self._saved.forgotten
        self.lost_ms = self._saved.lost_ms
        self.horizon, self.is_alone = self._saved.horizon, self._saved.is_alone
        carried = Proof((self.recorded or NO_PROOF).stamp - _PARTIAL_BASE, 0)
        self.partial, self.purged_with = max(self._saved.partial, carried), self._saved.purged_with
        self.accepts_old_copy = self._has_gossiped = False

    @property
    def number(self) -> int:
        """The highest proof number known here. It includes those that downgraded members do not report."""
        purged = max(self.purged_with.values(), default=NO_PROOF)
        return max(_last_number(self.recorded or self.forgotten, self.partial), purged.number)

    @property
    def has_partial_purge(self) -> bool:
        """True if some member has purged by a partial proof that no full proof covers yet."""
        return bool(self.purged_with)

    @property
    def purged_anywhere(self) -> int:
        """The timestamp below which some member may have purged tombstones."""
        return max(proof.stamp for proof in (self.forgotten, *self.purged_with.values()))

    @property
    def purged_here(self) -> int:
        """The timestamp below which this directory may have purged tombstones."""
        return max(self.forgotten.stamp, self.purged_with.get(self._directory, NO_PROOF).stamp)

    def to_gossip(self) -> GossipedProofs | None:
        """Return the proofs to gossip; None until this directory has adopted one."""
        if self.recorded is None:
            return None
        return GossipedProofs(self.recorded, self.forgotten, self.partial, self.purged_with, self.horizon)

    def merge(self, gossiped: GossipedProofs) -> bool:
        """Learn the proofs of a member. Returns False if they show that this directory is an old copy."""
        needed = gossiped.purged_with.get(self._directory, NO_PROOF)
        if self.recorded is None or (self.accepts_old_copy and self.recorded < gossiped.forgotten):
            self.recorded = gossiped.recorded
        if self.accepts_old_copy:
            self.partial = max(self.partial, needed)
        if self.recorded < gossiped.forgotten or _last_number(self.recorded, self.partial) < needed.number:
            return False
        self.forgotten, self._has_gossiped = max(self.forgotten, gossiped.forgotten), True
        self._merge_purged_with(gossiped.purged_with)
        self.raise_horizon(gossiped.horizon)
        return True

    def raise_horizon(self, timestamp: int) -> None:
        """Note a purge without a proof, unless a proof covers it. The next ``save`` stores it."""
        if timestamp > max(self.horizon, self.forgotten.stamp):
            self.horizon = timestamp

    def note_alone(self, is_alone: bool, written: int) -> None:
        """Note whether this node holds its keys alone. All its writes are below the timestamp ``written``."""
        if self.is_alone and not is_alone:
            self.raise_horizon(written)
        self.is_alone = is_alone

    def is_old_copy(self, directory: int, gossiped: GossipedProofs) -> bool:
        """Return True if another member's directory lacks a proof in which it took part."""
        needed = self.purged_with.get(directory, NO_PROOF)
        return (
            gossiped.recorded < self.forgotten
            or _last_number(gossiped.recorded, gossiped.partial) < needed.number
        )

    def record(self, proof: Proof) -> None:
        self.recorded = proof
        self.save()

    def note_purge(self, proof: Proof) -> None:
        """Store that tombstones are now purged by a full proof."""
        self.forgotten = proof
        self._merge_purged_with({})
        self.save()

    def record_partial(self, proof: Proof) -> None:
        # An old copy that starts in isolation must not catch up by proofs of its own.
        self.partial = proof if self._has_gossiped else Proof(self.partial.number, proof.stamp)
        self.save()

    def note_partial_purge(self, directories: Iterable[int]) -> None:
        """Store that tombstones are now purged by the last partial proof, in which these took part."""
        self._merge_purged_with(dict.fromkeys(directories, self.partial))
        self.save()

    def _merge_purged_with(self, purged_with: Mapping[int, Proof]) -> None:
        latest, full = dict(sorted([*self.purged_with.items(), *purged_with.items()])), self.forgotten
        self.purged_with = {
            directory: proof
            for directory, proof in latest.items()
            if proof > full or proof.stamp > full.stamp
        }

    def note_loss(self, now_ms: int) -> None:
        """Note that this node may have lost data. The next ``save`` stores the time."""
        self.lost_ms = now_ms

    def save(self) -> None:
        """Store the record if it has changed."""
        recorded = self.recorded
        if recorded is not None and self.partial.number > recorded.number:
            recorded = Proof(recorded.number, _PARTIAL_BASE + self.partial.number)
        current = _StoredProofs(
            recorded,
            self.forgotten,
            self.lost_ms,
            self.partial,
            self.purged_with,
            self.horizon,
            self.is_alone,
        )
        if current != self._saved:
            self._store(PROOFS, encode(current))
            self._saved = current
