"""One connection: its handshake, and the errors that close it."""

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


def test_handshake_sends_the_secret_and_the_bucket():
    """HELLO carries the secret, and SADIK.USE follows unless the bucket is the default, 0."""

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
def test_wrong_secret_raises_invalid_request(refusal):
    """A retry cannot help."""

    async def scenario() -> None:
        async with FakeNode() as node:
            node.hello = f"-{refusal}\r\n".encode()
            with pytest.raises(InvalidRequest):
                async with client(node):
                    pass
            assert node.connected == 1

    asyncio.run(scenario())


def test_reply_beyond_the_limit_ends_the_connection():
    """The reply is refused before memory is allocated for it."""

    async def scenario() -> None:
        node, limits = (
            FakeNode(lambda _: b"$1000000000\r\n"),
            Limits(reply_bytes_max=1 << 20, timeout_ms=1000),
        )
        async with node, client(node, limits=limits) as session:
            with pytest.raises(Unavailable, match="larger than the limit of 1048576 bytes"):
                await session.get(KEY)

    asyncio.run(scenario())


def test_invalid_or_unsolicited_reply_closes_only_its_connection():
    """A write that gets an invalid reply has an unknown outcome."""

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


def test_cancelled_call_leaves_the_connection_usable():
    """After ``asyncio.timeout`` cancels a write, its late reply is not mistaken for that of the next call."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node, client(node) as session:
            await session.put(KEY, b"0")
            node.reads.clear()
            await session.put(KEY, b"1")  # The node still reads one more command.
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


def test_error_points_out_trailing_whitespace_in_the_secret():
    """``open("secret").read()`` keeps the final newline, which the node strips from its own file."""

    async def scenario() -> None:
        node = FakeNode(nothing)
        node.hello = b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
        async with node:
            with pytest.raises(
                InvalidRequest, match=r"rejected the secret, which has leading or trailing whitespace$"
            ):
                await Client([node.address], secret="s3cret\n").open()

    asyncio.run(scenario())


def test_dns_lookup_may_outlast_the_connect_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client opens once the name resolves, and starts only one lookup."""
    dns_responds = threading.Event()
    lookups = []

    def look_up(host: str) -> list[SocketAddress]:
        lookups.append(host)
        dns_responds.wait(10)
        return [SocketAddress(socket.AF_INET, ("127.0.0.1", 0))]

    monkeypatch.setattr(names, "look_up", look_up)

    async def scenario() -> None:
        async with FakeNode(nothing) as node:
            address = f"db1.invalid:{node.port}"
            with pytest.raises(Unavailable, match=r"db1\.invalid.* DNS lookup timed out"):
                await Client([address], limits=Limits(connect_timeout_ms=50, timeout_ms=300)).open()
            session = Client([address], limits=Limits(connect_timeout_ms=50))
            lookups.clear()
            opening = asyncio.create_task(session.open())
            await until(lambda: session.statistics().refreshes_failed > 2)
            assert len(lookups) == 1
            dns_responds.set()
            await opening
            await session.get(KEY)
            await session.close()

    asyncio.run(scenario())
