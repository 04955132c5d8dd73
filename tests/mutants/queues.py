"""Bugs of lists and blocking pops."""

from __future__ import annotations

from collections.abc import Iterator

from sadik.commands.handlers.datatypes import list_positions, ordered
from sadik.features.transactions.interface import REPLICA
from tests.mutants.mutant import changed_rows, mutant, replaced


@mutant("E6", caught_by=("E6", "E8"), profiles=("queues",))
def positions_are_counted() -> Iterator[None]:
    """A push takes the position that follows its neighbour's. Both sides of a network partition take the same
    positions, and only one of two jobs at a position survives."""

    def counted(end: bytes, count: int, actor: int, timestamp: int, left: bool) -> list[bytes]:
        return list_positions.pushed(end, count, 0, 1, left)

    with replaced(ordered, "pushed", counted):
        yield


@mutant("E8", caught_by=("E8",), profiles=("queues",))
def positions_have_no_time() -> Iterator[None]:
    """A push takes the position that follows its neighbour's, plus a unique suffix. After a network partition
    the jobs of both sides alternate, regardless of when they were pushed."""

    def marked(end: bytes, count: int, actor: int, timestamp: int, left: bool) -> list[bytes]:
        mark = list_positions.mark_of(actor, timestamp).to_bytes(4)
        return [position[:-4] + mark for position in list_positions.pushed(end, count, 0, 1, left)]

    with replaced(ordered, "pushed", marked):
        yield


@mutant("E7", caught_by=("E7",), profiles=("queues",))
def any_replica_pops() -> Iterator[None]:
    """Each node that holds a list pops from it by itself. So clients of two nodes get the same job."""
    with changed_rows("lpop rpop sadik.pop", need=REPLICA):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
