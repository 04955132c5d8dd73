"""The conditions under which a node demotes peers or itself, returns, and waits. Its peers are scripted."""

from __future__ import annotations

import logging
from types import SimpleNamespace

import msgspec
import pytest

from sadik.comms.messages import decoded, encode
from sadik.config import ClusterConfig
from sadik.env.clock import SystemClock
from sadik.env.listeners import Listeners
from sadik.kernels import batch as columns
from sadik.metrics.registry import Registry
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.routing_inputs import RoutingInputs, RoutingMode
from sadik.node.coordinator.touched import TouchedKeys
from sadik.node.load import LoadMonitor
from sadik.node.quorums.sizes import QuorumSizes
from sadik.node.takeover.backoff import OVERLOADED, STARTING, SUSPECTED
from sadik.node.takeover.messages import ReportedView, RoutingState
from sadik.node.takeover.service import EPOCHS, Takeover
from tests.network import pass_ms
from tests.node.takeover.fakes import MS, FakePeers, FakePendingBatch, in_virtual_time, now_ns, view_of


def bucket(updates, timestamp=1):
    return SimpleNamespace(is_strong=False, properties=BucketProperties(updates=updates), stamp=timestamp)


class Scripted:
    """Node ``a``. This one object fakes its batch coordinator, links, membership and other collaborators."""

    def __init__(self, nodes="abc", down="", **buckets):
        self.node, self.nodes, self.down, self.now_ns = "a", nodes, set(down), now_ns
        self.view = view_of(nodes, down)
        self.routes, self.touched, self.peers = Routes(RoutingInputs(self.view)), TouchedKeys(), FakePeers()
        self.health = SimpleNamespace(
            reason="", write_error=None, is_stopping=False, demoted_nodes=frozenset()
        )
        self.health.on_change = Listeners()
        self.health.clocks_ms, self.fence, self.changes = list, 7, 8
        self.quorums = self.unanswered = self
        self.in_flight, self.misrouted, self.waiting, self.overdue, self.silent = [], [], [], [], set()
        self.events, self.suspected, self.stored, self.is_overloaded = [], [], {}, False
        self.by_name = {name.encode(): value for name, value in buckets.items()}
        self.get = self.by_name.get
        for name in ("probe", "catch_up", "abandon_unneeded", "on_tick", "merge_fence", "raise_fence"):
            setattr(self, name, lambda *arguments, name=name: self.events.append((name, *arguments)))
        parts = dict.fromkeys(
            ("batches", "buckets", "hints", "members", "links", "resume_guard", "backdating"), self
        )
        self.takeover = Takeover(
            ClusterConfig(),
            **parts,
            peers=self.peers,
            load=LoadMonitor(SystemClock(), lambda: (0, 0), Registry()),
            is_complete=lambda: True,
            stored={},
            persist=self.stored.__setitem__,
        )
        self.takeover.on_health.subscribe(self.on_health)

    def linked(self):
        return [node for node in self.nodes if node not in ("a", *self.down)]

    def is_silent(self, node):
        return node in self.silent or node in self.overdue

    def find_overdue(self, now_ns):
        return list(self.overdue)

    def slowest_ns(self):
        return 10 * MS

    def overload(self):
        return self.is_overloaded

    def flush_view(self):
        pass

    def send_view(self, payload, is_lazy):
        self.told = decoded(payload, ReportedView)

    def on_routes(self, routes):
        self.routes = routes

    def on_health(self, unfit, suspected):
        self.unfit = unfit
        self.suspected += suspected

    # Methods for the test scripts.

    @property
    def demoted(self):
        return "".join(filter(self.told.state.is_demoted, self.nodes))

    def merge_view(self, peer, epochs=(), *, without=(), layout=None, **fields):
        """Receive a peer's report, which agrees with this node's except as given."""
        own = self.told.state
        state = RoutingState(own.epochs | dict(epochs), layout or own.layout, own.buckets)
        reached = tuple(node for node in self.nodes if node not in (peer, *without))
        self.on_peer_view(
            peer, encode(msgspec.structs.replace(ReportedView(state, True, reached, (), False, ""), **fields))
        )

    def agree(self):
        for peer in self.linked() * 2:
            self.merge_view(peer, without=self.down)
        return self

    def see(self, down="", mark=1):
        self.down = set(down)
        self.takeover.on_view(view_of(self.nodes, down, mark))
        for node in down:
            self.peers.on_down(node, "closed")

    def begin_update(self):
        self.in_flight.append(FakePendingBatch(self.routes, columns.Batch()))
        return self.in_flight[-1]

    async def tick(self, milliseconds=50):
        for _ in range(milliseconds // 50):
            await pass_ms(50)
            self.takeover.on_tick(now_ns())


async def healthy(nodes="abc"):
    node = Scripted(nodes).agree().agree()
    await node.tick(2100)
    assert not (node.demoted)
    assert not (node.routes.earlier)
    return node


@pytest.mark.parametrize(
    ("nodes", "overdue", "silent", "is_demoted"),
    [
        ("abc", "b", "", True),
        ("abc", "b", "c", False),
        ("abcd", "bc", "", False),
        ("bcd", "b", "", False),
        (["a", "b", "b~2", "c"], ["b", "b~2"], "", True),
        (["a", "a~2", "a~3", "b", "c"], "bc", "", False),
    ],
)
@in_virtual_time
async def test_only_a_member_with_a_majority_of_nodes_demotes_overdue_peers(
    nodes, overdue, silent, is_demoted
):
    node = await healthy(nodes)
    node.overdue, node.silent = list(overdue), set(silent)
    await node.tick()
    assert ("abandon_unneeded", node.overdue, now_ns() - 400 * MS) in node.events
    await node.tick()
    assert node.demoted == "".join(sorted(node.suspected)) == "".join(overdue) * is_demoted
    assert node.unfit == node.routes.avoided == node.health.demoted_nodes == set(node.suspected)
    assert not {*overdue} & {*node.told.reached}
    node.overdue = []
    await node.tick()
    assert node.told.reached == tuple(node.linked())


@pytest.mark.parametrize("own_fault", ["none", "stall", "stall before a tick", "demoted"])
@in_virtual_time
async def test_a_lost_link_demotes_its_peer_at_once_unless_this_node_may_be_at_fault(own_fault):
    node = await healthy()
    await pass_ms(151 if "stall" in own_fault else 150)
    if own_fault == "stall before a tick":
        await node.tick(2050)
    if own_fault == "demoted":
        node.merge_view("c", {"a": 3})
    node.see(down="b")
    assert ("b" in node.demoted) == (own_fault == "none") == (not node.routes.inputs.missing)
    assert node.routes.indirect == {"b"}
    await node.tick(2050)
    assert ("b" in node.demoted) == (own_fault == "none")
    await node.tick()
    assert node.takeover.reasons()["b"] == "it is down"


@in_virtual_time
async def test_node_that_no_peer_reaches_is_demoted_at_once_and_that_is_persisted(caplog):
    caplog.set_level(logging.INFO, "sadik.members")
    node = Scripted(down="b").agree()
    assert decoded(node.stored[EPOCHS], RoutingState).epochs == {"a": 2, "b": 1}
    assert caplog.messages == ["node a coordinates its keys again", "node b is demoted"]


@in_virtual_time
async def test_a_minority_waits_for_missing_nodes_only_shortly_after_its_first_link():
    node = Scripted("abcde", down="bcde")
    assert not node.routes.inputs.missing
    await node.tick(1000)
    assert node.demoted == "a"
    node.see(down="cde")
    await node.agree().tick(2050)
    node.see(down="cde")
    assert node.routes.inputs.missing == {*"cde"}
    await node.tick()
    assert not (node.routes.inputs.missing)
    assert not (node.demoted)


@pytest.mark.parametrize(
    ("view", "returns"),
    [
        ({}, True),
        ({"without": "a"}, False),
        ({"reached": ("a", "b", "d")}, False),
        ({"layout": 2}, False),
        ({"layout": 2, "epochs": {"c": 1}}, True),
        ({"hinted": ("a",)}, False),
        ({"hinted": ("b",)}, True),
        ({"hinted": ("a",), "epochs": {"b": 1}}, False),
        ({"hinted": ("a",), "epochs": {"b": 1, "c": 1}}, True),
    ],
)
@in_virtual_time
async def test_starting_node_returns_once_it_is_connected_and_either_up_to_date_or_needed(view, returns):
    node = Scripted(down="bc")
    assert node.takeover.reasons() == {"a": STARTING}
    node.down.clear()
    node.merge_view("b")
    node.merge_view("c", **view)
    node.see()
    assert ("a" not in node.demoted) == returns


@pytest.mark.parametrize("setback", ["none", "stall", "trouble", "incomplete"])
@in_virtual_time
async def test_a_suspected_node_returns_after_a_healthy_second(setback):
    node = await healthy(["a", "b", "b~2", "c"])
    assert ("probe",) not in node.events
    node.merge_view("c", {"a": 4, "b": 1, "b~2": 1})
    assert (node.told.state.epochs["a"], node.told.reason, node.events.count(("probe",))) == (5, SUSPECTED, 1)
    assert "a" not in node.routes.avoided
    node.takeover.is_complete = lambda: setback != "incomplete"
    node.health.reason = "full" * (setback == "trouble")
    await (pass_ms if setback == "stall" else node.tick)(200)
    node.health.reason = ""
    await node.tick(750)
    assert "a" in node.demoted
    await node.tick()
    assert ("a" in node.demoted) == bool(node.told.reason) == (setback != "none")


@in_virtual_time
async def test_a_relapse_counts_from_the_latest_return():
    node = await healthy()
    await pass_ms(64_000)
    await node.tick()
    for epoch, demoted in ((3, ""), (5, "a")):
        node.merge_view("b", {"a": epoch})
        await node.tick(1000)
        assert node.demoted == demoted


@pytest.mark.parametrize("cause", ["stopping", "trouble", "overload"])
@in_virtual_time
async def test_node_drains_its_updates_before_it_demotes_itself(cause):
    node = await healthy()
    update, health = node.begin_update(), node.health
    node.is_overloaded, health.is_stopping = cause == "overload", cause == "stopping"
    if node.is_overloaded:
        await node.tick()
    else:
        health.reason, health.write_error = cause, "full" if cause == "trouble" else None
        health.on_change()
    assert (node.routes.holds_updates, node.demoted, node.told.is_degraded) == (True, "", cause == "trouble")
    update.tally.waiting = 0
    await pass_ms(4)
    assert (node.routes.holds_updates, node.demoted, node.told.is_degraded) == (
        False,
        "a",
        cause != "overload",
    )
    assert node.takeover.reasons() == {"a": health.reason or OVERLOADED}
    assert health.degraded_nodes == {*"a" * (cause != "overload")}
    health.reason = "another text"
    health.on_change()
    assert node.told.reason == (health.reason if node.is_overloaded else cause)


@pytest.mark.parametrize(("nodes", "demoted"), [("a", ""), ("abc", "a")])
@in_virtual_time
async def test_idle_node_demotes_itself_at_once_unless_it_is_alone(nodes, demoted):
    node = await healthy(nodes)
    assert bool(node.told.state.epochs) == bool(demoted)
    node.begin_update().tally.waiting, node.health.reason = 0, "full"
    node.health.on_change()
    assert node.demoted == demoted
    node.takeover.on_view(view_of("a"))
    assert not node.demoted


@pytest.mark.parametrize("is_ahead", [True, False])
@in_virtual_time
async def test_a_demoted_node_holds_its_updates_while_a_peer_has_another_layout(is_ahead):
    node = await healthy()
    node.health.reason = "full"
    node.health.on_change()
    node.merge_view("b", {"b": 1, "c": 1})
    node.agree()
    assert (node.demoted, node.routes.holds_updates) == ("abc", False)
    if is_ahead:
        node.see(mark=2)
    node.merge_view("b", layout=2)
    await node.tick(5000)
    assert node.routes.holds_updates
    node.see(mark=2)
    assert not node.agree().routes.holds_updates


@pytest.mark.parametrize("knows_of_return", [True, False])
@in_virtual_time
async def test_a_node_holds_its_updates_until_a_peer_that_has_returned_concurrently_agrees(knows_of_return):
    node = await healthy()
    node.merge_view("b", {"a": 1, "b": 1, "c": 1})
    node.agree()
    assert node.demoted == "bc"
    if knows_of_return:
        node.merge_view("b")
    else:
        node.health.reason = "full"
        node.health.on_change()
        node.agree().health.reason = ""
        node.health.on_change()
    node.merge_view("b", {"b": 2}, is_drained=False)
    assert (node.demoted, node.routes.holds_updates) == ("c", not knows_of_return)
    assert not node.agree().routes.holds_updates


@in_virtual_time
async def test_gained_keys_wait_for_a_lagging_peer_until_it_is_demoted():
    node = await healthy()
    update = node.begin_update()
    node.see(mark=2)
    assert (node.told.is_drained, update.held_runs, node.routes.disagreeing) == (False, None, {*"bc"})
    update.tally.waiting = 0
    node.merge_view("b")
    node.merge_view("c", is_drained=False)
    await node.tick(2050)
    assert (len(node.routes.earlier) > 0, node.touched.is_recording, node.demoted) == (True, True, "")
    await node.tick()
    assert (node.demoted, node.told.is_drained) == ("c", True)
    node.merge_view("b")
    await node.tick(100)
    assert node.routes.earlier, "a demoted peer gets a moment, too"
    await node.tick()
    assert not node.routes.earlier


@in_virtual_time
async def test_gained_keys_do_not_wait_for_a_demoted_peer_that_is_silent():
    node = await healthy()
    node.merge_view("b", {"c": 1})
    node.begin_update().tally.waiting, node.silent = 0, {"c"}
    node.see(mark=2)
    assert node.told.is_drained
    node.merge_view("b")
    assert not node.routes.earlier


@pytest.mark.parametrize("is_demoted", [False, True])
@pytest.mark.parametrize(
    "change", [{}, {"epochs": {"a": 5}}, {"epochs": {"c": 1}}, {"layout": 2}, {"without": "c"}]
)
@in_virtual_time
async def test_updates_are_validated_after_a_demotion_and_on_any_change_while_demoted(change, is_demoted):
    node = await healthy()
    node.merge_view("b", {"a": 2 + is_demoted})
    update, node.peers.deliveries = node.agree().begin_update(), 0
    node.merge_view("b", **change)
    must_validate = bool(change and node.takeover.is_demoted_everywhere)
    assert (update.held_runs is not None) == must_validate
    assert node.peers.deliveries == (must_validate or "layout" in change)
    node.merge_view("b", **change)
    assert node.events.count(("catch_up", "b")) == ("layout" in change)


@in_virtual_time
async def test_replies_that_precede_the_report_of_a_demotion_count():
    node = await healthy()
    update = node.begin_update()
    node.peers.deliver = lambda: (setattr(update.tally, "waiting", 0), node.begin_update())
    node.merge_view("b", {"a": 3})
    assert [pending.held_runs for pending in node.in_flight] == [None, None]


@in_virtual_time
async def test_peer_that_demotes_itself_gives_its_reason_and_is_not_suspected():
    node = await healthy()
    node.waiting = ["b", "c"]
    node.merge_view("stranger", {"c": 1})
    node.merge_view("b", {"b": 1}, reason="full")
    assert (node.takeover.reasons(), node.suspected, node.told.hinted) == ({"b": "full"}, [], ("b",))
    node.merge_view("c", without="b")
    assert node.suspected == ["b"]
    node.overdue = ["b"]
    await node.tick()
    node.merge_view("c")
    assert node.takeover.reasons() == {"b": "it is not responding"}
    node.merge_view("b", reason="full")
    assert node.takeover.reasons() == {"b": "full"}


@in_virtual_time
async def test_fences_are_sent_in_reports_and_rise_with_a_new_routing_state():
    node = await healthy()
    node.events.clear()
    node.merge_view("b", fence=3, changes=4)
    node.see(mark=2)
    assert node.events == [("merge_fence", 3, 4), ("raise_fence", [])]
    assert (node.told.fence, node.told.changes) == (7, 8)


@in_virtual_time
async def test_refilling_and_unreached_nodes_count_once_each():
    node = await healthy(["a", "b", "b~2", "c", "c~2", "d"])
    node.see(down=["c", "c~2"])
    assert (node.routes.refilling, node.routes.unreached) == (set(), 0)
    for peer in ("b", "b~2"):
        node.merge_view(peer, is_refilling=True)
    node.takeover.on_refill(is_in_flight=True)
    assert (node.routes.refilling, node.routes.unreached, node.told.is_refilling) == (
        {"a", "b", "b~2"},
        1,
        True,
    )
    assert node.routes.widened(QuorumSizes(1, 1, 0, 0), 5).r == 3


@in_virtual_time
async def test_routing_state_follows_the_buckets_that_have_a_routing_mode():
    node = Scripted(kept=bucket("one"))
    digests = [node.told.state.buckets]
    for changed in (
        bucket("spread"),
        bucket("one"),
        bucket("one"),
        bucket("one", 2),
        bucket("anywhere", 2),
        bucket("spread"),
    ):
        node.by_name[b"0"] = changed
        node.takeover.on_bucket(b"0")
        digests.append(node.told.state.buckets)
    assert [*map(digests.index, digests)] == [0, 0, 2, 2, 4, 5, 0]
    assert node.routes.inputs.modes == {b"kept": RoutingMode("one")}


@pytest.mark.parametrize("event", ["deadline", "answer", "routes", "overdue", "stop"])
@in_virtual_time
async def test_a_held_command_resumes_once(event):
    node, resumed = await healthy(), []
    node.silent, node.misrouted, begun_ns = {"b"}, ["batch"], now_ns()
    node.takeover.hold(lambda: resumed.append((now_ns() - begun_ns) // MS), begun_ns + 40 * MS, "b")
    await pass_ms(10)
    if event == "answer":
        node.silent.clear()
    elif event == "routes":
        node.merge_view("c", {"b": 1})
    elif event == "overdue":
        node.overdue = ["b"]
    elif event == "stop":
        node.takeover.stop()
    await pass_ms(50)
    assert resumed == {"deadline": [40], "routes": [10], "stop": []}.get(event, [12])
    assert any(name == "on_tick" for name, *_ in node.events) == (event in ("routes", "overdue"))


@in_virtual_time
async def test_next_routes_waits_only_while_the_routes_are_current():
    node = await healthy()
    for routes, waited_ms in ((None, 0), (node.routes, 20)):
        begun_ns = now_ns()
        await node.takeover.next_routes(routes, begun_ns + 20 * MS)
        assert now_ns() - begun_ns == waited_ms * MS


@in_virtual_time
async def test_a_node_reports_only_its_own_demotion():
    node, reports = await healthy(), []
    node.takeover.on_demoted = lambda: reports.append(node.demoted)
    node.merge_view("b", {"c": 1})
    node.merge_view("b", {"a": 3})
    assert reports == ["ac"]


@in_virtual_time
async def test_report_that_arrives_while_routes_are_published_is_adopted_at_once():
    node = await healthy("abcde")

    def on_routes(routes):
        del node.on_routes
        node.on_routes(routes)
        node.merge_view("b", {"d": 1})

    node.on_routes = on_routes
    node.merge_view("b", {"c": 1})
    assert node.demoted == "cd"


@pytest.mark.parametrize("then", ["message", "tick", "demotion"])
@in_virtual_time
async def test_flood_of_reports_is_applied_in_one_step_before_it_can_matter(then):
    node = await healthy("abcde")
    for _ in range(100):
        node.merge_view("b")
    node.merge_view("b", {"c": 1})
    assert not node.demoted
    deliveries = node.peers.deliveries
    if then == "message":
        node.peers.before_next()
    elif then == "tick":
        await node.tick()
    else:
        node.merge_view("d", {"a": 3})
    assert node.demoted == ("ac" if then == "demotion" else "c")
    assert (node.peers.before_next, node.peers.deliveries) == (None, deliveries)
