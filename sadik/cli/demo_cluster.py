"""The local cluster of ``sadik demo``, which runs in the foreground.

The demo starts one ``sadik-node`` process per node, configured only by its arguments, so that each can also
be started by hand. Node i listens for RESP on base + 10 i, for HTTP on the next port, for peers on the one
after that, and for Redis Cluster clients on the fourth. Its log is a file beside its directory.

A node's death is reported, but the node is not restarted: the demo shows that the other nodes keep serving.
SIGINT, SIGTERM and SIGHUP stop all nodes. The operating system kills them if this process dies in another
way.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import signal
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from rich.text import Text

from sadik.cli import launcher
from sadik.cli.node import configure, options_of
from sadik.cli.options import flag_of
from sadik.cli.output import tables
from sadik.cli.remote import Remote, RemoteError
from sadik.cli.session import PROGRAM, people, with_options
from sadik.env.certificates import client_context
from sadik.env.platforms import EndWithParent
from sadik.env.slow_links import LinkPlan, write_plan
from sadik.errors import InvalidRequest, SadikError
from sadik.settings import Address
from sadik.shell import quoted

HOST: Final = "127.0.0.1"
STRIDE: Final = 10
"""The distance between the first ports of two nodes."""
PORTS: Final = 4
"""The number of ports of each node."""
_CLUSTER: Final = 3
"""The offset of the port for Redis Cluster clients."""
NODES_MAX: Final = 32
QUORUM_NODES: Final = 3
"""The smallest cluster that keeps a majority after the loss of one node."""

READY_TIMEOUT_S: Final = 60.0
FORM_TIMEOUT_S: Final = 30.0
STOP_TIMEOUT_S: Final = 15.0
"""The time for a clean stop. It exceeds a node's wait for running requests (--drain-timeout-ms)."""
_POLL_S: Final = 0.1

_PER_NODE_OPTIONS: Final = (
    "node_id",
    "resp",
    "http",
    "peer",
    "resp_cluster",
    "resp_cluster_advertise",
    "resp_sentinel",
    "resp_sentinel_advertise",
)
"""Options that the demo gives each node itself."""


class DemoError(SadikError):
    """The demo could not be brought up."""


@dataclass
class DemoNode:
    """One node of the demo, and its process.

    Attributes:
        number: The node's index, from 0.
        has_cluster_port: The node listens for Redis Cluster clients.
        ready: The node has answered a health check.
        log_began: The offset in the log file at which this run begins.
        code: The return code of the process; None while it runs.
    """

    number: int
    base_port: int
    data: str
    process: subprocess.Popen[bytes] | None = None
    log_began: int = 0
    ready: bool = False
    code: int | None = None
    has_cluster_port: bool = True

    @property
    def name(self) -> str:
        return f"n{self.number + 1}"

    @property
    def log(self) -> str:
        """The path of the node's log file, to which every run appends."""
        return f"{self.data}.log"

    def address(self, offset: int) -> Address:
        """One of the node's addresses. Offset 0 is RESP, 1 is HTTP, 2 is peers, and 3 is Redis Cluster."""
        return Address(HOST, self.base_port + STRIDE * self.number + offset)

    def options(self, seeds: Sequence[Address], sync: str, more: Sequence[str]) -> list[str]:
        """All options of its process."""
        # The path is absolute, because the user may restart the node from another directory.
        data = os.path.abspath(self.data)
        resp, http, peer, cluster = (str(self.address(offset)) for offset in range(PORTS))
        others = [str(seed) for seed in seeds] if len(seeds) > 1 else []
        identity = launcher.identity_options(self.name, data, resp, http, peer, others)
        return [
            *identity,
            *(["--resp-cluster", cluster] if self.has_cluster_port else []),
            # All nodes of a demo are seeds, so it has no other former members to wait for.
            *("--rejoin-wait-ms", "0"),
            "--sync",
            sync,
            *more,
        ]


@dataclass
class Demo:
    """A local cluster of node processes.

    Args:
        data: Directory; each node has one of its own in it.
        sync: The nodes' option ``--sync``.
        more: Further options of every node.
        program: The command that runs a node, without options.
        sites, far_ms: The number of sites, and the round trip between any two.

    Raises:
        InvalidRequest, click.UsageError: No node takes these options.
    """

    count: int
    data: str
    base_port: int
    sync: str
    more: Sequence[str] = ()
    program: Sequence[str] = launcher.PROGRAM
    environment: Mapping[str, str] = field(default_factory=lambda: os.environ)
    sites: int = 1
    far_ms: int = 0

    def __post_init__(self) -> None:
        given = options_of(self.more)
        if own := [name for name in _PER_NODE_OPTIONS if name in given]:
            raise InvalidRequest(f"{flag_of(own[0])} cannot be overridden: the demo sets it for each node")
        if self.sites > 1 and (clash := sorted(given.keys() & {"zone", "slow_links", "processes"})):
            raise InvalidRequest(f"{flag_of(clash[0])} cannot be used with --sites")
        self._links = os.path.abspath(os.path.join(self.data, "links.json"))
        config = configure(given, {})
        self._secret, self._secret_file = config.secret, str(given.get("secret_file", ""))
        self._ca = config.tls.ca
        self._tls = client_context(self._ca, config.tls.cert, config.tls.key) if self._ca else None
        names = range(self.count)
        self.nodes = [
            DemoNode(number, self.base_port, os.path.join(self.data, f"n{number + 1}")) for number in names
        ]
        self._changed = asyncio.Event()
        self._stop_signals = 0
        self._stopping = False
        self._out, self._err = people(), people(stderr=True)

    async def run(self) -> int:
        """Run until a signal comes or the last node dies. Returns the exit code."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, self._on_signal)
        code = 0
        async with asyncio.TaskGroup() as group:
            try:
                self._check_ports()
                if self.sites > 1:
                    sites = {str(node.address(2)): self._site_of(node) for node in self.nodes}
                    write_plan(self._links, LinkPlan(self.far_ms, sites))
                for node in self.nodes:
                    self._start(node)
                    group.create_task(self._watch(node))
                await self._start_cluster(group)
            except (DemoError, InvalidRequest) as error:
                self._say(f"{PROGRAM}: {error}", style="red")
                code = 1
            else:
                await self._wait_until(lambda: self._stop_signals > 0 or not self._running())
                if not self._stop_signals:
                    self._say(f"{PROGRAM}: all nodes have exited", style="red")
                    code = 1
            finally:
                await self._stop()
        return code

    def command(self, node: DemoNode) -> list[str]:
        """The command line that starts a node. The user may run it, too."""
        seeds = [other.address(2) for other in self.nodes]
        site = ["--zone", self._site_of(node), "--slow-links", self._links] * (self.sites > 1)
        return [*self.program, *node.options(seeds, self.sync, [*site, *self.more])]

    def _site_of(self, node: DemoNode) -> str:
        return f"site{node.number % self.sites + 1}"

    def _remote(self, node: DemoNode) -> Remote:
        return Remote(node.address(1), self._secret, tls=self._tls)

    def _check_ports(self) -> None:
        """Raise DemoError if a port is taken. The new nodes could join another cluster that listens there.

        The port for Redis Cluster clients is optional: if it is taken, the node starts without it.
        """
        for node in self.nodes:
            for offset in range(PORTS):
                address = node.address(offset)
                try:
                    socket.create_server((address.host, address.port)).close()
                except (OSError, OverflowError) as error:
                    reason = error.strerror if isinstance(error, OSError) else "the port is out of range"
                    text = f"{address} for node {node.name}: {reason}; choose other ports with --base-port"
                    if offset != _CLUSTER:
                        raise DemoError(text) from error
                    node.has_cluster_port = False
                    self._say(f"{PROGRAM}: cannot open the Redis Cluster port {text}", style="yellow")

    def _start(self, node: DemoNode) -> None:
        try:
            os.makedirs(self.data, exist_ok=True)
            node.process, node.log_began = launcher.start(
                self.command(node),
                node.log,
                environment=self.environment,
                # Ctrl-C reaches this process only, which then stops all nodes in the same way.
                start_new_session=True,
                # A killed node loses no acknowledged write, because all are in the OS page cache.
                preexec_fn=EndWithParent(),
            )
        except OSError as error:
            raise DemoError(f"{error.filename or node.log}: {error.strerror}") from error

    async def _watch(self, node: DemoNode) -> None:
        """Note when a node first answers, and report its exit."""
        process = node.process
        assert process is not None
        remote = self._remote(node)
        # The loop polls, because there is no portable event for the exit of a process.
        while process.poll() is None:
            if not node.ready:
                with contextlib.suppress(RemoteError):
                    await asyncio.to_thread(remote.get, "/health")
                    node.ready = True
                    self._changed.set()
            await asyncio.sleep(_POLL_S)
        node.code = process.wait()
        if node.ready and not self._stop_signals and not self._stopping:
            self._say(
                f"{PROGRAM}: node {node.name} has died ({_exit_text(node.code)}); "
                "the other nodes keep serving. Start it again:\n"
                f"  {shlex.join(self.command(node))}",
                style="yellow",
            )
        self._changed.set()

    async def _start_cluster(self, group: asyncio.TaskGroup) -> None:
        """Wait for all nodes, make them a cluster, and say where it is. Raises DemoError."""
        up = await self._wait_until(
            lambda: (
                self._stop_signals > 0
                or self._first_dead() is not None
                or all(node.ready for node in self.nodes)
            ),
            READY_TIMEOUT_S,
        )
        if self._stop_signals:
            return
        if (dead := self._first_dead()) is not None:
            reason = f": {last}" if (last := launcher.last_line(dead.log, dead.log_began)) else ""
            raise DemoError(f"node {dead.name} did not start ({_exit_text(dead.code)}){reason}")
        if not up:
            late = ", ".join(node.name for node in self.nodes if not node.ready)
            raise DemoError(f"{late} did not answer within {READY_TIMEOUT_S:.0f} s; see {self._logs()}")
        forming = group.create_task(self._form_or_fail())
        forming.add_done_callback(lambda task: self._changed.set())
        await self._wait_until(lambda: self._stop_signals > 0 or forming.done() or not self._running())
        if not forming.done():
            forming.cancel()
        elif isinstance(notes := forming.result(), SadikError):
            raise DemoError(f"the cluster could not be formed: {notes}")
        else:
            self._print_addresses(notes)

    async def _form_or_fail(self) -> list[str] | SadikError:
        # The error is returned. If raised, it would cancel the task group, and the nodes would not stop
        # cleanly.
        try:
            return await self._form()
        except SadikError as error:
            return error

    async def _form(self) -> list[str]:
        """Add all nodes to the layout of a new cluster. Returns warnings for the user.

        A layout that has been changed before stays as it is.
        """
        remote = self._remote(self.nodes[0])
        layout = await asyncio.to_thread(remote.get, "/v1/layout")
        names = [node.name for node in self.nodes]
        in_layout = {item["node"] for item in layout["nodes"]}
        missing = [name for name in names if name not in in_layout]
        notes: list[str] = []
        if missing and layout["version"] == 1:
            await self._wait_for_members(remote, names)
            if refusal := await asyncio.to_thread(launcher.join, remote, missing):
                notes.append(f"{', '.join(missing)} cannot join: {refusal}")
        elif missing:
            advice = f"run `sadik join {' '.join(missing)}`, and commit"
            notes.append(self._addressed(f"{', '.join(missing)} are not in the layout: {advice}"))
        if not await self._wait_until_ready():
            notes.append(self._addressed("not every node is ready yet: see `sadik members`"))
        return notes

    async def _wait_for_members(self, remote: Remote, names: Sequence[str]) -> None:
        """Wait until the first node knows all nodes by gossip."""
        for _ in range(int(FORM_TIMEOUT_S / _POLL_S)):
            document = await asyncio.to_thread(remote.get, "/v1/members")
            known = {item["node"] for item in document["members"] if item["state"] == "alive"}
            if known.issuperset(names):
                return
            await asyncio.sleep(_POLL_S)
        raise DemoError(f"the nodes did not all discover each other within {FORM_TIMEOUT_S:.0f} s")

    def _addressed(self, note: str) -> str:
        """Add connection options to the commands in a note, so that they ignore SADIK_NODE."""
        given = {"node": str(self.nodes[0].address(1)), "tls-ca": self._ca, "secret-file": self._secret_file}
        return with_options(
            note, "".join(f" --{flag} {quoted(value)}" for flag, value in given.items() if value)
        )

    async def _wait_until_ready(self) -> bool:
        for node in self.nodes:
            remote = self._remote(node)
            for _ in range(int(FORM_TIMEOUT_S / _POLL_S)):
                with contextlib.suppress(RemoteError):
                    await asyncio.to_thread(remote.get, "/ready")
                    break
                await asyncio.sleep(_POLL_S)
            else:
                return False
        return True

    def _print_addresses(self, notes: Sequence[str]) -> None:
        rows = tables.table("node", "RESP", "HTTP", "peers", "pid", "data")
        for node in self.nodes:
            assert node.process is not None
            addresses = [str(node.address(offset)) for offset in range(3)]
            rows.add_row(node.name, *addresses, str(node.process.pid), node.data)
        first = self.nodes[0]
        http = "https" if self._tls else "http"
        self._out.print()
        self._out.print(rows)
        tour = "".join(f"  {line}\n" for line in self._example_commands())
        self._out.print(Text(f"\nTry, in another terminal:\n{tour}"), soft_wrap=True)
        for note in notes:
            self._say(note, style="yellow")
        if ports := [str(node.address(_CLUSTER)) for node in self.nodes if node.has_cluster_port]:
            self._out.print(f"Redis Cluster clients: {', '.join(ports[:QUORUM_NODES])}")
        if self.sites > 1:
            placement = ", ".join(f"{node.name} at {self._site_of(node)}" for node in self.nodes)
            self._out.print(
                f"Sites are {self.far_ms} ms apart, and the dashboard can cut them off: {placement}"
            )
        self._out.print(f"Logs: {self._logs()}. Ctrl-C stops all nodes.")
        self._out.print(f"Dashboard: {http}://{first.address(1)}/")
        # A program that reads the output through a pipe waits for these lines.
        self._out.file.flush()

    def _example_commands(self) -> list[str]:
        """Commands that show a newcomer a write, the death of a node, and a read."""
        first, last = self.nodes[0], self.nodes[-1]
        client, lines = "redis-cli", []
        if self._ca:
            path = shlex.quote(self._ca)
            client, lines = f"redis-cli --tls --cacert {path}", [f"export SADIK_TLS_CA={path}"]
        if self._secret_file:
            path = shlex.quote(self._secret_file)
            lines.append(f'export SADIK_SECRET_FILE={path} REDISCLI_AUTH="$(cat {path})"')
        lines.append(f"{client} -p {first.address(0).port} set greeting hello")
        if self.count < QUORUM_NODES:
            return [*lines, f"{client} -p {last.address(0).port} get greeting"]
        assert last.process is not None
        return [
            *lines,
            f"kill -9 {last.process.pid}    # {last.name} dies",
            f"{client} -p {self.nodes[1].address(0).port} get greeting    # the others keep serving",
        ]

    async def _stop(self) -> None:
        """Send SIGTERM to all nodes, and SIGKILL after the timeout or after a second signal."""
        self._stopping = True
        for node in self._running():
            assert node.process is not None
            node.process.terminate()
            # A suspended process handles SIGTERM only after SIGCONT.
            node.process.send_signal(signal.SIGCONT)
        signals_before = self._stop_signals
        await self._wait_until(
            lambda: not self._running() or self._stop_signals > max(signals_before, 1), STOP_TIMEOUT_S
        )
        for node in self._running():
            assert node.process is not None
            self._say(f"{PROGRAM}: node {node.name} was killed", style="yellow")
            node.process.kill()

    async def _wait_until(self, done: Callable[[], bool], timeout_s: float | None = None) -> bool:
        """Wait until ``done`` is true. Returns False after the timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                while not done():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return False
        return True

    def _on_signal(self) -> None:
        self._stop_signals += 1
        self._changed.set()

    def _logs(self) -> str:
        """A shell pattern for the log files of all nodes."""
        return os.path.join(self.data, "n*.log")

    def _running(self) -> list[DemoNode]:
        return [node for node in self.nodes if node.process is not None and node.code is None]

    def _first_dead(self) -> DemoNode | None:
        return next((node for node in self.nodes if node.code is not None), None)

    def _say(self, text: str, style: str = "") -> None:
        self._err.print(Text(text, style=style), soft_wrap=True)


def _exit_text(code: int | None) -> str:
    if code is not None and code < 0:
        return signal.Signals(-code).name
    return f"exit code {code}"
