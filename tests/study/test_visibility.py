"""The ``visibility`` study: a cluster is as stale as the model predicts."""

from __future__ import annotations

import pytest

from sadik.study import Options, visibility


def test_a_cluster_is_as_stale_as_the_model_says(monkeypatch: pytest.MonkeyPatch) -> None:
    """The tolerance is wide because the sample has few writes."""
    monkeypatch.setattr(visibility, "CLUSTERS", ((5.0, 0.0),))
    monkeypatch.setattr(visibility, "QUORUMS", ((1, 1), (2, 1)))
    table = visibility.run(Options(effort=0.07, repetitions=2))
    assert max(table.column("rmse")) < 0.04
    curve = table.parts["visibility"].select(r=1).column("model")
    assert curve[0] == 0
    assert curve == sorted(curve)


@pytest.mark.deep
@pytest.mark.timeout(1200)
@pytest.mark.sampled
@pytest.mark.parametrize("latencies", visibility.CLUSTERS, ids=str)
@pytest.mark.parametrize("quorums", visibility.QUORUMS, ids=str)
def test_clusters_are_within_a_hundredth_of_the_model(latencies, quorums, monkeypatch) -> None:
    monkeypatch.setattr(visibility, "CLUSTERS", (latencies,))
    monkeypatch.setattr(visibility, "QUORUMS", (quorums,))
    assert max(visibility.run(Options()).column("rmse")) < 0.01
