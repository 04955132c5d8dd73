"""Election timers of one strongly consistent bucket (``bucket.py``). Safety does not depend on them.

A replica that has lost its leader waits in proportion to its *rank*, which is the number of live replicas
that are preferred as leader. It holds no election while it lacks links to a majority, and it retries a failed
election with exponential back-off.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple, Protocol

from sadik.comms.time_limits import TimeLimits
from sadik.env.entropy import Entropy, random_uint64
from sadik.features.consistent import voting
from sadik.features.consistent.hard_state import HardState
from sadik.ids import NodeId

NEVER_NS: Final = 1 << 63
RANK_NS: Final = 300_000_000
"""A replica waits this long for each better-ranked replica."""
_RETRY_NS: Final = 250_000_000
"""The minimum time between two elections of a replica. Up to twice as much is added as jitter."""
_BACKOFF_MAX_NS: Final = 4_000_000_000
"""The longest back-off after consecutive failed elections."""
_YIELD_NS: Final = 1_000_000_000
"""A replica holds no election for this long after it has answered another candidate."""
_CUT_OFF: Final = -1
"""The rank of a replica that has no links to a majority."""


class ElectionHost(Protocol):
    """The part of ``StrongBucket`` that ``ElectionSchedule`` uses."""

    me: NodeId
    hard_state: HardState
    limits: TimeLimits
    assigned: list[tuple[NodeId, ...]]
    degraded: Collection[NodeId]

    def is_up(self, node: NodeId) -> bool: ...


class DueElections(NamedTuple):
    """The partitions in which this node has no role, classified by whether an election is due.

    Attributes:
        now: The partitions for which this node should hold an election now.
        cut_off: The partitions of which this node is a replica, but reaches no majority.
        next_ns: The earliest time at which an election is due in any other partition.
    """

    now: list[int]
    cut_off: list[int]
    next_ns: int


class ElectionSchedule:
    """Decides when this node holds an election in each partition of one bucket.

    Attributes:
        vacant: The partitions in which this node has no role, and may be a replica.
        leaderless: The partitions in which this replica has failed to find a leader, or reaches no majority.
    """

    def __init__(self, bucket: ElectionHost, entropy: Entropy, now_ns: int) -> None:
        self.vacant: set[int] = set()
        self.leaderless: set[int] = set()
        self._bucket = bucket
        self._entropy = entropy
        # A rank's delay starts at ``_since_ns`` or at the partition's ``_free_ns``, whichever is later.
        self._since_ns = now_ns
        self._free_ns = [0] * len(bucket.hard_state.cursors)
        self._failures = self._backoff_ns = 0

    def restart(self, now_ns: int) -> None:
        """Restart the delays, so that replicas of a better rank can hold their elections first."""
        self._since_ns = now_ns

    def on_cluster_change(self) -> None:
        """Reset the back-off, because a changed link or layout may let a failed election succeed."""
        self._failures = self._backoff_ns = 0

    def free(self, partitions: Iterable[int], now_ns: int) -> None:
        """Start the rank delay of some partitions at the given time."""
        for partition in partitions:
            self._free_ns[partition] = now_ns

    def yield_to_candidate(self, partitions: Iterable[int], now_ns: int) -> None:
        """Leave some partitions to another candidate for a while."""
        self.free(partitions, now_ns + _YIELD_NS + self._bucket.limits.extra_ns(2))

    def on_failed(self, partitions: Collection[int], now_ns: int) -> None:
        """Back off after an election has failed to win some partitions."""
        # The back-off grows only if all these partitions were leaderless before. A first failure resets it.
        self._failures = self._failures + 1 if self.leaderless.issuperset(partitions) else 0
        self.leaderless.update(partitions)
        self.free(partitions, now_ns + _RETRY_NS + random_uint64(self._entropy) % (2 * _RETRY_NS))
        self._backoff_ns = now_ns + min(_RETRY_NS << min(self._failures, 8), _BACKOFF_MAX_NS)

    def due(self, now_ns: int) -> DueElections:
        """Classify the vacant partitions, and stop tracking those of which this node is no replica."""
        bucket, hard_state = self._bucket, self._bucket.hard_state
        due_now: list[int] = []
        cut_off: list[int] = []
        next_ns, rank_ns = NEVER_NS, RANK_NS + bucket.limits.extra_ns()
        ranks: dict[object, int | None] = {}
        for partition in sorted(self.vacant):
            state = (
                bucket.assigned[partition],
                hard_state.cursors[partition],
                hard_state.conditions[partition],
            )
            if state not in ranks:
                ranks[state] = self._rank(partition)
            if (rank := ranks[state]) is None:
                self.vacant.discard(partition)
                self.leaderless.discard(partition)
            elif rank == _CUT_OFF:
                cut_off.append(partition)
            else:
                at_ns = max(self._since_ns, self._free_ns[partition]) + rank * rank_ns
                if partition in self.leaderless:
                    at_ns = max(at_ns, self._backoff_ns)
                if at_ns <= now_ns:
                    due_now.append(partition)
                else:
                    next_ns = min(next_ns, at_ns)
        return DueElections(due_now, cut_off, next_ns)

    def _rank(self, partition: int) -> int | None:
        """The number of replicas whose turn comes before this node's; None if this node is no replica."""
        bucket = self._bucket
        assigned, sets = bucket.assigned[partition], bucket.hard_state.cursors[partition].voters
        voters = voting.nodes_of(sets)
        replicas = list(dict.fromkeys([*assigned, *voters]))
        if bucket.me not in replicas or not assigned:
            return None
        # A former replica stays eligible as a voter, unless it has no complete copy (``cleanup.py``).
        if bucket.me not in assigned and bucket.hard_state.conditions[partition] == voting.INCOMPLETE:
            return None
        # The voters that this replica knows of may be outdated, so a majority of any one set may suffice.
        if not any(
            reaches_majority(bucket, nodes) for nodes in (assigned, *(dict(voter_set) for voter_set in sets))
        ):
            return _CUT_OFF
        live = [node for node in replicas if bucket.is_up(node)]
        # Voters go first, because only they start a ballot (``election.py``), and among them the healthy
        # ones. The sort is stable, so the order of preference decides the rest.
        live.sort(key=lambda node: (bool(voters) and node not in voters, node in bucket.degraded))
        return live.index(bucket.me)


def reaches_majority(bucket: ElectionHost, nodes: Collection[NodeId]) -> bool:
    """Whether this node has links to a majority of some nodes, itself included."""
    return 2 * sum(map(bucket.is_up, nodes)) > len(nodes)
