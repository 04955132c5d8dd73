"""A replica checks the unreported removals of each bucket for which it reaches enough nodes."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from sadik.features.events.removals import Removal, RemovalAnnouncer, event_id
from sadik.node.buckets.registry import BucketProperties

MINUTE_NS = 60_000_000_000


@pytest.mark.parametrize("properties", [BucketProperties(n=3), BucketProperties(n=5, w="local", home="a")])
def test_a_bucket_with_too_few_live_nodes_does_not_block_other_buckets(properties):
    routes = Mock(indirect=frozenset())
    routes.for_bucket = lambda bucket: Mock() if bucket.properties.w == "local" else routes
    view = SimpleNamespace(live_node_count=2, targets=lambda n, name: SimpleNamespace(n=n))
    peers, checks = Mock(), Mock()
    peers.limits.extra_ns.return_value = 0
    clock = SimpleNamespace(wall_ms=lambda: 1000, monotonic_ns=lambda: 0)
    announcer = RemovalAnnouncer(SimpleNamespace(view=view, routes=routes), Mock(), peers, clock, checks)
    for name, bucket_properties in ((b"wide", BucketProperties(n=5)), (b"other", properties)):
        bucket = SimpleNamespace(name=name, properties=bucket_properties)
        announcer.wait_for(Removal(bucket, b"k", None, event_id(name, b"k", "expired", 900), 900, 1, Mock()))

    def checked_after_tick():
        announcer.on_tick(MINUTE_NS)
        return [call.args[0].name for call in checks.add.call_args_list]

    assert checked_after_tick() == [b"other"]
    view.live_node_count = 3
    assert checked_after_tick() == [b"other", b"wide"]
