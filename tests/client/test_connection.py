"""One connection: how it begins, and what ends it."""

from __future__ import annotations

import asyncio
import socket
import threading

import pytest

from sadik.client import Client, Limits
from sadik.env import names
from sadik.env.names import SocketAddress
from sadik.errors import InvalidRequest, Unavailable
from tests.client.fake_nodes import (
    KEY,
    NULL,
    FakeNode,
    client,
    context_of,
    fakes,
    lay_out,
    nothing,
    until,
    values,
)


def test_secret_and_bucket_go_with_each_connection():
    """HELLO with the secret, then the bucket; bucket 0 is where connections begin."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node:
            async with Client([node.address], bucket="carts", secret="s3cret") as session:
                await session.get(KEY)
            async with Client([node.address]) as session:
                await session.get(KEY)
            assert node.greetings == [
                [b"HELLO", b"3", b"AUTH", b"default", b"s3cret"],
                [b"SADIK.USE", b"carts"],
                [b"HELLO", b"3"],
            ]

    asyncio.run(scenario())


@pytest.mark.parametrize("refusal", ["NOAUTH wants a password", "WRONGPASS invalid password"])
def test_wrong_secret_is_the_callers_fault(refusal):
    """No second try can help."""

    async def scenario() -> None:
        async with FakeNode() as node:
            node.hello = f"-{refusal}\r\n".encode()
            with pytest.raises(InvalidRequest):
                async with client(node):
                    pass
            assert node.connected == 1

    asyncio.run(scenario())


def test_reply_beyond_the_limit_ends_the_connection():
    """Before memory is taken for it."""

    async def scenario() -> None:
        node, limits = (
            FakeNode(lambda _: b"$1000000000\r\n"),
            Limits(reply_bytes_max=1 << 20, timeout_ms=1000),
        )
        async with node, client(node, limits=limits) as session:
            with pytest.raises(Unavailable, match="larger than the limit of 1048576 bytes"):
                await session.get(KEY)

    asyncio.run(scenario())


def test_nonsense_from_a_node_ends_the_connection_only():
    """A reply that is none, or that nothing was asked for; a write it was the answer to is unknown."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: b"HTTP/1.1 400 Bad Request\r\n"), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                with pytest.raises(Unavailable, match="does not speak the Redis protocol") as caught:
                    await session.put(KEY, b"x")
                assert caught.value.maybe_applied is True
                for number in range(5):
                    await session.get(b"%d" % number)
                nodes[1].script = lambda _: NULL + NULL
                await session.put(b"twice", b"x")
                await until(lambda: nodes[1].connections == 0 or nodes[1].connected > 1)

    asyncio.run(scenario())


def test_cancelled_call_leaves_the_connection_to_the_next():
    """``asyncio.timeout`` around a write: its late answer is not taken for that of the next call."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node, client(node) as session:
            await session.put(KEY, b"0")
            node.reads.clear()
            await session.put(KEY, b"1")  # One more command is read yet.
            for _ in range(3):
                with pytest.raises(TimeoutError) as caught:
                    async with asyncio.timeout(0.01):
                        await session.put(KEY, b"2")
                (note,) = caught.value.__cause__.__notes__
                assert note.startswith("the write may have been applied")
            node.script = lambda command: values(context_of(command[1], (1, 5)), b"of " + command[1])
            node.reads.set()
            assert (await session.get("other")).value == b"of other"
            assert session.statistics().in_flight == 0

    asyncio.run(scenario())


def test_secret_with_a_line_end_is_told_as_such():
    """``open("secret").read()`` has one, and the node's own file does not count it."""

    async def scenario() -> None:
        node = FakeNode(nothing)
        node.hello = b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
        async with node:
            with pytest.raises(
                InvalidRequest, match=r"rejected the secret, which has leading or trailing whitespace$"
            ):
                await Client([node.address], secret="s3cret\n").open()

    asyncio.run(scenario())


def test_name_server_that_takes_longer_than_a_connection_may(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client opens when the name is known at last, and asked for it once."""
    answers = threading.Event()
    asked = []

    def look_up(host: str) -> list[SocketAddress]:
        asked.append(host)
        answers.wait(10)
        return [SocketAddress(socket.AF_INET, ("127.0.0.1", 0))]

    monkeypatch.setattr(names, "look_up", look_up)

    async def scenario() -> None:
        async with FakeNode(nothing) as node:
            there = f"db1.invalid:{node.port}"
            with pytest.raises(Unavailable, match=r"db1\.invalid.* DNS lookup timed out"):
                await Client([there], limits=Limits(connect_timeout_ms=50, timeout_ms=300)).open()
            session = Client([there], limits=Limits(connect_timeout_ms=50))
            asked.clear()
            opening = asyncio.create_task(session.open())
            await until(lambda: session.statistics().refreshes_failed > 2)
            assert len(asked) == 1
            answers.set()
            await opening
            await session.get(KEY)
            await session.close()

    asyncio.run(scenario())
