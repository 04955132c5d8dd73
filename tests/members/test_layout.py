"""The layout: its validation, its encoding, and its rebalancing steps."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import InvalidRequest, LimitReached, ProtocolError, Unavailable
from sadik.ids import NodeId
from sadik.members.layout import COPYING, NODES_MAX, PARTITIONS_MAX, REPLICAS_MAX, Layout
from sadik.members.layout_node import CAPACITY_MAX, LayoutNode
from sadik.members.staging import LayoutState
from tests.members.layouts import A, B, changed, clusters, founded, join, layout_of, nodes_of

# The layout as a value.


def test_founded_cluster_is_its_founder_alone() -> None:
    """A node without seeds serves at once, as version 1 of a layout of itself."""
    layout = founded()
    assert (layout.version, layout.width, layout.names) == (1, 1, (A,))
    assert layout.assignment.tolist() == [[0]] * 16
    assert layout.majority == 1


def test_empty_layout_is_below_every_other() -> None:
    """A node that joins knows none yet, and takes the first it hears of."""
    empty = Layout.empty(16)
    state = LayoutState(empty)
    assert empty.version == 0
    assert empty.order.shape == (16, 0)
    assert empty.number_of(A) == -1
    with pytest.raises(Unavailable):
        state.stage(join(B))
    assert state.merge(LayoutState(founded()).export())
    assert state.layout == founded()


@settings(max_examples=60)
@given(clusters(), st.sampled_from([1, 2, 64]), st.integers(1, 4))
def test_decode_inverts_encode(nodes: tuple[LayoutNode, ...], partitions: int, replicas: int) -> None:
    """The same layout has the same bytes and so the same digest everywhere."""
    layout = layout_of(nodes, partitions, replicas)
    decoded = Layout.decode(layout.encoded)
    assert decoded == layout
    assert hash(decoded) == hash(layout)
    assert decoded.digest == layout.digest
    assert (decoded.assignment == layout.assignment).all()
    assert Layout.from_document(layout.as_document()) == layout


def test_encoding_is_pinned() -> None:
    """Nodes of two releases share one layout, so its bytes and their digest must never change."""
    layout = Layout(
        7,
        2,
        3,
        (LayoutNode(A, "h1", "z1", 100), LayoutNode(B, "", "", 250)),
        np.array([[0, 1], [1, 0]], np.uint16),
    )
    assert layout.encoded.hex() == (
        "96010702039294a5616d626572a26831a27a316494a56269726368a0a0ccfac4080000010001000000"
    )


def test_damaged_bytes_are_never_mistaken_for_the_layout() -> None:
    """Every prefix is refused. A flipped byte is refused, or gives another layout with another digest."""
    layout = layout_of(nodes_of(4, hosts=2), 8)
    data = layout.encoded
    for length in range(len(data)):
        with pytest.raises(ProtocolError):
            Layout.decode(data[:length])
    for offset in range(len(data)):
        flipped = data[:offset] + bytes([data[offset] ^ 0x55]) + data[offset + 1 :]
        try:
            decoded = Layout.decode(flipped)
        except ProtocolError:
            continue
        assert decoded.digest != layout.digest


def test_non_canonical_encoding_of_a_layout_is_refused() -> None:
    """Two encodings of one layout would have two digests, and gossip would never converge."""
    data = founded().encoded
    fields = msgspec.msgpack.decode(data)
    with pytest.raises(ProtocolError):
        Layout.decode(data.replace(bytes([fields[1]]), b"\xcc\x01", 1))
    with pytest.raises(ProtocolError):
        Layout.decode(msgspec.msgpack.encode([2, *fields[1:]]))


def make(**arguments: object) -> Layout:
    usual = {
        "version": 1,
        "partitions": 2,
        "replicas": 3,
        "nodes": (LayoutNode(A), LayoutNode(B)),
        "assignment": np.array([[0, 1], [1, 0]], np.uint16),
    }
    return Layout(**{**usual, **arguments})


@pytest.mark.parametrize(
    "overrides",
    [
        {"version": -1},
        {"partitions": 3},
        {"partitions": 2 * PARTITIONS_MAX},
        {"replicas": 0},
        {"replicas": REPLICAS_MAX + 1},
        {"nodes": (LayoutNode(B), LayoutNode(A))},
        {"nodes": (LayoutNode(A), LayoutNode(A))},
        {"nodes": (LayoutNode(A), LayoutNode(NodeId("no name")))},
        {"nodes": (LayoutNode(A), LayoutNode(B, host="a/b"))},
        {"nodes": (LayoutNode(A), LayoutNode(B, zone="x" * 65))},
        {"nodes": (LayoutNode(A), LayoutNode(B, capacity=0))},
        {"nodes": (LayoutNode(A), LayoutNode(B, capacity=CAPACITY_MAX + 1))},
        {"assignment": np.array([[0, 0], [1, 0]], np.uint16)},
        {"assignment": np.array([[0, 2], [1, 0]], np.uint16)},
        {"assignment": np.array([[0], [1]], np.uint16)},
        {"assignment": np.array([[0, 1], [1, 0]], np.int64)},
    ],
    ids=str,
)
def test_layout_validates_its_fields(overrides: dict[str, object]) -> None:
    """Wherever it came from, an existing layout can be used without further checks."""
    make()
    with pytest.raises(InvalidRequest):
        make(**overrides)


def test_layout_has_a_node_limit() -> None:
    """A full layout works, and one more node is refused when it is staged."""
    layout = layout_of(nodes_of(NODES_MAX), 2)
    assert layout.order.shape == (2, NODES_MAX)
    with pytest.raises(LimitReached):
        LayoutState(layout).stage(join(A))
    with pytest.raises(LimitReached):
        Layout(1, 2, 3, nodes_of(NODES_MAX + 1), layout.assignment)


def test_layout_is_immutable() -> None:
    """Requests keep the layout that they began with, so neither its creator nor its users may modify it."""
    rows = np.array([[0, 1], [1, 0]], np.uint16)
    layout = make(assignment=rows)
    rows[0] = 1
    assert layout.assignment.tolist() == [[0, 1], [1, 0]]
    for array in (layout.assignment, layout.order):
        with pytest.raises(ValueError, match="read-only"):
            array[0, 0] = 1


def test_document_reports_load_and_share() -> None:
    """`sadik ring` shows this document, and clients route by it."""
    document = layout_of(nodes_of(2), 4, 1).as_document()
    assert [(node["partitions"], node["first"], node["share"]) for node in document["nodes"]] == [
        (2, 2, 0.5),
        (2, 2, 0.5),
    ]
    assert document["width"] == 1
    assert msgspec.json.decode(msgspec.json.encode(document)) == document


@pytest.mark.parametrize("damage", ["nodes", "assignment", "replicas", "version", "partitions"])
def test_malformed_document_is_refused(damage: str) -> None:
    """A client must get an error instead of a wrong route."""
    document = layout_of(nodes_of(4), 4).as_document()
    for wrong in (None, -1, "x", [{}]):
        with pytest.raises(ProtocolError):
            Layout.from_document({**document, damage: wrong})


# ---- changes ----


# ---- agreement ----


# The steps of a layout during rebalancing.


def test_layout_round_trips_at_every_rebalancing_step() -> None:
    first = layout_of(nodes_of(3))
    layout = replace(changed(first, join("n009")), before=first, step=COPYING)
    for _ in range(3):
        assert Layout.decode(layout.encoded) == layout
        if not layout.is_settled:
            layout = layout.advanced()


@pytest.mark.parametrize("step", [-1, 2, 3])
def test_step_must_be_consistent_with_the_previous_layout(step: int) -> None:
    first = layout_of(nodes_of(3))
    with pytest.raises(InvalidRequest, match="step"):
        replace(changed(first, join("n009")), before=first, step=step)
    with pytest.raises(InvalidRequest, match="older"):
        replace(first, before=first, step=COPYING)
