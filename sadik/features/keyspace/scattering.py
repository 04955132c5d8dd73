"""Detects buckets whose cross-partition transactions a layout change would break.

Such transactions are isolated only while one node holds all keys of the bucket (``one_coordinator.py``). A
bucket is *scattered* if that is not so. ``operations/administration.py`` warns about such buckets in a plan,
and refuses the commit unless it is forced. The fix is to make the bucket a single-partition (``together``)
bucket.
"""

from __future__ import annotations

from sadik.members.layout import COPYING, Layout
from sadik.members.view import order_by
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.shell import operand, quoted


def together_command(name: bytes) -> str:
    """The command that puts all keys of a bucket into one partition."""
    if name.startswith(b"-"):
        return f"sadik bucket set --together {operand(name)}"
    return f"sadik bucket set {quoted(name)} together=true"


def at_risk(buckets: BucketRegistry) -> list[Bucket]:
    """Return the buckets that have ``updates=one`` for cross-partition transactions, sorted by name."""
    return [buckets.with_one_coordinator[name] for name in sorted(buckets.with_one_coordinator)]


def is_scattered(bucket: Bucket, layout: Layout) -> bool:
    """Return True if no node both holds and coordinates all keys of a bucket from ``at_risk`` in a layout."""
    if bucket.is_strong:
        # It has a leader per partition.
        return True
    # In the step COPYING, the new layout is the second one (`then`).
    _, effective_n = order_by(layout, bucket.properties.n, then=layout.step == COPYING)
    return effective_n < len(layout.names)


def not_yet_scattered(buckets: BucketRegistry, layout: Layout) -> list[Bucket]:
    """The buckets whose transactions work only because each node of a layout holds all of their keys."""
    return [bucket for bucket in at_risk(buckets) if not is_scattered(bucket, layout)]


def warning(name: bytes | None) -> str:
    """Return the operator's warning for a bucket that will be scattered. None hides its name."""
    subject = "a bucket" if name is None else f"bucket {repr(name)[1:]}"
    return (
        f"{subject} has scripts or transactions on keys of several partitions, which will be "
        f"refused with CROSSSLOT or not isolated: run `{together_command(name or b'NAME')}`, or set "
        "updates=spread if they need no isolation"
    )
