"""A cluster of real node processes for tests: form it, inject faults, inspect it.

    with Cluster.form(tmp_path, 3) as cluster:
        cluster[0].command(b"SET", b"key", b"value")
        cluster[2].kill()
        ...
        cluster[2].start()
        wait_until(lambda: cluster.difference([b"key"]) == "", 10, "the replicas are equal")

A node of a cluster keeps its ports across restarts, so the others find it again. ``lone_node`` starts a
single node with default options. Logs go to files, because a full pipe would block a node.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from itertools import dropwhile
from pathlib import Path
from types import TracebackType
from typing import Any
from urllib.parse import quote

from prometheus_client.parser import text_string_to_metric_families

from sadik.cli import launcher
from sadik.cli.remote import Remote
from sadik.settings import Address

READY_TIMEOUT_S = 30.0
START_TIMEOUT_S = 120.0
"""Startup takes about a second of CPU time, which can become a minute on a heavily loaded machine."""
FORM_TIMEOUT_S = 30.0
HTTP_TIMEOUT_S = 60.0
UNPRIVILEGED = () if os.geteuid() else ("setpriv", "--bounding-set=-all", "--inh-caps=-all")
"""A wrapper that subjects even root to file permissions."""


def wait_until[Found](
    condition: Callable[[], Found], timeout_s: float, what: str, *, every_s: float = 0.05
) -> Found:
    """Poll until ``condition`` returns a truthy value, and return that value.

    An AssertionError, HttpProblem or OSError from ``condition`` counts as not yet true.

    Raises:
        AssertionError: After ``timeout_s``; the message has ``what`` and the last result.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        last: object
        try:
            last = found = condition()
            if found:
                return found
        except (AssertionError, HttpProblem, OSError, http.client.HTTPException) as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {timeout_s:g} s: {what}; last seen: {last!r}")
        time.sleep(every_s)


def free_ports(count: int) -> list[int]:
    """Ports that are currently unused.

    They are outside the ephemeral range, and each process of a test run searches its own range, so they stay
    free while a node is down.
    """
    first = 10_000 + os.getpid() % 100 * 200
    found: list[int] = []
    for port in [*range(first, first + 200), *range(30_000, 32_000)]:
        if port in _taken:
            continue
        try:
            with ExitStack() as stack:
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
        except OSError:
            continue
        found.append(port)
        if len(found) == count:
            _taken.update(found)
            return found
    raise AssertionError(f"no {count} free ports")


_taken: set[int] = set()
"""Ports reserved by this process's clusters. A node that is down keeps its ports."""


def encode(*arguments: bytes) -> bytes:
    """A command as RESP."""
    parts = [b"*%d\r\n" % len(arguments)]
    parts += [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments]
    return b"".join(parts)


def read_reply(stream: object) -> bytes:
    """Read one raw simple, error, integer or bulk reply, without the final CRLF. Returns b"" at EOF."""
    line: bytes = stream.readline()  # type: ignore[attr-defined]
    if line[:1] == b"$" and line[:2] != b"$-":
        length = int(line[1:])
        body: bytes = stream.read(length + 2)  # type: ignore[attr-defined]
        return body[:-2]
    return line.removesuffix(b"\r\n")


class HttpProblem(Exception):
    """An HTTP response with a status of 400 or more."""

    def __init__(self, status: int, document: dict[str, Any]) -> None:
        super().__init__(f"{status}: {document}")
        self.status = status
        self.document = document


@dataclass
class ClusterNode:
    """One ``sadik-node`` of a cluster.

    Attributes:
        name: The node's id. A node without one gets no identity options, and new ports at each start.
        host: Address on which the node listens.
        wrapper: A command that runs the node's command, for example in another network namespace.
        python: The interpreter.
        module: The Python module to run.
        tree: Root of the source tree to run; None for the tree under test.
        secret: The bearer token for HTTP requests to the node.
        seeds: Peers' addresses.
    """

    name: str
    directory: Path
    resp_port: int = 0
    http_port: int = 0
    peer_port: int = 0
    zone: str = "default"
    host: str = "127.0.0.1"
    seeds: Sequence[str] = ()
    options: list[str] = field(default_factory=list)
    wrapper: Sequence[str] = ()
    python: str = sys.executable
    module: str = "sadik.cli.node"
    tree: Path | None = None
    secret: str = ""
    process: subprocess.Popen[bytes] | None = None
    log_start_offset: int = 0
    """The offset in the log at which the latest start begins."""
    _ready_process: subprocess.Popen[bytes] | None = None
    """The process whose ready line has been seen."""

    @property
    def log(self) -> Path:
        """The file with the node's standard error, across all its restarts."""
        return self.directory.with_name(f"{self.name or self.directory.name}.log")

    @property
    def peer_address(self) -> str:
        return f"{self.host}:{self.peer_port}"

    def arguments(self) -> list[str]:
        if not self.name:
            free = f"{self.host}:0"
            listeners = ["--resp", free, "--http", free, "--peer", free]
            return ["--data", str(self.directory), *listeners, *self.options]
        resp, web = f"{self.host}:{self.resp_port}", f"{self.host}:{self.http_port}"
        given = launcher.identity_options(
            self.name, str(self.directory), resp, web, self.peer_address, self.seeds
        )
        return [*given, "--zone", self.zone, *self.options]

    def start(self, *, wait: bool = True) -> ClusterNode:
        """Start or restart the process. Waits for its ready line unless ``wait`` is False."""
        assert not self.running, f"{self.name} runs already"
        command = [*self.wrapper, self.python, "-m", self.module, *self.arguments()]
        if self.process is None and self.tree is None:
            # A first start has no former cluster to wait for. Earlier releases lack the option.
            command += ["--rejoin-wait-ms", "0"]
        self.process, self.log_start_offset = launcher.start(command, self.log, cwd=self.tree)
        if wait:
            self.wait_ready_line()
        return self

    def wait_ready_line(self) -> None:
        """Wait until the node has logged that it listens."""

        def ready() -> bool:
            assert self.process is not None
            if self.process.poll() is not None:
                raise RuntimeError(f"{self.name} ended with {self.process.returncode}: {self.log_tail()}")
            return self.serves

        try:
            wait_until(ready, START_TIMEOUT_S, f"{self.name} has its ready line", every_s=0.01)
        except AssertionError as error:
            self.kill()
            raise AssertionError(f"{error}\n{self.log_tail()}") from None
        if not self.name:
            words = dict(word.split("=", 1) for word in self.ready_line.split() if "=" in word)
            self.resp_port = int(words["resp"].rpartition(":")[2])
            self.http_port = int(words["http"].rpartition(":")[2])

    def log_since_ready(self) -> list[str]:
        """The complete log lines of the latest start, beginning with the ready line."""
        with open(self.log, "rb") as log:
            log.seek(self.log_start_offset)
            lines = log.read().decode(errors="replace").split("\n")[:-1]
        return list(dropwhile(lambda line: " ready: " not in line, lines))

    @property
    def ready_line(self) -> str:
        return self.log_since_ready()[0]

    @property
    def serves(self) -> bool:
        """Whether the process is running and has logged its ready line."""
        if self._ready_process != self.process:
            if not self.log_since_ready():
                return False
            self._ready_process = self.process
        return self.running

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def kill(self) -> None:
        """Send SIGKILL, and wait until the process has exited."""
        assert self.process is not None
        self.process.kill()
        self.process.wait(30)

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        assert self.process is not None
        self.process.terminate()
        return self.wait_exit()

    def wait_exit(self) -> int:
        """Wait until the process has ended, and return the exit code."""
        assert self.process is not None
        return self.process.wait(30)

    def pause(self) -> None:
        """Send SIGSTOP. The node's connections stay open, but it does not respond."""
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """SIGCONT."""
        os.kill(self.pid, signal.SIGCONT)

    def wipe(self) -> None:
        """Delete the data of a stopped node. It will start with a new identity and the same name."""
        assert not self.running
        shutil.rmtree(self.directory)

    def restart(self) -> ClusterNode:
        """kill -9 and start again."""
        self.kill()
        return self.start()

    def log_tail(self, lines: int = 20) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    # RESP.

    def connect(self, timeout_s: float = 10.0) -> socket.socket:
        """A connection to the Redis port."""
        client = socket.create_connection((self.host, self.resp_port), timeout=timeout_s)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return client

    def command(self, *arguments: bytes) -> bytes:
        """Send one command on a new connection. Returns the reply in the form of ``read_reply``."""
        with self.connect() as client, client.makefile("rb") as stream:
            client.sendall(encode(*arguments))
            return read_reply(stream)

    def pipeline(self, commands: Iterable[Sequence[bytes]], *, depth: int = 1000) -> list[bytes]:
        """Many commands on one connection, ``depth`` at a time; their replies in order."""
        replies: list[bytes] = []
        waiting = list(commands)
        with self.connect(60.0) as client, client.makefile("rb") as stream:
            for start in range(0, len(waiting), depth):
                part = waiting[start : start + depth]
                client.sendall(b"".join(encode(*arguments) for arguments in part))
                replies += [read_reply(stream) for _ in part]
        return replies

    # HTTP.

    def request(
        self,
        method: str,
        path: str,
        *,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
        timeout_s: float = HTTP_TIMEOUT_S,
    ) -> tuple[int, dict[str, str], bytes]:
        """Status, headers by lower-case name, and body of one request."""
        connection = http.client.HTTPConnection(self.host, self.http_port, timeout=timeout_s)
        with closing(connection):
            login = {"Authorization": f"Bearer {self.secret}"} if self.secret else {}
            connection.request(method, path, body, login | (headers or {}))
            response = connection.getresponse()
            fields = {name.lower(): value for name, value in response.getheaders()}
            return response.status, fields, response.read()

    def document(self, method: str, path: str, document: object = None) -> dict[str, Any]:
        """Send a request with an optional JSON body, and return the JSON response. Raises HttpProblem."""
        body = None if document is None else json.dumps(document).encode()
        headers = {} if body is None else {"Content-Type": "application/json"}
        status, _, content = self.request(method, path, body=body, headers=headers)
        found: dict[str, Any] = json.loads(content)
        if status >= 400:
            raise HttpProblem(status, found)
        return found

    def ready(self) -> bool:
        """Whether the node considers the default quorums reachable."""
        return self.running and self.request("GET", "/ready")[0] == 200

    def members(self) -> dict[str, str]:
        """The state of each member, as this node sees it."""
        found = self.document("GET", "/v1/members")["members"]
        return {member["node"]: member["state"] for member in found}

    def layout(self) -> dict[str, Any]:
        return self.document("GET", "/v1/layout")

    def hints(self) -> int:
        """The number of hints that the node currently stores."""
        return sum(owner["hints"] for owner in self.document("GET", "/v1/hints")["owners"])

    def wait_hints(self, timeout_ms: int) -> dict[str, Any]:
        """Wait until the node's hints are delivered, like ``sadik hints --wait``."""
        return self.document("POST", "/v1/hints/wait", {"timeout_ms": timeout_ms})

    def repair(self, partition: int | None = None, *, timeout_s: float = 60.0) -> dict[str, Any]:
        """Run anti-entropy now, and return its final status. If no key was repaired, the replicas were
        equal."""
        self.document("POST", "/v1/repair", {"partition": partition})

        def finished() -> dict[str, Any] | None:
            status = self.document("GET", "/v1/repair")
            return None if status["running"] else status

        found = wait_until(finished, timeout_s, f"the repair by {self.name} is over")
        assert found is not None
        return found

    def explain(self, keys: Iterable[bytes], bucket: bytes = b"0") -> list[dict[str, Any]]:
        """The replicas of each key, and the versions that each replica has."""
        found: list[dict[str, Any]] = []
        connection = http.client.HTTPConnection(self.host, self.http_port, timeout=HTTP_TIMEOUT_S)
        with closing(connection):
            for key in keys:
                connection.request("GET", f"/v1/kv/{quote(bucket, safe='')}/{quote(key, safe='')}?explain=1")
                response = connection.getresponse()
                document = json.loads(response.read())
                if response.status >= 400:
                    raise HttpProblem(response.status, document)
                found.append(document)
        return found

    def metrics(self) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
        """Every sample by name and sorted labels."""
        text = self.request("GET", "/metrics")[2].decode()
        return {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
        }

    def metric(self, name: str, **labels: str) -> float:
        """Sum of the samples with this name and at least these labels; 0.0 if there are none."""
        return sum(
            value
            for (sample, found), value in self.metrics().items()
            if sample == name and labels.items() <= dict(found).items()
        )

    def resident_bytes(self, field: str = "VmRSS") -> int:
        """A memory statistic of the process; ``field`` is its name in /proc/PID/status."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith(f"{field}:"):
                return int(line.split()[1]) * 1024
        raise AssertionError(f"no {field}")


def lone_node(directory: Path | str, options: Sequence[str] = (), *wrapper: str) -> ClusterNode:
    """Start a single node, and wait until it serves."""
    return ClusterNode("", Path(directory), options=list(options), wrapper=wrapper).start()


@contextmanager
def running(directory: Path, options: Sequence[str], *wrapper: str) -> Iterator[ClusterNode]:
    """A single node that must log no error, and stop cleanly."""
    node = lone_node(directory, [*options, "--log-level", "error"], *wrapper)
    try:
        yield node
    finally:
        code = node.stop()
    assert (code, [line for line in node.log_since_ready()[1:] if "sadik.audit" not in line]) == (0, [])


def get(node: ClusterNode, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}{path}", timeout=30) as answer:
        return answer.read().decode()


class Cluster:
    """A group of nodes, which are all killed when the ``with`` block exits.

    Args:
        directory: Holds the data and the logs.
        count: The number of nodes, called n1, n2, ...
        zones: Assigned to the nodes round-robin.
        options: Additional options for every node.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        *,
        zones: Sequence[str] = ("default",),
        options: Sequence[str] = (),
    ) -> None:
        self.directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        self.zones = zones
        self.options = list(options)
        self.nodes: list[ClusterNode] = []
        for _ in range(count):
            self.add()

    @classmethod
    def form(
        cls,
        directory: Path,
        count: int = 3,
        *,
        zones: Sequence[str] = ("default",),
        options: Sequence[str] = (),
    ) -> Cluster:
        """Start a cluster, join its nodes, commit the layout, and wait until it is ready."""
        cluster = cls(directory, count, zones=zones, options=options)
        try:
            cluster.start()
            cluster.join(cluster.nodes[1:])
        except BaseException:
            cluster.close()
            raise
        return cluster

    def __enter__(self) -> Cluster:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            for node in self.nodes:
                # pytest shows this output below the failure, where the node logs help to diagnose it.
                print(f"--- {node.name}\n{node.log_tail() if node.log.exists() else ''}")
        self.close()

    def __getitem__(self, number: int) -> ClusterNode:
        return self.nodes[number]

    def __len__(self) -> int:
        return len(self.nodes)

    def named(self, name: str) -> ClusterNode:
        return next(node for node in self.nodes if node.name == name)

    def add(self) -> ClusterNode:
        """Add a node without starting it."""
        number = len(self.nodes)
        resp, web, peer = free_ports(3)
        # The first node bootstraps the cluster. If it is wiped, it needs seeds: see ``seed_from``.
        seeds = [self.nodes[0].peer_address] if self.nodes else []
        name = f"n{number + 1}"
        node = ClusterNode(
            name=name,
            directory=self.directory / name,
            resp_port=resp,
            http_port=web,
            peer_port=peer,
            zone=self.zones[number % len(self.zones)],
            seeds=seeds,
            options=list(self.options),
        )
        self.nodes.append(node)
        return node

    def seed_from(self, node: ClusterNode, *others: ClusterNode) -> None:
        """Make ``others`` the seeds for the next start of ``node``. A wiped first node needs this."""
        node.seeds = [other.peer_address for other in others]

    def start(self) -> None:
        """Start all stopped nodes in parallel."""
        started = [node.start(wait=False) for node in self.nodes if not node.running]
        for node in started:
            node.wait_ready_line()

    def join(self, nodes: Sequence[ClusterNode]) -> None:
        """Add nodes to the layout in one commit, and wait until every node has the layout and is ready."""
        first = next(node for node in self.nodes if node.running)
        names = {node.name for node in nodes}

        def all_alive() -> bool:
            states = first.members()
            return all(states.get(name) == "alive" for name in names)

        wait_until(all_alive, FORM_TIMEOUT_S, f"{first.name} knows {sorted(names)}")
        if names:
            remote = Remote(Address(first.host, first.http_port), first.secret.encode() or None)
            assert launcher.join(remote, [node.name for node in nodes]) == ""
            self.wait_settled(first.layout()["version"])
        self.wait_ready()

    def commit(
        self, version: int, *, by: ClusterNode | None = None, force: bool = False, within_s: float = 60
    ) -> None:
        """Commit the staged layout, and wait until all running nodes have it and rebalancing is complete."""
        (by or self.nodes[0]).document("POST", "/v1/layout/commit", {"version": version, "force": force})
        self.wait_settled(version, within_s)

    def wait_settled(self, version: int, within_s: float = 60) -> None:
        """Wait until rebalancing is complete for a layout version."""

        def settled() -> bool:
            layouts = [node.layout() for node in self.running()]
            return all(layout["version"] >= version and layout["step"] == "settled" for layout in layouts)

        wait_until(settled, within_s, f"layout {version} is settled everywhere")

    def running(self) -> list[ClusterNode]:
        return [node for node in self.nodes if node.running]

    def wait_ready(self, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Wait until every running node sees every other one alive, and serves."""

        def settled() -> bool:
            running = self.running()
            names = {node.name for node in running}
            return all(
                node.ready() and all(node.members().get(name) == "alive" for name in names)
                for node in running
            )

        wait_until(settled, timeout_s, "all nodes see each other and are ready")

    def hints(self) -> int:
        """Hints on all running nodes."""
        return sum(node.hints() for node in self.running())

    def difference(
        self, keys: Iterable[bytes], bucket: bytes = b"0", *, by: ClusterNode | None = None
    ) -> str:
        """Describe the first key whose primaries have different versions; empty if there is none.

        It queries every primary for each key, so a few thousand keys take seconds. ``repair`` compares all
        data.
        """
        for document in (by or self.running()[0]).explain(keys, bucket):
            primaries = [replica for replica in document["replicas"] if replica["role"] == "primary"]
            seen = {
                replica["node"]: (replica["up"], replica["state"], sorted(map(_dot, replica["entries"])))
                for replica in primaries
            }
            same = len({repr(replica_state) for replica_state in seen.values()}) == 1
            if not same or not all(up and state != "error" for up, state, _ in seen.values()):
                return f"{document['key']}: {seen}"
        return ""

    def owners(self, key: bytes, bucket: bytes = b"0") -> list[ClusterNode]:
        """Primaries of a key, in preference order."""
        (document,) = self.running()[0].explain([key], bucket)
        return [
            self.named(replica["node"]) for replica in document["replicas"] if replica["role"] == "primary"
        ]

    def assignment(self) -> list[list[str]]:
        """Primaries of every partition, in preference order."""
        layout = self.running()[0].layout()
        names, width = [node["node"] for node in layout["nodes"]], layout["width"]
        numbers = memoryview(base64.b64decode(layout["assignment"])).cast("H")
        return [
            [names[numbers[width * partition + rank]] for rank in range(width)]
            for partition in range(layout["partitions"])
        ]

    def close(self) -> None:
        """Send SIGKILL to all nodes, which also ends paused ones."""
        for node in self.nodes:
            if node.running:
                node.kill()
        for node in self.nodes:
            _taken.difference_update((node.resp_port, node.http_port, node.peer_port))


def _dot(entry: dict[str, Any]) -> tuple[str, str]:
    return entry["actor"], entry["stamp"]
