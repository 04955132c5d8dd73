"""``sadik demo`` as a new user tries it: read the table, kill a node, use the others, press Ctrl-C."""

from __future__ import annotations

import json
import os
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.system import browser
from tests.system.cluster_harness import free_ports, wait_until
from tests.system.conftest import needs
from tests.system.dashboard import click, wait_for_text

pytestmark = pytest.mark.deep

SADIK = (sys.executable, "-m", "sadik.cli.main")
START_S = 60


def _consecutive_ports() -> list[int]:
    """Thirty consecutive free ports; empty if the free ports have a gap."""
    ports = free_ports(30)
    return ports if ports[-1] - ports[0] == 29 else []


class Demo:
    """``sadik demo`` in a subprocess, and its output so far."""

    def __init__(self, directory: Path, *options: str) -> None:
        # Three nodes need a range of thirty ports that nothing else uses.
        ports = wait_until(_consecutive_ports, START_S, "thirty free ports in a row")
        self.base_port = ports[0]
        command = [*SADIK, "demo", "--base-port", str(self.base_port), "--data", str(directory)]
        command += options
        self.process = subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**os.environ, "COLUMNS": "200"},
        )
        self.text = ""

    def until(self, pattern: str) -> None:
        """Read the demo's output until it matches ``pattern``."""
        assert self.process.stdout is not None
        while not re.search(pattern, self.text):
            readable, _, _ = select.select([self.process.stdout], [], [], START_S)
            piece = os.read(self.process.stdout.fileno(), 1 << 16) if readable else b""
            assert piece, f"{pattern!r} did not come: {self.text}"
            self.text += piece.decode()

    def pids(self) -> list[int]:
        """The process ids of the nodes, from the demo's table."""
        rows = [line.split() for line in self.text.splitlines() if re.match(r"n\d +127", line)]
        assert [row[1] for row in rows] == [f"127.0.0.1:{self.base_port + 10 * n}" for n in range(3)]
        return [int(row[4]) for row in rows]

    def sadik(self, number: int, *arguments: str) -> Any:
        """Run ``sadik --json`` against a node."""
        address = f"127.0.0.1:{self.base_port + 10 * number + 1}"
        command = [*SADIK, "--node", address, "--json", *arguments]
        return json.loads(subprocess.run(command, capture_output=True, timeout=60, check=True).stdout)

    def redis(self, number: int) -> redis.Redis:
        return redis.Redis(port=self.base_port + 10 * number, retry=None)


@pytest.fixture
def demo(tmp_path: Path) -> Iterator[Demo]:
    """A running demo that has printed its table."""
    demo = Demo(tmp_path / "demo")
    try:
        demo.until("Ctrl-C stops all nodes")
        yield demo
    finally:
        demo.process.kill()
        demo.process.communicate()


def is_running(pid: int) -> bool:
    """Whether a process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except FileNotFoundError:
        return False


def test_demo_cluster_survives_a_killed_node(demo: Demo) -> None:
    """The demo reports the node's death and keeps serving. The restarted node gets the writes it missed."""
    pids = demo.pids()
    victim = Path(f"/proc/{pids[2]}/cmdline").read_text().split("\0")[:-1]
    assert demo.redis(0).set("before", "1")
    os.kill(pids[2], signal.SIGKILL)
    demo.until(r"node n3 .*SIGKILL")
    for number in range(200):
        assert demo.redis(number % 2).set(f"meanwhile:{number}", number)
    assert demo.redis(1).get("before") == b"1"
    states = {member["node"]: member["state"] for member in demo.sadik(0, "members")["members"]}
    assert states["n1"] == states["n2"] == "alive" != states["n3"]
    hint_targets = [owner for number in range(2) for owner in demo.sadik(number, "hints")["owners"]]
    assert sum(owner["hints"] for owner in hint_targets if owner["owner"] == "n3") >= 200

    restarted = subprocess.Popen(victim, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:

        def is_back() -> bool:
            members = demo.sadik(0, "members")["members"]
            return all(member["state"] == "alive" for member in members)

        wait_until(is_back, 30, "n3 is back", every_s=0.5)
        for number in range(2):
            assert demo.sadik(number, "hints", "--wait")["owners"] == []
        explained = demo.sadik(2, "explain", "meanwhile:199")
        assert [replica["state"] for replica in explained["replicas"]] == ["stored"] * 3
        assert demo.redis(2).get("meanwhile:199") == b"199"
    finally:
        restarted.terminate()
        assert restarted.wait(30) == 0

    demo.process.send_signal(signal.SIGINT)
    assert demo.process.wait(30) == 0
    assert not [pid for pid in pids if is_running(pid)]


@needs("redis-cli")
@needs("openssl")
def test_encrypted_demo_shows_how_to_reach_it(tmp_path: Path) -> None:
    """The commands that the demo suggests work as printed, also outside a virtual environment."""
    secret = tmp_path / "its secret"
    secret.write_text("correct horse battery\n")
    demo = Demo(tmp_path / "a demo", "--tls", "--", "--secret-file", str(secret))
    try:
        demo.until("Dashboard: https://.*")
        tour = demo.text.partition("in another terminal:\n")[2].partition("\n\n")[0]
        assert tour.count("\n") == 4
        ran = subprocess.run(
            ["bash", "-e"], input=tour, capture_output=True, text=True, timeout=60, check=True
        )
        assert ran.stdout == "OK\nhello\n"
        demo.until("node n3 .*SIGKILL")
    finally:
        demo.process.terminate()
        demo.process.communicate(timeout=60)


@pytest.mark.skipif(browser.program() is None, reason="no Chromium is installed")
def test_demo_sites_have_latency_and_the_dashboard_can_isolate_one(tmp_path: Path) -> None:
    demo = Demo(tmp_path / "data", "--nodes", "3", "--sites", "3", "--far-ms", "200")
    try:
        demo.until("Dashboard")
        with demo.redis(0) as first, demo.redis(2) as third, browser.Browser(tmp_path) as page:
            start_s = time.monotonic()
            assert all(first.set("k", number) for number in range(5))
            assert 1 <= time.monotonic() - start_s < 2
            page.open(f"http://127.0.0.1:{demo.base_port + 1}/")
            wait_for_text(page, "Isolate site3")
            click(page, "Isolate site3")
            wait_for_text(page, "Site site3 is unreachable: n3 is down or cut off.")
            assert first.set("k", "new")
            with pytest.raises(redis.ResponseError, match="UNAVAILABLE"):
                third.get("k")
            click(page, "Reconnect site3")
            wait_for_text(page, "All 3 nodes are up")
            assert third.get("k") == b"new"
    finally:
        demo.process.terminate()
        demo.process.communicate(timeout=START_S)
