"""``clocks``: the cost of truncating vector clocks."""

from __future__ import annotations

import pytest

from sadik.study import Options
from sadik.study.catalogue import find_study


@pytest.fixture(scope="module")
def table():
    return find_study("clocks").run(Options(effort=0.25, repetitions=2))


def test_only_truncated_clocks_have_false_siblings(table):
    """And only if more servers have written than the clock has entries."""
    for clocks, servers, siblings, false, *_ in table.rows:
        if clocks == "vector clocks, 10 pairs" and servers > 10:
            assert 0 < false < 0.1
            assert 1 < siblings < 1.2
        else:
            assert (siblings, false) == (1, 0), (clocks, servers)


def test_metadata_grows_with_servers_unless_it_is_truncated(table):
    """Compares the bytes at 60 servers with those at 3."""
    for clocks, grows in (
        ("vector clocks", True),
        ("vector clocks, 10 pairs", False),
        ("dotted version vectors", True),
    ):
        sizes = table.select(clocks=clocks).column("metadata_bytes")
        assert (sizes[-1] > 3.5 * sizes[0]) is grows


def test_two_alternating_clients_cause_sibling_explosion_only_with_vector_clocks(table):
    """101 writes leave 101 siblings with a clock of server ids, and 2 with dotted version vectors."""
    last = table.parts["turns"].select(writes=101)
    assert dict(zip(last.column("clocks"), last.column("siblings"), strict=True)) == {
        "vector clocks": 101,
        "dotted version vectors": 2,
    }
