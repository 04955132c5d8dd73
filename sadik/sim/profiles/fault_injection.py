"""Injects the faults of a plan at their times, and records them in the history.

Each kind of fault has a pair of methods, ``_begin_KIND`` and ``_end_KIND``, which take the planned fault (a
``Disturbance``). ``_begin_KIND`` returns False if the fault cannot be applied, or a string for
``Fault.detail``.
"""

from __future__ import annotations

import asyncio
import errno
import random
from collections.abc import Callable
from fnmatch import fnmatchcase
from functools import partial
from itertools import count

from sadik.sim.history import REPLACED, Fault, FaultKind, History
from sadik.sim.nodes.cluster import SimCluster, entries_of
from sadik.sim.nodes.node import SimNode
from sadik.sim.profiles.run_plan import Disturbance
from sadik.sim.records.sometimes import RareStateCounts
from sadik.sim.runtime.disk_faults import Fault as DiskFault
from sadik.sim.runtime.files import UNLIMITED, SimFiles
from sadik.sim.runtime.guest_engine import JOURNAL
from sadik.sim.runtime.path import LinkConditions
from sadik.storage.installed import HINTS

DOWN: tuple[FaultKind, ...] = ("crash", "power_cut", "derived", "wiped", "restored", "copied")
"""The faults that end a node's process, and restart it afterwards."""
NOT_YET = float("inf")
_FREE_BYTES_MAX = 4096
_NEWEST_BYTES = (2048, 512)
_SLOW_PATH_FACTOR = 30
_NIGHT_S = 48
_NIGHT_MS = 8 * 3_600_000
_SEGMENT_PATTERNS = {"data": "*/log/*.segment", "hints": "*/hints/*.segment"}
"""The files of each engine whose syncs may fail. No request waits for a manifest or an index."""


class Nemesis:
    """Injects the faults of one run.

    Attributes:
        last_end: For each node that has not started again, the fault that ended it.
        may_lose: Tells whether a node's disk may be replaced now.
    """

    def __init__(
        self,
        cluster: SimCluster,
        history: History,
        sometimes: RareStateCounts,
        now_ms: Callable[[], float],
    ) -> None:
        self.last_end: dict[str, Fault] = {}
        self.may_lose: Callable[[str], bool] = lambda name: True
        self._cluster = cluster
        self._history = history
        self._sometimes = sometimes
        self._now_ms = now_ms
        self._names = list(cluster.nodes)
        self._backups: dict[str, tuple[float, SimFiles]] = {}
        self._offsets_ms = {name: node.clock.offset_ms for name, node in cluster.nodes.items()}
        self._active_faults: dict[int, Fault] = {}
        self._numbers = count()

    async def run(self, disturbances: tuple[Disturbance, ...]) -> None:
        """Inject all faults, and return when the last one has ended."""
        loop = self._cluster.loop
        began_s = loop.now_s
        acts: list[tuple[float, int, Callable[[], None]]] = []
        for number, planned in zip(self._numbers, disturbances, strict=False):
            if planned.kind == "restored":
                acts.append(
                    (planned.at_s / 2, len(acts), partial(self.back_up, self._names[planned.nodes[0]]))
                )
            acts.append((planned.at_s, len(acts), partial(self._begin, number, planned)))
            acts.append((planned.at_s + planned.lasts_s, len(acts), partial(self._end, number, planned)))
        for at_s, _, act in sorted(acts, key=lambda act: act[:2]):
            await asyncio.sleep(max(0.0, began_s + at_s - loop.now_s))
            act()

    async def pass_night(self, at_s: float, rhythms: tuple[int, ...] = ()) -> None:
        """Advance all wall clocks by eight hours, at ten minutes for each virtual second.

        The night begins at ``at_s``; 0 means no night. ``Plan`` explains ``rhythms``.
        """
        for step in range(_NIGHT_S if at_s else 0):
            await asyncio.sleep(at_s)
            at_s = 1.0
            for node in self._cluster.nodes.values():
                node.clock.offset_ms += _NIGHT_MS // _NIGHT_S
            resting = {name for name, rhythm in zip(self._names, rhythms, strict=False) if step % rhythm}
            for node in self._cluster.up():
                if node.name in resting:
                    continue
                # Trigger garbage collection, because its own timer of a minute would miss most of the night.
                self._cluster.loop.post(node.process, self._cluster.loop.now_s, node.node.collect)

    def _begin(self, number: int, planned: Disturbance) -> None:
        names = tuple(self._names[index] for index in planned.nodes)
        others = tuple(self._names[index] for index in planned.others)
        begun = getattr(self, f"_begin_{planned.kind}")(planned, names, others)
        if begun is False:
            return
        start_ms = NOT_YET if planned.kind == "sync_failed" else self._now_ms()
        fault = Fault(planned.kind, start_ms, -1, names, others, begun if isinstance(begun, str) else "")
        self._active_faults[number] = fault
        self._history.add(fault)
        if planned.kind in DOWN:
            for name in names:
                # A replaced disk stays the cause, even if the node crashes before it serves again.
                before = self.last_end.get(name)
                if before is None or before.kind not in REPLACED or planned.kind in REPLACED:
                    self.last_end[name] = fault
        self._cluster.trace.note("fault", planned.kind, *names, *others)
        self._sometimes.see(f"fault {planned.kind}")

    def _end(self, number: int, planned: Disturbance) -> None:
        fault = self._active_faults.pop(number, None)
        if fault is None:
            return
        getattr(self, f"_end_{planned.kind}")(planned, fault)
        fault.end_ms = self._now_ms()
        if fault.start_ms == NOT_YET:
            # No sync came that could fail, so the fault was only a restart.
            fault.kind, fault.start_ms, fault.detail = "crash", fault.end_ms, ""
        self._cluster.trace.note("over", planned.kind, *fault.nodes, *fault.others)

    # The network.

    def _paths(self, senders: tuple[str, ...], receivers: tuple[str, ...]) -> list[tuple[str, str]]:
        hosts = self._cluster.nodes
        return [(hosts[sender].host, hosts[receiver].host) for sender in senders for receiver in receivers]

    def _begin_split(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> None:
        for path in self._paths(names, others):
            self._cluster.network.close_path(*path)

    def _end_split(self, planned: Disturbance, fault: Fault) -> None:
        for path in self._paths(fault.nodes, fault.others):
            self._cluster.network.open_path(*path)

    def _begin_slow(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> None:
        for sender, receiver in self._paths(names, others):
            path = self._cluster.network.path(sender, receiver)
            usual = self._cluster.network.conditions
            path.conditions = LinkConditions(
                usual.latency_s * _SLOW_PATH_FACTOR, 0.05, usual.bytes_per_s / 100, 0.2
            )

    def _end_slow(self, planned: Disturbance, fault: Fault) -> None:
        for sender, receiver in self._paths(fault.nodes, fault.others):
            self._cluster.network.path(sender, receiver).conditions = self._cluster.network.conditions

    def _begin_clog(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> None:
        for sender, receiver in self._paths(names, others):
            path = self._cluster.network.path(sender, receiver)
            path.clogged_until_s = max(path.clogged_until_s, self._cluster.loop.now_s + planned.lasts_s)

    def _end_clog(self, planned: Disturbance, fault: Fault) -> None:
        """Do nothing, because a clog ends by itself."""

    def _begin_reset(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        paths = self._paths(names, others)
        return sum(self._cluster.network.reset(*path) for path in paths) > 0

    def _end_reset(self, planned: Disturbance, fault: Fault) -> None:
        """Do nothing, because a reset has no duration."""

    # Processes.

    def _begin_crash(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        node = self._cluster.nodes[names[0]]
        if not node.alive:
            return False
        if planned.amount % 3 == 0 and node.up:
            # Crash in one of the next disk operations. If none comes, ``_restart`` kills the node.
            # A write is cut after 0 to 1,600 bytes. Squaring makes a cut in its first record more likely.
            script = node.disk.script
            node.disk.crash_before(script.counted + planned.amount % 7, taken=(planned.amount % 41) ** 2)
        else:
            node.kill()
        return True

    def _end_crash(self, planned: Disturbance, fault: Fault) -> None:
        self._restart(fault)

    def _begin_power_cut(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        nodes = [self._cluster.nodes[name] for name in names if self._cluster.nodes[name].alive]
        if len(nodes) < len(names):
            return False
        for node in nodes:
            node.power_cut(random.Random(planned.amount))
        return True

    def _end_power_cut(self, planned: Disturbance, fault: Fault) -> None:
        self._restart(fault)

    def _begin_pause(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        node = self._cluster.nodes[names[0]]
        if not node.alive or node.process.paused:
            return False
        node.pause()
        return True

    def _end_pause(self, planned: Disturbance, fault: Fault) -> None:
        # The node may have been restarted and paused again. That later pause must continue.
        later = (other for other in self._active_faults.values() if other.start_ms > fault.start_ms)
        if not any(other.kind == "pause" and other.nodes == fault.nodes for other in later):
            self._cluster.nodes[fault.nodes[0]].resume()

    def _begin_clock(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> str:
        self._cluster.nodes[names[0]].clock.offset_ms = planned.amount
        return str(planned.amount)

    def _end_clock(self, planned: Disturbance, fault: Fault) -> None:
        # Another fault of the same clock may still last.
        name = fault.nodes[0]
        left = [
            other for other in self._active_faults.values() if other.kind == "clock" and name in other.nodes
        ]
        self._cluster.nodes[name].clock.offset_ms = int(left[-1].detail) if left else self._offsets_ms[name]

    # Disks.

    def _begin_sync_failed(
        self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]
    ) -> str | bool:
        node = self._cluster.nodes[names[0]]
        if not node.up:
            return False
        store = "hints" if planned.amount % 4 == 0 else "data"
        node.disk.inject(
            DiskFault("sync", errno.EIO, path=self._files_of(store), loses=bool(planned.amount % 2))
        )
        node.disk.script.on_fault = partial(self._on_disk_fault, node.name)
        return store

    def _files_of(self, store: str) -> str:
        """The path pattern of the files that the ``data`` or ``hints`` engine writes."""
        engine = self._cluster.shape.engine
        return (
            _SEGMENT_PATTERNS[store]
            if engine == "log"
            else f"*/{engine if store == 'data' else HINTS}/{JOURNAL}"
        )

    def _on_disk_fault(self, name: str, struck: DiskFault) -> None:
        """Record the start of a ``sync_failed`` fault when a sync really fails.

        If several such faults wait for one engine, the oldest one starts.
        """
        for fault in self._active_faults.values():
            waits = fault.kind == "sync_failed" and fault.start_ms == NOT_YET and name in fault.nodes
            if struck.kind == "sync" and waits and self._files_of(fault.detail) == struck.path:
                fault.start_ms = self._now_ms()
                return

    def _end_sync_failed(self, planned: Disturbance, fault: Fault) -> None:
        # Restart the node, as an operator would.
        node = self._cluster.nodes[fault.nodes[0]]
        node.disk.clear_faults()
        if node.alive:
            node.kill()
        self._restart(fault)

    def _begin_full(
        self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]
    ) -> str | bool:
        if any(other.kind == "full" and other.nodes == names for other in self._active_faults.values()):
            return False
        disk = self._cluster.nodes[names[0]].disk
        if planned.amount % 4 == 0:
            # No byte fits, even after a file is deleted.
            disk.capacity_bytes = 0
            return "0"
        disk.capacity_bytes = (
            sum(len(disk.content(path)) for path in disk.paths()) + planned.amount % _FREE_BYTES_MAX
        )
        return ""

    def _end_full(self, planned: Disturbance, fault: Fault) -> None:
        self._cluster.nodes[fault.nodes[0]].disk.capacity_bytes = UNLIMITED

    def _begin_eio(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> None:
        disk = self._cluster.nodes[names[0]].disk
        kind = "write" if planned.amount % 4 == 0 else "read"
        disk.inject(DiskFault(kind, errno.EIO, path="*.segment", skip=planned.amount % 5, times=3))

    def _end_eio(self, planned: Disturbance, fault: Fault) -> None:
        self._cluster.nodes[fault.nodes[0]].disk.clear_faults()

    def _begin_flip(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        return self._flip_bits(names[0], random.Random(planned.amount))

    def _end_flip(self, planned: Disturbance, fault: Fault) -> None:
        # Flip more bits. The damage stays until it is repaired.
        self._flip_bits(fault.nodes[0], random.Random(planned.amount + 1))

    def _flip_bits(self, name: str, rng: random.Random) -> bool:
        """Flip bits on a node's disk. Returns False if it has no data."""
        node = self._cluster.nodes[name]
        paths = [path for path in node.disk.paths() if path.endswith(".segment") and node.disk.content(path)]
        if node.up and node.node.hints.statistics().present and rng.random() < 0.5:
            # Aim at the hints, because they exist only for a short time.
            paths = [path for path in paths if "/hints/" in path]
        if not paths:
            return False
        if self._cluster.shape.exact_n and node.up and rng.random() < 0.6 and _flip_live_records(node, rng):
            return True
        # Prefer the newest bytes, because most reads go there.
        path = rng.choice((rng.choice(paths), max(paths, key=lambda path: len(node.disk.content(path)))))
        size = len(node.disk.content(path))
        first = max(0, size - rng.choice((size, *_NEWEST_BYTES)))
        for _ in range(rng.choice((1, 1, 3, 12))):
            node.disk.flip(path, rng.randrange(first, size), 1 << rng.randrange(8))
        return True

    def _begin_derived(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        node = self._cluster.nodes[names[0]]
        if not node.alive:
            return False
        node.kill()
        rng = random.Random(planned.amount)
        for path in node.disk.paths():
            if path.endswith(".keydir") and (content := node.disk.content(path)):
                if rng.random() < 0.3:
                    node.disk.lose(path)
                else:
                    node.disk.damage(path, rng.randrange(len(content)), bytes([rng.randrange(256)]))
        return True

    def _end_derived(self, planned: Disturbance, fault: Fault) -> None:
        self._restart(fault)

    def _begin_wiped(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        if not self._replace_disk(names[0], planned, SimFiles()):
            return False
        # The node gets a new identity record, so the others would refuse an older backup.
        self._backups.pop(names[0], None)
        return True

    def _end_wiped(self, planned: Disturbance, fault: Fault) -> None:
        self._restart(fault)

    def _begin_restored(
        self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]
    ) -> str | bool:
        at_ms, disk = self._backups.get(names[0], (0.0, None))
        if disk is None or not self._replace_disk(names[0], planned, disk.fork()):
            return False
        # A strongly consistent bucket cannot detect an outdated disk, so the operator must declare it.
        self._cluster.nodes[names[0]].accepts = "accept_loss" if self._cluster.shape.exact_n else ""
        return str(at_ms)

    def _end_restored(self, planned: Disturbance, fault: Fault) -> None:
        self._restart(fault)

    def _begin_copied(self, planned: Disturbance, names: tuple[str, ...], others: tuple[str, ...]) -> bool:
        """Replace a node's disk with a copy of another node's."""
        return self._replace_disk(names[0], planned, self._copy_disk(others[0]))

    def _end_copied(self, planned: Disturbance, fault: Fault) -> None:
        self._restart(fault)

    def back_up(self, name: str) -> None:
        """Copy a node's disk as it is now, for ``restored``."""
        self._backups[name] = (self._now_ms(), self._copy_disk(name))

    def _copy_disk(self, name: str) -> SimFiles:
        disk = self._cluster.nodes[name].disk.fork()
        disk.capacity_bytes = UNLIMITED
        return disk

    def _replace_disk(self, name: str, planned: Disturbance, disk: SimFiles) -> bool:
        node = self._cluster.nodes[name]
        if not node.alive or not self.may_lose(name):
            return False
        if planned.amount % 2:
            node.kill()
        else:
            node.power_cut(random.Random(planned.amount))
        for number, fault in list(self._active_faults.items()):
            if fault.kind == "full" and name in fault.nodes:
                # The new disk is not full.
                del self._active_faults[number]
                fault.end_ms = self._now_ms()
        node.adopt_disk(disk)
        return True

    # Restarts.

    def _restart(self, fault: Fault) -> None:
        for name in fault.nodes:
            node = self._cluster.nodes[name]
            if node.alive and fault.kind == "crash":
                # The disk operation of the planned crash never came.
                node.kill()
            if not node.alive:
                node.start()


def _flip_live_records(node: SimNode, rng: random.Random) -> bool:
    """Flip a bit in up to three live records, which random flips seldom hit. False if there are none."""
    values = [bytes(entry.value) for entry in entries_of(node.node.engine) if entry.value]
    paths = [path for path in node.disk.paths() if fnmatchcase(path, _SEGMENT_PATTERNS["data"])]
    for value in rng.sample(values, min(3, len(values))):
        for path in paths:
            if (at := node.disk.content(path).rfind(value)) >= 0:
                node.disk.flip(path, at + rng.randrange(len(value)), 1 << rng.randrange(8))
    return bool(values)
