"""The interface through which the nemesis controls a cluster's machines, simulated or real."""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from sadik.sim.campaign.trial import Ports
from sadik.storage.engine import Engine


class Backup(Protocol):
    """A backup of all nodes."""

    def opened(self) -> AbstractContextManager[tuple[list[Engine], list[Engine]]]:
        """Open the logs of data, and those of hints."""


class Machines(Protocol):
    """The machines of a trial, by the names of their nodes.

    Attributes:
        names: All machines. Those beyond ``TrialPlan.nodes`` are spares with empty disks.
        disk_faults: The kinds that ``strike`` takes.
    """

    names: Sequence[str]
    disk_faults: Collection[str]

    def ports(self, name: str) -> Ports: ...

    def is_running(self, name: str) -> bool:
        """Whether the node has a process, even a paused one."""

    def failure(self, name: str) -> str:
        """The error message of a node that has exited on its own."""

    def start(self, name: str, option: str = "", *, has_seeds: bool = True) -> None:
        """Start a node, and do not wait for it. ``option`` is a flag of ``StorageConfig`` for this start."""

    def terminate(self, name: str) -> None:
        """Send SIGTERM, and do not wait."""

    def kill(self, name: str) -> None: ...

    def cut_power(self, name: str, rng: random.Random) -> None:
        """Kill a node, and drop some data that it has not synced."""

    def pause(self, name: str, is_paused: bool) -> None: ...

    def cut(self, sender: str, receiver: str, is_cut: bool) -> None:
        """Block or unblock one direction of a link. Calls nest: each block needs its own unblock."""

    def delay(self, sender: str, receiver: str, delay_ms: float) -> None:
        """Set the latency of one direction of a link."""

    def narrow(self, sender: str, receiver: str, bytes_per_s: int) -> None:
        """Limit the bandwidth of one direction of a link; 0 lifts the limit. Only used with sites."""

    def set_clock(self, name: str, offset_ms: int) -> None: ...

    def leap(self, passed_ms: int) -> None:
        """Advance all clocks, with the true time of the trial."""

    def fill_memory(self, name: str, share: float) -> None:
        """Make a node believe that it uses ``share`` of its memory limit. 0 ends the fault."""

    async def strike(self, kind: str, name: str, lasts_s: float, seed: int) -> None:
        """Inject a fault of ``history.FaultKind`` into a node's disk. The node may be down afterwards."""

    def wipe(self, name: str) -> None:
        """Give a node that is down an empty disk."""

    def copy_disk(self, name: str) -> object:
        """Take a snapshot of a paused node's disk."""

    def use_disk(self, name: str, snapshot: object) -> None:
        """Replace the disk of a node that is down with a snapshot."""

    async def back_up(self, names: Sequence[str]) -> Backup | None:
        """Back up some nodes; None if the cluster refuses."""

    async def copy_back(self, names: Sequence[str], gap_s: float) -> None:
        """Back up nodes ``gap_s`` apart, kill them, and replace their disks with the copies.

        Clients get no reply meanwhile, so the backup has every acknowledged write.
        """

    async def wait_step(self, step: str, rng: random.Random, timeout_s: float) -> str:
        """Wait for one of ``steps.STEPS``, and return a node that takes part. Empty if none is seen."""
