"""Ordinary asyncio servers and clients run unchanged, on links with the faults of real sites."""

from __future__ import annotations

import asyncio
import inspect
import signal
import socket
import sys
from contextlib import suppress
from functools import partial
from statistics import mean, pstdev

import aiohttp
import pytest
from aiohttp import web

from sadik.errors import InvalidRequest
from sadik.node.embedded import open_node
from sadik.sim.programs import SimulationError, simulate
from sadik.sim.programs.loop import ProgramLoop
from sadik.sim.programs.network import ProgramStream
from sadik.sim.runtime.stream import WINDOW_BYTES

pytestmark = pytest.mark.filterwarnings("ignore:unclosed <StreamWriter:ResourceWarning")


async def echo(reader, writer):
    with suppress(ConnectionError):
        while data := await reader.read(1 << 20):
            writer.write(data)
    writer.close()


async def serve(handler=echo, host="0.0.0.0"):
    async with await asyncio.start_server(handler, host, 80) as server:
        await server.serve_forever()


async def round_trips_ms(world, host="shop", times=1, data=b"x"):
    reader, writer = await asyncio.open_connection(host, 80)
    found = []
    for _ in range(times):
        began_s = world.now_s
        writer.write(data)
        assert await reader.readexactly(len(data)) == data
        found.append(1000 * (world.now_s - began_s))
    writer.close()
    return found


async def on_machine(world, name, work, site=""):
    """Run a coroutine as a program, and return its result."""
    result = asyncio.get_running_loop().create_future()

    async def program():
        result.set_result(await work)

    world.start(name, program, site=site)
    return await result


def with_shop(test):
    """Simulate ``test(world)`` beside an echo server at the site ams."""

    async def story(world):
        world.start("shop", serve, site="ams")
        await asyncio.sleep(1)
        return await test(world)

    return simulate(story)


# asyncio's interfaces.


def test_a_server_accepts_connections_only_while_it_serves():
    async def story(world):
        server = await asyncio.start_server(echo, port=80, start_serving=False)
        assert isinstance(server, asyncio.Server)
        assert server.get_loop() is asyncio.get_running_loop()
        assert not server.is_serving()
        with pytest.raises(ConnectionRefusedError):
            await round_trips_ms(world, "localhost")
        serving = asyncio.create_task(server.serve_forever())
        await asyncio.sleep(0)
        await round_trips_ms(world, "localhost")
        assert server.is_serving()
        assert server.sockets[0].getsockname()[1] == 80
        serving.cancel()
        await asyncio.wait([serving])
        await server.wait_closed()
        assert not server.sockets
        with pytest.raises(ConnectionRefusedError):
            await round_trips_ms(world, "localhost")

    simulate(story)


def test_wait_closed_waits_for_connections():
    async def story(world):
        async with await asyncio.start_server(echo, port=80):
            _, writer = await asyncio.open_connection("localhost", 80)
            asyncio.get_running_loop().call_later(5, writer.close)
        return round(world.now_s)

    assert simulate(story) == 5


def test_a_transport_has_the_whole_interface():
    inherited = [name for name in dir(asyncio.Transport) if not name.startswith("_")]
    assert [
        name for name in inherited if getattr(ProgramStream, name) is getattr(asyncio.Transport, name)
    ] == []

    async def test(world):
        reader, writer = await asyncio.open_connection("shop", "80")
        sock = writer.get_extra_info("socket")
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        assert sock.getpeername() == writer.get_extra_info("peername")
        with pytest.raises(SimulationError, match=r"socket\.send is not possible"):
            sock.send(b"x")
        with pytest.raises(TypeError, match="bytes-like"):
            writer.write("text")
        writer.writelines([b"a", b"b"])
        writer.write_eof()
        with pytest.raises(RuntimeError, match="after write_eof"):
            writer.write(b"c")
        assert await reader.read() == b"ab"
        writer.close()
        await writer.wait_closed()

    with_shop(test)


def test_a_long_write_arrives_in_pieces():
    async def test(world):
        reader, writer = await asyncio.open_connection("shop", 80)
        writer.write(bytes(100_000))
        return len(await reader.read(100_000))

    assert with_shop(test) < 100_000


def test_a_buffered_protocol_receives_data():
    class Receiver(asyncio.BufferedProtocol):
        buffer, received = bytearray(2), b""

        def get_buffer(self, size):
            return self.buffer

        def buffer_updated(self, size):
            self.received += self.buffer[:size]

    async def test(world):
        transport, protocol = await asyncio.get_running_loop().create_connection(Receiver, "shop", 80)
        transport.write(b"hello")
        await asyncio.sleep(1)
        with pytest.raises(TypeError, match="'bogus'"):
            await asyncio.open_connection("shop", 80, bogus=1)
        return protocol.received

    assert with_shop(test) == b"hello"


@pytest.mark.parametrize("end", ["abort", "crash"])
def test_bytes_in_flight_arrive_after_an_abort_or_a_crash(end):
    async def story(world):
        def say_goodbye(reader, writer):
            writer.write(b"bye")
            writer.transport.abort() if end == "abort" else world.crash("shop")

        world.start("shop", partial(serve, say_goodbye), site="ams")
        await asyncio.sleep(1)
        reader, _writer = await asyncio.open_connection("shop", 80)
        return await reader.read()

    assert simulate(story) == b"bye"


def test_a_loopback_listener_that_another_machine_reaches_by_name_gives_a_warning():
    async def story(world):
        world.start("shop", partial(serve, host="127.0.0.1"))
        await asyncio.sleep(1)
        await round_trips_ms(world)

    with pytest.warns(UserWarning, match="shop:80 listens only on loopback"):
        simulate(story)


def test_the_loop_has_each_method_of_the_interface():
    methods = [name for name in dir(asyncio.AbstractEventLoop) if not name.startswith("_")]
    assert [
        name for name in methods if getattr(ProgramLoop, name) is getattr(asyncio.AbstractEventLoop, name)
    ] == []


@pytest.mark.parametrize(
    "call",
    [
        lambda loop: asyncio.open_unix_connection("/run/shop"),
        lambda loop: asyncio.start_unix_server(echo, "/run/shop"),
        lambda loop: asyncio.start_server(echo, sock=object()),
        lambda loop: asyncio.create_subprocess_shell("true"),
        lambda loop: loop.create_datagram_endpoint(asyncio.DatagramProtocol, ("localhost", 53)),
        lambda loop: loop.connect_read_pipe(asyncio.Protocol, sys.stdin),
        lambda loop: loop.start_tls(None, None, None),
        lambda loop: loop.sendfile(None, None),
        lambda loop: loop.getnameinfo(("127.0.0.1", 80)),
        lambda loop: loop.set_task_factory(print),
        lambda loop: loop.stop(),
    ],
)
def test_other_calls_of_the_loop_are_refused(call):
    async def story(world):
        if inspect.isawaitable(result := call(asyncio.get_running_loop())):
            await result

    with pytest.raises(SimulationError, match="is not possible in a simulation: "):
        simulate(story)


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "::1"])
@pytest.mark.parametrize("bound", ["0.0.0.0", "127.0.0.1"])
def test_localhost_is_the_machine_itself(host, bound):
    async def service(name):
        await asyncio.start_server(lambda _, writer: (writer.write(name), writer.close()), bound, 80)
        await asyncio.sleep(1)
        reader, writer = await asyncio.open_connection(host, 80)
        writer.write_eof()
        return await reader.read()

    async def story(world):
        return await asyncio.gather(
            on_machine(world, "a", service(b"a")), on_machine(world, "b", service(b"b"))
        )

    assert simulate(story) == [b"a", b"b"]


@pytest.mark.parametrize(
    ("size", "closes", "delivered"),
    [(8, True, 8), (8, False, 8), (1 << 20, True, 1 << 20), (1 << 20, False, WINDOW_BYTES)],
)
def test_a_program_that_ends_delivers_what_its_kernel_has_taken(size, closes, delivered):
    async def take(reader, writer):
        received.append(len(await reader.read()))
        writer.close()

    async def customer():
        _, writer = await asyncio.open_connection("shop", 80)
        writer.write(bytes(size))
        if closes:
            writer.close()
            await writer.wait_closed()

    async def story(world):
        world.start("shop", partial(serve, take), site="ams")
        await asyncio.sleep(1)
        world.start("customer", customer, site="nyc")
        await asyncio.sleep(5)

    received = []
    for seed in range(5):
        simulate(story, seed=seed)
    assert received == [delivered] * 5


def test_writes_to_a_program_that_has_ended_are_reset():
    async def push(reader, writer):
        with suppress(ConnectionError):
            while True:
                writer.write(b"news")
                await writer.drain()
                await asyncio.sleep(0.1)
        writer.close()
        ended.set()

    async def story(world):
        world.start("shop", partial(serve, push), site="ams")
        await asyncio.sleep(1)
        await on_machine(world, "customer", asyncio.open_connection("shop", 80), "nyc")
        await ended.wait()

    ended = asyncio.Event()
    simulate(story, timeout_s=5)


# aiohttp.


async def counter_service(limit):
    """An ordinary service, which knows nothing of the simulator."""

    async def add(request):
        values, context = await node.get(b"count")
        count = int(values[0] if values else 0) + (await request.json())["by"]
        assert count <= limit, "over the limit"
        await node.put(b"count", b"%d" % count, context)
        return web.json_response({"count": count})

    async with open_node("shop", data="/var/lib/shop", sync="always", partitions=16) as node:
        application = web.Application()
        application.add_routes([web.post("/add", add)])
        await (runner := web.AppRunner(application)).setup()
        await web.TCPSite(runner, port=8080).start()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, (stopping := asyncio.Event()).set)
        await stopping.wait()


async def counter_story(world, limit=100):
    async def add(session, by):
        async with session.post("http://shop:8080/add", json={"by": by}) as response:
            return (await response.json())["count"]

    async def customer():
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=3)) as session:
            assert [await add(session, 1), await add(session, 2)] == [1, 3]
            world.split("ams")
            with pytest.raises(TimeoutError):
                await add(session, 0)
            world.heal()
            world.crash("shop")
            with pytest.raises(aiohttp.ClientConnectorError):
                await add(session, 100)
            await world.restart("shop")
            await asyncio.sleep(1)
            return await add(session, 4), world.now_s

    world.start("shop", partial(counter_service, limit), site="ams")
    await asyncio.sleep(1)
    return await on_machine(world, "customer", customer(), "nyc")


def test_an_aiohttp_server_and_client_run_unchanged_and_repeatably():
    first, again = simulate(counter_story), simulate(counter_story)
    assert first == again
    assert first[0] == 7


@pytest.mark.parametrize(("limit", "error"), [(2, AssertionError), (None, TypeError)])
def test_a_bug_in_an_aiohttp_handler_fails_the_run_even_without_a_log(limit, error, caplog):
    caplog.set_level("CRITICAL", "aiohttp")
    with pytest.raises(error):
        simulate(partial(counter_story, limit=limit))


# Links.


def test_the_connections_of_the_story_have_latencies_and_partitions():
    async def test(world):
        assert await round_trips_ms(world) == pytest.approx([80], abs=5)
        world.set_rtt("story", "ams", 10)
        assert await round_trips_ms(world) == pytest.approx([10], abs=5)
        for sides in (["shop"], ["ams"], ["story"], ["story", "shop"]):
            world.split(*sides)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(round_trips_ms(world), 10)
            world.heal(*reversed(sides))
        with pytest.raises(InvalidRequest, match="the story itself cannot be paused"):
            world.pause("story")

    with_shop(test)


def test_a_link_has_jitter_loss_and_bandwidth_until_they_are_reset():
    async def test(world):
        measure = partial(round_trips_ms, world, times=200)
        world.set_link("story", "ams", jitter_ms=20)
        assert pstdev(times_ms := await measure()) == pytest.approx(28, rel=0.3)
        assert mean(times_ms) == pytest.approx(120, rel=0.1)
        world.set_link("story", "ams", loss=0.1)
        assert mean(time_ms > 150 for time_ms in await measure()) == pytest.approx(0.19, abs=0.08)
        world.set_link("shop", "story", mbit_per_s=1)
        assert await measure(times=1, data=bytes(12_500)) == pytest.approx([290], abs=30)
        world.set_link("story", "ams")
        world.set_link("story", "shop")
        assert max(await measure()) < 90
        assert [(fault.kind, fault.end_ms > 0) for fault in world.history.faults] == [("slow", True)] * 6
        with pytest.raises(InvalidRequest, match="loss must be a fraction"):
            world.set_link("story", "ams", loss=5)

    with_shop(test)


def test_a_one_way_partition_delivers_requests_and_holds_back_replies():
    async def note(reader, writer):
        received.append(await reader.readline())
        writer.write(b"done")
        writer.close()

    async def story(world):
        world.start("shop", partial(serve, note), site="ams")
        await asyncio.sleep(1)
        reader, writer = await asyncio.open_connection("shop", 80)
        world.split("shop", one_way=True)
        writer.write(b"order\n")
        reply = asyncio.create_task(reader.read())
        await asyncio.sleep(5)
        assert (received, reply.done()) == ([b"order\n"], False)
        world.heal("shop")
        assert await reply == b"done"

    received = []
    simulate(story)
