"""Marks on stale replicas in several buckets, and the routes that follow from them."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from sadik.errors import StorageFull
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.properties import BucketProperties
from sadik.node.coordinator.routing_inputs import RoutingInputs, Topology, mode_of
from sadik.node.takeover.site_failover import SiteFailover
from tests.members.layouts import layout_of
from tests.node.takeover.situations import LAYOUT, NAMES, situation, view_reported_by

ALL = "a=3,b=2,c=1"
BUCKETS = {
    name: Bucket(name, 1, 0, BucketProperties(**properties), True, None)
    for name, properties in {
        b"at a": {"n": ALL, "w": "local", "home": "a"},
        b"at b": {"n": ALL, "w": "local", "home": "b"},
        b"at c": {"n": "b=2,c=1", "w": "local", "home": "c"},
        b"anywhere": {"n": ALL, "w": "local"},
        b"majority": {"n": ALL, "home": "a"},
    }.items()
}
MODES = {name: mode_of(bucket) for name, bucket in BUCKETS.items()}
LOCAL = [name for name, mode in MODES.items() if mode.is_local]
SITE_A = {"a1", "a2", "a3"}


class Node:
    def __init__(self, me, stored=None):
        self.me, self.told, self.stored = me, {}, []
        self.site_failover = SiteFailover(
            me, SimpleNamespace(get=BUCKETS.get), self.told, stored, self.stored.append
        )
        self.site_failover.is_enabled = True

    def merge_view(self, peer, marks, **fields):
        self.told[peer] = view_reported_by(peer, marks=marks, **fields)

    def step(self, topology=Topology(), *, is_starting=False, **situation_fields):  # noqa: B008
        now = situation(self.me, modes=MODES, **situation_fields)
        return self.site_failover.step(
            now, RoutingInputs(now.view, topology=topology), is_starting=is_starting
        )

    def skipped(self, down=(), unfit=()):
        self.site_failover.note_routes(
            RoutingInputs(situation(self.me, down).view, modes=MODES, unfit=frozenset(unfit))
        )
        return self.site_failover.to_mark


def broken(*ends):
    return Topology(broken=frozenset([frozenset(ends)]))


def test_each_change_of_the_marks_is_stored_and_affects_only_its_bucket_and_nodes():
    rng, node, model = random.Random(1), Node("c1"), {}
    for _ in range(100):
        name, nodes, before, count = rng.choice(LOCAL), rng.sample(NAMES, 3), model, len(node.stored)
        is_marking = rng.random() < 0.3
        (node.site_failover.mark if is_marking else node.site_failover.unmark)(name, nodes)
        marked = (set.union if is_marking else set.difference)({*model.get(name, ())}, nodes)
        model = {name: nodes for name, nodes in (model | {name: (*sorted(marked),)}).items() if nodes}
        assert (node.site_failover.marks, len(node.stored)) == (model, count + (model != before))
        assert Node("c1", *node.stored[-1:]).site_failover.marks == model


def test_a_full_disk_does_not_keep_a_node_from_marking():
    def refuse(value):
        raise StorageFull("the disk is full")

    site_failover = SiteFailover("c1", None, {}, None, refuse)
    site_failover.mark(b"at a", ["a1"])
    assert site_failover.all_marked() == {"a1"}


def test_a_write_marks_the_skipped_primaries_of_its_own_bucket():
    node = Node("b1")
    assert node.skipped() == node.skipped(["a1", "b2"]) == {}
    assert node.skipped(SITE_A) == {b"at a": SITE_A}
    assert node.skipped(unfit=["c1"]) == {b"at c": {"c1"}}
    for marked in ({"a2"}, SITE_A):
        node.site_failover.mark(b"at a", marked)
        found = node.skipped(["a1", "c1"], ["a2", "a3"])
        assert found == {b"at c": {"c1"}} | ({} if marked == SITE_A else {b"at a": {"a1", "a3"}})
    node.merge_view("b2", None)
    assert node.skipped(["a1", "c1"], ["a2", "a3"]) == {}
    node.merge_view("b2", {})
    node.site_failover.is_enabled = False
    assert node.skipped(["c1"]) == {}


@pytest.mark.parametrize(
    ("change", "is_voided"),
    [
        ({"demoted": frozenset(["a1"])}, False),
        ({"view": situation("b1", ["a1"]).view}, True),
        ({"missing": frozenset(["a1"])}, True),
        ({"topology": Topology(indirect=frozenset(["a1"]))}, True),
        ({"unfit": frozenset(["a1"])}, True),
        ({"modes": {}}, True),
    ],
)
def test_a_change_of_the_available_nodes_voids_a_comparison(change, is_voided):
    site_failover, inputs, calls = (
        Node("b1").site_failover,
        RoutingInputs(situation("b1").view, modes=MODES),
        [],
    )
    site_failover.note_routes(inputs)
    site_failover.has_run_anti_entropy = True
    site_failover.on_change.subscribe(lambda: calls.append(site_failover.has_run_anti_entropy))
    site_failover.note_routes(inputs._replace(**change))
    assert (calls, site_failover.has_run_anti_entropy) == ([False] * is_voided, not is_voided)


def test_a_node_copies_the_marks_of_its_peers_on_the_nodes_that_it_skips_too():
    node = Node("b1")
    node.merge_view("b2", {b"at a": ("a1", "a2"), b"at c": ("c1",)})
    node.skipped(SITE_A)
    node.step(down=SITE_A)
    assert node.site_failover.marks == {b"at a": ("a1", "a2")}


@pytest.mark.parametrize("change", ["none", "two sites", "old peer", "one site"])
def test_marks_end_with_their_node_or_bucket_and_are_unused_with_an_old_peer(change):
    node = Node("b1")
    for name in (b"removed", b"majority", b"at a", b"at c"):
        node.site_failover.mark(name, ["b2", "left"])
    node.merge_view("b2", None if change == "old peer" else {})
    nodes = {"one site": LAYOUT.nodes[3:5], "two sites": LAYOUT.nodes[3:]}.get(change, LAYOUT.nodes)
    lags = node.step(layout=layout_of(nodes, 8))
    kept = [b"at a", b"at c"] * (change in ("none", "two sites"))
    assert ([*lags], node.site_failover.marks) == (kept, dict.fromkeys(kept, ("b2",)))


@pytest.mark.parametrize(("me", "stale"), [("a1", {"a1", "b1"}), ("b2", {"b1"}), ("c1", {"a1", "b1", "c1"})])
def test_without_a_home_a_mark_concerns_other_sites_only_if_it_is_on_a_node_of_the_marking_site(me, stale):
    node = Node(me)
    for holder, marked in {"a2": ("a1",), "b1": ("b1",), "c1": ("c1",), "a3": ("b2",)}.items():
        node.merge_view(holder, dict.fromkeys([b"anywhere", b"at b"], marked))
    lags = node.step()
    assert lags[b"at b"].stale == {"a1", "b1", "b2", "c1"}
    assert lags[b"anywhere"].stale == {"a1", "b1", "c1", *["b2"] * (me == "a1")}


@pytest.mark.parametrize(
    ("conditions", "yields"),
    [
        ({}, [b"at a"]),
        ({"topology": broken("a2", "c1")}, []),
        ({"down": ["b1"]}, []),
        ({"topology": broken("a2", "c1"), "is_starting": True}, [b"at a", b"anywhere"]),
        ({"topology": broken("a2", "c1"), "was_paused": True}, [b"at a", b"anywhere"]),
    ],
)
def test_stale_node_that_may_have_served_yields_only_home_buckets_and_with_all_links(conditions, yields):
    node, bypassed = Node("a1"), {b"at a": set(), b"anywhere": {"a2"}}
    node.merge_view("b1", {b"at a": ("a1",)})
    node.merge_view("a3", {b"anywhere": ("a1", "a2")})
    for lags in (node.step(**conditions), node.step(broken("a2", "c1"))):
        expected = {name: nodes | {"a1"} if name in yields else nodes for name, nodes in bypassed.items()}
        assert {name: lag.bypassed for name, lag in lags.items()} == node.site_failover.bypassed == expected
    node.told.clear()
    assert node.step() == node.site_failover.bypassed == {}


def test_fallback_bypasses_the_nodes_that_it_has_marked_while_links_are_broken():
    node = Node("b1")
    node.site_failover.mark(b"at a", ["a1"])
    node.merge_view("c1", {b"at a": ("a2",)})
    lag = node.step(broken("a2", "c1"))[b"at a"]
    assert (lag.stale, lag.bypassed, lag.is_contested) == ({"a1", "a2"}, {"a1"}, False)


@pytest.mark.parametrize(
    ("conditions", "lagging"),
    [
        ({}, {b"at c"}),
        ({"topology": Topology(indirect=frozenset(["a2"]))}, {b"at a", b"at c"}),
        ({"is_linking": True}, {b"at a", b"at c"}),
        ({"is_starting": True}, {b"at a", b"at c"}),
    ],
)
def test_a_bucket_lags_only_while_one_of_its_stale_nodes_may_be_running(conditions, lagging):
    node = Node("b1")
    node.merge_view("b2", {b"at a": ("a1", "a2"), b"at c": ("c1",)})
    assert node.step(down=SITE_A, **conditions).keys() == lagging


@pytest.mark.parametrize("rival", ["a1", "a2"])
@pytest.mark.parametrize(
    ("fields", "overdue", "contested"),
    [
        ({"yielded": (b"at a", b"at c")}, False, set()),
        ({"yielded": (b"at c",)}, False, {b"at a"}),
        ({"yielded": (b"at a", b"at c"), "is_drained": False}, False, {b"at a", b"at c"}),
        ({}, True, set()),
    ],
)
def test_updates_wait_until_each_stale_node_has_yielded_their_bucket(rival, fields, overdue, contested):
    node = Node("b1")
    for name in (b"at a", b"at c", b"anywhere"):
        node.site_failover.mark(name, SITE_A)
    node.merge_view("b2", {})
    for peer in ("a1", "a2"):
        node.merge_view(peer, {}, **fields if peer == rival else {"yielded": (b"at a", b"at c")})
    lags = node.step(overdue=[rival] * overdue)
    assert {name for name, lag in lags.items() if lag.is_contested} == contested
