"""Runs trials on the simulator's machines."""

from __future__ import annotations

import asyncio
import logging
import os
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Any, Final

from sadik.api import logins
from sadik.api.overview import report
from sadik.config import NodeConfig
from sadik.errors import StorageError
from sadik.ids import node_of, stamp_ms
from sadik.node.identity import FROM_BACKUP
from sadik.settings import Address
from sadik.sim.campaign.page_sizes import changed, drawn_page_sizes
from sadik.sim.campaign.plan import SECRET, SPARES, TrialPlan
from sadik.sim.campaign.running import run_trial
from sadik.sim.campaign.steps import StepWatcher
from sadik.sim.campaign.trial import Ports, Trial
from sadik.sim.campaign.verdict import Law, Verdict
from sadik.sim.history import History
from sadik.sim.nodes.cluster import FORMED_S, SimCluster, formed_disks
from sadik.sim.nodes.node import HTTP_PORT, SimNode
from sadik.sim.profiles.fault_injection import Nemesis
from sadik.sim.profiles.run import capture_logs, without_gc
from sadik.sim.profiles.run_plan import Disturbance
from sadik.sim.records.sometimes import RareStateCounts
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.disk_faults import CrashPoint
from sadik.sim.runtime.files import UNLIMITED, SimFiles
from sadik.sim.runtime.loop import PROCESS, Process, SimulationError, VirtualLoop, run
from sadik.sim.runtime.outside import true_ms
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.shape import DIRECTORY, Shape, shipped
from sadik.storage.engine import Engine
from sadik.storage.installed import HINTS
from sadik.storage.log_engine import LogEngine
from sadik.storage.service import SyncService

_CLIENTS_HOST: Final = "127.9.0.1"
_SHORT_TIMES: Final = Shape(exchange_interval_ms=4000, request_timeout_ms=1000, gossip_interval_ms=400)
_SHORT_PROOF_PAUSE_S: Final = 1.0
_PURGING_EXCHANGE_MS: Final = 1200
_MEMORY_BYTES: Final = 1 << 30
_LEAST_LATENCY_S: Final = 0.0002
_REJOIN_WAIT_MS: Final = NodeConfig().rejoin_wait_ms
_STARTUP_SILENCE_S: Final = (0, *[0.1] * 3, 0.3)
_CHEAP_SCRYPT: Final = 2
"""The cost of a password's hash. The shipped cost would take longer than the rest of a trial."""


class SimulatedBackup:
    """Copies of some nodes' disks."""

    def __init__(self, disks: Sequence[SimFiles]) -> None:
        self._disks = disks

    @contextmanager
    def opened(self) -> Iterator[tuple[list[Engine], list[Engine]]]:
        """Open the logs of data, and those of hints."""
        with ExitStack() as stack:
            found: tuple[list[Engine], list[Engine]] = [], []
            for disk in self._disks:
                files = disk.fork()
                for log, engines in zip(("log", HINTS), found, strict=True):
                    engines.append(LogEngine.open(f"{DIRECTORY}/{log}", files=files, partitions=16))
                    stack.callback(engines[-1].close)
            yield found


def _collect(node: SimNode) -> None:
    # The node's own garbage collection job also just retries later after a disk error.
    with suppress(StorageError):
        node.node.collect()


class SimulatedMachines:
    """The ``Machines`` of a simulated cluster. A fault of a machine strikes all of its processes."""

    disk_faults: Any = ("sync_failed", "full", "eio", "flip", "derived", "crash")

    def __init__(self, plan: TrialPlan, cluster: SimCluster) -> None:
        self.names: Sequence[str] = cluster.shape.names
        self._plan, self._cluster, self._nodes = plan, cluster, cluster.nodes
        self._faults = Nemesis(cluster, History(), RareStateCounts(), self.now_ms)
        self._processes = {
            name: [node for node in cluster.nodes.values() if node_of(node.name) == name]
            for name in self.names
        }
        self._steps = StepWatcher(cluster.trace)
        self._stopping: set[str] = set()
        self._leapt_ms = 0
        self._corrupt: set[str] = set()
        for node in self._nodes.values():
            node.on_start = self._on_start
            if plan.cold_read_ms:
                node.cold_read_s = partial(cluster.network.rng.expovariate, 1000 / plan.cold_read_ms)

    def now_ms(self) -> float:
        """The true Unix time."""
        return true_ms(self._cluster.loop) + self._leapt_ms

    def fence_ms(self) -> int:
        """The time of the highest takeover fence of any serving node."""
        fences = (node.node.store.backdating.fence for node in self._nodes.values() if node.up)
        return stamp_ms(max(fences, default=0))

    def _on_start(self, node: SimNode) -> None:
        self._steps.watch_expiry(node)
        if not self._plan.has_shipped_times:
            node.node.proof_leader.pause_s = _SHORT_PROOF_PAUSE_S
        if self._plan.has_backpressure:
            self._apply_backpressure(node.node.sync)

    def _apply_backpressure(self, sync: SyncService) -> None:
        """Switch backpressure on about once a second. The next step of compaction switches it off."""
        sync.set_backpressure(True)
        delay_s = self._cluster.network.rng.expovariate(1)
        self._cluster.loop.call_later(delay_s, self._apply_backpressure, sync)

    def _post(self, node: SimNode, work: Callable[[SimNode], object]) -> None:
        """Run a function in a process, if it serves."""
        if node.up:
            self._cluster.loop.post(node.process, self._cluster.loop.now_s, lambda: node.up and work(node))

    def _hosts(self, name: str) -> list[str]:
        return [node.host for node in self._processes[name]]

    def ports(self, name: str) -> Ports:
        return Ports(self._processes[name][-1].address, Address(self._nodes[name].host, HTTP_PORT))

    def is_running(self, name: str) -> bool:
        return (any if name in self._stopping else all)(node.alive for node in self._processes[name])

    def failure(self, name: str) -> str:
        return next((node.failure for node in self._processes[name] if node.failure), "")

    def start(self, name: str, option: str = "", *, has_seeds: bool = True) -> None:
        network, founders = self._cluster.network, self.names[: self._plan.nodes]
        others = [
            node
            for node in self._nodes.values()
            if node_of(node.name) != name and (node.runs or node.name in founders)
        ]
        self._stopping.discard(name)
        for node in self._processes[name]:
            if node.alive:
                continue
            if node.name == name:
                seeds = tuple(other.config.peer for other in others if has_seeds)
                node.config = replace(node.config, seed_nodes=seeds, rejoin_wait_ms=_REJOIN_WAIT_MS)
            node.accepts = option or node.accepts
            # A simulated start takes no time, but a real node begins its own work before it hears from its
            # peers. So delay their messages.
            deaf_s = network.rng.choice(_STARTUP_SILENCE_S) if node.runs else 0
            for other in others:
                network.path(other.host, node.host).clogged_until_s = self._cluster.loop.now_s + deaf_s
            node.start()

    def terminate(self, name: str) -> None:
        self._stopping.add(name)
        for node in self._processes[name]:
            node.stop()

    def kill(self, name: str) -> None:
        for node in self._processes[name]:
            node.kill()

    def cut_power(self, name: str, rng: random.Random) -> None:
        for node in self._processes[name]:
            node.power_cut(rng)

    def pause(self, name: str, is_paused: bool) -> None:
        for node in self._processes[name]:
            (node.pause if is_paused else node.resume)()

    def cut(self, sender: str, receiver: str, is_cut: bool) -> None:
        network = self._cluster.network
        for hosts in product(self._hosts(sender), self._hosts(receiver)):
            (network.close_path if is_cut else network.open_path)(*hosts)

    def delay(self, sender: str, receiver: str, delay_ms: float) -> None:
        network = self._cluster.network
        for hosts in product(self._hosts(sender), self._hosts(receiver)):
            path = network.path(*hosts)
            path.draw_s = lambda: delay_ms / 1000 + network.rng.expovariate(1 / _LEAST_LATENCY_S)

    def narrow(self, sender: str, receiver: str, bytes_per_s: int) -> None:
        for hosts in product(self._hosts(sender), self._hosts(receiver)):
            self._cluster.network.set_bandwidth(*hosts, bytes_per_s or LinkConditions().bytes_per_s)

    def set_clock(self, name: str, offset_ms: int) -> None:
        for node in self._processes[name]:
            node.clock.offset_ms = self._leapt_ms + offset_ms

    def leap(self, passed_ms: int) -> None:
        self._leapt_ms += passed_ms
        for node in self._nodes.values():
            node.clock.offset_ms += passed_ms
            # The garbage collector's own timer would miss most of the skipped hours.
            self._post(node, _collect)

    def fill_memory(self, name: str, share: float) -> None:
        def measure(node: SimNode) -> None:
            node.node.store.memory.note(int(share * _MEMORY_BYTES), _MEMORY_BYTES)
            node.node.health.check()

        for node in self._processes[name]:
            self._post(node, measure)

    async def strike(self, kind: Any, name: str, lasts_s: float, seed: int) -> None:
        if kind == "flip":
            self._corrupt.add(name)
        # A crash whose amount is a multiple of 3 happens in the middle of a disk operation.
        amount = 3 * seed if kind == "crash" else seed
        number = list(self._nodes.values()).index(random.Random(seed).choice(self._processes[name]))
        await self._faults.run((Disturbance(kind, 0, lasts_s, (number,), amount=amount),))

    def wipe(self, name: str) -> None:
        self.use_disk(name, [SimFiles() for _ in self._processes[name]])
        self._corrupt.discard(name)

    def copy_disk(self, name: str) -> list[SimFiles]:
        disks = [node.disk.fork() for node in self._processes[name]]
        for disk in disks:
            disk.capacity_bytes = UNLIMITED
        return disks

    def use_disk(self, name: str, snapshot: Any) -> None:
        for node, disk in zip(self._processes[name], snapshot, strict=True):
            node.kill()
            node.adopt_disk(disk)

    async def back_up(self, names: Sequence[str]) -> SimulatedBackup | None:
        serving = [name for name in names if all(node.up for node in self._processes[name])]
        intact = [name for name in serving if name not in self._corrupt]
        if not intact or any(node.node.buckets.paused for name in intact for node in self._processes[name]):
            return None
        return SimulatedBackup([disk for name in intact for disk in self.copy_disk(name)])

    async def copy_back(self, names: Sequence[str], gap_s: float) -> None:
        network, copies = self._cluster.network, {}
        if not self._plan.has_shipped_times:
            # The copies of a backup are consistent only if they are made within the pause of a tombstone
            # proof.
            gap_s = min(gap_s, _SHORT_PROOF_PAUSE_S / len(names))
        for node in self._nodes.values():
            network.close_path(node.host, _CLIENTS_HOST)
        for name in names:
            copies[name] = self.copy_disk(name)
            await asyncio.sleep(gap_s)
        for node in self._nodes.values():
            network.open_path(node.host, _CLIENTS_HOST)
        for name, disks in copies.items():
            for disk in disks:
                if not disk.exists(mark := f"{DIRECTORY}/{FROM_BACKUP}"):
                    disk.open(mark, create=True).close()
            self.use_disk(name, disks)

    async def wait_step(self, step: str, rng: random.Random, timeout_s: float) -> str:
        return await self._steps.wait_step(step, rng, timeout_s)


@contextmanager
def _without_host_statistics() -> Iterator[None]:
    """Stub out the host's resource statistics, which nodes exchange, to keep runs deterministic."""
    with (
        changed(os, "times", lambda: os.times_result([0.0] * 5)),
        changed(report, "resident_bytes", lambda: 0),
        changed(report, "count_open_files", lambda: (0, 0)),
    ):
        yield


def _shape_of(plan: TrialPlan) -> Shape:
    times = shipped() if plan.has_shipped_times else _SHORT_TIMES
    aims_at_proof = any(act.at.startswith("proof") for episode in plan.episodes for act in episode.acts)
    # Frequent anti-entropy would hide bugs by repairing their damage, but a tombstone proof waits for it.
    exchange_ms = (times if plan.seed % 2 or aims_at_proof else shipped()).exchange_interval_ms
    return replace(
        times,
        exchange_interval_ms=_PURGING_EXCHANGE_MS if plan.awaits_proofs else exchange_ms,
        nodes=plan.nodes,
        spares=SPARES,
        zones=plan.sites,
        processes=plan.processes[: plan.nodes],
        sync="always" if plan.syncs_always else "interval",
        secret=SECRET if plan.has_users else None,
    )


def simulate(
    plan: TrialPlan, tell: Callable[[str], None] | None = None, *, messages: bool = False
) -> Verdict:
    """Run a trial in the simulator.

    Args:
        tell: Called with each line of the timeline: requests, acts, and the logs of nodes.
        messages: Whether the timeline also has all messages and disk operations.
    """
    # The disks of a formed cluster depend only on its members, so most trials find them cached.
    disks = formed_disks(Shape(nodes=plan.nodes, zones=plan.sites, processes=plan.processes[: plan.nodes]))
    loop = VirtualLoop(random.Random(f"{plan.seed}/turns"))
    loop.now_s += FORMED_S
    trace = EventLog(loop.time, tell if messages else None)
    cluster = SimCluster(
        _shape_of(plan), loop, trace, str(plan.seed), disks=disks, with_http=True, watched=False
    )
    machines = SimulatedMachines(plan, cluster)

    def tell_with_time(text: str) -> None:
        if tell is not None and not trace.stopped:
            tell(f"{machines.now_ms() / 1000 % 1000:8.3f}  {text}")

    trial = Trial(plan, machines.now_ms, tell_with_time if tell else None)
    trial.fence_ms = machines.fence_ms

    def on_exception(loop: Any, context: dict[str, Any]) -> None:
        if not (trace.stopped or isinstance(context.get("exception"), CrashPoint)):
            trial.report(Law.NO_BUG, f"{context['message']}: {context.get('exception')!r}")

    def on_log(record: logging.LogRecord) -> None:
        trial.note(f"{PROCESS.get(loop.harness).name} logs: {record.getMessage()}")
        if record.exc_info and record.exc_info[1] is not None and not trace.stopped:
            trial.note(logging.Formatter().formatException(record.exc_info))
            trial.report(Law.NO_BUG, f"{record.getMessage()}: {record.exc_info[1]!r}")

    async def main() -> None:
        for name in machines.names[: plan.nodes]:
            machines.start(name)
            # Otherwise the periodic jobs of all nodes would run in lockstep.
            await asyncio.sleep(cluster.network.rng.uniform(0, 1.5 / plan.nodes))
        try:
            await loop.spawn(Process("clients", _CLIENTS_HOST), run_trial(trial, machines))
        finally:
            trace.stop()

    loop.set_exception_handler(on_exception)
    with (
        capture_logs(on_log, is_verbose=tell is not None),
        without_gc(),
        drawn_page_sizes(plan.pages),
        changed(logins, "_COST", _CHEAP_SCRYPT),
        _without_host_statistics(),
    ):
        try:
            run(main(), lambda: loop)
        except SimulationError as error:
            trial.report(Law.NO_BUG, str(error))
    trial.verdict.hash = trace.hexdigest()
    return trial.verdict
