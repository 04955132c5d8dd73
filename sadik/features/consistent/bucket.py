"""This node's role in each partition of one strongly consistent bucket, driven by ``service.py``.

A role is a ``Term`` (leader), a ``Following`` (follower), an ``Election`` (candidate) or None (vacant).
``voting.py`` lists the transitions, and defines ballots, positions, voters and the conditions of a copy.
A *cursor* is a mutable position that the partitions of one term share (``hard_state.py``). A term that
*retires* takes no new requests, and closes once those in flight are confirmed. Closing it at once fails them.

Messages travel in *sessions*, each a conversation with one node (``sessions.py``). These begin one:

message   in Raft                        handled by
Poll      PreVote or RequestVote         ``_answer_poll``. With a ballot, it asks for a promise
Join      a leader's first heartbeat     ``_follow``. A leader *invites* each follower with it
Compare   like pulling a snapshot        ``_send_differences``, for a candidate whose copy is behind
NoLeader                                 ``on_new_session``: avoid routing requests via the sender

A partition has *opened* once any term has had a majority in it. All members store that bit forever. Without
it, a partition whose replicas were all wiped would look new, and start empty without a report of the loss
(``opened_partitions.py``). ``Term.is_open`` is different: that term can run requests now.

The choice of leader only balances the load, and correctness does not depend on it. A leader hands a partition
over to the preferred replica once that replica has all records.

All role changes go through ``_set_role``, which updates the election timers and the routes.
End a term or a following with ``_release``, ``Term.close`` or ``Following.leave``, never with ``_set_role``.

Ending a role calls back synchronously: ``Term.close`` calls ``on_closed``, and ``Following.leave`` calls
``_on_left``. Both vacate all partitions of the role, so loops over ``roles``, ``terms`` or ``_followings``
must read them again or iterate over a copy.

An idle bucket gets no ticks and sends no messages, until a request, message, link event or view wakes it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from sadik.env.clock import Clock
from sadik.env.entropy import Entropy, random_uint64
from sadik.errors import ProtocolError, SadikError, StorageError, Unavailable
from sadik.features.consistent.cleanup import remove_copies, unassigned_copies
from sadik.features.consistent.election import Election, announce_no_leader
from sadik.features.consistent.election_schedule import NEVER_NS, ElectionSchedule
from sadik.features.consistent.following import Following
from sadik.features.consistent.hard_state import HardState
from sadik.features.consistent.messages import Compare, Differences, Join, Message, NoLeader, Poll, PollReply
from sadik.features.consistent.opened_partitions import OpenedPartitions
from sadik.features.consistent.partition_routes import PartitionRoute, PartitionRoutes, Role
from sadik.features.consistent.preferred_leaders import LeaderOrder, term_group
from sadik.features.consistent.sessions import ReplicaSession, ReplicaSessions
from sadik.features.consistent.state_transfer import UnreadableSource, differences
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import INTACT, UNVERIFIED, Ballot, Copy, Position
from sadik.ids import NodeId
from sadik.members.view import View

log = logging.getLogger("sadik.exact")

_MAINTENANCE_NS: Final = 2_000_000_000
"""The interval of background maintenance, for as long as any is left to do."""


@dataclass(slots=True)
class ElectionCounts:
    """Election counters for all strongly consistent buckets since the node started.

    Attributes:
        won_partitions: The partitions whose elections this node has won.
        salvaged: Those of them that had to continue from a copy that may lack writes (``election.py``).
    """

    won_partitions: int = 0
    salvaged: int = 0
    failed_elections: int = 0


class StrongBucket:
    """This node's roles in the partitions of one bucket, and the transitions between them.

    Args:
        members: Returns all nodes of the cluster that have not left permanently.
        may_elect: Returns whether the node is below its limit of concurrent elections.
        on_routes_changed: Called when the route of some partition may have changed.
        on_vacancy: Called when this replica loses a leader, so that the election need not wait for a tick.
            This and ``on_routes_changed`` run in the middle of role changes, so they must only schedule work.

    Attributes:
        run: A random id, new with each start of the node, which makes its ballots unique.
        assigned: By partition, the replicas in the newest layout, with the preferred leader first.
        roles: By partition, this node's role.
        terms, elections: The terms that are not closed, and the elections in progress.
        degraded: The nodes that should not lead any partition, because they are slow or unhealthy.
        has_resigned: This node is shutting down, and no longer leads partitions.
        due_ns: The bucket needs no tick before this time. Only ``on_tick`` raises it, as far as ``NEVER_NS``.
            Each event that may create work must reset it to 0, through ``on_change`` or ``Term.wake``.
    """

    def __init__(
        self,
        hard_state: HardState,
        me: NodeId,
        *,
        sessions: ReplicaSessions,
        clock: Clock,
        entropy: Entropy,
        members: Callable[[], set[NodeId]],
        may_elect: Callable[[], bool],
        on_routes_changed: Callable[[], None],
        on_vacancy: Callable[[], None],
        timeout_ms: int,
        counts: ElectionCounts,
    ) -> None:
        count = len(hard_state.cursors)
        self.hard_state = hard_state
        self.name = hard_state.bucket.name
        self.me = me
        self.sessions = sessions
        self.limits = sessions.peers.limits
        self.clock = clock
        self.members = members
        self.timeout_ns = timeout_ms * 1_000_000
        self.run = random_uint64(entropy)
        self.call_soon: Callable[[Callable[[], None]], object] = asyncio.get_running_loop().call_soon
        self.leader_order = LeaderOrder(count)
        self.assigned = self.leader_order.assigned
        self.roles: list[Role] = [None] * count
        self.terms: list[Term] = []
        self.elections: list[Election] = []
        self.degraded: Collection[NodeId] = ()
        self.has_resigned = False
        self.due_ns = 0
        self._may_elect = may_elect
        self._on_routes_changed = on_routes_changed
        self._on_vacancy = on_vacancy
        self._counts = counts
        # These three keep ``self``, and use the public members that their host protocols list.
        self._schedule = ElectionSchedule(self, entropy, clock.monotonic_ns())
        self._opened = OpenedPartitions(self)
        self._routes = PartitionRoutes(self)
        self._followings: list[Following] = []
        self._is_layout_settled = False
        self._routes_were_read = False
        # The time of the next maintenance. It is NEVER_NS once none is left, until ``on_change`` restarts it.
        self._maintenance_ns = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._cleanup: asyncio.Task[None] | None = None

    def stop(self) -> list[asyncio.Task[None]]:
        """Give up all roles, and return the cancelled tasks."""
        self._release(range(len(self.roles)), "the node is shutting down")
        for task in self._tasks:
            task.cancel()
        return list(self._tasks)

    def resign(self) -> None:
        """Stop leading partitions. Each term ends once its requests are confirmed."""
        self.has_resigned = True
        self._set_role(
            [partition for partition, role in enumerate(self.roles) if isinstance(role, Election)], None
        )
        for term in list(self.terms):
            term.retire()

    def on_unresponsive(self, nodes: Collection[NodeId]) -> None:
        """End the leadership of nodes that were just demoted as unresponsive, which may include this one."""
        for following in [role for role in self._followings if role.leader in nodes]:
            following.leave("the leader was demoted")
        if self.me in nodes:
            for term in list(self.terms):
                term.retire()

    def has_handed_over(self) -> bool:
        """Return True if this replica follows another leader wherever one can be elected without it."""
        roles = zip(self.assigned, self.roles, strict=True)
        not_following = {replicas for replicas, role in roles if not isinstance(role, Following)}
        for replicas in not_following:
            live_others = [node for node in replicas if node != self.me and self.is_up(node)]
            if self.me in replicas and 2 * len(live_others) > len(replicas):
                return False
        return True

    def is_up(self, node: NodeId) -> bool:
        return node == self.me or self.sessions.peers.is_up(node)

    # Request routing.

    def routes(self, *, is_forwarded: bool = False) -> list[PartitionRoute]:
        """Return the route of each partition. The list stays the same object until a route changes.

        If another node has forwarded the request (``is_forwarded``), it is forwarded again only to a leader
        that this node follows, which prevents forwarding loops.
        """
        self._routes_were_read = True
        return self._routes.current(is_forwarded=is_forwarded)

    def has_single_route(self) -> bool:
        """Return True if the requests of all partitions run in one term, or go to one node."""
        self._routes.current(is_forwarded=False)
        return self._routes.is_single

    def route_via(self, partition: int, node: NodeId | None) -> None:
        """Route a partition's requests via a replica that knows the leader. None clears that route."""
        if self._routes.route_via([partition], node):
            self.on_change()

    # Role transitions.

    def on_change(self, partitions: Iterable[int] = (), *, retries_requests: bool = True) -> None:
        """Handle a changed link, or changed roles. ``retries_requests`` wakes requests without a route.

        A request can be waiting only if it has read the routes since the last retry (``_routes_were_read``).
        """
        self._routes.on_change(partitions)
        if retries_requests and self._routes_were_read:
            self._routes_were_read = False
            self._on_routes_changed()
        self.due_ns = 0
        if self._maintenance_ns == NEVER_NS:
            self._maintenance_ns = self.clock.monotonic_ns() + _MAINTENANCE_NS

    def on_cluster_change(self) -> None:
        """Handle a change of a link, the layout or a node's health."""
        for term in self.terms:
            term.on_cluster_change()
        self._schedule.on_cluster_change()
        self.on_change()

    def on_link(self, node: NodeId) -> None:
        """Handle a link that has come up or gone down."""
        self._opened.on_link(node)
        self.on_cluster_change()

    def on_view(self, view: View) -> None:
        """Compute each partition's replicas and preferred leader from a new view."""
        if self.leader_order.update(view, self.hard_state.bucket):
            self.assigned = self.leader_order.assigned
            self._on_replicas_changed()
        self._is_layout_settled = view.layout.is_settled
        self._routes.not_serving = {
            node for node, is_up in zip(view.nodes, view.up, strict=True) if not is_up
        }
        # The links to better-ranked replicas may only just have come up, so let those replicas go first.
        self._schedule.restart(self.clock.monotonic_ns())
        self.on_cluster_change()

    def _on_replicas_changed(self) -> None:
        self._routes.on_layout()
        self._schedule.on_layout(partition for partition, role in enumerate(self.roles) if role is None)
        for term in list(self.terms):
            # A term has one set of replicas and one preferred leader. Changing either takes an election.
            orders = {self.assigned[partition] for partition in term.partitions}
            if any(term_group(replicas) != term_group(term.assigned) for replicas in orders):
                term.retire()

    def _set_role(self, partitions: Sequence[int], role: Role) -> None:
        """Give this node a role in some partitions, and update their election timers and routes."""
        for partition in partitions:
            self.roles[partition] = role
        if role is None:
            self._schedule.on_vacant(partitions, self.clock.monotonic_ns())
        elif isinstance(role, Election):
            self._schedule.on_role(partitions, has_leader=False)
        else:
            self._schedule.on_role(partitions, has_leader=True)
            self._routes.route_via(partitions, None)
        # Only following gives a new route at once. A term reports its own when it opens.
        self.on_change(partitions, retries_requests=isinstance(role, Following))

    def _release(self, partitions: Iterable[int], reason: str, *, is_outbid: bool = False) -> None:
        """End this node's roles in some partitions. A term or a following ends in all of its partitions."""
        for partition in partitions:
            role = self.roles[partition]
            if isinstance(role, Term):
                role.close(reason)
            elif isinstance(role, Following):
                role.leave(reason, is_outbid=is_outbid)
            elif role is not None:
                # An election continues in its other partitions. It checks ``roles`` after each ``await``.
                self._set_role([partition], None)

    def begin_term(self, bases: dict[int, Position], position: Position, *, is_salvaged: bool) -> None:
        """Become the leader after an election. ``bases`` has the position that each partition starts from."""
        self._counts.won_partitions += len(bases)
        if is_salvaged:
            self._counts.salvaged += len(bases)
        assigned = self.assigned[min(bases)]
        self.add_term(Term(self, bases, position, assigned, is_salvaged=is_salvaged))

    def add_term(self, term: Term) -> None:
        """Begin a term. If that raises ``StorageError``, the term is closed."""
        self.terms.append(term)
        self._set_role(term.partitions, term)
        try:
            term.begin()
        except StorageError as error:
            term.close(str(error))
            raise

    def on_first_majority(self, term: Term) -> None:
        """Record that a term's partitions have opened: a majority has stored its first position."""
        if self.hard_state.note_opened(self.hard_state.bits_of(term.partitions)):
            self.try_save()
            self._opened.broadcast()
            self.on_change()

    def on_closed(self, term: Term) -> None:
        """Give up the partitions of a term that has ended."""
        self.terms.remove(term)
        self._set_role(term.partitions, None)

    def _on_left(self, following: Following) -> None:
        """Give up the partitions in which this node has stopped following, and start an election soon."""
        if following in self._followings:
            self._followings.remove(following)
            self._set_role(following.partitions, None)
            if self.hard_state.store.write_error is not None or self.hard_state.store.memory.is_overfull:
                # The local disk or memory is the cause, so the leader is still available.
                self._routes.route_via(following.partitions, following.leader)
            else:
                self._schedule.on_leader_left(self.clock.monotonic_ns())
                self._on_vacancy()

    def report_memory(self) -> None:
        """Notify the leaders that this node has reached its memory limit, or is below it again."""
        for following in list(self._followings):
            try:
                following.confirm()
            except StorageError as error:
                following.leave(str(error))

    def mark_unverified(self, partition: int) -> None:
        """Mark a partition with an unreadable record as ``UNVERIFIED``, so that another copy replaces it.

        Conditions rank INCOMPLETE < UNVERIFIED < MIXED < INTACT, so only the last two are downgraded.
        A salvaged term continues, because its copy is already the best one that is left.
        """
        role = self.roles[partition]
        leads_salvaged_term = isinstance(role, Term) and role.is_salvaged
        if self.hard_state.conditions[partition] > UNVERIFIED and not leads_salvaged_term:
            self.hard_state.downgrade([partition], UNVERIFIED)
            if isinstance(role, Term):
                # Its requests in flight have read no damaged record, so they may still be confirmed.
                role.retire()
            else:
                self._release([partition], "a record cannot be read")
            self.try_save()

    def renew_incarnation(self) -> None:
        """Give up all roles and become a new voter, because the disk may have lost data."""
        self._release(range(len(self.roles)), "the disk has lost data")
        self.hard_state.renew_incarnation()
        self.try_save()

    def try_save(self) -> None:
        """Persist the hard state, and only log a failure."""
        try:
            self.hard_state.save()
        except StorageError as error:
            # This is safe: a poll reply, a new term and a follower's acknowledgement each call
            # ``hard_state.save`` first, and fail with it. So no other node relies on unsaved state.
            log.warning("cannot persist the election state of a strongly consistent bucket: %s", error)

    # Requests from other nodes.

    def copies_of(self, partitions: Sequence[int]) -> list[Copy]:
        """Return this replica's state of some partitions. ``voting.Copy`` describes the fields."""
        hard_state, roles, cursors = self.hard_state, self.roles, self.hard_state.cursors
        leaders = {role: self.leader_in_role(role) for role in {roles[partition] for partition in partitions}}
        positions = {cursor: cursor.position for cursor in {cursors[partition] for partition in partitions}}
        return [
            Copy(
                hard_state.incarnation,
                hard_state.promised[partition],
                positions[cursors[partition]],
                hard_state.conditions[partition],
                changed,
                leaders[roles[partition]],
            )
            for partition, changed in zip(partitions, hard_state.changed[partitions].tolist(), strict=True)
        ]

    def leader_in_role(self, role: Role) -> NodeId:
        """Return the node whose writes this replica accepts in a role, or the empty id."""
        if isinstance(role, Following):
            return role.leader
        # A copying candidate reports itself, so that the pre-votes of others do not interrupt its transfer.
        if isinstance(role, Term) or (isinstance(role, Election) and role.is_copying):
            return self.me
        return NodeId("")

    def on_new_session(self, session: ReplicaSession, message: Message) -> None:
        """Handle the first message of a session. Raises a ``SadikError`` to reject it."""
        if isinstance(message, Poll):
            self._answer_poll(session, message)
        elif isinstance(message, Join):
            self._follow(session, message)
        elif isinstance(message, Compare):
            self._send_differences(session, message)
        elif isinstance(message, NoLeader):
            self._check_partitions(message.partitions)
            self._routes.avoid(session.node, message.partitions, self.clock.monotonic_ns())
            self.on_change()

    def _check_partitions(self, partitions: Collection[int]) -> None:
        if not partitions or not 0 <= min(partitions) <= max(partitions) < len(self.roles):
            raise ProtocolError(
                f"invalid partition list: expected one or more numbers from 0 to {len(self.roles) - 1}"
            )

    def _promise(self, partitions: Sequence[int], ballot: Ballot) -> None:
        """Promise to accept no writes under a lower ballot, and give up the roles held under one."""
        outbid = [partition for partition in partitions if self.hard_state.promised[partition] < ballot]
        self.hard_state.promise(outbid, ballot)
        self._release(outbid, "another replica has a higher ballot", is_outbid=True)
        self.on_change(retries_requests=False)
        self._schedule.yield_to_candidate(outbid, self.clock.monotonic_ns())

    def _answer_poll(self, session: ReplicaSession, message: Poll) -> None:
        """Reply to a ``Poll`` with this replica's state, once any promise that it asks for is durable."""
        self._check_partitions(message.partitions)
        if message.ballot is not None:
            self._promise(message.partitions, message.ballot)
        if self.hard_state.note_opened(message.opened):
            self.on_change()
        self.hard_state.save()
        answer = PollReply(self.copies_of(message.partitions), self.hard_state.opened_bitmap)
        self.hard_state.when_durable(partial(session.send, answer))

    def _follow(self, session: ReplicaSession, join: Join) -> None:
        """Accept a leader's ``Join``, unless this replica has promised a higher ballot."""
        partitions, ballot = [origin.partition for origin in join.origins], join.position.ballot
        self._check_partitions(partitions)
        if any(self.hard_state.promised[partition] > ballot for partition in partitions):
            session.end("this replica has promised a higher ballot", is_outbid=True)
            return
        self._promise(partitions, ballot)
        # ``_promise`` has ended the roles under lower ballots. This ends a following under the same one.
        self._release(partitions, "the leader has invited this replica again")
        following = Following(self.hard_state, session, join, self._on_left)
        self._followings.append(following)
        self._set_role(partitions, following)
        try:
            following.confirm_and_copy()
        except StorageError as error:
            following.leave(str(error))

    def _send_differences(self, session: ReplicaSession, message: Compare) -> None:
        """Send differing records to a candidate, unless this replica's copy has changed since its vote."""
        hard_state, partitions = self.hard_state, [asked.partition for asked in message.ranges]
        self._check_partitions(partitions)
        # The candidate will store the pages as the position that this replica reported. After a promise to
        # another node, that node's writes may change the records between two pages.
        positions = [hard_state.cursors[partition].position for partition in partitions]
        promised_to = {hard_state.promised[partition].node for partition in partitions}
        if positions != message.positions or promised_to != {session.node}:
            raise Unavailable("the replica's copy of the partition has changed since its vote")
        # The candidate is making progress, so hold no election in any partition of its ballot.
        ballot = hard_state.promised[partitions[0]]
        self._schedule.yield_to_candidate(
            [partition for partition, promised in enumerate(hard_state.promised) if promised == ballot],
            self.clock.monotonic_ns(),
        )
        is_intact = all(hard_state.conditions[partition] == INTACT for partition in partitions)
        if not is_intact and not message.is_salvaged:
            raise Unavailable("the replica's copy of the partition may be missing records")
        try:
            session.send(
                Differences(differences(hard_state, message.ranges, skips_unreadable=message.is_salvaged))
            )
        except UnreadableSource as error:
            self.mark_unverified(error.partition)
            raise

    # Ticks and elections.

    def on_tick(self, now_ns: int) -> None:
        """Drive the terms, elections and maintenance, and compute when the next tick is due."""
        # Invite for one open term per tick, or a returning node would get all invitations at once.
        has_invited = False
        for term in [term for term in self.terms if not term.is_idle]:
            if not (has_invited and term.is_open):
                has_invited |= term.invite(now_ns)
            term.on_tick(now_ns, self.degraded)
        if now_ns >= self._schedule.check_ns:
            self._elect(now_ns)
        if now_ns >= self._maintenance_ns:
            self._maintenance_ns = NEVER_NS
            if self._run_maintenance(now_ns):
                self._maintenance_ns = now_ns + _MAINTENANCE_NS
        is_idle = all(term.is_idle for term in self.terms)
        self.due_ns = min(self._schedule.check_ns, self._maintenance_ns) if is_idle else 0

    def _run_maintenance(self, now_ns: int) -> bool:
        """Run the periodic work that no request waits for. Returns whether any is left."""
        # The list makes all steps run, even after one has returned True.
        return any(
            [
                self._routes.end_avoidance(now_ns),
                announce_no_leader(self, self._schedule.leaderless),
                self._opened.broadcast(),
                self._merge_terms(),
                self._start_cleanup(),
            ]
        )

    def _merge_terms(self) -> bool:
        """Retire terms with the same replicas once all are complete, so that one election merges them.

        Each term costs its own messages. Such terms result when a leader splits a term for a slow state
        transfer, or gets partitions back from several leaders. Returns whether any still wait to be merged.
        """
        groups: dict[object, list[Term]] = {}
        for term in self.terms:
            groups.setdefault((term_group(term.assigned), term.cursor.voters), []).append(term)
        parts = [term for terms in groups.values() if len(terms) > 1 for term in terms]
        # A term is complete once each connected replica has all its records. Merging earlier could make the
        # finished partitions wait for a transfer again. A running election may still add another such term.
        if self.elections or not all(term.is_complete() for term in parts):
            return bool(parts)
        for term in parts:
            term.retire()
        return False

    def _spawn(self, work: asyncio.Task[None]) -> None:
        self._tasks.add(work)
        work.add_done_callback(self._tasks.discard)

    def _elect(self, now_ns: int) -> None:
        """Hold an election for the partitions whose election timers have fired."""
        conversion = self.hard_state.bucket.conversion
        # While only this node may know that the bucket has become strongly consistent, the other replicas
        # would reject its polls. The conversion's next phase calls ``on_view``, which ends the suspension.
        may_know_first = conversion is not None and conversion.is_ahead_at(self.me)
        if self.has_resigned or may_know_first:
            self._schedule.suspend()
            return
        due = self._schedule.take_due(now_ns, self._may_elect, partial(announce_no_leader, self))
        if due:
            election = Election(self, due)
            self.elections.append(election)
            self._set_role(due, election)
            self._spawn(asyncio.get_running_loop().create_task(self._run_election(election)))

    async def _run_election(self, election: Election) -> None:
        """Run an election, and back off in the partitions that it has not won."""
        has_leader_just_left = self._schedule.has_leader_just_left(self.clock.monotonic_ns())
        try:
            await election.run()
        except SadikError as error:
            log.info("leader election failed in strongly consistent bucket %r: %s", self.name, error)
        finally:
            self.elections.remove(election)
            not_won = [partition for partition in election.partitions if self.roles[partition] is election]
            if not_won:
                self._set_role(not_won, None)
            if has_leader_just_left and election.saw_leader:
                # Another replica has probably not yet seen that leader leave. Retry without a back-off.
                not_won = []
            if not_won:
                self._schedule.on_failed(not_won, self.clock.monotonic_ns())
                if election.ballot is not None:  # A failed pre-vote is not counted.
                    self._counts.failed_elections += 1
        announce_no_leader(self, not_won)

    def _start_cleanup(self) -> bool:
        """Start removing copies that this node no longer needs. Returns False if none is removable now."""
        # During rebalancing, a node outside ``assigned`` may still be needed as a replica.
        partitions = unassigned_copies(self) if self._is_layout_settled else []
        if partitions and (self._cleanup is None or self._cleanup.done()):
            self._cleanup = asyncio.get_running_loop().create_task(remove_copies(self, partitions))
            self._spawn(self._cleanup)
        return bool(partitions)
