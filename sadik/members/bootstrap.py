"""Bootstrap: a new node asks its seeds for their cluster, and starts with their members and layout.

A node with seeds and an empty directory has to join first. It sends the seeds JOIN, writes the cluster's
name, id and fixed properties from the answer into its identity record, and starts with the answer's members
and layout. The node is then a member. It holds no data until an operator adds it to the layout.

If no seed belongs to a cluster, **the first seed founds one, once every other seed has answered that it waits
for the first seed**. All nodes may have the same list of seeds, and may start in any order. Each node waits
only for the first seed of its own list. So if two lists differ but share a seed, at most one of their first
seeds founds a cluster. A first seed that has lost its directory hears of its cluster from the other seeds, or
waits for them.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from sadik.comms.link import HANDSHAKE_TOO_LONG
from sadik.comms.links import Links
from sadik.comms.messages import Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.env.backoff import Backoff, jittered_ns
from sadik.env.entropy import Entropy
from sadik.errors import CorruptRecord, ProtocolError, SadikError, Unavailable
from sadik.ids import NodeId, node_of
from sadik.members.layout import REPLICAS_DEFAULT, Layout
from sadik.members.layout_node import LayoutNode
from sadik.members.levels import LEVEL
from sadik.members.persistence import ALIVE, LAYOUT, MEMBERS, load_layout, load_members
from sadik.members.placements import BALANCED, Placement
from sadik.members.staging import LayoutState
from sadik.members.state import MemberTable
from sadik.parts import PLACEMENTS, PartGroup
from sadik.settings import Address

log = logging.getLogger("sadik.members")

PAUSES: Final = Backoff(100, 1000)
JOIN_TIMEOUT_MS: Final = 2000
"""The time-out for the answer of one seed."""
QUIET_ATTEMPTS: Final = 5
"""Number of attempts, about a second, before the log says what a node waits for."""
WARNING_ATTEMPTS: Final = 15
"""After this many attempts, about ten seconds, the log line about the wait becomes a warning."""
ATTEMPTS_PER_LOG_LINE: Final = 60
"""Number of attempts, about a minute, after which the log repeats the line."""

RULE: Final = "the first seed creates the cluster once all other seeds report that they belong to no cluster"

_NO_NODE: Final = NodeId("")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeInfo:
    """Identity, labels and cluster of this node, fixed for one run.

    Attributes:
        directory: The random id of the data directory.
        actor: The random id of this run.
        founder: Whether the node founded its cluster. A founder makes the first layout; any other node waits
            for it.
        await_layout: Whether the first layout is empty until an operator commits another one. Otherwise the
            founder is in it.
        partitions, replicas, hash: Properties of the cluster. Only a founder uses ``replicas``.
        host, zone, capacity: The current labels and weight. The layout keeps those that the node had when it
            was added.
        placement: The placement that the node's options name, if any. Only a founder uses it.
        shared: As ``Member.shared``.
    """

    cluster: str
    cluster_id: str
    node: NodeId
    directory: int
    actor: int
    founder: bool
    partitions: int
    hash: str
    host: str
    zone: str
    capacity: int
    replicas: int = REPLICAS_DEFAULT
    await_layout: bool = False
    shared: tuple[str, str] | None = None
    placement: Placement | None = None
    placements: PartGroup = PLACEMENTS


class JoinRequest(Packed, frozen=True):
    """JOIN: a new node asks for the cluster's metadata, and reports its feature level (``levels.py``)."""

    node: NodeId
    level: Unsigned = 0


class JoinAnswer(Packed, frozen=True):
    """The cluster's identity, properties, members and layout, as the seed knows them.

    Attributes:
        awaits: Sent by a seed that has no cluster either: the address of its own first seed, if it has found
            the asking node there. The seed waits for the asking node to found the cluster.
    """

    cluster: str
    cluster_id: str
    partitions: int
    hash: str
    replicas: int
    members: bytes
    layout: bytes
    awaits: str = ""

    def stored(self) -> dict[str, bytes]:
        """The members and the layout of the answer, under the names of their stored values."""
        return {MEMBERS: self.members, LAYOUT: self.layout}


def decode_answer(data: bytes) -> JoinAnswer:
    """Decode the answer to a JOIN. Raises ProtocolError: not such an answer."""
    answer = decoded(data, JoinAnswer)
    if not (answer.cluster_id or answer.awaits):
        raise ProtocolError("the reply to a JOIN request has no cluster id")
    return answer


async def ask_to_join(me: NodeId, peers: Peers, node: NodeId) -> JoinAnswer:
    """Send JOIN to a linked node."""
    request = encode(JoinRequest(me, LEVEL))
    return decode_answer(await peers.call(node, Kind.JOIN, request, timeout_ms=JOIN_TIMEOUT_MS))


def open_members(stored: Mapping[str, bytes]) -> MemberTable:
    """Load the stored members. Raises CorruptRecord."""
    table = MemberTable()
    load_members(table, stored)
    return table


def chosen_placement(config: NodeConfig) -> Placement | None:
    """The placement that a node's options name, if any. Raises InvalidRequest as ``Placement.chosen``."""
    if config.placement is None and config.vnodes is None:
        return None
    return Placement.chosen(config.placement, config.vnodes, config.parts.placements)


def open_layout(node_info: NodeInfo, stored: Mapping[str, bytes]) -> LayoutState:
    """Load the stored layout, or make a founder's first one, or an empty one. Raises CorruptRecord."""
    if node_info.founder and node_info.await_layout:
        first = Layout.empty(node_info.partitions, node_info.replicas, version=1)
    elif node_info.founder:
        alone = LayoutNode(node_info.node, node_info.host, node_info.zone, node_info.capacity)
        first = Layout.founded(alone, node_info.partitions, node_info.replicas)
    else:
        first = Layout.empty(node_info.partitions, node_info.replicas)
    if node_info.founder:
        first = replace(first, placement=node_info.placement or BALANCED)
    state = LayoutState(
        Layout.empty(node_info.partitions, node_info.replicas) if LAYOUT in stored else first,
        node_info.placements,
    )
    load_layout(state, stored)
    if state.layout.version and node_info.placement not in (None, state.layout.placement):
        log.warning(
            "ignoring the configured placement strategy: the cluster already uses %s, not %s; change it "
            "with `sadik plan --placement`",
            *(state.layout.placement, node_info.placement),
        )
    return state


def encode_alive(wall_ms: int) -> bytes:
    """Time at which the node was last alive, as it is kept under ``ALIVE``."""
    return max(0, wall_ms).to_bytes(8, "big")


def away_ms(stored: Mapping[str, bytes], me: NodeId, wall_ms: int) -> int:
    """Time since this node last ran, according to its stored values.

    It is 0 for a node that knows of no other living node, because the node has missed nothing. It is also 0
    if the wall clock has gone back, because the time is unknown then.

    Raises:
        CorruptRecord: A kept value cannot be read.
    """
    data = stored.get(ALIVE)
    if data is None:
        return 0
    if len(data) != 8:
        raise CorruptRecord(f"the stored time of this node's last run has {len(data)} bytes, expected 8")
    if {node_of(member) for member in open_members(stored).present()} <= {node_of(me)}:
        return 0
    return max(0, wall_ms - int.from_bytes(data, "big"))


class SeedLinks(Links):
    """The links of a joining node, which also track which node answers at each seed's address."""

    def node_at(self, seed: Address) -> NodeId:
        """The node last found at a seed's address, which may be this node; ``""`` if none was found."""
        introduction = self._introductions.get(seed)
        # An address at which this node has reached itself is dialled no more.
        return self.identity.node if introduction is None else introduction.found

    def failure_at(self, seed: Address) -> str:
        """The reason why the node at a seed cannot be reached; ``""`` if there is no sign of a node there."""
        introduction = self._introductions.get(seed)
        reason = "" if introduction is None else introduction.reason
        if reason.startswith("cannot be reached"):
            return ""
        return reason + (", is it the --peer address of a node?" if reason == HANDSHAKE_TOO_LONG else "")


def awaited(
    me: NodeId, seeds: Sequence[Address], node_at: Callable[[Address], NodeId], waiting: Collection[NodeId]
) -> tuple[Address, ...]:
    """Return the seeds that a new node waits for while no seed has a cluster.

    If there are none, the node founds a cluster.

    Args:
        node_at: The node that was found at a seed, ``""`` where none was.
        waiting: Nodes that have just answered that they wait for this one to found the cluster.
    """
    if node_at(seeds[0]) != me:
        return (seeds[0],)
    return tuple(seed for seed in seeds if node_at(seed) != me and node_at(seed) not in waiting)


async def join(
    me: NodeId,
    *,
    peers: Peers,
    transport: SeedLinks,
    seeds: Sequence[Address],
    own: Collection[Address] = (),
    entropy: Entropy,
    pause: Callable[[float], Awaitable[None]],
) -> JoinAnswer | frozenset[NodeId]:
    """Ask the seeds for their cluster, until one has a cluster or this node has to found one.

    Cancel the call to give up.

    Args:
        peers, transport: Both are started, for a node that has not joined yet (an ``Identity`` without
            cluster id). The caller stops them afterwards, and starts others with the node's new identity.
        own: Addresses of this node, which it may be unable to reach itself.
        pause: Waits some seconds (``asyncio.sleep``).
    Returns:
        A seed's answer; or, if this node founds the cluster, the other nodes that wait for it.
    """
    joining = _Joining(me, transport, seeds, own)
    peers.admission = joining.admit
    peers.serve(Kind.JOIN, joining.answer)
    attempt, logged = 0, ""
    while True:
        waiting: set[NodeId] = set()
        reasons: dict[NodeId, str] = {}
        for node in dict.fromkeys(map(joining.node_at, seeds)):
            if node in (me, _NO_NODE) or not transport.is_up(node):
                continue
            try:
                answer = await ask_to_join(me, peers, node)
            except SadikError as error:
                reasons[node] = str(error)
                continue
            if answer.cluster_id:
                return answer
            waiting.add(node)
            joining.own.add(answer.awaits)
        joining.awaited = awaited(me, seeds, joining.node_at, waiting)
        if not joining.awaited:
            log.info(
                "bootstrapping a new cluster: this is the first seed, and no other seed belongs to a cluster"
            )
            return frozenset(waiting)
        attempt += 1
        text = ", ".join(
            f"{seed} ({reasons.get(joining.node_at(seed)) or joining.failure_at(seed)})"
            for seed in joining.awaited
        )
        is_due = attempt == WARNING_ATTEMPTS or attempt % ATTEMPTS_PER_LOG_LINE == 0
        if attempt >= QUIET_ATTEMPTS and (text != logged or is_due):
            logged = text
            level = logging.WARNING if attempt >= WARNING_ATTEMPTS else logging.INFO
            log.log(level, "no seed belongs to a cluster yet, and %s; this node waits for %s", RULE, text)
        await pause(jittered_ns(PAUSES.after(attempt), entropy) / 1e9)


class _Joining:
    """A joining node's knowledge of its seeds. It answers the JOINs of other joining nodes.

    Attributes:
        own: Seeds, as text, that are addresses of this node, although it could not reach itself there.
        awaited: Seeds that this node waits for.
    """

    def __init__(
        self, me: NodeId, transport: SeedLinks, seeds: Sequence[Address], own: Collection[Address]
    ) -> None:
        self.own = set(map(str, own))
        self.awaited = tuple(seeds[:1])
        self._me = me
        self._transport = transport
        self._first = seeds[0]
        for seed in seeds:
            for address in _addresses_of(seed):
                transport.introduce(address)

    def node_at(self, seed: Address) -> NodeId:
        """The node at a seed, this one too; ``""`` while none was found."""
        found = next(filter(None, map(self._transport.node_at, _addresses_of(seed))), _NO_NODE)
        return found or (self._me if str(seed) in self.own else _NO_NODE)

    def failure_at(self, seed: Address) -> str:
        """The reason why no node is found at a seed."""
        reason = next(filter(None, map(self._transport.failure_at, _addresses_of(seed))), "")
        return f"not reached: {reason}" if reason else "not reached"

    def admit(self, identity: Identity) -> str:
        """Return why a peer's handshake is refused, or ``""``."""
        return f"duplicate: {self._me} is this node's own id" if identity.node == self._me else ""

    def answer(self, sender: NodeId, payload: bytes) -> bytes:
        """Answer the JOIN of another node. Raises Unavailable if this node does not wait for that one."""
        if self.node_at(self._first) != sender:
            raise Unavailable(f"this seed is still waiting for {', '.join(map(str, self.awaited))}")
        return encode(JoinAnswer("", "", 0, "", 0, b"", b"", awaits=str(self._first)))


def _addresses_of(seed: Address) -> tuple[Address, ...]:
    """The addresses to try for a seed. A seed on ``::1`` may listen on ``127.0.0.1`` instead."""
    return (seed, Address("127.0.0.1", seed.port)) if seed.host == "::1" else (seed,)
