"""The in-memory network behaves like a real one when a path is cut: bytes are delayed, not lost."""

from __future__ import annotations

import pytest

from tests.comms.worlds import SimulatedWorld, pair, run
from tests.network import pass_ms


def test_bytes_on_a_path_that_is_cut_arrive_once_it_is_healed() -> None:
    """As with TCP retransmission, they arrive in order and exactly once."""

    async def scenario(world: SimulatedWorld) -> None:
        node, other = await pair(world)
        world.network.cut_one_way(node.name, other.name)
        for number in range(5):
            assert node.send(other, b"%d" % number)
        assert other.send(node, b"back")
        await pass_ms(0)
        assert (other.texts(), node.texts()) == ([], [b"back"])
        world.network.heal()
        await pass_ms(0)
        assert other.texts() == [b"0", b"1", b"2", b"3", b"4"]

    run(scenario)


def test_address_in_use_is_refused_until_its_node_stops() -> None:
    async def scenario(world: SimulatedWorld) -> None:
        node = await world.node("one")
        with pytest.raises(OSError, match="in use"):
            await world.node("other", listen=node.address)
        await node.transport.stop()
        assert (await world.node("other", listen=node.address)).address == node.address

    run(scenario)


def test_link_to_a_stopped_node_goes_down() -> None:
    async def scenario(world: SimulatedWorld) -> None:
        node, other = await pair(world)
        await other.transport.stop()
        await pass_ms(2000)
        assert not node.transport.is_up(other.name, 0)
        assert not node.send(other, b"lost")

    run(scenario)
