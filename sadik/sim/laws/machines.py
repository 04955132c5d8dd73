"""What the nemesis needs of the machines of a cluster, whether they are simulated or real."""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from sadik.sim.laws.trial import Ports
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
        """The last words of a node that has ended by itself."""

    def start(self, name: str, option: str = "", *, has_seeds: bool = True) -> None:
        """Start a node, and do not wait for it. ``option`` is a flag of ``StorageConfig`` for this start."""

    def terminate(self, name: str) -> None:
        """Send SIGTERM, and do not wait."""

    def kill(self, name: str) -> None: ...

    def cut_power(self, name: str, rng: random.Random) -> None:
        """Kill a node, and drop some data that it has not synced."""

    def pause(self, name: str, is_paused: bool) -> None: ...

    def cut(self, sender: str, receiver: str, is_cut: bool) -> None:
        """Close or open one direction of a link. Each closing needs its own opening."""

    def delay(self, sender: str, receiver: str, delay_ms: float) -> None:
        """Set the latency of one direction of a link."""

    def narrow(self, sender: str, receiver: str, bytes_per_s: int) -> None:
        """Limit the bandwidth of one direction of a link. 0 ends that. Only trials with sites need this."""

    def set_clock(self, name: str, offset_ms: int) -> None: ...

    def leap(self, passed_ms: int) -> None:
        """Advance all clocks, with the true time of the trial."""

    def fill_memory(self, name: str, share: float) -> None:
        """Let a node take its memory for used, as a share of its limit. 0 ends that."""

    async def strike(self, kind: str, name: str, lasts_s: float, seed: int) -> None:
        """Bring a fault of ``history.FaultKind`` upon a node's disk. The node may be down afterwards."""

    def wipe(self, name: str) -> None:
        """Give a node that is down an empty disk."""

    def copy_disk(self, name: str) -> object:
        """Take a snapshot of a paused node's disk."""

    def use_disk(self, name: str, snapshot: object) -> None:
        """Put a snapshot in the place of the disk of a node that is down."""

    async def back_up(self, names: Sequence[str]) -> Backup | None:
        """Back up some nodes; None if the cluster refuses."""

    async def copy_back(self, names: Sequence[str], gap_s: float) -> None:
        """Back up nodes ``gap_s`` apart, kill them, and put the copies in place.

        Clients get no reply meanwhile, so the backup has every acknowledged write.
        """

    async def wait_step(self, step: str, rng: random.Random, timeout_s: float) -> str:
        """Wait for one of ``steps.STEPS``, and return a node that takes part. Empty if none is seen."""
