"""Leader election for a set of partitions. ``bucket.py`` starts it when its election timer fires.

``voting.py`` describes the protocol, and defines ballots, positions and copies. ``Voters`` is one set of
voters, or the old and the new set during a membership change (Raft's joint consensus).

1. Pre-vote. The candidate sends ``Poll`` without a ballot, and the other replicas reply with their states
   (``PollReply``). It stops if one of them has a leader, or if too few reply. An isolated node therefore does
   not disrupt a working leader.
2. Promise. It sends ``Poll`` with a ballot higher than any that the replicas reported, and they promise to
   accept no writes under a lower one.
3. State transfer. It copies each partition from the replica that has all confirmed writes
   (``voting.source_of``), using ``Compare`` and ``Differences``.
4. It begins terms, which open once a majority follows. If the transfer is long, the partitions that are ready
   do not wait for the others.

Concurrent elections are slow but safe, because only one ballot keeps the promises of a majority.

If a majority has lost data, step 3 finds no such replica. The candidate then waits for all members to reply,
and *salvages* the partition: it continues from the best remaining copy, and reports a possible loss.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from sadik.comms.time_limits import TimeLimits
from sadik.env.awaiting import result_of, woken
from sadik.errors import Unavailable
from sadik.features.consistent import voting
from sadik.features.consistent.hard_state import HardState, TermCursor
from sadik.features.consistent.messages import Compare, Differences, End, Message, NoLeader, Poll, PollReply
from sadik.features.consistent.preferred_leaders import term_group
from sadik.features.consistent.sessions import ReplicaSessions
from sadik.features.consistent.state_transfer import PAGES_BEFORE_SPLIT, CopyReceiver
from sadik.features.consistent.voting import INTACT, NO_POSITION, Ballot, Copy, Position, Voter, Voters
from sadik.ids import NodeId

log = logging.getLogger("sadik.exact")

REPLY_TIMEOUT_S: Final = 2.0
"""The timeout for a replica's reply."""

Answers = dict[int, dict[NodeId, Copy]]
"""By partition, the state of each replica that has answered."""


class BucketHost(Protocol):
    """The part of ``StrongBucket`` that elections and other polls use."""

    me: NodeId
    name: bytes
    run: int
    hard_state: HardState
    sessions: ReplicaSessions
    limits: TimeLimits
    timeout_ns: int
    assigned: list[tuple[NodeId, ...]]
    degraded: Collection[NodeId]
    members: Callable[[], set[NodeId]]

    @property
    def roles(self) -> Sequence[object]: ...

    def is_up(self, node: NodeId) -> bool: ...

    def try_save(self) -> None: ...

    def copies_of(self, partitions: Sequence[int]) -> list[Copy]: ...

    def route_via(self, partition: int, node: NodeId | None) -> None: ...

    def begin_term(self, bases: dict[int, Position], position: Position, *, is_salvaged: bool) -> None: ...


class _ChosenCopy(NamedTuple):
    """The copy from which a new leader continues a partition, and the voters of the new term."""

    source: NodeId
    copy: Copy
    voters: Voters
    is_salvaged: bool


class _Transfer(NamedTuple):
    """Partitions that are being copied from one replica."""

    source: NodeId
    is_salvaged: bool
    receiver: CopyReceiver


async def poll_replicas(
    bucket: BucketHost,
    answers: Answers,
    partitions_by_node: Mapping[NodeId, list[int]],
    *,
    ballot: Ballot | None = None,
    is_enough: Callable[[], bool] = lambda: False,
) -> None:
    """Send ``Poll`` to each node, and collect the replicas' states in ``answers``.

    Returns once all nodes have replied, ``is_enough`` returns True, or the timeout has passed. With a ballot,
    a state is recorded only if the replica has promised that ballot.
    """
    waiting = {node for node, partitions in partitions_by_node.items() if partitions}
    is_over = asyncio.Event()

    def on_answer(node: NodeId, message: Message) -> None:
        waiting.discard(node)
        # Any other message is an ``End``: the node has rejected the poll, or its link has broken.
        if isinstance(message, PollReply) and len(message.copies) == len(partitions_by_node[node]):
            bucket.hard_state.note_opened(message.opened)
            for partition, copy in zip(partitions_by_node[node], message.copies, strict=True):
                if ballot is None or copy.promised == ballot:
                    answers[partition][node] = copy
        if not waiting or is_enough():
            is_over.set()

    sessions = [bucket.sessions.begin(node, partial(on_answer, node)) for node in sorted(waiting)]
    try:
        for session in sessions:
            if not session.send(Poll(bucket.name, partitions_by_node[session.node], ballot)):
                waiting.discard(session.node)
        if waiting and not is_enough():
            await woken(is_over, REPLY_TIMEOUT_S + bucket.limits.extra_ms() / 1000)
    finally:
        for session in sessions:
            session.stop_listening()


class Election:
    """One attempt to become the leader of some partitions.

    Attributes:
        ballot: None until step 2.
        is_copying: Step 3 is in progress, and other replicas should not start an election.
        saw_leader: Some replica reported a leader during the pre-vote.
    """

    def __init__(self, bucket: BucketHost, partitions: Sequence[int]) -> None:
        self.partitions = partitions
        self.ballot: Ballot | None = None
        self.is_copying = self.saw_leader = False
        self._bucket = bucket
        self._hard_state = bucket.hard_state
        self._me = bucket.me
        # By node, the partitions about which it was asked.
        self._asked: dict[NodeId, set[int]] = {}

    async def run(self) -> None:
        """Run the election. Raises ``Unavailable`` or ``StorageError`` if it fails."""
        answers = await self._pre_vote()
        electable = [
            partition
            for partition in self._still_contested(answers)
            if self._may_lead(partition, answers[partition])
        ]
        if not electable:
            return
        known = (copy.promised for partition in electable for copy in answers[partition].values())
        highest = max(*known, *(self._hard_state.promised[partition] for partition in electable))
        # Free these thousands of objects, or the next replies would trigger Python's cycle collector.
        answers.clear()
        ballot = self.ballot = Ballot(highest.number + 1, self._me, self._bucket.run)
        self._hard_state.promise(electable, ballot)
        self._hard_state.save()
        # Store this node's own promise first, so that any node that polls all members sees this ballot.
        # Like each step, it waits for an fsync only if the sync mode requires one.
        await self._hard_state.durable()
        # Collect the states afresh. Until a replica has promised, an old leader can still add writes to it.
        promised = self._own_copies(self._still_contested(electable))
        requests = {node: sorted(asked & promised.keys()) for node, asked in self._asked.items()}
        is_enough = partial(self._has_enough_replies, promised)
        await poll_replicas(self._bucket, promised, requests, ballot=ballot, is_enough=is_enough)
        choices = {
            partition: choice
            for partition in self._still_contested(promised)
            if (choice := self._choose(partition, promised[partition]))
        }
        self.is_copying = True
        await self._copy_and_begin(choices)

    def _still_contested(self, partitions: Collection[int]) -> list[int]:
        """Return those of the partitions in which this election is still the node's role.

        During any ``await``, a higher ballot or a leader's ``Join`` may take a partition away.
        """
        return [partition for partition in partitions if self._bucket.roles[partition] is self]

    def _own_copies(self, partitions: Sequence[int]) -> Answers:
        """Return ``Answers`` that hold only this replica's own state."""
        copies = self._bucket.copies_of(partitions)
        return {partition: {self._me: copy} for partition, copy in zip(partitions, copies, strict=True)}

    async def _pre_vote(self) -> Answers:
        """Poll each partition's replicas, then the voters that they report, and then further nodes.

        The further nodes are all members if none is down, and otherwise the nodes that were polled about
        other partitions. Only a salvage needs all members, and it cannot happen while one of them is down.
        """
        bucket, answers = self._bucket, self._own_copies(self.partitions)
        while not self._has_enough_replies(answers):
            requests = self._new_requests(self._partitions_by_node(answers))
            if not requests:
                members = bucket.members() - self._hard_state.absent_since_creation
                nodes = members if all(map(bucket.is_up, members)) else self._asked
                requests = self._new_requests(dict.fromkeys(nodes, self.partitions))
            if not requests:
                break
            await poll_replicas(
                bucket, answers, requests, is_enough=partial(self._has_enough_replies, answers)
            )
        return answers

    def _partitions_by_node(self, answers: Answers) -> dict[NodeId, list[int]]:
        """Return, by node, the partitions of which it is a replica, or a voter according to some reply."""
        alike: dict[tuple[tuple[NodeId, ...], tuple[Voters, ...]], list[int]] = {}
        for partition, copies in answers.items():
            voters = tuple([copy.position.voters for copy in copies.values()])
            alike.setdefault((self._bucket.assigned[partition], voters), []).append(partition)
        named: dict[NodeId, list[int]] = {}
        for (assigned, voters), partitions in alike.items():
            for node in {*assigned}.union(*map(voting.nodes_of, voters)):
                named.setdefault(node, []).extend(partitions)
        return named

    def _new_requests(self, partitions_by_node: Mapping[NodeId, Iterable[int]]) -> dict[NodeId, list[int]]:
        """Drop the partitions that each node was already asked about, and record the rest as asked."""
        requests = {}
        for node in sorted(partitions_by_node.keys() - {self._me}):
            asked = self._asked.setdefault(node, set())
            if new := sorted({*partitions_by_node[node]} - asked):
                requests[node] = new
                asked.update(new)
        return requests

    def _has_enough_replies(self, answers: Answers) -> bool:
        """Return True if the replies show, for each partition, either a copy to start from or a leader."""
        return all(
            voting.source_of(copies, self._me) or any(copy.leader for copy in copies.values())
            for copies in answers.values()
        )

    def _may_lead(self, partition: int, copies: dict[NodeId, Copy]) -> bool:
        """Decide whether to start a ballot. If another replica has a leader, route requests via it."""
        via = next((node for node, copy in copies.items() if copy.leader), None)
        self._bucket.route_via(partition, via)
        if via is not None:
            self.saw_leader = True
            return False
        choice = self._choose(partition, copies)
        if choice is None:
            return False
        # A voter already has the records. A new replica would have to copy them all while requests wait.
        # A salvage chooses new voters, this node among them.
        return (
            voting.is_voter(Voter(self._me, self._hard_state.incarnation), choice.voters)
            or choice.is_salvaged
        )

    def _choose(self, partition: int, copies: dict[NodeId, Copy]) -> _ChosenCopy | None:
        """Choose the copy to continue from, salvaging one if necessary. None if too few have replied."""
        if source := voting.source_of(copies, self._me):
            return _ChosenCopy(source, copies[source], copies[source].position.voters, is_salvaged=False)
        return self._choose_last_resort(partition, copies)

    def _choose_last_resort(self, partition: int, copies: dict[NodeId, Copy]) -> _ChosenCopy | None:
        """Choose a copy and new voters for a partition that is new, or whose majority has lost data."""
        assigned = self._bucket.assigned[partition]
        if self._me not in assigned:
            return None
        source = voting.last_resort(copies, self._me)
        voters = tuple(sorted(Voter(node, copies[node].incarnation) for node in assigned if node in copies))
        unanswered = {*assigned, *self._bucket.members()} - copies.keys()
        # Without any copy, only the record of opened partitions tells a new partition from one whose replicas
        # were all wiped.
        is_new = copies[source].position == NO_POSITION and not self._hard_state.has_opened(partition)
        if is_new:
            # A member that has been absent since the bucket's creation has no copy, so it need not reply. The
            # voters are only the replicas that have replied, so they must be a majority of all replicas.
            has_majority = 2 * len(voters) > len(assigned)
            may_begin = has_majority and unanswered <= self._hard_state.absent_since_creation
        else:
            # A salvage gives up all writes that the chosen copy lacks, and any member might still have them.
            may_begin = not unanswered
        return _ChosenCopy(source, copies[source], (voters,), is_salvaged=not is_new) if may_begin else None

    async def _copy_and_begin(self, choices: dict[int, _ChosenCopy]) -> None:
        """Copy pages from all sources round-robin, and begin terms for the finished partitions.

        A short transfer ends with one set of terms. After ``PAGES_BEFORE_SPLIT`` pages, the finished
        partitions no longer wait for the others. They get their terms whenever a transfer ends, and also
        each time the number of pages has doubled, so that a long transfer creates few terms.
        """
        transfers = self._transfers_for(choices)
        pages = 0
        next_split_at = PAGES_BEFORE_SPLIT
        while transfers:
            transfer = transfers.pop(0)
            transfers.append(transfer)
            await self._copy_page(transfer, choices)
            pages += 1
            if pages == next_split_at:
                next_split_at *= 2
                # Give each partition that is being copied a transfer of its own, so that a large one does not
                # hold up those behind it. ``split`` keeps the first partition, and returns all others.
                transfers += [other._replace(receiver=other.receiver.split()) for other in transfers]
                self._begin_terms(choices, transfers)
            elif pages > PAGES_BEFORE_SPLIT and not transfer.receiver.uncopied:
                self._begin_terms(choices, transfers)
            transfers = [other for other in transfers if other.receiver.uncopied]
        self._begin_terms(choices, transfers)

    def _transfers_for(self, choices: dict[int, _ChosenCopy]) -> list[_Transfer]:
        """Return a transfer for each other replica from which this one must copy some partitions."""
        sources: dict[tuple[NodeId, bool], dict[int, Copy]] = {}
        for partition, choice in choices.items():
            if choice.source != self._me:
                sources.setdefault((choice.source, choice.is_salvaged), {})[partition] = choice.copy
        transfers = [
            _Transfer(source, is_salvaged, self._receiver_for(copies, is_salvaged=is_salvaged))
            for (source, is_salvaged), copies in sources.items()
        ]
        return [transfer for transfer in transfers if transfer.receiver.uncopied]

    def _receiver_for(self, copies: dict[int, Copy], *, is_salvaged: bool) -> CopyReceiver:
        """Prepare to copy from one source the partitions that differ, and to adopt its positions."""
        hard_state = self._hard_state
        distinct_positions = dict.fromkeys(copy.position for copy in copies.values())
        cursors = {position: hard_state.new_cursor(position) for position in distinct_positions}

        def cursor_of(partition: int) -> TermCursor:
            return cursors[copies[partition].position]

        differing = []
        for partition in self._still_contested(copies):
            is_same = voting.is_unchanged(
                hard_state.cursors[partition].position, copies[partition].position, copies[partition].changed
            )
            # Positions prove equality only between intact copies, and a salvaged source may not be intact.
            if not is_same or is_salvaged or hard_state.conditions[partition] != INTACT:
                differing.append(partition)
        return CopyReceiver(hard_state, differing, cursor_of)

    async def _copy_page(self, transfer: _Transfer, choices: dict[int, _ChosenCopy]) -> None:
        """Fetch and store one page. Raises ``Unavailable`` if another candidate has taken over meanwhile."""
        source, is_salvaged, receiver = transfer
        ranges = receiver.next_request()
        positions = [choices[asked.partition].copy.position for asked in ranges]
        answer = await self._ask(source, Compare(self._bucket.name, ranges, positions, is_salvaged))
        # If this replica has followed another leader meanwhile, the page would overwrite that leader's
        # writes.
        if len(self._still_contested(receiver.uncopied)) < len(receiver.uncopied):
            raise Unavailable("another replica has a higher ballot")
        receiver.store_reply(answer.ranges)

    async def _ask(self, source: NodeId, request: Compare) -> Differences:
        """Send a ``Compare`` to the source of a transfer, and return its reply. Raises ``Unavailable``."""

        def start(done: Callable[[Message], None]) -> None:
            if not session.listen(done).send(request):
                done(End("it cannot be reached"))

        session = self._bucket.sessions.begin(source, lambda message: None)
        try:
            timeout_s = (
                max(REPLY_TIMEOUT_S, self._bucket.timeout_ns / 1e9) + self._bucket.limits.extra_ms() / 1000
            )
            async with asyncio.timeout(timeout_s):
                answer: Message = await result_of(start)
        except TimeoutError:
            answer = End("it does not answer")
        finally:
            session.stop_listening()
        if not isinstance(answer, Differences):
            raise Unavailable(
                f"cannot fetch records from node {source}: {getattr(answer, 'reason', 'unexpected reply')}"
            )
        return answer

    def _begin_terms(self, choices: dict[int, _ChosenCopy], transfers: Sequence[_Transfer]) -> None:
        """Begin one term for each group of fully copied partitions with the same voters and replicas.

        Partitions that got a term in an earlier call are skipped, because they are no longer contested.
        """
        assert self.ballot is not None
        uncopied = {partition for transfer in transfers for partition in transfer.receiver.uncopied}
        groups: dict[tuple[object, ...], dict[int, Position]] = {}
        for partition in self._still_contested(sorted(choices.keys() - uncopied)):
            choice = choices[partition]
            group = choice.voters, choice.is_salvaged, term_group(self._bucket.assigned[partition])
            groups.setdefault(group, {})[partition] = choice.copy.position
        for bases in groups.values():
            first = choices[next(iter(bases))]
            # The term issues timestamps from here on. They must exceed those of all stored records even if
            # this node's clock is behind, or an earlier delete of a collection would hide its new elements.
            timestamp = max(position.stamp for position in bases.values()) + 1
            if first.is_salvaged:
                self._note_losses(bases)
                # Mark the partitions as changed, so that no other copy is considered equal to this one.
                self._hard_state.changed[list(bases)] = timestamp
            position = Position(self.ballot, timestamp, first.voters)
            self._bucket.begin_term(bases, position, is_salvaged=first.is_salvaged)

    def _note_losses(self, bases: dict[int, Position]) -> None:
        """Persist and log the possible data loss of salvaged partitions."""
        name = self._bucket.name.decode(errors="replace")
        if empty := [partition for partition, base in bases.items() if base == NO_POSITION]:
            self._hard_state.note_loss(empty, is_total=True)
            log.warning(
                "%d partitions of strongly consistent bucket %r have lost all of their copies and will "
                "start empty",
                len(empty),
                name,
            )
        if others := bases.keys() - empty:
            self._hard_state.note_loss(others, is_total=False)
            log.warning(
                "%d partitions of strongly consistent bucket %r have lost data on a majority of replicas. "
                "They continue from the best remaining copy, which may lack acknowledged writes",
                len(others),
                name,
            )


def announce_no_leader(bucket: BucketHost, partitions: Collection[int]) -> bool:
    """Send ``NoLeader`` to the live non-replicas of some partitions. Returns False if there are none.

    They then forward their requests to another replica, which may reach a leader.
    """
    if not partitions:
        return False
    has_sent = False
    for node in filter(bucket.is_up, sorted(bucket.members() - {bucket.me})):
        unassigned = sorted(partition for partition in partitions if node not in bucket.assigned[partition])
        if unassigned:
            session = bucket.sessions.begin(node, lambda message: None)
            session.send(NoLeader(bucket.name, unassigned))
            session.stop_listening()
            has_sent = True
    return has_sent
