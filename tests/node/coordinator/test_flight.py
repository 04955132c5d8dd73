"""What a node has of a key in the middle of a batch: replicas are compared with exactly that."""

from __future__ import annotations

from sadik.kernels import batch as columns
from sadik.kernels import digest, versions
from sadik.node.coordinator.flight import Flight
from tests.node.vnodes import BUCKET, Wall, put, vnodes_of

GET, SET = columns.GET, columns.SET


def flight_of(*operations: tuple[int, bytes], stored: tuple[bytes, ...] = ()) -> Flight:
    """A batch that this node has done its part of; keys in ``stored`` had a value before."""
    vnodes = vnodes_of(Wall())
    for key in stored:
        put(vnodes, key, b"before")
    batch = columns.Batch()
    for number, (kind, key) in enumerate(operations):
        batch.append(kind, digest.address_name(BUCKET, key), b"%d" % number if kind == SET else b"")
    digest.digest_many(batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests)
    batch.link()
    flight = Flight(batch, [batch.count], lambda batch, runs: None, 0, 0)
    vnodes.lay_out(batch)
    flight.stored = vnodes.read(batch)
    vnodes.apply(batch, flight.stored)
    return flight


def payloads(one: bytes) -> list[bytes]:
    return [value.payload for value in versions.decode(one)[1]] if one else []


def test_each_read_has_the_set_of_its_moment() -> None:
    flight = flight_of((GET, b"a"), (SET, b"a"), (GET, b"a"), (SET, b"a"), (GET, b"b"), stored=(b"a",))
    assert [payloads(flight.after(index)) for index in range(5)] == [[b"before"], [b"1"], [b"1"], [b"3"], []]


def test_replicas_compare_with_the_set_from_before_the_batch() -> None:
    flight = flight_of((GET, b"a"), (SET, b"a"), (GET, b"a"), (GET, b"b"), stored=(b"a",))
    assert [payloads(flight.before(index)) for index in (0, 2, 3)] == [[b"before"], [b"before"], []]


def test_node_without_the_key_compares_with_nothing() -> None:
    flight = flight_of((GET, b"a"), stored=(b"a",))
    flight.stored = None
    assert flight.after(0) == flight.before(0) == b""
