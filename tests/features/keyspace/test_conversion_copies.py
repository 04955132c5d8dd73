"""A conversion copies every value, even if the nodes' views of each other differ."""

from __future__ import annotations

import json

import pytest

from sadik.features.conversions.sender import CopySender
from sadik.node.data import pages
from tests.commands.nodes import Error, Nodes, serving
from tests.features.keyspace.scenarios import begin_slowly, contents, filled, set_properties
from tests.node.cluster import BUCKET, run


async def siblings(caller, key):
    return [value for value, *_ in (await caller("SADIK.GET", key))[1]]


@pytest.mark.parametrize(
    ("seed", "count", "properties"),
    [(102, 3, {"together": True}), (119, 4, {"consistent": True}), (124, 4, {"slots": False})],
)
def test_a_driver_that_has_just_started_keeps_all_keys(seed, count, properties):
    async def scenario():
        async with serving(count, "plain", seed) as nodes:
            before = await filled(nodes, seed)
            await nodes.kill("n1")
            await nodes.restart("n1")
            shown = await set_properties(nodes.caller("n1"), **properties)
            assert {name: shown.get(name, False) for name in properties} == properties
            assert await contents(nodes.caller("n2")) == before

    run(scenario())


def test_no_key_is_lost_if_a_node_starts_during_the_copy():
    async def scenario():
        nodes = Nodes(4, "plain")
        nodes.names.remove("n4")
        await nodes.start()
        await nodes.rest()
        before, driver = await filled(nodes), nodes.node("n2")
        converting = await begin_slowly(nodes, "n2", together=True)
        nodes.cut("n4", "n2")
        await nodes.open("n4")
        await nodes.wait_until(lambda: "n4" in driver.members.present(), "the driver hears of n4")
        await nodes.pass_s(1.5)
        await nodes.heal()
        shown = await converting
        assert not isinstance(shown, Error), shown
        assert await contents(nodes.caller("n4")) == before
        await nodes.close()

    run(scenario())


@pytest.mark.parametrize("victim", [b"string", b"set", b"list"])
def test_the_source_bucket_is_kept_if_its_copy_differs(monkeypatch, victim):
    send = CopySender._send

    def lose_a_key(self, page, window):
        send(self, pages.page_of([item for item in pages.items_of(page) if victim not in item[1]]), window)

    async def scenario():
        async with serving(3, "plain") as nodes:
            before = await filled(nodes)
            monkeypatch.setattr(CopySender, "_send", lose_a_key)
            reply = await set_properties(nodes.caller("n1"), together=True)
            assert f"the copy of key '{victim.decode()}' differs from its source" in reply.text
            await nodes.wait_until(lambda: not nodes.node("n1").buckets.paused, "the conversion has ended")
            assert not nodes.node("n1").buckets.properties(BUCKET).together
            assert await contents(nodes.caller("n2")) == before

    run(scenario())


@pytest.mark.parametrize(("kind", "count"), [("plain", 1), ("exact", 3)])
def test_a_temporarily_unreadable_record_is_not_treated_as_a_missing_key(kind, count, monkeypatch):
    async def scenario():
        async with serving(count, kind) as nodes:
            caller = nodes.caller("n1")
            await caller("SET", "k", "v")
            engine, digest = nodes.node(nodes.preference(b"k")[0]).engine, nodes.digest(b"k")
            scan = type(engine).scan_packed

            def failing_scan(self, *bounds, **options):
                page = scan(self, *bounds, **options)
                is_unreadable = self is engine and digest in page.digests
                return pages.page_of([], page.last)._replace(unreadable=1) if is_unreadable else page

            with monkeypatch.context() as patch:
                patch.setattr(type(engine), "scan_packed", failing_scan)
                await set_properties(caller, together=True)
            await nodes.pass_s(5)
            assert await caller("GET", "k") == "v"

    run(scenario())


def test_keys_and_fields_that_expire_during_the_copies_do_not_fail_the_comparison():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            for number in range(100):
                ttl_ms = 100 + 15 * number
                await caller.pipeline(
                    [
                        ["SET", f"s{number}", 1, "PX", ttl_ms],
                        ["HSET", f"h{number}", "a", 1],
                        ["PEXPIRE", f"h{number}", ttl_ms],
                        ["HSET", "fields", number, 1, "stays", 1],
                        ["HPEXPIRE", "fields", ttl_ms, "FIELDS", 1, number],
                    ]
                )
            nodes.delay = lambda: 0.005
            assert (await set_properties(caller, together=True))["together"]
            await nodes.pass_s(2)
            assert await caller.pipeline([["KEYS", "*"], ["HKEYS", "fields"]]) == [["fields"], ["stays"]]

    run(scenario())


def test_consumer_groups_and_floats_survive_a_conversion():
    writes = [
        *(["XADD", "log", f"{number}-1", "f", number] for number in range(1, 1200)),
        ["XGROUP", "CREATE", "log", "g", 0],
        ["XREADGROUP", "GROUP", "g", "c", "COUNT", 5, "STREAMS", "log", ">"],
        ["XACK", "log", "g", "2-1"],
        ["XGROUP", "CREATE", "empty", "g", "$", "MKSTREAM"],
        ["INCRBYFLOAT", "float", "0.1"],
        ["HINCRBYFLOAT", "hash", "f", "0.25"],
        ["ZINCRBY", "sorted", "0.1", "m"],
        ["ZADD", "sorted", "-0", "zero"],
    ]
    reads = [["XPENDING", "log", "g"], ["XINFO", "GROUPS", "empty"], ["GET", "float"], ["HGETALL", "hash"]]

    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            assert not any(isinstance(reply, Error) for reply in await caller.pipeline(writes))
            before = await caller.pipeline(reads)
            for name in ("together", "consistent"):
                assert (await set_properties(caller, **{name: True}))[name]
                assert await caller.pipeline(reads) == before

    run(scenario())


async def write_survivor(caller, key):
    """Leave a value beside a newer delete that has not seen it."""
    context = await caller("SADIK.PUT", key, "", "first")
    await caller("SADIK.PUT", key, context.encode("latin-1"), "survivor")
    await caller("SADIK.DEL", key, context.encode("latin-1"))
    assert (await siblings(caller, key), await caller("GET", key)) == (["survivor"], None)


@pytest.mark.parametrize("count", [1, 3])
def test_a_value_that_has_survived_a_concurrent_delete_is_kept(count):
    async def scenario():
        async with serving(count, "plain") as nodes:
            caller = nodes.caller("n1")
            await write_survivor(caller, "cart")
            await caller("SADIK.PUT", "session", "", "older")
            await caller("SADIK.PUT", "session", "", "newer", "TTL_MS", 10)
            await nodes.pass_s(0.1)
            assert (await set_properties(caller, together=True))["together"]
            assert [await siblings(caller, key) for key in ("cart", "session")] == [["survivor"], ["older"]]
            assert await caller("MGET", "cart", "session") == [None, None]
            assert (await set_properties(caller, consistent=True))["consistent"]
            assert await caller("MGET", "cart", "session") == ["survivor", None]

    run(scenario())


def test_move_and_copy_do_not_bring_back_a_key_that_redis_clients_see_as_deleted():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await write_survivor(caller, "cart")
            assert await caller.pipeline([["COPY", "cart", "cart", "DB", 1], ["MOVE", "cart", 1]]) == [0, 0]
            assert await siblings(caller, "cart") == ["survivor"]

    run(scenario())


def test_move_works_at_a_node_that_has_just_started():
    async def scenario():
        async with serving(4, "plain") as nodes:
            keys = [f"k{number}" for number in range(8)]
            await nodes.caller("n2").pipeline([["SET", key, key] for key in keys])
            await nodes.kill("n1")
            await nodes.restart("n1")
            caller = nodes.caller("n1")
            assert await caller.pipeline([["MOVE", key, 1] for key in (*keys, "none")]) == [1] * 8 + [0]
            assert (await caller.pipeline([["SELECT", 1], ["MGET", *keys]]))[1] == keys

    run(scenario())


def test_a_strongly_consistent_bucket_gets_the_value_that_the_resolver_chose():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await set_properties(caller, resolver="greatest")
            await caller.pipeline([["SADIK.PUT", "most", "", value] for value in (9, 2)])
            assert (await set_properties(caller, consistent=True, resolver=None))["consistent"]
            assert await caller("GET", "most") == "9"

    run(scenario())


@pytest.mark.parametrize("limit", [{"siblings_max": 1}, {"lww": True}])
def test_a_limit_on_siblings_does_not_stop_the_copy(limit):
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller.pipeline([["SADIK.PUT", "two", "", value] for value in "ab"])
            shown = await set_properties(caller, together=True, **limit)
            assert shown | limit == shown
            assert json.loads(await nodes.caller("n3")("SADIK.BUCKET", "GET")) == shown
            assert await caller("GET", "two") == "b"

    run(scenario())


def test_a_collection_whose_head_and_elements_are_on_different_replicas_is_kept():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller("SADD", "set", "m")
            await nodes.pass_s(1)
            head = nodes.digest(b"set")
            for name in nodes.names:
                store = nodes.node(name).store
                entries = store.engine.scan(b"", b"\xff" * 16, 100)
                store.remove([entry for entry in entries if (entry.digest == head) == (name == "n3")])
            assert (await set_properties(caller, together=True))["together"]
            assert await caller("SMEMBERS", "set") == ["m"]

    run(scenario())


@pytest.mark.parametrize("words", [["SADIK.PUT", "new"], ["SADIK.DEL"]])
@pytest.mark.parametrize("properties", [{"slots": False, "tags": True}, {"together": True}])
def test_a_context_from_before_a_conversion_is_refused(properties, words):
    """A key without braces keeps its digest when its bucket gets tags."""

    async def scenario():
        async with serving(3, "plain") as nodes:
            caller, (name, *value) = nodes.caller("n1"), words
            await set_properties(caller, slots=False)
            context = await caller("SADIK.PUT", "k", "", "old")
            await set_properties(caller, **properties)
            refusal = await caller(name, "k", context, *value)
            assert isinstance(refusal, Error)
            assert "context" in refusal.text
            await caller(name, "k", (await caller("SADIK.GET", "k"))[0], *value)
            assert await siblings(caller, "k") == value

    run(scenario())
