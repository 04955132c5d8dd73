"""What is read from the copies of several nodes is the merge of what each of them had."""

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
from tests.backup.stories import BUCKET, digest_and_name


def put(engine: Engine, number: int, stored: bytes) -> None:
    place, name = digest_and_name(number)
    engine.put(place, name, stored, BucketRegistry(engine).for_write(BUCKET).space)


def merged_sets(merged: Merged) -> dict[bytes, bytes]:
    """All that comes, by digest; each once."""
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
def test_each_key_comes_once_with_all_that_any_node_knew(seed: int) -> None:
    draw = random.Random(seed)
    engines = [MemoryEngine() for _ in range(3)]
    expected: dict[bytes, bytes] = {}
    spaces = [BucketRegistry(engine).for_write(BUCKET).space for engine in engines]
    for number in range(PAGE_KEYS * 2):
        place, name = digest_and_name(number)
        for engine, space in zip(engines, spaces, strict=True):
            # Some nodes lack a key, and some have a value that others have not.
            if seed and draw.random() < 0.3:
                continue
            actor = draw.randrange(1, 3) if seed and draw.random() < 0.1 else 1
            stored = versions.event(b"", None, actor, 7 + actor, payload=b"%d by %d" % (number, actor))
            engine.put(place, name, stored, space)
            expected[place] = versions.merge(expected.get(place, b""), stored)
    assert merged_sets(Merged(engines)) == expected


def test_buckets_have_their_newest_properties() -> None:
    engines = [MemoryEngine() for _ in range(2)]
    BucketRegistry(engines[0]).set_properties(BUCKET, BucketProperties(w=3), 5)
    BucketRegistry(engines[1]).set_properties(BUCKET, BucketProperties(w=2, lww=True), 6)
    BucketRegistry(engines[1]).set_properties(b"other", BucketProperties(ttl_ms=9), 6)
    buckets = Merged(engines).buckets
    assert buckets.get(BUCKET).properties == BucketProperties(w=2, lww=True)
    assert buckets.get(b"other").properties == BucketProperties(ttl_ms=9)


def test_what_a_flush_has_hidden_does_not_come() -> None:
    """Though the node that still has it has not heard of the flush."""
    engines = [MemoryEngine() for _ in range(2)]
    for engine in engines:
        put(engine, 1, versions.event(b"", None, 1, 100, payload=b"before"))
        put(engine, 2, versions.event(b"", None, 1, 300, payload=b"after"))
    # A flush hides the writes at its own stamp, too.
    before = versions.event(b"", None, 1, 200, payload=b"before")
    put(engines[0], 3, versions.merge(before, versions.event(b"", None, 2, 300, payload=b"after")))
    registry = BucketRegistry(engines[0])
    registry.newest_before_start = lambda: 400
    registry.advance_flushed_at(BUCKET, 200)
    found = {place: versions.decode(stored)[1] for place, stored in merged_sets(Merged(engines)).items()}
    assert {place: [value.payload for value in values] for place, values in found.items()} == {
        digest_and_name(2)[0]: [b"after"],
        digest_and_name(3)[0]: [b"after"],
    }


def test_a_counter_that_began_before_the_flush_is_gone() -> None:
    series = typed.increment(typed.increment(b"", 0, 1, 100, 5), 0, 1, 300, 5)
    assert without_flushed(series, 200) == b""
    assert without_flushed(series, 99) == series
    assert without_flushed(typed.increment(b"", 0, 1, 300, 5), 200) != b""


def test_writes_that_are_hints_alone_come_too() -> None:
    engine = MemoryEngine()
    hints = HintStore(engine, SystemClock(), bytes_max=1 << 20, age_ms=1 << 40)
    place, name = digest_and_name(1)
    stored = versions.event(b"", None, 1, 8, payload=b"for n9")
    hints.add_sets(NodeId("n9"), [(place, name, stored)])
    ((count, packet),) = hinted_packets(engine)
    batch, _, _, _ = packets.decode_sets([packet])
    assert (count, batch.digest(0), batch.name(0), batch.payload(0)) == (1, place, name, stored)


def test_hints_bring_nothing_back_that_a_flush_has_hidden() -> None:
    """A node was away when its bucket was flushed, and so the others still keep its writes."""
    data, kept = MemoryEngine(), MemoryEngine()
    put(data, 1, versions.event(b"", None, 1, 100, payload=b"before"))
    registry = BucketRegistry(data)
    registry.newest_before_start = lambda: 400
    registry.advance_flushed_at(BUCKET, 200)
    hints = HintStore(kept, SystemClock(), bytes_max=1 << 20, age_ms=1 << 40)
    for number, timestamp in ((1, 100), (2, 300)):
        stored = versions.event(b"", None, 1, timestamp, payload=b"for n9")
        hints.add_sets(NodeId("n9"), [(*digest_and_name(number), stored)])
    ((count, packet),) = hinted_packets(kept, Merged([data]))
    batch, _, _, _ = packets.decode_sets([packet])
    assert (count, batch.digest(0)) == (1, digest_and_name(2)[0])


@pytest.mark.parametrize("flushed_at", [0, 99, 150, 250])
@pytest.mark.parametrize(
    "field", [typed.increment(b"", 0, 1, 100, 5), versions.event(b"", None, 1, 100, 0, payload=b"short")]
)
def test_a_field_with_a_new_expiry_reads_the_same_without_its_floor(field, flushed_at):
    stored = with_expiry(field, typed.look(field, 0, 0, True), 2, 200, 9000, 0)
    before, after = (
        typed.look(stored, flushed_at, 0, True),
        typed.look(without_flushed(stored, flushed_at), 0, 0, True),
    )
    assert after._replace(cleared_at=0) == before._replace(cleared_at=0)
