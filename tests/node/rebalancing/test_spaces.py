"""Spaces that a scan skips: those of buckets with another N, their elements, and flushed spaces."""

from __future__ import annotations

from sadik.node.buckets.registry import ELEMENTS, BucketProperties, BucketRegistry
from sadik.node.buckets.spaces import SkippedSpaces
from sadik.storage.memory_engine import MemoryEngine


def test_skipped_spaces_follow_every_change_of_a_bucket() -> None:
    """A scan with a stale list would copy too much, or skip data that must be copied."""
    buckets = BucketRegistry(MemoryEngine())
    spaces = SkippedSpaces(buckets)
    own = buckets.for_write(b"own").space
    assert spaces.for_copies(3) == []
    buckets.set_properties(b"pair", BucketProperties(n=2))
    pair = buckets.get(b"pair").space
    assert spaces.for_copies(3) == [pair, pair | ELEMENTS]
    assert spaces.for_copies(2) == [own, own | ELEMENTS]
    assert set(spaces.for_copies(5)) == {own, pair, own | ELEMENTS, pair | ELEMENTS}
    buckets.set_properties(b"pair", BucketProperties(n=3))
    assert spaces.for_copies(3) == []
    assert set(spaces.for_copies(2)) == {own, pair, own | ELEMENTS, pair | ELEMENTS}


def test_a_new_space_is_skipped_even_if_nothing_gossiped_has_changed() -> None:
    """A node that drops its copy of a cache gives it a new space, but no flush timestamp."""
    buckets = BucketRegistry(MemoryEngine())
    spaces = SkippedSpaces(buckets)
    buckets.set_properties(b"cache", BucketProperties(n=2))
    before = spaces.for_copies(3)
    buckets.truncate(b"cache", 0)
    space = buckets.get(b"cache").space
    assert spaces.for_copies(3) == [space, space | ELEMENTS] != before
