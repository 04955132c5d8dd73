"""The leader's side of replication. A *term* is one ballot over partitions with the same replicas.

``voting.py`` describes the protocol, and defines ballots, positions and voters.

The leader runs requests on its local records, like a single-node cluster. It stores each write immediately as
an *entry*, and sends it to its followers in the next ``Round``. Followers are invited with ``Join``, and
acknowledge with ``Confirm`` (``following.py``).

Invariant: a reply waits until a majority has confirmed a round that began after the request ran. So no client
sees a write that may be lost, and a deposed leader cannot answer a read.

state     is_open  is_retiring  is_closed  meaning
waiting   False    False        False      no majority follows with all records: at first, or after losing it
open      True     False        False      requests run. A term alternates between waiting and open
retiring  False    True         False      no new requests run, and the last ones await a round (``retire``)
closed    False    True         True       the term has ended, and all requests are answered (``close``)

A follower counts only once it has the records of all partitions of the term. If the majority depends on a
follower with a long state transfer, the leader *splits* the term, so that only the partitions that the
follower lacks have to wait.

Re-entrancy: ``_count_ack``, ``_time_out_waiters`` and ``close`` call the waiters' callbacks synchronously. A
callback may run further requests or close the term, so check the state again after these methods, and after
``flush``, which may call the first. ``_drop`` may make an open term wait, but never closes it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from sadik.comms.messages import encode
from sadik.comms.time_limits import TimeLimits
from sadik.env.clock import Clock
from sadik.errors import QuorumMissed, StorageError, Unavailable
from sadik.features.consistent import progress, reconfiguration
from sadik.features.consistent.election_schedule import NEVER_NS
from sadik.features.consistent.hard_state import HardState
from sadik.features.consistent.messages import (
    Compare,
    Confirm,
    Differences,
    End,
    Entry,
    Join,
    Message,
    Origin,
    Round,
)
from sadik.features.consistent.progress import Follower, caught_up_voters
from sadik.features.consistent.round_waiters import Confirmed, PartitionsUsed, RoundWaiter
from sadik.features.consistent.sessions import ReplicaSessions
from sadik.features.consistent.state_transfer import PAGES_BEFORE_SPLIT, UnreadableSource, differences
from sadik.features.consistent.voting import Position, Voters, is_majority, nodes_of
from sadik.ids import NodeId, timestamp_at
from sadik.kernels import batch as columns
from sadik.kernels import collection_index as kernel
from sadik.node.data.dot_source import STRONG_ACTOR, DotSource
from sadik.node.data.items import KEY_DIGEST_BYTES

NO_MAJORITY_NS: Final = 2_000_000_000
"""A leader steps down after this long without a majority of followers."""
_INVITE_NS: Final = 250_000_000
"""The time before a follower that has left is invited again."""
_FAST_ROUND_NS: Final = 3_000_000
"""New requests wait for the round in flight only if the last measured round was faster than this."""
_EXPIRED_MAX: Final = 4096
"""The most expired fields that one entry removes."""
_ROUND_BYTES: Final = 1 << 20
"""Queued entries are sent at once when they exceed this size."""
_SEND_QUEUE_FULL: Final = "the send queue to the follower is full"


class TermHost(Protocol):
    """The part of ``StrongBucket`` that a term uses.

    Only two methods call back into a term: ``add_term`` begins the new one, and ``mark_unverified`` retires
    this one. The others only record the event, and defer any requests that it lets continue.
    """

    me: NodeId
    hard_state: HardState
    sessions: ReplicaSessions
    clock: Clock
    limits: TimeLimits
    timeout_ns: int
    due_ns: int
    call_soon: Callable[[Callable[[], None]], object]

    def on_change(self, partitions: Iterable[int]) -> None: ...

    def add_term(self, term: Term) -> None: ...

    def on_first_majority(self, term: Term) -> None: ...

    def on_closed(self, term: Term) -> None: ...

    def mark_unverified(self, partition: int) -> None: ...


class Term(DotSource):
    """The leader's state for some partitions under one ballot. It also issues their timestamps.

    Args:
        bases: The position from which each partition continues.
        position: The first position of the term.
        is_salvaged: The copy may lack records, because a majority has lost data.
        pages_before_split: The number of pages that followers may copy before a waiting term is split.

    Attributes:
        assigned: The replicas according to the layout, with the preferred leader first.
        is_idle: The term is open, and gets no ticks. ``on_tick`` sets this, and ``wake`` resets it.

    Round 1 is the invitation of the followers. These numbers never decrease, and 0 means none:

    _sent_round       the last round that was sent
    _flushed_round    the last one that ``flush`` sent; at most ``_sent_round``
    _confirmed_round  the last one that a majority has stored; at most ``_sent_round``
    _timed_round      the last one whose latency is measured, for group commit; at most ``_flushed_round``
    _voters_round     the one that carries the current voters; at most ``_sent_round + 1``
    """

    def __init__(
        self,
        host: TermHost,
        bases: dict[int, Position],
        position: Position,
        assigned: tuple[NodeId, ...],
        *,
        is_salvaged: bool,
        pages_before_split: int = PAGES_BEFORE_SPLIT,
    ) -> None:
        # All leaders write as one actor, so a write always replaces the previous one, and leaves no sibling.
        super().__init__(STRONG_ACTOR, 0)
        self.partitions = sorted(bases)
        self.assigned = assigned
        self.is_salvaged = is_salvaged
        self.is_open = self.is_idle = self.is_retiring = self.is_closed = False
        self.hard_state = host.hard_state
        self.cursor = self.hard_state.new_cursor(position, first_partition=self.partitions[0])
        self._host = host
        self._bases = bases
        self._pages_before_split = pages_before_split
        self._pages_waited = 0
        # The leader counts in majorities like a follower, and acknowledges a round once it is durable.
        self._own = Follower(incarnation=self.hard_state.incarnation, is_caught_up=True)
        self._followers = {node: Follower() for node in (*assigned, *nodes_of(position.voters))}
        self._followers[host.me] = self._own
        self._last_issued = position.stamp
        self._sent_round = self._voters_round = 1
        self._confirmed_round = self._flushed_round = 0
        self._entries: list[Entry] = []
        # An entry or a waiter has been added since ``flush`` last sent a round.
        self._is_flush_due = False
        # One round at a time is timed. ``_timed_ns`` is when it was sent.
        self._timed_round = self._timed_ns = 0
        self._was_round_fast = False
        # When to check next whether the voters must change, or a better leader is available: 0 for the next
        # tick, or NEVER_NS once nothing is left to do. Each change of a follower or the cluster resets it.
        self._review_ns = 0
        self._waiters: deque[RoundWaiter] = deque()
        # When a majority last followed or was copying, and when the term began.
        self._majority_seen_ns = self._begun_ns = host.clock.monotonic_ns()

    def begin(self) -> None:
        """Store the first position, and invite the followers. Raises ``StorageError``."""
        self.hard_state.mark_intact(self.partitions, self.cursor)
        self.hard_state.save()
        self.invite(self._majority_seen_ns)
        self._update_open()
        self.hard_state.when_durable(partial(self._count_ack, self._own, number=1))

    # Requests.

    def timestamp_above(self, timestamp: int) -> int:
        """Issue a timestamp above ``timestamp`` and all earlier ones, even if the clock was set back."""
        self._last_issued = max(
            self._last_issued + 1, timestamp + 1, timestamp_at(self._host.clock.wall_ms())
        )
        return self._last_issued

    def expire_fields(self, digest: bytes, collection: kernel.CollectionIndex, now_ms: int) -> None:
        """Remove a hash's expired fields through replicated entries, so that no later leader shows them."""
        while expired := collection.expired(now_ms, _EXPIRED_MAX):
            # A field's digest has the first half of its key's digest, and its own second half.
            fields = [digest[:KEY_DIGEST_BYTES] + second_half for second_half, _ in expired]
            self.write(batch=None, packet=b"", removed=fields)
            # The hash may have left the collection cache, in which case the write did not update it.
            for field in fields:
                collection.remove(field)

    def write(
        self,
        batch: columns.Batch | None,
        packet: bytes,
        removed: Sequence[bytes] = (),
        *,
        timestamp: int = 0,
        voters: Voters | None = None,
    ) -> None:
        """Store one entry locally, and queue it for the next round.

        The caller must have seen ``is_open`` since its last ``await`` or ``flush``. A closed term would write
        in partitions that may have another leader. If the term has only lost its majority or begun to retire
        since that check, the entry is simply part of the next round.

        Args:
            batch, packet: The same version sets, for the engine and for the followers.
            timestamp: The greatest timestamp in the sets. It may be omitted if this term issued it.
        Raises:
            StorageError: Nothing was stored.
        """
        timestamp = self.timestamp_above(timestamp)
        self.hard_state.append(self.cursor, timestamp, batch, removed, voters)
        self._entries.append(Entry(timestamp, packet, list(removed), voters))
        if sum([len(entry.packet) for entry in self._entries]) > _ROUND_BYTES:
            self._send_round()
        self._flush_soon()

    def confirm(self, done: Confirmed, deadline_ns: int, used: PartitionsUsed | None = None) -> None:
        """Call ``done`` once a majority has stored all entries so far, and still follows this leader.

        The term may be in any state, because it can change while a request awaits.
        """
        if self.is_closed:
            done(self._quorum_error("the leader has changed"))
            return
        # A round that is already in flight will not do, even for a read. The followers may have acknowledged
        # it before they elected another leader, whose writes the read would miss.
        self._waiters.append(RoundWaiter(self._sent_round + 1, deadline_ns, done, used))
        self._flush_soon()

    def _flush_soon(self) -> None:
        """Schedule a round for the end of this event loop iteration."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self._host.call_soon(self.flush)
            self.wake()

    def flush(self) -> None:
        """Send the next round if anything waits for it, unless it is better to let requests accumulate.

        Liveness: each reason to wait must end with an acknowledgement, because only ``_count_ack`` schedules
        another attempt. If none comes, ``on_tick`` times the requests out.
        """
        if not self._is_flush_due or self.is_closed:
            return
        # Group commit: a round costs more than an operation, so requests accumulate while a quick round is in
        # flight. They also accumulate during the local fsync, as no disk would take them before it ends.
        is_timed_round_in_flight = self._confirmed_round < self._timed_round
        is_syncing = max(self._own.confirmed_round, self._confirmed_round) < self._flushed_round
        if (is_timed_round_in_flight and self._was_round_fast) or is_syncing:
            return
        self._is_flush_due = False
        if not is_timed_round_in_flight:
            self._timed_round = self._sent_round + 1
            self._timed_ns = self._host.clock.monotonic_ns()
        self._send_round()
        self._flushed_round = self._sent_round
        self.hard_state.when_durable(partial(self._count_ack, self._own, self._sent_round))

    def _send_round(self) -> None:
        """Send the queued entries to all followers as the next round.

        Only ``flush`` also requests the leader's own acknowledgement. The other callers send a round early,
        and only if entries are queued. A flush is then still due, and its round acknowledges the early ones.
        """
        self._sent_round += 1
        payload = encode(Round(self._sent_round, self._entries))
        self._entries = []
        for follower in self._followers.values():
            if follower.session is not None and not follower.session.send(payload):
                self._drop(follower, _SEND_QUEUE_FULL)

    # Followers.

    def invite(self, now_ns: int) -> bool:
        """Invite the linked replicas that do not follow. Returns whether there were any."""
        has_invited = False
        for node, follower in self._followers.items():
            is_due = (
                follower is not self._own and follower.session is None and now_ns >= follower.invite_at_ns
            )
            if is_due and self._host.sessions.peers.is_up(node) and not self.is_closed:
                self._send_join(node, follower)
                has_invited = True
        return has_invited

    def _send_join(self, node: NodeId, follower: Follower) -> None:
        if self._entries:
            # The position in ``Join`` includes the queued entries, so they must not follow it.
            self._send_round()
        # With each partition's base and the timestamp of its last change, the follower can tell whether its
        # copy needs a state transfer.
        bases = [self._bases[partition] for partition in self.partitions]
        changed = self.hard_state.changed[self.partitions].tolist()
        origins = list(map(Origin, self.partitions, bases, changed, strict=False))
        follower.session = self._host.sessions.begin(node, partial(self._on_message, follower))
        follower.answered_round = follower.silent_since_ns = 0
        join = Join(self.hard_state.bucket.name, self._sent_round, self.cursor.position, origins)
        if not follower.session.send(join):
            self._drop(follower, _SEND_QUEUE_FULL)

    def _drop(self, follower: Follower, reason: str) -> None:
        """End a follower's session. It is invited again after ``_INVITE_NS``."""
        if follower.session is not None:
            follower.session.end(reason)
        follower.session = None
        follower.is_caught_up = False
        follower.uncopied = ()
        follower.invite_at_ns = self._host.clock.monotonic_ns() + _INVITE_NS
        self.wake()
        self._update_open()

    def _on_message(self, follower: Follower, message: Message) -> None:
        """Handle a follower's acknowledgement, its request for a page, or the end of its session."""
        if isinstance(message, Confirm):
            self._on_confirm(follower, message)
        elif isinstance(message, Compare):
            self._on_compare(follower, message)
        elif isinstance(message, End):
            # The session is already over, so ``_drop`` must not send another ``End``.
            follower.session = None
            self._drop(follower, message.reason)
            if message.is_outbid:
                # That replica can never follow this ballot, so the partitions need a higher one.
                self.retire()

    def _on_confirm(self, follower: Follower, message: Confirm) -> None:
        follower.answered_round = message.round
        follower.silent_since_ns = 0
        # With a new incarnation, the replica may have lost data. Its earlier acknowledgements are void, and
        # the voters must be reviewed to admit it again.
        if message.incarnation != follower.incarnation:
            follower.incarnation = message.incarnation
            follower.confirmed_round = 0
            self._review_ns = 0
        # A follower that is still copying could not give a write to the next leader, so it confirms none.
        if not message.is_caught_up:
            return
        if not follower.is_caught_up or follower.is_full != message.is_full:
            follower.is_caught_up = True
            follower.is_full = message.is_full
            follower.uncopied = ()
            self._update_open()
        self._count_ack(follower, message.round)

    def _on_compare(self, follower: Follower, message: Compare) -> None:
        """Send a follower the next page of its state transfer, or split the term if that takes too long."""
        if self._entries:
            # The follower must get all entries that the page reflects before it gets the page.
            self._send_round()
        follower.uncopied = message.uncopied
        # Count only the pages that requests wait for. An open term has its majority without this follower.
        self._pages_waited = 0 if self.is_open else self._pages_waited + 1
        if self._pages_waited > self._pages_before_split and not self.is_retiring:
            groups = progress.split_groups(self.partitions, self.cursor.voters, self._followers)
            if groups:
                self._split(groups)
                return
        try:
            ranges = differences(self.hard_state, message.ranges, skips_unreadable=self.is_salvaged)
        except UnreadableSource as error:
            self._host.mark_unverified(error.partition)
            return
        if follower.session is not None and not follower.session.send(Differences(ranges)):
            self._drop(follower, _SEND_QUEUE_FULL)

    def _split(self, groups: list[list[int]]) -> None:
        """Replace this term with one term per group. They keep the ballot, so no election is needed."""
        # Take the waiters before ``close`` fails them. The parts confirm them instead.
        waiters, self._waiters = self._waiters, deque()
        position = self.cursor.position._replace(stamp=self.timestamp_above(0))
        self.close("the leader is splitting its term")
        parts = [
            Term(
                self._host,
                {partition: self._bases[partition] for partition in group},
                position,
                self.assigned,
                is_salvaged=self.is_salvaged,
                pages_before_split=2 * self._pages_before_split,
            )
            for group in groups
        ]
        for part in parts:
            # A part that cannot be stored is closed, and an election follows.
            with suppress(StorageError):
                self._host.add_term(part)
        for waiter in waiters:
            used = {*(self.partitions if waiter.used is None else waiter.used())}
            _confirm_in_all([part for part in parts if not used.isdisjoint(part.partitions)], waiter, None)

    def _update_open(self) -> None:
        """Recompute whether a majority follows, and whether a majority has the memory for more data."""
        self._review_ns = 0
        caught_up = caught_up_voters(self._followers)
        is_open = not self.is_retiring and is_majority(self.cursor.voters, caught_up)
        with_capacity = [voter for voter in caught_up if not self._followers[voter.node].is_full]
        # A term in ``full_terms`` rejects writes that add data. An entry that no majority can store would
        # block all later rounds, and so the reads too.
        if is_open and not is_majority(self.cursor.voters, with_capacity):
            self.hard_state.store.memory.full_terms.add(self)
        else:
            self.hard_state.store.memory.full_terms.discard(self)
        if is_open != self.is_open:
            self.is_open = is_open
            self._host.on_change(self.partitions)

    def _count_ack(self, follower: Follower, number: int) -> None:
        """Record that a replica has stored a round, and release the requests that now have a majority."""
        follower.confirmed_round = max(follower.confirmed_round, number)
        if number <= self._confirmed_round or self.is_closed:
            return
        # The majority can be beyond this round only after a change of the voters. The round that carries that
        # change then releases the later requests.
        reached = min(number, progress.majority_round(self.cursor.voters, self._followers))
        if self._confirmed_round < self._timed_round <= reached:
            self._was_round_fast = self._host.clock.monotonic_ns() - self._timed_ns < _FAST_ROUND_NS
        is_first_majority = self._confirmed_round == 0 and reached > 0
        self._confirmed_round = max(self._confirmed_round, reached)
        if is_first_majority:
            self._host.on_first_majority(self)
        if self._is_flush_due:
            self._host.call_soon(self.flush)
        # Read ``_waiters`` anew each time. A callback may close the term, which answers the others itself.
        while self._waiters and self._waiters[0].round <= reached:
            self._waiters.popleft().notify(None)

    def _quorum_error(self, why: str) -> QuorumMissed:
        return progress.quorum_error(self.cursor.voters, self._followers, why)

    # Ticks.

    def wake(self) -> None:
        """Make an idle term get ticks again."""
        if self.is_idle:
            # An idle term had its majority, but no ticks to record that. The old time would make it step down
            # at the first loss of a follower.
            self._majority_seen_ns = self._host.clock.monotonic_ns()
            self.is_idle = False
            self._host.due_ns = 0

    def on_cluster_change(self) -> None:
        """Schedule a review, because a link, the layout or a node's health has changed."""
        self._review_ns = 0
        self.wake()

    def on_tick(self, now_ns: int, degraded: Collection[NodeId]) -> None:
        """Time out requests, drop silent followers, and move the voters towards the wanted replicas."""
        self._time_out_waiters(now_ns)
        self._drop_silent_followers(now_ns)
        if self.is_closed:
            return
        if self.is_open or self._will_open():
            self._majority_seen_ns = now_ns
        elif now_ns - self._majority_seen_ns > NO_MAJORITY_NS + self._host.limits.extra_ns():
            self.close("the leader has lost its majority")
        if self.is_open and self._are_voters_confirmed():
            if now_ns >= self._review_ns:
                self._review_leadership(now_ns, degraded)
            # Ticks must continue while a follower has to be invited, or may have to be dropped as silent.
            if self._review_ns == NEVER_NS and not (self._waiters or self._is_flush_due):
                self.is_idle = self.is_complete() and not self._unanswered_followers()

    def _time_out_waiters(self, now_ns: int) -> None:
        if overdue := [waiter for waiter in self._waiters if waiter.deadline_ns <= now_ns]:
            self._waiters = deque(waiter for waiter in self._waiters if waiter.deadline_ns > now_ns)
            error = self._quorum_error("the request timed out")
            for waiter in overdue:
                waiter.notify(error)

    def _unanswered_followers(self) -> list[Follower]:
        followers = self._followers.values()
        return [
            follower
            for follower in followers
            if follower.session and follower.answered_round < self._sent_round
        ]

    def _drop_silent_followers(self, now_ns: int) -> None:
        timeout_ns = max(self._host.timeout_ns, NO_MAJORITY_NS) + self._host.limits.extra_ns()
        for follower in self._unanswered_followers():
            follower.silent_since_ns = follower.silent_since_ns or now_ns
            if now_ns - follower.silent_since_ns > timeout_ns:
                self._drop(follower, "the follower has been silent for too long")

    def _will_open(self) -> bool:
        """Return True if a majority has all records, or is copying them."""
        following = caught_up_voters(self._followers) + progress.copying_voters(self._followers)
        return is_majority(self.cursor.voters, following)

    def _are_voters_confirmed(self) -> bool:
        """As in Raft, the voters must not change again before this, or two sets could each elect a leader."""
        return self._confirmed_round >= self._voters_round

    def is_complete(self) -> bool:
        """Return True if the term is open, and each connected replica has all records."""
        is_up = self._host.sessions.peers.is_up
        return self.is_open and all(
            follower.is_caught_up or not is_up(node) for node, follower in self._followers.items()
        )

    def _review_leadership(self, now_ns: int, degraded: Collection[NodeId]) -> None:
        """Change the voters if necessary, and hand the partitions to a better leader if there is one.

        The current voters must be confirmed. A young term is not handed over, so that the partitions stay
        available most of the time even if the preferred replica keeps losing its elections.
        """
        me, caught_up = self._host.me, caught_up_voters(self._followers)
        voters = reconfiguration.next_voters(self.cursor.voters, self.assigned, caught_up)
        if voters is not None:
            self._change_voters(voters)
            self._review_ns = 0
            return
        self._drop_former_replicas()
        young_until_ns = self._begun_ns + NO_MAJORITY_NS + 2 * self._host.limits.extra_ns()
        if now_ns <= young_until_ns and me in self.assigned:
            self._review_ns = young_until_ns
        elif reconfiguration.has_successor(me, self.cursor.voters, self.assigned, caught_up, degraded):
            self.retire()
        else:
            self._review_ns = NEVER_NS

    def _change_voters(self, voters: Voters) -> None:
        """Replicate new voters as an entry. If it cannot be stored, the next review tries again."""
        with suppress(StorageError):
            self.write(batch=None, packet=b"", voters=voters)
            self._voters_round = self._sent_round + 1
            self._update_open()

    def _drop_former_replicas(self) -> None:
        current = {self._host.me, *self.assigned, *nodes_of(self.cursor.voters)}
        for node in sorted(self._followers.keys() - current):
            self._drop(self._followers.pop(node), "the follower is no longer a replica")

    # Ending the term.

    def retire(self) -> None:
        """Begin no more requests, and close once those in flight are confirmed, or after a timeout."""
        if self.is_retiring:
            return
        self.is_retiring = True
        self._update_open()
        deadline_ns = self._host.clock.monotonic_ns() + NO_MAJORITY_NS + self._host.limits.extra_ns()
        self.confirm(partial(self._finish_retiring, deadline_ns), deadline_ns)

    def _finish_retiring(self, deadline_ns: int, error: Unavailable | None) -> None:
        """Close, unless a request that began before ``retire`` has since asked for a later round."""
        if error is None and any(waiter.round > self._confirmed_round for waiter in self._waiters):
            self.confirm(partial(self._finish_retiring, deadline_ns), deadline_ns)
        else:
            self.close("the leader is stepping down", is_clean=error is None)

    def close(self, reason: str, *, is_clean: bool = False) -> None:
        """Step down. Waiting requests fail, unless a majority has confirmed their rounds (``is_clean``)."""
        if self.is_closed:
            return
        self.is_closed = self.is_retiring = True
        error = None if is_clean else self._quorum_error(reason)
        for follower in self._followers.values():
            self._drop(follower, reason)  # This also resets ``is_open``.
        self._host.on_closed(self)
        waiters, self._waiters = self._waiters, deque()
        for waiter in waiters:
            waiter.notify(error)


def _confirm_in_all(terms: Sequence[Term], waiter: RoundWaiter, error: Unavailable | None) -> None:
    """Answer a request of a split term once the parts that it has used have confirmed it."""
    if terms and error is None:
        terms[0].confirm(partial(_confirm_in_all, terms[1:], waiter), waiter.deadline_ns, waiter.used)
    else:
        waiter.notify(error)
