"""Starts nodes of several processes, and finds the process of each key."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import redis

from benchmarks.compare.servers import KEYS, wait_for
from sadik.cli import launcher
from sadik.cli.remote import Remote, RemoteError
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.members.assignment import place
from sadik.members.layout import Layout
from sadik.members.layout_node import LayoutNode
from sadik.settings import Address

HOST = "127.0.0.1"
BASE_PORT = 18_000
PORTS_A_NODE = 300


@contextlib.contextmanager
def cluster(directory: str, count: int, processes: int) -> Iterator[tuple[list[int], list[int]]]:
    """Nodes with a settled layout; gives their Redis ports and the ids of all their processes."""
    ports = [BASE_PORT + PORTS_A_NODE * number for number in range(count)]
    names = [f"n{number + 1}" for number in range(count)]
    nodes: list[subprocess.Popen[bytes]] = []
    try:
        for name, port in zip(names, ports, strict=True):
            resp, web, peer, slots = (f"{HOST}:{port + at}" for at in range(4))
            seeds = [f"{HOST}:{BASE_PORT + 2}"] if nodes else []
            options = launcher.identity_options(name, f"{directory}/{name}", resp, web, peer, seeds)
            options += ["--resp-cluster", slots, "--processes", str(processes)]
            log = Path(directory, f"{name}.log")
            nodes.append(
                launcher.start([*launcher.PROGRAM, *options, "--process-ports", str(port + 10)], log)[0]
            )
            wait_for(f"{name} is ready", lambda log=log: " ready: " in log.read_text())
        remote = Remote(Address(HOST, BASE_PORT + 1))
        wait_for("all processes have met", lambda: _count_processes(remote) == count * processes)
        if names[1:] and (refusal := launcher.join(remote, names[1:])):
            raise SystemExit(refusal)
        wait_for("nothing moves", lambda: not remote.get("/v1/moves")["running"])
        children = [Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text().split() for node in nodes]
        yield ports, [*(node.pid for node in nodes), *(int(pid) for pids in children for pid in pids)]
    except RemoteError as error:
        raise SystemExit(str(error)) from None
    finally:
        for node in nodes:
            node.terminate()
        for node in nodes:
            node.wait(60)


def _count_processes(remote: Remote) -> int:
    members = remote.get("/v1/members")["members"]
    return sum(len(member.get("processes", [member])) for member in members if member["state"] == "alive")


def masters(port: int, owners: Path) -> list[int]:
    """The ports of the map. ``owners`` gets a byte for each key: the place of its port in that list."""
    with redis.Redis(HOST, port, protocol=2) as client:
        ranges = client.execute_command("CLUSTER", "SLOTS")
    ports = sorted({master[1] for _, _, master in ranges})
    by_slot = b"".join(bytes([ports.index(master[1])]) * (last - first + 1) for first, last, master in ranges)
    owners.write_bytes(bytes(by_slot[digest.key_slot(b"key:%012d" % key)] for key in range(KEYS)))
    return ports


def fullest(nodes: int, processes: int, partitions: int) -> float:
    """The replicas of the fullest process as a ratio to the mean, computed from the layout."""
    members = tuple(LayoutNode(NodeId(f"n{number:03}")) for number in range(nodes))
    layout = Layout(1, partitions, 3, members, place(members, partitions, 3))
    held, _ = layout.with_processes(dict.fromkeys(layout.names, processes)).held()
    return float(held.max() / held.mean())
