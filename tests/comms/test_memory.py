"""The scripted network behaves as a real one where paths are cut: bytes wait, and are not lost."""

from __future__ import annotations

import pytest

from tests.comms.worlds import SimulatedWorld, pair, run
from tests.network import pass_ms


def test_bytes_on_a_path_that_is_cut_arrive_once_it_is_healed() -> None:
    """As TCP sends them again; in order, and each once."""

    async def scenario(world: SimulatedWorld) -> None:
        one, other = await pair(world)
        world.network.cut_one_way(one.name, other.name)
        for number in range(5):
            assert one.send(other, b"%d" % number)
        assert other.send(one, b"back")
        await pass_ms(0)
        assert (other.texts(), one.texts()) == ([], [b"back"])
        world.network.heal()
        await pass_ms(0)
        assert other.texts() == [b"0", b"1", b"2", b"3", b"4"]

    run(scenario)


def test_taken_address_is_refused_and_free_again_after_the_stop() -> None:
    async def scenario(world: SimulatedWorld) -> None:
        one = await world.node("one")
        with pytest.raises(OSError, match="in use"):
            await world.node("other", listen=one.address)
        await one.transport.stop()
        assert (await world.node("other", listen=one.address)).address == one.address

    run(scenario)


def test_whoever_dials_a_node_that_has_stopped_hears_so() -> None:
    async def scenario(world: SimulatedWorld) -> None:
        one, other = await pair(world)
        await other.transport.stop()
        await pass_ms(2000)
        assert not one.transport.is_up(other.name, 0)
        assert not one.send(other, b"lost")

    run(scenario)
