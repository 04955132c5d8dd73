"""``buffer``: the latency cost of syncing writes to disk, and the losses that it prevents."""

from __future__ import annotations

import pytest

from sadik.study import Options, Table, buffer


@pytest.mark.torture
def test_syncing_one_of_three_replicas_adds_little_latency_and_prevents_most_losses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(buffer, "LOADS", (400,))
    table = buffer.run(Options(effort=0.05, repetitions=2))

    def of(synced: str) -> Table:
        return table.select(synced=synced)

    assert of("one").column("write_mean_ms") == pytest.approx(of("none").column("write_mean_ms"), rel=0.2)
    assert of("all").column("write_mean_ms")[0] > 2 * of("one").column("write_mean_ms")[0]
    assert table.column("write_p999_ms") == [None] * 3, "600 writes have no p99.9"
    assert of("all").column("lost_share") == [0]
    assert of("one").column("lost_share")[0] < 0.05 < 0.2 < of("none").column("lost_share")[0]
