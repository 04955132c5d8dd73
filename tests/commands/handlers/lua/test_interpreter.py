"""Pattern matching implemented in Lua gives the results of the built-in functions, and can be interrupted."""

from __future__ import annotations

import random
import time
import weakref
from importlib import resources
from types import SimpleNamespace
from typing import Any

import pytest

from sadik.commands.handlers.lua.interpreter import Interpreter

lua51 = pytest.importorskip("lupa.lua51")

PARTS = (
    *("a", "b", "x", ".", "%a", "%d", "%z", "[ab]", "[^a]", "[%d-]", "%%", "]"),
    *("*", "+", "-", "?", "(", ")", "()", "^", "$", "%b()", "%f[a]", "%1", "%2"),
)
TEXTS = ("a", "b", "ab", "1", "x", "(", ")", "-", "]", "\0", "$", "^", "%")
ALL = """
local find, match, gsub, gmatch = string.find, string.match, string.gsub, string.gmatch
local function all(text, pattern)
    local found = {}
    for a, b in gmatch(text, pattern) do
        found[#found + 1] = tostring(a) .. tostring(b)
    end
    return table.concat(found, ",")
end
return function(text, pattern, value)
    local found = {}
    local function add(...)
        for number = 1, select("#", ...) do
            found[#found + 1] = tostring((select(number, ...)))
        end
    end
    add(find(text, pattern))
    add(find(text, pattern, -3))
    add(match(text, pattern))
    add(match(text, pattern, 2))
    add(gsub(text, pattern, value))
    add(gsub(text, pattern, value, 2))
    add(gsub(text, pattern, function(a, b) return b end))
    add(gsub(text, pattern, {a = 1, ab = "2"}))
    add(all(text, pattern))
    return table.concat(found, " ")
end
"""


def functions(*, own: bool) -> Any:
    """Return a Lua function that applies every matching function to a text, a pattern and a replacement."""
    lua = lua51.LuaRuntime(encoding="latin-1")
    if own:
        lua.execute(resources.files("sadik.commands.handlers.lua").joinpath("patterns.lua").read_bytes())(0)
    return lua.execute(ALL)


def test_same_results_as_the_original_functions() -> None:
    """Our functions refuse a malformed pattern up front, whereas the originals may never reach the error."""
    rng = random.Random(5)
    original, own = functions(own=False), functions(own=True)
    compared, refusals = 0, []
    for _ in range(6000):
        pattern = "".join(rng.choices(PARTS, k=rng.randrange(1, 6)))
        text = "".join(rng.choices(TEXTS, k=rng.randrange(9)))
        value = rng.choice(("z", "%1", "<%0>", "%%"))
        try:
            found = own(text, pattern, value)
        except lua51.LuaError as error:
            refusals.append(str(error))
            continue
        assert found == original(text, pattern, value), (text, pattern, value)
        compared += 1
    assert compared > 3000
    assert all("pattern" in refusal or "capture" in refusal for refusal in refusals)


def test_endless_match_is_stopped() -> None:
    interpreter = Interpreter("7.0.15", 20, 16 << 20, time.monotonic_ns)
    for function in ("find(s, p)", "match(s, p)", "gsub(s, p, '')", "gmatch(s, p)()"):
        script = f"local s, p = string.rep('a', 5000), '.-.-.-.-b' return string.{function}".encode()
        assert interpreter.compile(b"name", script) is None
        reply, failed = interpreter.run(
            b"name", [], [], SimpleNamespace(keep_alive=lambda: None, call=None), protocol=2
        )
        assert failed
        assert "has run for longer than 20 ms" in reply.value


def test_failed_script_frees_its_data_without_the_cycle_collector() -> None:
    """The host holds the script's messages, and a node collects cycles rarely."""

    class Host:
        def call(self, protocol, words):
            raise ZeroDivisionError

    interpreter = Interpreter("7.0.15", 5000, 16 << 20, time.monotonic_ns)
    assert interpreter.compile(b"name", b"return redis.call('ping')") is None
    hosts = [Host()]
    reference = weakref.ref(hosts[0])
    with pytest.raises(ZeroDivisionError):
        interpreter.run(b"name", [], [], hosts.pop(), protocol=2)
    assert reference() is None
