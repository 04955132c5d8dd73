"""``staleness`` for a running cluster: metrics of its nodes, summed up."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.study import Options
from sadik.study.catalogue import find_study
from sadik.study.measured import read_metrics

NODE = """
# TYPE sadik_replica_seconds histogram
sadik_replica_seconds_bucket{le="0.01",operation="read"} 4.0
sadik_replica_seconds_bucket{le="0.02",operation="read"} 10.0
sadik_replica_seconds_bucket{le="+Inf",operation="read"} 11.0
sadik_replica_seconds_bucket{le="0.01",operation="write"} 0.0
sadik_replica_seconds_bucket{le="0.02",operation="write"} 5.0
sadik_replica_seconds_bucket{le="+Inf",operation="write"} 5.0
sadik_replica_seconds_bucket{le="0.01",operation="disk"} 0.0
sadik_replica_seconds_bucket{le="0.02",operation="disk"} 0.0
sadik_replica_seconds_bucket{le="+Inf",operation="disk"} 0.0
# TYPE sadik_quorum_seconds histogram
sadik_quorum_seconds_count{operation="read"} 50.0
sadik_quorum_seconds_count{operation="write"} 7.0
# TYPE sadik_stale_reads_total counter
sadik_stale_reads_total 2.0
# TYPE sadik_staleness_predicted gauge
sadik_staleness_predicted{r="1",w="1"} 0.6
sadik_staleness_predicted{r="3",w="3"} 0.0
"""


def test_nodes_are_summed() -> None:
    found = read_metrics(2 * NODE.encode())
    assert found.taken["read"] == ([0.01, 0.02], [8, 12, 2])
    assert found.taken["write"] == ([0.01, 0.02], [0, 10, 0])
    assert (found.n, found.reads, found.stale) == (3, 100, 4)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_saved_metrics_are_read_in_any_encoding(encoding: str) -> None:
    assert read_metrics(NODE.replace("\n", "\r\n").encode(encoding)) == read_metrics(NODE.encode())


def test_metrics_of_the_last_hour_are_used_if_all_nodes_have_them() -> None:
    recent = NODE + (
        "sadik_last_hour_reads 20.0\nsadik_last_hour_stale_reads 1.0\n"
        'sadik_last_hour_replica_answers{operation="read",seconds="0.02"} 3.0\n'
        'sadik_last_hour_replica_answers{operation="write",seconds="+Inf"} 2.0\n'
    )
    found = read_metrics(2 * recent.encode())
    assert (found.taken["read"].counts, found.taken["write"].counts) == ([0, 6, 0], [0, 0, 4])
    assert (found.reads, found.stale, found.period) == (40, 2, "in the last hour")
    assert read_metrics((recent + NODE).encode()) == read_metrics(2 * NODE.encode())


def test_study_of_a_cluster() -> None:
    """The table has every R and W, and its notes give the observed staleness."""
    table = find_study("staleness").run(Options(input=NODE.encode()))
    assert table.column("model") == ["this cluster"] * 9
    assert table.select(r=1, w=2).column("write_p999_ms") == [None], "five writes have no p99.9"
    busy = find_study("staleness").run(Options(effort=0.01, input=NODE.replace(" 5.0", " 50000").encode()))
    assert 10 < busy.select(r=1, w=2).column("write_p999_ms")[0] < 20
    assert "66.7% with r=1 w=1" in table.notes[1]
    assert "Of 50 reads since the nodes started, 2 (4.000%)" in table.notes[0]


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (b"", "no node has measured both reads and writes"),
        ("é".encode("cp1252"), "not valid UTF-8 \\(line 1\\)"),
        (b"{not metrics", "not contain node metrics"),
        (b"sadik_replica_seconds_bucket 1\n", "not contain node metrics"),
    ],
)
def test_invalid_metrics_are_refused_with_a_reason(text: bytes, complaint: str) -> None:
    with pytest.raises(InvalidRequest, match=complaint):
        read_metrics(text)
