"""``coordination``: clients that know the layout are faster."""

from __future__ import annotations

import pytest

from sadik.study import Options, coordination


@pytest.mark.torture
def test_clients_that_know_the_layout_are_faster_than_through_a_balancer() -> None:
    table = coordination.run(Options(effort=0.02, repetitions=2))
    assert table.column("clients") == ["balancer", "node", "layout"]
    for side in ("read_mean_ms", "write_mean_ms"):
        balancer, node, layout = table.column(side)
        assert layout < 0.65 * balancer
        assert layout < node < balancer
    parts = dict(table.folded())["read_mean_part"]
    assert parts[0][:3] == (1, 1, 1)
    assert parts[2].low < parts[2].value < parts[2].high
