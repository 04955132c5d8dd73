"""Helpers to inspect real multi-process nodes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.system.cluster_harness import ClusterNode, wait_until

TIMEOUT_S = 100.0


def options(count: int | None) -> list[str]:
    """Options for a small node. With None, the data directory determines the number of processes."""
    # Long timeouts, so that no process is marked down on a busy machine. A kill is still detected at once.
    long_timeouts = ["--peer-timeout-ms", "60s", "--request-timeout-ms", "60s"]
    return [
        "--partitions",
        "64",
        "--process-ports",
        "0",
        *long_timeouts,
        *(["--processes", str(count)] if count else []),
    ]


def children(node: ClusterNode) -> list[int]:
    """The ids of the processes under a node's supervisor, the oldest first."""
    return [int(pid) for pid in Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text().split()]


def is_gone(pid: int) -> bool:
    """Whether a process has exited. A zombie counts, because its parent may be gone."""
    try:
        return all(
            (task / "stat").read_text().rpartition(")")[2].split()[0] in "ZX"
            for task in Path(f"/proc/{pid}/task").iterdir()
        )
    except (FileNotFoundError, ProcessLookupError):
        return True


def kill_whole(node: ClusterNode) -> None:
    """Send SIGKILL to the supervisor, and wait until the kernel has ended its child processes."""
    pids = children(node)
    node.kill()
    wait_until(lambda: all(map(is_gone, pids)), TIMEOUT_S, "no process outlives its supervisor")


def entry(asked: ClusterNode, name: str) -> dict[str, Any]:
    """The member entry of node ``name``, as ``asked`` reports it."""
    members = asked.document("GET", "/v1/members")["members"]
    return next((member for member in members if member["node"] == name), {})


def live_processes(asked: ClusterNode, name: str) -> list[str]:
    """The processes of node ``name``; empty unless ``asked`` reaches all of them."""
    found = entry(asked, name)
    return (
        [process["node"] for process in found.get("processes", [found])]
        if found.get("state") == "alive"
        else []
    )
