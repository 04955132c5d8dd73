"""Names of quorums: those of sites come back from the kernel's numbers, and numbers stay numbers."""

from __future__ import annotations

import pytest

from sadik.node.buckets.quorum_names import SITE_QUORUMS, name_of


@pytest.mark.parametrize("name", ["local", "each"])
def test_quorum_of_sites_keeps_its_name(name) -> None:
    assert name_of(SITE_QUORUMS[name]) == name


def test_no_number_of_replies_is_taken_for_a_name() -> None:
    """A bucket's properties are shown as they were set, up to the greatest N."""
    assert [name_of(number) for number in range(64)] == list(range(64))
