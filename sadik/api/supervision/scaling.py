"""Changes a node's number of processes to the number that the operator has asked for.

Each process is a cluster member of its own. The node's first process decides which further processes must
run, and commits a new layout once all of them are members. Ordinary rebalancing then transfers the data. A
process that has handed over all its data is *spare*: it exits, and the first process removes it from the
members. Every step is derived from the layout and the data directory, so a restart at any moment continues
from there.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from sadik.api.full_node import FullNode
from sadik.env.backoff import Backoff, jittered_ns
from sadik.env.entropy import Entropy
from sadik.errors import SadikError, StorageFull
from sadik.features.keyspace.scattering import not_yet_scattered, warning
from sadik.ids import node_of, process_name, process_number
from sadik.node.buckets.registry import ELEMENTS
from sadik.storage.reserve import reserve_of

log = logging.getLogger("sadik.supervisor")

_PAUSES: Final = Backoff(1000, 30_000)
"""The backoff between commit attempts. Nodes that start together must not keep splitting the vote."""
_REPORT_AFTER_NS: Final = 5_000_000_000
"""A wait is reported after this time. At a start, links and gossip take less."""
_COPY_COST: Final = 1.5
"""Disk bytes needed per rebalanced byte: the copy, its snapshot, and the record of the original's removal."""


class ProcessScaler:
    """Changes the number of a node's processes, step by step. It runs in the first process.

    Args:
        wanted: The number of processes that the node is to have.
        has_directory: Tells whether the process of a number has a directory.
        disk: Gives the bytes of live data of all processes, and the free bytes of their disk.
    Attributes:
        needed: Numbers of the processes that must run, beside those that have a directory.
        waits: The reason why the node does not have the wanted number yet, once that has lasted; or empty.
    """

    def __init__(
        self,
        node: FullNode,
        wanted: int,
        has_directory: Callable[[int], bool],
        entropy: Entropy,
        disk: Callable[[], Awaitable[tuple[int, int]]],
    ) -> None:
        self.needed: set[int] = set()
        self.waits = ""
        self._node, self._members = node, node.members
        self._wanted = wanted
        self._has_directory = has_directory
        self._entropy = entropy
        self._disk = disk
        self._named = b""
        self._failures, self._failure, self._retry_ns = 0, "", 0
        self._unhindered_ns = node.clock.monotonic_ns()

    @property
    def is_done(self) -> bool:
        """Whether the node has its wanted processes, and a settled layout has all or none of them."""
        layout = self._members.state.layout
        count = layout.processes.get(self._members.me, self._wanted)
        return len(self.needed) >= self._wanted == count and layout.is_settled

    async def step(self) -> None:
        """Take the next step that is possible now."""
        members, me = self._members, self._members.me
        if me not in members.present():
            return
        own_processes = [name for name in members.state.layout.all_nodes if node_of(name) == me]
        self.needed = {*range(1, self._wanted + 1), *map(process_number, own_processes)}
        self._remove_spare()
        self._report_wait(await self._commit())

    def _remove_spare(self) -> None:
        members = self._members
        for name in sorted(members.present()):
            number = process_number(name)
            is_spare = node_of(name) == members.me and number not in self.needed
            if is_spare and not self._node.peers.is_up(name) and not self._has_directory(number):
                members.remove(name)

    async def _commit(self) -> str:
        """Commit the wanted number if the layout has another one; returns the reason if that must wait."""
        members, me, layout = self._members, self._members.me, self._members.state.layout
        count = layout.processes.get(me, self._wanted)
        if count == self._wanted:
            return ""
        if not layout.is_settled:
            return f"rebalancing for layout {layout.version} is still in progress"
        if self._wanted > count and (buckets := not_yet_scattered(self._node.buckets, layout)):
            if buckets[0].name != self._named:
                self._named = buckets[0].name
                log.warning("with %d processes, %s", self._wanted, warning(self._named))
            # Any user may read this reason, so only the log names the bucket.
            return f"{warning(None)}. The node's log names the bucket"
        # Rebalancing may stall while a node is down, and would keep the operator from replacing that node.
        names = {*layout.names, *(process_name(me, at + 1) for at in range(self._wanted))}
        if down := sorted(
            names - {member["node"] for member in members.members() if member["state"] == "alive"}
        ):
            return f"{', '.join(down)} cannot be reached"
        if self._node.clock.monotonic_ns() < self._retry_ns:
            return self._failure
        try:
            await self._check_disk(count)
            committed = await members.commits.divide(me, self._wanted)
        except (SadikError, OSError) as error:
            self._failures, self._failure = self._failures + 1, str(error)
            pause_ns = jittered_ns(_PAUSES.after(self._failures), self._entropy)
            self._retry_ns = self._node.clock.monotonic_ns() + pause_ns
            return self._failure
        log.info(
            "layout %d: changing node %s from %d to %d processes", committed.version, me, count, self._wanted
        )
        return ""

    async def _check_disk(self, count: int) -> None:
        """Raise ``StorageFull`` unless the disk can hold a second copy of the data to be rebalanced.

        Rebalancing cannot be undone.
        """
        live, free = await self._disk()
        fewer, more = sorted((count, self._wanted))
        # A single-partition bucket may hold most of the data, and is rebalanced as a whole.
        share = 1 if self._node.buckets.together else 1 - fewer / more
        reserve = reserve_of(live + free, self._node.config.storage.segment_bytes_max)
        needed = int(_COPY_COST * share * live) + reserve
        if free < needed:
            raise StorageFull(
                f"rebalancing needs {(needed >> 20) + 1} MiB of disk space, but only {free >> 20} MiB are "
                f"free; free some space, or start with --processes {count}"
            )

    def _report_wait(self, reason: str) -> None:
        now_ns = self._node.clock.monotonic_ns()
        if not reason:
            self._unhindered_ns = now_ns
        waits = reason if now_ns - self._unhindered_ns > _REPORT_AFTER_NS else ""
        if waits and waits != self.waits:
            log.warning("waiting to change to %d processes: %s", self._wanted, waits)
        self.waits = waits


def is_outside(node: FullNode) -> bool:
    """Whether a settled layout gives a process no data, and the process keeps no hints."""
    layout = node.members.state.layout
    return layout.is_settled and node.members.me not in layout.names and not node.hints.statistics().present


def is_spare(node: FullNode) -> bool:
    """Whether a process is outside the layout, and has handed all its data to the present replicas."""
    members = node.members
    if not is_outside(node) or not members.reports.is_whole(members.me, members.state.layout.mark):
        return False
    spaces = [bucket.space for bucket in node.buckets.by_name.values() if bucket.stored]
    return not any(node.engine.count(space) or node.engine.count(space | ELEMENTS) for space in spaces)
