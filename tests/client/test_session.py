"""The requests and results of a session: contexts, siblings, options, and per-key failures."""

from __future__ import annotations

import asyncio

import pytest

from sadik.client import Limits, ManyFailed, Reply, Sibling, StaleRead
from sadik.errors import InvalidRequest, LimitReached, TooManyRequests, Unavailable
from tests.client.fake_nodes import (
    KEY,
    NULL,
    QUICK,
    FakeNode,
    bulk,
    client,
    context_of,
    fakes,
    lay_out,
    nothing,
    until,
    values,
)


def test_read_gives_all_siblings_and_their_context():
    """Siblings are ordered newest first, and ``value`` is the newest."""

    async def scenario() -> None:
        context = context_of(KEY, (1, 5))
        async with FakeNode(lambda _: values(context, b"new", b"old", expires_at_ms=77)) as node:
            async with client(node) as reader:
                reply = await reader.get("key", r=2, pr=1)
                assert reply == Reply((Sibling(b"new", 1000, 77), Sibling(b"old", 1000, 77)), context)
                assert (reply.value, reply.values) == (b"new", [b"new", b"old"])
            assert node.commands == [[b"SADIK.GET", KEY, b"R", b"2", b"PR", b"1"]]

    asyncio.run(scenario())


def test_key_without_a_value_has_none_and_its_context():
    """A tombstone still has a context. An expiry of -1 means that the value never expires."""

    async def scenario() -> None:
        async with FakeNode(lambda _: values(context_of(KEY, (1, 5)))) as node, client(node) as reader:
            reply = await reader.get(KEY)
            assert (reply.value, reply.siblings, reply.context) == (None, (), context_of(KEY, (1, 5)))
            node.script = lambda _: values(context_of(KEY, (1, 6)), b"x")
            assert (await reader.get(KEY)).siblings[0].expires_at_ms is None

    asyncio.run(scenario())


def test_write_sends_the_latest_context_of_the_session():
    """It sends a read's context and then the previous write's, so each write replaces exactly its
    predecessor."""

    async def scenario() -> None:
        read, written = context_of(KEY, (1, 5)), context_of(KEY, (1, 6))

        def script(command: list[bytes]) -> bytes:
            return values(read, b"seen") if command[0] == b"SADIK.GET" else bulk(written)

        async with FakeNode(script) as node:
            async with client(node) as writer:
                await writer.get(KEY)
                assert await writer.put(KEY, "text", ttl_ms=100, w=2, pw=1) == written
                assert await writer.delete(KEY, w=3) == written
                assert await writer.put("other", b"first") == written
            assert node.commands[1:] == [
                [b"SADIK.PUT", KEY, read, b"text", b"W", b"2", b"PW", b"1", b"TTL_MS", b"100"],
                [b"SADIK.DEL", KEY, written, b"W", b"3"],
                [b"SADIK.PUT", b"other", b"", b"first"],
            ]

    asyncio.run(scenario())


def test_explicit_context_overrides_that_of_the_session():
    """This includes the empty context, which replaces nothing."""

    async def scenario() -> None:
        own = context_of(KEY, (9, 9))
        async with FakeNode(lambda _: bulk(context_of(KEY, (1, 5)))) as node, client(node) as writer:
            await writer.put(KEY, b"1")
            await writer.put(KEY, b"2", context=own)
            await writer.put(KEY, b"3", context=b"")
            await writer.delete(KEY, context=own)
            await writer.put_many({KEY: b"4", b"other": b"5"}, contexts={KEY: own})
            assert [command[2] for command in node.commands] == [b"", own, b"", own, own, b""]

    asyncio.run(scenario())


def test_write_that_left_siblings_keeps_the_context_of_the_read():
    """A null reply means that there are siblings the session has not seen, and its context must not cover
    them."""

    async def scenario() -> None:
        read = context_of(KEY, (1, 5))
        script = lambda command: values(read, b"seen") if command[0] == b"SADIK.GET" else NULL  # noqa: E731
        async with FakeNode(script) as node, client(node) as writer:
            await writer.get(KEY)
            assert await writer.put(KEY, b"1") is None
            assert await writer.put(KEY, b"2") is None
            assert [command[2] for command in node.commands[1:]] == [read, read]

    asyncio.run(scenario())


def test_sessions_of_a_client_share_no_contexts():
    """Two users of one program: neither's write may cover what only the other has read."""

    async def scenario() -> None:
        read = context_of(KEY, (1, 5))
        script = lambda command: values(read, b"seen") if command[0] == b"SADIK.GET" else NULL  # noqa: E731
        async with FakeNode(script) as node, client(node) as ann:
            await ann.get(KEY)
            bob = ann.session()
            await bob.put(KEY, b"bob's")
            await ann.put(KEY, b"ann's")
            ann.forget(KEY)
            await ann.put(KEY, b"anew")
            assert [command[2] for command in node.commands[1:]] == [b"", read, b""]
            assert node.connected == 1

    asyncio.run(scenario())


def test_stale_read_is_retried_on_another_node():
    """The reply of a replica that lacks the session's own write is discarded."""

    async def scenario() -> None:
        old, new = context_of(KEY, (1, 5)), context_of(KEY, (1, 6))
        behind = FakeNode(lambda command: values(old, b"old") if command[0] == b"SADIK.GET" else bulk(new))
        current = FakeNode(lambda command: values(new, b"new"))
        async with fakes(behind, current):
            lay_out([behind, current], [[0]])
            async with client(behind) as session:
                assert await session.put(KEY, b"new") == new
                for _ in range(5):
                    assert (await session.get(KEY)).value == b"new"
                assert session.statistics().stale == 5
                # A new session has seen nothing, so no reply is stale for it.
                assert (await session.session().get(KEY)).value == b"old"

    asyncio.run(scenario())


def test_read_that_stays_stale_raises_stale_read():
    """Stale data is never returned silently. The error carries the reply, and ``forget`` accepts it."""

    async def scenario() -> None:
        old, new = context_of(KEY, (1, 5)), context_of(KEY, (1, 5), (2, 1))
        nodes = [FakeNode(lambda _: values(new, b"new")) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                assert (await session.get(KEY)).value == b"new"
                for node in nodes:
                    node.script = lambda _: values(old, b"old")
                with pytest.raises(StaleRead, match="older version of this key") as caught:
                    await session.get(KEY, timeout_ms=500)
                assert (caught.value.reply.value, caught.value.maybe_applied) == (b"old", False)
                with pytest.raises(ManyFailed) as many:
                    await session.get_many([KEY, b"unseen"], timeout_ms=500)
                assert isinstance(many.value.failed[KEY], StaleRead)
                assert many.value.done.keys() == {b"unseen"}
                session.forget(KEY)
                assert (await session.get(KEY)).value == b"old"

    asyncio.run(scenario())


def test_non_monotonic_session_accepts_stale_reads():
    """Some programs would rather see something old than an error. Each session decides for itself."""

    async def scenario() -> None:
        nodes = [FakeNode(), FakeNode()]

        def show(timestamp: int) -> None:
            for node in nodes:
                node.script = lambda _: values(context_of(KEY, (1, timestamp)), b"%d" % timestamp)

        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes, monotonic=False) as session:
                strict = session.session(monotonic=True)
                for timestamp in (6, 5):
                    show(timestamp)
                    assert (await session.get(KEY)).value == b"%d" % timestamp
                    if timestamp == 6:
                        await strict.get(KEY)
                with pytest.raises(StaleRead):
                    await strict.get(KEY, timeout_ms=500)

    asyncio.run(scenario())


def test_session_remembers_a_bounded_number_of_keys():
    """The context of the least recently used key is evicted."""

    async def scenario() -> None:
        async with FakeNode(lambda command: bulk(context_of(command[1], (1, 5)))) as node:
            async with client(node, limits=Limits(session_keys_max=2)) as session:
                for key in (b"a", b"b", b"c", b"a", b"c"):
                    await session.put(key, b"x")
            assert [command[2] != b"" for command in node.commands] == [False, False, False, False, True]

    asyncio.run(scenario())


def test_reads_of_a_single_node_are_never_stale():
    """After a restart it drops the actors of its earlier runs, and there is no other replica to lag
    behind."""

    async def scenario() -> None:
        async with FakeNode(lambda _: values(context_of(KEY, (1, 5)), b"old")) as node:
            lay_out([node])
            async with client(node) as session:
                await session.get(KEY)
                node.script = lambda _: values(context_of(KEY, (2, 9)), b"of the next run")
                assert (await session.get(KEY)).value == b"of the next run"
                node.script = lambda _: bulk(context_of(KEY, (3, 12)))
                await session.put(KEY, b"x")
                assert session._contexts.seen(KEY).entries == {3: 12}

    asyncio.run(scenario())


def test_many_keys_are_pipelined_and_returned_in_order():
    """Keys are returned as given, without duplicates. A thousand of them share a few connections."""

    async def scenario() -> None:
        def script(command: list[bytes]) -> bytes:
            key = command[1]
            context = context_of(key, (1, 5))
            return values(context, b"value of " + key) if command[0] == b"SADIK.GET" else bulk(context)

        async with FakeNode(script) as node, client(node) as session:
            keys = [f"k{number}" for number in range(1000)]
            written = await session.put_many({key: key for key in keys})
            assert list(written) == keys
            found = await session.get_many([*keys, "k0", b"bytes"])
            assert list(found) == [*keys, b"bytes"]
            assert all(found[key].value == b"value of " + key.encode() for key in keys)
            assert len(node.commands) == 2001
            assert node.connected <= QUICK.connections_max
            assert await session.get_many([]) == {}
            assert await session.put_many({}) == {}

    asyncio.run(scenario())


def test_batch_failures_are_reported_per_key():
    """The error lists which writes were applied, which were refused, and which have an unknown outcome."""

    async def scenario() -> None:
        def script(command: list[bytes]) -> bytes:
            if command[1] == b"limit":
                return b"-LIMIT too many siblings\r\n"
            if command[1] == b"unknown":
                return b"-UNAVAILABLE 1 of 2; may have been applied\r\n"
            return bulk(context_of(command[1], (1, 5)))

        async with FakeNode(script) as node, client(node) as session:
            with pytest.raises(ManyFailed, match="2 of 3 keys failed; first error: too many") as caught:
                await session.put_many({"limit": b"1", "good": b"2", "unknown": b"3"})
            error = caught.value
            assert error.done == {"good": context_of(b"good", (1, 5))}
            assert isinstance(error.failed["limit"], LimitReached)
            assert isinstance(error.failed["unknown"], Unavailable)
            assert error.maybe_applied is True
            with pytest.raises(ManyFailed) as caught:
                await session.put_many({"limit": b"1", "good": b"2"})
            assert caught.value.maybe_applied is False
            assert len([key for key in node.keys if key == b"unknown"]) == 1

    asyncio.run(scenario())


def test_throttled_request_is_not_retried_on_another_node():
    """The limit applies to the whole cluster, and the error says how long to wait."""

    async def scenario() -> None:
        reply = b"-THROTTLED user 'ann' may make 5 requests per second; try again in 170 ms\r\n"
        async with FakeNode(lambda _: reply) as node, client(node) as session:
            for call in (session.get(KEY), session.counter(KEY).add()):
                with pytest.raises(TooManyRequests) as caught:
                    await call
                assert caught.value.retry_after_ms == 170
            assert len(node.commands) == 2

    asyncio.run(scenario())


def test_invalid_arguments_are_refused_before_anything_is_sent():
    """Keys, values, options and contexts out of range."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node, client(node, limits=Limits(value_bytes_max=10)) as session:
            bad = [
                lambda: session.get(b"x" * 65536),
                lambda: session.get(7),
                lambda: session.get(KEY, r=0),
                lambda: session.get(KEY, r=True),
                lambda: session.get(KEY, timeout_ms=0),
                lambda: session.put(KEY, 7),
                lambda: session.put(KEY, b"x" * 11),
                lambda: session.put(KEY, b"x", ttl_ms=-1),
                lambda: session.put_many({"key": b"1", b"key": b"2"}),
                lambda: session.put_many({"key": b"1"}, contexts={"other": b"x"}),
            ]
            for call in bad:
                with pytest.raises(InvalidRequest):
                    await call()
            assert node.commands == []
            await session.put(KEY, b"x" * 10)

    asyncio.run(scenario())


def test_cancelled_call_leaves_the_connection_in_sync():
    """Its reply arrives later, and must not be given to another call."""

    async def scenario() -> None:
        def reply(key: bytes) -> bytes:
            return values(context_of(key, (1, 1)), key)

        node = FakeNode(lambda command: b"" if command[1] == b"slow" else reply(b"slow") + reply(b"fast"))
        async with node, client(node, limits=Limits(connections_max=1)) as session:
            slow = asyncio.create_task(session.get(b"slow"))
            await until(lambda: node.keys == [b"slow"])
            slow.cancel()
            with pytest.raises(asyncio.CancelledError):
                await slow
            assert session.statistics().in_flight == 1
            assert (await session.get(b"fast")).value == b"fast"
            assert session.statistics().in_flight == 0

    asyncio.run(scenario())


def test_none_as_a_value_and_a_string_as_a_key_list_are_refused():
    """Regression: None, which internally means a delete, was accepted as a value, and a string as a list of
    its characters. Now both are refused before anything is sent."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node, client(node) as writer:
            calls = (
                lambda: writer.put(KEY, None),
                lambda: writer.put_many({KEY: None}),
                lambda: writer.put_many({"other": b"x", KEY: None}),
                lambda: writer.put_many([(KEY, b"x")]),
                lambda: writer.put_many({KEY: b"x"}, contexts="key"),
                lambda: writer.get_many("abc"),
                lambda: writer.get_many(b"abc"),
                lambda: writer.delete_many("abc"),
                lambda: writer.get("\udc80"),
                lambda: writer.get(KEY, timeout_ms="5"),
            )
            for call in calls:
                with pytest.raises(InvalidRequest):
                    await call()
            assert node.commands == []

    asyncio.run(scenario())


def test_delete_many_sends_the_context_of_each_key():

    async def scenario() -> None:
        own = context_of(b"b", (1, 7))
        script = lambda command: bulk(context_of(command[1], (1, 5)))  # noqa: E731
        async with FakeNode(script) as node, client(node) as writer:
            await writer.put("a", b"x")
            gone = await writer.delete_many(["a", "b"], contexts={"b": own}, w=2)
            assert gone == {"a": context_of(b"a", (1, 5)), "b": context_of(b"b", (1, 5))}
            assert node.commands[1:] == [
                [b"SADIK.DEL", b"a", context_of(b"a", (1, 5)), b"W", b"2"],
                [b"SADIK.DEL", b"b", own, b"W", b"2"],
            ]

    asyncio.run(scenario())
