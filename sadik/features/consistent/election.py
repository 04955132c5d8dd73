"""Elections: a replica becomes the owner of some partitions in four steps.

1. It asks the other replicas for their states. It stops if one of them has an owner, or if too few answer.
   So a node that is cut off disturbs nobody.
2. It has them promise to a ballot above all that they know.
3. It copies each partition from the replica that has all confirmed writes (``voting.source_of``).
4. It begins terms, which open once a majority follows. If the copy is long, the partitions that are ready do
   not wait for the others.

Two elections at once are slow, but never wrong, because only one ballot keeps the promises of a majority.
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
from sadik.features.consistent.copying import PATIENCE_PAGES, CopyReceiver
from sadik.features.consistent.hard_state import HardState, TermCursor
from sadik.features.consistent.messages import Ask, Compare, Copies, Differences, End, Message
from sadik.features.consistent.sessions import ReplicaSessions
from sadik.features.consistent.voting import NOWHERE, SOUND, Ballot, Copy, Position, Voter, Voters
from sadik.ids import NodeId

log = logging.getLogger("sadik.exact")

ANSWER_S: Final = 2.0
"""The time-out for a replica's answer."""

Answers = dict[int, dict[NodeId, Copy]]
"""By partition, the state of each replica that has answered."""


class Candidate(Protocol):
    """The part of ``ExactBucket`` that an election uses."""

    me: NodeId
    name: bytes
    run: int
    hard_state: HardState
    sessions: ReplicaSessions
    limits: TimeLimits
    timeout_ns: int
    wanted: list[tuple[NodeId, ...]]
    degraded: Collection[NodeId]
    members: Callable[[], set[NodeId]]

    @property
    def roles(self) -> Sequence[object]: ...

    def is_up(self, node: NodeId) -> bool: ...

    def save(self) -> None: ...

    def copies_of(self, partitions: Sequence[int]) -> list[Copy]: ...

    def pass_by(self, partition: int, node: NodeId | None) -> None: ...

    def begin_term(self, bases: dict[int, Position], position: Position, *, is_salvaged: bool) -> None: ...


class _ChosenCopy(NamedTuple):
    """The replica's copy from which a new owner continues a partition, and its voters."""

    source: NodeId
    copy: Copy
    voters: Voters
    is_salvaged: bool


class _Transfer(NamedTuple):
    """Partitions that are being copied from one replica."""

    source: NodeId
    is_salvaged: bool
    copying: CopyReceiver


async def poll_replicas(
    bucket: Candidate,
    answers: Answers,
    questions: Mapping[NodeId, list[int]],
    ballot: Ballot | None,
    is_enough: Callable[[], bool],
) -> None:
    """Ask each node about some partitions, until all have answered or the ``answers`` are enough."""
    waiting, is_over = {node for node, partitions in questions.items() if partitions}, asyncio.Event()

    def on_answer(node: NodeId, message: Message) -> None:
        waiting.discard(node)
        if isinstance(message, Copies) and len(message.copies) == len(questions[node]):
            bucket.hard_state.note_opened(message.opened)
            for partition, copy in zip(questions[node], message.copies, strict=True):
                if ballot is None or copy.promised == ballot:
                    answers[partition][node] = copy
        if not waiting or is_enough():
            is_over.set()

    sessions = [bucket.sessions.begin(node, partial(on_answer, node)) for node in sorted(waiting)]
    try:
        for session in sessions:
            if not session.send(Ask(bucket.name, questions[session.node], ballot)):
                waiting.discard(session.node)
        if waiting and not is_enough():
            await woken(is_over, ANSWER_S + bucket.limits.extra_ms() / 1000)
    finally:
        for session in sessions:
            session.forget()


class Election:
    """One attempt to own some partitions.

    Attributes:
        ballot: None until the second step.
        is_copying: The third step is under way, and others should not begin anew.
        has_met_owner: Some replica has named an owner in the first step.
    """

    def __init__(self, bucket: Candidate, partitions: Sequence[int]) -> None:
        self.partitions = partitions
        self.ballot: Ballot | None = None
        self.is_copying = self.has_met_owner = False
        self._bucket = bucket
        self._hard_state = bucket.hard_state
        self._me = bucket.me
        # By node, the partitions about which it was asked.
        self._asked: dict[NodeId, set[int]] = {}

    async def run(self) -> None:
        """Run the election. Raises ``Unavailable`` or ``StorageError`` if it fails."""
        answers = await self._pre_vote()
        able = [one for one in self._still_mine(answers) if self._may_own(one, answers[one])]
        if not able:
            return
        known = (copy.promised for one in able for copy in answers[one].values())
        highest = max(*known, *(self._hard_state.promised[one] for one in able))
        # These are thousands of objects. Together with the next answers they would start the cycle collector.
        answers.clear()
        ballot = self.ballot = Ballot(highest.number + 1, self._me, self._bucket.run)
        self._hard_state.promise(able, ballot)
        self._hard_state.save()
        # The own promise comes first. So any node that asks all members hears of this ballot.
        await self._hard_state.durable()
        promised = self._own_copies(self._still_mine(able))
        questions = {node: sorted(asked & promised.keys()) for node, asked in self._asked.items()}
        await poll_replicas(self._bucket, promised, questions, ballot, partial(self._is_known, promised))
        choices = {
            one: choice for one in self._still_mine(promised) if (choice := self._choose(one, promised[one]))
        }
        self.is_copying = True
        await self._copy_and_begin(choices)

    def _still_mine(self, partitions: Collection[int]) -> list[int]:
        """Filter some partitions for those in which this election is still under way."""
        return [one for one in partitions if self._bucket.roles[one] is self]

    def _own_copies(self, partitions: Sequence[int]) -> Answers:
        copies = self._bucket.copies_of(partitions)
        return {one: {self._me: copy} for one, copy in zip(partitions, copies, strict=True)}

    async def _pre_vote(self) -> Answers:
        """Ask each partition's replicas, then the voters that they name, and then further nodes.

        Those are all members if none is down, and otherwise the nodes that other partitions have named.
        """
        bucket, answers = self._bucket, self._own_copies(self.partitions)
        while not self._is_known(answers):
            questions = self._new_questions(self._named(answers))
            if not questions:
                members = bucket.members() - self._hard_state.unaware
                nodes = members if all(map(bucket.is_up, members)) else self._asked
                questions = self._new_questions(dict.fromkeys(nodes, self.partitions))
            if not questions:
                break
            await poll_replicas(bucket, answers, questions, None, partial(self._is_known, answers))
        return answers

    def _named(self, answers: Answers) -> dict[NodeId, list[int]]:
        """By node, the partitions of which it is a replica, or a voter by some answer."""
        alike: dict[tuple[tuple[NodeId, ...], tuple[Voters, ...]], list[int]] = {}
        for one, copies in answers.items():
            voters = tuple([copy.position.voters for copy in copies.values()])
            alike.setdefault((self._bucket.wanted[one], voters), []).append(one)
        named: dict[NodeId, list[int]] = {}
        for (wanted, voters), partitions in alike.items():
            for node in {*wanted}.union(*map(voting.nodes_of, voters)):
                named.setdefault(node, []).extend(partitions)
        return named

    def _new_questions(self, wishes: Mapping[NodeId, Iterable[int]]) -> dict[NodeId, list[int]]:
        """Leave out the questions that were asked before, and note the others."""
        questions = {}
        for node in sorted(wishes.keys() - {self._me}):
            asked = self._asked.setdefault(node, set())
            if new := sorted({*wishes[node]} - asked):
                questions[node] = new
                asked.update(new)
        return questions

    def _is_known(self, answers: Answers) -> bool:
        return all(
            voting.source_of(copies, self._me) or any(copy.owner for copy in copies.values())
            for copies in answers.values()
        )

    def _may_own(self, partition: int, copies: dict[NodeId, Copy]) -> bool:
        """Whether to take a ballot. If another replica has an owner, requests go by way of that replica."""
        busy = next(iter([node for node, copy in copies.items() if copy.owner]), None)
        self._bucket.pass_by(partition, busy)
        self.has_met_owner |= busy is not None
        choice = None if busy else self._choose(partition, copies)
        if choice is None:
            return False
        # A voter has the records already. A new replica would have to copy them all while requests wait.
        me = self._me, self._hard_state.incarnation
        return me in choice.voters[0] or me in choice.voters[-1] or choice.is_salvaged

    def _choose(self, partition: int, copies: dict[NodeId, Copy]) -> _ChosenCopy | None:
        if source := voting.source_of(copies, self._me):
            return _ChosenCopy(source, copies[source], copies[source].position.voters, False)
        wanted = self._bucket.wanted[partition]
        silent = {*wanted, *self._bucket.members()} - copies.keys()
        if self._me not in wanted or not silent <= self._hard_state.unaware:
            return None
        source = voting.last_resort(copies, self._me)
        voters = tuple(sorted(Voter(node, copies[node].incarnation) for node in wanted if node in copies))
        is_new = copies[source].position == NOWHERE and not self._hard_state.has_opened(partition)
        if silent and not (is_new and 2 * len(voters) > len(wanted)):
            return None
        return _ChosenCopy(source, copies[source], (voters,), not is_new)

    async def _copy_and_begin(self, choices: dict[int, _ChosenCopy]) -> None:
        """Copy page by page from all sources in turn, and begin terms at growing intervals."""
        sources: dict[tuple[NodeId, bool], dict[int, Copy]] = {}
        for one, choice in choices.items():
            if choice.source != self._me:
                sources.setdefault((choice.source, choice.is_salvaged), {})[one] = choice.copy
        transfers = [
            _Transfer(source, is_salvaged, self._copying(copies, is_salvaged=is_salvaged))
            for (source, is_salvaged), copies in sources.items()
        ]
        pages, patience = 0, PATIENCE_PAGES
        while transfers := [one for one in transfers if one.copying.left]:
            transfers.append(transfer := transfers.pop(0))
            await self._copy_page(transfer, choices)
            pages += 1
            if is_late := pages == patience:
                patience *= 2
                transfers += [one._replace(copying=one.copying.split()) for one in transfers]
            if is_late or (pages > PATIENCE_PAGES and not transfer.copying.left):
                left = {one for other in transfers for one in other.copying.left}
                self._begin({one: choices[one] for one in choices.keys() - left})
        self._begin(choices)

    def _copying(self, copies: dict[int, Copy], *, is_salvaged: bool) -> CopyReceiver:
        """Prepare to take over the copies of another replica, with their positions."""
        hard_state = self._hard_state
        cursors = {
            position: hard_state.new_cursor(position)
            for position in {it.position: 0 for it in copies.values()}
        }

        def cursor_of(partition: int) -> TermCursor:
            return cursors[copies[partition].position]

        differing = []
        for one in self._still_mine(copies):
            is_same = voting.is_unchanged(
                hard_state.cursors[one].position, copies[one].position, copies[one].changed
            )
            if not is_same or is_salvaged or hard_state.conditions[one] != SOUND:
                differing.append(one)
        return CopyReceiver(hard_state, differing, cursor_of)

    async def _copy_page(self, transfer: _Transfer, choices: dict[int, _ChosenCopy]) -> None:
        source, is_salvaged, copying = transfer
        ranges = copying.question()
        positions = [choices[one.partition].copy.position for one in ranges]
        answer = await self._ask(source, Compare(self._bucket.name, ranges, positions, is_salvaged))
        if len(self._still_mine(copying.left)) < len(copying.left):
            raise Unavailable("another replica has a higher ballot")
        copying.take(answer.ranges)

    async def _ask(self, source: NodeId, question: Compare) -> Differences:
        def start(done: Callable[[Message], None]) -> None:
            if not session.listen(done).send(question):
                done(End("it cannot be reached"))

        session = self._bucket.sessions.begin(source, lambda message: None)
        try:
            timeout_s = max(ANSWER_S, self._bucket.timeout_ns / 1e9) + self._bucket.limits.extra_ms() / 1000
            async with asyncio.timeout(timeout_s):
                answer: Message = await result_of(start)
        except TimeoutError:
            answer = End("it does not answer")
        finally:
            session.forget()
        if not isinstance(answer, Differences):
            raise Unavailable(
                f"node {source} gives no records: {getattr(answer, 'reason', 'a wrong answer')}"
            )
        return answer

    def _begin(self, choices: dict[int, _ChosenCopy]) -> None:
        """Begin one term for all partitions that have the same voters and the same replicas."""
        assert self.ballot is not None
        groups: dict[tuple[object, ...], dict[int, Position]] = {}
        for one in self._still_mine(sorted(choices)):
            choice, wanted = choices[one], self._bucket.wanted[one]
            group = choice.voters, choice.is_salvaged, wanted[0], frozenset(wanted)
            groups.setdefault(group, {})[one] = choice.copy.position
        for bases in groups.values():
            first = choices[next(iter(bases))]
            stamp = max(position.stamp for position in bases.values()) + 1
            if first.is_salvaged:
                self._note_losses(bases)
                # No other copy may pass for the same as this one.
                self._hard_state.changed[list(bases)] = stamp
            position = Position(self.ballot, stamp, first.voters)
            self._bucket.begin_term(bases, position, is_salvaged=first.is_salvaged)

    def _note_losses(self, bases: dict[int, Position]) -> None:
        name = self._bucket.name.decode(errors="replace")
        if empty := [one for one, base in bases.items() if base == NOWHERE]:
            self._hard_state.note_loss(empty, is_total=True)
            log.warning(
                "%d partitions of the exact bucket %r have lost all of their copies, and begin empty",
                *(len(empty), name),
            )
        if others := bases.keys() - empty:
            self._hard_state.note_loss(others, is_total=False)
            log.warning(
                "%d partitions of the exact bucket %r have no sound copy that a majority vouches for. "
                "They go on from the best copy that is left, which may lack acknowledged writes",
                *(len(others), name),
            )
