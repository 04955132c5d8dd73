"""When the preference lists of a layout are computed."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from sadik.members import ordering
from sadik.members.ordering import PreferenceBuilder
from tests.members.layouts import layout_of, nodes_of


def test_a_large_layout_is_ordered_once_and_off_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    works: list[tuple[Callable[[], object], Callable[[None], None]]] = []
    ordered: list[None] = []
    first, second, small = layout_of(nodes_of(5)), layout_of(nodes_of(6)), layout_of(nodes_of(1), 4)
    builder = PreferenceBuilder(
        first, lambda work, done: works.append((work, done)), lambda: ordered.append(None)
    )
    assert builder.is_usable(second)
    monkeypatch.setattr(ordering, "AT_ONCE_MAX", 16)
    assert builder.is_usable(first)
    assert builder.is_usable(small)
    assert not builder.is_usable(second)
    assert not builder.is_usable(second)
    ((work, done),) = works
    work()
    assert not ordered
    done(None)
    assert len(ordered) == 1
    assert builder.is_usable(second)
