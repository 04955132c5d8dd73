"""Health problems are reported in words, the most severe first; a healthy cluster has none."""

from __future__ import annotations

import re
from typing import Any

import pytest

from sadik.api.overview.problems import HealthLimits, find_problems
from sadik.api.overview.summary import errors_of

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
LIMITS = HealthLimits(clock_offset_max_ms=500, hint_age_ms=3 * HOUR_MS, horizon_ms=240 * HOUR_MS)
NOW_MS = 1_700_000_000_000
REFUSED = "Above 500 ms, nodes reject each other's writes"
Nodes = dict[str, dict[str, Any]]


def healthy_nodes() -> Nodes:
    """Three nodes without any problem."""
    return {
        name: {
            "node": name,
            "state": "alive",
            "in_layout": True,
            "host": f"host of {name}",
            "zone": "default",
            "since_ms": NOW_MS - HOUR_MS,
            "missing": "",
            "report": {
                "version": "1.0",
                "build": "aaaa",
                "started_ms": NOW_MS - 2 * HOUR_MS,
                "open_files": 100,
                "open_files_max": 10_000,
                "is_open": False,
                "certificate_ends_ms": NOW_MS + 15 * DAY_MS,
                "clock_offset_ms": 3,
                "disk_free_bytes": 50 << 30,
                "disk_size_bytes": 100 << 30,
                "quorums": {"missed": 0, "refused": 0},
                "errors": [],
                "hints": {"owners": []},
                "status": {
                    "ready": True,
                    "trouble": "",
                    "writable": True,
                    "live_members": 3,
                    "stored_bytes": 1 << 30,
                    "corrupt_records": 0,
                },
            },
        }
        for name in ("n1", "n2", "n3")
    }


def problems_of(nodes: Nodes, waits_for: str = "") -> list[tuple[str, str]]:
    problems = find_problems(list(nodes.values()), {"waits_for": waits_for}, LIMITS, NOW_MS, replicas=3)
    assert all(problem["advice"] for problem in problems)
    return [(problem["level"], problem["text"]) for problem in problems]


def test_healthy_cluster_has_no_problems() -> None:
    assert problems_of(healthy_nodes()) == []


@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        (("status", "writable"), False, "error: Node n2 is rejecting writes after a disk failure"),
        (("quorums", "missed"), 1, "error: 1 request failed to reach a quorum in the last minute"),
        (("quorums", "refused"), 7, "error: 7 requests failed to reach a quorum in the last minute"),
        (
            ("errors",),
            errors_of([{"OOM": 1, "UNAVAILABLE": 2, "WRONGTYPE": 9, "MOVED": 9, "LOADING": 9}]),
            "error: 3 requests failed in the last minute on n2, with UNAVAILABLE and OOM",
        ),
        (
            ("status", "live_members"),
            1,
            "warning: Network partition: node n2 cannot reach 2 of the live nodes",
        ),
        (
            ("clock_offset_ms",),
            303,
            f"warning: Clock skew: n2 is 300 ms ahead of n1. {REFUSED}",
        ),
        (
            ("clock_offset_ms",),
            -600,
            f"error: Clock skew: n3 is 603 ms ahead of n2. {REFUSED}",
        ),
        (("disk_free_bytes",), 100_000_000, "warning: Node n2 is low on disk space: 0.1 GB free"),
        (
            ("status", "corrupt_records"),
            2,
            "warning: Node n2 has found 2 corrupt records: its disk may be failing",
        ),
        (
            ("hints", "owners"),
            [{"owner": "n3", "oldest_ms": NOW_MS - 2 * HOUR_MS}],
            "warning: Hints for node n3 have been pending for 120 min and expire after 180 min",
        ),
        (
            ("hints", "owners"),
            [{"owner": "n3", "oldest_ms": NOW_MS - HOUR_MS // 2}],
            "warning: Node n3 is up but is not accepting its hints",
        ),
        (
            ("open_files",),
            8100,
            "warning: Node n2 is using 8100 of its 10000 file descriptors",
        ),
        (
            ("open_files_max",),
            1024,
            "warning: Node n2 is using 100 of its 1024 file descriptors",
        ),
        (
            ("is_open",),
            True,
            "warning: Authentication is disabled on n2: anyone who can connect can read and write",
        ),
        (
            ("certificate_ends_ms",),
            NOW_MS + 14 * DAY_MS - 1,
            "warning: The certificate of n2 expires in 13 days",
        ),
        (
            ("certificate_ends_ms",),
            NOW_MS + HOUR_MS,
            "warning: The certificate of n2 expires within a day",
        ),
        (
            ("certificate_ends_ms",),
            NOW_MS,
            "error: The certificate of n2 has expired: clients and peers reject it",
        ),
        (("version",), "1.1", "warning: Nodes run different versions: 1.0 and 1.1"),
        (("build",), "bbbb", "warning: Nodes run different versions: 1.0 (build aaaa) and 1.0 (build bbbb)"),
        (
            ("status", "trouble"),
            "the disk is full: /data has 5 bytes; nothing was done",
            "warning: Node n2 is forwarding writes to other coordinators: "
            "the disk is full: /data has 5 bytes",
        ),
        (
            ("status", "ready"),
            False,
            "error: Some keys cannot be read or written through n2: too few replicas are up",
        ),
    ],
)
def test_each_problem_has_its_message(path: tuple[str, ...], value: object, expected: str) -> None:
    nodes = healthy_nodes()
    *inner, last = path
    section = nodes["n2"]["report"]
    for name in inner:
        section = section[name]
    assert last in section
    section[last] = value
    assert [f"{level}: {text}" for level, text in problems_of(nodes)] == [expected]


def test_harmless_values_are_not_reported() -> None:
    """An in-memory node has no disk, little data does not need a tenth of a large disk to be free, clocks are
    never equal, and hints may be pending for a while."""
    nodes = healthy_nodes()
    nodes["n1"]["report"] |= {"disk_free_bytes": None, "disk_size_bytes": None}
    nodes["n2"]["report"]["disk_size_bytes"] = 1000 << 30
    nodes["n2"]["report"]["clock_offset_ms"] = 200
    nodes["n1"]["report"]["started_ms"] = NOW_MS - 1000
    nodes["n1"]["report"]["version"] = "1.1"
    nodes["n3"]["report"]["hints"]["owners"] = [{"owner": "n1", "oldest_ms": NOW_MS - HOUR_MS}]
    assert problems_of(nodes) == []


def test_replicas_sharing_a_host_are_reported() -> None:
    """Three replicas need three hosts, so four nodes on three hosts are fine."""
    nodes = {name: {**node, "host": "laptop"} for name, node in healthy_nodes().items()}
    assert problems_of(nodes) == [
        ("warning", "Replicas of the same keys share a host: n1, n2 and n3 on laptop"),
    ]
    nodes = healthy_nodes()
    nodes["n3"]["host"] = nodes["n2"]["host"]
    assert problems_of(nodes) == [
        ("warning", "Replicas of the same keys share a host: n2 and n3 on host of n2"),
    ]
    nodes["n4"] = {**healthy_nodes()["n1"], "node": "n4", "host": "host of n4"}
    for node in nodes.values():
        node["report"]["status"]["live_members"] = 4
    assert problems_of(nodes) == []


def test_long_outage_is_reported_before_the_node_can_no_longer_rejoin() -> None:
    """Once tombstones that it has missed are purged, its data would resurrect deleted values."""
    nodes = healthy_nodes()
    nodes["n3"] |= {"state": "dead", "missing": "no", "report": None, "since_ms": NOW_MS - 130 * HOUR_MS}
    for name in ("n1", "n2"):
        nodes[name]["report"]["status"]["live_members"] = 2
    assert problems_of(nodes) == [
        ("warning", "Node n3 is down"),
        ("warning", "Node n3 has been down for 5 days. After 10 days it cannot rejoin with its data"),
    ]


def test_unavailable_keys_are_reported_first() -> None:
    """Two of three nodes are down: keys rank above nodes, and nodes above blocked rebalancing."""
    nodes = healthy_nodes()
    for name in ("n2", "n3"):
        nodes[name] |= {"state": "dead", "missing": f"node {name} cannot be reached", "report": None}
    nodes["n1"]["report"]["status"] |= {"ready": False, "live_members": 1}
    assert problems_of(nodes, "node n2 is down") == [
        ("error", "Some keys cannot be read or written: too few replicas are up"),
        ("warning", "Nodes n2 and n3 are down"),
        ("warning", "Rebalancing is blocked: node n2 is down"),
    ]


def test_node_that_is_up_and_gives_no_report_is_named() -> None:
    nodes = healthy_nodes()
    nodes["n3"] |= {"missing": "node n3 did not answer within 1000 ms", "report": None}
    assert problems_of(nodes) == [
        ("warning", "Node n3 is not reporting its status: node n3 did not answer within 1000 ms"),
    ]


def advised(down: dict[str, Any], leaving: tuple[str, ...] = (), **others: Any) -> list[str]:
    """The findings with their advice, while n3 and any further nodes have been down for a week."""
    nodes = healthy_nodes()
    dead = nodes["n3"] | {"state": "dead", "missing": "no", "report": None, "since_ms": NOW_MS - 7 * DAY_MS}
    nodes |= {name: dead | {"node": name} | fields for name, fields in {"n3": down, **others}.items()}
    problems = find_problems(list(nodes.values()), {"waits_for": ""}, LIMITS, NOW_MS, leaving=leaving)
    return [f"{problem['text']}. {problem['advice']}" for problem in problems]


@pytest.mark.parametrize("zone", ["default", "ams"])
def test_a_stopped_node_outside_the_layout_is_no_outage(zone: str) -> None:
    """It has left without the final step, or has never joined."""
    assert advised({"in_layout": False, "zone": zone}) == [
        "Node n3 is down and not in the layout, but still a member, which blocks bucket conversions. "
        "Run `sadik remove n3`, or restart it to join later"
    ]


def test_advice_for_a_lost_site_lists_the_remaining_steps() -> None:
    spare, site, _ = advised({"zone": "ams"}, n4={"zone": "ams", "in_layout": False})
    assert "`sadik remove n4`" in spare
    assert site.startswith("Site ams is unreachable: n3 is down or cut off")
    assert site.endswith("run `sadik leave n3`, commit, and run `sadik remove n3`")


@pytest.mark.parametrize(("zone", "text"), [("default", "Node n3 is down."), ("ams", "Site ams is")])
def test_down_node_whose_data_is_still_being_rebalanced_is_an_outage(zone: str, text: str) -> None:
    finding = advised({"in_layout": False, "zone": zone}, leaving=("n3",))[0]
    assert finding.startswith(text)
    assert re.findall(r"`(.+?)`", finding) == ["sadik remove n3"]


def test_spare_node_needs_no_quorum() -> None:
    """A member that is not in the layout yet serves no keys, so it need not be ready."""
    nodes = healthy_nodes()
    nodes["n3"]["in_layout"] = False
    nodes["n3"]["report"]["status"]["ready"] = False
    assert problems_of(nodes) == []


@pytest.mark.parametrize(
    ("reads", "writes", "expected"),
    [
        (0, 0, None),
        (1, 1, "No key can be read or written"),
        (0.2, 0.5, "Some keys cannot be read or written"),
        (0, 1, "No key can be written"),
        (0, 0.3, "Some keys cannot be written"),
        (1, 0, "No key can be read"),
        (0.5, 1, "No key can be written, and some keys cannot be read"),
    ],
)
def test_message_says_whether_reads_or_writes_of_some_or_all_keys_fail(
    reads: float, writes: float, expected: str | None
) -> None:
    """The buckets' own quorums count, not the defaults: with R=1 one replica can serve all reads."""
    nodes = healthy_nodes()
    health = {"reads_refused": reads, "writes_refused": writes}
    for node in nodes.values():
        node["report"]["health"] = health
        node["report"]["status"]["ready"] = False
    reason = "too few replicas are up"
    assert problems_of(nodes) == ([("error", f"{expected}: {reason}")] if expected else [])
    nodes["n1"]["report"]["health"] = {"reads_refused": 0, "writes_refused": 0}
    assert problems_of(nodes) == ([("error", f"{expected} through n2 and n3: {reason}")] if expected else [])


@pytest.mark.parametrize(
    ("hosts", "addresses", "texts"),
    [
        ("a b c", "a:1 b:1 c:1", []),
        ("a A 127.0.0.1", "127.0.0.1:1 127.0.0.1:2 127.0.0.1:3", []),
        (
            "a b c",
            "127.0.0.1:1 127.0.0.1:1 c:1",
            ["The Redis Cluster port of n1 and n2 is bound to loopback, so other machines cannot reach it"],
        ),
        (
            "a b c",
            "proxy:1 b:1 proxy:1",
            ["Nodes n1 and n3 advertise the same address to Redis Cluster clients: proxy:1"],
        ),
    ],
)
def test_addresses_that_redis_cluster_clients_cannot_use_are_reported(
    hosts: str, addresses: str, texts: list[str]
) -> None:
    nodes = healthy_nodes()
    for node, host, address in zip(nodes.values(), hosts.split(), addresses.split(), strict=True):
        node["peer"] = f"{host}:7381"
        node["report"] |= {"resp_cluster": address, "resp_cluster_is_local": address.startswith("127.")}
    assert problems_of(nodes) == [("warning", text) for text in texts]


def test_stopping_node_is_not_reported_as_unhealthy() -> None:
    nodes = healthy_nodes()
    nodes["n2"]["report"]["status"]["trouble"] = "the node stops"
    assert problems_of(nodes) == [("warning", "Node n2 is shutting down")]
