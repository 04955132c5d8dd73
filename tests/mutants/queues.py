"""Bugs of lists and blocking pops."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from sadik.api.resp import forwarding, list_batches
from sadik.api.resp.commands import list_positions, list_writes
from sadik.node.elements.loans import Loans
from tests.mutants.mutant import mutant, replaced


@mutant("E6", caught_by=("E6", "E8"), profiles=("queues",))
def positions_are_counted() -> Iterator[None]:
    """A push takes the number behind that of its neighbour. The two sides of a split take the same numbers,
    and of two jobs at one position only one is left."""

    def counted(low: bytes, high: bytes, actor: int, stamp: int) -> bytes:
        return list_positions.between(low, high, 0, 1)

    with replaced(list_writes, "between", counted):
        yield


@mutant("E8", caught_by=("E8",), profiles=("queues",))
def positions_have_no_time() -> Iterator[None]:
    """A push takes the number behind that of its neighbour, and a mark of its own. After a split the jobs of
    both sides stand in turns, whenever they were pushed."""

    def marked(low: bytes, high: bytes, actor: int, stamp: int) -> bytes:
        return list_positions.between(low, high, 0, 1)[:-4] + list_positions.mark_of(actor, stamp)

    with replaced(list_writes, "between", marked):
        yield


@mutant("E7", caught_by=("E7",), profiles=("queues",))
def a_pop_takes_a_lent_job() -> Iterator[None]:
    """A job that is on its way to a waiting client is still in its list, and the next pop gets it, too."""
    with replaced(Loans, "of", lambda self, digest: ()):
        yield


@mutant("E7", caught_by=("E7",), profiles=("queues",))
def any_replica_pops() -> Iterator[None]:
    """Each node that holds a list pops from it by itself. So clients of two nodes get the same job."""
    with replaced(forwarding, "_STAY", forwarding._STAY | {"sadik.pop", "sadik.lend"}):
        yield


@mutant("E6", caught_by=("E6",), profiles=("queues",))
def a_lent_job_is_counted_twice() -> Iterator[None]:
    """Jobs are removed by their number, which is the popped jobs and the lent ones. The removal of a lent job
    counts that job twice, and takes the next one with it."""
    remove = list_batches._ListBatch._remove

    def trimming(self: Any, step: Any, positions: Any) -> None:
        count = len(positions) + len(step.list.passed) if positions else 0
        remove(self, step, [position for position, _ in step.list.members.entries(0, count)])

    with replaced(list_batches._ListBatch, "_remove", trimming):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
