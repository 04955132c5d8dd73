"""An embedded node frees a refused value as soon as its caller has handled the error."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

from sadik.errors import InvalidContext, LimitReached, StorageFull, Unavailable
from sadik.node.embedded import form_cluster, open_node
from tests.retained import PAYLOAD, raises, retained_payloads

OPTIONS = {"partitions": 8, "peer_timeout_ms": 60_000, "request_timeout_ms": 60_000}


def test_refused_values_are_freed():
    async def scenario(stack):
        nodes = []
        for name in "abcd":
            opening = open_node(name, seeds=nodes[:1], value_bytes_max=2 * len(PAYLOAD), **OPTIONS)
            nodes.append(await stack.enter_async_context(opening))
        await form_cluster(nodes)
        await nodes[0].set_properties(siblings_max=1)
        await nodes[0].put(b"k", b"v", w=3)

        async def check(error, key, copies=1, *arguments, **options):
            """Put at each node. One of the four is not a replica, and forwards the value."""

            async def put():
                for node in nodes:
                    await raises(error, node.put(key, PAYLOAD * copies + b".", *arguments, **options))

            assert await retained_payloads(put) == 0, error

        await check(InvalidContext, b"k", 1, b"nonsense")
        await check(LimitReached, b"k")
        await check(LimitReached, b"new", 2)
        for node in nodes:
            node.store.memory.note(101 << 20, 100 << 20)
        await check(StorageFull, b"new")
        for node in nodes:
            node.store.memory.note(0, 100 << 20)
        for node in nodes[1:]:
            await node.stop()
        # The stopped nodes refuse at once, and the first one lacks a quorum.
        await check(Unavailable, b"new", w=3)

    async def main():
        async with AsyncExitStack() as stack:
            await scenario(stack)

    asyncio.run(main())
