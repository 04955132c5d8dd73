"""Takeover in clusters with many more nodes than replicas."""

import pytest

from benchmarks.compare.large_simulation import simulate
from sadik.node.takeover.service import Takeover
from sadik.sim.nodes.cluster import formed_disks
from sadik.sim.testbed import measure, steady

pytestmark = pytest.mark.deep


def test_number_of_reports_grows_no_faster_than_the_number_of_links(monkeypatch):
    counts, on_peer_report = [], Takeover._on_peer_report

    def count(self, node, payload):
        counts[-1] += 1
        on_peer_report(self, node, payload)

    monkeypatch.setattr(Takeover, "_on_peer_report", count)
    for nodes in (9, 18):
        counts.append(0)
        # The two clusters form differently, so only the reports after formation are compared.
        formed_disks(steady(nodes=nodes, spares=1, partitions=256))
        counts[-1] = 0
        simulate(nodes, print)
    assert counts[1] < 4.5 * counts[0]


@pytest.mark.parametrize(("dead", "is_damped"), [((2, 5), True), ((1, 2), False)])
def test_a_node_that_keeps_stalling_stays_demoted_unless_a_key_has_no_other_primary(dead, is_damped):
    async def scenario(bed):
        for number in dead:
            bed.nodes[number].kill()
        await bed.sleep(4)
        stalling, returns = bed.nodes[0], []
        for _ in range(4):
            stalling.pause()
            await bed.sleep(1.2)
            assert stalling.name in bed.demoted()
            stalling.resume()
            await bed.sleep(0.7)
            returns.append(stalling.name not in bed.demoted())
        assert returns == [not is_damped] * 4

    measure(scenario, steady(nodes=8, zones=3))
