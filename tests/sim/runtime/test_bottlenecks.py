"""Bandwidth limits and packet loss give the delays that queueing and TCP predict."""

from __future__ import annotations

import random

import numpy as np
import pytest

from sadik.sim.latency import Constant
from sadik.sim.measurements import Load
from sadik.sim.runtime.bottlenecks import Bottleneck, BottleneckLatency
from sadik.sim.runtime.path import LinkConditions, NetworkPath
from sadik.sim.testbed import Testbed, measure, steady

ONE_WAY_S = 0.04


class Wire:
    """Paths through one bottleneck."""

    def __init__(self, link: Bottleneck) -> None:
        self.now_s = 0.0
        self.paths = [
            NetworkPath(LinkConditions(bytes_per_s=1e18), random.Random(0).random) for _ in range(2)
        ]
        for path in self.paths:
            path.draw_s = BottleneckLatency(
                path, link, lambda: ONE_WAY_S, lambda: self.now_s, random.Random(1)
            )

    def send(self, length: int, *, after_s: float = 0, path: int = 0) -> float:
        """Return a message's delay beyond the one-way latency."""
        self.now_s += after_s
        return self.paths[path].arrival_s(self.now_s, length) - self.now_s - ONE_WAY_S


def test_messages_of_all_paths_wait_in_one_queue() -> None:
    """Ten full packets are 120,000 bits."""
    link = Wire(Bottleneck(mbit_per_s=1))
    times_s = [link.send(14_480), link.send(14_480, path=1), link.send(14_480, after_s=1)]
    assert times_s == pytest.approx([0.12, 0.24, 0.12])


@pytest.mark.parametrize("packets", [1, 10])
def test_a_message_is_late_if_any_of_its_packets_is_lost(packets: int) -> None:
    link = Wire(Bottleneck(loss=0.02))
    late = [link.send(1448 * packets, after_s=1) > 1e-6 for _ in range(5000)]
    assert np.mean(late) == pytest.approx(1 - 0.98**packets, rel=0.2)


@pytest.mark.parametrize(("pause_s", "late_s"), [(0.001, 0.081), (5, 0.28)])
def test_a_loss_costs_a_round_trip_and_the_time_until_it_is_noticed(pause_s: float, late_s: float) -> None:
    link = Wire(Bottleneck(loss=0.1))
    times_s = {round(link.send(100, after_s=pause_s), 6) for _ in range(1000)}
    assert sorted(times_s)[:3] == pytest.approx([0, late_s, late_s + 0.28])


@pytest.mark.parametrize(("sites", "w", "copies"), [(0, 3, 2), (3, 3, 1), (3, 1, 0)])
def test_a_write_waits_for_the_copies_that_share_its_link(sites: int, w: int, copies: int) -> None:
    """A copy of 50,000 bytes takes 41 ms at 10 Mbit/s. The link of the client has no limit."""

    async def scenario(bed: Testbed) -> list[float]:
        await bed.set_properties(w=w)
        load = Load()
        client = bed.client(load, node=0)
        await client.open()
        for mbit_per_s in (10, None):
            bed.limit_links(mbit_per_s=mbit_per_s)
            await client.set(b"key", 50_000)
            await bed.sleep(1)
        return load.writes.times_ms

    times_ms = measure(scenario, steady(nodes=3, zones=sites, sync="never"), link=Constant(0.1))
    assert times_ms == pytest.approx([41.5 * copies, 0], abs=1.5)
