"""Full nodes in virtual time, as clients see them: default settings, database 0, and only RESP bytes."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

from sadik.config import ClusterConfig, LimitsConfig, RespConfig
from sadik.node.data.items import digest_of_key
from tests.api.resp_harness import encode_words
from tests.api.resp_node import command
from tests.features.consistent.harness import at_rest
from tests.node.cluster import BUCKET, Cluster

BUCKETS = ("plain", "exact")
WAYS = ("alone", "pipeline", "multi", "eval")
"""The ways in which a client can send a group of commands to its node."""

SCRIPT = """
local replies, at = {}, 1
while at <= #ARGV do
  local count = tonumber(ARGV[at])
  replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + count))
  at = at + count + 1
end
return replies
"""
"""Calls the commands in ARGV, each of which is preceded by its number of words."""

_STEP_S = 0.0002
_PIECE_BYTES = 64 * 1024
_TAKEOVER_S = 1.5

Words = Sequence[bytes | str | int]


@dataclass(frozen=True)
class Status:
    """A simple string, such as OK."""

    text: str

    def __repr__(self) -> str:
        return self.text


@dataclass(frozen=True)
class Error:
    text: str

    def __repr__(self) -> str:
        return f"error({self.text!r})"


OK, QUEUED = Status("OK"), Status("QUEUED")


def parse(data: bytes | bytearray, offset: int = 0) -> tuple[Any, int]:
    """Parse the reply or push at an offset, and return it with its end offset.

    Strings become ``str``, and both kinds of null become None.

    Raises:
        EOFError: The reply is incomplete.
    """
    end = data.find(b"\r\n", offset)
    if end < 0:
        raise EOFError
    kind, text, offset = chr(data[offset]), data[offset + 1 : end].decode("latin-1"), end + 2
    if kind in "+-":
        return Status(text) if kind == "+" else Error(text), offset
    number = -1 if kind == "_" else int(text)
    if kind == ":":
        return number, offset
    if number < 0:
        return None, offset
    if kind == "$":
        if len(data) < offset + number + 2:
            raise EOFError
        return data[offset : offset + number].decode("latin-1"), offset + number + 2
    assert kind in "*>~%", kind
    items = []
    for _ in range(2 * number if kind == "%" else number):
        item, offset = parse(data, offset)
        items.append(item)
    return items, offset


def wrapped(way: str, commands: Sequence[Words], keys: Sequence[str]) -> list[Words]:
    """The requests that carry some commands in one of the ``WAYS``."""
    if way == "multi":
        return [["MULTI"], *commands, ["EXEC"]]
    if way == "eval":
        counted = [word for words in commands for word in (len(words), *words)]
        return [["EVAL", SCRIPT, len(keys), *keys, *counted]]
    return list(commands)


def unwrapped(way: str, replies: list[Any], count: int) -> list[Any]:
    """Return a reply for each of ``count`` commands. If all were refused together, each gets that error."""
    if way not in ("multi", "eval"):
        return replies
    *before, last = replies
    is_queued = way == "eval" or before == [OK, *[QUEUED] * count]
    if is_queued and isinstance(last, list) and len(last) == count:
        return last
    return [Error(f"as a whole: {[reply for reply in replies if reply not in (OK, QUEUED)]}")] * count


def check_done_or_refused(replies: list[Any], total: str | None, count: int) -> None:
    """Check the replies to MULTI, ``count`` increments and EXEC against the counter."""
    if isinstance(replies[-1], Error):
        assert "may have been applied" not in replies[-1].text, replies[-1]
        assert total is None, f"refused, but the counter is {total}"
    else:
        assert replies[-1] == list(range(1, count + 1)), "the replies do not count up"
        assert total == str(count), total


class Caller:
    """One connection, which returns its replies as Python values."""

    def __init__(self, nodes: Nodes, name: str) -> None:
        self._client = nodes.connect(name)
        self._nodes = nodes
        self._replies: list[Any] = []

    async def send(self, *requests: Words) -> None:
        """Write requests as a socket does: in pieces, and only while the node reads."""
        data = b"".join(command(*encode_words(words)) for words in requests)
        for offset in range(0, len(data), _PIECE_BYTES):
            await self._nodes.wait_until(lambda: self._client.transport.reading, "the node reads")
            self._client.send(data[offset : offset + _PIECE_BYTES])

    def arrived(self) -> list[Any]:
        """Return the replies that have arrived and were not taken yet."""
        received, offset = self._client.transport.received, 0
        try:
            while True:
                reply, offset = parse(received, offset)
                self._replies.append(reply)
        except EOFError:
            del received[:offset]
        return self._replies

    async def take(self, count: int = 1, within_s: float = 20) -> list[Any]:
        """Return the next replies, with an ``Error`` for each that does not arrive in time."""
        loop = self._nodes.loop
        begun = loop.time()
        while len(self.arrived()) < count:
            if (waited_s := loop.time() - begun) >= within_s:
                break
            await asyncio.sleep(max(_STEP_S, waited_s / 50))
        taken, self._replies = self._replies[:count], self._replies[count:]
        return taken + [Error(f"no reply within {within_s} s")] * (count - len(taken))

    async def drain(self, after_s: float = 0.02) -> list[Any]:
        """Wait for some time, and return all replies and messages that have arrived."""
        await self._nodes.pass_s(after_s)
        return await self.take(len(self.arrived()))

    async def pipeline(self, requests: Sequence[Words]) -> list[Any]:
        await self.send(*requests)
        return await self.take(len(requests))

    async def __call__(self, *words: bytes | str | int) -> Any:
        return (await self.pipeline([words]))[0]

    async def run(self, way: str, commands: Sequence[Words], keys: Sequence[str] = ()) -> list[Any]:
        """Send commands in one of the ``WAYS``, and return the reply to each. A script declares ``keys``."""
        if way == "alone":
            return [await self(*words) for words in commands]
        return unwrapped(way, await self.pipeline(wrapped(way, commands, keys)), len(commands))

    def close(self) -> None:
        self._client.transport.abort()


class Nodes(Cluster):
    """A cluster with the defaults of ``sadik-node``, except that anti-entropy is off.

    A stale node therefore stays stale until a command repairs it.
    """

    def __init__(self, count: int, bucket: str, seed: int = 1, **options: Any) -> None:
        super().__init__(count, engine="log", seed=seed, slots=True, **options)
        self.is_strong = bucket == "exact"
        peers = ClusterConfig(exchange_interval_ms=0)
        self.configs = {
            name: replace(config, resp=RespConfig(), limits=LimitsConfig(), peers=peers)
            for name, config in self.configs.items()
        }

    def digest(self, key: bytes, bucket: bytes = BUCKET) -> bytes:
        """The digest of a key, which begins with its slot."""
        return digest_of_key(self.node(next(iter(self.running))).store.buckets.get(bucket), key)

    def caller(self, name: str) -> Caller:
        return Caller(self, name)

    async def pass_messages(self) -> None:
        """Connect pub/sub between the nodes, as real node processes do at startup."""
        for name in self.names:
            self.server(name).pubsub.connect(self.node(name).peers)
        for name in self.names[1:]:
            await self.isolate(name)
            await self.heal()
        await self.rest()

    def jitter(self, seed: int) -> None:
        """From now on each packet takes up to half a millisecond."""
        rng = random.Random(seed)
        self.delay = lambda: rng.uniform(0.00005, 0.0005)

    async def cut_off(self, name: str) -> None:
        """Cut a node off, and wait until the others serve without it."""
        await self.isolate(name)
        await self._take_over()

    async def kill(self, *names: str) -> None:
        """Kill nodes, and wait until the others serve without them."""
        await super().kill(*names)
        await self._take_over()

    async def _take_over(self) -> None:
        if self.is_strong:
            await self.pass_s(_TAKEOVER_S)

    async def heal_behind(self, name: str) -> None:
        """Reconnect a node that was cut off, without the writes that it has missed.

        In an eventually consistent bucket its hints are lost. A strongly consistent bucket has no hints, and
        the node is still catching up.
        """
        if self.is_strong:
            await self.heal()
            return
        resume_storing = self.deafen(name)
        await self.heal()
        await self.wait_until(self.no_hints, "all hints are gone", within_s=60)
        resume_storing()

    async def rest(self) -> None:
        """Restart and reconnect all nodes, and wait until the cluster has settled."""
        for name in self.names:
            if name not in self.running:
                await self.restart(name, agreed=False)
        await self.heal()
        await self.wait_until(self.no_hints, "all hints are delivered", within_s=60)
        if self.is_strong:
            await at_rest(self)


@asynccontextmanager
async def serving(count: int, bucket: str, seed: int = 1) -> AsyncIterator[Nodes]:
    """Run nodes whose database 0 is one of the ``BUCKETS``."""
    async with Nodes(count, bucket, seed) as nodes:
        if nodes.is_strong:
            reply = await nodes.caller("n1")("SADIK.BUCKET", "SET", '{"consistent": true}')
            assert not isinstance(reply, Error), reply
        await nodes.rest()
        yield nodes


async def done(caller: Caller, commands: Sequence[Words]) -> list[Any]:
    """Run some commands, check that none has failed, and return their replies."""
    replies = await caller.pipeline(commands)
    assert [reply for reply in replies if isinstance(reply, Error)] == []
    return replies


def slow_link(nodes: Nodes, first: str, second: str, seconds: float) -> None:
    for ends in ((first, second), (second, first)):
        nodes.network.path(*ends).draw_s = lambda: seconds
