"""Staged layout changes: how nodes converge on them in any order, and how they become the layout."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import InvalidRequest, LimitReached, ProtocolError
from sadik.ids import NodeId
from sadik.members.layout import COPYING, SWITCHED, Layout, ResizedBucket
from sadik.members.layout_change import LayoutChange, changed_nodes
from sadik.members.layout_node import CAPACITY_MAX, LayoutNode
from sadik.members.staging import STAGED_MAX, LayoutState, vote
from tests.members.layouts import A, B, C, D, changed, founded, join, layout_of, nodes_of


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (join(A), "already"),
        (LayoutChange("leave", C), "not in the layout"),
        (LayoutChange("weight", C, 50), "not in the layout"),
        (LayoutChange("weight", A, 0), "capacity"),
        (LayoutChange("weight", A, CAPACITY_MAX + 1), "capacity"),
        (LayoutChange("replace", C, other=D), "not in the layout"),
        (LayoutChange("replace", A, other=B), "is already in the layout"),
        (LayoutChange("replace", A, other=A), "is already in the layout"),
        (LayoutChange("replace", A), "name"),
        (join(NodeId("no name")), "name"),
        (join(C, zone="a/b"), "zone"),
        (LayoutChange("revert", A), "expected join"),
    ],
    ids=str,
)
def test_invalid_change_is_refused_when_staged(change: LayoutChange, reason: str) -> None:
    """The administrator gets the error at once, and nothing is staged."""
    state = LayoutState(changed(founded(), join(B)))
    with pytest.raises(InvalidRequest, match=reason):
        state.stage(change)
    assert state.staged == ()


def test_changes_that_contradict_each_other_are_refused() -> None:
    """A new node cannot both join and replace another, and at least one node must remain."""
    state = LayoutState(changed(founded(), join(B)))
    state.stage(join(C))
    with pytest.raises(InvalidRequest, match="twice"):
        state.stage(LayoutChange("replace", A, other=C))
    state.stage(LayoutChange("leave", A))
    state.revert()
    state.stage(LayoutChange("leave", A))
    with pytest.raises(InvalidRequest, match="last node"):
        state.stage(LayoutChange("leave", B))


def test_last_staged_change_of_a_node_wins() -> None:
    state = LayoutState(changed(founded(), join(B)))
    state.stage(LayoutChange("leave", B))
    state.stage(LayoutChange("weight", B, 50))
    assert [(change.action, change.capacity) for change in state.staged] == [("weight", 50)]


def test_capacity_and_labels_of_joining_and_replacing_nodes() -> None:
    """A replacement inherits the old node's capacity unless it sets its own. A new node gets the default."""
    layout = changed(founded(), join(B, capacity=300, host="h1", zone="north"), join(C))
    assert layout.nodes[1:] == (LayoutNode(B, "h1", "north", 300), LayoutNode(C, "", "", 100))
    after = changed(layout, LayoutChange("replace", B, other=D, host="h2"), LayoutChange("leave", C))
    assert after.nodes == (LayoutNode(A), LayoutNode(D, "h2", "", 300))


def test_revert_cancels_what_other_nodes_staged() -> None:
    """A revert is itself a change, with a later timestamp, so gossip cannot restore the cancelled ones."""
    first, second = LayoutState(founded()), LayoutState(founded())
    first.stage(join(B))
    second.merge(first.export())
    second.stage(join(C))
    second.revert()
    assert second.staged == ()
    assert first.merge(second.export())
    assert first.staged == ()
    assert not second.merge(first.export())
    first.stage(join(B))
    second.merge(first.export())
    assert [change.node for change in second.staged] == [B]


def test_staged_changes_have_a_limit() -> None:
    """Endless staging and reverting must not grow the gossiped state without bound."""
    state = LayoutState(founded(2))
    for number in range(STAGED_MAX):
        state.stage(join(NodeId(f"n{number}")))
        state.revert()
    with pytest.raises(LimitReached):
        state.stage(join(B))
    state.stage(join(NodeId("n7")))
    assert len(state.staged) == 1


def test_commit_makes_the_next_version_and_clears_what_is_staged() -> None:
    """Every layout change is staged, planned and committed."""
    state = LayoutState(founded())
    state.stage(join(B))
    plan = state.plan()
    layout = state.committed(plan)
    assert (layout.version, layout.names, state.staged) == (2, (A, B), ())
    assert state.layout is layout


def test_change_staged_after_the_plan_stays_staged() -> None:
    """The commit does what its plan showed, and nothing is lost."""
    state = LayoutState(founded())
    state.stage(join(B))
    plan = state.plan()
    state.stage(join(C))
    assert state.committed(plan).names == (A, B)
    assert [change.node for change in state.staged] == [C]


def test_plan_on_an_old_version_is_refused() -> None:
    """The plan no longer shows what the commit would do."""
    first, second = LayoutState(founded()), LayoutState(founded())
    for state, node in ((first, B), (second, C)):
        state.stage(join(node))
    plan = first.plan()
    second.committed(second.plan())
    first.merge(second.export())
    with pytest.raises(InvalidRequest, match="version 2"):
        first.committed(plan)
    assert first.layout.names == (A, C)


def test_plan_without_changes_cannot_be_committed() -> None:
    """A version that changes nothing would only hide the one before."""
    state = LayoutState(founded())
    with pytest.raises(InvalidRequest, match="nothing is planned"):
        state.committed(state.plan())


def test_same_changes_make_the_same_layout_on_every_node() -> None:
    """Placement is deterministic, so two administrators who commit the same changes do not conflict."""
    base = layout_of(nodes_of(9, hosts=5, zones=2))
    states = [LayoutState(Layout.decode(base.encoded)) for _ in range(2)]
    changes = [
        join(A, zone="z0"),
        LayoutChange("leave", NodeId("n003")),
        LayoutChange("weight", NodeId("n005"), 10),
    ]
    for state, order in zip(states, (changes, changes[::-1]), strict=True):
        for change in order:
            state.stage(change)
        state.committed(state.plan())
    assert states[0].layout == states[1].layout


def test_two_commits_of_one_version_resolve_the_same_everywhere() -> None:
    """The larger digest wins, in whatever order the nodes learn of them."""
    states = [LayoutState(founded()) for _ in range(4)]
    for state, node in zip(states, (B, C), strict=False):
        state.stage(join(node))
        state.committed(state.plan())
    first, second = (state.export() for state in states[:2])
    for state, order in zip(states, ((second,), (first,), (first, second), (second, first)), strict=True):
        for data in order:
            state.merge(data)
    winner = max(states[0].layout, states[1].layout, key=lambda layout: layout.digest)
    assert all(state.layout == winner for state in states)
    assert len({state.digest() for state in states}) == 1


def test_changes_that_conflict_only_after_gossip_make_the_plan_a_refusal() -> None:
    """Each change was valid where it was staged. Together they conflict, until one of them is reverted."""
    first, second = (LayoutState(changed(founded(), join(B))) for _ in range(2))
    first.stage(LayoutChange("leave", A))
    second.stage(LayoutChange("leave", B))
    first.merge(second.export())
    assert "contradict" in first.plan().refusal
    assert first.plan().receives == {}
    first.revert()
    first.stage(LayoutChange("leave", B))
    assert first.plan().refusal == ""


def test_vote_agrees_to_the_next_version_of_the_same_layout_only() -> None:
    """A majority of such votes means that no other layout of that version has one, but for the same base."""
    state = LayoutState(founded())
    state.stage(join(B))
    plan = state.plan()
    behind = LayoutState(Layout.empty(16))
    rival = LayoutState(Layout.founded(LayoutNode(C), 16))
    assert vote(state, 2, plan.before.digest) == ""
    assert "version 0" in vote(behind, 2, plan.before.digest)
    assert "a different layout of version 1" in vote(rival, 2, plan.before.digest)
    state.committed(plan)
    assert "version 2" in vote(state, 2, plan.before.digest)


def test_restarted_node_restores_its_staged_changes() -> None:
    """The export is also the format on disk."""
    state = LayoutState(founded())
    state.stage(join(B))
    again = LayoutState(Layout.empty(16))
    again.merge(state.export())
    assert again.digest() == state.digest()
    assert again.staged == state.staged


def test_changes_beyond_the_limits_are_refused() -> None:
    """Nothing could be staged above the maximum timestamp, and the staged changes are stored and sent
    whole."""
    state = LayoutState(founded())
    last = LayoutChange("weight", A, capacity=5, stamp=(1 << 64) - 1)
    many = [LayoutChange("join", NodeId(f"n{number}"), stamp=1) for number in range(2 * STAGED_MAX + 1)]
    for staged in ([last], many):
        with pytest.raises(ProtocolError):
            state.merge(msgspec.msgpack.encode([state.layout.encoded, staged]))
    assert not state.staged
    state.stage(join(B))
    assert state.export()


def test_garbage_changes_nothing() -> None:
    """A peer's malformed message must not affect this node."""
    state = LayoutState(founded())
    state.stage(join(B))
    before = state.export()
    foreign = LayoutState(founded(32)).export()
    for data in (b"", b"\xc1", before[:-1], before + b"\0", foreign, msgspec.msgpack.encode([b"", []])):
        with pytest.raises(ProtocolError):
            state.merge(data)
    assert state.export() == before


BASES = [
    founded(),
    changed(founded(), join(B)),
    changed(founded(), join(C)),
    changed(changed(founded(), join(B)), join(D)),
]


@st.composite
def states(draw: st.DrawFn) -> bytes:
    """Possible exports of nodes: any layout with any staged changes, including equal timestamps."""
    state = LayoutState(draw(st.sampled_from(BASES)))
    changes = draw(
        st.lists(
            st.builds(
                LayoutChange,
                st.sampled_from(["join", "leave", "weight", "revert"]),
                st.sampled_from([A, B, C, D]),
                st.integers(1, 2),
                stamp=st.integers(1, 3),
            ),
            max_size=4,
        )
    )
    by_node = {change.node: change for change in changes}
    staged = [by_node[node] for node in sorted(by_node)]
    data: bytes = msgspec.msgpack.encode([state.layout.encoded, staged])
    return data


def merged(*exports: bytes) -> bytes:
    state = LayoutState(Layout.empty(16))
    for data in exports:
        state.merge(data)
    return state.export()


@settings(max_examples=200)
@given(states(), states(), states())
def test_merge_is_a_join(first: bytes, second: bytes, third: bytes) -> None:
    """Merge is commutative, associative and idempotent, so gossip converges in any order and with repeats."""
    assert merged(first, second) == merged(second, first)
    assert merged(merged(first, second), third) == merged(first, merged(second, third))
    assert merged(first, second, first, second) == merged(first, second)


@settings(max_examples=100)
@given(states(), states())
def test_merge_says_whether_it_changed_anything(first: bytes, second: bytes) -> None:
    """Gossip continues while something is new, and then stops."""
    state = LayoutState(Layout.empty(16))
    state.merge(first)
    before = state.digest()
    assert state.merge(second) == (state.digest() != before)
    assert not state.merge(second)


def test_order_of_changes_does_not_matter() -> None:
    """Nodes hear of them in different orders."""
    layout = BASES[3]
    changes = [LayoutChange("leave", A), LayoutChange("weight", B, 7), join(C)]
    assert changed_nodes(layout, changes) == changed_nodes(layout, changes[::-1])


def test_layout_advances_through_its_steps_and_can_be_reverted() -> None:
    first = layout_of(nodes_of(3))
    second = replace(changed(first, join("n009")), before=first, step=COPYING)
    assert second.reading is first
    assert second.all_nodes == ("n000", "n001", "n002", "n009")
    switched = second.advanced()
    assert switched.reading is switched
    settled = switched.advanced()
    assert settled.is_settled
    assert settled.reading is settled
    assert first.mark < second.mark < switched.mark < settled.mark < replace(settled, version=3).mark
    assert second.target == switched.target == settled.digest
    # Both layouts have had all writes, so reads may ask the old replicas again at once.
    back = second.reverted()
    assert (back.version, back.step, back.names) == (3, SWITCHED, first.names)
    assert back.before == settled
    assert (back.assignment == first.assignment).all()


def test_steps_of_one_layout_keep_what_is_staged() -> None:
    """One node knows that the layout has advanced a step, and the other that a change is staged."""
    first = layout_of(nodes_of(3))
    second = replace(changed(first, join("n009")), before=first, step=COPYING)
    ahead, behind = LayoutState(second.advanced()), LayoutState(second)
    behind.stage(LayoutChange("leave", NodeId("n000")))
    behind.merge(ahead.export())
    assert behind.layout == ahead.layout
    assert [change.node for change in behind.staged] == ["n000"]
    ahead.merge(behind.export())
    assert ahead.digest() == behind.digest()


def test_staged_changes_stay_while_a_bucket_gets_another_n() -> None:
    """The node that changes N may not have heard of them."""
    first = layout_of(nodes_of(3))
    stager, resizer = LayoutState(first), LayoutState(first)
    stager.stage(join("n009"))
    resizer.resize(ResizedBucket(b"bucket", 3, 2))
    assert stager.merge(resizer.export())
    assert [change.node for change in stager.staged] == ["n009"]
    assert resizer.merge(stager.export())
    assert resizer.digest() == stager.digest()
