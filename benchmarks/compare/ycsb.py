"""Runs ``benchmarks/load/ycsb``, and starts the etcd cluster that it compares Sadik with."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from urllib.request import urlopen

from benchmarks.compare.servers import CONNECTIONS, HERE, NODES, LoadFailed, processor_s, wait_for

WORKLOADS = "abcf"
ETCD_PORT = 16_490


def build(directory: str) -> str:
    """Compile the load generator, and return its path. The first build downloads its Go modules."""
    subprocess.run(["go", "build", "-o", f"{directory}/ycsb"], cwd=HERE.parent / "load" / "ycsb", check=True)
    return f"{directory}/ycsb"


@contextmanager
def etcd(directory: str) -> Iterator[tuple[list[int], list[int]]]:
    """Start three members with default settings. Gives their client ports and their processes."""
    ports, members = [ETCD_PORT + 2 * number for number in range(NODES)], []
    peers = ",".join(f"{port}=http://127.0.0.1:{port + 1}" for port in ports)
    with ExitStack() as stack:
        log = stack.enter_context(open(f"{directory}/etcd.log", "wb"))
        for port in ports:
            client, peer = (f"http://127.0.0.1:{port + offset}" for offset in range(2))
            command = ["etcd", "--name", str(port), "--initial-cluster", peers]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            members.append(stack.enter_context(subprocess.Popen(command, cwd=directory, stderr=log)))
            stack.callback(members[-1].kill)
        health = f"http://127.0.0.1:{ports[0]}/health"
        wait_for("etcd has a leader", lambda: b"true" in urlopen(health, timeout=5).read())
        yield ports, [member.pid for member in members]


def run(
    program: str, ports: Sequence[int], servers: Sequence[int], properties: Sequence[str]
) -> dict[str, tuple[float, float]]:
    """For each workload, the requests per second and the servers' CPU time per request in microseconds."""
    address = ",".join(f"127.0.0.1:{port}" for port in ports)
    command = [program, address, WORKLOADS, f"threadcount={CONNECTIONS}", *properties]
    found, before_s = {}, processor_s(servers)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as generator:
        for phase in (json.loads(line) for line in generator.stdout if line.startswith("{")):
            used_s = processor_s(servers) - before_s
            found[phase["workload"]] = phase["ops_per_s"], 1e6 * used_s / phase["operations"]
            before_s += used_s
            if phase["errors"]:
                raise LoadFailed(phase["first_error"])
    if generator.returncode:
        raise LoadFailed(f"{' '.join(command)} failed")
    return found
