"""Background work of the storage engine as the node drives it."""

from __future__ import annotations

import asyncio

import pytest

from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.outside import EPOCH_MS
from tests.api.resp_node import OK, HandWorker, command, compact, configuration, start_world
from tests.clocks import HandClock


@pytest.mark.parametrize("mode", ["always", "interval", "never"])
def test_garbage_does_not_pile_up(mode: str) -> None:
    """A step that waits for a sync must request the sync, and another step.

    Regression: after such a step the job slept as if it were idle, so an engine emptied one segment per job,
    and with ``never`` no sync sealed a segment. Overwritten keys filled the disk sixty times faster than it
    was freed, or it was never freed.
    """

    async def scenario() -> None:
        config = configuration(storage={"sync": mode, "compaction_bytes_per_second": 0})
        world = await start_world(
            config,
            files=SimFiles(),
            clock=HandClock(EPOCH_MS),
            worker=HandWorker(),
            seed=1,
            segment_bytes_max=1 << 14,
        )
        client = world.connect()
        steps = 0
        for number in range(100):
            client.send(command(b"SET", b"k%d" % (number % 7), bytes(8000)) * 10)
            assert await client.wait(10 * number + 10) == [OK] * (10 * number + 10)
            while compact(world.node):
                steps += 1
                await world.settle()
                assert steps < 5000
            assert world.node.engine.statistics().segments < 20
        assert world.node.engine.statistics().details["compacted_segments"] > 150
        await world.server.stop(0)
        await world.node.close()

    asyncio.run(scenario())
