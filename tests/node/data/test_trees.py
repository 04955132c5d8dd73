"""Merkle trees match the stored data, however the scans that build them interleave with writes."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels import digest, merkle, versions
from sadik.kernels.buffers import Buffer
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.data.trees import Trees, leaf_bits_for
from sadik.node.full_scans import FullScans
from sadik.sim.nodes.roots import built_trees
from sadik.sim.runtime.files import SimFiles
from sadik.storage.engine import VALUE_BYTES_MAX, Entry
from sadik.storage.log_engine import cold_reads_of
from sadik.storage.memory_engine import MemoryEngine
from tests.storage.log_scenario import open_log

BITS = 3
ALL = array("I", range(1 << BITS))


class Disk(MemoryEngine):
    """A memory engine in which some records cannot be read."""

    def __init__(self) -> None:
        super().__init__()
        self.corrupt: set[bytes] = set()

    def scan(
        self, after: bytes, stop: bytes, count: int, bytes_max: int = VALUE_BYTES_MAX, space: int = 0
    ) -> list[Entry]:
        found = super().scan(after, stop, count, bytes_max, space)
        return [
            entry._replace(name=b"", value=None) if entry.digest in self.corrupt else entry for entry in found
        ]


class Store:
    """An engine with buckets "two" (n=2) and "three" (n=3), and the trees of it."""

    def __init__(self, page_keys: int = 3, is_log: bool = False) -> None:
        self.engine = open_log(SimFiles(), segment_bytes=4096) if is_log else Disk()
        self.cold_reads = cold_reads_of(self.engine)
        self.page_keys = page_keys
        self.start()
        for name, n in ((b"two", 2), (b"three", 3)):
            self.buckets.set_properties(name, BucketProperties(n=n))

    def start(self) -> None:
        """Start from the stored data, as after a crash."""
        self.buckets = BucketRegistry(self.engine)
        self.trees = Trees(BITS, page_keys=self.page_keys)
        self.buckets.retire = partial(self.trees.retire, self.engine)
        self.buckets.on_resize = self.trees.rebuild
        self.scans = FullScans(self, Mock(is_first_scan=False))

    def write(self, bucket: bytes, key: int, timestamp: int, *, seen_only: bool = False) -> None:
        """Replace a key's value. With ``seen_only``, store only its vector clock."""
        name = digest.address_name(bucket, b"%d" % key)
        address = digest.digest(name)
        values = [] if seen_only else [versions.Value(7, timestamp, 0, 0, -1, b"", b"x")]
        new = versions.encode([(7, timestamp)], values)
        before = versions.fingerprint(address, self.engine.get(address) or b"")
        space = self.buckets.for_write(bucket).space
        self.engine.put(address, name, new, space)
        self._update_trees(bucket, address, before, versions.fingerprint(address, new))

    def remove(self, bucket: bytes, key: int) -> None:
        address = digest.digest(digest.address_name(bucket, b"%d" % key))
        before = versions.fingerprint(address, self.engine.get(address) or b"")
        subtract = self.trees.prepare_removal(
            self.buckets.get(bucket).properties.n, address, array("Q", [before])
        )
        self.engine.remove(address)
        subtract()

    def _update_trees(self, bucket: bytes, address: bytes, before: int, after: int) -> None:
        n = self.buckets.get(bucket).properties.n
        self.trees.update(n, 1, address, array("Q", [before]), array("Q", [after]))

    def step(self) -> bool:
        with patch("sadik.node.full_scans._PAGE_KEYS", self.page_keys):
            return self.trees.subtract_step(self.engine, self.cold_reads) or self.scans.step_trees()

    def build(self) -> None:
        while self.step():
            pass

    def roots(self) -> tuple[bytes, bytes]:
        return self.trees.roots(2, ALL), self.trees.roots(3, ALL)

    def rebuilt_roots(self) -> tuple[bytes, bytes]:
        """The roots of trees that are built from scratch from the stored data."""
        trees = built_trees(self.engine, self.buckets, BITS)
        return trees.roots(2, ALL), trees.roots(3, ALL)


events = st.one_of(
    st.tuples(st.just("write"), st.sampled_from([b"two", b"three"]), st.integers(0, 30)),
    st.tuples(st.just("remove"), st.sampled_from([b"two", b"three"]), st.integers(0, 30)),
    st.tuples(st.just("step"), st.just(b""), st.just(0)),
    st.tuples(st.just("rebuild"), st.just(b""), st.just(0)),
    st.tuples(st.just("flush"), st.sampled_from([b"two", b"three"]), st.just(0)),
    st.tuples(st.just("resize"), st.just(b"two"), st.integers(2, 3)),
    st.tuples(st.just("restart"), st.just(b""), st.just(0)),
)


@given(st.integers(1, 5), st.booleans(), st.lists(events, max_size=60))
def test_incremental_root_equals_a_rebuilt_one(
    page_keys: int, is_log: bool, steps: Sequence[tuple[str, bytes, int]]
) -> None:
    """The trees match the data, however writes, flushes, build steps and restarts interleave."""
    store = Store(page_keys, is_log)
    for key in range(30):
        store.write(b"three" if key % 2 else b"two", key, 1)
    store.step()
    for timestamp, (kind, bucket, key) in enumerate(steps, start=2):
        if kind == "write":
            store.write(bucket, key, timestamp, seen_only=timestamp % 5 == 0)
        elif kind == "remove":
            store.remove(bucket, key)
        elif kind == "step":
            store.step()
        elif kind == "flush":
            store.buckets.truncate(bucket, timestamp)
        elif kind == "resize":
            store.buckets.set_properties(bucket, BucketProperties(n=key))
        elif kind == "restart":
            store.start()
        else:
            store.trees.rebuild()
        if store.trees.statistics().built == 1 << BITS:
            assert store.roots() == store.rebuilt_roots()
    store.build()
    assert store.roots() == store.rebuilt_roots()
    live = {store.buckets.get(name).space for name in (b"two", b"three")}
    assert [space for space in store.engine.spaces() if space not in live and store.engine.count(space)] == []


def test_flush_updates_the_trees_in_steps_proportional_to_its_own_keys() -> None:
    """A bucket that is flushed repeatedly must not block anti-entropy for the other buckets."""
    store = Store(page_keys=10)
    for key in range(500):
        store.write(b"three", key, key + 1)
    store.build()
    blank = store.roots()
    for key in range(10):
        store.write(b"two", key, 600 + key)
    store.buckets.truncate(b"two", 700)
    assert store.trees.are_built
    assert store.roots() == blank
    for key in range(95):
        store.write(b"two", key, 800 + key)
    store.buckets.truncate(b"two", 900)
    assert not store.trees.are_built
    steps = 0
    while store.step():
        steps += 1
    assert steps == 11
    assert store.roots() == blank
    assert store.trees.statistics().rebuilds == 1
    assert not any(store.roots()[0][16 * i : 16 * i + 16] == bytes(16) for i in ALL)


def test_only_built_partitions_have_a_root() -> None:
    """A half-built tree must not be compared: it would look like a replica that lost its keys."""
    store = Store(page_keys=1)
    for key in range(40):
        store.write(b"three", key, key + 1)
    seen = 0
    while store.step():
        roots = store.trees.roots(3, ALL)
        built = [bool(any(roots[16 * i : 16 * i + 16])) for i in ALL]
        assert (any(built), store.trees.are_built, store.trees.statistics().built) == (False, False, 0)
        assert seen <= store.trees.part_built() < 1
        seen = store.trees.part_built()
    assert store.trees.statistics().built == 1 << BITS


def test_build_step_scans_one_page() -> None:
    """Requests are served between the steps."""
    store = Store(page_keys=7)
    for key in range(70):
        store.write(b"three", key, key + 1)
    steps = 0
    while store.step():
        steps += 1
    assert steps == 10


def test_keys_of_another_n_have_trees_of_their_own() -> None:
    """Two nodes that share a partition for n=3 need not share it for n=2."""
    store = Store()
    store.build()
    blank = store.roots()
    store.write(b"two", 1, 5)
    assert store.roots()[0] != blank[0]
    assert store.roots()[1] == blank[1]
    assert store.trees.replica_counts == [2, 3]


def test_n_that_appears_during_a_build_gets_correct_trees() -> None:
    store = Store(page_keys=2)
    for key in range(20):
        store.write(b"three", key, key + 1)
    for _ in range(4):
        store.step()
    for key in range(20):
        store.write(b"two", key, key + 1)
    store.build()
    assert store.roots() == store.rebuilt_roots()


def test_retired_and_unreadable_records_are_not_counted() -> None:
    """A flushed bucket's records wait for compaction; an unreadable one is reported, never guessed."""
    store = Store()
    for key in range(20):
        store.write(b"three", key, key + 1)
    store.engine.retire(store.buckets.get(b"three").space)
    store.buckets.get(b"three").space += 1
    store.write(b"two", 1, 1)
    store.write(b"two", 2, 2)
    store.trees.rebuild()
    store.engine.corrupt = {digest.digest(digest.address_name(b"two", b"1"))}
    store.build()
    expected = merkle.Tree(leaf_bits_for(BITS), BITS)
    address = digest.digest(digest.address_name(b"two", b"2"))
    value = store.engine.get(address) or b""
    expected.update(address, 0, versions.fingerprint(address, value))
    assert store.trees.roots(2, array("I", [address[0] >> 5])) == expected.root()
    assert store.trees.roots(3, ALL) == merkle.Tree(leaf_bits_for(BITS), BITS).root() * (1 << BITS)
    assert store.trees.statistics().unreadable == 1


def test_wrong_leaf_is_corrected_to_the_sum_of_its_keys() -> None:
    store = Store()
    store.build()
    store.write(b"three", 1, 1)
    roots = store.roots()
    address = digest.digest(digest.address_name(b"three", b"1"))
    leaf = int.from_bytes(address, "big") >> (128 - BITS - store.trees.leaf_bits)
    fingerprint = versions.fingerprint(address, store.engine.get(address) or b"")
    store.trees.update(3, 1, address, array("Q", [77]), array("Q", [0]))
    assert store.roots() != roots
    held = store.trees.sums(3, address[0] >> 5)[leaf % (1 << store.trees.leaf_bits)]
    store.trees.correct(3, leaf, held, fingerprint)
    assert store.roots() == roots
    assert store.trees.statistics().corrected == 1


def test_shape_follows_from_the_partitions_alone() -> None:
    """Peers compare trees of the same shape, whatever they hold. The total number of leaves stays near a
    million."""
    assert [leaf_bits_for(bits) for bits in (0, 3, 10, 14, 16)] == [10, 10, 10, 6, 5]


def test_short_buffers_are_refused() -> None:
    trees = Trees(BITS)
    short: Any = b""
    cases: list[tuple[Buffer, Buffer]] = [(short, bytes(8)), (bytes(8), short)]
    for before, after in cases:
        try:
            trees.update(3, 1, bytes(16), before, after)
        except ValueError:
            continue
        raise AssertionError("not refused")
