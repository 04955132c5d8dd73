"""Fixtures of the cache tests."""

import pytest


@pytest.fixture(autouse=True)
def short_rebalancing_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sadik.node.rebalancing.service._LATE_S", 0.2)
