"""Question: how fast does a fourth node get its share of the data, and what do clients notice of it?

Three nodes with (N, R, W) = (3, 2, 2), ``--sync interval``, hold keys of 16 bytes with values of 100. A
fourth one joins: first with nobody else at work, then a second cluster with clients that read and write at
even intervals, half as often as four nodes can take, which on the same cores is less than three can. Their
p99 is that of runs of some seconds, before the commit and while data moves; medians count.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from benchmarks.compare.servers import SADIK_PORT, VALUE_BYTES, Figures, Loads, sadik, wait_for
from sadik.cli import launcher

NODE = "n4"
PIPELINE = 2000


def ask(method: str, path: str, document: object = None, port: int = SADIK_PORT + 1) -> dict[str, Any]:
    """An answer of the HTTP API."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        body = None if document is None else json.dumps(document)
        connection.request(method, path, body, {"Content-Type": "application/json"} if body else {})
        response = connection.getresponse()
        found: dict[str, Any] = json.loads(response.read())
        if response.status >= 400:
            raise SystemExit(f"{method} {path}: {found}")
        return found


def fill(ports: list[int], keys: int) -> None:
    """Write each key once, in pipelines to one node after the other."""
    clients = [socket.create_connection(("127.0.0.1", port)) for port in ports]
    value = b"$%d\r\n%s\r\n" % (VALUE_BYTES, b"x" * VALUE_BYTES)
    for turn, first in enumerate(range(0, keys, PIPELINE)):
        names = range(first, min(first + PIPELINE, keys))
        client = clients[turn % len(clients)]
        client.sendall(
            b"".join([b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n%s" % (name, value) for name in names])
        )
        replies = client.makefile("rb").read(5 * len(names))
        if replies != b"+OK\r\n" * len(names):
            raise SystemExit(f"a write failed: {replies[:200]!r}")
    for client in clients:
        client.close()


@contextlib.contextmanager
def fourth(directory: str) -> Iterator[int]:
    """A node that is a member, and in no layout; gives its HTTP port."""
    port = SADIK_PORT + 30
    addresses = [f"127.0.0.1:{port + offset}" for offset in range(3)]
    seeds = [f"127.0.0.1:{SADIK_PORT + 2}"]
    options = launcher.identity_options(NODE, f"{directory}/{NODE}", *addresses, seeds=seeds)
    process, _ = launcher.start([*launcher.PROGRAM, *options], f"{directory}/{NODE}.log")
    try:
        wait_for("the fourth node is a member", lambda: NODE in alive())
        yield port + 1
    finally:
        process.terminate()
        process.wait(60)


def alive() -> list[str]:
    members = ask("GET", "/v1/members")["members"]
    return [member["node"] for member in members if member["state"] == "alive"]


def join() -> None:
    plan = ask("POST", "/v1/layout/stage", {"action": "join", "node": NODE})
    ask("POST", "/v1/layout/commit", {"version": plan["version"], "force": False})


def is_moving() -> bool:
    return bool(ask("GET", "/v1/layout")["step"] != "settled")


def measure_alone(keys: int) -> float:
    """The seconds until the new layout has settled."""
    with tempfile.TemporaryDirectory() as directory, sadik(directory, 3) as (ports, _):
        fill(ports, keys)
        with fourth(directory):
            began_s = time.monotonic()
            join()
            while is_moving():
                time.sleep(0.05)
            return time.monotonic() - began_s


def measure_loaded(keys: int, seconds: float) -> tuple[float, float, float, float]:
    """The rate of clients at half of the peak, the seconds of the move, and their p99 before and in it."""
    with tempfile.TemporaryDirectory() as directory, sadik(directory, 4) as (ports, _):
        rate = 0.5 * Loads(directory, seconds).run(ports[:3], "mix", 1)["ops_per_s"]
    with tempfile.TemporaryDirectory() as directory, sadik(directory, 3) as (ports, _):
        fill(ports, keys)
        loads = Loads(directory, seconds)
        with fourth(directory):
            before = [loads.run(ports, "mix", 1, rate=rate) for _ in range(3)]
            began_s = time.monotonic()
            join()
            during: list[Figures] = []
            while is_moving():
                during.append(loads.run(ports, "mix", 1, rate=rate))
            took_s = time.monotonic() - began_s
    quiet, moving = (statistics.median(run["p99"] for run in runs) for runs in (before, during))
    return rate, took_s, quiet, moving
