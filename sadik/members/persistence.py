"""Persists the members and the layout as small named values, for a node's next start.

Each member has a value of its own. The layout has one together with its staged changes, and changes staged
since then have another one. So a change writes little.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from sadik.decoding import DECODE_ERRORS
from sadik.errors import CorruptRecord, InvalidRequest, ProtocolError
from sadik.members.staging import LAYOUT_KEY, LayoutState
from sadik.members.state import MemberTable

MEMBERS: Final = "members"
"""The name of the value with all members. Answers to JOIN use it, and older versions stored it."""
MEMBER: Final = "member:"
"""First part of the name of each member's value; its id follows."""
LAYOUT: Final = "layout"
STAGED: Final = "staged"
ALIVE: Final = "alive"
"""Time at which the node was last alive (``bootstrap.encode_alive``)."""


@contextmanager
def reading(what: str) -> Iterator[None]:
    """Raise CorruptRecord if stored bytes are not a valid ``what``."""
    try:
        yield
    except (*DECODE_ERRORS, InvalidRequest, ProtocolError) as error:
        raise CorruptRecord(f"cannot read the stored {what}: {error}") from None


def load_members(table: MemberTable, stored: Mapping[str, bytes]) -> None:
    """Load the stored members into a table. Raises CorruptRecord."""
    for name, data in sorted(stored.items()):
        if name == MEMBERS or name.startswith(MEMBER):
            _load(table, data)


def load_layout(state: LayoutState, stored: Mapping[str, bytes]) -> None:
    """Load the stored layout into a state. Raises CorruptRecord."""
    for name in (LAYOUT, STAGED):
        if name in stored:
            _load(state, stored[name])


def _load(shared: MemberTable | LayoutState, data: bytes) -> None:
    with reading(shared.name):
        shared.merge(data)


class Persistence:
    """Stores the member records and the layout when they have changed.

    Args:
        stored: The values that are stored already, by name.
        store: Stores a value. Its error ends the call of ``Persistence.store``, and the next call continues.
    """

    def __init__(
        self,
        members: MemberTable,
        layout: LayoutState,
        stored: Mapping[str, bytes],
        store: Callable[[str, bytes], None],
    ) -> None:
        self._members = members
        self._layout = layout
        self._stored = dict(stored)
        self._store = store
        self._members_number = self._layout_number = 0

    @property
    def has_layout(self) -> bool:
        """Whether the present layout is stored."""
        return self._layout_number == self._layout.summary.number

    def store(self) -> None:
        """Store every change since the last call."""
        for name, data in self._changes():
            if self._stored.pop(name, None) != data:
                self._store(name, data)
        self._members_number = self._members.summary.number
        self._stored.clear()

    def _changes(self) -> Iterator[tuple[str, bytes]]:
        if not self.has_layout:
            keys = list(self._layout.summary.since(self._layout_number))
            yield LAYOUT if LAYOUT_KEY in keys else STAGED, self._layout.export(keys)
            self._layout_number = self._layout.summary.number
        for key in list(self._members.summary.since(self._members_number)):
            yield MEMBER + key.decode(), self._members.export([key])
