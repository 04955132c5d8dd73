"""Bugs of strongly consistent buckets. Each one drops a rule on which their safety rests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from sadik.commands.handlers import transactions
from sadik.features.collections.watch_marks import WatchMarks
from sadik.features.consistent import bucket, expiry, following, hard_state, state_transfer, term, voting
from sadik.features.consistent.bucket import StrongBucket
from sadik.features.consistent.hard_state import HardState
from sadik.features.consistent.messages import Confirm
from sadik.features.consistent.replication import StrongReplication
from sadik.features.consistent.state_transfer import CopyReceiver
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import INTACT, MIXED, Voter
from sadik.ids import timestamp_at
from sadik.node.ranges import digest_range
from sadik.storage.log_files import SegmentWriter
from tests.mutants.mutant import mutant, replaced

_STRONG_PROFILES = ("exact",)
_STRONG_INVARIANTS = ("A1", "A2", "A3", "A4")


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def a_follower_breaks_its_promise() -> Iterator[None]:
    """A replica follows any leader that invites it. So a deposed leader gets a majority again."""
    follow = StrongBucket._follow

    def forgetful(self: Any, session: Any, join: Any) -> None:
        for origin in join.origins:
            promised = self.hard_state.promised
            promised[origin.partition] = min(promised[origin.partition], join.position.ballot)
        follow(self, session, join)

    with replaced(StrongBucket, "_follow", forgetful):
        yield


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def a_round_is_confirmed_before_its_sync() -> Iterator[None]:
    """Replicas confirm writes that are only in memory, and a power cut loses them."""
    when_durable = HardState.when_durable

    def at_once(self: Any, done: Any) -> None:
        when_durable(self, lambda: None)
        done()

    with replaced(HardState, "when_durable", at_once):
        yield


@mutant("A1", claims=("test_an_isolated_leader_answers_no_read",))
def reads_need_no_round() -> Iterator[None]:
    """A leader whose writes are all confirmed answers reads at once. After a pause it returns stale
    values."""
    confirm = Term.confirm

    def unasked(self: Any, done: Any, *rest: Any) -> None:
        if self.is_open and not self._entries and self._confirmed_round >= self._sent_round:
            done(None)
        else:
            confirm(self, done, *rest)

    with replaced(Term, "confirm", unasked):
        yield


@mutant("A1", caught_by=("A1",), profiles=_STRONG_PROFILES)
def handlers_reply_without_a_majority() -> Iterator[None]:
    """Only the fast path waits for its round. Other commands reveal writes that only the leader has."""
    commit, confirm = StrongReplication.commit, Term.confirm

    def at_once(self: StrongReplication, *arguments: Any) -> Any:
        waiting: list[Any] = []
        with replaced(Term, "confirm", lambda *given: waiting.append(given)):
            refused = commit(self, *arguments)
        for leader_term, done, *rest in waiting:
            confirm(leader_term, lambda error: None, *rest)
            done(None)
        return refused

    with replaced(StrongReplication, "commit", at_once):
        yield


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def the_source_needs_no_majority() -> Iterator[None]:
    """A candidate starts its term from the best copy that it has heard of, which is its own."""
    with replaced(voting, "is_majority", lambda voters, agreed: bool(voters)):
        yield


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def a_voter_ahead_of_the_source_counts() -> Iterator[None]:
    """A voter that cannot supply its later writes votes for an older copy."""

    def source_of(copies: Any, me: Any, worst: int = INTACT) -> Any:
        intact = [node for node, copy in copies.items() if copy.condition >= worst]
        source = max(intact, key=lambda node: (copies[node].position, node == me), default=None)
        agreed = [Voter(node, copy.incarnation) for node, copy in copies.items()]
        return source if source and voting.is_majority(copies[source].position.voters, agreed) else None

    with replaced(voting, "source_of", source_of):
        yield


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def any_copy_is_a_source() -> Iterator[None]:
    """A candidate starts its term from an unverified or a mixed copy."""
    source_of = voting.source_of

    def trusting(copies: Any, me: Any, worst: int = INTACT) -> Any:
        return source_of({node: copy._replace(condition=INTACT) for node, copy in copies.items()}, me)

    with replaced(voting, "source_of", trusting):
        yield


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def elections_ignore_lives() -> Iterator[None]:
    """A replica that has lost its disk votes as before. Together with a lagging one it forms a majority."""

    def by_names(voters: Any, agreed: Any) -> bool:
        names = {voter.node for voter in agreed}
        return bool(voters) and all(
            2 * sum(member.node in names for member in voter) > len(voter) for voter in voters
        )

    with replaced(voting, "is_majority", by_names):
        yield


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def an_old_disk_keeps_its_life() -> Iterator[None]:
    """The option ``accept_loss`` begins no new incarnation, so a restored disk votes with its old data."""
    with replaced(HardState, "renew_incarnation", lambda self: None):
        yield


@mutant("A1", claims=("test_a_change_of_voters_goes_through_joint_consensus",))
def voters_change_in_one_step() -> Iterator[None]:
    """The new voters count at once. A majority of the old ones may not know, and elect a second leader."""
    write = Term.write

    def abrupt(self: Any, *arguments: Any, voters: Any = None, **named: Any) -> None:
        write(self, *arguments, voters=voters and voters[-1:], **named)

    with replaced(Term, "write", abrupt):
        yield


@mutant("A1", claims=("test_a_follower_that_lacks_records_confirms_no_write",))
def a_follower_counts_while_it_copies() -> Iterator[None]:
    """A write is confirmed by a replica that could not supply it to the next leader."""
    on_message = Term._on_message

    def credulous(self: Any, follower: Any, message: Any) -> None:
        if isinstance(message, Confirm):
            message = msgspec.structs.replace(message, is_caught_up=True)
        on_message(self, follower, message)

    with replaced(Term, "_on_message", credulous):
        yield


@mutant("A1", caught_by=("A1",), profiles=_STRONG_PROFILES)
def expired_keys_are_not_deleted() -> Iterator[None]:
    """The leader only hides an expired key. The key reappears when a clock is behind."""
    with replaced(expiry, "has_expired", lambda term, name, stored, now_ms: False):
        yield


@mutant("A4", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def every_copy_is_unchanged() -> Iterator[None]:
    """A replica adopts its leader's position without comparing records."""
    with (
        replaced(voting, "is_unchanged", lambda theirs, base, changed: True),
        replaced(following, "is_unchanged", lambda theirs, base, changed: True),
    ):
        yield


@mutant("A1", caught_by=_STRONG_INVARIANTS, profiles=_STRONG_PROFILES)
def exact_stamps_are_the_wall_clock() -> Iterator[None]:
    """A timestamp exceeds only those of its own key. When the clock goes back, a later position looks
    older."""

    def by_the_clock(self: Any, timestamp: int) -> int:
        return max(timestamp + 1, timestamp_at(self._host.clock.wall_ms()))

    with replaced(Term, "timestamp_above", by_the_clock):
        yield


@mutant("A1", caught_by=("A1",), profiles=_STRONG_PROFILES)
def a_transaction_is_several_steps() -> Iterator[None]:
    """The commands of MULTI run one by one, as if their keys had several leaders."""
    obstacle = transactions._non_atomic_command

    def always(job: Any) -> Any:
        return obstacle(job) if job.watched else job.command

    with replaced(transactions, "_non_atomic_command", always):
        yield


@mutant("A1", caught_by=("A1",), profiles=_STRONG_PROFILES, fast=True)
def a_write_leaves_the_mark() -> Iterator[None]:
    """EXEC runs although a watched key was written."""
    with replaced(WatchMarks, "_on_change", lambda self, *change: None):
        yield


@mutant("A4", claims=("test_a_replica_has_the_records_of_its_position_after_a_crash",))
def a_position_is_stored_before_its_records() -> Iterator[None]:
    """An atomic step is split into two writes. After a crash between them, a replica lacks records of its
    position."""
    store_step = hard_state.store_step

    def in_two(store: Any, batch: Any, removed: Any, system: Any) -> int:
        ticket = store_step(store, None, (), system)
        return store_step(store, batch, removed, []) if batch is not None or removed else ticket

    with replaced(hard_state, "store_step", in_two):
        yield


@mutant("A4", claims=("test_a_write_to_already_compared_records_reaches_the_copy",))
def a_copy_misses_writes_behind_its_pages() -> Iterator[None]:
    """During a copy, a follower leaves all writes to later pages, even if their page has already been
    copied."""
    filter_entry = CopyReceiver.filter_entry

    def forgetful(self: Any, packet: bytes, removed: Any) -> Any:
        with replaced(CopyReceiver, "_add_to_buffer", lambda self, items, removed: None):
            return filter_entry(self, packet, removed)

    with replaced(CopyReceiver, "filter_entry", forgetful):
        yield


@mutant("A4", claims=("test_a_key_that_only_a_deposed_leader_has_is_removed",))
def a_copy_keeps_deleted_records() -> Iterator[None]:
    """A replica takes the records of its source, and removes none of its own."""
    hold = CopyReceiver._add_to_buffer
    with replaced(CopyReceiver, "_add_to_buffer", lambda self, items, removed: hold(self, items, ())):
        yield


@mutant("A1", claims=("test_a_partition_with_small_differences_changes_in_one_step",))
def half_a_copy_is_sound() -> Iterator[None]:
    """A replica stores a part of the differences, and still offers its old position to the next leader."""
    downgrade = HardState.downgrade

    def never_mixed(self: Any, partitions: Any, condition: int) -> None:
        if condition != MIXED:
            downgrade(self, partitions, condition)

    with replaced(HardState, "downgrade", never_mixed):
        yield


@mutant("A1", claims=("test_a_salvage_keeps_the_acknowledged_writes_of_a_mixed_copy",))
def a_salvage_prefers_an_old_sound_copy() -> Iterator[None]:
    """A partition resumes from a lagging replica, although a mixed copy has all confirmed writes."""

    def by_condition(copies: Any, me: Any) -> Any:
        return max(copies, key=lambda node: (copies[node].condition, copies[node].position, node == me))

    with replaced(voting, "last_resort", by_condition):
        yield


@mutant("A1", claims=("test_corruption_of_the_last_log_write_is_not_mistaken_for_a_torn_write",))
def a_sync_leaves_no_mark() -> Iterator[None]:
    """Corruption of a confirmed write looks like a torn log tail, so the replica votes without the write."""
    with replaced(SegmentWriter, "write_mark", lambda self: None):
        yield


_CATCHING_UP = ("test_a_replica_that_was_away_ends_with_the_records_of_the_others",)
_ENDINGS = ("test_unconfirmed_requests_fail_soon_and_accurately_when_their_term_ends",)


@mutant("A4", claims=_CATCHING_UP)
def a_short_page_of_the_source_removes_what_lies_behind_it() -> Iterator[None]:
    """The source's page ends before the receiver's. The source treats all further records as deleted."""
    differences = state_transfer.differences

    def hasty(hard_state: Any, ranges: Any, **named: Any) -> Any:
        *whole, last = differences(hard_state, ranges, **named)
        fingerprints = ranges[len(whole)].hashes
        behind = [
            digest
            for at in range(0, len(fingerprints), 32)
            if (digest := fingerprints[at : at + 16]) > last.reached
        ]
        return [*whole, last._replace(removed=last.removed + behind)]

    with replaced(term, "differences", hasty), replaced(bucket, "differences", hasty):
        yield


@mutant("A4", claims=_CATCHING_UP)
def a_short_page_of_the_receiver_stands_for_the_partition() -> Iterator[None]:
    """The receiver's page ends before the source's. Deleted records behind that end stay in the copy."""
    next_request = CopyReceiver.next_request

    def to_the_end(self: Any) -> Any:
        bits = self._hard_state.partition_bits
        self._asked = [
            asked._replace(last=digest_range(asked.partition, bits)[1]) for asked in next_request(self)
        ]
        return self._asked

    with replaced(CopyReceiver, "next_request", to_the_end):
        yield


@mutant("A1", claims=_ENDINGS)
def a_term_that_retires_confirms_its_requests() -> Iterator[None]:
    """A leader that steps down waits in vain for its last round. Requests with a longer timeout then
    succeed."""
    close = Term.close

    def trusting(self: Any, reason: str, *, is_clean: bool = False) -> None:
        close(self, reason, is_clean=reason == "the leader is stepping down")

    with replaced(Term, "close", trusting):
        yield


@mutant("A3", claims=_ENDINGS)
def a_divided_term_forgets_its_requests() -> Iterator[None]:
    """When a term is divided, no part gets the requests that wait for a majority, so they are never
    answered."""
    with replaced(term, "_confirm_in_all", lambda terms, waiter, error: None):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
