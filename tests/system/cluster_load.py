"""Clients that write to a cluster during faults, and record the outcome of every request.

Each connection pipelines writes to its own keys, and writes no key twice. If its node dies, it fails over to
the next node, as a client would, and its unanswered requests count as lost.
"""

from __future__ import annotations

import contextlib
import selectors
import socket
import threading
import time
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from types import TracebackType

from tests.system.cluster_harness import ClusterNode, encode, wait_until

LOST = b""
"""The reply of a request whose connection closed before the reply arrived."""

_BACKLOG_S = 0.002


@dataclass(slots=True)
class Request:
    """One write; times are monotonic seconds.

    Attributes:
        node: The node that received the request.
        reply: The raw reply, without CRLF; ``LOST`` if there was none.
    """

    node: str
    key: bytes
    began_s: float
    ended_s: float = 0.0
    reply: bytes = LOST

    @property
    def done(self) -> bool:
        return self.reply == b"+OK"

    @property
    def took_s(self) -> float:
        return self.ended_s - self.began_s


def value_of(key: bytes) -> bytes:
    """The value that the load writes to a key: 100 bytes that no other key has."""
    return (key + b"=" + b"x" * 100)[:100]


@dataclass
class Load:
    """Writes in a background thread until the ``with`` block exits.

    Args:
        nodes: The nodes to connect to and to fail over to.
        prefix: The prefix of all keys.
        connections: Connections per node.
        depth: Requests in flight per connection.
        rate: Requests per second over all connections; 0 for no limit. A delayed connection does not
            catch up.
    """

    nodes: Sequence[ClusterNode]
    prefix: bytes
    connections: int = 2
    depth: int = 4
    rate: float = 0.0
    requests: list[Request] = field(default_factory=list)
    """The finished requests."""

    def __post_init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._interval_s = self.connections * len(self.nodes) / self.rate if self.rate else 0.0
        self._clients = [
            _Client(self, number * self.connections + index, number)
            for number in range(len(self.nodes))
            for index in range(self.connections)
        ]
        self._stop = threading.Event()
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Load:
        for client in self._clients:
            client.connect()
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop sending, and wait for the requests in flight."""
        self._stop.set()
        self._thread.join(60)
        assert not self._thread.is_alive(), "requests are still not answered"
        self._selector.close()
        if self._failure is not None:
            raise self._failure

    # Results.

    def acknowledged(self) -> list[bytes]:
        """Keys whose write was acknowledged."""
        return [request.key for request in list(self.requests) if request.done]

    def failed(self) -> list[Request]:
        """Requests without an answer or with an error."""
        return [request for request in list(self.requests) if not request.done]

    def wait_for(self, count: int, timeout_s: float = 60.0) -> None:
        """Wait until ``count`` writes that start from now on are acknowledged."""
        since_s, seen, found = time.monotonic(), len(self.requests), 0

        def enough() -> bool:
            nonlocal seen, found
            stop = len(self.requests)
            found += sum(request.done and request.began_s >= since_s for request in self.requests[seen:stop])
            seen = stop
            return found >= count

        wait_until(enough, timeout_s, f"{count} more writes are done")

    def p99_s(self, first_s: float, last_s: float) -> float:
        """The p99 latency of the requests that started between two times."""
        latencies = sorted(
            request.took_s for request in list(self.requests) if first_s <= request.began_s < last_s
        )
        assert len(latencies) >= 200, f"{len(latencies)} requests are too few for a percentile"
        return latencies[len(latencies) * 99 // 100]

    # The thread.

    def _run(self) -> None:
        try:
            self._serve()
        except Exception as error:  # noqa: BLE001  ``stop`` re-raises it in the test's thread.
            self._failure = error

    def _serve(self) -> None:
        while not self._stop.is_set() or any(client.waiting for client in self._clients):
            for key, _ in self._selector.select(_BACKLOG_S if self.rate else 0.05):
                key.data.receive()
            if not self._stop.is_set():
                for client in self._clients:
                    client.send()
        for client in self._clients:
            client.close()


class _Client:
    """One connection."""

    def __init__(self, load: Load, number: int, node_index: int) -> None:
        self._load = load
        self._number = number
        self._node_index = node_index
        self._written = 0
        self._input = b""
        self._due_s = 0.0
        self._socket: socket.socket | None = None
        self.waiting: deque[Request] = deque()

    def connect(self) -> None:
        """Connect to the first node from ``_node_index`` on that accepts. All may be down for a moment."""
        nodes = self._load.nodes
        for step in range(len(nodes)):
            node_index = (self._node_index + step) % len(nodes)
            with contextlib.suppress(OSError):
                self._socket = nodes[node_index].connect()
                self._node_index = node_index
                self._socket.setblocking(False)
                self._load._selector.register(self._socket, selectors.EVENT_READ, self)
                return

    def send(self) -> None:
        """Fill the pipeline up to its depth."""
        load = self._load
        if self._socket is None:
            self.connect()
            if self._socket is None:
                return
        now_s = time.monotonic()
        count = load.depth - len(self.waiting)
        if load.rate:
            if now_s < self._due_s or count < 1:
                return
            self._due_s = max(self._due_s, now_s - load._interval_s) + load._interval_s
            count = 1
        elif 2 * count < load.depth:
            return
        data = []
        for _ in range(count):
            key = b"%b:%d:%d" % (load.prefix, self._number, self._written)
            self._written += 1
            data.append(encode(b"SET", key, value_of(key)))
            self.waiting.append(Request(load.nodes[self._node_index].name, key, now_s))
        try:
            # A pipeline fits into the socket's buffer, so a short send would mean a dead connection.
            assert self._socket.send(b"".join(data)) == sum(map(len, data))
        except BlockingIOError:
            raise AssertionError("the node does not read") from None
        except OSError:
            self._fail_over()

    def receive(self) -> None:
        assert self._socket is not None
        try:
            data = self._socket.recv(1 << 16)
        except OSError:
            data = b""
        if not data:
            self._fail_over()
            return
        *lines, self._input = (self._input + data).split(b"\r\n")
        now_s = time.monotonic()
        for line in lines:
            self._over(line, now_s)

    def close(self) -> None:
        if self._socket is not None:
            self._load._selector.unregister(self._socket)
            self._socket.close()
            self._socket = None

    def _fail_over(self) -> None:
        self.close()
        self._input = b""
        now_s = time.monotonic()
        while self.waiting:
            self._over(LOST, now_s)
        self._node_index = (self._node_index + 1) % len(self._load.nodes)

    def _over(self, reply: bytes, now_s: float) -> None:
        request = self.waiting.popleft()
        request.ended_s, request.reply = now_s, reply
        self._load.requests.append(request)


def sample(keys: Sequence[bytes], count: int) -> list[bytes]:
    """About ``count`` evenly spaced keys, including the last one."""
    return [*keys[:: max(1, len(keys) // count)], *keys[-1:]]


def missing(node: ClusterNode, keys: Iterable[bytes]) -> list[bytes]:
    """The keys of a load for which a node does not return the written value."""
    key_list = list(keys)
    found = node.pipeline([(b"GET", key) for key in key_list])
    return [key for key, value in zip(key_list, found, strict=True) if value != value_of(key)]
