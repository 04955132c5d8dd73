"""Election timers of one strongly consistent bucket (``bucket.py``). Safety does not depend on them.

A replica that has lost its leader waits in proportion to its *rank*, which is the number of live replicas
that are preferred as leader. It holds no election while it lacks links to a majority, and it retries a failed
election with exponential back-off.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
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
"""The delay after ``on_failed``, and the first back-off. The delay gets up to twice as much as jitter."""
_BACKOFF_MAX_NS: Final = 4_000_000_000
"""The longest back-off after consecutive failed elections."""
_YIELD_NS: Final = 1_000_000_000
"""A replica holds no election for this long after it has answered another candidate."""
_JUST_LEFT_NS: Final = 50_000_000
"""``has_leader_just_left`` is true for this long."""
_CUT_OFF: Final = -1
"""The rank of a replica that has no links to a majority."""


class ElectionHost(Protocol):
    """The part of ``StrongBucket`` that ``ElectionSchedule`` uses.

    Attributes:
        assigned: By partition, the replicas in the layout, with the preferred leader first. They are empty
            before the first view.
        degraded: The nodes that should not lead, because they are slow or unhealthy.
    """

    me: NodeId
    hard_state: HardState
    limits: TimeLimits
    assigned: list[tuple[NodeId, ...]]
    degraded: Collection[NodeId]

    def is_up(self, node: NodeId) -> bool:
        """Return True if there is a link to a node, and always for ``me``."""


class _Classified(NamedTuple):
    """The partitions in which this node has no role, classified by whether an election is due.

    Attributes:
        due: The partitions for which this node should hold an election now.
        cut_off: The partitions of which this node is a replica, but reaches no majority.
        next_ns: The earliest time at which an election is due in any other partition.
    """

    due: list[int]
    cut_off: list[int]
    next_ns: int


class ElectionSchedule:
    """Decides when this node holds an election in each partition of one bucket.

    Only *vacant* partitions, in which this node has no role, have a timer. ``bucket.py`` calls:

    event                          calls, in this order
    a role ends                    on_vacant
    it promises another's ballot   on_vacant if that ends a role, yield_to_candidate
    an election is due             take_due, on_role
    its election has failed        on_vacant, on_failed
    it leads or follows            on_role
    a new view                     on_layout if the replicas have changed, restart, on_cluster_change

    The order matters, because ``on_vacant``, ``yield_to_candidate`` and ``on_failed`` each overwrite the
    start of a partition's delay. Called last, ``on_vacant`` would erase the yield or the jitter.

    Attributes:
        leaderless: The partitions in which this replica's election has failed, or it reaches no majority.
            They stay in the set during further elections, until this node leads or follows. The back-off
            applies to them, and non-replicas are told to avoid this node.
        check_ns: ``take_due`` need not be called before this time, which may be ``NEVER_NS``. Each method
            that can make an election due earlier must reset it to 0, or an idle bucket would stay without a
            leader. Those that only postpone one need not.
    """

    def __init__(self, bucket: ElectionHost, entropy: Entropy, now_ns: int) -> None:
        self.leaderless: set[int] = set()
        self.check_ns = 0
        self._bucket = bucket
        self._entropy = entropy
        # The partitions in which this node has no role, and may be a replica.
        self._vacant: set[int] = set()
        # A rank's delay starts at ``_since_ns`` or at the partition's own time, whichever is later.
        self._since_ns = now_ns
        self._delay_start_ns = [0] * len(bucket.hard_state.cursors)
        # One back-off serves all leaderless partitions. ``_failures`` is its exponent.
        self._failures = self._backoff_until_ns = 0
        self._just_left_until_ns = 0
        # An election is due, but the node is at its limit of concurrent elections. ``check_ns`` stays in the
        # past meanwhile, so each tick tries again.
        self._is_queued = False

    def restart(self, now_ns: int) -> None:
        """Restart the delays, so that replicas of a better rank can hold their elections first."""
        self._since_ns = now_ns

    def on_cluster_change(self) -> None:
        """Reset the back-off, because a changed link or layout may let a failed election succeed."""
        self._failures = self._backoff_until_ns = self.check_ns = 0

    def suspend(self) -> None:
        """Ask for no further checks until the next vacancy or change of the cluster."""
        self.check_ns = NEVER_NS

    def on_layout(self, vacant: Iterable[int]) -> None:
        """Track all partitions without a role again, because this node may have become their replica."""
        self._vacant = set(vacant)
        self.check_ns = 0

    def on_vacant(self, partitions: Collection[int], now_ns: int) -> None:
        """Start the rank delay of partitions in which this node has given up its role."""
        self._vacant.update(partitions)
        self._start_delay(partitions, now_ns)
        self.check_ns = 0

    def on_role(self, partitions: Collection[int], *, has_leader: bool) -> None:
        """Stop the timers of partitions in which this node has become candidate, leader or follower."""
        self._vacant.difference_update(partitions)
        if has_leader:
            self.leaderless.difference_update(partitions)

    def on_leader_left(self, now_ns: int) -> None:
        self._just_left_until_ns = now_ns + _JUST_LEFT_NS

    def has_leader_just_left(self, now_ns: int) -> bool:
        """Return True if this node has only just lost a leader, so that other replicas may still report it.

        This delays nothing. If an election that starts now fails on such a report, the caller skips
        ``on_failed``, so that the next tick retries it without a back-off.
        """
        return now_ns < self._just_left_until_ns

    def _start_delay(self, partitions: Iterable[int], at_ns: int) -> None:
        for partition in partitions:
            self._delay_start_ns[partition] = at_ns

    def yield_to_candidate(self, partitions: Iterable[int], now_ns: int) -> None:
        """Leave some partitions to another candidate for a while."""
        self._start_delay(partitions, now_ns + _YIELD_NS + self._bucket.limits.extra_ns(round_trips=2))

    def on_failed(self, partitions: Collection[int], now_ns: int) -> None:
        """Back off after an election has failed to win some partitions."""
        # The back-off grows only if all these partitions were leaderless before. A first failure resets it.
        self._failures = self._failures + 1 if self.leaderless.issuperset(partitions) else 0
        self.leaderless.update(partitions)
        self._start_delay(partitions, now_ns + _RETRY_NS + random_uint64(self._entropy) % (2 * _RETRY_NS))
        self._backoff_until_ns = now_ns + min(_RETRY_NS << min(self._failures, 8), _BACKOFF_MAX_NS)

    def take_due(
        self, now_ns: int, may_elect: Callable[[], bool], on_cut_off: Callable[[list[int]], object]
    ) -> list[int]:
        """Return the partitions for which the caller must start an election now, and advance ``check_ns``.

        The caller must pass them to ``on_role`` at once. ``check_ns`` leaves them out, so only the
        ``on_vacant`` after their election has them checked again.

        Args:
            may_elect: Returns whether the node is below its limit of concurrent elections.
            on_cut_off: Gets the partitions in which this replica reaches no majority, if any of them is new.
        """
        if self._is_queued:
            if not may_elect():
                return []
            # Better-ranked replicas have been waiting in their own queues, so restart the delays.
            self._is_queued = False
            self.restart(now_ns)
        due, cut_off, next_ns = self._classify(now_ns)
        if not self.leaderless.issuperset(cut_off):
            self.leaderless.update(cut_off)
            on_cut_off(cut_off)
        if due and not may_elect():
            self._is_queued = True
            return []
        self.check_ns = next_ns
        return due

    def _classify(self, now_ns: int) -> _Classified:
        """Classify the vacant partitions, and stop tracking those of which this node is no replica."""
        bucket, hard_state = self._bucket, self._bucket.hard_state
        due_now: list[int] = []
        cut_off: list[int] = []
        next_ns = NEVER_NS
        rank_ns = RANK_NS + bucket.limits.extra_ns()
        ranks: dict[object, int | None] = {}
        for partition in sorted(self._vacant):
            state = (
                bucket.assigned[partition],
                hard_state.cursors[partition],
                hard_state.conditions[partition],
            )
            if state not in ranks:
                ranks[state] = self._rank(partition)
            if (rank := ranks[state]) is None:
                self._vacant.discard(partition)
                self.leaderless.discard(partition)
            elif rank == _CUT_OFF:
                cut_off.append(partition)
            else:
                at_ns = max(self._since_ns, self._delay_start_ns[partition]) + rank * rank_ns
                if partition in self.leaderless:
                    at_ns = max(at_ns, self._backoff_until_ns)
                if at_ns <= now_ns:
                    due_now.append(partition)
                else:
                    next_ns = min(next_ns, at_ns)
        return _Classified(due_now, cut_off, next_ns)

    def _rank(self, partition: int) -> int | None:
        """Return the number of live replicas that go first, or ``_CUT_OFF``; None for a non-replica."""
        bucket = self._bucket
        assigned = bucket.assigned[partition]
        voter_sets = bucket.hard_state.cursors[partition].voters
        voters = voting.nodes_of(voter_sets)
        replicas = list(dict.fromkeys([*assigned, *voters]))
        if bucket.me not in replicas or not assigned:
            return None
        # A former replica stays eligible as a voter, unless it has no complete copy (``cleanup.py``).
        if bucket.me not in assigned and bucket.hard_state.conditions[partition] == voting.INCOMPLETE:
            return None
        # The voters that this replica knows of may be outdated, so a majority of any one set may suffice.
        node_sets = [[voter.node for voter in voter_set] for voter_set in voter_sets]
        if not any(reaches_majority(bucket, nodes) for nodes in (assigned, *node_sets)):
            return _CUT_OFF
        live = [node for node in replicas if bucket.is_up(node)]
        # Voters go first, because only they start a ballot (``election.py``), and among them the healthy
        # ones. The sort is stable, so the order of preference decides the rest.
        live.sort(key=lambda node: (bool(voters) and node not in voters, node in bucket.degraded))
        return live.index(bucket.me)


def reaches_majority(bucket: ElectionHost, nodes: Collection[NodeId]) -> bool:
    """Return True if this node has links to a majority of some nodes, itself included."""
    return 2 * sum(map(bucket.is_up, nodes)) > len(nodes)
