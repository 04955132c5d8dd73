"""Node failures under write load: the guarantees during the fault, and the time to converge afterwards.

Each scenario has a short form, and a full-size form that checks the target numbers (`make torture`). No
client reads the keys that are compared at the end, so read repair fixes none of them.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from sadik.kernels import versions
from sadik.storage import LogEngine
from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.cluster_load import LOST, Load, Request, missing, sample

pytestmark = pytest.mark.deep

RETURN_S = 10.0
"""The replicas may differ for this long after a node returns."""
SETTLE_S = 3.0
"""The other nodes may be slow for this long after a fault."""
RATE = 1000.0
"""Writes per second while nodes are starting, low enough for a machine with few cores."""
NO_EXCHANGE = ("--exchange-interval-ms", "0")
"""These options turn anti-entropy off, so that it cannot do the work of hinted handoff."""
MAYBE = b"may have been applied"


def heal(cluster: Cluster) -> None:
    """Resume or restart all nodes, and wait until they see each other, whatever a test left behind."""
    for node in cluster.nodes:
        if node.running:
            node.resume()
    cluster.start()
    cluster.wait_ready()


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three shared nodes; each test uses its own keys."""
    with Cluster.form(tmp_path_factory.mktemp("trio"), 3, options=NO_EXCHANGE) as cluster:
        yield cluster


@pytest.fixture
def cluster(trio: Cluster) -> Iterator[Cluster]:
    """The three nodes, healed before and after the test."""
    heal(trio)
    yield trio
    heal(trio)


def assert_only_in_flight(failed: list[Request], *, until_s: float, depth: int) -> None:
    """Assert that only requests sent before ``until_s`` failed, each with an unknown outcome."""
    late = [request for request in failed if request.began_s > until_s]
    assert not late, f"{len(late)} requests failed that were sent later: {late[:3]}"
    certain = [request for request in failed if request.reply != LOST and MAYBE not in request.reply]
    assert not certain, f"refused instead of tried elsewhere: {certain[:3]}"
    assert len(failed) <= depth, (
        f"more failed than were in flight: {Counter(failure.reply for failure in failed)}"
    )


def wait_equal(cluster: Cluster, keys: list[bytes], timeout_s: float = RETURN_S) -> float:
    """Wait until all hints are delivered and the replicas of ``keys`` are equal. Returns the elapsed
    seconds."""
    start_s = time.monotonic()
    wait_until(lambda: cluster.hints() == 0, timeout_s, "all hints are delivered")
    left_s = start_s + timeout_s - time.monotonic()
    wait_until(lambda: cluster.difference(keys) == "", left_s, "the replicas are equal")
    return time.monotonic() - start_s


def repair_all(cluster: Cluster) -> int:
    """Run anti-entropy on every node until it finds no difference. Returns the number of repaired keys."""
    repaired = 0

    def compared(node: ClusterNode) -> bool:
        nonlocal repaired
        status = node.repair()
        repaired += status["keys_repaired"]
        # A node that has just started must build its Merkle trees, and compares only those that are built.
        return not (status["partitions_unbuilt"] or status["errors"] or status["keys_compared"])

    for node in cluster.running():
        wait_until(lambda node=node: compared(node), 30, f"{node.name} finds everything equal", every_s=0.2)
    return repaired


def assert_nothing_to_repair(cluster: Cluster) -> None:
    """Assert that the replicas of all keys are already equal."""
    assert repair_all(cluster) == 0


def stored(node: ClusterNode) -> dict[bytes, int]:
    """The fingerprint of each key on the disk of a stopped node."""
    engine = LogEngine.open(str(node.directory / "log"))
    try:
        found: dict[bytes, int] = {}
        after = b""
        while page := engine.scan(after, b"\xff" * 16, 1000):
            after = page[-1].digest
            for entry in page:
                assert entry.value is not None, f"{node.name} cannot read {entry.digest.hex()}"
                # Length and bytes of the bucket, length and bytes of the key.
                key = entry.name[1 + entry.name[0] + 2 :]
                found[key] = versions.fingerprint(entry.digest, entry.value)
        return found
    finally:
        engine.close()


def differing_on_disk(cluster: Cluster) -> tuple[set[bytes], int]:
    """Stop all nodes and read their disks. Returns the keys that differ between nodes, and the key count."""
    for node in cluster.running():
        assert node.stop() == 0, node.log_tail()
    disks = [stored(node) for node in cluster.nodes]
    keys = set().union(*disks)
    return {key for key in keys if len({disk.get(key) for disk in disks}) > 1}, len(keys)


# One node dies.


@dataclass(frozen=True)
class Death:
    """The outcome of a kill -9 of a node under load, and of its restart.

    Attributes:
        load: The finished load.
        in_flight: Keys of requests that were in flight when the node died. Any replica may have missed such a
            write without a hint for it, so they are left to read repair and anti-entropy. There are at most
            ``in_flight_max``.
        returned_s: When the restarted node logged its ready line.
    """

    load: Load
    in_flight: set[bytes]
    in_flight_max: int
    returned_s: float


def kill_one_under_load(cluster: Cluster, prefix: bytes, count: int, *, depth: int) -> Death:
    """Kill the last node, and restart it after ``count`` more writes."""
    victim = cluster[2]
    with Load(cluster.nodes, prefix, connections=2, depth=depth) as load:
        load.wait_for(500)
        killed_s = time.monotonic()
        victim.kill()
        dead_s = time.monotonic()
        load.wait_for(count, 300)
    assert_only_in_flight(load.failed(), until_s=dead_s, depth=6 * depth)
    assert cluster.hints() > 0
    victim.start()
    # A reply that was already in the kernel's buffer may have been read shortly after the kill.
    in_flight = {
        request.key for request in load.requests if request.began_s <= dead_s and request.ended_s >= killed_s
    }
    return Death(load, in_flight, 6 * depth, time.monotonic())


def test_killing_one_of_three_fails_only_requests_in_flight_and_hints_repair_it(cluster: Cluster) -> None:
    """Hints alone make the three replicas equal, within seconds of the node's return."""
    death = kill_one_under_load(cluster, b"killed", 5000, depth=4)
    keys = death.load.acknowledged()
    wait_equal(cluster, sample([key for key in keys if key not in death.in_flight], 300))
    # Each key in flight may differ in two of the three replica pairs, and is counted for each.
    assert repair_all(cluster) <= 2 * death.in_flight_max
    for node in cluster.nodes:
        assert missing(node, sample(keys, 2000)) == []
        statistics = node.document("GET", "/v1/hints")
        assert statistics["stored"] == statistics["delivered"]


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_hundred_thousand_keys_written_while_one_node_is_down(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The target: the replicas are equal within ten seconds of the ready line, by every kind of check."""
    with Cluster.form(tmp_path / "cluster", 3, options=NO_EXCHANGE) as cluster:
        death = kill_one_under_load(cluster, b"killed", 100_000, depth=64)
        keys = death.load.acknowledged()
        certain = [key for key in keys if key not in death.in_flight]
        wait_equal(cluster, sample(certain, 1000), RETURN_S - (time.monotonic() - death.returned_s))
        took_s = time.monotonic() - death.returned_s
        different, count = differing_on_disk(cluster)
        assert different <= death.in_flight
        cluster.start()
        cluster.wait_ready()
        for node in cluster.nodes:
            assert missing(node, keys) == []
        repaired = repair_all(cluster)
        assert differing_on_disk(cluster) == (set(), count)
        with capsys.disabled():
            print(
                f"\n{len(keys)} acknowledged, {len(death.load.failed())} failed in flight; hints delivered "
                f"and replicas equal after {took_s:.1f} s; {count} keys on the disks, {len(different)} of "
                f"those in flight differed, and {repaired} repairs fixed them"
            )


@pytest.mark.torture
@pytest.mark.timeout(900)
def test_deaths_in_any_order_lose_nothing(tmp_path: Path) -> None:
    """The nodes are killed and restarted in rotation, and the load never pauses."""
    with Cluster.form(tmp_path / "cluster", 3, options=NO_EXCHANGE) as cluster:
        with Load(cluster.nodes, b"again", connections=2, depth=8) as load:
            for number in range(12):
                load.wait_for(2000)
                victim = cluster[number % 3]
                victim.kill()
                load.wait_for(2000)
                victim.start()
                cluster.wait_ready()
        keys = load.acknowledged()
        # The load has no rate limit and each node soon dies again, so half a million hints can remain.
        wait_equal(cluster, sample(keys, 300), timeout_s=120)
        for node in cluster.nodes:
            assert missing(node, keys) == []
        assert repair_all(cluster) <= 2 * 12 * 6 * 8
        different, count = differing_on_disk(cluster)
        assert not different
        assert count >= len(keys)


def test_rolling_restart_fails_only_what_was_in_flight(cluster: Cluster) -> None:
    """Each node in turn is stopped gracefully and started again, as for an upgrade, under load."""
    with Load(cluster.nodes, b"rolling", connections=2, depth=4, rate=RATE) as load:
        for node in cluster.nodes:
            load.wait_for(300)
            failed_before = len(load.failed())
            assert node.stop() == 0, node.log_tail()
            stopped_s = time.monotonic()
            load.wait_for(300)
            node.start()
            cluster.wait_ready()
            load.wait_for(300)
            assert_only_in_flight(load.failed()[failed_before:], until_s=stopped_s, depth=24)
    keys = load.acknowledged()
    wait_equal(cluster, sample(keys, 300))
    for node in cluster.nodes:
        assert missing(node, keys) == []


# One node is paused.


def pause_one_under_load(cluster: Cluster, prefix: bytes, pause_s: float) -> tuple[Load, float, float, float]:
    """SIGSTOP one node for ``pause_s``. Returns the load, and the times of its start, the pause and the
    resume."""
    *others, victim = cluster.nodes
    began_s = time.monotonic()
    with Load(others, prefix, connections=4, depth=1, rate=500) as load:
        load.wait_for(1000)
        victim.pause()
        paused_s = time.monotonic()
        wait_until(lambda: time.monotonic() > paused_s + pause_s, pause_s + 10, "it has stood long enough")
        victim.resume()
        resumed_s = time.monotonic()
        load.wait_for(500)
    return load, began_s, paused_s, resumed_s


def test_paused_node_slows_the_others_for_only_a_few_seconds(cluster: Cluster) -> None:
    """Its connections stay open but it does not respond. That must be enough to route around it."""
    load, began_s, paused_s, resumed_s = pause_one_under_load(cluster, b"stopped", SETTLE_S + 2)
    normal_s = load.p99_s(began_s, paused_s)
    # The target is twice the normal p99. The 50 ms minimum allows for stalls of a busy machine.
    assert load.p99_s(paused_s + SETTLE_S, resumed_s) < max(2 * normal_s, 0.05)
    assert_only_in_flight(load.failed(), until_s=paused_s + SETTLE_S, depth=100)
    keys = load.acknowledged()
    wait_equal(cluster, sample(keys, 300))
    for node in cluster.nodes:
        assert missing(node, keys) == []


@pytest.mark.torture
@pytest.mark.timeout(300)
@pytest.mark.parametrize("count", [3, 5])
def test_node_that_is_paused_for_thirty_seconds(
    tmp_path: Path, count: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """This needs an otherwise idle machine. With five nodes, some forward requests to the paused one."""
    with Cluster.form(tmp_path / "cluster", count, options=NO_EXCHANGE) as cluster:
        load, began_s, paused_s, resumed_s = pause_one_under_load(cluster, b"stopped", 30)
        normal_s = load.p99_s(began_s, paused_s)
        meanwhile_s = load.p99_s(paused_s, paused_s + SETTLE_S)
        later_s = load.p99_s(paused_s + SETTLE_S, resumed_s)
        after_s = load.p99_s(resumed_s, time.monotonic())
        took_s = wait_equal(cluster, sample(load.acknowledged(), 300))
        with capsys.disabled():
            p99s_ms = [f"{1000 * p99_s:.1f}" for p99_s in (normal_s, meanwhile_s, later_s, after_s)]
            print(
                f"\n{count} nodes: p99 in ms: normal, first 3 s, then, after it: {', '.join(p99s_ms)}; "
                f"{len(load.failed())} failed; equal {took_s:.1f} s after it went on"
            )
        assert_only_in_flight(load.failed(), until_s=paused_s + SETTLE_S, depth=100)
        assert later_s < 2 * normal_s


# Disks and zones.


def test_wiped_directory_is_refilled_by_anti_entropy(tmp_path: Path) -> None:
    """A node that has lost its disk restarts empty. No node has hints for it, and no read triggers repair."""
    interval_s = 4.0
    options = ("--exchange-interval-ms", str(int(1000 * interval_s)))
    with Cluster.form(tmp_path / "cluster", 3, options=options) as cluster:
        with Load(cluster.nodes[:2], b"wiped", depth=16) as load:
            load.wait_for(5000)
        keys = load.acknowledged()
        victim = cluster[2]
        # A write that is still in flight would become a hint.
        wait_until(lambda: victim.document("GET", "/v1/status")["keys"] >= len(keys), 30, "it has all keys")
        victim.kill()
        victim.wipe()
        victim.start()
        cluster.wait_ready()
        # The anti-entropy interval has 25 % jitter, and the others may have just started to build their
        # trees.
        wait_until(lambda: victim.document("GET", "/v1/status")["keys"] >= len(keys), 30, "all keys are back")

        def repaired() -> float:
            # The node that initiates an exchange counts the repaired keys, and any node may initiate one.
            return sum(node.metric("sadik_exchange_keys_repaired_total") for node in cluster.nodes)

        wait_until(lambda: repaired() >= len(keys), 30, "exchanges have counted all keys")
        assert_nothing_to_repair(cluster)
        assert missing(victim, keys) == []
        different, count = differing_on_disk(cluster)
        assert not different
        assert count >= len(keys)


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_wiped_directory_of_hundred_thousand_keys(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The target: one anti-entropy cycle of thirty seconds."""
    with Cluster.form(tmp_path / "cluster", 3, options=("--exchange-interval-ms", "30000")) as cluster:
        with Load(cluster.nodes, b"wiped", depth=64) as load:
            load.wait_for(100_000, 300)
        keys = load.acknowledged()
        victim = cluster[2]
        victim.kill()
        victim.wipe()
        victim.start()
        returned_s = time.monotonic()
        # With jitter, a cycle starts within 37.5 s, and then needs time to run.
        wait_until(lambda: victim.document("GET", "/v1/status")["keys"] >= len(keys), 60, "all keys are back")
        took_s = time.monotonic() - returned_s
        wait_until(lambda: cluster.difference(sample(keys, 1000)) == "", 30, "the replicas are equal")
        assert_nothing_to_repair(cluster)
        different, count = differing_on_disk(cluster)
        assert not different
        with capsys.disabled():
            print(f"\n{count} keys are back {took_s:.1f} s after the start of the empty node")


def five_nodes_in_two_zones(tmp_path: Path) -> Cluster:
    """Five nodes: n1, n3 and n5 in the east, n2 and n4 in the west."""
    return Cluster.form(tmp_path / "cluster", 5, zones=("east", "west"), options=NO_EXCHANGE)


def zone_dies_under_load(
    cluster: Cluster,
    zone: str,
    count: int,
    *,
    depth: int,
    rate: float = 0.0,
    report: Callable[[str], None] = lambda text: None,
) -> None:
    """Kill every node of a zone while the others take writes, and then restart the zone."""
    lost = [node for node in cluster.nodes if node.zone == zone]
    survivors = [node for node in cluster.nodes if node.zone != zone]
    # Even processes killed together close their connections one by one. Each loss can fail requests in
    # flight.
    in_flight = len(lost) * len(survivors) * 2 * depth
    with Load(survivors, zone.encode(), connections=2, depth=depth, rate=rate) as load:
        load.wait_for(300)
        for node in lost:
            node.pause()
        for node in lost:
            node.kill()
        dead_s = time.monotonic()
        load.wait_for(count, 300)
        sloppy = sum(node.metric("sadik_sloppy_writes_total") for node in survivors)
    assert_only_in_flight(load.failed(), until_s=dead_s, depth=in_flight)
    assert sloppy > 0
    keys = load.acknowledged()
    for node in survivors:
        # The writes that fallbacks accepted are readable, too.
        assert missing(node, sample(keys, 1000)) == []
    cluster.start()
    returned_s = time.monotonic()
    certain = [request.key for request in load.requests if request.done and request.began_s > dead_s]
    wait_equal(cluster, sample(certain, 300))
    took_s = time.monotonic() - returned_s
    cluster.wait_ready()
    repaired = repair_all(cluster)
    # Writes that were in flight when the zone died may differ, at each pair of replicas.
    assert repaired <= 2 * in_flight
    report(
        f"zone {zone}: {len(keys)} acknowledged, {len(load.failed())} failed in flight, {sloppy:.0f} sloppy; "
        f"equal {took_s:.1f} s after the return; {repaired} repairs of what was in flight"
    )
    for node in cluster.nodes:
        assert missing(node, sample(keys, 2000)) == []


@pytest.mark.timeout(180)
def test_zone_outage_stops_no_writes_and_is_repaired(tmp_path: Path) -> None:
    """Replicas span both zones, so each key survives the loss of three of five nodes, and fallbacks meet
    W."""
    with five_nodes_in_two_zones(tmp_path) as cluster:
        zone_of = {node.name: node.zone for node in cluster.nodes}
        for partition, owners in enumerate(cluster.assignment()):
            assert {zone_of[owner] for owner in owners} == {"east", "west"}, f"{partition}: {owners}"
        zone_dies_under_load(cluster, "east", 2000, depth=4, rate=RATE)


@pytest.mark.torture
@pytest.mark.timeout(900)
@pytest.mark.parametrize("zone", ["east", "west"])
def test_long_zone_outage(tmp_path: Path, zone: str, capsys: pytest.CaptureFixture[str]) -> None:
    """The cluster survives the loss of either zone, with many keys."""

    def report(text: str) -> None:
        with capsys.disabled():
            print(f"\n{text}")

    with five_nodes_in_two_zones(tmp_path) as cluster:
        zone_dies_under_load(cluster, zone, 50_000, depth=32, report=report)
