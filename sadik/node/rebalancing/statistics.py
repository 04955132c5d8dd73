"""The statistics of one node's part in a move."""

from __future__ import annotations

from dataclasses import dataclass, field

from sadik.node.background import WorkProgress
from sadik.node.room import Amount, Usage

_ByBucket = dict[bytes, Amount]
"""An alias, because a field hides the type ``bytes`` inside the class."""


@dataclass(frozen=True, slots=True)
class MoveStatistics:
    """A snapshot of one node's progress in a move.

    The figures are those of the current or last change of the layout. They start from 0 after a restart, but
    partitions that were copied before still count as done.

    Attributes:
        step: ``copying``: new replicas get the data; ``switching``: reads go to the new replicas;
            ``settled``: the new layout alone counts.
        partitions_total: Partitions that the move brings to this node.
        partitions_done: Those of them of which it has all data.
        keys: Received by copying in this move.
        bytes: Received by copying in this move.
        bytes_total: An estimate of all bytes that the move brings to this node.
        bytes_per_second: The recent rate of copying.
        bytes_per_second_max: The limit in force here; 0: none.
        surplus: Former partitions that are not cleaned up yet.
        error: The reason why the move waits, or empty.
        partition_bytes: Stored for each partition that it is a replica of, on average.
        keys_received_total: By copying, since the process started.
        bytes_received_total: By copying, since the process started.
        bytes_given_back_total: Removed by cleanup, since the process started.
        usage: The room and all data of the node. None from earlier versions.
        work: The node's other work on many keys.
        buckets: The data of the buckets that the request names. Empty from earlier versions.
    """

    step: str = "settled"
    partitions_total: int = 0
    partitions_done: int = 0
    keys: int = 0
    bytes: int = 0
    bytes_total: int = 0
    bytes_per_second: int = 0
    bytes_per_second_max: int = 0
    surplus: int = 0
    error: str = ""
    partition_bytes: int = 0
    keys_received_total: int = 0
    bytes_received_total: int = 0
    bytes_given_back_total: int = 0
    usage: Usage | None = None
    work: tuple[WorkProgress, ...] = ()
    buckets: _ByBucket = field(default_factory=dict)
