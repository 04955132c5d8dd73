"""The RESP server of one node: its listeners, its connections, and the services that commands use.

``batcher.py`` runs the input of all connections.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from sadik.api.full_node import FullNode
from sadik.api.listening import Factory, Listener, listen
from sadik.api.logins import Logins
from sadik.api.resp import information
from sadik.api.resp.batching import metering
from sadik.api.resp.batching.batcher import Batcher
from sadik.api.resp.batching.bulk import find_refused
from sadik.api.resp.batching.input_barrier import InputBarrier
from sadik.api.resp.client_budget import ClientBudget
from sadik.api.resp.client_ids import next_id
from sadik.api.resp.cluster.connection import ClusterConnection
from sadik.api.resp.cluster.port import ClusterPort
from sadik.api.resp.commands import table
from sadik.api.resp.commands.settings import without_effect
from sadik.api.resp.connection import RespConnection
from sadik.api.resp.pubsub.delivery_order import MessageOrder
from sadik.api.resp.pubsub.monitors import Monitors
from sadik.api.resp.pubsub.subscriptions import PubSub
from sadik.api.resp.pubsub.tracking import TrackingTable
from sadik.api.resp.sentinel.port import SentinelConnection
from sadik.api.resp.sentinel.service import Sentinel
from sadik.client.replies import ErrorReply
from sadik.commands.core.lookups import uncounted
from sadik.commands.core.replies import error
from sadik.commands.core.session import Session
from sadik.commands.core.values import Failure, Reply, unwrapped
from sadik.commands.execution.executor import Executor
from sadik.commands.execution.sibling_values import SiblingValues
from sadik.commands.handlers.lua.script_store import ScriptStore
from sadik.commands.handlers.waiting import BlockedClients
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.config import NodeConfig
from sadik.env.certificates import Certificates
from sadik.env.clock import Clock
from sadik.env.ports import SharedPort
from sadik.features.access.permissions import OPERATOR, Permission, User
from sadik.features.access.quotas import Allowance, Quotas
from sadik.ids import NodeId, timestamp_at
from sadik.kernels import resp
from sadik.settings import Address

_TICK_S: Final = 1.0
_ASK_MS: Final = 1000
"""The longest wait of a command for optional answers of other nodes."""
_TLS_REQUIRED: Final = error("ERR this node speaks TLS: connect with TLS, as redis-cli does with --tls")


class RespServer:
    """Serves Redis clients from one node.

    Attributes:
        logins: Authenticates clients.
        settings: The names and values that CONFIG shows (``commands/settings.py``).
        limits: The configuration of connections.
        budget: Limits the buffers of all clients together.
        waiting: The clients that wait for an element.
        cluster: The Redis Cluster port.
        sentinel: Chooses the masters that are named to Redis Sentinel clients.
        pubsub: Channels and their subscribers.
        monitors: The clients that see the commands of others.
        saved_ms: The time of the last SAVE, or of the start.
        tracking: The keys that clients cache.
        events: Keyspace notifications.
        scripts: The scripts of clients.
        executor: Runs all commands that are no operations of a batch.
        values: Reads and writes values for HTTP.
    """

    def __init__(
        self,
        node: FullNode,
        config: NodeConfig,
        *,
        clock: Clock,
        instruments: RespInstruments,
        server_info: information.ServerInfo,
        certificates: Certificates | None = None,
        logins: Logins,
        quotas: Quotas | None = None,
        may_gather: Callable[[], bool] | None = None,
    ) -> None:
        self.node = node
        self.settings = information.settings(config)
        self.limits = config.resp
        self.value_bytes_max = config.limits.value_bytes_max
        self.clock_offset_max_ms = config.limits.clock_offset_max_ms
        self._in_flight_ms = config.limits.request_timeout_ms + config.limits.clock_offset_max_ms
        self.instruments = instruments
        self.logins = logins
        logins.users.on_change.subscribe(self._on_user)
        self._quotas = quotas
        if quotas is not None:
            quotas.on_change.subscribe(self._on_limits)
        self._clock = clock
        self._server_info = server_info
        self._certificates = certificates
        self._ipv6_only = config.ipv6_only
        self.budget = ClientBudget(node.store.memory, node.limit_hits)
        self.waiting = BlockedClients(node.watches, clock)
        self.scripts = ScriptStore(self.limits, self._ask_others, clock.monotonic_ns, node.store.memory)
        self.executor = Executor(self, table.COMMANDS, config, clock)
        self.values = SiblingValues(self)
        self._connections: dict[int, RespConnection] = {}
        barrier = InputBarrier(lambda: self.batcher.window.stop_waiting())
        order = MessageOrder(
            node.id,
            timestamp_at(clock.wall_ms()),
            config.limits.request_timeout_ms,
            lambda: node.health.demoted_nodes,
        )
        self.pubsub = PubSub(self._connections, node.id, barrier.add, order)
        self.pubsub.may_read = self._may_read
        self.batcher: Batcher = Batcher(
            node.batches,
            node.peers,
            node.readiness,
            node.store,
            node.resume_guard,
            node.load,
            self.executor,
            self.pubsub,
            instruments,
            config,
            clock,
            may_gather,
        )
        self.monitors = Monitors(self._connections, self.executor.taps, clock)
        self.saved_ms = server_info.started_ms
        self._last_id = 0
        self.tracking = TrackingTable(
            node.batches, node.limit_hits, node.notices, node.peers, node.store, self._connections
        )
        self.events = node.events
        self.events.publish.subscribe(self.pubsub.publish_event)
        self.pubsub.is_first = self.events.announcer.note
        node.settings.on_change.subscribe(self._on_settings)
        self.cluster = ClusterPort(node.batches, node.buckets, node.strong, clock)
        self.sentinel: Sentinel = Sentinel(
            node.batches,
            node.buckets,
            node.peers.limits,
            node.readiness,
            node.routing,
            lambda: node.takeover.impaired(),
            config,
            clock,
            self._connections,
            self.pubsub,
        )
        self._has_shared_port = bool(config.process)
        self._listeners: list[Listener] = []
        self._ticker: asyncio.TimerHandle | None = None
        self._emptied = asyncio.Event()
        self._stopping = False

    @property
    def in_flight_ms(self) -> int:
        """The longest time that a write can be in flight, measured from its timestamp.

        A write with an older timestamp has ended, whichever node has coordinated it.
        """
        return self._in_flight_ms + self.node.peers.limits.request_extra_ms

    # Start and stop.

    async def start(self) -> Address:
        """Listen; returns the bound address. Raises OSError when that is not possible."""
        bound = await self._listen(lambda: RespConnection(self), self.limits.listen)
        self._ticker = asyncio.get_running_loop().call_later(_TICK_S, self._tick)
        self._server_info.resp_port = bound.port
        if self.limits.sentinel is not None:
            self.sentinel.port = (
                await self._listen(lambda: SentinelConnection(self, self._new_session), self.limits.sentinel)
            ).port
        if not self._has_shared_port:
            self.sentinel.open(bound.port)
        return bound

    async def start_cluster(self, address: Address) -> Address:
        """Listen for Redis Cluster clients, like ``start``. ``ClusterPort.announce`` must follow."""
        return await self._listen(lambda: ClusterConnection(self, self.cluster, self._clock), address)

    async def _listen(self, factory: Factory, address: Address) -> Address:
        listener = await listen(
            factory, address, self._certificates, _TLS_REQUIRED, ipv6_only=self._ipv6_only(address)
        )
        return self._add(listener).address

    def _add(self, listener: Listener) -> Listener:
        listener.is_shedding, listener.on_shed = self.node.load.is_shedding, self.node.load.note_shed
        self._listeners.append(listener)
        return listener

    async def share(self, port: SharedPort) -> None:
        """Also listen on the port that all processes of the node share. Raises OSError."""
        await self._add(Listener(lambda: RespConnection(self), self._certificates, _TLS_REQUIRED)).share(port)
        self._server_info.resp_port = port.address.port
        self.sentinel.open(port.address.port)

    async def stop(self, grace_s: float) -> None:
        """Drain the connections, and then cancel the commands that still run."""
        await self.drain(grace_s)
        await self.executor.stop()

    async def drain(self, grace_s: float) -> None:
        """Stop listening and running input, send the remaining replies, and close.

        Clients that do not read theirs, or whose request is not answered, are dropped after ``grace_s``.
        """
        self._stopping = True
        for listener in self._listeners:
            listener.close()
        self.cluster.stop()
        self.sentinel.stop()
        if self._ticker is not None:
            self._ticker.cancel()
        for connection in list(self._connections.values()):
            connection.close_after_replies()
        if self._connections:
            self._emptied.clear()
            try:
                async with asyncio.timeout(grace_s):
                    await self._emptied.wait()
            except TimeoutError:
                for connection in list(self._connections.values()):
                    connection.transport.abort()
        self.pubsub.stop()
        self.monitors.stop()

    def _tick(self) -> None:
        self._ticker = asyncio.get_running_loop().call_later(_TICK_S, self._tick)
        now_ns = self._clock.monotonic_ns()
        self.instruments.rate(now_ns)
        self.scripts.follow_memory()
        if self.cluster.address is not None:
            self.cluster.drop_stale_maps()
        for connection in list(self._connections.values()):
            connection.on_tick(now_ns)

    # Connections.

    @property
    def ready_queue(self) -> resp.ReadyQueue:
        """The queue of client buffers with input. Each connection attaches its buffer to it."""
        return self.batcher.window.ready_queue

    def _new_session(self, transport: asyncio.Transport) -> Session:
        node, now_ms = self.node, self._clock.wall_ms()
        self._last_id = next_id(self._last_id, node.id, node.members.present(), now_ms)
        return Session(
            id=self._last_id,
            address=_address_text(transport.get_extra_info("peername")),
            local_address=_address_text(transport.get_extra_info("sockname")),
            created_ms=now_ms,
            authenticated=not self.logins.is_required,
        )

    def on_open(self, connection: RespConnection) -> None:
        """Give a new connection its session, or refuse it beyond ``connections_max``."""
        session = self._new_session(connection.transport)
        connection.begin(session)
        self._connections[session.id] = connection
        self.instruments.accepted.value += 1
        connection.active_ns = self._clock.monotonic_ns()
        if len(self._connections) > self.limits.connections_max or self._stopping:
            reply = Failure("ERR max number of clients reached")
            self.instruments.refuse_connection(reply)
            if not self._stopping:
                self.node.limit_hits.note("connections")
            connection.send(error(reply.value))
            connection.close_after_replies()

    def on_eof(self, connection: RespConnection) -> None:
        """Note that a client has closed its side, or has reset the connection."""
        load, resume_guard = self.node.load, self.node.resume_guard
        connection.note_eof(self._clock.monotonic_ns() - load.read_delay_ns())
        if resume_guard.is_holding() and (load.was_frozen() or resume_guard.is_timeout(connection.waited_ns)):
            load.note_shed(connection.buffer.buffered() > 0)
            connection.give_up()

    def drop_if_timed_out(self, session: Session, begun_ns: int, is_queued: bool = False) -> bool:
        """If a client has timed out on its request from ``begun_ns``, drop its input and return True."""
        connection = self._connections.get(session.id)
        if connection is None:
            return session.is_lost and (is_queued or self.node.batches.has_others)
        if self._has_timed_out(connection, begun_ns, is_queued):
            connection.give_up()
        return connection.has_given_up

    def _has_timed_out(self, connection: RespConnection, begun_ns: int, is_queued: bool) -> bool:
        """Distinguish a timeout from the half-close that directly follows a client's last input."""
        node = self.node
        if is_queued and node.resume_guard.is_timeout(connection.waited_ns, is_queued):
            return True
        was_paused = node.resume_guard.has_paused_since(begun_ns) and node.load.was_frozen()
        is_disturbed = was_paused or node.takeover.has_changed_since(begun_ns)
        if is_disturbed and connection.lost and node.batches.has_others:
            return True
        # A multiplexing client keeps sending until it times out, so after a fault, recent input does not
        # prove that it is still waiting.
        since_ns = begun_ns if is_disturbed else max(begun_ns, connection.input_ns)
        return node.resume_guard.is_timeout(connection.eof_ns - since_ns, is_queued)

    def on_close(self, connection: RespConnection) -> None:
        """Forget a connection. A command that ends later may call this again."""
        self.tracking.stop(connection.session)
        self.tracking.redirects.leave(connection.session.id)
        self.pubsub.leave(connection.session)
        self._connections.pop(connection.session.id, None)
        self.monitors.leave(connection.session)
        if not self._connections:
            self._emptied.set()

    # Services for commands.

    async def ask(self, nodes: Iterable[NodeId], *command: bytes) -> dict[NodeId, Reply]:
        """The replies of other nodes to a command. Nodes that cannot be reached are left out."""
        nodes = list(nodes)
        calls = (self.executor.forwarding.ask(node, list(command), _ASK_MS) for node in nodes)
        replies = zip(nodes, await asyncio.gather(*calls, return_exceptions=True), strict=True)
        return {node: reply for node, reply in replies if not isinstance(reply, BaseException)}

    async def _ask_others(self, *command: bytes) -> list[Reply]:
        """Send a command to all other nodes that are up, and return the replies that come."""
        view = self.node.batches.view
        nodes = [node for number, node in enumerate(view.nodes) if number != view.me and view.up[number]]
        return list((await self.ask(nodes, *command)).values())

    async def run(
        self, bucket: bytes, commands: Sequence[list[bytes]], is_gone: Callable[[], bool] | None = None
    ) -> list[Any]:
        """Run the commands of an HTTP request in order, and return their replies as Python values.

        Args:
            is_gone: Tells whether the client has disconnected. Without it, blocking commands do not wait.
        """
        session = Session.of_http(bucket)
        if all(command and command.reads for command in map(self.executor.admission.find, commands)):
            session = uncounted(session)
        session.is_gone = is_gone
        return [unwrapped(reply) for reply in await self.executor.execute(session, commands)]

    async def find_refused(
        self, bucket: bytes, commands: Sequence[list[bytes]]
    ) -> tuple[int, ErrorReply] | None:
        """Run the writes of an HTTP request, and return the index and the error of the first failure."""
        failure = await find_refused(self, Session.of_http(bucket), commands)
        return None if failure is None else (failure[0], unwrapped(failure[1]))

    def sessions(self) -> list[Session]:
        """The sessions of all connections, as they are now."""
        now_ns, now_ms = self._clock.monotonic_ns(), self._clock.wall_ms()
        return [connection.describe(now_ns, now_ms) for connection in self._connections.values()]

    def kill(self, session_id: int) -> None:
        """Close a connection after its remaining replies."""
        connection = self._connections.get(session_id)
        if connection is not None:
            connection.close_after_replies()

    @property
    def password_required(self) -> bool:
        return self.logins.is_required

    async def log_in(self, session: Session, name: bytes, password: bytes) -> User | None:
        """The user of a name and password, or None."""
        return await self.logins.log_in(name, password, session.address)

    def has_user(self, name: str) -> bool:
        return name == OPERATOR.name or self.logins.users.user(name) is not None

    def _may_read(self, bucket: bytes, name: str) -> bool:
        user = OPERATOR if name == OPERATOR.name else self.logins.users.user(name)
        return user is not None and user.may(Permission.READ, bucket)

    def _on_user(self, name: str) -> None:
        """Update the connections of a user whose permissions changed. Close them if the user is removed."""
        user = self.logins.users.user(name)
        for connection in list(self._connections.values()):
            session = connection.session
            if session.user.name != name:
                continue
            if user is None:
                connection.close_after_replies()
            else:
                session.user = user
                connection.apply_session()

    def allowance_of(self, session: Session) -> Allowance | None:
        """The quota allowance of a session's user and bucket; None if no quota applies."""
        return None if self._quotas is None else self._quotas.allowance(session.user.name, session.bucket)

    def is_monitored(self, bucket: bytes) -> bool:
        return self.monitors.watches(bucket)

    def charge_transaction(self, session: Session, commands: Sequence[list[bytes]]) -> None:
        """Charge all commands of a transaction to their limits, or none of them."""
        if self._quotas is not None and self._quotas.exist:
            metering.charge_transaction(self._quotas, session, commands)

    def _on_settings(self) -> None:
        for connection in list(self._connections.values()):
            connection.apply_session()

    def _on_limits(self) -> None:
        """Update the connections after a limit was changed, reached or freed."""
        for connection in list(self._connections.values()):
            if self.allowance_of(connection.session) is not None or connection.session.allowance is not None:
                connection.apply_session()

    def information(self) -> dict[str, dict[str, str | int]]:
        """INFO sections in order: section name -> field -> value."""
        sections = information.sections(
            self._server_info,
            self.instruments,
            self.node,
            len(self._connections),
            self.limits.connections_max,
            without_effect(self.settings),
            self._clock,
            loading=self.batcher.is_loading(),
            blocked=self.waiting.count,
        )
        sections["Clients"]["tracking_clients"] = len(self.tracking.trackers)
        sections["Stats"]["tracking_total_keys"] = len(self.tracking)
        return sections

    def keep_alive(self, seconds: int) -> None:
        """Set the idle time before TCP keepalive probes for future connections; 0 turns them off."""
        for listener in self._listeners:
            listener.keep_alive(seconds)

    def reset_statistics(self) -> None:
        self.instruments.reset(self.node.about.expired())


def _address_text(address: object) -> str:
    if isinstance(address, tuple):
        host, port = address[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return str(address)
