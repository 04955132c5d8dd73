"""Saves *late writes*, which only absent members had when the others converted an empty bucket.

A request may lower W, so a bucket that is empty on all live nodes can have acknowledged writes on a node that
is down. When that node returns, and before it switches to the new generation, it stores its records as hints
under their new digests. Hinted handoff then delivers them, and tombstone purging and further conversions wait
for that.

A strongly consistent bucket cannot merge them. Its clients may have read those keys as missing, and it keeps
no tombstones to show which ones they have deleted. Its late writes go to a separate *late
bucket*, which is hidden from clients by the prefix of spare buckets. ``sadik doctor`` reports it
(``conversion_findings`` in ``api/overview/buckets.py``). The operator then exports and removes it, which are
the only two requests that ``api/http/application.py`` allows for such a name.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from sadik.features.conversions.strong_form import without_flushed
from sadik.ids import NodeId
from sadik.node.buckets.bucket import ELEMENTS, SPARE_PREFIX, Bucket
from sadik.node.buckets.properties import BucketProperties
from sadik.node.data.items import Item, digest_of_name, is_flushed_or_expired
from sadik.node.node import Node
from sadik.node.ranges import LAST_DIGEST
from sadik.plurals import counted

log = logging.getLogger("sadik.buckets")

LATE_PREFIX: Final = SPARE_PREFIX + b"late."
"""A late bucket is named ``<prefix><bucket>.<actor>``. ``conversion_findings`` parses that name."""
_NAME_BYTES_MAX: Final = 200
_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024


def save_late_writes(core: Node, before: Bucket, after: Bucket) -> None:
    """Store a bucket's late writes durably as hints. After a ``StorageError``, the call may be repeated.

    Each node calls this just before it changes a bucket's generation, whether or not it was absent.
    ``before`` and ``after`` are the bucket before and after that change, which may span several conversions.

    Cost: blocks the event loop for all records that were not flushed, so that no write slips in.
    """
    if before.is_strong or after.conversion is None:
        return
    missed = after.conversion.missed
    # Each conversion that this node has skipped must be one of an empty bucket with absent members. Any other
    # was a copy, which includes the writes of all members, or a removal, whose keys must stay gone.
    if not missed.covers(before.generation, after.generation):
        return
    # A flush during the absence discards the late writes. `missed` remembers it even if the bucket has
    # become strongly consistent since, which resets its own flush timestamp to 0.
    flushed_at, now_ms = max(before.flushed_at, missed.flushed_at, after.flushed_at), core.clock.wall_ms()
    target, count = after, 0
    # An absent member may have acknowledged writes as a fallback, which are only in its hints. The driver has
    # waited for the other members to deliver theirs to all live nodes.
    for page in _pages(core, before, flushed_at, with_hints=core.id in missed.absent):
        if not (items := [item for item in page if not is_flushed_or_expired(item[2], flushed_at, now_ms)]):
            continue
        # The bucket cannot merge the records if it is strongly consistent, or has been so in between, which
        # raises `life`. The separate bucket has no flush timestamp, so `without_flushed` strips the flushed
        # values.
        if after.properties.consistent or after.life != before.life:
            target = _late_bucket(core, after)
            items = [
                (digest, name, kept)
                for digest, name, stored in items
                if (kept := without_flushed(stored, flushed_at))
            ]
        _add_hints(core, target, items)
        count += len(items)
    if count:
        # The switch discards the old records, so the hints must be on disk before it.
        core.hint_sync.sync_now()
        # After the switch, this node no longer stores its late writes. If the same actor wrote to such a key
        # again, its vector clock entry would cover the late write, and the merge would drop that.
        core.store.redraw_actor()
        log.warning(
            "moving %d records that were missed by a conversion to bucket %s", count, repr(target.name)[1:]
        )


def _pages(core: Node, bucket: Bucket, flushed_at: int, *, with_hints: bool) -> Iterator[list[Item]]:
    """Yield the records that this node holds as a primary, and then those that it holds as a fallback."""
    # Skip the scan if the flush hides everything. The two values bound the timestamps that this node has
    # written since its start, and before it.
    is_flushed = flushed_at >= max(bucket.newest, core.buckets.newest_before_start())
    if not is_flushed:
        unreadable: set[bytes] = set()
        for space in (bucket.space, bucket.space | ELEMENTS):
            cursor = b""
            while page := core.engine.scan(cursor, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES, space):
                cursor = page[-1].digest
                unreadable.update(entry.digest for entry in page if entry.value is None)
                yield [(entry.digest, entry.name, entry.value) for entry in page if entry.value]
        # These cannot be saved, and must not hold up the switch.
        if unreadable:
            log.warning(
                "discarding %s of bucket %s, which may have had writes that were missed by a conversion",
                counted(len(unreadable), "unreadable record"),
                repr(bucket.name)[1:],
            )
    if with_hints:
        for hinted in core.hints.sets_with_prefix(bucket.prefix):
            # Skip hints with the digests of another generation, such as those that `_add_hints` has just
            # stored.
            yield [
                (digest, name, stored)
                for digest, name, stored in hinted
                if digest == digest_of_name(bucket, name)
            ]


def _late_bucket(core: Node, bucket: Bucket) -> Bucket:
    """Return the bucket for this node's late writes. It has the same N, so the data stays in its sites."""
    # The name must be new, because the removal of an earlier bucket would hide these records. The actor makes
    # it so, as `save_late_writes` draws another one after each bucket.
    late = core.buckets.for_merge(b"%b%b.%x" % (LATE_PREFIX, bucket.name[:_NAME_BYTES_MAX], core.store.actor))
    # A new bucket has `stamp` 0, which stands for the default properties. Set N only once, with the first
    # page.
    if not late.stamp:
        # The lowest timestamp of a change. The bucket's `stamp` must rise with it, or gossip would not
        # notice.
        lowest = 1
        timestamps = late.timestamps.with_change(["n"], lowest)
        core.buckets.update(
            late, properties=BucketProperties(n=bucket.n), stamp=lowest, timestamps=timestamps
        )
    return late


def _add_hints(core: Node, target: Bucket, items: list[Item]) -> None:
    """Rename records for the bucket ``target``, and store them as hints for its primaries."""
    view = core.members.view
    by_primary: defaultdict[NodeId, list[Item]] = defaultdict(list)
    for _, old_name, stored in items:
        # Replace the old prefix, which is a length byte and the bucket's name.
        name = target.prefix + old_name[1 + old_name[0] :]
        digest = digest_of_name(target, name)
        for primary in view.owners(view.partition_of(digest), target.n, target.name):
            by_primary[primary].append((digest, name, stored))
    for primary, share in by_primary.items():
        # `is_only_copy` makes the hint store accept them even if it is full.
        core.hints.add_sets(primary, share, is_only_copy=True)
