"""Distances and broken links, as derived from the peers' reports."""

from sadik.node.takeover.messages import ReportedView, RoutingState
from sadik.node.takeover.reachability import distances, distances_to_report, topology_of


def report(reached, **hops):
    return ReportedView(RoutingState({}, 0, 0), True, tuple(reached), (), False, "", distances=hops)


def test_the_shortest_path_counts_unless_it_must_contain_a_cycle():
    views = [report("ac", d=3, e=5, f=6), report("a", c=4, d=2)]
    assert distances("cdefg", views, 7) == {"c": 2, "d": 3, "e": 6}
    assert distances("c", [], 7) == {}


def test_a_distance_is_reported_only_if_a_peer_lacks_the_link_to_its_source():
    assert distances_to_report("d", {"b": report("acd"), "c": report("ab")}, 4) == {}
    assert distances_to_report("d", {"b": report("ad"), "c": report("a")}, 4) == {"d": 2}


def test_one_end_suffices_to_report_a_link_between_running_nodes_as_broken():
    topology = topology_of({"a": "b", "b": "cd"}, "cd", RoutingState({"b": 1, "c": 1}, 0, 0))
    assert topology == ({"c", "d"}, {"c"}, {*map(frozenset, ["ab", "ac", "ad"])})
