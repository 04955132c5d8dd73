"""One end of a simulated connection, as its protocol sees it."""

from __future__ import annotations

import asyncio

import pytest

from sadik.sim.runtime.stream import WINDOW_BYTES
from tests.sim.hosts import A, B, Hosts, hosts


@pytest.mark.parametrize("how", ["close", "write_eof"])
def test_a_close_delivers_what_was_written_and_then_the_end(how: str) -> None:
    """Of both directions at once, or of one, and the other side closes in answer: nothing of it is left."""

    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        near.transport.write(b"last words")
        getattr(near.transport, how)()
        near.transport.write(b"too late")
        await asyncio.sleep(1)
        assert far.data == b"last words"
        assert far.eof
        assert near.eof == (how == "write_eof")
        assert near.lost == far.lost == [None]
        assert one.network.reset(A, B) == one.network.reset(B, A) == 0

    hosts(scenario)


def test_an_abort_resets_the_other_end() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        near.transport.abort()
        await asyncio.sleep(1)
        assert near.lost == [None]
        assert isinstance(far.lost[0], ConnectionResetError)

    hosts(scenario)


def test_who_is_not_read_from_is_told_to_pause() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        far.transport.pause_reading()
        for _ in range(10):
            near.transport.write(bytes(WINDOW_BYTES // 4))
        await asyncio.sleep(1)
        assert near.paused == 1
        assert near.transport.get_write_buffer_size() > 0
        assert not far.data
        far.transport.resume_reading()
        await asyncio.sleep(1)
        assert near.paused == 0
        assert len(far.data) == 10 * (WINDOW_BYTES // 4)

    hosts(scenario)


def test_a_writer_is_paused_one_byte_beyond_the_window_and_its_buffer() -> None:
    async def scenario(one: Hosts) -> None:
        near, _ = await one.connect()
        near.transport.set_write_buffer_limits(high=1000)
        near.transport.write(bytes(WINDOW_BYTES + 1000))
        assert near.paused == 0
        near.transport.write(b"x")
        assert near.paused == 1

    hosts(scenario)


def test_bytes_for_an_end_that_is_gone_are_answered_with_a_reset() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        far.transport.vanish(silent=True)
        near.transport.write(b"hello")
        await asyncio.sleep(1)
        assert isinstance(near.lost[0], ConnectionResetError)

    hosts(scenario)
