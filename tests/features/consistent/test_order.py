"""The commands of a pipeline take effect in their order, also if their keys have different owners."""

from __future__ import annotations

import asyncio

import pytest

from sadik.features.consistent.term import Term
from tests.api.resp_node import OK, bulk, command
from tests.features.consistent.stories import (
    bucket_at,
    call,
    exact_cluster,
    partition_of,
    replicas_of,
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


def key_of(one, owner, prefix):
    keys = (b"%b%d" % (prefix, number) for number in range(999))
    return next(key for key in keys if replicas_of(one, key)[0] == owner)


def pipeline(one, name, text, data, lock):
    """Send commands together. Gives the task of their replies."""
    client, commands = one.connect(name), [words.split() for words in text.encode().split(b";")]
    names = {b"D": data, b"{D}2": b"{%b}2" % data, b"L": lock, b"S": SCRIPT}
    client.send(b"".join(command(*[names.get(word, word) for word in words]) for words in commands))
    return asyncio.ensure_future(client.wait(len(commands)))


def pause_elections(one, key, monkeypatch):
    """The partition of a key has no owner until the patch is undone."""
    for name in one.names:
        monkeypatch.setattr(bucket_at(one, name), "_may_elect", lambda: False)
    term_of(one, key).retire()


@pytest.mark.parametrize("trouble", ["slow disks", "no owner"])
@pytest.mark.parametrize("asked", ["n1", "n2", "n3"])
def test_an_unlock_does_not_overtake_the_write_before_it(asked, trouble, monkeypatch):
    async def story():
        async with exact_cluster(3, n=1, engine="log") as one:
            for number, write in enumerate(WRITES):
                data, lock = key_of(one, "n1", b"d%d-" % number), key_of(one, "n2", b"l")
                assert await call(one, "n2", "SET", lock, "held") == OK
                with monkeypatch.context() as patch:
                    if trouble == "no owner":
                        pause_elections(one, data, patch)
                    else:
                        patch.setattr(one.lives["n1"].worker, "delay_s", 0.3)
                    replies = pipeline(one, asked, f"{write};{UNLOCKS[number % 2]}", data, lock)
                    await one.pass_s(0.2)
                    assert await call(one, "n2", "GET", lock) == bulk(b"held"), write
                assert not [reply for reply in await replies if reply.startswith(b"-")]
                assert await call(one, "n3", "EXISTS", data, lock) == b":1\r\n"

    run(story())


@pytest.mark.parametrize("asked", ["n1", "n2", "n3"])
def test_a_read_keeps_its_place_between_a_lock_and_its_release(asked):
    async def story():
        async with exact_cluster(3, n=1, engine="log") as one:
            data, lock = key_of(one, "n1", b"d"), key_of(one, "n2", b"l")
            one.lives["n2"].worker.delay_s = 0.3
            replies = pipeline(one, asked, "SET L held NX;GET D", data, lock)
            await one.pass_s(0.1)
            assert await call(one, "n1", "SET", data, "before the lock") == OK
            assert await replies == [OK, bulk(b"before the lock")]

            one.lives["n2"].worker.delay_s, one.lives["n1"].worker.delay_s = 0, 0.3
            slow = asyncio.ensure_future(call(one, "n1", "SET", data, "slow"))
            await one.pass_s(0.01)
            replies = pipeline(one, asked, "GET D;DEL L", data, lock)
            await one.pass_s(0.1)
            assert await call(one, "n2", "GET", lock) == bulk(b"held")
            assert (await slow, await replies) == (OK, [bulk(b"slow"), b":1\r\n"])

    run(story())


def test_one_owner_keeps_the_order_of_its_terms():
    """The lock's majority is there, and the data's majority does not answer."""

    async def story():
        async with exact_cluster(3, n=2, peers={"peer_timeout_ms": 1500}) as one:
            keys = [b"%d" % number for number in range(99)]
            data, lock = (
                next(key for key in keys if replicas_of(one, key) == ["n1", other]) for other in ("n2", "n3")
            )
            assert await call(one, "n1", "SET", lock, "held") == OK
            one.cut("n1", "n2")
            replies = pipeline(one, "n3", "SET D new;DEL L", data, lock)
            await one.pass_s(0.2)
            assert await call(one, "n1", "GET", lock) == bulk(b"held")
            replies.cancel()

    run(story())


def test_a_write_that_needs_its_handler_is_stored_no_later_than_the_next_one(monkeypatch):
    """A kernel does DEL, and leaves an HSET of a key that was a string to the handler."""
    write, entries = Term.write, []

    def noted(term, batch, *rest, **named):
        entries.append(b"".join(batch.name(i) for i in range(batch.count) if batch.set(i)) if batch else b"")
        write(term, batch, *rest, **named)

    async def story():
        async with exact_cluster(1, n=1) as one:
            await call(one, "n1", "SET", "lock", "held")
            await call(one, "n1", "HSET", "data", "f", "1")
            monkeypatch.setattr(Term, "write", noted)
            await pipeline(one, "n1", "SET D new;DEL L", b"data", b"lock")
            assert b"data" in entries[0]

    run(story())


@pytest.mark.parametrize(
    ("text", "round_trips"),
    [("SET D 1;INCR D;HSET {D}2 f v;GET D", 2), ("GET D;GET L;EXISTS D;STRLEN L", 2), ("SET D 1;SET L 1", 4)],
)
def test_reads_go_together_and_so_do_the_writes_of_one_slot(text, round_trips):
    async def story():
        async with exact_cluster(3) as one:
            data, lock = key_of(one, "n1", b"d"), key_of(one, "n2", b"l")
            assert partition_of(one, data) != partition_of(one, lock)
            await one.pass_s(3)
            one.delay = lambda: 0.02
            began = one.loop.time()
            await pipeline(one, "n3", text, data, lock)
            assert round((one.loop.time() - began) / 0.04) == round_trips

    run(story())
