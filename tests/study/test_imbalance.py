"""``imbalance``: the shape of Dynamo's Figure 6."""

from __future__ import annotations

import pytest

from sadik.study import Options
from sadik.study.catalogue import find_study


@pytest.fixture(scope="module")
def table():
    return find_study("imbalance").run(Options(effort=0.2, repetitions=2))


def test_load_spreads_popular_keys(table):
    """About half as many nodes are out of balance at eight times the load."""
    share = dict(
        zip(
            *(
                table.select(placement="random tokens", skew=0.7).column(name)
                for name in ("requests", "out_of_balance")
            ),
            strict=True,
        )
    )
    assert 0.15 < share[100] < 0.3
    assert 0.05 < share[800] < 0.15


def test_a_few_hot_keys_are_not_spread(table):
    """With popularity inversely proportional to rank, most nodes are out of balance at any load."""
    assert min(table.select(skew=1.0).column("out_of_balance")) > 0.6


def test_layout_of_a_cluster_is_even(table):
    """When all keys are equally popular, only random variation is left."""
    assert table.select(placement="Sadik's layout", skew=0.0, requests=6400).column("out_of_balance") == [0]
