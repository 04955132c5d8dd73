"""The ``versions`` study: concurrent writers create siblings."""

from __future__ import annotations

import pytest

from sadik.study import Options, versions


@pytest.mark.torture
def test_concurrent_writers_create_siblings_and_a_network_partition_creates_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(versions, "CARTS", (20, 200))
    monkeypatch.setattr(versions, "SIMULATED_MAX", 400)
    monkeypatch.setattr(versions, "PER_S", 20)
    monkeypatch.setattr(versions, "SPLIT_S", 8)
    table = versions.run(Options(effort=0.125, repetitions=1))
    for row in table.rows:
        assert sum(row[2:7]) == pytest.approx(1)
    few, many, _, many_split = table.column("several")
    assert few > 3 * many < 3 * many_split
    assert [few, many] == pytest.approx(table.column("model")[:2], rel=0.35)
    assert table.select(failures="none").column("nothing") == [0, 0]


def test_the_model_of_a_rarely_used_cart_matches_the_closed_form() -> None:
    """A read sees two versions if the latest client read during the think time of the previous client."""
    think_time_s = (versions.PERSON_S + versions.PROGRAM_S) / 2
    assert versions.model(1, 0.02, 200_000) == pytest.approx(0.02 * think_time_s, rel=0.07)
