"""Cross-site write relaying: each write crosses a slow link only once."""

from __future__ import annotations

from typing import Any

import numpy as np

from sadik.kernels import quorum
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.selection import by_relay
from sadik.sim.latency import Exponential, Shifted
from sadik.sim.testbed import Testbed, measure, steady
from tests.node.cluster import BUCKET, SET, Cluster, run

KEYS = [b"key-%d" % number for number in range(60)]
FAST, SLOW = Exponential(0.05), Shifted(Exponential(0.05), 20)
SITES = "z0=2,z1=2"


def index(*operations: int) -> bytes:
    return np.array(operations, np.int32).tobytes()


def test_each_set_is_sent_to_a_site_once() -> None:
    """Nodes 1 and 2 are in the local site, and the others in two remote sites. Reads are not relayed."""
    sites = (0, 0, 0, 1, 1, 1, 2)
    shares = [
        (quorum.WRITE, 1, -1, 3, index(0, 1, 2)),
        (quorum.WRITE, 2, -1, 3, index(0, 1, 2)),
        (quorum.WRITE, 3, -1, 3, index(0, 2)),
        (quorum.WRITE, 4, -1, 3, index(0, 1)),
        (quorum.WRITE, 5, -1, 3, index(1, 2)),
        (quorum.WRITE, 6, -1, 3, index(0, 1, 2)),
        (quorum.READ, 3, -1, 3, index(3)),
        (quorum.READ, 4, -1, 3, index(3)),
    ]
    direct, relayed = by_relay(shares, sites)
    assert direct == [*shares[:3], (quorum.WRITE, 4, -1, 3, index(1)), *shares[5:]]
    assert relayed == {
        2: [((quorum.WRITE, 4, -1, 3, index(0)), index(0)), ((quorum.WRITE, 5, -1, 3, index(2)), index(1))],
        3: [((quorum.WRITE, 5, -1, 3, index(1)), index(0))],
    }


def test_a_site_that_was_cut_off_gets_each_write_once() -> None:
    """This holds while it is connected and after it reconnects, because its nodes relay to its other
    replicas."""

    async def scenario(bed: Testbed) -> tuple[list[float], int]:
        await bed.set_properties(n=SITES, w="local", r="local")
        await bed.sleep(5)
        client, keys, sent = bed.client(site=0), [b"key %d" % number for number in range(2000)], []
        for part, is_cut in ((keys[:1000], False), (keys[1000:], True)):
            before = bed.traffic_bytes()[0, 1]
            if is_cut:
                bed.cut([1])
                await bed.sleep(5)
            await client.fill(part, 1000)
            if is_cut:
                bed.cut([1], heal=True)
            await bed.sleep(10)
            sent.append(float(bed.traffic_bytes()[0, 1] - before) / len(part) / 1000)
        stored = [bed.cluster.shape.digest(key) for key in keys]
        return sent, sum(
            bool(encoded) for node in bed.nodes[1::2] for encoded in node.node.store.sets(stored)
        )

    sent, held = measure(
        scenario, steady(nodes=4, zones=2, sync="interval"), link=[[FAST, SLOW], [SLOW, FAST]]
    )
    assert held == 4000
    assert max(sent) < 1.2


def test_relay_that_dies_loses_no_write() -> None:
    """Hinted handoff delivers the writes that it has not relayed."""

    async def scenario() -> None:
        async with Cluster(5, zones=("a", "b", "b", "b", "a")) as cluster:
            properties = BucketProperties(n="a=1,b=3", w=1)
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, properties)
            await cluster.wait_until(
                lambda: all(
                    cluster.node(name).buckets.get(BUCKET).properties == properties for name in cluster.names
                )
            )
            request: Any = cluster.submit("n1", [(SET, key, b"v") for key in KEYS])
            cluster.crash("n2")
            await cluster.answer(request)
            await cluster.restart("n2")
            await cluster.wait_until(
                lambda: all(cluster.holds(name, key) for name in ("n2", "n3", "n4") for key in KEYS)
            )

    run(scenario())


def test_replicas_behind_a_relay_count_for_the_quorum() -> None:
    async def scenario() -> None:
        async with Cluster(3, zones=("a", "b", "b")) as cluster:
            cluster.delay = lambda: 0.01
            assert (await cluster.set("n1", b"k", b"v" * 5000, w=3)).ok
            assert cluster.no_hints()

    run(scenario())
