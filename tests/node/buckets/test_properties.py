"""Invalid bucket properties are refused with an error that names the property."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.properties import (
    BucketProperties,
    are_updates_anywhere,
    check_properties,
    has_several_coordinators,
)


@pytest.mark.parametrize(
    ("given", "refusal"),
    [
        ({"n": 2, "r": 3}, "r must be 1 to n=2"),
        ({"pw": -1}, "pw must be 0 to n=3"),
        ({"ttl_ms": 0}, "ttl_ms must be 1"),
        ({"siblings_max": 65}, "siblings_max must be 1 to 64"),
        ({"bytes_max": 0}, "bytes_max must be 1"),
        ({"consistent": True, "r": "local"}, "r cannot be combined with consistent"),
    ],
)
def test_a_refusal_names_the_property(given, refusal):
    with pytest.raises(InvalidRequest, match=refusal):
        check_properties(BucketProperties(**given))


def test_local_writes_have_one_coordinator_in_each_site_unless_the_bucket_has_a_home():
    assert not are_updates_anywhere(BucketProperties(w="local"))
    assert not has_several_coordinators(BucketProperties(w="local", home="ams"))
    assert [has_several_coordinators(BucketProperties(w=w)) for w in (None, "each", "local")] == [
        False,
        False,
        True,
    ]
