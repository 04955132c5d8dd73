"""Unit tests of the permissions that bucket patterns grant. ``tests/api/test_permissions.py`` tests them on a
node."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.features.access.permissions import OPERATOR, Level, Permission, User

NAMES = st.sampled_from([b"", b"a", b"ab", b"abc", b"b"])
PATTERNS = st.tuples(NAMES, st.booleans()).map(lambda parts: parts[0] + (b"*" if parts[1] else b""))


def covers(pattern: bytes, bucket: bytes) -> bool:
    return bucket.startswith(pattern[:-1]) if pattern.endswith(b"*") else bucket == pattern


@given(st.lists(st.tuples(PATTERNS, st.sampled_from(Level)), max_size=5), NAMES)
def test_level_is_the_greatest_of_all_patterns_that_cover_a_bucket(grants, bucket) -> None:
    """The order of the grants does not matter, and a narrower pattern never revokes anything."""
    wanted = max([level for pattern, level in grants if covers(pattern, bucket)], default=Level.NONE)
    assert User("ann", grants).level(bucket) == wanted


@given(st.sampled_from(Level), NAMES, st.sampled_from(Permission))
def test_cluster_wide_permissions_need_a_wildcard_grant(level, bucket, permission) -> None:
    """A grant on each existing bucket would not cover buckets that are created later."""
    narrow, wide = User("ann", [(bucket, level)]), User("ann", [(b"*", level)])
    assert wide.may(permission, bucket) is (level >= permission.level)
    assert narrow.may(permission, bucket) is (
        level >= permission.level and not (permission.everywhere and permission.level)
    )


@pytest.mark.parametrize("permission", Permission)
def test_operator_may_do_everything_and_a_new_user_only_log_in(permission) -> None:
    assert OPERATOR.may(permission, b"any")
    assert User("new", []).may(permission, b"any") is (
        permission in (Permission.PUBLIC, Permission.AUTHENTICATED)
    )


def test_refusal_names_the_user_and_the_action() -> None:
    ann = User("ann", [(b"a", Level.READ)])
    assert ann.refusal(Permission.WRITE, b"\xffb") == "user 'ann' may not write bucket '\xffb'"
    assert ann.refusal(Permission.OPERATE, b"a") == "user 'ann' may not administer the cluster"
