"""The ``sadik`` commands that inspect and change a cluster: the requests that they send, and their output."""

from __future__ import annotations

import base64
import json
import struct
from collections.abc import Iterator

import pytest

from sadik.cli import cluster
from tests.cli.scripted_node import (
    EMPTY_PLAN,
    HINTS,
    LAYOUT,
    MEMBERS,
    PLAN,
    REPAIRED,
    ScriptedNode,
    problem,
    rows,
)


def test_status_prints_one_line_per_field(sadik, scripted):
    """Nested fields and byte sizes are formatted, and no field is omitted."""
    scripted.on(
        "GET", "/v1/status", {"node": "n1", "ready": False, "stored_bytes": 3 << 20, "log": {"age_ms": None}}
    )
    assert rows(sadik("status").out) == [
        ["node", "n1"],
        ["ready", "no"],
        ["stored_bytes", "3.0", "MiB"],
        ["log.age_ms", "-"],
    ]


def test_members_shows_state_and_addresses(sadik, scripted):
    """A dead member is still listed, because a failure never removes a member."""
    scripted.on("GET", "/v1/members", MEMBERS)
    head, *lines = rows(sadik("members").out)
    assert head[:3] == ["node", "state", "layout"]
    assert lines[1][:6] == ["n2", "alive", "yes", "default", "n2", "127.0.0.1:7389"]
    assert lines[1][6:10] == ["/", "7390", "/", "7391"]
    assert " ".join(lines[3]) == "n3 is dead: restart it or, if it is lost, run `sadik remove n3`"
    # Addresses on different hosts are printed in full.
    assert lines[2][:3] == ["n3", "dead", "no"]
    assert "10.0.0.3:7379" in lines[2]


def test_doctor_prints_problems_with_advice(sadik, scripted):
    """It exits with 1 if there is any problem, and its findings are also available as JSON."""
    node_down = {"level": "warning", "text": "Node n2 is down", "advice": "Start it again"}
    healthy = {"troubles": [], "nodes": [{}, {}, {}]}
    scripted.on("GET", "/v1/overview", healthy, {**healthy, "troubles": [node_down]})
    assert sadik("doctor") == (0, "no problems found on 3 nodes\n", "")
    assert sadik("doctor") == (1, "warning: Node n2 is down\n  Start it again\n", "")
    result = sadik("--json", "doctor")
    assert (result.code, json.loads(result.out)) == (1, {"troubles": [node_down]})


def test_can_stop_says_yes_or_why_not(sadik, scripted):
    """The exit code gives the answer too. The node name is URL-encoded."""
    answer = problem(503, "UNAVAILABLE", "node n1 must not stop now: n3 is down", outcome="refused")
    scripted.on("GET", "/v1/can-stop", {"node": "n1", "can_stop": True}, answer)
    assert sadik("can-stop", "n 1") == (0, "n 1 can be stopped\n", "")
    assert scripted.asked[0].path == "/v1/can-stop?node=n+1"
    assert sadik("can-stop", "n1") == (1, "", "sadik: node n1 must not stop now: n3 is down\n")


def test_ring_shows_load_against_capacity(sadik, scripted):
    """A node's actual share of all replicas is shown next to the share that its capacity calls for."""
    scripted.on("GET", "/v1/layout", LAYOUT)
    lines = sadik("ring").out.splitlines()
    assert lines[0] == "layout 2: 4 partitions, each on 2 of 3 nodes"
    words = rows("\n".join(lines))
    assert words[2][:9] == ["n1", "yes", "default", "n1", "100", "3", "2", "37.5%", "25.0%"]
    assert words[4][:2] == ["n3", "no"]
    assert lines[5] == "planned: weight n1: capacity 50"


def test_layout_of_an_older_node_is_shown(sadik, scripted):
    """A field that the node does not send is shown as missing and causes no error."""
    layout = {"version": 1, "partitions": 64, "nodes": [{"node": "amber", "partitions": 64}]}
    scripted.on("GET", "/v1/layout", layout)
    result = sadik("ring")
    assert result.code == 0
    assert "amber" in result.out


def test_ring_of_a_partition_names_its_nodes_in_order(sadik, scripted):
    """The nodes are in the order of the preference list, not of the node table."""
    scripted.on("GET", "/v1/layout", LAYOUT)
    assert [line[:3] for line in rows(sadik("ring", "--partition", "3").out)[1:]] == [
        ["1", "n3", "no"],
        ["2", "n2", "yes"],
    ]
    result = sadik("ring", "--partition", "4")
    assert (result.code, "out of range: expected 0 to 3" in result.err) == (2, True)


def test_plan_shows_before_after_bytes_and_unmet_constraints(sadik, scripted):
    """The output has everything that an operator needs to decide, and the command that commits."""
    scripted.on("GET", "/v1/layout/plan", PLAN)
    result = sadik("plan")
    lines = result.out.splitlines()
    assert lines[:2] == ["planned: join n4", "planned: replace n3 with n5"]
    words = rows(result.out)
    assert ["n1", "3", "2", "-1", "0", "0", "B"] in words
    assert ["n4", "0", "4", "+4", "4", "3.0", "MiB"] in words
    assert "constraint not met: 2 replicas of a partition may be on only 1 zones, of 2 there are" in lines
    assert lines[-1] == "4 replicas to move, 3.0 MiB. Commit it: sadik commit 3"


def test_plan_changes_the_placement_and_shows_the_chance_of_loss(sadik, scripted):
    change = {"action": "placement", "placement": "copysets", "vnodes": 2}
    loss = {"before": {"dead": 2, "chance": 0.217}, "after": {"dead": 2, "chance": 0.004926}}
    scripted.on("POST", "/v1/layout/stage", {**PLAN, "changes": [{**change, "node": ""}], "loss": loss})
    lines = sadik("plan", "--placement", "copysets", "--vnodes", "2").out.splitlines()
    assert lines[0] == "planned: placement copysets with 2 vnodes"
    assert "chance of loss with 2 dead nodes: 0.493% (now 21.7%)" in lines
    assert sadik("plan", "--revert", "--vnodes", "2").code == 2


def test_ring_lists_the_tokens_with_their_ranges(sadik, scripted):
    tokens, owners = struct.pack("<2Q", 1 << 62, 1 << 63), struct.pack("<2H", 1, 0)
    empty = {"version": 2, "placement": "balanced", "nodes": ["n1", "n2"], "tokens": "", "owners": ""}
    ring = {"tokens": base64.b64encode(tokens).decode(), "owners": base64.b64encode(owners).decode()}
    scripted.on("GET", "/v1/layout/tokens", empty | ring, empty)
    assert rows(sadik("ring", "--tokens").out)[1:] == [
        ["4000000000000000", "75.0000%", "n2"],
        ["8000000000000000", "25.0000%", "n1"],
    ]
    assert "layout 2 has no tokens; its placement is balanced" in sadik("ring", "--tokens").err


def test_plan_that_cannot_be_committed_says_why(sadik, scripted):
    """No estimate of the data to move is printed, because it is unknown."""
    scripted.on("GET", "/v1/layout/plan", {**PLAN, "refusal": "the data of layout 2 is still moving"})
    assert sadik("plan").out.splitlines() == [
        "planned: join n4",
        "planned: replace n3 with n5",
        "This cannot be committed: the data of layout 2 is still moving",
    ]


def test_plan_shows_its_estimated_duration_and_the_rebalancing_in_progress(sadik, scripted):
    """The rebalancing in progress is shown even if nothing is staged."""
    in_progress = "layout 2 is being copied"
    scripted.on(
        "GET",
        "/v1/layout/plan",
        {**PLAN, "duration_ms": 61_000, "under_way": in_progress},
        {**EMPTY_PLAN, "duration_ms": None, "under_way": in_progress},
    )
    lines = sadik("plan").out.splitlines()
    assert (lines[0], lines[-1]) == (
        f"in progress: {in_progress}",
        "4 replicas to move, 3.0 MiB, about 1m 1s. Commit it: sadik commit 3",
    )
    assert sadik("plan").out.splitlines()[0] == f"in progress: {in_progress}"


def test_revert_discards_staged_changes(sadik, scripted):
    scripted.on("DELETE", "/v1/layout/stage", EMPTY_PLAN)
    assert sadik("plan", "--revert").out.startswith("Nothing is planned.")
    assert sadik("plan", "--force").code == 2


@pytest.mark.parametrize(
    ("arguments", "change"),
    [
        (["join", "n4"], {"action": "join", "node": "n4"}),
        (["join", "n4", "--capacity", "50"], {"action": "join", "node": "n4", "capacity": 50}),
        (["join", "n4", "--replaces", "n3"], {"action": "replace", "node": "n3", "with": "n4"}),
        (["replace", "n3", "n4"], {"action": "replace", "node": "n3", "with": "n4"}),
        (["leave", "n3"], {"action": "leave", "node": "n3"}),
        (["weight", "n3", "250"], {"action": "weight", "node": "n3", "capacity": 250}),
    ],
)
def test_staging_sends_the_change_and_shows_the_plan(sadik, scripted, arguments, change):
    """The operator sees the effect of every staged change."""
    scripted.on("POST", "/v1/layout/stage", PLAN)
    result = sadik(*arguments)
    assert scripted.asked[0].json() == change
    assert result.out.splitlines()[-1].endswith("sadik commit 3")


@pytest.mark.parametrize("action", ["join", "leave"])
def test_several_nodes_are_staged_together(sadik, scripted, action):
    """A cluster's first commit includes all its nodes. If one is refused, the error lists what was staged."""
    refused = problem(404, "NOTFOUND", "no such member")
    scripted.on("POST", "/v1/layout/stage", PLAN, PLAN, PLAN, PLAN, refused)
    result = sadik(action, "db1", "db2", "db3")
    assert [request.json() for request in scripted.asked] == [
        {"action": action, "node": node} for node in ("db1", "db2", "db3")
    ]
    assert result.out.count("sadik commit 3") == 1
    result = sadik(action, "db1", "db2", "db3")
    assert (
        result.err == "sadik: the change for db1 was planned, but the change for db2 failed: no such member\n"
    )


def test_plan_is_committed_by_its_name(sadik, scripted):
    """The bare version number, as in earlier releases, commits whatever is staged at that time."""
    scripted.on("GET", "/v1/layout/plan", {**PLAN, "name": "3-5f2c1a"})
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    assert sadik("plan").out.splitlines()[-1].endswith("Commit it: sadik commit 3-5f2c1a")
    assert sadik("commit", "3-5f2c1a").code == 0
    assert scripted.asked[-1].json() == {"version": 3, "force": False, "plan": "3-5f2c1a"}
    for wrong in ("0", "3-", "-1", "x", "3-xyz"):
        assert sadik("commit", "--", wrong).code == 2


def test_commit_sends_the_version_that_was_reviewed(sadik, scripted):
    """If the plan has changed since the operator saw it, the commit must fail."""
    scripted.on("POST", "/v1/layout/commit", LAYOUT, problem(409, "ERR", "the next version is 4"))
    result = sadik("commit", "2")
    assert scripted.asked[0].json() == {"version": 2, "force": False}
    assert result.out.startswith("layout 2:")
    assert result.err == ""
    assert sadik("commit", "2") == (1, "", "sadik: the next version is 4\n")


def test_forced_commit_proceeds_with_a_warning(sadik, scripted):
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    result = sadik("commit", "2", "--force")
    assert scripted.asked[0].json() == {"version": 2, "force": True}
    assert result.err == "warning: committing without asking for a majority\n"


def test_final_leave_applies_to_the_contacted_node(sadik, scripted):
    scripted.on("POST", "/v1/leave", MEMBERS)
    result = sadik("leave", "--final")
    assert (result.code, scripted.asked[0].json()) == (0, {})
    assert "n2" in result.out


def test_remove_ends_the_membership_of_a_dead_node(sadik, scripted):
    """The cluster decides whether the removal is allowed."""
    answer = problem(409, "CONFLICT", "the layout has node n3", outcome="refused")
    scripted.on("POST", "/v1/members/remove", MEMBERS, answer)
    result = sadik("remove", "n3")
    assert (result.code, scripted.asked[0].json()) == (0, {"node": "n3"})
    assert "n2" in result.out
    assert sadik("remove", "n3") == (1, "", "sadik: the layout has node n3\n")
    scripted.on("POST", "/v1/members/remove", MEMBERS, MEMBERS, answer)
    result = sadik("remove", "n5", "n4", "n3")
    assert result == (1, "", "sadik: removed n5, n4, but not n3: the layout has node n3\n")


def test_hints_lists_target_nodes_and_totals(sadik, scripted):
    """The totals must add up: stored = delivered + expired + dropped + present."""
    scripted.on("GET", "/v1/hints", HINTS)
    result = sadik("hints")
    assert rows(result.out)[1][:4] == ["n3", "1,200", "337.6", "KiB"]
    last = "1,200 hints now; since startup: 1,500 stored, 299 delivered, 1 expired, 0 dropped"
    assert result.out.splitlines()[-1] == last


def test_waiting_for_hints_returns_when_none_is_left(sadik, scripted):
    """Otherwise it fails, so that a script can rely on it."""
    done = {**HINTS, "owners": [], "delivered": 1499}
    scripted.on("GET", "/v1/hints", HINTS)
    scripted.on("POST", "/v1/hints/wait", done, problem(503, "UNAVAILABLE", "not all", outcome="refused"))
    result = sadik("hints", "--wait", "--timeout-ms", "5000")
    assert scripted.asked[1].json() == {"timeout_ms": 5000}
    assert (result.code, result.out.startswith("no hints now;")) == (0, True)
    assert sadik("hints", "--wait") == (1, "", "sadik: not all\n")


def test_waiting_for_hints_fails_if_hints_expired_or_were_dropped(sadik, scripted):
    """No hint is left, but the target node still lacks their writes."""
    scripted.on("GET", "/v1/hints", HINTS)
    scripted.on(
        "POST", "/v1/hints/wait", {**HINTS, "owners": [], "delivered": 1496, "expired": 3, "dropped": 1}
    )
    result = sadik("hints", "--wait")
    assert result.code == 1
    assert result.err == "3 hints dropped: run `sadik repair`, which replicates their writes\n"


@pytest.fixture
def other() -> Iterator[ScriptedNode]:
    """A second node."""
    node = ScriptedNode()
    yield node
    node.close()


def test_hints_all_queries_every_live_node(sadik, scripted, other):
    """A dead node is not queried; the other nodes hold the hints for it."""
    addresses = (scripted.address, other.address, "127.0.0.1:1")
    members = [{**member, "http": http} for member, http in zip(MEMBERS["members"], addresses, strict=True)]
    scripted.on("GET", "/v1/members", {"members": members})
    scripted.on("GET", "/v1/hints", {**HINTS, "owners": []})
    other.on("GET", "/v1/hints", HINTS)
    lines = sadik("hints", "--all").out.splitlines()
    assert (lines[0], lines[1][:8], lines[2]) == ("n1:", "no hints", "n2:")
    assert rows("\n".join(lines))[4][:2] == ["n3", "1,200"]
    nodes = json.loads(sadik("hints", "--all", "--json").out)["nodes"]
    assert [(node["node"], len(node["owners"])) for node in nodes] == [("n1", 0), ("n2", 1)]
    members[1]["http"] = ""
    result = sadik("hints", "--all")
    assert (result.code, result.out) == (1, "")
    assert "the HTTP address of n2 is unknown" in result.err


def test_hints_all_fails_if_two_members_advertise_the_same_address(sadik, scripted):
    members = [{**member, "http": scripted.address} for member in MEMBERS["members"]]
    scripted.on("GET", "/v1/members", {"members": members})
    scripted.on("GET", "/v1/hints", HINTS)
    result = sadik("hints", "--all")
    assert (result.code, result.out) == (1, "")
    assert f"n1 and n2 have the same HTTP address, {scripted.address}" in " ".join(result.err.split())


def test_repair_polls_until_done_and_prints_the_result(sadik, scripted):
    running = {**REPAIRED, "running": True, "partitions_done": 3}
    scripted.on("POST", "/v1/repair", running)
    scripted.on("GET", "/v1/repair", {**running, "partitions_done": 500}, REPAIRED)
    result = sadik("repair")
    assert [(request.method, request.body) for request in scripted.asked] == [
        ("POST", b'{"partition": null}'),
        ("GET", b""),
        ("GET", b""),
    ]
    summary = "1,024 of 1,024 comparisons done: 1,000,000 keys compared, 17 repaired, 63.5 KiB sent\n"
    assert result == (0, summary, "")


def test_repair_of_one_partition_with_errors_exits_with_1(sadik, scripted):
    """Partitions that could not be compared are not reported as repaired."""
    failed = {**REPAIRED, "errors": ["n2: the link broke"], "partitions_unbuilt": 3}
    scripted.on("POST", "/v1/repair", failed)
    result = sadik("repair", "--partition", "7", "--json")
    assert scripted.asked[0].json() == {"partition": 7}
    assert (result.code, json.loads(result.out)) == (1, failed)
    assert sadik("repair").out.splitlines()[1:] == [
        "3 partitions not compared: their Merkle trees are not built yet",
        "error: n2: the link broke",
    ]


def test_repair_waits_for_trees_that_are_being_built(sadik, scripted, monkeypatch):
    """Regression: right after a start, repair compared nothing and exited with 0.

    Now it retries until all partitions are compared, or reports those that were not.
    """
    monkeypatch.setattr(cluster, "_POLL_S", 0.001)
    early = {**REPAIRED, "partitions_unbuilt": 1024, "keys_compared": 0, "keys_repaired": 1, "bytes": 10}
    scripted.on("POST", "/v1/repair", early, {**early, "partitions_unbuilt": 7}, REPAIRED)
    result = sadik("repair")
    assert result.code == 0
    assert result.out.startswith("1,024 of 1,024 comparisons done: 1,000,000 keys compared, 19 repaired")
    assert result.err == "waiting until the Merkle trees of 1,024 partitions are built\n"
    monkeypatch.setattr(cluster, "_BUILD_TIMEOUT_S", 0.0)
    scripted.on("POST", "/v1/repair", early)
    result = sadik("repair")
    assert (result.code, "1,024 partitions not compared" in result.out) == (1, True)


def test_partition_that_the_node_does_not_hold_is_not_reported_as_repaired(sadik, scripted, other):
    """With --all, it is enough that one node has something to compare."""
    scripted.on("POST", "/v1/repair", {**REPAIRED, "partitions_total": 0, "partitions_done": 0})
    other.on("POST", "/v1/repair", {**REPAIRED, "partitions_total": 2, "partitions_done": 2})
    result = sadik("repair", "--partition", "7")
    assert (result.code, result.err) == (
        1,
        "this node has nothing to compare in partition 7; use --all to repair on every node\n",
    )
    members = [{**MEMBERS["members"][0], "http": node.address} for node in (scripted, other)]
    members[1]["node"] = "n2"
    scripted.on("GET", "/v1/members", {"members": members})
    result = sadik("repair", "--partition", "7", "--all")
    assert (result.code, result.out.splitlines()[2][:3], other.asked[0].json()) == (
        0,
        "n2:",
        {"partition": 7},
    )


@pytest.mark.parametrize(
    ("error", "times", "code", "rounds"),
    [
        ("n2: node n2 cannot be reached", 2, 0, 3),
        ("n2~2: is down", 1, 0, 2),
        ("n2: is down", 99, 1, 6),
        ("n3: is down", 1, 1, 1),
        ("n2: the disk is full", 1, 1, 1),
    ],
)
def test_repair_of_all_waits_for_the_links_of_a_node_that_has_just_started(
    sadik, scripted, other, monkeypatch, error, times, code, rounds
):
    monkeypatch.setattr(cluster, "_REPAIR_PAUSES", cluster.Backoff(1, 1))
    nodes = {"n1": scripted, "n2": other}
    members = [{**MEMBERS["members"][0], "node": name, "http": node.address} for name, node in nodes.items()]
    scripted.on("GET", "/v1/members", {"members": members})
    scripted.on("POST", "/v1/repair", *[{**REPAIRED, "errors": [error]}] * times, REPAIRED)
    other.on("POST", "/v1/repair", REPAIRED)
    assert sadik("repair", "--all").code == code
    assert [request.method for request in scripted.asked].count("POST") == rounds
