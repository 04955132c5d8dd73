"""The detection of a pause, and the conditions that end the wait after it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from sadik.config import ClusterConfig
from sadik.errors import Unavailable
from sadik.node.coordinator.resume_guard import ResumeGuard
from tests.network import pass_ms
from tests.node.takeover.fakes import MS, FakePeers, in_virtual_time, now_ns, view_of


async def paused(milliseconds=251, nodes="abc", down=""):
    view, peers = view_of(nodes, down), FakePeers({*nodes} - {"a", *down})
    batches = SimpleNamespace(view=view, is_alone=view.alone, now_ns=now_ns)
    resume_guard = ResumeGuard(ClusterConfig(), batches, peers)
    for node in peers.up:
        peers.on_up(SimpleNamespace(node=node))
    resume_guard.on_tick()
    assert batches.awake_until_ns == now_ns() + 75 * MS
    await pass_ms(milliseconds)
    return resume_guard, peers, batches


@pytest.mark.parametrize(
    ("gap_ms", "nodes", "is_pause"), [(250, "ab", False), (251, "ab", True), (999, "a", False)]
)
@in_virtual_time
async def test_every_entry_point_detects_a_pause(gap_ms, nodes, is_pause):
    for detect in (
        ResumeGuard.is_holding,
        lambda resume_guard: resume_guard.hold_if_needed(list),
        lambda resume_guard: resume_guard.is_stale("b"),
        lambda resume_guard: resume_guard.has_paused_since(now_ns() - 1),
        lambda resume_guard: resume_guard.on_tick() or resume_guard.is_holding(),
    ):
        resume_guard, _, _ = await paused(gap_ms, nodes)
        assert detect(resume_guard) == is_pause
        assert not resume_guard.has_paused_since(now_ns())
        resume_guard.stop()


@pytest.mark.parametrize(("nodes", "down"), [("abc", ""), ("abcde", "cde")])
@in_virtual_time
async def test_input_waits_for_the_sockets_even_if_the_peers_answer_at_once(nodes, down):
    (resume_guard, peers, batches), resumed = await paused(nodes=nodes, down=down), [1, 2]
    assert all(resume_guard.hold_if_needed(resumed.pop) for _ in range(2))
    peers.answer("b")
    await pass_ms(19)
    resume_guard.on_tick()
    assert (resumed, batches.awake_until_ns) == ([1, 2], 0)
    await pass_ms(2)
    resume_guard.on_tick()
    assert (resumed, resume_guard.is_holding(), resume_guard.is_stale("b")) == ([1], False, False)
    assert resume_guard.is_stale("c") == (batches.awake_until_ns == 0) == (not down)


@pytest.mark.parametrize("relinks", [False, True])
@in_virtual_time
async def test_a_node_that_lost_its_links_waits_for_new_ones_until_the_peer_timeout(relinks):
    resume_guard, peers, _ = await paused(down="c")
    peers.up.clear()
    peers.on_down("b", "closed")
    for _ in range(10):
        await pass_ms(200)
        resume_guard.on_tick()
    await pass_ms(5)
    assert resume_guard.is_holding()
    if relinks:
        peers.on_up(SimpleNamespace(node="b"))
    else:
        resume_guard.on_tick()
    await pass_ms(5)
    assert not resume_guard.is_holding()


@in_virtual_time
async def test_an_answer_from_before_a_pause_does_not_count():
    resume_guard, peers, _ = await paused(0)
    resume_guard.probe()
    assert not resume_guard.is_holding()
    await pass_ms(300)
    peers.answer("b")
    assert len(peers.calls) == 3
    assert resume_guard.is_stale("b")
    peers.answer("b", Unavailable("an earlier version"))
    assert not resume_guard.is_stale("b")


@in_virtual_time
async def test_a_probe_that_cannot_be_sent_ends_after_a_tick():
    resume_guard, peers, _ = await paused()
    peers.up.clear()
    assert resume_guard.is_stale("b")
    peers.up.add("b")
    await pass_ms(51)
    assert not resume_guard.is_stale("b")


@in_virtual_time
async def test_a_stopped_node_holds_nothing():
    (resume_guard, _, _), resumed = await paused(), [1]
    resume_guard.hold_if_needed(resumed.pop)
    resume_guard.stop()
    await pass_ms(300)
    assert not resumed
    assert not (resume_guard.is_holding())
