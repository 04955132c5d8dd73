"""Per-site replica counts: one canonical text for each, and replicas placed in the named sites."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import InvalidRequest
from sadik.members.copies import by_site, check_copies, count_of, in_order, is_within, sites_of
from sadik.members.layout import owners_of
from tests.members.layouts import layout_of, nodes_of

SITES = st.dictionaries(st.text("abc-.", min_size=1, max_size=4), st.integers(1, 9), min_size=1, max_size=4)


@given(SITES)
def test_equal_replica_counts_have_the_same_text(counts: dict[str, int]) -> None:
    """Trees, messages and properties compare them as text."""
    text = by_site(counts)
    assert by_site(dict(reversed(counts.items()))) == text
    assert sites_of(text) == counts
    assert count_of(text) == sum(counts.values())


@pytest.mark.parametrize(
    "text", ["", "a", "a=", "=1", "a=0", "a=-1", "a=1,", "b=1,a=1", "a=1,a=2", "a=01", "a=\u0661", "a=1 "]
)
def test_other_spellings_are_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match="invalid per-site replica counts"):
        sites_of(text)


@pytest.mark.parametrize("copies", [0, 17, -1, "a=9,b=8", "a=99999"])
def test_key_has_one_to_sixteen_replicas(copies: int | str) -> None:
    with pytest.raises(InvalidRequest):
        check_copies(copies)
    check_copies(16)
    check_copies("a=8,b=8")


def test_replicas_are_in_the_sites_that_are_named() -> None:
    """There are two zones of four nodes. A site with too few nodes contributes all that it has."""
    layout = layout_of(nodes_of(8, zones=2), 32)
    for copies, expected in (
        ("z0=2,z1=1", (2, 1)),
        ("z1=3", (0, 3)),
        ("z0=6,z1=1", (4, 1)),
        ("mars=3", (0, 0)),
    ):
        for row in owners_of(layout, copies).tolist():
            zones = [layout.nodes[number].zone for number in row]
            assert (zones.count("z0"), zones.count("z1")) == expected
            assert len(set(row)) == len(row)


def test_replicas_by_number_are_the_first_of_the_preference_list() -> None:
    layout = layout_of(nodes_of(6), 32)
    for count in (1, 3, 5, 6):
        assert (owners_of(layout, count) == layout.order[:, :count]).all()


def test_is_within_compares_numbers_by_size_and_per_site_counts_by_equality() -> None:
    assert is_within(2, 3)
    assert is_within("a=1", "a=1")
    assert not is_within(3, 2)
    assert not is_within("a=1", "a=2")
    assert not is_within(1, "a=2")
    assert sorted(["a=2", 3, "a=1", 2], key=in_order) == ["a=1", 2, "a=2", 3]
