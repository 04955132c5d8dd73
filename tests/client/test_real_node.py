"""The client against a real node process, which checks the assumptions of the fake nodes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator

import pytest

from sadik.client import Client, Limits, ManyFailed, SyncClient
from sadik.client.contexts import covers, seen_by
from sadik.errors import InvalidContext, InvalidRequest, LimitReached, Unavailable, WrongType
from tests.client.fake_nodes import until
from tests.retained import PAYLOAD, raises, retained_payloads
from tests.system.cluster_harness import ClusterNode, lone_node

pytestmark = pytest.mark.deep

MIB = 1 << 20
PEER = ("--peer", "127.0.0.1:0")
"""The nodes of other tests may be using the default peer port."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterNode]:
    """One node for all tests that leave it running; each has a bucket of its own."""
    started = lone_node(tmp_path_factory.mktemp("node") / "data", PEER)
    yield started
    started.kill()


def address(node: ClusterNode) -> str:
    return f"127.0.0.1:{node.resp_port}"


def test_life_cycle_of_a_key(node):
    """Absent, written, overwritten, deleted. Each reply's context covers the previous one."""

    async def scenario() -> None:
        async with Client([address(node)], bucket="life") as client:
            nothing = await client.get("key")
            assert (nothing.value, nothing.context) == (None, b"")
            first = await client.put("key", b"one")
            read = await client.get("key")
            assert (read.values, read.context) == ([b"one"], first)
            second = await client.put("key", b"two", ttl_ms=60_000)
            assert second is not None
            assert covers(second, seen_by(read.context))
            assert not covers(read.context, seen_by(second))
            read = await client.get("key", r=1, pr=1, timeout_ms=5000)
            assert read.siblings[0].expires_at_ms is not None
            assert 0 < read.siblings[0].expires_at_ms - read.siblings[0].stamp_ms <= 60_000
            third = await client.delete("key", w=1, pw=1)
            deleted = await client.get("key")
            assert (deleted.value, deleted.context) == (None, third)

    asyncio.run(scenario())


def test_concurrent_writers_leave_siblings(node):
    """A session that has seen all of them replaces them."""

    async def scenario() -> None:
        async with Client([address(node)], bucket="siblings") as client:
            writers = [client.session() for _ in range(5)]
            answers = [await writer.put("key", b"%d" % number) for number, writer in enumerate(writers)]
            assert [answer is None for answer in answers] == [False, True, True, True, True]
            assert sorted((await client.get("key")).values) == [b"0", b"1", b"2", b"3", b"4"]
            assert await client.put("key", b"merged") is not None
            assert (await writers[0].get("key")).values == [b"merged"]

    asyncio.run(scenario())


def test_keys_and_values_are_any_bytes(node):
    """This includes RESP's own delimiters, and large keys and values."""

    async def scenario() -> None:
        async with Client([address(node)], bucket=b"\x00\r\n\xff") as client:
            key, value = bytes(range(256)), b"$3\r\n\x00\xff\r\n" * 1000
            await client.put(key, value)
            assert (await client.get(key)).value == value
            big = os.urandom(10 * MIB)
            await client.put_many({b"k" * 65535: big, "empty": b""})
            found = await client.get_many([b"k" * 65535, "empty"])
            assert [reply.value for reply in found.values()] == [big, b""]

    asyncio.run(scenario())


def test_many_keys_in_a_pipeline(node):
    """One session writes, reads and replaces thousands of keys, and then concurrent tasks read them."""

    async def scenario() -> None:
        # On a busy machine the node may be silent for a second, and the client would rightly try again.
        limits = Limits(attempt_timeout_ms=10_000, connect_timeout_ms=10_000)
        async with Client([address(node)], bucket="many", limits=limits) as client:
            values = {f"k{number}": b"%d" % number for number in range(3000)}
            assert None not in (await client.put_many(values)).values()
            found = await client.get_many(values)
            assert {key: reply.values for key, reply in found.items()} == {k: [v] for k, v in values.items()}
            assert None not in (await client.put_many(dict.fromkeys(values, b"again"))).values()
            replies = await asyncio.gather(*(client.get(key) for key in list(values)[:500]))
            assert {reply.value for reply in replies} == {b"again"}
            assert client.statistics().retries == 0

    asyncio.run(scenario())


def test_error_replies_of_a_real_node_map_to_exception_classes(node):

    async def scenario() -> None:
        async with Client([address(node)], bucket="refusals") as client:
            context = await client.put("a", b"x")
            assert context is not None
            with pytest.raises(InvalidContext):
                await client.put("a", b"x", context=b"nonsense")
            with pytest.raises(InvalidContext):
                await client.put("b", b"x", context=context)
            with pytest.raises(LimitReached):
                await client.put("a", bytes(17 * MIB))
            with pytest.raises(InvalidRequest):
                await client.get("a", r=2)
            assert (await client.get("a")).value == b"x"

    asyncio.run(scenario())


def test_refused_values_are_freed_without_the_cycle_collector(node):
    async def scenario(blocking: SyncClient) -> None:
        async def put_blocking() -> None:
            blocking.put("a", PAYLOAD + b".", context=b"nonsense")

        async with Client([address(node)], bucket="freed") as client:
            await client.put("a", b"x")
            calls = [
                (InvalidContext, lambda: client.put("a", PAYLOAD + b".", context=b"nonsense")),
                (ManyFailed, lambda: client.put_many({"a": PAYLOAD + b"."}, contexts={"a": b"nonsense"})),
                (WrongType, lambda: client.map("a").set("field", PAYLOAD + b".")),
                (InvalidRequest, lambda: client.set_properties(resolver=PAYLOAD.decode())),
                (InvalidContext, put_blocking),
            ]
            retained = [await retained_payloads(lambda: raises(kind, call())) for kind, call in calls]  # noqa: B023
            assert retained == [0] * len(calls)

    with SyncClient([address(node)], bucket="freed") as blocking:
        asyncio.run(scenario(blocking))


def test_values_for_an_unreachable_node_are_freed_without_the_cycle_collector(tmp_path):
    async def scenario(node: ClusterNode) -> None:
        async with Client([address(node)]) as client:
            node.kill()

            async def put() -> None:
                await raises(Unavailable, client.put("a", PAYLOAD + b".", timeout_ms=100))

            assert await retained_payloads(put) == 0

    node = lone_node(tmp_path / "data", PEER)
    try:
        asyncio.run(scenario(node))
    finally:
        node.kill()


def test_session_continues_after_a_node_restart(tmp_path):
    """Closed connections are replaced, earlier contexts remain valid, and no read is stale."""

    async def scenario() -> None:
        node = lone_node(tmp_path / "data", PEER)
        async with Client([address(node)], bucket="restart") as client:
            await client.put("key", b"before")
            port = node.resp_port
            node.kill()
            # A write sent before the client notices the closed connection would have an unknown outcome.
            await until(lambda: client.statistics().connections == 0)
            with pytest.raises(Unavailable) as caught:
                await client.put("key", b"meanwhile", timeout_ms=200)
            assert caught.value.maybe_applied is False
            node.options = [*PEER, "--resp", f"127.0.0.1:{port}"]
            node.start()
            try:
                assert (await client.get("key")).value == b"before"
                assert await client.put("key", b"after") is not None
                assert (await client.get("key")).values == [b"after"]
            finally:
                node.kill()

    asyncio.run(scenario())


def test_paused_node_makes_a_write_unknown_and_a_read_unavailable(tmp_path):
    """After SIGSTOP there is no reply. The outcome of the write is visible once the node resumes."""

    async def scenario() -> None:
        node = lone_node(tmp_path / "data", PEER)
        try:
            limits = Limits(attempt_timeout_ms=100, connect_timeout_ms=100)
            async with Client([address(node)], bucket="stopped", limits=limits) as client:
                await client.put("key", b"before")
                node.pause()
                with pytest.raises(Unavailable) as caught:
                    await client.put("key", b"unknown", timeout_ms=300)
                assert caught.value.maybe_applied is True
                with pytest.raises(Unavailable, match="did not respond"):
                    await client.get("key", timeout_ms=300)
                node.resume()
                assert (await client.get("key")).values == [b"unknown"]
                await until(lambda: client.statistics().in_flight == 0)
        finally:
            node.kill()

    asyncio.run(scenario())


def test_client_authenticates_with_the_secret(tmp_path):
    """Without the right secret, opening the client fails."""
    (tmp_path / "secret").write_text("correct horse battery\n")
    node = lone_node(tmp_path / "data", [*PEER, "--secret-file", str(tmp_path / "secret")])
    try:
        for secret in (None, "wrong horse battery"):
            with pytest.raises(InvalidRequest):
                SyncClient([address(node)], secret=secret).open()
        with SyncClient([address(node)], bucket="x", secret="correct horse battery") as client:
            client.put("key", b"value")
            assert client.get("key").value == b"value"
    finally:
        node.kill()
