"""Bugs of MOVED, by which a command overtakes one that its client must send again."""

from __future__ import annotations

from collections.abc import Iterator

from sadik.api.resp.cluster.connection import ClusterConnection
from tests.mutants.mutant import mutant, replaced

_FOLLOWING = "test_each_key_ends_with_its_last_write"


@mutant("slots", claims=(_FOLLOWING,))
def a_key_is_missed_between_two_pieces_of_input() -> Iterator[None]:
    """A connection searches each chunk of input separately for keys that got MOVED. A command whose key spans
    two chunks is served, and overtakes the earlier command."""
    search = ClusterConnection._search

    def without_tail(self: ClusterConnection, data: bytes) -> None:
        self._tail = b""
        search(self, data)

    with replaced(ClusterConnection, "_search", without_tail):
        yield


@mutant("slots", claims=(_FOLLOWING,))
def moved_holds_back_only_the_first_key() -> Iterator[None]:
    """An MSET gets MOVED. A later SET of its second key is served, and the repeated MSET overwrites it."""
    add_keys = ClusterConnection._add_keys
    with replaced(ClusterConnection, "_add_keys", lambda self, mark, keys: add_keys(self, mark, keys[:1])):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
