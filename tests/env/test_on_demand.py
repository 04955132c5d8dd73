"""A dict that creates its missing entries."""

from __future__ import annotations

from sadik.env.on_demand import OnDemand


def test_an_entry_is_created_once_and_only_by_subscripting() -> None:
    table = OnDemand(lambda key: [key])
    assert table.get(1) is None
    assert table[1] is table[1]
    assert table == {1: [1]}
