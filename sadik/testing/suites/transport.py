"""The conformance suite of transports. It runs on the event loop of real nodes."""

from __future__ import annotations

import asyncio
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from enum import StrEnum
from functools import wraps
from hashlib import shake_128
from typing import Any, ClassVar, cast

import pytest
import uvloop

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.comms.streams import StreamLinks
from sadik.comms.transport import Identity
from sadik.comms.transports import transport_named
from sadik.config import ClusterConfig
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.imports import PYTHON
from sadik.env.temporary import temporary_root
from sadik.ids import NodeId
from sadik.settings import Address
from sadik.testing.suites.rules import checks

_LISTEN_AND_DIE = """
import asyncio, os, sys, uvloop
from sadik.comms.transports import transport_for
from sadik.settings import Address
async def main(address):
    server = await transport_for(address)().listen(address, asyncio.Protocol)
    print(address if address.path else address.with_port(server.sockets[0].getsockname()[1]), flush=True)
    os._exit(0)
uvloop.run(main(Address.parse_peer(sys.argv[1])))
"""


def on_the_loop[**Arguments](
    test: Callable[Arguments, Coroutine[Any, Any, None]],
) -> Callable[Arguments, None]:
    """Wrap an async test in a synchronous one, so that the suite needs no pytest plugin."""

    @wraps(test)
    def plain(*arguments: Arguments.args, **named: Arguments.kwargs) -> None:
        uvloop.run(test(*arguments, **named))

    return plain


class End(asyncio.Protocol):
    """One end of a stream, which records the data and the events that it receives."""

    def __init__(self, ends: list[End]) -> None:
        self._ends = ends
        self.received = bytearray()
        self.is_paused = self.has_eof = self.is_lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.stream = cast("asyncio.Transport", transport)
        self._ends.append(self)

    def data_received(self, data: bytes) -> None:
        self.received += data

    def eof_received(self) -> bool:
        self.has_eof = True
        return True

    def connection_lost(self, error: Exception | None) -> None:
        self.is_lost = True

    def pause_writing(self) -> None:
        self.is_paused = True

    def resume_writing(self) -> None:
        self.is_paused = False


class Rule(StrEnum):
    """The rules that a transport must follow."""

    CONNECTIONS = "Each connection gets its own `protocol()`, and either side may send first."
    BYTES = "All written bytes reach the peer's `data_received` unchanged and in order."
    EOF = "`write_eof` closes one direction only, and the peer's `eof_received` follows the last byte."
    ABORT = (
        "After `abort`, `is_closing` is true, `connection_lost` is called, and the peer sees the connection"
        " end."
    )
    FLOW_CONTROL = (
        "While the peer does not read, the writer gets `pause_writing`, and `get_write_buffer_size` counts "
        "the unsent bytes."
    )
    PORT_0 = (
        "For port 0, `listen` binds a free port and reports it in `sockets[0].getsockname()` of the server."
    )
    IN_USE = "`listen` raises `OSError` if the address is in use, and leaves that listener working."
    UNREACHABLE = "`connect` raises `OSError` if nothing is listening."
    REUSE = "An address can be used again after its listener has closed or its process has died."
    INTERFACE = (
        "The constructor accepts the keyword arguments of `Transport`, and a stream has the methods of "
        "`asyncio.Transport`."
    )


class TransportSuite:
    """Tests an installed transport. All addresses are on the local machine.

    Attributes:
        name: The name of the entry point.
        patience_s: The timeout of each wait in a test.
    """

    name: ClassVar[str]
    patience_s: ClassVar[float] = 30.0

    @pytest.fixture
    def free(self) -> Iterator[Callable[[], Address]]:
        """A function that returns a new address to listen on."""
        # Not ``tmp_path``, because the path of a Unix socket has at most 107 bytes.
        with tempfile.TemporaryDirectory(prefix="sadik-", dir=temporary_root()) as directory:
            has_paths, numbers = transport_named(self.name).has_paths, iter(range(100))
            yield lambda: Address.parse_peer(
                f"{self.name}://{f'{directory}/{next(numbers)}' if has_paths else '127.0.0.1:0'}"
            )

    async def until(self, condition: Callable[[], object], what: str) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.patience_s
        while not condition():
            assert loop.time() < deadline, f"timed out waiting until {what}"
            await asyncio.sleep(0.002)

    @asynccontextmanager
    async def listening(self, address: Address) -> AsyncIterator[tuple[Address, list[End]]]:
        """Listen within the block. Yields the address, and the list of accepted ends."""
        ends: list[End] = []
        server = await transport_named(self.name)().listen(address, lambda: End(ends))
        try:
            if not address.is_settled:
                with checks(Rule.PORT_0):
                    address = address.with_port(server.sockets[0].getsockname()[1])
                    assert address.is_settled, "the server reports port 0"
            yield address, ends
        finally:
            server.close()
            for end in ends:
                end.stream.abort()
            await asyncio.wait_for(server.wait_closed(), self.patience_s)

    @asynccontextmanager
    async def connected(self, address: Address, accepted: list[End]) -> AsyncIterator[tuple[End, End]]:
        """Connect to a listener within the block. Yields the dialling end and the accepted end."""
        ends: list[End] = []
        count = len(accepted)
        await asyncio.wait_for(
            transport_named(self.name)().connect(address, lambda: End(ends)), self.patience_s
        )
        try:
            await self.until(lambda: ends and len(accepted) > count, "both protocols are connected")
            yield ends[0], accepted[count]
        finally:
            for end in ends:
                end.stream.abort()

    @asynccontextmanager
    async def pair(self, address: Address) -> AsyncIterator[tuple[End, End]]:
        async with self.listening(address) as listener, self.connected(*listener) as ends:
            yield ends

    @checks(Rule.BYTES)
    @on_the_loop
    async def test_bytes_arrive_whole_and_in_order_in_both_directions(
        self, free: Callable[[], Address]
    ) -> None:
        pieces = [shake_128(b"%d" % at).digest(size) for at, size in enumerate((1, 70_000, 7, 1500) * 25)]
        whole = b"".join(pieces)
        async with self.pair(free()) as ends:
            for piece in pieces:
                for end in ends:
                    end.stream.write(piece)
            await self.until(lambda: all(len(end.received) >= len(whole) for end in ends), "all bytes arrive")
            assert [end.received == whole for end in ends] == [True, True]

    @checks(Rule.CONNECTIONS, Rule.BYTES)
    @on_the_loop
    async def test_listener_may_speak_first_and_streams_stay_apart(self, free: Callable[[], Address]) -> None:
        async with self.listening(free()) as listener, AsyncExitStack() as stack:
            pairs = [await stack.enter_async_context(self.connected(*listener)) for _ in range(8)]
            for number, (_, dialled) in enumerate(pairs):
                dialled.stream.write(b"%d" % number)
            await self.until(
                lambda: all(dialling.received for dialling, _ in pairs), "each stream has a byte"
            )
            assert [dialling.received for dialling, _ in pairs] == [b"%d" % number for number in range(8)]

    @checks(Rule.EOF)
    @on_the_loop
    async def test_end_of_one_direction_comes_after_all_its_bytes(self, free: Callable[[], Address]) -> None:
        """A stopping node half-closes its links, so that its last messages are not lost."""
        async with self.pair(free()) as (first, second):
            first.stream.write(bytes(4 << 20))
            first.stream.write_eof()
            await self.until(lambda: second.has_eof, "the peer receives the EOF")
            assert len(second.received) == 4 << 20
            second.stream.write(b"last")
            await self.until(lambda: first.received == b"last", "the other direction still works")

    @pytest.mark.parametrize("side", [0, 1], ids=["dialling", "dialled"])
    @checks(Rule.ABORT)
    @on_the_loop
    async def test_both_ends_hear_of_an_abort(self, free: Callable[[], Address], side: int) -> None:
        async with self.pair(free()) as ends:
            ends[side].stream.abort()
            assert ends[side].stream.is_closing()
            other = ends[1 - side]
            await self.until(
                lambda: ends[side].is_lost and (other.has_eof or other.is_lost),
                "both sides see the connection end",
            )

    @checks(Rule.FLOW_CONTROL)
    @on_the_loop
    async def test_writer_is_paused_while_the_other_end_does_not_read(
        self, free: Callable[[], Address]
    ) -> None:
        """Otherwise the messages for a node that hangs would fill the memory."""
        async with self.pair(free()) as (writer, reader):
            writer.stream.set_write_buffer_limits(high=1 << 16)
            reader.stream.pause_reading()
            writer.stream.write(bytes(32 << 20))
            await self.until(lambda: writer.is_paused, "the writer is paused")
            assert writer.stream.get_write_buffer_size() > 1 << 16
            reader.stream.resume_reading()
            await self.until(
                lambda: len(reader.received) == 32 << 20 and not writer.is_paused,
                "the writer resumes and all bytes arrive",
            )

    @checks(Rule.PORT_0)
    @on_the_loop
    async def test_port_0_gives_each_listener_its_own_port(self, free: Callable[[], Address]) -> None:
        async with self.listening(free()) as first, self.listening(free()) as second:
            assert first[0] != second[0]
            async with self.connected(*first), self.connected(*second):
                pass

    @checks(Rule.IN_USE)
    @on_the_loop
    async def test_address_that_is_taken_is_refused_and_stays_with_its_listener(
        self, free: Callable[[], Address]
    ) -> None:
        async with self.listening(free()) as (address, accepted):
            with pytest.raises(OSError):  # noqa: PT011
                async with self.listening(address):
                    pass
            # The second listener may have tried the address.
            await asyncio.sleep(0.05)
            async with self.connected(address, accepted):
                pass

    @checks(Rule.UNREACHABLE, Rule.REUSE)
    @on_the_loop
    async def test_closed_listener_is_not_reached_and_leaves_its_address(
        self, free: Callable[[], Address]
    ) -> None:
        async with self.listening(free()) as (address, accepted), self.connected(address, accepted):
            pass
        with pytest.raises(OSError):  # noqa: PT011
            await asyncio.wait_for(
                transport_named(self.name)().connect(address, asyncio.Protocol), self.patience_s
            )
        async with self.pair(address):
            pass

    @checks(Rule.REUSE)
    @on_the_loop
    async def test_address_of_a_process_that_has_died_can_be_used_again(
        self, free: Callable[[], Address]
    ) -> None:
        command = [*PYTHON, "-c", _LISTEN_AND_DIE, str(free())]
        ended = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)
        assert ended.returncode == 0, ended.stderr
        async with self.pair(Address.parse_peer(ended.stdout.splitlines()[-1])):
            pass

    @checks(Rule.INTERFACE, Rule.BYTES)
    @on_the_loop
    async def test_nodes_with_the_secret_talk_and_another_stays_out(
        self, free: Callable[[], Address]
    ) -> None:
        async with AsyncExitStack() as stack:
            nodes: dict[str, tuple[StreamLinks, Peers, Address]] = {}
            for number, (name, secret) in enumerate({"a": b"x", "b": b"x", "c": b"y"}.items(), 1):
                links = StreamLinks(
                    free(),
                    Identity("suite", "0" * 32, NodeId(name), number, number),
                    secret * 16,
                    ClusterConfig(peer_timeout_ms=60_000),
                    clock=SystemClock(),
                    entropy=SystemEntropy(),
                    payload_bytes_max=2 << 20,
                )
                peers = Peers(links)
                peers.serve(Kind.GOSSIP, lambda sender, payload: sender.encode() + bytes(payload))
                nodes[name] = links, peers, await links.start()
                stack.push_async_callback(peers.stop)
                stack.push_async_callback(links.stop)
            links, peers, _ = nodes["a"]
            for name in "bc":
                links.connect(NodeId(name), nodes[name][2])
            await self.until(
                lambda: links.is_up(NodeId("b")) and links.is_up(NodeId("b"), BULK), "b is linked"
            )
            payload = shake_128().digest(1 << 20)
            reply = await peers.call(
                NodeId("b"), Kind.GOSSIP, payload, timeout_ms=int(1000 * self.patience_s)
            )
            assert (reply == b"a" + payload) is True
            await self.until(lambda: nodes["c"][0].port_statistics().refused, "c refuses the other secret")
            assert not links.is_up(NodeId("c"))
