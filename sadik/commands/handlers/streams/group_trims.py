"""XTRIM and XADD trimming with DELREF or ACKED, which must check the consumer groups for each entry."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from sadik.commands.core.call import Call
from sadik.commands.core.command import Handler, Partial
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.ordered import Entry, OrderedCollection
from sadik.commands.handlers.datatypes.whole_collections import PART_ELEMENTS
from sadik.commands.handlers.streams.consumer_group import groups_in
from sadik.features.collections.stream_records import count_of, id_in, ranks_of_ids
from sadik.kernels import typed


class GroupTrim(NamedTuple):
    """A trim of the entries with ids from ``low`` to ``high``.

    Attributes:
        spares: ACKED: entries that a group still needs stay, and later ones are removed instead. Otherwise
            (DELREF) the groups lose their pending entries too.
        most, kept: The maximum number of entries to remove, and the minimum to leave.
    """

    remove: Callable[[OrderedCollection, list[Entry]], None]
    spares: bool
    most: int
    kept: int
    high: int
    low: int = 1

    def remove_part(self, call: Call) -> tuple[int, Handler | None]:
        """Remove one part. Returns the number of its entries, and the handler that does the rest."""
        stream = OrderedCollection(call, call.record, typed.STREAM)
        if (collection := stream.members) is None:
            return 0, None
        groups = groups_in(call, collection)
        sparing = groups if self.spares else []
        most = min(self.most, count_of(ranks_of_ids(collection)) - self.kept)
        number, high = self.low, min([self.high, *(reader.progress.cursor for reader in sparing)])
        first, stop = ranks_of_ids(collection, number, high) if number <= high else (0, 0)
        end, gone = min(stop, first + 1 + PART_ELEMENTS // (1 + len(groups))), list[Entry]()
        while first < end and len(gone) < most:
            number = id_in(collection.name_at(first))
            # After a network partition, several entries may share an id.
            following = ranks_of_ids(collection, number, number)[1]
            if not any(reader.needs(number) for reader in sparing):
                gone += collection.entries(first, following)
            first = following
        self.remove(stream, gone)
        for group in () if self.spares else groups:
            for entry in gone:
                group.release_all(id_in(entry[0]))
        if first >= stop or len(gone) >= most:
            return len(gone), None
        return len(gone), self._replace(most=most - len(gone), low=number + 1).continue_trim

    def continue_trim(self, call: Call) -> Reply:
        removed, rest = self.remove_part(call)
        return removed if rest is None else Partial(removed, rest)
