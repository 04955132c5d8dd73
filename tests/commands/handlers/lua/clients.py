"""Clients with decoded replies for the tests of scripts, on one node or on a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from typing import Any

from tests.api.resp_harness import decode, encode_words
from tests.api.resp_node import World, configuration, running
from tests.node.cluster import Cluster

Send = Callable[..., Awaitable[Any]]


def sender(cluster: Cluster, name: str) -> Callable[..., Awaitable[Any]]:
    """A function that sends one command to a node, and decodes the reply."""
    client = cluster.connect(name)

    async def send(*words: bytes | str | int) -> Any:
        return decode(await client.call(*encode_words(words)))

    return send


def limit_time(cluster: Cluster, script_max_ms: int) -> None:
    """Set the script timeout. Call this before any client connects."""
    for instance in cluster.running.values():
        config = instance.node.config
        instance.node.config = replace(config, resp=replace(config.resp, script_max_ms=script_max_ms))


def flat(pairs: Iterable[tuple[Any, Any]]) -> list[Any]:
    return [part for pair in pairs for part in pair]


def on_node(scenario: Callable[[Send, World], Awaitable[None]], **resp: int) -> None:
    """Run a test with one client, whose replies are decoded; an error is a ``CommandError``."""

    async def run() -> None:
        async with running(configuration(resp=resp)) as world:
            client = world.connect()

            async def send(*words: str | int | bytes) -> Any:
                arguments = [word if isinstance(word, bytes) else str(word).encode() for word in words]
                return decode(await client.call(*arguments))

            await scenario(send, world)

    asyncio.run(run())
