"""An exchange makes two replicas equal, sends only Merkle roots if they already are, and validates
replies."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.comms.messages import encode
from sadik.errors import ProtocolError, Unavailable
from sadik.kernels import versions
from sadik.node.repair.anti_entropy import comparison as comparison
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.messages import Begun
from tests.node.exchange_sides import (
    BASE_TIMESTAMP,
    DirectExchange,
    Side,
    address,
    deleted,
    mutations,
    name_of,
    seen_only,
    single_value,
    value,
    varied,
)

KEYS = 24


events = st.tuples(
    st.sampled_from(["left", "right", "both"]),
    st.sampled_from([b"two", b"three"]),
    st.integers(0, KEYS - 1),
    st.integers(1, 3),
    st.sampled_from([single_value, deleted, seen_only]),
)


@settings(max_examples=60)
@given(st.lists(events, max_size=40))
def test_two_stores_with_differences_converge_in_one_exchange(history: list[tuple[Any, ...]]) -> None:
    """Either may have missed values, deletes, siblings, or the vector clock of a purged value."""
    left, right = Side(1), Side(2)
    for timestamp, (where, bucket, key, actor, make) in enumerate(history, start=1):
        stored = make(actor, timestamp)
        for side in (left, right) if where == "both" else (left,) if where == "left" else (right,):
            side.put(key, stored, bucket)
    before = [
        (left.get(key, bucket), right.get(key, bucket))
        for bucket in (b"two", b"three")
        for key in range(KEYS)
    ]
    progress = DirectExchange(left, right).run()
    after = [
        (left.get(key, bucket), right.get(key, bucket))
        for bucket in (b"two", b"three")
        for key in range(KEYS)
    ]
    assert left.contents() == right.contents()
    for (mine, theirs), (my_end, their_end) in zip(before, after, strict=True):
        merged = versions.merge(mine or b"", theirs or b"")
        expected = versions.fingerprint(bytes(16), merged)
        assert [versions.fingerprint(bytes(16), end or b"") for end in (my_end, their_end)] == [expected] * 2
    assert (left.roots(2), left.roots(3)) == (right.roots(2), right.roots(3))
    assert progress.keys_moving == progress.keys_refused == 0
    reverse = DirectExchange(right, left)
    assert reverse.run().keys_repaired == 0
    assert not reverse.pauses


def test_equal_stores_exchange_only_their_roots() -> None:
    """Q=1024: each partition costs two bytes and a root in the request, and a flag in the reply. With 1 M
    keys the cost is the same, because the roots cover all leaves."""
    left, right = Side(1, partition_bits=10), Side(2, partition_bits=10)
    for side in (left, right):
        side.fill(range(5000))
    exchange = DirectExchange(left, right)
    progress = exchange.run()
    assert progress.partitions_total == progress.partitions_done == 1024
    assert progress.keys_compared == progress.keys_repaired == exchange.pauses == 0
    assert len(exchange.payloads) == 2 * (1 + 1024 // messages.PARTITIONS_MAX)
    assert 1024 * 19 < exchange.wire_bytes < 1024 * 19 + 512 < 64 * 1024


def test_empty_stores_have_nothing_to_compare() -> None:
    exchange = DirectExchange(Side(1), Side(2))
    assert exchange.run().partitions_total == 0
    assert len(exchange.payloads) == 2


def test_wiped_replica_is_refilled_by_either_side() -> None:
    """It has no trees for any N, so the other side tells it which exist."""
    for wiped_initiates in (True, False):
        full, wiped = Side(1), Side(2)
        full.fill(range(3000))
        initiator, responder = (wiped, full) if wiped_initiates else (full, wiped)
        progress = DirectExchange(initiator, responder).run()
        assert wiped.contents() == full.contents()
        assert progress.keys_repaired == progress.keys_compared == 3000
        assert wiped.roots() == full.roots()


def test_only_differing_keys_are_transferred() -> None:
    """The tree descent finds the 3 of 3000 keys that differ, and compares only the keys in their leaves."""
    left, right = Side(1), Side(2)
    for side in (left, right):
        side.fill(range(3000))
    left.put(5, single_value(2, 9000))
    right.put(6, single_value(3, 9000))
    left.lose(7)
    exchange = DirectExchange(left, right)
    progress = exchange.run()
    assert progress.keys_repaired == 3
    assert progress.keys_compared < 20
    assert left.contents() == right.contents()
    assert exchange.pushed == [address(5)]
    assert exchange.pauses == 2


def test_write_in_flight_is_not_repaired() -> None:
    """It differs in the first comparison and has arrived by the second, whether of roots or of keys."""
    for pause in (0, 1):
        left, right = Side(1), Side(2)
        left.put(1, single_value(1, 1))

        def arrive(count: int, right: Side = right, pause: int = pause) -> None:
            if count == pause:
                right.put(1, single_value(1, 1))

        exchange = DirectExchange(left, right)
        exchange.on_pause = arrive
        progress = exchange.run()
        assert progress.keys_repaired == 0
        assert not exchange.pushed
        assert progress.keys_compared == pause


def test_key_written_on_both_sides_is_skipped_but_a_lagging_key_is_repaired() -> None:
    """A key does not change on a lagging replica, however often the other replica writes it."""
    left, right = Side(1), Side(2)
    for key in (1, 2, 3):
        left.put(key, single_value(1, 1))

    def busy(count: int) -> None:
        if count == 1:
            left.put(1, single_value(1, 3))
            right.put(1, single_value(1, 2))
            left.put(2, single_value(1, 3))
            right.put(3, single_value(2, 3))

    exchange = DirectExchange(left, right)
    exchange.on_pause = busy
    progress = exchange.run()
    assert (progress.keys_moving, progress.keys_repaired) == (1, 2)
    assert left.get(1) != right.get(1)
    assert left.get(2) == right.get(2) == single_value(1, 3)
    assert left.get(3) == right.get(3) == versions.merge(single_value(1, 1), single_value(2, 3))


def test_unreadable_record_is_fetched_from_the_peer_and_never_sent() -> None:
    """A good copy replaces an unreadable one, whichever side has it; without one it stays unreadable."""
    left, right = Side(1), Side(2)
    for side in (left, right):
        side.fill(range(50))
    left.engine.corrupt = {address(1), address(3)}
    right.engine.corrupt = {address(2), address(3)}
    for side in (left, right):
        side.trees.rebuild()
        side.build()
    progress = DirectExchange(left, right).run()
    assert [(left.get(key), right.get(key)) for key in (1, 2, 3)] == [
        (single_value(1, 1), single_value(1, 1)),
        (single_value(1, 2), single_value(1, 2)),
        (None, None),
    ]
    assert progress.keys_repaired == 2


def test_undetected_corruption_causes_no_difference_and_is_repaired_once_found() -> None:
    """The trees still count the record, so the roots are equal. Listing its leaf for another key corrects
    them."""
    left, right = Side(1, partition_bits=0), Side(2, partition_bits=0)
    for side in (left, right):
        side.fill(range(20_000))
    left.engine.corrupt = {address(1)}
    assert DirectExchange(left, right).run().keys_compared == 0
    leaf = int.from_bytes(address(1), "big") >> (128 - 10)
    neighbour = next(
        key for key in range(2, 20_000) if int.from_bytes(address(key), "big") >> (128 - 10) == leaf
    )
    right.put(neighbour, single_value(5, 50_000))
    assert DirectExchange(left, right).run().keys_repaired == 2
    assert left.get(1) == right.get(1)
    assert left.get(neighbour) == right.get(neighbour)


def test_unbuilt_partitions_are_skipped_and_reported() -> None:
    """A half-built tree looks like a replica that lost its keys."""
    for unbuilt_initiates in (True, False):
        left, right = Side(1), Side(2)
        left.fill(range(100))
        unbuilt = left if unbuilt_initiates else right
        unbuilt.trees.rebuild()
        unbuilt.trees.update(3, 0, b"", b"", b"")
        progress = DirectExchange(left, right).run()
        assert (progress.unbuilt, progress.partitions_done, progress.partitions_total) == (8, 8, 8)
        assert progress.keys_compared == 0
        unbuilt.build()
        assert DirectExchange(left, right).run().keys_repaired == 100


def test_tree_rebuild_during_an_exchange_ends_the_descent() -> None:
    """On either side. The next exchange finds the remaining differences."""
    for index in range(2):
        sides = Side(1), Side(2)
        sides[0].fill(range(300))
        replies = 0

        def rebuild_trees(reply: bytes, sides: tuple[Side, Side] = sides, index: int = index) -> bytes:
            nonlocal replies
            replies += 1
            if replies == 3:
                sides[index].trees.rebuild()
            return reply

        exchange = DirectExchange(*sides)
        exchange.distort = rebuild_trees
        assert exchange.run().keys_compared == 0
        sides[index].build()
        assert DirectExchange(*sides).run().keys_repaired == 300


def test_layout_change_ends_the_exchange() -> None:
    left, right = Side(1), Side(2)
    left.fill(range(10))
    exchange = DirectExchange(left, right)

    def change(reply: bytes) -> bytes:
        right.layout += 1
        return reply

    exchange.distort = change
    with pytest.raises(Unavailable, match="layouts"):
        exchange.run()
    assert not right.contents()


def test_only_shared_partitions_are_compared() -> None:
    left, right = Side(1), Side(2)
    left.fill(range(200))
    exchange = DirectExchange(left, right)
    exchange.shared = lambda n: [2, 5] if n == 3 else []
    exchange.run()
    assert {key[0] >> 5 for key in right.contents()} == {2, 5}


def test_purgeable_tombstones_are_not_replicated_back() -> None:
    """Otherwise one node could purge an old tombstone, and the other's anti-entropy restore it, forever."""
    left, right = Side(1), Side(2)
    old = deleted(1, 1)
    left.put(1, old)
    left.put(2, versions.merge(old, single_value(2, 2)))
    right.put(2, single_value(2, 2))

    def pruned(name: bytes, stored: bytes) -> bytes:
        entries, values = versions.decode(stored)
        live = [found for found in values if not found.flags & versions.TOMBSTONE]
        return versions.encode([entry for entry in entries if entry[0] != 1], live) if live else b""

    left.without_purgeable = right.without_purgeable = pruned
    assert DirectExchange(left, right).run().keys_repaired == 0
    assert DirectExchange(right, left).run().keys_repaired == 0
    assert right.get(1) == b""
    assert right.get(2) == single_value(2, 2)


@pytest.mark.parametrize("asks", ["who has the value", "who has the delete"])
def test_purgeable_tombstone_still_supersedes_a_value_on_the_other_replica(asks: str) -> None:
    """A machine was suspended for a long time, and believes that it has all writes. When version sets were
    both compared and merged without their purgeable tombstones, the old value survived and was offered to the
    other replicas forever."""
    left, right = Side(1), Side(2)
    left.put(1, single_value(1, 1))
    right.put(1, versions.merge(single_value(1, 1), deleted(1, 2)))

    def pruned(name: bytes, stored: bytes) -> bytes:
        entries, values = versions.decode(stored)
        live = [found for found in values if not found.flags & versions.TOMBSTONE]
        return versions.encode(entries, live) if live else b""

    left.without_purgeable = right.without_purgeable = pruned
    sides = (left, right) if asks == "who has the value" else (right, left)
    assert DirectExchange(*sides).run().keys_repaired == 1
    assert pruned(b"", left.get(1)) == pruned(b"", right.get(1)) == b""
    assert DirectExchange(*sides).run().keys_repaired == 0


def test_messages_are_bounded() -> None:
    """In keys, tree nodes and bytes, even though all 6000 keys differ, in all partitions."""
    left, right = Side(1, partition_bits=6), Side(2, partition_bits=6)
    left.fill(range(3000))
    right.fill(range(3000, 6000))
    exchange = DirectExchange(left, right)
    exchange.run()
    assert left.contents() == right.contents()
    assert len(left.contents()) == 6000
    largest = max(len(payload) for payload in exchange.payloads)
    children = messages.NODES_MAX * 32 * 8
    assert 0.9 * children < largest < children + 64


def test_large_values_are_sent_in_bounded_packets() -> None:
    """A packet ends before the version set that would exceed its limit. A larger set is sent alone."""
    left, right = Side(1), Side(2)
    big, huge = bytes(300_000), bytes(2_000_000)
    for key in range(10):
        left.put(key, single_value(1, 1, big))
        right.put(key + 20, single_value(1, 1, big))
    left.put(11, single_value(1, 1, huge))
    right.put(31, single_value(1, 1, huge))
    exchange = DirectExchange(left, right)
    exchange.run()
    assert left.contents() == right.contents()
    assert len(left.contents()) == 22
    sizes = sorted(len(payload) for payload in exchange.payloads)
    assert [size for size in sizes if size > messages.PAGE_BYTES_MAX + 64] == sizes[-2:]
    assert sizes[-1] < len(huge) + 128


def test_repair_candidates_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """At the limit, the candidates are repaired before more keys are listed."""
    monkeypatch.setattr(comparison, "CANDIDATES_MAX", 100)
    left, right = Side(1), Side(2)
    left.fill(range(2000))
    exchange = DirectExchange(left, right)
    assert exchange.run().keys_repaired == 2000
    assert exchange.pauses > 3


def test_refused_version_sets_are_counted_and_do_not_end_the_exchange() -> None:
    """A timestamp from the future is never merged, but the other keys are."""
    left, right = Side(1), Side(2)
    left.put(1, single_value(1, 1))
    future = versions.encode([(1, BASE_TIMESTAMP << 2)], [value(1, 0)._replace(stamp=BASE_TIMESTAMP << 2)])
    left.engine.put(address(2), name_of(2), future, left.buckets.get(b"three").space)
    left.trees.rebuild()
    left.build()
    assert DirectExchange(left, right).run().keys_refused == 1
    assert DirectExchange(right, left).run().keys_refused == 1
    assert (right.get(1), right.get(2)) == (single_value(1, 1), b"")


# Invalid replies.


@pytest.mark.parametrize("copies", ["", "x", "b=1,a=1", "a=99"])
def test_invalid_replication_factor_is_a_protocol_error(copies: str) -> None:
    exchange = DirectExchange(Side(1), Side(2))
    exchange.distort = lambda reply: encode(Begun("", [copies]))
    with pytest.raises(ProtocolError, match="invalid replication factor"):
        exchange.run()


Distortion = Callable[[bytes], bytes]


@settings(max_examples=150)
@given(st.integers(0, 9), st.data())
def test_garbage_in_a_reply_raises_only_protocol_errors(at: int, data: st.DataObject) -> None:
    left, right = varied()
    exchange = DirectExchange(left, right)
    replies = 0

    def distort(reply: bytes) -> bytes:
        nonlocal replies
        replies += 1
        return mutations(reply, data) if replies == at + 1 else reply

    exchange.distort = distort
    # Any text may be a refusal.
    with contextlib.suppress(ProtocolError, Unavailable):
        exchange.run()
    # Nothing malformed was merged, and the next exchange repairs the rest.
    left.build()
    right.build()
    DirectExchange(left, right).run()
    assert left.contents() == right.contents()
