"""One process under the supervisor: an ordinary node that also shares ports and reports its state."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import socket
from typing import Final

import msgspec

from sadik.api import process
from sadik.api.full_node import FullNode
from sadik.api.http.routes import whole_node
from sadik.api.memory import SharedMemoryUsage
from sadik.api.supervision.ports import Ports
from sadik.api.supervision.scaling import ProcessScaler, is_outside, is_spare
from sadik.config import NodeConfig
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.features.processes.process_directories import directory_of

log = logging.getLogger("sadik.supervisor")

MESSAGE_BYTES_MAX: Final = 4096
BEAT_S: Final = 1.0
"""The interval between heartbeats to the supervisor."""
_POLL_S: Final = 0.05
_IDLE_S: Final = 0.5
"""The polling intervals: the short one while the process waits for something, and else the long one."""
_LINKS_NS: Final = 2_000_000_000
"""A process without its quorums leaves new clients to the other processes for this time."""


class ChildState(msgspec.Struct, frozen=True):
    """A process's message to the supervisor, sent whenever a field changes, and as a heartbeat.

    Attributes:
        node, cluster: Names from the identity record; empty until the directory is open.
        peer, advertised: The bound address for other nodes, and the address that they are told.
        resp_cluster: The bound address for Redis Cluster clients, or empty.
        is_serving: The process has begun to take clients.
        needed: From the first process: numbers of the processes that must run.
        is_arranging: From the first process: more processes, or the layout for them, are still to come.
        is_drained: The process is shutting down, and has answered its own clients.
        is_spare: The process has ended, and its directory holds no data.
        has_left: The process has ended, and has left the cluster on request.
    """

    node: str = ""
    cluster: str = ""
    peer: str = ""
    advertised: str = ""
    resp_cluster: str = ""
    is_serving: bool = False
    needed: tuple[int, ...] = ()
    is_arranging: bool = False
    is_drained: bool = False
    is_spare: bool = False
    has_left: bool = False


class Child:
    """Runs one node process under the supervisor.

    Args:
        wanted: The number of processes that the node is to have.
        is_new: The node's directory was empty at this start.
        channel: The socket to the supervisor.
    """

    def __init__(
        self, config: NodeConfig, ports: Ports, channel: socket.socket, *, wanted: int, is_new: bool
    ) -> None:
        self._config = config
        self._ports = ports
        self._channel = channel
        channel.setblocking(False)
        self._wanted = wanted
        self._is_new = is_new
        self._state = ChildState()
        self._task: asyncio.Task[None] | None = None
        self._node: FullNode | None = None
        # The ticket of the node's last write, at the moment when it was found to be spare.
        self._spare_ticket: int | None = None

    def run(self, memory: SharedMemoryUsage) -> int:
        """Serve until SIGTERM or a final leave, or until the process is spare; returns the exit code.

        Raises:
            SadikError, OSError: The node could not start, or its last sync has failed.
        """
        code = process.run(self._config, self._begin, drained=self._drained, shared=memory)
        if (node := self._node) is not None and not code:
            # The links are closed now. A write or a layout that came during the stop keeps the directory.
            ticket = self._spare_ticket
            is_spare = ticket is not None and is_outside(node) and node.store.ticket_last == ticket
            self._update_state(is_spare=is_spare, has_left=node.members.has_left)
        return code

    def _begin(self, serving: process.Serving) -> None:
        node = self._node = serving.node
        self._update_state(
            node=node.identity.node_id,
            cluster=node.identity.cluster,
            peer=str(serving.peer_address),
            advertised=str(self._config.advertise or serving.peer_address),
            resp_cluster=str(serving.resp_cluster_address or ""),
            is_arranging=self._config.process == 1,
        )
        self._task = asyncio.get_running_loop().create_task(self._work(serving), name="supervised")
        self._task.add_done_callback(_stop_after_failure)
        self._heartbeat()

    def _heartbeat(self) -> None:
        self._send()
        asyncio.get_running_loop().call_later(BEAT_S, self._heartbeat)

    async def _work(self, serving: process.Serving) -> None:
        if self._config.process > self._wanted:
            await self._retire(serving.node)
        elif self._config.process == 1:
            await asyncio.gather(self._listen_on_shared_ports(serving), self._arrange(serving.node))
        else:
            await self._listen_on_shared_ports(serving)

    async def _listen_on_shared_ports(self, serving: process.Serving) -> None:
        """Listen on the node's ports, once the links to other processes and nodes are there."""
        node, ports = serving.node, self._ports
        until_ns = node.clock.monotonic_ns() + _LINKS_NS
        while node.clock.monotonic_ns() < until_ns:
            if node.readiness.ready() or not node.members.view.nodes:
                break
            await asyncio.sleep(_POLL_S)
        assert serving.http is not None, "a multi-process node always has an HTTP listener"
        await serving.resp.share(ports.resp)
        await serving.http.share(ports.http, ports.probe)
        self._update_state(is_serving=True)

    async def _arrange(self, node: FullNode) -> None:
        files, root = SystemFiles(), self._config.data_directory

        async def disk() -> tuple[int, int]:
            status = await whole_node.status(node.administration, node.about)
            return status["live_bytes"], files.free_bytes(root)

        scaler = ProcessScaler(
            node, self._wanted, lambda number: files.exists(directory_of(root, number)), SystemEntropy(), disk
        )
        while True:
            await scaler.step()
            node.administration.processes.waits = scaler.waits
            if len(scaler.needed) < self._wanted:
                is_arranging = not scaler.waits and node.members.me in node.members.present()
            else:
                # A new cluster has no data to rebalance, so its "ready" line waits for the layout.
                is_arranging = self._is_new and node.members.view.has_one_node and not scaler.is_done
            self._update_state(needed=tuple(sorted(scaler.needed)), is_arranging=is_arranging)
            await asyncio.sleep(_POLL_S if is_arranging else _IDLE_S)

    async def _retire(self, node: FullNode) -> None:
        """Serve other processes and nodes until all data has gone to them, then stop."""
        self._update_state(is_serving=True)
        while True:
            await asyncio.sleep(_IDLE_S)
            if is_spare(node):
                break
        self._spare_ticket = node.store.ticket_last
        signal.raise_signal(signal.SIGTERM)

    async def _drained(self) -> None:
        """Keep the links until the other processes have answered their clients, whose keys may be here."""
        if self._task is not None:
            self._task.cancel()
        self._update_state(is_drained=True)
        with contextlib.suppress(TimeoutError, ConnectionError):
            async with asyncio.timeout(self._config.drain_timeout_ms / 1000):
                await asyncio.get_running_loop().sock_recv(self._channel, 1)

    def _update_state(self, **changes: object) -> None:
        state = msgspec.structs.replace(self._state, **changes)
        if state != self._state:
            self._state = state
            self._send()

    def _send(self) -> None:
        # A paused supervisor must not block clients, so the message may be dropped. The next heartbeat
        # repeats the state.
        with contextlib.suppress(ConnectionError, BlockingIOError):
            self._channel.send(msgspec.json.encode(self._state))


def _stop_after_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        log.error(
            "stopping this process after an error: %s",
            error,
            exc_info=None if isinstance(error, OSError) else error,
        )
        signal.raise_signal(signal.SIGTERM)
