"""Writers that outrun compaction because the disk syncs slowly."""

from __future__ import annotations

import random

import pytest

from sadik.node.quorums.options import RequestOptions
from tests.node.cluster import SET, Cluster, run

KEYS, VALUE_BYTES, DEPTH = 500, 16_000, 10
SYNC_S = 0.1
STORAGE = {"segment_bytes_max": 1 << 20, "compaction_bytes_per_second": 1 << 20}
LIMITS = {"value_bytes_max": 64 << 10, "set_bytes_max": 256 << 10}


async def overwrite(cluster, rounds):
    """Returns the peak size of the largest log, as a multiple of the live data."""
    rng, peak = random.Random(rounds), 0
    for _ in range(rounds):
        writes = [(SET, b"%d" % rng.randrange(KEYS), bytes(VALUE_BYTES)) for _ in range(DEPTH)]
        replies = await cluster.answer(
            cluster.submit("n1", writes, options=RequestOptions(w=len(cluster.names)))
        )
        assert all(reply.ok for reply in replies)
        await cluster.pass_s(0.005)
        peak = max(peak, *(cluster.node(name).engine.statistics().stored_bytes for name in cluster.names))
    return peak / (KEYS * VALUE_BYTES)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("mode", ["interval", "never"])
def test_writers_wait_for_a_slow_disk_only_while_compaction_is_behind(nodes, mode):
    async def scenario():
        async with Cluster(nodes, engine="log", storage={**STORAGE, "sync": mode}, limits=LIMITS) as cluster:
            cluster.running[cluster.names[-1]].worker.delay_s = SYNC_S
            # Idle compaction looks for work once a second, so it must have begun before the measurement.
            await overwrite(cluster, 100)
            await cluster.pass_s(1)
            assert await overwrite(cluster, 300) < 2.6
            await cluster.pass_s(10)
            began = cluster.loop.time()
            await overwrite(cluster, 1)
            assert cluster.loop.time() - began < SYNC_S / 2

    run(scenario())


def test_writers_do_not_wait_for_the_compaction_of_a_mass_delete():
    """The log is far above the live data then, but it does not grow."""

    async def scenario():
        async with Cluster(
            1, engine="log", storage={**STORAGE, "sync": "interval"}, limits=LIMITS
        ) as cluster:
            cluster.running["n1"].worker.delay_s = SYNC_S
            for value in (bytes(VALUE_BYTES), b""):
                await cluster.pass_s(2)
                for key in random.Random(len(value)).sample(range(KEYS), KEYS):
                    await cluster.answer(cluster.submit("n1", [(SET, b"%d" % key, value)]))
            for _ in range(500):
                began = cluster.loop.time()
                await cluster.answer(cluster.submit("n1", [(SET, b"other", b"")]))
                assert cluster.loop.time() - began < SYNC_S / 2
                await cluster.pass_s(0.03)
            assert cluster.node("n1").engine.statistics().stored_bytes < KEYS * VALUE_BYTES / 4

    run(scenario())
