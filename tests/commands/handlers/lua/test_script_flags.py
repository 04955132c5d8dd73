"""The shebang line of a script: its language, and the enforcement of its flags."""

from __future__ import annotations

import pytest

from sadik.commands.core.session import CommandError
from sadik.commands.handlers.lua.script_flags import FLAGS, body_of, flags_of
from tests.api.resp_node import World
from tests.commands.handlers.lua.clients import Send, on_node


def test_flags_are_parsed_from_the_shebang() -> None:
    assert flags_of(b"return 1") is None
    assert flags_of(b"#!lua\nreturn 1") == flags_of(b"#!lua flags=\n") == frozenset()
    assert flags_of(b"#!lua  flags=no-writes \r\n") == {b"no-writes"}
    assert flags_of(b"#!lua flags=" + b",".join(FLAGS) + b"\n") == FLAGS
    assert flags_of(b"#!lua flags=allow-oom flags=no-writes\n") == {b"allow-oom", b"no-writes"}


@pytest.mark.parametrize(
    ("line", "refusal"),
    [
        (b"#!lua", "Invalid script shebang"),
        (b"#!python\n", "Unexpected engine in script shebang: #!python"),
        (b"#!LUA\n", "Unexpected engine in script shebang: #!LUA"),
        (b"#! lua\n", "Unexpected engine in script shebang: #!"),
        (b"#!lua flags=no-writes,nowrites,x\n", "Unexpected flag in script shebang: nowrites"),
        (b"#!lua flags=no-writes,\n", "Unexpected flag in script shebang: "),
        (b"#!lua name=mine\n", "Unknown lua shebang option: name=mine"),
        (b"#!lua flags\n", "Unknown lua shebang option: flags"),
    ],
)
def test_invalid_shebang_is_refused(line: bytes, refusal: str) -> None:
    with pytest.raises(CommandError) as found:
        flags_of(line)
    assert str(found.value) == f"ERR {refusal}"


def test_removing_the_shebang_keeps_line_numbers() -> None:
    assert body_of(b"#!lua\nreturn 1") == b"\nreturn 1"
    assert body_of(b"return '#!'\n") == b"return '#!'\n"


def test_no_writes_flag_is_enforced() -> None:
    pytest.importorskip("lupa.lua51")

    async def scenario(send: Send, world: World) -> None:
        await send("SET", "k", "v")
        reading = "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])"
        writing = "#!lua flags=no-writes\nreturn redis.call('set', KEYS[1], 'new')"
        name = await send("SCRIPT", "LOAD", reading)
        for words in (("EVAL", reading), ("EVAL_RO", reading), ("EVALSHA", name), ("EVALSHA_RO", name)):
            assert await send(*words, 1, "k") == b"v"
        for words in (("EVAL", writing), ("EVAL_RO", writing)):
            reply = str(await send(*words, 1, "k"))
            assert reply.startswith("ERR Write commands are not allowed from read-only scripts.")
            assert reply.endswith("on @user_script:2.")
        assert await send("EVAL", "#!lua\nreturn redis.call('append', KEYS[1], '!')", 1, "k") == 2
        refusal = "ERR Can not execute a script with write flag using *_ro command."
        assert str(await send("EVAL_RO", "#!lua\nreturn 1", 0)) == refusal
        assert await send("GET", "k") == b"v!"

    on_node(scenario)
