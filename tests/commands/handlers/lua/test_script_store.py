"""A node's script cache, and its eviction."""

from __future__ import annotations

import pytest

from sadik.commands.handlers.lua import script_store
from tests.api.resp_node import World, command
from tests.commands.handlers.lua.clients import Send, on_node, sender
from tests.node.cluster import Cluster, run

pytest.importorskip("lupa.lua51")


def test_least_recently_used_script_is_evicted_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(script_store, "SCRIPTS_MAX", 3)

    async def scenario(send: Send, world: World) -> None:
        names = [await send("SCRIPT", "LOAD", f"return {number}") for number in range(3)]
        await send("EVAL", "return 0", 0)
        names.append(await send("SCRIPT", "LOAD", "return 3"))
        assert await send("SCRIPT", "EXISTS", *names) == [1, 0, 1, 1]
        assert await send("EVALSHA", names[0], 0) == 0

    on_node(scenario)


def test_script_cache_is_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The latest script is always kept, even if it alone exceeds the limit."""
    monkeypatch.setattr(script_store, "SCRIPTS_BYTES_MAX", 1000)

    async def scenario(send: Send, world: World) -> None:
        names = [await send("SCRIPT", "LOAD", f"return {number} --{'-' * 300}") for number in range(5)]
        assert await send("SCRIPT", "EXISTS", *names) == [0, 0, 1, 1, 1]
        names.append(await send("SCRIPT", "LOAD", f"return 5 --{'-' * 2000}"))
        assert await send("SCRIPT", "EXISTS", *names) == [0, 0, 0, 0, 0, 1]
        await send("SCRIPT", "FLUSH")
        names = [await send("SCRIPT", "LOAD", f"return {number} --{'-' * 300}") for number in range(3)]
        assert await send("SCRIPT", "EXISTS", *names) == [1, 1, 1]

    on_node(scenario)


def test_script_that_waits_for_its_data_outlives_a_flush() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, send = cluster.connect("n1"), sender(cluster, "n1")
            cluster.delay = lambda: 0.01
            client.send(command(b"EVAL", b"return redis.call('exists', 'k')", b"0"))
            await cluster.pass_s(0.005)
            assert await send("SCRIPT", "FLUSH") == b"OK"
            assert await client.wait(1) == [b":0\r\n"]

    run(scenario())
