"""The nemesis of a trial: faults of machines, and all that operators do.

Acts overlap freely, with two limits. Only one act at a time ends or pauses a node's process. And only one
node loses data before the cluster is repaired, because an acknowledged write may have only two copies.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from itertools import permutations, product
from typing import Any, Final

from sadik.errors import CorruptRecord
from sadik.sim.laws.machines import Backup, Machines
from sadik.sim.laws.operator import Operator
from sadik.sim.laws.plan import PLACEMENTS, REPLICAS, Act, Episode
from sadik.sim.laws.trial import Trial
from sadik.sim.laws.verdict import Law

ACTS: Final = {
    "kill": 4,
    "kill_all": 1,
    "pause": 3,
    "power_cut": 1,
    "disk_fault": 3,
    "wipe": 1,
    "old_copy": 2,
    "split": 4,
    "slow_link": 5,
    "clock": 2,
    "full_memory": 2,
    "lonely_start": 2,
    "night": 1,
    "stop": 3,
    "rolling_restart": 5,
    "join": 4,
    "leave": 2,
    "replace": 2,
    "weight": 1,
    "convert": 6,
    "properties": 2,
    "restore": 3,
    "repair": 1,
}
"""The weight of each kind of act. ``Nemesis`` has a method of the same name."""

_MUTING: Final = frozenset(
    [
        "kill_all",
        "power_cut",
        "disk_fault",
        "wipe",
        "old_copy",
        "full_memory",
        "night",
        "convert",
        "restore",
    ]
)
"""The acts that open ``Trial.muted``. So do a split, and two faults at once."""
_LOSING_FAULTS: Final = ("flip", "sync_failed")
_ROUND_TRIPS_MS: Final = (20, 100, 200, 200, 600, 1500)
_BREAKING_MS: Final = 600
"""A link may time out when its round trip jumps to this."""
_RELINK_BEATS: Final = 2
"""A node that has started or woken may lack some links for this long."""
_LEAP_MS: Final = 600_000
_PROPERTIES: Final[tuple[dict[str, Any], ...]] = (
    *({"n": n} for n in (REPLICAS, REPLICAS + 1)),
    *({"updates": updates} for updates in ("one", "spread")),
    {"siblings_max": 32},
    {"requests_per_second": 100_000},
)


class Nemesis:
    """Carries out the episodes of a trial, and restarts nodes that have ended by themselves.

    Attributes:
        operator: Does the part of each act that needs HTTP.
    """

    def __init__(self, trial: Trial, machines: Machines) -> None:
        self.operator = Operator(trial)
        self._trial, self._machines = trial, machines
        self._spares = [name for name in machines.names if name not in trial.ports]
        self._busy: set[str] = set()
        self._link_faults = 0
        self._released_ms = -math.inf
        """The last time at which an act has let a node or a link go."""
        self._hurt: set[str] = set()
        """The nodes whose disks may give them a reason to end."""
        # The new machines whose join is not committed yet. Only a node of the layout can be replaced.
        self._joining: set[str] = set()
        self._loser = ""
        """The node that may have lost data since the last repair."""
        self._is_lone_wipe = False
        self._has_fallbacks = len(trial.ports) > REPLICAS
        self._layout = asyncio.Lock()
        self._leaving: set[str] = set()
        self._backup: tuple[Backup, float] | None = None
        self._snapshot: tuple[str, object] | None = None

    async def run(self, episodes: Sequence[Episode]) -> None:
        """Carry out the episodes, one after another."""
        rng = random.Random(f"{self._trial.plan.seed}/nemesis")
        for episode in episodes:
            await self._trial.wait(rng.uniform(0.3, 1))
            await self._prepare(episode, rng)
            await self._trial.wait(rng.uniform(0.3, 1.5))
            await asyncio.gather(*map(self._perform, episode.acts))
            if episode.settles:
                await self.recover()

    async def recover(self, *, repairs: bool = False) -> bool:
        """Wait until the cluster has recovered, and repair it if data may be lost. False if it is trapped."""
        trial = self._trial
        obstacle = await self._retire() or await self.operator.wait_recovered()
        if not obstacle and (repairs or self._loser or trial.sloppy.is_open):
            obstacle = await self.operator.repair()
        if obstacle:
            trial.report(Law.NO_TRAP, f"the cluster does not recover: {obstacle}")
            return False
        trial.note("the cluster has recovered")
        self._loser = ""
        for periods in (trial.troubled, trial.sloppy, trial.split, trial.muted, *trial.cut_off.values()):
            periods.close(trial.now_ms())
        return True

    async def supervise(self) -> None:
        """Restart nodes for ever, as systemd does. A node that refuses its damaged disk gets an empty one."""
        while True:
            await self._trial.wait(0.25)
            for name in self._idle():
                if self._machines.is_running(name):
                    continue
                failure = self._machines.failure(name)
                self._trial.note(f"{name} has ended by itself: {failure}")
                # Rot of an earlier episode may show only at the next start.
                is_rotten = name in self._hurt and failure.startswith(CorruptRecord.__name__)
                if name == self._loser or (is_rotten and self._may_lose(name)):
                    self._wipe(name)
                elif name not in self._hurt:
                    self._trial.report(Law.NO_BUG, f"{name} has ended by itself: {failure}")
                self._machines.start(name)

    async def _prepare(self, episode: Episode, rng: random.Random) -> None:
        """Make the copies that the episode brings back, so that clients can change their keys meanwhile."""
        kinds = {act.kind for act in episode.acts}
        if "restore" in kinds and self._backup is None:
            made_ms = self._trial.now_ms()
            if (backup := await self._machines.back_up(list(self._trial.ports))) is not None:
                self._backup = backup, made_ms
        if "old_copy" in kinds:
            name = rng.choice(self._idle())
            self._snapshot = name, self._machines.copy_disk(name)
        if kinds & {"restore", "old_copy"}:
            await self._trial.wait(rng.choice((0, 1, 4)))

    async def _perform(self, act: Act) -> None:
        trial = self._trial
        await trial.wait(act.after_s)
        self._is_lone_wipe = act.kind == "wipe" and not trial.troubled.is_open
        trial.troubled.open(trial.now_ms())
        if self._has_fallbacks:
            trial.sloppy.open(trial.now_ms())
        if self._loser:
            self._note_loss()
        if act.kind in _MUTING:
            trial.muted.open(trial.now_ms())
        trial.note(f"begin: {act.kind}")
        trial.stir()
        if await getattr(self, act.kind)(random.Random(act.seed)) is not False:
            trial.verdict.counts[f"acts {act.kind}"] += 1
        trial.note(f"end: {act.kind}")

    # Shared steps.

    def _idle(self) -> list[str]:
        return [name for name in self._trial.ports if name not in self._busy]

    @asynccontextmanager
    async def _holding(self, *names: str, option: str = "") -> AsyncIterator[None]:
        """Keep other acts away from some nodes. Afterwards start those that are down."""
        if names:
            self._note_fault(names)
        self._busy.update(names)
        self._trial.note(f"strikes {', '.join(names)}")
        yield
        for name in names:
            if name in self._trial.ports and not self._machines.is_running(name):
                self._trial.note(f"starts {name}")
                self._machines.start(name, option)
        self._busy.difference_update(names)
        self._released_ms = self._trial.now_ms() if names else self._released_ms

    def _note_fault(self, names: Iterable[str]) -> None:
        """A node or a link fails. One such fault leaves each key a majority, and a second one may not."""
        trial = self._trial
        is_recent = trial.now_ms() - self._released_ms < 1000 * _RELINK_BEATS * trial.plan.beat_s
        if self._busy or self._link_faults or is_recent:
            self._note_split()
        for name in names:
            trial.cut_off[name].open(trial.now_ms())

    @contextmanager
    def _link_fault(self, paths: Sequence[tuple[str, str]]) -> Iterator[None]:
        """Note that some links may be down. That is one fault if all are links of one node."""
        ends = [name for name in self._machines.names if all(name in path for path in paths)]
        if not ends:
            self._note_split()
        self._note_fault(ends)
        self._link_faults += 1
        yield
        self._link_faults -= 1
        self._released_ms = self._trial.now_ms()

    def _note_split(self) -> None:
        """Some node may reach too few primaries of a key. That harms only if fallbacks take their places."""
        self._trial.muted.open(self._trial.now_ms())
        if self._has_fallbacks:
            self._trial.split.open(self._trial.now_ms())

    def _victim(self, rng: random.Random) -> str:
        """A running node that no other act holds, or an empty name."""
        return rng.choice([name for name in self._idle() if self._machines.is_running(name)] or [""])

    def _may_lose(self, name: str) -> bool:
        """Whether a node may lose data now. If so, no other may until the cluster is repaired."""
        if not name or self._loser not in ("", name) or self._trial.plan.nodes < REPLICAS:
            return False
        self._loser = name
        if self._has_fallbacks or not self._is_lone_wipe:
            self._note_loss()
        return True

    def _note_loss(self) -> None:
        """A quorum may count a replica that has lost data. After a wipe alone, reads ask a further one."""
        self._trial.split.open(self._trial.now_ms())
        self._trial.sloppy.open(self._trial.now_ms())

    def _wipe(self, name: str) -> None:
        self._machines.wipe(name)
        if self._snapshot is not None and self._snapshot[0] == name:
            self._snapshot = None

    async def _a_while(self, rng: random.Random) -> None:
        """Wait for less than a node takes to be missed, or for much longer."""
        await self._trial.wait(rng.choice((0.3, 1.5, 4)) * rng.uniform(0.1, 1))

    async def _terminate(self, name: str) -> None:
        self._machines.terminate(name)

        async def is_running() -> str:
            return f"{name} does not end on SIGTERM" if self._machines.is_running(name) else ""

        if obstacle := await self.operator.wait_for(is_running):
            self._trial.report(Law.NO_TRAP, obstacle)
            self._machines.kill(name)

    @contextmanager
    def _cut(self, paths: Iterable[tuple[str, str]]) -> Iterator[None]:
        paths = list(paths)
        self._trial.note(f"cuts {paths}")
        for path in paths:
            self._machines.cut(*path, True)
        yield
        for path in paths:
            self._machines.cut(*path, False)

    def _around(self, name: str) -> list[tuple[str, str]]:
        return [path for path in permutations(self._machines.names, 2) if name in path]

    # Faults of machines.

    async def kill(self, rng: random.Random) -> bool:
        """Kill a node."""
        if name := self._victim(rng):
            async with self._holding(name):
                self._machines.kill(name)
                await self._a_while(rng)
        return bool(name)

    async def kill_all(self, rng: random.Random) -> None:
        """Kill all nodes, and start them one by one."""
        await asyncio.gather(*(self.kill(rng) for _ in self._idle()))

    async def pause(self, rng: random.Random) -> bool:
        """Freeze a node."""
        if name := self._victim(rng):
            async with self._holding(name):
                self._machines.pause(name, True)
                self._trial.paused[name].open(self._trial.now_ms())
                await self._a_while(rng)
                self._trial.paused[name].close(self._trial.now_ms())
                self._machines.pause(name, False)
        return bool(name)

    async def power_cut(self, rng: random.Random) -> bool:
        """Cut the power of a node."""
        name = self._victim(rng)
        if not (name and (self._trial.plan.syncs_always or self._may_lose(name))):
            return False
        async with self._holding(name):
            self._machines.cut_power(name, rng)
            await self._a_while(rng)
        return True

    async def disk_fault(self, rng: random.Random) -> bool:
        """Let a node's disk fill up, fail or rot."""
        name, kind = self._victim(rng), rng.choice(sorted(self._machines.disk_faults))
        if not name or (kind in _LOSING_FAULTS and not self._may_lose(name)):
            return False
        self._hurt.add(name)
        async with self._holding(name):
            self._trial.note(f"the disk's fault is {kind}")
            await self._machines.strike(
                kind, name, rng.uniform(0.2, 3) * self._trial.plan.beat_s, rng.getrandbits(30)
            )
        return True

    async def wipe(self, rng: random.Random) -> bool:
        """Start a node on an empty disk."""
        if not self._may_lose(name := self._victim(rng)):
            return False
        async with self._holding(name):
            self._machines.kill(name)
            self._wipe(name)
            await self._a_while(rng)
        return True

    async def old_copy(self, rng: random.Random) -> bool:
        """Start a node on a snapshot of its disk."""
        if self._snapshot is None:
            return False
        (name, snapshot), self._snapshot = self._snapshot, None
        if name not in self._idle() or not self._may_lose(name):
            return False
        # By ``accept_old_copy`` the operator agrees that deleted keys of plain buckets come back.
        option = "accept_loss" if self._trial.ever_plain else "accept_old_copy"
        async with self._holding(name, option=option):
            self._machines.kill(name)
            self._machines.use_disk(name, snapshot)
            await self._a_while(rng)
        return True

    async def split(self, rng: random.Random) -> bool:
        """Split the network: in two groups or at one link, and in both directions or in one."""
        names = rng.sample(list(self._trial.ports), len(self._trial.ports))
        size = rng.choice((1, 1, max(1, len(names) // 2)))
        paths = list(product(names[:size], names[size : size + 1] if rng.random() < 0.25 else names[size:]))
        ways = [paths, [(receiver, sender) for sender, receiver in paths]]
        paths = rng.choice(ways) if rng.random() < 0.25 else ways[0] + ways[1]
        with self._link_fault(paths), self._cut(paths):
            await self._a_while(rng)
        return bool(paths)

    async def slow_link(self, rng: random.Random) -> bool:
        """Slow down one link, or all links of a node."""
        if len(self._trial.ports) < 2:
            return False
        names = rng.sample(list(self._trial.ports), 2)
        paths = [*zip(names, names[::-1], strict=True)] if rng.random() < 0.6 else self._around(names[0])
        round_trip_ms = rng.choice(_ROUND_TRIPS_MS)
        self._trial.note(f"a round trip takes {round_trip_ms} ms on {paths}")
        self._trial.slowest_ms = max(self._trial.slowest_ms, round_trip_ms)
        with self._link_fault(paths) if round_trip_ms >= _BREAKING_MS else nullcontext():
            for path in paths:
                self._machines.delay(*path, round_trip_ms / 2)
            await self._trial.wait(rng.uniform(2, 6))
            for path in paths:
                self._machines.delay(*path, self._trial.plan.delay_ms(*path))
        return True

    async def clock(self, rng: random.Random) -> bool:
        """Step a node's clock, within the difference that the plan allows."""
        most_ms = self._trial.plan.skew_ms // 2
        self._machines.set_clock(rng.choice(list(self._trial.ports)), rng.choice((-most_ms, most_ms)))
        return most_ms > 0

    async def full_memory(self, rng: random.Random) -> None:
        """Fill the memory of one node, or of all."""
        names = list(self._trial.ports) if rng.random() < 0.3 else [rng.choice(list(self._trial.ports))]
        for name in names:
            self._machines.fill_memory(name, rng.choice((1.05, 1.2)))
        await self._a_while(rng)
        for name in names:
            self._machines.fill_memory(name, 0)

    async def lonely_start(self, rng: random.Random) -> bool:
        """Restart a node, which serves clients before it has heard the others."""
        if name := self._victim(rng):
            async with self._holding(name):
                self._machines.kill(name)
                await self._a_while(rng)
                with self._cut(self._around(name)):
                    self._machines.start(name)
                    await self._trial.wait(rng.uniform(0.5, 3))
        return bool(name)

    async def night(self, rng: random.Random) -> bool:
        """Let hours pass while a node is down, so that its hints expire."""
        if name := self._victim(rng):
            async with self._holding(name):
                await self._terminate(name)
                await self._trial.wait(2)
                for _ in range(rng.choice((6, 24))):
                    self._machines.leap(_LEAP_MS)
                    await self._trial.wait(0.1)
        return bool(name)

    # The work of operators.

    async def stop(self, rng: random.Random) -> bool:
        """Stop a node by SIGTERM, without asking."""
        if name := self._victim(rng):
            async with self._holding(name):
                await self._terminate(name)
                await self._a_while(rng)
        return bool(name)

    async def rolling_restart(self, rng: random.Random) -> bool:
        """Stop each node in turn, once ``can-stop`` allows it."""
        # Mostly a node is away for longer than a session lives.
        down_s, count = rng.choice((0.2, 2, 2, 2)) * (self._trial.plan.beat_s + 1), 0
        for name in list(self._trial.ports)[: REPLICAS + 1]:
            if not await self.operator.wait_can_stop(name):
                break
            if name in self._idle() and self._machines.is_running(name):
                async with self._holding(name):
                    await self._terminate(name)
                    await asyncio.sleep(down_s)
                await self.operator.wait_ready(name)
                # The next stop waits for ``can-stop``, which knows whether this node has its links.
                self._released_ms = -math.inf
                count += 1
        return count > 1

    async def _start_spare(self) -> str:
        """Start a new machine, which clients use at once. Returns its name."""
        name = self._spares.pop(0)
        self._trial.ports[name] = self._machines.ports(name)
        self._allow_fallbacks(len(self._trial.ports) > REPLICAS)
        async with self._holding(name):
            pass
        await self.operator.wait_ready(name)
        return name

    def _allow_fallbacks(self, has_fallbacks: bool) -> None:
        if has_fallbacks:
            self._has_fallbacks = True
            self._trial.sloppy.open(self._trial.now_ms())

    async def _change_layout(self, change: dict[str, Any], rng: random.Random) -> bool:
        """Commit a change. Sometimes take it back while its data is copied."""
        async with self._layout:
            is_committed = await self.operator.change_layout(change)
            if is_committed and rng.random() < 0.15:
                await self._trial.wait(rng.uniform(0, 0.3))
            elif is_committed:
                return True
            await self.operator.ask("DELETE", "/v1/layout/stage")
        return is_committed

    async def join(self, rng: random.Random) -> bool:
        """Add a node."""
        if not self._spares:
            return False
        self._joining.add(name := self._spares[0])
        is_committed = await self._change_layout({"action": "join", "node": await self._start_spare()}, rng)
        self._joining.remove(name)
        return is_committed

    async def leave(self, rng: random.Random) -> bool:
        """Take a node out of the layout. It stops when the cluster recovers."""
        staying = [name for name in await self.operator.layout_nodes() or () if name not in self._leaving]
        if len(staying) <= REPLICAS:
            return False
        self._leaving.add(name := rng.choice(staying))
        return await self._change_layout({"action": "leave", "node": name}, rng)

    async def replace(self, rng: random.Random) -> bool:
        """Replace a node that is up, or one that has died."""
        if not self._spares or not (name := self._victim(rng)) or name in self._leaving | self._joining:
            return False
        self._leaving.add(name)
        is_dead = rng.random() < 0.5 and self._may_lose(name)
        async with self._holding(*[name] * is_dead):
            if is_dead:
                self._machines.kill(name)
            change = {"action": "replace", "node": name, "with": await self._start_spare()}
            is_committed = await self._change_layout(change, rng)
            if is_dead and name not in (await self.operator.layout_nodes() or [name]):
                del self._trial.ports[name]
        return is_committed

    async def _retire(self) -> str:
        """Stop and remove the nodes that have left the layout. Returns the obstacle that remains."""
        if not self._leaving:
            return ""
        if (staying := await self.operator.layout_nodes()) is None:
            return await self.operator.wait_recovered()
        for name in sorted(self._leaving.difference(staying)):
            if name in self._trial.ports:
                async with self._holding(name):
                    await self.operator.ask("POST", "/v1/leave", {}, name, beats=20)
                    await self._terminate(name)
                    del self._trial.ports[name]

            async def is_member(name: str = name) -> str:
                response = await self.operator.ask("POST", "/v1/members/remove", {"node": name})
                return "" if response.ok else f"{name} cannot be removed: {response.body[:300]!r}"

            if obstacle := await self.operator.wait_for(is_member):
                return obstacle
        self._leaving.clear()
        return ""

    async def weight(self, rng: random.Random) -> bool:
        """Give a node more or less data."""
        name = rng.choice(list(self._trial.ports))
        return await self._change_layout(
            {"action": "weight", "node": name, "capacity": rng.choice((30, 300))}, rng
        )

    async def convert(self, rng: random.Random) -> bool:
        """Convert a bucket to another placement, and perhaps between plain and exact. Call some off."""
        bucket = rng.choice(self._trial.plan.buckets)
        properties = dict(PLACEMENTS[rng.choice(bucket.placements[1:] or bucket.placements)])
        # Any other property is there for a workload that needs a plain bucket.
        if rng.random() < 0.4 and bucket.properties.keys() <= {"consistent"}:
            properties["consistent"] = not bucket.properties
            self._trial.ever_plain.add(bucket.name)
        work = [self.operator.set_properties(bucket.name, properties)]
        if rng.random() < 0.15:
            work.append(self._call_off(bucket.name, rng))
        return any(await asyncio.gather(*work))

    async def _call_off(self, bucket: str, rng: random.Random) -> bool:
        await self._trial.wait(rng.choice((0.02, 0.1, 1)) * rng.random())
        return (await self.operator.ask("DELETE", f"/v1/conversions/{bucket}")).ok

    async def properties(self, rng: random.Random) -> bool:
        """Change a property that needs no conversion."""
        return await self.operator.set_properties(
            rng.choice(self._trial.plan.buckets).name, rng.choice(_PROPERTIES)
        )

    async def restore(self, rng: random.Random) -> bool:
        """Merge the trial's backup into the cluster."""
        if self._backup is not None:
            await self.operator.restore(*self._backup)
        return self._backup is not None

    async def repair(self, rng: random.Random) -> bool:
        """Let a node compare its data with all others."""
        return (await self.operator.ask("POST", "/v1/repair", {})).ok
