"""Counts messages and round trips between nodes, and injects failures into forwarded commands and commits."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable
from functools import partial
from typing import Any, NamedTuple

import pytest

from sadik.api.full_node import FullNode
from sadik.commands.core.values import Reply, pack
from sadik.comms.connection import PeerConnection
from sadik.comms.peers import Answer
from sadik.env.awaiting import result_of
from sadik.errors import CorruptRecord, StorageFull
from sadik.features.transactions.calls import CallsOfClient
from sadik.ids import NodeId
from tests.commands.nodes import Caller, Error, Nodes
from tests.node.cluster import Cluster, NodeClient

ROUND_TRIP_S = 0.02
SETUP = """
    SET $k 1 | INCR $n | HSET $h a 1 b 2 | SADD $s a b | SADD $t b c | ZADD $z 1 a 2 b | RPUSH $q a b c
    XADD $x 1-1 f v | PFADD $p a
"""
"""Each case has its own keys, and is the first command after these writes. ``$new`` does not exist."""


def counted(cluster: Cluster) -> Counter[int]:
    """Return a live count, by kind, of the messages that all nodes send from now on."""
    found: Counter[int] = Counter()
    for name in cluster.names:
        peers = cluster.node(name).peers
        send = peers.send

        def note(node: NodeId, kind: int, *rest: object, send: object = send) -> bool:
            found[kind] += 1
            return send(node, kind, *rest)  # type: ignore[operator, no-any-return]

        peers.send = note  # type: ignore[method-assign]
    return found


async def served(cluster: Cluster) -> dict[str, NodeClient]:
    """Return a client for each node, by name."""
    return {name: cluster.connect(name) for name in cluster.names}


def full_disk(*arguments: object) -> int:
    """A replacement for an engine's ``write_batch``."""
    raise StorageFull("the disk is full")


def fill_disk_after_one_commit(node: FullNode) -> None:
    """Make a node store one more transaction, and refuse all later ones."""
    store: Any = node.store
    original = store.commit_batch

    def store_once(*arguments: Any) -> int:
        store.commit_batch = full_disk
        return original(*arguments)

    store.commit_batch = store_once


def corrupt_record(cluster: Cluster, name: str, digest: bytes) -> None:
    """Make a node's record unreadable for both batches and transactions, until it is written again."""
    engine: Any = cluster.engines[name]
    get = engine.get

    def checked(wanted: bytes) -> Any:
        if wanted in engine.unreadable:
            raise CorruptRecord("the record is damaged")
        return get(wanted)

    engine.spoil(digest)
    engine.get = checked


class Sent(NamedTuple):
    """A command that was forwarded to another node."""

    node: str
    bucket: bytes
    protocol: int
    words: list[bytes]
    timeout_ms: int


class Forwarded:
    """Intercepts the commands that a node forwards.

    Attributes:
        sent: The commands, in order.
        instead: By node, a reply for each command or an error for each message. That node receives nothing.
        gate: If not None, messages wait for this event before they are sent.
    """

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.sent: list[Sent] = []
        self.instead: dict[str, Reply | Exception] = {}
        self.gate: asyncio.Event | None = None
        # The compiled forwarder cannot be patched, so this object replaces it and delegates to it.
        cluster.server(name)
        node: Any = cluster.node(name)
        self._forwarder, node.forwarder = node.forwarder, self
        self.forward_calls = partial(self._forward, self._forwarder.forward_calls)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._forwarder, name)

    def _forward(
        self,
        send: Any,
        node: NodeId,
        clients: list[CallsOfClient],
        timeout_ms: int,
        prints: Any,
        done: Answer,
    ) -> None:
        sent = [
            Sent(node, client.bucket, client.protocol, words, timeout_ms)
            for client in clients
            for words in client.commands
        ]
        self.sent += sent

        async def outcome() -> bytes:
            if self.gate is not None:
                await self.gate.wait()
            if node not in self.instead:
                return await result_of(partial(send, node, clients, timeout_ms, prints))
            if isinstance(instead := self.instead[node], Exception):
                raise instead
            return pack([instead] * len(sent))

        answer_by(outcome(), done)


def answer_by(work: Awaitable[bytes], answer: Answer) -> None:
    """Complete a call with the result or the error of a task."""
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda _: task.cancelled() or answer(task.exception() or task.result()))


def cases_in(text: str) -> list[str]:
    return [case.strip() for line in text.splitlines() for case in line.split("|") if case.strip()]


def slow_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """From now on, delay all bytes between nodes by half a round trip."""
    write, loop = PeerConnection.write, asyncio.get_running_loop()
    monkeypatch.setattr(
        PeerConnection,
        "write",
        lambda wire, data: loop.call_later(ROUND_TRIP_S / 2, write, wire, bytes(data)),
    )


async def round_trips(nodes: Nodes, caller: Caller, way: str, case: str, prefix: str) -> int | str:
    """Return the number of round trips that some commands take, or their replies if one is an error."""
    commands = [part.replace("$", prefix).split() for part in case.split(";")]
    keys = list(dict.fromkeys(word for words in commands for word in words if word.startswith(prefix)))
    begun_s = nodes.loop.time()
    replies = await caller.run(way, commands, keys)
    if any(isinstance(reply, Error) for reply in replies):
        return repr(replies)
    return round((nodes.loop.time() - begun_s) / ROUND_TRIP_S)
