"""A demoted coordinator acknowledges an update only if every rival denies a conflict."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from sadik.comms.messages import decoded, encode
from sadik.errors import Unavailable
from sadik.kernels import batch as columns
from sadik.node.coordinator.touched import ConflictsRequest
from sadik.node.takeover import conflicts
from tests.node.takeover.fakes import MS, FakePeers, FakePendingBatch, view_of

X, Y = b"x" * 8, b"y" * 8


def operation(key, kind=columns.ADD, routing=columns.HERE, stored=b"set"):
    return key * 2, kind, routing, stored


class Coordinator:
    """Node ``a`` with one batch in flight. The other primaries are ``b`` and ``c``."""

    def __init__(self, *operations, up="bc", epochs=(0, 0), indirect=(), is_strong=False):
        digests, kinds, routing, sets = zip(*operations or [operation(X), operation(Y)], strict=True)
        self.errors, self.answered, self.checks, self.peers = {}, [], [], FakePeers(up)
        batch = SimpleNamespace(count=len(kinds), kinds=kinds, routing=routing, digests=b"".join(digests))
        batch.digest, batch.set, batch.errors = digests.__getitem__, sets.__getitem__, self.errors
        view = view_of("abc", mark=5)
        view.partition_of, view.owners = lambda digest: 0, lambda *_: "abc"
        routes = SimpleNamespace(view=view, epochs={"c": epochs[0]}, for_bucket=lambda bucket: routes)
        self.pending = FakePendingBatch(routes, batch, is_strong=is_strong)
        batches = SimpleNamespace(
            node="a",
            view=view,
            routes=SimpleNamespace(epochs={"c": epochs[1]}, indirect=indirect),
            quorums=SimpleNamespace(
                in_flight=[self.pending], deliver=lambda _, runs: self.answered.append(runs)
            ),
            touched=SimpleNamespace(possible_conflicts=lambda node, keys: keys[:8]),
            now_ns=lambda: 100 * MS,
            deadline_ns=lambda: 400 * MS,
        )
        self.updates = conflicts.EarlierUpdates(batches, self.peers, lambda: self.checks.append(True))

    def reach_quorum_while_held(self):
        """Return the keys for which each rival is asked."""
        self.updates.hold_replies(lambda routes: True)
        self.pending.held_runs.append(0)
        self.updates.hold_replies(lambda routes: True)
        self.pending.tally.waiting = 0
        self.updates.advance()
        return {call.node: decoded(call.payload, ConflictsRequest).keys for call in self.peers.calls}


@pytest.fixture(autouse=True)
def _record_errors(monkeypatch):
    monkeypatch.setattr(conflicts.refusals, "end", lambda batch, i, error: batch.errors.update({i: error}))


@pytest.mark.parametrize(("answer", "unknown"), [(b"", []), (Y, [1]), (Unavailable("no answer"), [0, 1])])
def test_a_conflict_or_a_missing_answer_makes_the_outcome_unknown(answer, unknown):
    node = Coordinator()
    assert node.reach_quorum_while_held() == {"b": X + Y, "c": X + Y}
    assert node.peers.calls[0].timeout_ms == 300
    node.peers.answer("b", answer)
    assert not (node.answered)
    assert not (node.checks)
    assert not (node.updates.is_empty)
    node.peers.answer("c")
    assert [i for i, error in node.errors.items() if error.maybe_applied] == unknown
    assert (node.answered, node.checks, node.pending.held_runs) == ([[0]], [True], None)
    assert node.updates.is_empty


@pytest.mark.parametrize(
    ("epochs", "indirect", "is_rival"),
    [((1, 1), "", False), ((1, 1), "c", True), ((0, 0), "", True), ((0, 1), "", True), ((1, 3), "", True)],
)
def test_an_unreachable_primary_is_a_rival_unless_it_was_down_and_demoted_throughout(
    epochs, indirect, is_rival
):
    node = Coordinator(up="b", epochs=epochs, indirect=indirect)
    node.reach_quorum_while_held()
    node.peers.answer("b")
    assert (bool(node.errors), node.answered) == (is_rival, [[0]])


def test_a_demoted_primary_that_is_up_is_a_rival():
    assert "c" in Coordinator(epochs=(1, 1)).reach_quorum_while_held()


@pytest.mark.parametrize(
    ("operations", "keys"),
    [
        ([operation(X), operation(Y, columns.SET)], X),
        ([operation(X), operation(X, columns.SET)], X + X),
        ([operation(X, columns.SET), operation(Y, columns.GET)], X),
        ([operation(X), operation(Y, routing=columns.OTHER)], X),
        ([operation(X), operation(Y, stored=b"")], X),
    ],
)
def test_only_local_writes_to_updated_keys_are_checked(operations, keys):
    assert Coordinator(*operations).reach_quorum_while_held()["b"] == keys


def test_a_strongly_consistent_bucket_needs_no_check():
    node = Coordinator(is_strong=True)
    assert (node.reach_quorum_while_held(), node.answered) == ({}, [[0]])


def test_an_update_of_an_undemoted_node_is_awaited_once_and_not_checked():
    node = Coordinator()
    node.updates.hold_replies(lambda routes: False)
    node.updates.advance()
    assert not node.updates.is_empty
    node.pending.tally.waiting = 0
    node.updates.advance()
    node.updates.track_in_flight()
    assert node.updates.is_empty
    assert not node.peers.calls


@pytest.mark.parametrize(("layout", "expected"), [(4, X + Y), (5, X), (6, X)])
def test_all_keys_of_an_older_layout_are_in_conflict(layout, expected):
    assert Coordinator().peers.handler("b", encode(ConflictsRequest(X + Y, layout))) == expected
