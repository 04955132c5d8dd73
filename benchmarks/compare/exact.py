"""Loads for a strongly consistent bucket, and the ports for ordinary and Redis Cluster clients.

The pause is the longest time without an answer for a client that increments keys of all partitions, while one
node is killed under load. All numbers that clients get are checked.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from pathlib import Path
from unittest import mock

import redis as client_library
from redis.backoff import NoBackoff
from redis.retry import Retry

from benchmarks.compare.processes import masters
from benchmarks.compare.servers import CONNECTIONS, DEPTHS, Loads


def make_exact(port: int) -> None:
    url = f"http://127.0.0.1:{port + 1}/v1/buckets/0"
    request = urllib.request.Request(
        url, b'{"consistent": true}', {"Content-Type": "application/json"}, method="PUT"
    )
    urllib.request.urlopen(request, timeout=30).close()


def connect(port: int) -> client_library.Redis:
    """A client that repeats nothing by itself."""
    return client_library.Redis("127.0.0.1", port, retry=Retry(NoBackoff(), 0))


@contextlib.contextmanager
def ports_for(client: str, ports: list[int], directory: str) -> Iterator[list[int]]:
    """The ports to load. For a "cluster" client, the load generator meanwhile sends each key to its owner."""
    if client != "cluster":
        yield ports
        return
    owners = Path(directory, "owners")
    with mock.patch.dict(os.environ, OWNERS=str(owners)):
        yield masters(ports[0] + 3, owners)


def one_key(loads: Loads, ports: list[int]) -> float:
    """Increments a second on one key. Clients in Python then check that no number is given twice."""
    rate = loads.run(ports, "INCR hot", 1)["ops_per_s"]
    clients = [connect(port) for port, _ in zip(cycle(ports), range(CONNECTIONS))]
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        told = list(pool.map(lambda client: [client.incr("checked") for _ in range(100)], clients))
    if sorted(number for some in told for number in some) != list(range(1, 100 * CONNECTIONS + 1)):
        raise SystemExit("a number was given twice, or left out")
    return rate


def pause_s(loads: Loads, ports: list[int], victim: int) -> float:
    """Kill the last node while the others are under load."""
    client, last = connect(ports[0]), dict.fromkeys(range(50), 0)
    with ThreadPoolExecutor(1) as pool:
        # The generator ends at the first error, and that may come with the kill.
        pool.submit(loads.run, ports[:-1], "set", max(DEPTHS))
        answered_s, longest_s = time.monotonic(), 0.0
        kill_s, end_s = answered_s + 0.3, answered_s + 5
        for key in cycle(last):
            if time.monotonic() > kill_s:
                os.kill(victim, signal.SIGKILL)
                kill_s = float("inf")
            number = None
            while number is None:
                with contextlib.suppress(client_library.ResponseError):
                    number = client.incr(f"pause:{key}")
            if number <= last[key]:
                raise SystemExit(f"pause:{key} was {last[key]}, and is {number} after an increment")
            last[key], now_s = number, time.monotonic()
            answered_s, longest_s = now_s, max(longest_s, now_s - answered_s)
            if now_s > end_s:
                break
    return longest_s
