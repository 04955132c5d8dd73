"""Bugs of the loop that runs commands on a transaction. Each one drops one of its rules."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from sadik.api import full_node
from sadik.features.transactions.quorum import QuorumReplication
from sadik.features.transactions.transaction import Transaction
from tests.mutants.mutant import mutant, overridden

_BEHIND = "test_update_through_a_stale_coordinator_uses_the_newest_value"


@mutant("Q1", "D2", caught_by=("Q1", "D2"), profiles=("updates",), claims=(_BEHIND,))
def a_transaction_asks_nobody() -> Iterator[None]:
    """A transaction treats its local replica as a quorum of R. It reads stale values, and updates them."""
    with _asking_until(0):
        yield


@mutant("Q1", claims=("test_script_does_a_quorum_read_of_a_key_that_it_finds_in_its_second_run",))
def a_transaction_asks_only_once() -> Iterator[None]:
    """The answers of a quorum read make a script use another key, which gets no quorum read."""
    with _asking_until(1):
        yield


def _asking_until(asks_max: int) -> Any:
    begin = QuorumReplication.begin

    def content(self: QuorumReplication, *arguments: Any) -> Transaction:
        transaction = begin(self, *arguments)
        transaction.needs_quorum &= transaction.copies.read_rounds < asks_max
        return transaction

    return overridden(full_node, "QuorumReplication", begin=content)


@mutant("Q1", "D2", caught_by=("Q1", "D2"), profiles=("updates",), claims=(_BEHIND,))
def a_transaction_asks_and_does_not_listen() -> Iterator[None]:
    """A transaction waits for R replicas, and does not merge their answers. Its first run counts."""
    take = QuorumReplication._take_records

    def deaf(self: QuorumReplication, asking: Any, deadline_ns: int, pending: Any, newer: Any) -> None:
        take(self, asking, deadline_ns, pending, {})

    with overridden(full_node, "QuorumReplication", _take_records=deaf):
        yield


@mutant("D2", claims=("test_update_that_arrives_during_the_read_of_another_is_applied_after_it",))
def a_transaction_is_not_validated() -> Iterator[None]:
    """A key is written during a transaction's quorum read. The transaction commits what it has computed from
    the older value, so one of two updates is lost."""
    ask = QuorumReplication.ask

    def trusting(
        self: QuorumReplication,
        transaction: Transaction,
        options: Any,
        deadline_ns: int,
        done: Callable[[bool], None],
        is_update: bool = False,
    ) -> None:
        def answered(is_same: bool) -> None:
            for record in transaction.unconfirmed_records:
                record.in_engine = transaction.store.sets([record.digest])[0] or b""
            done(is_same)

        ask(self, transaction, options, deadline_ns, answered, is_update)

    with overridden(full_node, "QuorumReplication", ask=trusting):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
