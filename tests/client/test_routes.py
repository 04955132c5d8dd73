"""How a client decodes the layout and routes keys with it."""

from __future__ import annotations

import base64
import json
from typing import Any

import numpy as np
import pytest

from sadik.client.routes import Routes, node_hint
from sadik.errors import ProtocolError
from sadik.kernels import digest
from sadik.members.layout import Layout
from sadik.members.layout_node import LayoutNode
from sadik.members.view import View
from sadik.node.coordinator.context_routing import node_hint as node_hint_of_nodes
from sadik.settings import Address


def document(**changes: Any) -> bytes:
    whole: dict[str, Any] = {
        "version": 3,
        "partitions": 4,
        "replicas": 3,
        "width": 2,
        "nodes": [
            {"node": "amber", "resp": "127.0.0.1:7379", "up": True},
            {"node": "birch", "resp": "[::1]:7389", "up": False, "zone": "not known here"},
            {"node": "cedar", "resp": None},
        ],
        "assignment": base64.b64encode(np.array([0, 1, 1, 2, 2, 0, 0, 2], "<u2").tobytes()).decode(),
        "note": "what else there is, is left alone",
    }
    return json.dumps(whole | changes).encode()


def test_partition_is_the_top_bits_of_the_digest():
    """The nodes use the same rule. A client that differed would add a hop to every request."""
    routes = Routes.decode(document())
    rows = [list(routes.primaries(bytes((first, *range(15))))) for first in (0x00, 0x7F, 0x80, 0xFF)]
    assert rows == [[0, 1], [1, 2], [2, 0], [0, 2]]


def test_slots_and_tags_decide_the_partition_where_the_node_says_so():
    """The slot of ``foo`` is 12182, in the third of four partitions."""
    by_slots, by_tags = (Routes.decode(document(placement=placement)) for placement in ("slots", "tags"))
    for key in (b"foo", *(b"{foo}%d" % number for number in range(20))):
        key_digest = digest.address_digest(b"0", key)
        assert list(by_slots.primaries_of(b"0", key, key_digest)) == [2, 0]
        assert by_tags.primaries_of(b"0", key, key_digest) == by_tags.primaries(
            digest.address_digest(b"0", b"foo")
        )


def test_clients_and_nodes_agree_on_every_key():
    """Routes decoded from a real layout document match the nodes' own view of it."""
    nodes = tuple(LayoutNode(name) for name in ("amber", "birch", "cedar", "dune"))
    rows = np.array([[(p + i) % 4 for i in range(3)] for p in range(64)], np.uint16)
    layout = Layout(5, 64, 3, nodes, rows)
    view = View(1, layout, nodes[0].node, frozenset(layout.names))
    found = layout.as_document()
    for node in found["nodes"]:
        node["resp"] = "127.0.0.1:1"
    routes = Routes.decode(json.dumps(found).encode())
    for number in range(500):
        name = digest.address_digest(b"0", b"%d" % number)
        assert list(routes.primaries(name)) == rows[view.partition_of(name)].tolist()


def test_nodes_have_an_address_and_an_up_flag():
    """A missing or unusable address is None, and the node is then reached through the others."""
    routes = Routes.decode(document())
    assert [node.address for node in routes.nodes] == [
        Address("127.0.0.1", 7379),
        Address("::1", 7389),
        None,
    ]
    assert [node.up for node in routes.nodes] == [True, False, True]
    nodes = [{"node": "a", "resp": text} for text in ("", "nonsense", "127.0.0.1:0", "127.0.0.1:99999")]
    unusable = Routes.decode(document(nodes=nodes))
    assert [node.address for node in unusable.nodes] == [None] * 4


def test_cluster_without_nodes_has_no_primaries():
    """A node reports this before it has received a layout."""
    routes = Routes.decode(document(version=0, nodes=[], width=0, assignment=""))
    assert list(routes.primaries(bytes(16))) == []


def test_one_partition_takes_every_key():
    """No bit of the digest decides then."""
    assignment = base64.b64encode(b"\x02\x00").decode()
    routes = Routes.decode(document(partitions=1, width=1, assignment=assignment))
    assert list(routes.primaries(b"\xff" * 16)) == [2]


def test_client_and_nodes_compute_the_same_node_hint():
    """A context uses this number to name the node that answered."""
    assert node_hint("amber") == node_hint_of_nodes("amber")


@pytest.mark.parametrize(
    "changes",
    [
        {"partitions": 3},
        {"partitions": 0},
        {"partitions": 1 << 17},
        {"width": -1},
        {"width": 3},
        {"assignment": "AAA"},
        {"assignment": base64.b64encode(bytes(14)).decode()},
        {"assignment": base64.b64encode(np.full(8, 3, "<u2").tobytes()).decode()},
        {"nodes": {}},
        {"version": "3"},
    ],
)
def test_invalid_layout_is_a_protocol_error(changes):
    """The client then keeps its current layout."""
    with pytest.raises(ProtocolError):
        Routes.decode(document(**changes))


@pytest.mark.parametrize("answer", [None, 1, b"", b"{", b"[]", {b"a": 1}])
def test_reply_that_is_not_a_json_object_is_a_protocol_error(answer):
    with pytest.raises(ProtocolError):
        Routes.decode(answer)


def test_unknown_hash_function_disables_routing_and_is_logged_once(caplog):
    """The client then sends requests to any node."""
    for _ in range(2):
        routes = Routes.decode(document(hash="elsewhere-128@01234567"))
        assert not routes.primaries_of(b"b", b"k", digest.address_digest(b"b", b"k"))
    assert ["unknown hash 'elsewhere'" in message for message in caplog.messages] == [True]
    assert Routes.decode(document(hash="elsewhere-128@01234567", placement="slots")).primaries_of(
        b"b", b"k", b""
    )
