"""A perfect store, one version set per key, that records a history: what checkers must find nothing wrong
with, until a test spoils it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from sadik.causality import VersionSet
from sadik.causality.context import context_key, encode_context
from sadik.kernels import digest
from sadik.sim.checkers import CHECKERS, Oracle, Violation, judge
from sadik.sim.clients.values import encode_value
from sadik.sim.history import (
    End,
    Flush,
    Hints,
    History,
    NodeEnd,
    Operation,
    Owners,
    Phase,
    Root,
    Run,
    Seen,
    Session,
    Setup,
    StoredSet,
    StoredValue,
)

NODES = Setup().nodes
CONTEXT_KEY = context_key("c")
WALL_MS = 1_800_000_000_000
STEP_MS = 10
KEY = b"k"
FIVE = Setup(nodes=("n1", "n2", "n3", "n4", "n5"), detect_within_ms=1000)
LATER_MS = WALL_MS + 5000
"""When all operations are over."""


class ModelStore:
    """Operations one after another, each ``STEP_MS`` long; sessions are clients.

    Attributes:
        sets: The version set of each key.
        now_ms: When the next operation starts.
    """

    def __init__(self, setup: Setup | None = None) -> None:
        self.history = History(setup or Setup(nodes=NODES, detect_within_ms=1000))
        self.sets: dict[bytes, VersionSet] = {}
        self.now_ms = float(WALL_MS)
        self._timestamp = WALL_MS << 16
        self._seqs: dict[int, int] = {}

    def read(self, key: bytes = KEY, **fields: Any) -> Operation:
        """A read of all values."""
        operation = self._operation(key, "read", fields)
        one = self.sets.get(key, VersionSet())
        operation.values = tuple(
            Seen(value.payload, value.stamp >> 16, value.expires_at_ms)
            for value in one.siblings(int(operation.start_ms))
        )
        operation.context = self._context(key, one)
        return self._done(operation, fields)

    def write(self, key: bytes = KEY, after: Operation | None = None, **fields: Any) -> Operation:
        """A write with the context of an earlier answer, or with none."""
        return self._write(key, "write", after, fields)

    def delete(self, key: bytes = KEY, after: Operation | None = None, **fields: Any) -> Operation:
        return self._write(key, "delete", after, fields)

    def blind(self, key: bytes = KEY, **fields: Any) -> Operation:
        """A write that replaces all that is there, and tells what that was."""
        return self._write(key, "blind", None, fields)

    def update(self, key: bytes = KEY, **fields: Any) -> Operation:
        """APPEND: the newest value with more behind it, in the place of all that is there."""
        return self._write(key, "update", None, fields)

    def blind_delete(self, key: bytes = KEY, **fields: Any) -> Operation:
        return self._write(key, "blind_delete", None, fields)

    def flush(self) -> Flush:
        """Everything is hidden."""
        flush = Flush(9, self.nodes[0], self.now_ms, self.now_ms + STEP_MS / 2, "done")
        self.now_ms += STEP_MS
        self.history.add(flush)
        self.sets.clear()
        return flush

    def refused(self, key: bytes = KEY, **fields: Any) -> Operation:
        """A write that does not happen."""
        operation = self._operation(key, "write", fields)
        operation.value = self._value(operation)
        operation.outcome, operation.reason = "refused", "UNAVAILABLE"
        return self._done(operation, fields)

    def finish(self, *, reads: bool = True) -> History:
        """The history, after a last read of every key."""
        healed_ms = self.now_ms
        self.now_ms += 1000
        self.history.add(Phase("final", self.now_ms, nodes=self.nodes))
        if reads:
            for key in self.sets:
                self.read(key, client=99, session=99)
        stored = [StoredSet.decode(key, one.encoded) for key, one in self.sets.items()]
        primaries = self.nodes[: self.history.setup.n]
        self.history.runs = [
            Run(node, WALL_MS - 1000, actors=(number,)) for number, node in enumerate(self.nodes, 1)
        ]
        self.history.end = End(
            healed_ms=healed_ms,
            equal_ms=healed_ms + 500,
            agreed_ms=healed_ms + 100,
            changed_ms=healed_ms,
            nodes=[
                NodeEnd(
                    *(node, [replace(one) for one in stored if node in primaries], "d" * 16, 2, self.nodes),
                    roots=(Root("0", 5, 5),),
                    hints=Hints(3, 3, 0, 0, 0),
                )
                for node in self.nodes
            ],
            owners=[Owners(key, primaries) for key in self.sets],
            partitions=[Owners(b"0", primaries)],
        )
        return self.history

    @property
    def nodes(self) -> tuple[str, ...]:
        return self.history.setup.nodes

    def session(self, session: int) -> None:
        """What is done in this session has its guarantees."""
        self.history.add(Session(session))

    def _operation(self, key: bytes, kind: Any, fields: dict[str, Any]) -> Operation:
        client = fields.pop("client", 1)
        session = fields.pop("session", client)
        seq = self._seqs[client] = self._seqs.get(client, 0) + 1
        start_ms = fields.pop("start_ms", self.now_ms)
        end_ms = start_ms + STEP_MS / 2
        number = len(self.history.operations)
        operation = Operation(
            number, client, session, seq, key, kind, self.nodes[number % len(self.nodes)], start_ms, end_ms
        )
        operation.outcome = "done"
        self.now_ms = max(self.now_ms, start_ms + STEP_MS)
        return operation

    def _done(self, operation: Operation, fields: dict[str, Any]) -> Operation:
        for name, value in fields.items():
            setattr(operation, name, value)
        self.history.add(operation)
        return operation

    def _write(self, key: bytes, kind: Any, after: Operation | None, fields: dict[str, Any]) -> Operation:
        operation = self._operation(key, kind, fields)
        one = self.sets.get(key, VersionSet())
        self._timestamp = max(self._timestamp + 1, int(operation.start_ms) << 16)
        number = operation.number % len(self.nodes) + 1
        covers: Any = ()
        if operation.blind:
            operation.covered = tuple(one.entries)
            covers = None
        elif after is not None:
            covers = ENTRIES[after.context] if after.context else ()
            operation.context_given = after.context
            operation.context_of = fields.pop("context_of", after.number)
        if not operation.deletes:
            operation.value = self._value(operation)
        ttl_ms = fields.get("ttl_ms", -1)
        expires_at_ms = -1 if ttl_ms < 0 else int(operation.start_ms + ttl_ms)
        if operation.kind == "update":
            live = one.siblings(int(operation.start_ms))
            expires_at_ms = live[0].expires_at_ms if live else -1
            operation.base = fields.pop("base", live[0].payload if live else b"")
            operation.newest_only = True
            operation.value = operation.base + operation.value
        made = self.sets[key] = one.event(
            actor=number,
            stamp=self._timestamp,
            payload=operation.value or b"",
            covers=covers,
            deleted=operation.deletes,
            expires_at_ms=expires_at_ms,
        )
        operation.dots = ((number, self._timestamp),)
        operation.primaries = self.nodes[:2]
        operation.told_ms = operation.end_ms
        live = made.siblings(int(operation.start_ms))
        if not operation.blind and len(live) <= (0 if operation.deletes else 1):
            operation.context = self._context(key, made)
        return self._done(operation, fields)

    def _value(self, operation: Operation) -> bytes:
        return encode_value(operation.client, operation.seq, operation.key, 40)

    def _context(self, key: bytes, one: VersionSet) -> bytes:
        text = encode_context(one.context, digest.digest(key), CONTEXT_KEY)
        ENTRIES[text] = one.context
        return text


ENTRIES: dict[bytes, Any] = {}
"""What the contexts made here stand for."""


def found(history: History, invariant: str) -> list[Violation]:
    """What the checker of an invariant finds."""
    checker = CHECKERS["G1-G4" if invariant in ("G1", "G2", "G3", "G4") else invariant]
    return [one for one in checker(Oracle(history)) if one.invariant == invariant]


def invariants(violations: Iterable[Violation]) -> list[str]:
    return sorted({violation.invariant for violation in violations})


def spoil_sets(history: History, node: str, change: Callable[[StoredSet], StoredSet | None]) -> None:
    """Change, or take away, what a node holds at the end."""
    assert history.end is not None
    for one in history.end.nodes:
        if one.node == node:
            one.sets = [new for new in map(change, one.sets) if new is not None]


def settled_history(setup: Setup | None = None) -> History:
    """Of two writes, one above the other, and an end at which nothing is wrong."""
    store = ModelStore(setup)
    store.write(after=store.write())
    history = store.finish()
    assert judge(history) == []
    return history


def node_of(history: History, name: str) -> NodeEnd:
    """What one node holds at the end."""
    assert history.end
    (one,) = [node for node in history.end.nodes if node.node == name]
    return one


def with_siblings() -> tuple[ModelStore, History, dict[str, Operation]]:
    """A store in which v1 was replaced by v2, beside a concurrent v3; finished."""
    store = ModelStore()
    first = store.write()
    read = store.read()
    second = store.write(after=read)
    third = store.write(after=read, client=2)
    history = store.finish()
    assert judge(history) == []
    return store, history, {"v1": first, "v2": second, "v3": third, "read": read}


def held(*operations: Operation, entries: tuple[tuple[int, int], ...] = ()) -> StoredSet:
    """A stored set with the values of writes."""
    values = [
        StoredValue(operation.dots[0], operation.value or b"", operation.deletes) for operation in operations
    ]
    return StoredSet(KEY, entries or tuple(sorted({value.dot for value in values})), tuple(values))


def everywhere(history: History, stored: StoredSet) -> None:
    """All nodes hold this of the key, and all final reads show it."""
    for node in NODES:
        spoil_sets(history, node, lambda _: replace(stored))
    for read in history.operations:
        if read.session == 99:
            read.values = tuple(Seen(value.value) for value in stored.values if not value.tombstone)
