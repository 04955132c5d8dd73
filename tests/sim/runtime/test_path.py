"""The arrival times on one network path."""

from __future__ import annotations

from sadik.sim.runtime.path import LinkConditions, NetworkPath


def test_bytes_wait_for_the_bandwidth_and_for_the_end_of_a_clog() -> None:
    path = NetworkPath(LinkConditions(bytes_per_s=1000.0), lambda: 0.0)
    assert [path.arrival_s(10.0, 500), path.arrival_s(10.0, 500), path.arrival_s(20.0, 0)] == [10.5, 11, 20]
    path.clogged_until_s = 25.0
    assert path.arrival_s(20.0, 0) == 25.0
