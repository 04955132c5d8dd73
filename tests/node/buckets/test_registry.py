"""The bucket registry: recovery after a power cut, and convergence by gossip.

The power cut keeps a data record, but loses the metadata record that assigned the bucket's space.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import InvalidRequest, LimitReached, ProtocolError, StorageFull
from sadik.features.operations.bucket_summaries import count_like, sample_buckets
from sadik.kernels import digest, versions
from sadik.node.buckets import registry as buckets
from sadik.node.buckets.bucket import Bucket, stored_metadata
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.sim.runtime.files import SimFiles
from sadik.storage.engine import Engine, Entry
from sadik.storage.log_engine import LogEngine
from sadik.storage.memory_engine import MemoryEngine


def log_engine() -> Engine:
    return LogEngine.open("/data/log", files=SimFiles(), partitions=4, segment_bytes_max=1 << 16)


ENGINES = pytest.mark.parametrize("open_engine", [MemoryEngine, log_engine], ids=["memory", "log"])


def put(engine: Engine, key: bytes, *, space: int, timestamp: int, bucket: bytes = b"0") -> None:
    name = digest.address_name(bucket, key)
    stored = versions.event(b"", None, 7, timestamp, payload=key)
    engine.put(digest.digest(name), name, stored, space)


@ENGINES
def test_lost_truncation_is_redone_on_recovery(open_engine: Callable[[], Engine]) -> None:
    """Writes after the FLUSHDB stay visible and counted, and earlier ones are hidden.

    Nothing is hidden unless this node knows it to be older, because all nodes share the flush timestamp.
    """
    engine = open_engine()
    first = BucketRegistry(engine)
    assert (first.for_write(b"0").space, first.for_write(b"1").space) == (1, 2)
    put(engine, b"before", space=1, timestamp=10)
    put(engine, b"other", space=2, timestamp=11, bucket=b"1")
    # A FLUSHDB at timestamp 20 took space 3, and another at 30 took space 4. Both metadata records are lost.
    put(engine, b"between", space=3, timestamp=21)
    put(engine, b"late", space=4, timestamp=32)
    put(engine, b"after", space=4, timestamp=31)
    assert engine.spaces() == [1, 2, 3, 4]
    restarted = BucketRegistry(engine)
    bucket = restarted.get(b"0")
    assert bucket.space == 4
    assert bucket.flushed_at == 21
    assert restarted.get(b"1").flushed_at == 0
    assert [engine.count(space) for space in (1, 2, 3, 4)] == [0, 1, 0, 2]
    # The recovered state is persisted, and space numbers are not reused.
    assert stored_metadata(BucketRegistry(engine).get(b"0")) == stored_metadata(bucket)
    assert restarted.for_write(b"2").space == 5


@ENGINES
def test_bucket_whose_metadata_was_lost_gets_its_space_back(open_engine: Callable[[], Engine]) -> None:
    """Otherwise a bucket with data but no metadata record would be in no listing."""
    engine = open_engine()
    put(engine, b"k", space=1, timestamp=10)
    registry = BucketRegistry(engine)
    assert registry.names() == [b"0"]
    assert registry.get(b"0").space == 1
    assert registry.get(b"0").flushed_at == 0
    assert engine.count(1) == 1


@ENGINES
def test_lost_first_writes_of_a_bucket_are_not_gossiped_as_a_truncation(
    open_engine: Callable[[], Engine],
) -> None:
    """Found by the simulator (default/1002238, D2).

    A power cut lost a bucket's record and its first writes, which other nodes had acknowledged, and left a
    later write. The node mistook it for the first write after a FLUSHDB, and through gossip hid all older
    values on every node.
    """
    engine = open_engine()
    put(engine, b"late", space=1, timestamp=20)
    elsewhere = registry(("write", b"0", 0))
    elsewhere.merge(BucketRegistry(engine).export())
    assert elsewhere.get(b"0").flushed_at == 0


@ENGINES
def test_spaces_retired_in_order_stay_garbage(open_engine: Callable[[], Engine]) -> None:
    """An ordinary restart: a bucket's retired space is not mistaken for a newer one."""
    engine = open_engine()
    first = BucketRegistry(engine)
    first.for_write(b"1")
    first.for_write(b"0")
    put(engine, b"k", space=2, timestamp=10)
    first.truncate(b"0", 20)
    put(engine, b"n", space=3, timestamp=21)
    restarted = BucketRegistry(engine)
    assert (restarted.get(b"0").space, restarted.get(b"0").flushed_at) == (3, 20)
    assert engine.count(2) == 0


def test_recovery_on_a_full_disk_drops_nothing(caplog: pytest.LogCaptureFixture) -> None:
    """Recovery of the bucket is postponed, and compaction must not drop its records meanwhile."""

    class Full(MemoryEngine):
        def system_put(self, name: bytes, value: bytes) -> int:
            raise StorageFull("no room")

    engine = Full()
    put(engine, b"k", space=1, timestamp=10)
    with caplog.at_level(logging.WARNING):
        registry = BucketRegistry(engine)
    assert "no room" in caplog.text
    assert registry.names() == []
    while engine.maintain(1 << 20):
        pass
    assert engine.count(1) == 1


def registry(*acts: tuple[str, bytes, int]) -> BucketRegistry:
    """Return a registry after the given (action, bucket, number) steps."""
    result = BucketRegistry(MemoryEngine())
    result.newest_before_start = lambda: 0
    for act, name, number in acts:
        if act == "write":
            result.for_write(name)
        elif act == "flush":
            result.truncate(name, number)
        else:
            result.set_properties(name, BucketProperties(n=1 + number % 16), timestamp=number)
    return result


def joined(*registries: BucketRegistry) -> dict[bytes, tuple]:
    whole = registry()
    for other in registries:
        whole.merge(other.export())
    return {
        name: (bucket.flushed_at, bucket.properties, bucket.timestamps)
        for name, bucket in whole.by_name.items()
    }


ACTS = st.lists(
    st.tuples(
        st.sampled_from(["write", "flush", "set"]), st.sampled_from([b"0", b"1", b"x"]), st.integers(0, 40)
    ),
    max_size=8,
)


@given(ACTS, ACTS, ACTS)
def test_merge_is_a_join(first: list, second: list, third: list) -> None:
    """All nodes converge on the same properties and flush timestamps, whatever the order of gossip."""
    a, b, c = registry(*first), registry(*second), registry(*third)
    assert joined(a, b, c) == joined(c, b, a) == joined(b, a, a, c)
    before = a.digest()
    assert a.merge(b.export()) == (a.digest() != before)
    assert not a.merge(b.export())


def test_the_properties_set_last_win_everywhere() -> None:
    """A change gets a timestamp above all that its node has seen, whatever the node's clock says."""
    first, second = registry(), registry()
    first.set_properties(b"x", BucketProperties(n=2), timestamp=100)
    second.merge(first.export())
    assert second.get(b"x").properties.n == 2
    second.set_properties(b"x", BucketProperties(n=5), timestamp=7)
    first.merge(second.export())
    assert first.get(b"x").properties.n == 5
    assert first.digest() == second.digest()


def test_merged_bucket_is_persisted() -> None:
    """Gossiped metadata survives a restart, and buckets that other nodes created are listed locally."""
    engine = MemoryEngine()
    local = BucketRegistry(engine)
    remote = registry(("set", b"x", 9), ("flush", b"y", 30), ("write", b"z", 0))
    assert local.merge(remote.export())
    assert local.names() == [b"x", b"y", b"z"]
    restarted = BucketRegistry(engine)
    assert restarted.digest() == local.digest() == remote.digest()
    assert restarted.get(b"y").flushed_at == 30


def test_later_flush_timestamp_from_a_peer_truncates() -> None:
    """FLUSHDB at another node. No local record can be newer, so all are dropped and no longer counted."""
    engine = MemoryEngine()
    local = BucketRegistry(engine)
    space = local.for_write(b"0").space
    put(engine, b"k", space=space, timestamp=10)
    local.newest_before_start = lambda: 20
    assert local.merge(registry(("flush", b"0", 20)).export())
    assert local.get(b"0").flushed_at == 20
    assert local.get(b"0").space > space
    assert engine.count(local.get(b"0").space) == engine.count(space) == 0
    assert not local.merge(registry(("flush", b"0", 19)).export())


@pytest.mark.parametrize("known", [True, False], ids=["newer", "not known"])
def test_flush_timestamp_that_arrives_late_keeps_newer_records(known: bool) -> None:
    """A node that was down learns of the FLUSHDB after later writes, which stay and are counted."""
    engine = MemoryEngine()
    local = BucketRegistry(engine)
    space = local.for_write(b"0").space
    put(engine, b"old", space=space, timestamp=10)
    put(engine, b"new", space=space, timestamp=30)
    if known:
        local.newest_before_start = lambda: 30
    assert local.merge(registry(("flush", b"0", 20)).export())
    assert (local.get(b"0").flushed_at, local.get(b"0").space) == (20, space)
    while engine.maintain(1 << 20):
        pass
    assert engine.count(space) == 2


def test_every_change_is_reported_once_wherever_it_was_made() -> None:
    """Caches of flush timestamps and properties must see local and merged changes. Creation changes
    neither."""
    reported: list[bytes] = []
    local = registry()
    local.on_change = reported.append
    local.for_write(b"a")
    assert reported == []
    local.set_properties(b"a", BucketProperties(n=1))
    local.truncate(b"b", 5)
    assert reported == [b"a", b"b"]
    remote = registry(("set", b"c", 1), ("flush", b"b", 9), ("write", b"d", 0))
    local.merge(remote.export())
    assert reported == [b"a", b"b", b"b", b"c"]
    local.merge(remote.export())
    assert len(reported) == 4


def test_metadata_stored_without_timestamps_is_read_and_beats_the_defaults() -> None:
    """An in-place upgrade keeps the properties, even after a merge with a node that has set none."""
    engine = MemoryEngine()
    engine.system_put(b"bucket:x", b'{"space":3,"truncate_before":7,"properties":{"n":2}}')
    local = BucketRegistry(engine)
    assert (local.get(b"x").flushed_at, local.get(b"x").properties.n) == (7, 2)
    other = registry(("write", b"x", 0))
    other.merge(local.export())
    local.merge(other.export())
    assert local.get(b"x").properties.n == other.get(b"x").properties.n == 2


def test_buckets_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that makes up names must not fill the memory of every node."""
    monkeypatch.setattr(buckets, "BUCKETS_MAX", 3)
    local = registry(*[("write", bytes([number]), 0) for number in range(3)])
    local.for_write(b"\x00")
    for act in (local.for_write, lambda name: local.set_properties(name, BucketProperties())):
        with pytest.raises(LimitReached, match="3 buckets"):
            act(b"x")
    # Another node has admitted this bucket, so its data is accepted.
    assert local.for_merge(b"x").stored
    remote = registry(("write", b"p", 0), ("write", b"q", 0), ("write", b"r", 0))
    with pytest.raises(ProtocolError, match="more than 6"):
        local.merge(remote.export())
    assert len(local.names()) == 4


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"garbage",
        msgspec.msgpack.encode([(b"", 0, 0, BucketProperties())]),
        msgspec.msgpack.encode([(b"x" * 256, 0, 0, BucketProperties())]),
        msgspec.msgpack.encode([(b"x", -1, 0, BucketProperties())]),
        msgspec.msgpack.encode([(b"ok", 0, 0, BucketProperties()), (b"x", 0, 0, BucketProperties(n=99))]),
    ],
)
def test_malformed_bucket_list_changes_nothing(data: bytes) -> None:
    """A peer's message is validated completely before any of it is applied."""
    local = registry(("write", b"a", 0))
    with pytest.raises(ProtocolError):
        local.merge(data)
    assert local.names() == [b"a"]


def test_properties_out_of_range_are_refused() -> None:
    """The check comes before anything is persisted."""
    local = registry()
    with pytest.raises(InvalidRequest):
        local.set_properties(b"x", BucketProperties(n=2, r=3))
    assert local.names() == []


def test_merge_on_a_full_disk_changes_nothing_in_memory() -> None:
    """Otherwise a change would be in force until the next restart, and then vanish."""

    class Full(MemoryEngine):
        full = False

        def system_put(self, name: bytes, value: bytes) -> int:
            if self.full:
                raise StorageFull("no room")
            return super().system_put(name, value)

    engine = Full()
    local = BucketRegistry(engine)
    local.for_write(b"x")
    before = local.digest()
    engine.full = True
    for act in (("set", b"x", 5), ("flush", b"x", 5), ("write", b"y", 0)):
        with pytest.raises(StorageFull):
            local.merge(registry(act).export())
    assert local.digest() == before
    assert (local.get(b"x").flushed_at, local.get(b"x").properties) == (0, BucketProperties())
    engine.full = False
    assert local.merge(registry(("set", b"x", 5)).export())


@ENGINES
def test_start_after_a_truncation_only_samples_the_retired_space(
    open_engine: Callable[[], Engine], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: every start scanned all keys of all buckets, until compaction had dropped the last hidden
    one."""
    engine = open_engine()
    first = BucketRegistry(engine)
    for bucket in (b"0", b"1", b"2"):
        space = first.for_write(bucket).space
        for number in range(600):
            put(engine, b"%d" % number, space=space, timestamp=10, bucket=bucket)
    engine.system_put(b"bucket:1", engine_value(engine, b"bucket:1").replace(b'"space":2', b'"space":4'))
    put(engine, b"after", space=4, timestamp=20, bucket=b"1")
    looked_at = []

    def scan(*arguments: Any) -> list[Entry]:
        found = type(engine).scan(engine, *arguments)
        looked_at.extend(found)
        return found

    monkeypatch.setattr(engine, "scan", scan)
    restarted = BucketRegistry(engine)
    assert [restarted.get(name).space for name in (b"0", b"1", b"2")] == [1, 4, 3]
    assert [engine.count(space) for space in (1, 2, 3, 4)] == [600, 0, 600, 1]
    assert len(looked_at) <= 8


def engine_value(engine: Engine, name: bytes) -> bytes:
    return dict(engine.system_items())[name]


def test_buckets_with_equal_properties_are_represented_by_the_first() -> None:
    """Operators see its name for the whole group."""
    registry = BucketRegistry(MemoryEngine())
    for name in (b"0", b"1", b"strict", b"2"):
        registry.for_write(name)
    strict = BucketProperties(w=3)
    registry.set_properties(b"strict", strict, 5)
    assert sample_buckets(registry) == {BucketProperties(): b"0", strict: b"strict"}
    assert [count_like(registry, name) for name in (b"0", b"strict", b"new")] == [2, 0, 2]


def test_copy_of_a_bucket_has_all_of_its_attributes() -> None:
    bucket = Bucket(b"b", 1, 2, BucketProperties(n=5, lww=True, ttl_ms=9), True, None)
    names = [name for name in dir(bucket) if name[0] != "_" and not callable(getattr(bucket, name))]
    for name in set(names) - {"n", "lww", "ttl_ms", "evicts"}:
        if isinstance(value := getattr(bucket, name), int):
            with suppress(AttributeError):
                setattr(bucket, name, not value)
    assert [getattr(copy(bucket), name) for name in names] == [getattr(bucket, name) for name in names]
