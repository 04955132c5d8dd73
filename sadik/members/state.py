"""The member table: one gossiped record per node id, merged by a total order.

Each node writes its own record, and raises its *incarnation* number each time. Of two records of one id, the
one with the greater ``(incarnation, left, bytes)`` wins everywhere. So tables converge in any order of
merges. A node's record changes as follows::

    the node starts                 incarnation + 1, and a new actor id
    it sees another record of its   an incarnation above that record's, which is from an earlier run
    own id
    it leaves                       incarnation + 2**32, state ``left``
    it is removed                   the same, written by another node, as this one is permanently down

The leap of 2**32 makes leaving final. If a node is started again with the data directory that it left with,
or with a backup of this directory, it counts up from an old incarnation and stays below. An id may come back
only with a new directory. The new record lists the former directories, and a node that comes with one of them
is refused as outdated.

The table does not say whether a node is up, because a failure is never a departure (Dynamo 4.8.1). Each node
finds out by its own links whether another one is up, suspect or dead (``presence``). Times are only
displayed. No decision depends on a clock.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Any, Final, Literal

import msgspec

from sadik.comms.messages import Packed
from sadik.decoding import DECODE_ERRORS
from sadik.errors import InvalidRequest, ProtocolError
from sadik.ids import NodeId, node_of
from sadik.members.layout_node import CAPACITY_MAX, LABEL, MEMBER_NAME
from sadik.members.records import MEMBERS_MAX, NodeRecordTable
from sadik.plurals import plural
from sadik.settings import Address

FORMER_MAX: Final = 32
"""The most directories of earlier incarnations that a record lists. The oldest ones are dropped."""
LEAVE_LEAP: Final = 1 << 32
DEAD_AFTER_MS: Final = 30_000
"""Time after which a node that is down is shown as dead. Restarts and short faults are over by then."""

_UINT64: Final = 1 << 64

Presence = Literal["alive", "suspect", "dead", "left"]


class Member(Packed, frozen=True):
    """Record that a node publishes of itself.

    Attributes:
        directory: A random uint64 that names the data directory. It was drawn when the directory was made.
        incarnation: Only the node itself raises it.
        actor: The run of the node that wrote this record.
        peer, resp, http: Addresses, ``HOST:PORT``, or empty while not known.
        changed_ms: Unix time of this record, for people.
        former: The earlier directories of this id, oldest first.
        shared: Only in the record of a further process: the addresses for Redis and HTTP that its node's
            processes share.
    """

    node: NodeId
    directory: int
    incarnation: int
    actor: int
    state: Literal["alive", "left"] = "alive"
    peer: str = ""
    resp: str = ""
    http: str = ""
    host: str = ""
    zone: str = ""
    capacity: int = 100
    changed_ms: int = 0
    former: tuple[int, ...] = ()
    shared: tuple[str, str] | None = None


@lru_cache(maxsize=MEMBERS_MAX)  # Gossip brings the same records again and again.
def check_member(member: Member) -> None:
    """Raise ``InvalidRequest`` that names the fault of a record, if it has one."""
    for name in ("node", "host", "zone"):
        label = getattr(member, name)
        if not (MEMBER_NAME if name == "node" else LABEL).fullmatch(label):
            raise InvalidRequest(f"{name} of a member must match {LABEL.pattern}, not {label[:80]!r}")
    for number in (member.directory, member.actor, *member.former):
        if not 0 <= number < _UINT64:
            raise InvalidRequest(f"directory and actor ids must be uint64, not {number}")
    if not 1 <= member.incarnation < 1 << 63:
        raise InvalidRequest(f"incarnation must be 1 to 2**63 - 1, not {member.incarnation}")
    if len(member.former) > FORMER_MAX:
        raise InvalidRequest(
            f"too many previous data directory ids in a member record: {len(member.former)} (limit "
            f"{FORMER_MAX})"
        )
    if not 1 <= member.capacity <= CAPACITY_MAX:
        raise InvalidRequest(f"capacity must be 1 to {CAPACITY_MAX}, not {member.capacity}")
    if not 0 <= member.changed_ms < 1 << 63:
        raise InvalidRequest(f"changed_ms must be 0 to 2**63 - 1, not {member.changed_ms}")
    if member.peer:
        Address.parse_peer(member.peer)
    for address in (member.resp, member.http, *(member.shared or ())):
        if address:
            Address.parse(address)


def raised(own: Member, known: Member) -> Member:
    """Raise the record ``own`` above ``known``, another record of the same id.

    The directory of ``known`` is listed as a former one.
    """
    directories = [
        directory for directory in (*known.former, known.directory, *own.former) if directory != own.directory
    ]
    former = tuple(dict.fromkeys(directories))[-FORMER_MAX:]
    return msgspec.structs.replace(own, incarnation=known.incarnation + 1, former=former)


def departed(record: Member, now_ms: int) -> Member:
    """Return the record of a node after it has left the cluster permanently."""
    return msgspec.structs.replace(
        record, state="left", incarnation=record.incarnation + LEAVE_LEAP, changed_ms=now_ms
    )


def refusal(known: Member | None, directory: int) -> str:
    """Return why a node with this directory is refused, given the known record of its id, or ``""``."""
    if known is None:
        return ""
    has_left, is_older = final_refusals(known.node)
    if known.state == "left" and known.directory == directory:
        return has_left
    return is_older if directory in known.former else ""


def final_refusals(node: NodeId) -> tuple[str, str]:
    """The two permanent refusals of a node: it has left, or its directory is outdated.

    Nodes recognize refusals by these texts, so the texts never change.
    """
    return (
        f"node {node} has left the cluster for good; it may come back on an empty directory",
        f"this is an older life of node {node}, which has lived on another directory since",
    )


def presence(member: Member, *, up: bool, down_ms: int) -> Presence:
    """Return a member's state for display. ``down_ms`` is the time since it was last reachable."""
    if member.state == "left":
        return "left"
    if up:
        return "alive"
    return "suspect" if down_ms < DEAD_AFTER_MS else "dead"


def absence_advice(down: Iterable[NodeId], in_layout: Collection[NodeId]) -> str:
    """Advice for an operator whose request is refused because some members or their processes are down."""
    nodes = sorted({*map(node_of, down)})
    them, command = plural(len(nodes), "it", "them"), f"`sadik remove {' '.join(nodes)}`"
    if planned := [node for node in nodes if node in in_layout]:
        return f"start {them}, or take {', '.join(planned)} out of the layout and run {command}"
    return f"{plural(len(nodes), 'it is', 'they are')} not in the layout, so start {them} or run {command}"


_DECODER: Final = msgspec.msgpack.Decoder(list[Member])


def as_document(
    record: Member, *, state: str, in_layout: bool, since_ms: int, round_trip_ms: float
) -> dict[str, Any]:
    """JSON document of a member: its record, and its state as another node sees it."""
    return {
        "node": record.node,
        "state": state,
        "in_layout": in_layout,
        "incarnation": record.incarnation,
        "actor": f"{record.actor:016x}",
        "peer": record.peer,
        "resp": record.resp,
        "http": record.http,
        "zone": record.zone,
        "host": record.host,
        "capacity": record.capacity,
        "since_ms": since_ms,
        "round_trip_ms": round_trip_ms,
        **({"shared_resp": record.shared[0], "shared_http": record.shared[1]} if record.shared else {}),
    }


class MemberTable(NodeRecordTable[Member]):
    """All records that one node knows; shared by gossip."""

    name: Final = "members"

    def __init__(self, records: Iterable[Member] = ()) -> None:
        super().__init__(_rank, _packed)
        # The number of the last change, and the answer of ``present`` then.
        self._present: tuple[int, set[NodeId]] = -1, set()
        for record in records:
            self.put(record)

    def present(self) -> set[NodeId]:
        """Return the members that have not left. The result is cached, because even idle ticks need it."""
        if self._present[0] != self.summary.number:
            self._present = (
                self.summary.number,
                {record.node for record in self.records() if record.state != "left"},
            )
        return self._present[1].copy()

    @property
    def is_full(self) -> bool:
        return len(self._records) >= MEMBERS_MAX

    def put(self, record: Member) -> bool:
        """Store a record if it ranks above the known one; returns True if it does.

        Raises:
            InvalidRequest: A field out of range, or a new id when the table is full.
        """
        check_member(record)
        if record.node not in self._records and self.is_full:
            raise InvalidRequest(
                f"too many cluster members (limit {MEMBERS_MAX}, including those that have left)"
            )
        return self._join([record])

    def remove(self, node: NodeId, *, is_up: bool, in_layout: bool, now_ms: int) -> Member:
        """Mark a node that is down as having left the cluster permanently, and return its new record.

        If the node restarts on the same data directory, its handshakes are refused. It may already run on a
        new directory that this node has not heard of. Its next record then supersedes this one.

        Args:
            is_up: This node has a link to the node, or is that node.
            in_layout: The node is in the layout, or is leaving it and its data is still being copied.
        Raises:
            InvalidRequest: The node is not a member, is up, or is in the layout. Nothing is changed.
        """
        known = self._records.get(node)
        if known is None:
            raise InvalidRequest(f"unknown node {node}")
        if known.state == "left":
            return known
        if in_layout:
            raise InvalidRequest(
                f"node {node} is still in the layout: run `sadik leave` and commit the plan first"
            )
        if is_up:
            raise InvalidRequest(f"node {node} is up: only a node that is permanently down can be removed")
        gone = departed(known, now_ms)
        self._join([gone])
        return gone

    def merge(self, data: bytes) -> bool:
        """Merge another node's export; returns True if that was anything new.

        Raises:
            ProtocolError: Malformed data, or too many members; nothing is changed.
        """
        try:
            records = _DECODER.decode(data)
            for record in records:
                check_member(record)
        except (*DECODE_ERRORS, InvalidRequest) as error:
            raise ProtocolError(f"invalid membership table: {error}") from None
        return self._merge(records, "members")


def _rank(record: Member) -> tuple[int, bool, bytes]:
    return record.incarnation, record.state == "left", msgspec.msgpack.encode(_packed(record))


def _packed(record: Member) -> tuple[object, ...]:
    """The fields to send. An unset ``shared`` is left out, because older versions compare the bytes."""
    fields = msgspec.structs.astuple(record)
    return fields if record.shared else fields[:-1]
