"""A private network for the nodes of one run, whose paths can be cut in one direction.

Each node runs in a network namespace behind a router, which is the namespace of the harness itself. The
router drops packets silently, like a cut cable. All namespaces and their processes end with the harness.
"""

from __future__ import annotations

import os
import subprocess
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Final

ISOLATED: Final = "TORTURE_ISOLATED"
"""This variable tells a process that it may create its own namespaces."""

_UNSHARE: Final = ("unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child")
_PROBE: Final = "mount -t tmpfs none /run && ip link set lo up && ip netns add probe && ip rule add blackhole"


def isolation() -> list[str] | None:
    """The command prefix under which ``Network`` works; None if this machine does not allow it."""
    command = [*_UNSHARE, *(() if os.geteuid() == 0 else ("--user", "--map-root-user"))]
    try:
        probe = subprocess.run([*command, "sh", "-c", _PROBE], capture_output=True, timeout=20)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return command if probe.returncode == 0 else None


class Network:
    """Hosts, counted from 0, that reach each other through this process's namespace.

    Attributes:
        can_split: Whether paths can be cut. If not, all hosts are this machine's loopback.
    """

    def __init__(self, count: int) -> None:
        self.can_split = ISOLATED in os.environ
        self._count = count
        # The number of network partitions that cut each path. They overlap, so a path opens only after the
        # last.
        self._cut: Counter[tuple[int, int]] = Counter()
        if self.can_split:
            self._build()

    def host(self, number: int) -> str:
        """The IP address of a host."""
        return f"10.77.{number}.2" if self.can_split else "127.0.0.1"

    def wrapper(self, number: int) -> list[str]:
        """The command prefix that runs a program on a host. The program keeps the process id."""
        return ["ip", "netns", "exec", f"host{number}"] if self.can_split else []

    def cut(self, paths: Iterable[tuple[int, int]]) -> None:
        """Drop all packets from the first to the second host of each pair, until every cut of it is
        undone."""
        for path in paths:
            if not self._cut[path]:
                self._rule("add", path)
            self._cut[path] += 1

    def mend(self, paths: Iterable[tuple[int, int]] | None = None) -> None:
        """Undo one cut of each of these paths, or all cuts."""
        for path in list(self._cut if paths is None else paths):
            if not self._cut[path]:
                continue
            self._cut[path] = 0 if paths is None else self._cut[path] - 1
            if not self._cut[path]:
                self._rule("del", path)

    def _rule(self, verb: str, path: tuple[int, int]) -> None:
        sender, receiver = map(self.host, path)
        _run("ip", "rule", verb, "from", sender, "to", receiver, "blackhole")

    def _build(self) -> None:
        if not os.path.ismount("/run"):
            _run("mount", "-t", "tmpfs", "none", "/run")
        _run("ip", "link", "set", "lo", "up")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        for number in range(self._count):
            space, port, router = f"host{number}", f"port{number}", f"10.77.{number}.1"
            _run("ip", "netns", "add", space)
            _run("ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", space)
            _run("ip", "addr", "add", f"{router}/24", "dev", port)
            _run("ip", "link", "set", port, "up")
            _run("ip", "-n", space, "addr", "add", f"{self.host(number)}/24", "dev", "eth0")
            for link in ("eth0", "lo"):
                _run("ip", "-n", space, "link", "set", link, "up")
            _run("ip", "-n", space, "route", "add", "default", "via", router)


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, timeout=20)
