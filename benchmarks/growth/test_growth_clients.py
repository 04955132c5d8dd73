"""Costs of many clients, and of commands beside GET and SET.

A real node process; the CPU time of its event loop is read from the system.
"""

from __future__ import annotations

import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.growth.conftest import Growth
from benchmarks.growth.nodes import Client
from tests.system.cluster_harness import ClusterNode, lone_node

DEPTH = 16
MS, US = 1000.0, 1_000_000.0
COMMANDS = {
    "SET": (b"SET", b"%d", b"value"),
    "GET": (b"GET", b"%d"),
    "SETEX": (b"SETEX", b"%d", b"100", b"value"),
    "DEL": (b"DEL", b"%d"),
    "EXISTS": (b"EXISTS", b"%d"),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterNode]:
    process = lone_node(tmp_path_factory.mktemp("growth"), ["--log-level", "error"])
    yield process
    process.stop()


def processor_s(node: ClusterNode) -> float:
    """CPU time of the main thread."""
    return int(Path(f"/proc/{node.pid}/schedstat").read_text().split()[0]) / 1e9


def command_us(node: ClusterNode, words: tuple[bytes, ...], rounds: int = 40) -> float:
    """CPU time of a command that 20 clients send 16 at a time."""
    clients = [Client(node.resp_port) for _ in range(20)]
    times = []
    for turn in range(rounds):
        began_s = processor_s(node)
        for number, client in enumerate(clients):
            names = [b"%d" % (DEPTH * (number + 20 * turn) + index) for index in range(DEPTH)]
            client.send([[name if word == b"%d" else word for word in words] for name in names])
        for client in clients:
            for _ in range(DEPTH):
                client.reply()
        times.append(processor_s(node) - began_s)
    for client in clients:
        client.__exit__()
    return US * statistics.median(times) / (DEPTH * len(clients))


@pytest.mark.parametrize(("command", "plain"), [("SETEX", "SET"), ("DEL", "SET"), ("EXISTS", "GET")])
def test_command_at_depth_16(node: ClusterNode, growth: Growth, command: str, plain: str) -> None:
    command_us(node, COMMANDS["SET"])
    theirs, mine = (command_us(node, COMMANDS[name]) for name in (plain, command))
    growth(f"{command} at depth 16, us", (plain, theirs), (command, mine), bound=1.5)


def test_new_connections_beside_busy_clients(node: ClusterNode, growth: Growth, tmp_path: Path) -> None:
    program = str(tmp_path / "respbench")
    source = Path(__file__).parents[1] / "load" / "respbench.c"
    subprocess.run(["cc", "-std=gnu23", "-O2", "-o", program, str(source)], check=True)

    def connect_ms(busy: int) -> float:
        load = subprocess.Popen(
            [program, str(node.resp_port), str(busy), "4", "1", "100", "10000", "set"],
            stdout=subprocess.DEVNULL,
        )
        time.sleep(1)
        times = []
        while load.poll() is None:
            began_s = time.monotonic()
            clients = [Client(node.resp_port) for _ in range(100)]
            for client in clients:
                client.send([(b"PING",)])
            for client in clients:
                client.reply()
            times.append(time.monotonic() - began_s)
            for client in clients:
                client.__exit__()
        return MS * statistics.median(times)

    few, many = connect_ms(50), connect_ms(500)
    growth("100 new connections, ms", ("50 busy", few), ("500 busy", many), bound=3)
