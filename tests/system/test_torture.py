"""Real nodes keep the simulator's invariants under kill -9, SIGSTOP, network partitions and disk damage."""

from __future__ import annotations

import asyncio
import math
import re
import shutil
import subprocess
import sys
import time
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from sadik.sim.campaign.verdict import Verdict
from sadik.sim.checkers import Oracle, judge
from sadik.sim.history import End, Run, decode_lines
from sadik.sim.runtime.loop import run as run_simulated
from sadik.study.histories.accesses import Access
from tests.system.cluster_harness import Cluster, ClusterNode
from tests.system.torture import recording, schedule
from tests.system.torture.campaign import run_clusters
from tests.system.torture.exact_clients import Findings, Outcome, judge_counter
from tests.system.torture.network import Network
from tests.system.torture.rounds import Round
from tests.system.torture.trials import draw_plans

KILLS_PER_HOUR = 500


def torture(tmp_path: Path, *options: str) -> str:
    """Run the torture harness, and return its output."""
    command = [sys.executable, "-m", "tests.system.torture", "--data", str(tmp_path / "torture"), *options]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert result.returncode == 0, result.stdout
    return result.stdout


def kills(text: str) -> int:
    """The number of kills in the totals of a report."""
    return int(re.search(r"^faults: .*crash ([\d,]+)", text, re.MULTILINE)[1].replace(",", ""))


@pytest.mark.deep
@pytest.mark.timeout(240)
def test_a_short_torture_finds_nothing(tmp_path: Path) -> None:
    text = torture(tmp_path, "--minutes", "0.1", "--round-s", "12")
    assert "1 rounds" in text
    assert kills(text) > 0


@pytest.mark.torture
@pytest.mark.timeout(240)
def test_a_short_torture_of_a_strongly_consistent_bucket_finds_nothing(tmp_path: Path) -> None:
    text = torture(tmp_path, "--exact", "--minutes", "0.1", "--round-s", "12")
    assert "1 rounds" in text
    assert kills(text) > 0
    assert "increments under the lock" in text


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_a_short_trial_of_the_campaign_breaks_no_law(tmp_path: Path) -> None:
    text = torture(tmp_path, "--laws", "--minutes", "0.1", "--acts", "2")
    assert "0 violations" in text
    assert re.search(r"^checked: .*reads [1-9]", text, re.MULTILINE)


def test_workloads_with_the_same_keys_never_share_a_bucket():
    for plan in islice(draw_plans(1, 3, 12), 200):
        assert not [bucket for bucket in plan.buckets if {"bursts", "numbered queue"} <= {*bucket.workloads}]
        assert {name for bucket in plan.buckets for name in bucket.workloads} >= {"bursts", "numbered queue"}


@pytest.mark.torture
@pytest.mark.timeout(5400)
def test_an_hour_of_the_campaign_breaks_no_law(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = torture(tmp_path, "--laws", "--minutes", "60")
    with capsys.disabled():
        print(f"\n{text}")
    assert re.search(r"^checked: .*reads [1-9]", text, re.MULTILINE)


@pytest.mark.torture
@pytest.mark.timeout(5400)
def test_long_torture_of_a_strongly_consistent_bucket_finds_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = torture(tmp_path, "--exact", "--minutes", "60")
    with capsys.disabled():
        print(f"\n{text}")
    assert text.count("increments under the lock") >= 30


@pytest.mark.parametrize(
    ("answers", "text"),
    [
        ([("done", 0, 1, 1), ("unknown", 1, 2), ("done", 3, 4, 3)], ""),
        ([("done", 0, 1, 1), ("done", 2, 3, 1)], "twice"),
        ([("done", 0, 1, 2), ("done", 2, 3, 1)], "before a smaller number"),
        ([("refused", 0, 1), ("done", 2, 3, 2), ("unknown", 4, 5)], "too few increments"),
    ],
)
def test_counter_checker_finds_impossible_replies(answers: list[tuple[Any, ...]], text: str) -> None:
    found = [violation.text for violation in judge_counter("n", [Outcome(*answer) for answer in answers])]
    assert [text in message for message in found] == ([True] if text else [])


def test_a_stale_read_and_a_lost_increment_are_found() -> None:
    findings = Findings("r:")
    findings.accesses += [
        Access(0, "c0", b"key", "write", 0, 1, b"old"),
        Access(1, "c0", b"key", "cas", 2, math.inf, b"new", (b"old",)),
        Access(2, "c1", b"key", "read", 3, 4, seen=(b"new",)),
    ]
    findings.locked += ["c0", "c1"]
    assert findings.judge(in_file=2) == []
    findings.accesses.append(Access(3, "c1", b"key", "read", 5, 6, seen=(b"old",)))
    assert [violation.invariant for violation in findings.judge(in_file=1)] == ["linearizable", "lock"]


@pytest.mark.torture
@pytest.mark.timeout(5400)
@pytest.mark.parametrize(("nodes", "minutes"), [(3, 60), (5, 15)])
def test_long_torture_finds_nothing(
    tmp_path: Path, nodes: int, minutes: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """The target: three nodes, one hour, 500 kills."""
    text = torture(tmp_path, "--minutes", str(minutes), "--nodes", str(nodes))
    with capsys.disabled():
        print(f"\n{text}")
    assert kills(text) >= KILLS_PER_HOUR * minutes / 60


def test_a_path_stays_cut_until_the_last_network_partition_heals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two partitions may cut the same path, and the first one to heal must not reopen it."""
    blackholed: set[tuple[int, int]] = set()

    def rule(network: Network, verb: str, path: tuple[int, int]) -> None:
        assert (verb == "del") is (path in blackholed), "the system would refuse this"
        blackholed.symmetric_difference_update({path})

    monkeypatch.setattr(Network, "_rule", rule)
    network = Network(3)
    network.cut([(0, 1), (0, 2)])
    network.cut([(0, 1), (1, 0)])
    network.mend([(0, 1), (0, 2)])
    assert blackholed == {(0, 1), (1, 0)}
    network.mend([(0, 1), (1, 0)])
    assert not blackholed
    network.cut([(0, 1)])
    network.cut([(0, 1)])
    network.mend()
    network.mend([(0, 1)])
    assert not blackholed


class FakeNode(ClusterNode):
    """A node without a process, which answers as soon as it starts."""

    running, last_words, answered_ms = True, "", 0.0
    serves = property(lambda self: self.running)

    def start(self, *, wait: bool) -> None:
        assert not self.running
        self.running, self.answered_ms = True, 1000 * time.time()

    def kill(self) -> None:
        self.running = False

    def log_tail(self, lines: int = 0) -> str:
        return self.last_words

    pause = resume = lambda self: None


@pytest.fixture
def fake(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Round:
    """A round with data loss on three fake nodes."""
    monkeypatch.setattr(Network, "_rule", lambda *arguments: None)
    cluster, network = Cluster(tmp_path, 0), Network(3)
    network.can_split = True
    cluster.nodes = [FakeNode(name, tmp_path / name, 1, 2, 3) for name in ("n1", "n2", "n3")]
    for node in cluster.nodes:
        node.log.touch()
    return Round(cluster, network, 1, 2, "interval")


@pytest.mark.parametrize("lives", [True, False])
def test_a_node_that_is_killed_during_startup_may_have_answered(lives: bool, fake: Round) -> None:
    """A run lasts from process start to exit. Regression: Q3 treated such nodes' answers as impossible."""
    fake._machines.kill("n1")
    fake._machines.start("n1")
    fake.cluster[0].running = lives
    fake._machines.kill("n1")
    run = fake.history.runs[-1]
    assert fake.history.faults[0].start_ms < run.start_ms < fake.cluster[0].answered_ms < run.end_ms
    assert bool(fake.found) != lives


@pytest.mark.parametrize("fault", ["flip", "derived"])
@pytest.mark.parametrize("last_words", ["CorruptRecord", "KeyError"])
def test_a_node_may_exit_only_to_refuse_a_corrupted_disk(fault: str, last_words: str, fake: Round) -> None:
    asyncio.run(fake._machines.strike(fault, "n1", 0, 1))
    fake._machines.start("n1")
    fake.cluster[0].running, fake.cluster[0].last_words = False, last_words
    fake._machines.start("n1")
    assert bool(fake.found) != ((fault, last_words) == ("flip", "CorruptRecord"))


def test_nodes_are_disconnected_until_their_logs_show_a_new_link(fake: Round) -> None:
    """The nodes reconnect up to a second after a network partition has ended."""
    fake.history.runs[:] = [Run("n1", 1000)]
    fake.cluster[0].log.write_text(
        "1970-01-01T00:00:02.000Z info sadik.members node n2 is up\n"
        "1970-01-01T00:00:05.000Z info sadik.members node n2 is down: silent\n"
        "1970-01-01T00:00:07.000Z info sadik.members node n2 is up\n"
    )
    fake._read_logs()
    oracle = Oracle(fake.history)
    connected = [oracle.all_connected(at_ms, at_ms) for at_ms in (1500, 3000, 6000, 8000)]
    assert connected == [False, True, False, True]


def test_a_round_injects_every_fault_kind_and_only_one_node_loses_data(
    fake: Round, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recording, "_POLL_S", 0.5)
    fake.lanes += (schedule.CLOCKS,)
    run_simulated(fake._disturb(300))
    faults = fake.history.faults
    assert {fault.kind for fault in faults} == {
        "crash",
        "pause",
        "split",
        "derived",
        "flip",
        "wiped",
        "clock",
    }
    assert {fault.kind for fault in faults if fault.end_ms < 0} == {"flip", "clock"}
    assert len({fault.nodes for fault in faults if fault.kind in ("flip", "wiped")}) == 1
    assert sum(fault.kind == "crash" for fault in faults) > KILLS_PER_HOUR * 300 / 3600
    assert fake.history.recoveries
    assert not fake.found


class Sabotaged(Round):
    """Rolls every disk back to its state before the first request, without recording a fault."""

    async def run(self, seconds: float) -> Verdict:
        for node in self.cluster.nodes:
            shutil.copytree(node.directory, node.directory.with_name(f"{node.name}-old"))
        return await super().run(seconds)

    async def _heal(self, end: End) -> bool:
        for node in self.cluster.nodes:
            node.kill()
            node.wipe()
            shutil.copytree(node.directory.with_name(f"{node.name}-old"), node.directory)
        await asyncio.to_thread(self.cluster.start)
        return await super()._heal(end)


@pytest.mark.deep
@pytest.mark.timeout(180)
def test_an_unrecorded_data_loss_is_detected(tmp_path: Path) -> None:
    """The harness detects the loss, and keeps the history and the data directories as evidence."""
    run = partial(Sabotaged.run_cluster, network=Network(3), seed=1, nodes=3, round_s=5)
    assert not run_clusters(run, tmp_path, minutes=0.01)
    violations = (tmp_path / "cluster-0" / "round-0.txt").read_text()
    assert re.search("^D2 ", violations, re.MULTILINE)
    with open(tmp_path / "cluster-0" / "round-0.jsonl", "rb") as file:
        history = decode_lines(file)
    assert all(violation.text in violations for violation in judge(history))
    assert (tmp_path / "cluster-0" / "n3" / "log").is_dir()
