"""Replies that repeat data are capped by the output limit, also when forwarded between nodes."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from sadik.commands.execution import forwarding
from sadik.commands.handlers.datatypes import whole_collections
from sadik.config import LimitsConfig, RespConfig
from tests.commands.nodes import WAYS, Nodes, serving
from tests.node.cluster import run

KIB = 1 << 10
VALUE = "v" * 10 * KIB


async def start_with_limits(count: int, **parts: object) -> Nodes:
    nodes = Nodes(count, "plain")
    nodes.configs = {name: replace(config, **parts) for name, config in nodes.configs.items()}
    await nodes.start()
    await nodes.rest()
    return nodes


def test_repetitions_are_refused_at_each_node_and_whole_collections_are_not(monkeypatch) -> None:
    monkeypatch.setattr(whole_collections, "STEP", 2)
    lines = "SRANDMEMBER s -50", "SORT s ALPHA" + " GET #" * 50, "XREAD STREAMS x x 0 0"

    async def scenario() -> None:
        nodes = await start_with_limits(
            4, resp=RespConfig(output_bytes_max=64 * KIB, output_soft_bytes_max=64 * KIB)
        )
        await nodes.caller("n1").pipeline(
            [["SADD", "s", VALUE], *[["XADD", "x", "*", "f", VALUE], ["RPUSH", "l", VALUE]] * 10]
        )
        for call in map(nodes.caller, nodes.names):
            for way in WAYS:
                for reply in await call.run(way, [line.split() for line in lines]):
                    assert "output limit of 65536 bytes (--resp-output-bytes-max)" in reply.text
            assert await call("SRANDMEMBER", "s", -5) == [VALUE] * 5
            assert await call("SORT", "l", "ALPHA", "GET", "#") == [VALUE] * 10
            assert len((await call("XREAD", "STREAMS", "x", 0))[0][1]) == 10
        replies = await call.run("multi", [["COMMAND", "DOCS"]] * 50 + [["SET", "k", 1]])
        assert all(reply.text.startswith("LIMIT not run") for reply in replies[5:])
        assert await call("EXISTS", "k") == 0
        await nodes.close()

    run(scenario())


def test_many_random_fields_are_uniform_and_have_their_values() -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            call = nodes.caller("n1")
            await call("HSET", "h", "a", 1, "b", 2, "c", 3)
            found = await call("HRANDFIELD", "h", -12_000, "WITHVALUES")
            counts = Counter(zip(found[::2], found[1::2], strict=True))
            assert counts.total() == 12_000
            assert counts == pytest.approx({("a", "1"): 4000, ("b", "2"): 4000, ("c", "3"): 4000}, abs=300)

    run(scenario())


def test_forwarded_replies_share_a_message_or_say_that_they_do_not_fit(monkeypatch) -> None:
    monkeypatch.setattr(forwarding, "_MESSAGE_BYTES_MIN", 0)

    async def scenario() -> None:
        nodes = await start_with_limits(
            3, limits=LimitsConfig(value_bytes_max=16 * KIB, set_bytes_max=256 * KIB)
        )
        callers = [nodes.caller(nodes.preference(b"l")[1]) for _ in range(4)]
        await callers[0]("RPUSH", "l", *[VALUE] * 60)
        for call in callers:
            await call.send(["LRANGE", "l", 0, 29])
        for call in callers:
            assert await call.take() == [[VALUE] * 30]
        assert (await call("LRANGE", "l", 0, -1)).text.endswith(
            "--set-bytes-max); request less data per command"
        )
        assert (await call("LPOP", "l", 60)).text.endswith("it may have been applied")
        await nodes.close()

    run(scenario())
