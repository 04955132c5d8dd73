"""Tables of simulated runs: which trace lines are hidden by default."""

from __future__ import annotations

import pytest

from sadik.cli.sim import tables as sim_tables


@pytest.mark.parametrize(
    ("line", "hidden"),
    [
        ("  0.000000  disk     n5 write /data/log/0000000002.segment 128", True),
        ("  0.108796  connect  41 127.0.1.1 127.0.1.5 7381", True),
        ("  0.012345  send     n1 > n2  PING", True),
        ("  0.012345  send     n1 > n2  PING + SETS k1 nothing", False),
        ("  0.012345  fault    split n1 n2", False),
        ("  0.012345  client   c1 #4 read", False),
    ],
)
def test_background_noise_is_hidden_by_default(line, hidden):
    assert (not sim_tables.visible_part(line, sim_tables.hidden_kinds(disk=False, noise=False))) is hidden
    assert sim_tables.visible_part(line, sim_tables.hidden_kinds(disk=True, noise=True)) == line
