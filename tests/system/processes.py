"""Looks at real nodes of several processes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.system.cluster_harness import ClusterNode, wait_until

TIMEOUT_S = 100.0


def options(count: int | None) -> list[str]:
    """Options of a small node; None leaves the number of processes to its directory."""
    # On a busy machine no process may count as down. A killed one is missed at once all the same.
    patient = ["--peer-timeout-ms", "60s", "--request-timeout-ms", "60s"]
    return [
        "--partitions",
        "64",
        "--process-ports",
        "0",
        *patient,
        *(["--processes", str(count)] if count else []),
    ]


def children(node: ClusterNode) -> list[int]:
    """The ids of the processes under a node's supervisor, the oldest first."""
    return [int(pid) for pid in Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text().split()]


def is_gone(pid: int) -> bool:
    """Whether a process has ended. Nobody may be there to collect its exit code."""
    try:
        return all(
            (task / "stat").read_text().rpartition(")")[2].split()[0] in "ZX"
            for task in Path(f"/proc/{pid}/task").iterdir()
        )
    except (FileNotFoundError, ProcessLookupError):
        return True


def kill_whole(node: ClusterNode) -> None:
    """Kill the supervisor with kill -9, and wait until the system has ended its processes."""
    pids = children(node)
    node.kill()
    wait_until(lambda: all(map(is_gone, pids)), TIMEOUT_S, "no process outlives its supervisor")


def entry(asked: ClusterNode, name: str) -> dict[str, Any]:
    """The entry of a node among the members."""
    members = asked.document("GET", "/v1/members")["members"]
    return next((member for member in members if member["node"] == name), {})


def live_processes(asked: ClusterNode, name: str) -> list[str]:
    """The processes of a node that another one reaches; empty unless it reaches all."""
    found = entry(asked, name)
    return [one["node"] for one in found.get("processes", [found])] if found.get("state") == "alive" else []
