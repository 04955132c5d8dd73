"""Embedded nodes of this version and of 0.5.0 forward gets and puts to each other."""

from __future__ import annotations

import asyncio
import os
import sys
from subprocess import PIPE

import pytest

from sadik.node.embedded import open_node
from tests.system.versions import WITH_HOMES, built

OLD_PROGRAM = """
import asyncio
from sadik.node.embedded import open_node

async def main():
    async with open_node("a", partitions=16) as a, open_node("c", seeds=[a.address]):
        print(a.address, flush=True)
        await asyncio.to_thread(input)
        await a.add_nodes("b", "c", "d")
        for key in range(40):
            await a.put(b"%d" % key, b"old", w=3)
        print("written", flush=True)
        await asyncio.to_thread(input)
        print({tuple((await a.get(b"%d" % key)).values) for key in range(40)}, flush=True)

asyncio.run(main())
"""


@pytest.mark.deep
def test_each_version_replaces_the_values_of_the_other():
    tree = built(WITH_HOMES)

    async def edit(node, key):
        values, context = await node.get(key)
        assert values == [b"old"]
        assert await node.put(key, b"new", context, w=3)

    async def scenario():
        environment = os.environ | {"PYTHONPATH": str(tree)}
        old = await asyncio.create_subprocess_exec(
            sys.executable, "-c", OLD_PROGRAM, cwd=tree, env=environment, stdin=PIPE, stdout=PIPE
        )
        try:
            seeds = [(await old.stdout.readline()).decode().strip()]
            async with open_node("b", seeds=seeds) as b, open_node("d", seeds=seeds):
                old.stdin.write(b"\n")
                assert await old.stdout.readline() == b"written\n"
                await asyncio.gather(*(edit(b, b"%d" % key) for key in range(40)))
                old.stdin.write(b"\n")
                assert await old.stdout.readline() == b"{(b'new',)}\n"
        finally:
            old.stdin.close()
            await old.wait()

    asyncio.run(scenario())
