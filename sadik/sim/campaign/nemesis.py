"""The nemesis of a trial: runs its episodes, and adds operator actions to the faults of ``faults.py``.

As in Jepsen, the nemesis is the task that disturbs the cluster while the workloads run. It also opens and
closes the periods of ``Trial`` in which the checks tolerate certain anomalies.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from sadik.sim.campaign.faults import Faults
from sadik.sim.campaign.machines import Backup, Machines
from sadik.sim.campaign.plan import PLACEMENTS, REPLICAS, Act, Episode
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law

ACTS: Final = {
    "kill": 4,
    "kill_all": 1,
    "pause": 3,
    "power_cut": 1,
    "disk_fault": 3,
    "wipe": 1,
    "old_copy": 2,
    "copy_back": 2,
    "split": 3,
    "isolate": 3,
    "break_links": 3,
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
    "placement": 1,
    "throttle": 1,
    "checkpoint": 1,
    "remove_bucket": 1,
    "convert": 6,
    "properties": 2,
    "restore": 3,
    "repair": 1,
    "cut_site": 0,
    "lose_home": 0,
    "thin_link": 0,
    "move_home": 0,
    "cpu_quota": 0,
    "overload": 0,
    "back_up": 0,
    "wipe_founder": 0,
    "lose_newcomer": 0,
}
"""The weight of each kind of act, which names a method of ``Nemesis``.

Acts with the weight 0 are added only by special rules of ``drawing.py`` and ``sites.py``.
"""
AIMED: Final = {"isolate": 4, "pause": 3, "kill": 2, "break_links": 1, "power_cut": 1, "disk_fault": 1}
"""The weights of the faults that can be aimed at a protocol step. Their methods also take the target."""

_EVENT_LOSING_ACTS: Final = frozenset(
    [
        "kill_all",
        "power_cut",
        "disk_fault",
        "wipe",
        "wipe_founder",
        "old_copy",
        "copy_back",
        "full_memory",
        "night",
        "convert",
        "restore",
    ]
)
"""The acts that open ``Trial.events_unreliable``. A network partition and two simultaneous faults do so too.
"""
_HARMLESS: Final = frozenset(
    ["repair", "convert", "back_up", "restore", "clock", "throttle", "checkpoint", "remove_bucket"]
)
"""The acts that leave all replicas available, so a concurrent wipe still counts as the only fault."""
_EXCLUSIVE_ACTS: Final = frozenset(["copy_back", "wipe_founder", "lose_newcomer"])
"""The acts that are safe only without other faults, so the cluster recovers first."""
_PURGE_S: Final = 5.0
"""A single node purges deleted and expired keys within this time."""
_STEP_BEATS: Final = 8
"""An aimed fault whose step does not occur within this time strikes a random node."""
_PROOF_BEATS: Final = 25
_PROPERTIES: Final[tuple[dict[str, Any], ...]] = (
    *({"n": n} for n in (REPLICAS, REPLICAS + 1)),
    *({"updates": updates} for updates in ("one", "spread")),
    {"siblings_max": 32},
    {"requests_per_second": 100_000},
)


def pair_name(step: str, fault: str) -> str:
    """The name under which a verdict counts the faults of one kind that have hit a step."""
    return f"{step.replace(' ', '.')} {fault}"


class Nemesis(Faults):
    """Carries out the episodes of a trial."""

    def __init__(self, trial: Trial, machines: Machines) -> None:
        super().__init__(trial, machines)
        self._spares = [name for name in machines.names if name not in trial.ports]
        # The new machines that are not in the layout yet, and so cannot be replaced.
        self._joining: set[str] = set()
        self._layout = asyncio.Lock()
        self._leaving: set[str] = set()
        self._backup: tuple[Backup, float] | None = None
        self._removed_buckets: list[str] = []
        self._has_late_write = False

    async def run(self, episodes: Sequence[Episode]) -> None:
        """Carry out the episodes, one after another."""
        rng = random.Random(f"{self._trial.plan.seed}/nemesis")
        if self._trial.plan.absent:
            # A backup is copied back to all nodes.
            later = [episode for episode in episodes if any(act.kind == "copy_back" for act in episode.acts)]
            async with self._absence(rng):
                for episode in [episode for episode in episodes if episode not in later]:
                    await self._run_episode(episode, rng)
            episodes = later
        for episode in episodes:
            await self._run_episode(episode, rng)
            if episode.settles:
                await self.recover()
            self._trial.episodes_ended += 1

    async def _run_episode(self, episode: Episode, rng: random.Random) -> None:
        await self._trial.wait(rng.uniform(0.3, 1))
        await self._prepare(episode, rng)
        await self._wait_for_proofs(2, rng)
        await self._trial.wait(rng.uniform(0.3, 1.5))
        await asyncio.gather(*map(self._perform, episode.acts))

    @asynccontextmanager
    async def _absence(self, rng: random.Random) -> AsyncIterator[None]:
        """Keep some nodes dead or cut off for the duration of the block."""
        trial, is_cut = self._trial, rng.random() < 0.25
        names = rng.sample(list(trial.ports), min(trial.plan.absent, len(trial.ports) - 1))
        await trial.wait(rng.uniform(0.5, 2))
        trial.fault_periods.open(trial.now_ms())
        if is_cut:
            trial.absence_cut.open(trial.now_ms())
        self._disruptive_acts.append("absence")
        paths = [path for name in names for path in self._paths_of(name) if not {*path} <= {*names}]
        async with self._reserving(*names):
            with self._cut(paths if is_cut else ()):
                for name in () if is_cut else names:
                    self._machines.kill(name)
                await self._wait_for_proofs(1, rng)
                trial.wake_clients()
                yield
                await self._wait_for_proofs(rng.choice((0, 0, 0, 3)), rng)
                if is_cut and len(names) == 1 and names[0] in trial.ports.keys() - self._leaving:
                    await self._convert_without(names[0], rng)

    async def _convert_without(self, absent: str, rng: random.Random) -> None:
        """Write to a new bucket at a node that is cut off, and convert the bucket at another node."""
        ask, kind = self.operator.ask, rng.choice(("slots", "together"))
        await self._trial.wait(4)
        if (driver := self._victim(rng)) and (await ask("PUT", "/v1/kv/late/key?w=1", b"value", absent)).ok:
            self._has_late_write = (await ask("PUT", "/v1/buckets/late", {kind: True}, driver)).ok

    async def _wait_for_proofs(self, count: int, rng: random.Random) -> None:
        for _ in range(count if self._trial.plan.awaits_proofs else 0):
            if not await self._machines.wait_step(
                "proof forget", rng, _PROOF_BEATS * self._trial.plan.beat_s
            ):
                return
            self._trial.verdict.counts["proofs during absences"] += 1
            await self._trial.wait(1.7)

    async def recover(self, *, repairs: bool = False) -> bool:
        """Wait until the cluster has recovered, and repair it if data may be lost. False if it is stuck."""
        trial = self._trial
        obstacle = await self._remove_departed_nodes() or await self.operator.wait_recovered()
        sloppy = trial.sloppy, *trial.sloppy_local.values()
        repairs = repairs or bool(self._node_with_loss) or any(periods.is_open for periods in sloppy)
        trial.site_cut_only.close(trial.now_ms())
        if trial.sloppy_local and not (obstacle or self._node_with_loss):
            # A site must catch up without an operator's repair.
            self._close_local_sloppy_periods()
        if not obstacle and repairs:
            obstacle = await self.operator.repair()
        if obstacle:
            trial.report(Law.NO_TRAP, f"the cluster did not recover: {obstacle}")
            return False
        trial.note("the cluster has recovered")
        if self._has_late_write and (await self.operator.ask("GET", "/v1/kv/late/key")).status == 404:
            trial.report(Law.KEPT, "a conversion has lost the write that only the absent node had")
        self._node_with_loss, self._disruptive_acts = "", []
        for bucket in self._removed_buckets:
            if (await self.operator.ask("GET", f"/v1/kv/{bucket}/key")).ok:
                trial.report(Law.GONE, f"the removed bucket {bucket} still has its key")
        for periods in (
            trial.fault_periods,
            trial.absence_cut,
            trial.sloppy,
            trial.split,
            trial.events_unreliable,
            *trial.cut_off.values(),
        ):
            periods.close(trial.now_ms())
        if trial.sloppy_local:
            self._close_local_sloppy_periods()
        return True

    def _close_local_sloppy_periods(self) -> None:
        for periods in self._trial.sloppy_local.values():
            periods.close(self._trial.now_ms())
        self._outages.note_relinked()
        self._outages.check_local_quorums()

    async def _prepare(self, episode: Episode, rng: random.Random) -> None:
        """Make the backups and snapshots that the episode restores, so clients can change keys meanwhile."""
        kinds = {act.kind for act in episode.acts}
        if kinds & _EXCLUSIVE_ACTS and self._trial.fault_periods.is_open:
            await self.recover()
        if kinds & {"back_up", "restore"} and self._backup is None:
            made_ms = self._trial.now_ms()
            if (backup := await self._machines.back_up(list(self._trial.ports))) is not None:
                self._backup = backup, made_ms
        if "old_copy" in kinds:
            name = rng.choice(self._idle())
            self._snapshot = name, self._machines.copy_disk(name)
        if kinds & {"restore", "old_copy"}:
            await self._trial.wait(rng.choice((0, 1, 4)))

    async def _perform(self, act: Act) -> None:
        trial, rng = self._trial, random.Random(act.seed)
        await trial.wait(act.after_s)
        trial.wake_clients()
        target = act.at and await self._machines.wait_step(act.at, rng, _STEP_BEATS * trial.plan.beat_s)
        targets = [target] if target in self._running() else []
        if act.kind not in _HARMLESS:
            self._disruptive_acts.append(act.kind)
            if self._node_with_loss:
                self._outages.note_loss()
        trial.site_cut_only.close(trial.now_ms())
        if act.kind in ("cut_site", "lose_home") and not trial.fault_periods.is_open:
            trial.site_cut_only.open(trial.now_ms())
        trial.fault_periods.open(trial.now_ms())
        if act.kind in _EVENT_LOSING_ACTS:
            trial.events_unreliable.open(trial.now_ms())
        trial.wake_clients()
        trial.note(f"begin: {act if targets else act.kind}")
        if await getattr(self, act.kind)(rng, *targets) is not False:
            trial.verdict.counts[f"acts {act.kind}"] += 1
            if targets:
                trial.verdict.counts[pair_name(act.at, act.kind)] += 1
        trial.note(f"end: {act.kind}")

    # The work of operators.

    async def stop(self, rng: random.Random) -> bool:
        """Stop a node with SIGTERM, without checking ``can-stop``."""
        if name := self._victim(rng):
            async with self._reserving(name):
                await self._terminate(name)
                await self._wait_a_while(rng)
        return bool(name)

    async def rolling_restart(self, rng: random.Random) -> bool:
        """Stop each node in turn, once ``can-stop`` allows it."""
        # Usually a node stays down for longer than the TTL of the ``sessions`` workload.
        down_s, count = rng.choice((0.2, 2, 2, 2)) * (self._trial.plan.beat_s + 1), 0
        for name in list(self._trial.ports)[: REPLICAS + 1]:
            if not await self.operator.wait_can_stop(name):
                break
            if name in self._idle() and self._machines.is_running(name):
                async with self._reserving(name):
                    await self._terminate(name)
                    await asyncio.sleep(down_s)
                await self.operator.wait_ready(name)
                # The next stop waits for ``can-stop``, which knows whether this node has its links.
                self._outages.note_relinked()
                count += 1
        return count > 1

    async def _start_spare(self) -> str:
        """Start a new machine, which clients use at once. Returns its name."""
        name = self._spares.pop(0)
        self._trial.ports[name] = self._machines.ports(name)
        async with self._reserving(name):
            pass
        await self.operator.wait_ready(name)
        return name

    async def _change_layout(self, change: dict[str, Any], rng: random.Random) -> bool:
        """Commit a layout change. Sometimes revert it while its data is being copied."""
        async with self._layout:
            is_committed = await self.operator.change_layout(change)
            if is_committed and rng.random() < 0.15:
                await self._trial.wait(rng.uniform(0, 0.3))
            elif is_committed:
                return True
            await self.operator.ask("DELETE", "/v1/layout/stage")
        return is_committed

    async def _add_spare(self, change_for: Callable[[str], dict[str, Any]], rng: random.Random) -> bool:
        """Start a new machine, and commit the layout change that adds it."""
        self._joining.add(name := self._spares[0])
        is_committed = await self._change_layout(change_for(await self._start_spare()), rng)
        self._joining.remove(name)
        return is_committed

    async def join(self, rng: random.Random) -> bool:
        """Add a node."""
        if not self._spares:
            return False
        return await self._add_spare(lambda spare: {"action": "join", "node": spare}, rng)

    async def lose_newcomer(self, rng: random.Random) -> bool:
        """Kill a node while it joins, and end the rebalancing by force. The node returns afterwards."""
        if not self._spares:
            return False
        name = await self._start_spare()
        is_committed = await self.operator.change_layout({"action": "join", "node": name})
        await self._trial.wait(rng.choice((0, 0, 0.5)) * rng.random())
        async with self._reserving(name):
            self._machines.kill(name)
            await self._trial.wait(1.5)

            async def is_blocked() -> str:
                reverted = await self.operator.ask(
                    "DELETE", "/v1/layout/stage?force=1", node=self._victim(rng)
                )
                return "" if reverted.ok else f"a forced revert failed: {reverted.body[:300]!r}"

            if obstacle := await self.operator.wait_for(is_blocked):
                self._trial.report(Law.NO_TRAP, obstacle)
            elif await self.operator.layout_nodes() is None:
                self._trial.report(Law.NO_TRAP, "a forced revert did not end the rebalancing")
        return is_committed

    async def leave(self, rng: random.Random) -> bool:
        """Take a node out of the layout. It stops when the cluster recovers."""
        staying = [name for name in await self.operator.layout_nodes() or () if name not in self._leaving]
        if len(staying) <= REPLICAS:
            return False
        self._note_leaving(name := rng.choice(staying))
        return await self._change_layout({"action": "leave", "node": name}, rng)

    async def replace(self, rng: random.Random) -> bool:
        """Replace a node that is up, or one that has died."""
        if not self._spares or not (name := self._victim(rng)) or name in self._leaving | self._joining:
            return False
        self._note_leaving(name)
        is_dead = rng.random() < 0.5 and self._may_lose(name)
        async with self._reserving(*[name] * is_dead):
            if is_dead:
                self._machines.kill(name)
            is_committed = await self._add_spare(
                lambda spare: {"action": "replace", "node": name, "with": spare}, rng
            )
            if is_dead and name not in (await self.operator.layout_nodes() or [name]):
                del self._trial.ports[name]
        return is_committed

    def _note_leaving(self, name: str) -> None:
        self._leaving.add(name)
        self._trial.leavers.add(name)
        self._outages.check_local_quorums()

    async def _remove_departed_nodes(self) -> str:
        """Stop and remove the nodes that have left the layout. Returns the obstacle that remains."""
        if not self._leaving:
            return ""
        if (staying := await self.operator.layout_nodes()) is None:
            return await self.operator.wait_recovered()
        for name in sorted(self._leaving.difference(staying)):
            if name in self._trial.ports:
                async with self._reserving(name):
                    await self.operator.ask("POST", "/v1/hints/wait", {"timeout_ms": 1000}, name)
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

    async def placement(self, rng: random.Random) -> bool:
        """Change the placement strategy."""
        change = {"action": "placement", "placement": rng.choice(("tokens", "copysets")), "vnodes": 4}
        return await self._change_layout(change, rng)

    async def throttle(self, rng: random.Random) -> bool:
        """Limit the rate of rebalancing."""
        order = {"bytes_per_second_max": rng.choice((20_000, 1_000_000))}
        return (await self.operator.ask("POST", "/v1/moves", order)).ok

    async def checkpoint(self, rng: random.Random) -> bool:
        """Hold a checkpoint of a log for a while, as a backup does. For hints, ask through another node."""
        name = rng.choice(names := list(self._trial.ports))
        order = {"of": rng.choice(("log", "hints")), "process": name}
        asked = names[names.index(name) - (order["of"] == "hints")]
        if (created := await self.operator.ask("POST", "/v1/checkpoints", order, asked)).ok:
            await self._wait_a_while(rng)
            path = f"/v1/checkpoints?checkpoint={created.document['checkpoint']}"
            await self.operator.ask("DELETE", path, node=name)
        return created.ok

    async def remove_bucket(self, rng: random.Random) -> bool:
        """Create a bucket with one key, and remove it. Each recovery checks that the key is gone."""
        ask, bucket = self.operator.ask, f"scratch{rng.getrandbits(20)}"
        kind = rng.choice(("slots", "together", "consistent")) if self._trial.plan.absent else "lww"
        await ask("PUT", f"/v1/buckets/{bucket}", {kind: True})
        is_written = (await ask("PUT", f"/v1/kv/{bucket}/key", b"value")).ok
        await self._trial.wait(1)
        if is_removed := is_written and (await ask("DELETE", f"/v1/buckets/{bucket}")).ok:
            self._removed_buckets.append(bucket)
        return is_removed

    async def copy_back(self, rng: random.Random) -> None:
        """Start all nodes on their directories from a backup. No other act may overlap with this one."""
        names = rng.sample(self._idle(), len(self._idle()))
        async with self._reserving(*names):
            await self._trial.wait(rng.uniform(0, 0.3))
            await self._machines.copy_back(names, rng.choice((0.01, 0.3, 1)) * self._trial.plan.beat_s)

    async def convert(self, rng: random.Random) -> bool:
        """Convert a bucket to another key placement, and perhaps consistency mode. Sometimes cancel it."""
        bucket = rng.choice(self._trial.plan.buckets)
        properties = dict(PLACEMENTS[rng.choice(bucket.placements[1:] or bucket.placements)])
        # A bucket with any other property has a workload that needs eventual consistency.
        if rng.random() < 0.4 and bucket.properties.keys() <= {"consistent"}:
            properties["consistent"] = not bucket.properties
            self._trial.ever_eventual.add(bucket.name)
        work = [self.operator.set_properties(bucket.name, properties)]
        if rng.random() < 0.15:
            work.append(self._cancel(bucket.name, rng))
        return any(await asyncio.gather(*work))

    async def _cancel(self, bucket: str, rng: random.Random) -> bool:
        await self._trial.wait(rng.choice((0.02, 0.1, 1)) * rng.random())
        return (await self.operator.ask("DELETE", f"/v1/conversions/{bucket}")).ok

    async def properties(self, rng: random.Random) -> bool:
        """Change a property that needs no conversion."""
        plan = self._trial.plan
        bucket, properties = rng.choice(plan.buckets), rng.choice(_PROPERTIES)
        if plan.sites and rng.random() < 0.6:
            properties = {"n": {f"z{site}": 2 for site in range(plan.sites)}}
        # The checks of a bucket with ``local`` quorums depend on its replicas.
        return bucket.name not in self._trial.sloppy_local and await self.operator.set_properties(
            bucket.name, properties
        )

    async def move_home(self, rng: random.Random) -> bool:
        """Assign a random home site to each bucket that has one."""
        buckets = [bucket.name for bucket in self._trial.plan.buckets if "home" in bucket.properties]
        homes = {name: {"home": f"z{rng.randrange(self._trial.plan.sites)}"} for name in buckets}
        return any(
            await asyncio.gather(*map(self.operator.set_properties, homes, homes.values(), strict=True))
        )

    async def back_up(self, rng: random.Random) -> bool:
        """Let clients change the keys of the backup made before this episode. A later episode restores it."""
        await self._wait_past_timeouts(rng)
        await asyncio.sleep(_PURGE_S)
        return self._backup is not None

    async def restore(self, rng: random.Random) -> bool:
        """Merge the trial's backup into the cluster."""
        if self._backup is not None:
            await self.operator.restore(*self._backup)
        return self._backup is not None

    async def repair(self, rng: random.Random) -> bool:
        """Start anti-entropy on every node, which also advances the tombstone proof."""
        asked = [self.operator.ask("POST", "/v1/repair", {}, name) for name in self._trial.ports]
        return any(response.ok for response in await asyncio.gather(*asked))
