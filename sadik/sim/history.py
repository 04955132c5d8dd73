"""The history of a simulated or real run: requests and replies, faults, and the nodes' final state.

The simulator and the tests of real processes write the same records, and ``sadik.sim.checkers`` checks them.
The names of the records and their fields are stored in run files, so they must not change.

A history is one ``Setup``, any number of records of the other classes in any order, and at most one ``End``.
Each record is one line of JSON, such as ``["Operation", {...}]``, so an aborted run leaves a readable file.

Times are Unix milliseconds without clock skew, and -1 means never. An expiry comes from a node's clock, so it
is off by up to ``Setup.skew_ms``.

Every value names its writer (``clients/values.py``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, get_args

import msgspec

from sadik.kernels import typed, versions
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.inner_records import Bound as Bound
from sadik.sim.inner_records import Holding, Message
from sadik.sim.inner_records import MemberSeen as MemberSeen
from sadik.sim.inner_records import Mended as Mended
from sadik.sim.inner_records import Suspicion as Suspicion

NEVER: Final = -1

Dot = tuple[int, int]
"""The identity of one write: (actor, timestamp)."""

Kind = Literal["read", "write", "blind", "queued", "delete", "blind_delete", "expire", "update"]
Outcome = Literal["done", "refused", "unknown"]
NetworkFault = Literal["split", "slow", "clog", "reset"]
ProcessFault = Literal["crash", "pause", "clock"]
DiskFault = Literal["power_cut", "sync_failed", "full", "eio", "flip", "torn"]
Replaced = Literal["derived", "wiped", "restored", "copied"]
FaultKind = NetworkFault | ProcessFault | DiskFault | Replaced
FAULT_KINDS: Final = tuple(kind for group in get_args(FaultKind) for kind in get_args(group))

REPLACED: Final[tuple[FaultKind, ...]] = ("wiped", "restored", "copied")
"""The faults that replace a node's disk with an empty, older or foreign one."""


@dataclass(slots=True)
class Setup:
    """The configuration of a run, and the limits that the checkers apply to it.

    Attributes:
        nodes, sites: The names of all nodes, in the layout or not, and their sites if there are several.
        n, r, w: The bucket's replicas and default quorums; 0 if one is site-aware, or has changed.
        durability: The sync mode. In ``memory`` no data outlives the process.
        sync_interval_ms, sync_stall_ms: The time between syncs in ``interval``, and the longest sync.
        skew_ms: The largest error of any node's wall clock.
        converge_within_ms: The time that replicas have to become equal after healing.
        agree_within_ms: The time that nodes have to learn of a change of the layout or the members.
        answer_within_ms: The time in which requests must succeed again after healing or a full disk.
        detect_within_ms: The time in which a silent node must be suspected; 0 turns the check off.
        false_suspicions_max: The allowed number of suspicions of healthy nodes.
        forgets: Whether nodes may purge tombstones during the run.
        clients: The names of clients by their numbers, if any. An empty one is an unnamed task of a program.
        title, bug: A short description of the run, and the name of a bug that was planted in it.
        programs, start_ms: For a simulated program, the sites of its machines without nodes, and its start.
        failure, failed_ms: The error that has failed a simulated program, and its time.
    """

    seed: int = 0
    profile: str = ""
    nodes: tuple[str, ...] = ("n1", "n2", "n3")
    n: int = 3
    r: int = 2
    w: int = 2
    durability: Literal["always", "interval", "never", "memory"] = "always"
    sync_interval_ms: float = 1000
    sync_stall_ms: float = 100
    skew_ms: float = 0
    hint_life_ms: float = 3 * 3600 * 1000
    converge_within_ms: float = 60_000
    agree_within_ms: float = 10_000
    answer_within_ms: float = 10_000
    detect_within_ms: float = 0
    false_suspicions_max: int = 0
    forgets: bool = False
    sites: tuple[str, ...] = ()
    clients: tuple[str, ...] = ()
    title: str = ""
    bug: str = ""
    programs: dict[str, str] = field(default_factory=dict)
    start_ms: float = NEVER
    failure: str = ""
    failed_ms: float = NEVER

    def client_name(self, number: int) -> str:
        return (self.clients[number] if 0 <= number < len(self.clients) else "") or f"c{number}"


class Seen(NamedTuple):
    """One value in the reply to a read. ``expires_at_ms`` is -1 if the reply names no expiry."""

    value: bytes
    stamp_ms: int = NEVER
    expires_at_ms: int = NEVER


@dataclass(slots=True)
class Operation:
    """One request of one client about one key.

    It is recorded when sent, and completed by the reply. Without a reply its outcome stays ``unknown``.

    Attributes:
        number: Counts the operations of a run from 0.
        session: The number of a sequence of operations. A ``Session`` record gives it guarantees.
        seq: Counts what the client has written; (client, seq) names a value.
        kind: ``write`` and ``delete`` replace the values that ``context_given`` covers. ``blind`` (SET) and
            ``blind_delete`` (DEL) replace those that their coordinator holds. ``queued`` (SET in MULTI) also
            replaces those that it has read. ``update`` (APPEND, SETRANGE, GETSET, SETNX) and ``expire``
            replace all values that they have read. ``expire`` writes the newest one again.
        node: The node that the client asked.
        coordinator: The node that coordinated the write, if known.
        value: The written value.
        base: The value that an ``update`` or ``expire`` has read; empty for none, and None if unknown.
        ttl_ms: The requested time to live; -1 for none.
        context_of: The number of the operation whose reply gave ``context_given``. It is -1 if a session
            chose the context or there is none, and this operation's number if the caller chose an empty one.
        context: The received context. It is empty after a write that left siblings.
        values: The values that a read received; at most one if ``newest_only`` (GET).
        dots: The dots of a write, one for each time that it was applied; empty if unknown.
        covered: The vector clock that a blind write's coordinator held, as (actor, highest timestamp); None
            if unknown.
        r, w, pr, pw: The request's quorums; 0 for the bucket's.
        primaries, fallbacks: The nodes that had a write in their data, or only as a hint, when it was
            acknowledged. Both are empty if unknown.
        batch: A number that the operations of one request share; -1 for a single operation.
        attempts: How often the request was sent. A write that was sent twice may be stored twice.
        told_ms: The time at which the reply left the node; -1 if unknown.
        words: The command as a scenario has it; empty in other runs.
    """

    number: int
    client: int
    session: int
    seq: int
    key: bytes
    kind: Kind
    node: str
    start_ms: float
    end_ms: float = NEVER
    outcome: Outcome = "unknown"
    reason: str = ""
    value: bytes | None = None
    ttl_ms: float = NEVER
    context_given: bytes = b""
    context_of: int = NEVER
    context: bytes = b""
    values: tuple[Seen, ...] = ()
    newest_only: bool = False
    dots: tuple[Dot, ...] = ()
    covered: tuple[Dot, ...] | None = None
    r: int = 0
    w: int = 0
    pr: int = 0
    pw: int = 0
    coordinator: str = ""
    primaries: tuple[str, ...] = ()
    fallbacks: tuple[str, ...] = ()
    batch: int = NEVER
    attempts: int = 1
    told_ms: float = NEVER
    base: bytes | None = None
    words: str = ""

    @property
    def writes(self) -> bool:
        return self.kind != "read"

    @property
    def deletes(self) -> bool:
        return self.kind in ("delete", "blind_delete")

    @property
    def blind(self) -> bool:
        """Whether the write has no context, and so may replace values that no client has seen."""
        return self.kind in ("blind", "queued", "blind_delete") or self.builds

    @property
    def builds(self) -> bool:
        """Whether the write is a read-modify-write, which derives its value from the stored one."""
        return self.kind in ("update", "expire")


@dataclass(slots=True)
class Flush:
    """One FLUSHDB request. Its times and outcome are as in ``Operation``."""

    client: int
    node: str
    start_ms: float
    end_ms: float = NEVER
    outcome: Outcome = "unknown"
    reason: str = ""


@dataclass(slots=True)
class Session:
    """Marks a session that guarantees G1 to G4, as a ``monotonic`` session of the Python client does."""

    session: int


@dataclass(slots=True)
class Fault:
    """A fault that struck during a run.

    Attributes:
        kind: ``words.fault_words`` describes each kind. ``sync_failed`` lasts from the failed sync until the
            engine is reopened.
        end_ms: The end of the fault; -1 if it never ends.
        nodes: The nodes that the fault hits. For a network fault these are the senders.
        others: The receivers of a network fault, which works one way. For ``copied``, the source of the disk.
        detail: For ``clock``, the offset in milliseconds. For ``sync_failed``, ``data`` or ``hints``, and
            empty for both. For ``full``, ``0`` if no byte fits. For ``restored``, the time of the backup.
    """

    kind: FaultKind
    start_ms: float
    end_ms: float = NEVER
    nodes: tuple[str, ...] = ()
    others: tuple[str, ...] = ()
    detail: str = ""

    @property
    def until_ms(self) -> float:
        return float("inf") if self.end_ms < 0 else self.end_ms


@dataclass(slots=True)
class Run:
    """One lifetime of a node's process, from its start until it stops or crashes.

    Attributes:
        actors: The actor ids under which the process issued dots.
        member: Whether the cluster accepted the run. It must refuse a second live node with the same id.
    """

    node: str
    start_ms: float
    end_ms: float = NEVER
    actors: tuple[int, ...] = ()
    member: bool = True


@dataclass(slots=True)
class LayoutChange:
    """An operator asked for a change of the layout.

    Attributes:
        action: ``join``, ``leave``, ``weight`` or ``replace`` of ``nodes``, or ``revert``.
        by: The node that was asked last.
        version: The version of the layout, if the change succeeded.
    """

    action: str
    nodes: tuple[str, ...]
    start_ms: float
    end_ms: float = NEVER
    by: str = ""
    outcome: Outcome = "unknown"
    reason: str = ""
    version: int = 0


@dataclass(slots=True)
class Removed:
    """A node has left the cluster permanently."""

    node: str
    at_ms: float


class StoredValue(NamedTuple):
    """One value or tombstone in a version set. A tombstone with an expiry stands for an expired value."""

    dot: Dot
    value: bytes
    tombstone: bool = False
    expires_at_ms: int = NEVER


@dataclass(slots=True)
class StoredSet:
    """The version set of one key at one node.

    Attributes:
        entries: The set's vector clock, as (actor, highest timestamp), sorted by actor.
        encoded: The set's bytes; empty if only its parts are known.
        readable: False for an unreadable record, whose other fields are empty.
    """

    key: bytes
    entries: tuple[Dot, ...] = ()
    values: tuple[StoredValue, ...] = ()
    encoded: bytes = b""
    readable: bool = True

    @classmethod
    def decode(cls, key: bytes, encoded: bytes | None) -> StoredSet:
        """Decode a version set. None stands for an unreadable record.

        Raises:
            CorruptRecord: Not the bytes of a set.
        """
        if encoded is None:
            return cls(key, readable=False)
        entries, values = versions.decode(encoded)
        return cls(
            key,
            tuple(entries),
            tuple(
                StoredValue(
                    (value.actor, value.stamp),
                    bytes(value.payload),
                    bool(value.flags & versions.TOMBSTONE),
                    0 if value.flags and value.kind == typed.EXPIRED else value.expires_at_ms,
                )
                for value in values
            ),
            bytes(encoded),
        )

    def lasting(self, now_ms: float, *, forgets: bool = False) -> tuple[StoredValue, ...]:
        """The values on which replicas must agree: the live ones, and a newer expired one that hides them.

        Args:
            now_ms: Values that expire by this time count as expired.
            forgets: Leave out tombstones, because each node purges them at its own time.
        """
        values = [value for value in self.values if not (forgets and value.tombstone)]
        live = [value for value in values if not 0 <= value.expires_at_ms <= now_ms]
        if not live:
            return ()
        newest = max(values, key=lambda value: value.dot[::-1])
        hiding = [] if newest in live else [StoredValue(newest.dot, b"", True, 0)]
        return tuple(sorted([*live, *hiding]))


@dataclass(slots=True)
class Recovery:
    """The data of a node right after a restart, before any repair.

    Attributes:
        cause: The kind of the fault that ended the previous run.
        since_ms: The end of the previous run.
        before: The node's data at that time, if the disk must have kept all of it (``derived``, ``crash``).
    """

    node: str
    at_ms: float
    cause: FaultKind
    since_ms: float
    sets: list[StoredSet]
    before: list[StoredSet] | None = None


@dataclass(slots=True)
class Phase:
    """A period after the faults, in which the checkers demand stronger guarantees.

    Attributes:
        name: In ``core`` only ``nodes`` live. They are healthy, and have a quorum of each key's primaries. In
            ``final`` the replicas have had time to converge, and every key is read.
    """

    name: Literal["core", "final"]
    start_ms: float
    end_ms: float = NEVER
    nodes: tuple[str, ...] = ()


class Hints(NamedTuple):
    """A node's counts of hints since its last start. ``present`` counts those that still wait."""

    stored: int
    delivered: int
    expired: int
    dropped: int
    present: int


class Root(NamedTuple):
    """A partition's Merkle root, both as maintained incrementally and as rebuilt from disk.

    Attributes:
        place: A label that identifies the tree in reports.
        kept: The root that the node has maintained.
        rebuilt: The root that was rebuilt from the data; -1 if it was not rebuilt.
    """

    place: str
    kept: int
    rebuilt: int = NEVER


@dataclass(slots=True)
class NodeEnd:
    """The state of a live node at the end of a run.

    Attributes:
        members: The nodes of its layout.
        settled: Whether no layout change is in progress.
    """

    node: str
    sets: list[StoredSet] = field(default_factory=list)
    layout_digest: str = ""
    layout_version: int = 0
    members: tuple[str, ...] = ()
    settled: bool = True
    roots: tuple[Root, ...] = ()
    hints: Hints | None = None


class Owners(NamedTuple):
    """The primaries of a key, in order. For a partition, ``key`` is its number as text."""

    key: bytes
    primaries: tuple[str, ...]


class Placement(NamedTuple):
    """The period in which some node used a layout, and the primaries of each key under that layout."""

    start_ms: float
    end_ms: float
    owners: list[Owners]


@dataclass(slots=True)
class End:
    """The state of the cluster at the end of a run, after healing.

    Attributes:
        healed_ms: When the last fault ended.
        equal_ms: When all replicas were first found equal; -1 for never.
        changed_ms: When the layout or the members last changed.
        agreed_ms: When all nodes agreed on both; -1 for never.
        nodes: The live nodes, sorted by name.
        owners, partitions: The final primaries of each key, and of each partition.
        placements: All layouts of the run; may be empty if the layout never changed.
        flushed_ms: The time of the newest flush timestamp at any node; -1 if unknown.
    """

    healed_ms: float
    equal_ms: float = NEVER
    changed_ms: float = 0
    agreed_ms: float = NEVER
    nodes: list[NodeEnd] = field(default_factory=list)
    owners: list[Owners] = field(default_factory=list)
    partitions: list[Owners] = field(default_factory=list)
    placements: list[Placement] = field(default_factory=list)
    flushed_ms: float = NEVER


Record = (
    Setup
    | Operation
    | TypedRequest
    | QueueRequest
    | ExactRequest
    | Flush
    | Session
    | Fault
    | Run
    | Suspicion
    | MemberSeen
    | LayoutChange
    | Removed
    | Recovery
    | Mended
    | Phase
    | Bound
    | Message
    | Holding
    | End
)
_RECORD_NAMES: Final[dict[type[Record], str]] = {kind: kind.__name__ for kind in get_args(Record)} | {
    TypedRequest: "Change"
}
RECORD_CLASSES: Final = {name: kind for kind, name in _RECORD_NAMES.items()}
"""The class of each record, by its name in a run file."""


@dataclass(slots=True)
class History:
    """All records of a run; each list in the order in which they were added."""

    setup: Setup = field(default_factory=Setup)
    operations: list[Operation] = field(default_factory=list)
    changes: list[TypedRequest] = field(default_factory=list)
    queued: list[QueueRequest] = field(default_factory=list)
    exact: list[ExactRequest] = field(default_factory=list)
    flushes: list[Flush] = field(default_factory=list)
    sessions: list[Session] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)
    suspicions: list[Suspicion] = field(default_factory=list)
    members: list[MemberSeen] = field(default_factory=list)
    layout_changes: list[LayoutChange] = field(default_factory=list)
    removed: list[Removed] = field(default_factory=list)
    recoveries: list[Recovery] = field(default_factory=list)
    repaired: list[Mended] = field(default_factory=list)
    phases: list[Phase] = field(default_factory=list)
    bounds: list[Bound] = field(default_factory=list)
    end: End | None = None
    messages: list[Message] = field(default_factory=list)
    holdings: list[Holding] = field(default_factory=list)

    def add(self, record: Record) -> None:
        """Add a record. A second ``Setup`` or ``End`` replaces the first."""
        if isinstance(record, Setup):
            self.setup = record
        elif isinstance(record, End):
            self.end = record
        else:
            getattr(self, _LIST_NAMES[type(record)]).append(record)

    def records(self) -> Iterator[Record]:
        """Yield all records, ``setup`` first and ``end`` last."""
        yield self.setup
        for list_name in _LIST_NAMES.values():
            yield from getattr(self, list_name)
        if self.end is not None:
            yield self.end


_LIST_NAMES: Final[dict[type, str]] = {
    Operation: "operations",
    TypedRequest: "changes",
    QueueRequest: "queued",
    ExactRequest: "exact",
    Flush: "flushes",
    Session: "sessions",
    Fault: "faults",
    Run: "runs",
    Suspicion: "suspicions",
    MemberSeen: "members",
    LayoutChange: "layout_changes",
    Removed: "removed",
    Recovery: "recoveries",
    Mended: "repaired",
    Phase: "phases",
    Bound: "bounds",
    Message: "messages",
    Holding: "holdings",
}

_encoder: Final = msgspec.json.Encoder()
_line_decoder: Final = msgspec.json.Decoder(tuple[str, msgspec.Raw])
_decoders: Final = {name: msgspec.json.Decoder(kind) for name, kind in RECORD_CLASSES.items()}


def encode_line(record: Record) -> bytes:
    """A record as a line of JSON, with its newline; byte strings are base64."""
    return _encoder.encode((_RECORD_NAMES[type(record)], record)) + b"\n"


def decode_lines(lines: Iterable[bytes]) -> History:
    """Decode a history from lines of JSON.

    A last line without a newline is skipped, because its writer died. If an operation has several lines, the
    last one counts.

    Raises:
        ValueError: A line is not a record, or two different operations have one number.
    """
    history = History()
    operations: dict[int, Operation] = {}
    for number, line in enumerate(lines, 1):
        if not line.endswith(b"\n"):
            continue
        try:
            name, raw = _line_decoder.decode(line)
            record = _decoders[name].decode(raw)
        except (msgspec.DecodeError, KeyError) as error:
            raise ValueError(f"line {number} is not a valid history record: {error}") from error
        if isinstance(record, Operation):
            known = operations.get(record.number, record)
            if (known.client, known.key, known.start_ms) != (record.client, record.key, record.start_ms):
                raise ValueError(f"line {number}: duplicate operation number {record.number}")
            operations[record.number] = record
        else:
            history.add(record)
    history.operations = [operations[number] for number in sorted(operations)]
    return history
