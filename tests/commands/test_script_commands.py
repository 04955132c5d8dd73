"""EVALSHA and SCRIPT: scripts addressed by their SHA-1 digest, and commands that scripts may not run."""

from __future__ import annotations

import pytest

from sadik.commands.handlers.lua import interpreter
from tests.api.resp_node import World
from tests.commands.handlers.lua.clients import Send, on_node

pytest.importorskip("lupa.lua51")


def test_refused_commands() -> None:
    async def scenario(send: Send, world: World) -> None:
        for command in (
            "multi",
            "subscribe', 'c",
            "config', 'get', '*",
            "flushall",
            "eval', 'return 1', 1, 'k",
        ):
            reply = await send("EVAL", f"return redis.call('{command}')", 0)
            assert str(reply).startswith("ERR This Redis command is not allowed from script")
        reply = await send("EVAL_RO", "return redis.call('set', KEYS[1], 'v')", 1, "k")
        assert str(reply).startswith("ERR Write commands are not allowed from read-only scripts.")
        assert await send("EVAL_RO", "return redis.call('get', KEYS[1])", 1, "k") is None
        assert str(await send("EVAL", "return 1", -1)) == "ERR Number of keys can't be negative"
        assert (
            str(await send("EVAL", "return 1", 1))
            == "ERR Number of keys can't be greater than number of args"
        )
        assert str(await send("EVAL", "return 1 +", 0)).startswith(
            "ERR Error compiling script (new function): "
        )

    on_node(scenario)


def test_scripts_are_known_by_their_digest() -> None:
    async def scenario(send: Send, world: World) -> None:
        sha = await send("SCRIPT", "LOAD", "return ARGV[1]")
        assert sha == interpreter.sha1(b"return ARGV[1]")
        assert await send("EVALSHA", sha.upper(), 0, "a") == b"a"
        assert await send("EVALSHA_RO", sha, 0, "a") == b"a"
        assert await send("SCRIPT", "SHOW", sha) == b"return ARGV[1]"
        assert await send("SCRIPT", "EXISTS", sha, "0" * 40) == [1, 0]
        assert await send("SCRIPT", "FLUSH") == b"OK"
        assert await send("SCRIPT", "EXISTS", sha) == [0]
        assert str(await send("EVALSHA", sha, 0, "a")) == "NOSCRIPT No matching script. Please use EVAL."
        assert str(await send("SCRIPT", "KILL")).startswith("NOTBUSY")
        await send("EVAL", "return ARGV[1]", 0)
        assert await send("EVALSHA", sha, 0, "a") == b"a"

    on_node(scenario)
