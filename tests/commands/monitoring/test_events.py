"""Keyspace notifications: the events of a real Redis, once each, at any node."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from functools import partial

import pytest

from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.monitoring.event_rules import COMPOSED, RULES
from sadik.features.access.users import Account
from sadik.node.quorums.options import DEFAULT
from tests.api.cluster_port import keys_at, slot_cluster
from tests.api.resp_harness import SERVERS, Redis, decode, encode_words, running_redis
from tests.commands.nodes import BUCKETS, OK, WAYS, Error, parse, serving
from tests.commands.subscribers import SETTING, received_events, subscriber
from tests.commands.walk import FORMS, Command, Walk, forms_in
from tests.features.processes.scenarios import arrange
from tests.node.cluster import run

EDGES = """
    SET @s 1 | SET @s 1 | GETEX @s PERSIST | GETEX @s EX 9000 | GETEX @s PERSIST | GETEX @s PXAT 1
    SETBIT @s 1 0 | SETBIT @s 1 0 | SETBIT @s 1 1 | MSET @s 1 @s 2 | INCRBY @s 0 | DEL @s @s | RENAME @s @t
    ZADD @z 1 a | ZADD @z 1 a | ZINCRBY @z 0 a | ZADD @z INCR 1 a | RENAME @z @z | ZRANGESTORE @z @t 0 1
    SADD @e a b | SADD @e a | SADD @f a | SMOVE @e @f a | SMOVE @e @e b | SMOVE @e @f b | SPOP @f 0 | DEL @f
    RPUSH @l a | LMOVE @l @l LEFT RIGHT | LTRIM @l 0 -1 | SORT @l ALPHA STORE @m | BRPOP @l 1 | LTRIM @m 1 0
    XADD @x 1 a b | XADD @x MAXLEN 1 2 a b | XADD @x MAXLEN 0 3 a b | XADD @x MAXLEN 5 4 a b | XDEL @x 4
"""
NEWER = """
    XGROUP CREATE @x g 0 MKSTREAM | XGROUP CREATE @x g 0 | XADD @x 1 a b | XGROUP CREATECONSUMER @x g a
    XGROUP CREATECONSUMER @x g a | XREADGROUP GROUP g b STREAMS @x > | XREADGROUP GROUP g b STREAMS @x 0
    XCLAIM @x g c 0 1 | XAUTOCLAIM @x g d 0 0 | XACK @x g 1 | XGROUP DELCONSUMER @x g a | XGROUP SETID @x g 0
    XGROUP DELCONSUMER @x g a | XSETID @x 5 | XGROUP DESTROY @x g | XGROUP DESTROY @x g | RENAME @x @y
    XADD @y 6 a b | XGROUP CREATE @y g 0 | XREADGROUP COUNT 9 GROUP g a STREAMS @y > | XDELEX @y ACKED IDS 1 1
    XDELEX @y IDS 1 1 | XACKDEL @y g IDS 1 1 | XACKDEL @y g IDS 1 6 | XDELEX @y IDS 1 9
    HSET @h a 1 b 2 | HEXPIRE @h 900 FIELDS 1 a | HEXPIRE @h 900 NX FIELDS 2 a c | HPERSIST @h FIELDS 2 a b
    HPERSIST @h FIELDS 1 a | HGETEX @h EX 900 FIELDS 1 a | HGETEX @h PERSIST FIELDS 1 a | HGETEX @h FIELDS 1 a
    HSETEX @h EX 900 FIELDS 1 c 1 | HSETEX @h KEEPTTL FIELDS 1 c 2 | HSETEX @h FNX FIELDS 1 c 1
    HSETEX @h PXAT 1 FIELDS 1 c 1 | HGETDEL @h FIELDS 1 a | COPY @h @i DB 1 | HEXPIRE @h 0 FIELDS 1 b
    RESTORE @r 0 PAYLOAD | RESTORE @r 0 PAYLOAD | RESTORE @r 90000 PAYLOAD REPLACE | MOVE @r 1 | MOVE @r 1
    RESTORE @r 0 PAYLOAD | RESTORE @r 1 PAYLOAD REPLACE ABSTTL | MOVE @y 2
    GEOADD @g 1 1 a | GEOADD @g 1 1 a
    GEOADD @g XX 1 2 a | GEORADIUS @g 1 2 9 km | GEORADIUS @g 1 2 9 km STORE @o
    GEORADIUSBYMEMBER @g a 9 km STOREDIST @o | GEOSEARCHSTORE @o @g FROMMEMBER a BYRADIUS 1 m
    GEORADIUS @g 9 9 1 m STORE @o | GEORADIUS @g 9 9 1 m STORE @o
"""
NEW_AND_MISSING = """
    GET @s | SET @s 1 | SET @s 2 | GET @s | MGET @s @t | HGET @h a | HSET @h a 1 | HSET @h b 1 | HGET @h c
    RENAME @h @i | LLEN @l | RPUSH @l a | RPOPLPUSH @l @m | RPUSH @l a | INCR @c | EXISTS @u | COPY @c @d
"""


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    if SERVERS.get("redis-8") is None:
        pytest.skip("Redis 8 is not installed")
    with running_redis(str(tmp_path_factory.mktemp("redis")), SERVERS["redis-8"]) as found:
        yield found


def compare(port: int, letters: str, blocks: list[list[Command]], count: int, bucket: str, tag: str) -> None:
    """Send the blocks in each of the ``WAYS`` in turn. Keys without a tag have several coordinators."""
    expected = []
    with closing(Redis(port)) as redis, closing(Redis(port)) as listener:
        redis("FLUSHALL")
        redis("CONFIG", "SET", SETTING, letters)
        listener("PSUBSCRIBE", "__key*")
        for block in blocks:
            redis.pipeline([*map(encode_words, block), [b"PUBLISH", b"__key", b"end"]])
            messages = iter(lambda: " ".join(parse(listener.reply())[0][2:]), "__key end")
            expected.append([message.removeprefix("__keyevent@0__:") for message in messages])
    assert any(expected)

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            listener = await subscriber(nodes, letters)
            callers = [nodes.caller(name) for name in nodes.names]
            for number, (block, events) in enumerate(zip(blocks, expected, strict=True)):
                way = WAYS[number % len(WAYS)] if tag else "alone"
                way = "alone" if any(words[0] == "MOVE" or "DB" in words for words in block) else way
                keys = [word for words in block for word in words if word.startswith(tag)]
                replies = await callers[number % count].run(way, block, keys)
                # Commands on different keys may run at different nodes.
                order = list if count == 1 or (tag and way != "pipeline") else sorted
                assert order(await received_events(listener)) == order(events), (way, block, replies)

    run(scenario())


CLUSTERS = pytest.mark.parametrize(
    ("count", "bucket", "tag"),
    [(1, "plain", "{t}"), (3, "plain", ""), (3, "exact", "{t}"), (5, "plain", "{t}")],
)


@pytest.mark.deep
@CLUSTERS
def test_random_commands_have_the_events_of_redis(port: int, count: int, bucket: str, tag: str) -> None:
    walk = Walk(random.Random(f"{count}/{bucket}"), list(FORMS), tag)
    compare(port, "EA", [walk.block() for _ in range(1200 // count)], count, bucket, tag)


@pytest.mark.sampled
@pytest.mark.deep
@CLUSTERS
@pytest.mark.parametrize(
    ("letters", "text"),
    [("KEA", EDGES), ("EAnm", NEW_AND_MISSING), ("EA", NEWER)],
    ids=["edges", "nm", "newer"],
)
def test_rare_cases_have_the_events_of_redis(
    port: int, letters: str, text: str, count: int, bucket: str, tag: str
) -> None:
    with closing(Redis(port)) as redis:
        redis("SET", "dumped", "value")
        known = {"PAYLOAD": parse(redis("DUMP", "dumped"))[0]}
    forms = [form.replace("@", tag).split() for form in forms_in(text)]
    compare(port, letters, [[[known.get(word, word) for word in form]] for form in forms], count, bucket, tag)


def test_each_command_that_writes_has_a_rule() -> None:
    rows = [command for row in COMMANDS.values() for command in (row, *row.subcommands)]
    writing = {row.name for row in rows if row.writes and not row.is_script}
    silent = {"flushall", "flushdb", "sadik.exec", "sadik.guard", "xack"}
    assert writing - RULES.keys() - COMPOSED.keys() == silent


@pytest.mark.deep
def test_only_committed_writes_have_events_and_only_once() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, caller = await subscriber(nodes, "E$l"), nodes.caller("n3")
            await nodes.cut_off("n3")
            assert isinstance(await caller("SET", "refused", 1), Error)
            await nodes.caller("n1").pipeline([["RPUSH", number, "a"] for number in range(9)])
            await nodes.heal_behind("n3")
            assert isinstance(await caller("EVAL", "redis.call('set', KEYS[1], 1) error('x')", 1, "k"), Error)
            assert await caller("SADD", "of another class", "a") == 1
            assert await received_events(listener) == []
            # The coordinator is behind for some keys, so their handlers run twice.
            assert [await caller("RPUSH", number, "b") for number in range(9)] == [2] * 9
            assert await caller("RPUSH", "long", *range(2500)) == 2500
            assert await received_events(listener) == [f"rpush {key}" for key in (*range(9), "long")]

    run(scenario())


def test_http_and_waiting_clients_have_events() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, http = await subscriber(nodes, "EA"), nodes.plain("n2")
            written = await http.write(b"0", b"k", b"v", context=None, metadata=b"", options=DEFAULT)
            await http.delete(b"0", b"k", context=written.context, options=DEFAULT)
            assert await nodes.server("n2").find_refused(b"0", [[b"SET", b"line", b"1"]]) is None
            pop = asyncio.create_task(nodes.caller("n1")("BRPOP", "l", 0))
            assert await received_events(listener) == ["set k", "del k", "set line"]
            await nodes.caller("n2")("LPUSH", "l", "a")
            assert await pop == ["l", "a"]
            assert await received_events(listener) == ["lpush l", "rpop l", "del l"]

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(("count", "dead"), [(1, ""), (3, "n2"), pytest.param(5, "", marks=pytest.mark.deep)])
def test_each_key_expires_once(bucket: str, count: int, dead: str) -> None:
    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            listener, caller = await subscriber(nodes, "Ex"), nodes.caller("n1")
            if dead:
                await nodes.kill(dead)
            forms = ["SET @ v", "INCR @", "HSET @ a 1 b 2", "RPUSH @ a", "APPEND @ a"] * 4
            writes = [form.replace("@", str(key)).split() for key, form in enumerate(forms)]
            await caller.pipeline([*writes, *(["PEXPIRE", key, 300] for key in range(20))])
            await caller.pipeline([["SET", "short", "v", "PX", 300], ["DEL", 19], ["PERSIST", 18]])
            assert await received_events(listener, 0.2) == []
            await nodes.pass_s(0.2)
            # These keys are written again before their records are removed.
            await caller.run("alone", writes[:5] * 2)
            assert Counter(await received_events(listener, 4)) == {
                f"expired {key}": 1 for key in (*range(18), "short")
            }

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.deep
def test_fields_expire_once_and_invalidate(bucket: str) -> None:
    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            listener, cache = await subscriber(nodes, "EA"), nodes.caller("n1")
            await cache.run("alone", [["HELLO", 3], ["CLIENT", "TRACKING", "ON"]])
            await cache("HSETEX", "h", "PX", 100, "FIELDS", 2, "a", 1, "b", 1)
            await cache("HSETEX", "h", "PX", 3000, "FIELDS", 2, "c", 1, "d", 1)
            await received_events(listener)
            for length, events in ((4, ["hexpired h"]), (2, ["hexpired h", "del h"])):
                assert await cache("HLEN", "h") == length
                assert await received_events(listener, 2.7) == events
                assert await cache.drain() == [["invalidate", ["h"]]]

    run(scenario())


@pytest.mark.deep
def test_each_evicted_key_is_announced_once_and_invalidated() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, caller, cache = await subscriber(nodes, "Eegx"), nodes.caller("n1"), nodes.caller("n2")
            await caller.pipeline([["SET", key, "v" * 900] for key in range(100)])
            await cache.run("alone", [["HELLO", 3], ["CLIENT", "TRACKING", "ON"], ["EXISTS", *range(100)]])
            assert await caller("CONFIG", "SET", "maxmemory", 50_000, "maxmemory-policy", "allkeys-lru") == OK
            events = await received_events(listener, 3)
            gone = [str(key) for key in range(100) if not await caller("EXISTS", key)]
            assert len(gone) > 30
            assert sorted(events) == sorted(f"evicted {key}" for key in gone)
            assert sorted(await cache.drain()) == sorted(["invalidate", [key]] for key in gone)

    run(scenario())


def test_subscriber_receives_events_only_for_its_buckets() -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            listener = await subscriber(nodes, "K$")
            nodes.server("n1").sessions()[-1].user = Account("ann", 1, read=(b"own",)).user()
            await nodes.caller("n1").pipeline([["SET", "a", 1], ["SADIK.USE", "own"], ["SET", "b", 1]])
            assert await received_events(listener) == ["__keyspace@own__:b set"]

    run(scenario())


def test_the_setting_reaches_a_node_that_was_down_and_survives_restarts() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.kill("n3")
            assert await nodes.caller("n1")("CONFIG", "SET", SETTING, "Exg") == OK
            assert await nodes.caller("n2")("CONFIG", "GET", SETTING) == [SETTING, "gxE"]
            nodes.crash("n1")
            nodes.crash("n2")
            await nodes.rest()
            await nodes.pass_s(2)
            assert await nodes.caller("n3")("CONFIG", "GET", SETTING) == [SETTING, "gxE"]
            assert await nodes.caller("n3")("CONFIG", "SET", SETTING, "") == OK
            assert not any(nodes.node(name).store.changes.has_listeners for name in nodes.names)

    run(scenario())


@pytest.mark.parametrize("portless", [[], ["n3"]])
def test_cluster_client_that_subscribes_at_each_master_receives_an_event_once(portless: list[str]) -> None:
    async def scenario() -> None:
        async with slot_cluster(3, portless=portless) as cluster:
            writer, ordinary = cluster.connect("n1"), cluster.connect("n2")
            masters = {name: cluster.client(name) for name in cluster.names if name not in portless}
            owners = await cluster.client("n1").owners()
            keys = {name: next(keys_at(owners, name)) for name in masters}
            await writer.call(b"CONFIG", b"SET", SETTING.encode(), b"E$")
            for client in (ordinary, *masters.values()):
                await client.call(b"SUBSCRIBE", b"__keyevent@0__:set")
            for key in keys.values():
                await writer.call(b"SET", key, b"1")
            await writer.call(b"PUBLISH", b"__keyevent@0__:set", b"no event")
            await cluster.pass_s(0.1)
            for name, client in masters.items():
                assert [decode(reply)[2] for reply in client.replies()[1:]] == [keys[name], b"no event"]
            assert [decode(reply)[2] for reply in ordinary.replies()[1:]] == [*keys.values(), b"no event"]

    run(scenario())


def test_a_value_that_hides_a_sibling_expires_and_invalidates() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, cache = await subscriber(nodes, "Ex"), nodes.caller("n1")
            await nodes.caller("n2")("SADIK.PUT", "k", "", "older")
            await cache("SADIK.PUT", "k", "", "newer", "TTL_MS", 200)
            await cache.run("alone", [["HELLO", 3], ["CLIENT", "TRACKING", "ON"]])
            assert await cache("GET", "k") == "newer"
            assert await cache.drain() == []
            assert await cache.drain(2.5) == [["invalidate", ["k"]]]
            assert await received_events(listener) == ["expired k"]
            assert await cache("GET", "k") is None
            await nodes.caller("n2")("SET", "k", "again")
            assert await received_events(listener) == []

    run(scenario())


def test_next_leader_announces_keys_that_expire_while_their_leader_is_cut_off() -> None:
    async def scenario() -> None:
        async with serving(3, "exact") as nodes:
            listener = await subscriber(nodes, "Ex")
            await nodes.caller("n1").pipeline([["SET", key, 1, "PX", 100] for key in range(20)])
            await nodes.pass_s(0.6)
            await nodes.cut_off("n2")
            assert Counter(await received_events(listener, 6)) == {f"expired {key}": 1 for key in range(20)}

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
def test_hash_deleted_by_field_expiry_has_no_expired_event(bucket: str) -> None:
    async def scenario() -> None:
        async with serving(1, bucket) as nodes:
            listener, caller = await subscriber(nodes, "Egx"), nodes.caller("n1")
            for key, field_ms in (("ended", 100), ("lasting", 90_000)):
                await caller("HSETEX", key, "PX", field_ms, "FIELDS", 1, "a", 1)
                await caller("PEXPIRE", key, 3000)
            await received_events(listener)
            assert await received_events(listener, 6) == ["del ended", "expired lasting"]

    run(scenario())


def test_operand_of_a_condition_is_not_mistaken_for_an_expiry() -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            listener, caller = await subscriber(nodes, "Eg"), nodes.caller("n1")
            await caller.pipeline([["SET", "a", 1, "IFNE", "ex"], ["SET", "b", 1, "IFNE", "ifeq", "EX", 9]])
            assert await received_events(listener) == ["expire b"]

    run(scenario())


@pytest.mark.deep
def test_a_replica_that_reaches_only_a_fallback_announces_no_old_expiry() -> None:
    async def scenario() -> None:
        async with serving(4, "plain") as nodes:
            keys = [key for key in range(99) if nodes.preference(b"%d" % key)[3] == "n1"]
            listener, caller = await subscriber(nodes, "Ex"), nodes.caller("n2")
            await caller.pipeline([["SET", key, 1, "EX", 4] for key in keys])
            await nodes.pass_s(0.01)
            # Neither the replica nor the fallback gets the renewal.
            hints = nodes.node("n1").hints
            hints.add_sets = lambda owner, items: 0
            await nodes.isolate("n4", "n2", "n3")
            await nodes.pass_s(0.5)
            assert await caller.pipeline([["PERSIST", key] for key in keys]) == [1] * len(keys) != []
            assert await received_events(listener, 6) == []
            del hints.add_sets
            await nodes.heal()
            assert await received_events(listener, 6) == []

    run(scenario())


def test_the_processes_of_a_node_that_is_cut_off_announce_no_old_expiry() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await arrange(nodes, n3=2)
            listener, caller = await subscriber(nodes, "Ex"), nodes.caller("n1")
            await caller.pipeline([["SET", key, 1, "EX", 4] for key in range(20)])
            await nodes.pass_s(0.01)
            await asyncio.gather(*(nodes.isolate(name, "n1", "n2") for name in nodes.names[2:]))
            assert await caller.pipeline([["PERSIST", key] for key in range(20)]) == [1] * 20
            assert await received_events(listener, 5) == []

    run(scenario())


@pytest.mark.parametrize(
    ("write", "prolong", "event"),
    [
        (["SET {} 1 EX 20"], "EXPIRE {} 900", "expired"),
        (["HSET {} a 1", "EXPIRE {} 20"], "PERSIST {}", "expired"),
        (["HSET {} a 1 b 2", "HEXPIRE {} 20 FIELDS 1 a"], "HEXPIRE {} 900 FIELDS 1 a", "hexpired"),
    ],
)
def test_a_node_that_has_missed_a_later_expiry_does_not_announce_the_old_one(write, prolong, event) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, caller = await subscriber(nodes, "Exh"), nodes.caller("n1")
            await caller.pipeline([words.format(key).split() for key in range(40) for words in write])
            await nodes.pass_s(0.01)
            await nodes.cut_off("n2")
            await caller.pipeline([prolong.format(key).split() for key in range(20)])
            await nodes.heal_behind("n2")
            await received_events(listener)
            assert Counter(await received_events(listener, 23)) == {
                f"{event} {key}": 1 for key in range(20, 40)
            }

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
def test_expiry_of_the_last_field_publishes_del_with_only_generic_events(bucket: str) -> None:
    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            listener = await subscriber(nodes, "Eg")
            await nodes.caller("n1")("HSETEX", "h", "PX", 100, "FIELDS", 1, "a", 1)
            assert await received_events(listener, 2.7) == ["del h"]

    run(scenario())


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(
    ("write", "update"),
    [
        ("SET $ 1 PX 200", "PERSIST $"),
        ("SET $ 1 PX 200", "PEXPIRE $ 900000"),
        ("SET $ 1 PX 200", "SET $ 2 XX"),
        ("SET $ 1 PX 200", "DEL $"),
        ("SET $ 1 PX 200", "GETDEL $"),
        ("HSETEX $ PX 200 FIELDS 1 a 1", "HSETEX $ FXX FIELDS 1 a 2"),
        ("HSETEX $ PX 200 FIELDS 1 a 1", "HDEL $ a"),
    ],
)
def test_a_key_updated_just_before_its_expiry_has_no_expiry_event(count, bucket, write, update) -> None:
    """A process can be preempted at any point, so the TTL elapses at each reading of the clock in turn."""
    readings_max = 24

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            listener, caller = await subscriber(nodes, "Ehx"), nodes.caller("n1")
            clocks, readings_left = [running.clock for running in nodes.running.values()], 0

            def read_with_jump(wall_ms) -> int:
                nonlocal readings_left
                readings_left -= 1
                if readings_left == 0:
                    for clock in clocks:
                        clock.offset_ms += 300
                return wall_ms()

            for clock in clocks:
                clock.wall_ms = partial(read_with_jump, clock.wall_ms)
            outcomes = set()
            for number in range(1, readings_max + 1):
                await caller(*write.replace("$", f"k{number}").split())
                await received_events(listener)
                readings_left = number
                was_alive = bool(await caller(*update.replace("$", f"k{number}").split()))
                events = await received_events(listener, 4)
                expiries = [event for event in events if event.startswith(("expired", "hexpired"))]
                assert len(expiries) == (0 if was_alive else 1), number
                outcomes.add(was_alive)
            assert outcomes == {False, True}

    run(scenario())


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_hash_whose_ttl_ends_soon_after_its_last_field_has_the_events_of_that_field(count, bucket) -> None:
    """The field is collected a second after its expiry, when the TTL of the hash has elapsed too."""

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            listener, caller = await subscriber(nodes, "Eghx"), nodes.caller("n1")
            await caller("HSETEX", "h", "PX", 200, "FIELDS", 1, "a", 1)
            await caller("PEXPIRE", "h", 1190)
            await received_events(listener)
            assert await received_events(listener, 6) == ["hexpired h", "del h"]

    run(scenario())


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("field_ttls_ms", [[100], [200], [210], [100, 110], [190, 210], [3000], [190, 3000]])
def test_a_hash_that_expires_together_with_its_fields_ends_with_one_event(count, bucket, field_ttls_ms):
    """Depending on the order, that is the ``del`` after its last field, or its own ``expired``."""

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            listener, caller = await subscriber(nodes, "Eghx"), nodes.caller("n1")
            now_ms = nodes.running["n1"].clock.wall_ms()
            for field, ttl_ms in enumerate(field_ttls_ms):
                await caller("HSETEX", "h", "PXAT", now_ms + ttl_ms, "FIELDS", 1, field, 1)
            await caller("PEXPIREAT", "h", now_ms + 200)
            await received_events(listener)
            events = [event for event in await received_events(listener, 8) if event != "hexpired h"]
            assert events == ["expired h"] or (events == ["del h"] and max(field_ttls_ms) < 200)

    run(scenario())
