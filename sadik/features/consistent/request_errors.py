"""The errors of client requests that a strongly consistent partition cannot serve.

A ``Misrouted`` error means that nothing was done, so the request may be retried, possibly at a new leader.
A flush or a restore also raises it when it is partly done, because it is safe to repeat. ``LeaderRequests``
keeps that outcome from clients.

The last clause of each message, after a semicolon, tells the outcome. ``errors.cause_of`` removes it.
"""

from __future__ import annotations

from typing import Final

from sadik.errors import Misrouted, QuorumMissed, Unavailable
from sadik.features.consistent import voting
from sadik.features.consistent.bucket import StrongBucket
from sadik.features.consistent.voting import INCOMPLETE, INTACT

LEADER_CHANGED: Final = "the partition's leader has just changed; nothing was done"
"""The error message for a request whose term has ended."""


def _missing_majority_error(bucket: StrongBucket, partition: int) -> QuorumMissed | None:
    """Return a quorum error if too few replicas are reachable to elect a leader, or else None."""
    cursor = bucket.hard_state.cursors[partition]
    # A voter knows whose votes an election needs. Any other node may know outdated voters, or none, and goes
    # by the layout.
    is_voter = (
        bucket.me in voting.nodes_of(cursor.voters) and bucket.hard_state.conditions[partition] != INCOMPLETE
    )
    sets = (
        [[voter.node for voter in voter_set] for voter_set in cursor.voters]
        if is_voter
        else [bucket.assigned[partition]]
    )
    for nodes in sets:
        # A sole replica that is shutting down has no successor, so requests must not wait for one.
        is_sole_and_resigned = bucket.has_resigned and len(sets) == 1 and list(nodes) == [bucket.me]
        down = [node for node in nodes if is_sole_and_resigned or not bucket.is_up(node)]
        needed = len(nodes) // 2 + 1
        if len(nodes) - len(down) < needed:
            return QuorumMissed(
                f"{len(nodes) - len(down)} of {needed} replicas of the strongly consistent "
                "partition can be reached; "
                "nothing was done",
                required=needed,
                reasons=tuple((str(node), "down") for node in down),
            )
    return None


def no_leader(bucket: StrongBucket, partition: int) -> Unavailable:
    """Return the error for a request on a partition that currently has no reachable leader."""
    if (shortage := _missing_majority_error(bucket, partition)) is not None:
        return shortage
    text = f"partition {partition} of the strongly consistent bucket currently has no leader"
    # Without an intact copy, the election waits for all members, even those that hold no data.
    if bucket.hard_state.conditions[partition] != INTACT and (
        down := [node for node in sorted(bucket.members()) if not bucket.is_up(node)]
    ):
        text += f", and {', '.join(down)} cannot be reached"
    return Misrouted(f"{text}; nothing was done")


def with_outcome(error: Unavailable, *, wrote: bool) -> Unavailable:
    """Extend the error of an unconfirmed request with whether it may have been applied."""
    text = f"{error}; {'may have been applied' if wrote else 'nothing was read'}"
    if not isinstance(error, QuorumMissed):
        return Unavailable(text, maybe_applied=wrote)
    return QuorumMissed(
        text, maybe_applied=wrote, required=error.required, received=error.received, reasons=error.reasons
    )
