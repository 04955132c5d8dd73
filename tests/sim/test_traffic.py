"""The operation mixes of the YCSB workloads, and the shapes of request rates."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.load import Mixed
from sadik.sim.testbed import measure, steady
from sadik.sim.traffic import Bursts, Day, ycsb


class Counting:
    def __init__(self):
        self.reads, self.writes = [], []

    async def get(self, key):
        self.reads.append(int(key.split()[1]))

    async def set(self, key, size):
        self.writes.append(int(key.split()[1]))
        return True


def run_workload(letter):
    client, act, rng = Counting(), ycsb(letter, keys=100), random.Random(1)

    async def work():
        for _ in range(4000):
            await act(client, rng)

    asyncio.run(work())
    return client


@pytest.mark.parametrize(
    ("letter", "reads", "writes"),
    [("A", 0.5, 0.5), ("b", 0.95, 0.05), ("c", 1, 0), ("d", 0.95, 0.05), ("f", 1, 0.5)],
)
def test_each_workload_has_its_mix(letter, reads, writes):
    client = run_workload(letter)
    assert [len(client.reads) / 4000, len(client.writes) / 4000] == pytest.approx([reads, writes], abs=0.025)


def test_d_inserts_new_keys_and_reads_the_latest():
    client = run_workload("d")
    assert client.writes == list(range(100, 100 + len(client.writes)))
    assert sorted(client.reads[-100:])[50] > client.writes[-1] - 20


def test_e_is_refused_with_its_reason():
    with pytest.raises(InvalidRequest, match=r"workload 'e' \(Sadik has no range scans"):
        ycsb("e")


def test_a_load_follows_its_rate():
    assert [Day(60)(time_s) for time_s in (0, 30, 60)] == pytest.approx([0.2, 1, 0.2])

    async def scenario(bed):
        return await bed.load(Mixed(reads=1), per_s=100, seconds=4, clients=5, rate=Bursts(2, 1, quiet=0))

    assert list(measure(scenario, steady(nodes=3)).reads.over_time(1)) == [0, 2]
