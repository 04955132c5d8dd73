"""A test cluster of real node processes, which can kill nodes and partition the network.

    with Cluster() as cluster:
        cluster.client.put("greeting", b"hello")
        cluster.split("n1")
        cluster.heal()
        cluster.kill("n2")
        cluster.restart("n2")

Each of these calls returns only when all running nodes have noticed the change.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import tempfile
from collections.abc import Iterable, Sequence
from functools import cached_property
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

import msgspec

from sadik.cli import launcher
from sadik.cli.remote import Remote
from sadik.env.temporary import temporary_root
from sadik.errors import InvalidRequest, SadikError
from sadik.settings import TCP, Address
from sadik.testing.nursery import Nursery
from sadik.testing.orders import FaultOrder, ListenAddresses

if TYPE_CHECKING:
    from sadik.client import SyncClient

TIMEOUT_S: Final = 60.0
"""The longest wait for a node's answer. It allows for a start on a very busy machine."""
OPTIONS: Final = ("--sync", "never", "--partitions", "64", "--gossip-interval-ms", "100")
"""The default options of every node. Tests have few keys, and no power cuts."""


class ClusterError(SadikError):
    """A test cluster could not form, or one of its nodes has ended or does not answer."""


class Node:
    """One node process of a test cluster.

    Attributes:
        directory: The data directory.
        log: The log file.
        resp, http: The addresses for clients, such as ``127.0.0.1:41234``; the same after a restart.
        resp_cluster: The address for Redis Cluster clients; the same after a restart.
        pid: The id of the current or last process.
    """

    def __init__(self, name: str, directory: Path, options: Sequence[str]) -> None:
        self.name = name
        self.directory = directory / name
        self.log = directory / f"{name}.log"
        self.resp = self.http = self.peer = self.resp_cluster = "127.0.0.1:0"
        self.pid = 0
        self._options = options
        self._control: socket.socket | None = None

    def __repr__(self) -> str:
        return f"<{self.name} at {self.resp}{'' if self.running else ', down'}>"

    @property
    def running(self) -> bool:
        """Whether the node's process is alive."""
        if self._control is None:
            return False
        self._control.settimeout(0)
        try:
            return bool(self._control.recv(1, socket.MSG_PEEK))
        except BlockingIOError:
            return True
        except OSError:
            return False
        finally:
            self._control.settimeout(TIMEOUT_S)

    def start(self, seeds: Sequence[str]) -> None:
        """Start the node's process. Call ``wait`` next."""
        options = launcher.identity_options(
            self.name, str(self.directory), self.resp, self.http, self.peer, seeds
        )
        options += ["--resp-cluster", self.resp_cluster]
        with open(self.log, "ab") as log, contextlib.ExitStack() as undo:
            control, child_end = socket.socketpair()
            undo.callback(control.close)
            control.settimeout(TIMEOUT_S)
            with child_end:
                self.pid = Nursery.shared().start([*options, *self._options], child_end, log.fileno())
            # Set last, because ``kill`` trusts ``pid`` once there is a control socket.
            self._control = control
            undo.pop_all()

    def wait(self) -> None:
        """Wait until the node serves. Raises ClusterError."""
        addresses = msgspec.json.decode(self._read_answer(), type=ListenAddresses)
        self.resp, self.http, self.peer = addresses.resp, addresses.http, addresses.peer
        self.resp_cluster = addresses.resp_cluster

    def order(self, order: FaultOrder) -> None:
        """Tell the node which peers it may reach. Call ``obey`` next, to wait for the effect."""
        assert self._control is not None
        self._control.sendall(msgspec.json.encode(order) + b"\n")

    def obey(self) -> None:
        """Wait until the node has carried out the last order. Raises ClusterError."""
        self._read_answer()

    def kill(self) -> None:
        """Kill the process with SIGKILL, and wait for its end."""
        if self._control is None:
            return
        # This is safe after the process has ended, because it stays a zombie and keeps its id.
        os.kill(self.pid, signal.SIGKILL)
        try:
            while self._control.recv(1 << 16):
                pass
        except ConnectionError:
            pass
        self._control.close()
        self._control = None

    def _read_answer(self) -> bytes:
        assert self._control is not None
        answer = b""
        try:
            while not answer.endswith(b"\n"):
                piece = self._control.recv(1 << 16)
                if not piece:
                    raise ConnectionResetError
                answer += piece
        except TimeoutError:
            raise ClusterError(
                f"node {self.name} did not respond within {TIMEOUT_S:.0f} s; see {self.log}"
            ) from None
        except ConnectionError:
            last_line = launcher.last_line(self.log) or "its log is empty"
            raise ClusterError(f"node {self.name} exited: {last_line}") from None
        return answer


def _make_temporary_directory() -> str:
    return tempfile.mkdtemp(prefix="sadik-", dir=temporary_root())


def _has_paths(transport: str) -> bool:
    # Imported here, because the import is slow and most tests run on TCP.
    from sadik.comms.transports import transport_named

    return transport_named(transport).has_paths


class Cluster:
    """Starts node processes, and forms a cluster of them. ``close`` kills them.

    Args:
        nodes: The number of nodes.
        options: Further options of ``sadik-node``, for every node.
        transport: The name of the transport between the nodes.
        directory: The directory for data and logs, which is created if needed; None for a temporary one.
    Attributes:
        nodes: The nodes by name: ``n1``, ``n2`` and so on.
    Raises:
        ClusterError: The cluster did not form.
        OSError: The directory cannot be used.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        options: Sequence[str] = (),
        directory: str | os.PathLike[str] | None = None,
        transport: str = TCP,
    ) -> None:
        if nodes < 1:
            raise InvalidRequest(f"a cluster needs at least one node, not {nodes}")
        has_paths = transport != TCP and _has_paths(transport)
        self._temporary_directory = _make_temporary_directory() if directory is None else None
        root = Path(self._temporary_directory or os.fspath(directory or ""))
        root.mkdir(parents=True, exist_ok=True)
        names = [f"n{number + 1}" for number in range(nodes)]
        self.nodes = {name: Node(name, root, [*OPTIONS, *options]) for name in names}
        # Not in ``root``, because the path of a Unix socket has at most 107 bytes.
        self._socket_directory = _make_temporary_directory() if has_paths else None
        for name, node in self.nodes.items():
            node.peer = f"{transport}://{f'{self._socket_directory}/{name}' if has_paths else node.peer}"
        self._sides: list[frozenset[str]] = []
        try:
            self._form()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Kill all nodes."""
        if "client" in self.__dict__:
            self.client.close()
            del self.client
        for node in self.nodes.values():
            node.kill()
        for directory in filter(None, (self._temporary_directory, self._socket_directory)):
            shutil.rmtree(directory, ignore_errors=True)

    @property
    def addresses(self) -> list[str]:
        """The address of each node for Redis clients and ``sadik.client``."""
        return [node.resp for node in self.nodes.values()]

    @property
    def cluster_addresses(self) -> list[str]:
        """The address of each node for Redis Cluster clients."""
        return [node.resp_cluster for node in self.nodes.values()]

    @cached_property
    def client(self) -> SyncClient:
        """An open client that knows all nodes."""
        # Imported here, because the process that forks the nodes does not need it.
        from sadik.client import SyncClient

        return SyncClient(self.addresses).open()

    def kill(self, *names: str) -> None:
        """End nodes as ``kill -9`` does; their data stays."""
        for node in self._named_nodes(names):
            node.kill()
        self._wait_for_links()

    def restart(self, *names: str) -> None:
        """Restart the named nodes on their data, or all dead nodes if none is named.

        A node that still runs is killed first.
        """
        nodes = (
            self._named_nodes(names) if names else [node for node in self.nodes.values() if not node.running]
        )
        for node in nodes:
            node.kill()
            node.start([other.peer for other in self.nodes.values() if other is not node])
        for node in nodes:
            node.wait()
        self._wait_for_links()

    def split(self, *sides: str | Iterable[str]) -> None:
        """Partition the network between nodes until ``heal``. Clients still reach every node.

        Args:
            sides: Each side is a name or several names. All other nodes form a further side, so
                ``split("n1")`` isolates n1.
        """
        named = [frozenset([side] if isinstance(side, str) else side) for side in sides]
        mentioned = [name for side in named for name in side]
        self._named_nodes(mentioned)
        if len(mentioned) > len(set(mentioned)):
            raise InvalidRequest("a node cannot be on more than one side of a network partition")
        self._sides = [*named, frozenset(self.nodes.keys() - set(mentioned))]
        self._wait_for_links()

    crash, cut = kill, split

    def heal(self) -> None:
        """Let all nodes see each other again."""
        self._sides = []
        self._wait_for_links()

    def _named_nodes(self, names: Iterable[str]) -> list[Node]:
        if unknown := [name for name in names if name not in self.nodes]:
            raise InvalidRequest(f"unknown node {unknown[0]!r}; available: {', '.join(self.nodes)}")
        return [self.nodes[name] for name in names]

    def _form(self) -> None:
        first, *others = self.nodes.values()
        # The layout stays empty until the commit, so no data has to move.
        first._options = [*first._options, "--await-layout"]
        first.start([])
        first.wait()
        for node in others:
            node.start([first.peer])
        for node in others:
            node.wait()
        self._wait_for_links()
        if refusal := launcher.join(Remote(Address.parse(first.http, "http")), list(self.nodes)):
            raise ClusterError(f"the nodes cannot form a cluster: {refusal}")
        self._wait_for_links(serves=True)

    def _wait_for_links(self, *, serves: bool = False) -> None:
        """Send each running node its side of the partition, and wait for the node's view to match.

        A node answers once it sees exactly the running nodes on its own side. With ``serves`` it also waits
        until it is ready for requests.
        """
        running = {name: node for name, node in self.nodes.items() if node.running}
        for name, node in running.items():
            side = next((side for side in self._sides if name in side), self.nodes.keys())
            hidden, sees = self.nodes.keys() - side, running.keys() & side - {name}
            node.order(FaultOrder(frozenset(hidden), frozenset(sees), serves))
        for node in running.values():
            node.obey()
