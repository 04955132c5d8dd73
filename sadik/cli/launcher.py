"""Starts nodes on this machine, and makes them a cluster, for ``sadik demo``, tests and benchmarks."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from typing import Any, Final

from sadik.cli.remote import Document, Remote
from sadik.env.imports import PYTHON

PROGRAM: Final = (*PYTHON, "-m", "sadik.cli.node")
"""The command that runs a node, without options."""

_LAST_BYTES: Final = 1000
_KERNELS: Final = "SADIK_KERNELS"


def identity_options(
    name: str, data: str, resp: str, http: str, peer: str, seeds: Sequence[str]
) -> list[str]:
    """Options that tell a node who it is, and where it finds the others.

    Args:
        data: Directory of the node.
        resp: Address for Redis clients, with port 0 for a free one.
        http: Address for HTTP.
        peer: Address for other nodes.
        seeds: Addresses of other nodes; empty for a node that founds a cluster.
    """
    options = ["--node-id", name, "--host-label", name, "--data", data]
    options += ["--resp", resp, "--http", http, "--peer", peer]
    return [*options, "--seed-node", ",".join(seeds)] if seeds else options


def start(
    command: Sequence[str],
    log: str | os.PathLike[str],
    *,
    environment: Mapping[str, str] = os.environ,
    **more: Any,
) -> tuple[subprocess.Popen[bytes], int]:
    """Start the process of a node, whose only options are those of the command.

    Args:
        log: File to which the node's log is appended.
        environment: Variables of the process. Those that are options of a node are left out.
        more: Further arguments of ``subprocess.Popen``.

    Returns:
        The process, and the offset in the log file at which its output begins.

    Raises:
        OSError: The file cannot be written, or the program cannot be started.
    """
    variables = {
        name: text for name, text in environment.items() if not name.startswith("SADIK_") or name == _KERNELS
    }
    with open(log, "ab") as file:
        log_offset = file.tell()
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=file,
            env=variables,
            **more,
        )
    return process, log_offset


def last_line(log: str | os.PathLike[str], began: int = 0) -> str:
    """The last log line after offset ``began``, or "". It usually says why the node exited."""
    with open(log, "rb") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(max(began, size - _LAST_BYTES))
        return next(reversed(file.read().decode(errors="replace").splitlines()), "")


def join(remote: Remote, names: Sequence[str]) -> str:
    """Bring members into the layout by one commit.

    Returns:
        "" on success. Otherwise the reason why the plan was refused; the staged changes are then discarded.
    """
    plan: Document = {}
    for name in names:
        plan = remote.post("/v1/layout/stage", {"action": "join", "node": name})
    if plan.get("refusal"):
        remote.delete("/v1/layout/stage")
        return str(plan["refusal"])
    remote.post("/v1/layout/commit", {"version": plan["version"], "force": False})
    return ""
