"""The campaign's real machines, with their faults recorded for the history checkers."""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Final

from sadik.sim.checkers import Violation
from sadik.sim.history import Fault, FaultKind, History, Recovery, Run, Suspicion
from tests.system.cluster_harness import Cluster
from tests.system.torture import disks
from tests.system.torture.network import Network
from tests.system.torture.trials import RealMachines

_POLL_S: Final = 0.02
_INSPECTED: Final = 0.3
"""The share of restarts before which the node's disk is read."""
_REFUSALS: Final = ("CorruptRecord", "node metadata is unreadable")
"""The messages of a node that refuses to start on a corrupted disk."""
_LINK_CHANGE: Final = re.compile(r"^(\S+) info sadik\.members node (\S+) is (up|down)\b", re.MULTILINE)
_GOSSIP_MS: Final = 250
"""A node counts a peer as up within this time of the new link."""


def suspicions_in(log: str, by: str, runs: Sequence[Run]) -> Iterator[Suspicion]:
    """The periods in which a node's log shows no link to a peer. They outlast the fault that caused them."""
    down_since_ms: dict[str, float] = {}
    for timestamp, peer, state in _LINK_CHANGE.findall(log):
        at_ms = datetime.fromisoformat(timestamp).timestamp() * 1000
        if state == "down":
            down_since_ms.setdefault(peer, at_ms)
            continue
        # A node starts without links.
        starts_ms = [run.start_ms for run in runs if run.node == by and run.start_ms <= at_ms]
        since_ms = down_since_ms.pop(peer, max(starts_ms, default=at_ms))
        yield Suspicion(by, peer, since_ms, at_ms, at_ms + _GOSSIP_MS)


class RecordingMachines(RealMachines):
    """Adds faults, runs and disk contents to a history. A crash lasts until the node serves again.

    Attributes:
        found: Violations that the history does not show.
    """

    def __init__(self, cluster: Cluster, network: Network, history: History, rng: random.Random) -> None:
        super().__init__(cluster, network)
        self.found: list[Violation] = []
        self._history, self._rng = history, rng
        self._runs: dict[str, Run] = {}
        for name in self.names:
            self._begin_run(name)

    async def watch(self) -> None:
        """Record the ends of crashes until cancelled."""
        while True:
            for name in self.names:
                if self._node(name).serves:
                    self._end("crash", name)
            await asyncio.sleep(_POLL_S)

    async def wait_serving(self, timeout_s: float) -> None:
        """Wait until no node is down, or until the timeout."""
        for _ in range(round(timeout_s / _POLL_S)):
            if all(self.is_running(name) and not self._open("crash", name) for name in self.names):
                return
            await asyncio.sleep(_POLL_S)

    def close(self) -> None:
        for name in self.names:
            self._end_run(name)

    def start(self, name: str, option: str = "") -> None:
        self._end_run(name)
        if self._rng.random() < _INSPECTED:
            self._inspect(name)
        # The run begins first, because a node may answer before its ready line is seen.
        self._begin_run(name)
        super().start(name, option)

    def kill(self, name: str) -> None:
        self._end_run(name)
        self._end("crash", name)
        self._begin("crash", name)
        super().kill(name)
        self._end("pause", name)
        self._runs[name].end_ms = self.now_ms()

    def pause(self, name: str, is_paused: bool) -> None:
        (self._begin if is_paused else self._end)("pause", name)
        super().pause(name, is_paused)

    def cut(self, sender: str, receiver: str, is_cut: bool) -> None:
        if self._network.can_split:
            (self._begin if is_cut else self._end)("split", sender, receiver)
        super().cut(sender, receiver, is_cut)

    def set_clock(self, name: str, offset_ms: int) -> None:
        self._end("clock", name)
        if offset_ms:
            self._begin("clock", name, detail=str(offset_ms))
        super().set_clock(name, offset_ms)

    async def strike(self, kind: FaultKind, name: str, lasts_s: float, seed: int) -> None:
        await super().strike(kind, name, lasts_s, seed)
        self._begin(kind, name)
        # A flipped bit stays, but a derived file is rebuilt.
        self._end("derived", name)

    def wipe(self, name: str) -> None:
        self._begin("wiped", name)
        super().wipe(name)
        self._end("wiped", name)

    def _begin(self, kind: FaultKind, name: str, *others: str, detail: str = "") -> None:
        self._history.add(Fault(kind, self.now_ms(), nodes=(name,), others=others, detail=detail))

    def _open(self, kind: FaultKind, name: str, *others: str) -> list[Fault]:
        ongoing = (fault for fault in self._history.faults if fault.end_ms < 0)
        return [
            fault for fault in ongoing if (fault.kind, *fault.nodes, *fault.others) == (kind, name, *others)
        ]

    def _end(self, kind: FaultKind, name: str, *others: str) -> None:
        for fault in self._open(kind, name, *others)[-1:]:
            fault.end_ms = self.now_ms()

    def _begin_run(self, name: str) -> None:
        self._runs[name] = Run(name, self.now_ms())
        self._history.add(self._runs[name])

    def _end_run(self, name: str) -> None:
        """End the current run. A node may exit on its own only to refuse a corrupted disk."""
        if self._runs[name].end_ms >= 0:
            return
        self._runs[name].end_ms = self.now_ms()
        if not self.is_running(name):
            log = self._node(name).log_tail(40)
            is_starting_corrupted = self._open("crash", name) and self._open("flip", name)
            if not (is_starting_corrupted and any(text in log for text in _REFUSALS)):
                self.found.append(Violation("X", f"{name} exited on its own: {log}"))

    def _inspect(self, name: str) -> None:
        node, keys = self._node(name), {operation.key for operation in self._history.operations}
        try:
            sets = disks.held(node, keys) if (node.directory / "log").exists() else []
        except Exception as error:  # noqa: BLE001  (whatever it is, the disk cannot be opened)
            if not self._open("flip", name):
                self.found.append(Violation("S2", f"the disk of {name} cannot be opened: {error!r}"))
        else:
            self._history.add(Recovery(name, self.now_ms(), "crash", self._runs[name].end_ms, sets))
