"""``exact``: the cost of strong consistency across sites."""

from __future__ import annotations

from sadik.study import Options, exact

EQUIDISTANT = b"site,a,b,c\na,0.4,40,40\nb,40,0.4,40\nc,40,40,0.4\n"


def test_strongly_consistent_request_goes_to_its_leader_and_fails_in_a_cut_off_site() -> None:
    table = exact.run(Options(effort=0.06, repetitions=1, input=EQUIDISTANT))

    def by_bucket(column):
        return dict(zip(table.column("bucket"), table.column(column), strict=True))

    # Two of three leaders are at another site.
    for side in ("read_mean_ms", "write_mean_ms"):
        assert 40 < by_bucket(side)["plain"] < 50
        assert 40 * 1.5 < by_bucket(side)["exact"] < 40 * 2
    assert by_bucket("stale")["exact"] == 0
    assert by_bucket("cut_failed") == {"plain": 0, "exact": 1}
    assert by_bucket("others_failed")["exact"] == 0 < by_bucket("first_failed")["exact"]
