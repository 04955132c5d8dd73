"""Quorums of a batch: one coordinator per operation, which replies count, and each run is reported once."""

from __future__ import annotations

import struct
from collections import Counter
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from sadik.kernels.native import batch as columns
from sadik.kernels.native import quorum as native
from sadik.kernels.reference import quorum as reference
from tests.kernels.batch_cases import batch_class, int32, int64, items_of, outcome
from tests.kernels.quorum_cases import (
    NO_NODE,
    NODES,
    PARTITION_BITS,
    Case,
    View,
    batch_of,
    check_kernels_count_alike,
    run_local_replica,
    started,
)

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])


@st.composite
def views(draw: st.DrawFn) -> View:
    """A view with or without the next replicas of a rebalancing."""
    up = draw(st.sets(st.integers(0, NODES - 1), min_size=1))
    now, following = draw(replicas(up)), draw(st.none() | replicas(up))
    return now._replace(following=following)


@st.composite
def replicas(draw: st.DrawFn, up: set[int]) -> View:
    """Each primary that is down is replaced by the next node that is up, where there is one."""
    n = draw(st.integers(1, 4))
    primaries, reachable, coordinators = [], [], []
    for _ in range(1 << PARTITION_BITS):
        order = draw(st.permutations(range(NODES)))
        owners, others = order[:n], [node for node in order[n:] if node in up]
        asked = [node if node in up else others.pop(0) if others else NO_NODE for node in owners]
        live = [node for node in owners if node in up] + [node for node in asked if node != NO_NODE]
        primaries.append(owners)
        reachable.append(asked)
        coordinators.append(live[0] if live else NO_NODE)
    return View(n, primaries, reachable, coordinators)


@st.composite
def cases(draw: st.DrawFn) -> Case:
    count = draw(st.integers(0, 8))
    stops = sorted(draw(st.lists(st.integers(0, count), max_size=3)))
    return Case(
        draw(st.lists(st.integers(0, 3), min_size=count, max_size=count)),
        draw(st.lists(st.integers(0, 1), min_size=count, max_size=count)),
        [*stops, count],
        draw(st.tuples(*[st.integers(0, 3)] * 2, *[st.integers(0, 2)] * 2)),
        draw(st.sets(st.integers(0, 8), max_size=2)),
        draw(st.tuples(st.integers(0, 3), st.integers(0, 2))),
    )


SOURCES = st.sampled_from([native.CLIENT, native.PEER, native.READER, native.AS_FALLBACK])
NODE = st.integers(0, NODES - 1)


@given(
    views(),
    cases(),
    st.tuples(*[st.integers(0, 2)] * NODES),
    st.tuples(*[st.sampled_from([0, 0, native.LOCAL, native.EACH])] * 3),
    NODE,
    SOURCES,
    st.booleans(),
    st.booleans(),
    st.randoms(use_true_random=False),
)
def test_twins_count_alike(view, case, sites, by_site, me, source, are_updates, pending, rng):
    """They agree for any cluster view, any order of replies, and any missing replies."""
    check_kernels_count_alike(view, case, sites, by_site, me, source, are_updates, pending, rng)


@TWINS
@given(view=views(), case=cases())
def test_every_operation_has_one_coordinator(twin, view, case):
    """All nodes with the same view send it to the same coordinator, which does not forward it again."""
    from_client = {me: started(twin, view, case, me, twin.CLIENT) for me in range(NODES)}
    from_peer = {me: started(twin, view, case, me, twin.PEER)[0].routing for me in range(NODES)}
    sent = {me: tally.ask() for me, (_, tally, _) in from_client.items()}
    for i, partition in enumerate(case.partitions):
        coordinator = view.coordinators[partition]
        routings = [from_client[me][0].routing[i] for me in range(NODES)]
        if columns.END in routings:
            # Refused everywhere: the quorum is unreachable, whichever node is asked.
            assert set(routings) == {columns.END}
            assert {from_client[me][0].status[i] for me in range(NODES)} == {columns.FAILED}
            continue
        assert [me for me, routing in enumerate(routings) if routing != columns.OTHER] == [coordinator]
        assert {from_peer[me][i] for me in range(NODES) if me != coordinator} <= {columns.END}
        assert from_peer[coordinator][i] == routings[coordinator] != columns.END
        for me, shares in sent.items():
            forwards = [
                node
                for what, node, _, _, index in shares
                if what == twin.FORWARD and i in items_of(index, "i", 99)
            ]
            assert forwards == ([] if me == coordinator else [coordinator])


# One of two nodes is down. It has no fallback among the current replicas, but has one among the next.
ALONE = View(2, [[0, 1]] * 4, [[0, NO_NODE]] * 4, [0] * 4, View(1, [[1]] * 4, [[0]] * 4, [0] * 4))


@TWINS
@given(view=views(), case=cases())
@example(view=ALONE, case=Case([1], [1], [1], (0, 0, 0, 0), set()))
def test_shares_are_the_replicas_of_the_table(twin, view, case):
    """Each current and next primary gets its share once, or its fallback does, or its hint is stored
    locally."""
    for me in range(NODES):
        batch, tally, _ = started(twin, view, case, me, twin.CLIENT)
        asked: dict[int, Counter[tuple[int, int]]] = {i: Counter() for i in range(batch.count)}
        for what, node, owner, _, index in tally.ask():
            assert (what == twin.HINT) <= (owner >= 0)
            for i in items_of(index, "i", 99):
                if what != twin.FORWARD:
                    pair = (node, NO_NODE) if what == twin.MISSING else (node if owner < 0 else owner, node)
                    asked[i][pair] += 1
        for i, partition in enumerate(case.partitions):
            write = case.kinds[i]
            done = batch.set(i) if write else batch.status[i] == columns.OK
            if batch.routing[i] != columns.HERE or not done:
                assert not asked[i]
                continue
            expected = {pair for pair in view.pairs(partition) if write or pair[1] != NO_NODE}
            if write and view.following:
                # If this node is the fallback for a next primary, it already has the set, and stores the
                # hint.
                expected |= {
                    (primary, NO_NODE if target == me != primary else target)
                    for primary, target in view.following.pairs(partition)
                }
            assert asked[i] == Counter(expected - {(me, me)})


@TWINS
@given(view=views(), case=cases(), pending=st.booleans(), rng=st.randoms(use_true_random=False))
def test_operations_are_decided_as_soon_as_the_replies_determine_the_outcome(twin, view, case, pending, rng):
    """A write succeeds once W distinct replicas and PW primaries have it, among both the current and the next
    replicas. It fails as soon as that is impossible. Each run is reported exactly once."""
    me = view.coordinators[0]
    if me == NO_NODE:
        return
    batch, tally, _ = started(twin, view, case, me, twin.CLIENT)
    mine = [i for i in range(batch.count) if batch.routing[i] == columns.HERE]
    shares = tally.ask(pending)
    reported = tally.take()
    # By operation: the (primary, responding node) pairs that have acknowledged, and those that still may.
    own = {(me, me), *((owner, me) for owner in range(NODES))}
    acknowledged = {i: set() if pending and case.kinds[i] else set(own) for i in mine}
    outstanding = {i: set() for i in mine}
    asked = []
    for what, node, owner, sets, index in shares:
        if what in (twin.MISSING, twin.FORWARD):
            continue
        pairs = own if what == twin.DISK else {(node if owner < 0 else owner, node)}
        asked.append((pairs, sets, items_of(index, "i", 99)))
        for i in asked[-1][2]:
            outstanding[i] |= pairs
    rng.shuffle(asked)

    def enough(i: int, pairs: set[tuple[int, int]]) -> bool:
        r, w, pr, pw = case.quorums
        wanted = [(view, w, pw) if case.kinds[i] else (view, r, pr)]
        if case.kinds[i] and view.following:
            wanted.append((view.following, *case.next_quorums))
        for replicas, need, need_primaries in wanted:
            found = pairs.intersection(replicas.pairs(case.partitions[i]))
            if len(found) < need or sum(owner == node for owner, node in found) < need_primaries:
                return False
        return True

    while True:
        for i in mine:
            reached, lost = enough(i, acknowledged[i]), not enough(i, acknowledged[i] | outstanding[i])
            if i in case.refused:
                reached, lost = True, False
            assert tally.undecided(int32([i])) == bytes([not reached and not lost])
            assert (batch.status[i] == columns.FAILED) == lost
        assert tally.waiting == sum(tally.undecided(int32(mine)))
        if not asked:
            break
        pairs, sets, index = asked.pop()
        good = [rng.random() < 0.7 for _ in index]
        for i, is_good in zip(index, good, strict=True):
            outstanding[i] -= pairs
            acknowledged[i] |= pairs if is_good else set()
        reported += tally.settle(int32(index), sets, bytes(good))
    others = [index for what, _, _, _, index in shares if what == twin.FORWARD]
    others.append(int32([i for i in range(batch.count) if batch.routing[i] == columns.FALLBACK]))
    for index in others:
        reported += tally.finish(index)
        reported += tally.finish(index)
    assert sorted(reported) == list(range(len(case.stops)))


@TWINS
def test_a_write_reaches_the_current_and_the_next_replicas(twin):
    """A node in both sets gets one message. A quorum in only one set is not enough."""
    following = View(3, [[0, 3, 4]] * 4, [[0, 3, 4]] * 4, [0] * 4)
    view = View(3, [[0, 1, 3]] * 4, [[0, 1, 3]] * 4, [0] * 4, following)
    case = Case([0, 0], [1, 0], [1, 2], (2, 2, 0, 2), set(), (3, 0))
    batch, tally, flags = started(twin, view, case, 0, twin.CLIENT)
    current_sets, next_sets = twin.ALL | twin.PRIMARIES, twin.NEXT | twin.NEXT_PRIMARIES
    assert flags == 0
    assert tally.ask() == [
        (twin.WRITE, 1, -1, current_sets, int32([0])),
        (twin.WRITE, 3, -1, current_sets | next_sets, int32([0])),
        (twin.WRITE, 4, -1, next_sets, int32([0])),
        (twin.READ, 1, -1, current_sets, int32([1])),
        (twin.READ, 3, -1, current_sets, int32([1])),
    ]
    assert tally.settle(int32([0]), current_sets) == []
    assert tally.lacking(0) == (twin.NEXT, 1, 3)
    assert tally.settle(int32([0]), current_sets | next_sets) == []
    assert tally.settle(int32([0]), next_sets, b"\0") == [0]
    assert (batch.status[0], tally.missed, tally.lacking(0)) == (columns.FAILED, 1, (twin.NEXT, 2, 3))


@TWINS
def test_a_write_that_cannot_reach_the_next_replicas_is_refused_before_anything_is_done(twin):
    """Reads do not contact the next replicas."""
    following = View(2, [[3, 4]] * 4, [[3, NO_NODE]] * 4, [3] * 4)
    view = View(2, [[0, 1]] * 4, [[0, 1]] * 4, [0] * 4, following)
    for next_quorums in ((2, 0), (0, 2), (1, 1)):
        case = Case([0, 0], [1, 0], [2], (2, 2, 0, 0), set(), next_quorums)
        batch, _, flags = started(twin, view, case, 0, twin.CLIENT)
        refused = next_quorums != (1, 1)
        assert flags == (twin.NO_QUORUM if refused else 0)
        assert list(batch.routing) == [columns.END if refused else columns.HERE, columns.HERE]


def simple(
    twin: Any, kinds: list[int], me: int = 0, reachable: tuple[int, ...] = (0, 1, 2)
) -> tuple[Any, Any]:
    """A table with primaries 0, 1 and 2 everywhere, and a batch."""
    view = View(3, [[0, 1, 2]] * 4, [list(reachable)] * 4, [0] * 4)
    case = Case([0] * len(kinds), kinds, [len(kinds)], (0, 0, 0, 0), set())
    return view.table(twin, me), batch_of(twin, case)


@TWINS
def test_primaries_are_counted_separately(twin):
    """PW=2 needs two primaries. A fallback does not count."""
    table, batch = simple(twin, [1], reachable=(0, 1, 3))
    tally = twin.Tally(batch, [1])
    assert tally.route(0, 1, table, 1, 2, 0, 2, twin.CLIENT, False) == 0
    run_local_replica(batch, set())
    assert tally.ask() == [
        (twin.WRITE, 1, -1, twin.ALL | twin.PRIMARIES, int32([0])),
        (twin.HINT, 3, 2, twin.ALL, int32([0])),
    ]
    assert tally.settle(int32([0]), twin.ALL) == []
    assert tally.lacking(0) == (twin.PRIMARIES, 1, 2)
    assert tally.settle(int32([0]), twin.ALL | twin.PRIMARIES) == [0]
    assert (batch.status[0], tally.missed) == (columns.OK, 0)


@TWINS
def test_an_operation_with_a_final_status_stays_as_it_is(twin):
    """It was refused before routing, so no replica is contacted, and its run is reported."""
    table, batch = simple(twin, [1, 0])
    tally = twin.Tally(batch, [1, 2])
    batch.routing[0], batch.status[0] = columns.END, columns.AGAIN
    assert tally.route(0, 2, table, 3, 3, 0, 0, twin.CLIENT, False) == 0
    assert {share[4] for share in tally.ask()} == {int32([1])}
    assert (tally.take(), batch.status[0], tally.waiting) == ([0], columns.AGAIN, 1)


@TWINS
def test_a_finished_operation_stops_waiting(twin):
    """This holds whatever replies were counted. The batch's latency is recorded when nothing waits."""
    table, batch = simple(twin, [0, 0])
    tally = twin.Tally(batch, [1, 2])
    tally.route(0, 2, table, 2, 2, 0, 0, twin.CLIENT, False)
    tally.ask()
    assert (tally.finish(int32([1])), tally.waiting) == ([1], 1)
    assert (tally.finish(int32([1, 0])), tally.waiting, tally.missed) == ([0], 0, 0)


@TWINS
def test_the_list_of_finished_runs_belongs_to_the_caller(twin):
    """A returned list does not change when more runs are decided."""
    table, batch = simple(twin, [0])
    tally = twin.Tally(batch, [1])
    tally.route(0, 1, table, 2, 2, 0, 0, twin.CLIENT, False)
    tally.ask()
    reported = tally.take()
    assert tally.settle(int32([0]), twin.ALL) == [0]
    assert reported == []


@TWINS
def test_a_batch_is_sent_once(twin):
    """This holds even if there is no other replica to send it to."""
    view = View(1, [[0]] * 4, [[0]] * 4, [0] * 4)
    case = Case([0], [0], [1], (1, 1, 0, 0), set())
    _, tally, _ = started(twin, view, case, 0, twin.CLIENT)
    assert (tally.ask(), tally.take(), tally.waiting) == ([], [0], 0)
    with pytest.raises(ValueError, match="already been sent"):
        tally.ask()
    assert (tally.reads, tally.waiting) == (1, 0)


@TWINS
def test_a_replica_slot_without_a_node_gets_no_share(twin):
    """This happens in a cluster with fewer than N nodes."""
    view = View(3, [[0, 1, NO_NODE]] * 4, [[0, 1, NO_NODE]] * 4, [0] * 4)
    case = Case([0], [1], [1], (1, 2, 0, 0), set())
    _, tally, _ = started(twin, view, case, 0, twin.CLIENT)
    assert tally.ask() == [(twin.WRITE, 1, -1, twin.ALL | twin.PRIMARIES, int32([0]))]
    with pytest.raises(ValueError, match="no primary"):
        view._replace(reachable=[[0, 1, 2]] * 4).table(twin, 0)


GOOD_TABLE = (1, 0, 2, 1, bytes(4), bytes(4), bytes(4), 1, bytes(4), bytes(4))


@TWINS
@pytest.mark.parametrize(
    ("position", "wrong"),
    [
        (0, -1),
        (0, 17),
        (1, -2),
        (1, 65535),
        (2, 65536),
        (3, -1),
        (3, 17),
        (4, bytes(3)),
        (5, b""),
        (6, bytes(2)),
        (7, -1),
        (7, 17),
        (8, bytes(3)),
        (9, bytes(2)),
    ]
    + [(position, b"\0\0\2\0") for position in (4, 5, 6, 8, 9)],
)
def test_a_table_with_invalid_numbers_is_refused(twin, position, wrong):
    """The kernel uses the table's numbers without further checks."""
    twin.Table(*GOOD_TABLE)
    with pytest.raises(ValueError, match=r"."):
        twin.Table(*GOOD_TABLE[:position], wrong, *GOOD_TABLE[position + 1 :])


@TWINS
def test_numbers_out_of_range_are_refused(twin):
    table, batch = simple(twin, [0, 0])
    for stops in ([], [1], [3], [2, 1], [-1, 2], [2, 3]):
        with pytest.raises(ValueError, match="stops"):
            twin.Tally(batch, stops)
    tally = twin.Tally(batch, [2])
    for bounds in ((-1, 1), (2, 1), (0, 3)):
        with pytest.raises(ValueError, match="invalid range"):
            tally.route(*bounds, table, 1, 1, 0, 0, twin.CLIENT, False)
    for quorums in ((17, 1, 0, 0), (1, 1, 0, -1)):
        with pytest.raises(ValueError, match="quorum"):
            tally.route(0, 2, table, *quorums, twin.CLIENT, False)
    tally.route(0, 2, table, 1, 1, 0, 0, twin.CLIENT, False)
    tally.ask()
    for call in (tally.finish, tally.undecided, lambda index: tally.settle(index, twin.ALL)):
        for index in (int32([2]), int32([-1])):
            with pytest.raises(IndexError):
                call(index)
    with pytest.raises(ValueError, match="good"):
        tally.settle(int32([0, 1]), 1, b"\1")
    for index in (2, -1):
        assert outcome(lambda: tally.lacking(index)) is IndexError  # noqa: B023
    unlinked = batch_class(twin)()
    with pytest.raises(ValueError, match=r"link\(\)"):
        twin.Tally(unlinked, [])


SITES = View(
    5, [[0, 1, 2, 3, 4]] * 4, [[0, 1, 2, 3, 4]] * 4, [0] * 4, sites=(0, 0, 1, 1, 2, 2), local=(0b111, 2) * 4
)
"""Two replicas in the local site, two in the next, and one in the farthest. Node 2 is the witness."""


@TWINS
@pytest.mark.parametrize(
    ("quorum", "answers", "decides"),
    [
        (native.LOCAL, [3, 4, 1, 2], 1),
        (native.LOCAL, [3, 4, 2, 1], 2),
        (native.EACH, [1, 2, 3, 4], 4),
        (native.EACH, [4, 3, 1, 2], 2),
        (3, [2, 3, 4, 1], 3),
    ],
)
def test_a_write_waits_for_the_sites_it_names(twin, quorum, answers, decides):
    """The other replicas are written too, but do not count. A flag says if the quorum needs another site."""
    batch, tally, flags = started(twin, SITES, Case([0], [1], [1], (1, quorum, 0, 0), set()), 0, twin.CLIENT)
    sets = {node: sets for what, node, _, sets, _ in tally.ask() if what == twin.WRITE}
    assert (flags, sorted(sets), tally.take()) == (
        0 if quorum == twin.LOCAL else twin.CROSS_SITE,
        [1, 2, 3, 4],
        [],
    )
    reported = {node: tally.settle(int32([0]), sets[node]) for node in answers}
    assert {node for node, runs in reported.items() if runs} == {decides}
    assert batch.status[0] == columns.OK


@TWINS
def test_a_site_that_misses_its_quorum_is_named(twin):
    """One of the site's two nodes refuses, so the site cannot reach a majority, whatever the others reply."""
    batch, tally, _ = started(twin, SITES, Case([0], [1], [1], (1, twin.EACH, 0, 0), set()), 0, twin.CLIENT)
    sets = {node: sets for _, node, _, sets, _ in tally.ask()}
    assert tally.settle(int32([0]), sets[2], b"\0") == [0]
    assert (batch.status[0], tally.lacking(0)) == (columns.FAILED, (1 << 6, 1, 2))


@TWINS
@pytest.mark.parametrize(("quorum", "at_once"), [(1, []), (2, [1]), (3, [1, 2, 3]), (5, [1, 2, 3, 4])])
def test_reads_ask_near_replicas_first(twin, quorum, at_once):
    """The others are spares, which are contacted and counted only if a near replica does not answer."""
    _, tally, _ = started(twin, SITES, Case([0], [0], [1], (quorum, 1, 0, 0), set()), 0, twin.CLIENT)
    shares = tally.ask()
    near = [node for what, node, *_ in shares if what == twin.READ]
    assert near == (at_once or [1])
    assert {node for what, node, *_ in shares if what == twin.SPARE} == {1, 2, 3, 4} - {*near}
    tally.settle(int32([0]), shares[0][3], b"\0")
    assert (tally.waiting, tally.missed) == (quorum in (2, 3), quorum == 5)


@TWINS
def test_an_unreachable_site_quorum_is_refused(twin):
    """A fallback in another site may store a hint, but does not count for the site. ``local`` has its
    voters."""
    for fallback_node, each, local in (
        (5, twin.NO_QUORUM, twin.CROSS_SITE),
        (NO_NODE, twin.NO_QUORUM, twin.CROSS_SITE),
        (1, twin.CROSS_SITE, 0),
    ):
        view = SITES._replace(reachable=[[0, fallback_node, 2, 3, 4]] * 4)
        for quorum, voters, flags in (
            (twin.EACH, 0, each),
            (twin.LOCAL, 0b101 | (fallback_node == 1) << 1, local),
            (twin.LOCAL, 0b001, twin.NO_QUORUM),
        ):
            case = Case([0, 0], [1, 0], [2], (quorum, quorum, 0, 0), set())
            assert started(twin, view._replace(local=(voters, 2) * 4), case, 0, twin.CLIENT)[2] == flags


def with_update(twin, kinds):
    """A batch of operations on one key, and a SET of another key behind them."""
    batch = batch_class(twin)()
    for kind in (*kinds, columns.SET):
        has_value = kind & columns.WRITES and kind != columns.DELETE
        batch.append(kind, b"\x01b\x00\x01k", b"v" if has_value else b"")
    batch.digests[: 16 * batch.count] = bytes(16 * len(kinds)) + bytes(7) + b"\1" + bytes(8)
    batch.link()
    return batch, twin.Tally(batch, [batch.count])


def table_of_three(twin, me, updater=0):
    nodes = struct.pack("=3H", 0, 1, 2)
    coordinator, first = struct.pack("=H", me), struct.pack("=H", updater)
    return twin.Table(3, me, 3, 0, nodes, nodes, coordinator, updaters=first)


@TWINS
def test_all_operations_on_a_key_wait_with_its_update(twin):
    kinds = columns.GET, columns.CLAIM, columns.SET
    for me, source, routing in (
        (0, twin.CLIENT, columns.ASKING),
        (1, twin.CLIENT, columns.OTHER),
        (0, twin.PEER, columns.ASKING),
    ):
        batch, tally = with_update(twin, kinds)
        assert tally.route(0, 4, table_of_three(twin, me), 2, 2, 0, 0, source, False) == 0
        assert list(batch.routing) == [routing] * 3 + [columns.HERE]
        asked = [(what, node) for what, node, *_ in tally.ask()]
        assert asked == ([(twin.FORWARD, 0)] if routing == columns.OTHER else [])
        assert (tally.take(), tally.finish(int32([0, 1, 2]))) == ([], [0])


@TWINS
def test_a_key_with_two_kinds_of_writes_in_one_batch_needs_a_quorum_read_first(twin):
    for kinds, routing in (
        ((columns.DELETE, columns.GET, columns.SET), columns.ASKING),
        ((columns.SET, columns.DELETE, columns.GET), columns.ASKING),
        ((columns.SET, columns.GET, columns.SET), columns.HERE),
        ((columns.DELETE, columns.GET, columns.DELETE), columns.HERE),
    ):
        batch, tally = with_update(twin, kinds)
        assert (
            tally.route(0, 4, table_of_three(twin, 1, 1), 2, 2, 0, 0, twin.CLIENT, False) & ~twin.HAS_UPDATES
            == 0
        )
        assert list(batch.routing) == [routing] * 3 + [columns.HERE]


@TWINS
def test_all_operations_on_a_key_go_to_its_coordinator_with_a_delete(twin):
    """Only one client may get the reply that it removed the key."""
    for me, source, routing in (
        (0, twin.CLIENT, columns.HERE),
        (1, twin.CLIENT, columns.OTHER),
        (0, twin.PEER, columns.HERE),
    ):
        batch, tally = with_update(twin, (columns.GET, columns.DELETE))
        flags = tally.route(0, 3, table_of_three(twin, me), 2, 2, 0, 0, source, False)
        assert flags == (twin.HAS_UPDATES if routing == columns.HERE else 0)
        assert list(batch.routing) == [routing] * 2 + [columns.HERE]


@TWINS
def test_an_update_is_held_back_without_a_coordinator_and_at_the_wrong_one(twin):
    for updater, source, is_held in (
        (NO_NODE, twin.CLIENT, True),
        (NO_NODE, twin.PEER, True),
        (0, twin.PEER, True),
        (1, twin.PEER, False),
    ):
        batch, tally = with_update(twin, (columns.GET, columns.DELETE))
        tally.route(0, 3, table_of_three(twin, 1, updater), 2, 2, 0, 0, source, False)
        assert list(batch.routing) == [columns.END if is_held else columns.HERE] * 2 + [columns.HERE]
        assert [status == columns.AGAIN for status in batch.status] == [is_held, is_held, False]


@TWINS
@pytest.mark.parametrize(
    ("reachable", "kind", "counts"),
    [((0, 1, 3), columns.DELETE, False), ((0, 1, 3), columns.SET, True), ((0, 4, 3), columns.DELETE, True)],
)
def test_a_fallback_counts_for_an_update_only_while_most_primaries_are_down(twin, reachable, kind, counts):
    batch, tally = with_update(twin, [kind])
    first = struct.pack("=H", 0)
    table = twin.Table(
        3, 0, 5, 0, struct.pack("=3H", 0, 1, 2), struct.pack("=3H", *reachable), first, updaters=first
    )
    tally.route(0, 2, table, 2, 2, 0, 0, twin.CLIENT, False)
    batch.sets[:], batch.set_offsets[:] = b"ss", int64([0, 1, 2])
    for _, node, _, sets, index in tally.ask():
        if node == 3:
            tally.settle(index, sets)
    assert tally.undecided(int32([0])) == bytes([not counts])


@TWINS
def test_an_update_that_cannot_reach_its_quorum_is_left_to_the_slow_path(twin):
    batch, tally = with_update(twin, [columns.APPEND])
    tally.route(0, 2, table_of_three(twin, 0), 2, 4, 0, 0, twin.CLIENT, False)
    assert (batch.routing[0], batch.status[0]) == (columns.END, columns.AGAIN)


@TWINS
def test_reads_contact_no_replica_after_the_quorum_read(twin):
    batch, tally = with_update(twin, [columns.GET, columns.CLAIM])
    assert tally.route(0, 3, table_of_three(twin, 1), 3, 2, 3, 0, twin.ASKED, False) == 0
    batch.sets[:], batch.set_offsets[:] = b"ss", int64([0, 0, 1, 2])
    assert [(what, index) for what, *_, index in tally.ask()] == [(twin.WRITE, int32([1, 2]))] * 2
    assert tally.undecided(int32([0, 1, 2])) == b"\0\1\1"
