"""A node near its memory limit refuses growth, and accepts the writes that need no memory."""

from __future__ import annotations

import pytest

from sadik.errors import MemoryFull
from sadik.kernels import batch as columns
from sadik.kernels import replica
from sadik.node.data.batch_store import NO_MEMORY
from sadik.node.data.memory import DELETED_IDS, MemoryLimit, adds_data
from tests.node.exchange_sides import Side, address, deleted, name_of, single_value


def test_a_full_node_resumes_a_little_below_its_limit():
    memory, states = MemoryLimit(), []
    for used in (1000, 1001, 1100, 1101, 991, 990, 1000):
        memory.note(used, 1000)
        states.append(memory.is_full + memory.is_overfull)
        assert ("--memory-max" in str(memory.error())) == memory.is_full
    assert states == [0, 1, 1, 2, 1, 0, 0]
    memory.note(1 << 40, 0)
    assert (memory.is_full, memory.is_overfull) == (False, False)


def test_only_new_or_longer_values_add_data():
    name, empty = name_of(1), single_value(1, 2, b"")
    assert adds_data(name, b"", empty)
    assert adds_data(name, deleted(1, 1), empty)
    assert adds_data(name, single_value(1, 1, b"a"), single_value(1, 2, b"ab"))
    assert not adds_data(name, single_value(1, 1, b"a"), single_value(1, 2, b"b"))
    assert not adds_data(name, b"", deleted(1, 1))
    assert not adds_data(name + DELETED_IDS[0], b"", single_value(1, 1))


def test_overfull_replica_accepts_deletes_of_large_values_in_a_batch_with_refused_writes():
    side = Side()
    side.fill(range(3), bytes(1 << 20))
    side.store.memory.note(2, 1)
    sets = [deleted(1, 9), single_value(1, 9), b"garbage", single_value(1, 9)]
    items = [(address(key), name_of(key), stored) for key, stored in enumerate(sets)]
    batch = columns.Batch.of_sets(items, merging=True)
    with pytest.raises(MemoryFull):
        side.store.merge(batch)
    assert list(batch.status) == [replica.MERGED, replica.MERGED, replica.INVALID, NO_MEMORY]
    assert [side.get(key) for key in (0, 1, 3)] == [*sets[:2], b""]
