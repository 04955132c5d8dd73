"""Local quorums in sites of unequal size, compared with a model that looks at one partition at a time."""

from __future__ import annotations

import random
from collections import Counter
from itertools import combinations

import numpy as np
import pytest

from sadik.ids import NodeId
from sadik.kernels import quorum
from sadik.members.layout_node import LayoutNode
from sadik.members.view import NO_NODE, View
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.properties import BucketProperties
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.routing_inputs import RoutingInputs, mode_of
from sadik.node.quorums import selection, site_quorums
from tests.members.layouts import layout_of

SIZES = {"a": 5, "b": 2, "c": 3, "d": 1}
"""A node's name begins with its site."""
NAMES = [NodeId(f"{site}{number}") for site, size in SIZES.items() for number in range(size)]
LAYOUT = layout_of(tuple(LayoutNode(name, "", name[0]) for name in NAMES), 8)
SEEDS = pytest.mark.parametrize("seed", range(3))


def draw_copies(rng):
    sites = sorted(rng.sample([*SIZES], rng.randint(2, 4)))
    return ",".join(f"{site}={rng.randint(1, min(SIZES[site], 4))}" for site in sites)


def draw_order(rng, first):
    return (first, *rng.sample(sorted({*SIZES} - {first}), len(SIZES) - 1))


def group_of(primaries, site, order):
    """The primaries of a site, and its witness. Only the nodes of that site use one."""
    group = [name for name in primaries if name[0] == site]
    others = [name for near in order for name in primaries if name[0] == near != site]
    return group + others[:1] if site == order[0] and len(group) % 2 == 0 else group


def names_in(table, mask):
    return {NAMES[number] for number in table[mask].tolist()}


@SEEDS
def test_all_nodes_of_a_site_choose_one_witness_whatever_their_own_distances(seed):
    rng = random.Random(seed)
    for _ in range(12):
        site = rng.choice("abc")
        agreed = draw_order(rng, site)
        copies = {b"%d" % number: draw_copies(rng) for number in range(3)}
        buckets = [
            Bucket(name, 1, 0, BucketProperties(n=n, r="local", w=rng.choice(["local", "each"])), True, None)
            for name, n in copies.items()
            if site in n
        ]
        modes = {bucket.name: mode for bucket in buckets if (mode := mode_of(bucket))}
        for me in (name for name in NAMES if name[0] == site):
            view = View(1, LAYOUT, me, NAMES, draw_order(rng, site))
            routes = Routes(
                RoutingInputs(view, modes=modes),
                site_routes=Routes(RoutingInputs(view, modes=modes, site_order=agreed)),
            )
            for bucket in buckets:
                local = routes.local_quorums(bucket)
                for partition, row in enumerate(view.targets(bucket.properties.n).primaries):
                    group = group_of([NAMES[number] for number in row], site, agreed)
                    assert names_in(row, local.voters[partition]) == {*group}
                    assert local.needs[partition] == len(group) // 2 + 1


@SEEDS
def test_quorum_is_a_majority_of_the_group_or_else_has_the_nearest_fallbacks(seed):
    rng = random.Random(seed)
    for _ in range(80):
        me, copies = rng.choice(NAMES), draw_copies(rng)
        up = {me, *rng.sample(NAMES, rng.randint(4, len(NAMES)))}
        refilling, agreed = rng.sample(NAMES, rng.randint(0, 3)), draw_order(rng, me[0])
        view = View(1, LAYOUT, me, up, draw_order(rng, me[0]))
        targets, distance = view.targets(copies), view.site_names.index
        sites = [rng.choice([site for site in [*SIZES, *me[0] * 4] if site in copies]) for _ in range(8)]
        ranks = [agreed.index(name[0]) for name in NAMES]
        local = site_quorums.local_quorums(targets, np.array([*map(distance, sites)]), ranks, refilling)
        for partition, (site, asked) in enumerate(zip(sites, selection.reachable(targets), strict=True)):
            primaries = [NAMES[number] for number in targets.primaries[partition]]
            group, own = group_of(primaries, site, agreed), {name for name in primaries if name[0] == site}
            need, live = len(own) // 2 + 1, up.intersection(group)
            answering = {NAMES[n]: name for n, name in zip(asked, primaries, strict=True) if n != NO_NODE}
            tiers = [
                live - own.intersection(refilling) if len((own & up) - {*refilling}) >= need else live,
                {name for name, owner in answering.items() if name[0] == owner[0] == site and name != owner},
                *({name for name in primaries if name in up and name[0] == near} for near in view.site_names),
                *({name for name in answering if name[0] == near} for near in view.site_names),
            ]
            voters = set()
            while tiers and len(voters) < need:
                voters |= tiers.pop(0)
            assert names_in(targets.primaries[partition], local.group[partition]) == {*group}
            assert local.is_sloppy[partition] == (len(live) < need)
            needed, numbers = site_quorums.read_quorum(targets, partition, quorum.LOCAL, local)
            assert (needed, {NAMES[number] for number in numbers}) == (need, voters)
            bits = sum(1 << at for at, n in enumerate(asked) if n != NO_NODE and NAMES[n] in voters)
            assert np.frombuffer(local.packed(), np.uint16)[2 * partition :][:2].tolist() == [bits, need]


@SEEDS
def test_fallback_site_reads_all_sites_until_it_has_run_anti_entropy(seed):
    rng = random.Random(seed)
    for _ in range(100):
        me, copies, has_run_anti_entropy = rng.choice(NAMES), draw_copies(rng), rng.random() < 0.5
        home, w = rng.choice([None, copies[0], copies[-3]]), rng.choice(["local"] * 4 + [2])
        bucket = Bucket(b"0", 1, 0, BucketProperties(n=copies, r="local", w=w, home=home), True, None)
        up, order = {me, *rng.sample(NAMES, rng.randint(4, 10))}, draw_order(rng, me[0])
        view, modes = View(1, LAYOUT, me, up, order), {b"0": mode} if (mode := mode_of(bucket)) else {}
        responsive = frozenset({me, *rng.sample(sorted(up), len(up) - 1)})
        inputs = RoutingInputs(view, modes=modes, site_order=order)
        serving = Routes(inputs, responsive=responsive, has_run_anti_entropy=has_run_anti_entropy).serving(
            bucket
        )
        usual, needs_anti_entropy = serving.quorums[0], False
        for partition, row in enumerate(view.targets(copies).primaries):
            primaries = [NAMES[number] for number in row]
            ranked = sorted(
                primaries, key=lambda name: (name[0] != home, name if home else order.index(name[0]))
            )
            site = next((name[0] for name in ranked if name in up), None)
            is_own = me in primaries and site == me[0]
            is_fallback_quorum = w == "local" and (site != ranked[0][0] or usual.is_sloppy[partition])
            is_fallback_quorum &= not (is_own and has_run_anti_entropy)
            needs_anti_entropy |= is_fallback_quorum and is_own
            voters, need = responsive.intersection(primaries), usual.needs[partition]
            is_wide = is_fallback_quorum and len(voters) >= need
            expected = (voters, len(voters)) if is_wide else (names_in(row, usual.voters[partition]), need)
            assert (
                names_in(row, serving.reads.voters[partition]),
                serving.reads.needs[partition],
            ) == expected
        assert serving.needs_anti_entropy == needs_anti_entropy


@SEEDS
def test_a_collection_is_compared_with_enough_primaries_to_complete_the_quorum(seed):
    rng = random.Random(seed)
    for _ in range(80):
        me, avoided = rng.choice(NAMES), rng.sample(NAMES, rng.randint(0, 3))
        view = View(1, LAYOUT, me, rng.sample(NAMES, rng.randint(8, len(NAMES))), draw_order(rng, me[0]))
        targets, r, pr = view.targets(draw_copies(rng)), rng.choice([quorum.LOCAL, 2]), rng.choice([0, 0, 3])
        local = site_quorums.local_quorums(targets, selection.sites_of(targets, targets.primaries[:, 0]))
        for partition in range(8):
            need, voters = site_quorums.read_quorum(targets, partition, r, local)
            live = [NAMES[number] for number in targets.primaries[partition] if view.up[number]]
            for_r = need - (me not in live or view.me in voters)
            need = max(for_r, pr - 1)
            others = [name for name in live if me in live and name != me and NAMES.index(name) in voters]
            if me in live and for_r <= len(others) < need:
                rest = [name for name in live if name not in (me, *others)]
                rest.sort(key=lambda name: (name in avoided, targets.sites[NAMES.index(name)]))
                others = [*others, *rest][:need]
            near = [name for name in others if name[0] == me[0]]
            stays = r == quorum.LOCAL and len({*near} - {*avoided}) >= need
            expected = need, tuple(near if stays else others)
            assert site_quorums.comparison_quorum(targets, r, pr, local, avoided, partition) == expected


@pytest.mark.parametrize("primaries", ["aaaabbc", "aaabbcc", "aab", "ab"])
def test_some_primaries_may_be_a_quorum_if_any_of_the_others_can_be_the_witness(primaries):
    for some in {some for size in range(len(primaries)) for some in combinations(primaries, size + 1)}:
        expected = {
            site
            for site, count in Counter(some).items()
            if 2 * count > primaries.count(site) or (2 * count == primaries.count(site) and {*some} != {site})
        }
        assert site_quorums.sites_with_quorum(some, primaries) == expected


@pytest.mark.parametrize(("copies", "need"), [("a=4,b=2", 6), ("a=3,c=3", 5), ("a=5,c=3", 7)])
def test_each_read_needs_enough_replies_to_guarantee_a_majority_in_every_site(copies, need):
    targets = View(1, LAYOUT, NAMES[0], NAMES).targets(copies)
    assert site_quorums.read_quorum(targets, 0, quorum.EACH, site_quorums.nearest_quorums(targets))[0] == need
