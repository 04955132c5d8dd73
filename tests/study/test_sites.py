"""``sites``: what quorums cost over distances."""

from __future__ import annotations

import pytest

from sadik.study import Options, sites

THREE_SITES = b"\xef\xbb\xbfsite,a,b,c\r\na,0.4,40,80\r\nb,40,0.4,80\r\nc,80,80,0.4\r\n"


@pytest.mark.torture
def test_a_quorum_of_two_waits_for_the_next_site_and_one_of_three_for_the_farthest() -> None:
    """With a user-supplied table, as a spreadsheet saves it."""
    table = sites.run(Options(effort=0.09, repetitions=1, input=THREE_SITES))
    assert table.column("sites") == [3] * len(sites.QUORUMS)
    assert table.parts["by_site"].select(quorum="r=1 w=1").column("site") == ["a", "b", "c"]
    reads = dict(zip(table.column("quorum"), table.column("read_p50_ms"), strict=True))
    writes = dict(zip(table.column("quorum"), table.column("write_p50_ms"), strict=True))
    assert reads["r=1 w=1"] < 40 < reads["r=2 w=2"]
    assert reads["r=3 w=1"] > 80
    assert writes["r=1 w=3"] > 80
    assert max(reads["r=local w=local"], writes["r=local w=local"]) < 5
    means = dict(zip(table.column("quorum"), table.column("read_mean_ms"), strict=True))
    assert means["r=local w=each"] < 1.5 * means["r=local w=local"], "slow writes do not hold up reads"
    assert writes["r=local w=each"] > 80
    strict = [row for row in table.rows if row[1] not in ("r=1 w=1", "pr=1 pw=1", "r=local w=local")]
    assert {row[table.columns.index("stale")] for row in strict} == {0}
    cut = dict(zip(table.column("quorum"), table.column("cut_failed"), strict=True))
    assert cut["r=1 w=1"] == cut["r=local w=local"] == 0 < min(cut["r=1 w=3"], cut["r=local w=each"])
    assert cut["r=2 w=2"] < cut["pr=2 pw=2"] == 1
    assert table.select(quorum="pr=2 pw=2").column("cut_stale") == [None], "no read was answered"
    by_nodes = table.parts["by_nodes"].select(quorum="r=2 w=2")
    assert dict(zip(by_nodes.column("nodes"), by_nodes.column("cut_failed"), strict=True)) == {
        1: 1,
        2: 0,
        3: 0,
    }
    curve = table.parts["distribution"].select(quorum="r=2 w=2").column("write_ms")
    assert 40 < curve[5] < 50 < 80 < curve[-5], "two sites are 40 ms apart, and the third one is 80 ms away"
