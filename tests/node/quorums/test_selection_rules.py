"""Quorums, fallbacks and sources of copies in clusters of three sites."""

from __future__ import annotations

from itertools import combinations
from types import SimpleNamespace

import numpy as np
import pytest

from sadik.features.collections.read_quorum import ReadQuorum
from sadik.kernels import quorum
from sadik.members.view import NO_NODE, View
from sadik.node.quorums import selection, site_quorums
from sadik.node.quorums.sizes import QuorumSizes
from tests.members.layouts import layout_of, nodes_of

SIX, NINE = (layout_of(nodes_of(count, zones=3), 16) for count in (6, 9))
"""Node ``i`` is in site ``i % 3``."""
TWO_EACH, THREE_EACH = "z0=2,z1=2,z2=2", "z0=3,z1=3,z2=3"


def targets_of(layout=SIX, n=TWO_EACH, down=(), me=0):
    up = [name for number, name in enumerate(layout.names) if number not in down]
    return View(1, layout, layout.names[me], up).targets(n)


def local_of(targets, site=0, **options):
    return site_quorums.local_quorums(targets, np.full(16, site), **options)


@pytest.mark.parametrize(
    ("down", "site", "voting_sites", "is_sloppy"),
    [
        ((), 0, [0, 0, 1], False),
        ([3], 0, [0, 1], False),
        ([3, 1, 4], 0, [0, 2, 2], True),
        ((), 2, [2, 2], False),
    ],
)
def test_a_site_of_two_has_one_witness_in_the_nearest_site(down, site, voting_sites, is_sloppy):
    targets = targets_of(down=down)
    local = local_of(targets, site)
    need, voters = site_quorums.read_quorum(targets, 0, quorum.LOCAL, local)
    assert (need, sorted(number % 3 for number in voters), local.is_sloppy[0]) == (2, voting_sites, is_sloppy)


@pytest.mark.parametrize(("down", "voters"), [((), {0, 6}), ([6], {0, 3})])
def test_a_refilling_replica_votes_only_if_its_site_needs_it(down, voters):
    targets = targets_of(NINE, THREE_EACH, down)
    local = local_of(targets, refilling=["n003"])
    assert {*site_quorums.read_quorum(targets, 0, quorum.LOCAL, local)[1]} == voters
    assert not local.is_sloppy.any()


def test_each_needs_a_majority_in_every_site_that_has_replicas():
    for down in combinations(range(1, 9), 2):
        targets = targets_of(NINE, "z0=3,z1=3", down)
        is_lacking = down[0] % 3 == down[1] % 3 != 2
        assert {*site_quorums.lacks_quorum(targets, quorum.EACH)} == {is_lacking}
        assert not site_quorums.lacks_quorum(targets, 6).any()
    targets = targets_of(NINE, "z0=3,z1=3", [1])
    assert site_quorums.lacks_quorum(targets, 6, with_fallbacks=False).all()
    assert [site_quorums.read_quorum(targets, 0, r, None)[0] for r in (quorum.EACH, 2)] == [5, 2]


@pytest.mark.parametrize(
    ("down", "sites"), [([1], [0, 1, 2]), ([1, 4, 7], [0, 0, 2]), ([1, 4, 7, 3, 6], [0, 2, 2])]
)
def test_a_fallback_is_in_the_site_of_its_primary_or_else_in_this_one(down, sites):
    asked = selection.reachable(targets_of(NINE, "z0=1,z1=1,z2=1", down))
    assert np.sort(asked % 3).tolist() == 16 * [sites]


@pytest.mark.parametrize(
    ("some", "expected"), [("a", ""), ("aa", "a"), ("ab", "a"), ("bb", "b"), ("bc", "c"), ("abbc", "abc")]
)
def test_a_witness_completes_the_quorum_of_an_even_site(some, expected):
    assert site_quorums.sites_with_quorum(some, "aabbbc") == {*expected}


@pytest.mark.parametrize(
    ("r", "pr", "avoided", "need", "sites"),
    [
        (quorum.LOCAL, 0, (), 1, [0]),
        (quorum.LOCAL, 0, ["n003"], 1, [0, 1]),
        (quorum.LOCAL, 4, (), 3, [0, 1, 1]),
        (quorum.LOCAL, 6, (), 5, [0, 1, 1, 2, 2]),
        (2, 0, (), 1, [0, 1, 1, 2, 2]),
        (2, 4, (), 3, [0, 1, 1, 2, 2]),
    ],
)
def test_a_collection_is_compared_within_the_site_while_that_is_enough(r, pr, avoided, need, sites):
    targets = targets_of()
    needed, nodes = site_quorums.comparison_quorum(targets, r, pr, local_of(targets), avoided, 0)
    assert (needed, sorted(SIX.names.index(node) % 3 for node in nodes)) == (need, sites)


@pytest.mark.parametrize(("pr", "asked"), [(0, 2), (3, 2), (4, 8)])
def test_remote_primaries_count_towards_pr_but_not_towards_a_local_quorum(pr, asked):
    view = View(1, NINE, NINE.names[0], NINE.names)
    routes = SimpleNamespace(view=view, local_quorums=lambda bucket: local_of(view.targets(THREE_EACH)))
    bucket = SimpleNamespace(name=b"", properties=SimpleNamespace(n=THREE_EACH))
    key = SimpleNamespace(bucket=bucket, digest=bytes(16))
    read = ReadQuorum(routes, key, QuorumSizes(quorum.LOCAL, 1, pr, 0))
    assert len(read.to_ask) == asked
    read.count_own(is_whole=True)
    for node in read.to_ask:
        if NINE.names.index(node) % 3:
            read.count(node)
    assert not read.is_met
    read.count(NINE.names[3])
    assert read.is_met == (pr != 3)


@pytest.mark.parametrize(
    ("refusers", "avoided", "site", "chosen"),
    [
        ((), (), None, 0),
        (["n000"], (), None, 3),
        ((), ["n000"], None, 3),
        (SIX.names, (), None, 0),
        (["n002"], ["n005"], 2, 5),
    ],
)
def test_a_command_runs_at_the_nearest_willing_replica_of_the_serving_site(refusers, avoided, site, chosen):
    assert selection.command_replica(targets_of(), 0, refusers, avoided, site) == chosen


def test_the_serving_site_coordinates_even_if_all_of_its_nodes_are_avoided():
    targets, sites = targets_of(), np.full(16, 2)
    assert {*selection.coordinators(targets, ["n002"], sites=sites)} == {5}
    assert {*selection.coordinators(targets, ["n002", "n005"], sites=sites)} == {2}


def test_among_demoted_nodes_one_with_links_to_a_majority_coordinates():
    links = np.array([[1, 1, 0, 0], [1, 1, 1, 0], [0, 1, 1, 0], [0, 0, 0, 1]], np.bool_)
    candidates, every = np.arange(4, dtype=np.uint16)[None], np.ones(4, np.bool_)
    for is_demoted, chosen in ((every, 1), (np.arange(4) < 3, 3)):
        assert selection.update_coordinators(candidates, every[None], every, is_demoted, links, NO_NODE) == [
            chosen
        ]


@pytest.mark.parametrize(
    ("down", "within_site", "relay"), [((), False, 1), ((), True, 3), ([3], True, NO_NODE)]
)
def test_an_update_is_relayed_by_a_live_peer_of_its_coordinator(down, within_site, relay):
    links = np.zeros((6, 6), np.bool_)
    links[5, [1, 3]] = True
    assert selection.update_relay(targets_of(down=down), links, 5, within_site=within_site) == relay


def test_copies_come_evenly_from_the_nearest_usable_replicas():
    sites = {"down": 0, "far": 2, "first": 1, "second": 1}
    replicas = {**dict.fromkeys(range(4), tuple(sites)), 4: ["down"]}
    assert selection.copy_sources("me", replicas, "down".__ne__, sites) == {"first": [0, 2], "second": [1, 3]}


def test_one_node_brings_a_partition_to_a_site_that_lacks_it():
    zones = {node: node[0] for node in ("a1", "b1", "c1", "c2", "c3")}
    old, new = {0: ["a1", "b1"], 1: ["a1", "c3"]}, dict.fromkeys(range(2), ("a1", "c2", "c1"))
    assert [selection.first_at_new_site(me, old, new, zones) for me in ("c1", "c2")] == [{}, {0: "c1"}]


@pytest.mark.parametrize(
    ("stale", "voters", "need", "count"),
    [
        ([0], range(6), 2, 3),
        ([0, 3], range(6), 6, 6),
        ([0], [0, 1, 2, 4], 4, 4),
        ([0], [0, 2], 2, 2),
        ([0], [0], 2, 3),
    ],
)
def test_all_voters_count_while_the_first_site_has_only_stale_replicas(stale, voters, need, count):
    targets, names = targets_of(), ([SIX.names[number] for number in numbers] for numbers in (stale, voters))
    joint = site_quorums.failback_quorums(targets, local_of(targets), targets.sites, *names)
    assert (joint.needs[0], joint.voters[0].sum()) == (need, count)
