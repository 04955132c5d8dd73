"""An in-process node and a real Redis. Both are called like functions, and reply in bytes."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from sadik.commands.core.session import CommandError, Session
from sadik.kernels import versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.records import Record
from tests.api.resp_node import Client, command, configuration, running

REDIS_SERVER = shutil.which("redis-server")
SERVERS = {
    path.parents[1].name: str(path)
    for path in sorted(Path(os.environ.get("REDIS_SERVERS", os.devnull)).glob("*/bin/redis-server"))
}
"""Other versions of Redis and Valkey by their names, such as "redis-8". `.ci/run` installs them."""
_TURNS_MAX = 100_000


class Harness:
    """A node on a simulated disk, for tests without coroutines. It runs inside of a ``with`` block.

    Attributes:
        client: The connection on which a call runs its command.
    """

    def __init__(self, *, password: bytes | None = None, **limits: int) -> None:
        self._running = running(configuration(limits=limits, secret=password))

    def __enter__(self) -> Harness:
        self._loop = asyncio.new_event_loop()
        self.world = self._loop.run_until_complete(self._running.__aenter__())
        self.server, self.clock = self.world.server, self.world.clock
        self.client = self.connect()
        return self

    def __exit__(self, *failure: Any) -> None:
        try:
            self._loop.run_until_complete(self._running.__aexit__(*failure))
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        finally:
            self._loop.close()

    @property
    def session(self) -> Session:
        return self.client.connection.session

    def connect(self) -> Client:
        """Open another connection."""

        async def connect() -> Client:
            return self.world.connect()

        return self._loop.run_until_complete(connect())

    def __call__(self, *words: bytes | str | int, client: Client | None = None) -> bytes:
        """All bytes that the node sends for one command."""
        return self._loop.run_until_complete(self._call(client or self.client, encode_words(words)))

    async def _call(self, client: Client, words: list[bytes]) -> bytes:
        client.send(command(*words))
        for _ in range(_TURNS_MAX):
            await asyncio.sleep(0)
            if not (client.connection.buffer.waiting or self.server.ready_queue):
                reply = bytes(client.transport.received)
                client.transport.received.clear()
                return reply
        raise AssertionError("the command does not end")

    def set_properties(self, **properties: Any) -> None:
        """Change database 0."""
        coordinator = self.world.node
        self._loop.run_until_complete(
            coordinator.bucket_changes.set_properties(b"0", BucketProperties(**properties))
        )

    def record(self, key: bytes) -> Record:
        return self.world.record(key)

    def store(self, record: Record) -> None:
        """Store a changed record without a command."""
        self.world.store(record)

    def stored(self) -> dict[bytes, bytes]:
        """All version sets of the node, by name."""
        entries = self.world.node.engine.scan(b"", b"\xff" * 16, 1 << 20, 1 << 30)
        return {entry.name: bytes(entry.value) for entry in entries}


def values_of(sadik: Harness, key: bytes) -> list[versions.Value]:
    """Every value stored for a key, tombstones among them."""
    return versions.decode(sadik.record(key).encoded)[1]


def encode_words(words: Sequence[bytes | str | int]) -> list[bytes]:
    """Arguments as bytes; text is latin-1, so that any byte can be written."""
    return [word if isinstance(word, bytes) else str(word).encode("latin-1") for word in words]


class Redis:
    """A connection to a real Redis that returns replies as raw bytes."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=20)
        self._input = self._socket.makefile("rb")

    def pipeline(self, commands: Sequence[Sequence[bytes]]) -> list[bytes]:
        """Send all commands at once; one reply each."""
        self._socket.sendall(b"".join(command(*words) for words in commands))
        return [self.reply() for _ in commands]

    def __call__(self, *words: bytes | str | int) -> bytes:
        return self.pipeline([encode_words(words)])[0]

    def reply(self) -> bytes:
        """The bytes of the next reply."""
        line = self._input.readline()
        kind, text = line[:1], line[1:-2]
        if kind in b"$=" and text != b"-1":
            return line + self._input.read(int(text) + 2)
        if kind in b"*~%>" and text != b"-1":
            items = int(text) * (2 if kind == b"%" else 1)
            return line + b"".join(self.reply() for _ in range(items))
        assert kind in b"+-:_$*#,(", line
        return line

    def close(self) -> None:
        self._input.close()
        self._socket.close()


@contextmanager
def running_redis(directory: str, server: str | None = REDIS_SERVER, *flags: str) -> Iterator[int]:
    """Start a Redis without persistence, yield its port, and stop it on exit."""
    assert server is not None
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    start = [server, "--port", str(port), "--bind", "127.0.0.1", "--dir", directory]
    with open(os.devnull, "wb") as devnull:
        process = subprocess.Popen(
            [*start, "--save", "", "--appendonly", "no", *flags], stdout=devnull, stderr=devnull
        )
    try:
        deadline = time.monotonic() + 20
        while True:
            try:
                socket.create_connection(("127.0.0.1", port), timeout=1).close()
                break
            except OSError:
                assert process.poll() is None, "redis-server ended at once"
                assert time.monotonic() < deadline, "redis-server does not answer"
                time.sleep(0.005)
        yield port
    finally:
        process.terminate()
        process.wait(20)


def integer(reply: bytes) -> int | None:
    """The number of an integer reply, None for another one."""
    return int(reply[1:-2]) if reply[:1] == b":" else None


def decode(reply: bytes) -> Any:
    """A reply as Python values: maps as dicts, sets as lists, errors as ``CommandError``."""
    value, rest = _decode(reply)
    assert rest == b"", "bytes after the reply"
    return value


def _decode(data: bytes) -> tuple[Any, bytes]:
    line, rest = data.split(b"\r\n", 1)
    kind, text = line[:1], line[1:]
    if kind in b"+-":
        return text if kind == b"+" else CommandError(text.decode("latin-1")), rest
    if kind == b":":
        return int(text), rest
    if kind == b"_" or text == b"-1":
        return None, rest
    if kind in b"$=":
        length = int(text)
        assert rest[length : length + 2] == b"\r\n"
        value = rest[:length]
        if kind == b"=":
            assert value[:4] == b"txt:"
            value = value[4:]
        return value, rest[length + 2 :]
    assert kind in b"*~%", data
    items = []
    for _ in range(int(text) * (2 if kind == b"%" else 1)):
        item, rest = _decode(rest)
        items.append(item)
    return (dict(zip(items[::2], items[1::2], strict=True)) if kind == b"%" else items), rest
