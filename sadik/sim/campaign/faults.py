"""Injects faults of machines and links into a trial. ``Nemesis`` extends it with operator actions.

Each fault is a method that is named after its act (``nemesis.ACTS``), and returns False if it could not be
applied.

Faults overlap freely, with two limits. Only one at a time may stop or pause a given node's process. And only
one node loses data before the cluster is repaired, because an acknowledged write may have only two copies.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from itertools import combinations, permutations, product
from typing import Final

from sadik.errors import CorruptRecord
from sadik.sim.campaign.machines import Machines
from sadik.sim.campaign.operator import Operator
from sadik.sim.campaign.outages import Outages, Path
from sadik.sim.campaign.plan import REPLICAS
from sadik.sim.campaign.sites import has_lone_copies
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law

_LOSING_FAULTS: Final = ("flip", "sync_failed")
_ROUND_TRIPS_MS: Final = (20, 100, 200, 200, 600, 1500)
_BREAKING_MS: Final = 600
"""A link may time out when its round trip jumps to this."""
_THIN_BYTES_PER_S: Final = (4000, 20_000, 250_000)
_LEAP_MS: Final = 600_000


class Faults:
    """Injects faults, and restarts nodes that have exited on their own.

    Attributes:
        operator: Does the part of each act that needs HTTP.
    """

    def __init__(self, trial: Trial, machines: Machines) -> None:
        self.operator = Operator(trial)
        self._trial, self._machines = trial, machines
        self._outages = Outages(trial)
        self._outages.check_local_quorums()
        self._busy: set[str] = set()
        self._damaged_disks: set[str] = set()
        """The nodes that had a disk fault, and so have a legitimate reason to exit."""
        self._node_with_loss = ""
        """The node that may have lost data since the last repair."""
        self._disruptive_acts: list[str] = []
        """The acts since the last recovery that may make a replica unavailable."""
        self._size = trial.plan.nodes
        """The layout has at least this many nodes, or ``REPLICAS`` if that is less."""
        self._snapshot: tuple[str, object] | None = None

    async def supervise(self) -> None:
        """Restart nodes forever, as systemd does. A node that rejects its damaged disk gets an empty one."""
        while True:
            await self._trial.wait(0.25)
            for name in self._idle():
                if self._machines.is_running(name):
                    continue
                failure = self._machines.failure(name)
                self._trial.note(f"{name} exited unexpectedly: {failure}")
                # Corruption from an earlier episode may show only at the next start.
                is_corrupt = name in self._damaged_disks and failure.startswith(CorruptRecord.__name__)
                if name == self._node_with_loss or (is_corrupt and self._may_lose(name)):
                    self._wipe(name)
                elif name not in self._damaged_disks:
                    self._trial.report(Law.NO_BUG, f"{name} exited unexpectedly: {failure}")
                self._machines.start(name)

    # Shared steps.

    def _idle(self) -> list[str]:
        return [name for name in self._trial.ports if name not in self._busy]

    @asynccontextmanager
    async def _reserving(self, *names: str, option: str = "") -> AsyncIterator[None]:
        """Reserve some nodes, so that no other act touches them. Afterwards start those that are down."""
        self._busy.update(names)
        self._trial.note(f"strikes {', '.join(names)}")
        with self._outages.during([path for name in names for path in self._paths_of(name)]):
            yield
        for name in names:
            if name in self._trial.ports and not self._machines.is_running(name):
                self._trial.note(f"starts {name}")
                self._machines.start(name, option)
        self._busy.difference_update(names)

    def _running(self) -> list[str]:
        return [name for name in self._idle() if self._machines.is_running(name)]

    def _victim(self, rng: random.Random) -> str:
        """A random running node that no other act has reserved, or an empty name."""
        return rng.choice(self._running() or [""])

    def _may_lose(self, name: str) -> bool:
        """Whether a node may lose data now. If so, no other may until the cluster is repaired."""
        if not name or self._node_with_loss not in ("", name) or self._size < REPLICAS:
            return False
        if has_lone_copies(self._trial):
            return False
        self._node_with_loss = name
        # If a wipe is the only fault, reads ask an additional replica, and so miss no write.
        if self._outages.has_fallbacks or self._disruptive_acts not in (["wipe"], ["wipe_founder"]):
            self._outages.note_loss()
        return True

    def _wipe(self, name: str) -> None:
        self._machines.wipe(name)
        if self._snapshot is not None and self._snapshot[0] == name:
            self._snapshot = None

    async def _wait_a_while(self, rng: random.Random) -> None:
        """Wait for a random time, either shorter or much longer than failure detection takes."""
        await self._trial.wait(rng.choice((0.3, 1.5, 4)) * rng.uniform(0.1, 1))

    async def _wait_past_timeouts(self, rng: random.Random) -> None:
        """Wait until links and clients time out, and keep the clients busy meanwhile."""
        for _ in range(rng.randint(1, 3)):
            self._trial.wake_clients()
            await self._trial.wait(rng.uniform(0.8, 1.6))

    async def _terminate(self, name: str) -> None:
        self._machines.terminate(name)

        async def is_running() -> str:
            return f"{name} did not exit on SIGTERM" if self._machines.is_running(name) else ""

        if obstacle := await self.operator.wait_for(is_running):
            self._trial.report(Law.NO_TRAP, obstacle)
            self._machines.kill(name)

    @contextmanager
    def _cut(self, paths: Iterable[Path]) -> Iterator[None]:
        paths = list(paths)
        self._trial.note(f"cuts {paths}")
        for path in paths:
            self._machines.cut(*path, True)
        yield
        for path in paths:
            self._machines.cut(*path, False)

    @contextmanager
    def _delayed(self, paths: Sequence[Path], round_trip_ms: int) -> Iterator[None]:
        self._trial.note(f"a round trip takes {round_trip_ms} ms on {paths}")
        self._trial.slowest_ms = max(self._trial.slowest_ms, round_trip_ms)
        for path in paths:
            self._machines.delay(*path, round_trip_ms / 2)
        yield
        for path in paths:
            self._machines.delay(*path, self._trial.plan.delay_ms(*path))

    def _paths_of(self, name: str) -> list[Path]:
        return [path for path in permutations(self._machines.names, 2) if name in path]

    # Faults of machines.

    async def kill(self, rng: random.Random, target: str = "") -> bool:
        """Kill a node."""
        if name := target or self._victim(rng):
            async with self._reserving(name):
                self._machines.kill(name)
                await self._wait_a_while(rng)
        return bool(name)

    async def kill_all(self, rng: random.Random) -> None:
        """Kill all nodes, and start them one by one."""
        await asyncio.gather(*(self.kill(rng) for _ in self._idle()))

    async def pause(self, rng: random.Random, target: str = "") -> bool:
        """Freeze a node."""
        if name := target or self._victim(rng):
            async with self._reserving(name):
                self._machines.pause(name, True)
                self._trial.paused[name].open(self._trial.now_ms())
                await (self._wait_a_while if rng.random() < 0.3 else self._wait_past_timeouts)(rng)
                self._trial.paused[name].close(self._trial.now_ms())
                self._machines.pause(name, False)
        return bool(name)

    async def cpu_quota(self, rng: random.Random) -> bool:
        """Let a node run for 20 ms of every 100, like a container at its CPU quota."""
        if name := self._victim(rng):
            async with self._reserving(name):
                await self._starve(name, rng.randint(15, 35))
        return bool(name)

    async def overload(self, rng: random.Random) -> bool:
        """Overload one node with a crowd of clients.

        Simulated work takes no time, so pauses and delayed messages model the CPU load.
        """
        if name := self._victim(rng):
            async with self._reserving(name):
                # A node that is not busy yet would mistake the delay for network latency, and admit more
                # requests.
                await self._starve(name, 5)
                with self._delayed(self._paths_of(name), rng.randint(250, 500)):
                    self._trial.overloaded = name
                    self._trial.wake_clients()
                    await self._starve(name, rng.randint(40, 60))
                    self._trial.overloaded = ""
        return bool(name)

    async def _starve(self, name: str, periods: int) -> None:
        for _ in range(periods):
            self._machines.pause(name, True)
            await asyncio.sleep(0.08)
            self._machines.pause(name, False)
            await asyncio.sleep(0.02)

    async def power_cut(self, rng: random.Random, target: str = "") -> bool:
        """Cut the power of a node."""
        name = target or self._victim(rng)
        if not (name and (self._trial.plan.syncs_always or self._may_lose(name))):
            return False
        async with self._reserving(name):
            self._machines.cut_power(name, rng)
            await self._wait_a_while(rng)
        return True

    async def disk_fault(self, rng: random.Random, target: str = "") -> bool:
        """Make a node's disk fill up, fail or corrupt data."""
        name, kind = target or self._victim(rng), rng.choice(sorted(self._machines.disk_faults))
        if not name or (kind in _LOSING_FAULTS and not self._may_lose(name)):
            return False
        self._damaged_disks.add(name)
        async with self._reserving(name):
            self._trial.note(f"injecting the disk fault {kind}")
            await self._machines.strike(
                kind, name, rng.uniform(0.2, 3) * self._trial.plan.beat_s, rng.getrandbits(30)
            )
        return True

    async def wipe(self, rng: random.Random) -> bool:
        """Start a node on an empty disk."""
        if not self._may_lose(name := self._victim(rng)):
            return False
        async with self._reserving(name):
            self._machines.kill(name)
            self._wipe(name)
            await self._wait_a_while(rng)
        return True

    async def wipe_founder(self, rng: random.Random) -> bool:
        """Start the first node on an empty disk and without seeds, as if its cluster had grown from it."""
        self._size = len(await self.operator.layout_nodes() or ())
        if not self._may_lose(name := next(iter(self._trial.ports))):
            return False
        async with self._reserving(name):
            self._machines.kill(name)
            self._wipe(name)
            await self._wait_a_while(rng)
            self._machines.start(name, has_seeds=False)
        return True

    async def old_copy(self, rng: random.Random) -> bool:
        """Start a node on a snapshot of its disk."""
        if self._snapshot is None:
            return False
        (name, snapshot), self._snapshot = self._snapshot, None
        if name not in self._idle() or not self._may_lose(name):
            return False
        # With ``accept_old_copy`` the operator accepts that deleted keys of eventually consistent buckets
        # reappear.
        option = "accept_loss" if self._trial.ever_eventual else "accept_old_copy"
        async with self._reserving(name, option=option):
            self._machines.kill(name)
            self._machines.use_disk(name, snapshot)
            await self._wait_a_while(rng)
        return True

    async def split(self, rng: random.Random) -> bool:
        """Partition the network: into two groups or at one link, in both directions or in one."""
        names = rng.sample(list(self._trial.ports), len(self._trial.ports))
        size = rng.choice((1, 1, max(1, len(names) // 2)))
        paths = list(product(names[:size], names[size : size + 1] if rng.random() < 0.25 else names[size:]))
        ways = [paths, [(receiver, sender) for sender, receiver in paths]]
        paths = rng.choice(ways) if rng.random() < 0.25 else ways[0] + ways[1]
        with self._outages.during(paths), self._cut(paths):
            await self._wait_a_while(rng)
        return bool(paths)

    async def isolate(self, rng: random.Random, target: str = "") -> bool:
        """Cut a node, or sometimes its whole site, off from the other nodes. Clients still reach it."""
        names, sites = self._machines.names, self._trial.plan.sites
        side: Sequence[str] = [target or rng.choice(list(self._trial.ports))]
        if sites and rng.random() < 0.3:
            side = names[names.index(side[0]) % sites :: sites]
        paths = [path for path in permutations(names, 2) if (path[0] in side) != (path[1] in side)]
        with self._outages.during(paths), self._cut(paths):
            await (self._trial.wait(0.4) if rng.random() < 0.25 else self._wait_past_timeouts(rng))
        return len(self._trial.ports) > 1

    def _between_sites(self, rng: random.Random) -> list[Path]:
        """The paths between one site and all others, or sometimes just one other."""
        sites = self._trial.sites
        first, *others = rng.sample(sorted({*sites.values()}), self._trial.plan.sites) or [""]
        ends = {first, *others[: rng.choice((1, 2, 2))]}
        pairs = {path: {sites[name] for name in path} for path in permutations(sites, 2)}
        return [path for path, pair in pairs.items() if first in pair and len(pair & ends) == 2]

    async def cut_site(self, rng: random.Random) -> bool:
        """Cut the links between sites for long enough that other faults strike meanwhile."""
        with self._outages.during(paths := self._between_sites(rng)), self._cut(paths):
            await self._trial.wait(rng.choice((0, 2, 4)))
            await self._wait_past_timeouts(rng)
        return bool(paths)

    async def lose_home(self, rng: random.Random) -> bool:
        """Make one of three sites lag behind the home site of ``tickets``, and then cut the home off.

        The ``tickets`` clients pause just before that, so the third site has all their writes, and none may
        be lost.
        """
        trial, sites = self._trial, self._trial.sites
        homes = [
            bucket.properties.get("home") for bucket in trial.plan.buckets if "tickets" in bucket.workloads
        ]
        if trial.plan.sites < 3 or not homes:
            return False
        # The first site by name is the home's successor.
        (lagging,) = rng.choices(sorted({*sites.values()} - {homes[0]})[:2], (3, 1))
        around = [path for path in permutations(sites, 2) if [*map(sites.get, path)].count(homes[0]) == 1]
        partial = [path for path in around if lagging in map(sites.get, path)]
        with self._outages.during(partial), self._cut(partial):
            await trial.wait(2)
            await self._wait_past_timeouts(rng)
            trial.holds_tickets = True
            await trial.wait(1)
            with self._outages.during(around), self._cut(around):
                trial.holds_tickets = False
                await trial.wait(rng.choice((1, 4)))
                await self._wait_past_timeouts(rng)
        return True

    async def thin_link(self, rng: random.Random) -> bool:
        """Throttle the bandwidth between sites severely. Links may then time out."""
        with self._outages.during(paths := self._between_sites(rng)):
            bytes_per_s = rng.choice(_THIN_BYTES_PER_S)
            for path in paths:
                self._machines.narrow(*path, bytes_per_s)
            await self._wait_past_timeouts(rng)
            for path in paths:
                self._machines.narrow(*path, 0)
        return bool(paths)

    async def break_links(self, rng: random.Random, target: str = "") -> bool:
        """Break any subset of the links, or most links of one node. Some break in only one direction."""
        links = list(combinations(self._trial.ports, 2))
        if not links:
            return False
        if target or rng.random() < 0.7:
            name = target or rng.choice(list(self._trial.ports))
            links = [link for link in links if name in link]
            count = max(len(links) - rng.choice((1, 1, 1, 2)), (len(links) + 1) // 2)
        else:
            count = min(rng.randint(1, len(links)) for _ in range(2))
        paths = [
            path
            for link in rng.sample(links, count)
            for path in rng.sample([link, link[::-1]], rng.choice((1, 2, 2, 2)))
        ]
        with self._outages.during(paths), self._cut(paths):
            await self._trial.wait(rng.choice((2, 3, 4)))
            await self._wait_past_timeouts(rng)
        return True

    async def slow_link(self, rng: random.Random) -> bool:
        """Slow down one link, or all links of a node."""
        if len(self._trial.ports) < 2:
            return False
        names = rng.sample(list(self._trial.ports), 2)
        paths = [*zip(names, names[::-1], strict=True)] if rng.random() < 0.6 else self._paths_of(names[0])
        round_trip_ms = rng.choice(_ROUND_TRIPS_MS)
        outage = self._outages.during(paths) if round_trip_ms >= _BREAKING_MS else nullcontext()
        with outage, self._delayed(paths, round_trip_ms):
            await self._trial.wait(rng.uniform(2, 6))
        return True

    async def clock(self, rng: random.Random) -> bool:
        """Step a node's clock, within the skew that the plan allows."""
        most_ms = self._trial.plan.skew_ms // 2
        self._machines.set_clock(rng.choice(list(self._trial.ports)), rng.choice((-most_ms, most_ms)))
        return most_ms > 0

    async def full_memory(self, rng: random.Random) -> None:
        """Fill the memory of one node, or of all."""
        names = list(self._trial.ports) if rng.random() < 0.3 else [rng.choice(list(self._trial.ports))]
        self._outages.note_refusals(names)
        for name in names:
            self._machines.fill_memory(name, rng.choice((1.05, 1.2)))
        await self._wait_a_while(rng)
        for name in names:
            self._machines.fill_memory(name, 0)

    async def lonely_start(self, rng: random.Random) -> bool:
        """Restart a node in isolation, so that it serves clients before it has heard from its peers."""
        if name := self._victim(rng):
            async with self._reserving(name):
                self._machines.kill(name)
                await self._wait_a_while(rng)
                with self._cut(self._paths_of(name)):
                    self._machines.start(name)
                    await self._trial.wait(rng.uniform(0.5, 3))
        return bool(name)

    async def night(self, rng: random.Random) -> bool:
        """Let hours pass while a node is down, so that its hints expire."""
        if name := self._victim(rng):
            async with self._reserving(name):
                await self._terminate(name)
                await self._trial.wait(2)
                for _ in range(rng.choice((6, 24))):
                    self._machines.leap(_LEAP_MS)
                    await self._trial.wait(0.1)
        return bool(name)
