"""MOVE and COPY into another database: concurrent clients, failures, permissions and limits."""

from __future__ import annotations

import asyncio

import pytest

from sadik.commands.handlers.keyspace.transfers import TransferEnd
from sadik.features.access.users import Account
from tests.api.resp_harness import Harness
from tests.api.resp_node import configuration, running
from tests.commands.nodes import BUCKETS, OK, serving
from tests.node.cluster import run
from tests.rdb.samples import LATER_MS


def inject_before(monkeypatch, step: str, events: list) -> None:
    """Run the next of the events, if any is left, before each call of this step of a transfer."""
    original = getattr(TransferEnd, step)

    async def delayed(*arguments, **options):
        if events:
            await events.pop(0)()
        return await original(*arguments, **options)

    monkeypatch.setattr(TransferEnd, step, delayed)


@pytest.mark.parametrize("bucket", BUCKETS)
def test_no_write_during_a_move_is_lost(bucket, monkeypatch):
    async def scenario():
        async with serving(3, bucket) as nodes:
            mover, writer, target_reader = (nodes.caller(name) for name in nodes.names)
            await target_reader("SELECT", 1)
            await writer.pipeline([["MSET", "a", 0, "b", 0, "c", 0], ["HSET", "h", "f", 1, "g", 2]])
            events = [lambda: writer("INCR", "a")] * 2
            inject_before(monkeypatch, "remove", events)
            assert await mover("MOVE", "a", 1) == 1
            events += [lambda: writer("INCR", "b")] * 5
            assert "remains in the source database" in (await mover("MOVE", "b", 1)).text
            events.append(lambda: writer("MOVE", "c", 2))
            assert await mover("MOVE", "c", 1) == 0
            assert await writer("MGET", "a", "b", "c") == [None, "5", None]
            assert await target_reader("MGET", "a", "b", "c") == ["2", None, None]
            await writer("HPEXPIREAT", "h", LATER_MS, "FIELDS", 1, "g")
            changes = [["HPEXPIREAT", "h", LATER_MS, "FIELDS", 1, "f"], ["HPERSIST", "h", "FIELDS", 1, "g"]]
            events.append(lambda: writer.pipeline(changes))
            assert await mover("MOVE", "h", 1) == 1
            assert await target_reader("HPEXPIRETIME", "h", "FIELDS", 2, "f", "g") == [LATER_MS, -1]
            await writer("XADD", "x", "1-1", "f", "v")
            await writer("XGROUP", "CREATE", "x", "g", 0)
            events.append(lambda: writer("XREADGROUP", "GROUP", "g", "ann", "STREAMS", "x", ">"))
            assert await mover("MOVE", "x", 1) == 1
            assert await target_reader("XPENDING", "x", "g") == [1, "1-1", "1-1", [["ann", "1"]]]
            assert await writer("EXISTS", "x") == 0

    run(scenario())


@pytest.mark.deep
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("step", ["write", "remove"])
def test_a_move_that_fails_keeps_the_key(bucket, step, monkeypatch):
    async def scenario():
        async with serving(3, bucket) as nodes:
            client = nodes.caller("n1")
            await client("SADD", "k", "a", "b")
            assert await client("SADIK.QUORUM", "PR", 2, "PW", 2) == OK
            inject_before(monkeypatch, step, [lambda: nodes.cut_off("n1")])
            failure = await client("MOVE", "k", 1)
            assert ("the move may have been applied" in failure.text) == (step == "remove")
            await nodes.rest()
            counts = await client.pipeline([["SCARD", "k"], ["SELECT", 1], ["SCARD", "k"]])
            assert counts == [2, OK, 2 if step == "remove" else 0]

    run(scenario())


@pytest.mark.usefixtures("quick_passwords")
def test_user_needs_write_permission_for_the_target_database():
    async def scenario():
        async with running(configuration(secret=b"the secret of the nodes")) as world:
            password = await world.server.logins.hash_password(b"a good password")
            world.node.users.put(Account("ann", 0, password=password, write=(b"0", b"2"), read=(b"1",)))
            client = world.connect()
            await client.call(b"AUTH", b"ann", b"a good password")
            await client.call(b"SET", b"k", b"v")
            for line in (b"MOVE k 1", b"COPY k k DB 1"):
                assert (await client.call(*line.split())).startswith(b"-NOPERM")
            assert await client.call(b"MOVE", b"k", b"2") == b":1\r\n"

    asyncio.run(scenario())


def test_a_full_node_moves_keys_but_copies_none(sadik: Harness):
    sadik("SET", "k", "v")
    sadik.world.node.store.memory.note(101 << 20, 100 << 20)
    assert sadik("COPY", "k", "k", "DB", 1).startswith(b"-OOM")
    assert sadik("MOVE", "k", 1) == b":1\r\n"
