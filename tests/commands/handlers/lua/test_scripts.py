"""Scripts on a full in-process node: what they can read, what they may do, and their effects."""

from __future__ import annotations

import random
import re
import time
from typing import Any

import pytest
import redis.asyncio
from redis.exceptions import LockNotOwnedError

from sadik.commands.handlers.lua import interpreter
from tests.api.resp_harness import decode
from tests.api.resp_node import World, command
from tests.commands.handlers.lua.clients import Send, on_node

pytest.importorskip("lupa.lua51")


RELEASE = 'if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end'


def test_script_compares_and_deletes() -> None:
    """The script that most programs send: it releases a lock."""

    async def scenario(send: Send, world: World) -> None:
        await send("SET", "lock", "mine")
        assert await send("EVAL", RELEASE, 1, "lock", "theirs") == 0
        assert await send("GET", "lock") == b"mine"
        assert await send("EVAL", RELEASE, 1, "lock", "mine") == 1
        assert await send("GET", "lock") is None

    on_node(scenario)


def test_script_sees_its_own_writes() -> None:
    async def scenario(send: Send, world: World) -> None:
        script = """
            redis.call('set', KEYS[1], 'a')
            redis.call('append', KEYS[1], ARGV[1])
            return redis.call('get', KEYS[1])"""
        assert await send("EVAL", script, 1, "k", "b") == b"ab"
        assert await send("GET", "k") == b"ab"

    on_node(scenario)


def test_keys_that_were_not_declared_are_read_when_the_script_asks() -> None:
    """Only the writes of the last run are applied."""

    async def scenario(send: Send, world: World) -> None:
        await send("MSET", "a", "b", "b", "c", "c", "end")
        follow = "local k = KEYS[1] for i = 1, 3 do k = redis.call('get', k) end return k"
        assert await send("EVAL", follow, 1, "a") == b"end"
        count = """
            redis.call('append', KEYS[1], 'x')
            redis.call('get', 'other')
            return redis.call('strlen', KEYS[1])"""
        assert await send("EVAL", count, 1, "n") == 1
        assert await send("GET", "n") == b"x"
        assert await send("EVAL", "return redis.call('set', 'undeclared', 'v')", 0) == b"OK"
        assert await send("GET", "undeclared") == b"v"

    on_node(scenario)


def test_script_of_any_length_can_read_an_undeclared_key() -> None:
    """A run that is aborted for a missing key must end cleanly, wherever the timeout check interrupts it."""
    script = b"for i = 1, tonumber(ARGV[1]) do end return redis.call('get', 'other')"

    async def scenario(send: Send, world: World) -> None:
        await send("SET", "other", "v")
        client = world.connect()
        client.send(b"".join(command(b"EVAL", script, b"0", b"%d" % length) for length in range(800, 1000)))
        assert set(await client.wait(200)) == {b"$1\r\nv\r\n"}

    on_node(scenario)


def test_key_changes_its_type_in_a_script() -> None:
    """After DEL the old type is irrelevant. Before it, a type mismatch is an error that the script can
    catch."""

    async def scenario(send: Send, world: World) -> None:
        changes = (
            ("redis.call('sadd', k, 'a', 'b')", "scard", "smembers"),
            ("redis.call('hset', k, 'a', 1, 'b', 2)", "hlen", "hgetall"),
            ("redis.call('zadd', k, 1, 'a', 2, 'b')", "zcard", "zrange"),
        )
        for creation in ("SET k text", "SADD k m", "HSET k f v", "ZADD k 1 m"):
            for change, count, whole in changes:
                await send("DEL", "k")
                await send(*creation.split())
                arguments = "k, 0, -1" if whole == "zrange" else "k"
                script = f"""
                    local k = KEYS[1]
                    local function list() return redis.pcall('{whole}', {arguments}) end
                    local before = list()
                    redis.call('del', k)
                    {change}
                    return {{before.err or '', redis.call('{count}', k), #list()}}"""
                error, counted, length = await send("EVAL", script, 1, "k")
                fits = creation.split()[0][0].lower() == count[0] and creation != "SET k text"
                assert error.startswith(b"" if fits else b"WRONGTYPE "), (creation, count)
                assert (counted, length) == (2, 4 if whole == "hgetall" else 2)
                assert await send(count, "k") == 2

    on_node(scenario)


def test_numbers_are_passed_to_commands_in_their_shortest_form() -> None:
    """As in Redis 7.2: integers by their digits, and no number with more digits than it needs to
    round-trip."""
    numbers = {
        "19.99": "19.99",
        "0.1": "0.1",
        "1/3": "0.3333333333333333",
        "0.1 + 0.2": "0.30000000000000004",
        "-2.5": "-2.5",
        "-0": "0",
        "3.0": "3",
        "1e9": "1000000000",
        "-1e15": "-1000000000000000",
        "2^53": "9007199254740992",
        "1e17": "100000000000000000",
        "2^62": "4611686018427387904",
        "2^63": "9223372036854776000",
        "1e20": "1e+20",
        "1e100": "1e+100",
        "1.5e300": "1.5e+300",
        "0.000001": "0.000001",
        "0.00012345": "1.2345e-4",
        "1.5e-7": "1.5e-7",
        "5e-324": "5e-324",
        "1.7976931348623157e308": "1.7976931348623157e+308",
        "1/0": "inf",
        "-1/0": "-inf",
    }

    async def scenario(send: Send, world: World) -> None:
        for number, text in numbers.items():
            assert await send("EVAL", f"return redis.call('echo', {number})", 0) == text.encode(), number
            if "/0" not in number:
                assert await send("EVAL", f"return {{double = {number}}}", 0) == text.encode(), number

    on_node(scenario)


ANSWERS = {
    "return {err = ''}": "",
    "return redis.error_reply('MINE and nothing else')": "MINE and nothing else",
    "return redis.pcall('nosuch')": "ERR Unknown Redis command called from script",
    "return redis.pcall('get')": "ERR Wrong number of args calling Redis command from script",
    "return {cjson.decode('0x10'), tostring(cjson.decode('NaN')), cjson.decode('-Infinity') == -1/0}": [
        16,
        b"nan",
        1,
    ],
    "return {cjson.encode_sparse_array(true, 3, 4)}": [1, 3, 4],
    "return {cjson.encode_sparse_array()}": [None, 2, 10],
    "cjson.encode_sparse_array(true) return cjson.encode({[99] = 1})": b'{"99":1}',
    "cjson.encode_number_precision(3) return cjson.encode({1/3})": b"[0.333]",
    "cjson.encode_invalid_numbers('null') return cjson.encode({1/0})": b"[null]",
    "local c = cjson.new() c.encode_max_depth(1) return {(pcall(c.encode, {{1}})), cjson.encode({{1}})}": [
        None,
        b"[[1]]",
    ],
    "redis.call('zadd', 'z', 1, 'a', 2, 'b') return redis.call('zmpop', 2, 'none', 'z', 'max')": [
        b"z",
        [[b"b", b"2"]],
    ],
    "return redis.set_repl(redis.REPL_NONE)": None,
    "return redis.breakpoint()": None,
}


def test_answers_are_those_of_redis() -> None:
    """A sample. ``tests/commands/test_scripts_against_redis.py`` compares hundreds if Redis is installed."""

    async def scenario(send: Send, world: World) -> None:
        for script, answer in ANSWERS.items():
            found = await send("EVAL", script, 0)
            assert (str(found) if isinstance(found, Exception) else found) == answer, script
        for failing in ("return redis.call('get')", "return cjson.decode('[')", "\nreturn ('x'):rep({})"):
            line = 1 + failing.count("\n")
            assert str(await send("EVAL", failing, 0)).endswith(f", on @user_script:{line}.")

    on_node(scenario)


def test_failed_script_has_changed_nothing() -> None:
    """An error that the script returns is an ordinary reply, so that script's writes are kept."""

    async def scenario(send: Send, world: World) -> None:
        for end in (
            "error('no')",
            "redis.call('nosuch')",
            "while true do end",
        ):
            reply = await send("EVAL", f"redis.call('set', KEYS[1], 'v') {end}", 1, "k")
            assert isinstance(reply, Exception)
            assert await send("GET", "k") is None
        reply = await send(
            "EVAL", "redis.call('set', KEYS[1], 'v') return redis.error_reply('DONE it')", 1, "k"
        )
        assert str(reply) == "DONE it"
        assert await send("GET", "k") == b"v"

    on_node(scenario)


def test_script_can_rename_keys() -> None:
    """Rate limiters advance their window this way."""

    async def scenario(send: Send, world: World) -> None:
        await send("SET", "now", 5, "PX", 9000)
        script = """
            redis.call('rename', KEYS[1], KEYS[2])
            redis.call('set', KEYS[1], 0)
            return {redis.call('get', KEYS[1]), redis.call('get', KEYS[2]), redis.call('pttl', KEYS[2]),
                    redis.call('renamenx', KEYS[1], KEYS[2]), redis.call('renamenx', KEYS[1], 'new')}"""
        assert await send("EVAL", script, 2, "now", "before") == [b"0", b"5", 9000, 0, 1]
        assert await send("MGET", "now", "before", "new") == [None, b"5", b"0"]
        assert str(await send("EVAL", "return redis.pcall('rename', 'a', 'b')", 0)) == "ERR no such key"

    on_node(scenario)


def test_script_deletes_keys_by_pattern() -> None:
    """The deletes reach every partition. Caches invalidate a group of keys this way."""

    async def scenario(send: Send, world: World) -> None:
        for number in range(30):
            await send("SET", f"cache:{number}", number)
        await send("SET", "other", 1)
        script = """
            local keys, deleted = redis.call('keys', ARGV[1]), 0
            for i = 1, #keys, 7 do
                deleted = deleted + redis.call('del', unpack(keys, i, math.min(i + 6, #keys)))
            end
            return deleted"""
        assert await send("EVAL", script, 0, "cache:*") == 30
        assert await send("KEYS", "*") == [b"other"]
        script = """
            local cursor, deleted = '0', 0
            repeat
                local page = redis.call('scan', cursor, 'MATCH', KEYS[1], 'COUNT', 100)
                cursor = page[1]
                for _, key in ipairs(page[2]) do deleted = deleted + redis.call('unlink', key) end
            until cursor == '0'
            return deleted"""
        assert await send("EVAL", script, 1, "oth*") == 1
        assert await send("DBSIZE") == 0

    on_node(scenario)


COMMANDS = """
    set k 5|set k text|set k 7 px 9000|set k 8 nx get|get k|append k 1|strlen k|setrange k 2 xy|getrange k 0 1
    incr k|incrby k 5|incrbyfloat k 0.5|getdel k|getex k persist|del k|exists k|type k|expire k 50
    pttl k|persist k
    setbit k 3 1|bitcount k|copy k l replace|rename l k|renamenx k l|get l|mget k l|mset k 1 l 2|del k l
    hset k f 1 g 2|hget k f|hdel k f|hincrby k f 3|hmget k f g|hexists k g|sadd k a b|srem k a|sismember k a
    zadd k 1 a 2 b|zincrby k 2 a|zscore k a|zrem k a|pfadd k a|pfcount k|time|scard k|hgetall k
    zcard k|smembers k|zrange k 0 -1|zpopmin k|zmpop 2 l k min|smove k l a|hlen k|sunionstore l k"""


def test_script_does_what_its_commands_do() -> None:
    """Replies and the resulting state match those of the same commands sent by a client."""
    rng = random.Random(3)
    lines = [line.strip() for line in re.split(r"[|\n]", COMMANDS) if line.strip()]

    async def scenario(send: Send, world: World) -> None:
        for _ in range(60):
            chosen = [rng.choice(lines) for _ in range(rng.randrange(1, 9))]
            state = [
                ("get", "k"),
                ("hget", "k", "f"),
                ("smismember", "k", "a", "b"),
                ("zmscore", "k", "a"),
                ("pttl", "l"),
            ]
            await send("FLUSHALL")
            expected = [str(await send(*line.split())) for line in chosen]
            expected_state = [str(await send(*command)) for command in state]
            await send("FLUSHALL")
            calls = ", ".join(
                f"redis.pcall('{line.replace(' ', chr(39) + ',' + chr(39))}')" for line in chosen
            )
            found = await send("EVAL", f"return {{{calls}}}", 2, "k", "l")
            assert [str(reply) for reply in found] == expected, chosen
            assert [str(await send(*command)) for command in state] == expected_state, chosen

    on_node(scenario)


def test_listed_keys_that_were_deleted_are_gone_for_the_script() -> None:
    async def scenario(send: Send, world: World) -> None:
        await send("MSET", "a", 1, "b", 2)
        script = """
            local keys = redis.call('keys', '*')
            local first, again = redis.call('del', unpack(keys)), redis.call('del', 'a', 'c')
            return {first, again, redis.call('get', 'a'), redis.call('exists', 'b')}"""
        assert await send("EVAL", script, 0) == [2, 0, None, 0]
        assert await send("DBSIZE") == 0

    on_node(scenario)


def test_time_and_random_numbers_are_the_same_in_every_run_of_a_script() -> None:
    """Otherwise a script that derives a key from them would need a new key in every rerun."""

    async def scenario(send: Send, world: World) -> None:
        script = """
            local now = redis.call('time')
            local key = now[1] .. '-' .. now[2] .. '-' .. math.random(1000000000)
            redis.call('get', key)
            redis.call('get', key .. math.random(1000000000))
            return key"""
        first = await send("EVAL", script, 0)
        assert first.startswith(b"1800000000-0-")
        assert await send("EVAL", script, 0) != first

    on_node(scenario)


def test_endless_script_is_stopped() -> None:
    """Even one that catches every error. The node keeps serving afterwards."""

    async def scenario(send: Send, world: World) -> None:
        for script in (
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "local c = coroutine.wrap(function() while true do pcall(error) end end) while 1 do pcall(c) end",
            "xpcall(function() while true do end end, function() while true do end end)",
            "local s = string.rep('a', 5000) return s:find('.-.-.-.-b')",
        ):
            before = time.process_time()
            reply = await send("EVAL", script, 0)
            assert str(reply).startswith(
                "ERR the script has run for longer than 20 ms (--resp-script-max-ms)"
            )
            assert time.process_time() - before < 0.5
            assert await send("PING") == b"PONG"

    on_node(scenario, script_max_ms=20)


def test_script_that_exceeds_its_memory_limit_is_stopped() -> None:
    """The memory may go to strings, tables or values that it reads."""

    async def scenario(send: Send, world: World) -> None:
        await send("SET", "k", b"x" * 400_000)
        for script in (
            "local s = 'x' while true do s = s .. s end",
            "return string.rep('x', 1e9)",
            "local t = {} while true do t[#t + 1] = {} end",
            "local t = {} for i = 1, 1e6 do t[i] = redis.call('get', KEYS[1]) .. i end",
        ):
            reply = await send("EVAL", script, 1, "k")
            assert "memory" in str(reply)
            assert await send("EVAL", "return #string.rep('x', 1000000)", 0) == 1_000_000

    on_node(scenario, script_max_ms=5000, script_bytes_max=2 << 20)


def test_sandbox_hides_dangerous_globals() -> None:
    async def scenario(send: Send, world: World) -> None:
        names = "os io debug package require dofile loadfile module getfenv setfenv python newproxy print"
        for name in names.split():
            for script in (f"return {name}", f"return loadstring('return {name}')()"):
                assert f"nonexistent global variable '{name}'" in str(await send("EVAL", script, 0))

    on_node(scenario)


def test_scripts_share_nothing() -> None:
    """A script's changes to libraries and globals do not outlive it."""

    async def scenario(send: Send, world: World) -> None:
        for script in (
            "x = 1",
            "string.rep = nil",
            "redis.call = nil",
            "_G.x = 1",
            "KEYS.x = 1 string.x = 1",
        ):
            assert "Attempt to modify a readonly table" in str(await send("EVAL", script, 0))
        assert await send("EVAL", "rawset(_G, 'x', 1) table.insert(string, 5) return x + string[1]", 0) == 6
        assert await send("EVAL", "return string[1] == nil and rawget(_G, 'x') == nil", 0) == 1
        assert (
            await send("EVAL", "return {getmetatable(''), getmetatable(string), getmetatable(_G)}", 0)
            == [None] * 3
        )
        assert await send("EVAL", "return (loadstring('\\27Lua'))", 0) is None

    on_node(scenario)


def test_script_in_a_transaction() -> None:
    async def scenario(send: Send, world: World) -> None:
        for words in (("MULTI",), ("SET", "k", "v"), ("EVAL", RELEASE, 1, "k", "v"), ("GET", "k")):
            await send(*words)
        assert await send("EXEC") == [b"OK", 1, None]

    on_node(scenario)


def test_a_script_counts_the_subscribers_of_its_messages() -> None:
    """Redisson stops announcing the expired entries of a map once PUBLISH answers 0."""

    async def scenario(send: Send, world: World) -> None:
        for name in (b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"):
            await world.connect().call(name, b"c")
        script = "return {redis.call('publish', ARGV[1], 1), redis.call('spublish', ARGV[1], 1)}"
        assert await send("EVAL", script, 0, "c") == [2, 1]
        assert await send("EVAL", script, 0, "other") == [0, 0]

    on_node(scenario)


def test_messages_of_a_script_are_sent_after_its_commit() -> None:
    async def scenario(send: Send, world: World) -> None:
        listener = world.connect()
        await listener.call(b"SUBSCRIBE", b"c")
        await send("EVAL", "redis.call('publish', 'c', 'no') error('failed')", 0)
        await send("EVAL", "redis.call('publish', 'c', 'yes') redis.call('get', 'other') return 1", 1, "k")
        replies = await listener.wait(2)
        assert [decode(reply)[-1] for reply in replies] == [1, b"yes"]

    on_node(scenario)


def test_missing_lupa_error_gives_the_install_command(monkeypatch: pytest.MonkeyPatch) -> None:

    def import_module(name: str) -> Any:
        raise ImportError(name)

    monkeypatch.setattr(interpreter, "import_module", import_module)

    async def scenario(send: Send, world: World) -> None:
        assert "pip install 'lupa>=" in str(await send("EVAL", "return 1", 0))
        assert await send("SCRIPT", "EXISTS", "0" * 40) == [0]
        assert await send("SCRIPT", "FLUSH") == b"OK"

    on_node(scenario)


def test_lock_of_redis_py() -> None:
    """The lock is acquired, extended and released, with the scripts that redis-py loads itself."""

    async def scenario(send: Send, world: World) -> None:
        address = world.address
        async with redis.asyncio.Redis(host=address.host, port=address.port) as client:
            mine, theirs = (client.lock("job", timeout=30, blocking=False) for _ in range(2))
            assert await mine.acquire()
            assert not await theirs.acquire()
            assert await mine.extend(10)
            assert await client.pttl("job") == 40_000
            assert await mine.reacquire()
            assert await client.pttl("job") == 30_000
            await mine.release()
            assert await theirs.acquire()
            await client.set("job", "another")
            with pytest.raises(LockNotOwnedError):
                await theirs.release()

    on_node(scenario)
