"""Quorum names: the kernel's codes for site quorums map back to names, and numbers stay numbers."""

from __future__ import annotations

import pytest

from sadik.node.buckets.quorum_names import SITE_QUORUMS, name_of


@pytest.mark.parametrize("name", ["local", "each"])
def test_quorum_of_sites_keeps_its_name(name) -> None:
    assert name_of(SITE_QUORUMS[name]) == name


def test_numeric_quorum_is_never_mistaken_for_a_named_one() -> None:
    """A bucket's properties are shown as they were set, up to the greatest N."""
    assert [name_of(number) for number in range(64)] == list(range(64))
