"""The proofs of forgetting that a data directory has stored. They reveal an old copy of a disk.

Every member stores a proof before any member forgets deletes by it (``node/purging/leader.py``). So a
directory that lacks such a proof is an old copy. It may hold values whose deletes nobody remembers.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from sadik.comms.messages import Packed, Unsigned, decoded, encode
from sadik.members.persistence import reading

PROOFS: Final = "proofs"
"""The name of the stored value."""
OLD_COPY: Final = (
    "the data directory is an old copy: the other nodes have forgotten deletes that it lacks, so it would "
    "bring deleted data back. Move the directory away, and start with the same --node-id and a seed node. "
    "If you want the old data back, start once with --accept-old-copy"
)


class Proof(Packed, frozen=True, order=True):
    """A proof that every replica has every write that was made before ``stamp``.

    Proofs are ordered by their numbers, because clocks may be set back.
    """

    number: Unsigned
    stamp: Unsigned


NO_PROOF: Final = Proof(0, 0)


class GossipedProofs(Packed, frozen=True):
    """The part of a ``ProofRecord`` that gossip carries."""

    recorded: Proof
    forgotten: Proof

    def __post_init__(self) -> None:
        if self.recorded < self.forgotten:
            raise ValueError("a node forgets by a proof that it has not stored")


class _StoredProofs(Packed, frozen=True):
    recorded: Proof | None
    forgotten: Proof
    lost_ms: Unsigned


class ProofRecord:
    """The proofs of this node, kept over restarts.

    Args:
        stored: The last values given to ``store``, by name.
        store: Keeps a small value. Its StorageError ends ``record``, ``forget`` and ``save``.
    Attributes:
        recorded: The last proof that holds for this directory. A node that joins on an empty directory has
            None, and takes the proof of the first member that it hears.
        forgotten: The last proof by which some member forgets deletes.
        lost_ms: The last time at which this node may have lost data; 0 for never.
        accepts_old_copy: The operator wants this directory in the cluster even if it is an old copy.
    Raises:
        CorruptRecord: The stored value cannot be read.
    """

    def __init__(
        self, stored: Mapping[str, bytes], store: Callable[[str, bytes], None], *, is_founder: bool
    ) -> None:
        self._store = store
        self._saved = _StoredProofs(NO_PROOF, NO_PROOF, 0)
        if PROOFS in stored:
            with reading(PROOFS):
                self._saved = decoded(stored[PROOFS], _StoredProofs)
        self.recorded = self._saved.recorded if stored or is_founder else None
        self.forgotten = self._saved.forgotten
        self.lost_ms = self._saved.lost_ms
        self.accepts_old_copy = False

    def told(self) -> GossipedProofs | None:
        return None if self.recorded is None else GossipedProofs(self.recorded, self.forgotten)

    def hear(self, told: GossipedProofs) -> bool:
        """Learn the proofs of a member. Returns False if they show that this directory is an old copy."""
        if self.recorded is None or (self.accepts_old_copy and self.recorded < told.forgotten):
            self.recorded = told.recorded
        if self.recorded < told.forgotten:
            return False
        self.forgotten = max(self.forgotten, told.forgotten)
        return True

    def record(self, proof: Proof) -> None:
        self.recorded = proof
        self.save()

    def forget(self, proof: Proof) -> None:
        self.forgotten = proof
        self.save()

    def note_loss(self, now_ms: int) -> None:
        """Note that this node may have lost data. The next ``save`` stores the time."""
        self.lost_ms = now_ms

    def save(self) -> None:
        """Store the record if it has changed."""
        now = _StoredProofs(self.recorded, self.forgotten, self.lost_ms)
        if now != self._saved:
            self._store(PROOFS, encode(now))
            self._saved = now
