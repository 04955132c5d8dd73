"""Nodes on an event loop whose turns are timed, in a thread of this process, and a client for them.

Times are CPU time of that thread, so what else the machine does counts little. A *turn* is what the
loop does from one wait for events to the next: as long as it takes, every client waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import selectors
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

from sadik.api.process import Serving, assemble
from sadik.config import build
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.env.worker import ThreadWorker
from sadik.node.environment import Environment
from sadik.node.joining import join_cluster
from sadik.settings import Address

PIPELINE = 2000


class TimedSelector(selectors.DefaultSelector):
    """Notes the longest turn, in seconds."""

    def __init__(self) -> None:
        super().__init__()
        self.longest_s = 0.0
        self._began_s = time.thread_time()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.longest_s = max(self.longest_s, time.thread_time() - self._began_s)
        found = super().select(timeout)
        self._began_s = time.thread_time()
        return found


class Nodes:
    """One node or a cluster; use ``with``.

    Attributes:
        serving: The nodes. Touch them in ``run`` only.
        start_s: CPU time that starting them took.
    """

    def __init__(self, directory: str, count: int = 1, **options: Any) -> None:
        self._directory = directory
        self._options = options
        self._selector = TimedSelector()
        self._loop = asyncio.SelectorEventLoop(self._selector)
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._cleanup = contextlib.AsyncExitStack()
        self.serving: list[Serving] = []
        self.start_s = 0.0
        self._count = count

    def __enter__(self) -> Nodes:
        logging.getLogger("sadik").setLevel(logging.ERROR)
        self._thread.start()
        began_s = self.processor_s()
        self.run(self._start)
        self.start_s = self.processor_s() - began_s
        members = self.serving[0].node.members
        if len(members.state.layout.names) < self._count:
            self.wait(lambda: len(members.members()) == self._count)
            self.run(self._bring_in)
            self.wait(self._is_settled)
        # As a node process does when it is ready: what lives as long as it is kept out of collections.
        gc.collect()
        gc.freeze()
        return self

    def __exit__(self, *_: object) -> None:
        self.run(self._cleanup.aclose)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(60)
        self._loop.close()

    async def _start(self) -> None:
        clock, entropy, files = SystemClock(), SystemEntropy(), SystemFiles()
        anywhere = Address("127.0.0.1", 0)
        for number in range(self._count):
            seeds = (self.serving[0].peer_address,) if number else ()
            config = build(
                {
                    "data": f"{self._directory}/n{number + 1}",
                    "node_id": f"n{number + 1}",
                    "cluster": "growth",
                    "resp": anywhere,
                    "http": anywhere,
                    "peer": anywhere,
                    "seed_node": seeds,
                    **self._options,
                }
            )
            worker = ThreadWorker(self._loop.call_soon_threadsafe)
            self._cleanup.callback(worker.close)
            environment = Environment(worker=worker, clock=clock, entropy=entropy, files=files)
            joined = await join_cluster(config, environment)
            self.serving.append(await assemble(config, environment, self._cleanup, joined=joined))

    async def _bring_in(self) -> None:
        administration = self.serving[0].node.administration
        for one in self.serving[1:]:
            plan = await administration.stage({"action": "join", "node": one.node.identity.node_id})
        await administration.commit(plan["version"], force=False)

    def _is_settled(self) -> bool:
        views = [one.node.members.view for one in self.serving]
        return all(len(view.up) == self._count and all(view.up) and view.layout.is_settled for view in views)

    def run(self, work: Callable[[], Any]) -> Any:
        """The result of ``work``, done on the event loop."""

        async def call() -> Any:
            found = work()
            return await found if isinstance(found, Awaitable) else found

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result(600)

    def wait(self, condition: Callable[[], object]) -> None:
        """Return once a condition on the nodes holds."""
        while not self.run(condition):
            time.sleep(0.005)

    def processor_s(self) -> float:
        """CPU time of the event loop's thread."""
        return float(self.run(time.thread_time))

    def longest_s(self, work: Callable[[], object]) -> float:
        """The longest turn of the event loop while ``work`` was done by this thread."""
        self.run(lambda: setattr(self._selector, "longest_s", 0.0))
        work()
        return float(self.run(lambda: self._selector.longest_s))

    def took_s(self, work: Callable[[], object]) -> float:
        """CPU time of the nodes while ``work`` was done by this thread."""
        began_s = self.processor_s()
        work()
        return self.processor_s() - began_s

    def client(self, number: int = 0) -> Client:
        return Client(self.serving[number].resp_address.port)


class Client:
    """A connection to a Redis port; replies are read as simple ones, numbers, texts or arrays."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._stream = self._socket.makefile("rb")

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()
        self._socket.close()

    def __call__(self, *words: bytes) -> Any:
        self.send([words])
        return self.reply()

    def send(self, commands: Sequence[Sequence[bytes]]) -> None:
        """Send commands whose replies are read later."""
        self._socket.sendall(b"".join(map(encode, commands)))

    def reply(self) -> Any:
        line = self._stream.readline()[:-2]
        kind, rest = line[:1], line[1:]
        if kind == b"-":
            raise AssertionError(rest.decode())
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        if kind == b"$":
            return None if rest == b"-1" else self._stream.read(int(rest) + 2)[:-2]
        return int(rest) if kind == b":" else rest

    def fill(self, keys: int, *options: bytes) -> None:
        """SET so many keys, in pipelines."""
        for part in _parts(keys):
            self.send([(b"SET", b"key:%012d" % key, b"x" * 100, *options) for key in part])
            for _ in part:
                self.reply()


def encode(words: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])


def _parts(count: int) -> Iterator[range]:
    for first in range(0, count, PIPELINE):
        yield range(first, min(first + PIPELINE, count))
