"""Every right, tried against every command and every route: nobody changes or sees what is not theirs.

The commands come from the command table, the routes from the OpenAPI document, so new ones are tried by
themselves. What counts is the data before and after, and what an answer shows, beside the refusal.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from sadik.api.http.endpoints import Route
from sadik.api.http.openapi import document as openapi
from sadik.api.http.server import HttpServer
from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.command import Command
from sadik.commands.core.session import Session
from sadik.config import HttpConfig, NodeConfig
from sadik.features.access.permissions import Level, Permission, User
from sadik.features.access.users import Account
from sadik.metrics.registry import Registry
from sadik.node.buckets.bucket import spare_of
from sadik.settings import Address
from tests.api.http_harness import Client as HttpClient
from tests.api.resp_node import Client, World, command, configuration, running

SECRET = b"the secret of the nodes"
PASSWORD = "a good password"
MINE, THEIRS = b"mine", b"theirs"
HIDDEN = b"h1dden"
"""In both buckets, and in no command: whoever sees it has read something."""
KNOWN = b"known"
"""An element that commands name."""
USERS = {
    "nobody": Account("nobody", 0),
    "reader": Account("reader", 0, read=(b"min*",)),
    "writer": Account("writer", 0, write=(MINE,)),
    "admin": Account("admin", 0, admin=(MINE,)),
    "auditor": Account("auditor", 0, read=(b"*",)),
}
KEYS = {
    b"string": (b"SET", b"string", HIDDEN),
    b"counter": (b"SET", b"counter", b"7"),
    b"set": (b"SADD", b"set", KNOWN, HIDDEN),
    b"hash": (b"HSET", b"hash", KNOWN, HIDDEN),
    b"zset": (b"ZADD", b"zset", b"7", KNOWN, b"8", HIDDEN),
}
DUMP = (
    *((b"GET", b"string"), (b"GET", b"counter"), (b"SMEMBERS", b"set"), (b"HGETALL", b"hash")),
    *((b"ZRANGE", b"zset", b"0", b"-1", b"WITHSCORES"), (b"KEYS", b"*")),
    *((b"EXPIRETIME", key) for key in KEYS),
)
ENDS = (
    "quit",
    "reset",
    "auth",
    "hello",
    "multi",
    "exec",
    "discard",
    "sadik.use",
    "sadik.quorum",
    "select",
    "client|kill",
)
"""They change who or where their connection is; other tests are about them."""
SILENT = ("client|reply", "monitor", *(row.name for row in COMMANDS.values() if row.changes_subscriptions))


def rows() -> Iterator[Command]:
    """All commands, without containers alone."""
    for one in COMMANDS.values():
        if one.handler is not None or one.awaited is not None:
            yield one
        yield from one.subcommands


def attempts(command: Command) -> list[list[bytes]]:
    """Calls of a command, each once. A command without keys has the same calls for all keys."""
    return [list(call) for call in dict.fromkeys(map(tuple, calls_of(command)))]


def calls_of(command: Command) -> Iterator[list[bytes]]:
    """Calls of a command on keys of each type, with arguments that many commands take."""
    words = [part.encode() for part in command.name.split("|")]
    least = abs(command.arity) - len(words)
    for key in KEYS:
        for filler in (b"1", KNOWN):
            call = [*words, *[filler] * max(least, command.first_key > 0)]
            for position in command.key_positions(call) if not command.count_at else ():
                call[position] = key
            yield call
            if command.arity < 0:
                yield [*call, filler]
        if command.count_at:
            yield [*words, *[b"return redis.call('GET', KEYS[1])"] * (command.count_at - 1), b"1", key, b"1"]


@asynccontextmanager
async def serving() -> AsyncIterator[World]:
    """A node with the users, and the same keys in both buckets."""
    async with running(configuration(secret=SECRET)) as world:
        kept = await world.server.logins.hash_password(PASSWORD.encode())
        for account in USERS.values():
            world.node.users.put(
                Account(**{**{f: getattr(account, f) for f in account.__struct_fields__}, "password": kept})
            )
        await fill(world)
        yield world


async def fill(world: World) -> None:
    for bucket in (MINE, THEIRS):
        client = await operator(world, bucket)
        await client.call(b"FLUSHDB")
        for words in KEYS.values():
            assert not (await client.call(*words)).startswith(b"-")


async def operator(world: World, bucket: bytes) -> Client:
    client = world.connect()
    assert await client.call(b"AUTH", SECRET) == b"+OK\r\n"
    assert await client.call(b"SADIK.USE", bucket) == b"+OK\r\n"
    return client


async def log_in(world: World, name: str, bucket: bytes) -> Client:
    client = world.connect()
    assert await client.call(b"AUTH", name.encode(), PASSWORD.encode()) == b"+OK\r\n"
    assert await client.call(b"SADIK.USE", bucket) == b"+OK\r\n"
    return client


async def ask(client: Client, calls: list[list[bytes]], way: str = "alone") -> list[bytes]:
    """The reply to each call; to a script the one that only reads."""
    script = b"return redis.call(unpack(ARGV))"
    sent = {
        "alone": lambda call: [call],
        "queued": lambda call: [[b"MULTI"], call, [b"EXEC"]],
        "scripted": lambda call: [[b"EVAL", script, b"0", *call], [b"EVAL_RO", script, b"0", *call]],
    }[way]
    words = [command(*one) for call in calls for one in sent(call)]
    before = len(client.replies())
    client.send(b"".join(words))
    found = (await client.wait(before + len(words)))[before:]
    each = len(words) // len(calls)
    return found[each - 1 :: each]


async def dump(world: World) -> list[bytes]:
    """All that is in both buckets."""
    found = []
    for bucket in (MINE, THEIRS):
        client = await operator(world, bucket)
        found += [await client.call(*command) for command in DUMP]
    return found


def level_of(user: str, bucket: bytes) -> Level:
    """What the test expects, by the words of the grants alone."""
    if user == "auditor":
        return Level.READ
    levels = {"nobody": Level.NONE, "reader": Level.READ, "writer": Level.WRITE, "admin": Level.ADMIN}
    return levels[user] if bucket == MINE else Level.NONE


@pytest.mark.parametrize(
    ("name", "way"),
    [
        *((name, "alone") for name in USERS),
        ("reader", "queued"),
        ("nobody", "scripted"),
        ("reader", "scripted"),
    ],
)
def test_no_command_shows_or_changes_what_its_user_may_not(name: str, way: str) -> None:
    """Each command of the table, alone, in MULTI and in a script."""

    async def scenario() -> None:
        async with serving() as world:
            for bucket in (MINE, THEIRS):
                level = level_of(name, bucket)
                if level >= Level.WRITE:
                    continue
                before = await dump(world)
                client = await log_in(world, name, bucket)
                for row in rows():
                    if row.name in ENDS or row.name in SILENT or row.group == "cluster":
                        continue
                    calls = attempts(row)
                    for call, reply in zip(calls, await ask(client, calls, way), strict=True):
                        assert not (HIDDEN in reply and level < Level.READ), (call, reply)
                        if way == "alone" and ("write" in row.flags or "admin" in row.flags):
                            assert reply.startswith((b"-NOPERM", b"-ERR wrong number")), (call, reply)
                    assert not client.closed, row.name
                assert await dump(world) == before

    asyncio.run(scenario())


@pytest.mark.parametrize("name", USERS)
def test_each_command_asks_for_the_right_it_declares(name: str) -> None:
    """With the right it runs, whatever comes of it; without, it is refused by name."""

    async def scenario() -> None:
        async with serving() as world:
            client = await log_in(world, name, MINE)
            user = USERS[name].user()
            for row in rows():
                # Another port has the commands of Redis Cluster.
                if row.name in ENDS or row.name in SILENT or row.group == "cluster":
                    continue
                may = expected(user, row.right, MINE)
                calls = attempts(row)
                for call, reply in zip(calls, await ask(client, calls), strict=True):
                    if not row.arity_fits(len(call)):
                        continue
                    # MOVE also needs the right to write its destination.
                    is_outside = row.name == "move" and call[2] == b"1"
                    assert reply.startswith(b"-NOPERM") == (not may or is_outside), (call, reply)

    asyncio.run(scenario())


def test_scripts_learn_what_their_user_may_do() -> None:
    """``redis.acl_check_cmd`` tells it by the right that a command asks for."""
    pytest.importorskip("lupa.lua51")
    script = b"local may = redis.acl_check_cmd return {may('get', 'k'), may('SET'), may('config', 'set')}"

    async def scenario() -> None:
        async with serving() as world:
            reader, writer = await log_in(world, "reader", MINE), await log_in(world, "writer", MINE)
            assert await reader.call(b"EVAL_RO", script, b"0") == b"*3\r\n:1\r\n$-1\r\n$-1\r\n"
            assert await writer.call(b"EVAL", script, b"0") == b"*3\r\n:1\r\n:1\r\n$-1\r\n"
            everybody = await operator(world, MINE)
            assert await everybody.call(b"EVAL", script, b"0") == b"*3\r\n:1\r\n:1\r\n:1\r\n"

    asyncio.run(scenario())


def expected(user: User, right: Permission, bucket: bytes) -> bool:
    """The same said once more, without the code that decides."""
    if right in (Permission.PUBLIC, Permission.AUTHENTICATED):
        return True
    if right in (Permission.READ_ALL, Permission.WRITE_ALL, Permission.OPERATE):
        return right is Permission.READ_ALL and user.name == "auditor"
    need = {Permission.READ: Level.READ, Permission.WRITE: Level.WRITE, Permission.ADMIN: Level.ADMIN}[right]
    return level_of(user.name, bucket) >= need


def test_rights_are_not_weaker_than_what_commands_do() -> None:
    """What a command is told to do to data, by the flags that clients see, is the least that it asks for."""
    for row in rows():
        if "admin" in row.flags:
            assert row.right is Permission.OPERATE, row.name
        elif "write" in row.flags:
            assert row.right.level >= Level.WRITE, row.name
        elif "readonly" in row.flags or row.first_key or row.count_at:
            assert row.right.level >= Level.READ, row.name


@pytest.mark.parametrize("name", [*USERS, "stranger"])
def test_no_route_does_what_its_user_may_not(name: str) -> None:
    """Each method of each path of the OpenAPI document, on both buckets."""
    paths = json.loads(json.dumps(openapi.document(openapi.HttpLimits())))["paths"]

    async def scenario() -> None:
        async with serving() as world:
            config = NodeConfig(http=HttpConfig(listen=Address("127.0.0.1", 0)))
            server = HttpServer(
                world.node,
                config,
                Registry(process=False),
                run=world.server.run,
                values=world.server.values,
                clock=world.clock,
                administration=world.node.administration,
                logins=world.server.logins,
            )
            port = (await server.start()).port
            before, users = await dump(world), world.node.users.export()
            token, kept = world.server.logins.generate_token()
            if name != "stranger":
                account = world.node.users.account(name)
                assert account is not None
                world.node.users.put(replace(account, token=kept))
                users = world.node.users.export()
            headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
            for path, item in paths.items():
                route = next(route for route in Route if route.template == path)
                for method in (method.upper() for method in item if method != "parameters"):
                    for bucket in (MINE, THEIRS):
                        if name != "stranger" and level_of(name, bucket) >= Level.WRITE:
                            continue
                        for key in KEYS if "{key}" in path else [b"main.js"]:
                            target = path.replace("{bucket}", bucket.decode()).replace("{key}", key.decode())
                            target = target.replace("{file}", key.decode())
                            client = HttpClient(*await asyncio.open_connection("127.0.0.1", port))
                            body = b"{}" if method in ("POST", "PUT") else None
                            answer = await client.request(method, target, headers, body)
                            await client.close()
                            right = route.methods[method]
                            if right is Permission.PUBLIC:
                                assert answer.status < 400 or answer.status == 503
                            elif name == "stranger":
                                assert answer.status == 401, (method, target)
                            else:
                                may = expected(User(name, ()), right, bucket)
                                assert (answer.status == 403) == (not may), (method, target, answer.status)
                                if level_of(name, bucket) < Level.READ:
                                    assert HIDDEN not in answer.body
                            if answer.status in (401, 403):
                                assert method == "HEAD" or answer.json()["code"] in ("NOAUTH", "NOPERM")
            assert await dump(world) == before
            assert world.node.users.export() == users
            await server.stop(0.5)

    asyncio.run(scenario())


def test_no_route_leads_a_user_into_a_spare_bucket():
    spare = spare_of(THEIRS)

    async def scenario():
        async with serving() as world:
            node, logins = world.node, world.server.logins
            await world.server.executor.execute(Session.of_node(spare, 3), [[b"SET", b"string", HIDDEN]])
            token, kept = logins.generate_token()
            node.users.put(
                replace(node.users.account("admin"), admin=(b"s*", spare), write=(b"*",), token=kept)
            )

            client = await log_in(world, "admin", b"shop")
            assert b"are reserved for conversions" in await client.call(b"SADIK.USE", spare)
            await client.call(b"SADIK.USE", b"shop")
            for name, password in ((b"admin", PASSWORD.encode()), (b"default", SECRET)):
                assert b"are reserved for conversions" in await client.call(
                    b"AUTH", name + b"~" + spare, password
                )
            assert await client.call(b"GET", b"string") == b"$-1\r\n"

            server = HttpServer(
                node,
                NodeConfig(http=HttpConfig(listen=Address("127.0.0.1", 0))),
                Registry(process=False),
                run=world.server.run,
                values=world.server.values,
                clock=world.clock,
                administration=node.administration,
                logins=logins,
            )
            port = (await server.start()).port

            async def request(method, route, bearer):
                path = route.template.format(bucket=spare.decode(), key="string")
                headers = {"Authorization": f"Bearer {bearer}", "Content-Type": "application/json"}
                http = HttpClient(*await asyncio.open_connection("127.0.0.1", port))
                answer = await http.request(method, path, headers, b"{}" if method[0] == "P" else None)
                await http.close()
                return answer

            for route in [one for one in Route if "{bucket}" in one.template]:
                for method in route.methods.keys() - {"HEAD"}:
                    is_allowed = (method, route) in (("GET", Route.LINES), ("DELETE", Route.BUCKET))
                    assert (await request(method, route, token)).status == (403 if is_allowed else 400)
                    assert is_allowed or (await request(method, route, SECRET.decode())).status == 400
            assert b"spare" not in (await request("GET", Route.BUCKETS, token)).body
            assert node.keyspace.keys_here(spare) == 1
            assert (await request("DELETE", Route.BUCKET, SECRET.decode())).status < 300
            assert node.keyspace.keys_here(spare) == 0
            await server.stop(0)

    asyncio.run(scenario())
