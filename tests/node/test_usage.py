"""A node reports its usable capacity, and the data that it holds."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.kernels import typed
from sadik.node.usage import UsageMeter
from sadik.storage.reserve import RESERVE_SEGMENTS
from tests.clocks import HandClock
from tests.node.store import BUCKET, add, store_of

SEGMENT_BYTES = 64 << 20


@pytest.mark.parametrize(
    ("free", "usable"),
    [(1 << 40, (1 << 40) - RESERVE_SEGMENTS * SEGMENT_BYTES), (0, 0), (None, None), (OSError(), None)],
)
def test_free_disk_space_excludes_the_reserve(free, usable):
    store = store_of(HandClock())
    store.memory.note(5, 9)
    meter = UsageMeter(store.engine, store.memory, Mock(side_effect=[free]), SEGMENT_BYTES)
    assert meter.usage().capacity == ("memory", 5, 9, usable)


def test_a_bucket_counts_its_own_keys_and_elements():
    store = store_of(HandClock())
    add(store, b"h", typed.HASH, {b"a": bytes(5000), b"b": bytes(5000)})
    meter = UsageMeter(store.engine, store.memory, lambda: None, SEGMENT_BYTES)
    held = meter.usage(store.bucket(BUCKET)).data
    assert (held.records, held.stored_bytes // 1000) == (3, 10)
    assert meter.usage(store.buckets.for_write(b"empty")).data == (0, 0)
