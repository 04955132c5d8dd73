"""Emulates Redis Sentinel: each node names a master to Sentinel clients, and announces switches.

Any node serves all keys, so the *master* is only the node to which these clients are directed. A *choice* is
a node's current view of the master for one master name. ``election.py`` has the rules for choosing,
and ``commands/sentinel.py`` the commands.

Nothing runs until a client asks one of the nodes. From then on, each node sends the others its client address
and its choices (SENTINEL) whenever they change.

A node that has lost its quorum names no master. After the peer timeout, it closes its clients' connections if
it was the master, so that they ask another node. A host that still asks this node for a master is *stranded*:
its data connections are closed, and its HELLO is refused.

A loopback address leads to the right node only on its own machine. So nodes that listen on loopback choose
among the nodes of their machine.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from types import NoneType
from typing import TYPE_CHECKING, Annotated, Final, Protocol

import msgspec

from sadik.api.resp.cluster.port import machine_of
from sadik.api.resp.cluster.slot_map import id_of
from sadik.api.resp.sentinel.election import Candidate, Election, MasterVote
from sadik.commands.core.glob import matcher
from sadik.commands.core.replies import push
from sadik.commands.core.session import CommandError, Recipient, Session
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import Kind, Packed
from sadik.comms.peers import Peers
from sadik.comms.standing import StandingRequest
from sadik.comms.time_limits import TimeLimits
from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.env.awaiting import until
from sadik.env.clock import Clock
from sadik.errors import InvalidRequest
from sadik.features.access.permissions import User
from sadik.ids import NodeId, node_of
from sadik.kernels import quorum
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.readiness import Readiness
from sadik.node.quorums.sizes import quorum_sizes_of
from sadik.settings import Address

if TYPE_CHECKING:
    from sadik.api.resp.connection import RespConnection
    from sadik.api.resp.pubsub.subscriptions import PubSub

log = logging.getLogger("sadik.resp")

PORT_USER: Final = User("sentinel port", [])
"""The user of all clients of the Sentinel port. It has no permissions."""
NO_MASTER: Final = "NOQUORUM this node cannot reach enough nodes to choose a master; ask another node"

_SWITCH: Final = b"+switch-master"
_TICK_S: Final = 0.05
_WITHDRAW_MS: Final = 500
_DATABASE: Final = b"0"
"""The bucket whose quorums a node must reach to take clients."""


class _State(Packed, frozen=True):
    """The payload of SENTINEL.

    Attributes:
        address: Where clients reach the sender. Empty while it takes none.
        local_to: The sender's machine, if only clients on that machine reach the address.
        choices: The sender's names, each with its master.
        port: The sender's Sentinel port, or 0.
    """

    address: str = ""
    local_to: str | None = None
    choices: dict[str, MasterVote | None] = {}  # noqa: RUF012  msgspec copies the default.
    port: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0


class PortClient(Recipient, Protocol):
    """A connection on the Sentinel port."""

    def close(self) -> None: ...


def address_for(session: Session, address: str) -> Address:
    """An address as one client needs it. The host that the client has reached replaces a wildcard."""
    parsed = Address.parse(address)
    if not (parsed.is_everywhere and session.local_address):
        return parsed
    host = session.local_address.rpartition(":")[0].strip("[]").removeprefix("::ffff:")
    return Address(host, parsed.port)


class Sentinel:
    """Tracks the master for each of the master names that this node is configured with.

    Args:
        connections: The open connections of the server, by the ids of their sessions.
        impaired: ``Takeover.impaired``.

    Attributes:
        port, port_clients: The Sentinel port or 0, and its connections.
    """

    def __init__(
        self,
        batches: BatchCoordinator,
        buckets: BucketRegistry,
        limits: TimeLimits,
        readiness: Readiness,
        routing: Routing,
        impaired: Callable[[], set[NodeId]],
        config: NodeConfig,
        clock: Clock,
        connections: Mapping[int, RespConnection],
        pubsub: PubSub,
    ) -> None:
        self.port = 0
        self.port_clients: dict[int, PortClient] = {}
        self._batches, self._impaired = batches, impaired
        self._impaired_since_ns: dict[NodeId, int] = {}
        self._buckets = buckets
        self._limits = limits
        self._readiness = readiness
        self._routing = routing
        self._config = config
        self._clock = clock
        self._connections = connections
        self._pubsub = pubsub
        self._me = batches.node
        self._elections = {name: Election(self._me) for name in config.resp.sentinel_names.split(",")}
        self._peer = config.advertise or config.peer
        is_local = config.resp.sentinel_advertise is None and config.resp.listen.is_loopback
        self._local_to = machine_of(self._peer) if is_local else None
        self._address = ""
        self._cluster_id = ""
        self._linked: set[NodeId] = set()
        self._own_state: _State | None = None
        self._state_sender: StandingRequest[_State, None] | None = None
        self._states: dict[NodeId, _State] = {}
        self._announced: dict[str, MasterVote] = {}
        self._ticker: asyncio.TimerHandle | None = None
        self._is_informed = False
        self._is_stopped = False
        self._cut_off_ns: int | None = None
        self._timeout_ns = config.peers.peer_timeout_ms * 1_000_000
        self._has_released = False
        # The hosts that have asked for a master since this node lost its quorum.
        self._stranded_hosts: set[str] = set()

    # Start and stop.

    def connect(self, cluster_id: str, peers: Peers) -> None:
        """Exchange states with the other nodes. Call this before there are any links."""
        self._cluster_id = cluster_id
        peers.watch(self._on_link_up, self._on_link_down)
        timeout_ms = self._config.limits.request_timeout_ms
        self._state_sender = StandingRequest(
            peers,
            Endpoint(peers, Kind.SENTINEL, _State, NoneType, self._on_state, timeout_ms=timeout_ms),
            lambda node: self._own_state if node in self._linked else None,
            self._on_state_sent,
        )

    def open(self, port: int) -> None:
        """Offer this node as a master, because it now takes clients on a port."""
        # The host stays as it was given, because a certificate may have a name and no address.
        listener = self._config.resp.listen
        host = self._peer.host if listener.is_everywhere and machine_of(self._peer) else listener.host
        self._address = str(self._config.resp.sentinel_advertise or Address(host, port))

    async def withdraw(self) -> None:
        """Redirect the clients to another node before this one stops. Waits only briefly for peers."""
        self._address = ""
        if self._ticker is not None:
            self._update()
            await until(self._has_handed_over, _WITHDRAW_MS + self._limits.extra_ms(2))

    def _has_handed_over(self) -> bool:
        me = node_of(self._me)
        is_calling = self._state_sender is not None and self._state_sender.is_calling
        return not is_calling and not any(
            choice.node == me and self.candidates(name).keys() - {me}
            for name, choice in self._announced.items()
        )

    def stop(self) -> None:
        self._is_stopped = True
        for client in list(self.port_clients.values()):
            client.close()
        if self._state_sender is not None:
            self._state_sender.stop()
        if self._ticker is not None:
            self._ticker.cancel()
            self._ticker = None

    # For commands.

    @property
    def names(self) -> list[str]:
        return list(self._elections)

    async def refresh(self, session: Session) -> None:
        """Bring the choices up to date. The first request waits one round trip for the other nodes."""
        self._start()
        self._update()
        if self._has_released:
            self._stranded_hosts.add(_host_of(session))
        if not self._is_informed:
            timeout_ms = self._config.limits.request_timeout_ms
            await until(lambda: self._is_informed or not self.has_quorum(), timeout_ms)

    def check_handshake(self, session: Session) -> None:
        """Refuse the HELLO of a stranded host. Lettuce asks only the first Sentinel that accepts it."""
        if session.cluster is None and _host_of(session) in self._stranded_hosts:
            raise CommandError(NO_MASTER)

    def port_of(self, node: NodeId) -> int:
        """The Sentinel port of another node, or 0."""
        return self._states.get(node, _State()).port

    def master(self, name: str) -> MasterVote | None:
        """The master of a name. None if this node cannot tell, so that the client asks another one."""
        return self._elections[name].choice if self.has_quorum() else None

    def candidates(self, name: str) -> dict[NodeId, Candidate]:
        """The nodes of the layout that serve this master name and accept clients, as far as known here."""
        view, degraded = self._batches.view, self._batches.health.demoted_nodes
        processes = dict(zip(view.nodes, view.up, strict=True))
        unhealthy = {
            node_of(process) for process, is_up in processes.items() if not is_up or process in degraded
        }
        since_ns = self._clock.monotonic_ns() - self._timeout_ns
        failed = {
            *self._batches.health.degraded_nodes,
            *(process for process, is_up in processes.items() if not is_up),
        }
        failed.update(process for process, at_ns in self._impaired_since_ns.items() if at_ns <= since_ns)
        failed = {*map(node_of, failed)}
        addresses = {process: state.address for process, state in self._voters(name)}
        addresses[self._me] = self._address
        return {
            node_of(process): Candidate(
                address, node_of(process) not in unhealthy | failed, node_of(process) in failed
            )
            for process, address in sorted(addresses.items())
            if address and processes.get(process)
        }

    def has_quorum(self) -> bool:
        """Whether this node reaches enough nodes to serve database 0."""
        properties = self._buckets.properties(_DATABASE)
        if not self._readiness.was_ready() or self._batches.view.live_node_count < self.nodes_needed():
            return False
        return "local" not in (properties.r, properties.w) or self._readiness.serves(properties)

    def nodes_needed(self) -> int:
        """The number of live nodes that the quorums of database 0 need."""
        properties = self._buckets.properties(_DATABASE)
        if properties.consistent:
            return self.node_count() // 2 + 1
        n = self._routing.effective_n(_DATABASE)
        sizes = quorum_sizes_of(properties, None, n)
        return max(1, *(n // 2 + 1 if size == quorum.EACH else size for size in sizes))

    def node_count(self) -> int:
        """The number of nodes in the layout, whether they are up or down."""
        return len({*map(node_of, self._batches.view.nodes)})

    def id_of(self, node: str) -> str:
        """The id of a node. All its processes have the same one."""
        return id_of(self._cluster_id, node_of(node))

    # Choices.

    def _start(self) -> None:
        if self._ticker is None and not self._is_stopped:
            self._pubsub.serves_sentinel = True
            self._ticker = asyncio.get_running_loop().call_later(_TICK_S, self._tick)

    def _tick(self) -> None:
        self._ticker = asyncio.get_running_loop().call_later(_TICK_S, self._tick)
        self._update()

    def _update(self) -> None:
        """Choose the masters, and report each change to the other nodes and to the subscribers."""
        if self._ticker is None:
            return
        now_ns, has_quorum = self._clock.monotonic_ns(), self.has_quorum()
        self._impaired_since_ns = {
            node: self._impaired_since_ns.get(node, now_ns) for node in self._impaired()
        }
        unheard = self._linked - self._states.keys() - self._batches.health.demoted_nodes
        may_decide = has_quorum and not unheard
        self._is_informed |= may_decide
        for name, election in self._elections.items():
            if may_decide:
                others = {process: state.choices[name] for process, state in self._voters(name)}
                election.decide(self.candidates(name), others, now_ns)
            if election.choice is not None:
                self._announce(name, election.choice)
        self._broadcast_state(self._address if has_quorum else "")
        self._release_clients(has_quorum, now_ns)

    def _voters(self, name: str) -> Iterator[tuple[NodeId, _State]]:
        """The other processes that serve this master name and accept clients."""
        return (
            (process, state)
            for process, state in self._states.items()
            if state.address and name in state.choices
        )

    def _release_clients(self, has_quorum: bool, now_ns: int) -> None:
        """Disconnect Sentinel clients from a node that has lost its quorum.

        Most clients ask for the master again only after a disconnect. The node first waits for the peer
        timeout, so that after a mere pause it can restore its links.
        """
        if has_quorum or not self._readiness.was_ready():
            self._cut_off_ns, self._has_released, self._stranded_hosts = None, False, set()
        elif self._cut_off_ns is None:
            self._cut_off_ns = now_ns
        elif not self._has_released and now_ns - self._cut_off_ns >= self._timeout_ns:
            self._has_released = True
            if any(choice.node == node_of(self._me) for choice in self._announced.values()):
                log.warning(
                    "this node cannot reach enough nodes; disconnecting its clients so that they ask "
                    "Sentinel for a new master"
                )
                self._close_clients(lambda session: True)
        elif self._stranded_hosts:
            self._close_clients(
                lambda session: _host_of(session) in self._stranded_hosts and _uses_data(session)
            )

    def _close_clients(self, is_chosen: Callable[[Session], bool]) -> None:
        for connection in list(self._connections.values()):
            if connection.session.cluster is None and is_chosen(connection.session):
                connection.close_after_replies()

    # Subscribers.

    def _announce(self, name: str, master: MasterVote) -> None:
        old = self._announced.get(name, master)
        self._announced[name] = master
        if old.address == master.address:
            return
        log.info(
            "Sentinel master switched from node %s to node %s for the name %s", old.node, master.node, name
        )
        # node-redis listens only to the first of these channels.
        self._publish(b"+sdown", f"master {name}", old.address)
        self._publish(_SWITCH, name, old.address, master.address)
        if old.node == node_of(self._me) != master.node and self._address:
            self._close_clients(_uses_data)

    def _publish(self, channel: bytes, start: str, *addresses: str) -> None:
        """Send a message to the subscribers at this node. Each node announces a switch by itself."""
        clients: list[Recipient] = [*self._connections.values(), *self.port_clients.values()]
        for client in clients:
            session = client.session
            heads = [[b"message"]] * (channel in session.channels)
            heads += [[b"pmessage", pattern] for pattern in session.patterns if matcher(pattern)(channel)]
            for head in () if client.closing else heads:
                endpoints = (address_for(session, address) for address in addresses)
                text = " ".join([start, *(f"{endpoint.host} {endpoint.port}" for endpoint in endpoints)])
                client.push(push([*head, channel, text.encode()], session.protocol))

    # Other nodes.

    def _broadcast_state(self, address: str) -> None:
        choices = {name: election.choice for name, election in self._elections.items()}
        self._own_state = _State(address, self._local_to, choices, self.port)
        if self._state_sender is not None:
            self._state_sender.refresh()

    def _on_state_sent(self, node: NodeId, state: _State, outcome: Exception | None) -> None:
        if isinstance(outcome, InvalidRequest):
            # A node of an earlier version is no Sentinel.
            self._states.setdefault(node, _State())
        self._update()

    def _on_state(self, node: NodeId, state: _State) -> None:
        choices = {name: choice for name, choice in state.choices.items() if choice is not None}
        if state.address:
            Address.parse(state.address)
        for choice in choices.values():
            Address.parse(choice.address)
        if node not in self._linked:
            return
        if state.local_to != self._local_to:
            state, choices = _State(), {}
        self._states[node] = state
        for name in choices.keys() & self._elections.keys():
            self._elections[name].learn(choices[name], self._clock.monotonic_ns())
        self._start()
        self._update()

    def _on_link_up(self, identity: Identity) -> None:
        # A node without an identity record has another cluster id, and may only ask to join.
        if identity.cluster_id == self._cluster_id:
            self._linked.add(identity.node)
            self._update()

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._linked.discard(node)
        self._states.pop(node, None)
        self._update()


def _host_of(session: Session) -> str:
    return session.address.rpartition(":")[0]


def _uses_data(session: Session) -> bool:
    """False for a connection that uses this node as a Sentinel."""
    return not (session.last_command.startswith(b"sentinel") or _SWITCH in session.channels)
