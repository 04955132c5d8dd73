"""What patterns of buckets let a user do, by themselves; ``tests/api/test_rights.py`` tries it on a node."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.features.access.permissions import OPERATOR, Level, Permission, User

NAMES = st.sampled_from([b"", b"a", b"ab", b"abc", b"b"])
PATTERNS = st.tuples(NAMES, st.booleans()).map(lambda one: one[0] + (b"*" if one[1] else b""))


def covers(pattern: bytes, bucket: bytes) -> bool:
    return bucket.startswith(pattern[:-1]) if pattern.endswith(b"*") else bucket == pattern


@given(st.lists(st.tuples(PATTERNS, st.sampled_from(Level)), max_size=5), NAMES)
def test_level_is_the_greatest_of_all_patterns_that_cover_a_bucket(grants, bucket) -> None:
    """In whatever order they were granted: a narrower pattern takes nothing away."""
    wanted = max([level for pattern, level in grants if covers(pattern, bucket)], default=Level.NONE)
    assert User("ann", grants).level(bucket) == wanted


@given(st.sampled_from(Level), NAMES, st.sampled_from(Permission))
def test_all_buckets_take_more_than_a_grant_on_each_known_one(level, bucket, right) -> None:
    """A bucket made tomorrow is one of all."""
    narrow, wide = User("ann", [(bucket, level)]), User("ann", [(b"*", level)])
    assert wide.may(right, bucket) is (level >= right.level)
    assert narrow.may(right, bucket) is (level >= right.level and not (right.everywhere and right.level))


@pytest.mark.parametrize("right", Permission)
def test_operator_may_do_everything_and_a_new_user_only_log_in(right) -> None:
    assert OPERATOR.may(right, b"any")
    assert User("new", []).may(right, b"any") is (right in (Permission.PUBLIC, Permission.AUTHENTICATED))


def test_refusal_names_who_and_what() -> None:
    ann = User("ann", [(b"a", Level.READ)])
    assert ann.refusal(Permission.WRITE, b"\xffb") == "user 'ann' may not write bucket '\xffb'"
    assert ann.refusal(Permission.OPERATE, b"a") == "user 'ann' may not administer the cluster"
