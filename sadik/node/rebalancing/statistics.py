"""The statistics of one node's part in a rebalancing, for operators and metrics.

Nodes send them to each other, also between releases. So add a field only at the end and with a default, and
rename none.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from sadik.node.background import WorkProgress
from sadik.node.usage import Amount, Usage

_ByBucket = dict[bytes, Amount]
"""An alias, because a field hides the type ``bytes`` inside the class."""


@dataclass(frozen=True, slots=True)
class RebalancingStatistics:
    """A snapshot of one node's progress in a rebalancing.

    The counts are those of the current or last layout change. They start from 0 after a restart, but
    partitions that were copied before still count as done. ``partitions_total`` and ``bytes_total`` are the
    amounts to expect. The other fields that end in ``_total`` are cumulative counters.

    Attributes:
        step: ``copying``: new replicas get the data; ``switching``: reads go to the new replicas;
            ``settled``: only the new layout is in force.
        partitions_total: The partitions that this node receives.
        partitions_done: The number of those that it has received completely.
        keys: The keys received by copying in this rebalancing.
        bytes: The bytes received by copying in this rebalancing.
        bytes_total: An estimate of all bytes that this node receives.
        bytes_per_second: The recent rate of copying.
        bytes_per_second_max: This node's rate limit; 0 for none.
        surplus: Former partitions that are not cleaned up yet.
        error: The reason why the rebalancing waits, or empty.
        partition_bytes: The mean size of the partitions of which this node is a replica.
        keys_received_total: By copying, since the process started.
        bytes_received_total: By copying, since the process started.
        bytes_given_back_total: Removed by cleanup, since the process started.
        usage: The node's capacity and total data. None from older releases.
        work: The progress of the node's other long-running background work.
        buckets: The amount of data in each bucket that the request names. Empty from older releases.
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
