"""Fuzzing of the server's protocol objects, on a whole in-memory node.

Many clients send, in the same turns, commands from the whole table with odd arguments, valid or mutated, and
split into pieces. The parser is the oracle for how many commands a client has sent and how its input ends
(``kernels/test_resp_hostile.py`` checks it against its Python reference). That many well-formed replies must
arrive, followed by the protocol error if there is one. Meanwhile an ordinary client is unaffected, and no
memory is retained once the hostile clients have disconnected.
"""

from __future__ import annotations

import asyncio
import gc
import os
import random
import time
import tracemalloc
from collections import defaultdict, deque

import pytest

from sadik.api.resp.commands import table
from sadik.commands.core.glob import PATTERN_BYTES_MAX
from sadik.kernels.native import resp as native
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.outside import EPOCH_MS
from tests.api.resp_node import (
    OK,
    Client,
    HandWorker,
    World,
    bulk,
    command,
    compact,
    configuration,
    start_world,
)
from tests.clocks import HandClock
from tests.hostile import no_logged_errors
from tests.kernels.fuzz_resp import Limits, cut, damage, mixed_case, one_command, run, word

MIB = 1 << 20
CLIENTS = 40
CHANNELWISE = tuple(name for name, row in table.COMMANDS.items() if row.changes_subscriptions)
REFUSALS = (b"failed on this connection", b"not allowed inside a transaction")
SECRET = b"sixteen bytes or more"
LIMITS = Limits(bulk_bytes_max=64 << 10, request_bytes_max=128 << 10, arguments_max=1000)
# A blocking command has no reply to count, and a published message would be counted as a reply.
PUSHING = {b"publish", b"spublish", b"monitor"}
NAMES = sorted({name for name, row in table.COMMANDS.items() if "blocking" not in row.flags} - PUSHING)
# Without REPLY, SKIP and KILL: silence would leave nothing to count, and a killed client cannot answer.
WORDS = (
    *(b"0", b"1", b"-1", b"2", b"3", b"15", b"16", b"9223372036854775807", b"9223372036854775808", b"1e3"),
    *(b"18446744073709551615", b"-9223372036854775809", b"", b"*", b"[", b"a*[^b-", b"k", b"other", b"NaN"),
    *(b"EX", b"PX", b"EXAT", b"PXAT", b"NX", b"XX", b"GT", b"LT", b"GET", b"KEEPTTL", b"PERSIST", b"MATCH"),
    *(b"COUNT", b"TYPE", b"string", b"ASYNC", b"SYNC", b"ID", b"INFO", b"LIST", b"SETNAME", b"GETNAME"),
    *(b"SETINFO", b"LIB-NAME", b"NO-EVICT", b"ON", b"OFF", b"DOCS", b"GETKEYS", b"RESETSTAT", b"maxmemory"),
    *(b"AUTH", b"default", b"W", b"R", b"TTL_MS", b"TIMEOUT_MS", b"PW", b"\xff\x00\r\n", b"x" * 300),
)


def conversation(rng: random.Random) -> bytes:
    """The input of one client, before it is cut into pieces."""
    parts = []
    for _ in range(rng.randrange(1, 8)):
        if rng.random() < 0.25:
            parts.append(one_command(rng))
        else:
            arguments = [
                rng.choice(WORDS) if rng.random() < 0.97 else word(rng) for _ in range(rng.randrange(6))
            ]
            parts.append(command(mixed_case(rng, rng.choice(NAMES)), *arguments))
    data = b"".join(parts)
    for _ in range(rng.choice((0, 0, 0, 1, 2))):
        data = damage(rng, data)
    return data


def expected_end(data: bytes, given: list[bytes], *, authenticated: bool) -> tuple[int, bytes | None]:
    """The number of replies that must come, and the last one where it is a protocol error.

    The replies ``given`` so far show which commands were refused because of an earlier one.
    """
    *events, end = run(native, LIMITS._replace(authenticated=authenticated, batched=False), [data])
    replies, subscribed = 0, defaultdict(set)
    for event in events:
        name = event[0].lower()
        # Subscription commands reply once per channel. One overlong pattern refuses the whole command.
        refused = name == b"psubscribe" and max(map(len, event[1:]), default=0) > PATTERN_BYTES_MAX
        refused |= replies < len(given) and any(text in given[replies] for text in REFUSALS)
        per_channel = authenticated and name in CHANNELWISE and not refused
        channels = event[1:] if per_channel else []
        if per_channel and b"un" in name:
            # Without arguments, it answers for each subscription.
            known = subscribed[name.replace(b"un", b"")]
            channels = channels or [*known]
            known.difference_update(channels)
        elif per_channel:
            subscribed[name].update(channels)
        elif name == b"reset" and len(event) == 1:
            subscribed.clear()
        replies += max(1, len(channels))
        if name == b"quit" and table.COMMANDS[b"quit"].arity_fits(len(event)):
            return replies, None
    if isinstance(end, str) and end:
        return replies + 1, b"-ERR " + end.encode("utf-8", "surrogateescape") + b"\r\n"
    return replies, None


async def attack(world: World, seed: int, ordinary: Client, *, authenticated: bool) -> None:
    """One round: the clients connect together, send their input, and disconnect."""
    rng = random.Random(seed)
    clients = [(world.connect(), conversation(rng)) for _ in range(CLIENTS)]
    pieces = [(client, piece) for client, data in clients for piece in cut(rng, data)]
    if rng.random() < 0.5:
        # Interleave the pieces of all clients, keeping each client's own in order.
        queues: dict[int, deque[bytes]] = {id(client): deque() for client, _ in clients}
        for client, piece in pieces:
            queues[id(client)].append(piece)
        order = [client for client, _ in pieces]
        rng.shuffle(order)
        pieces = [(client, queues[id(client)].popleft()) for client in order]
    for number, (client, piece) in enumerate(pieces):
        await client.wait_until_read()
        client.send(piece)
        if number % 16 == 0:
            await asyncio.sleep(0)
    key, value = b"ordinary:%d" % seed, rng.randbytes(20)
    assert await ordinary.call(b"SET", key, value) == OK
    for client, data in clients:
        replies = client.replies()
        count, error = expected_end(data, replies, authenticated=authenticated)
        while len(replies) < count and not client.closed:
            replies = await client.wait(len(replies) + 1)
            count, error = expected_end(data, replies, authenticated=authenticated)
        assert len(replies) == count, (seed, data, replies)
        if error is not None:
            assert replies[-1].split(b"'")[0] == error.split(b"'")[0], (seed, data)
            assert client.closed
    await world.settle()
    for client, data in clients:
        replies = client.replies()
        assert len(replies) == expected_end(data, replies, authenticated=authenticated)[0], (seed, data)
        assert not client.transport.received, (seed, data, client.transport.received)
        assert not client.transport.aborted, (seed, data)
        client.shut_writing()
    await world.settle()
    assert all(client.connection.lost for client, _ in clients)
    assert len(world.server.sessions()) == 1
    # The clients also send FLUSHALL, so the key may be missing, but never damaged.
    assert await ordinary.call(b"GET", key) in (bulk(value), b"$-1\r\n")
    assert await ordinary.call(b"FLUSHALL") == OK
    while compact(world.node):
        pass


async def campaign(inputs: int, first_seed: int, *, secret: bytes | None) -> int:
    """Run many rounds against one node, and return its memory growth in bytes over the second half."""
    failures: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
    config = configuration(
        resp={
            "bulk_bytes_max": LIMITS.bulk_bytes_max,
            "request_bytes_max": LIMITS.request_bytes_max,
            "arguments_max": LIMITS.arguments_max,
            "batch_operations_max": 32,
            "batch_bytes_max": 128 << 10,
        },
        storage={"engine": "memory", "compaction_bytes_per_second": 0},
        limits={"value_bytes_max": 60_000},
        secret=secret,
    )
    clock = HandClock(EPOCH_MS)
    world = await start_world(config, files=SimFiles(), clock=clock, worker=HandWorker(), seed=1)
    ordinary = world.connect()
    if secret is not None:
        assert await ordinary.call(b"AUTH", secret) == OK
    rounds = max(2, inputs // CLIENTS)
    settled = 0
    try:
        for number in range(rounds):
            began = time.monotonic()
            with no_logged_errors():
                await attack(world, first_seed + number, ordinary, authenticated=secret is None)
            assert time.monotonic() - began < 30, f"seed {first_seed + number} takes too long"
            clock.now_ms += 10
            if number in (rounds // 2, rounds - 1):
                gc.collect()
                traced = tracemalloc.get_traced_memory()[0]
                settled = settled or traced
        assert not failures, failures
        return traced - settled
    finally:
        await world.server.stop(0)
        await world.node.close()


@pytest.mark.parametrize("secret", [None, SECRET], ids=["open", "strangers"])
def test_hostile_conversations_are_answered_one_by_one(secret: bytes | None) -> None:
    """A few thousand of them; ``make torture`` runs a million."""
    asyncio.run(campaign(1600 if secret is None else 800, 1, secret=secret))


@pytest.mark.torture
@pytest.mark.timeout(7200)
def test_million_hostile_conversations(capsys: pytest.CaptureFixture[str]) -> None:
    """No crash, no hang, no reply too many or too few, and no memory kept."""
    inputs = int(os.environ.get("TEST_INPUTS", "1000000"))
    began = time.monotonic()
    tracemalloc.start()
    grown = asyncio.run(campaign(inputs // 50, 1_000_000, secret=None))
    tracemalloc.stop()
    asyncio.run(campaign(inputs - inputs // 50 - inputs // 10, 2_000_000, secret=None))
    asyncio.run(campaign(inputs // 10, 3_000_000, secret=SECRET))
    with capsys.disabled():
        print(f"\n{inputs} conversations in {time.monotonic() - began:.0f} s, memory grew by {grown} bytes")
    assert grown < MIB
