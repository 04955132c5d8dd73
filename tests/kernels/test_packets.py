"""Packets between nodes: round trips, pinned bytes, detection of damage, and agreement of the twins."""

from __future__ import annotations

import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import ProtocolError
from sadik.kernels.native import batch as columns
from sadik.kernels.native import digest
from sadik.kernels.native import packets as native
from sadik.kernels.reference import packets as reference
from tests.kernels.batch_cases import (
    Operation,
    batch_class,
    filled,
    int32,
    int64,
    items_of,
    operation_of,
    operations,
    outcome,
    set_numbers,
    shown,
    values_of,
)

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
operation_lists = st.lists(operations, min_size=1, max_size=8)


def name_of(item: Operation) -> bytes:
    return digest.address_name(item.bucket, item.key)


def sets_batch(twin: Any, items: list[Operation]) -> Any:
    """A batch of writes whose version sets are their payloads, or one byte if they have none."""
    sets = [(digest.digest(name_of(item)), name_of(item), item.payload or b"s") for item in items]
    return batch_class(twin).of_sets(sets)


def all_of(batch: Any) -> bytes:
    return int32(range(batch.count))


def packets_of(twin: Any, items: list[Operation]) -> dict[str, bytes]:
    """One packet of each kind."""
    batch = filled(twin, items)
    set_numbers(batch.after, "Q", range(7, 7 + batch.count))
    for i in range(batch.count):
        batch.answer(i, i % 3, b"" if i % 3 else items[i].payload or b"")
    sets = sets_batch(twin, items)
    compared = bytearray(i % 3 for i in range(sets.count)), sets.sets, sets.set_offsets
    return {
        "sets": twin.encode_sets(sets, all_of(sets), 2, b"owner"),
        "operations": twin.encode_operations(batch, all_of(batch), 5000, 1 << 40),
        "reads": twin.encode_reads(batch, all_of(batch)),
        "answers": twin.encode_answers(batch, 0, batch.count, b"why"),
        "differences": twin.encode_differences(compared, 0, sets.count),
    }


def decoded(twin: Any, kind: str, packet: bytes, items: list[Operation]) -> Any:
    """A packet's content in comparable form."""
    if kind in ("sets", "operations"):
        batch, *rest = getattr(twin, f"decode_{kind}")([packet])
        return shown(batch), rest
    if kind == "reads":
        return twin.decode_reads([packet])
    if kind == "differences":
        return twin.decode_differences(packet, len(items))
    batch = filled(twin, items)
    return twin.take_answers(batch, all_of(batch), packet), list(batch.status), values_of(batch)


@TWINS
@given(items=st.lists(operation_lists, max_size=3))
def test_packed_sets_join_to_the_packet_of_their_batch(twin, items):
    """The pages of an engine scan are sent in the same format as the sets of a batch."""
    scans = []
    for part in items:
        rows = [(digest.digest(name_of(item)), name_of(item), item.payload or b"s") for item in part]
        digests, names, sets = (list(column) for column in zip(*rows, strict=True))
        lengths = [struct.pack(f"<{len(part)}I", *map(len, parts)) for parts in (names, sets)]
        scans.append((len(part), b"".join(digests), *lengths, b"".join(names), b"".join(sets), b"last", 0))
    batch = sets_batch(twin, [item for part in items for item in part])
    assert twin.join_sets(scans, 3) == (twin.encode_sets(batch, all_of(batch), 3) if items else b"")
    with pytest.raises(ValueError, match=r"."):
        twin.join_sets([*scans, (1, bytes(15), bytes(4), bytes(4), b"", b"", b"")], 3)


@TWINS
@given(items=operation_lists, more=operation_lists)
def test_sets_round_trip(twin, items, more):
    """Several packets decode into one batch."""
    first, second = sets_batch(twin, items), sets_batch(twin, more)
    packets = [
        twin.encode_sets(first, all_of(first), 2, b"owner"),
        twin.encode_sets(second, all_of(second), 0),
    ]
    batch, stops, reasons, owners = twin.decode_sets(packets)
    sent = [*items, *more]
    assert [batch.payload(i) for i in range(batch.count)] == [item.payload or b"s" for item in sent]
    names = [batch.name(i) for i in range(batch.count)]
    assert names == list(map(name_of, sent))
    assert [batch.digest(i) for i in range(batch.count)] == list(map(digest.digest, names))
    assert (stops, reasons, owners) == ([len(items), len(sent)], [2, 0], [b"owner", b""])
    assert set(batch.kinds[: batch.count]) == {columns.MERGE}
    assert batch.writes == len(sent)
    assert batch.used == sum(map(len, names)) + sum(len(item.payload or b"s") for item in sent)
    assert batch.longest == max(len(item.payload or b"s") for item in sent)


@TWINS
@given(items=operation_lists, more=operation_lists)
def test_relayed_sets_are_unchanged(twin, items, more):
    """A node that receives some of the sets through a relay sees no difference."""
    first = sets_batch(twin, [*items, *more])
    received, _, _, _ = twin.decode_sets([twin.encode_sets(first, all_of(first), 0)])
    chosen = int32(range(len(items), received.count))
    if more:
        assert twin.pass_sets(received, chosen, 1) == twin.encode_sets(first, chosen, 1)
    for index, reason in ((int32([received.count]), 1), (int32([0]), 256)):
        with pytest.raises((ValueError, IndexError)):
            twin.pass_sets(received, index, reason)


@TWINS
@given(items=operation_lists, more=operation_lists)
def test_operations_round_trip(twin, items, more):
    """Forwarding preserves kinds, names, payloads, TTLs and order."""
    first, second = filled(twin, items), filled(twin, more)
    packets = [
        twin.encode_operations(first, all_of(first), 5000, 1 << 40),
        twin.encode_operations(second, all_of(second), 1, 2),
    ]
    batch, stops, timeouts_ms, layouts = twin.decode_operations(packets)
    assert shown(batch) == shown(filled(twin, [*items, *more]))
    assert (stops, timeouts_ms, layouts) == ([len(items), batch.count], [5000, 1], [1 << 40, 2])


@TWINS
def test_a_subset_of_a_batch_can_be_sent(twin):
    """Each coordinator, and each replica, gets its share."""
    items = [Operation(b"a"), Operation(b"b", b"1"), Operation(b"c", b"2", 7)]
    batch, sets = filled(twin, items), sets_batch(twin, items)
    chosen = int32([2, 0])
    received, *_ = twin.decode_operations([twin.encode_operations(batch, chosen, 1, 1)])
    assert [operation_of(received, i) for i in range(2)] == [operation_of(batch, i) for i in (2, 0)]
    received, *_ = twin.decode_sets([twin.encode_sets(sets, chosen, 1)])
    assert [received.payload(i) for i in range(2)] == [b"2", b"s"]


@TWINS
def test_reads_ask_for_the_set_from_before_the_batch(twin):
    """Replicas compare the reads of a batch before they merge its writes."""
    batch = filled(twin, [Operation(b"a"), Operation(b"b"), Operation(b"a", b"1"), Operation(b"a")])
    set_numbers(batch.before, "Q", [1, 2, 1, 4])
    packets = [twin.encode_reads(batch, int32([0, 1, 3])), twin.encode_reads(batch, int32([1]))]
    count, digests, prints, stops = twin.decode_reads(packets)
    assert (count, stops, items_of(prints, "Q", 4)) == (4, [3, 4], [1, 2, 1, 2])
    assert bytes(digests) == b"".join(batch.digest(i) for i in (0, 1, 3, 1))


@TWINS
def test_answers_are_applied_only_to_the_operations_that_still_wait(twin):
    """An operation that a local read has decided in the meantime stays unchanged."""
    answered = filled(twin, [Operation(b"a"), Operation(b"b"), Operation(b"c", b"1"), Operation(b"d")])
    for i, (status, value) in enumerate([(0, b"one"), (1, b""), (5, b""), (0, b"four")]):
        answered.answer(i, status, value)
    packet = twin.encode_answers(answered, 0, 4, b"why")
    batch = filled(twin, [Operation(b"%d" % i) for i in range(5)])
    batch.answer(3, columns.OK, b"here")
    assert twin.take_answers(batch, int32([4, 3, 2, 1]), packet, b"\1\0\1\1") == b"why"
    assert list(batch.status) == [0, 0, 5, 0, 0]
    assert values_of(batch) == [b"", b"four", b"", b"here", b"one"]
    part = twin.encode_answers(answered, 3, 4)
    assert twin.take_answers(batch, int32([0]), part) == b""
    assert values_of(batch)[0] == b"four"


@TWINS
def test_a_value_read_without_a_quorum_is_not_sent(twin):
    batch = filled(twin, [Operation(b"a"), Operation(b"b")])
    batch.answer(0, columns.OK, b"value")
    batch.status[0] = columns.AGAIN
    packet = twin.encode_answers(batch, 0, 2)
    batch.status[0] = columns.OK
    assert b"value" not in packet
    assert b"value" in twin.encode_answers(batch, 0, 2)


@TWINS
def test_an_answer_that_does_not_match_its_operations_is_refused(twin):
    """Each operation needs a status and a length, a failure needs a reason, and only a success has a
    value."""
    batch = filled(twin, [Operation(b"a"), Operation(b"b", b"written")])
    good = twin.encode_answers(batch, 0, 2)
    failed = filled(twin, [Operation(b"a"), Operation(b"b")])
    failed.answer(0, columns.FAILED)
    valued = filled(twin, [Operation(b"a"), Operation(b"b")])
    valued.answer(0, columns.OK, b"value")
    nothing_valued = bytearray(twin.encode_answers(valued, 0, 2))
    nothing_valued[16] = columns.NOTHING
    unknown_status = bytearray(good)
    unknown_status[16] = 6
    no_value = bytearray(good)
    no_value[17] = columns.NOTHING
    for packet in (
        twin.encode_answers(batch, 0, 1),
        twin.encode_answers(failed, 0, 2),
        bytes(nothing_valued),
        bytes(unknown_status),
        bytes(no_value),
        good[:-1],
        good + b"x",
        good[:10],
        b"",
    ):
        with pytest.raises(ProtocolError):
            twin.take_answers(batch, int32([0, 1]), packet)
    assert list(batch.status) == [0, 0]


@TWINS
def test_differences_are_empty_if_all_sets_are_equal(twin):
    compared = bytearray([0, 1, 2, 0]), bytearray(b"SET"), bytearray(int64([0, 0, 3, 3, 3]))
    assert twin.encode_differences(compared, 3, 4) == twin.encode_differences(compared, 0, 1) == b""
    packet = twin.encode_differences(compared, 0, 3)
    assert twin.decode_differences(packet, 3) == [(1, 1, b"SET"), (2, 2, b"")]
    for count in (2, 4, -1):
        with pytest.raises(ProtocolError):
            twin.decode_differences(packet, count)
    for bounds in ((0, 5), (2, 1), (-1, 1)):
        with pytest.raises(ValueError, match="invalid record range"):
            twin.encode_differences(compared, *bounds)
    for offsets in ([0, 0, 4, 4, 4], [0, 2, 1, 3, 3], [-1, 0, 0, 0, 0]):
        with pytest.raises(ValueError, match="set"):
            twin.encode_differences((compared[0], compared[1], bytearray(int64(offsets))), 0, 4)


@given(items=operation_lists)
def test_twins_write_the_same_bytes(items):
    """Two nodes may run different twins."""
    assert packets_of(native, items) == packets_of(reference, items)


@given(items=operation_lists, at=st.integers(min_value=0), byte=st.integers(0, 255), cut=st.integers(0, 3))
def test_twins_agree_on_damaged_packets(items, at, byte, cut):
    """A changed or truncated packet gives the same error or the same valid packet on both, never a crash."""
    for kind, packet in packets_of(native, items).items():
        if not packet:
            continue
        changed = bytearray(packet)
        changed[at % len(changed)] = byte
        data = bytes(changed[: len(changed) - cut])
        outcomes = [outcome(lambda: decoded(twin, kind, data, items)) for twin in (native, reference)]  # noqa: B023
        assert outcomes[0] == outcomes[1], kind


@TWINS
@pytest.mark.parametrize("kind", ["sets", "operations", "reads"])
def test_a_huge_announced_count_allocates_no_memory(twin, kind):
    """A header that announces 16 million operations is refused because the packet is too short for them."""
    decode = getattr(twin, f"decode_{kind}")
    huge = (1 << 24).to_bytes(4, "little")
    for packet in (huge + bytes(100), bytes(100)):
        with pytest.raises(ProtocolError, match="count does not match"):
            decode([packet])
    with pytest.raises(ProtocolError, match="truncated packet header"):
        decode([b"abc"])
    with pytest.raises(ValueError, match="no packets"):
        decode([])


@TWINS
def test_a_forwarded_ttl_has_the_same_limit_as_a_clients(twin):
    """The limit is 2**48 ms. Beyond it, now + ttl overflows, and a whole turn of forwarded operations
    fails."""
    batch = filled(twin, [Operation(b"k", b"v")])
    for ttl_ms, good in ((2**48, True), (2**48 + 1, False), (2**63 - 1, False), (-2, False)):
        set_numbers(batch.ttl_ms, "q", [ttl_ms])
        packet = twin.encode_operations(batch, int32([0]), 1, 1)
        if good:
            assert items_of(twin.decode_operations([packet])[0].ttl_ms, "q", 1) == [ttl_ms]
        else:
            with pytest.raises(ProtocolError):
                twin.decode_operations([packet])


@TWINS
def test_bytes_are_pinned(twin):
    """Nodes of different releases exchange these bytes, so they do not change within a protocol version."""
    items = [Operation(b"k", b"SET")]
    batch, sets = filled(twin, items), sets_batch(twin, items)
    key, name = digest.address_digest(b"0", b"k").hex(), "0130" + "0001" + "6b"
    assert twin.encode_sets(sets, int32([0]), 3, b"n1").hex() == (
        "01000000" + "03" + "02" + "0000" + b"n1".hex() + key + "05000000" + "03000000" + name + b"SET".hex()
    )
    assert twin.encode_operations(batch, int32([0]), 5000, 1 << 40).hex() == (
        "01000000" + "88130000" + "0000000000010000" + "01" + key + "ffffffffffffffff"
        "05000000" + "03000000" + name + b"SET".hex()
    )
    set_numbers(batch.before, "Q", [258])
    assert twin.encode_reads(batch, int32([0])).hex() == "01000000" + "00000000" + key + "0201000000000000"
    batch.answer(0, columns.OK, b"value")
    assert twin.encode_answers(batch, 0, 1, b"why").hex() == (
        "01000000" + "03000000" + "0500000000000000" + "00" + "05000000" + b"why".hex() + b"value".hex()
    )
    compared = bytearray([1]), bytearray(b"SET"), bytearray(int64([0, 3]))
    assert twin.encode_differences(compared, 0, 1).hex() == "01" + "03000000" + b"SET".hex()


@TWINS
@pytest.mark.parametrize(
    ("column", "number"),
    [("name_starts", -1), ("name_starts", 1 << 40), ("name_lengths", 1 << 40), ("name_lengths", -1)],
)
def test_slices_outside_the_batch_are_refused_before_anything_is_read(twin, column, number):
    items = [Operation(b"k", b"v")]
    for batch, encode in (
        (filled(twin, items), lambda source: twin.encode_operations(source, int32([0]), 1, 1)),
        (sets_batch(twin, items), lambda source: twin.encode_sets(source, int32([0]), 1)),
    ):
        set_numbers(getattr(batch, column), "q", [number])
        with pytest.raises(ValueError, match="out of bounds"):
            encode(batch)


@TWINS
def test_bad_arguments_are_refused(twin):
    batch = sets_batch(twin, [Operation(b"k", b"v")])
    encoders = (
        lambda index: twin.encode_sets(batch, index, 1),
        lambda index: twin.encode_operations(batch, index, 1, 1),
        lambda index: twin.encode_reads(batch, index),
        lambda index: twin.take_answers(batch, index, bytes(21)),
    )
    for encode in encoders:
        for index in ([], [1], [-1]):
            with pytest.raises(ValueError, match="operation"):
                encode(int32(index))
    for reason, owner in ((-1, b""), (256, b""), (0, bytes(256))):
        with pytest.raises(ValueError, match="reason"):
            twin.encode_sets(batch, int32([0]), reason, owner)
    for timeout_ms, layout in ((-1, 0), (1 << 32, 0), (0, 1 << 64), (0, -1)):
        with pytest.raises(OverflowError):
            twin.encode_operations(batch, int32([0]), timeout_ms, layout)
    for bounds in ((-1, 1), (1, 0), (0, 2)):
        with pytest.raises(ValueError, match="invalid range"):
            twin.encode_answers(batch, *bounds)
    batch.drop_sets()
    with pytest.raises(ValueError, match="no version set"):
        twin.encode_sets(batch, int32([0]), 1)
    with pytest.raises(ValueError, match=r"link\(\)"):
        twin.encode_answers(batch_class(twin)(), 0, 0)
