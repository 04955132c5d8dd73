"""The trials of the campaign on real processes with default settings.

Each trial has a new cluster, all workloads, and all kinds of acts in a drawn order.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final

from sadik.backup.directory import LOGS, copies_in
from sadik.backup.originals import opened
from sadik.env.files import SystemFiles
from sadik.node.identity import FROM_BACKUP
from sadik.settings import Address
from sadik.sim.campaign.buckets import draw_buckets
from sadik.sim.campaign.drawing import episodes_of
from sadik.sim.campaign.nemesis import ACTS
from sadik.sim.campaign.plan import SECRET, SPARES, TrialPlan
from sadik.sim.campaign.running import run_trial
from sadik.sim.campaign.trial import Ports, Trial
from sadik.sim.campaign.verdict import Law, Verdict
from sadik.sim.campaign.workloads import WORKLOADS
from tests.system.cluster_harness import Cluster
from tests.system.torture import disks, stepped_node
from tests.system.torture.network import Network

_STAMINA: Final = 300


class RealBackup:
    """A directory that ``sadik backup`` has written."""

    def __init__(self, directory: Path) -> None:
        self._copy_paths = copies_in(SystemFiles(), str(directory))

    @contextmanager
    def opened(self) -> Iterator[Any]:
        with ExitStack() as stack:
            yield [
                [stack.enter_context(opened(f"{copy_path}/{log}")) for copy_path in self._copy_paths]
                for log in LOGS
            ]


class RealMachines:
    """The ``Machines`` of a cluster of processes. A power cut is only a kill."""

    disk_faults = ("flip", "derived")

    def __init__(self, cluster: Cluster, network: Network) -> None:
        self.names = [node.name for node in cluster.nodes]
        self._cluster, self._network, self._node = cluster, network, cluster.named
        self._offsets_ms = dict.fromkeys(self.names, 0)
        self._leapt_ms = 0
        self._copies = count()

    def now_ms(self) -> float:
        return 1000 * time.time() + self._leapt_ms

    def _file(self, name: str) -> Path:
        return stepped_node.clock_file(self._node(name).directory)

    def ports(self, name: str) -> Ports:
        node = self._node(name)
        return Ports(Address(node.host, node.resp_port), Address(node.host, node.http_port))

    def is_running(self, name: str) -> bool:
        return self._node(name).running

    def failure(self, name: str) -> str:
        return self._node(name).log_tail(3)

    def start(self, name: str, option: str = "", *, has_seeds: bool = True) -> None:
        node = self._node(name)
        self._cluster.seed_from(
            node, *(peer for peer in self._cluster.nodes if has_seeds and peer.process and peer is not node)
        )
        node.options = [*self._cluster.options, *[f"--{option}".replace("_", "-")] * bool(option)]
        node.start(wait=False)

    def terminate(self, name: str) -> None:
        self._node(name).process.terminate()

    def kill(self, name: str) -> None:
        self._node(name).kill()

    def cut_power(self, name: str, rng: random.Random) -> None:
        self.kill(name)

    def pause(self, name: str, is_paused: bool) -> None:
        if (node := self._node(name)).running:
            (node.pause if is_paused else node.resume)()

    def cut(self, sender: str, receiver: str, is_cut: bool) -> None:
        if self._network.can_split:
            path = self.names.index(sender), self.names.index(receiver)
            (self._network.cut if is_cut else self._network.mend)([path])

    def delay(self, sender: str, receiver: str, delay_ms: float) -> None:
        stepped_node.set_delay(self._file(sender), self.names.index(receiver), delay_ms)

    def set_clock(self, name: str, offset_ms: int) -> None:
        self._offsets_ms[name] = offset_ms
        stepped_node.set_offset(self._file(name), self._leapt_ms + offset_ms)

    def leap(self, passed_ms: int) -> None:
        self._leapt_ms += passed_ms
        for name, offset_ms in self._offsets_ms.items():
            self.set_clock(name, offset_ms)

    def fill_memory(self, name: str, share: float) -> None:
        stepped_node.set_memory(self._file(name), share)

    async def strike(self, kind: str, name: str, lasts_s: float, seed: int) -> None:
        self.kill(name)
        (disks.flip if kind == "flip" else disks.spoil_derived)(
            self._node(name).directory, random.Random(seed)
        )

    def wipe(self, name: str) -> None:
        shutil.rmtree(self._node(name).directory, ignore_errors=True)

    def copy_disk(self, name: str) -> Path:
        snapshot = self._cluster.directory / f"snapshot-{next(self._copies)}"
        self.pause(name, True)
        shutil.copytree(self._node(name).directory, snapshot)
        self.pause(name, False)
        return snapshot

    def use_disk(self, name: str, snapshot: Path) -> None:
        self.wipe(name)
        snapshot.rename(self._node(name).directory)

    async def back_up(self, names: Sequence[str]) -> RealBackup | None:
        directory = self._cluster.directory / f"backup-{next(self._copies)}"
        words = [
            "--node",
            str(self.ports(names[0]).http),
            "--secret-file",
            self._cluster.directory / "secret",
        ]
        command = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "sadik.cli.main", *words, "backup", directory),
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        return None if await command.wait() else RealBackup(directory)

    async def copy_back(self, names: Sequence[str], gap_s: float) -> None:
        """Replies cannot be held back here, so each node's backup is its directory at a kill."""
        for name in names:
            self.kill(name)
            (self._node(name).directory / FROM_BACKUP).touch()
            await asyncio.sleep(gap_s)

    async def wait_step(self, step: str, rng: random.Random, timeout_s: float) -> str:
        return ""


def draw_plans(seed: int, nodes: int, acts: int) -> Iterator[TrialPlan]:
    """An endless sequence of plans with all workloads. Every kind of act is drawn before any repeats."""
    rng, kinds = random.Random(f"real {seed}"), []
    mixed = [name for name, workload in WORKLOADS.items() if workload.weight]
    # These may use the keys of another workload, so each gets its own bucket, as in the simulator.
    isolated = [name for name in WORKLOADS if name not in mixed]
    for number in count(1000 * seed):
        episodes = []
        while (left := acts - sum(len(episode.acts) for episode in episodes)) > 0:
            kinds = kinds or rng.sample(drawn := [kind for kind in ACTS if ACTS[kind]], len(drawn))
            size = min(left, rng.randint(1, 3))
            drawn, kinds = kinds[:size], kinds[size:]
            episodes += episodes_of(rng, drawn)
        buckets = draw_buckets(rng, rng.sample(mixed, len(mixed)))
        for name in isolated:
            buckets += draw_buckets(rng, [name], name.replace(" ", "_"))
        yield TrialPlan(
            seed=number,
            nodes=nodes,
            buckets=buckets,
            episodes=tuple(episodes),
            link_ms=rng.choice((0, 0, 20)),
            skew_ms=rng.choice((0, 200)),
            aftermath_s=2.0,
            stamina=_STAMINA,
        )


def run_real(plan: TrialPlan, directory: Path, network: Network) -> Verdict:
    """Run one trial. The directory gets the nodes' data and logs, and the event log ``story.txt``."""
    options = ["--secret-file", str(directory / "secret")]
    with Cluster(directory, plan.nodes + SPARES, options=options) as cluster:
        (directory / "secret").write_bytes(SECRET)
        for number, node in enumerate(cluster.nodes):
            node.host, node.wrapper, node.secret = (
                network.host(number),
                network.wrapper(number),
                SECRET.decode(),
            )
            stepped_node.prepare(node)
        founders = cluster.nodes[: plan.nodes]
        for node in founders:
            cluster.seed_from(node, *founders[: node is not founders[0]])
            node.start()
        cluster.join(founders[1:])
        machines = RealMachines(cluster, network)
        with open(directory / "story.txt", "w") as event_log:
            print(*plan.lines(), sep="\n", file=event_log)
            trial = Trial(
                plan, machines.now_ms, lambda text: print(time.strftime("%T"), text, file=event_log)
            )
            asyncio.run(run_trial(trial, machines))
        network.mend()
        for node in cluster.nodes:
            if node.process and "Traceback" in node.log.read_text(errors="replace"):
                trial.report(Law.NO_BUG, f"{node.log} has a traceback")
    return trial.verdict
