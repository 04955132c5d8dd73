"""Reading the copies of several nodes yields the merge of their records."""

from __future__ import annotations

import random

import pytest

from sadik.backup.merging import PAGE_KEYS, Merged, hinted_packets
from sadik.env.clock import SystemClock
from sadik.features.conversions.strong_form import without_flushed
from sadik.ids import NodeId
from sadik.kernels import packets, typed, versions
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.data.field_heads import with_expiry
from sadik.node.repair.hints.store import HintStore
from sadik.storage.engine import Engine
from sadik.storage.memory_engine import MemoryEngine
from tests.backup.scenarios import BUCKET, digest_and_name


def put(engine: Engine, number: int, stored: bytes) -> None:
    key_digest, name = digest_and_name(number)
    engine.put(key_digest, name, stored, BucketRegistry(engine).for_write(BUCKET).space)


def merged_sets(merged: Merged) -> dict[bytes, bytes]:
    """Return the merged version sets by digest, checking that each digest appears once."""
    found: dict[bytes, bytes] = {}
    last = b""
    for count, packet in merged.packets():
        batch, _, _, _ = packets.decode_sets([packet])
        assert batch.count == count
        for index in range(count):
            assert batch.digest(index) > last
            last = batch.digest(index)
            found[last] = batch.payload(index)
    assert merged.position == 1.0
    return found


@pytest.mark.parametrize("seed", range(5))
def test_each_key_is_emitted_once_with_the_versions_of_all_nodes(seed: int) -> None:
    rng = random.Random(seed)
    engines = [MemoryEngine() for _ in range(3)]
    expected: dict[bytes, bytes] = {}
    spaces = [BucketRegistry(engine).for_write(BUCKET).space for engine in engines]
    for number in range(PAGE_KEYS * 2):
        key_digest, name = digest_and_name(number)
        for engine, space in zip(engines, spaces, strict=True):
            # Some nodes lack a key, and some have a value that others have not.
            if seed and rng.random() < 0.3:
                continue
            actor = rng.randrange(1, 3) if seed and rng.random() < 0.1 else 1
            stored = versions.event(b"", None, actor, 7 + actor, payload=b"%d by %d" % (number, actor))
            engine.put(key_digest, name, stored, space)
            expected[key_digest] = versions.merge(expected.get(key_digest, b""), stored)
    assert merged_sets(Merged(engines)) == expected


def test_buckets_have_their_newest_properties() -> None:
    engines = [MemoryEngine() for _ in range(2)]
    BucketRegistry(engines[0]).set_properties(BUCKET, BucketProperties(w=3), 5)
    BucketRegistry(engines[1]).set_properties(BUCKET, BucketProperties(w=2, lww=True), 6)
    BucketRegistry(engines[1]).set_properties(b"other", BucketProperties(ttl_ms=9), 6)
    buckets = Merged(engines).buckets
    assert buckets.get(BUCKET).properties == BucketProperties(w=2, lww=True)
    assert buckets.get(b"other").properties == BucketProperties(ttl_ms=9)


def test_flushed_values_are_not_emitted() -> None:
    """This holds even if the node that still stores them has missed the flush."""
    engines = [MemoryEngine() for _ in range(2)]
    for engine in engines:
        put(engine, 1, versions.event(b"", None, 1, 100, payload=b"before"))
        put(engine, 2, versions.event(b"", None, 1, 300, payload=b"after"))
    # A flush also hides writes with exactly its own timestamp.
    before = versions.event(b"", None, 1, 200, payload=b"before")
    put(engines[0], 3, versions.merge(before, versions.event(b"", None, 2, 300, payload=b"after")))
    registry = BucketRegistry(engines[0])
    registry.newest_before_start = lambda: 400
    registry.advance_flushed_at(BUCKET, 200)
    found = {
        key_digest: versions.decode(stored)[1] for key_digest, stored in merged_sets(Merged(engines)).items()
    }
    assert {key_digest: [value.payload for value in values] for key_digest, values in found.items()} == {
        digest_and_name(2)[0]: [b"after"],
        digest_and_name(3)[0]: [b"after"],
    }


def test_a_counter_that_began_before_the_flush_is_gone() -> None:
    series = typed.increment(typed.increment(b"", 0, 1, 100, 5), 0, 1, 300, 5)
    assert without_flushed(series, 200) == b""
    assert without_flushed(series, 99) == series
    assert without_flushed(typed.increment(b"", 0, 1, 300, 5), 200) != b""


def test_writes_that_exist_only_as_hints_are_emitted() -> None:
    engine = MemoryEngine()
    hints = HintStore(engine, SystemClock(), bytes_max=1 << 20, age_ms=1 << 40)
    key_digest, name = digest_and_name(1)
    stored = versions.event(b"", None, 1, 8, payload=b"for n9")
    hints.add_sets(NodeId("n9"), [(key_digest, name, stored)])
    ((count, packet),) = hinted_packets(engine)
    batch, _, _, _ = packets.decode_sets([packet])
    assert (count, batch.digest(0), batch.name(0), batch.payload(0)) == (1, key_digest, name, stored)


def test_hints_do_not_resurrect_flushed_values() -> None:
    """A node was down when the bucket was flushed, so the others still hold hints for it."""
    data, hint_engine = MemoryEngine(), MemoryEngine()
    put(data, 1, versions.event(b"", None, 1, 100, payload=b"before"))
    registry = BucketRegistry(data)
    registry.newest_before_start = lambda: 400
    registry.advance_flushed_at(BUCKET, 200)
    hints = HintStore(hint_engine, SystemClock(), bytes_max=1 << 20, age_ms=1 << 40)
    for number, timestamp in ((1, 100), (2, 300)):
        stored = versions.event(b"", None, 1, timestamp, payload=b"for n9")
        hints.add_sets(NodeId("n9"), [(*digest_and_name(number), stored)])
    ((count, packet),) = hinted_packets(hint_engine, Merged([data]))
    batch, _, _, _ = packets.decode_sets([packet])
    assert (count, batch.digest(0)) == (1, digest_and_name(2)[0])


@pytest.mark.parametrize("flushed_at", [0, 99, 150, 250])
@pytest.mark.parametrize(
    "field", [typed.increment(b"", 0, 1, 100, 5), versions.event(b"", None, 1, 100, 0, payload=b"short")]
)
def test_field_with_a_new_expiry_reads_the_same_after_flushed_values_are_removed(field, flushed_at):
    stored = with_expiry(field, typed.look(field, 0, 0, True), 2, 200, 9000, 0)
    before, after = (
        typed.look(stored, flushed_at, 0, True),
        typed.look(without_flushed(stored, flushed_at), 0, 0, True),
    )
    assert after._replace(cleared_at=0) == before._replace(cleared_at=0)
