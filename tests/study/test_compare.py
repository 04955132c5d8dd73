"""``compare``: the arguments of ``--vary`` become an experiment, or are refused with a reason."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.study import Options, compare

SITES = b"site,a,b\na,0.4,60\nb,60,0.4\n"


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["r"], "expected NAME=VALUE,VALUE"),
        (["r=1,"], "expected NAME=VALUE,VALUE"),
        (["r=1"], "nothing to compare"),
        (["r=1,2", "R=3"], "r is given twice"),
        (["speed=1,2"], "unknown setting 'speed'"),
        (["policy=a,b"], "policy is a Python object"),
        (["r=1,all"], "not 'all'"),
        (["link=1,2"], "--input defines the sites"),
    ],
)
def test_invalid_arguments_are_refused_with_a_reason(words, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        compare.run(Options(vary=words, input=SITES))


def test_quorums_are_compared_on_user_supplied_round_trips():
    words = ["w=Local,each", "per-s=20", "keys=10"]
    table = compare.run(Options(effort=0.2, repetitions=1, vary=words, input=b"Monday\n" + SITES))
    assert table.notes[-1].startswith("Skipped titles in the round trips: 1.")
    local, each = table.column("write_mean_ms")
    assert local < 30 < 60 < each


def test_bandwidth_and_loss_may_have_units():
    given = compare.values_of(["bandwidth=10,500kbit,1.5 Gbit/s,2Mbps", "loss=0.01,0.7%"])
    assert given == {"bandwidth": [10, 0.5, 1500, 2], "loss": [0.01, 0.007]}
    with pytest.raises(InvalidRequest, match="a number of Mbit/s above 0, not '10MB/s'"):
        compare.run(Options(vary=["bandwidth=1,10MB/s"]))


def test_a_narrow_or_lossy_link_slows_only_the_requests_that_cross_it():
    words = ["bandwidth=1,1000", "loss=0,30%", "r=local", "w=each", "nodes=2", "n=2", "value_bytes=5000"]
    table = compare.run(Options(effort=0.3, repetitions=1, vary=[*words, "per_s=20", "keys=10"], input=SITES))
    assert table.varied == ["bandwidth", "loss"]
    narrow, _, wide, lossy = table.column("write_mean_ms")
    assert 60 < wide < 63 < wide + 40 < min(narrow, lossy)
    assert max(table.column("read_mean_ms")) < 1
