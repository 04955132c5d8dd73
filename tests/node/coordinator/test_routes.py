"""Routes around broken links, refills and changes of coordinators."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.kernels import quorum
from sadik.members.view import NO_NODE, View
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.properties import BucketProperties
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.routing_inputs import FailbackState, RoutingInputs, Topology, mode_of
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import QuorumSizes
from tests.node.coordinator.scripted_peers import LAYOUT, ME, THREE_SITES, Scripted

TWO_EACH = "z0=2,z1=2,z2=2"


def bucket_with(**properties):
    return Bucket(b"0", 1, 0, BucketProperties(**properties), True, None)


def routing_inputs_of(bucket, layout=LAYOUT, down=(), unlinked=(), **cluster_state):
    """``unlinked`` nodes are up, but have no link to this one."""
    view = View(1, layout, ME, {*layout.names} - {*down, *unlinked})
    modes = {bucket.name: mode} if (mode := mode_of(bucket)) else {}
    return RoutingInputs(view, modes=modes, topology=Topology(indirect=frozenset(unlinked)), **cluster_state)


@pytest.mark.parametrize(
    ("properties", "down", "is_direct"),
    [
        ({}, 1, True),
        ({}, 3, False),
        ({"r": 3}, 0, True),
        ({"r": 1, "w": 3}, 0, False),
        ({"r": 2, "w": 1}, 0, False),
        ({"pr": 3}, 2, False),
        ({"r": "local", "w": "local"}, 0, True),
        ({"r": "local", "w": "local"}, 2, False),
        ({"evict": True}, 0, False),
        ({"n": 5}, 0, False),
    ],
)
def test_direct_reads_need_intersecting_quorums_of_live_primaries(properties, down, is_direct):
    bucket = bucket_with(**properties)
    inputs = routing_inputs_of(bucket, down=LAYOUT.names[1 : 1 + down])
    assert any(Routes(inputs).direct_partitions(bucket)) == is_direct
    assert not Routes(inputs, refilling=frozenset(["n004"])).direct_partitions(bucket)


@pytest.mark.parametrize(
    ("layout", "r", "unreached", "widened"),
    [
        (LAYOUT, 1, 0, 2),
        (LAYOUT, 2, 1, 2),
        (LAYOUT, quorum.LOCAL, 0, 3),
        (THREE_SITES, 2, 0, 3),
        (THREE_SITES, quorum.LOCAL, 0, quorum.LOCAL),
    ],
)
def test_a_read_waits_for_one_more_replica_during_a_refill(layout, r, unreached, widened):
    routes = Routes(
        routing_inputs_of(bucket_with(), layout), refilling=frozenset(["n001"]), unreached=unreached
    )
    assert routes.widened(QuorumSizes(r, 2, 0, 0), 3).r == widened


@pytest.mark.parametrize(
    ("properties", "cut", "is_relayed"),
    [
        ({}, [1, 2], False),
        ({}, [1, 2, 4], True),
        ({"r": 1}, [1, 2, 4], False),
        ({"r": 3}, [1, 2, 4], False),
        ({"r": 4}, [1, 2, 4], True),
        ({"r": 6}, [1, 2, 4], True),
        ({"r": "local", "w": "each"}, [1, 2, 4], False),
        ({"w": "local"}, [1, 2, 4], False),
        ({"w": "local"}, [3], False),
        ({"w": "local"}, [3, 1, 4], True),
        ({"w": "local", "home": "z2"}, [], False),
        ({"w": "local", "home": "z2"}, [2, 5], True),
    ],
)
def test_commands_are_relayed_if_running_primaries_are_missing_from_the_quorum(properties, cut, is_relayed):
    bucket, names = bucket_with(n=TWO_EACH, **properties), [THREE_SITES.names[number] for number in cut]
    assert set(
        Routes(routing_inputs_of(bucket, THREE_SITES, unlinked=names)).coordinators(bucket) == NO_NODE
    ) == {is_relayed}
    assert NO_NODE not in Routes(routing_inputs_of(bucket, THREE_SITES, down=names)).coordinators(bucket)


@pytest.mark.parametrize(
    ("layout", "w", "has_fallback"),
    [(THREE_SITES, "each", False), (THREE_SITES, 2, True), (LAYOUT, "each", True)],
)
def test_no_fallback_replaces_an_unlinked_primary_that_serves_its_own_site(layout, w, has_fallback):
    bucket = bucket_with(w=w)
    routes = Routes(routing_inputs_of(bucket, layout, unlinked=["n001"]))
    assert (NO_NODE not in routes.reachable(bucket, routes.view.targets(3))) == has_fallback


def test_updates_wait_only_where_their_coordinator_is_missing_or_changing():
    bucket, lost = bucket_with(), frozenset(LAYOUT.names[1:3])
    before = routing_inputs_of(bucket)
    usual = Routes(before).update_coordinators(bucket).chosen
    is_affected = (usual == 1) | (usual == 2)
    missing = Routes(routing_inputs_of(bucket, down=lost, missing=lost)).update_coordinators(bucket)
    assert list(missing.waits) == list(is_affected)
    changing = Routes(routing_inputs_of(bucket, demoted=lost), (before,)).update_coordinators(bucket)
    assert list(changing.waits) == list(is_affected & (changing.chosen == 0))
    assert list(missing.chosen) == list(changing.chosen)
    anywhere = routing_inputs_of(bucket_with(updates="anywhere"))
    for routes in (Routes(before, holds_updates=True), Routes(before, (anywhere,))):
        assert list(routes.update_coordinators(bucket).waits) == list(usual == 0)


@pytest.mark.parametrize(
    ("updates", "counts"), [("spread", [5, 5, 1]), ("one", [1, 1, 5]), ("anywhere", [1, 5, 1])]
)
def test_the_number_of_nodes_that_coordinate_the_updates_of_a_bucket(updates, counts):
    buckets = Scripted(n=5, updates=updates).store.buckets
    routes = Routes(routing_inputs_of(buckets.get(b"0")))
    routing = Routing(lambda: routes, buckets, None)
    lookups = routing.route, lambda *key: routing.route(*key, single=True), routing.earlier_coordinator
    assert [len({lookup(b"0", b"%d" % key) for key in range(60)}) for lookup in lookups] == counts
    routing.check_options(b"0", RequestOptions(r=5, w="each"))
    with pytest.raises(InvalidRequest, match="pw=6"):
        routing.check_options(b"0", RequestOptions(pw=6))


@pytest.mark.parametrize(
    ("state", "site", "skipped"),
    [
        ({"down": ["n002"]}, 2, set()),
        ({"down": ["n002"], "unfit": frozenset(["n005"])}, 0, {"n002", "n005"}),
        ({"failbacks": {b"0": FailbackState(bypassed=frozenset(["n002", "n005"]))}}, 0, set()),
        ({"down": ["n002", "n005", "n003"], "unfit": frozenset([ME])}, 1, {"n002", "n005", "n003", ME}),
    ],
)
def test_next_site_by_name_is_the_fallback_for_a_home(state, site, skipped):
    bucket = bucket_with(n=TWO_EACH, w="local", home="z2")
    inputs = routing_inputs_of(bucket, THREE_SITES, **state)
    assert set(inputs.coordinators(inputs.rule(bucket)) % 3) == {site}
    assert inputs.primaries_to_mark_stale(inputs.rule(bucket)) == skipped


def test_only_buckets_with_local_writes_follow_the_routes_of_the_site():
    local, lag = (
        bucket_with(n=TWO_EACH, w="local"),
        FailbackState(bypassed=frozenset(["n004"]), is_contested=True),
    )
    site = Routes(routing_inputs_of(local, THREE_SITES, failbacks={b"0": lag}), avoided=frozenset(["n001"]))
    for bucket, lagging in ((local, {"n001", "n004"}), (bucket_with(n=TWO_EACH, home="z0"), {"n002"})):
        routes = Routes(routing_inputs_of(bucket, THREE_SITES), avoided=frozenset(["n002"]), site_routes=site)
        assert (routes.lagging(bucket), routes.update_coordinators(bucket).waits.any()) == (
            lagging,
            bucket is local,
        )
    assert (routes.is_changing_coordinators, routes.relay_sites()) == (True, [0, 0, 0, 0, 1, 2])
