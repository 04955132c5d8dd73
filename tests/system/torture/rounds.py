"""One round: clients use fresh keys while the nemesis injects faults; then heal, read all keys and check."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from sadik.kernels import digest
from sadik.settings import Address
from sadik.sim.campaign.plan import BucketPlan, TrialPlan
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Finding, Verdict
from sadik.sim.checkers import Violation, judge
from sadik.sim.clients.changes import PREFIX
from sadik.sim.clients.client import OperationJournal, SimClient
from sadik.sim.history import (
    Bound,
    End,
    Hints,
    History,
    MemberSeen,
    NodeEnd,
    Owners,
    Phase,
    Setup,
    encode_line,
)
from sadik.sim.profiles.run_plan import Step
from sadik.sim.profiles.workload import WORKLOADS
from sadik.sim.records.trace import EventLog
from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.torture import disks
from tests.system.torture.network import Network
from tests.system.torture.recording import RecordingMachines, suspicions_in
from tests.system.torture.schedule import KILLS, LOSSES, OUTAGES, DenseNemesis

ROUNDS_PER_CLUSTER: Final = 3
"""The last of them corrupts or wipes the disk of one node."""
CLIENTS: Final = 3
"""The number of clients for each workload. All use the same keys."""
ERA_S: Final = 15.0
"""Workloads switch to new keys at this interval, because checking is quadratic in the writes of a key."""
RATE: Final = 12.0
"""Operations per second of one client."""
REQUEST_TIMEOUT_MS: Final = 2000
EQUAL_S: Final = 90.0
READY_S: Final = 60.0
SKEW_MS: Final = 20
"""All nodes share one clock, but read it slightly earlier or later than the harness."""
MEMORY_MIB_MAX: Final = 512
FILES_MAX: Final = 512
_KEYS: Final = 100
"""The size of the key number range that one workload may use in one era."""
_LIVE_NODE_SHARE: Final = 0.9
_READS: Final = 8
_POLL_S: Final = 0.3

OPTIONS: Final = (
    *("--insecure", "--request-timeout-ms", str(REQUEST_TIMEOUT_MS)),
    *("--exchange-interval-ms", "3000", "--segment-bytes-max", "1MiB", "--partitions", "64"),
    *("--value-bytes-max", "64KiB", "--set-bytes-max", "512KiB"),
)
"""The options of every node. They make anti-entropy frequent, and segment files small."""


def now_ms() -> float:
    """Unix time."""
    return time.time() * 1000


class Client(SimClient):
    """A client that usually picks another node if it knows that the chosen one is down."""

    def __init__(
        self, number: int, journal: OperationJournal, nodes: Sequence[ClusterNode], rng: random.Random
    ) -> None:
        super().__init__(
            number,
            asyncio.get_running_loop(),
            journal,
            [(node.name, Address(node.host, node.resp_port)) for node in nodes],
            timeout_s=2.5 * REQUEST_TIMEOUT_MS / 1000,
        )
        self._nodes = nodes
        self._rng = rng

    async def take(self, step: Step) -> None:
        """Like ``SimClient.take``, except for the choice of the node."""
        if self._rng.random() < _LIVE_NODE_SHARE:
            order = [(step.node + further) % len(self._nodes) for further in range(len(self._nodes))]
            up = [number for number in order if self._nodes[number].serves]
            step = replace(step, node=up[0] if up else step.node)
        await super().take(step)

    async def _send(self, node: int, words: Sequence[bytes], *more: Sequence[bytes]) -> object:
        # Collections and queues have fixed names, but the checkers expect each round to start without them.
        if len(words) > 1 and words[1].startswith(PREFIX):
            words = [words[0], words[1] + self._journal.history.setup.profile.encode(), *words[2:]]
        return await super()._send(node, words, *more)

    def close(self) -> None:
        """Close the client's connections."""
        for connection in self._connections.values():
            connection.abort("the round is over")


class Round:
    """Round ``number`` of a seed, on a healthy cluster."""

    lanes = (KILLS, OUTAGES)

    def __init__(self, cluster: Cluster, network: Network, seed: int, number: int, durability: str) -> None:
        self.cluster = cluster
        self.number = number
        self.history = History()
        self.counts: Counter[str] = Counter()
        self._rng = random.Random(f"{seed}/{number}")
        self._journal = OperationJournal(self.history, EventLog(time.time), now_ms)
        self._seed = seed
        self._durability = durability
        self._bounds: dict[tuple[str, str], Bound] = {}
        self._log_starts = {node.name: node.log.stat().st_size for node in cluster.nodes}
        self._machines = RecordingMachines(cluster, network, self.history, self._rng)
        self.found = self._machines.found

    @classmethod
    def run_cluster(
        cls, number: int, directory: Path, *, network: Network, seed: int, nodes: int, round_s: float
    ) -> Generator[Verdict]:
        """Form a cluster, and yield the verdicts of its rounds."""
        durability = ("interval", "always")[number % 2]
        options = [*OPTIONS, "--sync", durability]
        with Cluster(directory, nodes, options=options) as cluster, suppress(GeneratorExit):
            for host, node in enumerate(cluster.nodes):
                node.host, node.wrapper = network.host(host), network.wrapper(host)
                cls.prepare(node)
            for node in cluster.nodes[1:]:
                cluster.seed_from(node, cluster[0])
            cluster.start()
            cluster.join(cluster.nodes[1:])
            for round_number in range(number * ROUNDS_PER_CLUSTER, (number + 1) * ROUNDS_PER_CLUSTER):
                yield asyncio.run(cls(cluster, network, seed, round_number, durability).run(round_s))

    @staticmethod
    def prepare(node: ClusterNode) -> None:
        """A hook to change a node before its first start. It does nothing by default."""

    async def run(self, seconds: float) -> Verdict:
        """Run the round with ``seconds`` of faults, and save its history and violations."""
        self.history.add(self._setup())
        await self._exercise(seconds)
        self._machines.close()
        self._read_logs()
        violations = self.found + self._judge()
        path = self.cluster.directory / f"round-{self.number}.jsonl"
        path.write_bytes(b"".join(map(encode_line, self.history.records())))
        lines = (f"{violation.invariant}  {violation.key!r}  {violation.text}\n" for violation in violations)
        path.with_suffix(".txt").write_text("".join(lines))
        self.counts.update(f"faults {fault.kind}" for fault in self.history.faults)
        self.counts.update(f"requests {operation.outcome}" for operation in self.history.operations)
        findings = [Finding(violation.invariant, violation.text) for violation in violations]
        return Verdict(self.number, findings, counts=self.counts)

    async def _exercise(self, seconds: float) -> None:
        await self._record_members()
        await asyncio.gather(self._work(seconds), self._disturb(seconds))
        end = End(now_ms(), changed_ms=now_ms())
        if await self._heal(end):
            await self._settle(end)
            await self._read_everything()
            await self._record_final_state(end)

    def _judge(self) -> list[Violation]:
        return judge(self.history)

    async def _disturb(self, seconds: float) -> None:
        machines = self._machines
        trial = Trial(TrialPlan(self._seed, len(self.cluster), (BucketPlan("0", ()),), ()), now_ms)
        trial.ports = {name: machines.ports(name) for name in machines.names}
        loses_data = (self.number + 1) % ROUNDS_PER_CLUSTER == 0
        machines.disk_faults = ("derived", "flip", "flip", "flip") if loses_data else ("derived",)
        lanes = (*self.lanes, LOSSES) if loses_data else self.lanes
        watching = asyncio.create_task(self._watch())
        await DenseNemesis(trial, machines).run_lanes(lanes, seconds, self._rng)
        watching.cancel()

    def _setup(self) -> Setup:
        names = tuple(node.name for node in self.cluster.nodes)
        return Setup(
            seed=self._seed,
            profile=f"torture {self.number}",
            nodes=names,
            durability="always" if self._durability == "always" else "interval",
            skew_ms=SKEW_MS,
            converge_within_ms=1000 * EQUAL_S,
            agree_within_ms=1000 * READY_S,
        )

    # Clients.

    def _client(self, number: int) -> Client:
        return Client(number, self._journal, self.cluster.nodes, self._rng)

    async def _work(self, seconds: float) -> None:
        """Run several workloads concurrently, era after era."""
        loop, rng = asyncio.get_running_loop(), self._rng
        until_s = loop.time() + seconds
        # Only the simulator's witness can check values that are derived from others, as by APPEND.
        derived = {"updates", "renewals", "claims", "wide"}
        names = rng.sample(sorted(WORKLOADS.keys() - derived - {"flushes"}), 5)
        if self.number % 4 == 3:
            # A flush hides the others' work too, and only the checkers of strings allow for that.
            names = ["flushes", *(name for name in names[1:] if name not in ("types", "counts", "queues"))]
        clients = [self._client(number) for number in range(CLIENTS * len(names))]
        era = 0
        while (left_s := until_s - loop.time()) > 0.5:
            era_s = min(ERA_S, left_s)
            runs = []
            for workload_index, name in enumerate(names):
                first_key = (1000 * self.number + era * len(names) + workload_index) * _KEYS
                count = int(era_s * RATE * CLIENTS)
                steps = WORKLOADS[name].draw(
                    rng, count, clients=CLIENTS, nodes=len(self.cluster), horizon_s=era_s
                )
                for client_index in range(CLIENTS):
                    client_steps = [
                        replace(step, keys=tuple(first_key + key for key in step.keys))
                        for step in steps
                        if step.client == client_index
                    ]
                    runs.append(
                        clients[workload_index * CLIENTS + client_index].run(
                            client_steps, loop.time() + era_s
                        )
                    )
            await asyncio.gather(*runs)
            era += 1
        for client in clients:
            client.close()

    def _requested_keys(self) -> list[bytes]:
        return sorted({operation.key for operation in self.history.operations})

    # The end.

    async def _heal(self, end: End) -> bool:
        """Wait for the cluster to recover; False if it does not."""
        cluster = self.cluster
        for node in cluster.nodes:
            if not node.running:
                self.found.append(Violation("X", f"{node.name} is down at the end: {node.log_tail()}"))
                return False
        try:
            await asyncio.to_thread(cluster.wait_ready, READY_S)
        except AssertionError as error:
            self.found.append(Violation("C2", f"the cluster does not become whole: {error}"))
            return False
        end.agreed_ms = now_ms()
        return True

    async def _settle(self, end: End) -> None:
        """Wait until all primaries have converged."""
        owners = await asyncio.to_thread(self._owners, self._requested_keys())
        end.owners += [Owners(*pair) for pair in owners.items()]
        if await self._equal(end, EQUAL_S):
            end.equal_ms = now_ms()

    def _owners(self, keys: Sequence[bytes]) -> dict[bytes, tuple[str, ...]]:
        """The primaries of each key."""
        assignment = self.cluster.assignment()
        return {
            key: tuple(assignment[digest.key_slot(key) * len(assignment) // digest.SLOTS]) for key in keys
        }

    async def _equal(self, end: End, within_s: float) -> bool:
        owners = dict(end.owners)

        def equal() -> bool:
            if self.cluster.hints():
                return False
            # Such a node refuses to read absent keys until its anti-entropy with all peers has completed.
            troubles = str(self.cluster[0].document("GET", "/v1/overview")["troubles"])
            assert "has lost records whose keys are unknown" not in troubles, "a node has unknown losses"
            sets = {node.name: disks.held(node, list(owners)) for node in self.cluster.nodes}
            found = disks.differences(sets, owners, now_ms())
            assert not found, f"{len(found)} keys, such as {found[:5]}"
            return True

        try:
            await asyncio.to_thread(wait_until, equal, within_s, "replicas are equal", every_s=_POLL_S)
        except AssertionError as error:
            self.found.append(Violation("C1", str(error)))
            return False
        return True

    async def _read_everything(self) -> None:
        """Read every key once from all its primaries, and through each other node as an ordinary read."""
        phase = Phase("final", now_ms())
        self.history.add(phase)
        reader = self._client(CLIENTS * len(WORKLOADS))
        count = len(self.cluster)
        for number, key in enumerate(self._requested_keys()):
            for node in range(count):
                await self._read(reader, key, (number + node) % count, primaries=3 if node == 0 else 0)
        reader.close()
        phase.end_ms = now_ms()

    async def _read(self, reader: SimClient, key: bytes, node: int, primaries: int) -> None:
        for attempt in range(_READS):
            read = await reader.read((node + attempt) % len(self.cluster), key, primaries=primaries)
            if read.outcome == "done":
                return
            await asyncio.sleep(_POLL_S)
        self.found.append(
            Violation("C2", f"{key!r} could not be read after everything was healed: {read.reason}", (), key)
        )

    async def _record_final_state(self, end: End) -> None:
        """Read the final data from each node's disk."""
        # A read repairs a damaged record only after it has answered.
        await self._equal(end, EQUAL_S)
        keys = [owner.key for owner in end.owners]
        for node in self.cluster.nodes:
            end.nodes.append(await asyncio.to_thread(self._node_end, node, keys))
        await self._record_members()
        self.history.add(end)

    def _node_end(self, node: ClusterNode, keys: list[bytes]) -> NodeEnd:
        layout = node.layout()
        sets = disks.held(node, keys)
        samples = node.metrics()
        names = ("stored_total", "delivered_total", "expired_total", "dropped_total")
        hints = [int(samples[f"sadik_hints_{name}", ()]) for name in names]
        return NodeEnd(
            node.name,
            sets,
            layout_digest=str(layout["assignment"]),
            layout_version=layout["version"],
            members=tuple(node["node"] for node in layout["nodes"]),
            hints=Hints(*hints, present=int(samples["sadik_hints", ()])),
        )

    async def _record_members(self) -> None:
        for node in self.cluster.nodes:
            document = await asyncio.to_thread(node.document, "GET", "/v1/members")
            for member in document["members"]:
                seen = MemberSeen(node.name, member["node"], now_ms(), member["incarnation"], member["state"])
                self.history.add(seen)

    # The resources and logs of the nodes.

    async def _watch(self) -> None:
        """Sample the memory and the open files of every node once per second."""
        while True:
            for node in self.cluster.nodes:
                if node.running:
                    self._measure(node)
            await asyncio.sleep(1)

    def _measure(self, node: ClusterNode) -> None:
        try:
            usage = {
                ("resident MiB", MEMORY_MIB_MAX): node.resident_bytes() / 2**20,
                ("open files", FILES_MAX): len(list(Path(f"/proc/{node.pid}/fd").iterdir())),
            }
        except (OSError, AssertionError):
            # It has just died.
            return
        for (name, limit), value in usage.items():
            bound = self._bounds.get((name, node.name))
            if bound is None:
                bound = self._bounds[name, node.name] = Bound(name, 0, limit, node.name)
                self.history.add(bound)
            bound.value = max(bound.value, value)

    def _read_logs(self) -> None:
        """Record the nodes' suspicions, and check that no node has logged an unexpected error."""
        for node in self.cluster.nodes:
            text = node.log.read_bytes()[self._log_starts[node.name] :].decode(errors="replace")
            self.history.suspicions += suspicions_in(text, node.name, self.history.runs)
            at = text.find("Traceback (most recent call last)")
            if at >= 0:
                shown = text[at : at + 2000]
                self.found.append(Violation("X", f"{node.name} logged an exception: {shown}"))
