"""Starts the servers of a benchmark on loopback, and sends them load.

Sadik and Redis get the same durability: ``--sync interval`` (1 s) against ``appendfsync everysec``. A cluster
has N=3, R=2 and W=2. The usual load has 50 connections, and 100,000 keys of 16 bytes with values of 100.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
CONNECTIONS = 50
VALUE_BYTES = 100
KEYS = 100_000
NODES = 3
DEPTHS = (1, 16)
START_TIMEOUT_S = 60.0
REDIS_PORT = 16_390
SADIK_PORT = 17_379

Figures = dict[str, float]


class LoadFailed(Exception):
    """A server has not served all requests of a run."""


def build_load_generator(directory: str, *, with_tls: bool = False) -> str:
    """Compile the load generator, and return its path. TLS needs the headers of OpenSSL."""
    program, source = f"{directory}/respbench", str(HERE.parent / "load" / "respbench.c")
    flags = ["-DWITH_TLS", "-lssl"] if with_tls else []
    subprocess.run(["cc", "-std=gnu23", "-O2", "-o", program, source, *flags], check=True)
    return program


class Loads:
    """Runs the load generator. With the ``certificate`` of a CA it speaks TLS."""

    def __init__(
        self, directory: str, seconds: float, connections: int = CONNECTIONS, *, certificate: str = ""
    ) -> None:
        self._program = build_load_generator(directory, with_tls=bool(certificate))
        self._seconds = seconds
        self._connections = connections
        self._certificate = certificate

    def run(
        self, ports: list[int], mode: str, depth: int, *, keys: int = KEYS, rate: float = 0.0, seed: int = 0
    ) -> Figures:
        """One run at ``rate`` requests per second, or at full speed. One seed always draws the same keys."""
        command = [self._program, ",".join(map(str, ports)), str(self._connections), str(self._seconds)]
        command += [str(depth), str(VALUE_BYTES), str(keys), mode, str(seed)]
        environment = {name: text for name, text in os.environ.items() if name not in ("RATE", "PROTO")}
        if self._certificate:
            environment["TLS"] = self._certificate
        if rate:
            environment["RATE"] = f"{rate:.0f}"
        result = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
        if result.returncode != 0 or not result.stdout:
            raise SystemExit(f"{' '.join(command)} failed:\n{result.stdout}{result.stderr}")
        figures: Figures = json.loads(result.stdout)
        return figures

    def send(self, port: int, requests: Iterable[bytes], depth: int, replies: int = 1) -> Figures:
        """One run that sends each of some encoded requests once. Each request gets ``replies`` replies.

        Raises:
            LoadFailed: A reply was an error, or did not come in time.
        """
        parts = [len(request).to_bytes(4, "little") + request for request in requests]
        file = Path(f"{self._program}.requests")
        file.write_bytes(b"".join(parts))
        command = [self._program, *map(str, (port, self._connections, self._seconds, depth, 0, 1, replies))]
        result = subprocess.run(
            command, capture_output=True, text=True, env={"REQUESTS": str(file)}, check=False
        )
        if result.returncode != 0:
            raise LoadFailed(result.stderr.strip().partition("\n")[0])
        figures: Figures = json.loads(result.stdout)
        if figures["ops"] != len(parts):
            raise LoadFailed(f"only {figures['ops']} of {len(parts)} requests were answered in time")
        return figures


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Poll until it is true, or give up."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, http.client.HTTPException):
            if condition():
                return
        time.sleep(0.05)
    raise SystemExit(f"{what}: not within {START_TIMEOUT_S:.0f} s")


@contextlib.contextmanager
def redis(
    directory: str, copies: int = NODES, *, base_port: int = REDIS_PORT, program: str = "redis-server"
) -> Iterator[list[int]]:
    """A redis-server and the replicas that follow it, on the next ports; gives the ports to load."""
    servers = []
    try:
        for number in range(copies):
            data = Path(directory, f"redis{base_port + number}")
            data.mkdir()
            command = [program, "--port", str(base_port + number), "--bind", "127.0.0.1"]
            # In protected mode, Redis 7.0 accepts no source address but 127.0.0.1.
            command += ["--protected-mode", "no", "--appendonly", "yes"]
            command += ["--appendfsync", "everysec", "--save", "", "--dir", str(data)]
            command += ["--repl-diskless-sync-delay", "0"]
            # Rewriting would go on while the next one is under load.
            command += ["--auto-aof-rewrite-percentage", "0"]
            if number:
                command += ["--replicaof", "127.0.0.1", str(base_port)]
            with open(data / "log", "wb") as log:
                servers.append(subprocess.Popen(command, stdout=log, stderr=log))
            wait_for("redis-server answers", lambda port=base_port + number: _info(port))
        wait_for(
            "all replicas follow",
            lambda: sum(b"state=online" in line for line in _info(base_port).split(b"\n")) == copies - 1,
        )
        yield [base_port]
    finally:
        for server in servers:
            server.terminate()
        for server in servers:
            server.wait(30)


def _info(port: int, section: bytes = b"replication") -> bytes:
    with socket.create_connection(("127.0.0.1", port), timeout=5) as client:
        client.sendall(b"INFO %b\r\nPING\r\n" % section)
        text = b""
        while b"+PONG" not in text:
            if not (piece := client.recv(65536)):
                return b""
            text += piece
        return text


@contextlib.contextmanager
def sadik(
    directory: str, nodes: int = NODES, *options: str, base_port: int = SADIK_PORT
) -> Iterator[tuple[list[int], list[int]]]:
    """Nodes of one cluster; gives the ports to load and the processes.

    Args:
        options: Further options of ``sadik demo``.
    """
    command = [sys.executable, "-m", "sadik.cli.main", "demo", "--nodes", str(nodes)]
    command += ["--base-port", str(base_port), "--data", f"{directory}/sadik", "--sync", "interval", *options]
    demo = subprocess.Popen(command, stdout=subprocess.PIPE)
    try:
        assert demo.stdout is not None
        # The demo says so once all nodes serve.
        if not any(b"Ctrl-C stops" in line for line in demo.stdout):
            raise SystemExit("the cluster did not start")
        # Its own children are the nodes.
        children = Path(f"/proc/{demo.pid}/task/{demo.pid}/children").read_text().split()
        yield [base_port + 10 * number for number in range(nodes)], [int(child) for child in children]
    finally:
        demo.terminate()
        demo.communicate(timeout=60)


def resident_bytes(pid: int, field: str = "VmRSS") -> int:
    """Memory of a process. The field ``RssAnon`` leaves out mapped code and logs."""
    text = Path(f"/proc/{pid}/status").read_text()
    return next(int(line.split()[1]) for line in text.splitlines() if line.startswith(f"{field}:")) * 1024


def processor_s(processes: Iterable[int]) -> float:
    """The CPU time that these processes have used, with all their threads."""
    total = 0
    for pid in processes:
        # Linux numbers the processor clock of a process in this way; see clock_getcpuclockid(3).
        total += time.clock_gettime_ns(~pid << 3 | 2)
    return total / 1e9


def redis_processes(copies: int = NODES, *, base_port: int = REDIS_PORT) -> list[int]:
    """The processes of the servers that ``redis`` has started."""
    texts = (_info(base_port + number, b"server") for number in range(copies))
    return [int(text.partition(b"process_id:")[2].split()[0]) for text in texts]


def fill(loads: Loads, ports: list[int], keys: int = KEYS) -> None:
    """Write until nearly every key is there. Five random draws for each key miss one key in 150."""
    written = 0
    while written < 5 * keys:
        written += int(loads.run(ports, "set", max(DEPTHS), keys=keys, seed=written)["ops"])
