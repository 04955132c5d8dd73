"""Real nodes under kill -9, SIGSTOP, splits and damaged disks keep what the simulator checks."""

from __future__ import annotations

import asyncio
import itertools
import math
import random
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from sadik.sim.checkers import judge
from sadik.sim.history import End, Fault, History, decode_lines
from sadik.study.histories.accesses import Access
from tests.system.torture import nemesis
from tests.system.torture.campaign import Torture
from tests.system.torture.exact_clients import Findings, Outcome, judge_counter
from tests.system.torture.network import Network
from tests.system.torture.rounds import Result, Round

KILLS_PER_HOUR = 500


def torture(tmp_path: Path, *options: str) -> str:
    """Run it; what it has printed."""
    command = [sys.executable, "-m", "tests.system.torture", "--data", str(tmp_path / "torture"), *options]
    ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert ended.returncode == 0, ended.stdout
    return ended.stdout


@pytest.mark.deep
@pytest.mark.timeout(240)
def test_a_short_torture_finds_nothing(tmp_path: Path) -> None:
    text = torture(tmp_path, "--minutes", "0.1", "--round-s", "12")
    assert "1 rounds" in text
    assert " 0 kill -9" not in text


@pytest.mark.deep
@pytest.mark.timeout(240)
def test_a_short_torture_of_an_exact_bucket_finds_nothing(tmp_path: Path) -> None:
    text = torture(tmp_path, "--exact", "--minutes", "0.1", "--round-s", "12")
    assert "1 rounds" in text
    assert " 0 kill -9" not in text
    assert "increments under the lock" in text


@pytest.mark.deep
@pytest.mark.timeout(600)
def test_a_short_trial_of_the_campaign_breaks_no_law(tmp_path: Path) -> None:
    text = torture(tmp_path, "--laws", "--minutes", "0.1", "--acts", "2")
    assert "0 violations" in text
    assert "checked: reads" in text


@pytest.mark.torture
@pytest.mark.timeout(5400)
def test_an_hour_of_the_campaign_breaks_no_law(tmp_path: Path) -> None:
    assert "checked: reads" in torture(tmp_path, "--laws", "--minutes", "60")


@pytest.mark.torture
@pytest.mark.timeout(5400)
def test_long_torture_of_an_exact_bucket_finds_nothing(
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
def test_wrong_numbers_of_a_counter_are_found(answers: list[tuple[Any, ...]], text: str) -> None:
    found = [one.text for one in judge_counter("n", [Outcome(*answer) for answer in answers])]
    assert [text in one for one in found] == ([True] if text else [])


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
    assert [one.invariant for one in findings.judge(in_file=1)] == ["linearizable", "lock"]


@pytest.mark.torture
@pytest.mark.timeout(5400)
@pytest.mark.parametrize(("nodes", "minutes"), [(3, 60), (5, 15)])
def test_long_torture_finds_nothing(
    tmp_path: Path, nodes: int, minutes: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """The bar: three nodes, an hour, 500 kills."""
    text = torture(tmp_path, "--minutes", str(minutes), "--nodes", str(nodes))
    with capsys.disabled():
        print(f"\n{text}")
    kills = sum(int(line.split(": ")[1].split()[0]) for line in text.splitlines() if " kill -9, " in line)
    assert kills >= KILLS_PER_HOUR * minutes / 60


def test_a_path_is_cut_until_the_last_split_is_over(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two splits may cut the same path, and the first one to end must not open it."""
    silent: set[tuple[int, int]] = set()

    def rule(network: Network, verb: str, path: tuple[int, int]) -> None:
        assert (verb == "del") is (path in silent), "the system would refuse this"
        silent.symmetric_difference_update({path})

    monkeypatch.setattr(Network, "_rule", rule)
    network = Network(3)
    network.cut([(0, 1), (0, 2)])
    network.cut([(0, 1), (1, 0)])
    network.mend([(0, 1), (0, 2)])
    assert silent == {(0, 1), (1, 0)}
    network.mend([(0, 1), (1, 0)])
    assert not silent
    network.cut([(0, 1)])
    network.cut([(0, 1)])
    network.mend()
    network.mend([(0, 1)])
    assert not silent


class Blinking:
    """A node that answers a while before anybody reads that it serves."""

    name = "n1"
    running = serves = False

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms = now_ms
        self.answered_ms = 0.0

    def start(self, *, wait: bool) -> None:
        self.running = True
        self.answered_ms = self._now_ms()

    def kill(self) -> None:
        self.running = False


@pytest.mark.parametrize("lives", [True, False])
def test_a_node_that_is_killed_in_its_start_may_have_answered(
    lives: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its run is from the start of the process to its end: Q3 took answers of such nodes for impossible."""
    clock = itertools.count(1000.0)
    node, history = Blinking(lambda: next(clock)), History()
    fault = Fault("crash", next(clock), nodes=(node.name,))
    history.add(fault)
    monkeypatch.setattr(nemesis, "_START_S", 0.0)
    one = nemesis.Nemesis(
        SimpleNamespace(nodes=[node]),  # type: ignore[arg-type]
        Network(1),
        history,
        random.Random(1),
        nemesis.Temper(),
        lambda: next(clock),
        list,
    )
    one.close()
    if not lives:
        monkeypatch.setattr(Blinking, "running", property(lambda self: False, lambda self, running: None))
    again = asyncio.run(one._kill_in_start(node, fault))  # type: ignore[arg-type]
    run = history.runs[-1]
    assert fault.start_ms < run.start_ms < node.answered_ms < run.end_ms
    assert (again is not fault) == lives


class Sabotaged(Round):
    """Every disk gets back what it had before the first request, and nobody writes it down."""

    async def run(self, seconds: float) -> Result:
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
def test_a_loss_that_nobody_wrote_down_is_found(tmp_path: Path) -> None:
    """The harness sees what it is there for, and keeps what shows it."""
    run = Torture(seed=1, nodes=3, place=tmp_path, round_s=5, kind=Sabotaged)
    assert not run.run(minutes=0.01)
    (result,) = run.results
    assert "D2" in {one.invariant for one in result.violations}
    with open(tmp_path / "cluster-0" / "round-0.jsonl", "rb") as file:
        history = decode_lines(file)
    assert {one.text for one in judge(history)} <= {one.text for one in result.violations}
    assert (tmp_path / "cluster-0" / "n3" / "log").is_dir()
