"""The payloads of PROOF calls, the messages of tombstone purging. ``leader.py`` describes the protocol.

The leader repeats a request until the member's reply says that the step is done.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from msgspec import field

from sadik.comms.messages import Packed, Unsigned
from sadik.members.proof_record import NO_PROOF, Proof
from sadik.node.data.items import Item

TIMEOUT_MS: Final = 10_000


class ProofStep(IntEnum):
    """A task for each member. A step may be repeated.

    The numbers are sent, so they must not change. They do not give the order of the steps.
    """

    REPORT = 0
    """Report the member's state, and do nothing else."""
    SUSPEND = 1
    """Purge no more tombstones until a new proof is complete."""
    DRAIN = 2
    """Wait until earlier requests have ended, their messages have arrived, and all hints are delivered."""
    GIVE_BACK = 3
    """Hand off and remove all keys of which the member is not a replica."""
    COMPARE = 4
    """Complete an anti-entropy round with a greater number than ``after``."""
    RECORD = 5
    """Remove the values deleted or expired at the time ``after``. Then sync, and store the proof."""
    FORGET = 6
    """Purge the tombstones below the proof's timestamp. All members have stored the proof by now."""
    CENSUS = 7
    """Note all stored records (``partial.py``), and remove the values deleted or expired at ``after``."""
    DISCARD = 8
    """Remove the hints for absent members that the proof makes obsolete."""
    CHECK = 9
    """Sent by a fallback during its DISCARD: asks a primary which of ``hints`` are obsolete."""


class ProofRequest(Packed, frozen=True):
    """A step for one member. A member in another epoch does no step but SUSPEND and CHECK.

    Attributes:
        epoch: The member's epoch in its reply to SUSPEND.
        after: In COMPARE, the last anti-entropy round that the member had begun before the step. In RECORD
            and CENSUS, the member's own Unix time in ms after the last DRAIN.
        directories: In FORGET, the ids of the data directories that have stored the proof. After a partial
            proof, a copy of one of them without the proof is refused as an old disk copy.
        hints: In CHECK, the hints to check.
    """

    step: ProofStep
    epoch: bytes = b""
    after: Unsigned = 0
    proof: Proof = NO_PROOF
    directories: Sequence[Unsigned] = ()
    hints: Sequence[Item] = ()

    @property
    def last_begun_round(self) -> int:
        """``after`` in COMPARE."""
        return self.after

    @property
    def drained_ms(self) -> int:
        """``after`` in RECORD and CENSUS."""
        return self.after


class ProofReply(Packed, frozen=True):
    """The state of a member.

    Attributes:
        waits: The reason why the step is not done. Empty means done, but only if ``epoch`` is the request's.
        epoch: Changes with every event that may undo an earlier step, such as a restart.
        cluster: A digest of the layout, of the members' names, and of those that are absent.
        wall_ms: The member's wall clock, in Unix ms.
        rounds: The number of the last anti-entropy round that the member has begun.
        hops: The number of rounds that a write may need to get from one replica to all others.
        recorded: The number of the last proof that the member has stored.
        lost_ms: The last time at which the member may have lost data; 0 for never.
        evicted: In the reply to SUSPEND: by cache bucket, the timestamp below which the member may have
            purged the tombstones of evictions.
        directory: The id of the member's data directory.
        obsolete: In the reply to CHECK, a flag for each hint.
        horizon: The timestamp below which some node may have purged tombstones by age (``horizon.py``).
    """

    waits: str
    epoch: bytes
    cluster: bytes
    wall_ms: Unsigned
    rounds: Unsigned
    hops: Unsigned
    recorded: Unsigned
    lost_ms: Unsigned
    evicted: dict[bytes, Unsigned] = field(default_factory=dict)
    directory: Unsigned = 0
    obsolete: bytes = b""
    horizon: Unsigned = 0
