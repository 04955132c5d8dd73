"""A simulated machine: a disk, a clock, and one process that can be paused and killed."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.disk import Keep
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.loop import Process, VirtualLoop
from sadik.sim.runtime.network import Network
from sadik.sim.runtime.outside import NodeClock, true_ms


class Machine:
    """The base class of simulated machines. A subclass decides what its process runs.

    A *run* is one lifetime of the process.

    Attributes:
        process: The process of the current or last run.
        runs: The number of starts.
        on_end: Called before a run ends, with whether the disk keeps all of its data.
    """

    def __init__(
        self, name: str, host: str, loop: VirtualLoop, network: Network, trace: EventLog, disk: SimFiles
    ) -> None:
        self.name, self.host = name, host
        self.clock = NodeClock(loop)
        self.process = Process(f"{name}.0", host)
        self.process.alive = self.is_paused = False
        self.runs = 0
        self.on_end: Callable[[Any, bool], None] = lambda machine, whole: None
        self._loop, self._network, self._trace = loop, network, trace
        network.names[host] = name
        self.adopt_disk(disk)

    @property
    def alive(self) -> bool:
        """True while the process exists, paused or not."""
        return self.process.alive

    def adopt_disk(self, disk: SimFiles) -> None:
        """Use this disk from the next start on."""
        self.disk = disk
        disk.script.on_operation = partial(self._trace.touched, self.name)
        disk.script.on_crash = self._on_disk_crash

    def wipe(self) -> None:
        """Use an empty disk from the next start on."""
        self.adopt_disk(SimFiles())

    def _begin_run(self) -> None:
        """Create the process of a new run."""
        assert not self.process.alive, f"{self.name} is already running"
        self.runs += 1
        self.is_paused = False
        self.process = Process(f"{self.name}.{self.runs}", self.host)
        # Release the files and locks of the previous process.
        self.disk.kill()
        self._trace.note("start", self.name, self.runs)
        if self.host in self._network.unplugged:
            self._network.power_on(self.host)

    # Faults.

    def kill(self) -> None:
        """Kill the process, as SIGKILL does. Written bytes stay, and connections are reset."""
        self._trace.note("kill", self.name)
        self._end_run(silent=False, whole=True)

    def power_cut(self, rng: random.Random, keep: Keep | None = None) -> None:
        """Cut the power. Unsynced data may be lost, and peers get no reset.

        Args:
            keep: As for ``SimFiles.power_cut``.
        """
        self._trace.note("power cut", self.name)
        self._end_run(silent=True)
        self.disk.power_cut(rng, keep)

    def pause(self) -> None:
        """Pause the process, as SIGSTOP does."""
        self._trace.note("pause", self.name)
        self.is_paused = True
        self._loop.pause(self.process)

    def resume(self) -> None:
        """Resume the process, as SIGCONT does."""
        self._trace.note("resume", self.name)
        self.is_paused = False
        self._loop.resume(self.process)

    # The synonyms of ``fault_names.py``.

    def crash(self) -> None:
        self.kill()

    def freeze(self) -> None:
        self.pause()

    def thaw(self) -> None:
        self.resume()

    def _end_run(self, *, silent: bool, whole: bool = False) -> None:
        if not self.process.alive:
            return
        self.on_end(self, whole)
        self._loop.kill(self.process)
        if silent:
            self._network.power_off(self.process)
        else:
            self._network.died(self.process)

    def _on_disk_crash(self) -> None:
        """End the process, which has crashed in a disk operation."""
        self._trace.note("crash", self.name)
        self._end_run(silent=False)

    def now_ms(self) -> float:
        """The Unix time in milliseconds, without this node's clock skew."""
        return true_ms(self._loop)
