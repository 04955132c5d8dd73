"""The data of one run of a script: the records and collections that it reads, and its changes to them.

A group of commands that change lists uses this data, too (``groups.py``).

A script cannot wait for other nodes. If it asks for data that the replicas were not asked for, it gets this
node's own copy. That copy may be stale, so the run is a *rehearsal* from then on. A rehearsal commits
nothing, and only finds out what the next run needs.

The own copy is good enough in two cases, and the run stays real:

- This node is the only one of its cluster, or it owns the key's partition in an exact bucket.
- The record is an element of a collection that the replicas have compared, and has the value shown there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from sadik.api.resp.commands.call import DEFAULT, NeedsMore
from sadik.api.resp.commands.scores import score_of
from sadik.errors import LimitReached, SadikError, WrongType
from sadik.kernels import members as kernel
from sadik.kernels import typed
from sadik.node import amounts
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.exact.records import is_owned
from sadik.node.items import Named
from sadik.node.records import Record
from sadik.node.vnode import Address


class Whole(NamedTuple):
    """A whole collection."""

    bucket: bytes
    key: bytes
    kind: int


Place = Address | Whole
"""Anything that a script reads."""


@dataclass(slots=True)
class _Elements:
    """The elements of one key that a script has written. No command needs to walk through all of them.

    Attributes:
        has_others: The key's original ``Record.has_elements``.
        written: All written elements, by name.
        living: The written elements that may still exist.
        unshown: The written elements whose latest change is not in ``shown`` yet.
        shown: The collection with the script's changes.
        bottom: ``View.bottom`` of the key when ``shown`` was last brought up to date.
    """

    has_others: Callable[[Record], bool]
    written: dict[bytes, Record] = field(default_factory=dict)
    living: dict[bytes, Record] = field(default_factory=dict)
    unshown: dict[bytes, Record] = field(default_factory=dict)
    shown: kernel.Members | None = None
    bottom: int = 0

    def add(self, records: dict[bytes, Record]) -> None:
        self.written |= records
        self.living |= records
        self.unshown |= records

    def has_living(self) -> bool:
        """Whether one of the written elements exists."""
        while self.living:
            name, record = self.living.popitem()
            if record.exists:
                self.living[name] = record
                return True
        return False


class ScriptData:
    """The data of one run.

    Args:
        records: The records that R replicas have answered.
        wholes: The collections that R replicas have compared. None stands for a collection without elements.
        now_ms: The time at which the run sees keys expire.
        reads_here: Whether the run goes on with this node's copy of other data. Otherwise it ends there.
        untimed: Calls a function, and does not count its time against the script's limit.

    Attributes:
        records: All records of the run, also those that were read from this node alone.
        used: The places that the script has asked for, in the order of their first use.
        needed: How many places at the start of ``used`` the script has asked for before it saw unchecked
            data. The next run needs these places for sure. 0 as long as the run is real.
        blanks: The number of times that a rehearsal has found nothing on this node.
        check_key: Called with each key before its first use. It may raise to refuse the key.
        deleted: Keys that the script has deleted without reading them.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        records: dict[Address, Record],
        wholes: dict[Whole, kernel.Members | None],
        now_ms: int,
        *,
        reads_here: bool,
        untimed: Callable[[Callable[[], None]], None],
    ) -> None:
        self._coordinator = coordinator
        self._now_ms = now_ms
        self._reads_here = reads_here
        self._untimed = untimed
        self.records = records
        self.used: dict[Place, None] = {}
        self.needed = 0
        self.blanks = 0
        self.deleted: dict[bytes, None] = {}
        self.check_key: Callable[[bytes], None] = lambda key: None
        self._bytes = 0
        self._wholes = {where: found for where, found in wholes.items() if self._is_current(where, found)}
        self._in_memory: dict[Whole, kernel.Members | None] = {}
        # The version set of each used element, and the view of each used key, before the script changed them.
        self._before: dict[Address, bytes] = {}
        self._first_views: dict[Record, typed.View] = {}
        self._elements: dict[Record, _Elements] = {}
        # The changed elements that were put into collections which other clients see, too.
        self._shown: dict[Address, kernel.Members] = {}
        self._undo: dict[Record, tuple[bytes, bool, bool]] | None = None

    @property
    def is_rehearsal(self) -> bool:
        """Whether the script has asked for data that R replicas have not answered."""
        return self.needed > 0

    def _is_current(self, where: Whole, members: kernel.Members | None) -> bool:
        """False if another command has made the collection, or made it anew, since the comparison."""
        owner = self.records[where[:2]]
        if not owner.readable or owner.kind != where.kind:
            return False
        if is_owned(owner):
            # The comparison may be older than this node's term. The index has the collection now.
            return False
        return not owner.exists if members is None else members.floor == owner.view.bottom

    def _rehearse(self) -> None:
        """Make the run a rehearsal. Raises ``NeedsMore`` if the run must end instead."""
        self.needed = self.needed or len(self.used)
        if not self._reads_here:
            raise NeedsMore

    # Records.

    def read(self, addresses: Sequence[Address]) -> list[Record]:
        """The records of some addresses. A key must come before its elements.

        Raises:
            NeedsMore: The run cannot go on.
        """
        records = self.records
        if new := [address for address in addresses if address not in self.used]:
            self._use(dict.fromkeys(new))
        found = [records[address] for address in addresses]
        if self._reads_here:
            for record in found:
                if record.elements:
                    self._gather(record)
        if self._undo is not None:
            for record in found:
                self._undo.setdefault(record, record.state())
        return found

    def _use(self, addresses: dict[Address, None]) -> None:
        """Prepare records that the script asks for the first time."""
        for address in addresses:
            self.check_key(address[1])
        self.used.update(addresses.items())
        if missing := [address for address in addresses if address not in self.records]:
            if not self._reads_here:
                self._rehearse()
            self._untimed(lambda: self._read_here(missing))
        for address in addresses:
            record = self.records[address]
            self._bytes += len(record.stored)
            if record.element:
                self._before.setdefault(address, record.stored)
            elif record.readable:
                self._first_views[record] = record.view
        for address in addresses if self.deleted else ():
            if len(address) == 2 and address[1] in self.deleted:
                self.records[address].delete()
                del self.deleted[address[1]]

    def _read_here(self, missing: list[Address]) -> None:
        """Read records from this node alone."""
        results: list[dict[Address, Record] | SadikError] = []
        # An element is read together with its key.
        asked = list(dict.fromkeys([*(address[:2] for address in missing), *missing]))
        if self._bytes <= self._coordinator.vnodes.read_bytes_max:
            self._coordinator.read_records(asked, DEFAULT, results.append, quorum=False)
        if not results or isinstance(found := results[0], SadikError):
            # The read for the next run fails, too, and its error is the script's answer.
            self._rehearse()
            raise NeedsMore
        for address in missing:
            record = found[address]
            if record.element:
                record.owner = self.records[address[:2]]
                if is_owned(record):
                    # The key may be a copy from the time before this node's term. Then nothing is committed.
                    record.mint = record.owner.mint
            else:
                record = _as_of(record, self._now_ms)
            self.records[address] = record
        if self._coordinator.has_others and not all(map(self._is_compared, missing)):
            self._rehearse()
            self.blanks += not any(found[address].stored for address in missing)

    def _is_compared(self, address: Address) -> bool:
        """Whether a record is an element that has the value which its compared collection shows."""
        record = self.records[address]
        if is_owned(record):
            return True
        if not record.element or not record.readable:
            return False
        kind, name = record.element[0], record.element[1:]
        members = self._wholes.get(Whole(record.bucket, record.key, kind))
        if kind >= typed.LIST and not record.exists:
            # Commands take positions from the list, so nobody has an element that the list does not show.
            return members is None or name not in members
        if members is None or not record.exists:
            return False
        if kind == typed.SORTED:
            return members.score(name) == score_of(record)
        return members.get(name) == record.payload

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        """Check the limits of the records that a command has changed. Undo the command if it fails."""
        undo: dict[Record, tuple[bytes, bool, bool]] = {}
        outer, self._undo = self._undo, undo
        try:
            yield
            for record in undo:
                if record.changed:
                    self._coordinator.check_limits(record)
        except SadikError:
            changed = [record for record, state in undo.items() if record.state() != state]
            for record in changed:
                record.restore(undo[record])
                if (elements := self._elements.get(record)) is not None:
                    # The command may have ended all elements of this key, and now they are back.
                    elements.add(elements.written)
                    elements.shown = None
            self.note_restored(changed)
            raise
        finally:
            self._undo = outer
            if outer is not None:
                outer |= {record: state for record, state in undo.items() if record not in outer}

    def note_restored(self, records: Iterable[Record]) -> None:
        """Note that a failed command has given records their old state back."""
        for record in records:
            elements = None if record.owner is None else self._elements.get(record.owner)
            if elements is not None and record.name in elements.written:
                elements.add({record.name: record})

    def _gather(self, owner: Record) -> _Elements:
        """Move the written elements out of ``Record.elements``, because ``Record.exists`` walks through
        them at each call.
        """
        elements = self._elements.get(owner)
        if elements is None:
            elements = self._elements[owner] = _Elements(owner.has_elements)
            owner.has_elements = self._has_elements
        if owner.elements:
            elements.add(owner.elements)
            owner.elements = {}
        return elements

    def _has_elements(self, owner: Record) -> bool:
        """``Record.has_elements`` for a key whose written elements were gathered."""
        elements = self._gather(owner)
        if elements.has_living():
            return True
        if self._stored(owner) is not None and len(self._show(owner)):
            return True
        owner.elements = elements.written
        try:
            return elements.has_others(owner)
        finally:
            owner.elements = {}

    # Whole collections.

    def whole(self, where: Whole) -> kernel.Members | None:
        """A collection with the script's changes, or None if the collection has no element.

        Raises:
            NeedsMore: The run cannot go on.
            WrongType: The key holds something else.
        """
        (owner,) = self.read([where[:2]])
        if owner.kind != where.kind:
            if owner.exists:
                raise WrongType
            return None
        if not self._reads_here or self._was_collection(owner):
            is_new = where not in self.used
            self.used[where] = None
            if where not in self._wholes:
                if (self._coordinator.has_others and not is_owned(owner)) or not self._reads_here:
                    self._rehearse()
                if self._stored(owner) is None:
                    # To load a collection into memory may take longer than a script may run.
                    self._rehearse()
                    self.blanks += is_new
        members = self._show(owner)
        return members if len(members) else None

    def whole_of(self, owner: Record, kind: int) -> kernel.Members | None:
        """``whole`` for the record of a key."""
        return self.whole(Whole(owner.bucket, owner.key, kind))

    def elements_of(self, owner: Record, positions: Sequence[bytes]) -> list[Record]:
        """The records of some elements of a list or a stream."""
        return self.read([(owner.bucket, owner.key, bytes((owner.kind,)) + one) for one in positions])

    def new_element(self, owner: Record, position: bytes) -> Record:
        """The record of an element at a position that was never used, so nothing is read.

        Raises:
            NeedsMore: The run cannot go on.
        """
        if not self._reads_here:
            # The caller commits only the records that it has read.
            self._rehearse()
        vnodes, element = self._coordinator.vnodes, bytes((owner.kind,)) + position
        record = vnodes.record_of(
            Named.of(vnodes.buckets.get(owner.bucket), owner.key, element), b"", base=b""
        )
        record.element, record.owner, record.mint = element, owner, owner.mint
        self.records[owner.bucket, owner.key, element] = record
        self._before[owner.bucket, owner.key, element] = b""
        if self._undo is not None:
            self._undo[record] = record.state()
        return record

    def _was_collection(self, owner: Record) -> bool:
        """Whether a key was a collection of its present kind before the script."""
        first = self._first_views.get(owner)
        return first is not None and first.kind == owner.kind

    def _stored(self, owner: Record) -> kernel.Members | None:
        """The stored collection of a key, if the replicas have compared it or this node has it in memory."""
        if not self._was_collection(owner):
            return None
        where = Whole(owner.bucket, owner.key, owner.kind)
        if where in self._wholes:
            return self._wholes[where]
        if where not in self._in_memory:
            vnodes = self._coordinator.vnodes
            named = Named(vnodes.buckets.get(owner.bucket), owner.key, owner.name, owner.digest)
            try:
                kept = vnodes.member_index.current(named, where.kind, self._now_ms)
            except LimitReached:
                kept = None
            self._in_memory[where] = None if kept is None else kept.members
        return self._in_memory[where]

    def _show(self, owner: Record) -> kernel.Members:
        """The collection of a key with the script's changes. Each change is put into it once."""
        elements, stored, view = self._gather(owner), self._stored(owner), owner.view
        members = elements.shown
        if members is None or members.kind != view.kind or elements.bottom > view.bottom:
            members = stored
            elements.unshown = dict(elements.written)
        if members is None:
            members = kernel.Members(owner.name, view.kind, view.bottom, amounts.add_up)
            members.is_whole = True
        elif members.floor < view.bottom:
            # The script has ended elements by a stamp. Other clients must not see that yet.
            members = members.above(view.bottom)
        for record in elements.unshown.values():
            if members.put(record.digest, record.name, record.stored) and members is stored:
                self._shown[record.bucket, record.key, record.element] = members
        elements.unshown = {}
        elements.shown, elements.bottom = members, view.bottom
        return members

    def end(self) -> None:
        """Take the script's uncommitted changes out of the collections that other clients see."""
        # Backwards, a set has its old order again after two runs. So SPOP soon repeats a choice.
        for address, members in reversed(self._shown.items()):
            record = self.records[address]
            if self._before[address]:
                members.put(record.digest, record.name, self._before[address])
            else:
                members.remove(record.digest)
        self._shown.clear()
        # Copies of collections may be large, and must not wait for the collector of cycles.
        for owner, elements in self._elements.items():
            owner.has_elements = elements.has_others
        self._elements.clear()


def _as_of(record: Record, now_ms: int) -> Record:
    """The record of a key as it looks at a given time. No key expires in the middle of a run."""
    made = Record(
        bucket=record.bucket,
        key=record.key,
        name=record.name,
        digest=record.digest,
        stored=record.stored,
        base=record.base,
        readable=record.readable,
        floor=record.floor,
        now_ms=now_ms,
        mint=record.mint,
    )
    made.has_elements = record.has_elements
    return made
