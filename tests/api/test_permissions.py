"""Every permission against every command and route: no user can read or change another's data.

The commands come from the command table and the routes from the OpenAPI document, so new ones are covered
automatically. Besides the refusal, the tests compare the data before and after, and inspect each response.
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
"""Stored in both buckets and sent in no command, so a reply that contains it has read data."""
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
SESSION_COMMANDS = (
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
"""These change the connection's user, bucket or state; other tests cover them."""
SILENT = ("client|reply", "monitor", *(row.name for row in COMMANDS.values() if row.changes_subscriptions))


def rows() -> Iterator[Command]:
    """All commands and subcommands, except pure containers."""
    for row in COMMANDS.values():
        if row.handler is not None or row.awaited is not None:
            yield row
        yield from row.subcommands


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
        password_hash = await world.server.logins.hash_password(PASSWORD.encode())
        for account in USERS.values():
            world.node.users.put(
                Account(
                    **{
                        **{f: getattr(account, f) for f in account.__struct_fields__},
                        "password": password_hash,
                    }
                )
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
    """The reply to each call; for scripts, the reply to the read-only variant."""
    script = b"return redis.call(unpack(ARGV))"
    sent = {
        "alone": lambda call: [call],
        "queued": lambda call: [[b"MULTI"], call, [b"EXEC"]],
        "scripted": lambda call: [[b"EVAL", script, b"0", *call], [b"EVAL_RO", script, b"0", *call]],
    }[way]
    words = [command(*request) for call in calls for request in sent(call)]
    before = len(client.replies())
    client.send(b"".join(words))
    replies = (await client.wait(before + len(words)))[before:]
    per_call = len(words) // len(calls)
    return replies[per_call - 1 :: per_call]


async def dump(world: World) -> list[bytes]:
    """All that is in both buckets."""
    replies = []
    for bucket in (MINE, THEIRS):
        client = await operator(world, bucket)
        replies += [await client.call(*command) for command in DUMP]
    return replies


def level_of(user: str, bucket: bytes) -> Level:
    """The expected level, derived by hand from the grants."""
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
                    if row.name in SESSION_COMMANDS or row.name in SILENT or row.group == "cluster":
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
def test_each_command_requires_the_permission_it_declares(name: str) -> None:
    """With the permission it runs, whatever its result; without, it is refused with NOPERM."""

    async def scenario() -> None:
        async with serving() as world:
            client = await log_in(world, name, MINE)
            user = USERS[name].user()
            for row in rows():
                # Another port has the commands of Redis Cluster.
                if row.name in SESSION_COMMANDS or row.name in SILENT or row.group == "cluster":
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


def test_scripts_can_query_their_users_permissions() -> None:
    """``redis.acl_check_cmd`` answers by the permission that a command requires."""
    pytest.importorskip("lupa.lua51")
    script = b"local may = redis.acl_check_cmd return {may('get', 'k'), may('SET'), may('config', 'set')}"

    async def scenario() -> None:
        async with serving() as world:
            reader, writer = await log_in(world, "reader", MINE), await log_in(world, "writer", MINE)
            assert await reader.call(b"EVAL_RO", script, b"0") == b"*3\r\n:1\r\n$-1\r\n$-1\r\n"
            assert await writer.call(b"EVAL", script, b"0") == b"*3\r\n:1\r\n:1\r\n$-1\r\n"
            superuser = await operator(world, MINE)
            assert await superuser.call(b"EVAL", script, b"0") == b"*3\r\n:1\r\n:1\r\n:1\r\n"

    asyncio.run(scenario())


def expected(user: User, permission: Permission, bucket: bytes) -> bool:
    """The expected decision, restated independently of the product's permission check."""
    if permission in (Permission.PUBLIC, Permission.AUTHENTICATED):
        return True
    if permission in (Permission.READ_ALL, Permission.WRITE_ALL, Permission.OPERATE):
        return permission is Permission.READ_ALL and user.name == "auditor"
    need = {Permission.READ: Level.READ, Permission.WRITE: Level.WRITE, Permission.ADMIN: Level.ADMIN}[
        permission
    ]
    return level_of(user.name, bucket) >= need


def test_permissions_are_at_least_as_strict_as_the_command_flags() -> None:
    """A command requires at least the permission that its client-visible flags imply."""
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
            token, token_hash = world.server.logins.generate_token()
            if name != "stranger":
                account = world.node.users.account(name)
                assert account is not None
                world.node.users.put(replace(account, token=token_hash))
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
                            permission = route.methods[method]
                            if permission is Permission.PUBLIC:
                                assert answer.status < 400 or answer.status == 503
                            elif name == "stranger":
                                assert answer.status == 401, (method, target)
                            else:
                                may = expected(User(name, ()), permission, bucket)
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
            token, token_hash = logins.generate_token()
            node.users.put(
                replace(node.users.account("admin"), admin=(b"s*", spare), write=(b"*",), token=token_hash)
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

            for route in [candidate for candidate in Route if "{bucket}" in candidate.template]:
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
