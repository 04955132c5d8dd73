"""TLS on event loop connections, tested against the standard library's TLS on the other side."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
import uvloop
from hypothesis import given
from hypothesis import strategies as st

from sadik.env.tls import TlsError, TlsStream, reason_of
from tests.certificates import certificates_of_this_machine

NOTICE = b"-ERR speak TLS\r\n"
TIMEOUT_S = 20


class Application(asyncio.Protocol):
    """The application protocol above TLS. It records what it receives.

    Attributes:
        stays: Keep the connection open for writing after the other side's EOF.
    """

    def __init__(self, *, stays: bool = False) -> None:
        self.stays = stays
        self.heard = b""
        self.pieces = 0
        self.ended = False
        self.lost: list[Exception | None] = []
        self.pauses: list[str] = []
        self.transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        assert data
        self.heard += data
        self.pieces += 1

    def eof_received(self) -> bool:
        self.ended = True
        return self.stays

    def pause_writing(self) -> None:
        self.pauses.append("pause")

    def resume_writing(self) -> None:
        self.pauses.append("resume")

    def connection_lost(self, error: Exception | None) -> None:
        self.lost.append(error)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.001)


@asynccontextmanager
async def listening(app: Application, **more: Any):
    """Listen on a port with ``app`` behind TLS."""
    context = more.pop("context", certificates_of_this_machine().contexts.clients)
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: TlsStream(app, context, notice=NOTICE, **more), "127.0.0.1", 0)
    yield server.sockets[0].getsockname()[1]
    server.close()
    if app.transport is not None:
        app.transport.abort()
        await until(lambda: app.lost)


async def dial(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect with the event loop's own TLS."""
    context = certificates_of_this_machine().contexts.dialling
    return await asyncio.open_connection("127.0.0.1", port, ssl=context)


async def hang_up(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with suppress(OSError):
        await writer.wait_closed()


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Iterator[Callable[[Callable[[], Awaitable[None]]], None]]:
    return lambda scenario: request.param(scenario())


def test_data_of_any_length_passes_in_both_directions(run) -> None:
    """This includes data written before the handshake has completed."""

    async def scenario() -> None:
        app = Application()
        async with listening(app) as port:
            reader, writer = await dial(port)
            for length in (1, 16_384, 16_385, 1_000_000):
                app.heard = b""
                text = bytes(range(256)) * (length // 256) + b"x" * (length % 256)
                writer.write(text)
                await until(lambda text=text: len(app.heard) >= len(text))
                assert app.heard == text
                app.transport.write(text)
                assert await reader.readexactly(length) == text
            await hang_up(writer)

    run(scenario)


def test_writes_before_the_handshake_are_buffered(run) -> None:
    """A server at its connection limit writes its error at once, and closes."""

    class Full(Application):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            super().connection_made(transport)
            self.transport.write(b"-ERR ")
            self.transport.write(b"full\r\n")
            self.transport.close()
            assert self.transport.is_closing()
            assert self.transport.get_write_buffer_size() == 11

    async def scenario() -> None:
        app = Full()
        async with listening(app) as port:
            reader, writer = await dial(port)
            assert await reader.read() == b"-ERR full\r\n"
            await hang_up(writer)
            await until(lambda: app.lost == [None])

    run(scenario)


def test_half_close_leaves_the_other_direction_open(run) -> None:
    """A client reads an error reply only if the server still accepts the rest of its request."""

    async def scenario() -> None:
        app, dialling = Application(), Application(stays=True)
        async with listening(app) as port:
            context = certificates_of_this_machine().contexts.dialling
            loop = asyncio.get_running_loop()
            await loop.create_connection(
                lambda: TlsStream(dialling, context, host="127.0.0.1"), "127.0.0.1", port
            )
            dialling.transport.write(b"a long")
            await until(lambda: app.heard == b"a long")
            app.transport.write(b"too long")
            app.transport.write_eof()
            app.transport.write(b"not sent")
            await until(lambda: dialling.ended)
            assert dialling.heard == b"too long"
            dialling.transport.write(b" request")
            await until(lambda: app.heard == b"a long request")
            assert not app.lost
            dialling.transport.close()
            await until(lambda: app.ended and app.lost == [None] == dialling.lost)

    run(scenario)


def test_slow_reader_applies_backpressure(run) -> None:
    async def scenario() -> None:
        app = Application()
        async with listening(app) as port:
            reader, writer = await dial(port)
            writer.write(b"x")
            await until(lambda: app.heard)
            app.transport.write(bytes(30_000_000))
            assert app.pauses == ["pause"]
            assert app.transport.get_write_buffer_size() > 1_000_000
            await reader.readexactly(30_000_000)
            await until(lambda: app.pauses == ["pause", "resume"])
            await hang_up(writer)

    run(scenario)


@pytest.mark.parametrize("words", [b"*1\r\n$4\r\nPING\r\n", b"GET / HTTP/1.1\r\n\r\n", b""])
def test_client_without_tls_gets_a_plaintext_error(run, words: bytes) -> None:
    """The error is in the client's protocol. A client that waits for the server to begin gets it after a
    timeout."""

    async def scenario() -> None:
        app = Application()
        async with listening(app, handshake_s=0.05 if not words else 60) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(words)
            assert await reader.read() == NOTICE
            # Later input is dropped, and does not make the client lose the error.
            writer.write(words)
            await hang_up(writer)
            await until(lambda: app.lost)
            assert [str(error) for error in app.lost] == ["it does not speak TLS"]
            assert app.heard == b""

    run(scenario)


def test_server_without_tls_is_detected(run) -> None:
    async def scenario() -> None:
        async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(b"220 mail.example ESMTP\r\n")
            await reader.read()
            writer.close()

        server = await asyncio.start_server(greet, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        app = Application()
        context = certificates_of_this_machine().contexts.dialling
        loop = asyncio.get_running_loop()
        await loop.create_connection(lambda: TlsStream(app, context, host="127.0.0.1"), "127.0.0.1", port)
        await until(lambda: app.lost)
        assert isinstance(app.lost[0], TlsError)
        assert str(app.lost[0]) == "it does not speak TLS"
        server.close()

    run(scenario)


def test_each_side_reports_why_the_handshake_was_refused(run) -> None:
    """The TLS alert carries the reason, and arrives even if the other side has kept sending."""

    async def scenario() -> None:
        app = Application()
        strict = certificates_of_this_machine("require").contexts
        ours = certificates_of_this_machine().contexts
        async with listening(app, context=strict.clients) as port:
            context = ssl.create_default_context()
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            writer.write(b"x" * 100_000)
            with pytest.raises(ssl.SSLError) as caught:
                await reader.read()
            assert reason_of(caught.value) == "it aborted the TLS handshake: certificate required"
            await until(lambda: app.lost)
            assert str(app.lost[0]) == "it has no certificate, and one is required"
        app, dialling = Application(), Application()
        async with listening(app) as port:
            loop = asyncio.get_running_loop()
            await loop.create_connection(
                lambda: TlsStream(dialling, ours.dialling, host="db1"), "127.0.0.1", port
            )
            await until(lambda: dialling.lost and app.lost)
            assert "certificate is not valid for 'db1'" in str(dialling.lost[0])
            assert str(app.lost[0]) == "it aborted the TLS handshake: bad certificate"

    run(scenario)


def test_stalled_handshake_times_out(run) -> None:
    async def scenario() -> None:
        app = Application()
        async with listening(app, handshake_s=0.05) as port:
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(b"\x16\x03\x01\x02\x00")
                await until(lambda: app.lost)
            assert [str(error) for error in app.lost] == ["the TLS handshake took too long"]

    run(scenario)


class Wire(asyncio.Transport):
    """A socket's transport that keeps what is written."""

    def __init__(self) -> None:
        super().__init__()
        self.sent = b""
        self.ended = False

    def write(self, data: Any) -> None:
        self.sent += bytes(data)

    def write_eof(self) -> None:
        self.ended = True

    def is_closing(self) -> bool:
        return self.ended

    def close(self) -> None:
        self.ended = True

    def abort(self) -> None:
        self.ended = True


@given(
    texts=st.lists(st.binary(min_size=1, max_size=40_000), max_size=4),
    cuts=st.lists(st.integers(1, 20_000), min_size=1, max_size=6),
    damage=st.none() | st.tuples(st.integers(0, 5_000), st.binary(min_size=1, max_size=40)),
)
def test_stream_is_the_same_however_it_is_fragmented(
    texts: list[bytes], cuts: list[int], damage: tuple[int, bytes] | None
) -> None:
    """If it is damaged anywhere, the application gets a prefix of the data, and then the connection is
    lost."""

    async def scenario() -> None:
        app, wire = Application(), Wire()
        contexts = certificates_of_this_machine().contexts
        stream = TlsStream(app, contexts.clients, notice=NOTICE)
        stream.connection_made(wire)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = contexts.dialling.wrap_bio(incoming, outgoing, server_hostname="localhost")
        unsent, is_damaged = list(texts), False
        for _ in range(4):
            with suppress(ssl.SSLError):
                client.do_handshake()
                while unsent:
                    text = unsent[0]
                    assert client.write(text[:16_384]) == len(text[:16_384])
                    unsent[0] = text[16_384:]
                    if not unsent[0]:
                        unsent.pop(0)
            data = outgoing.read()
            if damage is not None and len(data) > damage[0]:
                data = data[: damage[0]] + damage[1] + data[damage[0] :]
                is_damaged = True
            position, turn = 0, 0
            while position < len(data):
                length = cuts[turn % len(cuts)]
                stream.data_received(data[position : position + length])
                position, turn = position + length, turn + 1
            incoming.write(wire.sent)
            wire.sent = b""
        if is_damaged and not wire.ended:
            # Damage to a record's length shows only when that many bytes have arrived.
            stream.data_received(bytes(1 << 15))
        assert wire.ended == is_damaged
        whole = b"".join(texts)
        assert whole.startswith(app.heard)
        if not is_damaged:
            assert app.heard == whole
        stream.connection_lost(None)
        assert [type(error) for error in app.lost] == [TlsError if is_damaged else type(None)]

    asyncio.run(scenario())


def test_large_messages_do_not_grow_the_buffers_of_openssl() -> None:
    """A memory BIO never shrinks, so an idle connection keeps the most that it has held at once."""
    sizes = []

    class Watched:
        def __init__(self, bio: ssl.MemoryBIO) -> None:
            self._bio = bio

        def __getattr__(self, name: str) -> Any:
            sizes.append(self._bio.pending)
            return getattr(self._bio, name)

    async def scenario() -> None:
        contexts, text = certificates_of_this_machine().contexts, bytes(range(251)) * 4000
        ends = [
            TlsStream(Application(), contexts.dialling, host="localhost"),
            TlsStream(Application(), contexts.clients),
        ]
        for end in ends:
            end._incoming, end._outgoing = Watched(end._incoming), Watched(end._outgoing)
            end.connection_made(Wire())
            # The dialling side's message arrives together with the end of its handshake.
            end.write(text)
        for sender, receiver in [ends, ends[::-1]] * 2:
            sent, sender.socket.sent = sender.socket.sent, b""
            receiver.data_received(sent)
        assert [(end.get_protocol().heard == text, end.get_protocol().pieces) for end in ends] == [
            (True, 1)
        ] * 2

    asyncio.run(scenario())
    assert max(sizes) < 17_000
