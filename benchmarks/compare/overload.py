"""Question: how many requests are answered in time when clients offer more than the servers can do?

The load is open: requests start on schedule, each on an idle connection of a pool or on a new one. A client
waits for a second, and then closes its connection. The capacity is the rate of 60 clients in a closed loop.
Each burst is followed by a third of the capacity, until 90 % of a half second's requests succeed again.
The load generator has a core of its own, so that its work does not count against the servers.

    python -m benchmarks.compare.overload [LOAD...] [--factors 2 5] [--retries 0 2] [--valkey PROGRAM]
"""

from __future__ import annotations

import argparse
import math
import os
import random
import select
import socket
import time
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from tempfile import TemporaryDirectory
from typing import NamedTuple
from urllib.request import Request, urlopen

from benchmarks.compare.baseline import without_drift
from benchmarks.compare.servers import LoadFailed, redis, sadik
from sadik.client.replies import encode
from sadik.env.platforms import raise_open_files

TIMEOUT_S = 1.0
SLOT_S = 0.5
RECOVERY_MAX_S = 20
CONNECTIONS_MAX = 9000
"""A request that finds no connection fails at once. Servers take 10,000."""
QUEUE_SCRIPT = b"""local id = redis.call('incr', KEYS[1])
for i = 1, ARGV[1] do redis.call('hset', '{q}:job' .. id, 'field' .. i, 'value') end
redis.call('zadd', KEYS[2], id, id)
redis.call('del', '{q}:job' .. redis.call('zpopmin', KEYS[2])[1])
return id"""
LOADS = ("strings", "scripts", "consistent-strings", "consistent-scripts")


def requests_of(load: str, scale: int = 1) -> list[bytes]:
    """Requests that cost a server much more than the load generator. Each has a reply of one line."""
    if load.endswith("scripts"):
        return [encode([b"EVAL", QUEUE_SCRIPT, b"2", b"{q}:id", b"{q}:wait", b"%d" % (20 * scale)])]
    draws = [random.sample(range(100_000), 100) for _ in range(1000)]
    return [encode([b"MSET", *(word for n in keys for word in (b"key%d" % n, bytes(20)))]) for keys in draws]


class Attempt(NamedTuple):
    connection: socket.socket
    begun_s: float
    retries_left: int


class Clients:
    """A pool of connections.

    Attributes:
        outcomes: The attempts so far: ``ok``, ``timeout``, ``closed``, ``no connection``, or an error's code.
    """

    def __init__(self, ports: Sequence[int], requests: Sequence[bytes]) -> None:
        raise_open_files(CONNECTIONS_MAX + 100)
        self.outcomes: Counter[str] = Counter()
        self._ports, self._requests, self._poll = ports, requests, select.epoll()
        self._idle: list[socket.socket] = []
        self._attempts: OrderedDict[int, Attempt] = OrderedDict()

    def close(self) -> None:
        for connection in (
            *self._idle,
            *(attempt.connection for attempt in self._attempts.values()),
            self._poll,
        ):
            connection.close()

    def run(self, seconds: float, *, rate: float = 0, clients: int = 0, retries: int = 0) -> float:
        """Send at a rate, or keep some clients busy. Returns the answers in time per second."""
        begun_s, sent, before, attempts = time.monotonic(), 0, self.outcomes["ok"], self._attempts
        while (now_s := time.monotonic()) < begun_s + seconds:
            for _ in range(max(clients - len(attempts), int((now_s - begun_s) * rate) - sent)):
                self._begin(now_s, retries)
                sent += 1
            for descriptor, events in self._poll.poll(0.005, CONNECTIONS_MAX):
                self._on_event(descriptor, events)
            while attempts and attempts[oldest := next(iter(attempts))].begun_s < now_s - TIMEOUT_S:
                self._end(oldest, "timeout")
            time.sleep(0.001)
        return (self.outcomes["ok"] - before) / (now_s - begun_s)

    def _begin(self, now_s: float, retries: int) -> None:
        if len(self._attempts) >= CONNECTIONS_MAX:
            self.outcomes["no connection"] += 1
            return
        if self._idle:
            connection = self._idle.pop()
        else:
            connection = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            # One source address has too few ports for the connections in TIME_WAIT.
            connection.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, 1)
            connection.bind((f"127.0.0.{random.randrange(2, 250)}", 0))
            connection.connect_ex(("127.0.0.1", random.choice(self._ports)))
        self._attempts[connection.fileno()] = Attempt(connection, now_s, retries)
        self._poll.register(connection, select.EPOLLOUT)

    def _on_event(self, descriptor: int, events: int) -> None:
        connection, begun_s, _ = self._attempts[descriptor]
        try:
            if events == select.EPOLLOUT:
                connection.sendall(random.choice(self._requests))
                self._poll.modify(descriptor, select.EPOLLIN)
                return
            reply = connection.recv(4096)
        except OSError:
            reply = b""
        if not reply or time.monotonic() - begun_s > TIMEOUT_S:
            self._end(descriptor, "timeout" if reply else "closed")
        else:
            self._end(descriptor, reply.split()[0][1:].decode() if reply.startswith(b"-") else "ok")

    def _end(self, descriptor: int, outcome: str) -> None:
        connection, _, retries = self._attempts.pop(descriptor)
        self._poll.unregister(descriptor)
        self.outcomes[outcome] += 1
        if outcome in ("timeout", "closed"):
            connection.close()
        else:
            self._idle.append(connection)
        if outcome != "ok" and retries:
            self._begin(time.monotonic(), retries - 1)


class Burst(NamedTuple):
    """``share`` is the rate of answers in time during the burst's second half, divided by the capacity."""

    capacity: float
    share: float
    recovery_s: float
    outcomes: dict[str, int]


def capacity_of(clients: Clients, seconds: float) -> float:
    """Measure a closed loop, once the servers have worked off what an earlier burst has left.

    Raises:
        LoadFailed: No request succeeded.
    """
    for _ in range(RECOVERY_MAX_S):
        clients.outcomes.clear()
        clients.run(seconds / 6, clients=60)
        if set(clients.outcomes) == {"ok"}:
            break
    if capacity := clients.run(seconds / 2, clients=60):
        return capacity
    raise LoadFailed(f"no request succeeded: {dict(clients.outcomes)}")


def burst(
    ports: Sequence[int], requests: Sequence[bytes], factor: float, retries: int, seconds: float
) -> Burst:
    with closing(Clients(ports, requests)) as clients:
        capacity = capacity_of(clients, seconds)
        clients.outcomes.clear()
        rates = [clients.run(seconds / 2, rate=factor * capacity, retries=retries) for _ in range(2)]
        outcomes = dict(clients.outcomes)
        for slot in range(int(RECOVERY_MAX_S / SLOT_S)):
            clients.outcomes.clear()
            rate = clients.run(SLOT_S, rate=capacity / 3, retries=retries)
            if rate + 2 >= 0.9 * capacity / 3 and clients.outcomes["ok"] >= 0.9 * clients.outcomes.total():
                return Burst(capacity, rates[1] / capacity, slot * SLOT_S, outcomes)
        return Burst(capacity, rates[1] / capacity, math.inf, outcomes)


def steady_burst(
    ports: Sequence[int], requests: Sequence[bytes], factor: float, retries: int, seconds: float
) -> Burst:
    """Repeat a burst until the capacity is the same before, during and after it."""

    def measure() -> tuple[Burst, list[float]]:
        result = burst(ports, requests, factor, retries, seconds)
        capacities = [result.capacity, result.capacity * max(1, result.share)]
        # A failure to recover is a result, which a repetition must not hide.
        if result.recovery_s < math.inf:
            with closing(Clients(ports, requests)) as clients:
                capacities.append(capacity_of(clients, seconds))
        return result, capacities

    return without_drift(measure)


@contextmanager
def servers(load: str, program: str = "") -> Iterator[tuple[list[int], list[bytes]]]:
    """Start three nodes of Sadik, or of another server. Gives their ports and their requests."""
    with TemporaryDirectory() as directory, ExitStack() as stack:
        own, *others = cores = sorted(os.sched_getaffinity(0))
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, others or cores)
        if program:
            ports = stack.enter_context(redis(directory, program=program))
        else:
            ports, _ = stack.enter_context(sadik(directory))
        os.sched_setaffinity(0, [own])
        if load.startswith("consistent"):
            url, headers = (
                f"http://127.0.0.1:{ports[0] + 1}/v1/buckets/0",
                {"Content-Type": "application/json"},
            )
            urlopen(Request(url, b'{"consistent": true}', headers, method="PATCH")).close()
        time.sleep(2)
        # The other server's scripts are longer, so that the generator can overload it.
        yield ports, requests_of(load, 10 if program else 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=f"default: {' '.join(LOADS)}")
    parser.add_argument("--factors", type=float, nargs="+", default=[2, 5], help="multiples of the capacity")
    parser.add_argument(
        "--retries", type=int, nargs="+", default=[0, 2], help="immediate retries of a request"
    )
    parser.add_argument("--seconds", type=float, default=8, help="the length of a burst")
    parser.add_argument("--valkey", default="", metavar="PROGRAM", help="measure this server instead")
    options = parser.parse_args()
    if unknown := [load for load in options.loads if load not in LOADS]:
        parser.error(f"there is no load {unknown[0]}; choose from {', '.join(LOADS)}")
    for load in options.loads or LOADS[: 2 if options.valkey else None]:
        with servers(load, options.valkey) as (ports, requests):
            for factor in options.factors:
                for retries in options.retries:
                    one = steady_burst(ports, requests, factor, retries, options.seconds)
                    print(
                        f"{load}, {factor:g} x {one.capacity:.0f} a second, {retries} retries: "
                        f"{one.share:.0%} in time, normal after {one.recovery_s} s; {one.outcomes}",
                        flush=True,
                    )


if __name__ == "__main__":
    main()
