"""Removing tail calls from Lua bytecode preserves its behaviour, and keeps the line of each call."""

from __future__ import annotations

import pytest

from sadik.commands.handlers.lua.bytecode import without_tail_calls

lua51 = pytest.importorskip("lupa.lua51")

TRACE = b"return function() return debug.traceback() end"
NESTED = b"""
local trace = ...
local function one(...)
  return trace(...)
end
local list = {%b}
local function two()
  return (function() return one(nil, true, 1.5, 'text') end)()
end
return two(), #list, list[#list]
"""


@pytest.mark.parametrize("length", [0, 3, 30_000])
def test_tail_calls_are_replaced_by_ordinary_calls(length: int) -> None:
    """Also in nested functions, and next to table constructors so long that data words sit among the
    instructions."""
    lua = lua51.LuaRuntime(encoding=None, unpack_returned_tuples=True)
    source = NESTED % b",".join(b"%d" % number for number in range(1, length + 1))
    compiled = lua.eval("string.dump(loadstring(...))", source)
    trace = lua.execute(TRACE)
    run = lua.eval("loadstring(...)", without_tail_calls(compiled))
    found, size, last = run(trace)
    assert (size, last) == (length, length or None)
    assert b"(tail call)" in lua.eval("loadstring(...)", compiled)(trace)[0]
    assert b"(tail call)" not in found
    assert [b":%d:" % line in found for line in (4, 8, 10)] == [True] * 3


def test_other_formats_are_left_alone() -> None:
    assert without_tail_calls(b"\x1bLua\x52 of another version") == b"\x1bLua\x52 of another version"
