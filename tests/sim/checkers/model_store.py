"""A fault-free model store, with one version set per key, that records a history.

The checkers must accept that history until a test corrupts it.
"""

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
"""A time after all operations have ended."""


class ModelStore:
    """Runs operations sequentially, each ``STEP_MS`` long. By default, each client is one session.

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
        version_set = self.sets.get(key, VersionSet())
        operation.values = tuple(
            Seen(value.payload, value.stamp >> 16, value.expires_at_ms)
            for value in version_set.siblings(int(operation.start_ms))
        )
        operation.context = self._context(key, version_set)
        return self._done(operation, fields)

    def write(self, key: bytes = KEY, after: Operation | None = None, **fields: Any) -> Operation:
        """A write with the context that the operation ``after`` returned, or with no context."""
        return self._write(key, "write", after, fields)

    def delete(self, key: bytes = KEY, after: Operation | None = None, **fields: Any) -> Operation:
        return self._write(key, "delete", after, fields)

    def blind(self, key: bytes = KEY, **fields: Any) -> Operation:
        """A write that replaces all current values, and records which versions it covered."""
        return self._write(key, "blind", None, fields)

    def update(self, key: bytes = KEY, **fields: Any) -> Operation:
        """APPEND: extend the newest value, and replace all current values with the result."""
        return self._write(key, "update", None, fields)

    def blind_delete(self, key: bytes = KEY, **fields: Any) -> Operation:
        return self._write(key, "blind_delete", None, fields)

    def flush(self) -> Flush:
        """Flush the store, which hides all values."""
        flush = Flush(9, self.nodes[0], self.now_ms, self.now_ms + STEP_MS / 2, "done")
        self.now_ms += STEP_MS
        self.history.add(flush)
        self.sets.clear()
        return flush

    def refused(self, key: bytes = KEY, **fields: Any) -> Operation:
        """A write that is refused and has no effect."""
        operation = self._operation(key, "write", fields)
        operation.value = self._value(operation)
        operation.outcome, operation.reason = "refused", "UNAVAILABLE"
        return self._done(operation, fields)

    def finish(self, *, reads: bool = True) -> History:
        """Return the history, after a final read of every key."""
        healed_ms = self.now_ms
        self.now_ms += 1000
        self.history.add(Phase("final", self.now_ms, nodes=self.nodes))
        if reads:
            for key in self.sets:
                self.read(key, client=99, session=99)
        stored = [StoredSet.decode(key, version_set.encoded) for key, version_set in self.sets.items()]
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
                    *(
                        node,
                        [replace(stored_set) for stored_set in stored if node in primaries],
                        "d" * 16,
                        2,
                        self.nodes,
                    ),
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
        """Declare that the session guarantees apply to this session."""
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
        version_set = self.sets.get(key, VersionSet())
        self._timestamp = max(self._timestamp + 1, int(operation.start_ms) << 16)
        number = operation.number % len(self.nodes) + 1
        covers: Any = ()
        if operation.blind:
            operation.covered = tuple(version_set.entries)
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
            live = version_set.siblings(int(operation.start_ms))
            expires_at_ms = live[0].expires_at_ms if live else -1
            operation.base = fields.pop("base", live[0].payload if live else b"")
            operation.newest_only = True
            operation.value = operation.base + operation.value
        updated = self.sets[key] = version_set.event(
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
        live = updated.siblings(int(operation.start_ms))
        if not operation.blind and len(live) <= (0 if operation.deletes else 1):
            operation.context = self._context(key, updated)
        return self._done(operation, fields)

    def _value(self, operation: Operation) -> bytes:
        return encode_value(operation.client, operation.seq, operation.key, 40)

    def _context(self, key: bytes, version_set: VersionSet) -> bytes:
        text = encode_context(version_set.context, digest.digest(key), CONTEXT_KEY)
        ENTRIES[text] = version_set.context
        return text


ENTRIES: dict[bytes, Any] = {}
"""The vector clock entries of each context that this module has encoded."""


def found(history: History, invariant: str) -> list[Violation]:
    """Return the violations of one invariant that its checker reports."""
    checker = CHECKERS["G1-G4" if invariant in ("G1", "G2", "G3", "G4") else invariant]
    return [violation for violation in checker(Oracle(history)) if violation.invariant == invariant]


def invariants(violations: Iterable[Violation]) -> list[str]:
    return sorted({violation.invariant for violation in violations})


def spoil_sets(history: History, node: str, change: Callable[[StoredSet], StoredSet | None]) -> None:
    """Change or remove the version sets that a node holds at the end of the run."""
    assert history.end is not None
    for node_end in history.end.nodes:
        if node_end.node == node:
            node_end.sets = [new for new in map(change, node_end.sets) if new is not None]


def settled_history(setup: Setup | None = None) -> History:
    """A finished history without violations, in which a second write supersedes the first."""
    store = ModelStore(setup)
    store.write(after=store.write())
    history = store.finish()
    assert judge(history) == []
    return history


def node_of(history: History, name: str) -> NodeEnd:
    """Return the final state of one node."""
    assert history.end
    (node_end,) = [node for node in history.end.nodes if node.node == name]
    return node_end


def with_siblings() -> tuple[ModelStore, History, dict[str, Operation]]:
    """A finished store in which the concurrent writes v2 and v3 have superseded v1."""
    store = ModelStore()
    first = store.write()
    read = store.read()
    second = store.write(after=read)
    third = store.write(after=read, client=2)
    history = store.finish()
    assert judge(history) == []
    return store, history, {"v1": first, "v2": second, "v3": third, "read": read}


def held(*operations: Operation, entries: tuple[tuple[int, int], ...] = ()) -> StoredSet:
    """A stored version set with the values of the given writes."""
    values = [
        StoredValue(operation.dots[0], operation.value or b"", operation.deletes) for operation in operations
    ]
    return StoredSet(KEY, entries or tuple(sorted({value.dot for value in values})), tuple(values))


def everywhere(history: History, stored: StoredSet) -> None:
    """Make all nodes hold ``stored``, and all final reads return its values."""
    for node in NODES:
        spoil_sets(history, node, lambda _: replace(stored))
    for read in history.operations:
        if read.session == 99:
            read.values = tuple(Seen(value.value) for value in stored.values if not value.tombstone)
