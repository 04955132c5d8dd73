"""Unauthenticated clients (strangers) and broken peers on the peer port. The tests reach each limit."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.comms import links
from sadik.comms.handshake import GREETING_BYTES_MAX, OutboundHandshake, keys_of
from sadik.comms.messages import DATA, REPLY, Kind, Refuse, encode
from sadik.config import ClusterConfig
from sadik.env.entropy import SystemEntropy
from sadik.ids import NodeId
from sadik.kernels import frames
from tests.certificates import certificates_of_this_machine
from tests.comms.worlds import PAYLOAD_BYTES_MAX, SECRET, TIMEOUT_S, Node, Stranger, World, identity

VERSION = bytes((frames.VERSION, 0, 0, 0))
QUICK = ClusterConfig(heartbeat_interval_ms=20, peer_timeout_ms=300)


def run(scenario: Callable[[World, Node], Awaitable[None]], config: ClusterConfig | None = None) -> None:
    async def in_world() -> None:
        world = World()
        try:
            await scenario(world, await world.node("a", config=config))
        finally:
            await world.close()

    asyncio.run(in_world())


HTTP = b"GET / HTTP/1.1\r\nHost: localhost\r\nUser-Agent: curl/8\r\n\r\n"
TLS = bytes.fromhex("160301020001000001fc0303") + bytes(64)
REDIS = b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nPING\r\n"
PACKETS = {
    "HTTP": HTTP,
    "TLS": TLS,
    "Redis": REDIS,
    "zeros": bytes(100),
    "ones": b"\xff" * 100,
    "no message": bytes(4) + VERSION + bytes(17),
    "a huge length": b"\xff\xff\xff\x7f" + VERSION + bytes(17),
    "longer than a greeting": (GREETING_BYTES_MAX + 14).to_bytes(4, "little") + VERSION + bytes(17),
    "a frame with a wrong checksum": frames.encode(Kind.HELLO, 0, (b"x",))[:-1] + b"y",
    "data before the handshake": frames.encode(Kind.SETS, 1, (b"x",)),
    "a HELLO that is none": frames.encode(Kind.HELLO, 0, (b"\xc1",)),
    "a HELLO with too little": frames.encode(Kind.HELLO, 0, (b"\x91\xc4\x10" + bytes(16),)),
    "a WELCOME to the listener": frames.encode(Kind.WELCOME, 0, (b"\x90",)),
    "a PING": frames.encode(Kind.PING, 1, ()),
}


@pytest.mark.parametrize("case", PACKETS)
def test_anything_but_a_valid_hello_closes_the_connection(case: str) -> None:
    """It is closed at once, because scanners, browsers and misconfigured clients connect to the port."""

    async def scenario(world: World, a: Node) -> None:
        stranger = await Stranger.connect(a.address)
        stranger.writer.write(PACKETS[case])
        assert await stranger.ended()
        assert a.transport.port_statistics().broken == 1
        assert a.recorder.events == a.recorder.frames == []
        await stranger.close()

    run(scenario)


@given(packets=st.lists(st.binary(min_size=1, max_size=80), min_size=1, max_size=5))
@settings(max_examples=15)
def test_random_bytes_do_not_break_the_listener(packets: list[bytes]) -> None:
    """Whatever a stranger sends, the next node can still connect."""

    async def scenario(world: World, a: Node) -> None:
        for packet in packets:
            stranger = await Stranger.connect(a.address)
            stranger.writer.write(packet)
            await stranger.close()
        friend = await Stranger.linked(a.address, identity("b"))
        await friend.close()

    run(scenario)


def test_stranger_learns_a_nonce_and_nothing_else() -> None:
    async def scenario(world: World, a: Node) -> None:
        stranger = await Stranger.connect(a.address)
        challenge = await stranger.read()
        assert challenge.kind == Kind.CHALLENGE
        assert len(challenge.payload) == 19
        answer = await Dialler(stranger, challenge).hello(b"not the secret at all")
        assert answer.kind == Kind.REFUSE
        assert b"127.0.0.1" not in answer.payload
        assert SECRET not in answer.payload
        assert await stranger.ended()
        await stranger.close()

    run(scenario)


class Dialler:
    """A stranger that has read its challenge."""

    def __init__(self, stranger: Stranger, challenge: frames.Frame) -> None:
        self.stranger = stranger
        self.challenge = challenge

    def frame(self, secret: bytes | None, name: str = "b", lane: int = DATA) -> bytes:
        dialling = OutboundHandshake(identity(name), keys_of(secret), SystemEntropy(), lane=lane, wanted="")
        return dialling.on_challenge(self.challenge)

    async def hello(self, secret: bytes | None, name: str = "b", lane: int = DATA) -> frames.Frame:
        self.stranger.writer.write(self.frame(secret, name, lane))
        return await self.stranger.read()


async def is_reset(stranger: Stranger) -> bool:
    """Write until the connection is reset. An EOF alone does not show that the node has closed its socket."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                stranger.writer.write(b"x")
                await stranger.writer.drain()
                await asyncio.sleep(0.001)
    except ConnectionError:
        return True


def test_refused_connections_that_stay_open_count_towards_the_handshake_limit() -> None:
    """Anyone can open them without the secret, so the oldest one is evicted."""

    async def scenario(world: World, a: Node) -> None:
        strangers: list[Stranger] = []
        for _ in range(links.HANDSHAKES_MAX + 5):
            stranger = await Stranger.connect(a.address)
            answer = await Dialler(stranger, await stranger.read()).hello(b"not the secret at all")
            assert answer.kind == Kind.REFUSE
            strangers.append(stranger)
        assert await is_reset(strangers[0])
        for stranger in strangers:
            await stranger.close()

    run(scenario, ClusterConfig(peer_timeout_ms=3_600_000))


def test_replayed_hello_is_refused() -> None:
    """A recorded handshake is useless, because every challenge is new."""

    async def scenario(world: World, a: Node) -> None:
        first = await Stranger.connect(a.address)
        recorded = Dialler(first, await first.read()).frame(SECRET)
        second = await Stranger.connect(a.address)
        await second.read()
        second.writer.write(recorded)
        answer = await second.read()
        assert answer.kind == Kind.REFUSE
        assert b"same secret" in answer.payload
        await first.close()
        await second.close()

    run(scenario)


def test_lane_that_does_not_exist_is_refused() -> None:
    async def scenario(world: World, a: Node) -> None:
        stranger = await Stranger.connect(a.address)
        answer = await Dialler(stranger, await stranger.read()).hello(SECRET, lane=7)
        assert answer.kind == Kind.REFUSE
        assert b"unknown lane: 7" in answer.payload
        await stranger.close()

    run(scenario)


def test_frames_sent_before_the_welcome_close_the_connection() -> None:
    """No frame is accepted from a peer that has not been admitted yet."""

    async def scenario(world: World, a: Node) -> None:
        stranger = await Stranger.connect(a.address)
        hello = Dialler(stranger, await stranger.read()).frame(SECRET)
        stranger.writer.write(hello + frames.encode(Kind.SETS, 1, (b"x",)))
        assert await stranger.ended()
        assert a.recorder.events == a.recorder.frames == []
        await stranger.close()

    run(scenario)


@pytest.mark.parametrize("sends", [b"", b"\x10\0\0\0\x01"], ids=["nothing", "half a header"])
def test_stranger_that_takes_too_long_is_closed(sends: bytes) -> None:
    async def scenario(world: World, a: Node) -> None:
        stranger = await Stranger.connect(a.address)
        stranger.writer.write(sends)
        assert await stranger.ended()
        assert a.transport.port_statistics().timed_out == 1
        await stranger.close()

    run(scenario, QUICK)


def test_slow_bytes_do_not_extend_the_handshake() -> None:
    """Otherwise an occasional byte would keep a connection open forever."""

    async def scenario(world: World, a: Node) -> None:
        stranger = await Stranger.connect(a.address)
        hello = Dialler(stranger, await stranger.read()).frame(SECRET)
        for byte in hello[:-1]:
            if stranger.reader.at_eof():
                break
            stranger.writer.write(bytes([byte]))
            await asyncio.sleep(0.02)
        assert await stranger.ended()
        assert a.transport.port_statistics().timed_out == 1
        await stranger.close()

    run(scenario, QUICK)


def test_flood_of_strangers_is_bounded_and_nodes_still_connect() -> None:
    """The oldest handshake is evicted: a real node needs only one round trip, while the flood's connections
    idle."""

    async def scenario(world: World, a: Node) -> None:
        strangers = [await Stranger.connect(a.address) for _ in range(links.HANDSHAKES_MAX + 40)]
        friend = await Stranger.linked(a.address, identity("b"))
        await world.until(lambda: a.transport.port_statistics().accepted == links.HANDSHAKES_MAX + 41)
        assert a.transport.port_statistics().displaced in (40, 41)
        assert len(a.transport._handshaking) <= links.HANDSHAKES_MAX
        assert a.transport.is_up(NodeId("b"))
        for stranger in [*strangers, friend]:
            await stranger.close()

    run(scenario)


BROKEN = {
    "a damaged frame": frames.encode(Kind.SETS, 1, (b"text",))[:-1] + b"T",
    "longer than allowed": (PAYLOAD_BYTES_MAX + 14).to_bytes(4, "little") + VERSION + bytes(17),
    "a second HELLO": frames.encode(Kind.HELLO, 0, (b"",)),
    "garbage": HTTP,
}


@pytest.mark.parametrize("case", BROKEN)
def test_link_closes_at_the_first_protocol_violation(case: str) -> None:
    """Framing cannot be trusted after it. The frames before it are delivered."""

    async def scenario(world: World, a: Node) -> None:
        peer = await Stranger.linked(a.address, identity("b"))
        peer.send(Kind.SETS, b"before")
        await world.until(lambda: a.texts() == [b"before"])
        peer.writer.write(BROKEN[case])
        assert await peer.ended()
        await world.until(lambda: len(a.recorder.downs()) == 1)
        assert a.texts() == [b"before"]
        await peer.close()

    run(scenario)


def test_memory_for_a_frame_is_allocated_as_its_bytes_arrive() -> None:
    """A header that claims the longest payload costs twenty-five bytes."""

    async def scenario(world: World, a: Node) -> None:
        peer = await Stranger.linked(a.address, identity("b"))
        peer.writer.write(PAYLOAD_BYTES_MAX.to_bytes(4, "little") + VERSION + bytes(17))
        link = a.transport._up[DATA][NodeId("b")]
        await world.until(lambda: link.stream.held_bytes >= 25)
        assert link.stream.held_bytes < 100
        await peer.close()

    run(scenario)


def test_silent_peer_is_disconnected() -> None:
    """Its process is paused and its sockets stay open, so only heartbeats detect it."""

    async def scenario(world: World, a: Node) -> None:
        peer = await Stranger.linked(a.address, identity("b"))
        await world.until(lambda: a.recorder.downs())
        assert a.recorder.downs() == ["silent"]
        assert not a.transport.is_up(NodeId("b"))
        await peer.close()

    run(scenario, QUICK)


def test_peer_that_sends_but_does_not_read_is_disconnected() -> None:
    """Its send queue here would stay full forever, while it would look alive."""

    async def scenario(world: World, a: Node) -> None:
        peer = await Stranger.linked(a.address, identity("b"))
        # StreamReader stops reading the socket once its own buffer is full.
        text = b"x" * 500_000
        while a.transport.queued_bytes(NodeId("b"), DATA) < 1 << 20:
            a.transport.outbox.send(NodeId("b"), Kind.SETS, 1, (text,))
            peer.send(Kind.PING)
            await asyncio.sleep(0)
        while not a.recorder.downs():
            peer.send(Kind.PING)
            await asyncio.sleep(0.02)
        # Linux detects it too, in about the same time.
        assert a.recorder.downs()[0] in (
            "it has stopped reading from the connection",
            "[Errno 110] Connection timed out",
        )
        await peer.close()

    run(scenario, QUICK)


def test_pongs_do_not_pile_up_for_a_peer_that_does_not_read() -> None:
    """A flood of PINGs behind a full queue gets no PONGs."""

    async def scenario(world: World, a: Node) -> None:
        peer = await Stranger.linked(a.address, identity("b"))
        while a.transport.queued_bytes(NodeId("b"), DATA) < 1 << 20:
            a.transport.outbox.send(NodeId("b"), Kind.SETS, 1, (b"x" * 500_000,))
            await asyncio.sleep(0)
        queued = a.transport.queued_bytes(NodeId("b"), DATA)
        before = a.transport.statistics()[0].bytes_in
        for _ in range(1000):
            peer.send(Kind.PING)
        await world.until(lambda: a.transport.statistics()[0].bytes_in >= before + 20_000)
        # The margin is for the node's own heartbeats.
        assert a.transport.queued_bytes(NodeId("b"), DATA) < queued + 5000
        await peer.close()

    run(scenario)


def test_pings_are_answered_and_unsolicited_pongs_are_ignored() -> None:
    async def scenario(world: World, a: Node) -> None:
        peer = await Stranger.linked(a.address, identity("b"))
        measured = a.transport.statistics()[0].round_trip_ns
        peer.send(Kind.PONG)
        peer.send(Kind.PONG, request=2**64 - 1)
        peer.send(Kind.PING, request=77)
        peer.send(Kind.SETS | REPLY, b"text")
        while (frame := await peer.read()).kind != Kind.PONG:
            assert frame.kind == Kind.PING
        assert frame.request == 77
        await world.until(lambda: a.texts() == [b"text"])
        assert a.transport.statistics()[0].round_trip_ns == measured
        await peer.close()

    run(scenario)


def test_link_sockets_set_tcp_user_timeout_and_nodelay() -> None:
    """By default, the kernel takes 15 minutes to give up a half-open connection."""

    async def scenario(world: World, a: Node) -> None:
        b = await world.node("b")
        a.knows(b)
        await world.until(lambda: a.transport.is_up(b.name) and b.transport.is_up(a.name))
        for node, other in ((a, b), (b, a)):
            stream = node.transport._up[DATA][other.name].wire._transport.get_extra_info("socket")
            assert stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 5000
            assert stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) == 1

    run(scenario)


@pytest.mark.parametrize(
    ("packet", "reason"),
    [
        (HTTP, "not a frame of the internode protocol"),
        (frames.encode(Kind.WELCOME, 0, (b"",)), "expected a CHALLENGE"),
        (frames.encode(Kind.CHALLENGE, 0, (b"",)), "malformed handshake frame"),
        (frames.encode(Kind.REFUSE, 0, (encode(Refuse(0, "come back tomorrow")),)), "come back tomorrow"),
        (b"", "the other side"),
    ],
)
def test_dialling_node_logs_what_it_found_instead_of_a_node(
    packet: bytes, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The operator must correct an address that belongs to another service, or to a node of another
    version."""

    async def scenario(world: World, a: Node) -> None:
        calls: list[asyncio.StreamWriter] = []

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            calls.append(writer)
            writer.write(packet)
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        address = links.Address("127.0.0.1", server.sockets[0].getsockname()[1])
        a.transport.introduce(address)
        await world.until(lambda: len(calls) >= 3)
        server.close()
        await server.wait_closed()
        assert a.recorder.events == []

    run(scenario)
    assert any(reason in record.getMessage() for record in caplog.records), caplog.text


@pytest.mark.parametrize("encrypted", ["a", "b"])
def test_tls_mismatch_is_logged_on_both_sides(encrypted: str, caplog: pytest.LogCaptureFixture) -> None:
    """This holds whichever side dials: the operator has missed one node, and may read either log."""

    async def scenario(world: World, a: Node) -> None:
        b = await world.node("b", config=QUICK)
        secured = a if encrypted == "a" else b
        secured.transport._certificates = certificates_of_this_machine()
        a.knows(b)
        await world.until(lambda: "speaks TLS, and this node does not" in caplog.text)
        await world.until(lambda: "does not speak TLS" in caplog.text)
        assert a.transport.statistics() == b.transport.statistics() == []

    run(scenario, QUICK)


def test_node_with_a_certificate_of_another_ca_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    """It is refused although it knows the secret. Both sides verify certificates."""

    async def scenario(world: World, a: Node) -> None:
        b = await world.node("b")
        a.transport._certificates = certificates_of_this_machine()
        b.transport._certificates = certificates_of_this_machine.__wrapped__()
        a.knows(b)
        await world.until(lambda: "its certificate is refused: self-signed certificate in" in caplog.text)
        assert a.transport.statistics() == b.transport.statistics() == []

    run(scenario)


CHALLENGE_1 = bytes.fromhex("130000000101000000000000000000007612f23f91c410" + 16 * "aa")
"""The first frame of a node of protocol version 1. The HELLO of such a node begins the same way."""


def test_node_of_another_protocol_version_is_refused_with_advice_in_the_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """This holds whichever side dials. Otherwise a rolling upgrade would look like a broken network."""

    async def scenario(world: World, a: Node) -> None:
        old = await Stranger.connect(a.address)
        old.writer.write(CHALLENGE_1)
        assert await old.ended()
        await old.close()
        assert a.transport.port_statistics().broken == 1

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(CHALLENGE_1)
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        a.transport.connect(NodeId("b"), links.Address("127.0.0.1", server.sockets[0].getsockname()[1]))
        await world.until(lambda: "node b at" in caplog.text)
        server.close()
        await server.wait_closed()
        assert a.recorder.events == []

    run(scenario)
    advice = "speaks version 1 of the internode protocol, but this node speaks version 3: stop all nodes"
    lines = [record.getMessage() for record in caplog.records if advice in record.getMessage()]
    assert any(line.startswith("node b at") for line in lines), lines
    assert sum("protocol error" in line for line in lines) >= 2, lines
    assert all(line.endswith("no data is lost") for line in lines)


def test_invalid_host_name_counts_as_a_failed_attempt(caplog: pytest.LogCaptureFixture) -> None:
    """Addresses come from other nodes' records."""

    async def scenario(world: World, a: Node) -> None:
        a.transport.connect(NodeId("b"), links.Address("x" * 100, 1))
        await world.until(lambda: "node b at" in caplog.text)

    run(scenario)
