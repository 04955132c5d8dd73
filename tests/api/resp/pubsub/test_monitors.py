"""MONITOR: Redis' line format, the commands of all nodes, permissions, and limits."""

from __future__ import annotations

import asyncio
import re
from contextlib import closing

import pytest

from sadik.api.resp.trace_hooks import tap
from sadik.api.traces import TracedRequest
from sadik.comms.messages import Kind
from sadik.features.access.users import Account
from tests.api.cluster_port import slot_cluster
from tests.api.resp_harness import Redis
from tests.api.resp_node import OK, Client, command, configuration, running
from tests.api.typed_replies import words
from tests.node.cluster import run

LINE = re.compile(rb'\+\d+\.\d{6} \[(\d+) (\S+)\] ("[ -~]*")\r\n')
LINES = """
set k v|SETEX k 60 v|Incr n|decrby n 2|zadd z 1 m|get k|incr k|get|nonsense|config get save|ping|echo ''
auth secret|auth default secret|hello 2 auth default secret setname auth|select 3|rpush q a
blpop q 0|select 0
multi|set a 1|eval "redis.call('incr','a') redis.call('get','a')" 1 a|eval "redis.call('del','a')" 1 a|exec
multi|set a 1|select 1|get a|exec|multi|get a|discard|watch a|set a 2|multi|get a|exec|publish c m|dbsize
eval "redis.call('get','a') error('x')" 0|eval "redis.pcall('auth','secret')" 0
"""
SCRIPT = b"return redis.call('incr', KEYS[1])"


def shown(lines: list[bytes]) -> list[str]:
    """Lines without their time and their client's address."""
    parts = [LINE.fullmatch(line).groups() for line in lines]
    return [re.sub(r"127\.0\.0\.1:\d+", "client", b" ".join(part).decode()) for part in parts]


async def monitoring(client: Client) -> Client:
    assert await client.call(b"MONITOR") == OK
    return client


def seen(monitor: Client) -> list[str]:
    return shown([reply for reply in monitor.replies() if reply[1:2].isdigit() and reply[:1] == b"+"])


@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_lines_are_those_of_redis(redis_7_2: Redis, port_of_redis_7_2: int, protocol: bytes) -> None:
    commands = [words(line) for line in LINES.strip().replace("\n", "|").split("|")]
    commands += [[b"set", b"k", bytes(range(256))], [b"sadd", b"s", *(b"%d" % n for n in range(1100))]]
    commands += [[b"spop", b"s", b"1090"], [b"echo", b"end"]]
    with closing(Redis(port_of_redis_7_2)) as monitor:
        monitor("HELLO", protocol)
        monitor("MONITOR")
        redis_7_2.pipeline(commands)
        theirs = [monitor.reply()]
        while b'"end"' not in theirs[-1]:
            theirs.append(monitor.reply())

    async def scenario() -> list[str]:
        async with running() as world:
            client, monitor = world.connect(), world.connect()
            await monitor.call(b"HELLO", protocol)
            await monitoring(monitor)
            client.send(*(command(*arguments) for arguments in commands))
            await client.wait(len(commands))
            await world.settle()
            return seen(monitor)

    assert asyncio.run(scenario()) == shown(theirs)


def test_a_monitor_and_a_trace_end_independently_and_leave_nothing_behind() -> None:
    async def scenario() -> None:
        async with running() as world:
            server, client, traced = world.server, world.connect(), list[TracedRequest]()
            monitor = await monitoring(world.connect())
            with tap(server.batcher, server.executor, traced.extend):
                await client.call(b"GET", b"both")
            await client.call(b"GET", b"monitor")
            await world.settle()
            with tap(server.batcher, server.executor, traced.extend):
                assert (await monitor.call(b"GET", b"k")).startswith(b"-ERR a connection in MONITOR")
                assert b"flags=O" in await client.call(b"CLIENT", b"LIST")
                assert await monitor.call(b"RESET") == b"+RESET\r\n"
                await client.call(b"GET", b"trace")
            assert [request.key for request in traced] == [b"both", b"trace"]
            assert seen(monitor) == ['0 client "GET" "both"', '0 client "GET" "monitor"']
            assert not server.executor.taps
            assert client.connection.buffer.is_fast

    asyncio.run(scenario())


def test_a_tenant_sees_only_its_own_bucket() -> None:
    async def scenario() -> None:
        secret = b"the secret of the nodes"
        async with running(configuration(secret=secret)) as world:
            password = await world.server.logins.hash_password(b"a good password")
            world.node.users.put(Account("ann", 0, password=password, admin=(b"0",)))
            world.node.users.put(Account("bob", 0, password=password, write=(b"carts",)))
            ann, bob, operator, client = (world.connect() for _ in range(4))
            await ann.call(b"AUTH", b"ann", b"a good password")
            for admin in (operator, client):
                await admin.call(b"AUTH", secret)
            await client.call(b"SELECT", b"1")
            await monitoring(ann)
            await bob.call(b"AUTH", b"bob", b"a good password")
            await bob.call(b"SADIK.USE", b"carts")
            assert (await bob.call(b"MONITOR")).startswith(b"-NOPERM")
            assert bob.connection.uses_batch
            client.send(b"GETDEL private\r\nMULTI\r\nSELECT 0\r\nEXEC\r\n")
            await client.wait(6)
            await monitoring(operator)
            await bob.call(b"GET", b"cart")
            await bob.call(b"HELLO", b"3", b"bob", b"a good password")
            await world.settle()
            assert seen(ann) == ['0 client "SELECT" "0"', '0 client "EXEC"']
            assert seen(operator) == [
                '0 carts@client "GET" "cart"',
                '0 carts@client "HELLO" "3" "(redacted)" "(redacted)"',
            ]
            world.node.users.put(Account("ann", 0, password=password, read=(b"0",)))
            await client.call(b"GET", b"later")
            await world.settle()
            assert ann.closed
            assert len(seen(ann)) == 2

    asyncio.run(scenario())


def test_long_commands_are_truncated_and_a_slow_monitor_is_disconnected() -> None:
    async def scenario() -> None:
        limits = {"output_bytes_max": 1 << 20, "output_soft_bytes_max": 1 << 20, "idle_timeout_ms": 1000}
        async with running(configuration(resp=limits)) as world:
            slow, quick = await monitoring(world.connect()), await monitoring(world.connect())
            for _ in range(3):
                world.clock.now_ms += 2000
                quick.connection.on_tick(world.clock.monotonic_ns())
            slow.transport.taking, client = False, world.connect()
            for _ in range(20):
                assert await client.call(b"SET", b"k", b"x" * 100_000, b"EX", b"9") == OK
            await client.call(
                b"EVAL", b"for i = 1, 99 do redis.call('echo', ARGV[1]) end", b"0", b"x" * 60_000
            )
            await world.settle()
            assert slow.transport.aborted
            assert slow.transport.unsent_max < 2 << 20
            lines = seen(quick)
            assert lines[19].endswith('x... (34474 more bytes)" "... (2 more arguments)"')
            assert lines[26:] == ['0 lua "... (further calls are not shown)"']

    asyncio.run(scenario())


@pytest.mark.parametrize("properties", [b"{}", b'{"consistent": true}'])
def test_each_command_of_each_node_is_shown_once(properties: bytes) -> None:
    """A script runs at its key's coordinator, perhaps several times. The cluster port shows only its node."""

    async def scenario() -> None:
        async with slot_cluster(3, engine="log") as cluster:
            await cluster.connect("n1").call(b"SADIK.BUCKET", b"SET", properties)
            await cluster.pass_s(2)
            whole, local = await monitoring(cluster.connect("n1")), await monitoring(cluster.client("n1"))
            for name in cluster.names:
                client = cluster.connect(name)
                script = command(b"EVAL", SCRIPT, b"1", b"n")
                client.send(script, b"MULTI\r\n", script, b"EXEC\r\nGET n\r\nBLPOP q 0\r\n")
                assert (await client.wait(5))[0].startswith(b":")
                await cluster.pass_s(0.1)
            called = [f'0 client "EVAL" "{SCRIPT.decode()}" "1" "n"', '0 lua "incr" "n"']
            per_node = [*called, '0 client "MULTI"', *called, '0 client "EXEC"']
            per_node += ['0 client "GET" "n"', '0 client "BLPOP" "q" "0"']
            assert (seen(whole), seen(local)) == (per_node * 3, per_node)
            whole.transport.abort()
            await cluster.pass_s(0.1)
            assert [bool(instance.server.executor.taps) for instance in cluster.running.values()] == [
                True,
                False,
                False,
            ]

    run(scenario())


def test_monitoring_resumes_after_a_network_partition_and_counts_dropped_lines() -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            monitor, client = await monitoring(cluster.connect("n1")), cluster.connect("n2")
            await cluster.isolate("n2")
            assert client.connection.uses_batch
            await cluster.heal()
            await cluster.pass_s(1)
            peers = cluster.node("n2").peers
            send = peers.send
            peers.send = lambda node, kind, *rest: kind != Kind.MONITORED and send(node, kind, *rest)
            for _ in range(2):
                await client.call(b"PING")
            peers.send = send
            await client.call(b"TIME")
            await cluster.pass_s(0.1)
            assert seen(monitor) == ['0 sadik:0 "... (2 commands are not shown)"', '0 client "TIME"']

    run(scenario())
