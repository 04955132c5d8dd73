"""A site's takeover scope: the site order that selects its witnesses, and the demotion of its members."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from sadik.node.coordinator.routing_inputs import RoutingInputs
from sadik.node.takeover.backoff import SUSPECTED
from sadik.node.takeover.messages import RoutingState, SiteOrder
from sadik.node.takeover.scopes import SiteScope
from tests.node.takeover.situations import LAYOUT, LINKING_NS, NAMES, situation, view_reported_by

ABC, ACB = tuple("abc"), tuple("acb")


def scope_of(me, demoted=(), *, is_starting=False):
    state = RoutingState(dict.fromkeys(sorted(demoted), 1), LAYOUT.mark, 0)
    scope = SiteScope(me, state, RoutingInputs(situation(me).view), SimpleNamespace(), LINKING_NS, 0)
    if not is_starting:
        scope.backoff.begin(SUSPECTED, 10 * LINKING_NS)
    return scope


def step(scope, me, told=(), **situation_fields):
    """Let all linked peers report, with each peer's fields in ``told``, and return the new routing inputs."""
    now = situation(me, **situation_fields)
    for peer in now.up:
        scope.merge_report(peer, view_reported_by(peer, **{"without": now.down, **dict(told).get(peer, {})}))
    scope.step(now)
    return scope.agreement.inputs


@pytest.mark.parametrize("me", NAMES)
def test_only_the_first_member_of_a_site_publishes_its_distances(me):
    scope, others = scope_of(me), sorted({*"abc"} - {me[0]})
    for version, nearest in (1, others), (1, others), (2, others[::-1]):
        order = (me[0], *nearest)
        assert step(scope, me, nearest=order).site_order == (order if me[1] == "1" else ())
        assert scope.order.version == version * (me[1] == "1")


@pytest.mark.parametrize("newest", ["a1", "a3"])
def test_a_member_adopts_the_newest_order_of_its_own_site(newest):
    reports = {
        name: {"site_order": SiteOrder(4, ACB) if name[0] == "a" else SiteOrder(9, tuple("bca"))}
        for name in NAMES
    }
    scope = scope_of("a2")
    assert (
        step(scope, "a2", reports | {newest: {"site_order": SiteOrder(5, ABC)}}, nearest=ACB).site_order
        == ABC
    )
    assert step(scope, "a2", reports, nearest=ACB).site_order == ABC


@pytest.mark.parametrize("other", NAMES[1:])
@pytest.mark.parametrize("fault", ["down", "overdue", "demoted"])
def test_the_order_stays_while_any_member_may_lack_writes(fault, other):
    scope = scope_of("a1", [other] * (fault == "demoted"))
    reports, conditions = (
        {"a2": {"site_order": SiteOrder(3, ABC)}, "a3": {"site_order": SiteOrder(3, ABC)}},
        {fault: [other]},
    )
    conditions.pop("demoted", None)
    assert step(scope, "a1", reports, nearest=ACB, **conditions).site_order == (
        ABC if other[0] == "a" else ACB
    )


def test_node_relays_the_epochs_of_other_sites_and_learns_of_its_own_demotion():
    scope = scope_of("c1")
    step(scope, "c1", {"b1": {"site_epochs": {"b2": 1}}, "a1": {"site_epochs": {"a3": 2}}})
    assert scope.agreement.state.epochs == {"a3": 2, "b2": 1}
    assert scope.merge_report("a1", view_reported_by("a1", site_epochs={"c1": 1}))


def test_a_member_waits_for_the_agreement_only_of_members_that_take_part():
    scope = scope_of("a1")
    step(scope, "a1", {name: {"is_drained": False} for name in NAMES} | {"a3": {"site_epochs": None}})
    assert [name for name in NAMES[1:] if not scope.agrees(name)] == ["a2"]
    step(scope, "a1")
    assert all(map(scope.agrees, NAMES[1:]))


@pytest.mark.parametrize(
    ("me", "overdue", "demoted"),
    [("b1", ["b2", "a1"], {"b2"}), ("a1", ["a2", "b1", "b2", "c1"], {"a2"}), ("a1", ["a2", "a3"], set())],
)
def test_half_of_a_site_can_demote_its_other_members(me, overdue, demoted):
    assert step(scope_of(me), me, overdue=overdue).demoted == demoted


@pytest.mark.parametrize(
    ("demoted", "is_starting", "conditions", "is_unfit"),
    [
        (["a1"], True, {}, True),
        (["a1"], False, {}, False),
        ([], True, {}, False),
        ([], False, {"is_refilling": True}, True),
    ],
)
def test_starting_refilling_and_degraded_nodes_are_unfit(demoted, is_starting, conditions, is_unfit):
    scope = scope_of("a1", demoted, is_starting=is_starting)
    reports = {"a2": {"is_starting": True}, "b1": {"is_refilling": True}}
    inputs = step(scope, "a1", reports, degraded=frozenset(["c1"]), is_behind=True, **conditions)
    assert inputs.unfit == {"a2", "b1", "c1", *["a1"] * is_unfit}
    assert scope.is_starting == (is_unfit and is_starting)


@pytest.mark.parametrize(
    ("conditions", "waits"),
    [({"now_ns": LINKING_NS - 1}, True), ({"now_ns": LINKING_NS}, False), ({"is_linking": True}, True)],
)
def test_a_starting_node_waits_for_its_links_to_all_sites(conditions, waits):
    down, alone = NAMES[1:], scope_of("a1", ["a1", "a2", "b1"], is_starting=True)
    assert step(alone, "a1", down=down, **conditions).missing == ({*down} - {"a2"} if waits else set())
    assert alone.is_demoted == waits
    linked = scope_of("a1", ["a1"], is_starting=True)
    step(linked, "a1", **conditions)
    assert not linked.is_demoted


@pytest.mark.parametrize(
    ("me", "demoted", "conditions", "returns"),
    [
        ("a1", [], {}, False),
        ("a1", ["b1"], {}, False),
        ("a1", ["a3"], {}, True),
        ("c1", [], {}, True),
        ("c1", [], {"down": ["b1"], "is_linking": True}, True),
        ("a1", ["a3"], {"overdue": ["a2"]}, False),
        ("a1", ["a3"], {"down": ["b1"], "told": {"a2": {"without": ()}}}, True),
        ("a1", ["a3"], {"down": ["a3"], "told": {"b1": {"without": ()}}}, False),
    ],
)
def test_a_demoted_node_returns_at_once_if_its_site_needs_it_and_it_reaches_the_members(
    me, demoted, conditions, returns
):
    scope = scope_of(me, [me, *demoted])
    for _ in range(2):
        step(scope, me, **conditions)
        assert scope.is_demoted != returns


def test_a_starting_node_stays_demoted_until_it_has_caught_up_even_if_it_is_alone_in_its_site():
    scope = scope_of("c1", ["c1"], is_starting=True)
    for is_behind in (True, False):
        step(scope, "c1", is_behind=is_behind)
        assert scope.is_demoted == is_behind
