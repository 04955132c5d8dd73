"""The commands of a pipeline take effect in order, even if their keys have different leaders."""

from __future__ import annotations

import asyncio

import pytest

from sadik.features.consistent.term import Term
from tests.api.resp_node import OK, bulk, command
from tests.features.consistent.harness import (
    bucket_at,
    call,
    partition_of,
    replicas_of,
    strong_cluster,
    term_of,
)
from tests.node.cluster import run

pytestmark = pytest.mark.usefixtures("spread_owners")

WRITES = (
    "SET D new",
    "HSET D f new",
    "RPUSH D new",
    "MSET D new {D}2 new",
    "EVAL S 1 D",
    "MULTI;INCR D;EXEC",
)
UNLOCKS = ("DEL L", "GETDEL L")
SCRIPT = b"return redis.call('set', KEYS[1], 'new')"


def key_of(cluster, leader, prefix):
    keys = (b"%b%d" % (prefix, number) for number in range(999))
    return next(key for key in keys if replicas_of(cluster, key)[0] == leader)


def pipeline(cluster, name, text, data, lock):
    """Send commands as one pipeline. Returns a task that waits for their replies."""
    client, commands = cluster.connect(name), [words.split() for words in text.encode().split(b";")]
    names = {b"D": data, b"{D}2": b"{%b}2" % data, b"L": lock, b"S": SCRIPT}
    client.send(b"".join(command(*[names.get(word, word) for word in words]) for words in commands))
    return asyncio.ensure_future(client.wait(len(commands)))


def pause_elections(cluster, key, monkeypatch):
    """The partition of a key has no leader until the patch is undone."""
    for name in cluster.names:
        monkeypatch.setattr(bucket_at(cluster, name), "_may_elect", lambda: False)
    term_of(cluster, key).retire()


@pytest.mark.parametrize("fault", ["slow disks", "no owner"])
@pytest.mark.parametrize("asked", ["n1", "n2", "n3"])
def test_an_unlock_does_not_overtake_the_write_before_it(asked, fault, monkeypatch):
    async def scenario():
        async with strong_cluster(3, n=1, engine="log") as cluster:
            for number, write in enumerate(WRITES):
                data, lock = key_of(cluster, "n1", b"d%d-" % number), key_of(cluster, "n2", b"l")
                assert await call(cluster, "n2", "SET", lock, "held") == OK
                with monkeypatch.context() as patch:
                    if fault == "no owner":
                        pause_elections(cluster, data, patch)
                    else:
                        patch.setattr(cluster.running["n1"].worker, "delay_s", 0.3)
                    replies = pipeline(cluster, asked, f"{write};{UNLOCKS[number % 2]}", data, lock)
                    await cluster.pass_s(0.2)
                    assert await call(cluster, "n2", "GET", lock) == bulk(b"held"), write
                assert not [reply for reply in await replies if reply.startswith(b"-")]
                assert await call(cluster, "n3", "EXISTS", data, lock) == b":1\r\n"

    run(scenario())


@pytest.mark.parametrize("asked", ["n1", "n2", "n3"])
def test_a_read_keeps_its_place_between_a_lock_and_its_release(asked):
    async def scenario():
        async with strong_cluster(3, n=1, engine="log") as cluster:
            data, lock = key_of(cluster, "n1", b"d"), key_of(cluster, "n2", b"l")
            cluster.running["n2"].worker.delay_s = 0.3
            replies = pipeline(cluster, asked, "SET L held NX;GET D", data, lock)
            await cluster.pass_s(0.1)
            assert await call(cluster, "n1", "SET", data, "before the lock") == OK
            assert await replies == [OK, bulk(b"before the lock")]

            cluster.running["n2"].worker.delay_s, cluster.running["n1"].worker.delay_s = 0, 0.3
            slow = asyncio.ensure_future(call(cluster, "n1", "SET", data, "slow"))
            await cluster.pass_s(0.01)
            replies = pipeline(cluster, asked, "GET D;DEL L", data, lock)
            await cluster.pass_s(0.1)
            assert await call(cluster, "n2", "GET", lock) == bulk(b"held")
            assert (await slow, await replies) == (OK, [bulk(b"slow"), b":1\r\n"])

    run(scenario())


def test_one_leader_keeps_the_order_across_its_terms():
    """The lock's majority responds, and the data's majority does not."""

    async def scenario():
        async with strong_cluster(3, n=2, peers={"peer_timeout_ms": 1500}) as cluster:
            keys = [b"%d" % number for number in range(99)]
            data, lock = (
                next(key for key in keys if replicas_of(cluster, key) == ["n1", other])
                for other in ("n2", "n3")
            )
            assert await call(cluster, "n1", "SET", lock, "held") == OK
            cluster.cut("n1", "n2")
            replies = pipeline(cluster, "n3", "SET D new;DEL L", data, lock)
            await cluster.pass_s(0.2)
            assert await call(cluster, "n1", "GET", lock) == bulk(b"held")
            replies.cancel()

    run(scenario())


def test_a_write_that_needs_its_handler_is_stored_no_later_than_the_next_one(monkeypatch):
    """A kernel does DEL, and leaves an HSET of a key that was a string to the handler."""
    write, entries = Term.write, []

    def recording_write(term, batch, *rest, **named):
        entries.append(b"".join(batch.name(i) for i in range(batch.count) if batch.set(i)) if batch else b"")
        write(term, batch, *rest, **named)

    async def scenario():
        async with strong_cluster(1, n=1) as cluster:
            await call(cluster, "n1", "SET", "lock", "held")
            await call(cluster, "n1", "HSET", "data", "f", "1")
            monkeypatch.setattr(Term, "write", recording_write)
            await pipeline(cluster, "n1", "SET D new;DEL L", b"data", b"lock")
            assert b"data" in entries[0]

    run(scenario())


@pytest.mark.parametrize(
    ("text", "round_trips"),
    [("SET D 1;INCR D;HSET {D}2 f v;GET D", 2), ("GET D;GET L;EXISTS D;STRLEN L", 2), ("SET D 1;SET L 1", 4)],
)
def test_reads_share_round_trips_and_so_do_the_writes_of_one_slot(text, round_trips):
    async def scenario():
        async with strong_cluster(3) as cluster:
            data, lock = key_of(cluster, "n1", b"d"), key_of(cluster, "n2", b"l")
            assert partition_of(cluster, data) != partition_of(cluster, lock)
            await cluster.pass_s(3)
            cluster.delay = lambda: 0.02
            began = cluster.loop.time()
            await pipeline(cluster, "n3", text, data, lock)
            assert round((cluster.loop.time() - began) / 0.04) == round_trips

    run(scenario())
