"""Decoding of messages between nodes, above all the errors of forwarded operations."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.comms.messages import decoded
from sadik.errors import (
    ClockError,
    Overloaded,
    ProtocolError,
    QuorumMissed,
    SadikError,
    StorageFull,
    Unavailable,
)
from sadik.features.collections.comparison import DeltaRequest
from sadik.features.collections.quorum_reads import CollectionRequest
from sadik.features.keyspace.messages import TruncateRequest
from sadik.features.transactions.calls import CallsOfClient
from sadik.ids import NodeId
from sadik.node.coordinator.quorum_errors import decode_failures, encode_failures
from sadik.node.coordinator.relays import RelayedSets
from sadik.node.keyspace.messages import ScanReply

NODE = NodeId("n2")
ERRORS = [
    QuorumMissed("1 of 2", maybe_applied=True, required=2, received=1, reasons=(("n2", "down"),)),
    Overloaded("queue full"),
    ClockError("ahead"),
    StorageFull("no room", maybe_applied=False),
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_errors_round_trip_between_nodes(error: SadikError) -> None:
    """With all the fields that a client gets."""
    received = decode_failures(encode_failures({1: error}, 0, 2), NODE)[1]
    assert type(received) is type(error)
    assert (str(received), vars(received)) == (str(error), vars(error))


def test_each_node_gets_the_errors_of_its_own_operations() -> None:
    """The operations of many nodes form one batch. Each node's indices start at its own first operation."""
    failures: dict[int, SadikError] = {index: Unavailable(f"{index}") for index in (1, 2, 5)}
    received = decode_failures(encode_failures(failures, 2, 6), NODE)
    assert {index: str(error) for index, error in received.items()} == {0: "2", 3: "5"}
    assert encode_failures(failures, 3, 5) == b""


@given(data=st.binary(max_size=80))
def test_garbage_raises_only_protocol_errors(data: bytes) -> None:
    """For any bytes that a node sends instead of failures or a message."""
    for read in (lambda: decode_failures(data, NODE), lambda: decoded(data, ScanReply)):
        try:
            read()
        except ProtocolError:
            continue


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (CallsOfClient, [b"", 2, [[b"GET", b"a"]]]),
        (CallsOfClient, [b"b", 4, [[b"GET", b"a"]]]),
        (CallsOfClient, [b"b", 2, [[b"GET", b"a"]], {"w": -1}]),
        (TruncateRequest, [b"b", -1]),
        (RelayedSets, ["n1", -1, b""]),
        (CollectionRequest, [b"b", b"k", 6, 0, 0]),
        (DeltaRequest, [b"short", 1, 0, 0, 0, 0]),
    ],
    ids=lambda value: value.__name__ if isinstance(value, type) else "",
)
def test_invalid_fields_are_refused_on_decoding(kind: type, fields: list[Any]) -> None:
    """Later they would fail in a turn that other nodes and clients share."""
    with pytest.raises(ProtocolError, match=f"cannot decode {kind.__name__}"):
        decoded(msgspec.msgpack.encode(fields), kind)
